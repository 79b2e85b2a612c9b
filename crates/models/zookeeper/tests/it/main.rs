//! The service and the tree on a map in memory. The simulator runs them in clusters.

mod access;
mod codec;
mod connections;
mod import;
mod limits;
mod member;
mod nodes;

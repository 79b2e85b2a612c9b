//! HTTP for members, commands and the laboratory: one client, and the check of a request's origin.

pub mod client;
pub mod origin;

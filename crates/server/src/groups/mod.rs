//! The I/O of a cluster with several groups.

pub(crate) mod link;

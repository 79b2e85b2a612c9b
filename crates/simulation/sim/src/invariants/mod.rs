//! The checks of a cluster. They see only what members and clients have done, and not how it was scheduled.

pub(crate) mod atomicity;
pub(crate) mod histories;
pub(crate) mod levels;
pub(crate) mod log;
pub(crate) mod mvcc;

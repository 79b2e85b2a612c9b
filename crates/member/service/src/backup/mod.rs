//! Backups and disaster recovery: everything that decides, without files or threads.
//!
//! - [`Changes`], [`LargeValues`] and [`OtherPairs`] select the contents of a backup, and
//!   [`without_credentials`] removes those that must not leave the cluster.
//! - [`restore`] and [`restore_etcd`] bootstrap a new cluster from such contents.
//! - [`maybe_convert`] first brings the contents of an earlier format up to date.
//! - [`recover`] bootstraps one from a member's state and log, after the majority was lost.
//!
//! Both kinds of cluster lack the end of their history. [`Skip`] keeps them from repeating its ids.

mod bootstrap;
mod conversion;
mod credentials;
mod export;
mod lost_history;

pub use bootstrap::{BootstrapError, FIRST_MEMBER, NewCluster, Omitted, recover, restore, restore_etcd};
pub use conversion::{ConversionError, maybe_convert};
pub use credentials::{inherited_key, without_credentials};
pub use export::{Changes, ExportError, LargeValues, OtherPairs, ReadPart};
pub use lost_history::{InvalidBump, RevisionBump, Skip};

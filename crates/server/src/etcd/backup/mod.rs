//! Backups: snapshots of the replicated state, and their restoration as a new cluster.
//!
//! A snapshot contains what every member has on the replicated log: the etcd store with its history,
//! keyspaces, external participants, transactions and sagas. It is a database of etcd (`write.rs`), so etcd's
//! tools can restore its keys. Synod's own state has a bucket of its own (`format.rs`).
//!
//! `serve.rs` sends it to clients as etcd's `Maintenance/Snapshot`. `restore.rs` turns it into the data
//! directory of a new cluster's first member. `etcd.rs` does the same with a snapshot of etcd.
//!
//! Causal and eventual keyspaces are not on the log. A snapshot has the replicas of the member that sends it.

mod bolt;
mod bolt_writer;
mod etcd;
mod format;
mod new_cluster;
mod restore;
mod serve;
mod sorter;
mod write;

pub(crate) use etcd::is_etcd_database;
pub use etcd::{RestoredEtcd, restore_etcd_snapshot};
pub(crate) use format::is_snapshot;
pub use restore::{Restored, SnapshotInfo, restore_snapshot, verify_snapshot};
pub(super) use serve::send;

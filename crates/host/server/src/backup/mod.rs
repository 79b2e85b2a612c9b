//! Files of backups, restores and disaster recovery. [`synod_service::backup`] makes the decisions.
//!
//! A snapshot contains what every member has on the replicated log: the etcd store with its history,
//! keyspaces, external participants, transactions and sagas. It is a database of etcd (`write.rs`), so etcd's
//! tools can restore its keys. Synod's own state has a bucket of its own (`format.rs`).
//!
//! `restore.rs` turns a snapshot into the data directories of a new cluster's members. `etcd.rs` does the
//! same with a snapshot of etcd, and `recover.rs` with the data directory of a member.
//! `in_place.rs` and `adoption.rs` do both inside a starting member's directory, as etcd's runbooks expect.
//! `encryption.rs` wraps a snapshot for public keys.
//!
//! Causal and eventual keyspaces are not on the log. A snapshot has the replicas of the member that sends it.

mod adoption;
mod bolt;
mod bolt_writer;
mod contents;
mod draft;
mod encryption;
mod etcd;
mod etcd_wal;
mod format;
mod in_place;
mod new_cluster;
mod recover;
mod restore;
mod scratch;
mod series;
mod sorter;
mod weak_logs;
mod weak_objects;
mod write;

pub(crate) use bolt_writer::first_bytes;
pub use contents::SnapshotContents;
pub use encryption::{BackupWriter, decrypt_snapshot, is_encrypted};
pub(crate) use etcd::HASH_BYTES;
pub(crate) use etcd::is_etcd_database;
pub use etcd::{RestoredEtcd, restore_etcd_snapshot};
pub(crate) use etcd_wal::parse_restored;
pub(crate) use format::Header;
pub(crate) use format::is_snapshot;
pub use in_place::{DataDirectory, prepare_as_etcd};
pub use new_cluster::Founders;
pub use recover::{Remains, recover, recover_without};
pub use restore::{Restored, SnapshotInfo, restore_snapshot, verify_snapshot};
pub(crate) use series::Series;
pub(crate) use write::{Context, write};

//! The replicated store: etcd API, keyspaces and sessions.
//!
//! `calls.rs` tracks pending calls: those of etcd clients (`etcd.rs`), of this member's tasks, and of
//! processes on the log. These processes run in the layer above, which receives [`ProcessEvent`]s.
//!
//! Calls that take longer than one request to the node run in tasks of their own (`streams.rs`): watches,
//! leases, locks and elections. They make their requests as the call's user (`ask.rs`).

mod alarms;
mod api_errors;
mod ask;
pub(crate) mod audit;
mod auth;
pub(crate) mod auto_compaction;
mod backup;
mod calls;
mod changes;
mod defragment;
pub(crate) mod disk_alarm;
mod draft;
pub mod etcd;
mod label;
mod lease;
mod long_reads;
mod lost_history;
mod permissions;
mod recipes;
mod recover;
mod removal;
mod service;
pub mod session;
pub(crate) mod stall;
mod streams;
pub(crate) mod sweep;
mod txn_work;
mod watch;

pub use ask::{Client, Permission};
pub use audit::Audited;
pub use auth::{Credentials, basic_authorization, is_access_refusal};
pub use backup::{
    Restored, RestoredEtcd, SnapshotInfo, is_etcd_database, is_snapshot, restore_etcd_snapshot,
    restore_snapshot, verify_snapshot,
};
pub use calls::{AskError, Calls, Machine, ProcessEvent, STOPPED};
pub use lost_history::RevisionBump;
pub use permissions::{Access, PERMISSIONS, Route};
pub use recover::{Remains, recover};

/// A member that serves the store.
pub type Member = crate::member::Member<Calls>;
/// The state of such a member that only a turn changes.
pub(crate) type Core = crate::member::Core<Calls>;

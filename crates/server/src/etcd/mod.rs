//! The replicated store: etcd API, keyspaces and sessions.
//!
//! `calls.rs` tracks pending calls: those of etcd clients (`etcd.rs`), of this member's tasks, and of
//! processes on the log. These processes run in the layer above, which receives [`ProcessEvent`]s.
//!
//! Calls that take longer than one request to the node run in tasks of their own (`streams.rs`): watches,
//! leases, locks and elections. They make their requests as the call's user (`ask.rs`).

mod alarms;
pub(crate) mod api;
mod api_errors;
mod ask;
pub(crate) mod audit;
mod auth;
pub(crate) mod auto_compaction;
mod calls;
mod changes;
mod defragment;
pub(crate) mod disk_alarm;
mod files;
mod label;
mod lease;
mod long_reads;
mod permissions;
mod recipes;
mod removal;
mod service;
pub(crate) mod session;
mod snapshot;
pub(crate) mod stall;
mod streams;
pub(crate) mod sweep;
mod txn_work;
mod watch;

pub(crate) use ask::{Client, Permission};
pub(crate) use audit::Audited;
pub use auth::basic_authorization;
pub(crate) use auth::{Credentials, is_access_refusal};
pub(crate) use calls::{Calls, Machine, ProcessEvent, STOPPED};
pub(crate) use files::InFiles;
pub(crate) use permissions::Route;
pub use permissions::{Access, PERMISSIONS};
pub(crate) use synod_runtime::runtime::RequestError as AskError;

/// A member that serves the store.
pub(crate) type Member = synod_runtime::runtime::Runtime<Calls>;
/// The state of such a member that only a turn changes.
pub(crate) type Core = synod_runtime::runtime::Core<Calls>;

//! The etcd API of a member: codecs and drivers for [`synod_etcd::service`], which makes the decisions.
//!
//! | file | content |
//! |---|---|
//! | `api.rs` | accepts gRPC calls, and executes those that need files, links or secrets |
//! | `unary.rs`, `streams.rs` | begin a call, and send its responses |
//! | `driver.rs`, `watch.rs` | carry out the steps of calls and watch streams, with back-pressure |
//! | `calls.rs`, `service.rs` | [`Host`]: waiting calls, and the hooks of the runtime |
//! | `integrity.rs` | refuses calls while the state is not trusted |
//! | `joining.rs` | refuses clients until a further group is added |
//! | `keyring.rs` | the key pair of a group |
//! | `maintenance/` | background tasks |
//!
//! Processes on the log run in the layer above, which receives [`ProcessEvent`]s.

mod api_errors;
pub(crate) mod audit;
mod auth;
mod backups;
mod calls;
mod client;
mod completer;
pub(crate) mod consul;
mod defragment;
mod effects;
mod environment;
mod etcd;
pub(crate) mod export;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod integrity;
pub(crate) mod joining;
pub(crate) mod keyring;
mod label;
mod maintenance;
mod passwords;
mod runner;
mod service;
pub(crate) mod session;
mod settings;
mod snapshot;

pub(crate) use audit::Audited;
pub use auth::basic_authorization;
pub(crate) use auth::{Credentials, Identity, revoked};
pub(crate) use calls::{Host, Machine, ProcessEvent, refusal_of};
pub(crate) use client::{Client, Permission};
pub(crate) use completer::{Completer, Sink};
pub(crate) use consul::ConsulState;
pub(crate) use runner::{connect, handle, services, start, tell};
pub(crate) use synod_etcd::service::Route;
pub use synod_etcd::service::{Access, PERMISSIONS};
pub(crate) use synod_runtime::runtime::RequestError as AskError;

/// A member that serves the store.
pub(crate) type Member = synod_runtime::runtime::Runtime<Host>;
/// The state of such a member that only a turn changes.
pub(crate) type Core = synod_runtime::runtime::Core<Host>;

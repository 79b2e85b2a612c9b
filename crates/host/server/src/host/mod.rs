//! The host of the pure [`Member`](synod_service::member::Member), on the member's thread.
//!
//! `service.rs` has the hooks of the runtime, `runner.rs` runs the member, and `effects.rs` passes each of
//! its effects to one of the other modules.

mod backups;
mod completer;
pub(crate) mod consul;
mod defragment;
mod diagnosis;
mod effects;
mod environment;
mod etcd;
pub(crate) mod export;
pub(crate) mod health;
mod http;
pub(crate) mod integrity;
mod label;
mod maintenance;
mod participants;
mod passwords;
mod runner;
mod service;
mod settings;
mod snapshot;

pub(crate) use completer::{Completer, Sink};
pub(crate) use consul::ConsulState;
pub(crate) use runner::{connect, handle, kernel, services, start, tell, weak};
pub(crate) use service::Host;
pub(crate) use synod_service::Machine;

/// The runtime of a server: its replica, its links, and the [`Host`].
pub(crate) type Runtime = synod_runtime::runtime::Runtime<Host>;
/// The part of it that only a turn changes.
pub(crate) type Core = synod_runtime::runtime::Core<Host>;

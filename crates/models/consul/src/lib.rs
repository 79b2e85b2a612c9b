//! Consul's keys, sessions, catalog and health checks as a data model, without I/O.
//!
//! It follows Consul's documentation and observed behaviour. `docs/reference/consul.md` lists the
//! differences.
//!
//! - [`Consul`] applies [`Command`]s and answers [`Query`]s. Every write to keys or to the catalog is a
//!   transaction.
//! - Locks and their lock-delay are those of [`synod_replica::model::locks`].
//! - All time is counted by [leases](synod_replica::leases): sessions, TTL checks, the health of agents, and
//!   the removal of critical services and failed nodes. None of them ends early, and none needs a wall clock.
//! - [`blocking`] decides when a blocking query returns.
//! - [`agent`] keeps a machine and its registrations in the catalog, and schedules its checks.
//! - [`api`] and [`dns`] translate requests into commands and queries, and results into responses.

pub mod agent;
pub mod api;
mod author;
pub mod blocking;
mod catalog;
mod command;
mod credentials;
pub mod dns;
mod draft;
mod footprint;
mod identity;
mod instances;
mod keys;
mod layout;
mod listing;
mod mark_cache;
mod model;
mod permits;
mod presence;
mod reads;
mod records;
mod sessions;

pub use author::{Author, Grants, Permissions};
pub use blocking::{Changes, WaiterId, Waiters};
pub use command::{
    Answer, CatalogVerb, Command, Item, Limit, Limits, Op, Proposal, Publication, Query, Refusal, Report,
    Response, Stray, Verb,
};
pub use credentials::without_credentials;
pub use identity::{Agent, Role};
pub use instances::ChangedInstance;
pub use layout::{Counts, KEY_BYTES_MAX};
pub use listing::{ListReader, Listing};
pub use model::{Consul, ConsulView, PREFIX};
pub use records::{
    Behavior, Check, CheckKind, Content, Entry, HttpProbe, Index, Indexed, Key, MEMBER_CHECK, MEMBER_SERVICE,
    Node, Pairs, Polling, Probe, Row, Service, Session, SessionId, Status, TaggedAddress, Thresholds,
    TlsProbe, Transport, Weights,
};

//! A cluster member without I/O: log frames, group commit, release of effects, apply, forwarding, expiry.
//!
//! A [`Replica`] combines a replicated log (any [`LogProtocol`]) and a [`StateMachine`] into a member of a
//! cluster. It performs no I/O. Its host passes events in as [`Input`] and carries out the effects in
//! [`Outbox`]. The simulator and the server are two such hosts; the code is the same in both.
//!
//! ```text
//!   client, peer, disk reply, timeout            Outbox: sends, replies, disk commands, notices
//!              │                                                  ▲
//!              ▼                                                  │
//!   ┌─ step ──────────────┐   records   ┌─ frames ─┐  one write, one sync   ┌─ durable ─┐
//!   │ process (the        │ ──────────► │ group    │ ─────────────────────► │ release   │
//!   │ protocol)           │   effects   │ commit   │                        │ in order  │
//!   └─────────────────────┘ ──────────► held until their records are durable └───────────┘
//!              │ committed
//!              ▼
//!        state machine: apply, then answer the client that waits on this member
//! ```
//!
//! A host's loop has three steps:
//!
//! 1. Pass every input that is ready to [`Replica::step`].
//! 2. Call [`Replica::flush`] once. It proposes the waiting client commands as one batch, and starts a disk
//!    write if none is in flight.
//! 3. Carry out the effects in the outbox.
//!
//! Group commit needs nothing else.
//!
//! The replica knows no data model. [`model`] is the interface of those that keep their state in a [`map`].

pub mod address;
mod any_log;
mod asks;
pub mod bootstrap;
mod changes;
pub mod clock;
pub mod comparison;
pub mod dedup;
pub mod disk;
pub mod disk_space;
pub mod expiry;
mod forward;
mod fragments;
pub mod frame;
mod handover;
mod histogram;
pub mod holdings;
pub mod identity;
pub mod incarnations;
mod integrity;
mod interface;
mod lagging;
pub mod leases;
pub mod long_steps;
pub mod machine;
pub mod map;
pub mod metadata;
pub mod model;
pub mod peer;
mod positions;
mod reads;
pub mod recovery;
pub mod replica;
pub mod scrub;
mod segments;
mod startup;
pub mod survey;
mod transfer;
mod types;
pub mod versions;
pub mod writer;

pub use any_log::{AnyLog, AnyMessage, AnyRecord, LogEffects, LogInput, LogProtocol};
pub use changes::Change;
pub use disk::{Closing, Disk, DiskCommand, DiskFault, DiskReply, SegmentId, sync_append};
pub use histogram::Histogram;
pub use incarnations::{DataLoss, Introduction, Start};
pub use integrity::{IntegrityEvent, RepairSource, RepairStatus};
pub use machine::{DigestTask, PersistError, StateMachine, Stored};
pub use peer::{PeerMessage, RangeAnswer, RangeReply, SnapshotId, SnapshotPart, SnapshotRequest};
pub use replica::{
    Bootstrap, Caller, ClientError, ClusterId, Input, Notice, Outbox, Outcome, PeerSend, Readiness, Replica,
    ReplicaConfig, ReplicaLimits, ReplicaStatus, Reply, Request, Salvage, Salvaged, StartError,
    bootstrap_alone, bootstrap_together, salvage, skip_member_ids,
};
pub use scrub::LogScrub;
pub use transfer::{InvalidPart, Part, StagingStep};
pub use types::{LeaseAsk, LeaseTime, ModelId, WallTime};
pub use versions::Versions;

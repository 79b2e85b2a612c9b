#![doc = include_str!("../README.md")]
//!
//! The interface to hosts is the trait [`Process`], with its function [`Process::step`].
//!
//! # The durability rule
//!
//! Records are appended in the order in which they are emitted. The records of one step become durable
//! together or not at all. **An effect is released only when every record emitted before it is durable,
//! including those of its own step.** The one exception is an effect marked *early*, see [`Effects`].
//!
//! A process counts its own vote, promise or acknowledgement by a message to itself. The host returns that
//! message in order after the sync; a crash loses it.
//!
//! Protocols do not know how records are stored, and hosts do not know what they mean. So a host may run many
//! steps, sync once, and release all effects.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`contract`] | [`Process`], [`Input`], [`Effects`], [`Recovery`]: the interface to hosts |
//! | [`release`], [`memory_host`] | the durability rule for hosts, and a host whose disk is in memory |
//! | [`log`] | requests and events of a replicated log, shared by the consensus protocols |
//! | [`wire`] | bounded binary encoding of messages and records |
//! | [`types`], [`ballot`], [`rng`], [`fingerprint`] | ids and time, ballots, the seeded random number generator, state digests |
//! | [`tail`], [`epoch_log`], [`delivery`], [`host_read`] | entries of replicated logs: the log in memory, delivery to the host, reading back |
//! | [`membership`], [`reading`], [`window`], [`election_timer`], [`loopback`] | membership and quorums, linearizable reads, flow control, the election timer, messages to oneself |
//! | [`paxos`] | Paxos for one value: the place to begin |
//! | [`ben_or`] | Ben-Or's randomised consensus |
//! | [`raft`] | Raft |
//! | [`multi_paxos`] | Multi-Paxos |
//! | [`viewstamped`] | Viewstamped Replication |
//! | [`zab`] | Zab |
//! | [`saga`] | sagas: long transactions with compensations |
//! | [`commit`] | two-phase and three-phase commit, and transactional resources |
//! | [`weak`] | causal and eventual replication: available during any partition |
//!
//! # Restrictions
//!
//! The crate uses no clock, socket, file, thread, `async`, environment variable, logger or hash map, and no
//! standard library. Protocols do not import each other; shared code is in the modules above.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod ballot;
pub mod ben_or;
pub mod catalogue;
pub mod commit;
pub mod contract;
pub mod delivery;
pub mod election_timer;
pub mod epoch_log;
pub mod fingerprint;
pub mod host_read;
pub mod log;
pub mod loopback;
pub mod membership;
pub mod memory_host;
pub mod multi_paxos;
pub mod paxos;
pub mod raft;
pub mod reading;
pub mod release;
pub mod rng;
pub mod saga;
pub mod tail;
pub mod types;
pub mod viewstamped;
pub mod weak;
pub mod window;
pub mod wire;
pub mod zab;

pub use contract::{
    Checkpoint, Describe, Effects, Emit, Input, Process, Recovery, Release, Send, StorageFault,
};
pub use fingerprint::Fingerprint;
pub use rng::Rng;
pub use types::{Incarnation, LinkSession, NodeId, Time};
pub use wire::{DecodeError, Reader, Wire};

#![doc = include_str!("../README.md")]
//!
//! [`run`] executes one [`Script`]. [`service_swarm`] draws a topology, workloads and faults from a seed, and
//! [`Campaign`] runs many such scripts. [`swarm`] generates simpler ones, for a protocol alone.
//! [`costs`] and [`failover`] measure the cost and the failover time of
//! protocols.
//!
//! [`Simulation`] tests your own code under the same faults: a protocol, or a state machine on any replicated
//! log. [`Engine`] runs any other machines, with clients and checks that you write.
//!
//! [`proofs`] and [`Simulation::proof`] check every schedule within bounds, instead of random ones.
//!
//! Not simulated: memory and processor faults, and Byzantine (malicious) members.

mod campaign;
mod cluster;
mod engine;
mod host;
mod invalid;
mod invariants;
mod report;
pub mod script;
mod workloads;
mod worlds;

pub use campaign::matrix::{Cell, Matrix};
pub use campaign::pairs::{Pairs, Unmet};
pub use campaign::{Campaign, CampaignReport, FAILURES_MAX, Failure, Progress, Shard, replay_command};
pub use campaign::{costs, failover, group_costs};
pub use engine::MARKS_MAX;
pub use host::disk::{SECTOR_BYTES, SimDisk};
pub use invalid::Invalid;
pub use invariants::log::VIOLATIONS_MAX;
pub use report::event::{Event, LOG_SHOWN, Lines, Mark, NoTrace, NodeState, Sink};
pub use report::outcome::{Counts, Linearizable, Outcome, Verdict, Violation};
pub use report::shrink::{Shrunk, broken, shrink};
pub use report::situations::{Situation, Situations};
pub use report::story::Story;
pub use report::trace::{Facts, TRACE_BYTES_MAX, TRACE_EVENTS_MAX, TRACE_VERSION, Trace};
pub use script::parse::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, ScriptError, WORD_BYTES_MAX};
pub use script::swarm::{Drawn, Expected, Fault, Faults, Swarm, service_swarm, swarm};
pub use script::units::{Factor, Share, Span};
pub use script::{Api, Script};
pub use worlds::processes::{
    Applied, MemberConfig, Moment, Replica, SharedProcess, Simulated, Simulation, Told,
};
pub use worlds::proofs::log::SharedLog;
pub use worlds::proofs::{Answer, Counterexample, Invariant, Proof, Report, Untested};
pub use worlds::system::{Engine, System, SystemInput};
pub use worlds::{
    PROTOCOLS, PROVED, UnknownProtocol, bank, case, flp, paused_holder, proofs, replay, run, run_with, weak,
};

pub use synod_explore::{Bounds, Broken, Coverage, REQUESTS_MAX, Search};
pub use synod_protocols::paxos::Paxos;
pub use synod_protocols::{Describe, NodeId, wire_format};

//! Agents: the processes that represent a machine in the catalog, and run its health checks.
//!
//! Each member has an agent, and `synod agent` is a *remote* one on an application's machine. Both are a
//! [`Runner`], which sends [`Heartbeat`]s to a member: its own, or any that responds.
//!
//! **A lease replaces gossip.** The node's check `serfHealth` has a lease, which each heartbeat renews. So
//! the check becomes critical if the machine fails or cannot reach a quorum, and the sessions that depend on
//! it end.
//!
//! **The catalog has the only copy of all registrations.** Unlike Consul's agent, this one stores nothing, so
//! it has no copy to reconcile and no tokens of applications on its disk. It [relays](Relay) registrations
//! like any other request, and learns its checks from the response to a heartbeat.
//!
//! **An agent has a key.** A check makes an agent send requests, so only its own applications may register
//! one. The cluster gives a random [`Key`](crate::Key) to the agent that has a node, and refuses relayed
//! registrations without it. That also fences an agent whose node name has passed to another machine.

mod checks;
mod heartbeat;
mod relay;
mod runner;

pub(crate) use checks::REPORTS_BYTES_MAX;
pub use checks::{ProbeRequest, ProbeResult, RunId};
pub use heartbeat::{Acknowledgement, Assigned, Assignment, Heartbeat};
pub use relay::{Failure, Relay, RelayKind};
pub use runner::{Contact, HeartbeatId, HeartbeatResult, Runner, Timing, Work};

//! Agents: the processes that represent a machine in the catalog, and run its health checks.
//!
//! Each member has an agent, and `synod agent` is a *remote* one on an application's machine. Both are a
//! [`Runner`], which sends [`Heartbeat`]s to a member: its own, or any that responds.
//!
//! **A lease replaces gossip.** The node's check `serfHealth` has a lease, which each heartbeat renews. So
//! the check becomes critical if the machine fails or cannot reach a quorum, and the sessions that depend on
//! it end. All checks that the agent runs become critical with it, because their results are out of date.
//!
//! **A remote agent owns its registrations**, and keeps them in its [`AgentFile`]. The response to a
//! heartbeat has the catalog's [`Inventory`] of the node, and the agent removes every difference. That one
//! mechanism publishes new registrations, and repairs the catalog after an outage, a restore or a mistake. A
//! member's agent has no file, and takes its checks from the inventory.
//!
//! **Each change depends on the inventory that has caused it**, so a delayed message changes nothing that is
//! newer. A failed node becomes healthy only when its inventory is right again.
//!
//! **A machine has no permissions for services.** Otherwise any machine could take the place of any service.
//! So each [`Publication`] has the token of the application that has registered it. After a restart, that is
//! the ticket which a member has issued for it, because the file has only slow hashes of passwords.
//!
//! **An agent has a [`Key`](crate::Key)**, which it draws once for each boot. An agent with another key gets
//! the node only after the lease has expired, and without its services and sessions.

mod checks;
mod file;
mod heartbeat;
mod members;
mod reconciliation;
mod registry;
mod relay;
mod runner;
mod tokens;

pub(crate) use checks::REPORTS_BYTES_MAX;
pub use checks::{ProbeRequest, ProbeResult, RunId};
pub use file::{AgentFile, FileError, Start};
pub use heartbeat::{Acknowledgement, Directory, Heartbeat, Inventory, ListedCheck, ListedService, Standing};
pub use members::{Contact, Timing};
pub(crate) use registry::PUBLICATION_BYTES_MAX;
pub use registry::{Caller, Subject, Token};
pub use relay::{Failure, Relay, RelayKind};
pub use runner::{HeartbeatResult, MessageId, PublicationResult, Runner, Work};
pub use tokens::Salt;

#[cfg(doc)]
use crate::Publication;

//! The small worlds that the essay draws or that run your own code, and the choice of a script's world.

pub mod bank;
pub mod flp;
pub(crate) mod log_machine;
pub(crate) mod packet;
pub mod paused_holder;
pub(crate) mod processes;
pub(crate) mod system;
pub mod weak;

use crate::report::event::Sink;
use crate::report::outcome::Outcome;
use crate::script::Script;
use crate::workloads::run_script;
use std::fmt;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::log::ReplicatedLog;
use synod_replica::LogProtocol;

/// Names of the replicated-log protocols that [`run`] supports.
pub const PROTOCOLS: &[&str] = REPLICATED_LOGS;

/// The protocol that a script names does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownProtocol(pub String);

impl fmt::Display for UnknownProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there is no protocol `{}`; use one of {}", self.0, PROTOCOLS.join(", "))
    }
}

impl std::error::Error for UnknownProtocol {}

/// Runs a script with the protocol that it names, and writes events to `sink`.
///
/// Besides the replicated logs, it supports `single-paxos`, in which the members agree on a single value, and
/// `eventual`, replicas of one key. Campaigns do not use these two.
///
/// # Errors
/// [`UnknownProtocol`]. Violated safety or liveness properties are not errors: the outcome lists them.
pub fn run(script: &Script, sink: &mut dyn Sink) -> Result<Outcome, UnknownProtocol> {
    let name = script.protocol.as_str();
    if name == processes::SINGLE_PAXOS {
        return Ok(processes::run_single_paxos(script, sink));
    }
    if name == processes::EVENTUAL {
        return Ok(processes::run_eventual(script, sink));
    }
    Ok(run_script(protocol_named(name)?, script, sink))
}

/// Runs a script with the protocol `P` instead of the one that the script names. Use it for your own
/// protocols, and for copies with a planted bug.
pub fn run_with<P: ReplicatedLog>(script: &Script, sink: &mut dyn Sink) -> Outcome {
    run_script(LogProtocol::of::<P>(), script, sink)
}

/// Returns the replicated log of this name.
pub(crate) fn protocol_named(name: &str) -> Result<LogProtocol, UnknownProtocol> {
    LogProtocol::named(name).ok_or_else(|| UnknownProtocol(name.into()))
}

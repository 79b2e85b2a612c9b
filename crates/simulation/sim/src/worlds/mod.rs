//! The small worlds that the essay draws or that run your own code, and the choice of a script's world.

pub mod bank;
pub mod flp;
pub(crate) mod log_machine;
pub(crate) mod packet;
pub mod paused_holder;
pub(crate) mod processes;
pub(crate) mod proofs;
pub(crate) mod system;
pub mod weak;

use crate::Invalid;
use crate::report::event::Sink;
use crate::report::outcome::Outcome;
use crate::script::Script;
use crate::workloads::run_script;
use proofs::Proof;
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
/// The protocol is unknown, or the script's schedule cannot be [replayed](replay). Violated safety or
/// liveness properties are not errors: the outcome lists them.
pub fn run(script: &Script, sink: &mut dyn Sink) -> Result<Outcome, Invalid> {
    let name = script.protocol.as_str();
    if script.schedule.is_some() {
        return replay(&proofs(name)?, script, sink);
    }
    if name == processes::SINGLE_PAXOS {
        return Ok(processes::run_single_paxos(script, sink));
    }
    if name == processes::EVENTUAL {
        return Ok(processes::run_eventual(script, sink));
    }
    let protocol = protocol_named(name).map_err(|unknown| Invalid(unknown.to_string()))?;
    Ok(run_script(protocol, script, sink))
}

/// Names of the protocols that have [`proofs`].
pub const PROVED: &[&str] =
    &["raft", "multi-paxos", "zab", "viewstamped", "single-paxos", "2pc", "3pc", "saga"];

/// Returns the bounded proofs of a protocol, including its negative results.
///
/// # Errors
/// The protocol is not in [`PROVED`].
pub fn proofs(protocol: &str) -> Result<Vec<Proof>, Invalid> {
    let found = match protocol {
        processes::SINGLE_PAXOS => Some(vec![processes::single_paxos_proof()]),
        _ => synod_protocols::with_replicated_log!(protocol, P => Proof::of_log::<P>()),
    };
    let found = found.or_else(|| bank::proofs::proofs(protocol.parse().ok()?));
    found.ok_or_else(|| {
        Invalid(format!("there is no proof of `{protocol}`; use one of {}", PROVED.join(", ")))
    })
}

/// Returns the proof with this name.
///
/// # Errors
/// There is none.
pub fn case<'a>(proofs: &'a [Proof], name: &str) -> Result<&'a Proof, Invalid> {
    proofs.iter().find(|proof| proof.case == name).ok_or_else(|| {
        let known: Vec<&str> = proofs.iter().map(|proof| proof.case).collect();
        Invalid(format!("there is no case `{name}`; use one of {}", known.join(", ")))
    })
}

/// Runs the schedule of a script with the proof that it names.
///
/// # Errors
/// There is no such proof, or [`Proof::replay`] fails.
pub fn replay(proofs: &[Proof], script: &Script, sink: &mut dyn Sink) -> Result<Outcome, Invalid> {
    case(proofs, script.schedule.as_ref().map_or("", |schedule| &schedule.case))?.replay(script, sink)
}

/// Runs a script with the protocol `P` instead of the one that the script names. Use it for your own
/// protocols, and for copies with a planted bug. For a script with a schedule, use [`replay`] instead.
pub fn run_with<P: ReplicatedLog>(script: &Script, sink: &mut dyn Sink) -> Outcome {
    run_script(LogProtocol::of::<P>(), script, sink)
}

/// Returns the replicated log of this name.
pub(crate) fn protocol_named(name: &str) -> Result<LogProtocol, UnknownProtocol> {
    LogProtocol::named(name).ok_or_else(|| UnknownProtocol(name.into()))
}

//! Single-decree Paxos: the members agree on one of the proposed values. The website uses it as a
//! demonstration.

use super::Simulation;
use crate::report::event::{NodeState, Sink};
use crate::report::outcome::Outcome;
use crate::script::Script;
use crate::worlds::proofs::Proof;
use bytes::Bytes;
use std::sync::LazyLock;
use synod_explore::{Action, Bounds, Run, Step};
use synod_protocols::NodeId;
use synod_protocols::ballot::{Ballot, ID_BOUND};
use synod_protocols::paxos::{Chosen, Config, Paxos, Phase, Propose};

/// Name of the protocol in scripts.
pub(crate) const SINGLE_PAXOS: &str = "single-paxos";

/// Runs a script with single-decree Paxos.
pub(crate) fn run_single_paxos(script: &Script, sink: &mut dyn Sink) -> Outcome {
    static SIMULATION: LazyLock<Simulation<Paxos>> = LazyLock::new(simulation);
    SIMULATION.run(script, sink)
}

/// Returns the proof with two proposers and a crash.
pub(crate) fn single_paxos_proof() -> Proof {
    let bounds = Bounds { crashes: 1, restarts: 1, ..Bounds::default() };
    let propose = |run: &mut Run| {
        run.take(Step::new(NodeId(1), Action::Request("red".into())))?;
        run.take(Step::new(NodeId(3), Action::Request("blue".into())))
    };
    let start = "n1 has proposed red, and n3 blue";
    Proof { case: "duel", start, prepare: Box::new(propose), ..simulation().proof_of(bounds, false) }
}

fn simulation() -> Simulation<Paxos> {
    Simulation::<Paxos>::new(SINGLE_PAXOS, 3, |member| Config {
        id: member.id,
        members: member.members.clone(),
        timeout: member.timeout,
        seed: member.seed,
    })
    .proposals(&["red", "blue", "green"], |value| Some(Propose(Bytes::copy_from_slice(value.as_bytes()))))
    .words(|Chosen(value)| format!("{} is chosen", String::from_utf8_lossy(value)))
    .show(show)
    .invariant("agreement", |moment| {
        let Some((last, before)) = moment.events.split_last() else { return Ok(()) };
        match before.iter().find(|told| told.event != last.event) {
            None => Ok(()),
            Some(other) => Err(format!(
                "{} learns {:?}, but {} has learned {:?}",
                last.by, last.event, other.by, other.event
            )),
        }
    })
    .premise("a value is learned twice", |moment| moment.events.len() > 1)
    .invariant("validity", |moment| {
        let Some(last) = moment.events.last() else { return Ok(()) };
        match moment.proposed.iter().any(|(_, value)| value.as_bytes() == last.event.0) {
            true => Ok(()),
            false => Err(format!("{} learns {:?}, which nobody has proposed", last.by, last.event)),
        }
    })
}

fn show(paxos: &Paxos, state: &mut NodeState) {
    let status = paxos.status();
    let number = |ballot: Ballot| ballot.round * ID_BOUND + ballot.id.0;
    state.role = match status.attempt.map(|attempt| attempt.phase) {
        Some(Phase::Prepare) => "candidate",
        Some(Phase::Accept) => "leader",
        Some(Phase::Preempted) | None => "follower",
    };
    state.epoch = number(status.promised);
    state.voted = (status.promised != Ballot::ZERO).then(|| status.promised.id.to_string());
    if let Some((ballot, value)) = status.accepted {
        state.last = 1;
        state.last_epoch = number(*ballot);
        state.log = vec![(1, number(*ballot), String::from_utf8_lossy(value).into_owned())];
        (state.committed, state.applied) = (status.chosen.is_some().into(), status.chosen.is_some().into());
    }
    state.fields = paxos.describe();
}

//! Replicas with eventual consistency that hold one key, `x`. The website uses them as a demonstration.

use super::Simulation;
use crate::report::event::{NodeState, Sink};
use crate::report::outcome::Outcome;
use crate::script::Script;
use bytes::Bytes;
use std::sync::LazyLock;
use synod_protocols::log::Ticket;
use synod_protocols::types::Incarnation;
use synod_protocols::weak::{
    Config, Content, Event, Eventual, Kind, Name, Request, Timing, WeakReplica, Write,
};

/// Name of the protocol in scripts.
pub(crate) const EVENTUAL: &str = "eventual";
/// The key.
const KEY: &str = "x";
/// Proposal that reads the key. All other proposals are values to write.
const READ: &str = "read";

/// Runs a script with eventually consistent replicas. The script's `election` setting is the interval between
/// rounds of gossip.
pub(crate) fn run_eventual(script: &Script, sink: &mut dyn Sink) -> Outcome {
    static SIMULATION: LazyLock<Simulation<Eventual>> = LazyLock::new(simulation);
    SIMULATION.run(script, sink)
}

fn simulation() -> Simulation<Eventual> {
    Simulation::<Eventual>::new(EVENTUAL, 2, |member| Config {
        incarnation: Incarnation(member.count),
        timing: Timing { gossip: member.timeout, ..Timing::default() },
        ..Config::new(member.id, member.members.clone())
    })
    .proposals(&["1", "2", READ], |word| Some(request(word)))
    .words(words)
    .show(show)
    .invariant("validity", |moment| {
        let Some(last) = moment.events.last() else { return Ok(()) };
        let Some(value) = read(&last.event) else { return Ok(()) };
        match moment.proposed.iter().any(|(_, word)| *word == value) {
            true => Ok(()),
            false => Err(format!("{} reads {value}, which nobody has written", last.by)),
        }
    })
}

fn name() -> Name {
    Name { kind: Kind::Register, key: Bytes::from_static(KEY.as_bytes()) }
}

fn request(word: &str) -> Request {
    let ticket = Ticket(0);
    let token = None;
    if word == READ {
        return Request::Read { ticket, token, names: vec![name()] };
    }
    let value = Bytes::copy_from_slice(word.as_bytes());
    Request::Write { ticket, token, writes: vec![Write::Put { key: name().key, value }] }
}

fn text(content: &Content) -> Option<String> {
    match content {
        Content::Value(value) => value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned()),
        _ => None,
    }
}

/// Value that a read returned.
fn read(event: &Event) -> Option<String> {
    match event {
        Event::Read { contents, .. } => contents.first().and_then(text),
        _ => None,
    }
}

fn words(event: &Event) -> String {
    match event {
        Event::Written { .. } => "the write is on disk".to_owned(),
        Event::Read { .. } => match read(event) {
            Some(value) => format!("{KEY} = {value}"),
            None => format!("{KEY} has no value"),
        },
        Event::Refused { why, .. } => format!("refused: {why}"),
        other => format!("{other:?}"),
    }
}

fn show(process: &Eventual, state: &mut NodeState) {
    let value = text(&process.replica().store().read(&name()));
    state.role = "replica";
    if let Some(value) = &value {
        (state.last, state.committed, state.applied) = (1, 1, 1);
        state.log = vec![(1, 0, format!("{KEY}={value}"))];
    }
    state.fields = vec![(KEY, value.unwrap_or_else(|| "no value".to_owned()))];
}

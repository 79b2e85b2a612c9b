//! Measures the cost of a command without faults: messages, bytes, disk syncs, and the latency in message
//! delays and sequential syncs.
//!
//! A leader is elected, and then receives commands from its own clients. The timers are so long that no
//! heartbeat is sent during the measurement. Message delays are measured with messages of one tick and
//! instant syncs; sequential syncs are measured the other way round.

use crate::report::event::NoTrace;
use crate::report::event::{Event, Sink};
use crate::script::units::Span;
use crate::script::{Action, Delay, HandOperation, Limits, Member, Script, Timed};
use crate::workloads::run_script;
use crate::worlds::{UnknownProtocol, protocol_named};
use litemap::LiteMap;
use serde::Serialize;
use std::collections::BTreeMap;
use synod_protocols::log::LogLimits;

/// Size of a command's value, in bytes. The key has one byte.
pub const VALUE_BYTES: usize = 100;
/// Maximum number of commands in one measurement.
pub const COMMANDS_MAX: u32 = 5_000;

/// Duration of a message or a sync, if it is not instant.
const TICK: Span = Span::millis(1);
/// Election timeout, much longer than the measurement.
const ELECTION: Span = Span::secs(600);
const HEARTBEAT: Span = Span::secs(200);
/// Time by which a leader is elected: twice the longest election deadline.
const ELECTED: Span = Span::secs(2_400);
/// Pause between the election and the first command, and between that and the first measured command.
const REST: Span = Span::secs(10);
/// Interval between commands that are sent one at a time.
const APART: Span = Span::millis(20);
/// Interval between commands that overlap.
const CLOSE: Span = Span(10_000);

/// Cost of one command, summed over all members.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Cost {
    /// Number of messages between members.
    pub messages: f64,
    /// Encoded size of the messages between members, in bytes.
    pub bytes: f64,
    /// Number of disk syncs.
    pub syncs: f64,
    /// Number of messages by kind.
    pub kinds: BTreeMap<&'static str, f64>,
}

/// Costs of one protocol for one cluster size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Costs {
    /// Name of the protocol.
    pub protocol: String,
    /// Number of members.
    pub nodes: u8,
    /// Number of commands in each measurement.
    pub commands: u32,
    /// Message delays between a request to the leader and the response to the client.
    pub delays: u64,
    /// Sequential disk syncs between the request and the response.
    pub syncs_in_sequence: u64,
    /// Cost with one command at a time.
    pub alone: Cost,
    /// Cost under load, with a hundred new commands in the time of one message or sync.
    pub together: Cost,
}

/// Measures the costs of a protocol.
///
/// `nodes` ranges from 1 to [`crate::script::NODES_MAX`], and `commands` from 1 to [`COMMANDS_MAX`].
///
/// # Errors
/// [`UnknownProtocol`].
pub fn costs(protocol: &str, nodes: u8, commands: u32) -> Result<Costs, UnknownProtocol> {
    let commands = commands.clamp(1, COMMANDS_MAX);
    let measure = |latency: Span, sync: Span, every: Span| -> Result<Meter, UnknownProtocol> {
        let quiet = quiet(protocol, nodes, latency, sync);
        let outcome = run_script(protocol_named(protocol)?, &quiet, &mut NoTrace);
        let leader = outcome.marks.iter().rfind(|mark| mark.kind == "leader");
        let leader = leader.expect("without faults somebody is elected");
        let (name, _) = leader.label.split_once(' ').expect("a mark names the leader first");
        let number = name.strip_prefix('n').and_then(|number| number.parse().ok());
        let leader = (Member(number.expect("members are numbered")), Span(leader.t));
        let (script, from) = with_commands(quiet, leader, commands, every);
        let mut meter = Meter { from: from.0, ..Meter::default() };
        let outcome = run_script(protocol_named(protocol)?, &script, &mut meter);
        assert!(outcome.passed() && outcome.counts.failed + outcome.counts.unknown == 0, "{outcome}");
        Ok(meter)
    };
    let alone = measure(TICK, TICK, APART)?;
    let together = measure(TICK, TICK, CLOSE)?;
    Ok(Costs {
        protocol: protocol.into(),
        nodes,
        commands,
        delays: measure(TICK, Span(0), APART)?.longest() / TICK.0,
        syncs_in_sequence: measure(Span(0), TICK, APART)?.longest() / TICK.0,
        alone: alone.cost(commands),
        together: together.cost(commands),
    })
}

/// Creates the script of a cluster that only elects a leader.
fn quiet(protocol: &str, nodes: u8, latency: Span, sync: Span) -> Script {
    Script {
        protocol: protocol.into(),
        nodes,
        until: ELECTED,
        latency: Delay::Fixed(latency),
        disk: Delay::Fixed(sync),
        election: ELECTION,
        heartbeat: HEARTBEAT,
        // The server's default.
        limits: Limits { alpha: LogLimits::default().alpha as u32, ..Limits::default() },
        ..Script::default()
    }
}

/// Adds commands at the leader to the script. Returns it with the start time of the measurement.
/// The first command is not measured, because it opens the member's session.
fn with_commands(
    quiet: Script,
    (leader, since): (Member, Span),
    commands: u32,
    every: Span,
) -> (Script, Span) {
    let put = |at: u64| {
        let operation = HandOperation::Put("k".into(), "v".repeat(VALUE_BYTES));
        Timed { at: Span(at), action: Action::Client(Some(leader), operation) }
    };
    let first = since.0 + REST.0;
    let from = first + REST.0;
    let mut actions = vec![put(first)];
    actions.extend((0..u64::from(commands)).map(|i| put(from + i * every.0)));
    let until = Span(from + u64::from(commands) * every.0 + REST.0);
    (Script { actions, until, ..quiet }, Span(from))
}

/// Counts events from a given time on.
#[derive(Debug, Default)]
struct Meter {
    from: u64,
    bytes: u64,
    syncs: u64,
    kinds: LiteMap<&'static str, u64>,
    began: LiteMap<u32, u64>,
    /// Latency of each command, in nanoseconds.
    took: Vec<u64>,
}

impl Sink for Meter {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        if t < self.from {
            return;
        }
        match event {
            Event::Send { name, bytes, .. } => {
                self.bytes += bytes;
                *self.kinds.entry(name).or_default() += 1;
            }
            Event::Disk { op: "sync-end", .. } => self.syncs += 1,
            Event::Op { o, phase: "invoke", .. } => {
                self.began.insert(*o, t);
            }
            Event::Op { o, phase: "ok", .. } => self.took.extend(self.began.get(o).map(|began| t - began)),
            _ => {}
        }
    }
}

impl Meter {
    /// Returns the latency of the slowest command, in nanoseconds.
    fn longest(&self) -> u64 {
        self.took.iter().copied().max().unwrap_or(0)
    }

    fn cost(&self, commands: u32) -> Cost {
        let each = |count: u64| count as f64 / f64::from(commands);
        Cost {
            messages: each(self.kinds.values().sum()),
            bytes: each(self.bytes),
            syncs: each(self.syncs),
            kinds: self.kinds.iter().map(|(name, count)| (*name, each(*count))).collect(),
        }
    }
}

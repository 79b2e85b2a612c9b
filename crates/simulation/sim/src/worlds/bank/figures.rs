//! Measures the cost of each protocol without faults, and the blocking after a coordinator crash.

use super::actor::Branches;
use super::world::Banks;
use super::{BALANCE, BankOp, Log, Protocol, Scenario, account};
use crate::engine::hosts::index;
use crate::engine::{Machines as _, World as _};
use crate::report::event::{Event, NoTrace, Sink};
use crate::report::percentile;
use crate::script::swarm::Faults;
use std::time::Duration;
use synod_protocols::{NodeId, Rng, Time};

/// Cost of one transaction with a branch at every bank, without faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    /// Number of messages from and to banks. Messages within a replicated coordinator's log are not included.
    pub messages: u64,
    /// Message delays until the client knows the result.
    pub delays: u64,
    /// Sequential disk syncs until the client knows the result.
    pub syncs: u64,
}

const TICK: Duration = Duration::from_millis(1);

/// Measures the cost of a protocol. The client's own request and response are not counted.
/// Delays are measured with messages of one tick and instant syncs; syncs are measured the other way round.
pub fn cost(protocol: Protocol, participants: u64) -> Cost {
    let (delays, messages) = measure(protocol, participants, TICK, Duration::ZERO);
    let (syncs, _) = measure(protocol, participants, Duration::ZERO, TICK);
    Cost { messages, delays, syncs }
}

/// Counts messages from and to banks after a given time.
struct BankMessages {
    scenario: Scenario,
    since: Time,
    count: u64,
}

impl Sink for BankMessages {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        if let Event::Send { from, to, .. } = event {
            let is_bank = NodeId(from.0.min(to.0).into()) < self.scenario.coordinator();
            self.count += u64::from(t >= self.since.0 && is_bank);
        }
    }
}

/// Time of the first transaction. A replicated coordinator has elected its leader by then.
const ASKED_AT: Time = Time::from_millis(2_000);

/// Returns the number of ticks until the client knows the result, and the number of messages.
fn measure(protocol: Protocol, participants: u64, latency: Duration, sync: Duration) -> (u64, u64) {
    let scenario = Scenario {
        latency: (latency, latency),
        sync,
        fault: Faults::None,
        ..Scenario::new(protocol, participants, 1)
    };
    let script = scenario.script();
    let mut messages = BankMessages { scenario, since: ASKED_AT, count: 0 };
    let mut world = Banks::new(scenario, &script, &mut messages);
    world.advance(ASKED_AT);
    world.ask(spread(protocol, participants), false);
    world.advance(ASKED_AT + Duration::from_secs(1));
    let known = world.known.expect("without faults the client is told");
    (known.since(ASKED_AT).as_nanos() as u64 / TICK.as_nanos() as u64, messages.count)
}

/// Creates a transaction that moves one unit from the first account to each of the others.
fn spread(protocol: Protocol, participants: u64) -> Branches {
    let mut branches = Branches::new();
    let home = |id| if protocol == Protocol::Avoid { NodeId(1) } else { id };
    let debit = BankOp::Debit { account: account(NodeId(1)), amount: participants - 1 };
    branches.entry(home(NodeId(1))).or_default().push(debit);
    for id in (2..=participants).map(NodeId) {
        let credit = BankOp::Credit { account: account(id), amount: 1 };
        branches.entry(home(id)).or_default().push(credit);
    }
    branches
}

/// Duration of blocking after a coordinator crash, over many seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocking {
    /// Time from the crash until no lock was held; ascending.
    pub locks: Vec<Duration>,
    /// Time from the crash until the sum of all accounts was correct again; ascending. If it never was, the
    /// whole observation time.
    pub money: Vec<Duration>,
    /// Number of runs in which the sum was still wrong at the end.
    pub lost: u64,
}

impl Blocking {
    /// Returns a percentile of the times.
    ///
    /// # Panics
    /// If `times` is empty.
    pub fn percentile(times: &[Duration], percent: usize) -> Duration {
        percentile(times, percent).expect("there are times")
    }
}

/// Measures blocking after a coordinator crash. The coordinator of a transfer between two banks crashes at a
/// random time in the first 100 ms, and restarts after `down`. Messages take 5 to 15 ms, and syncs 2 ms.
pub fn blocking(protocol: Protocol, log: Log, seeds: u64, down: Duration) -> Blocking {
    let mut found = Blocking { locks: Vec::new(), money: Vec::new(), lost: 0 };
    for seed in 0..seeds {
        let scenario = Scenario {
            latency: (Duration::from_millis(5), Duration::from_millis(15)),
            sync: Duration::from_millis(2),
            // The coordinator crash is the only fault.
            fault: Faults::None,
            log,
            ..Scenario::new(protocol, 2, seed)
        };
        let (locks, money) = one_death(scenario, down);
        found.locks.push(locks);
        found.lost += u64::from(money.is_none());
        found.money.push(money.unwrap_or(down + WATCHED));
    }
    found.locks.sort_unstable();
    found.money.sort_unstable();
    found
}

/// Observation time after the coordinator has restarted.
const WATCHED: Duration = Duration::from_secs(30);

fn one_death(scenario: Scenario, down: Duration) -> (Duration, Option<Duration>) {
    let script = scenario.script();
    let mut blind = NoTrace;
    let mut world = Banks::new(scenario, &script, &mut blind);
    world.advance(ASKED_AT);
    let coordinator = world.ask(spread(scenario.protocol, 2), false).unwrap_or(scenario.coordinator());
    let mut rng = Rng::new(scenario.seed ^ 0xDEAD);
    let died = ASKED_AT + Duration::from_nanos(rng.below(100_000_000));
    world.advance(died);
    assert!(world.as_machines().crash_if_up(index(coordinator)), "it ran");
    let mut locked = died;
    let mut wrong = died;
    for until in [died + down, died + down + WATCHED] {
        loop {
            let is_locked = !world.locks().is_empty();
            let is_wrong = is_wrong(&world);
            let goes_on = world.advance_once(until);
            // The state before an event lasted until that event.
            locked = if is_locked { world.now() } else { locked };
            wrong = if is_wrong { world.now() } else { wrong };
            if !goes_on {
                break;
            }
        }
        world.as_machines().restart(index(coordinator));
    }
    let is_lost = is_wrong(&world);
    (locked.since(died), (!is_lost).then(|| wrong.since(died)))
}

/// True if the sum over all running banks differs from the initial sum.
fn is_wrong(world: &Banks<'_>) -> bool {
    world.balances().values().sum::<u64>() != 2 * BALANCE
}

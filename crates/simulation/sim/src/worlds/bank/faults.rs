//! Faults in the bank world: kinds, schedule, and the guarantees of each protocol under them.

use super::{Protocol, Scenario};
use crate::script::swarm::{self, Fault, Faults};
use crate::script::units::Span;
use crate::script::{Member, Script, Timed};
use std::time::Duration;
use synod_protocols::{NodeId, Rng};

/// All faults of the bank world, in the order of the table.
pub const FAULTS: [Fault; 23] = [
    Fault::Crash,
    Fault::CrashCoordinator,
    Fault::CrashBank,
    Fault::PowerLoss,
    Fault::LoseUnsynced,
    Fault::Pause,
    Fault::Cut,
    Fault::OneWayCut,
    Fault::Isolate,
    Fault::Partition,
    Fault::Loss,
    Fault::Duplicate,
    Fault::Reorder,
    Fault::Late,
    Fault::Latency,
    Fault::ClockRate,
    Fault::ClockJump,
    Fault::Timeout,
    Fault::Slow,
    Fault::Stall,
    Fault::FailSync,
    Fault::Full,
    Fault::Rot,
];

/// Guarantees that a protocol keeps under a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Atomicity, and everything finishes after the fault ends.
    Kept,
    /// Atomicity, but transactions that wait for an abstaining machine never finish.
    Safe,
    /// None, but violations need rare timing, so the matrix accepts runs with and without them.
    Nothing,
    /// None, and the matrix must find at least one violation.
    Broken,
}

/// Returns the guarantees of a protocol under these faults.
pub fn expected(faults: Faults, protocol: Protocol) -> Expected {
    use Fault::*;
    match (protocol, faults) {
        (_, Faults::None) => Expected::Kept,
        (Protocol::None, Faults::All) => Expected::Broken,
        // A site must be cut off between its vote and the pre-commit, which few runs hit.
        (Protocol::ThreePhase, Faults::All | Faults::Only(Isolate)) => Expected::Nothing,
        (_, Faults::All) => Expected::Kept,
        // The machine whose disk rots crashes, too.
        (Protocol::None, Faults::Only(Rot)) => Expected::Nothing,
        (_, Faults::Only(Rot)) => Expected::Safe,
        // Each side of the partition assumes that the other has crashed.
        (Protocol::ThreePhase, Faults::Only(Partition)) => Expected::Broken,
        // A running machine is not heard before the others' timeout. Violations need a second such event.
        (Protocol::ThreePhase, Faults::Only(Pause | Cut | OneWayCut | Loss | Late | Latency)) => {
            Expected::Nothing
        }
        (Protocol::ThreePhase, Faults::Only(ClockRate | ClockJump | Timeout | Slow | Stall | Full)) => {
            Expected::Nothing
        }
        // A lost request or response, or a crash of the client, leaves the transfer incomplete. Slow and
        // duplicated messages do no harm.
        (Protocol::None, Faults::Only(Crash | CrashCoordinator | CrashBank | PowerLoss | LoseUnsynced)) => {
            Expected::Broken
        }
        (Protocol::None, Faults::Only(Cut | OneWayCut | Isolate | Partition | Loss | Late | FailSync)) => {
            Expected::Broken
        }
        _ => Expected::Kept,
    }
}

/// A crash point: a machine crashes after a number of its steps, counted from the first transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    /// `None` means the coordinator.
    pub(super) whom: Option<NodeId>,
    pub(super) step: u64,
    pub(super) down: Duration,
}

/// Number of crash points. Consecutive seeds try one each, and then start again.
const POINTS: u64 = 256;

/// Returns the kinds of faults for the scenario's seed.
fn drawn(scenario: &Scenario) -> Vec<Fault> {
    match scenario.fault {
        Faults::None | Faults::Only(Fault::CrashCoordinator | Fault::CrashBank) => Vec::new(),
        Faults::All => {
            let mut rng = Rng::new(scenario.seed ^ 0xfa17);
            // Bit rot is excluded, because transactions that wait for an abstaining bank never finish.
            let is_drawn =
                |fault: &Fault| !matches!(fault, Fault::Rot | Fault::CrashCoordinator | Fault::CrashBank);
            let offered: Vec<Fault> = FAULTS.into_iter().filter(is_drawn).collect();
            let mut any = || offered[rng.below(offered.len() as u64) as usize];
            (0..2 + scenario.seed % 4).map(|_| any()).collect()
        }
        // Very late messages only matter if a machine restarts in the meantime.
        Faults::Only(Fault::Late) => vec![Fault::Late, Fault::Crash],
        Faults::Only(fault) => vec![fault],
    }
}

/// Returns the scenario's faults with their times and targets.
pub(super) fn actions(scenario: &Scenario, script: &Script) -> Vec<Timed> {
    let victim = Member(1 + (scenario.seed % u64::from(script.nodes)) as u8);
    swarm::faults(script, &drawn(scenario), victim, Span(scenario.span.as_nanos() as u64))
}

/// Returns the crash point, if the scenario has one.
pub(super) fn point(scenario: &Scenario) -> Option<Point> {
    let whom = match scenario.fault {
        Faults::Only(Fault::CrashCoordinator) => None,
        Faults::Only(Fault::CrashBank) => Some(NodeId(1 + scenario.seed % scenario.banks())),
        _ => return None,
    };
    let down = Duration::from_millis(Rng::new(scenario.seed ^ 0xb10e5).between(50, 1_500));
    Some(Point { whom, step: scenario.seed % POINTS, down })
}

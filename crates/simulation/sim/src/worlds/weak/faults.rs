//! Faults for runs of the consistency levels: kinds, schedule, and which ones the members tolerate.

use super::{Level, Scenario};
use crate::script::swarm::{self, Fault, Faults};
use crate::script::units::Span;
use crate::script::{Member, Script, Timed};
use synod_protocols::{NodeId, Rng, Time};

/// All faults of this world, in the order of the table.
pub const FAULTS: [Fault; 29] = [
    Fault::Crash,
    Fault::CrashTwice,
    Fault::PowerLoss,
    Fault::Tear,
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
    Fault::WallClock,
    Fault::ClocksApart,
    Fault::Timeout,
    Fault::Slow,
    Fault::Stall,
    Fault::Full,
    Fault::FailSync,
    Fault::Rot,
    Fault::Wipe,
    Fault::CutLog,
    Fault::Churn,
    Fault::MajorityLies,
];

/// Maximum jump of a wall clock in either direction, in nanoseconds: just beyond the 10 s by which clocks may
/// differ, or ten years. The replicas get these clocks unchecked, as on a member that starts in a partition.
const JUMP: [u64; 2] = [12_000_000_000, 10 * 365 * 86_400 * 1_000_000_000];
/// Maximum deviation of a clock from the true time, in nanoseconds. With the first value, clocks stay within
/// the allowed difference; with the second, they may exceed it.
const APART: [u64; 2] = [5_000_000_000, 30_000_000_000];

/// True if members tolerate these faults. Otherwise, the matrix must find at least one violation.
pub(super) fn is_borne(faults: Faults) -> bool {
    faults != Faults::Only(Fault::MajorityLies)
}

/// True if the fault destroys synced data.
fn loses_disk(fault: Fault) -> bool {
    matches!(fault, Fault::Rot | Fault::Wipe | Fault::CutLog)
}

/// True if the fault applies to a level with this number of members.
/// For linearizable and sequential clusters, the membership is fixed and disks do not lie. A cluster of two
/// such members does not survive the loss of a disk.
pub(super) fn applies(faults: Faults, level: Level, members: u64) -> bool {
    match faults {
        Faults::Only(Fault::Churn | Fault::MajorityLies | Fault::CutLog) => !level.is_on_log(),
        Faults::Only(fault) => !level.is_on_log() || members > 2 || !loses_disk(fault),
        Faults::None | Faults::All => true,
    }
}

/// Returns the kinds of faults for the scenario's seed.
fn drawn(scenario: &Scenario) -> Vec<Fault> {
    let Scenario { level, members, seed, .. } = *scenario;
    let mut kinds = match scenario.fault {
        Faults::None => Vec::new(),
        Faults::All => {
            let mut rng = Rng::new(seed ^ 0xfa17);
            let offered = &FAULTS[..FAULTS.len() - 1];
            let more = rng.below(4);
            (0..2 + more).map(|_| offered[rng.below(offered.len() as u64) as usize]).collect()
        }
        // Very late messages only matter if a machine restarts in the meantime.
        Faults::Only(Fault::Late) => vec![Fault::Late, Fault::Crash],
        Faults::Only(fault) => vec![fault],
    };
    kinds.retain(|fault| applies(Faults::Only(*fault), level, members));
    // At most one kind of fault per run destroys synced data.
    let mut lost = 0;
    kinds.retain(|fault| {
        lost += u64::from(loses_disk(*fault));
        !loses_disk(*fault) || lost == 1
    });
    kinds
}

/// Returns the scenario's faults with their times and targets.
pub(super) fn actions(scenario: &Scenario, script: &Script) -> Vec<Timed> {
    let victim = Member(1 + (scenario.seed % scenario.members) as u8);
    swarm::faults(script, &drawn(scenario), victim, Span(scenario.span.as_nanos() as u64))
}

/// Returns the time at which the operator replaces all founders. This happens in half of the runs in which
/// members change. No disk is lost in them, because that may be the one with the last complete replica.
pub(super) fn replacement(scenario: &Scenario) -> Option<Time> {
    let kinds = drawn(scenario);
    let mut rng = Rng::new(scenario.seed ^ 0x2e91);
    let is_wanted = kinds.contains(&Fault::Churn) && !kinds.into_iter().any(loses_disk) && rng.chance(1, 2);
    is_wanted.then(|| Time(rng.below(scenario.span.as_nanos() as u64)))
}

/// Returns the changes of wall clocks: time, member, and nanoseconds ahead of the true time.
pub(super) fn clocks(scenario: &Scenario) -> Vec<(Time, NodeId, i64)> {
    let Scenario { members, seed, span, .. } = *scenario;
    let mut rng = Rng::new(seed ^ 0xb10e5);
    let either_side = |rng: &mut Rng, bound: u64| rng.below(2 * bound) as i64 - bound as i64;
    let mut plan = Vec::new();
    for fault in drawn(scenario) {
        match fault {
            Fault::WallClock => {
                for _ in 0..rng.between(1, 4) {
                    let at = Time(rng.below(span.as_nanos() as u64));
                    plan.push((
                        at,
                        NodeId(rng.between(1, members)),
                        either_side(&mut rng, JUMP[(seed / 4 % 2) as usize]),
                    ));
                }
            }
            Fault::ClocksApart => {
                let bound = APART[(seed / 4 % 2) as usize];
                let ids = (1..=members).map(NodeId);
                plan.extend(ids.map(|id| (Time::ZERO, id, either_side(&mut rng, bound))));
            }
            _ => {}
        }
    }
    plan
}

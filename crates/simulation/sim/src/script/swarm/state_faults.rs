//! Random faults of stored states, within the limits of a repair.

use super::{Draft, Fault};
use crate::script::units::Span;
use crate::script::{Action, DiskAction, Script, StateFault, Target};

/// Enables comparisons, and selects the size of segments.
pub(super) fn configure(script: &mut Script, fault: Fault) {
    script.verify = Some(Span(script.election.0 * 2));
    if fault == Fault::DamagedState {
        // A log that was never compacted repairs any damage, and would hide the other ways.
        script.segment = script.segment.min(16 << 10);
    }
}

impl Draft {
    /// Destroys any part of a victim's state. In a script without victims, damages different pairs at any
    /// members instead, often at all of them at once.
    pub(super) fn damage_state(&mut self, at: u64) {
        let (target, fault) = match self.victims.len() as u64 {
            _ if self.group_size == 1 => return,
            0 if self.rng.chance(1, 2) => (Target::All, StateFault::Damage),
            0 => (Target::Node(self.member()), StateFault::Damage),
            count => {
                let victim = Target::Node(self.victims[self.rng.below(count) as usize]);
                (victim, if self.rng.chance(1, 2) { StateFault::Loss } else { StateFault::Damage })
            }
        };
        if self.rng.chance(1, 4) {
            self.crash(at, target);
        }
        self.push(at, Action::Disk(target, DiskAction::State(fault)));
    }

    /// The victim is always the same member, so that each quorum has a right state.
    pub(super) fn diverge_state(&mut self, at: u64) {
        if let Some(victim) = self.victims.first().copied() {
            self.push(at, Action::Disk(Target::Node(victim), DiskAction::State(StateFault::Divergence)));
        }
    }
}

//! Faults of stored states, and the checks of their repair.

use super::{World, situations};
use crate::report::event::Event;
use crate::script::StateFault;
use crate::script::dice::{Purpose, dice};
use std::collections::BTreeSet;
use synod_protocols::NodeId;
use synod_replica::{IntegrityEvent, RepairSource};

impl World<'_> {
    pub(super) fn inject_state_fault(&mut self, index: u8, fault: StateFault) -> bool {
        let mut rng = dice(self.run.script.seed, Purpose::Rot, index.into(), 2, self.run.now);
        let size = self.members.len() as u8;
        let member = &mut self.members[usize::from(index)];
        member.has_state_fault = true;
        self.has_divergence |= fault == StateFault::Divergence;
        member.map.inject(fault, index, size, &mut rng)
    }

    pub(super) fn on_integrity(&mut self, index: u8, event: &IntegrityEvent) {
        let (n, member) = (index + 1, &self.members[usize::from(index)]);
        self.run.show(&Event::Note { text: format!("n{n}: {event}") });
        let is_explained = match event {
            IntegrityEvent::Damaged(_) => {
                let replica = member.node.as_ref().expect("it has just made a step");
                let has_diverged = replica.comparison().has_diverged(NodeId(n.into()));
                let is_explained = if has_diverged {
                    self.has_divergence
                } else {
                    member.has_state_fault || member.has_lost_data
                };
                self.run.reach(if has_diverged {
                    situations::DIVERGENCE_FOUND
                } else {
                    situations::DAMAGE_FOUND
                });
                self.run.mark("fault", || format!("n{n} finds damage"));
                self.disconnect_clients(index);
                is_explained
            }
            IntegrityEvent::AlarmRaised => {
                self.run.mark("fault", || format!("n{n} raises the alarm CORRUPT"));
                self.disconnect_clients(index);
                self.has_divergence
            }
            IntegrityEvent::Repaired(source) => {
                self.run.mark("snapshot", || format!("n{n} has repaired its state"));
                match source {
                    RepairSource::Peer(_) => self.run.reach(situations::REPAIRED_FROM_PEER),
                    RepairSource::Ranges => self.run.reach(situations::REPAIRED_FROM_RANGES),
                    RepairSource::Log => {}
                }
                true
            }
            IntegrityEvent::Interrupted(_)
            | IntegrityEvent::Blocked
            | IntegrityEvent::LogBlocked
            | IntegrityEvent::AlarmCleared => true,
        };
        if !is_explained {
            self.checkers.violation(self.run.now, "repair", format!("n{n} reports without a fault: {event}"));
        }
    }

    /// True if all members are under repair, each at another index. Their ranges cannot be combined then, so
    /// no progress is required: see the limits in `docs/integrity.md`.
    pub(super) fn has_no_common_index(&self) -> bool {
        let replicas = self.members.iter().filter_map(|member| member.node.as_ref());
        let repairing = replicas.filter(|replica| replica.repair_status().is_running);
        repairing.map(|replica| replica.applied()).collect::<BTreeSet<_>>().len() == self.members.len()
    }

    /// True if the alarm `CORRUPT` is raised, and the members with a right state of their own are no
    /// majority. Nobody can tell which state is right then, so no progress is required.
    pub(super) fn is_alarm_justified(&self) -> bool {
        let mut replicas = self.members.iter().filter_map(|member| member.node.as_ref());
        let originals =
            self.members.iter().filter(|member| !member.has_state_fault && !member.has_copied_state);
        replicas.any(|replica| replica.comparison().is_corrupt)
            && self.members.iter().any(|member| member.map.needs_repair())
            && originals.count() <= self.members.len() / 2
    }

    /// Looks for states that were not repaired, at the end of a run with progress and comparisons.
    pub(super) fn check_repairs(&mut self) {
        for (n, member) in (1..).zip(&self.members).filter(|_| self.run.script.verify.is_some()) {
            if member.is_up() && member.map.needs_repair() {
                self.checkers.violation(self.run.now, "repair", format!("n{n} has not repaired its state"));
            }
        }
    }
}

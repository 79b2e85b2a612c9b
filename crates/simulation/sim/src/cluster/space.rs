//! Shortages of space: the measurements that members get, and the checks of what they refuse.
//!
//! The action `disk … low` takes a member to one of its limits, which the seed chooses.

use super::{Cluster, situations};
use crate::script::{Action, DiskAction, OutageKind, Script};
use std::time::Duration;
use synod_engine::FlushSlot;
use synod_replica::disk_space::{DiskSpace, Reserve};
use synod_service::member::Completion;
use synod_service::member::maintenance::{Effect, StorageStatus};
use synod_service::member::members::is_learner;
use synod_service::member::space::{DiskLimits, Measurement};

const DISK_BYTES: u64 = 1 << 40;
const QUOTA_BYTES: u64 = 1 << 32;

/// Returns the limits of the members, if the script has a shortage. Other runs need no measurements.
pub(super) fn limits(script: &Script) -> Option<DiskLimits> {
    has_fault(script, DiskAction::Low, OutageKind::Low).then(|| DiskLimits {
        reserve: Reserve::Bytes(reserve_bytes(script)),
        quota: QUOTA_BYTES,
        is_quota_lasting: false,
        index_quota: QUOTA_BYTES,
        interval: Duration::from_nanos(2 * script.election.0),
    })
}

fn has_fault(script: &Script, fault: DiskAction, outage: OutageKind) -> bool {
    script.outage.is_some_and(|found| found.kind == outage)
        || script.actions.iter().any(|timed| matches!(timed.action, Action::Disk(_, found) if found == fault))
}

/// With the small reserve, sessions and locks use up their allowance.
fn reserve_bytes(script: &Script) -> u64 {
    if script.seed.is_multiple_of(2) { 48 << 10 } else { 1 << 30 }
}

impl Cluster<'_> {
    /// Executes an effect of a member's background work.
    pub(super) fn maintain(&mut self, machine: u8, effect: &Effect) -> Completion {
        match *effect {
            Effect::MeasureDisk(ticket) => ticket.complete(Some(self.measure(machine))),
            Effect::PollStorage { flushes, is_short, ticket } => {
                ticket.complete(self.poll_storage(machine, flushes, is_short))
            }
            _ => unreachable!("no simulated setting causes {effect:?}"),
        }
    }

    /// Checks a client's operation that a limit of space has refused.
    pub(super) fn on_refused_for_space(&mut self, adds_data: bool) {
        // A full log refuses all commands, with the same error.
        if has_fault(self.run.script, DiskAction::Full, OutageKind::Full) {
            return;
        }
        self.run.reach(situations::REFUSED_FOR_SPACE);
        if !adds_data {
            self.violation("progress", "an alarm has refused a read or a deletion".to_owned());
        }
    }

    fn poll_storage(&mut self, machine: u8, flushes: bool, is_short: bool) -> StorageStatus {
        let node = self.node(machine);
        let replica = node.replica().expect("it has just run");
        let members = replica.process().members();
        let voters = members.iter().filter(|member| !is_learner(member.part));
        let is_sweeping = replica.machine().is_sweeping();
        let mut engine = node.map.engine();
        engine.set_flush_slot(FlushSlot::of(node.id, voters.map(|member| member.id).collect()));
        // After an error, the replica's next commit stops the member.
        let status = StorageStatus::poll(&mut engine, is_sweeping, flushes, is_short).unwrap_or_default();
        drop(engine);
        self.set_work_timer(machine);
        status
    }

    fn measure(&mut self, machine: u8) -> Measurement {
        if self.member(machine).is_some_and(|member| member.kernel().space.reserve_exhaustion().is_some()) {
            self.run.reach(situations::RESERVE_SPENT);
        }

        let script = self.run.script;
        let node = &mut self.nodes[usize::from(machine)];
        let faults = *node.host.disk.faults_mut();
        let space = DiskSpace { free: DISK_BYTES, total: DISK_BYTES, needed: 0 };
        let mut measured = Measurement::new(space, &node.map.engine());
        match script.seed % 3 {
            _ if faults.full => measured.space.free = 0,
            _ if !faults.low => {}
            0 => measured.space.free = reserve_bytes(script) / 2,
            1 => measured.state_bytes += QUOTA_BYTES + 1,
            _ => measured.index_bytes = QUOTA_BYTES + 1,
        }
        measured
    }
}

//! The job that measures the disk and the state, and keeps this member's alarm up to date.
//!
//! A member is *short of space* if its disk is almost full, or if its state exceeds a quota. It reports in
//! the log when that begins and when it ends. The kernel decides what follows from the alarms.

use super::{Effect, execute};
use crate::alarms::Command;
use crate::member::space::{Disk, DiskLimits, Measurement};
use crate::member::{Context, EffectTicket, Job, Notice, SpaceLimit};
use std::collections::BTreeSet;
use std::task::{Poll, ready};
use synod_protocols::{NodeId, Time};
use synod_replica::Request;

/// Factor by which measurements are more frequent near a limit.
const NEAR_SPEEDUP: u32 = 10;
/// The remedy that works for every limit.
const DELETE: &str = "delete data. After deleting etcd's keys, run `synod space compact`";

pub(super) struct DiskMonitor {
    limits: DiskLimits,
    due: Time,
    measurement: Option<EffectTicket<Option<Measurement>>>,
    /// Number of commands about alarms that are on their way into the log.
    proposals: usize,
}

impl Job for DiskMonitor {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Ignore errors: the next measurement tries again.
        while cx.next_reply().is_some() {
            self.proposals -= 1;
        }
        loop {
            ready!(cx.until(self.due));
            // If the directory cannot be read, writing the log will report it.
            if let Some(measured) = ready!(execute(cx, &mut self.measurement, Effect::MeasureDisk)) {
                self.on_measured(cx, measured);
            }
            let disk = &cx.kernel.space.disk;
            let speedup = if disk.is_filling || disk.is_tight() { NEAR_SPEEDUP } else { 1 };
            self.due = cx.now + self.limits.interval / speedup;
        }
    }

    /// A repair needs space too.
    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

impl DiskMonitor {
    pub(super) fn new(limits: DiskLimits) -> DiskMonitor {
        DiskMonitor { limits, due: Time::ZERO, measurement: None, proposals: 0 }
    }

    fn on_measured(&mut self, cx: &mut Context<'_>, measured: Measurement) {
        let before = cx.kernel.space.disk;
        cx.on_disk_measured(measured, &self.limits);
        let disk = cx.kernel.space.disk;
        cx.replica.set_short_of_space(disk.is_filling);
        if disk.shortage() != before.shortage() {
            cx.notify(self.describe(&disk));
        }
        if cx.is_trusted() && self.proposals == 0 {
            self.propose_alarms(cx, &disk);
        }
    }

    fn propose_alarms(&mut self, cx: &mut Context<'_>, disk: &Disk) {
        let own = cx.config.id;
        let members: Vec<NodeId> = cx.replica.process().members().iter().map(|member| member.id).collect();
        let mut commands = changes(cx.state().alarms(), &members, own, disk.shortage().is_some());

        let DiskLimits { quota, is_quota_lasting, .. } = self.limits;
        let used = disk.measured.state_bytes;
        if is_quota_lasting && quota > 0 && used > quota && !cx.state().lasting_alarms().contains(&own) {
            cx.notify(Notice::Warning(format!(
                "the state has {used} bytes, but its quota is {quota}. The cluster refuses writes. Raise \
                 quota-backend-bytes, or {DELETE}. Then run `synod space disarm`"
            )));
            commands.push(Command::LastingAlarm { member: own, is_raised: true });
        }

        self.proposals = commands.len();
        for command in commands {
            cx.submit(Request::Command(command.to_log()));
        }
    }

    fn describe(&self, disk: &Disk) -> Notice {
        let Measurement { space, state_bytes, index_bytes, .. } = disk.measured;
        let DiskLimits { reserve, quota, index_quota, .. } = self.limits;
        let problem = match disk.shortage() {
            None => return Notice::Info("this member has enough space again".to_owned()),
            Some(SpaceLimit::DiskReserve) => format!(
                "the disk is almost full: {} MiB are free, but {} MiB are needed. Free some space",
                space.free >> 20,
                space.limit(reserve) >> 20
            ),
            Some(SpaceLimit::Quota) => {
                format!(
                    "the state has {state_bytes} bytes, and its quota is {quota}. Raise quota-backend-bytes"
                )
            }
            Some(SpaceLimit::IndexQuota) => format!(
                "the state's index in memory has {index_bytes} bytes, and its quota is {index_quota}. Raise \
                 state-index-quota"
            ),
        };
        Notice::Warning(format!(
            "{problem}, or {DELETE}. The cluster refuses new data unless a majority of its members has space"
        ))
    }
}

/// Returns the changes of the alarms that a member has to make.
fn changes(alarms: &BTreeSet<NodeId>, members: &[NodeId], me: NodeId, is_short: bool) -> Vec<Command> {
    if !members.contains(&me) {
        return Vec::new();
    }
    let own =
        (is_short != alarms.contains(&me)).then_some(Command::Alarm { member: me, is_raised: is_short });
    let removed = alarms.iter().filter(|member| !members.contains(member));
    own.into_iter()
        .chain(removed.map(|member| Command::Alarm { member: *member, is_raised: false }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_reports_changes_of_its_own_alarm_and_clears_those_of_removed_members() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let alarm = |member, is_raised| Command::Alarm { member: NodeId(member), is_raised };
        let members = [1, 2, 3].map(NodeId);
        let told = |alarms: &[u64], is_short| changes(&ids(alarms), &members, NodeId(1), is_short);
        assert!(told(&[2], false).is_empty() && told(&[1], true).is_empty());
        assert_eq!(told(&[2], true), [alarm(1, true)]);
        assert_eq!(told(&[1, 7], false), [alarm(1, false), alarm(7, false)]);
    }
}

//! The alarm of a member with too little free disk space.
//!
//! The member measures its free space, and reports in the log when it is too little and when there is enough
//! again. [`must_refuse_writes`] decides what follows from the alarms. Between two measurements, a fast
//! client could fill the disk. With little space left, a member therefore looks before each write. While the
//! alarm is raised, the member also keeps reclaiming the space of deleted keys. Otherwise nothing would,
//! because there are no new writes.
//!
//! The same measurement raises the lasting alarm of a member whose state exceeds a quota: of its size, or of
//! the memory of its indexes.

use crate::engine::InFiles;
use crate::host::{Host, Member};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::Limit;
use synod_protocols::NodeId;
use synod_protocols::log::MemberPart;
use synod_replica::disk_space::{DiskSpace, must_refuse_writes};
use synod_replica::{Readiness, Request};
use synod_runtime::task::spawn_local;
use synod_service::alarms::Command;
use synod_service::member::SpaceLimit;
use synod_storage::state::FlushSlot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Interval between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two measurements while there is less than twice the space that is needed.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Number of intervals for which a member with an alarm reclaims space after it has removed old versions. The
/// storage engine merges its tables only after several runs.
const RECLAIM_INTERVALS: u32 = 20;
/// Size of changes that are always worth storing to reclaim space, in bytes.
const RECLAIM_BYTES: u64 = 256 << 10;

/// Free space at the last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskAlarm {
    pub space: DiskSpace,
    /// True if this member has too little free space.
    pub is_low: bool,
    /// True if there is less than twice the space that is needed.
    is_near: bool,
    /// Size of the state in memory at the last measurement, in bytes.
    in_memory: u64,
    /// True while a command about alarms is on its way into the log.
    is_telling: bool,
    /// True from too large indexes until the end of their alarm. A merge may shrink them meanwhile.
    had_large_indexes: bool,
    /// Remaining intervals in which space is reclaimed.
    reclaims: u32,
}

/// Measures the free space for as long as the member runs. Also updates its turn for storing the state,
/// because the voters may change.
pub(crate) async fn watch(member: Rc<Member>) {
    let mut interval = INTERVAL;
    loop {
        let in_memory = {
            let state = member.state();
            let voters = member.members().into_iter().filter(votes).map(|member| member.id);
            state.files().set_flush_slot(FlushSlot::of(member.id, voters.collect()));
            state.files().memory_bytes().0 as u64
        };
        let unstored = 2 * (in_memory + member.config.segment_size);
        let directory = member.config.data_dir.clone();
        // If the directory cannot be read, writing the log will report it.
        if let Ok(Ok(space)) = spawn_blocking(move || synod_storage::measure(&directory, unstored)).await {
            let is_near = space.free / 2 < space.limit(member.config.disk_reserve);
            {
                let alarm = &mut member.service_mut().disk_alarm;
                (alarm.is_near, alarm.in_memory) = (is_near, in_memory);
            }
            member.set_short_of_space(is_near);
            on_measured(&member, space);
            interval = if is_near { INTERVAL_MIN } else { INTERVAL };
        }
        sleep(interval).await;
    }
}

fn votes(member: &synod_protocols::log::Member) -> bool {
    matches!(member.part, MemberPart::Voter | MemberPart::Leaving)
}

fn on_measured(member: &Rc<Member>, space: DiskSpace) {
    let reserve = member.config.disk_reserve;
    let was_low = member.service().disk_alarm.is_low;
    let is_low = space.is_low(reserve, was_low);
    if is_low != was_low {
        let free = space.free >> 20;
        let limit = space.limit(reserve) >> 20;
        match is_low {
            true => tracing::warn!(
                "the disk is almost full: {free} MiB are free, but {limit} MiB are needed. The cluster \
                 refuses writes unless a majority of its members has more. Free some space, or delete keys \
                 and compact"
            ),
            false => tracing::info!("the disk has free space again: {free} MiB"),
        }
    }
    let exceeded = exceeded_quota(member);
    let exceeds_quota = exceeded.is_some();
    let commands = {
        let calls = &mut *member.service_mut();
        let alarm = &mut calls.disk_alarm;
        (alarm.space, alarm.is_low) = (space, is_low);
        let machine = member.state();
        let is_sweeping = machine.is_sweeping();
        // For a small quota, less is worth storing.
        let worth_max = exceeded.map_or(u64::MAX, |quota| quota / 8);
        // With too little space, storing the state could fail, and would stop the member.
        if !(is_low || exceeds_quota) || space.free < space.needed {
            alarm.reclaims = 0;
        } else if is_sweeping || machine.files().unstored_bytes() > worth_max.min(RECLAIM_BYTES) {
            alarm.reclaims = RECLAIM_INTERVALS;
        }
        let repeats = alarm.reclaims > 0;
        if repeats {
            alarm.reclaims -= 1;
            machine.files().store_soon();
        }
        let members: Vec<NodeId> = member.members().iter().map(|member| member.id).collect();
        let mut commands = changes(machine.alarms(), &members, member.id, is_low, repeats);
        if exceeds_quota && !machine.lasting_alarms().contains(&member.id) {
            commands.insert(0, Command::LastingAlarm { member: member.id, is_raised: true });
        }
        if alarm.is_telling || commands.is_empty() {
            return;
        }
        alarm.is_telling = true;
        commands
    };
    let member = Rc::clone(member);
    spawn_local(async move {
        for command in commands {
            // Ignore errors: the next measurement tries again.
            let _ = member.request(Request::Command(command.to_log())).await;
        }
        member.service_mut().disk_alarm.is_telling = false;
    });
}

/// Returns a quota that the state exceeds, in bytes. Logs a warning if there is no alarm yet.
fn exceeded_quota(member: &Member) -> Option<u64> {
    let (size, indexes, has_alarm) = {
        let machine = member.state();
        let files = machine.files();
        (files.used_bytes(), files.index_bytes(), machine.lasting_alarms().contains(&member.id))
    };
    let old = member.service().disk_alarm;
    member.service_mut().disk_alarm.had_large_indexes =
        indexes > member.config.state_index_quota || old.had_large_indexes && (has_alarm || old.is_telling);
    let quotas = [
        ("the state", "quota-backend-bytes", size, member.config.quota_backend_bytes),
        ("the state's index in memory", "state-index-quota", indexes, member.config.state_index_quota),
    ];
    let (what, setting, used, quota) =
        quotas.into_iter().find(|(.., used, quota)| *quota > 0 && used > quota)?;
    if !has_alarm && !member.service().disk_alarm.is_telling {
        tracing::warn!(
            "{what} has {used} bytes, but its quota is {quota}. The cluster refuses writes. Delete some \
             keys, compact and defragment, or raise {setting}. Then run `etcdctl alarm disarm`"
        );
    }
    Some(quota)
}

/// Returns the changes of the alarms that a member has to make. To reclaim space, it repeats its own alarm.
fn changes(
    alarms: &BTreeSet<NodeId>,
    members: &[NodeId],
    me: NodeId,
    is_low: bool,
    repeats: bool,
) -> Vec<Command> {
    let is_changed = is_low != alarms.contains(&me);
    let mut changes =
        Vec::from_iter((repeats || is_changed).then_some(Command::Alarm { member: me, is_raised: is_low }));
    if members.contains(&me) {
        let removed = alarms.iter().filter(|member| !members.contains(member));
        changes.extend(removed.map(|member| Command::Alarm { member: *member, is_raised: false }));
    }
    changes
}

/// True if writes must be refused, because too few members have free disk space, or because there is
/// a lasting alarm.
pub(crate) fn is_out_of_space(member: &Member) -> bool {
    let is_low = has_low_space(member);
    let state = member.state();
    if !state.lasting_alarms().is_empty() {
        return true;
    }
    let alarms = state.alarms();
    if !is_low && alarms.is_empty() {
        return false;
    }
    let members = member.members();
    let voters = members.iter().filter(|member| votes(member)).map(|member| member.id);
    must_refuse_writes(voters, |id| if id == member.id { is_low } else { alarms.contains(&id) })
}

/// Returns the limit that refuses writes, if any. A lasting alarm does not record its cause, so it counts for
/// the quota unless this member's own indexes were too large.
pub(crate) fn reached_limit(member: &Member) -> Option<Limit> {
    is_out_of_space(member).then(|| match member.state() {
        state if state.lasting_alarms().is_empty() => Limit::DiskReserve,
        _ if member.service().disk_alarm.had_large_indexes => Limit::StateIndexQuota,
        _ => Limit::Quota,
    })
}

/// True if this member has too little free space, now or at the last measurement.
fn has_low_space(member: &Member) -> bool {
    let alarm = member.service().disk_alarm;
    if alarm.is_low || !alarm.is_near {
        return alarm.is_low;
    }
    let Ok((free, _)) = synod_storage::free_and_total(&member.config.data_dir) else { return false };
    let in_memory = member.state().files().memory_bytes().0 as u64;
    let mut space = alarm.space.with_free(free);
    space.needed = space.needed.saturating_add(2 * in_memory.saturating_sub(alarm.in_memory));
    space.is_low(member.config.disk_reserve, false)
}

/// Returns the ability of the member to serve clients, including the alarms about disk space.
pub(crate) fn health(member: &Member) -> Readiness {
    match member.readiness() {
        Readiness::Ready if is_out_of_space(member) => Readiness::DiskFull,
        readiness => readiness,
    }
}

/// Returns the reason why the member cannot serve all requests of clients, if there is one.
pub(crate) fn problem(member: &Member) -> Option<String> {
    let has_lasting_alarm = !member.state().lasting_alarms().is_empty();
    match health(member) {
        Readiness::Ready => super::stall::stall(member).or_else(|| member.weak().missing_data()),
        Readiness::DiskFull if has_lasting_alarm => {
            let text = "the alarm NOSPACE is raised: delete keys in parts, and compact and defragment \
                        after each. Then disarm it with `etcdctl alarm disarm`";
            Some(text.to_owned())
        }
        why => Some(why.to_string()),
    }
}

impl Host {
    /// Free space at the last measurement.
    pub(crate) fn disk_alarm(&self) -> DiskAlarm {
        self.disk_alarm
    }
}

pub(crate) fn space_limit(member: &Member) -> Option<SpaceLimit> {
    reached_limit(member).map(|limit| match limit {
        Limit::DiskReserve => SpaceLimit::DiskReserve,
        Limit::StateIndexQuota => SpaceLimit::IndexQuota,
        _ => SpaceLimit::Quota,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_reports_changes_of_its_own_alarm_and_clears_those_of_removed_members() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let alarm = |member, is_raised| Command::Alarm { member: NodeId(member), is_raised };
        let members = [1, 2, 3].map(NodeId);
        let told =
            |alarms: &[u64], is_low, repeats| changes(&ids(alarms), &members, NodeId(1), is_low, repeats);
        assert!(told(&[2], false, false).is_empty() && told(&[1], true, false).is_empty());
        assert_eq!(told(&[2], true, false), [alarm(1, true)]);
        assert_eq!(told(&[1], true, true), [alarm(1, true)]);
        assert_eq!(told(&[1, 7], false, false), [alarm(1, false), alarm(7, false)]);
    }
}

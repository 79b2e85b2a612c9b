//! The limits of space, and the writes that they refuse.
//!
//! The cluster refuses new data unless a majority of its voters has space, so the alarm of a dead member
//! blocks nothing. A member checks each write before it proposes it: an entry's result never depends on
//! space. Between two measurements, a fast client could fill the disk. With little space left, a member
//! therefore looks at its disk before each write.

mod allowance;

pub(crate) use allowance::Records;

use super::Context;
use super::members::is_learner;
use super::policy::SpaceLimit;
use super::quotas::{Exhaustion, Holder};
use crate::Machine;
use allowance::Allowance;
use std::time::Duration;
use synod_engine::FileMap;
use synod_protocols::NodeId;
use synod_replica::Replica;
use synod_replica::disk_space::{DiskSpace, Growth, Reserve, must_refuse_writes};

/// Maximum [allowance](allowance) for small writes, in bytes.
const ALLOWANCE_BYTES_MAX: u64 = 16 << 20;
/// Part of the reserve or of a quota that the allowance may be, as a divisor. Each member has its own.
const ALLOWANCE_DIVISOR: u64 = 8;
/// Part of a quota that must be free before its alarm ends, as a divisor.
const QUOTA_MARGIN_DIVISOR: u64 = 10;

/// Limits of a member's disk and state.
#[derive(Clone, Copy, Debug)]
pub struct DiskLimits {
    /// Space that must stay free.
    pub reserve: Reserve,
    /// Maximum size of the state in bytes, or 0 for none.
    pub quota: u64,
    /// True if the alarm about `quota` lasts until a client disarms it, as in etcd.
    pub is_quota_lasting: bool,
    /// Maximum memory of the state's index in bytes, or 0 for none.
    pub index_quota: u64,
    /// Time between two measurements while no limit is near.
    pub interval: Duration,
}

/// A measurement of the disk and the state. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurement {
    /// Free and needed space.
    pub space: DiskSpace,
    /// Size of the state.
    pub state_bytes: u64,
    /// Memory of its index.
    pub index_bytes: u64,
    /// Size of its memtables.
    pub memory_bytes: u64,
    /// Estimated size of the deleted and replaced data that is still on the disk.
    pub dead_bytes: u64,
}

/// The disk at its last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// The measurement.
    pub measured: Measurement,
    /// True if this member has too little free disk space.
    pub is_low: bool,
    /// True if the disk has less than twice the free space that is needed.
    pub(crate) is_filling: bool,
    allowance_bytes: u64,
    shortage: Option<SpaceLimit>,
    /// A limit that is so near that its alarm would not end.
    near: Option<SpaceLimit>,
    room_bytes: Option<u64>,
}

/// The space of this member, and the limit that the whole cluster has reached.
#[derive(Default)]
pub struct Space {
    /// The disk at its last measurement.
    pub disk: Disk,
    /// `None` if the host has no disk to measure.
    reserve: Option<Reserve>,
    allowance: Allowance,
    /// Size that all orders could reach according to that measurement, in bytes. `None` during a shortage,
    /// for which the alarms decide.
    pub(crate) order_capacity: Option<u64>,
    limit: Option<SpaceLimit>,
}

impl Space {
    /// Returns the limit that refuses additional data according to the last measurement, if any.
    pub fn limit(&self) -> Option<SpaceLimit> {
        self.limit
    }

    /// Describes the client whose sessions and locks a shortage of space refuses first, if there is one.
    pub fn reserve_exhaustion(&self) -> Option<Exhaustion> {
        self.limit.and_then(|_| self.allowance.exhaustion())
    }

    pub(crate) fn new(limits: Option<DiskLimits>) -> Space {
        Space { reserve: limits.map(|limits| limits.reserve), ..Space::default() }
    }

    /// Follows the alarms of all members.
    pub(crate) fn follow(&mut self, own: NodeId, replica: &Replica<Machine>) {
        self.limit = self.disk.reached_limit(own, self.disk.shortage(), replica);
        // A lasting alarm has etcd's rules, which have no exception for leases.
        let is_lasting = !replica.machine().lasting_alarms().is_empty();
        self.allowance.bytes = if is_lasting { 0 } else { self.disk.allowance_bytes };
    }
}

impl Context<'_> {
    /// Takes the next measurement of the disk.
    pub(crate) fn on_disk_measured(&mut self, measured: Measurement, limits: &DiskLimits) {
        let space = &mut self.kernel.space;
        let state = self.replica.machine();
        space.disk = space.disk.after(measured, limits);
        let reusable = state.keyspaces().order_usage().total() + measured.dead_bytes;
        space.order_capacity =
            space.disk.shortage().is_none().then(|| space.disk.room_bytes().saturating_add(reusable));

        space.follow(self.config.id, self.replica);
        if space.limit.is_some() {
            let count = |records: Records, holder: &[String]| records.count(holder, state.models());
            space.allowance.on_measured(self.now, self.config.request_timeout, measured.state_bytes, count);
        } else {
            space.allowance.reset();
        }
    }

    /// Returns the limit that refuses additional data now, if any.
    pub(crate) fn space_limit(&self) -> Option<SpaceLimit> {
        let Space { disk, reserve, .. } = &self.kernel.space;
        let is_low = |reserve| self.env.disk_space(self.state(), &disk.measured).is_low(reserve, false);
        let has_become_low = || disk.is_filling && reserve.is_some_and(is_low);
        let shortage = disk.shortage.or_else(|| has_become_low().then_some(SpaceLimit::DiskReserve));
        disk.reached_limit(self.config.id, shortage, self.replica)
    }

    /// Admits a write of this call's client, or returns the limit that refuses it.
    pub(crate) fn check_space(&self, growth: Growth) -> Result<(), SpaceLimit> {
        self.check_space_for(&self.holder(), growth, None)
    }

    /// Same as [`Context::check_space`], for any client. `records` is the kind of the only record that the
    /// write creates, which lets the holder get the space back when that ends.
    pub(crate) fn check_space_for(
        &self,
        holder: &Holder,
        growth: Growth,
        records: Option<Records>,
    ) -> Result<(), SpaceLimit> {
        let limit = if growth == Growth::None { None } else { self.space_limit() };
        limit.filter(|_| !self.kernel.space.allowance.admit(holder, growth, records)).map_or(Ok(()), Err)
    }
}

impl Measurement {
    /// Adds the sizes of a state to the space of its disk.
    pub fn new(space: DiskSpace, files: &FileMap) -> Measurement {
        Measurement {
            space,
            state_bytes: files.used_bytes(),
            index_bytes: files.index_bytes(),
            memory_bytes: files.memory_bytes().0 as u64,
            dead_bytes: files.dead_bytes(),
        }
    }
}

impl Disk {
    /// Returns the limit that this member has reached, unless its alarm is a lasting one.
    pub fn shortage(&self) -> Option<SpaceLimit> {
        self.shortage
    }

    /// Returns the size of the data that this member can take without an alarm, or [`u64::MAX`] before the
    /// first measurement.
    pub fn room_bytes(&self) -> u64 {
        self.room_bytes.unwrap_or(u64::MAX)
    }

    /// True unless storing the state could fail for lack of space, which would stop the member.
    pub fn can_store(&self) -> bool {
        self.measured.space.free >= self.measured.memory_bytes
    }

    /// True if the storage engine should free all the space that it can. It begins before a limit is reached,
    /// so that dead data alone does not raise an alarm.
    pub(crate) fn is_tight(&self) -> bool {
        self.near.is_some()
    }

    /// Returns the state after the next measurement.
    fn after(&self, measured: Measurement, limits: &DiskLimits) -> Disk {
        let space = measured.space;
        let is_reached = |limit, with_margin| match limit {
            SpaceLimit::DiskReserve => space.is_low(limits.reserve, with_margin),
            SpaceLimit::Quota => exceeds(measured.state_bytes, limits.quota, with_margin),
            SpaceLimit::IndexQuota => exceeds(measured.index_bytes, limits.index_quota, with_margin),
        };
        let all = [SpaceLimit::DiskReserve, SpaceLimit::Quota, SpaceLimit::IndexQuota];
        let shortage = all
            .into_iter()
            .filter(|limit| *limit != SpaceLimit::Quota || !limits.is_quota_lasting)
            .find(|limit| is_reached(*limit, self.shortage == Some(*limit)));

        let quota = if limits.quota == 0 { u64::MAX } else { limits.quota };
        let room = space.room(limits.reserve).min(quota.saturating_sub(measured.state_bytes));
        let reserve = space.reserve_bytes(limits.reserve);
        let allowance = ALLOWANCE_BYTES_MAX.min(reserve.min(quota) / ALLOWANCE_DIVISOR);
        // The rest of the disk is for deletions.
        let has_allowance = space.free >= measured.memory_bytes + allowance;
        Disk {
            measured,
            is_low: shortage == Some(SpaceLimit::DiskReserve),
            is_filling: space.free / 2 < space.limit(limits.reserve),
            allowance_bytes: if has_allowance { allowance } else { 0 },
            shortage,
            near: all.into_iter().find(|limit| is_reached(*limit, true)),
            room_bytes: Some(if shortage.is_some() { 0 } else { room }),
        }
    }

    /// Returns the limit of the whole cluster. An alarm does not record its cause, but states have similar
    /// sizes. So those of other members count for a quota only if this member is near it too.
    fn reached_limit(
        &self,
        own: NodeId,
        shortage: Option<SpaceLimit>,
        replica: &Replica<Machine>,
    ) -> Option<SpaceLimit> {
        if !replica.machine().lasting_alarms().is_empty() {
            return Some(SpaceLimit::Quota);
        }
        let alarms = replica.machine().alarms();
        if shortage.is_none() && alarms.is_empty() {
            return None;
        }
        let members = replica.process().members();
        let voters = members.iter().filter(|member| !is_learner(member.part)).map(|member| member.id);
        must_refuse_writes(voters, |id| if id == own { shortage.is_some() } else { alarms.contains(&id) })
            .then(|| shortage.or(self.near).unwrap_or(SpaceLimit::DiskReserve))
    }
}

fn exceeds(used: u64, quota: u64, with_margin: bool) -> bool {
    let margin = if with_margin { quota / QUOTA_MARGIN_DIVISOR } else { 0 };
    quota > 0 && used > quota - margin
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: DiskLimits = DiskLimits {
        reserve: Reserve::Bytes(800),
        quota: 1_000,
        is_quota_lasting: false,
        index_quota: 0,
        interval: Duration::ZERO,
    };

    fn measurement(free: u64, state_bytes: u64) -> Measurement {
        let space = DiskSpace { free, total: 10_000, needed: 2 * state_bytes };
        Measurement { space, state_bytes, memory_bytes: 50, ..Measurement::default() }
    }

    #[test]
    fn reclaiming_begins_before_the_quota_and_its_alarm_ends_with_a_margin() {
        let mut disk = Disk::default();
        let seen = [900, 950, 1_001, 950, 900].map(|bytes| {
            disk = disk.after(measurement(9_000, bytes), &LIMITS);
            (disk.is_tight(), disk.shortage().is_some())
        });
        assert_eq!(seen, [(false, false), (true, false), (true, true), (true, true), (false, false)]);
    }

    #[test]
    fn small_writes_end_before_a_filling_disk_stops_reclaiming() {
        let seen = [150, 149, 49].map(|free| {
            let disk = Disk::default().after(measurement(free, 500), &LIMITS);
            (disk.allowance_bytes, disk.can_store())
        });
        assert_eq!(seen, [(100, true), (0, true), (0, false)]);
    }
}

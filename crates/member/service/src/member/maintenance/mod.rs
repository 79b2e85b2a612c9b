//! Background work: automatic compaction, the sweep, alarms about space, and scheduled backups.

mod allowance;
mod backups;
mod compaction;
mod disk;
mod orders;
mod space;
mod sweep;

pub use backups::BackupStats;
pub use compaction::Retention;
pub use space::{Disk, DiskLimits, Measurement};
pub use sweep::StorageStatus;

use super::health::Exhaustion;
use super::tasks::Tasks;
use super::{Context, EffectTicket, SpaceLimit};
use crate::Machine;
use allowance::Allowance;
pub(super) use allowance::Records;
use std::task::Poll;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_replica::Replica;

/// Settings of the background work. By default there is none.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// History that automatic compaction keeps.
    pub retention: Option<Retention>,
    /// Limits of the disk, if the host has one to measure.
    pub disk: Option<DiskLimits>,
    /// True if an idle member removes compacted history.
    pub sweeps: bool,
    /// Time between two scheduled backups.
    pub backup_interval: Option<Duration>,
    /// Upgrades that are finalized without an operator.
    pub auto_finalize: Option<super::upgrade::AutoFinalize>,
}

/// Work on the host's files.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Yields `None` if the disk cannot be measured.
    MeasureDisk(EffectTicket<Option<Measurement>>),
    /// Lets the storage engine work.
    PollStorage {
        /// True if the changes in memory should be written now.
        flushes: bool,
        /// True if the engine should free all the space that it can.
        is_short: bool,
        /// Yields the state of the engine.
        ticket: EffectTicket<StorageStatus>,
    },
    /// Yields the time since 1970 of the newest backup, if there is one.
    FindBackup(EffectTicket<Option<Duration>>),
    /// Saves and verifies a backup.
    SaveBackup {
        /// Time since 1970, for its name.
        time: Duration,
        /// Yields the time of the backup, or `None` after a failure that the host has logged.
        ticket: EffectTicket<Option<Duration>>,
    },
}

/// Results of the background work.
#[derive(Default)]
pub struct Maintenance {
    /// The disk at its last measurement.
    pub disk: Disk,
    /// Results of the scheduled backups.
    pub backups: BackupStats,
    allowance: Allowance,
    /// Size that all orders could reach according to that measurement, in bytes. `None` during a shortage,
    /// for which the alarms decide.
    order_capacity: Option<u64>,
    storage: StorageStatus,
    space_limit: Option<SpaceLimit>,
}

impl Maintenance {
    /// Returns the limit that refuses additional data according to the last measurement, if any.
    pub fn space_limit(&self) -> Option<SpaceLimit> {
        self.space_limit
    }

    /// Describes the client whose sessions and locks a shortage of space refuses first, if there is one.
    pub fn reserve_exhaustion(&self) -> Option<Exhaustion> {
        self.space_limit.and_then(|_| self.allowance.exhaustion())
    }

    /// Returns the reason why the state is not being stored, if there is one.
    pub fn stall(&self) -> Option<String> {
        sweep::describe(self.storage.stalled)
    }

    pub(super) fn start(config: &Config, tasks: &mut Tasks) -> Maintenance {
        if let Some(retention) = config.retention {
            tasks.spawn(compaction::Compaction::new(retention));
        }
        if let Some(limits) = config.disk {
            tasks.spawn(disk::DiskMonitor::new(limits));
        }
        if config.sweeps {
            tasks.spawn(sweep::Sweep::default());
        }
        if let Some(interval) = config.backup_interval {
            tasks.spawn(backups::Schedule::new(interval));
        }
        Maintenance::default()
    }

    /// Follows the alarms of all members.
    pub(super) fn follow(&mut self, own: NodeId, replica: &Replica<Machine>) {
        self.space_limit = self.disk.reached_limit(own, self.disk.shortage(), replica);
        // A lasting alarm has etcd's rules, which have no exception for leases.
        let is_lasting = !replica.machine().lasting_alarms().is_empty();
        self.allowance.bytes = if is_lasting { 0 } else { self.disk.allowance_bytes };
    }
}

/// Same as [`Context::effect`], for the effects of this module.
fn execute<T: 'static>(
    cx: &mut Context<'_>,
    pending: &mut Option<EffectTicket<T>>,
    effect: impl FnOnce(EffectTicket<T>) -> Effect,
) -> Poll<T> {
    cx.effect(pending, |ticket| super::Effect::Maintenance(effect(ticket)))
}

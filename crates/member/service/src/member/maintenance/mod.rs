//! Background work: automatic compaction, the sweep, alarms about space, and scheduled backups.

mod backups;
mod compaction;
mod disk;
mod space;
mod sweep;

pub use backups::BackupStats;
pub use compaction::Retention;
pub use space::{Disk, DiskLimits, Measurement};
pub use sweep::StorageStatus;

use super::tasks::Tasks;
use super::{Context, SpaceLimit};
use crate::Machine;
use std::task::Poll;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::Ticket;
use synod_replica::Replica;
use synod_replica::disk_space::Allowance;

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
    /// Yields [`Completion::Measured`].
    MeasureDisk,
    /// Lets the storage engine work. Yields [`Completion::Storage`].
    PollStorage {
        /// True if the changes in memory should be written now.
        flushes: bool,
        /// True if the engine should free all the space that it can.
        is_short: bool,
    },
    /// Looks for the newest backup. Yields [`Completion::Backup`].
    FindBackup,
    /// Saves and verifies a backup. Yields [`Completion::Backup`].
    SaveBackup {
        /// Time since 1970, for its name.
        time: Duration,
    },
}

/// Result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Completion {
    /// `None` if the disk cannot be measured.
    Measured(Option<Measurement>),
    /// State of the storage engine.
    Storage(StorageStatus),
    /// Time of the backup since 1970. `None` if there is none, and the host has then logged any failure.
    Backup(Option<Duration>),
}

/// Results of the background work.
#[derive(Default)]
pub struct Maintenance {
    /// The disk at its last measurement.
    pub disk: Disk,
    /// Results of the scheduled backups.
    pub backups: BackupStats,
    pub(super) allowance: Allowance,
    storage: StorageStatus,
    space_limit: Option<SpaceLimit>,
}

impl Maintenance {
    /// Returns the limit that refuses additional data according to the last measurement, if any.
    pub fn space_limit(&self) -> Option<SpaceLimit> {
        self.space_limit
    }

    /// True if a shortage of space also refuses sessions and locks.
    pub fn is_reserve_spent(&self) -> bool {
        self.space_limit.is_some() && self.allowance.is_spent()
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
fn execute(cx: &mut Context<'_>, pending: &mut Option<Ticket>, effect: Effect) -> Poll<Completion> {
    cx.effect(pending, || super::Effect::Maintenance(effect)).map(|completion| match completion {
        super::Completion::Maintenance(completion) => completion,
        other => unreachable!("an effect is completed in kind: {other:?}"),
    })
}

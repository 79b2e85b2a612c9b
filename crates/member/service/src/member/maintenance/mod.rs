//! Background work: automatic compaction, the sweep, alarms about space, and scheduled backups.

mod backups;
mod compaction;
mod disk;
mod sweep;

pub use backups::BackupStats;
pub use compaction::Retention;
pub use sweep::StorageStatus;

use super::space::{DiskLimits, Measurement};
use super::tasks::Tasks;
use super::{Context, EffectTicket};
use std::task::Poll;
use std::time::Duration;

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
    /// Results of the scheduled backups.
    pub backups: BackupStats,
    storage: StorageStatus,
}

impl Maintenance {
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
}

/// Same as [`Context::effect`], for the effects of this module.
fn execute<T: 'static>(
    cx: &mut Context<'_>,
    pending: &mut Option<EffectTicket<T>>,
    effect: impl FnOnce(EffectTicket<T>) -> Effect,
) -> Poll<T> {
    cx.effect(pending, |ticket| super::Effect::Maintenance(effect(ticket)))
}

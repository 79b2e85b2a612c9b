//! The task of scheduled backups. [`Series`] keeps their files.

use crate::backup::Series;
use crate::host::{Member, snapshot};
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use std::{iter, thread};
use synod_replica::Readiness;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

/// Time after which a failed backup is repeated, unless the interval is shorter.
const RETRY: Duration = Duration::from_secs(300);
/// Interval at which a due backup checks if the member has a leader and has caught up.
const READY_POLL: Duration = Duration::from_millis(500);

/// Results of the scheduled backups, and of those of clients.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupStats {
    /// Time of the newest verified backup, also from before this start.
    pub(crate) last_success: Option<SystemTime>,
    pub(crate) failures: u64,
    pub(crate) last_failure: Option<SystemTime>,
    /// Time at which a client last received a whole snapshot.
    pub(crate) last_sent: Option<SystemTime>,
}

/// Saves backups for as long as the member runs. A restart continues the schedule.
pub(crate) async fn run(member: Rc<Member>) {
    let config = &member.config;
    let interval = member.config.backup_interval;
    let Some(directory) = config.backup_dir.clone() else { return };
    let series = Series::new(directory, (config.cluster_id(), member.id), config.backup_keep);
    let found = series.clone();
    let last = in_thread(move || Ok(found.newest(SystemTime::now()))).await.ok().flatten();
    member.service_mut().backups.last_success = last;
    let age = last.and_then(|last| last.elapsed().ok()).unwrap_or(interval);
    let mut due = Instant::now() + interval.saturating_sub(age);
    loop {
        sleep_until(due).await;
        while matches!(member.readiness(), Readiness::NoLeader | Readiness::CatchingUp { .. }) {
            sleep(READY_POLL).await;
        }
        due = Instant::now() + interval;
        let time = SystemTime::UNIX_EPOCH + member.wall_time();
        match save(&member, series.clone(), time).await {
            _ if member.is_stopping() => return,
            Ok(()) => member.service_mut().backups.last_success = Some(time),
            Err(why) => {
                let pause = RETRY.min(interval);
                tracing::warn!("a scheduled backup has failed, and is repeated in {pause:?}: {why}");
                member.service_mut().backups.failures += 1;
                member.service_mut().backups.last_failure = Some(time);
                due = Instant::now() + pause;
            }
        }
    }
}

async fn save(member: &Member, series: Series, time: SystemTime) -> Result<(), String> {
    let (send, mut parts) = mpsc::channel(1);
    let reserve = member.service().disk_alarm().space.limit(member.config.disk_reserve);
    let data_dir = member.config.data_dir.clone();
    let adding =
        in_thread(move || series.add(time, iter::from_fn(|| parts.blocking_recv()), (&data_dir, reserve)));
    match tokio::join!(snapshot::send_to_thread(member, send), adding) {
        (Err(Some(refusal)), _) => Err(refusal.message.to_string()),
        (_, added) => added.map(|(file, info)| {
            tracing::info!(
                "saved and verified the backup {}, with revision {}",
                file.display(),
                info.revision
            );
        }),
    }
}

/// Runs work that may take minutes, or hang on a network disk. A stopping member would wait for `tokio`'s
/// pool.
async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (tell, told) = oneshot::channel();
    // Ignore send errors: the member has stopped.
    let started = thread::Builder::new().name("synod-backup".to_owned()).spawn(move || _ = tell.send(work()));
    started.map_err(|error| format!("its thread cannot be started: {error}"))?;
    told.await.map_err(|_| "its thread has ended: see the earlier messages".to_owned())?
}

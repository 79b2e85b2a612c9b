//! Saves the backups that the member schedules. [`Series`] keeps their files.

use crate::backup::Series;
use crate::config::Recipients;
use crate::host::{Runtime, snapshot};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{iter, thread};
use tokio::sync::{mpsc, oneshot};

/// Returns the time of the newest backup since 1970.
pub(super) async fn newest(member: &Runtime) -> Option<Duration> {
    let series = series(member)?;
    in_thread(move || Ok(series.newest(SystemTime::now()))).await.ok()??.duration_since(UNIX_EPOCH).ok()
}

/// Saves a backup, and returns its time. Logs a failure.
pub(super) async fn add(member: &Runtime, time: Duration) -> Option<Duration> {
    let saved = save(member, series(member)?, UNIX_EPOCH + time).await;
    if let Err(why) = &saved
        && !member.is_stopping()
    {
        tracing::warn!("a scheduled backup has failed, and will be retried: {why}");
    }
    saved.is_ok().then_some(time)
}

fn series(member: &Runtime) -> Option<Series> {
    let config = &member.config;
    let recipients = Recipients::parse(&config.backup_recipient).expect("the configuration is valid");
    Some(Series::new(
        config.backup_dir.clone()?,
        (config.cluster_id(), member.id),
        config.backup_keep,
        recipients,
    ))
}

async fn save(member: &Runtime, series: Series, time: SystemTime) -> Result<(), String> {
    let (send, mut parts) = mpsc::channel(1);
    let reserve = crate::host::kernel(member).space.disk.measured.space.limit(member.config.disk_reserve);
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
    told.await.expect("the thread of a backup has panicked")
}

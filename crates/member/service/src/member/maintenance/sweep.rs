//! The job of the [`Sweeper`], which also reports when storing the state makes no progress.
//!
//! The member still serves clients during such a stall, because new changes are in its log and in memory.
//! When there is no more room in memory, it waits, and finally stops with an error.

use super::{Effect, execute};
use crate::member::{Context, EffectTicket, Job, Notice};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_engine::{FileMap, StateError};
use synod_etcd::service::Sweeper;
use synod_protocols::Time;

/// Time without progress after which a stall is reported.
const STALL_MIN: Duration = Duration::from_secs(10);

/// State of the storage engine.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageStatus {
    /// True if the requested flush has begun.
    pub has_flushed: bool,
    /// True if the disk lags behind the changes in memory.
    pub is_behind: bool,
    /// Time for which storing the state has made no progress.
    pub stalled: Duration,
    /// Number of times that the engine has repaired a copy of its root.
    pub healed_roots: u64,
}

impl StorageStatus {
    /// Executes an [`Effect::PollStorage`]. `is_sweeping` is the state machine's.
    ///
    /// # Errors
    /// The state cannot be stored, so the member must stop.
    pub fn poll(
        files: &mut FileMap,
        is_sweeping: bool,
        flushes: bool,
        is_short: bool,
    ) -> Result<StorageStatus, StateError> {
        files.poll(is_short)?;
        let has_flushed = if flushes { files.flush() } else { Ok(false) };
        let is_behind = if is_sweeping { files.is_behind() } else { Ok(false) };
        // The next turn begins a repair.
        let unless_damaged = |error| if files.is_damaged() { Ok(false) } else { Err(error) };
        Ok(StorageStatus {
            has_flushed: has_flushed.or_else(unless_damaged)?,
            is_behind: is_behind.or_else(unless_damaged)?,
            stalled: files.stalled(),
            healed_roots: files.healed_roots(),
        })
    }
}

#[derive(Default)]
pub(super) struct Sweep {
    sweeper: Sweeper,
    due: Time,
    /// Time from the end of the last step to the next one.
    pause: Duration,
    pending: Option<EffectTicket<StorageStatus>>,
}

impl Job for Sweep {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let mut flushes = false;
            if self.pending.is_none() {
                ready!(cx.until(self.due));
                flushes = self.step(cx);
            }
            let is_short = cx.kernel.space.disk.is_tight();
            let effect = |ticket| Effect::PollStorage { flushes, is_short, ticket };
            let status = ready!(execute(cx, &mut self.pending, effect));
            if status.has_flushed {
                self.sweeper.on_flushed();
            }
            report(cx, status);
            self.due = cx.now + self.pause;
        }
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

impl Sweep {
    /// Makes one step. Returns true if the state should be flushed.
    fn step(&mut self, cx: &mut Context<'_>) -> bool {
        let maintenance = &cx.services.maintenance;
        if !cx.kernel.space.disk.can_store() || !cx.is_trusted() {
            self.pause = Sweeper::INTERVAL;
            return false;
        }

        let state = cx.replica.machine_mut();
        let step = self.sweeper.step(state.store(), state.is_sweeping(), maintenance.storage.is_behind);
        self.pause = step.pause;
        if step.sweeps
            && let Err(error) = state.sweep_if_idle()
        {
            cx.on_state_error("the compacted history cannot be removed", error);
            return false;
        }
        step.flushes
    }
}

/// Logs when storing the state stalls, when it continues, and when the engine has repaired its root.
fn report(cx: &mut Context<'_>, status: StorageStatus) {
    let before = mem::replace(&mut cx.services.maintenance.storage, status);
    match (describe(before.stalled), describe(status.stalled)) {
        (None, Some(why)) => cx.notify(Notice::Warning(why)),
        (Some(_), None) => cx.notify(Notice::Info("the state is stored again".to_owned())),
        _ => {}
    }
    if before.healed_roots < status.healed_roots {
        let line = "repaired a copy of the state's root, which was damaged or missing. Check the disk";
        cx.notify(Notice::Warning(line.to_owned()));
    }
}

pub(super) fn describe(stalled: Duration) -> Option<String> {
    (stalled >= STALL_MIN).then(|| {
        let seconds = stalled.as_secs();
        format!(
            "storing the state has made no progress for {seconds} s: check the disk of this member, and \
             start the member again if the disk works"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_stall_is_reported() {
        assert_eq!(describe(Duration::ZERO), None);
        assert_eq!(describe(STALL_MIN - Duration::from_millis(1)), None);
        let why = describe(Duration::from_secs(25)).expect("a report");
        assert!(why.contains("no progress for 25 s"), "{why}");
    }
}

//! Removal of compacted history and deleted keyspaces while clients write little or nothing.
//!
//! Under load, commits advance the store's sweep, and full memtables take its removals to the disk. Without
//! this task, an idle member would never free the space.

use super::Member;
use crate::etcd::InFiles;
use std::rc::Rc;
use std::time::Duration;
use synod_runtime::Error;
use tokio::time::sleep;

/// Pause between two steps. An idle member then checks about 20,000 old versions a second.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// Pause between two steps while clients write. A step delays their requests, and their commits advance the
/// sweep too.
const STEP_PAUSE_BUSY: Duration = Duration::from_millis(50);
/// Interval at which the task looks for a new compaction.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of revisions in an interval at which the member counts as idle.
const IDLE_REVISIONS_MAX: i64 = 100;

/// Sweeps after each compaction, for as long as the member runs. Stops an idle member whose state
/// cannot be stored.
pub(crate) async fn run(member: Rc<Member>) {
    let mut seen = Seen { revision: 0, flushed: Some(-1), permissions: None };
    while !member.is_stopping() {
        let stored = member.state().files().check();
        if let Err(why) = stored {
            return member.fail(Error::Fatal(format!("the state cannot be stored: {why}")));
        }
        match step(&member, &mut seen) {
            Ok(pause) => sleep(pause).await,
            Err(why) => {
                return member.fail(Error::Fatal(format!("the compacted history cannot be removed: {why}")));
            }
        }
    }
}

struct Seen {
    /// Revision of the store before the last pause.
    revision: i64,
    /// Last compaction whose removals are on their way to the disk. `None` after further removals.
    flushed: Option<i64>,
    /// Users and roles that are on their way to the disk, see [`synod_etcd::auth::Auth::checked`].
    permissions: Option<u64>,
}

/// Makes one step. Returns the time until the next one.
fn step(member: &Member, seen: &mut Seen) -> Result<Duration, String> {
    let space = member.service().disk_alarm.space;
    // With too little space, storing the state could fail, and would stop the member.
    if space.free < space.needed {
        return Ok(INTERVAL);
    }
    let mut state = member.state_mut();
    // After a crash, a member without a quorum cannot replay its log. It serves causal and eventual keyspaces
    // by the stored permissions, so these must not be old.
    let permissions = state.store().auth().checked();
    if permissions != seen.permissions && state.files_mut().flush().map_err(|error| error.to_string())? {
        seen.permissions = permissions;
    }
    let (revision, compacted) = (state.store().revision().0, state.store().compacted_revision().0);
    let written = revision - std::mem::replace(&mut seen.revision, revision);
    if state.is_sweeping() {
        seen.flushed = None;
        // With long keys, the sweep is faster than the disk.
        if state.files_mut().is_behind().map_err(|error| error.to_string())? {
            return Ok(STEP_PAUSE_BUSY);
        }
        state.sweep_if_idle().map_err(|error| error.to_string())?;
        // A few writes a second must not slow the sweep down.
        return Ok(if written > 1 { STEP_PAUSE_BUSY } else { STEP_PAUSE });
    }
    let is_idle = written <= IDLE_REVISIONS_MAX;
    if is_idle
        && Some(compacted) > seen.flushed
        && state.files_mut().flush().map_err(|error| error.to_string())?
    {
        seen.flushed = Some(compacted);
    }
    Ok(INTERVAL)
}

//! The task of the [`Sweeper`].

use crate::engine::InFiles;
use crate::host::Member;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::service::Sweeper;
use synod_runtime::Error;
use tokio::time::sleep;

/// Sweeps after each compaction, for as long as the member runs. Stops an idle member whose state
/// cannot be stored.
pub(crate) async fn run(member: Rc<Member>) {
    let mut sweeper = Sweeper::default();
    while !member.is_stopping() {
        let stored = member.state_mut().files_mut().poll();
        if let Err(why) = stored {
            return member.fail(Error::Fatal(format!("the state cannot be stored: {why}")));
        }
        match step(&member, &mut sweeper) {
            Ok(pause) => sleep(pause).await,
            // The next turn begins a repair.
            Err(_) if member.state().files().is_damaged() => sleep(Sweeper::INTERVAL).await,
            Err(why) => {
                return member.fail(Error::Fatal(format!("the compacted history cannot be removed: {why}")));
            }
        }
    }
}

/// Makes one step. Returns the time until the next one.
fn step(member: &Member, sweeper: &mut Sweeper) -> Result<Duration, Box<dyn std::error::Error>> {
    let space = member.service().disk_alarm.space;
    // With too little space, storing the state could fail, and would stop the member.
    if space.free < space.needed || !member.is_state_trusted() {
        return Ok(Sweeper::INTERVAL);
    }
    let mut state = member.state_mut();
    let is_sweeping = state.is_sweeping();
    let is_behind = is_sweeping && state.files_mut().is_behind()?;
    let step = sweeper.step(state.store(), is_sweeping, is_behind);
    if step.flushes && state.files_mut().flush()? {
        sweeper.on_flushed(state.store());
    }
    if step.sweeps {
        state.sweep_if_idle()?;
    }
    Ok(step.pause)
}

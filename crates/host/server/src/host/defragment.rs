//! The call `Defragment` of the etcd API.
//!
//! The engine reclaims space by itself where the gain is worth the work. This call reclaims the rest too, and
//! waits for it. The member serves its clients meanwhile.

use super::Runtime;
use crate::engine::InFiles;
use std::fmt::Display;
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use tokio::time::sleep;

/// Interval at which a waiting call checks the progress.
const POLL: Duration = Duration::from_millis(50);

pub(super) async fn run(member: &Runtime) -> Result<(), Refusal> {
    while !flush_removals(member)? {
        sleep(POLL).await;
    }
    let defragmentation = member.state().files().defragment();
    loop {
        if let Some(result) = defragmentation.result() {
            return result.map_err(failed);
        }
        member.state().files().check().map_err(failed)?;
        sleep(POLL).await;
    }
}

/// Returns true once the compacted history is removed, and the removals are on their way to the disk.
fn flush_removals(member: &Runtime) -> Result<bool, Refusal> {
    if !crate::host::kernel(member).space.disk.can_store() {
        return Err(failed("the disk is full. Free some space"));
    }
    let mut state = member.state_mut();
    Ok(!state.is_sweeping() && state.files_mut().flush().map_err(failed)?)
}

fn failed(why: impl Display) -> Refusal {
    Refusal::new(Code::FailedPrecondition, format!("cannot defragment the state: {why}"))
}

//! The call `Defragment` of the etcd API.
//!
//! Usually, the merges that new writes cause remove deleted pairs, and the call does nothing. Above a quota,
//! writes are refused. The call then merges all tables. That cannot be cancelled and may take minutes, so the
//! operator chooses the time for each member.

use super::{Runtime, services};
use crate::engine::InFiles;
use std::fmt::Display;
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use tokio::time::sleep;

/// Interval at which a waiting call checks the progress of the sweep.
const POLL: Duration = Duration::from_millis(50);

pub(super) async fn run(member: &Runtime) -> Result<(), Refusal> {
    while !flush_removals(member)? {
        sleep(POLL).await;
    }
    let merged = member.state().files().defragment();
    merged.await.map_err(|_| failed("the member stops, and its log has the cause"))?.map_err(failed)
}

/// Returns true once the compacted history is removed, and the removals are on their way to the disk.
fn flush_removals(member: &Runtime) -> Result<bool, Refusal> {
    if services(member).maintenance.disk.is_low {
        return Err(failed("the disk is almost full. Free some space"));
    }
    let mut state = member.state_mut();
    Ok(!state.is_sweeping() && state.files_mut().flush().map_err(failed)?)
}

fn failed(why: impl Display) -> Refusal {
    Refusal::new(Code::FailedPrecondition, format!("cannot defragment the state: {why}"))
}

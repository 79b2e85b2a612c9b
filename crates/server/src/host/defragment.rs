//! The call `Defragment` of the etcd API.
//!
//! Usually, the merges that new writes cause remove deleted pairs, and the call does nothing. Above a quota,
//! writes are refused. The call then merges all tables. That cannot be cancelled and may take minutes, so the
//! operator chooses the time for each member.

use super::api::refuse;
use super::{Member, auth, driver, integrity};
use crate::engine::InFiles;
use crate::net::grpc::Responder;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::DefragmentResponse;
use synod_etcd::{Code, Refusal};
use synod_runtime::task::spawn_local;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::sleep;

/// Interval at which a waiting call checks its progress, and if its client has left.
const POLL: Duration = Duration::from_millis(50);
/// etcd sends no header.
const DONE: DefragmentResponse = DefragmentResponse { header: None };

/// Executes a call that is permitted now.
pub(super) fn serve(member: &Rc<Member>, mut responder: Responder) {
    if member.state().lasting_alarms().is_empty() {
        return responder.answer(&DONE);
    }
    let checked = auth::checked(member);
    let member = Rc::clone(member);
    spawn_local(async move {
        match defragment(&member, checked, &mut responder).await {
            Ok(()) => responder.answer(&DONE),
            Err(refusal) => refuse(&member, responder, &refusal),
        }
    });
}

async fn defragment(member: &Member, checked: Option<u64>, responder: &mut Responder) -> Result<(), Refusal> {
    // The client may have compacted the history at another member.
    driver::catch_up(member).await?;
    auth::recheck(member, checked)?;
    while !flush_removals(member)? {
        pause(responder).await?;
    }
    let mut merged = member.state().files().defragment();
    loop {
        match merged.try_recv() {
            Ok(result) => return result.map_err(failed),
            Err(TryRecvError::Closed) => return Err(failed("the member stops, and its log has the cause")),
            Err(TryRecvError::Empty) => pause(responder).await?,
        }
    }
}

/// Returns true once the compacted history is removed, and the removals are on their way to the disk.
fn flush_removals(member: &Member) -> Result<bool, Refusal> {
    if !member.is_state_trusted() {
        return Err(integrity::refusal(member));
    }
    if member.service().disk_alarm.is_low {
        return Err(failed("the disk is almost full. Free some space"));
    }
    let mut state = member.state_mut();
    Ok(!state.is_sweeping() && state.files_mut().flush().map_err(failed)?)
}

async fn pause(responder: &mut Responder) -> Result<(), Refusal> {
    sleep(POLL).await;
    if responder.is_abandoned().await { Err(failed("the client has left")) } else { Ok(()) }
}

fn failed(why: impl Display) -> Refusal {
    Refusal::new(Code::FailedPrecondition, format!("cannot defragment the state: {why}"))
}

//! Causal and eventual keyspaces. Each has its own replication process and its own log at every member.
//!
//! ```text
//!   registry (state machine) ─► host ─► WeakNode ─► disk thread, DIR/keyspaces/ID/
//!   HTTP ─ write, read ────────► inbox ─► │  ▲
//!   peers ─ frames of kind 4 ──► inbox ───┘  └── queues ─► the same connections to peers
//! ```
//!
//! Everything except disk writes happens on the member's thread, in its turns. Messages share the members'
//! connections, so link faults affect them too.

mod begun;
mod disk;
mod figures;
mod host;
mod offline;
mod queues;
mod repair;
mod replica;
mod reports;

pub(crate) use begun::BegunKeyspaces;
pub(crate) use disk::Replied;
pub(crate) use host::Weak;
pub use offline::{create_log, recover_logs};
pub use reports::{DataAtRisk, catch_up, keepers};

use super::{Event, Runtime, Service};
use bytes::Bytes;
use host::Waiting;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::Keyspace;
use synod_keyspaces::weak::WeakError;
use synod_protocols::log::Ticket;
use synod_protocols::weak::{self, Content, Name, Refusal, Request, Timing, Write};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Timing of all replicas. `pull_max` is long because a large answer arrives in parts.
const TIMING: Timing = Timing {
    gossip: Duration::from_millis(100),
    wait_max: Duration::from_secs(2),
    skew_max: Duration::from_secs(10),
    pull_max: Duration::from_secs(5),
};

/// Writes to a weak keyspace at this member, as one update. `token` is the session's latest token. Returns
/// its next one, or `None` at the eventual level.
///
/// # Errors
/// Fails if the keyspace does not run on this member, or if its replica refuses the request or does not
/// respond in time.
pub async fn write<S: Service>(
    member: &Rc<Runtime<S>>,
    space: &Keyspace,
    token: Option<Bytes>,
    writes: Vec<Write>,
) -> Result<Option<Bytes>, WeakError> {
    // A removed member uses its last seconds to send the updates that it has acknowledged.
    if member.core.borrow().members.is_leaving() {
        return Err(WeakError::Refused(Refusal::Removed));
    }
    match ask(member, space, |ticket| Request::Write { ticket, token, writes }).await? {
        weak::Event::Written { token, .. } => Ok(token),
        weak::Event::Refused { why, .. } => Err(WeakError::Refused(why)),
        _ => unreachable!("a write is answered in kind"),
    }
}

/// Reads objects of a weak keyspace at this member, in one consistent view. Also returns the session's next
/// token.
///
/// # Errors
/// Fails if the keyspace does not run on this member, or if its replica refuses the request or does not
/// respond in time.
pub async fn read<S: Service>(
    member: &Rc<Runtime<S>>,
    space: &Keyspace,
    token: Option<Bytes>,
    names: Vec<Name>,
) -> Result<(Vec<Content>, Option<Bytes>), WeakError> {
    match ask(member, space, |ticket| Request::Read { ticket, token, names }).await? {
        weak::Event::Read { contents, token, .. } => Ok((contents, token)),
        weak::Event::Refused { why, .. } => Err(WeakError::Refused(why)),
        _ => unreachable!("a read is answered in kind"),
    }
}

/// Lists objects at this member, without a session. Returns at most `max` objects after `after` whose keys
/// begin with `prefix`. Fails if the replica is not complete.
///
/// # Errors
/// [`WeakError::NotHere`] if the keyspace does not run on this member, or the replica's refusal.
pub fn list<S: Service>(
    member: &Runtime<S>,
    space: &Keyspace,
    prefix: &[u8],
    after: Option<&Name>,
    max: usize,
) -> Result<Vec<(Name, Content)>, WeakError> {
    let core = member.core.borrow();
    let hosted = core.weak.hosted.get(&space.id).ok_or(WeakError::NotHere)?;
    hosted.replica.list(prefix, after, max).map_err(WeakError::Refused)
}

/// Sends a request to a keyspace's replica and waits for the answer.
async fn ask<S: Service>(
    member: &Rc<Runtime<S>>,
    space: &Keyspace,
    request: impl FnOnce(Ticket) -> Request,
) -> Result<weak::Event, WeakError> {
    if member.is_stopping() {
        return Err(WeakError::Stopped);
    }
    let (tell, told) = oneshot::channel();
    let ticket = {
        let weak = &mut member.core.borrow_mut().weak;
        if !weak.hosted.contains_key(&space.id) {
            return Err(WeakError::NotHere);
        }
        if weak.waiting.len() >= member.settings.requests_max {
            return Err(WeakError::Refused(Refusal::Busy));
        }
        weak.wait(Waiting { space: space.id, tell })
    };
    member.tell(Event::Weak { space: space.id, request: request(ticket) });
    match timeout(member.settings.request_timeout, told).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(WeakError::TimedOut),
        Err(_) => {
            member.core.borrow_mut().weak.waiting.remove(&ticket);
            Err(WeakError::TimedOut)
        }
    }
}

/// Reason why a member lacks data of a weak keyspace. The message is for the operator.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Incomplete(String);

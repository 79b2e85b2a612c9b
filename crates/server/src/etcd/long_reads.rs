//! Reads that may visit many keys, in parts.
//!
//! A store may contain millions of keys, and a member has only one thread. So ranges and hashes are read in
//! parts, and the event loop runs between them. The read first waits for the node, as any read does. All
//! parts are then read at the revision that the member has at that moment.

use super::api::header;
use super::calls::{AskError, STOPPED, failure};
use super::session::Session;
use super::{Member, auth};
use crate::transport::grpc::Responder;
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::{HashKvResponse, RangeRequest, RangeResponse, ResponseHeader};
use synod_etcd::{Code, Error as StoreError, RangeReader, Refusal, Revision, Store};
use synod_protocols::Time;
use synod_replica::map::MapError;
use synod_replica::model::SharedMap;
use synod_replica::{ClientError, Request};
use synod_runtime::Error;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::Query;
use tokio::task::yield_now;
use tokio::time::timeout;

/// Number of entries of each table that are read without a turn of the event loop in between.
const PART_ENTRIES: usize = 2_000;
/// Number of entries up to which a range does not wait for other reads.
const SHORT_ENTRIES: usize = 100;
/// Maximum number of long reads at the same time. Others wait.
pub(super) const READS_MAX: usize = 4;

/// A read that may visit many keys.
pub(super) enum LongRead {
    Range(RangeRequest),
    /// Hash of the store at a revision; 0 for the current one.
    Hash(Revision),
}

enum Answer {
    Range(RangeResponse),
    Hash(HashKvResponse),
}

/// True unless a range is a single key. A store with few keys may still have millions of deleted ones.
pub(super) fn is_long(range: &RangeRequest) -> bool {
    !range.range_end.is_empty()
}

/// Executes a read that is permitted now, and responds to the client.
pub(super) fn serve(
    member: Rc<Member>,
    read: LongRead,
    mut responder: Responder,
    deadline: Option<Time>,
    session: Option<Session>,
) {
    let permitted = member.state().store().auth().checked();
    spawn_local(async move {
        let answering = answer(&member, &read, Some(&mut responder));
        let answer = match deadline {
            Some(deadline) => timeout(deadline.since(clock::now()), answering)
                .await
                .unwrap_or_else(|_| Err(Refusal::new(Code::DeadlineExceeded, "context deadline exceeded"))),
            None => answering.await,
        };
        let answer = answer.and_then(|answer| auth::recheck(&member, permitted).map(|()| answer));
        if let Some(session) = session {
            responder = responder.in_session(&session.token(member.applied_index()));
        }
        let mut calls = member.service_mut();
        let figures = &mut calls.figures;
        match answer {
            Ok(Some(answer)) => {
                figures.reads += 1;
                match answer {
                    Answer::Range(response) => responder.answer(&response),
                    Answer::Hash(response) => responder.answer(&response),
                }
            }
            Ok(None) => {}
            Err(refusal) => {
                match refusal.code {
                    Code::DeadlineExceeded => figures.timed_out += 1,
                    _ if refusal == failure(ClientError::Timeout) => figures.timed_out += 1,
                    Code::Unavailable => figures.failed += 1,
                    _ => figures.refused += 1,
                }
                responder.refuse(&refusal);
            }
        }
    });
}

/// Reads a range for a task of this member. The task checks permissions.
pub(super) async fn range(member: &Member, range: RangeRequest) -> Result<RangeResponse, Refusal> {
    match answer(member, &LongRead::Range(range), None).await? {
        Some(Answer::Range(response)) => Ok(response),
        Some(Answer::Hash(_)) | None => unreachable!("a range is answered in kind, and the task waits"),
    }
}

/// Returns the answer to a read, or `None` if the client no longer waits.
async fn answer(
    member: &Member,
    read: &LongRead,
    responder: Option<&mut Responder>,
) -> Result<Option<Answer>, Refusal> {
    let permits = Rc::clone(&member.service().read_permits);
    // Each read that is waiting or in progress has a reference, and so have the calls.
    if Rc::strong_count(&permits) > member.config.requests_max {
        return Err(failure(ClientError::Busy));
    }
    let is_local = match read {
        LongRead::Range(range) => range.serializable,
        LongRead::Hash(_) => true,
    };
    let request = if is_local { Request::LocalRead(Query::Reached) } else { Request::Read(Query::Reached) };
    member.request(request).await.map_err(|error| match error {
        AskError::Replica(error) => failure(error),
        AskError::Stopped => STOPPED,
    })?;
    if let (LongRead::Range(range), 0) = (read, permits.available_permits())
        && let Some(reader) = read_if_short(member, range)
    {
        return Ok(Some(range_answer(member, reader)));
    }
    let _permit = permits.acquire().await.map_err(|_| STOPPED)?;
    match read {
        LongRead::Range(range) => {
            let mut reader = member.state().store().begin_range(range)?;
            if !in_parts(member, responder, |store| store.read_part(&mut reader, PART_ENTRIES)).await? {
                return Ok(None);
            }
            Ok(Some(range_answer(member, reader)))
        }
        LongRead::Hash(revision) => {
            let mut reader = member.state().store().begin_hash(*revision)?;
            if !in_parts(member, responder, |store| store.hash_part(&mut reader, PART_ENTRIES)).await? {
                return Ok(None);
            }
            let (Revision(hashed), Revision(compact_revision)) = reader.revisions();
            let hash = reader.finish();
            let mut header = header(member);
            if revision.0 <= 0 {
                // Clients compare members at the revision of the header.
                header.revision = hashed;
            }
            Ok(Some(Answer::Hash(HashKvResponse {
                header: Some(header),
                // Combines both halves, so that a difference in either changes the result.
                hash: (hash ^ (hash >> 32)) as u32,
                compact_revision,
            })))
        }
    }
}

/// Reads a range that has few entries. Leaves errors to the read in parts.
fn read_if_short<'a>(member: &Member, range: &'a RangeRequest) -> Option<RangeReader<'a>> {
    let state = member.state();
    let store = state.store();
    let mut reader = store.begin_range(range).ok()?;
    (!member.is_stopping() && store.read_part(&mut reader, SHORT_ENTRIES).ok()?).then_some(reader)
}

fn range_answer(member: &Member, reader: RangeReader<'_>) -> Answer {
    let mut response = reader.finish();
    let revision = response.header.take().unwrap_or_default().revision;
    response.header = Some(ResponseHeader { revision, ..header(member) });
    Answer::Range(response)
}

/// Calls `read_part` until it returns true, with turns of the event loop in between. Returns false if the
/// client no longer waits.
async fn in_parts(
    member: &Member,
    mut responder: Option<&mut Responder>,
    mut read_part: impl FnMut(&Store<SharedMap>) -> Result<bool, synod_etcd::Error<MapError>>,
) -> Result<bool, Refusal> {
    loop {
        if member.is_stopping() {
            return Err(STOPPED);
        }
        if let Some(responder) = &mut responder
            && responder.is_abandoned().await
        {
            return Ok(false);
        }
        let part = read_part(member.state().store());
        match part {
            Ok(true) => return Ok(true),
            Ok(false) => yield_now().await,
            Err(StoreError::Refused(refusal)) => return Err(refusal),
            Err(error) => {
                member.fail(Error::Fatal(format!("the state machine cannot be read: {error}")));
                return Err(STOPPED);
            }
        }
    }
}

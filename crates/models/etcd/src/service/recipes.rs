//! Locks and elections of the etcd API, with the same keys as etcd's clients use.
//!
//! Whoever wants a lock or a leadership creates a key `NAME/LEASE`, with the lease in hexadecimal. The oldest
//! key with this prefix has it. Everyone else waits until the key just before the own one is deleted. So a
//! release wakes only one of them. The key disappears with its lease.
//!
//! The revision at which a key was created is a fencing token: later holders have higher ones.
//!
//! This module creates the operations and interprets their results. The member executes them in order.

use super::request::{Body, Conversion, Decoded};
use super::watch_sets::Polled;
use super::{Context, Freshness, Response, StreamId};
use crate::auth::Auth;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, response_op,
};
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::{Code, Command, Refusal, Response as Applied, Watched};
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use synod_auth::AuthError;

/// Time to live in seconds of a lease that a request did not name, as in etcd.
const TTL: i64 = 60;

/// A candidate for a lock or a leadership.
#[derive(Debug, Default)]
pub struct Candidate {
    name: Bytes,
    /// Value of a candidate in an election. `None` for a lock.
    value: Option<Bytes>,
    /// Its lease, or 0 until it has one.
    pub lease: i64,
    /// Revision at which the key was created: the candidate's place in the queue.
    created: i64,
    /// Revision at which this call has written the key. A repeated call takes it over with a write.
    written: i64,
    /// True if the key is deleted when the call ends, so that the next candidate is not held up. False after
    /// a success, and while an earlier call with the same lease may have got the lock with this key.
    owns_key: bool,
}

/// The place of a [`Candidate`] in its queue.
pub enum Place {
    /// It is the first, and has this response.
    First(Response),
    /// It is the first, but another call with its lease has written the key, and may delete it when it ends.
    /// This transaction takes the key over.
    Shared(Body),
    /// Its watchers wait for the deletion of its own key, or of the one before it.
    Behind,
    /// The history was compacted before the watchers could begin, so the keys must be read again.
    Unknown,
}

/// Follows the leader of an election.
#[derive(Debug, Default)]
pub struct Observer {
    prefix: Bytes,
    /// True while it watches the leader's key or, without a leader, the keys of all candidates.
    is_watching: bool,
    has_leader: bool,
    /// Revision at which the leader is read next, so that a short leadership is not missed. 0 for the current
    /// one.
    at: i64,
    ready: VecDeque<LeaderResponse>,
}

/// Result of a look at the watchers of a [`Candidate`] or an [`Observer`].
pub enum Changes {
    /// The next changes of one watcher.
    Events(Vec<Event>),
    /// A watcher needs history that was compacted.
    Compacted,
    /// The changes are in the history, see [`super::ServiceState::begin_history`].
    InHistory,
    /// The look has taken long, and must be repeated.
    Unfinished,
    /// There are none until the stream is woken.
    None,
}

pub(super) fn unlock(UnlockRequest { key }: UnlockRequest) -> Decoded {
    let delete = Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    converted(Body::Command(delete), |response| {
        let Response::Command(Applied::DeleteRange(deleted)) = response else { return None };
        Some(Ok(Response::Unlock(UnlockResponse { header: deleted.header })))
    })
}

/// Changes the value of the elected candidate.
pub(super) fn proclaim(ProclaimRequest { leader, value }: ProclaimRequest) -> Result<Decoded, Refusal> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
    let put =
        PutRequest { key: key.clone(), value, lease, ignore_lease: lease == 0, ..PutRequest::default() };
    Ok(converted(txn(if_created_at(key, rev, Request::RequestPut(put))), |response| {
        let put = response.into_txn()?;
        Some(match put.succeeded {
            true => Ok(Response::Proclaim(ProclaimResponse { header: put.header })),
            false => Err(Refusal::new(Code::Unknown, "election: not leader")),
        })
    }))
}

pub(super) fn resign(ResignRequest { leader }: ResignRequest) -> Result<Decoded, Refusal> {
    let LeaderKey { key, rev, .. } = leader.ok_or_else(no_leader_key)?;
    Ok(converted(txn(delete_created_at(key, rev)), |response| {
        Some(Ok(Response::Resign(ResignResponse { header: response.into_txn()?.header })))
    }))
}

/// Returns the elected candidate.
pub(super) fn leader(LeaderRequest { name }: &LeaderRequest) -> Decoded {
    converted(Body::range(first_of(&prefix_of(name))), |response| {
        let found = response.into_range()?;
        Some(match found.kvs.into_iter().next() {
            None => Err(Refusal::new(Code::Unknown, "election: no leader")),
            kv => Ok(Response::Leader(LeaderResponse { header: found.header, kv })),
        })
    })
}

impl From<LockRequest> for Candidate {
    fn from(LockRequest { name, lease }: LockRequest) -> Candidate {
        Candidate { name, lease, ..Candidate::default() }
    }
}

impl From<CampaignRequest> for Candidate {
    fn from(CampaignRequest { name, lease, value }: CampaignRequest) -> Candidate {
        Candidate { name, lease, value: Some(value), ..Candidate::default() }
    }
}

impl Candidate {
    /// Returns the grant of a lease, for a candidate whose request names none.
    pub fn grant() -> Body {
        Body::Grant(LeaseGrantRequest { id: 0, ttl: TTL })
    }

    /// Returns the transaction that creates the key, or finds it if the lease has one. An existing key gets
    /// the new value, and keeps its place.
    pub fn enter(&self) -> Body {
        let key = self.key();
        let value = self.value.clone().unwrap_or_default();
        let lease = self.lease;
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let failure = vec![op(Request::RequestRange(only(key.clone()))), op(put.clone())];
        txn(TxnRequest { failure, ..if_created_at(key, 0, put) })
    }

    /// Takes the result of [`Candidate::enter`].
    pub fn on_entered(&mut self, txn: &TxnResponse) {
        let existing = first_key(txn, 0);
        self.written = txn.header.unwrap_or_default().revision;
        self.created = existing.map_or(self.written, |kv| kv.create_revision);
        self.owns_key = existing.is_none();
    }

    /// Ends the watchers of `stream`, and returns the transaction that reads the key and the one before it.
    pub fn read(&self, cx: &mut Context<'_>, stream: StreamId) -> Body {
        cx.state.watches.clear(stream);
        let newest = newest_of(&prefix_of(&self.name));
        let before = RangeRequest { max_create_revision: self.created - 1, ..newest };
        let success = [before, only(self.key())].map(|range| op(Request::RequestRange(range))).into();
        Body::ReadTxn(TxnRequest { success, ..TxnRequest::default() }, Freshness::Linearizable)
    }

    /// Takes the result of [`Candidate::read`]. If an older key exists, adds the watchers to `stream`.
    ///
    /// # Errors
    /// The candidate's key was deleted.
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: StreamId,
        found: &TxnResponse,
    ) -> Result<Place, Refusal> {
        let read_at = found.header.unwrap_or_default().revision;
        let own = first_key(found, 1).filter(|own| own.create_revision == self.created);
        let own = own.ok_or(Refusal::SESSION_EXPIRED)?;
        let Some(before) = first_key(found, 0) else {
            if own.mod_revision == self.written {
                return Ok(Place::First(self.succeed(cx, read_at)));
            }
            let key = own.key.clone();
            let value = own.value.clone();
            let put = Request::RequestPut(PutRequest { key, value, lease: own.lease, ..Default::default() });
            return Ok(Place::Shared(txn(if_created_at(self.key(), self.created, put))));
        };
        self.owns_key = true;
        let added = (0..).zip([&before.key, &own.key]).try_for_each(|(id, key)| {
            let request = watch(key.clone(), Bytes::new(), read_at + 1);
            cx.state.watches.watchers.add(stream.watcher(id), &request, cx.store)
        });
        Ok(if added.is_ok() { Place::Behind } else { Place::Unknown })
    }

    /// Takes the result of [`Place::Shared`]. Returns the response, unless the key was deleted meanwhile.
    pub fn on_taken_over(&mut self, cx: &Context<'_>, txn: &TxnResponse) -> Option<Response> {
        txn.succeeded.then(|| self.succeed(cx, txn.header.unwrap_or_default().revision))
    }

    /// Checks the permissions of a candidate that waits. Its operations check their own.
    ///
    /// # Errors
    /// The user may no longer read the queue or write the key.
    pub fn permit_wait(&self, auth: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        let prefix = prefix_of(&self.name);
        auth.check_read(user, &prefix, &end_of(&prefix))?;
        auth.check_write(user, &self.key(), &[])
    }

    /// True if the candidate must delete its key when it gives up.
    pub fn owns_key(&self) -> bool {
        self.owns_key
    }

    /// Returns the transaction that deletes the key, unless another call with the same lease has written it
    /// since.
    pub fn leave(&self) -> Body {
        let mut delete = delete_created_at(self.key(), self.created);
        delete.compare.push(Compare {
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.written)),
            ..delete.compare[0].clone()
        });
        txn(delete)
    }

    fn key(&self) -> Bytes {
        [&self.name[..], b"/", hex(self.lease).as_bytes()].concat().into()
    }

    /// Ends the wait. The key remains.
    fn succeed(&mut self, cx: &Context<'_>, revision: i64) -> Response {
        self.owns_key = false;
        let header = Some(cx.header_at(revision));
        let key = self.key();
        match self.value {
            None => Response::Lock(LockResponse { header, key }),
            Some(_) => {
                let leader = LeaderKey { name: self.name.clone(), key, rev: self.created, lease: self.lease };
                Response::Campaign(CampaignResponse { header, leader: Some(leader) })
            }
        }
    }
}

impl From<LeaderRequest> for Observer {
    fn from(LeaderRequest { name }: LeaderRequest) -> Observer {
        Observer { prefix: prefix_of(&name), ..Observer::default() }
    }
}

impl Observer {
    /// Ends the watcher of `stream`, and returns the range that reads the leader.
    pub fn read(&self, cx: &mut Context<'_>, stream: StreamId) -> Body {
        cx.state.watches.clear(stream);
        Body::range(RangeRequest { revision: self.at, ..first_of(&self.prefix) })
    }

    /// Takes the result of [`Observer::read`], and adds a watcher to `stream`. If the history was compacted
    /// in the meantime, the current leader is read next.
    ///
    /// # Errors
    /// The read has failed for another reason.
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: StreamId,
        result: Result<RangeResponse, Refusal>,
    ) -> Result<(), Refusal> {
        let at = mem::take(&mut self.at);
        let found = match result {
            Err(refusal) if at != 0 && refusal == Refusal::COMPACTED => return Ok(()),
            result => result?,
        };
        let mut header = found.header.unwrap_or_default();
        if at != 0 {
            header.revision = at;
        }

        let leader = found.kvs.into_iter().next();
        let watched = match &leader {
            Some(kv) => watch(kv.key.clone(), Bytes::new(), header.revision + 1),
            None => watch(self.prefix.clone(), end_of(&self.prefix), header.revision + 1),
        };
        if cx.state.watches.watchers.add(stream.watcher(0), &watched, cx.store).is_ok() {
            self.is_watching = true;
            self.has_leader = leader.is_some();
            self.ready.extend(leader.map(|kv| LeaderResponse { header: Some(header), kv: Some(kv) }));
        }
        Ok(())
    }

    /// Takes the changes of its watcher, or `None` if they were compacted.
    pub fn on_events(&mut self, cx: &Context<'_>, events: Option<Vec<Event>>) {
        self.is_watching = events.is_some();
        for event in events.into_iter().flatten() {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            if is_put != self.has_leader {
                // The leader's key was deleted, or there is a candidate now.
                self.is_watching = false;
                self.at = kv.mod_revision;
                return;
            }
            if is_put {
                let header = Some(cx.header_at(kv.mod_revision));
                self.ready.push_back(LeaderResponse { header, kv: Some(kv) });
            }
        }
    }

    /// Takes the next response for the client.
    pub fn next_response(&mut self) -> Option<Response> {
        self.ready.pop_front().map(Response::Leader)
    }

    /// False if the leader must be read again.
    pub fn is_watching(&self) -> bool {
        self.is_watching
    }

    /// Checks the permission for the changes that it waits for or has not sent. A read checks its own.
    ///
    /// # Errors
    /// The user may no longer read the candidates.
    pub fn permit_wait(&self, auth: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        if !self.is_watching && self.ready.is_empty() {
            return Ok(());
        }
        auth.check_read(user, &self.prefix, &end_of(&self.prefix))
    }
}

impl Context<'_> {
    /// Takes the next changes for the watchers of a [`Candidate`] or an [`Observer`].
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn changes(&mut self, stream: StreamId) -> Result<Changes, Refusal> {
        Ok(match self.state.watches.poll(stream, self.store, true)? {
            Polled::Watcher(_, Watched::Events { events, .. }) => Changes::Events(events),
            Polled::Watcher(_, Watched::Compacted { .. }) => Changes::Compacted,
            Polled::History => Changes::InHistory,
            Polled::Synced => Changes::None,
            Polled::Large(_) => unreachable!("the set takes no pieces"),
            Polled::Watcher(_, Watched::Nothing) | Polled::Unfinished | Polled::NoRoom => Changes::Unfinished,
        })
    }
}

fn converted(body: Body, conversion: Conversion) -> Decoded {
    Decoded { body, conversion: Some(conversion) }
}

fn txn(txn: TxnRequest) -> Body {
    Body::Command(Command::Txn(txn))
}

fn only(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

/// Returns the first key in the response to an operation of a transaction, if that is a range.
fn first_key(txn: &TxnResponse, operation: usize) -> Option<&KeyValue> {
    match &txn.responses.get(operation)?.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

fn no_leader_key() -> Refusal {
    Refusal::new(Code::Unknown, "\"leader\" field must be provided")
}

fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the end of the range of all keys with a prefix. A prefix ends with a slash.
fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Formats a lease as Go's `%x` does.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn all_of(prefix: &Bytes) -> RangeRequest {
    let key = prefix.clone();
    let range_end = end_of(prefix);
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn first_of(prefix: &Bytes) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Ascend.into(), ..all_of(prefix) }
}

fn newest_of(prefix: &Bytes) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Descend.into(), ..all_of(prefix) }
}

fn watch(key: Bytes, range_end: Bytes, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Creates a transaction that executes `request` if the key was created at this revision. Revision 0 means
/// that the key does not exist.
fn if_created_at(key: Bytes, revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    };
    TxnRequest { compare: vec![compare], success: vec![op(request)], failure: Vec::new() }
}

fn delete_created_at(key: Bytes, revision: i64) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    if_created_at(key, revision, Request::RequestDeleteRange(delete))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcds_clients() {
        assert_eq!([hex(0x694d_77aa), hex(-255), hex(i64::MIN)], ["694d77aa", "-ff", "-8000000000000000"]);
        assert_eq!((prefix_of(b"lock"), end_of(b"lock/")), (Bytes::from("lock/"), Bytes::from("lock0")));
    }
}

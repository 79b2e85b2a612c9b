//! Locks and elections of the etcd API, with the same keys as etcd's clients use.
//!
//! Whoever wants a lock or a leadership creates a key `NAME/LEASE`, with the lease in hexadecimal. The oldest
//! key with this prefix has it. Everyone else waits until the key just before the own one is deleted. So a
//! release wakes only one of them. The key disappears with its lease.
//!
//! The revision at which a key was created is a fencing token: later holders have higher ones.

use super::request::{Body, Decoded};
use super::watch_sets::Polled;
use super::{Context, Freshness, Login, Response, ServiceState, Step, StreamId};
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

/// A call that consists of operations of its user.
#[derive(Debug)]
pub(super) enum Recipe {
    Candidate(Candidate),
    Observer(Observer),
    Unlock,
    Proclaim,
    Resign,
    Leader,
}

/// The next action of a recipe.
pub(super) enum Next {
    /// Execute an operation, and pass its result to the next step.
    Execute(Body),
    Step(Step),
}

pub(super) fn lock(LockRequest { name, lease }: LockRequest) -> Decoded {
    call(None, Recipe::Candidate(Candidate::new(name, lease, None)))
}

pub(super) fn campaign(CampaignRequest { name, lease, value }: CampaignRequest) -> Decoded {
    call(None, Recipe::Candidate(Candidate::new(name, lease, Some(value))))
}

pub(super) fn unlock(UnlockRequest { key }: UnlockRequest) -> Decoded {
    let delete = Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    call(Some(Body::Command(delete)), Recipe::Unlock)
}

/// Changes the value of the elected candidate.
pub(super) fn proclaim(ProclaimRequest { leader, value }: ProclaimRequest) -> Result<Decoded, Refusal> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
    let put =
        PutRequest { key: key.clone(), value, lease, ignore_lease: lease == 0, ..PutRequest::default() };
    Ok(call(Some(txn(if_created_at(key, rev, Request::RequestPut(put)))), Recipe::Proclaim))
}

pub(super) fn resign(ResignRequest { leader }: ResignRequest) -> Result<Decoded, Refusal> {
    let LeaderKey { key, rev, .. } = leader.ok_or_else(no_leader_key)?;
    Ok(call(Some(txn(delete_created_at(key, rev))), Recipe::Resign))
}

/// Returns the elected candidate.
pub(super) fn leader(LeaderRequest { name }: &LeaderRequest) -> Decoded {
    call(Some(Body::range(first_of(&prefix_of(name)))), Recipe::Leader)
}

/// Follows the leader of an election.
pub(super) fn observe(LeaderRequest { name }: &LeaderRequest) -> Decoded {
    call(None, Recipe::Observer(Observer { prefix: prefix_of(name), ..Observer::default() }))
}

fn call(body: Option<Body>, recipe: Recipe) -> Decoded {
    Decoded { body, recipe: Some(Box::new(recipe)) }
}

impl Recipe {
    /// Opens the stream for the recipe's watchers, if it needs one.
    pub(super) fn open(&mut self, state: &mut ServiceState) {
        if let Recipe::Candidate(Candidate { stream, .. }) | Recipe::Observer(Observer { stream, .. }) = self
        {
            *stream = state.watches.open();
        }
    }

    pub(super) fn stream(&self) -> Option<StreamId> {
        match self {
            Recipe::Candidate(Candidate { stream, .. }) | Recipe::Observer(Observer { stream, .. }) => {
                Some(*stream)
            }
            _ => None,
        }
    }

    /// Checks the permissions of a recipe that waits for changes. Its operations check their own.
    pub(super) fn recheck(&self, auth: &Auth, login: &Login) -> Result<(), AuthError> {
        let may_read = |prefix: &[u8]| auth.check_read(login.user(auth)?, prefix, &end_of(prefix));
        match self {
            _ if !auth.is_enabled() => Ok(()),
            Recipe::Candidate(candidate) if candidate.stage == Stage::Watching && !candidate.has_ended => {
                may_read(&prefix_of(&candidate.name))?;
                auth.check_write(login.user(auth)?, &candidate.key(), &[])
            }
            Recipe::Observer(observer) if observer.is_watching || !observer.ready.is_empty() => {
                may_read(&observer.prefix)
            }
            _ => Ok(()),
        }
    }

    /// Continues the recipe. `result` is that of its last operation, if that has just ended.
    pub(super) fn step(&mut self, cx: &mut Context<'_>, result: Option<Result<Response, Refusal>>) -> Next {
        let next = match self {
            Recipe::Candidate(candidate) => candidate.step(cx, result),
            Recipe::Observer(observer) => observer.step(cx, result),
            single => {
                let result = result.expect("the recipe has one operation");
                result.and_then(|response| single.respond(response)).map(done)
            }
        };
        next.unwrap_or_else(|refusal| Next::Step(Step::Done(Err(refusal))))
    }

    /// See [`Call::end`](super::Call::end).
    pub(super) fn end(&mut self) -> bool {
        let Recipe::Candidate(candidate) = self else { return false };
        candidate.has_ended = true;
        candidate.owns_key || candidate.stage == Stage::Entering
    }

    /// Converts the response to the only operation of a recipe.
    fn respond(&self, response: Response) -> Result<Response, Refusal> {
        Ok(match (self, response) {
            (Recipe::Unlock, Response::Command(Applied::DeleteRange(deleted))) => {
                Response::Unlock(UnlockResponse { header: deleted.header })
            }
            (Recipe::Proclaim, Response::Command(Applied::Txn(put))) => match put.succeeded {
                true => Response::Proclaim(ProclaimResponse { header: put.header }),
                false => return Err(Refusal::new(Code::Unknown, "election: not leader")),
            },
            (Recipe::Resign, Response::Command(Applied::Txn(deleted))) => {
                Response::Resign(ResignResponse { header: deleted.header })
            }
            (Recipe::Leader, Response::Range(found)) => match found.kvs.into_iter().next() {
                None => return Err(Refusal::new(Code::Unknown, "election: no leader")),
                kv => Response::Leader(LeaderResponse { header: found.header, kv }),
            },
            (_, other) => unreachable!("an operation is answered in kind: {other:?}"),
        })
    }
}

/// A candidate for a lock or a leadership.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    name: Bytes,
    /// Value of a candidate in an election. `None` for a lock.
    value: Option<Bytes>,
    lease: i64,
    stream: StreamId,
    stage: Stage,
    /// Revision at which the key was created: the candidate's place in the queue.
    created: i64,
    /// Revision at which this call has written the key. A repeated call takes it over with a write.
    written: i64,
    /// True if the key is deleted when the call ends, so that the next candidate is not held up. False after
    /// a success, and while an earlier call with the same lease may have got the lock with this key.
    owns_key: bool,
    /// True if the client no longer waits.
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// No operation is in progress.
    #[default]
    Idle,
    Granting,
    /// Creates the key, or finds it if the lease has one. An existing key gets the new value, and keeps its
    /// place. This continues if the client leaves: only its result tells which key to delete.
    Entering,
    /// Reads the key and the one before it.
    Reading,
    /// Writes the key, because another call with this lease has written it and may delete it when it ends.
    TakingOver,
    /// Waits for the deletion of either key.
    Watching,
    /// Deletes the key. After an error, it is deleted with its lease.
    Leaving,
}

impl Candidate {
    fn new(name: Bytes, lease: i64, value: Option<Bytes>) -> Candidate {
        Candidate { name, value, lease, ..Candidate::default() }
    }

    fn step(
        &mut self,
        cx: &mut Context<'_>,
        result: Option<Result<Response, Refusal>>,
    ) -> Result<Next, Refusal> {
        let stage = mem::take(&mut self.stage);
        if let Some(Ok(Response::Command(Applied::Txn(txn)))) = &result {
            self.on_written(stage, txn);
        }
        if self.has_ended {
            return self.leave(cx);
        }
        match (stage, result.transpose()?) {
            (Stage::Idle, None) if self.lease == 0 => {
                Ok(self.execute(Stage::Granting, Body::Grant(LeaseGrantRequest { id: 0, ttl: TTL })))
            }
            (Stage::Idle, None) => Ok(self.enter()),
            (Stage::Granting, Some(Response::Command(Applied::LeaseGrant(granted)))) => {
                self.lease = granted.id;
                Ok(self.enter())
            }
            (Stage::TakingOver, Some(Response::Command(Applied::Txn(taken)))) if taken.succeeded => {
                Ok(self.succeed(cx, self.written))
            }
            (Stage::Entering | Stage::TakingOver, Some(_)) => Ok(self.read()),
            (Stage::Reading, Some(Response::ReadTxn(found))) => self.on_read(cx, found),
            (Stage::Watching, None) => self.wait(cx),
            (stage, other) => unreachable!("an operation is answered in kind: {other:?} in {stage:?}"),
        }
    }

    fn execute(&mut self, stage: Stage, body: Body) -> Next {
        self.stage = stage;
        Next::Execute(body)
    }

    fn key(&self) -> Bytes {
        [&self.name[..], b"/", hex(self.lease).as_bytes()].concat().into()
    }

    fn enter(&mut self) -> Next {
        let key = self.key();
        let value = self.value.clone().unwrap_or_default();
        let lease = self.lease;
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let failure = vec![op(Request::RequestRange(only(key.clone()))), op(put.clone())];
        self.execute(Stage::Entering, txn(TxnRequest { failure, ..if_created_at(key, 0, put) }))
    }

    fn on_written(&mut self, stage: Stage, txn: &TxnResponse) {
        let revision = txn.header.unwrap_or_default().revision;
        if stage == Stage::Entering {
            let existing = first_key(txn, 0);
            self.created = existing.map_or(revision, |kv| kv.create_revision);
            (self.written, self.owns_key) = (revision, existing.is_none());
        } else if stage == Stage::TakingOver && txn.succeeded {
            // The other call may have got the lock with this key.
            (self.written, self.owns_key) = (revision, false);
        }
    }

    fn read(&mut self) -> Next {
        let newest = newest_of(&prefix_of(&self.name));
        let before = RangeRequest { max_create_revision: self.created - 1, ..newest };
        let success = [before, only(self.key())].map(|range| op(Request::RequestRange(range))).into();
        let both = TxnRequest { success, ..TxnRequest::default() };
        self.execute(Stage::Reading, Body::ReadTxn(both, Freshness::Linearizable))
    }

    /// Succeeds if no older key with the prefix exists. Otherwise watches the key before the own one.
    fn on_read(&mut self, cx: &mut Context<'_>, found: TxnResponse) -> Result<Next, Refusal> {
        let read_at = found.header.unwrap_or_default().revision;
        let own = first_key(&found, 1).filter(|own| own.create_revision == self.created);
        let own = own.ok_or(Refusal::SESSION_EXPIRED)?;
        let Some(before) = first_key(&found, 0) else {
            if own.mod_revision == self.written {
                return Ok(self.succeed(cx, read_at));
            }
            let key = own.key.clone();
            let value = own.value.clone();
            let put = Request::RequestPut(PutRequest { key, value, lease: own.lease, ..Default::default() });
            return Ok(self.execute(Stage::TakingOver, txn(if_created_at(self.key(), self.created, put))));
        };
        self.owns_key = true;
        let added = (0..).zip([&before.key, &own.key]).try_for_each(|(id, key)| {
            let request = watch(key.clone(), Bytes::new(), read_at + 1);
            cx.state.watches.watchers.add(self.stream.watcher(id), &request, cx.store)
        });
        // If history was compacted, the keys are read again at once.
        if added.is_ok() { self.wait(cx) } else { Ok(self.read_again(cx)) }
    }

    fn wait(&mut self, cx: &mut Context<'_>) -> Result<Next, Refusal> {
        let is_put = |event: &Event| event.r#type() == EventType::Put;
        loop {
            match changes(cx, self.stream)? {
                Changes::Events(events) if events.iter().all(is_put) => {}
                Changes::Events(_) | Changes::Compacted => return Ok(self.read_again(cx)),
                Changes::Later(step) => {
                    self.stage = Stage::Watching;
                    return Ok(Next::Step(step));
                }
            }
        }
    }

    fn read_again(&mut self, cx: &mut Context<'_>) -> Next {
        cx.state.watches.clear(self.stream);
        self.read()
    }

    /// Ends the wait. The key remains.
    fn succeed(&mut self, cx: &Context<'_>, revision: i64) -> Next {
        self.owns_key = false;
        let header = Some(cx.header_at(revision));
        let key = self.key();
        done(match self.value {
            None => Response::Lock(LockResponse { header, key }),
            Some(_) => {
                let leader = LeaderKey { name: self.name.clone(), key, rev: self.created, lease: self.lease };
                Response::Campaign(CampaignResponse { header, leader: Some(leader) })
            }
        })
    }

    /// Deletes the key, unless another call with the same lease has written it since.
    fn leave(&mut self, cx: &mut Context<'_>) -> Result<Next, Refusal> {
        cx.state.watches.clear(self.stream);
        if !mem::take(&mut self.owns_key) {
            return Err(Refusal::CANCELLED);
        }
        let mut delete = delete_created_at(self.key(), self.created);
        delete.compare.push(Compare {
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.written)),
            ..delete.compare[0].clone()
        });
        Ok(self.execute(Stage::Leaving, txn(delete)))
    }
}

/// Follows the leader of an election.
#[derive(Debug, Default)]
pub(super) struct Observer {
    prefix: Bytes,
    stream: StreamId,
    /// True while it watches the leader's key or, without a leader, the keys of all candidates.
    is_watching: bool,
    has_leader: bool,
    /// Revision at which the leader is read next, so that a short leadership is not missed. 0 for the current
    /// one.
    at: i64,
    ready: VecDeque<LeaderResponse>,
}

impl Observer {
    fn step(
        &mut self,
        cx: &mut Context<'_>,
        result: Option<Result<Response, Refusal>>,
    ) -> Result<Next, Refusal> {
        match result {
            Some(Ok(Response::Range(found))) => self.on_read(cx, found),
            Some(Ok(other)) => unreachable!("a range is answered in kind: {other:?}"),
            Some(Err(refusal)) if self.at != 0 && refusal == Refusal::COMPACTED => self.at = 0,
            Some(Err(refusal)) => return Err(refusal),
            None => {}
        }
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(Next::Step(Step::Send(Response::Leader(response))));
            }
            if !self.is_watching {
                cx.state.watches.clear(self.stream);
                let first = RangeRequest { revision: self.at, ..first_of(&self.prefix) };
                return Ok(Next::Execute(Body::range(first)));
            }
            match changes(cx, self.stream)? {
                Changes::Events(events) => self.on_events(cx, events),
                Changes::Compacted => self.is_watching = false,
                Changes::Later(step) => return Ok(Next::Step(step)),
            }
        }
    }

    /// Takes the leader, and begins to watch.
    fn on_read(&mut self, cx: &mut Context<'_>, found: RangeResponse) {
        let mut header = found.header.unwrap_or_default();
        if self.at != 0 {
            header.revision = mem::take(&mut self.at);
        }
        let leader = found.kvs.into_iter().next();
        let watched = match &leader {
            Some(kv) => watch(kv.key.clone(), Bytes::new(), header.revision + 1),
            None => watch(self.prefix.clone(), end_of(&self.prefix), header.revision + 1),
        };
        // If the history was compacted in the meantime, the current leader is read.
        if cx.state.watches.watchers.add(self.stream.watcher(0), &watched, cx.store).is_ok() {
            (self.is_watching, self.has_leader) = (true, leader.is_some());
            self.ready.extend(leader.map(|kv| LeaderResponse { header: Some(header), kv: Some(kv) }));
        }
    }

    fn on_events(&mut self, cx: &Context<'_>, events: Vec<Event>) {
        for event in events {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            if is_put != self.has_leader {
                // The leader's key was deleted, or there is a candidate now.
                (self.is_watching, self.at) = (false, kv.mod_revision);
                return;
            }
            if is_put {
                let header = Some(cx.header_at(kv.mod_revision));
                self.ready.push_back(LeaderResponse { header, kv: Some(kv) });
            }
        }
    }
}

/// Result of a look at the watchers of a recipe.
enum Changes {
    Events(Vec<Event>),
    Compacted,
    /// There are none before this step.
    Later(Step),
}

fn changes(cx: &mut Context<'_>, stream: StreamId) -> Result<Changes, Refusal> {
    Ok(match cx.state.watches.poll(stream, cx.store, true)? {
        Polled::Watcher(_, Watched::Events { events, .. }) => Changes::Events(events),
        Polled::Watcher(_, Watched::Compacted { .. }) => Changes::Compacted,
        Polled::History => Changes::Later(Step::ReadHistory),
        Polled::Synced => Changes::Later(Step::Wait),
        Polled::Watcher(_, Watched::Nothing) | Polled::Unfinished | Polled::NoRoom => {
            Changes::Later(Step::Yield)
        }
    })
}

fn done(response: Response) -> Next {
    Next::Step(Step::Done(Ok(response)))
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

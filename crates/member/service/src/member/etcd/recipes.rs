//! The calls of locks and elections that wait for changes: Lock, Campaign and Observe.
//!
//! Each consists of several [operations](Operation) of its user, and checks the permissions again whenever
//! it continues after a wait. [`synod_etcd::service::Candidate`] has the rules of the queue.

use super::metadata::Metadata;
use super::operation::Operation;
use super::reads::HistoryRead;
use super::{Request, Response, close_stream, conclude, on_refused, policy_of, with_service};
use crate::member::tickets::{Selector, select};
use crate::member::{self, Call, Check, Context, Policy, Rejection};
use crate::selector;
use bytes::Bytes;
use std::mem;
use std::task::{Poll, ready};
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::{RangeResponse, TxnResponse};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::proto::v3electionpb::{CampaignRequest, LeaderRequest};
use synod_etcd::proto::v3lockpb::LockRequest;
use synod_etcd::service::{
    Body, Candidate, Changes, Observer, Place, Response as Message, Rpc, StreamId, decode,
};

pub(super) const LOCK: &str = "/v3lockpb.Lock/Lock";
pub(super) const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
pub(super) const OBSERVE: &str = "/v3electionpb.Election/Observe";

/// A call that waits for a lock or a leadership.
pub(super) struct Candidacy {
    rpc: Rpc,
    metadata: Metadata,
    candidate: Candidate,
    stream: StreamId,
    stage: Stage,
}

enum Stage {
    Decoding(Bytes),
    Granting(Nested<i64>),
    /// Once proposed, this continues if the client leaves, because only its result tells which key to delete.
    Entering(Nested<TxnResponse>),
    Reading(Nested<TxnResponse>),
    Watching(Watching),
    TakingOver(Nested<TxnResponse>),
    Ended,
    Leaving(Nested<TxnResponse>),
}

/// A call that follows the leader of an election.
pub(super) struct Observation {
    rpc: Rpc,
    metadata: Metadata,
    observer: Observer,
    stream: StreamId,
    stage: ObservationStage,
}

enum ObservationStage {
    Decoding(Bytes),
    Reading(Nested<RangeResponse>),
    Watching(Watching),
}

/// An operation that yields a `T`.
struct Nested<T> {
    operation: Box<Operation>,
    selector: Selector<Message, T>,
}

/// A wait for the changes of a stream.
#[derive(Default)]
struct Watching {
    history: Option<HistoryRead>,
}

impl Call for Candidacy {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { check: Check::Once, ..policy_of(self.rpc.route) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        on_refused(cx, &rejection.clone().into());
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        close_stream(cx, self.stream);
        cx.release();
        if cx.is_trusted() && !cx.conditions.is_stopping { self.leave(cx) } else { Poll::Ready(()) }
    }
}

impl Candidacy {
    pub(super) fn new(request: Request, message: Bytes, stream: StreamId) -> Candidacy {
        Candidacy {
            rpc: request.rpc,
            metadata: Metadata::new(request),
            candidate: Candidate::default(),
            stream,
            stage: Stage::Decoding(message),
        }
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        self.metadata.leader.check(cx)?;
        let result = ready!(self.advance(cx));
        self.stage = Stage::Ended;
        Poll::Ready(result.map(|message| self.metadata.response(cx, message)))
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Refusal>> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Decoding(message) => {
                    self.metadata.guard(false)?;
                    ready!(self.metadata.join_session(cx, false))?;
                    self.candidate = match self.rpc.route.name {
                        LOCK => decode::<LockRequest>(mem::take(message))?.into(),
                        _ => decode::<CampaignRequest>(mem::take(message))?.into(),
                    };
                    match self.candidate.lease {
                        0 => Stage::Granting(Nested::new(self.rpc, Candidate::grant(), Message::into_lease)),
                        _ => Stage::Entering(self.txn(self.candidate.enter())),
                    }
                }
                Stage::Granting(grant) => {
                    self.candidate.lease = ready!(grant.poll(cx))?;
                    Stage::Entering(self.txn(self.candidate.enter()))
                }
                Stage::Entering(txn) => {
                    self.candidate.on_entered(&ready!(txn.poll(cx))?);
                    self.read(cx)
                }
                Stage::Reading(txn) => {
                    let found = ready!(txn.poll(cx))?;
                    match with_service(cx, |service| self.candidate.on_read(service, self.stream, &found))? {
                        Place::First(message) => return Poll::Ready(Ok(message)),
                        Place::Shared(body) => Stage::TakingOver(self.txn(body)),
                        Place::Behind => Stage::Watching(Watching::default()),
                        Place::Unknown => self.read(cx),
                    }
                }
                Stage::Watching(watching) => {
                    cx.check(|users, user| self.candidate.permit_wait(users, user))?;
                    let is_put = |event: &Event| event.r#type() == EventType::Put;
                    match ready!(watching.poll(cx, self.stream))? {
                        Some(events) if events.iter().all(is_put) => continue,
                        _ => self.read(cx),
                    }
                }
                Stage::TakingOver(txn) => {
                    let taken = ready!(txn.poll(cx))?;
                    match with_service(cx, |service| self.candidate.on_taken_over(service, &taken)) {
                        Some(message) => return Poll::Ready(Ok(message)),
                        None => self.read(cx),
                    }
                }
                Stage::Ended | Stage::Leaving(_) => unreachable!("the call has ended"),
            };
        }
    }

    /// Leaves the queue, so that the next candidate is not held up. Errors are ignored, because the key also
    /// ends with its lease.
    fn leave(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Entering(txn) if txn.operation.is_proposed() => {
                    if let Ok(entered) = ready!(txn.poll(cx)) {
                        self.candidate.on_entered(&entered);
                    }
                    Stage::Ended
                }
                _ if !self.candidate.owns_key() => return Poll::Ready(()),
                // After a success the key stays, because the other call may have got the lock with it.
                Stage::TakingOver(txn) => {
                    if let Ok(taken) = ready!(txn.poll(cx)) {
                        with_service(cx, |service| self.candidate.on_taken_over(service, &taken));
                    }
                    Stage::Ended
                }
                Stage::Leaving(txn) => return txn.poll(cx).map(drop),
                _ => Stage::Leaving(self.txn(self.candidate.leave())),
            };
        }
    }

    fn read(&self, cx: &mut Context<'_>) -> Stage {
        Stage::Reading(self.txn(with_service(cx, |service| self.candidate.read(service, self.stream))))
    }

    fn txn(&self, body: Body) -> Nested<TxnResponse> {
        Nested::new(self.rpc, body, Message::into_txn)
    }
}

impl Call for Observation {
    fn policy(&self, _: &Context<'_>) -> Policy {
        policy_of(self.rpc.route)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        on_refused(cx, &rejection.clone().into());
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        close_stream(cx, self.stream);
        Poll::Ready(())
    }
}

impl Observation {
    pub(super) fn new(request: Request, message: Bytes, stream: StreamId) -> Observation {
        Observation {
            rpc: request.rpc,
            metadata: Metadata::new(request),
            observer: Observer::default(),
            stream,
            stage: ObservationStage::Decoding(message),
        }
    }

    /// Sends each leader when the client has taken the last one. Only a refusal ends the call.
    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        self.metadata.leader.check(cx)?;
        loop {
            ready!(cx.credit());
            self.stage = match &mut self.stage {
                ObservationStage::Decoding(message) => {
                    self.metadata.guard(false)?;
                    ready!(self.metadata.join_session(cx, false))?;
                    self.observer = decode::<LeaderRequest>(mem::take(message))?.into();
                    self.read(cx)
                }
                ObservationStage::Reading(range) => {
                    let result = ready!(range.poll(cx));
                    cx.release();
                    with_service(cx, |service| self.observer.on_read(service, self.stream, result))?;
                    ObservationStage::Watching(Watching::default())
                }
                ObservationStage::Watching(watching) => {
                    cx.check(|users, user| self.observer.permit_wait(users, user))?;
                    if let Some(message) = self.observer.next_response() {
                        cx.send(self.metadata.response(cx, message).into());
                        continue;
                    }
                    if self.observer.is_watching() {
                        let events = ready!(watching.poll(cx, self.stream))?;
                        with_service(cx, |service| self.observer.on_events(service, events));
                        continue;
                    }
                    self.read(cx)
                }
            };
        }
    }

    fn read(&self, cx: &mut Context<'_>) -> ObservationStage {
        let range = with_service(cx, |service| self.observer.read(service, self.stream));
        ObservationStage::Reading(Nested::new(self.rpc, range, Message::into_range))
    }
}

impl<T> Nested<T> {
    fn new(rpc: Rpc, body: Body, selector: Selector<Message, T>) -> Nested<T> {
        Nested { operation: Box::new(Operation::nested(rpc, body)), selector }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, Refusal>> {
        let response = ready!(self.operation.run(cx))?;
        let message = select(response, selector!(Response::Message(message, _) => message));
        Poll::Ready(Ok(select(message, self.selector)))
    }
}

impl Watching {
    /// Waits for the next changes. Returns `None` if they were compacted.
    fn poll(&mut self, cx: &mut Context<'_>, stream: StreamId) -> Poll<Result<Option<Vec<Event>>, Refusal>> {
        loop {
            if let Some(read) = &mut self.history {
                ready!(read.poll(cx, stream));
                self.history = None;
            }
            match with_service(cx, |service| service.changes(stream))? {
                Changes::Events(events) => return Poll::Ready(Ok(Some(events))),
                Changes::Compacted => return Poll::Ready(Ok(None)),
                Changes::InHistory => self.history = Some(HistoryRead::default()),
                Changes::Unfinished => return cx.yield_now(),
                Changes::None => {
                    cx.services.etcd.streams.insert(stream, cx.task.id);
                    return Poll::Pending;
                }
            }
        }
    }
}

//! The call of a batch: small requests of one client, which share an admission, a turn and a barrier.
//!
//! Each write is an entry of its own, with its own revision and result. Reads get a view of the state after
//! the barrier, and [the front end](super::batching) makes them, so they need no time of the member's thread.
//! The permissions of their keys are checked in the same state.

use super::operation::demand_of;
use super::{Request, Response, header, on_refused, policy_of, with_service};
use crate::member::sharing::work_of_keys;
use crate::member::{self, Call, CatchUp, Check, Context, Message, Policy, Rejection, Ticket, requests};
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use std::task::{Poll, ready};
use synod_auth::Route;
use synod_etcd::proto::etcdserverpb::ResponseHeader;
use synod_etcd::service::{Body, Freshness, Prepared};
use synod_etcd::{Command, Refusal, Store};
use synod_replica::map::View;

/// Requests of one method, from [`Batches`](super::Batches).
#[derive(Debug)]
pub struct Batch {
    pub(super) kind: Kind,
    /// Never empty.
    pub(in crate::member) requests: Vec<Request>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Writes,
    Reads(Freshness),
}

/// The first output of a batch's call, for [`Waiting::finish`](super::Waiting::finish).
#[derive(Debug)]
pub enum Results {
    /// The response to each write, or the request if it has had no effect and needs a call of its own.
    Written(Vec<Result<Response, Request>>),
    /// The reads may be made.
    Readable(Box<Reads>),
}

/// Permitted reads, with their state.
#[derive(Debug)]
pub struct Reads {
    pub(super) store: Store<View>,
    pub(super) header: ResponseHeader,
    /// Each request, with true if it is permitted.
    pub(super) requests: Vec<(Request, bool)>,
}

/// A request that a batch has ended, for the statistics.
pub(in crate::member) struct Served {
    pub message: Bytes,
    /// The size of its response in bytes, or its refusal.
    pub result: Result<usize, Refusal>,
}

pub(in crate::member) struct BatchCall {
    kind: Kind,
    route: Route,
    /// The messages of the requests that have not ended.
    messages: Vec<Bytes>,
    stage: Stage,
}

enum Stage {
    New(Vec<Request>, Option<Ticket>),
    /// Has the writes without a result, and the results before them.
    Proposed(VecDeque<(Request, Option<Ticket<synod_etcd::Outcome>>)>, Vec<Result<Response, Request>>),
    /// The front end reads, and reports the sizes of its responses before it cancels the call.
    Reading,
}

impl Call for BatchCall {
    fn policy(&self, _: &Context<'_>) -> Policy {
        let policy = policy_of(self.route);
        match self.kind {
            Kind::Writes => Policy { check: Check::Once, ..policy },
            Kind::Reads(Freshness::Linearizable) => policy,
            Kind::Reads(Freshness::Local) => Policy { catch_up: CatchUp::Never, ..policy },
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        loop {
            self.stage = match &mut self.stage {
                Stage::New(requests, _) if self.kind == Kind::Writes => {
                    let results = Vec::with_capacity(requests.len());
                    let proposed = requests.drain(..).map(|request| {
                        let ticket = maybe_propose(cx, &request);
                        (request, ticket)
                    });
                    Stage::Proposed(proposed.collect(), results)
                }
                Stage::Proposed(proposed, results) => {
                    while let Some((_, ticket)) = proposed.front() {
                        let outcome = match *ticket {
                            Some(ticket) => {
                                Some(ready!(cx.reply(ticket)).unwrap_or_else(|it| Err(it.into())))
                            }
                            None => None,
                        };
                        let (request, _) = proposed.pop_front().expect("it is the first");
                        results.push(outcome.and_then(|it| response_to(cx, it)).ok_or(request));
                    }
                    for (message, result) in self.messages.drain(..).zip(&*results) {
                        count(cx, message, result);
                    }
                    return Poll::Ready(Ok(member::Response::EtcdBatch(Results::Written(mem::take(
                        results,
                    )))));
                }

                Stage::New(requests, barrier) => {
                    if self.kind == Kind::Reads(Freshness::Linearizable) {
                        ready!(cx.barrier(barrier))?;
                    }
                    let checked = requests.drain(..).map(|request| {
                        let is_permitted = is_permitted(cx, &request);
                        (request, is_permitted)
                    });
                    let requests = checked.collect();
                    let reads =
                        Reads { store: cx.state().store().cached_view(), header: header(cx), requests };
                    cx.send(member::Response::EtcdBatch(Results::Readable(Box::new(reads))));
                    Stage::Reading
                }
                Stage::Reading => return Poll::Pending,
            };
        }
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        if !matches!(self.stage, Stage::Reading) {
            let refused = Ok(Response::Refused(rejection.clone().into()));
            self.messages.drain(..).for_each(|message| count(cx, message, &refused));
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(Message::EtcdReads(sizes)) = cx.next_message() {
            let etcd = &mut cx.services.etcd;
            let read = self.messages.drain(..).zip(sizes);
            etcd.served
                .extend(read.filter_map(|(message, bytes)| Some(Served { message, result: Ok(bytes?) })));
            etcd.stats.reads += etcd.served.len() as u64;
        }
        Poll::Ready(())
    }
}

impl BatchCall {
    pub(in crate::member) fn new(Batch { kind, requests }: Batch) -> BatchCall {
        BatchCall {
            kind,
            route: requests[0].rpc.route,
            messages: requests.iter().map(|request| request.message.clone().unwrap_or_default()).collect(),
            stage: Stage::New(requests, None),
        }
    }
}

/// Checks a request with this member's users. A single key needs no read of the state for that.
fn is_permitted(cx: &Context<'_>, request: &Request) -> bool {
    let authorize =
        |it: &Prepared| it.body.authorize(request.rpc.route.access, cx.login(), cx.state().store(), None);
    request.prepared.as_deref().is_some_and(|prepared| authorize(prepared).is_ok())
}

/// Proposes a write if it is permitted and cheap, and need not wait for space or for the window.
fn maybe_propose(cx: &mut Context<'_>, request: &Request) -> Option<Ticket<synod_etcd::Outcome>> {
    let Prepared { body: Body::Command(command), command: Some(encoded) } = request.prepared.as_deref()?
    else {
        return None;
    };
    if cx.space_limit().is_some() || !cx.has_room_in_window() {
        return None;
    }

    let limits = cx.config.etcd.command_limits;
    let trial = cx.measure_at_once(|cx| {
        is_permitted(cx, request).then(|| cx.state().store().trial(command, cx.login().name(), limits))
    })?;
    let demand = demand_of(command, Some(trial.result??), limits, false).ok()?;
    let has_past_reads = matches!(command, Command::Txn(txn) if synod_etcd::has_past_reads(txn));
    if demand.may_grow || has_past_reads {
        return None;
    }

    let entry = command.entry(encoded.clone(), cx.state().users(), cx.login(), limits).ok()?;
    Some(cx.submit_in_turn(requests::store(entry), trial.work + work_of_keys(demand.keys)))
}

/// Returns `None` if the log has refused the write because of its user. Its own call checks that again.
fn response_to(cx: &mut Context<'_>, outcome: synod_etcd::Outcome) -> Option<Response> {
    match outcome {
        Ok(response) => Some(with_service(cx, |service| service.applied(response)).into()),
        Err(refusal) if refusal.is_about_access() || refusal == Refusal::AUTH_CHANGED => None,
        Err(refusal) => Some(Response::Refused(refusal)),
    }
}

/// Counts the end of a request, unless it continues in a call of its own.
fn count(cx: &mut Context<'_>, message: Bytes, result: &Result<Response, Request>) {
    let result = match result {
        Ok(Response::Message(response, _)) => {
            cx.services.etcd.stats.commands += 1;
            Ok(response.message_len())
        }
        Ok(Response::Refused(refusal)) => {
            on_refused(cx, refusal);
            Err(refusal.clone())
        }
        _ => return,
    };
    cx.services.etcd.served.push(Served { message, result });
}

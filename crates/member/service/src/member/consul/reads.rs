//! Reads and blocking queries. [`synod_consul::blocking`] explains why no change is missed.
//!
//! After one barrier, every later state is a linearizable result. But "nothing has changed" from a member
//! that is cut off would mislead the holder of a lock, so that result needs another barrier.

use super::lists::{self, Wanted};
use super::retry::Retry;
use super::stream::ListStream;
use super::{Freshness, Holder, Response, SharedAnswer, read_state, respond};
use crate::member::sharing::has_room;
use crate::member::{self, Call, Client, Context, Memory, Policy, Rejection};
use std::sync::Arc;
use std::task::{Poll, ready};
use synod_auth::{Auth, AuthError, Route};
use synod_consul::api::Read;
use synod_consul::{Index, Listing, Query, WaiterId};
use synod_protocols::Time;

pub(super) struct ReadCall {
    route: Route,
    target: String,
    read: Read,
    local: LocalRead,
    deadline: Option<Time>,
    /// True if the next result is returned even if it has not changed.
    is_last: bool,
    /// The holders for which the query counts, once it has blocked.
    holders: Vec<Holder>,
    stage: Stage,
}

enum Stage {
    CatchingUp(Retry),
    Reading,
    Blocked(WaiterId),
    Streaming(Box<ListStream>),
}

impl ReadCall {
    pub(super) fn new(route: Route, target: String, read: Read) -> ReadCall {
        let is_last = read.blocking.is_none();
        let local = LocalRead::new(&read.query);
        ReadCall {
            route,
            target,
            read,
            local,
            deadline: None,
            is_last,
            holders: Vec::new(),
            stage: Stage::CatchingUp(Retry::default()),
        }
    }

    /// Registers the query as waiting, unless there are too many.
    fn block(&mut self, cx: &mut Context<'_>) -> Option<WaiterId> {
        let client = cx.client().clone();
        let host = matches!(client, Client::User(_)).then(|| (client.clone(), Some(cx.caller().host())));
        let consul = &mut cx.services.consul;
        if self.holders.is_empty() {
            let holders = Vec::from_iter([(client, None)].into_iter().chain(host));
            let counts = holders.iter().map(|holder| consul.blocked.get(holder).copied().unwrap_or(0));
            let levels = Vec::from_iter([consul.waiters.len() as u64].into_iter().chain(counts));
            if !has_room(cx.config.consul.blocking_max as u64, &levels, 1) {
                return None;
            }
            holders.iter().for_each(|holder| *consul.blocked.entry(holder.clone()).or_default() += 1);
            self.holders = holders;
        }
        Some(consul.waiters.insert(&self.read.query, cx.task.id))
    }
}

impl Call for ReadCall {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { target: self.target.clone(), ..Policy::read(self.route) }
    }

    fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        self.read.query.permit(users, user)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let blocking = self.read.blocking.unwrap_or_default();
        let deadline = *self.deadline.get_or_insert(cx.now + blocking.wait);
        loop {
            let seen = (!self.is_last).then_some(blocking.seen);
            self.stage = match &mut self.stage {
                Stage::CatchingUp(retry) => {
                    if !self.read.is_stale {
                        ready!(retry.barrier(cx))?;
                    }
                    self.local.since = None;
                    Stage::Reading
                }
                // The result keeps changing while it is read, but is never news.
                Stage::Reading if !self.is_last && cx.now > deadline => {
                    self.is_last = true;
                    Stage::CatchingUp(Retry::default())
                }
                Stage::Reading => match ready!(self.local.poll(cx, &self.read.query, seen))? {
                    None => match self.block(cx) {
                        Some(waiter) => Stage::Blocked(waiter),
                        None => return respond(Response::TooManyQueries),
                    },
                    Some(answer)
                        if let Some(index) = answer.index_if_too_large()
                            && let Some(listing) = &self.local.listing =>
                    {
                        self.local.leave(cx);
                        cx.release();
                        Stage::Streaming(Box::new(ListStream::new(listing.clone(), index)))
                    }
                    Some(answer) => return respond(response(cx, &self.read.query, answer)),
                },
                Stage::Blocked(waiter) => {
                    if cx.services.consul.waiters.contains(waiter) {
                        ready!(cx.until(deadline));
                        cx.services.consul.waiters.remove(waiter);
                    }
                    self.is_last = cx.now >= deadline;
                    let needs_barrier = self.is_last || cx.services.consul.leader_lost_at.is_some();
                    if needs_barrier { Stage::CatchingUp(Retry::default()) } else { Stage::Reading }
                }
                Stage::Streaming(stream) => {
                    let part = ready!(stream.poll(cx))?;
                    let answer = SharedAnswer::new(part.answer);
                    let memory = Memory::Built(answer.bytes);
                    let response = response(cx, &self.read.query, answer);
                    if part.is_last {
                        ready!(cx.declare(memory));
                        return respond(response);
                    }
                    cx.send(member::Response::Consul(response));
                    continue;
                }
            };
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Stage::Blocked(waiter) = &self.stage {
            cx.services.consul.waiters.remove(waiter);
        }
        for holder in self.holders.drain(..) {
            if let Some(count @ 2..) = cx.services.consul.blocked.remove(&holder) {
                cx.services.consul.blocked.insert(holder, count - 1);
            }
        }
        self.local.leave(cx);
        Poll::Ready(())
    }
}

/// A call's reads of this member's state.
pub(super) struct LocalRead {
    listing: Option<Listing>,
    /// Index of the state at the first read after a barrier.
    since: Option<Index>,
    reader: lists::PartReader,
}

impl LocalRead {
    pub(super) fn new(query: &Query) -> LocalRead {
        LocalRead { listing: Listing::of(query), since: None, reader: lists::PartReader::default() }
    }

    /// Waits for an answer. Returns `None` if the current one is not new to a client that has `seen` an
    /// index.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        query: &Query,
        seen: Option<Index>,
    ) -> Poll<Result<Option<Arc<SharedAnswer>>, Rejection>> {
        let wanted = Wanted { since: *self.since.get_or_insert(cx.state().consul().index()), seen };
        let limits = cx.config.consul.limits;
        let answer = if let Some(listing) = &self.listing {
            ready!(lists::read(cx, query, listing, wanted, &mut self.reader))?
        } else {
            let is_long = !matches!(query, Query::Key(_) | Query::Session(_) | Query::Node(_));
            if is_long {
                ready!(cx.declare(Memory::Unknown));
            }
            let read = ready!(cx.measure(|cx| cx.state().consul().read(query, limits))).result;
            let too_much = Ok(Err(synod_consul::Refusal::TooMuch(synod_consul::Limit::Keys)));
            let answer = SharedAnswer::new(read_state(cx, |_| read.unwrap_or(too_much))?);
            if is_long && answer.is_large {
                ready!(cx.declare(Memory::Working(answer.bytes)));
            }
            wanted.is_news(cx.state().consul(), answer.index).then_some(answer)
        };
        if answer.is_none() {
            cx.release();
        }
        Poll::Ready(Ok(answer))
    }

    pub(super) fn leave(&self, cx: &mut Context<'_>) {
        if let Some(listing) = &self.listing {
            cx.services.consul.lists.leave(listing, cx.task.id);
        }
    }
}

fn response(cx: &Context<'_>, query: &Query, answer: Arc<SharedAnswer>) -> Response {
    let index = answer.index.unwrap_or(cx.state().consul().index());
    let silence = |lost_at| cx.now.since(lost_at) + cx.config.election_timeout;
    let freshness = Freshness { index, leaderless: cx.services.consul.leader_lost_at.map(silence) };
    Response::Read(answer, freshness, query.readable(cx.state().users(), cx.login().name()))
}

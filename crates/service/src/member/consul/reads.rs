//! Reads, blocking queries and DNS lookups. [`synod_consul::blocking`] explains why no change is missed.
//!
//! After one barrier, every later state is a linearizable result. But "nothing has changed" from a member that
//! is cut off would mislead the holder of a lock, so that result needs another barrier.

use super::retry::Retry;
use super::{Freshness, Response, read_state, respond};
use crate::member::{self, Call, CatchUp, Check, Context, Policy, Rejection};
use std::task::{Poll, ready};
use synod_auth::{Auth, AuthError, Route};
use synod_consul::api::{Read, is_large};
use synod_consul::{Answer, Query, Refusal, WaiterId, dns};
use synod_protocols::Time;

pub(super) struct ReadCall {
    route: Route,
    target: String,
    read: Read,
    deadline: Option<Time>,
    /// True if the next result is returned even if it has not changed.
    is_last: bool,
    stage: Stage,
}

enum Stage {
    CatchingUp(Retry),
    Reading,
    Blocked(WaiterId),
    /// The front end has a large result.
    Encoding,
}

impl ReadCall {
    pub(super) fn new(route: Route, target: String, read: Read) -> ReadCall {
        let is_last = read.blocking.is_none();
        ReadCall { route, target, read, deadline: None, is_last, stage: Stage::CatchingUp(Retry::default()) }
    }
}

impl Call for ReadCall {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { target: self.target.clone(), ..Policy::read(self.route) }
    }

    fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        self.read.permit(users, user)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let blocking = self.read.blocking.unwrap_or_default();
        let deadline = *self.deadline.get_or_insert(cx.now + blocking.wait);
        loop {
            self.stage = match &mut self.stage {
                Stage::CatchingUp(retry) => {
                    if !self.read.is_stale {
                        ready!(retry.barrier(cx))?;
                    }
                    Stage::Reading
                }
                Stage::Reading => match ready!(read_locally(cx, &self.read.query))? {
                    Ok(answer)
                        if !self.is_last && !cx.state().consul().is_news(answer.index, blocking.seen) =>
                    {
                        end_long_read(cx);
                        let waiters = &mut cx.services.consul.waiters;
                        if waiters.len() > cx.config.consul.blocking_max {
                            return respond(Response::TooManyQueries);
                        }
                        Stage::Blocked(waiters.insert(&self.read.query, cx.task.id))
                    }
                    Ok(answer) if is_large(&answer.items) => {
                        cx.send(member::Response::Consul(response(cx, Ok(answer))));
                        Stage::Encoding
                    }
                    result => return respond(response(cx, result)),
                },
                Stage::Blocked(waiter) => {
                    if cx.services.consul.waiters.contains(waiter) {
                        ready!(cx.until(deadline));
                        cx.services.consul.waiters.remove(waiter);
                    }
                    self.is_last = cx.now >= deadline;
                    let needs_barrier = self.is_last || cx.conditions.leader.is_none();
                    if needs_barrier { Stage::CatchingUp(Retry::default()) } else { Stage::Reading }
                }
                Stage::Encoding => {
                    ready!(cx.credit());
                    return respond(Response::Done);
                }
            };
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Stage::Blocked(waiter) = &self.stage {
            cx.services.consul.waiters.remove(waiter);
        }
        end_long_read(cx);
        Poll::Ready(())
    }
}

pub(super) struct Lookup {
    pub query: Query,
    pub tag: Option<String>,
}

impl Call for Lookup {
    /// Anybody can send packets with a forged address, so a denial must cause neither a barrier nor an audit entry.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { check: Check::PerMessage, catch_up: CatchUp::Never, ..Policy::read(dns::ROUTE) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let config = &cx.config.consul;
        if dns::ROUTE.access.check(cx.state().users(), config.dns_user.as_deref()).is_err() {
            return respond(Response::DnsDenied);
        }
        let result = ready!(read_locally(cx, &self.query))?;
        respond(Response::Targets(
            result.map(|it| dns::targets(&it.items, self.tag.as_deref(), &config.datacenter)),
        ))
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        end_long_read(cx);
        Poll::Ready(())
    }
}

/// Reads this member's state. A query that may be long waits for its turn, which lasts until [`end_long_read`].
fn read_locally(cx: &mut Context<'_>, query: &Query) -> Poll<Result<Result<Answer, Refusal>, Rejection>> {
    if !matches!(query, Query::Key(_) | Query::Session(_) | Query::Node(_)) {
        ready!(cx.services.consul.long_reads.acquire(cx.task.id));
        ready!(cx.long_step());
    }
    let limits = cx.config.consul.limits;
    Poll::Ready(read_state(cx, |consul| consul.read(query, limits)))
}

fn end_long_read(cx: &mut Context<'_>) {
    cx.services.consul.long_reads.release(cx.task.id, cx.tasks);
}

fn response(cx: &Context<'_>, result: Result<Answer, Refusal>) -> Response {
    let index = result.as_ref().map_or(cx.state().consul().index(), |answer| answer.index);
    let silence = |lost_at| cx.now.since(lost_at) + cx.config.election_timeout;
    let freshness = Freshness { index, leaderless: cx.services.consul.leader_lost_at.map(silence) };
    Response::Read(result.map(|answer| answer.items), freshness)
}

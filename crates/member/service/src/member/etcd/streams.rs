//! The parts that all gRPC streams share, and gRPC's standard health checks.

use super::{Request, Response, conclude, on_refused, policy_for_large, policy_of};
use crate::member::sharing::LOGIN_TIMEOUT;
use crate::member::{self, Call, Check, Context, Policy, Rejection, progress};
use bytes::Bytes;
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::Route;
use synod_etcd::proto::health::health_check_response::ServingStatus;
use synod_etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};
use synod_etcd::service::{self, Rpc, RpcKind, SMALL_MESSAGE_BYTES_MAX, decode};
use synod_etcd::{Code, Refusal};
use synod_protocols::Time;

/// Time without a leader after which a call that needs one ends. A client that reconnects costs more than an
/// election.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// An open stream of requests. It ends when the member can no longer serve them, even while it is idle.
pub(super) struct Stream {
    route: Route,
    leader: LeaderCheck,
    is_open: bool,
    /// Time at which the stream ends, if it lacks a login.
    login_deadline: Option<Time>,
}

/// Ends a call that needs a leader: at once if there is none at its start, and otherwise after a while.
/// A stalled member counts as having none, because its watchers would silently miss all changes.
#[derive(Default)]
pub(super) enum LeaderCheck {
    #[default]
    Unneeded,
    Led,
    FailsAt(Time),
}

/// A health check. As in etcd, a member without a leader still serves, because it answers local reads. A
/// member that is stalled or under repair does not, so clients that follow the status avoid it.
pub(super) struct Health {
    rpc: Rpc,
    message: Bytes,
    leader: LeaderCheck,
    sent: Option<ServingStatus>,
}

impl Stream {
    pub(super) fn new(request: &Request) -> Stream {
        Stream {
            route: request.rpc.route,
            leader: LeaderCheck::new(request.needs_leader),
            is_open: false,
            login_deadline: None,
        }
    }

    pub(super) fn keep_open(&mut self, cx: &mut Context<'_>) -> Result<(), Refusal> {
        self.leader.check(cx)?;
        if cx.state().users().is_enabled() && cx.login().name().is_none() {
            let deadline = *self.login_deadline.get_or_insert(cx.now + LOGIN_TIMEOUT);
            if cx.until(deadline).is_ready() {
                // With this code, a client opens a new stream with its current token.
                return Err(Refusal::new(
                    Code::Unavailable,
                    "the stream has no valid login: log in and reopen it",
                ));
            }
        }
        if !mem::replace(&mut self.is_open, true) {
            cx.send(Response::Opened(cx.login().clone()).into());
        }
        Ok(())
    }
}

impl Call for Stream {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { check: Check::PerMessage, ..policy_of(self.route) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let Err(refusal) = self.keep_open(cx) else { return Poll::Pending };
        conclude(cx, Poll::Ready(Err(refusal)))
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        // The client has chosen how long its stream lasts.
        if *rejection != Rejection::Deadline {
            on_refused(cx, &rejection.clone().into());
        }
    }
}

impl LeaderCheck {
    pub(super) fn new(needs_leader: bool) -> LeaderCheck {
        if needs_leader { LeaderCheck::FailsAt(Time::ZERO) } else { LeaderCheck::Unneeded }
    }

    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> Result<(), Refusal> {
        match (&*self, progress::follows_leader(cx)) {
            (LeaderCheck::Unneeded, _) => return Ok(()),
            (_, true) => *self = LeaderCheck::Led,
            (LeaderCheck::Led, false) => *self = LeaderCheck::FailsAt(cx.now + LEADERLESS_MAX),
            (LeaderCheck::FailsAt(_), false) => {}
        }
        cx.wake_on_leader_change();
        match *self {
            LeaderCheck::FailsAt(time) if cx.until(time).is_ready() => Err(Refusal::NO_LEADER),
            _ => Ok(()),
        }
    }
}

impl Health {
    pub(super) fn new(request: &Request, message: Bytes) -> Health {
        Health { rpc: request.rpc, message, leader: LeaderCheck::new(request.needs_leader), sent: None }
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        self.leader.check(cx)?;
        if self.message.len() > SMALL_MESSAGE_BYTES_MAX {
            policy_for_large(self.rpc.route)?;
        }
        ready!(cx.credit());

        let follows = self.rpc.kind == RpcKind::Health { follows: true };
        let status = match decode::<HealthCheckRequest>(self.message.clone())?.service.is_empty() {
            true if cx.is_trusted() && !cx.kernel.progress.is_stalled() => ServingStatus::Serving,
            true => ServingStatus::NotServing,
            false if follows => ServingStatus::ServiceUnknown,
            false => return Poll::Ready(Err(Refusal::new(Code::NotFound, "unknown service"))),
        };
        let response =
            Response::from(service::Response::Health(HealthCheckResponse { status: status.into() }));
        if !follows {
            return Poll::Ready(Ok(response));
        }
        if self.sent.replace(status) != Some(status) {
            cx.send(response.into());
        }
        // The beginning and the end of a quarantine wake all tasks.
        cx.wake_on_leader_change();
        Poll::Pending
    }
}

impl Call for Health {
    fn policy(&self, _: &Context<'_>) -> Policy {
        policy_of(self.rpc.route)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }
}

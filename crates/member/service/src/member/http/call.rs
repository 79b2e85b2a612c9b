//! The course of an admitted request: forwarding, the checks of its route, its handler, and retries.

use super::context::{Attempt, Context};
use super::error::{bad_request, behind, stopping};
use super::forwarding::{Forwarding, Hop};
use super::permissions::replying_participant;
use super::route::SEQUENCER;
use super::wait::{Halt, Handled, Wait, done};
use super::{ApiError, Destination, ForwardError, HostCall, Request, Response};
use crate::member::{
    self, AuditResult, Call, CatchUp, Check, Effect, Memory, Needs, Policy, Rejection, Ticket, groups,
    standing,
};
use http::StatusCode;
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_api::sagas::SagaRequest;
use synod_auth::{Access, Login, Scope};
use synod_protocols::{NodeId, Time};
use synod_replica::ClientError;

/// Maximum time for which a request waits for a leader. That covers a leadership transfer. After a failure,
/// another member may serve the client sooner.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// Pause before such a request is tried again.
const ELECTION_POLL: Duration = Duration::from_millis(10);

/// A request in progress.
pub(in crate::member) struct HttpCall {
    request: Box<Request>,
    stage: Stage,
    attempt: Attempt,
    /// True if the header `Synod-Member` has turned out to name this member.
    is_addressee: bool,
    election_deadline: Option<Time>,
    /// True if the request was here before another member led. A stopping member still forwards it.
    is_handed_over: bool,
    /// Number of times that forwarding has failed. It selects the member of the first group.
    failures: usize,
}

enum Stage {
    New,
    CatchingUp(Option<Ticket>),
    AwaitingLeader {
        retry_at: Time,
    },
    /// The handler is about to run. That of a read may run again, when its data is in the caches.
    Starting,
    Running(Wait<Response>),
    /// This member does not lead, so the request goes to the one that does.
    SeekingLeader,
    Forwarding(Forwarding),
}

impl Call for HttpCall {
    fn policy(&self, cx: &member::Context<'_>) -> Policy {
        let route = self.request.route;
        let access = match route.access {
            // The member that executes the request checks the rest.
            _ if self.addressee().is_some() => Access::User,
            Access::Any(Scope::Coordinator) if replying_participant(cx, &self.request).is_some() => {
                Access::Open
            }
            access => access,
        };
        Policy {
            needs: if self.is_for_first_group(cx) { Needs::State } else { self.needs(cx) },
            check: if route.is_read() { Check::Continuously } else { Check::Once },
            is_audited: route.checks.is_audited,
            // The query may contain anything, even a secret that was sent by mistake.
            target: self.request.target.split('?').next().unwrap_or_default().to_owned(),
            ..Policy::read(synod_auth::Route { name: route.name, access })
        }
    }

    fn poll(&mut self, cx: &mut member::Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let response = loop {
            let halt = match ready!(self.advance(cx)) {
                Ok(response) => break response,
                Err(halt) => halt,
            };
            match &halt {
                Halt::Failed(error) | Halt::Denied(error) | Halt::Unreachable(error) => {
                    self.end_observation(cx, || Some(Response::Failure(error.clone())));
                }
                Halt::NotLeader => {
                    self.end_observation(cx, || Some(Response::Failure(ClientError::NoLeader.into())));
                }
                Halt::Stale => {}
            }
            self.stage = match halt {
                Halt::Stale => Stage::CatchingUp(None),
                Halt::NotLeader => Stage::SeekingLeader,
                Halt::Denied(_) if cx.confirm_denial(CatchUp::TryBeforeDenial).is_pending() => {
                    self.stage = Stage::New;
                    return Poll::Pending;
                }
                Halt::Failed(error) if error.code == ErrorCode::NoLeader && self.may_await_leader(cx) => {
                    Stage::AwaitingLeader { retry_at: cx.now + ELECTION_POLL }
                }
                Halt::Unreachable(_) if self.may_await_leader(cx) => {
                    Stage::AwaitingLeader { retry_at: cx.now + ELECTION_POLL }
                }
                Halt::Failed(error) | Halt::Denied(error) | Halt::Unreachable(error) => {
                    break Response::Failure(error);
                }
            };
        };

        self.report(cx, &response);
        Poll::Ready(Ok(member::Response::Http(response)))
    }

    fn on_rejected(&mut self, cx: &mut member::Context<'_>, rejection: &Rejection) {
        let error = ApiError::rejected(rejection.clone(), &self.request);
        cx.task.is_reported_elsewhere = false;
        self.report(cx, &Response::Failure(error));
    }

    fn close(&mut self, cx: &mut member::Context<'_>) -> Poll<()> {
        let id = cx.id();
        self.end_observation(cx, || None);
        cx.services.transactions.leave(id);
        cx.services.http.forwarded_changes.remove(&id);
        groups::leave_readers(cx);
        member::watches::end(cx);
        cx.services.http.lock_waiters.leave(id);
        if cx.services.http.observers.remove(&id) {
            cx.emit(Effect::Http(Box::new(HostCall::Unsubscribe(id))));
        }
        Poll::Ready(())
    }
}

impl HttpCall {
    pub(in crate::member) fn new(request: Box<Request>) -> HttpCall {
        HttpCall {
            request,
            stage: Stage::New,
            attempt: Attempt::default(),
            is_addressee: false,
            election_deadline: None,
            is_handed_over: false,
            failures: 0,
        }
    }

    /// Returns the name of the member that must execute the request, unless that is known to be this one.
    fn addressee(&self) -> Option<&str> {
        self.request.headers.member.as_deref().filter(|_| !self.is_addressee)
    }

    /// A further group serves the keyspaces that it shares, but only the first one can check a sequencer.
    fn needs(&self, cx: &member::Context<'_>) -> Needs {
        let checks = &self.request.route.checks;
        if checks.is_served_after_removal && standing::is_further(cx) && !groups::is_live(cx) {
            return Needs::State;
        }
        let is_served_here = cx.state().keyspaces().membership().is_some_and(|it| it.is_live())
            && checks.is_in_group.is_some_and(|has_keyspaces| has_keyspaces(cx, &self.request))
            && self.request.headers.sequencer.is_none()
            && !standing::lacks_users(cx);
        if is_served_here { Needs::State } else { checks.needs }
    }

    fn is_for_first_group(&self, cx: &member::Context<'_>) -> bool {
        standing::is_further(cx) && groups::is_live(cx) && self.needs(cx) == Needs::FirstGroup
    }

    /// Continues the current stage. A new attempt passes admission again, because the users may have changed.
    fn advance(&mut self, member: &mut member::Context<'_>) -> Poll<Result<Response, Halt>> {
        match &mut self.stage {
            Stage::Running(wait) => {
                return wait.poll(&mut Context {
                    member,
                    request: &self.request,
                    attempt: &mut self.attempt,
                });
            }
            Stage::New => {
                if let Some(name) = self.addressee()
                    && find_member(member, name)? == member.config.id
                {
                    self.is_addressee = true;
                    return member.readmit();
                }
                self.stage = self.begin(member)?;
                return self.advance(member);
            }
            Stage::Starting => {
                let HttpCall { request, attempt, .. } = self;
                let mut start =
                    |member: &mut member::Context<'_>| run(&mut Context { member, request, attempt });
                let wait = if request.route.is_read() {
                    ready!(member.without_waiting(start))
                } else {
                    start(member)
                };
                self.stage = Stage::Running(wait?);
                return self.advance(member);
            }
            Stage::SeekingLeader => {
                let leader = member.conditions.leader.filter(|id| *id != member.config.id);
                let leader = Destination::Member(leader.ok_or(ClientError::NoLeader)?);
                self.stage = self.forward(member, Hop::Leader, leader)?;
                return self.advance(member);
            }
            Stage::Forwarding(forwarding) => {
                let result = ready!(forwarding.poll(member, &self.request));
                let hop = forwarding.hop;
                member.services.http.forwarded_changes.remove(&member.task.id);
                match result {
                    Ok(response)
                        if has_ignored_login(member, &response)
                            && member.confirm_denial(CatchUp::TryBeforeDenial).is_pending() =>
                    {
                        self.stage = Stage::New;
                        member.task.is_reported_elsewhere = false;
                        return Poll::Pending;
                    }
                    Ok(response) => {
                        if let Response::Encoded(encoded) = &response {
                            ready!(member.declare(Memory::Built(encoded.body.len())));
                        }
                        return Poll::Ready(Ok(response));
                    }
                    Err(error) => return Poll::Ready(Err(self.on_forward_error(member, hop, error))),
                }
            }
            Stage::CatchingUp(ticket) => {
                ready!(member.barrier(ticket)).map_err(behind)?;
                self.attempt.is_fresh = true;
            }
            Stage::AwaitingLeader { retry_at } => {
                ready!(member.until(*retry_at));
                // A leader that is about to stop keeps its requests until it can forward or decline them.
                if member.conditions.is_draining && member.conditions.is_leader {
                    self.election_deadline = None;
                    member.wake_on_leader_change();
                    return Poll::Pending;
                }
                self.attempt = Attempt::default();
                self.is_addressee = false;
            }
        }
        self.stage = Stage::New;
        member.readmit()
    }

    /// Runs the request, unless it names another member or belongs to another group.
    fn begin(&mut self, member: &mut member::Context<'_>) -> Result<Stage, Halt> {
        if self.request.origin.group.is_some_and(|sender| !groups::accepts_forwarded(member, sender)) {
            return Err(Hop::FirstGroup.unavailable().into());
        }
        self.is_handed_over |= member.conditions.leader.is_none_or(|id| id == member.config.id);

        if let Some(name) = self.addressee() {
            let addressee = Destination::Member(find_member(member, name)?);
            return self.forward(member, Hop::Named, addressee);
        }
        if self.is_for_first_group(member) {
            let route = groups::route_to_first(member, self.failures).ok_or(Hop::FirstGroup.unavailable())?;
            return self.forward(member, Hop::FirstGroup, Destination::FirstGroup(route));
        }
        Ok(Stage::Starting)
    }

    fn forward(&mut self, cx: &mut member::Context<'_>, hop: Hop, to: Destination) -> Result<Stage, Halt> {
        if self.request.origin.hop >= Some(hop) {
            return Err(hop.unavailable().into());
        }
        if self.request.decoded().is_none() {
            return done(Response::BodyNeeded).map(Stage::Running);
        }

        // A member stops only after these, because their outcomes would be unknown.
        if !self.request.route.is_read() && !self.request.is_long_poll() {
            let may_begin = !cx.conditions.is_draining || (hop == Hop::Leader && self.is_handed_over);
            if !may_begin {
                return Err(stopping().into());
            }
            cx.services.http.forwarded_changes.insert(cx.task.id);
        }
        cx.task.is_reported_elsewhere = true;
        Ok(Stage::Forwarding(Forwarding::start(cx, &self.request, hop, to)))
    }

    fn on_forward_error(&mut self, cx: &mut member::Context<'_>, hop: Hop, error: ForwardError) -> Halt {
        cx.task.is_reported_elsewhere = false;
        self.failures += 1;
        if error == ForwardError::Lost && !self.request.route.is_read() {
            return ApiError::unknown_outcome("the member that received the request has not responded")
                .into();
        }
        match hop {
            Hop::Named => Halt::Failed(hop.unavailable()),
            Hop::FirstGroup | Hop::Leader => Halt::Unreachable(hop.unavailable()),
        }
    }

    /// A follower declines a request for the leader at once, because its sender waits for the election.
    fn may_await_leader(&mut self, cx: &member::Context<'_>) -> bool {
        (cx.conditions.is_leader || self.request.origin.hop != Some(Hop::Leader))
            && cx.now < *self.election_deadline.get_or_insert(cx.now + ELECTION_WAIT)
    }

    fn end_observation(&mut self, cx: &mut member::Context<'_>, response: impl FnOnce() -> Option<Response>) {
        if mem::take(&mut self.attempt.is_observed) {
            cx.emit(Effect::Http(Box::new(HostCall::OperationEnds(cx.id(), response()))));
        }
    }

    /// Reports the result to subscribers and the audit log.
    fn report(&mut self, cx: &mut member::Context<'_>, response: &Response) {
        self.end_observation(cx, || Some(response.clone()));
        match response {
            Response::BodyNeeded => cx.task.is_reported_elsewhere = true,
            Response::Failure(error) if self.request.is_declined(error) => {
                cx.task.is_reported_elsewhere = true;
            }
            _ => cx.audit(audit_result(response)),
        }
    }
}

/// Makes the checks that the route declares, and starts its handler.
fn run(cx: &mut Context<'_, '_>) -> Handled<Response> {
    let route = cx.request.route;
    if route.checks.needs_leader {
        cx.require_leader()?;
    }
    let Some(body) = cx.request.decoded() else { return done(Response::BodyNeeded) };
    if route.checks.needs_fresh_state {
        cx.require_fresh_state()?;
    }

    if cx.request.headers.sequencer.is_some() && !route.has(&SEQUENCER) {
        let why = "only writes, transactions and new sagas can depend on a sequencer: omit Synod-Sequencer";
        return Err(bad_request(ErrorCode::SequencerNotHere, why).into());
    }

    // Admission cannot check this, because only the user and a fresh state tell if the request is a retry.
    // For an order, the handler finds that out.
    let is_order = || cx.request.body::<SagaRequest>().is_ok_and(|saga| saga.order.is_some());
    if route.checks.needs_space && !is_order() {
        cx.require_space(member::Growth::Data)?;
    }
    body.as_ref().map_err(ApiError::clone)?;
    (route.handler)(cx)
}

/// True if another member wants a login that this one has ignored, because it has not learned yet that
/// authentication is enabled.
fn has_ignored_login(cx: &member::Context<'_>, response: &Response) -> bool {
    response.status() == Some(StatusCode::UNAUTHORIZED)
        && matches!(cx.login(), Login::Password(None) | Login::Token(None))
}

/// Returns the member that the header `Synod-Member` names.
fn find_member(cx: &member::Context<'_>, name: &str) -> Result<NodeId, ApiError> {
    let members = member::members::list(cx);
    let by_id = members.iter().find(|member| member.id.0.to_string() == name);
    let by_name = || members.iter().find(|member| member.name == name);
    by_id.or_else(by_name).map(|member| member.id).ok_or_else(|| {
        let why = "the header Synod-Member names no member: send an id or a name";
        ApiError::new(StatusCode::NOT_FOUND, ErrorCode::MemberUnknown, why)
    })
}

fn audit_result(response: &Response) -> AuditResult {
    match response {
        Response::Failure(error) => match error.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => AuditResult::Refused(error.message.clone()),
            _ => AuditResult::Failed(error.message.clone()),
        },
        Response::Encoded(other) if !other.status.is_success() => {
            AuditResult::Failed(other.status.to_string())
        }
        _ => AuditResult::Done,
    }
}

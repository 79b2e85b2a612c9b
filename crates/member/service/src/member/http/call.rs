//! The course of an admitted request: forwarding, the checks of its route, its handler, and retries.

use super::context::{Attempt, Context};
use super::error::{bad_request, behind};
use super::permissions::replying_participant;
use super::route::SEQUENCER;
use super::wait::{Halt, Handled, Wait, done};
use super::{ApiError, Forwarded, HostCall, Request, Response};
use crate::member::logins::Refresh;
use crate::member::{self, AuditResult, Call, Check, Effect, Needs, Policy, Rejection, groups};
use http::StatusCode;
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_auth::{Access, Scope};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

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
    has_refreshed_users: bool,
    election_deadline: Option<Time>,
}

enum Stage {
    New,
    CatchingUp(Option<Ticket>),
    RefreshingUsers(Refresh),
    AwaitingLeader { retry_at: Time },
    Running(Wait<Response>),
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
            needs: self.needs(cx),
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
            if let Halt::Failed(error) | Halt::Denied(error) = &halt {
                self.end_observation(cx, || Some(Response::Failure(error.clone())));
            }
            self.stage = match halt {
                Halt::Stale => Stage::CatchingUp(None),
                Halt::Denied(_) if !self.has_refreshed_users => {
                    Stage::RefreshingUsers(Refresh::best_effort(cx))
                }
                Halt::Failed(error) if error.code == ErrorCode::NoLeader && self.may_await_leader(cx.now) => {
                    Stage::AwaitingLeader { retry_at: cx.now + ELECTION_POLL }
                }
                Halt::Failed(error) | Halt::Denied(error) => break Response::Failure(error),
            };
        };

        self.report(cx, &response);
        Poll::Ready(Ok(member::Response::Http(response)))
    }

    fn on_rejected(&mut self, cx: &mut member::Context<'_>, rejection: &Rejection) {
        let error = ApiError::rejected(rejection.clone(), &self.request);
        self.report(cx, &Response::Failure(error));
    }

    fn close(&mut self, cx: &mut member::Context<'_>) -> Poll<()> {
        let id = cx.id();
        self.end_observation(cx, || None);
        cx.services.transactions.leave(id);
        groups::leave_readers(cx);
        member::watches::end(cx);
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
            has_refreshed_users: false,
            election_deadline: None,
        }
    }

    /// Returns the name of the member that must execute the request, unless that is known to be this one.
    fn addressee(&self) -> Option<&str> {
        self.request.headers.member.as_deref().filter(|_| !self.is_addressee)
    }

    /// A further group serves the keyspaces that it shares, but only the first one can check a sequencer.
    fn needs(&self, cx: &member::Context<'_>) -> Needs {
        let checks = &self.request.route.checks;
        let is_served_here = cx.state().keyspaces().membership().is_some_and(|it| it.is_live())
            && checks.is_in_group.is_some_and(|has_keyspaces| has_keyspaces(cx, &self.request))
            && self.request.headers.sequencer.is_none()
            && !groups::lacks_users(cx);
        if is_served_here { Needs::State } else { checks.needs }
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
                let addressee = self.addressee().map(|name| find_peer(member, name)).transpose()?;
                let cx = &mut Context { member, request: &self.request, attempt: &mut self.attempt };
                self.stage = match addressee {
                    None => Stage::Running(run(cx)?),
                    Some(Some(peer)) => Stage::Running(forward(cx, peer)?),
                    Some(None) => {
                        self.is_addressee = true;
                        return member.readmit();
                    }
                };
                return self.advance(member);
            }
            Stage::CatchingUp(ticket) => {
                ready!(member.barrier(ticket)).map_err(behind)?;
                self.attempt.is_fresh = true;
            }
            Stage::RefreshingUsers(refresh) => {
                ready!(refresh.poll(member)).map_err(behind)?;
                self.has_refreshed_users = true;
            }
            Stage::AwaitingLeader { retry_at } => {
                ready!(member.until(*retry_at));
                // A leader that is about to stop keeps its requests until it can redirect them.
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

    fn may_await_leader(&mut self, now: Time) -> bool {
        now < *self.election_deadline.get_or_insert(now + ELECTION_WAIT)
    }

    fn end_observation(&mut self, cx: &mut member::Context<'_>, response: impl FnOnce() -> Option<Response>) {
        if mem::take(&mut self.attempt.is_observed) {
            cx.emit(Effect::Http(Box::new(HostCall::OperationEnds(cx.id(), response()))));
        }
    }

    /// Reports the result to subscribers and the audit log.
    fn report(&mut self, cx: &mut member::Context<'_>, response: &Response) {
        self.end_observation(cx, || Some(response.clone()));
        cx.audit(audit_result(response));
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
    if route.checks.needs_space {
        cx.require_space(member::Growth::Data)?;
    }
    body.as_ref().map_err(ApiError::clone)?;
    (route.handler)(cx)
}

/// Returns the other member that `Synod-Member` names. Without a leader, `leader` names this member.
fn find_peer(cx: &member::Context<'_>, name: &str) -> Result<Option<NodeId>, ApiError> {
    let members = member::members::list(cx);
    let by_id = members.iter().find(|member| member.id.0.to_string() == name);
    let by_name = || members.iter().find(|member| member.name == name);
    let found = match by_id.or_else(by_name) {
        _ if name == "leader" => cx.conditions.leader,
        Some(member) => Some(member.id),
        None => {
            let why = "the header Synod-Member names no member: send an id, a name or `leader`";
            return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::MemberUnknown, why));
        }
    };
    Ok(found.filter(|id| *id != cx.config.id))
}

/// Forwards a request for a web page, which cannot follow a redirect to another origin.
fn forward(cx: &mut Context<'_, '_>, peer: NodeId) -> Handled<Response> {
    if cx.request.decoded().is_none() {
        return done(Response::BodyNeeded);
    }
    let request = Forwarded {
        method: cx.request.route.method,
        target: cx.request.target.clone(),
        headers: cx.request.headers.clone(),
        body: cx.request.raw_body.clone(),
        address: cx.caller().address,
        login: cx.login().clone(),
    };
    cx.delegate(HostCall::Forward(peer, request))
}

fn audit_result(response: &Response) -> AuditResult {
    match response {
        Response::BodyNeeded => AuditResult::Redirected,
        Response::Failure(error) => match error.status {
            StatusCode::TEMPORARY_REDIRECT => AuditResult::Redirected,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => AuditResult::Refused(error.message.clone()),
            _ => AuditResult::Failed(error.message.clone()),
        },
        Response::Encoded(other) if !other.status.is_success() => {
            AuditResult::Failed(other.status.to_string())
        }
        Response::Success(_) | Response::Encoded(_) => AuditResult::Done,
    }
}

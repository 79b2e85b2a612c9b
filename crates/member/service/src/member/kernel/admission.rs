//! The one check that every request passes: quarantine, joining, identity, permission, cost and space.
//!
//! [`Guarded`] owns a call and never lends it, so a call is polled only while its [`Policy`] holds.
//!
//! A state in quarantine may be empty or old, and would then permit everything. So the member serves only
//! requests that do not use the state, and only while it still has the users from before the damage.
//!
//! Some permissions are known only while a call runs, such as those of each operation of a lock. The call
//! checks them itself, but leaves a denial to [`Context::confirm_denial`], as admission does.

use super::logins::{Identification, Refresh};
use super::{
    Audit, AuditResult, Call, CatchUp, Check, Context, Cost, Deleted, Needs, Notice, Output, Policy,
    Rejection, Response, standing,
};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::{Access, AuthError, Login, Proof};
use synod_replica::{ClientError, Readiness};

/// Estimated work of a front end that decompresses or parses a large request.
const DECODING_WORK: Duration = Duration::from_micros(250);

/// A call behind its admission check.
pub(crate) struct Guarded {
    call: Box<dyn Call>,
    /// `None` before the first poll.
    admission: Option<Admission>,
    has_ended: bool,
}

struct Admission {
    policy: Policy,
    stage: Stage,
    /// True once [`CatchUp::Always`] has begun its barrier.
    has_caught_up: bool,
}

enum Stage {
    Identifying(Identification),
    CatchingUp(Refresh),
    /// Has the [revision](synod_auth::Auth::checked) of the users that have permitted the call.
    Admitted(Option<u64>),
}

/// A call's search for newer users, who may have the permission that it lacks.
#[derive(Default)]
pub(crate) enum Denial {
    #[default]
    Unconfirmed,
    CatchingUp(Box<Refresh>),
    /// Has the [revision](synod_auth::Auth::checked) of the users that the member had after it caught up.
    Confirmed(Option<u64>),
}

/// The call for [`Request::Admit`](crate::member::Request::Admit).
pub(crate) struct Admit(pub Policy);

impl Call for Admit {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { is_audited: false, ..self.0.clone() }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Rejection>> {
        cx.charge(DECODING_WORK);
        Poll::Ready(Ok(Response::Admitted(cx.login().clone())))
    }
}

impl Context<'_> {
    /// True if the client must be refused, because it would be an administrator without any proof.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.caller().needs_authentication && !self.state().users().is_enabled()
    }

    /// Returns `Ready` if a denial is final. Otherwise another member may have granted the permission
    /// meanwhile, so this one catches up. The call is then admitted again, and must repeat its check.
    pub(crate) fn confirm_denial(&mut self, catch_up: CatchUp) -> Poll<()> {
        if matches!(self.task.denial, Denial::Confirmed(users) if users == self.state().users().checked()) {
            return Poll::Ready(());
        }
        let refresh = match catch_up {
            CatchUp::Never => return Poll::Ready(()),
            CatchUp::BeforeDenial => Refresh::required(),
            CatchUp::TryBeforeDenial | CatchUp::Always => Refresh::best_effort(self),
        };
        self.task.denial = Denial::CatchingUp(Box::new(refresh));
        self.readmit()
    }
}

impl Guarded {
    pub(crate) fn new(call: Box<dyn Call>) -> Guarded {
        Guarded { call, admission: None, has_ended: false }
    }

    /// Admits, runs, audits and closes the call.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_ended {
            let result = if cx.task.is_cancelled { None } else { Some(ready!(self.respond(cx))) };
            self.has_ended = true;
            cx.task.denial = Denial::Unconfirmed;
            match &result {
                Some(Ok(_)) => cx.count_last(),
                Some(Err(rejection)) => self.call.on_rejected(cx, rejection),
                None => {}
            }
            cx.kernel.logins.leave_queue(cx.task.id, cx.tasks);
            if let Some(admission) = &self.admission {
                maybe_audit(cx, &admission.policy, result.as_ref());
            }
            cx.out.outputs.extend(result.map(|result| (cx.task.id, Output::End(result))));
        }

        // A call may need permissions to clean up. If the member cannot catch up, the last known ones decide.
        let _ = ready!(catch_up_for_denial(cx));
        self.call.close(cx)
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Rejection>> {
        if cx.conditions.is_stopping {
            return Poll::Ready(Err(Rejection::Stopped));
        }
        if cx.caller().deadline.is_some_and(|deadline| cx.until(deadline).is_ready()) {
            return Poll::Ready(Err(Rejection::Deadline));
        }
        if self.admission.is_none() && is_too_late(cx) {
            return Poll::Ready(Err(ClientError::Busy.into()));
        }
        if let (Some(admission), Denial::CatchingUp(_)) = (&self.admission, &cx.task.denial) {
            check_member(cx, &admission.policy)?;
            ready!(catch_up_for_denial(cx)).map_err(Rejection::Behind)?;
        }
        if mem::take(&mut cx.task.needs_admission) {
            self.admission = None;
        }

        let admission = self.admission.get_or_insert_with(|| Admission {
            policy: self.call.policy(cx),
            stage: Stage::Identifying(Identification::default()),
            has_caught_up: false,
        });
        ready!(admission.poll(cx, &*self.call))?;
        self.call.poll(cx)
    }
}

impl Admission {
    fn poll(&mut self, cx: &mut Context<'_>, call: &dyn Call) -> Poll<Result<(), Rejection>> {
        if matches!(self.stage, Stage::Admitted(_)) && self.policy.check == Check::Once {
            return Poll::Ready(check_quarantine(cx, &self.policy).map_err(|_| Rejection::Interrupted));
        }
        check_member(cx, &self.policy)?;
        if self.policy.route.access != Access::Open && cx.is_locked_out() {
            ready!(cx.confirm_denial(self.policy.catch_up));
            return Poll::Ready(Err(AuthError::LoopbackOnly.into()));
        }

        loop {
            self.stage = match &mut self.stage {
                Stage::Admitted(users) if cx.state().users().still_permits(*users) => {
                    return Poll::Ready(Ok(()));
                }
                // A stream keeps its verified login, so that any change of the password ends it.
                Stage::Admitted(_)
                    if self.policy.check == Check::PerMessage && cx.login().name().is_some() =>
                {
                    ready!(self.decide(cx, call))?
                }
                Stage::Admitted(_) => Stage::Identifying(Identification::default()),
                Stage::CatchingUp(refresh) => {
                    ready!(refresh.poll(cx)).map_err(Rejection::Behind)?;
                    Stage::Identifying(Identification::default())
                }
                Stage::Identifying(identification) => {
                    // A client that asks for a new token may still send its old one.
                    if self.policy.route.access != Access::Open {
                        ready!(identify(cx, identification))?;
                    }
                    ready!(self.decide(cx, call))?
                }
            };
        }
    }

    /// Checks the permissions of an identified client, waits for the cost, and checks the space.
    fn decide(&mut self, cx: &mut Context<'_>, call: &dyn Call) -> Poll<Result<Stage, Rejection>> {
        let Policy { route, check, catch_up, growth, .. } = self.policy;
        let permitted = match check {
            Check::PerMessage => Ok(()),
            Check::Once | Check::Continuously => cx.check(|users, user| {
                route.access.check(users, user)?;
                call.permit(users, user)
            }),
        };

        if permitted.as_ref().is_err_and(|error| error.is_denial()) {
            ready!(cx.confirm_denial(catch_up));
        }
        permitted?;
        if catch_up == CatchUp::Always && !mem::replace(&mut self.has_caught_up, true) {
            return Poll::Ready(Ok(Stage::CatchingUp(Refresh::within_group())));
        }

        if self.policy.cost != Cost::default() {
            ready!(cx.declare(self.policy.cost));
            self.policy.cost = Cost::default();
        }
        cx.check_space(growth).map_err(Rejection::NoSpace)?;
        Poll::Ready(Ok(Stage::Admitted(cx.state().users().checked())))
    }
}

/// True if a new call has spent three quarters of its time in the queue. Its result would probably be wasted.
fn is_too_late(cx: &Context<'_>) -> bool {
    let waited = cx.now.since(cx.task.record.arrived);
    cx.caller().deadline.is_some_and(|deadline| deadline.since(cx.now) < waited / 3)
}

/// Waits for the end of the catch-up that [`Context::confirm_denial`] has begun, if there is one.
fn catch_up_for_denial(cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
    let mut denial = mem::take(&mut cx.task.denial);
    let progress = match &mut denial {
        Denial::CatchingUp(refresh) => refresh.poll(cx),
        _ => Poll::Ready(Ok(())),
    };
    cx.task.denial = match (denial, &progress) {
        (Denial::CatchingUp(_), Poll::Ready(_)) => Denial::Confirmed(cx.state().users().checked()),
        (denial, _) => denial,
    };
    progress
}

/// Checks that this member can serve a request, whoever has sent it.
fn check_member(cx: &mut Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    check_quarantine(cx, policy)?;
    check_started(cx, policy)?;
    standing::admit(cx, policy)
}

fn check_quarantine(cx: &Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    let is_corrupt = || cx.replica.readiness() == Readiness::Corrupt;
    let knows_users = || cx.conditions.trusted_users == Some(cx.state().users().checked()) || is_corrupt();
    let is_served = match policy.needs {
        Needs::Monitoring | Needs::Process => policy.route.access == Access::Open || knows_users(),
        Needs::State | Needs::FirstGroup => cx.is_trusted() && !cx.conditions.is_abstaining,
    };
    match is_served {
        true => Ok(()),
        false if is_corrupt() => Err(Rejection::Corrupt),
        false => Err(Rejection::Damaged),
    }
}

/// Refuses requests until the state has the users from when this member was added, or last ran.
fn check_started(cx: &Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    let is_public = policy.route.access == Access::Open && policy.needs < Needs::State;
    match is_public || cx.conditions.has_started {
        true => Ok(()),
        false => Err(Rejection::NotStarted(cx.replica.readiness())),
    }
}

/// Sets the login of the call. An accepted token does not expire, because a call may wait for any time.
fn identify(cx: &mut Context<'_>, identification: &mut Identification) -> Poll<Result<(), Rejection>> {
    let Some(proof) = cx.task.caller.proof.take() else {
        let name = cx.caller().certificate.as_deref();
        cx.task.login = name.map_or(Login::Anonymous, |name| Login::Certificate(name.to_owned()));
        return Poll::Ready(Ok(()));
    };
    let mut login = mem::take(&mut cx.task.login);
    let progress = identification.poll(cx, &proof, &mut login);
    cx.task.caller.proof = Some(proof);
    cx.task.login = login;
    progress
}

/// Reports a call that was administrative, deleted a range or lacked a permission. A cancelled one has no
/// `result`.
fn maybe_audit(cx: &mut Context<'_>, policy: &Policy, result: Option<&Result<Response, Rejection>>) {
    let result = match (cx.task.audit.take(), result) {
        (Some(refused @ AuditResult::Refused(_)), _) => refused,
        (_, Some(Err(Rejection::Access(error)))) => AuditResult::Refused(error.to_string()),
        _ if !policy.is_audited || cx.task.is_reported_elsewhere || cx.task.deleted_keys == Some(0) => return,
        (_, Some(Err(rejection))) => AuditResult::Failed(rejection.to_string()),
        (result, Some(Ok(_))) => result.unwrap_or(AuditResult::Done),
        (_, None) => {
            AuditResult::Failed("the request ended without a response: its outcome is unknown".to_owned())
        }
    };
    let entry = audit_entry(cx, policy.route.name, cx.login(), cx.caller().proof.as_ref(), result);
    let deleted = cx
        .task
        .deleted_keys
        .filter(|_| policy.is_audited)
        .map(|keys| Deleted::new(cx, keys, cx.task.record.arrived));
    cx.notify(Notice::Audit(Audit { target: policy.target.clone(), deleted, ..entry }));
}

/// Returns an entry about this call's client, without a target.
pub(crate) fn audit_entry(
    cx: &Context<'_>,
    route: &'static str,
    login: &Login,
    proof: Option<&Proof>,
    mut result: AuditResult,
) -> Audit {
    let certificate = cx.caller().certificate.as_deref().filter(|_| proof.is_none());
    let user = login.name().or(certificate).map(str::to_owned);
    if let (AuditResult::Refused(error), Some(Proof::Password { user: name, .. })) = (&mut result, proof)
        && user.is_none()
    {
        *error += &format!(" (login as {name})");
    }
    Audit { address: cx.caller().address, user, route, target: String::new(), deleted: None, result }
}

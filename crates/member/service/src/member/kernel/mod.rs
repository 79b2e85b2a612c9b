//! The kernel of a member: the scheduler, tickets, sharing and admission. It knows no API.
//!
//! All work is done by *tasks*: state machines that are polled when something that they wait for has
//! happened. A `Call` serves one request of a client, and a `Job` works in the background. Only
//! `admission.rs` can poll a call, so no request reaches the state without passing its checks.
//!
//! The kernel passes on the requests, responses, effects and state of the APIs without looking into them. It
//! gets what it needs from them as a `Policy`, a `Cost`, a `Demand`, a `Quota` or a setting.

pub(crate) mod admission;
pub(crate) mod context;
pub(crate) mod cost;
pub(crate) mod deletions;
pub(crate) mod limit;
pub(crate) mod logins;
pub mod members;
pub(crate) mod policy;
pub(crate) mod progress;
pub(crate) mod quotas;
pub(crate) mod reads;
pub mod session;
pub mod sharing;
pub mod space;
pub mod standing;
pub(crate) mod tasks;
pub(crate) mod tickets;
pub(crate) mod trial;

use super::{
    Audit, AuditResult, Caller, Config, Deleted, Effect, Environment, FIRST_TICKET, Message, Notice, Outbox,
    Output, Response, Services, TaskId,
};
use context::Context;
use cost::Cost;
use limit::Limit;
use policy::{CatchUp, Check, Needs, Policy, Rejection};
use std::task::Poll;
use synod_auth::{Auth, AuthError};
use tickets::{Completion, EffectTicket, Ticket};

/// The state that admission needs. Tasks read it, and a host shows it in its status and metrics.
pub struct Kernel {
    /// The limits of space.
    pub space: space::Space,
    /// The place of this member's group among the others.
    pub standing: standing::Standing,
    /// The member's progress with its pending work.
    pub progress: progress::Progress,
    pub(crate) logins: logins::Logins,
    pub(crate) deletions: deletions::Deletions,
    /// Number of keys that one long step of a trial pays for.
    pub(crate) trial_keys: u64,
}

/// A client's request in progress.
pub(crate) trait Call {
    /// Returns the requirements of the request. Each admission asks once.
    fn policy(&self, cx: &Context<'_>) -> Policy;

    /// Checks the permissions that depend on the request's content, in addition to [`Policy::route`].
    fn permit(&self, _users: &Auth, _user: Option<&str>) -> Result<(), AuthError> {
        Ok(())
    }

    /// Continues the admitted request, and returns its last response. A poll may be spurious.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Rejection>>;

    /// Learns that the call ends with a rejection, for counters and logs.
    fn on_rejected(&mut self, _cx: &mut Context<'_>, _rejection: &Rejection) {}

    /// Cleans up after the response, a rejection or a cancellation, even if the request was never admitted.
    /// It is polled until it is ready, and the state may be in quarantine.
    fn close(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// Background work, which has no client.
pub(crate) trait Job {
    /// Continues the work. A poll may be spurious.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// True if the job checks [`Context::is_trusted`] itself. Other jobs pause during a quarantine.
    fn runs_in_quarantine(&self) -> bool {
        false
    }
}

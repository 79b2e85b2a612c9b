//! Commands and renewals.
//!
//! A command carries the revision of the users that have permitted it, and the log checks that. A renewal has
//! no log entry, so the member catches up before it. In both cases, changed users cause another admission.

use super::retry::Retry;
use super::{Response, fetch_state, read_state, respond};
use crate::member::{self, AuditResult, Call, CatchUp, Context, Policy, Rejection};
use std::task::{Poll, ready};
use synod_auth::{Auth, AuthError, Route};
use synod_consul::api::Write;
use synod_consul::{Author, Command, Item, Op, Query, Refusal, SessionId, Verb};

/// Maximum number of attempts at a command while users or roles change. The client gets that refusal then.
const ATTEMPTS_MAX: usize = 3;
/// Maximum number of a transaction's trees in an audit record. Further ones are omitted.
const AUDITED_TREES_MAX: usize = 4;

pub(super) struct WriteCall {
    route: Route,
    target: String,
    write: Write,
    /// Revision of the users at the last admission.
    users: Option<u64>,
    /// The user and its permissions at that revision.
    author: Author,
    attempts: usize,
    retry: Retry,
    stage: Stage,
}

enum Stage {
    Admitted,
    /// The command seems to report the unchanged status of a TTL check, which only needs a renewal.
    CatchingUp,
    Renewing(i64),
    /// The command needs the member's node, and precedes the heartbeat that would register it.
    Joining(Box<Command>),
    Proposing,
}

impl WriteCall {
    pub(super) fn new(route: Route, target: String, write: Write) -> WriteCall {
        WriteCall {
            route,
            target,
            write,
            users: None,
            author: Author::default(),
            attempts: 0,
            retry: Retry::default(),
            stage: Stage::Admitted,
        }
    }

    fn renewal(&self, cx: &mut Context<'_>) -> Result<Option<i64>, Rejection> {
        read_state(cx, |consul| consul.renewal_for(&self.write.command, &self.author))
    }

    /// Returns the first stage of a log entry.
    fn begin_command(&self, cx: &mut Context<'_>) -> Result<Stage, Rejection> {
        if let Some(agent) = &cx.config.consul.agent
            && self.is_about(&agent.node)
            && read_state(cx, |consul| consul.lease_of(agent))?.is_none()
        {
            return Ok(Stage::Joining(Box::new(Command::Join { agent: agent.clone() })));
        }
        Ok(Stage::Proposing)
    }

    /// True if the command adds to a node, or changes its services or checks.
    fn is_about(&self, name: &str) -> bool {
        match &self.write.command {
            Command::CreateSession { session } => session.node == name,
            Command::Txn { ops } => ops
                .iter()
                .any(|op| matches!(op, Op::Service { node, .. } | Op::Check { node, .. } if node == name)),
            _ => false,
        }
    }

    /// Describes the first trees that the command deletes, for the audit log.
    fn deleted_trees(&self) -> Vec<String> {
        let Command::Txn { ops } = &self.write.command else { return Vec::new() };
        let trees = ops.iter().filter_map(|op| match op {
            Op::Key { key, verb: Verb::DeleteTree } => Some(format!("prefix {}", key.escape_ascii())),
            _ => None,
        });
        trees.take(AUDITED_TREES_MAX).collect()
    }

    /// Tells the member's own agent if the command may have changed its checks.
    fn maybe_wake_agent(&self, cx: &mut Context<'_>) {
        if let Some(job) = cx.services.consul.agent
            && matches!(self.write.command, Command::Txn { .. })
            && cx.config.consul.agent.as_ref().is_some_and(|agent| self.is_about(&agent.node))
        {
            cx.services.consul.has_new_checks = true;
            cx.tasks.defer(job);
        }
    }

    fn finish(
        &mut self,
        cx: &mut Context<'_>,
        mut result: synod_consul::Response,
    ) -> Poll<Result<member::Response, Rejection>> {
        if let Ok(items) = &mut result {
            let trees = items.extract_if(.., |item| matches!(item, Item::Deleted(_)));
            let sizes = trees.map(|item| if let Item::Deleted(keys) = item { keys } else { 0 });
            cx.task.deleted_keys = sizes.reduce(u64::saturating_add);
        }
        match &result {
            Err(Refusal::UsersChanged) if self.attempts < ATTEMPTS_MAX => {
                self.stage = Stage::Admitted;
                return cx.readmit();
            }
            Err(refusal @ Refusal::Denied(_)) => cx.audit(AuditResult::Refused(refusal.to_string())),
            Err(refusal) => cx.audit(AuditResult::Failed(refusal.to_string())),
            Ok(_) => self.maybe_wake_agent(cx),
        }
        respond(Response::Written(result))
    }
}

impl Call for WriteCall {
    fn policy(&self, _: &Context<'_>) -> Policy {
        let trees = self.deleted_trees();
        let policy = Policy::write(self.route);
        Policy {
            catch_up: CatchUp::TryBeforeDenial,
            growth: self.write.command.growth(),
            is_audited: policy.is_audited || !trees.is_empty(),
            target: if trees.is_empty() { self.target.clone() } else { trees.join(", ") },
            ..policy
        }
    }

    fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        self.write.permit(users, user)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Admitted => {
                    self.users = cx.state().users().checked();
                    self.author = Author::of(cx.state().users(), cx.login().name(), &self.write.command);
                    self.attempts += 1;
                    if self.renewal(cx)?.is_some() { Stage::CatchingUp } else { self.begin_command(cx)? }
                }
                Stage::CatchingUp => {
                    ready!(self.retry.barrier(cx))?;
                    if !cx.state().users().still_permits(self.users) {
                        return self.finish(cx, Err(Refusal::UsersChanged));
                    }
                    match self.renewal(cx)? {
                        Some(lease) => Stage::Renewing(lease),
                        None => self.begin_command(cx)?,
                    }
                }
                Stage::Renewing(lease) => match ready!(self.retry.renew(cx, *lease))? {
                    true => return self.finish(cx, Ok(Vec::new())),
                    false => self.begin_command(cx)?,
                },
                Stage::Joining(join) => {
                    match ready!(self.retry.propose(cx, join, &Author::default(), self.users))? {
                        Ok(_) => Stage::Proposing,
                        changed @ Err(Refusal::UsersChanged) => return self.finish(cx, changed),
                        Err(refusal) => {
                            cx.audit(AuditResult::Failed(refusal.to_string()));
                            return respond(Response::Unregistered(refusal));
                        }
                    }
                }
                Stage::Proposing => {
                    let result =
                        ready!(self.retry.propose(cx, &self.write.command, &self.author, self.users))?;
                    return self.finish(cx, result);
                }
            };
        }
    }
}

/// The renewal of a session. Its result is the session, or empty if that has ended.
pub(super) struct RenewCall {
    route: Route,
    target: String,
    session: SessionId,
    retry: Retry,
    is_fresh: bool,
    found: Option<synod_consul::Response>,
}

impl RenewCall {
    pub(super) fn new(route: Route, target: String, session: SessionId) -> RenewCall {
        RenewCall { route, target, session, retry: Retry::default(), is_fresh: false, found: None }
    }
}

impl Call for RenewCall {
    /// As for a read, admission checks the permission again after the barrier.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { target: self.target.clone(), ..Policy::read(self.route) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let found = match &mut self.found {
            Some(found) => found,
            unread => {
                if !self.is_fresh {
                    ready!(self.retry.barrier(cx))?;
                    self.is_fresh = true;
                }
                let limits = cx.config.consul.limits;
                let answer =
                    ready!(fetch_state(cx, |consul| consul.read(&Query::Session(self.session), limits)))?;
                unread.insert(answer.map(|answer| answer.items))
            }
        };
        if let Ok([Item::Session(session)]) = found.as_deref()
            && !session.belongs_to(cx.login().name().unwrap_or_default())
        {
            cx.check(Auth::check_admin)?;
        }
        let has_lease = matches!(found.as_deref(), Ok([Item::Session(session)]) if session.ttl_ms > 0);
        let has_ended = has_lease && !ready!(self.retry.renew(cx, self.session.lease()))?;
        respond(Response::Written(if has_ended { Ok(Vec::new()) } else { found.clone() }))
    }
}

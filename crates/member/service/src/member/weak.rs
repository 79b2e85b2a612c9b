//! Runs the causal and eventual keyspaces in each run of the member, before and after its tasks.

use super::members::member_ids;
use super::tasks::Tasks;
use super::{Config, Context, EffectTicket, Environment, Notice, Outbox};
use crate::Machine;
use std::task::{Poll, ready};
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::weak::WeakError;
use synod_keyspaces::weak::host::{
    Catalog, DataAtRisk, Survey, WeakFailure, WeakFiles, WeakHost, WeakRequest, WeakResponse,
};
use synod_protocols::weak::Refusal;
use synod_protocols::{NodeId, Time};
use synod_replica::Replica;

type Answer = Result<WeakResponse, WeakError>;

/// The causal and eventual keyspaces of a member.
pub struct Weak {
    pub(super) host: WeakHost,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    /// The member stops, or a file has failed.
    Stopped,
}

/// A request to a keyspace's replica that is in progress.
pub(super) struct WeakTicket {
    ticket: EffectTicket<Answer>,
    deadline: Time,
}

impl Weak {
    /// Returns the replicas.
    pub fn host(&self) -> &WeakHost {
        &self.host
    }

    pub(super) fn new(config: &Config) -> Weak {
        Weak { host: WeakHost::new(config.cluster, config.id, config.weak), phase: Phase::Starting }
    }

    pub(super) fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.host.deadline().filter(|_| self.phase == Phase::Running)
    }

    /// Follows the replicated log, executes the effects of all inputs and requests so far, and wakes the
    /// calls that have their answers.
    pub(super) fn run(
        &mut self,
        now: Time,
        replica: &Replica<Machine>,
        env: &mut dyn Environment,
        tasks: &mut Tasks,
        out: &mut Outbox,
    ) {
        let is_behind = self.host.is_behind(now, replica.machine().keyspaces().generation());
        if is_behind || !self.host.is_empty() {
            self.host.set_clock(now, env.wall_clock().time(Time::ZERO));
        }
        if self.phase != Phase::Stopped
            && let Some(files) = env.weak_files()
            && let Err(failure) = self.advance(now, replica, files)
        {
            self.stop();
            out.notices.push(Notice::Fatal(failure.to_string()));
        }

        for (ticket, answer) in self.host.take_answers() {
            tasks.on_completed(EffectTicket::<Answer>::new(ticket).complete(answer));
        }
        out.notices.extend(self.host.take_lines().into_iter().map(Notice::RepeatedWarning));
    }

    fn advance(
        &mut self,
        now: Time,
        replica: &Replica<Machine>,
        files: &mut dyn WeakFiles,
    ) -> Result<(), WeakFailure> {
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
            self.host.open(replica.log_status().last, files)?;
        }
        // An empty or old registry would remove keyspaces.
        if replica.is_state_trusted() {
            if self.host.is_behind(now, replica.machine().keyspaces().generation()) {
                self.host.reconcile(now, &catalog(replica), files)?;
            }
            self.host.report_damage(replica.applied(), replica.log_status().last);
            self.host.maybe_follow_members(now, || replica.applied_members());
        }
        self.host.continue_scrub(replica.log_scrub().passes, files);
        self.host.flush(now, files)
    }
}

impl WeakTicket {
    /// Begins a request.
    pub(super) fn begin(
        cx: &mut Context<'_>,
        space: KeyspaceId,
        request: WeakRequest,
    ) -> Result<Self, WeakError> {
        // A removed member uses its last seconds to send the updates that it has acknowledged.
        if matches!(request, WeakRequest::Write { .. }) && !member_ids(cx.replica).contains(&cx.config.id) {
            return Err(WeakError::Refused(Refusal::Removed));
        }
        let ticket = cx.expect_completion();
        cx.services.weak.host.request(cx.now, space, ticket.id(), request);
        Ok(WeakTicket { ticket, deadline: cx.now + cx.config.request_timeout })
    }

    /// Waits for the answer.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<Answer> {
        if let Poll::Ready(answer) = cx.completion(self.ticket) {
            return Poll::Ready(answer);
        }
        ready!(cx.until(self.deadline));
        Poll::Ready(Err(WeakError::TimedOut))
    }
}

/// Finds the members that keep the weak keyspaces' data if one leaves. Yields `None` without such keyspaces.
pub(super) fn find_keepers(
    cx: &mut Context<'_>,
    survey: &mut Option<Survey>,
    leaving: NodeId,
) -> Poll<Option<Result<Vec<NodeId>, DataAtRisk>>> {
    let host = &cx.services.weak.host;
    if host.is_empty() {
        return Poll::Ready(None);
    }
    let survey = survey.get_or_insert_with(|| Survey::new(cx.now));
    let keepers = host.poll_keepers(cx.now, survey, leaving, &member_ids(cx.replica));
    if keepers.is_pending() {
        cx.wake_at(cx.now + Survey::PAUSE);
    }
    keepers.map(Some)
}

fn catalog(replica: &Replica<Machine>) -> Catalog<'_> {
    let registry = replica.machine().registry();
    Catalog {
        generation: replica.machine().keyspaces().generation(),
        applied: replica.applied(),
        keyspaces: registry.keyspaces().filter(|space| !space.model.is_on_log()).collect(),
        secret: registry.secret(),
        members: member_ids(replica),
        incarnation: replica.status().incarnation,
    }
}

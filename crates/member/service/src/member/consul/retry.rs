//! Requests to the replica that outlast an election.

use crate::member::sharing::work_of_keys;
use crate::member::{Context, Rejection};
use crate::{Machine, Query};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_consul::{Author, Command, Consul, Proposal};
use synod_protocols::Time;
use synod_protocols::log::Ticket;
use synod_replica::model::DataModel;
use synod_replica::{ClientError, Outcome, Request};

/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// One request at a time, retried while that is safe. It can be used again after each result.
#[derive(Default)]
pub(super) struct Retry {
    ticket: Option<Ticket>,
    deadline: Option<Time>,
    retries_at: Option<Time>,
}

impl Retry {
    /// Waits until this member has all writes that were acknowledged before the first poll.
    pub(super) fn barrier(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
        self.poll(cx, true, &|cx| cx.submit(Request::Read(Query::Reached)))
            .map_ok(drop)
            .map_err(Rejection::Behind)
    }

    /// Renews a lease. Returns false if it has ended.
    pub(super) fn renew(&mut self, cx: &mut Context<'_>, lease: i64) -> Poll<Result<bool, Rejection>> {
        let outcome =
            self.poll(cx, true, &|cx| cx.submit(Request::Lease { model: Consul::ID, lease, renews: true }));
        outcome.map_ok(|outcome| matches!(outcome, Outcome::Lease(Some(_)))).map_err(Rejection::Behind)
    }

    /// Proposes a command. The log refuses it unless the users are still those that have permitted it.
    pub(super) fn propose(
        &mut self,
        cx: &mut Context<'_>,
        command: &Command,
        author: &Author,
        users_revision: Option<u64>,
    ) -> Poll<Result<synod_consul::Response, Rejection>> {
        let limits = cx.config.consul.limits;
        let submit = |cx: &mut Context<'_>| {
            let work = work_of_keys(cx.state().consul().cost(command, author));
            let proposal =
                Proposal { command: command.clone(), users_revision, author: author.clone(), limits };
            cx.submit_as(cx.id(), Request::Command(proposal.to_log()), work)
        };
        match ready!(self.poll(cx, false, &submit))? {
            Outcome::Applied { response: crate::Response::Consul(response), .. } => Poll::Ready(Ok(response)),
            other => unreachable!("a command gets the response of its model: {other:?}"),
        }
    }

    /// Discards the reply to the request in progress.
    pub(super) fn abandon(self, cx: &mut Context<'_>) {
        if let Some(ticket) = self.ticket {
            cx.forget(ticket);
        }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        is_idempotent: bool,
        submit: &dyn Fn(&mut Context<'_>) -> Ticket,
    ) -> Poll<Result<Outcome<Machine>, ClientError>> {
        let deadline = *self.deadline.get_or_insert(cx.now + cx.config.consul.election_wait);
        let result = loop {
            if let Some(time) = self.retries_at {
                // Thousands of queries may be here, and polling would delay the election.
                if cx.conditions.leader.is_none() {
                    cx.wake_on_leader_change();
                    ready!(cx.until(deadline));
                    break Err(ClientError::NoLeader);
                }
                ready!(cx.until(time));
                self.retries_at = None;
            }
            self.ticket.get_or_insert_with(|| submit(cx));
            match ready!(cx.outcome(&mut self.ticket)) {
                Err(ClientError::NoLeader) if cx.now < deadline => {}
                Err(ClientError::Timeout) if cx.now < deadline && is_idempotent => {}
                result => break result,
            }
            self.retries_at = Some(cx.now + PAUSE);
        };
        *self = Retry::default();
        Poll::Ready(result)
    }
}

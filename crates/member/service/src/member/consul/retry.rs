//! Requests to the replica that outlast an election.

use crate::member::quotas::Quota;
use crate::member::trial::{Bound, Demand, Trial};
use crate::member::{Context, Rejection, Ticket, requests};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_consul::{Author, Command, Consul, Limit, Limits, Op, Proposal, Refusal, Verb};
use synod_protocols::Time;
use synod_replica::model::DataModel;
use synod_replica::{ClientError, LeaseTime};

/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// The sessions of all clients.
pub(in crate::member) const SESSIONS: Quota = Quota {
    id: 4,
    resource: "Consul's sessions (`consul-records-max`)",
    capacity: |config| config.consul.limits.count_max,
    records: |models| (models.consul.table().leases().ledger(), models.consul.counts().sessions),
};

/// The keys that sessions hold.
pub(in crate::member) const LOCKS: Quota = Quota {
    id: 5,
    resource: "Consul's locks (`consul-records-max`)",
    capacity: |config| config.consul.limits.count_max,
    records: |models| (models.consul.table().leases().ledger(), models.consul.counts().locks),
};

/// One request at a time, retried while that is safe. It can be used again after each result.
#[derive(Default)]
pub(super) struct Retry {
    barrier: Option<Ticket>,
    renewal: Option<Ticket<Option<LeaseTime>>>,
    proposal: Option<Ticket<synod_consul::Response>>,
    trial: Trial,
    attempts: Attempts,
}

#[derive(Default)]
struct Attempts {
    deadline: Option<Time>,
    retries_at: Option<Time>,
}

impl Retry {
    /// Waits until this member has all writes that were acknowledged before the first poll.
    pub(super) fn barrier(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
        let submit = |cx: &mut Context<'_>| cx.submit(requests::barrier());
        self.attempts.poll(cx, &mut self.barrier, true, submit).map_err(Rejection::Behind)
    }

    /// Renews a lease. Returns false if it has ended.
    pub(super) fn renew(&mut self, cx: &mut Context<'_>, lease: i64) -> Poll<Result<bool, Rejection>> {
        let submit = |cx: &mut Context<'_>| cx.submit(requests::lease(Consul::ID, lease, true));
        let time =
            ready!(self.attempts.poll(cx, &mut self.renewal, true, submit)).map_err(Rejection::Behind)?;
        Poll::Ready(Ok(time.is_some()))
    }

    /// Proposes a command. The log refuses it unless the users are still those that have permitted it.
    pub(super) fn propose(
        &mut self,
        cx: &mut Context<'_>,
        command: &Command,
        author: &Author,
        users_revision: Option<u64>,
    ) -> Poll<Result<synod_consul::Response, Rejection>> {
        let is_deletion = deletes_trees(command);
        let limits = if is_deletion { cx.config.consul.deletion_limits() } else { cx.config.consul.limits };
        let is_txn = matches!(command, Command::Txn { ops } if ops.len() > 1);
        let demand = |keys: Option<u64>| {
            // The deletion of a tree, and all that keeps a session or a check current, only wait longer.
            let keys = keys.or((!is_txn).then_some(0)).ok_or(Refusal::TooMuch(Limit::Keys))?;
            let limits = Bound { keys: limits.records_max, bytes: limits.bytes_max };
            Ok(Demand { keys, limits, may_grow: is_txn, holds_result: is_txn && !is_deletion })
        };
        let run = |cx: &mut Context<'_>| cx.state().consul().trial(command, author, limits);
        let grant = match ready!(self.trial.poll(cx, run, demand)) {
            Ok(grant) => grant,
            Err(refusal) => return Poll::Ready(Ok(Err(refusal))),
        };
        ready!(cx.declare(grant.cost()));

        let limits = Limits { records_max: grant.limits.keys, bytes_max: grant.limits.bytes, ..limits };
        let submit = |cx: &mut Context<'_>| {
            let proposal =
                Proposal { command: command.clone(), users_revision, author: author.clone(), limits };
            let mut request = requests::consul(&proposal);
            if let Some(quota) = quota_of(command) {
                request = cx.allot(quota, &cx.holder(), request);
            }
            cx.submit(request)
        };
        let result = ready!(self.attempts.poll(cx, &mut self.proposal, false, submit));
        if matches!(result, Ok(Err(Refusal::TooMuch(_)))) && self.trial.maybe_raise() {
            return self.propose(cx, command, author, users_revision);
        }
        self.trial = Trial::default();
        Poll::Ready(match result {
            Ok(Err(Refusal::TooMuch(_))) if is_deletion => Ok(Err(Refusal::TooMuch(Limit::DeleteBuffer))),
            result => result.map_err(Rejection::Replica),
        })
    }

    /// Discards the reply to the request in progress.
    pub(super) fn abandon(self, cx: &mut Context<'_>) {
        self.barrier.into_iter().for_each(|ticket| cx.forget(ticket));
        self.renewal.into_iter().for_each(|ticket| cx.forget(ticket));
        self.proposal.into_iter().for_each(|ticket| cx.forget(ticket));
    }
}

impl Attempts {
    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        pending: &mut Option<Ticket<T>>,
        is_idempotent: bool,
        submit: impl Fn(&mut Context<'_>) -> Ticket<T>,
    ) -> Poll<Result<T, ClientError>> {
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
            let ticket = *pending.get_or_insert_with(|| submit(cx));
            let result = ready!(cx.reply(ticket));
            *pending = None;
            match result {
                Err(ClientError::NoLeader) if cx.now < deadline => {}
                Err(ClientError::Timeout) if cx.now < deadline && is_idempotent => {}
                result => break result,
            }
            self.retries_at = Some(cx.now + PAUSE);
        };
        *self = Attempts::default();
        Poll::Ready(result)
    }
}

/// True if a command deletes a tree, and returns no values.
fn deletes_trees(command: &Command) -> bool {
    let Command::Txn { ops } = command else { return false };
    let reads = |verb: &Verb| matches!(verb, Verb::Get | Verb::GetOrEmpty | Verb::GetTree);
    ops.iter().any(|op| matches!(op, Op::Key { verb: Verb::DeleteTree, .. }))
        && ops.iter().all(|op| matches!(op, Op::Key { verb, .. } if !reads(verb)))
}

/// Returns the quota whose records a command may create.
fn quota_of(command: &Command) -> Option<&'static Quota> {
    let locks = |op: &Op| matches!(op, Op::Key { verb: Verb::Lock { .. }, .. });
    match command {
        Command::CreateSession { .. } => Some(&SESSIONS),
        Command::Txn { ops } => ops.iter().any(locks).then_some(&LOCKS),
        _ => None,
    }
}

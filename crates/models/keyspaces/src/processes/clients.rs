//! Clients that wait for their transactions.

use super::interface::{Failure, Outbox, Outcome};
use crate::Limit;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, ByParticipant, Coordinator, Decision, RefusalReason, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

/// All waiting clients.
#[derive(Debug, Default)]
pub(super) struct Clients {
    waiting: LiteMap<Ticket, Client>,
    pub(super) named: LiteMap<TxnId, Ticket>,
    /// Committed transactions that some keyspaces may not have applied yet.
    decided: LiteMap<TxnId, Commit>,
}

#[derive(Debug)]
struct Client {
    since: Time,
    timeout: Duration,
    txn: Option<TxnId>,
    /// True once the coordinator was asked to abort, or if it is too late for that.
    is_given_up: bool,
}

#[derive(Debug)]
struct Commit {
    ticket: Ticket,
    answers: ByParticipant,
}

/// A client whose timeout has passed. The coordinator should abort its transaction if it still can.
pub(super) struct Overdue {
    pub(super) ticket: Ticket,
    pub(super) txn: TxnId,
}

impl Clients {
    /// Registers a client. Returns false if `max` clients wait already.
    pub(super) fn take(&mut self, now: Time, ticket: Ticket, timeout: Duration, max: usize) -> bool {
        let has_room = self.waiting.len() + self.decided.len() < max;
        if has_room {
            let client = Client { since: now, timeout, txn: None, is_given_up: false };
            self.waiting.insert(ticket, client);
        }
        has_room
    }

    /// Makes a client's timeout due.
    pub(super) fn give_up(&mut self, ticket: Ticket) {
        self.waiting.get_mut(&ticket).into_iter().for_each(|client| client.timeout = Duration::ZERO);
    }

    /// Returns the time of the next client's timeout.
    pub(super) fn deadline(&self) -> Option<Time> {
        let waiting = self.waiting.values().filter(|client| !client.is_given_up);
        waiting.map(|client| client.since + client.timeout).min()
    }

    /// Returns the clients that have timed out, so that their transactions can be aborted.
    /// Clients whose transaction has no id yet are answered at once. If the coordinator is not running, their
    /// request is discarded, and the error says that nothing was done. Otherwise the outcome is unknown.
    pub(super) fn expire(&mut self, now: Time, coordinator_runs: bool, out: &mut Outbox) -> Vec<Overdue> {
        let is_late = |client: &Client| !client.is_given_up && client.since + client.timeout <= now;
        let late: Vec<Ticket> =
            self.waiting.iter().filter(|(_, client)| is_late(client)).map(|(ticket, _)| *ticket).collect();
        let mut found = Vec::new();
        for ticket in late {
            match self.waiting.get_mut(&ticket).map(|client| (client.txn, &mut client.is_given_up)) {
                Some((Some(txn), is_given_up)) => {
                    *is_given_up = true;
                    found.push(Overdue { ticket, txn });
                }
                _ if coordinator_runs => self.fail(ticket, Failure::UnknownOutcome, out),
                _ => self.fail(ticket, Failure::Unavailable, out),
            }
        }
        found
    }

    /// True if the client still waits. The request of a client that has timed out is not started any more.
    pub(super) fn waits(&self, ticket: Ticket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    pub(super) fn opened(&mut self, ticket: Ticket, txn: TxnId) {
        if let Some(client) = self.waiting.get_mut(&ticket) {
            client.txn = Some(txn);
            self.named.insert(txn, ticket);
        }
    }

    pub(super) fn refused(&mut self, ticket: Ticket, why: RefusalReason, out: &mut Outbox) {
        let is_given_up = self.waiting.get(&ticket).is_some_and(|client| client.is_given_up);
        let failure = match why {
            // The abort was refused: the only participant decides by itself, and has not answered.
            RefusalReason::NotOpen if is_given_up => Failure::UnknownOutcome,
            RefusalReason::Busy => Failure::Busy(Limit::Commits),
            RefusalReason::Storage => Failure::DiskFull,
            RefusalReason::Size => Failure::TooLarge,
            RefusalReason::NotOpen | RefusalReason::Deposed => Failure::Unavailable,
        };
        self.fail(ticket, failure, out);
    }

    pub(super) fn forgotten(&mut self, ticket: Ticket, out: &mut Outbox) {
        if self.waiting.remove(&ticket).is_some() {
            out.reply(ticket, Outcome::Forgotten);
        }
    }

    fn fail(&mut self, ticket: Ticket, failure: Failure, out: &mut Outbox) {
        if let Some(client) = self.waiting.remove(&ticket) {
            if let Some(txn) = client.txn {
                self.named.remove(&txn);
            }
            out.fail(ticket, failure);
        }
    }

    pub(super) fn decided(
        &mut self,
        txn: TxnId,
        decision: Decision,
        answers: ByParticipant,
        why: Option<AbortReason>,
        out: &mut Outbox,
    ) {
        let Some(ticket) = self.named.remove(&txn) else { return };
        if self.waiting.remove(&ticket).is_none() {
            return;
        }
        match decision {
            Decision::Commit => drop(self.decided.insert(txn, Commit { ticket, answers })),
            Decision::Abort => {
                out.reply(ticket, Outcome::Decided { txn, decision, answers: ByParticipant::new(), why });
            }
        }
    }

    /// Answers the clients whose commit was applied by all keyspaces on this log.
    pub(super) fn settle(
        &mut self,
        coordinator: &Coordinator,
        is_here: impl Fn(NodeId) -> bool,
        out: &mut Outbox,
    ) {
        let is_applied = |txn: &TxnId| !coordinator.unacknowledged(*txn).any(&is_here);
        let ready: Vec<TxnId> = self.decided.keys().filter(|txn| is_applied(txn)).copied().collect();
        for txn in ready {
            let Some(Commit { ticket, answers }) = self.decided.remove(&txn) else { continue };
            out.reply(ticket, Outcome::Decided { txn, decision: Decision::Commit, answers, why: None });
        }
    }

    /// Handles the end of the coordinator's incarnation. Transactions with an id can end either way. Requests
    /// without one keep waiting for the next incarnation, or time out.
    pub(super) fn on_incarnation_end(&mut self, out: &mut Outbox) {
        for (_, ticket) in std::mem::take(&mut self.named) {
            self.fail(ticket, Failure::UnknownOutcome, out);
        }
        // The commit is decided and durable, but reads may not see it yet.
        for (_, Commit { ticket, .. }) in std::mem::take(&mut self.decided) {
            out.fail(ticket, Failure::UnknownOutcome);
        }
    }

    /// Ends all waits, because this member is no longer the leader.
    pub(super) fn end(&mut self, out: &mut Outbox) {
        self.on_incarnation_end(out);
        for (ticket, _) in std::mem::take(&mut self.waiting) {
            out.fail(ticket, Failure::NotLeader);
        }
    }
}

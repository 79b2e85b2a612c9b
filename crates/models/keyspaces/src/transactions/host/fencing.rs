//! Two-phase commit and sagas that depend on a sequencer.
//!
//! The locks are a further participant, [`LOCKS`], which votes last:
//!
//! 1. All others have voted yes. The keys are locked, and their readers wait for the decision.
//! 2. The commit's version is fixed. With several groups, commit wait lets it pass.
//! 3. An empty entry in the first group's log checks the sequencer. Its result is the vote.
//!
//! The next holder gets the lock after that entry. So its requests have later versions, and find the keys
//! locked or written. Nothing here is durable: a new coordinator aborts all that is undecided.
//!
//! A saga's action at a keyspace is such a transaction, or one entry. The beginning of a saga, and a call of
//! a service, only follow a check.

use super::super::groups::Message as GroupMessage;
use super::super::interface::{HostError, Proposal, ProposalId, Proposer, Request, SagaRequest, ServiceCall};
use super::{Context, RETRY, TransactionHost, Waiter};
use crate::processes::{self, ProcessMessage};
use crate::state::LOCKS;
use crate::transactions::groups::leader::Held;
use crate::{Command, GroupCommand, GroupId, Keyspaces, Label, Version};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_protocols::commit::{
    AbortReason, Coordinator, CoordinatorRecord, Message, Phase, Refusal, TxnId, Vote,
};
use synod_protocols::log::Ticket;
use synod_protocols::saga::{self, Failure, Intervention, Plan};
use synod_protocols::{Time, Wire};

/// The work in progress that depends on sequencers.
#[derive(Debug, Default)]
pub(in crate::transactions) struct Fencing {
    /// The coordinator's undecided transactions, whose number it limits.
    fences: BTreeMap<TxnId, Fence>,
    /// Purposes of the proposed checks, whose number the replica limits.
    checks: BTreeMap<Ticket, Check>,
    /// Number of the last [`GroupCommand::PauseFenced`].
    last_pause: u64,
    pause_end: Time,
}

#[derive(Debug, Default)]
struct Fence {
    /// The guard of the last `Prepare`, until its check begins. The coordinator repeats that message.
    unchecked: Option<Bytes>,
    version: Option<Version>,
}

/// The purpose of a check.
#[derive(Debug)]
pub(in crate::transactions) enum Check {
    /// A vote for the coordinator of a group.
    Vote(GroupId, TxnId),
    /// The beginning of a client's saga.
    Begin(Ticket, Plan),
    Call(Box<ServiceCall>),
}

/// Returns the reason for the abort of work whose sequencer is stale.
pub(super) fn stale() -> AbortReason {
    AbortReason::No { participant: LOCKS, why: refusal() }
}

fn refusal() -> Refusal {
    Refusal::Failed { why: "the sequencer is stale".into() }
}

impl Fencing {
    /// Handles a message for [`LOCKS`]. They need no decision, and know none.
    pub(in crate::transactions) fn on_message(&mut self, message: Message) {
        if let Message::Prepare { txn, work, .. } = message {
            self.fences.entry(txn).or_default().unchecked = work;
        }
    }

    /// Returns the fixed version of the commit among these records of the coordinator.
    pub(in crate::transactions) fn version_in(&self, records: &[Bytes]) -> Option<Version> {
        records.iter().take_while(|_| !self.fences.is_empty()).find_map(|record| {
            match CoordinatorRecord::from_bytes(record.clone()) {
                Ok(CoordinatorRecord::Committed { txn, .. }) => self.fences.get(&txn)?.version,
                _ => None,
            }
        })
    }

    /// Returns the time before which no transaction with a sequencer begins.
    pub(in crate::transactions) fn paused_until(&mut self, now: Time, state: &Keyspaces) -> Time {
        if self.last_pause != state.pauses {
            self.last_pause = state.pauses;
            self.pause_end = now + RETRY;
        }
        self.pause_end
    }
}

impl TransactionHost {
    /// Continues the transactions that lack only the vote of the locks.
    pub(super) fn poll_fences(&mut self, context: &mut Context<'_>) {
        // A pause begins with its entry. The next transaction may come long after the backup.
        self.fencing.paused_until(context.now, context.state);
        if self.fencing.fences.is_empty() {
            return;
        }
        let mut fences = std::mem::take(&mut self.fencing.fences);
        let mut due = Vec::new();
        let open = self.processes.coordinator().into_iter().flat_map(Coordinator::transactions);
        for open in open.filter(|open| open.phase == Phase::Preparing) {
            let Some(mut fence) = fences.remove(&open.txn) else { continue };
            if let Some(guard) = fence.unchecked.take_if(|_| open.waits_for == [LOCKS]) {
                let fixed = *fence.version.get_or_insert(self.newest(context.state));
                due.push((fixed, Held::Check(open.txn, guard)));
            }
            self.fencing.fences.insert(open.txn, fence);
        }
        due.into_iter().for_each(|(fixed, check)| self.after_commit_wait(fixed, check, context));
    }

    /// Asks the first group for the vote of the locks.
    pub(in crate::transactions) fn ask_locks(&mut self, txn: TxnId, guard: Bytes, context: &mut Context<'_>) {
        match context.state.membership() {
            Some(_) => self.send(GroupId::FIRST, GroupMessage::Check { txn, guard }, context),
            None => self.check(guard, Check::Vote(GroupId::FIRST, txn), context),
        }
    }

    /// Proposes an entry that does nothing, under a guard.
    pub(in crate::transactions) fn check(&mut self, guard: Bytes, purpose: Check, context: &mut Context<'_>) {
        let ticket = self.next_ticket();
        self.fencing.checks.insert(ticket, purpose);
        let command = Command::Groups { command: GroupCommand::Raise { to: Version(0) } };
        context.out.proposals.push(Proposal {
            id: ProposalId(Proposer::Check(ticket)),
            command,
            guard,
            cost: 0,
        });
    }

    /// Handles the result of a check. It is `None` if the entry has failed.
    pub(super) fn on_checked(&mut self, ticket: Ticket, is_valid: Option<bool>, context: &mut Context<'_>) {
        let Some(purpose) = self.fencing.checks.remove(&ticket) else { return };
        match (purpose, is_valid) {
            (Check::Begin(client, plan), _) => self.maybe_begin_saga(client, plan, is_valid, context),
            _ if !self.leads() => {}
            (Check::Vote(..), None) => {}
            (Check::Vote(GroupId::FIRST, txn), Some(is_valid)) => self.vote_for_locks(txn, is_valid),
            (Check::Vote(group, txn), Some(is_valid)) => {
                self.send(group, GroupMessage::Checked { txn, is_valid }, context)
            }
            (Check::Call(it), Some(true)) => context.out.calls.push(*it),
            // A restored saga may be past its pivot, so only an operator may cancel it.
            (Check::Call(it), Some(false)) if it.origin.is_some() => {
                let message = it.call.failed(Failure::error("the sequencer is stale"));
                self.inputs.push_back(processes::Input::Served { from: it.call.service, message });
            }
            // An earlier attempt may have acted. So the step is not refused, but compensated too.
            (Check::Call(it), Some(false)) => {
                let ticket = self.register(Waiter::Internal);
                let saga = it.call.saga;
                let by = "a stale sequencer".into();
                let what = Intervention::Cancel;
                self.inputs.push_back(processes::Input::Saga(saga::Request::Intervene {
                    ticket,
                    saga,
                    by,
                    what,
                }));
            }
            (Check::Call(it), None) => {
                let message = it.call.failed(Failure::error("the sequencer was not checked in time"));
                self.inputs.push_back(processes::Input::Served { from: it.call.service, message });
            }
        }
    }

    pub(in crate::transactions) fn vote_for_locks(&mut self, txn: TxnId, is_valid: bool) {
        let vote = if is_valid { Vote::ReadOnly } else { Vote::No { why: refusal() } };
        let to = self.coordinator_id();
        let message = Message::Vote { txn, vote };
        self.inputs.push_back(processes::Input::Message(ProcessMessage { from: LOCKS, to, message }));
    }

    fn maybe_begin_saga(
        &mut self,
        client: Ticket,
        plan: Plan,
        is_valid: Option<bool>,
        context: &mut Context<'_>,
    ) {
        let key = Label::of(&plan).key;
        let request = SagaRequest::Begin(plan);
        key.iter().for_each(|key| _ = self.keys.remove(&key.id));
        match is_valid {
            _ if key.as_ref().is_some_and(|key| context.state.receipt(key) != Ok(None)) => {
                self.on_request(client, Request::Saga(request), context)
            }
            Some(true) => self.orchestrate(client, key, request),
            Some(false) => context.reply(client, Err(HostError::Fenced)),
            None => context.reply(client, Err(HostError::Unavailable)),
        }
    }
}

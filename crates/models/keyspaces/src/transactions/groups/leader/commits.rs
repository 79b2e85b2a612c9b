//! Two-phase commit between groups. Coordinator and participants are those of a single group. This file
//! carries the versions beside their messages and entries.

use super::{Context, TransactionHost};
use crate::processes::{self, ProcessMessage};
use crate::state::Timing;
use crate::transactions::groups::Message as GroupMessage;
use crate::transactions::{TrialId, adds_data, admitted};
use crate::{Command, Entry, GroupId, GroupState, KeyspaceId, ProcessId, Step, Version};
use synod_protocols::commit::{Decision, KeyOp, Message, Refusal, Stamp, Vote};
use synod_protocols::{NodeId, Wire};
use synod_replica::clock::ClockStatus;

impl TransactionHost {
    /// Adds the timestamps to an entry.
    pub(in crate::transactions) fn timed(&self, command: Command, context: &Context<'_>) -> Command {
        if context.state.division().is_none() {
            return command;
        }
        // With a wrong clock, no new work begins. The entries that end earlier work need no time.
        let clock = &self.groups.clock;
        let latest = if clock.is_trusted() { clock.latest() } else { Version(0) };
        let (floor, commit) = match &command {
            Command::Process { step: Step { process: ProcessId::Coordinator, entry, .. } } => {
                let records = if let Entry::Records { records, .. } = entry { &records[..] } else { &[] };
                (self.groups.heard, self.fencing.version_in(records))
            }
            Command::Process { step: Step { process, entry: Entry::Records { records, .. }, .. } } => {
                let txn = context.state.commit_of_other_group(*process, records);
                let recovered = txn.and_then(|txn| context.state.recovery().commit_version(txn));
                (latest, txn.and_then(|txn| self.groups.leading.commits.get(&txn).copied()).or(recovered))
            }
            _ => (latest, None),
        };
        Command::Timed { timing: Timing { floor, commit }, command: command.to_bytes() }
    }

    /// Sends a message of the processes to another group. Returns it if it is for somebody else.
    pub(in crate::transactions) fn maybe_send_to_group(
        &mut self,
        sent: ProcessMessage,
        context: &mut Context<'_>,
    ) -> Option<ProcessMessage> {
        let Some(membership) = context.state.membership() else { return Some(sent) };
        let layout = &membership.layout;
        let is_for_coordinator = sent.from != self.coordinator_id();
        let (group, space) = match (GroupId::of_participant(sent.to), layout.group_of(sent.to)) {
            // Only the coordinator knows the version of a commit, so participants do not ask each other.
            (Some(_), _) if is_for_coordinator => return None,
            (Some((group, space)), _) => (layout.group(group), space),
            (None, None) if membership.own == GroupId::FIRST => return Some(sent),
            (None, group) => (group, KeyspaceId(sent.from.0)),
        };
        let ProcessMessage { from, to, message } = sent;
        let Some(group) = group.filter(|group| group.state != GroupState::Removed && membership.is_live())
        else {
            let is_peer = is_for_coordinator && group.is_none();
            // The decision behind a manual resolution stays unknown.
            let is_resolved =
                matches!(message, Message::Ask { txn, .. } if !context.state.is_prepared(space, txn));
            let message = answer_for_absent(&message).filter(|_| !is_peer && !is_resolved)?;
            self.inputs.push_back(processes::Input::Message(ProcessMessage { from: to, to: from, message }));
            return None;
        };
        if let Message::Vote { txn, vote: Vote::No { .. } } = message {
            self.queue.end_contender(txn, from);
        }
        let mut client = String::new();
        let version = match message {
            // Without a version, all have acknowledged the commit. One that only a recovery's report has is
            // still needed, because its participant may be recovered later and lose it.
            Message::Decide { txn, decision: Decision::Commit, .. } => {
                context.state.decided_version(txn).ok()?.or(context.state.recovery().commit_version(txn))?
            }
            Message::Prepare { txn, .. } => {
                let job = self.processes.ticket_of(txn).and_then(|id| self.queue.running.get(&id));
                client = job.map(|job| job.client.clone()).unwrap_or_default();
                job.map_or(self.groups.clock.latest(), |job| job.routing.arrival)
            }
            _ => self.newest(context.state),
        };
        self.send(
            group.id,
            GroupMessage::Commit { space, is_for_coordinator, version, message, client },
            context,
        );
        None
    }

    pub(super) fn on_commit_message(
        &mut self,
        (group, space): (GroupId, KeyspaceId),
        is_for_coordinator: bool,
        version: Version,
        (message, client): (Message, String),
        context: &mut Context<'_>,
    ) {
        let Some(layout) = context.state.membership().map(|it| &it.layout) else { return };
        let Some(sender) = layout.group(group) else { return };
        let (coordinator, from, to) = match is_for_coordinator {
            true => (self.coordinator_id(), group.participant(space), self.coordinator_id()),
            false => (sender.coordinator, sender.coordinator, NodeId(space.0)),
        };
        let Some(mut message) = admitted(coordinator, is_for_coordinator, message) else { return };
        let mut answer = None;
        let mut contender = None;
        if let Message::Decide { txn, .. } = message {
            self.queue.end_contender(txn, to);
            self.untried.remove(&TrialId::of_prepare(txn, to));
        }
        match &mut message {
            other if !is_for_coordinator && context.state.registry().keyspace_on_log(space).is_none() => {
                let Some(absent) = answer_for_absent(other) else { return };
                answer = Some(absent);
            }
            Message::Vote { vote, .. } if self.groups.clock.is_far_ahead(version) => {
                *vote = unavailable(format!("the clock of {group} is far ahead"));
            }
            Message::Vote { .. } => self.groups.heard = self.groups.heard.max(version),
            Message::Decide { txn, decision: Decision::Commit, .. } => {
                self.groups.heard = version.max(self.groups.heard);
                self.groups.leading.commits.insert(*txn, version);
                // A participant never acknowledges work that it has lost. The recovery has reported that.
                if version < context.state.recovery().resumed_at() && !context.state.is_prepared(space, *txn)
                {
                    let message = Message::Ack { txn: *txn };
                    self.maybe_send_to_group(ProcessMessage { from: to, to: from, message }, context);
                }
            }
            // The first comparison of the clocks is under way. The coordinator repeats its message.
            Message::Prepare { .. } if self.groups.clock.reading.status == ClockStatus::Unchecked => return,
            Message::Prepare { txn, work, .. } => {
                let ops = Vec::<KeyOp>::from_bytes(work.clone().unwrap_or_default()).unwrap_or_default();
                self.groups.leading.mover.survey.count(layout, space, &ops);
                let why = self.obstacle(&ops);
                answer = why.map(|why| Message::Vote { txn: *txn, vote: unavailable(why.into()) });
                contender = (!context.state.is_prepared(space, *txn)).then_some((*txn, ops));
            }
            _ => {}
        }
        match (answer, contender) {
            (Some(message), _) => {
                _ = self.maybe_send_to_group(ProcessMessage { from: to, to: from, message }, context)
            }
            (None, Some((txn, ops))) => {
                self.try_prepare((version, txn), ops, ProcessMessage { from, to, message }, client, context)
            }
            (None, None) => self.admit(ProcessMessage { from, to, message }, context),
        }
    }

    /// Prepares or refuses the work of other groups that need not wait any more.
    pub(in crate::transactions) fn poll_contenders(&mut self, context: &mut Context<'_>) {
        if context.state.membership().is_none() || self.groups.is_changing() {
            return;
        }
        // The votes that have just arrived may free keys.
        self.run_processes(context);
        for taken in self.queue.take_contenders(context.now) {
            match taken {
                Ok(prepare) => self.inputs.push_back(processes::Input::Message(prepare)),
                Err(vote) => _ = self.maybe_send_to_group(vote, context),
            }
        }
    }

    /// Returns the reason why this leader refuses another group's work.
    pub(super) fn obstacle(&self, ops: &[KeyOp]) -> Option<&'static str> {
        if self.groups.is_full && ops.iter().any(adds_data) {
            return Some("the group is out of space");
        }
        (!self.groups.clock.is_trusted()).then_some("the leader's clock disagrees with the others")
    }
}

/// Answers for a removed group or a dropped keyspace. Neither had a prepared transaction when its last range
/// left, and a group is removed only after all participants have its commits.
fn answer_for_absent(message: &Message) -> Option<Message> {
    Some(match *message {
        Message::Prepare { txn, .. } => {
            Message::Vote { txn, vote: unavailable("the keys have moved".into()) }
        }
        Message::Decide { txn, decision: Decision::Commit, .. } => Message::Ack { txn },
        Message::Ask { txn, .. } => {
            Message::Decide { stamp: Stamp { epoch: u64::MAX, floor: txn }, txn, decision: Decision::Abort }
        }
        _ => return None,
    })
}

pub(super) fn unavailable(why: String) -> Vote {
    Vote::No { why: Refusal::Unavailable { why } }
}

//! The host's work in a cluster with several groups.
//!
//! This file exchanges envelopes and layouts, and does *commit wait*: an answer is held until its version is
//! certainly in the past. Every request that begins afterwards gets a higher version, in any group. So the
//! serial order respects real time, as long as all clocks keep their declared error.

mod commits;
mod copying;
mod health;
mod moves;
mod routing;
mod snapshots;

use super::clock::VersionClock;
use super::{Envelope, LastReport, Message, MoveWait, Report};
use crate::transactions::host::fencing::Check;
use crate::transactions::host::{Context, RETRY, TransactionHost};
use crate::transactions::interface::{HostError, Proposer, Response};
use crate::{Command, GroupCommand, GroupId, GroupState, Keyspaces, Layout, Membership, Version, processes};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::commit::TxnId;
use synod_protocols::log::Ticket;
use synod_protocols::{Time, Wire};
use synod_replica::clock::ClockReading;

/// Maximum number of envelopes that wait for a layout. The oldest are dropped, and their senders repeat them.
const INBOX_MAX: usize = 4_096;

/// Maximum duration of a commit wait. Only a wrong clock reaches it. The outcome is then unknown.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The state that a member keeps about groups.
#[derive(Debug, Default)]
pub(in crate::transactions) struct Groups {
    /// See [`TransactionConfig::nonce`](crate::transactions::TransactionConfig::nonce).
    pub(in crate::transactions) nonce: u64,
    /// See [`TransactionConfig::group_timeout`](crate::transactions::TransactionConfig::group_timeout).
    pub(in crate::transactions) timeout: Duration,
    pub(in crate::transactions) clock: VersionClock,
    pub(in crate::transactions) endpoints: Vec<String>,
    pub(in crate::transactions) is_full: bool,
    pub(in crate::transactions) room: copying::Room,
    /// Highest version in the votes, decisions and answers of other groups.
    pub(in crate::transactions) heard: Version,
    /// Kinds of the entries that are proposed. There is one of each at a time.
    pub(in crate::transactions) proposed: Vec<Proposer>,
    pub(in crate::transactions) leading: Leading,
}

/// The part that only a leader has.
#[derive(Debug, Default)]
pub(in crate::transactions) struct Leading {
    inbox: VecDeque<Envelope>,
    peers: BTreeMap<GroupId, Peer>,
    /// A newer layout than the applied one.
    layout: Option<Box<Layout>>,
    /// Versions of other groups' commits that are prepared here.
    commits: BTreeMap<TxnId, Version>,
    /// Answers in commit wait, each with its deadline.
    held: BTreeMap<(Version, Ticket), (Time, Held)>,
    health: health::Health,
    reads: snapshots::Reads,
    copying: copying::Copying,
    mover: moves::Mover,
    /// Time before which nothing is proposed, after a failure.
    paused_until: Time,
    pub(in crate::transactions) wake: Option<Time>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Version of the layout in its last envelope.
    layout: Version,
    heard_at: Time,
    /// Version of the last layout that it was sent.
    sent_layout: Version,
    sent_at: Time,
    report: Option<(Time, Report)>,
}

#[derive(Debug)]
pub(in crate::transactions) enum Held {
    /// A response, and the error if it cannot be given.
    Reply(Ticket, Response, HostError),
    /// The answer to a saga's step. The orchestrator repeats the step if it is dropped.
    Step(processes::Input),
    /// The check of a transaction's guard. The coordinator repeats its request if it is dropped.
    Check(TxnId, Bytes),
}

impl Groups {
    /// True while an entry is proposed that changes which keys this group serves. Two-phase work waits
    /// meanwhile, because an invalid vote would restart its participant.
    fn is_changing(&self) -> bool {
        self.proposed.contains(&Proposer::Layout)
    }

    fn wake_at(&mut self, time: Time) {
        self.leading.wake = Some(self.leading.wake.map_or(time, |wake| wake.min(time)));
    }

    fn propose(&mut self, kind: Proposer, command: GroupCommand, context: &mut Context<'_>) {
        if context.now < self.leading.paused_until {
            self.wake_at(self.leading.paused_until);
        } else if !self.proposed.contains(&kind) {
            self.proposed.push(kind);
            context.propose(kind, Command::Groups { command });
        }
    }

    pub(in crate::transactions) fn on_proposed(&mut self, now: Time, kind: Proposer, has_failed: bool) {
        self.proposed.retain(|other| *other != kind);
        if has_failed {
            self.leading.paused_until = now + RETRY;
        }
    }

    pub(in crate::transactions) fn move_wait(&self) -> Option<MoveWait> {
        self.leading.copying.waits_for
    }

    /// Returns the last report of each group, with its age.
    pub(in crate::transactions) fn reports(&self, now: Time) -> Vec<LastReport> {
        let reports = self.leading.peers.iter().filter_map(|(id, peer)| Some((*id, peer.report.clone()?)));
        reports.map(|(group, (time, report))| LastReport { group, age: now.since(time), report }).collect()
    }
}

/// Envelopes.
impl TransactionHost {
    /// Sets the wall clock, as compared with all groups. With several groups, call this before each step.
    pub fn set_wall_clock(&mut self, reading: ClockReading) {
        self.groups.clock.reading = reading;
    }

    /// True if this member refuses work, because its clock has jumped or disagrees with the others.
    pub fn has_wrong_clock(&self) -> bool {
        self.groups.clock.reading.status.is_wrong()
    }

    pub(in crate::transactions) fn on_envelope(&mut self, envelope: Envelope) {
        if !self.leads() || envelope.to != self.coordinator_id() {
            return;
        }
        let leading = &mut self.groups.leading;
        if let Message::Layout { layout } = envelope.message {
            leading.layout = leading.layout.take().filter(|it| it.version > layout.version).or(Some(layout));
            return;
        }
        if leading.inbox.len() >= INBOX_MAX {
            leading.inbox.pop_front();
        }
        leading.inbox.push_back(envelope);
    }

    /// Handles the envelopes whose layout this group has. Called before jobs start.
    pub(in crate::transactions) fn open_envelopes(&mut self, context: &mut Context<'_>) {
        self.groups.leading.wake = None;
        let Some(membership) = context.state.membership() else { return };
        self.groups.leading.layout.take_if(|layout| layout.version <= membership.layout.version);
        self.groups.leading.layout.take_if(|layout| context.state.recovery().is_fenced_layout(layout));
        if let Some(layout) = self.groups.leading.layout.clone().filter(|_| membership.own != GroupId::FIRST)
        {
            self.groups.propose(Proposer::Layout, GroupCommand::Install { layout }, context);
        }
        for envelope in std::mem::take(&mut self.groups.leading.inbox) {
            if self.groups.is_changing() || envelope.layout > membership.layout.version {
                self.groups.leading.inbox.push_back(envelope);
            } else if let Some(sender) = membership.layout.group_of(envelope.from) {
                let peer = self.groups.leading.peers.entry(sender.id).or_default();
                peer.layout = envelope.layout;
                peer.heard_at = context.now;
                self.maybe_send_layout(sender.id, membership, context);
                if sender.state != GroupState::Removed {
                    self.on_message(sender.id, envelope.message, context);
                }
            }
        }
        self.poll_health(context);
    }

    /// Continues all that waits for the state or the time. Called after jobs have started.
    pub(in crate::transactions) fn poll_groups(&mut self, context: &mut Context<'_>) {
        let Some(membership) = context.state.membership() else { return };
        self.groups.leading.commits.retain(|txn, _| context.state.is_prepared_anywhere(*txn));
        self.poll_reads(context);
        self.poll_moves(membership, context);
        self.release_held(context);
    }

    fn on_message(&mut self, from: GroupId, message: Message, context: &mut Context<'_>) {
        match message {
            Message::Commit { space, is_for_coordinator, version, message, client } => {
                self.on_commit_message((from, space), is_for_coordinator, version, (message, client), context)
            }
            Message::Forward { job } => self.on_forward(from, job, Vec::new(), context),
            Message::ForwardWithFormerIds { job, former_ids } => {
                self.on_forward(from, job, former_ids, context)
            }
            Message::Check { txn, guard } => self.check(guard, Check::Vote(from, txn), context),
            Message::Checked { txn, is_valid } => self.vote_for_locks(txn, is_valid),
            Message::Read { id, part } => self.on_read((from, id), part, context),
            Message::Answer { id, version, result } => self.on_answer((from, id), version, result, context),
            Message::Fetch { fetch } => self.groups.leading.copying.asked = Some(fetch),
            Message::Chunk { chunk } if context.state.expects(&chunk) => {
                self.groups.room.take(chunk.to_bytes().len());
                self.groups.propose(Proposer::Transfer, GroupCommand::Stage { chunk }, context)
            }
            Message::Collect { position } => {
                if let Ok(Some(batch)) = context.state.receipt_batch(position) {
                    self.send(from, Message::Receipts { batch }, context);
                }
            }
            Message::Receipts { batch }
                if context.state.transfer().collection.as_ref() == Some(&batch.from) =>
            {
                self.groups.propose(Proposer::Receipts, GroupCommand::Collect { batch }, context)
            }
            // It only asks for a layout. A group that none can reach counts as silent, so it can be removed.
            Message::Report { report } if report.layout == Version(0) => {}
            Message::Report { report } => {
                self.groups.leading.peers.entry(from).or_default().report = Some((context.now, report))
            }
            Message::Heartbeat { trouble } => {
                self.groups.leading.health.on_heartbeat(context.now, from, trouble)
            }
            Message::Chunk { .. } | Message::Receipts { .. } | Message::Layout { .. } => {}
        }
    }

    /// Sends a message. One for this group is handled at once.
    pub(in crate::transactions) fn send(&mut self, to: GroupId, message: Message, context: &mut Context<'_>) {
        let Some(membership) = context.state.membership() else { return };
        if to == membership.own {
            return self.on_message(to, message, context);
        }
        self.maybe_send_layout(to, membership, context);
        self.post(to, &membership.layout, message, context);
    }

    /// Any group passes its layout on, so that requests need no first group after a move.
    fn maybe_send_layout(&mut self, to: GroupId, membership: &Membership, context: &mut Context<'_>) {
        let Membership { own, layout, .. } = membership;
        let now = context.now;
        let peer = self.groups.leading.peers.entry(to).or_default();
        let is_sent = peer.sent_layout == layout.version && now < peer.sent_at + RETRY;
        if peer.layout < layout.version && !is_sent && ![*own, GroupId::FIRST].contains(&to) {
            peer.sent_layout = layout.version;
            peer.sent_at = now;
            self.post(to, layout, Message::Layout { layout: Box::new(layout.clone()) }, context);
        }
    }

    fn post(&self, group: GroupId, layout: &Layout, message: Message, context: &mut Context<'_>) {
        let Some(to) = layout.group(group).map(|group| group.coordinator) else { return };
        let envelope = Envelope { from: self.coordinator_id(), to, layout: layout.version, message };
        context.out.envelopes.push((group, envelope));
    }

    /// Returns a version that is at least that of all commits that this leader knows of.
    pub(in crate::transactions) fn newest(&self, state: &Keyspaces) -> Version {
        state.version().max(self.groups.heard)
    }
}

/// Commit wait.
impl TransactionHost {
    /// Gives an answer once `version` is in the past. The only group of a cluster does not wait.
    pub(in crate::transactions) fn after_commit_wait(
        &mut self,
        version: Version,
        held: Held,
        context: &mut Context<'_>,
    ) {
        if context.state.division().is_none() {
            self.release(held, true, context);
        } else if self.leads() {
            let place = (version, self.next_ticket());
            self.groups.leading.held.insert(place, (context.now + WAIT_MAX, held));
        } else {
            self.release(held, false, context);
        }
    }

    /// Forgets all that only a leader needs.
    pub(in crate::transactions) fn leave_groups(&mut self, context: &mut Context<'_>) {
        for (_, held) in std::mem::take(&mut self.groups.leading).held.into_values() {
            self.release(held, false, context);
        }
    }

    fn release_held(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let is_alone = context.state.division().is_none();
        let time = self.groups.clock.is_trusted().then_some(self.groups.clock.interval());
        while let Some(first) = self.groups.leading.held.first_entry() {
            let version = first.key().0;
            let deadline = first.get().0;
            let is_past = is_alone || time.is_some_and(|time| time.has_passed(version));
            if !is_past && now < deadline {
                let left = time.map_or(RETRY, |time| Duration::from_micros(version.0 - time.earliest.0 + 1));
                return self.groups.wake_at(deadline.min(now + left.min(WAIT_MAX)));
            }
            let (_, held) = first.remove();
            self.release(held, is_past, context);
        }
    }

    fn release(&mut self, held: Held, is_past: bool, context: &mut Context<'_>) {
        match held {
            Held::Reply(ticket, response, _) if is_past => context.reply(ticket, Ok(response)),
            Held::Reply(ticket, _, error) => context.reply(ticket, Err(error)),
            Held::Check(txn, guard) if is_past => self.ask_locks(txn, guard, context),
            Held::Check(..) => {}
            Held::Step(answer) => self.inputs.extend(is_past.then_some(answer)),
        }
    }
}

//! Client requests of this member and of others: proposing, forwarding and refusing them.

use super::admin::Changes;
use super::{LogInput, Replica, fail};
use crate::comparison::ComparisonEntry;
use crate::dedup;
use crate::forward::{BATCH_BYTES_MAX, Expired, Outgoing};
use crate::incarnations::Start;
use crate::interface::*;
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use crate::reads::{Read, Reads};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::{Epoch, Index, LogRequest, LogStatus, Refusal, Ticket};
use synod_protocols::{Incarnation, LinkSession, NodeId, Time};

/// Maximum number of proposals that are remembered for their refusal. The resend timer handles the refusal of
/// older ones.
const PROPOSALS_MAX: usize = 1024;
/// Number of election timeouts without progress after which sent commands are sent again.
const RESEND_ELECTIONS: u32 = 4;
/// Number of resends without progress after which that time no longer doubles. Silence usually means that the
/// leader has a backlog, because a lost connection or a refusal causes a resend of its own.
const RESEND_DOUBLINGS_MAX: u32 = 2;
/// Minimum size of a command's response, in bytes, to be dropped if there are too many bytes of replies.
const LARGE_RESPONSE_BYTES: usize = 4 << 10;

/// Room in the state machine below which a leader proposes slowly, in bytes. It is larger than the default
/// limit of the entries that are already on their way.
const SLOW_ROOM_BYTES: usize = 48 << 20;
/// Time in which slow proposals would use up the room, if its storage made no progress and the rate stayed
/// the same. The rate falls with the room.
const SLOW_ROOM_TIME: Duration = Duration::from_secs(10);
/// Maximum pause between two slow proposals. Within the time after which members send their commands again,
/// some are applied.
const SLOW_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pending requests of this member's clients.
pub(super) struct ClientState<S: StateMachine> {
    pub(super) outgoing: Outgoing,
    pub(super) reads: Reads<S::Query>,
    /// Answers to reads under a lease. They are sent at the end of the batch if the lease is still valid.
    leased: Vec<Leased<S>>,
    /// Number of reads answered under a lease.
    pub(super) leased_reads: u64,
    /// Size of the replies since the last flush, in bytes.
    pub(super) reply_bytes: usize,
    /// Membership changes and leadership transfers.
    pub(super) changes: Changes,

    /// Epoch and leader to which the outstanding commands were sent.
    target: (Epoch, Option<NodeId>),
    /// Last entry that was committed when this member first heard from the leader in `target`.
    pub(super) catch_up_to: Index,
    /// Earliest time for sending more commands to the leader.
    pub(super) send_at: Option<Time>,
    /// Earliest time for requesting reads again.
    pub(super) read_at: Option<Time>,
    /// Time at which outstanding commands are sent again.
    pub(super) resend_at: Option<Time>,
    /// Time without progress before a resend.
    pub(super) resend_after: Duration,
    /// Number of resends since the last progress, up to [`RESEND_DOUBLINGS_MAX`].
    pub(super) resends: u32,
}

impl<S: StateMachine> ClientState<S> {
    pub(super) fn new(config: &ReplicaConfig, start: Start) -> ClientState<S> {
        ClientState {
            outgoing: Outgoing::new(config.id, start),
            reads: Reads::new(),
            leased: Vec::new(),
            leased_reads: 0,
            reply_bytes: 0,
            changes: Changes::new(config.timing.election),
            target: (Epoch::default(), None),
            catch_up_to: Index::ZERO,
            send_at: None,
            read_at: None,
            resend_at: None,
            resend_after: config.timing.election * RESEND_ELECTIONS,
            resends: 0,
        }
    }
}

/// A read that was answered under a lease.
struct Leased<S: StateMachine> {
    read: Read<S::Query>,
    valid_until: Time,
    index: Index,
    answer: S::Answer,
}

/// Commands of this member's clients and of other members, on their way into the log.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Commands that other members forwarded, for the next proposal.
    inbox: Vec<Forwarded>,
    /// Latest proposals, oldest first.
    sent: VecDeque<Proposal>,
    /// True if an older proposal than these may have been refused since the resend timer last expired.
    has_unknown_refusal: bool,
    /// For each sender, the first command that is refused because an earlier one was. Proposed after a gap,
    /// such commands would fill the log without effect.
    refused: LiteMap<NodeId, (Incarnation, u64)>,
    /// For each sender, the first command that is neither applied nor in this leader's backlog. Every refusal
    /// clears it, because the sender may then use the same numbers for other commands.
    accepted: LiteMap<NodeId, (Start, u64)>,
    /// Earliest time for the next proposal while the state machine has little room.
    pub(super) slow_until: Option<Time>,
    /// True if the last slow proposal had commands of other members.
    is_own_turn: bool,
}

/// Commands that another member forwarded.
#[derive(Debug)]
struct Forwarded {
    from: NodeId,
    incarnation: Incarnation,
    first: u64,
    commands: Vec<Bytes>,
    bytes: usize,
}

impl Forwarded {
    fn id(&self) -> BatchId {
        BatchId { from: self.from, incarnation: self.incarnation, first: self.first }
    }
}

/// Identity of a forwarded batch.
#[derive(Debug)]
struct BatchId {
    from: NodeId,
    incarnation: Incarnation,
    /// Sequence number of its first command.
    first: u64,
}

/// Contents of one proposal, needed if it is refused.
#[derive(Debug, Default)]
pub(super) struct Proposal {
    ticket: Ticket,
    /// First command of this member's own clients.
    own: Option<u64>,
    forwarded: Vec<BatchId>,
}

/// Messages from peers.
impl<S: StateMachine> Replica<S> {
    pub(super) fn on_peer(&mut self, now: Time, from: NodeId, message: PeerMessage, out: &mut Outbox<S>) {
        match message {
            PeerMessage::Protocol { synced, message } => {
                self.starts.heard(from, synced);
                self.drive(now, LogInput::Message { from, message }, out);
            }
            PeerMessage::Forward { incarnation, first, commands } => {
                self.on_forward(from, incarnation, first, commands, out);
            }
            PeerMessage::ForwardRefused { incarnation, first, why } => {
                if incarnation == self.start.incarnation {
                    self.clients.outgoing.on_refused(first);
                    self.on_own_refused(now, why, out);
                }
            }
            PeerMessage::SnapshotRequest(request) => self.on_snapshot_request(now, from, request, out),
            PeerMessage::SnapshotPart(part) => self.on_snapshot_part(now, from, *part, out),
            PeerMessage::SnapshotGone { id } => self.on_snapshot_gone(now, from, id),
            PeerMessage::Change { incarnation, number, change } => {
                self.on_peer_change(now, from, (incarnation, number), change, out);
            }
            PeerMessage::ChangeReply { incarnation, number, result } => {
                self.on_change_reply(from, (incarnation, number), result, out);
            }
            PeerMessage::LeaseAsks { incarnation, asks } => self.on_lease_asks(now, from, incarnation, asks),
            PeerMessage::LeaseHandover(handover) => self.leases.handovers.receive(now, handover),
            PeerMessage::LeaseAnswers { incarnation, answers } => {
                self.on_lease_answers(incarnation, answers, out);
            }
            PeerMessage::RangeRequest { index, from: start } => {
                self.on_range_request(now, from, index, start, out);
            }
            PeerMessage::RangeReply(reply) => self.on_range_reply(now, from, *reply, out),
            PeerMessage::Compare { after } => self.on_compare(after),
            PeerMessage::Digest { index, digest, is_copy } => {
                self.maybe_propose_comparison(
                    now,
                    &ComparisonEntry::Report { index, member: from, digest, is_copy },
                    out,
                );
            }
            PeerMessage::ProgressRequest => self.on_progress_request(from, out),
            PeerMessage::Progress { applied, is_leader } => self.on_progress(from, applied, is_leader),
            PeerMessage::Busy { leader } => {
                if self.log_status.leader == Some(leader) {
                    self.leases.on_peer_busy(now, self.config.timing.election);
                    self.drive(now, LogInput::Request(LogRequest::PeerBusy { peer: from }), out);
                }
            }
        }
    }

    pub(super) fn on_link_up(&mut self, now: Time, peer: NodeId, session: LinkSession, out: &mut Outbox<S>) {
        self.links.insert(peer);
        self.log.held.forget(peer);
        if self.clients.target.1 == Some(peer) {
            // Commands sent over the previous connection may be lost.
            self.clients.outgoing.rewind();
            self.clients.send_at = None;
            self.leases.resend();
        }
        self.ask_again_on(now, peer, out);
        self.drive(now, LogInput::LinkUp { peer, session }, out);
    }

    /// Queues a forwarded batch if its envelopes match the message, and all members understand its commands.
    pub(super) fn on_forward(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        first: u64,
        mut commands: Vec<Bytes>,
        out: &mut Outbox<S>,
    ) {
        let Some(start) = genuine(from, incarnation, first, &commands).filter(|_| from != self.config.id)
        else {
            return;
        };
        let is_valid =
            |it: &Bytes| dedup::open(it.clone()).is_ok_and(|(_, command)| self.may_propose(&command));
        if !commands.iter().all(is_valid) {
            // The sender retries, because it may only have applied a new version before this member.
            self.proposals.accepted.remove(&from);
            self.proposals.refused.insert(from, (incarnation, first));
            out.send(from, PeerMessage::ForwardRefused { incarnation, first, why: Refusal::Unsupported });
            return;
        }
        match self.proposals.refused.get(&from) {
            // The refused commands may have been applied since then, from an earlier copy.
            Some((sender, since))
                if *sender == incarnation
                    && first > self.state.metadata.dedup.next(from, start).max(*since) =>
            {
                let why = Refusal::Busy;
                out.send(from, PeerMessage::ForwardRefused { incarnation, first, why });
                return;
            }
            Some(_) => {
                self.proposals.refused.remove(&from);
            }
            None => {}
        }
        self.drop_copies(from, start, first, &mut commands);
        if !commands.is_empty() {
            let bytes = commands.iter().map(Bytes::len).sum();
            self.proposals.inbox.push(Forwarded { from, incarnation, first, commands, bytes });
        }
    }

    /// Removes the forwarded commands that are in the backlog already, which their copies would only
    /// lengthen.
    fn drop_copies(&mut self, from: NodeId, start: Start, first: u64, commands: &mut Vec<Bytes>) {
        let has_backlog = !self.proposals.inbox.is_empty() || self.applied() < self.log_status.last;
        let accepted = self.proposals.accepted.get(&from).filter(|(own, _)| has_backlog && *own == start);
        let accepted = accepted.map_or(0, |(_, next)| *next);

        // Commands behind a gap are skipped when they are applied, so their copies are needed.
        let count = commands.len() as u64;
        let next = accepted.max(self.state.metadata.dedup.next(from, start));
        let next = if first <= next { next.max(first.saturating_add(count)) } else { next };
        self.proposals.accepted.insert(from, (start, next));
        commands.drain(..accepted.saturating_sub(first).min(count) as usize);
    }

    pub(super) fn refuse_inbox(&mut self, leader: Option<NodeId>, out: &mut Outbox<S>) {
        if self.proposals.inbox.is_empty() {
            return;
        }
        self.proposals.accepted.clear();
        let why = Refusal::NotLeader { leader };
        for Forwarded { from, incarnation, first, .. } in self.proposals.inbox.drain(..) {
            out.send(from, PeerMessage::ForwardRefused { incarnation, first, why });
        }
    }
}

/// Requests of clients.
impl<S: StateMachine> Replica<S> {
    pub(super) fn requests(&self) -> usize {
        self.clients.outgoing.waiting()
            + self.clients.reads.waiting()
            + self.clients.leased.len()
            + self.clients.changes.waiting()
            + self.leases.waiting()
    }

    pub(super) fn on_client(
        &mut self,
        now: Time,
        ticket: Ticket,
        request: Request<S::Query>,
        out: &mut Outbox<S>,
    ) {
        let deadline = now + self.config.limits.request_timeout;
        let full = self.requests() >= self.config.limits.requests_max;
        let abstains = self.abstains();
        let is_untimed = matches!(request, Request::UntimedCommand(_));
        match request {
            // A member that abstains receives no committed entries. Its state may even be older than its
            // earlier answers: a crash may lose what the storage engine had not stored, and the log could not
            // restore it.
            Request::Command(_)
            | Request::UntimedCommand(_)
            | Request::Read(_)
            | Request::LocalRead(_)
            | Request::Lease { .. }
                if abstains || !self.is_state_trusted() =>
            {
                fail(ticket, ClientError::Damaged, out);
            }
            Request::Command(command) | Request::UntimedCommand(command) => {
                let waiting = self.clients.outgoing.bytes();
                let error = if command.len() > self.config.limits.command_bytes_max {
                    ClientError::TooLarge
                } else if self.log.is_full {
                    ClientError::DiskFull
                } else if full
                    || (waiting > 0 && waiting + command.len() > self.config.limits.request_bytes_max)
                {
                    ClientError::Busy
                } else if !self.may_propose(&command) {
                    ClientError::UnknownCommand
                } else {
                    self.clients.outgoing.push(ticket, command, deadline);
                    if is_untimed {
                        self.clients.outgoing.await_outcome_of_last();
                    }
                    return;
                };
                fail(ticket, error, out);
            }
            Request::Read(_) | Request::Change(_) | Request::Lease { .. } if full => {
                fail(ticket, ClientError::Busy, out);
            }
            Request::Read(query) => self.clients.reads.push(Read { ticket, query, deadline }),
            Request::LocalRead(query) => self.answer(ticket, query, out),
            Request::Change(change) => self.on_change(now, ticket, change, out),
            Request::Lease { model, lease, renews } => {
                self.on_lease_request(now, ticket, model, lease, renews)
            }
            Request::Members => {
                let outcome = Outcome::Changed { added: NodeId(0), members: self.process.members() };
                out.replies.push(Reply { ticket, outcome });
            }
        }
    }

    pub(super) fn answer(&mut self, ticket: Ticket, query: S::Query, out: &mut Outbox<S>) {
        if !self.is_state_trusted() {
            return fail(ticket, ClientError::Damaged, out);
        }
        if !self.has_room_for_replies() {
            return fail(ticket, ClientError::Busy, out);
        }
        match self.state.machine.query(query) {
            Ok(answer) => {
                self.clients.reply_bytes += S::answer_bytes(&answer);
                let outcome = Outcome::Answered { index: self.state.metadata.applied, answer };
                out.replies.push(Reply { ticket, outcome });
            }
            Err(error) => self.on_query_error(ticket, &error, out),
        }
    }

    fn on_query_error(&mut self, ticket: Ticket, error: &S::Error, out: &mut Outbox<S>) {
        self.on_state_error("the state machine cannot be read", error, out);
        if !self.stopped {
            fail(ticket, ClientError::Damaged, out);
        }
    }

    /// Refuses the waiting reads, and the commands that were not sent yet, because the state is not trusted.
    pub(super) fn refuse_waiting(&mut self, out: &mut Outbox<S>) {
        self.clients.outgoing.withdraw(|ticket| fail(ticket, ClientError::Damaged, out));
        self.clients.reads.expire(Time(u64::MAX), |ticket| fail(ticket, ClientError::Damaged, out));
    }

    /// Returns the reply to an applied command. If the response does not fit into memory or is not trusted,
    /// the client is told that the outcome is unknown.
    pub(super) fn applied_outcome(&mut self, index: Index, response: S::Response) -> Outcome<S> {
        let bytes = S::response_bytes(&response);
        if (bytes >= LARGE_RESPONSE_BYTES && !self.has_room_for_replies()) || !self.is_state_trusted() {
            return Outcome::Failed(ClientError::Timeout);
        }
        self.clients.reply_bytes += bytes;
        Outcome::Applied { index, response }
    }

    /// Checks the size of the replies since the last flush.
    fn has_room_for_replies(&self) -> bool {
        self.clients.reply_bytes < self.config.limits.reply_bytes_max
    }

    pub(super) fn expire(&mut self, now: Time, leader: Option<NodeId>, out: &mut Outbox<S>) {
        let own = self.config.id;
        let links = &self.links;
        let is_reachable = || leader.is_some_and(|leader| leader == own || links.contains(&leader));
        self.clients.outgoing.expire(now, |expired| match expired {
            Expired::Unknown(ticket) => fail(ticket, ClientError::Timeout, out),
            Expired::Withdrawn(ticket) if is_reachable() => fail(ticket, ClientError::Busy, out),
            Expired::Withdrawn(ticket) => fail(ticket, ClientError::NoLeader, out),
        });
        let unread = if leader.is_some() { ClientError::Timeout } else { ClientError::NoLeader };
        self.clients.reads.expire(now, |ticket| fail(ticket, unread, out));
    }
}

/// Commands on their way into the log.
impl<S: StateMachine> Replica<S> {
    /// Marks all unapplied commands to be sent again when the leader or the epoch has changed.
    pub(super) fn follow_leader(&mut self, status: &LogStatus) {
        let target = (status.epoch, status.leader);
        if target != self.clients.target {
            self.clients.target = target;
            self.clients.catch_up_to = status.committed_heard;
            self.clients.outgoing.rewind();
            self.leases.resend();
            self.proposals.refused.clear();
            self.proposals.accepted.clear();
            self.clients.resends = 0;
            (self.clients.send_at, self.clients.read_at, self.clients.resend_at) = (None, None, None);
        }
    }

    /// Clears elapsed timers, even without a leader. A deadline in the past would make the host call again
    /// and again.
    pub(super) fn end_waits(&mut self, now: Time) {
        let elapsed = |wait: &mut Option<Time>| wait.take_if(|at| *at <= now).is_some();
        elapsed(&mut self.clients.send_at);
        elapsed(&mut self.clients.read_at);
        elapsed(&mut self.proposals.slow_until);
        if elapsed(&mut self.clients.resend_at) {
            // A leader's commands are in its log unless they were refused. Copies would only lengthen the
            // backlog that delays them, which would then grow forever, even without clients.
            let LogStatus { leader, committed, last, .. } = self.log_status;
            let may_be_refused = std::mem::take(&mut self.proposals.has_unknown_refusal);
            if leader == Some(self.config.id) && committed < last && !may_be_refused {
                self.clients.resend_at = Some(now + self.clients.resend_after);
            } else if self.clients.outgoing.is_outstanding() {
                self.clients.resends = RESEND_DOUBLINGS_MAX.min(self.clients.resends + 1);
                self.clients.outgoing.rewind();
            }
        }
    }

    /// True if commands of this incarnation may be sent now.
    pub(super) fn may_send(&mut self, now: Time) -> bool {
        if self.log.writer.durable() < self.started || self.clients.send_at.is_some() || self.is_quarantined()
        {
            return false;
        }
        if self.clients.outgoing.has_more() && !self.clients.outgoing.is_outstanding() {
            self.clients.resend_at = Some(now + self.clients.resend_after * (1 << self.clients.resends));
        }
        true
    }

    /// Proposes the commands of other members and of this member's clients, in as few proposals as possible.
    pub(super) fn propose(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.proposals.inbox.is_empty() && !self.clients.outgoing.has_more() {
            return;
        }
        let room = self.state.machine.room_bytes();
        if room < SLOW_ROOM_BYTES && !self.is_quarantined() {
            return self.propose_slowly(now, room, out);
        }
        let mut proposal = Proposal::default();
        let mut commands = Vec::new();
        let mut bytes = 0;
        for mut batch in std::mem::take(&mut self.proposals.inbox) {
            if bytes > 0 && bytes + batch.bytes > BATCH_BYTES_MAX {
                self.propose_now(now, std::mem::take(&mut proposal), std::mem::take(&mut commands), out);
                bytes = 0;
            }
            bytes += batch.bytes;
            commands.append(&mut batch.commands);
            proposal.forwarded.push(batch.id());
        }
        while self.may_send(now)
            && let Some(batch) = self.clients.outgoing.next_batch()
        {
            let more = batch.envelopes.iter().map(Bytes::len).sum::<usize>();
            if proposal.own.is_some() || (bytes > 0 && bytes + more > BATCH_BYTES_MAX) {
                self.propose_now(now, std::mem::take(&mut proposal), std::mem::take(&mut commands), out);
                bytes = 0;
            }
            bytes += more;
            proposal.own = Some(batch.first);
            commands.extend(batch.envelopes);
        }
        if !commands.is_empty() {
            self.propose_now(now, proposal, commands, out);
        }
    }

    /// Proposes one batch and then pauses, because the disk cannot store the state as fast as it changes.
    /// Commands of this member's clients and of other members take turns.
    fn propose_slowly(&mut self, now: Time, room: usize, out: &mut Outbox<S>) {
        if self.proposals.slow_until.is_some() {
            return;
        }
        let is_own_turn = self.proposals.is_own_turn || self.proposals.inbox.is_empty();
        let own = if is_own_turn && self.may_send(now) { self.clients.outgoing.next_batch() } else { None };
        self.proposals.is_own_turn = own.is_none();
        let mut proposal = Proposal::default();
        let commands = match own {
            Some(batch) => {
                proposal.own = Some(batch.first);
                batch.envelopes
            }
            None if self.proposals.inbox.is_empty() => return,
            None => {
                let batch = self.proposals.inbox.remove(0);
                proposal.forwarded.push(batch.id());
                batch.commands
            }
        };
        let bytes = commands.iter().map(Bytes::len).sum();
        self.proposals.slow_until = Some(now + slow_pause(bytes, room));
        self.propose_now(now, proposal, commands, out);
    }

    pub(super) fn propose_now(
        &mut self,
        now: Time,
        mut proposal: Proposal,
        mut commands: Vec<Bytes>,
        out: &mut Outbox<S>,
    ) {
        let advanced = |(at, WallTime(ms))| WallTime(ms.saturating_add(now.since(at).as_millis() as u64));
        dedup::stamp(&mut commands, self.wall_clock.map(advanced).unwrap_or_default());
        let ticket = self.ticket();
        proposal.ticket = ticket;
        if self.proposals.sent.len() == PROPOSALS_MAX {
            self.proposals.sent.pop_front();
        }
        self.proposals.sent.push_back(proposal);
        self.drive(now, LogInput::Request(LogRequest::Propose { ticket, commands }), out);
    }

    /// Forwards client commands to the leader.
    pub(super) fn forward(&mut self, now: Time, leader: Option<NodeId>, out: &mut Outbox<S>) {
        if !self.clients.outgoing.has_more() {
            return;
        }
        let Some(leader) = leader.filter(|leader| *leader != self.config.id && self.links.contains(leader))
        else {
            return;
        };
        if !self.may_send(now) {
            return;
        }
        while let Some(batch) = self.clients.outgoing.next_batch() {
            let incarnation = self.start.incarnation;
            let first = batch.first;
            let commands = batch.envelopes;
            out.send(leader, PeerMessage::Forward { incarnation, first, commands });
        }
    }

    /// Handles the refusal of a proposal, a batch of reads, or a change.
    pub(super) fn on_refused(&mut self, now: Time, ticket: Ticket, why: Refusal, out: &mut Outbox<S>) {
        if let Ok(at) = self.proposals.sent.binary_search_by_key(&ticket, |proposal| proposal.ticket) {
            let proposal = self.proposals.sent.remove(at).expect("just found");
            for BatchId { from, incarnation, first } in proposal.forwarded {
                self.proposals.accepted.remove(&from);
                self.proposals.refused.insert(from, (incarnation, first));
                out.send(from, PeerMessage::ForwardRefused { incarnation, first, why });
            }
            if let Some(first) = proposal.own {
                self.clients.outgoing.on_refused(first);
                self.on_own_refused(now, why, out);
            }
            return;
        }
        if self.proposals.sent.front().is_none_or(|it| ticket < it.ticket) {
            self.proposals.has_unknown_refusal = true;
            self.proposals.accepted.clear();
        }
        if self.on_change_refused(now, ticket, why, out) {
            return;
        }
        self.leases.on_refused(ticket);
        let error = match why {
            Refusal::NotLeader { .. } | Refusal::LeadershipLost => {
                if self.clients.reads.ask_again(ticket) {
                    self.clients.read_at = Some(now + self.config.timing.heartbeat);
                }
                return;
            }
            Refusal::Busy => ClientError::Busy,
            Refusal::DiskFull => ClientError::DiskFull,
            Refusal::Damaged => ClientError::Damaged,
            Refusal::Unsupported | Refusal::Change(_) => ClientError::NoLeader,
        };
        for read in self.clients.reads.refuse(ticket) {
            fail(read.ticket, error, out);
        }
    }

    /// Delays the commands of this member's clients after a refusal. If the leader's disk is full, commands
    /// that were never sent fail.
    pub(super) fn on_own_refused(&mut self, now: Time, why: Refusal, out: &mut Outbox<S>) {
        self.clients.send_at = Some(now + self.config.timing.heartbeat);
        if why == Refusal::DiskFull {
            self.clients.outgoing.withdraw(|ticket| fail(ticket, ClientError::DiskFull, out));
        }
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn ask_reads(&mut self, now: Time, out: &mut Outbox<S>) {
        if !self.clients.reads.has_queued() || self.clients.read_at.is_some() {
            return;
        }
        let ticket = self.ticket();
        self.clients.reads.ask(ticket);
        self.drive(now, LogInput::Request(LogRequest::Read { ticket }), out);
    }

    pub(super) fn serve_reads(&mut self, out: &mut Outbox<S>) {
        while let Some((reads, valid_until)) = self.clients.reads.next_served(self.state.metadata.applied) {
            for read in reads {
                match valid_until {
                    None => self.answer(read.ticket, read.query, out),
                    Some(valid_until) => self.answer_leased(read, valid_until, out),
                }
            }
        }
    }

    /// Reads the state under a lease. [`Replica::end_leased`] checks afterwards whether the lease was still
    /// valid.
    fn answer_leased(&mut self, read: Read<S::Query>, valid_until: Time, out: &mut Outbox<S>) {
        if !self.is_state_trusted() {
            return fail(read.ticket, ClientError::Damaged, out);
        }
        if !self.has_room_for_replies() {
            return fail(read.ticket, ClientError::Busy, out);
        }
        let index = self.state.metadata.applied;
        match self.state.machine.query(read.query.clone()) {
            Ok(answer) => {
                self.clients.reply_bytes += S::answer_bytes(&answer);
                self.clients.leased.push(Leased { read, valid_until, index, answer });
            }
            Err(error) => self.on_query_error(read.ticket, &error, out),
        }
    }

    /// Sends the answers whose leases are still valid, and queues the other reads again.
    pub(super) fn end_leased(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.clients.leased.is_empty() {
            return;
        }
        for Leased { read, valid_until, index, answer } in self.clients.leased.drain(..) {
            if now < valid_until {
                self.clients.leased_reads += 1;
                out.replies.push(Reply { ticket: read.ticket, outcome: Outcome::Answered { index, answer } });
            } else {
                self.clients.reads.push_back(read);
            }
        }
    }
}

/// Returns the pause after a slow proposal of `bytes` bytes.
fn slow_pause(bytes: usize, room: usize) -> Duration {
    let micros = SLOW_ROOM_TIME.as_micros() * bytes as u128 / room.max(1) as u128;
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)).min(SLOW_PAUSE_MAX)
}

/// Returns the start of the member that forwarded these commands; `None` if an envelope contradicts the
/// message.
fn genuine(from: NodeId, incarnation: Incarnation, first: u64, commands: &[Bytes]) -> Option<Start> {
    let mut start = None;
    for (i, envelope) in commands.iter().enumerate() {
        let (sender, _) = dedup::open(envelope.clone()).ok()?;
        let expected = (from, incarnation, first.checked_add(i as u64)?);
        let claimed = (sender.member, sender.start.incarnation, sender.sequence);
        if claimed != expected || *start.get_or_insert(sender.start) != sender.start {
            return None;
        }
    }
    start
}

//! Multi-Paxos: consensus on a sequence of slots, each by Paxos, with one ballot for all of them.
//!
//! # The idea
//!
//! Read [`crate::paxos`] first: it is the protocol for one value. Multi-Paxos chooses a value for each *slot*
//! of a log, and each slot is a separate instance of Paxos. Phase 1 does not depend on the value, so a
//! proposer *prepares* one *ballot* for all slots at once. As long as nobody prepares a higher one, it is the
//! *distinguished proposer*, or leader. It then needs only one round of phase 2 for each value.
//!
//! # Why it is safe
//!
//! Each slot is safe by the argument for Paxos. A value is *chosen* when a quorum has accepted it under one
//! ballot. A proposer proposes a value at a slot only after a quorum has promised its ballot. If values were
//! accepted there, it proposes the one with the highest ballot. A quorum that promises intersects every
//! quorum that has accepted. So once a value is chosen, every higher ballot proposes the same value. A slot
//! is executed only after all earlier ones are chosen, so all members execute the same sequence.
//!
//! Promises and accepted values are durable before anybody hears of them. This includes the proposer's own,
//! which it counts when the message to itself has returned. A restarted proposer never reuses a ballot,
//! because its own promise was durable first. That is why an Accept may be sent before the proposer's own
//! disk has the values (see `send_accept`).
//!
//! # Sources
//!
//! - Leslie Lamport, *Paxos Made Simple*, 2001: section 3 is the protocol for many instances
//! - Robbert van Renesse and Deniz Altinbuken, *Paxos Made Moderately Complex*, 2015: the state of an
//!   implementation
//! - Tushar Chandra et al., *Paxos Made Live*, 2007: snapshots, damaged disks, and a stable master
//! - Harald Ng et al., *OmniPaxos*, EuroSys 2023: partial connectivity
//!
//! # Differences from the sources
//!
//! - **An acceptor's log has no gaps.** An acceptor accepts a slot only if it has accepted all earlier slots
//!   under the same ballot, or knows that they are chosen. So one number describes its progress, and hosts
//!   store a log without gaps. In return, a lost Accept delays the ones after it until it is repeated, as it
//!   would on any ordered connection. The logs of a quorum have no gaps, so phase 1 finds none, and a new
//!   leader does not need no-ops to fill them. It still proposes one no-op at the end: when that is chosen,
//!   the leader knows that all slots of its predecessors are chosen.
//! - **Values after an accepted slot are kept**, unlike in Raft. They were accepted under lower ballots and
//!   may have been chosen. They are written again in the same record, because a record replaces everything
//!   after its first position.
//! - **A value contains the ballot of its first proposal.** So all members report the same epoch for a chosen
//!   value, however often it was proposed again. A new proposal costs a round of messages and a write, but
//!   only for the slots that were open at a change of leaders.
//! - **Learning.** The leader announces the last chosen slot. An acceptor may hold another value there,
//!   accepted under a lower ballot. So it regards a slot as chosen only if it accepted the slot under this
//!   leader's ballot, or already knew. The number is stored with the next values, so that after a restart
//!   only the open slots need another phase 2.
//! - **The leader also sends chosen values to lagging members by Accept.** It is always safe to propose a
//!   chosen value again. A candidate that lags fetches the chosen values by Prepare before it leads.
//! - **Elections.** All waits are random. A *probe* asks whether a quorum would promise, before a ballot is
//!   used. Acceptors stick to a leader from which they hear. So a member that returns after a partition
//!   does not depose anybody, and duels end. Safety does not depend on any of this.
//! - **Membership changes** use the window of α slots of section 3, with one change at a time; see
//!   `membership.rs` and `change.rs`. Values that phase 1 finds beyond the window wait like commands.
//! - **Damaged disks.** An acceptor that lost accepted values but knows its promise receives the values again
//!   before it promises anything; see `recovery.rs`.
//! - A leader steps down if it does not hear from a quorum, if its disk stalls, and if it meets a higher
//!   ballot. An acceptor whose disk is busy answers heartbeats at once, so that its leader does not step
//!   down. It stops doing so when the disk has completed nothing for five election timeouts.
//!
//! Phase 1 transfers the missing values, so **any member that reaches a quorum can lead**, however far its
//! log is behind. Raft does not have this property (the constrained election of *OmniPaxos*).
//!
//! # Failure model
//!
//! Messages may be lost, duplicated, reordered and delayed without bound. Members crash and return with their
//! disks. Notifications about connections only speed up recovery. Peers are honest but may be faulty:
//! impossible messages are ignored and counted.
//!
//! # Limitations
//!
//! - There are no leases: a read always needs a quorum. There are no priorities.
//! - A member whose disk may have lost a promise abstains permanently and must be replaced.
//! - A member that lost values receives them again. If a majority is damaged at the same time, no leader can
//!   be elected, even if the remaining values together are complete.
//! - A member that is removed while it is unreachable does not learn this from the others, which ignore it.

mod acceptor;
mod change;
mod host;
mod leader;
mod leadership_transfer;
mod log;
mod membership;
mod message;
mod progress;
mod proposer;
mod read;
mod record;
mod recovery;
mod state;
mod view;

pub use message::{Accept, Accepted, Message, Promise};
pub use record::{HardState, Pvalue, Record, Value, Values};

use crate::ballot::{Ballot, ID_BOUND};
use crate::contract::{Effects, Input, Process, Recovery, StorageFault};
use crate::delivery::Delivery;
use crate::election_timer::ElectionTimer;
use crate::fingerprint::Fingerprint;
use crate::host_read::HostRead;
use crate::log::{
    ENTRY_BYTES, Index, LogAnswer, LogAsk, LogBase, LogConfig, LogEvent, LogRequest, Payload, Refusal, Role,
    Ticket,
};
use crate::loopback::Loopback;
use crate::reading::Forwarding;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use leadership_transfer::LeadershipTransfer;
use log::Log;
use membership::Membership;
use proposer::Stickiness;
use recovery::Repair;
use state::{Participation, State};

/// Configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Configuration common to all replicated logs. The heartbeat must be above zero, the election timeout
    /// above the heartbeat, and every id below [`crate::ballot::ID_BOUND`].
    pub common: LogConfig,
}

/// A member: proposer, acceptor and learner.
#[derive(Clone, Debug)]
pub struct MultiPaxos {
    config: LogConfig,
    membership: Membership,
    /// All other members at the end of the last step, in ascending order.
    peers: Vec<NodeId>,
    /// True if peers and host must be notified of a membership change.
    members_changed: bool,
    rng: Rng,
    /// Time of the current step.
    now: Time,

    /// Promised ballot and related flags. Changes of a step are recorded at its end.
    hard: HardState,
    /// Last recorded value of `hard`.
    hard_recorded: HardState,
    /// Highest round seen in any ballot. New ballots use a higher one.
    round_seen: u64,
    log: Log,
    /// Last slot up to which all were accepted under the promised ballot, or are chosen.
    upto: Index,
    /// Ballot under which values were last written.
    writing: Ballot,
    repair: Repair,
    loopback: Loopback,
    storage_full: bool,
    /// Highest chosen slot that a leader has announced.
    chosen_heard: Index,
    delivery: Delivery,
    /// Request to the host for values that a lagging peer or a proposer needs.
    catch_up: HostRead,
    /// Proposer that waits for values that are not in memory, and the first slot whose value it needs.
    promise_wanted: Option<(NodeId, Index)>,

    state: State,
    leader: Option<NodeId>,
    stickiness: Stickiness,
    election_timer: ElectionTimer,

    transfer: Option<LeadershipTransfer>,
    /// Reads forwarded to the leader.
    forwarding: Forwarding,
    reported: Option<(Role, Ballot, Option<NodeId>)>,
    ignored: u64,
}

impl Process for MultiPaxos {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = LogRequest;
    type Ask = LogAsk;
    type Answer = LogAnswer<Record>;
    type Event = LogEvent;
    type Base = LogBase;

    fn recover(
        config: Config,
        from: Recovery<'_, Record>,
        base: LogBase,
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        let config = config.common;
        config.timing.check();
        let ids = config.members.iter().chain([&config.id]);
        assert!(ids.into_iter().all(|id| id.0 < ID_BOUND), "ids must be below {ID_BOUND}");
        assert!(config.limits.alpha > 0, "alpha must be above zero: no slot could be open");
        let joined = matches!(from, Recovery::Join) || !config.members.contains(&config.id);
        let mut member = MultiPaxos::blank(config, joined, &base, now);
        match from {
            Recovery::First | Recovery::Join => {}
            Recovery::Resume { records } => {
                member.stickiness.silent_until = now + member.config.timing.election;
                member.replay(&base, false, &mut records.map(Some), out);
            }
            Recovery::Damaged { records } => {
                member.stickiness.silent_until = now + member.config.timing.election;
                member.replay(&base, true, records, out);
            }
        }
        if member.hard.repairing {
            member.repair.nonce = member.rng.next();
        }
        member.resume_at(base.applied);
        member.settle(out);
        member
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        self.now = self.now.max(now);
        match input {
            Input::Message { from, message } => self.on_message(from, message, out),
            Input::LinkUp { peer, .. } => self.on_link_up(peer, out),
            Input::LinkDown { peer } => self.on_link_down(peer),
            Input::Request(request) => self.on_request(request, out),
            Input::Answer(answer) => self.on_answer(answer, out),
            Input::StorageFault(fault) => self.on_storage_fault(fault, out),
            Input::Timeout => self.on_timeout(out),
        }
        self.settle(out);
    }

    fn deadline(&self) -> Option<Time> {
        let own = match &self.state {
            State::Leader(leader) => {
                let own = leader.heartbeat_deadline.min(leader.quorum_deadline);
                Some(self.loopback.stalls_at(&self.config.timing).map_or(own, |disk| own.min(disk)))
            }
            State::Preparing(phase1) => Some(self.election_timer.deadline.min(phase1.repeat_at)),
            State::Follower | State::Probing(_) => {
                self.may_campaign().then_some(self.election_timer.deadline)
            }
        };
        let transfer = self.transfer.as_ref().map(|transfer| transfer.deadline);
        let forwarding = self.forwarding.deadline(&self.config.timing);
        [own, transfer, forwarding, self.delivery.read.retry(), self.catch_up.retry()]
            .into_iter()
            .flatten()
            .min()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.digest(now, digest);
    }
}

/// Recovery.
impl MultiPaxos {
    fn blank(config: LogConfig, joined: bool, base: &LogBase, now: Time) -> MultiPaxos {
        let point = base.snapshot.clone().unwrap_or_default();
        let start = point.index;
        let alpha = config.limits.alpha as u64;
        let membership = Membership::after(&point, &config.members, joined, alpha);
        let uncertain = membership.is_none();
        let mut member = MultiPaxos {
            membership: membership.unwrap_or_else(|| Membership::first(&[], true, alpha)),
            peers: Vec::new(),
            members_changed: true,
            rng: Rng::new(config.seed),
            now,
            hard: HardState { joined, uncertain, ..HardState::default() },
            hard_recorded: HardState::default(),
            round_seen: 0,
            log: Log::after(point),
            upto: start,
            writing: Ballot::ZERO,
            repair: Repair::default(),
            loopback: Loopback::default(),
            storage_full: false,
            chosen_heard: Index::ZERO,
            delivery: Delivery::after(start),
            catch_up: HostRead::Idle,
            promise_wanted: None,
            state: State::Follower,
            leader: None,
            stickiness: Stickiness { contact: None, silent_until: now },
            election_timer: ElectionTimer { wait: config.timing.election, deadline: now },
            transfer: None,
            forwarding: Forwarding::default(),
            reported: None,
            ignored: 0,
            config,
        };
        member.forwarding = Forwarding::starting_at(member.rng.next());
        member.draw_election_wait();
        member.election_timer.restart(now);
        member
    }

    /// Maximum number of open slots.
    fn alpha(&self) -> u64 {
        self.config.limits.alpha as u64
    }

    fn participation(&self) -> Participation {
        match self.hard {
            HardState { uncertain: true, .. } => Participation::Abstaining,
            HardState { repairing: true, .. } => Participation::Repairing,
            _ if self.membership.is_voter(self.config.id) && !self.has_forgotten() => Participation::Acceptor,
            _ => Participation::Learner,
        }
    }

    fn is_leader(&self) -> bool {
        matches!(self.state, State::Leader(_))
    }

    /// True if this member may have made promises under its id that its disk does not contain: its disk was
    /// created for a joining member, but the id belongs to a founder.
    fn has_forgotten(&self) -> bool {
        self.hard.joined && self.config.members.contains(&self.config.id)
    }

    /// True if this member's promises would be complete. Its own configuration does not matter, because the
    /// proposer may know a newer one.
    fn may_promise(&self) -> bool {
        !self.hard.uncertain && !self.hard.repairing && !self.has_forgotten()
    }
}

/// Inputs.
impl MultiPaxos {
    fn on_message(&mut self, from: NodeId, message: Message, out: &mut Effects<Self>) {
        let to_itself = from == self.config.id;
        if to_itself {
            self.loopback.on_returned(self.now);
        }
        // A leader that is being removed leads until the others have sealed the change. A removed member
        // still reports its progress.
        let expected = from == self.hard.ballot.id || self.peers.contains(&from) || self.peer(from).is_some();
        let excluded = self.membership.excludes(from) && !expected;
        if !to_itself && excluded || !message.is_plausible() {
            self.ignored += 1;
            return;
        }
        if self.hard.uncertain {
            return self.on_message_abstaining(from, &message);
        }
        match message {
            Message::Willing { ballot } => self.on_willing(from, ballot, out),
            Message::Promise(promise) => self.on_promise(from, promise, out),
            Message::Accepted(accepted) if to_itself => self.on_stored(accepted, out),
            _ if to_itself => self.ignored += 1,
            Message::Probe { alpha, .. } | Message::Prepare { alpha, .. } if alpha != self.alpha() => {
                self.ignored += 1;
            }
            Message::Probe { ballot, .. } => self.on_probe(from, ballot, out),
            Message::Prepare { ballot, from: first, transfer, .. } => {
                self.on_prepare(from, ballot, first, transfer, out);
            }
            Message::Accept(accept) => self.on_accept(from, accept, out),
            Message::Accepted(accepted) => self.on_accepted(from, accepted, out),
            Message::Preempted { promised } => self.on_preempted(promised, out),
            Message::Compacted { ballot, base } => self.on_compacted(from, ballot, base, out),
            Message::TakeOver { ballot } => self.on_take_over(from, ballot, out),
            Message::ReadIndex { batch } => self.on_read_index(from, batch, out),
            Message::ReadIndexReply { batch, index } => self.on_read_index_reply(from, batch, index, out),
            Message::RequestLogEnd { nonce } => self.on_request_log_end(from, nonce, out),
            Message::LogEnd { nonce, ballot, last } => self.on_log_end(from, nonce, ballot, last),
        }
    }

    /// Handles a message at a member that abstains. It promises nothing, and only notes the leader so that
    /// clients can find it.
    fn on_message_abstaining(&mut self, from: NodeId, message: &Message) {
        if let Message::Accept(accept) = message
            && accept.ballot >= self.hard.ballot
            && accept.ballot.id == from
        {
            self.hard.ballot = accept.ballot;
            self.leader = Some(from);
        }
    }

    fn on_request(&mut self, request: LogRequest, out: &mut Effects<Self>) {
        match request {
            LogRequest::Propose { ticket, commands } => self.on_propose(ticket, commands, out),
            LogRequest::Read { ticket } => self.on_read(ticket, out),
            LogRequest::Applied { index } => self.delivery.on_applied(index),
            LogRequest::Redeliver { after } => self.delivery.rewind(after),
            LogRequest::Compact { point } => self.on_compact(point, out),
            LogRequest::TransferLeadership { ticket, to } => self.on_transfer(ticket, to, out),
            LogRequest::ChangeMembership { ticket, change } => self.on_change(ticket, change, out),
            LogRequest::PeerBusy { peer } => self.on_peer_busy(peer),
            LogRequest::Resumed { after } => self.on_resumed(after),
        }
    }

    fn on_propose(&mut self, ticket: Ticket, commands: Vec<Bytes>, out: &mut Effects<Self>) {
        if let Some(why) = Refusal::of_disk(self.hard.uncertain, self.storage_full) {
            return self.refuse(ticket, why, out);
        }
        let State::Leader(leader) = &mut self.state else {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        };
        if commands.is_empty() {
            self.ignored += 1;
            return;
        }
        let cost: usize = commands.iter().map(|command| command.len() + ENTRY_BYTES).sum();
        let open = self.log.open_bytes() + leader.waiting.bytes();
        let room = self.config.limits.uncommitted_bytes_max.saturating_sub(open);
        // A proposal that is larger than the limit is accepted alone. Otherwise it could never be.
        let full = cost > room && open > 0;
        if full || self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Busy, out);
        }
        leader.wait_to_propose(self.hard.ballot, commands.into_iter().map(Payload::Command));
    }

    fn on_storage_fault(&mut self, fault: StorageFault, out: &mut Effects<Self>) {
        self.storage_full = fault == StorageFault::Full;
        if self.storage_full && !matches!(self.state, State::Follower) {
            // A leader that cannot accept values steps down, so that another can lead.
            self.become_follower(self.hard.ballot, None, out);
        }
        if !self.storage_full {
            self.election_timer.restart(self.now);
        }
    }

    fn on_timeout(&mut self, out: &mut Effects<Self>) {
        self.check_disk(out);
        self.check_quorum(out);
        if let State::Leader(leader) = &mut self.state {
            // Not only with heartbeats: reads postpone their deadline. `quorum_deadline` ensures a timeout in
            // every election timeout. Only here, because handlers of messages use positions in the list.
            leader.progress.retain(|peer| !peer.is_gone(self.now, self.config.timing.election));
            if self.now >= leader.heartbeat_deadline {
                self.send_heartbeats(out);
                // The current round of reads may have waited for a member that was removed.
                self.maybe_confirm_round(out);
            }
            self.check_barred(out);
        }
        if !self.is_leader() && self.now >= self.election_timer.deadline {
            if self.may_campaign() {
                self.become_probing(out);
            } else if matches!(self.state, State::Preparing(_)) {
                // Phase 1 has shown that this member was removed.
                self.become_follower(self.hard.ballot, None, out);
            }
        }
        if matches!(&self.state, State::Preparing(phase1) if self.now >= phase1.repeat_at) {
            self.repeat_prepare(out);
        }
        self.check_transfer(out);
        self.retry_forwarded_reads(out);
        self.delivery.read.maybe_retry(self.now);
        self.catch_up.maybe_retry(self.now);
    }
}

/// The end of every step, and shared helpers.
impl MultiPaxos {
    /// Ends a step: delivers chosen values, evicts values from memory, requests values from the host, and
    /// records and reports what has changed.
    fn settle(&mut self, out: &mut Effects<Self>) {
        self.advance_change(out);
        self.propose_waiting(out);
        self.maybe_end_repair();
        if self.members_changed {
            self.sync_members(out);
        }
        self.deliver(out);
        self.log.evict(self.delivery.applied(), self.config.limits.tail_bytes_max);
        self.ask_for_catch_up(out);
        assert!(self.hard.ballot >= self.hard_recorded.ballot, "the promised ballot never decreases");
        assert!(self.log.base() <= self.log.chosen(), "a snapshot covers only chosen values");
        if self.hard != self.hard_recorded {
            // In the same step as the values that were accepted under it, so that they become durable
            // together.
            out.record(Record::Promised(self.hard));
            self.hard_recorded = self.hard;
        }
        let role = (self.role(), self.hard.ballot, self.leader);
        if self.reported != Some(role) {
            self.reported = Some(role);
            let (role, ballot, leader) = role;
            // Early: it reports what this incarnation knows, and promises nothing. A leader's own promise was
            // durable before it asked for others, and those for another leader are on a quorum's disks. A
            // candidate's own is not, but a crash ends its candidacy.
            out.event_early(LogEvent::Role { role, epoch: ballot.epoch(), leader });
        }
        assert!(
            (self.delivery.delivered() <= self.log.ready() || self.hard.repairing)
                && self.log.chosen() <= self.upto
                && self.upto <= self.log.last()
                && self.log.stored() <= self.log.last(),
            "the log's marks are in order"
        );
    }

    fn send_to_self(&mut self, message: Message, out: &mut Effects<Self>) {
        self.loopback.send(self.config.id, self.now, message, out);
    }

    /// True if a message to itself has waited for the disk for an election timeout.
    fn is_disk_stalled(&self) -> bool {
        self.loopback.is_stalled(self.now, &self.config.timing)
    }

    fn refuse(&self, ticket: Ticket, why: Refusal, out: &mut Effects<Self>) {
        // Early: a refused request has left no record, so the refusal stays true after a crash.
        out.event_early(LogEvent::Refused { ticket, why });
    }
}

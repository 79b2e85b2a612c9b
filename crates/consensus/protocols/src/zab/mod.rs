//! Zab: the atomic broadcast protocol of ZooKeeper.
//!
//! # The idea
//!
//! One *leader* makes proposals. Every member's *history* becomes a prefix of one sequence, which consists of
//! the proposals of this leader and its predecessors. Each leader has its own *epoch*. A proposal is
//! identified by its *zxid*: the epoch and a counter. It is committed when a quorum has stored it durably.
//!
//! The characteristic part of Zab is the change of leaders. Before a new leader proposes anything, it goes
//! through these phases:
//!
//! - *Discovery* (section III.A of the paper): a quorum promises a new epoch, which is larger than all that
//!   its members have promised before, and thereby not to follow an older leader. The leader adopts the
//!   newest history in that quorum, which contains everything that was ever committed.
//! - *Synchronisation* (III.B): the leader brings a quorum to the same history, followed by NEWLEADER. When a
//!   quorum has stored it, all of it is committed at once, and the leader is *established*.
//! - *Broadcast* (III.C): only now does the leader make proposals, which extend that history.
//!
//! So the history of earlier epochs is settled as a whole, before the first new proposal. A proposal is never
//! committed without everything that its leader had seen (*primary order*), and no old entry is committed by
//! counting.
//!
//! *Fast leader election* selects the prospective leader. It is only a hint, and nothing in it is durable.
//!
//! # Why it is safe
//!
//! Two numbers are durable in addition to the history. *acceptedEpoch* is the last promised epoch.
//! *currentEpoch* is the last epoch whose initial history was completely adopted. Histories are compared by
//! currentEpoch, then by their last zxid.
//!
//! *One leader per epoch.* Each member of a quorum promises an epoch once, durably. Its proposer has promised
//! it durably before it tells anybody, so no later incarnation proposes the same epoch. Hence a zxid
//! identifies one proposal and determines the history before it.
//!
//! *No committed proposal is lost.* Let a proposal be committed in epoch e. A quorum stored it, with
//! currentEpoch e. Take the first later epoch whose chosen history lacks it. Its quorum has a common member
//! with the quorum that stored the proposal. In between, that member followed only leaders whose histories
//! contained the proposal, and these leaders removed only entries that were not in their own histories. So
//! the member still has the proposal, and its currentEpoch is at least e. The chosen history has a
//! currentEpoch at least as large. There are two cases:
//!
//! - It is larger. Then its owner adopted the complete initial history of an epoch after e, which contained
//!   the proposal, and has followed only such leaders since.
//! - It is equal. Then the chosen history is a prefix of one that contains the proposal. By its last zxid it
//!   is at least as long as one that reaches the proposal.
//!
//! In both cases the chosen history contains the proposal: a contradiction.
//!
//! The argument requires that currentEpoch rises only when the history is present. A follower appends the
//! NEWLEADER entry and raises currentEpoch in one step, after the steps with the history, and acknowledges
//! when all of that is durable. (ZOOKEEPER-4643, -4646 and -4685 each violated one of these three rules.)
//! Synchronisation need not be atomic: a member that crashes in the middle has, under its old currentEpoch, a
//! prefix of a history that contains all committed entries that it had.
//!
//! # Sources
//!
//! - Junqueira, Reed and Serafini, *Zab: High-performance broadcast for primary-backup systems*, DSN 2011
//! - "Zab 1.0" in ZooKeeper's wiki, and the classes `Leader`, `Learner` and `FastLeaderElection`. Their
//!   message names are used here; FOLLOWERINFO is CEPOCH in the paper, LEADERINFO is NEWEPOCH.
//! - Shraer, Reed, Malkhi and Junqueira, *Dynamic Reconfiguration of Primary/Backup Clusters*, USENIX ATC
//!   2012
//!
//! # Differences from the sources
//!
//! - **The newest history is fetched**, as in phase 1 of the paper. In Zab 1.0 a prospective leader that
//!   meets a newer history gives up, and relies on the election to find the member that has it. That member
//!   may not reach a quorum (the constrained election of *OmniPaxos*, EuroSys 2023). Here any member that
//!   reaches a quorum can lead.
//! - **NEWLEADER is an entry** of the history: a no-op, the first of its epoch. It is acknowledged like any
//!   other position, and commits everything before it. Every history that has seen an established epoch shows
//!   it.
//! - **The counter of a zxid does not restart** in each epoch. It is the position in the log.
//! - **No message relies on FIFO channels.** Messages may be lost, repeated and reordered. From DIFF on, a
//!   message contains its epoch and its position; see `follower.rs`. A lost proposal is detected by a gap, or
//!   by the last position in the next PING. The follower then requests the missing entries (`Resync`). After
//!   a *reconnection* the leader restarts synchronisation from the last acknowledged entry with a DIFF. This
//!   is not necessary, only faster than the next PING.
//! - **A TRUNC is not durable by itself.** It becomes durable with the entry that replaces the removed ones,
//!   in one record. A crash in between restores the old history, which is as good as before. (ZOOKEEPER-2845,
//!   -4785, -4925 and -5094 are about histories with gaps, or with acknowledged entries removed.) A TRUNC
//!   names the history for which it was made, so that a late one removes nothing.
//! - **acceptedEpoch is stored with the name of its leader**, so that a lost ACKEPOCH can be sent again.
//! - **Proposals and PINGs also contain the commit index.** A COMMIT is sent at once if there is no other
//!   message.
//! - **Proposals are sent before the leader's own disk has them.** The leader counts itself by a message to
//!   itself. A leader that crashes and loses proposals never proposes in that epoch again, because it needs a
//!   larger one.
//! - **In the election** only the candidate counts votes, and announces that it leads. Between equal
//!   histories, the member that started the round wins. A member that did not hear from a quorum in the last
//!   round does not vote for itself. So voters follow a member that reaches a quorum, in all three partial
//!   topologies of *OmniPaxos*. There is no wait for better votes, because discovery does not need it.
//! - **`sync` asks a quorum**; see `read.rs`.
//! - A leader that meets a promise of a later epoch steps down to get a new epoch. ZooKeeper excludes that
//!   follower until the next election. Epochs rise only through the FOLLOWERINFO of a quorum, so a member
//!   that returns after a partition disrupts nobody.
//! - A separate entry activates a membership change; see `change.rs`.
//! - A follower whose disk is busy answers PINGs at once, without acknowledging anything, so that its leader
//!   does not step down. It stops doing so when the disk has completed nothing for five election timeouts.
//!
//! # Failure model
//!
//! Messages may be lost, duplicated, reordered and delayed without bound. Peers are honest but may be faulty:
//! impossible messages are ignored and counted. A leader steps down if it does not hear from a quorum for an
//! election timeout, or if its disk stalls or is full.
//!
//! # Limitations
//!
//! - There are no reads under a lease: [`LogConfig::lease`] is ignored, and every read asks a quorum.
//! - There are no hierarchical or weighted quorums, and observers do not relay to others.
//! - A member whose disk may have lost a promise abstains permanently. It must be removed and replaced.
//! - A member that only lost entries receives them again (see `repair.rs`). If a majority is damaged at the
//!   same time, no leader can be elected.

mod broadcast;
mod change;
mod discovery;
mod election;
mod follower;
mod history;
mod host;
mod leadership_transfer;
mod learner;
mod message;
mod read;
mod record;
mod recovery;
mod repair;
mod state;
mod view;

pub use message::{Message, Notification, State, Vote};
pub use record::{Epochs, Record, Zxid};

use crate::contract::{Effects, Input, Process, Recovery, StorageFault};
use crate::delivery::Delivery;
use crate::election_timer::ElectionTimer;
use crate::fingerprint::Fingerprint;
use crate::host_read::HostRead;
use crate::log::{
    ENTRY_BYTES, Entry, Epoch, Index, LogAnswer, LogAsk, LogBase, LogConfig, LogEvent, LogRequest, Refusal,
    Role, Ticket,
};
use crate::loopback::Loopback;
use crate::membership::Membership;
use crate::reading::Forwarding;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use history::History;
use leadership_transfer::LeadershipTransfer;
use repair::Repair;
use state::{Election, Phase, ServerState};

/// Maximum epoch, round and position. Larger values are rejected: honest members would need centuries to
/// reach them. Arithmetic on smaller ones cannot overflow.
pub const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Configuration common to all replicated logs. The heartbeat must be above zero, and the election
    /// timeout above the heartbeat. Leases are not used: every read asks a quorum.
    pub common: LogConfig,
}

/// A member of a Zab ensemble.
#[derive(Clone, Debug)]
pub struct Zab {
    config: LogConfig,
    membership: Membership,
    /// All other members at the end of the last step, in ascending order.
    peers: Vec<NodeId>,
    /// True if peers and host must be notified of a membership change.
    members_changed: bool,
    rng: Rng,
    /// Time of the current step.
    now: Time,

    /// Current acceptedEpoch and currentEpoch. Changes of a step are recorded at its end, after the entries
    /// of the step.
    epochs: Epochs,
    /// Last recorded value of `epochs`.
    epochs_recorded: Epochs,
    history: History,
    /// Number of times that the history was truncated in this incarnation.
    cuts: u64,
    repair: Repair,
    loopback: Loopback,
    storage_full: bool,
    /// Highest commit index received from a leader.
    commit_heard: Index,
    delivery: Delivery,
    /// Request to the host for entries that a lagging peer needs.
    catch_up: HostRead,

    state: ServerState,
    leader: Option<NodeId>,
    election: Election,
    election_timer: ElectionTimer,
    /// Time of the next repetition: of notifications while looking, of FOLLOWERINFO during discovery, of
    /// PINGs while leading.
    repeat_at: Time,
    /// Largest acceptedEpoch that a learner has reported to this member.
    accepted_seen: Epoch,
    /// Commit index at the time of the last PINGs.
    commit_pinged: Index,

    /// Leadership transfer in progress.
    transfer: Option<LeadershipTransfer>,
    /// Reads forwarded to the leader.
    forwarding: Forwarding,
    reported: Option<(Role, Epoch, Option<NodeId>)>,
    ignored: u64,
}

impl Process for Zab {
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
        let mut zab = Zab::blank(config, &base, now);
        match from {
            Recovery::First => {}
            Recovery::Join => zab.epochs.joined = true,
            Recovery::Resume { records } => zab.replay(&base, false, &mut records.map(Some), out),
            Recovery::Damaged { records } => zab.replay(&base, true, records, out),
        }
        if zab.epochs.repairing {
            zab.repair.nonce = zab.rng.next();
        }
        zab.resume_at(base.applied);
        zab.members_changed = true;
        if zab.epochs != Epochs::default() || !zab.is_participant() {
            // Another member may be leading. Ask, and wait for an answer as long as for a lost leader.
            zab.repeat_notifications(out);
        }
        zab.settle(out);
        zab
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
        let waits = self.election_timer.deadline;
        let own = match &self.state {
            ServerState::Leading(leader) => {
                let own = self.repeat_at.min(leader.quorum_deadline);
                self.loopback.stalls_at(&self.config.timing).map_or(own, |disk| own.min(disk))
            }
            ServerState::Following(follower) if follower.phase == Phase::Discovery => {
                waits.min(self.repeat_at)
            }
            ServerState::Following(_) => waits,
            ServerState::Looking if self.has_begun() => waits.min(self.repeat_at),
            // Before the first round there is nothing to repeat.
            ServerState::Looking => waits,
        };
        [
            Some(own),
            self.transfer.map(|transfer| transfer.deadline),
            self.forwarding.deadline(&self.config.timing),
            self.delivery.read.retry(),
            self.catch_up.retry(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.digest(now, digest);
    }
}

/// Inputs.
impl Zab {
    fn on_message(&mut self, from: NodeId, message: Message, out: &mut Effects<Self>) {
        let to_itself = from == self.config.id;
        if to_itself {
            self.loopback.on_returned(self.now);
        }
        let foreign = self.membership.excludes(from) && self.leader != Some(from);
        if !to_itself && foreign || message.largest_number() > NUMBER_MAX {
            self.ignored += 1;
            return;
        }
        if self.epochs.uncertain {
            return self.on_message_abstaining(from, &message);
        }
        match message {
            Message::AckEpoch { epoch, .. } if to_itself => self.on_own_promise(epoch, out),
            Message::Stored { cuts, index } if to_itself => self.on_stored(cuts, index, out),
            _ if to_itself => self.ignored += 1,
            Message::Stored { .. } => self.ignored += 1,
            Message::Notification(notification) => self.on_notification(from, notification, out),
            Message::FollowerInfo { accepted, accepted_from, observer } => {
                self.on_follower_info(from, accepted, accepted_from, observer, out);
            }
            Message::LeaderInfo { epoch } => self.on_leader_info(from, epoch, out),
            Message::AckEpoch { epoch, current, last, observer } => {
                self.on_ack_epoch(from, epoch, current, last, observer, out);
            }
            Message::FetchHistory { epoch, after } => self.on_fetch_history(from, epoch, after, out),
            Message::HistoryPart { epoch, after, entries, last } => {
                self.on_history_part(from, epoch, after, entries, last, out);
            }
            Message::Diff { epoch, after } => self.on_diff(from, epoch, after, out),
            Message::Trunc { epoch, last, to } => self.on_trunc(from, epoch, last, to, out),
            Message::Snap { epoch, point } => self.on_snap(from, epoch, point, out),
            Message::NewLeader { epoch, after } => self.on_new_leader(from, epoch, after, out),
            Message::Propose { epoch, after, commit, entries } => {
                self.on_propose(from, epoch, after, commit, entries, out);
            }
            Message::Ack { epoch, index } => self.on_ack(from, epoch, index, out),
            Message::Resync { epoch, last, hint } => self.on_resync(from, epoch, last, hint, out),
            Message::UpToDate { epoch, commit } | Message::Commit { epoch, commit } => {
                self.on_commit(from, epoch, commit);
            }
            Message::Ping { epoch, round, sent, commit } => {
                self.on_ping(from, epoch, round, sent, commit, out);
            }
            Message::Pong { epoch, round, index } => self.on_pong(from, epoch, round, index, out),
            Message::TakeOver { epoch } => self.on_take_over(from, epoch, out),
            Message::Sync { batch } => self.on_sync(from, batch, out),
            Message::RequestHistoryEnd { nonce } => self.on_request_history_end(from, nonce, out),
            Message::HistoryEnd { nonce, epoch, last } => self.on_history_end(from, nonce, epoch, last),
            Message::SyncReply { batch, index } => self.on_sync_reply(from, batch, index, out),
        }
    }

    /// Handles a message at a member that abstains. It promises nothing, and only notes the leader so that
    /// clients can find it.
    fn on_message_abstaining(&mut self, from: NodeId, message: &Message) {
        if let Message::Notification(Notification { state: State::Leading, .. }) = message {
            self.leader = Some(from);
        }
    }

    fn on_request(&mut self, request: LogRequest, out: &mut Effects<Self>) {
        match request {
            LogRequest::Propose { ticket, commands } => self.on_commands(ticket, commands, out),
            LogRequest::Read { ticket } => self.on_read(ticket, out),
            LogRequest::Applied { index } => self.delivery.on_applied(index),
            LogRequest::Redeliver { after } => self.delivery.rewind(after),
            LogRequest::Compact { point } => self.on_compact(&point, out),
            LogRequest::TransferLeadership { ticket, to } => self.on_transfer(ticket, to, out),
            LogRequest::ChangeMembership { ticket, change } => self.on_change(ticket, change, out),
            LogRequest::PeerBusy { peer } => self.on_peer_busy(peer),
            LogRequest::Resumed { after } => self.on_resumed(after),
        }
    }

    fn on_commands(&mut self, ticket: Ticket, commands: Vec<Bytes>, out: &mut Effects<Self>) {
        if let Some(why) = Refusal::of_disk(self.epochs.uncertain, self.storage_full) {
            return self.refuse(ticket, why, out);
        }
        if self.leading() != Some(Phase::Broadcast) {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader_known() }, out);
        }
        if commands.is_empty() {
            self.ignored += 1;
            return;
        }
        let cost: usize = commands.iter().map(|command| command.len() + ENTRY_BYTES).sum();
        let uncommitted = self.history.uncommitted_bytes();
        let room = self.config.limits.uncommitted_bytes_max.saturating_sub(uncommitted);
        // A proposal that is larger than the limit is accepted alone. Otherwise it could never be.
        if cost > room && uncommitted > 0 || self.transfer.is_some() {
            return self.refuse(ticket, Refusal::Busy, out);
        }
        let epoch = self.epochs.accepted;
        let entry = |command| Entry { epoch, payload: crate::log::Payload::Command(command) };
        self.append(commands.into_iter().map(entry).collect(), out);
        self.replicate_all(out);
    }

    fn on_storage_fault(&mut self, fault: StorageFault, out: &mut Effects<Self>) {
        self.storage_full = fault == StorageFault::Full;
        if self.storage_full && self.leading().is_some() {
            // A leader that cannot append steps down, so that another can lead.
            self.become_looking(out);
        }
        if !self.storage_full {
            self.election_timer.restart(self.now);
        }
    }

    fn on_timeout(&mut self, out: &mut Effects<Self>) {
        self.check_disk(out);
        self.check_quorum(out);
        let repeats = self.now >= self.repeat_at;
        let waited = self.now >= self.election_timer.deadline;
        match &self.state {
            ServerState::Leading(_) if repeats => {
                self.send_pings(out);
                // The current round of reads may have waited for a member that was removed.
                self.maybe_confirm_round(out);
            }
            ServerState::Following(_) if waited => self.become_looking(out),
            ServerState::Following(follower) if repeats && follower.phase == Phase::Discovery => {
                self.send_follower_info(out);
            }
            ServerState::Looking if waited => self.on_round_failed(out),
            ServerState::Looking if repeats => self.repeat_notifications(out),
            _ => {}
        }
        self.retry_forwarded_reads(out);
        self.check_transfer(out);
        self.delivery.read.maybe_retry(self.now);
        self.catch_up.maybe_retry(self.now);
    }

    /// Handles a new connection. Notifications about connections only speed up recovery: they do not show
    /// which messages have arrived.
    fn on_link_up(&mut self, peer: NodeId, out: &mut Effects<Self>) {
        match &self.state {
            _ if self.epochs.uncertain => {}
            ServerState::Leading(_) => self.restart_learner(peer, out),
            ServerState::Following(follower) => {
                if follower.phase == Phase::Discovery && self.leader == Some(peer) {
                    self.send_follower_info(out);
                }
            }
            ServerState::Looking if self.has_begun() => self.send_notification(peer, out),
            ServerState::Looking => {}
        }
    }

    fn on_link_down(&mut self, peer: NodeId) {
        match self.state {
            ServerState::Leading(_) => self.suspend_learner(peer),
            ServerState::Following(_) if self.leader == Some(peer) => self.hasten_election(),
            ServerState::Following(_) | ServerState::Looking => {}
        }
    }

    /// True if there was a round of voting or a leader that others may know.
    fn has_begun(&self) -> bool {
        self.election.round > 0 || self.epochs != Epochs::default()
    }

    /// The leader, if it is established.
    fn leader_known(&self) -> Option<NodeId> {
        match &self.state {
            ServerState::Looking if self.epochs.uncertain => self.leader,
            _ if self.leading().or(self.following()) == Some(Phase::Broadcast) => self.leader,
            _ => None,
        }
    }

    /// Chooses a random wait of one to two election timeouts, so that members rarely look for a leader at the
    /// same time. Members with a higher priority wait less; those with priority 0 wait one timeout more.
    fn draw_election_wait(&mut self) {
        let election = nanos(self.config.timing.election);
        let priority = u64::from(self.config.priority);
        let spread = self.rng.between(0, election - 1) / priority.max(1);
        let base = if priority == 0 { 2 * election } else { election };
        self.election_timer.wait = Duration::from_nanos(base + spread);
        self.election_timer.restart(self.now);
    }

    /// Shortens the election timer after the connection to the leader was lost. A small random delay keeps
    /// the followers apart.
    ///
    /// If the leader works, the other followers still follow it and say so, and nobody is disrupted.
    fn hasten_election(&mut self) {
        let heartbeat = nanos(self.config.timing.heartbeat);
        let delay = Duration::from_nanos(self.rng.between(heartbeat / 4, 2 * heartbeat));
        self.election_timer.hasten(self.now + delay);
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 4).min(u64::MAX / 4)
}

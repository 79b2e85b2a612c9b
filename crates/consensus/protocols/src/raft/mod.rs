//! Raft: consensus on a replicated log through an elected leader.
//!
//! # The idea
//!
//! Time is divided into *terms*. In each term a majority elects at most one *leader*, and only the leader
//! decides what the log contains. It appends commands to its own log and sends them to its followers. An
//! entry that a majority has stored durably is *committed*: every later leader has it at the same position.
//!
//! # Why it is safe
//!
//! - *Election safety*: a server votes once per term, and its vote is durable. So two leaders of one term
//!   would need a common voter that voted twice.
//! - *Log matching*: a follower appends entries only if its log matches the leader's directly before them. So
//!   two logs that agree at one position and term are equal before it.
//! - *Leader completeness*: a voter refuses a candidate whose log is behind its own. A committed entry is on
//!   a majority's disks, so every elected candidate needed the vote of a server with that entry, and must
//!   have it as well.
//!
//! The last step has an exception. An entry of an earlier term can still be replaced although a majority has
//! stored it, by a leader that never saw it. So a leader counts replicas only for entries of its own term,
//! which commit the earlier ones with them (section 3.6.2, figure 3.7).
//!
//! Membership changes do not interrupt service. A change of voters goes through a *joint* configuration, in
//! which a quorum is a majority of the old and of the new voters. So the quorums of consecutive
//! configurations always intersect. A configuration takes effect when it is in the log. `change.rs` has the
//! argument.
//!
//! # Source
//!
//! Diego Ongaro, *Consensus: Bridging Theory and Practice*, dissertation, Stanford 2014:
//!
//! - Chapter 3: the protocol; 3.10: leadership transfer
//! - Chapter 4: membership changes, of which joint consensus (4.3) and learners (4.2.1) are implemented
//! - Chapter 5: snapshots
//! - 6.2: a leader steps down when it no longer hears from a majority
//! - 6.4: reads through a confirmed commit index or a lease
//! - 9.6: pre-vote
//! - 10.2.1: writing to the leader's disk in parallel with replication
//! - 10.2.2: batching and pipelining
//!
//! The repair of damaged logs is a simpler form of the one in Alagappan et al., *Protocol-Aware Recovery for
//! Consensus-Based Storage*, FAST 2018.
//!
//! # The files
//!
//! | file | contents |
//! |---|---|
//! | `election` | pre-vote, votes, stepping down, the election timer and priorities |
//! | `fetch` | log fetching by a pre-candidate whose log is behind |
//! | `replication`, `progress` | the leader's state for each peer, the follower's consistency check, commit |
//! | `change` | membership changes |
//! | `snapshot` | log compaction and snapshot offers |
//! | `read`, `lease` | linearizable reads, by a round of messages or by a lease |
//! | `leadership_transfer` | leadership transfer |
//! | `recovery`, `repair` | recovery from the records on disk, and repair of a log that lost some |
//! | `state` | state of leaders and candidates |
//! | `disk`, `delivery` | appends to the disk, and delivery to the host |
//! | `message`, `record` | encodings |
//!
//! # Differences from the dissertation
//!
//! - There are no remote procedure calls, only messages. Every effect waits for the disk under the durability
//!   rule of [`crate::contract`]. A candidate counts its own vote, and a leader its own acknowledgement, when
//!   the message to itself has returned ([`Message::Stored`]).
//! - Heartbeats are AppendEntries after the last entry *sent*, not the last one acknowledged. The answer
//!   confirms everything before it, or shows that something was lost.
//! - Pre-vote and check-quorum are always on. A voter that heard from a leader within the election timeout
//!   ignores vote requests with higher terms, unless its connection to that leader is lost. This exception
//!   makes failover after a crash quick. It is safe, because votes do not depend on time, and causes no
//!   disruption, because a quorum must have lost the leader. With leases votes do depend on time, and the
//!   exception is off.
//! - A leader whose disk completes nothing for three election timeouts steps down. Otherwise its early
//!   AppendEntries would prevent an election, while it could commit only with the others' disks.
//! - A follower whose disk is busy answers heartbeats at once, without acknowledging anything. Its leader
//!   then does not step down. After five election timeouts the disk counts as lost, and these answers end,
//!   because others may reach a quorum of working disks.
//! - A pre-candidate whose log is behind fetches the missing entries from a voter. So a member that alone
//!   reaches a quorum can be elected although others have more entries. `fetch.rs` has the argument.
//! - A new commit index is sent to followers at once, not with the next heartbeat.
//! - A restarted voter grants no votes for one election timeout, because it forgot its last contact with a
//!   leader and its promises.
//! - InstallSnapshot is a small offer. The follower's host then fetches the snapshot from the leader's host.
//! - All changes of voters use the two steps of joint consensus, including those of a single voter. The
//!   leader promotes learners automatically when they have caught up, if requested.
//! - A removed leader starts a leadership transfer when it steps down.
//! - After a transfer was attempted, the leader serves no reads under a lease for the rest of its term,
//!   because the request to campaign may arrive late.
//!
//! # Failure model
//!
//! Messages may be lost, duplicated, reordered and delayed without bound. Notifications about connections
//! only speed up recovery: a lost connection resets what was in flight. Peers are honest but may be faulty:
//! impossible messages are ignored and counted. Clocks matter for safety only with leases, and then only
//! their rates.
//!
//! # Limitations
//!
//! - A pre-candidate fetches entries that conflict with its own log only if the part before they reach a
//!   higher term fits into `uncommitted_bytes_max`.
//! - A member whose disk may have lost a vote abstains permanently and must be replaced.
//! - A member that lost entries fetches everything after its host's state again, including what it could
//!   still read. If a majority is damaged at the same time, no leader can be elected, even if the remaining
//!   entries together are complete.
//! - A member that is removed while it is unreachable does not learn this from the others, which ignore its
//!   requests. Its operator must stop it.
//! - There are no weighted voters, no witnesses, and no reads from learners under a lease.

mod change;
mod delivery;
mod disk;
mod election;
mod fetch;
mod leadership_transfer;
mod lease;
mod message;
mod progress;
mod read;
mod record;
mod recovery;
mod repair;
mod replication;
mod snapshot;
mod state;
mod view;

pub use message::{
    AppendEntries, AppendEntriesReply, FetchLog, FetchedLog, InstallSnapshot, Message, Outcome, RequestVote,
};
use record::Log;
pub use record::{HardState, Record, Term};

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
use crate::membership::{Configuration, Membership};
use crate::reading::Forwarding;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use election::Stickiness;
use fetch::Fetch;
use leadership_transfer::LeadershipTransfer;
use recovery::Replay;
use repair::Repair;
use state::{Participation, State};

/// Maximum term. Larger values are rejected: honest servers would need centuries to reach them. Arithmetic on
/// smaller terms cannot overflow.
pub const TERM_MAX: Term = Term(u64::MAX >> 1);

/// Configuration of a Raft server. Pre-vote and check-quorum cannot be disabled: they cost little, and
/// without them one unstable connection can depose a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Configuration common to all replicated logs. The heartbeat must be above zero, and the election
    /// timeout above the heartbeat.
    pub common: LogConfig,
}

/// A Raft server.
#[derive(Clone, Debug)]
pub struct Raft {
    config: LogConfig,
    membership: Membership,
    /// True if the host must be notified of the configuration.
    members_changed: bool,
    rng: Rng,
    /// Time of the current step.
    now: Time,

    /// Current term and vote. Changes of a step are recorded at its end.
    hard: HardState,
    /// Last recorded value of `hard`.
    hard_recorded: HardState,
    log: Log,
    /// Number of times that the log was truncated in this incarnation.
    truncations: u64,
    repair: Repair,
    loopback: Loopback,
    storage_full: bool,
    /// Highest commit index received from a leader.
    commit_heard: Index,
    delivery: Delivery,
    /// Request to the host for entries that a lagging peer needs.
    catch_up: HostRead,

    state: State,
    leader: Option<NodeId>,
    stickiness: Stickiness,
    election_timer: ElectionTimer,
    /// Log fetch of a pre-candidate.
    fetch: Option<Fetch>,
    /// Pre-candidate for which the host is reading entries.
    fetched_for: Option<NodeId>,

    transfer: Option<LeadershipTransfer>,
    /// Reads forwarded to the leader.
    forwarding: Forwarding,
    reported: Option<(Role, Term, Option<NodeId>)>,
    ignored: u64,
}

impl Process for Raft {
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
        let mut raft = Raft::blank(config, now);
        let mut replay = Replay::new(&base, raft.config.limits.tail_bytes_max);
        let mut damaged = false;
        match from {
            Recovery::First => {}
            Recovery::Join => raft.hard.joined = true,
            Recovery::Resume { records } => {
                raft.stickiness.silent_until = now + raft.config.timing.election;
                records.for_each(|record| replay.take(Some(record)));
            }
            Recovery::Damaged { records } => {
                raft.stickiness.silent_until = now + raft.config.timing.election;
                damaged = true;
                records.for_each(|record| replay.take(record));
            }
        }
        raft.take_replay(replay, &base, damaged, out);
        if raft.hard.repairing {
            raft.repair.nonce = raft.rng.next();
        }
        raft.resume_at(base.applied);
        raft.settle(out);
        raft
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
        let (mut earliest, disk) = match &self.state {
            State::Leader(leader) => {
                let own = leader.heartbeat_deadline.min(leader.quorum_deadline);
                (own, self.disk_deadline())
            }
            _ if self.may_campaign() => (self.election_timer.deadline, None),
            _ => (Time(u64::MAX), None),
        };
        // Compares the deadlines one by one, without allocation, because hosts call this after every step.
        let mut at_the_latest = |other: Option<Time>| {
            if let Some(other) = other {
                earliest = earliest.min(other);
            }
        };
        at_the_latest(disk);
        at_the_latest(self.transfer.map(|transfer| transfer.deadline));
        at_the_latest(self.forwarding.deadline(&self.config.timing));
        at_the_latest(self.delivery.read.retry());
        at_the_latest(self.catch_up.retry());
        (earliest < Time(u64::MAX)).then_some(earliest)
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.digest(now, digest);
    }
}

/// Recovery.
impl Raft {
    fn blank(config: LogConfig, now: Time) -> Raft {
        let mut raft = Raft {
            membership: Membership::after(Index::ZERO, Configuration::unknown()),
            members_changed: true,
            rng: Rng::new(config.seed),
            now,
            hard: HardState::default(),
            hard_recorded: HardState::default(),
            log: Log::after(Index::ZERO, Term(0)),
            truncations: 0,
            repair: Repair::default(),
            loopback: Loopback::default(),
            storage_full: false,
            commit_heard: Index::ZERO,
            delivery: Delivery::after(Index::ZERO),
            catch_up: HostRead::Idle,
            state: State::Follower,
            leader: None,
            stickiness: Stickiness { contact: None, silent_until: now, promised_until: now },
            election_timer: ElectionTimer { wait: config.timing.election, deadline: now },
            fetch: None,
            fetched_for: None,
            transfer: None,
            forwarding: Forwarding::default(),
            reported: None,
            ignored: 0,
            config,
        };
        raft.forwarding = Forwarding::starting_at(raft.rng.next());
        raft.draw_election_wait();
        raft.election_timer.restart(now);
        raft
    }

    fn participation(&self) -> Participation {
        if self.hard.uncertain {
            Participation::Abstaining
        } else if self.hard.repairing {
            Participation::Repairing
        } else if self.membership.may_lead(self.config.id) && !self.has_forgotten() {
            Participation::Voter
        } else {
            Participation::Learner
        }
    }

    /// True if this server may have voted or acknowledged under its id on another disk: this disk was created
    /// for a joining member, but the id belongs to a founder.
    fn has_forgotten(&self) -> bool {
        self.hard.joined && self.config.members.contains(&self.config.id)
    }

    fn is_leader(&self) -> bool {
        matches!(self.state, State::Leader(_))
    }
}

/// Inputs.
impl Raft {
    fn on_message(&mut self, from: NodeId, message: Message, out: &mut Effects<Self>) {
        let to_itself = from == self.config.id;
        if to_itself {
            self.loopback.on_returned(self.now);
        }
        // A leader that is being removed is accepted until the end of its term.
        let excluded = !to_itself && self.leader != Some(from) && self.membership.excludes(from);
        if excluded || !plausible(&message) {
            return self.ignore();
        }
        if self.hard.uncertain {
            return self.on_message_abstaining(from, &message);
        }
        match message {
            Message::PreVote { term, granted } => self.on_pre_vote(from, term, granted, out),
            Message::Vote { term, granted } => self.on_vote(from, term, granted, out),
            Message::Stored { truncations, index } if to_itself => self.on_stored(truncations, index, out),
            _ if to_itself => self.ignore(),
            Message::RequestPreVote(request) => self.on_request_pre_vote(from, request, out),
            Message::RequestVote(request) => self.on_request_vote(from, request, out),
            Message::AppendEntries(append) => self.on_append_entries(from, append, out),
            Message::AppendEntriesReply(reply) => self.on_append_entries_reply(from, &reply, out),
            Message::ReadIndex { batch } => self.on_read_index(from, batch, out),
            Message::ReadIndexReply { batch, index } => self.on_read_index_reply(from, batch, index, out),
            Message::Stored { .. } => self.ignore(),
            Message::InstallSnapshot(offer) => self.on_install_snapshot(from, offer, out),
            Message::TimeoutNow { term } => self.on_timeout_now(from, term, out),
            Message::RequestLogEnd { nonce } => self.on_request_log_end(from, nonce, out),
            Message::LogEnd { nonce, term, last } => self.on_log_end(from, nonce, term, last),
            Message::LogAhead { term, last_index, last_term } => {
                self.on_log_ahead(from, term, (last_term, last_index), out);
            }
            Message::FetchLog(fetch) => self.on_fetch_log(from, fetch, out),
            Message::FetchedLog(fetched) => self.on_fetched_log(from, *fetched, out),
        }
    }

    /// Handles a message at a member that abstains. It promises nothing, and only notes the leader so that
    /// clients can find it.
    fn on_message_abstaining(&mut self, from: NodeId, message: &Message) {
        if let Message::AppendEntries(append) = message
            && append.term >= self.hard.term
        {
            // Not recorded: nothing depends on it.
            self.hard = HardState { term: append.term, voted_for: None, ..self.hard };
            self.hard_recorded = self.hard;
            self.leader = Some(from);
        }
    }

    fn on_request(&mut self, request: LogRequest, out: &mut Effects<Self>) {
        match request {
            LogRequest::Propose { ticket, commands } => self.on_propose(ticket, commands, out),
            LogRequest::Read { ticket } => self.on_read(ticket, out),
            LogRequest::Applied { index } => self.delivery.on_applied(index),
            LogRequest::Redeliver { after } => self.delivery.rewind(after),
            LogRequest::Compact { .. } if self.hard.uncertain => {}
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
        if !self.is_leader() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if commands.is_empty() {
            return self.ignore();
        }
        let cost: usize = commands.iter().map(|command| command.len() + ENTRY_BYTES).sum();
        let uncommitted = self.log.uncommitted_bytes();
        let room = self.config.limits.uncommitted_bytes_max.saturating_sub(uncommitted);
        // A proposal that is larger than the limit is accepted alone. Otherwise it could never be.
        if cost > room && uncommitted > 0 {
            return self.refuse(ticket, Refusal::Busy, out);
        }
        if self.transfer.is_some() {
            // Nothing was appended. Within an election timeout this server or another accepts commands again,
            // so the client can retry as with a full window.
            return self.refuse(ticket, Refusal::Busy, out);
        }
        self.append_as_leader(commands.into_iter().map(Payload::Command), out);
    }

    fn on_storage_fault(&mut self, fault: StorageFault, out: &mut Effects<Self>) {
        self.storage_full = fault == StorageFault::Full;
        if self.storage_full && !matches!(self.state, State::Follower) {
            // A leader that cannot append steps down, so that another can lead.
            self.become_follower(self.hard.term, None, out);
        }
        if !self.storage_full {
            self.election_timer.restart(self.now);
        }
    }

    fn on_timeout(&mut self, out: &mut Effects<Self>) {
        self.check_disk(out);
        self.check_quorum(out);
        match &self.state {
            State::Leader(leader) if self.now >= leader.heartbeat_deadline => {
                self.send_heartbeats(out);
                // The current round of reads may have waited for a member that was removed.
                self.maybe_confirm_round(out);
            }
            State::Leader(_) => {}
            _ if self.may_campaign() && self.now >= self.election_timer.deadline => {
                self.become_pre_candidate(out);
            }
            _ => {}
        }
        self.check_transfer(out);
        self.retry_forwarded_reads(out);
        self.delivery.read.maybe_retry(self.now);
        self.catch_up.maybe_retry(self.now);
    }
}

/// The end of every step, and shared helpers.
impl Raft {
    /// Ends a step: delivers committed entries, evicts entries from memory, and records and reports what has
    /// changed.
    fn settle(&mut self, out: &mut Effects<Self>) {
        self.maybe_end_repair();
        self.deliver(out);
        self.log.evict(self.delivery.applied(), self.config.limits.tail_bytes_max);
        if let State::Leader(leader) = &mut self.state {
            if core::mem::take(&mut leader.progress_stale) {
                self.sync_progress();
            }
            self.ask_for_catch_up(out);
        }
        self.assert_invariants();
        if self.hard != self.hard_recorded {
            // In the same step as the votes and entries that depend on it, so that they become durable
            // together.
            out.record(Record::HardState(self.hard));
            self.hard_recorded = self.hard;
        }
        if core::mem::take(&mut self.members_changed) && self.membership.current().is_known() {
            let members = self.membership.current().members().to_vec();
            // Early: it reports the configuration in this incarnation's log, which may be reverted anyway.
            out.event_early(LogEvent::Members { members });
        }
        let role = (self.role(), self.hard.term, self.leader);
        if self.reported != Some(role) {
            self.reported = Some(role);
            let (role, term, leader) = role;
            // Early: it reports what this incarnation knows, and promises nothing. A leader's own term and
            // vote were durable before anybody voted for it, and those of another leader are on a quorum's
            // disks. A candidate's are not, but a crash ends its candidacy.
            out.event_early(LogEvent::Role { role, epoch: term.epoch(), leader });
        }
    }

    /// Checks the state after a step, before any of its effects leaves. No message or record can violate
    /// these invariants: only a bug can.
    fn assert_invariants(&self) {
        self.log.assert_invariants();
        assert!(
            self.delivery.delivered() <= self.log.committed() || self.hard.repairing,
            "only committed entries are delivered"
        );
        let now = self.hard;
        let before = self.hard_recorded;
        assert!(now.term >= before.term, "the term never decreases");
        if let (Some(vote), Some(recorded)) = (now.voted_for, before.voted_for) {
            assert!(vote == recorded || now.term > before.term, "a server votes once in a term");
        }
        if let State::Leader(leader) = &self.state {
            assert_eq!(self.leader, Some(self.config.id), "a leader follows nobody else");
            assert_eq!(self.log.last_epoch(), now.term, "a leader's log ends with an entry of its term");
            let is_in_log = leader.progress.iter().all(|peer| peer.matched <= self.log.last());
            assert!(is_in_log, "peers have matched only entries that the leader has");
        }
    }

    /// Raises the commit index.
    fn commit_to(&mut self, index: Index) {
        self.log.commit_to(index);
        if self.membership.commit_to(index)
            && let State::Leader(leader) = &mut self.state
        {
            // Peers that are only in an older configuration learn the new commit index before they are
            // dropped.
            leader.progress_stale = true;
        }
    }

    /// Counts an impossible message.
    #[cold]
    fn ignore(&mut self) {
        self.ignored += 1;
    }

    fn refuse(&self, ticket: Ticket, why: Refusal, out: &mut Effects<Self>) {
        // Early: a refused request has left no record, so the refusal stays true after a crash.
        out.event_early(LogEvent::Refused { ticket, why });
    }
}

/// True if the term in a message is within [`TERM_MAX`].
fn plausible(message: &Message) -> bool {
    let term = match message {
        Message::RequestPreVote(request) | Message::RequestVote(request) => request.term,
        Message::PreVote { term, .. }
        | Message::Vote { term, .. }
        | Message::TimeoutNow { term }
        | Message::LogAhead { term, .. }
        | Message::LogEnd { term, .. } => *term,
        Message::AppendEntries(append) => append.term,
        Message::InstallSnapshot(offer) => offer.term,
        Message::AppendEntriesReply(reply) => reply.term,
        Message::FetchedLog(fetched) => fetched.term,
        Message::ReadIndex { .. }
        | Message::ReadIndexReply { .. }
        | Message::Stored { .. }
        | Message::FetchLog(_)
        | Message::RequestLogEnd { .. } => {
            return true;
        }
    };
    term <= TERM_MAX
}

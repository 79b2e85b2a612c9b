//! Viewstamped Replication: consensus on a replicated log, with a primary that the view-number determines.
//!
//! # The idea
//!
//! Time is divided into *views*. The number of a view determines its *primary*: the replicas take turns. The
//! primary assigns the next *op-number* to every operation and sends it to the backups in a Prepare. When a
//! quorum has stored it durably, the operation is *committed*.
//!
//! If the primary fails, a quorum of replicas leaves its view. Each accepts nothing from that primary any
//! more, and sends its log to the primary of a later view (DoViewChange). The new primary adopts the best of
//! these logs and starts its view with it (StartView).
//!
//! # Why it is safe
//!
//! Every replica remembers its *view-number* and the *last view in which its status was normal*. From the
//! DoViewChanges of a quorum, the new primary selects the logs with the largest last normal view, and the
//! longest of these.
//!
//! Let an operation be committed in view w, and let v > w be the first view that started without it. A quorum
//! stored the operation while normal in w. One of these replicas, r, sent a DoViewChange for v after it had
//! left w. So the selected log has a last normal view of at least w. There are two cases:
//!
//! - It is larger than w. Then that view started with the operation, and every replica that is normal in a
//!   view has everything with which it started.
//! - It is w. Then the log is at least as long as r's. The logs of replicas that are normal in w are prefixes
//!   of one log. (A replica may also have a prefix of a later view's log if it was not normal in that view
//!   yet; that log contains the operation too.) So the selected log contains the operation.
//!
//! Disks must therefore satisfy three conditions:
//!
//! - A replica is normal in a view only when its log durably contains the view's initial log. *Last normal*
//!   is never recorded before that log.
//! - It acknowledges entries only while normal, and only after they are synced.
//! - After a DoViewChange it acknowledges nothing for a lower view, not even after a crash.
//!
//! Entries contain the view in which they were proposed. So a position and a view determine an entry and all
//! entries before it, as in Raft. Logs can be compared by their ends, and repaired from the last common
//! entry. Entries are only removed in the same record that replaces them. This is safe even while the last
//! normal view is an older one: committed entries are in both logs, and so before the point where they
//! differ.
//!
//! # Source
//!
//! Barbara Liskov and James Cowling, *Viewstamped Replication Revisited*, MIT-CSAIL-TR-2012-021. Section 4.1
//! is normal operation, 4.2 view changes, 5.1 checkpoints, 5.2 state transfer, 5.3 sending only the end of
//! the log, 6.2 batching.
//!
//! Jack Vanlightly's analysis (`vsr-tlaplus`) found an error in the text. Suppose that a replica truncates
//! its log to its commit-number before the new state has arrived, and then takes part in the next view change
//! as one that was normal in the newer view. Then a short log can win.
//!
//! # Differences from the paper
//!
//! - **Disks.** In the paper replicas store nothing on disk, recover from the others (4.3), and never recover
//!   from a crash of all. Here views and log are durable before anybody hears of anything that depends on
//!   them. The status *recovering* is for a replica whose disk lost entries; see `recovery.rs`. Every effect
//!   waits for the disk under the durability rule of [`crate::contract`]. A primary counts its own PrepareOk,
//!   and a new primary its own DoViewChange, by messages to themselves.
//! - **Prepares are early**: they are sent before the primary's own disk has the operations. This requires
//!   that nobody ever proposes again in the same view. A replica only starts a view above its own
//!   view-number, and only after the new number is durable, even if a quorum of others has answered. So a
//!   restarted primary has a view-number that is not below the view that it led, and is not normal in it. It
//!   must change the view before it proposes anything.
//! - **Start of a view change.** In the paper a replica that times out names the next view, and that view's
//!   primary may be unreachable. Here a replica names the next view of which *it* is the primary, and skips
//!   the views in between. It does so only after a quorum has answered that it has lost the primary too
//!   (PreViewChange). So the primary of a started view was connected to a quorum at that time. If a single
//!   replica in the middle of a network can reach the others, it becomes the primary. These answers replace
//!   the paper's round of StartViewChanges, and the new primary itself sends StartViewChange. The replicas
//!   still take turns: their waits depend on whose turn is next, and double with every failed attempt.
//! - **Stickiness.** A replica that heard from its primary within the timeout ignores a PreViewChange,
//!   except the primary's own, and ignores StartViewChanges. So a replica that returns after a partition
//!   disrupts nobody. If it has promised a later view in the meantime, it cannot follow the primary any more.
//!   It then answers with NewerView, and the primary moves to a later view of its own.
//! - **A view starts with a no-op.** A log that contains this entry has no entries of earlier views after it.
//!   So one position decides if a replica is normal, and every log shows where its views began.
//! - **State transfer** never truncates a log before the new state has arrived. A replica becomes normal in a
//!   view only when its log has reached the view's first entry. Until then it takes part in view changes with
//!   its old last normal view.
//! - A primary leaves its view if it does not hear from a quorum, or if its disk stalls or is full. A
//!   replica whose disk is busy answers heartbeats at once, so that its primary stays. It stops doing so when
//!   the disk has completed nothing for five election timeouts.
//! - A new commit-number is sent at once, not with the next Prepare. A Commit contains the last op-number
//!   sent, so that its receiver can detect lost messages.
//! - Reads need no clocks (see `read.rs`), unless leases are enabled (see `lease.rs`). The client table is
//!   above the log, in the replicated state.
//! - A leadership transfer is a view change that the primary itself requests, to the transferee's next view.
//! - **Epochs.** A change of the replicas ends an epoch and begins the next; see `epoch.rs`. A view-number
//!   consists of an epoch and a view in it, so that messages need no additional number.
//!
//! # Failure model
//!
//! Messages may be lost, duplicated, reordered and delayed without bound. Notifications about connections
//! only speed up recovery. Peers are honest but may be faulty: impossible messages are ignored and counted.
//!
//! # Limitations
//!
//! - There is no recovery without disks (4.3). A replica whose disk may have lost a view-number abstains,
//!   because it may have forgotten a promise.
//! - There are no witnesses (6.1).

mod change;
mod configuration;
mod epoch;
mod leadership_transfer;
mod lease;
mod message;
mod normal;
mod progress;
mod read;
mod record;
mod recovery;
mod settle;
mod state_transfer;
mod view;
mod view_change;

pub use message::{DoViewChange, Message, NewState, Suffix};
use record::Log;
pub use record::{EpochNumber, Record, VIEW_MAX, VIEWS, ViewNumber, Views};

use crate::contract::{Effects, Input, Process, Recovery, StorageFault};
use crate::delivery::Delivery;
use crate::election_timer::ElectionTimer;
use crate::fingerprint::Fingerprint;
use crate::host_read::HostRead;
use crate::log::{
    ENTRY_BYTES, Entries, Index, LogAnswer, LogAsk, LogBase, LogConfig, LogEvent, LogRequest, Payload,
    Refusal, Role, Ticket,
};
use crate::loopback::Loopback;
use crate::reading::{Forwarding, Rounds};
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use configuration::Epochs;
use epoch::Handover;
use leadership_transfer::LeadershipTransfer;
use lease::LeaseState;
use progress::Progress;
use recovery::Rejoining;
use state_transfer::StateRequest;
use view_change::{Campaign, Stickiness};

/// Position in the log; the paper's term.
pub type OpNumber = Index;

/// Configuration of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Configuration common to all replicated logs. The heartbeat must be above zero, and the election
    /// timeout above the heartbeat.
    pub common: LogConfig,
}

/// A replica.
#[derive(Clone, Debug)]
pub struct Viewstamped {
    config: LogConfig,
    /// Configuration in effect, and those that may follow.
    epochs: Epochs,
    /// True if the host must be notified of a new configuration.
    members_changed: bool,
    participation: Participation,
    rng: Rng,
    /// Time of the current step.
    now: Time,

    /// Current view-number, and last normal view. Changes of a step are recorded at its end.
    views: Views,
    /// Last recorded value of `views`.
    views_recorded: Views,
    log: Log,
    /// Number of times that this incarnation has removed or replaced the end of its log.
    truncations: u64,
    loopback: Loopback,
    storage_full: bool,
    /// Highest commit-number received from a primary.
    commit_heard: OpNumber,
    delivery: Delivery,
    /// Last entry that the host had applied when this incarnation began. Earlier entries are not delivered
    /// again.
    replayed: OpNumber,
    /// Last entry that the delivery skips: `replayed`, unless the host has gone back to an earlier state.
    skipped: OpNumber,
    /// Request to the host for entries that peers need.
    catch_up: HostRead,

    status: Status,
    /// Primary of the current view, once it has sent a message and unless this replica has given it up.
    leader: Option<NodeId>,
    stickiness: Stickiness,
    election_timer: ElectionTimer,
    /// Number of failed view changes since the last message from a primary.
    attempts: u32,
    campaign: Campaign,
    /// Largest view that any replica has reported.
    view_seen: ViewNumber,
    /// Last request for state, unless it was answered.
    state_asked: Option<StateRequest>,
    /// Progress of the recovery after a loss of entries.
    recovery: Rejoining,

    /// State of the peers, in ascending order of ids. Also used by replicas other than the primary that send
    /// their logs.
    progress: Vec<Progress>,
    /// Commit-number at the time of the last heartbeat, as a primary.
    commit_asked: OpNumber,
    transfer: Option<LeadershipTransfer>,
    /// Ticket of a membership change in progress. It may complete after the end of the view.
    change: Option<Ticket>,

    /// Support that this replica gives its successors after it was replaced.
    handover: Option<Handover>,
    /// Last epoch in which this replica has told the replaced ones that it is normal.
    told_replaced: EpochNumber,

    /// Reads forwarded to the primary.
    forwarding: Forwarding,
    reported: Option<(Role, ViewNumber, Option<NodeId>)>,
    ignored: u64,
}

/// Participation of a replica in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Participation {
    /// Its acknowledgements and promises count.
    Replica,
    /// It receives the log only: it is not a replica of the epoch, or does not know the members.
    Learner,
    /// It lost entries. It promises nothing until it has everything back that it may have acknowledged. The
    /// paper's status *recovering*.
    Recovering,
    /// Its disk may have lost a promise.
    Abstaining,
}

/// The paper's status. A replica is *normal* as a primary or backup. Its log is then a prefix of its view's
/// log, and contains the view's initial log.
#[derive(Clone, Debug)]
enum Status {
    Primary(Primary),
    Backup,
    /// The replica has left the previous view, or has given up the current one.
    ViewChange,
}

/// State of a primary.
#[derive(Clone, Debug)]
struct Primary {
    /// First entry of the primary's view.
    start: OpNumber,
    /// Last entry that the primary has acknowledged to itself. 0 until it is durably normal in the view.
    matched: OpNumber,
    heartbeat_deadline: Time,
    /// Earliest time at which a quorum can have been silent for an election timeout.
    quorum_deadline: Time,
    reads: Rounds,
    lease: LeaseState,
}

impl Process for Viewstamped {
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
        let mut replica = Viewstamped::recovered(config.common, from, &base, now, out);
        replica.members_changed = true;
        replica.settle(out);
        replica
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
        let timing = &self.config.timing;
        let own = match &self.status {
            Status::Primary(primary) => {
                let own = primary.heartbeat_deadline.min(primary.quorum_deadline);
                Some(self.loopback.stalls_at(timing).map_or(own, |disk| own.min(disk)))
            }
            Status::Backup | Status::ViewChange => {
                self.may_campaign().then_some(self.election_timer.deadline)
            }
        };
        [
            own,
            self.state_deadline(),
            self.transfer.as_ref().map(|transfer| transfer.deadline),
            self.forwarding.deadline(timing),
            self.delivery.read.retry(),
            self.catch_up.retry(),
            self.handover.as_ref().map(|handover| handover.repeat),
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
impl Viewstamped {
    fn is_primary(&self) -> bool {
        matches!(self.status, Status::Primary(_))
    }

    fn is_normal(&self) -> bool {
        !matches!(self.status, Status::ViewChange)
    }

    /// True for a primary whose initial log is committed.
    fn is_established(&self) -> bool {
        matches!(&self.status, Status::Primary(primary) if self.log.committed() >= primary.start)
    }

    fn on_message(&mut self, from: NodeId, message: Message, out: &mut Effects<Self>) {
        let to_itself = from == self.config.id;
        if to_itself {
            self.loopback.on_returned(self.now);
        }
        if !message.is_plausible() {
            self.ignored += 1;
            return;
        }
        if !to_itself && self.is_of_another_epoch(from, &message, out) {
            return;
        }
        if !to_itself && self.epochs.current.excludes(from) {
            self.ignored += 1;
            return;
        }
        if self.participation == Participation::Abstaining {
            return self.on_message_abstaining(from, &message);
        }
        match message {
            Message::PreViewChangeOk { view } => self.on_pre_view_change_ok(from, view, out),
            Message::DoViewChange(state) => self.on_do_view_change(from, state, out),
            Message::PrepareOk { view, op, round } if to_itself => self.on_stored(view, op, round, out),
            _ if to_itself => self.ignored += 1,
            Message::PreViewChange { view } => self.on_pre_view_change(from, view, out),
            Message::NewerView { view } => self.on_newer_view(view, out),
            Message::StartViewChange { view, transfer } => {
                self.on_start_view_change(from, view, transfer, out);
            }
            Message::StartView(state) | Message::NewState(state) => self.on_new_state(from, state, out),
            Message::Prepare { view, commit, round, suffix } => {
                self.on_prepare(from, view, commit, round, suffix, true, out);
            }
            Message::PrepareOk { view, op, round } => self.on_prepare_ok(from, view, op, round, out),
            Message::Commit { view, op, op_view, commit, round, reply } => {
                let suffix = Suffix { after: op, after_view: op_view, entries: Entries::default() };
                self.on_prepare(from, view, commit, round, suffix, reply, out);
            }
            Message::GetState { view, op, op_view, round } => {
                self.on_get_state(from, view, (op, op_view), round, out);
            }
            Message::Checkpoint { view, op } => self.on_checkpoint(from, view, op, out),
            Message::TakeOver { view } => self.on_take_over(from, view, out),
            Message::ReadAt { batch } => self.on_read_at(from, batch, out),
            Message::ReadAtOk { batch, op } => self.on_read_at_ok(from, batch, op, out),
            Message::Recovery { nonce } => self.on_recovery(from, nonce, out),
            Message::RecoveryResponse { view, nonce, op } => {
                self.on_recovery_response(from, view, nonce, op);
            }
            Message::StartEpoch { .. } | Message::EpochStarted { .. } => self.ignored += 1,
        }
    }

    /// Handles a message at a replica that abstains. It promises nothing, and only notes the primary so that
    /// clients can find it.
    fn on_message_abstaining(&mut self, from: NodeId, message: &Message) {
        let view = match message {
            Message::Prepare { view, .. } | Message::Commit { view, .. } => *view,
            Message::StartView(state) => state.view,
            _ => return,
        };
        if view >= self.views.view && self.acts_as_primary(from, view) {
            // Not recorded: the record would claim that the log below it is complete.
            self.views.view = view;
            self.views_recorded = self.views;
            self.leader = Some(from);
        }
    }

    fn on_request(&mut self, request: LogRequest, out: &mut Effects<Self>) {
        match request {
            LogRequest::Propose { ticket, commands } => self.on_propose(ticket, commands, out),
            LogRequest::Read { ticket } => self.on_read(ticket, out),
            LogRequest::Applied { index } => self.delivery.on_applied(index),
            LogRequest::Redeliver { after } => {
                self.skipped = self.skipped.min(after);
                self.delivery.rewind(after);
            }
            LogRequest::Compact { point } => self.on_compact(&point, out),
            LogRequest::TransferLeadership { ticket, to } => self.on_transfer(ticket, to, out),
            LogRequest::ChangeMembership { ticket, change } => self.on_change(ticket, change, out),
            LogRequest::PeerBusy { peer } => self.on_peer_busy(peer),
            LogRequest::Resumed { after } => self.on_resumed(after),
        }
    }

    fn on_propose(&mut self, ticket: Ticket, commands: Vec<Bytes>, out: &mut Effects<Self>) {
        if let Some(why) =
            Refusal::of_disk(self.participation == Participation::Abstaining, self.storage_full)
        {
            return self.refuse(ticket, why, out);
        }
        if !self.is_primary() {
            return self.refuse(ticket, Refusal::NotLeader { leader: self.leader }, out);
        }
        if commands.is_empty() {
            self.ignored += 1;
            return;
        }
        if self.transfer.is_some() || self.ending().is_some() {
            // New proposals would only be at risk. And nothing may follow the last command of an epoch.
            return self.refuse(ticket, Refusal::Busy, out);
        }
        let cost: usize = commands.iter().map(|command| command.len() + ENTRY_BYTES).sum();
        let uncommitted = self.log.uncommitted_bytes();
        let room = self.config.limits.uncommitted_bytes_max.saturating_sub(uncommitted);
        // A proposal that is larger than the limit is accepted alone. Otherwise it could never be.
        if cost > room && uncommitted > 0 {
            return self.refuse(ticket, Refusal::Busy, out);
        }
        self.prepare(commands.into_iter().map(Payload::Command), out);
    }

    fn on_storage_fault(&mut self, fault: StorageFault, out: &mut Effects<Self>) {
        self.storage_full = fault == StorageFault::Full;
        if self.storage_full {
            // A primary that cannot append steps down, so that another can lead.
            self.campaign = Campaign::None;
            if self.is_primary() {
                self.give_up_view(out);
            }
        } else {
            self.election_timer.restart(self.now);
        }
    }

    fn on_timeout(&mut self, out: &mut Effects<Self>) {
        if self.is_primary() && self.is_disk_stalled() {
            self.give_up_view(out);
        }
        if matches!(&self.status, Status::Primary(primary) if self.now >= primary.quorum_deadline) {
            self.check_quorum(out);
        }
        match &self.status {
            Status::Primary(primary) if self.now >= primary.heartbeat_deadline => self.send_commits(out),
            Status::Primary(_) => {}
            _ if self.may_campaign() && self.now >= self.election_timer.deadline => {
                self.ask_for_view_change(out);
            }
            _ => {}
        }
        self.retry_state(out);
        self.check_transfer(out);
        self.retry_forwarded_reads(out);
        self.repeat_handover(out);
        self.delivery.read.maybe_retry(self.now);
        self.catch_up.maybe_retry(self.now);
    }
}

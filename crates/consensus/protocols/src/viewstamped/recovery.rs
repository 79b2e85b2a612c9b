//! Recovery from the records on disk, and repair after a loss of records (section 4.3, and protocol-aware
//! recovery, FAST 2018).
//!
//! A lost record cannot be treated as if it had never existed. The replica may have acknowledged its entries,
//! or made a promise in it. Its behaviour depends on what was lost:
//!
//! - If the last record of its views comes before the damage, a promise may be lost. The replica *abstains*
//!   from everything.
//! - If that record comes after all damage, only entries are lost. (Hosts repeat the record at the beginning
//!   of each segment.) The replica is *recovering*. It drops its log, receives the log of its view like any
//!   backup, and takes no part in view changes.
//!
//! # When the recovery is complete
//!
//! The replica asks the primary of its view for its op-number, with a number that no earlier incarnation has
//! used. The recovery is complete when the replica is normal in that view and its log reaches that op-number.
//!
//! Let v be that view, which is not below the replica's own. There are two cases:
//!
//! - *Views before v.* The initial log of v contains all entries that were committed with this replica's
//!   help. The primary had the DoViewChanges of a quorum. This replica's was either not among them, or was
//!   sent before the damage.
//! - *View v.* The primary had the acknowledged entries before it answered.
//!
//! So the replica has everything that may depend on it, and may promise again. Until then its
//! acknowledgements are true statements about its disk, and count.
//!
//! The paper asks f + 1 replicas, because its replicas forget their view-numbers. Here a replica that lost
//! its own abstains. If the view changes in the meantime, the answer is invalid, and the replica asks again.

use super::OpNumber;
use super::configuration::{Configuration, Epochs, point};
use super::message::Message;
use super::record::{EpochNumber, Log, Record, ViewNumber, Views, view_of};
use super::view_change::{Campaign, Stickiness};
use super::{Participation, Status, Viewstamped};
use crate::contract::{Effects, Recovery};
use crate::delivery::Delivery;
use crate::election_timer::ElectionTimer;
use crate::host_read::HostRead;
use crate::log::{Entries, Entry, Index, LogBase, LogConfig, Payload};
use crate::loopback::Loopback;
use crate::reading::Forwarding;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;

impl Viewstamped {
    pub(super) fn recovered(
        config: LogConfig,
        from: Recovery<'_, Record>,
        base: &LogBase,
        now: Time,
        out: &mut Effects<Viewstamped>,
    ) -> Viewstamped {
        config.timing.check();
        let mut replica = Viewstamped::blank(config, base, now);
        match from {
            Recovery::First => {}
            Recovery::Join => {
                replica.views.joined = true;
                replica.epochs = Epochs::of(base.snapshot.as_ref(), Configuration::unknown());
                replica.sync_progress();
            }
            Recovery::Resume { records } => replica.replay(base, &mut records.map(Some), out),
            Recovery::Damaged { records } => replica.replay(base, records, out),
        }
        replica.resume_at(base.applied);
        replica
    }

    fn blank(config: LogConfig, base: &LogBase, now: Time) -> Viewstamped {
        let epochs = Epochs::of(base.snapshot.as_ref(), Configuration::initial(&config.members));
        let (base_op, base_view) = point(base.snapshot.as_ref());
        let mut rng = Rng::new(config.seed);
        let forwarding = Forwarding::starting_at(rng.next());
        let recovery = Rejoining { nonce: rng.next(), ..Rejoining::default() };
        let mut replica = Viewstamped {
            epochs,
            members_changed: false,
            participation: Participation::Replica,
            rng,
            now,
            views: Views::default(),
            views_recorded: Views::default(),
            log: Log::after(base_op, base_view),
            truncations: 0,
            loopback: Loopback::default(),
            storage_full: false,
            commit_heard: base_op,
            delivery: Delivery::after(base_op),
            replayed: Index::ZERO,
            skipped: Index::ZERO,
            catch_up: HostRead::Idle,
            status: Status::ViewChange,
            leader: None,
            stickiness: Stickiness { contact: None, silent_until: now, promised_until: now },
            election_timer: ElectionTimer { wait: config.timing.election, deadline: now },
            attempts: 0,
            campaign: Campaign::None,
            view_seen: ViewNumber(0),
            state_asked: None,
            recovery,
            progress: Vec::new(),
            commit_asked: Index::ZERO,
            transfer: None,
            change: None,
            handover: None,
            told_replaced: EpochNumber::default(),
            forwarding,
            reported: None,
            ignored: 0,
            config,
        };
        replica.sync_progress();
        replica.draw_election_wait();
        replica
    }

    /// Replays the records of the disk, and decides what the replica may still promise.
    fn replay(
        &mut self,
        base: &LogBase,
        records: &mut dyn Iterator<Item = Option<Record>>,
        out: &mut Effects<Self>,
    ) {
        // The replica forgot when it last heard from the primary.
        self.stickiness.silent_until = self.now + self.config.timing.election;
        let (base_op, base_view) = point(base.snapshot.as_ref());
        let held = Held::of(records, base_op, base_view, self.config.limits.tail_bytes_max);
        self.views = held.views;
        self.views_recorded = held.views;
        // A checkpoint may be from a later view than any that this replica has entered.
        self.views.view = self.views.view.max(base_view);
        if held.views.joined {
            self.epochs = Epochs::of(base.snapshot.as_ref(), Configuration::unknown());
        }
        let Views { view, last_normal, recovering, .. } = self.views;
        if !held.promises_known {
            self.participation = Participation::Abstaining;
            self.log = held.log;
        } else if !held.log_known {
            self.participation = Participation::Recovering;
            self.views.recovering = true;
            self.log = Log::after(base_op, base_view);
            out.record(Record::Restart { op: base_op, view: base_view });
        } else {
            if held.is_replaced {
                out.record(Record::Restart { op: base_op, view: base_view });
            }
            for (op, entry) in &held.configurations {
                self.epochs.note(*op, entry);
            }
            // Every view begins with an entry, except at the end of an epoch. A replica that was normal in
            // the view has that entry, unless a checkpoint has taken the place of its log.
            let is_covered = base_op > Index::ZERO && held.log.last() == base_op;
            let ends = is_covered || self.epochs.ending(held.log.last()).is_some();
            let sound = held.log.last_epoch() <= view
                && (recovering || last_normal < view || held.log.last_epoch() == view || ends);
            self.log = held.log;
            match (sound, recovering) {
                (false, _) => self.participation = Participation::Abstaining,
                (true, true) => self.participation = Participation::Recovering,
                (true, false) => {}
            }
        }
    }

    /// Continues after the last entry that the host's state machine has applied. That entry was committed.
    fn resume_at(&mut self, applied: Index) {
        if applied > self.log.last() && self.participation == Participation::Replica {
            // Applied entries were durable here, so the log has lost them.
            self.participation = Participation::Abstaining;
        }
        self.views.uncertain = self.participation == Participation::Abstaining;
        (self.replayed, self.skipped) = (applied, applied);
        // A recovering replica may have its log from a deposed primary, with other entries than it applied.
        let known = if self.views.recovering { self.log.base() } else { self.log.last() };
        let applied = applied.clamp(self.log.base(), known);
        self.delivery = Delivery::after(applied);
        self.log.store_to(self.log.last());
        self.log.commit_to(applied);
        if self.views.begun <= self.log.last() {
            // The log before an epoch is committed, even if the host has not applied it yet.
            self.log.commit_to(self.views.begun);
        }
        self.epochs.commit_to(self.log.committed());
        self.views.view = self.views.view.max(ViewNumber::of(self.epochs.current.epoch, 0));
        self.sync_progress();
        self.update_standing();
        self.begin_handover();
        let Views { view, last_normal, .. } = self.views;
        let was_primary = self.epochs.current.primary(view) == Some(self.config.id);
        let takes_part = self.participation == Participation::Replica && view > ViewNumber(0);
        // A backup continues in its view: its log is a prefix of the view's log. A primary may have sent
        // Prepares early and lost them, so it must leave its view.
        if takes_part && last_normal == view && !was_primary {
            self.status = Status::Backup;
        }
        self.draw_election_wait();
        self.election_timer.restart(self.now);
    }
}

/// Contents of a disk.
struct Held {
    views: Views,
    log: Log,
    /// True if no later record of the views can be missing.
    promises_known: bool,
    /// True if no record of the log is missing.
    log_known: bool,
    /// True if the checkpoint has replaced the log, and no record says so.
    is_replaced: bool,
    /// Membership entries of the log, with their positions.
    configurations: Vec<(OpNumber, Entry)>,
}

impl Held {
    /// Replays the records, with `None` for lost ones. Only the end of the log stays in memory.
    ///
    /// A record that does not follow the previous ones shows that a record is missing as well.
    fn of(
        records: &mut dyn Iterator<Item = Option<Record>>,
        base_op: OpNumber,
        base_view: ViewNumber,
        tail_bytes_max: usize,
    ) -> Held {
        let log = Log::after(base_op, base_view);
        let mut held = Held {
            views: Views::default(),
            log,
            promises_known: true,
            log_known: true,
            is_replaced: false,
            configurations: Vec::new(),
        };
        let mut begun = false;
        for record in records {
            match record {
                None => (held.promises_known, held.log_known) = (false, false),
                Some(Record::Views(views)) => (held.views, held.promises_known) = (views, !views.uncertain),
                Some(Record::Restart { op, view }) => {
                    // If the checkpoint ends earlier, the state that covered these entries is lost.
                    (held.log, held.log_known, begun) = (Log::after(op, view), op <= base_op, true);
                    held.configurations.clear();
                }
                Some(Record::Entries { .. }) if !held.log_known => {}
                Some(Record::Entries { first, after_view, entries }) => {
                    let follows = begun && held.log.epoch_at(first.previous()) == Some(after_view);
                    // Otherwise it may follow a checkpoint, which truncated or replaced the log.
                    if !follows && first <= base_op.next() {
                        held.log = Log::after(first.previous(), after_view);
                        held.configurations.clear();
                    } else if !follows {
                        (held.promises_known, held.log_known) = (false, false);
                        continue;
                    } else if first <= held.log.last() {
                        held.log.truncate(first);
                        held.configurations.retain(|(op, _)| *op < first);
                    }
                    begun = true;
                    held.append(entries, tail_bytes_max);
                }
            }
        }
        if held.log.epoch_at(base_op) == Some(base_view) {
            held.log.compact(base_op, base_view);
        } else {
            // The checkpoint has replaced a log that differed or was shorter.
            (held.log, held.is_replaced) = (Log::after(base_op, base_view), true);
            held.configurations.clear();
        }
        held.configurations.retain(|(op, _)| *op > base_op);
        held
    }

    fn append(&mut self, entries: Entries, tail_bytes_max: usize) {
        for entry in entries.iter() {
            if view_of(entry) < self.log.last_epoch() {
                (self.promises_known, self.log_known) = (false, false);
                return;
            }
            if let Payload::Membership(_) = entry.payload {
                self.configurations.push((self.log.last().next(), entry.clone()));
            }
            self.log.push(entry.clone());
        }
        while self.log.bytes() > tail_bytes_max {
            self.log.evict_first();
        }
    }
}

/// Progress of a recovery after a loss of entries.
#[derive(Clone, Debug, Default)]
pub(super) struct Rejoining {
    /// Number of the request in this incarnation.
    nonce: u64,
    pub(super) asked: Option<Time>,
    /// View of the primary that answered, and the last entry of its log at that time.
    pub(super) target: Option<(ViewNumber, OpNumber)>,
}

/// Repair.
impl Viewstamped {
    /// Asks the primary of the current view for the end of its log, during a recovery.
    ///
    /// The request is repeated after the answer. It also voids late acknowledgements of earlier incarnations.
    pub(super) fn maybe_ask_for_the_end(&mut self, primary: NodeId, out: &mut Effects<Self>) {
        let recently =
            self.recovery.asked.is_some_and(|asked| self.now < asked + self.config.timing.heartbeat);
        if self.participation == Participation::Recovering && !recently {
            self.recovery.asked = Some(self.now);
            // Early: the request promises nothing.
            out.send_early(primary, Message::Recovery { nonce: self.recovery.nonce });
        }
    }

    pub(super) fn on_recovery(&mut self, from: NodeId, nonce: u64, out: &mut Effects<Self>) {
        if let (true, Some(i)) = (self.is_primary(), self.peer(from)) {
            // The replica may have lost entries that an earlier incarnation acknowledged.
            self.progress[i].matched = Index::ZERO;
            let view = self.views.view;
            let op = self.log.last();
            // Early: if the primary crashes and loses some of these entries, the replica waits for more than
            // necessary.
            out.send_early(from, Message::RecoveryResponse { view, nonce, op });
        }
    }

    pub(super) fn on_recovery_response(&mut self, from: NodeId, view: ViewNumber, nonce: u64, op: OpNumber) {
        let expected = self.participation == Participation::Recovering
            && nonce == self.recovery.nonce
            && self.leader == Some(from);
        if !expected {
            self.ignored += 1;
        } else if view == self.views.view && self.recovery.target.is_none_or(|(of, _)| of != view) {
            self.recovery.target = Some((view, op));
        }
    }

    /// Ends the recovery when the replica is normal in its view and has the log up to the required entry.
    pub(super) fn maybe_recovered(&mut self) {
        let complete = |(view, op)| view == self.views.view && op <= self.log.last();
        if self.participation == Participation::Recovering
            && self.is_normal()
            && self.recovery.target.is_some_and(complete)
            // The host may have applied entries that a later view committed. Only a primary with these
            // entries can commit that far.
            && self.replayed <= self.log.committed()
        {
            self.participation = Participation::Replica;
            // Recorded after the entries.
            self.views.recovering = false;
        }
    }
}

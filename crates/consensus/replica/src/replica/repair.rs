//! Repair of a damaged, lost or diverged state.
//!
//! The member first puts its state into *quarantine*: it serves no client, sends no snapshot, applies no
//! entry, and compacts no log. Its protocol continues, so it still votes and stores entries. It then tries
//! these sources, in rounds, until one gives a complete state:
//!
//! 1. A snapshot of each peer.
//! 2. Its own intact [ranges](super::ranges), and the others from peers that are damaged too.
//! 3. Its own log, if that was never compacted.
//!
//! The new state replaces the old one atomically. The protocol delivers the later entries again, and the
//! member serves clients when the state is as new as it ever was.
//!
//! # Safety
//! Votes and entries are in the log, which a repair does not change. Every source gives the state after a
//! prefix of the committed entries, and the log has all entries after that prefix. A crash before the
//! installation leaves the old state with its damage or its verdict, so the repair begins again.
//!
//! A member that starts without its state does not know how new that was, because the log records the commit
//! index a little later. Two indexes are at least as high: the end of its intact log, and any read index that
//! it gets after the start. The new state must reach one of them.
//!
//! Protocol-aware recovery (Alagappan et al., FAST 2018, section 3.5) repairs chunks of snapshots that are
//! identical on all members. Here the files differ between members, so the unit is a range of keys.

use super::ranges::{Assembly, Remains};
use super::{LogInput, Replica};
use crate::integrity::{IntegrityEvent, RepairSource, RepairStatus};
use crate::interface::{Notice, Outbox, StartError};
use crate::machine::StateMachine;
use crate::metadata::Metadata;
use crate::startup::Purpose;
use bytes::Bytes;
use synod_protocols::log::{Index, LogRequest, Role};
use synod_protocols::{NodeId, Time};

/// Number of failed rounds before the log is used. After a start, the peers need that time to connect.
const ROUNDS_BEFORE_LOG: u32 = 2;
/// Number of election timeouts after the first failed round, from which a failed round raises the alarm.
const ELECTIONS_BLOCKED: u32 = 10;
/// Number of failed rounds after which a leader passes the leadership on again. The next leader's log may
/// reach back far enough for an intact member that lags, and that gets no snapshot meanwhile.
const ROUNDS_LED_MAX: u32 = 5;

/// Reason for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Checksums have shown damage. Everything that can still be read is right.
    Damaged,
    /// The state is missing, outdated, or of an unknown index.
    Lost,
    /// The state has diverged, or contradicts itself. Applying the log again could repeat the error.
    Wrong,
}

/// The repairs of one incarnation.
pub(super) struct Repairs<V> {
    pub(super) running: Option<Repair<V>>,
    completed: u64,
    has_diverged: bool,
    last_cause: Option<String>,
    purpose: Purpose,
    /// Upper bound of the index of a state that was lost before the start. Otherwise zero.
    lost_index_max: Index,
    /// Time of the next request for a read index, until one has lowered that bound.
    read_at: Option<Time>,
}

/// A running repair.
pub(super) struct Repair<V> {
    cause: Cause,
    pub(super) stage: Stage,
    /// The usable rest of the old state, during the quarantine.
    pub(super) remains: Option<Remains<V>>,
    /// Entry that the new state must reach. Clients may have seen it.
    target: Index,
    /// Last entry that the protocol may remove from its memory.
    released: Index,
    /// Number of failed rounds.
    pub(super) rounds: u32,
    /// End of the first failed round.
    failed_at: Option<Time>,
    /// True once the alarm is raised. It ends with the quarantine.
    is_blocked: bool,
    /// Earliest time for another assembly of ranges.
    pub(super) assemble_at: Time,
    /// Time of the last request for a leadership transfer.
    transferred_at: Option<Time>,
    /// Number of rounds that have failed since then while this member has led.
    rounds_led: u32,
    /// Peer and minimum index of a snapshot that the protocol waits for. It is fetched afterwards.
    pub(super) deferred: Option<(NodeId, Index)>,
}

pub(super) enum Stage {
    /// The next round begins at this time.
    Waiting(Time),
    /// A snapshot is fetched. If that fails, these peers are next.
    Fetching(Vec<NodeId>),
    Assembling(Assembly),
    /// No peer has helped in this round.
    Exhausted,
    /// The quarantine has ended, and the new state catches up.
    Replaying(RepairSource),
}

impl<V> Repairs<V> {
    pub(super) fn new(purpose: Purpose) -> Self {
        Repairs {
            running: None,
            completed: 0,
            has_diverged: false,
            last_cause: None,
            purpose,
            lost_index_max: Index::ZERO,
            read_at: None,
        }
    }

    pub(super) fn on_read_index(&mut self, index: Index) {
        (self.lost_index_max, self.read_at) = (self.lost_index_max.min(index), None);
    }

    /// Returns the repair while the state is in quarantine.
    pub(super) fn quarantine(&mut self) -> Option<&mut Repair<V>> {
        self.running.as_mut().filter(|repair| repair.is_quarantined())
    }

    /// True if the state may apply this entry.
    pub(super) fn may_apply(&self, index: Index) -> bool {
        if matches!(self.purpose, Purpose::Salvage { end } if index >= end) {
            return false;
        }
        self.running
            .as_ref()
            .filter(|repair| repair.is_quarantined())
            .is_none_or(|repair| repair.remains.as_ref().is_some_and(|remains| remains.needs(index)))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        match &self.running.as_ref()?.stage {
            Stage::Waiting(until) => Some(*until),
            Stage::Assembling(assembly) => Some(assembly.due_at),
            Stage::Replaying(_) => self.read_at,
            Stage::Fetching(_) | Stage::Exhausted => None,
        }
    }
}

impl<V> Repair<V> {
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked && self.is_quarantined()
    }

    fn is_quarantined(&self) -> bool {
        !matches!(self.stage, Stage::Replaying(_))
    }
}

/// Detection.
impl<S: StateMachine> Replica<S> {
    /// Returns the repairs of the state in this incarnation.
    pub fn repair_status(&self) -> RepairStatus {
        let Repairs { running, completed, has_diverged, last_cause, .. } = &self.repairs;
        RepairStatus {
            completed: *completed,
            is_running: running.is_some(),
            has_diverged: *has_diverged,
            cause: last_cause.clone(),
        }
    }

    /// Handles the failure of a read of the state: begins a repair, or stops the member. `what` says what has
    /// failed. A host calls this for its own reads, and then [`Replica::flush`].
    pub fn on_state_error(&mut self, what: &str, error: &S::Error, out: &mut Outbox<S>) {
        match self.state.machine.damage() {
            Some(damage) => self.begin_repair(Cause::Damaged, damage, out),
            None if S::is_inconsistency(error) => self.begin_repair(Cause::Wrong, error.to_string(), out),
            None => self.stop(format!("{what}: {error}"), out),
        }
    }

    /// Same as [`Replica::on_state_error`], for a failure that may have left a change incomplete.
    pub(super) fn on_write_error(&mut self, what: &str, error: &S::Error, out: &mut Outbox<S>) {
        self.state.reset(self.state.committed.clone());
        self.on_state_error(what, error, out);
        self.state.is_torn = self.stopped;
        self.invalidate_remains();
    }

    /// Begins a repair if the state machine has found damage by itself.
    pub(super) fn maybe_begin_repair(&mut self, out: &mut Outbox<S>) {
        if !self.is_quarantined()
            && let Some(damage) = self.state.machine.damage()
        {
            self.begin_repair(Cause::Damaged, damage, out);
        }
    }

    /// Begins a repair at a start, if the state needs one. `lost` says why none of it can be used.
    pub(super) fn check_stored_state(
        &mut self,
        lost: Option<String>,
        out: &mut Outbox<S>,
    ) -> Result<(), StartError> {
        self.announce_alarm(false, out);
        let findings = [
            (Cause::Lost, lost),
            (Cause::Wrong, self.divergence()),
            (Cause::Damaged, self.state.machine.damage()),
        ];
        let Some((cause, what)) = findings.into_iter().find_map(|(cause, what)| Some((cause, what?))) else {
            return Ok(());
        };
        if !self.may_repair() {
            return Err(StartError::Machine(what));
        }
        if cause == Cause::Lost {
            self.repairs.lost_index_max =
                if self.log.damaged { Index(u64::MAX) } else { self.log_status.last };
            self.repairs.read_at = Some(Time::ZERO);
        }
        self.begin_repair(cause, what, out);
        // The state machine may have failed to load.
        self.invalidate_remains();
        Ok(())
    }

    /// Puts the state into quarantine. This takes no step of the protocol, so it can interrupt one.
    pub(super) fn begin_repair(&mut self, cause: Cause, what: String, out: &mut Outbox<S>) {
        if self.stopped || !self.may_repair() {
            return self.stop(what, out);
        }
        self.repairs.has_diverged |= cause == Cause::Wrong;
        if let Some(repair) = self.repairs.quarantine() {
            if cause == Cause::Wrong {
                (repair.cause, repair.remains, repair.stage) = (cause, None, Stage::Fetching(Vec::new()));
            }
            return;
        }
        let target = self.state.received.max(self.applied());
        let is_committed = self.applied() == self.state.committed.applied;
        let is_loaded = cause != Cause::Lost && (is_committed || self.state.commit().is_ok());
        self.state.reset(self.state.committed.clone());
        let view = (cause == Cause::Damaged).then(|| self.state.machine.view().ok()).flatten();
        self.repairs.running = Some(Repair {
            cause,
            stage: Stage::Waiting(Time::ZERO),
            remains: view.map(|view| Remains::new(self.state.committed.clone(), view, is_loaded)),
            target,
            released: Index::ZERO,
            rounds: 0,
            failed_at: None,
            is_blocked: false,
            assemble_at: Time::ZERO,
            transferred_at: None,
            rounds_led: 0,
            deferred: self.snapshots.cancel(),
        });
        self.cancel_compaction();
        self.digests.cancel();
        self.refuse_waiting(out);
        self.repairs.last_cause = Some(what.clone());
        out.notices.push(Notice::Integrity(IntegrityEvent::Damaged(what)));
    }

    pub(super) fn is_quarantined(&self) -> bool {
        self.repairs.running.as_ref().is_some_and(Repair::is_quarantined)
    }

    /// True unless this member has the only copy. An operator must then decide about its files.
    fn may_repair(&self) -> bool {
        let is_alone = matches!(&self.process.members()[..], [only] if only.id == self.config.id);
        self.repairs.purpose == Purpose::Run && !is_alone
    }
}

/// Replacement of the state.
impl<S: StateMachine> Replica<S> {
    /// Takes all steps of the repair that are due.
    pub(super) fn continue_repair(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.repairs.running.is_none() {
            return;
        }
        self.maybe_transfer_leadership(now, out);
        self.maybe_end_seek();
        while !self.stopped && self.step_repair(now, out) {}
        if let Some(repair) = self.repairs.quarantine()
            && repair.released < self.state.received
        {
            // The log on disk keeps these entries, because it is not compacted.
            repair.released = self.state.received;
            self.drive(now, LogInput::Request(LogRequest::Applied { index: self.state.received }), out);
        }
        // A new state may have applied entries.
        self.store(now, out);
    }

    /// Takes one step. Returns false if the repair has to wait, or has ended.
    fn step_repair(&mut self, now: Time, out: &mut Outbox<S>) -> bool {
        // A member that abstains gets no read index, and serves no data.
        let needed = self.repairs.lost_index_max.max(self.log.committed_at_start);
        let covers_lost = self.applied() >= needed || self.abstains();
        let Some(repair) = &mut self.repairs.running else { return false };
        match &mut repair.stage {
            Stage::Waiting(until) if *until <= now => {
                // The leader comes last, because it has the most work.
                let mut peers = Vec::from_iter(self.links.iter().copied());
                peers.sort_by_key(|peer| Some(*peer) != self.log_status.leader);
                repair.stage = Stage::Fetching(peers);
            }
            Stage::Fetching(peers) if self.snapshots.fetch.is_none() => match (peers.pop(), repair.target) {
                (Some(peer), index) => self.fetch_from(now, peer, index, out),
                (None, _) if repair.remains.is_some() && repair.assemble_at <= now => {
                    repair.stage = Stage::Assembling(Assembly::new(now, self.config.id));
                }
                (None, _) => repair.stage = Stage::Exhausted,
            },
            Stage::Assembling(assembly) if assembly.due_at <= now => self.continue_assembly(now, out),
            Stage::Exhausted => self.end_round(now, out),
            Stage::Replaying(source) if covers_lost && self.state.metadata.applied >= repair.target => {
                out.notices.push(Notice::Integrity(IntegrityEvent::Repaired(*source)));
                (self.repairs.running, self.repairs.read_at) = (None, None);
                self.repairs.completed += 1;
                // As a leader, this member has renewed no lease meanwhile.
                let election = self.config.timing.election;
                self.leases.on_resumed(now, election, election);
            }
            Stage::Replaying(_) if self.repairs.read_at.is_some_and(|at| at <= now) => {
                self.repairs.read_at = Some(now + self.config.timing.heartbeat);
                let ticket = self.ticket();
                self.drive(now, LogInput::Request(LogRequest::Read { ticket }), out);
            }
            _ => return false,
        }
        true
    }

    /// Rebuilds the state from the log if that is possible. Otherwise waits for the next round.
    fn end_round(&mut self, now: Time, out: &mut Outbox<S>) {
        let Some(repair) = self.repairs.quarantine() else { return };
        repair.rounds = repair.rounds.saturating_add(1);
        repair.rounds_led += u32::from(self.log_status.role == Role::Leader);
        let alarm_at = *repair.failed_at.get_or_insert(now) + self.config.timing.election * ELECTIONS_BLOCKED;
        if alarm_at <= now && !repair.is_blocked {
            repair.is_blocked = true;
            out.notices.push(Notice::Integrity(IntegrityEvent::Blocked));
        }
        let is_log_complete = self.state.log_start.base.is_none()
            && !self.log.scrubber.progress().is_repairing
            && self.log_status.durable >= repair.target;
        if is_log_complete
            && repair.cause != Cause::Wrong
            && repair.rounds > ROUNDS_BEFORE_LOG
            && matches!(self.state.machine.stage(true, Bytes::new()), Ok(Ok(())))
        {
            let empty = Metadata::empty(self.state.machine.first_version());
            self.install_repaired(now, empty, RepairSource::Log, out);
        }
        // This comes last, because a failed installation would otherwise be repeated without a pause.
        if let Some(repair) = self.repairs.quarantine() {
            repair.stage = Stage::Waiting(now + self.config.timing.election);
        }
    }

    /// Installs a staged state whose entries the protocol has delivered already. The log stays as it is.
    pub(super) fn install_repaired(
        &mut self,
        now: Time,
        metadata: Metadata,
        source: RepairSource,
        out: &mut Outbox<S>,
    ) {
        let after = metadata.applied;
        let mut log_start = self.state.log_start.clone();
        log_start.replaced = match source {
            RepairSource::Peer(_) => after,
            RepairSource::Log => self.state.received,
            // Most ranges are of the old state, so a verdict about that still applies.
            RepairSource::Ranges => log_start.replaced,
        };
        if self.replace_state(metadata, log_start, out) {
            self.end_quarantine(now, source, LogInput::Request(LogRequest::Redeliver { after }), out);
        }
    }

    /// Passes the news of an installed state to the protocol, and lets the state apply entries again.
    pub(super) fn end_quarantine(
        &mut self,
        now: Time,
        source: RepairSource,
        news: LogInput,
        out: &mut Outbox<S>,
    ) {
        let deferred = self.repairs.quarantine().and_then(|repair| {
            (repair.stage, repair.remains) = (Stage::Replaying(source), None);
            repair.deferred.take()
        });
        self.drive(now, news, out);
        if self.config.limits.compare_interval.is_some() {
            // This verifies the new state from end to end.
            self.request_comparison(now + self.config.timing.heartbeat);
        }
        if let Some((peer, index)) = deferred.filter(|(_, index)| *index > self.log_status.committed) {
            self.begin_fetch(now, peer, index, out);
        }
    }

    /// Handles the failure to store a new state. A repair tries again in its next round.
    pub(super) fn on_staging_error(&mut self, error: &S::Error, out: &mut Outbox<S>) {
        let what = "a new state cannot be stored";
        let Some(repair) = self.repairs.quarantine() else { return self.on_state_error(what, error, out) };
        (repair.stage, self.snapshots.fetch) = (Stage::Exhausted, None);
        self.state.machine.unstage();
        out.notices.push(Notice::Integrity(IntegrityEvent::Interrupted(format!("{what}: {error}"))));
    }

    /// Gives up the leadership. Further attempts need a peer that is known to be intact, or
    /// [`ROUNDS_LED_MAX`] failed rounds, because damaged members would otherwise do nothing but pass it on.
    fn maybe_transfer_leadership(&mut self, now: Time, out: &mut Outbox<S>) {
        let Some(repair) = self.repairs.quarantine().filter(|_| self.log_status.role == Role::Leader) else {
            return;
        };
        let to = self.snapshots.fetch.as_ref().and_then(|fetch| fetch.sender());
        if repair.rounds_led >= ROUNDS_LED_MAX
            || repair.transferred_at.is_none_or(|at| to.is_some() && at + self.clients.resend_after <= now)
        {
            repair.transferred_at = Some(now);
            repair.rounds_led = 0;
            let ticket = self.ticket();
            self.drive(now, LogInput::Request(LogRequest::TransferLeadership { ticket, to }), out);
        }
    }
}

//! A cluster member: connects the protocol, its log on disk, its clients and its state machine.
//!
//! Every input becomes steps of the protocol. The effects of a step are split here: records go to the
//! `Writer`, effects that must wait for them go to `Held`, and the rest leaves at once. This module does not
//! depend on a particular protocol.

mod admin;
mod apply;
mod compaction;
mod digests;
mod dispute;
mod healing;
mod introductions;
mod leases;
mod prefetch;
mod ranges;
mod readiness;
mod repair;
mod requests;
mod salvage;
mod snapshots;
mod storage;
mod suspension;
mod upgrade;

use crate::any_log::{AnyLog, LogEffects, LogInput, LogProtocol};
use crate::asks::Ask;
use crate::disk::{Disk, DiskReply};
use crate::frame::LogIdentity;
use crate::incarnations::{Incarnations, Start};
pub use crate::interface::*;
use crate::long_steps::Applying;
use crate::machine::StateMachine;
use crate::metadata::Metadata;
use crate::peer::PeerMessage;
use crate::startup::{Purpose, Recovered, recover};
use crate::writer::Writer;
use apply::{AppliedState, stored_metadata};
use digests::Digests;
pub use dispute::Caller;
use introductions::Introductions;
use leases::{LeaseState, OWN_COMMANDS};
use prefetch::Prefetch;
pub use readiness::Readiness;
use repair::Repairs;
use requests::{ClientState, Proposals};
pub use salvage::{Salvage, Salvaged, bootstrap_alone, bootstrap_together, salvage, skip_member_ids};
use snapshots::SnapshotState;
use std::collections::{BTreeSet, VecDeque};
use storage::LogState;
use suspension::Suspension;
use synod_protocols::log::{Index, LogAsk, LogEvent, LogRequest, LogStatus, MemberIds, Role, Ticket};
use synod_protocols::{NodeId, Time};

/// A member of a cluster.
pub struct Replica<S: StateMachine> {
    config: ReplicaConfig,
    protocol: LogProtocol,
    process: Box<dyn AnyLog>,
    /// Status of the protocol after its last step.
    log_status: LogStatus,
    /// Number of protocol steps in this incarnation.
    steps: u64,
    /// Effects of the last step. The memory is reused from step to step.
    effects: LogEffects,
    /// Inputs that the protocol caused itself: messages to itself, and answers to its requests.
    returns: VecDeque<LogInput>,
    /// Present while the protocol takes no steps, because the log is damaged.
    suspension: Option<Box<Suspension>>,

    log: LogState,
    state: AppliedState<S>,
    applying: Applying,
    prefetch: Prefetch,
    snapshots: SnapshotState<S::View>,
    repairs: Repairs<S::View>,
    digests: Digests<S::Error>,
    clients: ClientState<S>,
    leases: LeaseState,
    proposals: Proposals,
    /// Last reading of the host's wall clock, with the monotonic time of the reading.
    wall_clock: Option<(Time, WallTime)>,

    /// The current start. `started` is the frame that holds it.
    start: Start,
    started: u64,
    /// Starts of this member and of its peers, as the log has them.
    starts: Incarnations,
    introductions: Introductions,
    links: BTreeSet<NodeId>,

    next_ticket: u64,
    stopped: bool,
}

impl<S: StateMachine> Replica<S> {
    /// Starts a member on its disk: recovers the log, or bootstraps or joins a cluster as configured.
    ///
    /// # Errors
    /// [`StartError`]; each variant says what to do. A failed start writes nothing, except that it may clear
    /// the garbage of an interrupted write that nobody was told of.
    pub fn start(
        protocol: LogProtocol,
        config: ReplicaConfig,
        disk: &mut dyn Disk,
        machine: S,
        now: Time,
        out: &mut Outbox<S>,
    ) -> Result<Self, StartError> {
        Replica::start_for(Purpose::Run, protocol, config, disk, machine, now, out)
    }

    fn start_for(
        purpose: Purpose,
        protocol: LogProtocol,
        config: ReplicaConfig,
        disk: &mut dyn Disk,
        machine: S,
        now: Time,
        out: &mut Outbox<S>,
    ) -> Result<Self, StartError> {
        let ((mut metadata, log_start), mut lost) = match stored_metadata(&machine, config.limits.versions) {
            Ok(stored) => (stored, None),
            Err(error) => (Default::default(), Some(machine.damage().ok_or(error)?)),
        };
        let recovered = recover((protocol, purpose), &config, disk, &metadata, &log_start, now)?;
        let Recovered { process, effects, end, index, start, starts, log_start, .. } = recovered;
        if recovered.is_state_lost {
            lost.get_or_insert_with(|| {
                let first = log_start.base_index().next();
                format!("it ends with entry {}, but the log begins with entry {first}", metadata.applied)
            });
            metadata = Metadata::at(log_start.base.clone().unwrap_or_default());
        }
        let identity = LogIdentity { cluster: config.cluster, node: config.id, protocol: protocol.name() };
        let ReplicaLimits { segment_bytes, batch_bytes_max, .. } = config.limits;
        let mut writer = Writer::new(identity, segment_bytes, batch_bytes_max, end, index);
        writer.push_started(start);
        let mut replica = Replica {
            protocol,
            log_status: process.status(),
            process,
            steps: 0,
            effects,
            returns: VecDeque::new(),
            suspension: recovered.fragments.map(|fragments| Suspension::new(fragments, config.timing, now)),
            started: writer.last_sequence(),
            log: LogState::new(writer, recovered.durable_start, &config, now),
            state: AppliedState::new(machine, metadata, log_start),
            applying: Applying::default(),
            prefetch: Prefetch::default(),
            snapshots: SnapshotState::new(),
            repairs: Repairs::new(purpose),
            digests: Digests::new(now),
            clients: ClientState::new(&config, start),
            leases: LeaseState::new(),
            proposals: Proposals::default(),
            wall_clock: None,
            start,
            starts,
            introductions: Introductions::default(),
            links: BTreeSet::new(),
            next_ticket: 1,
            stopped: false,
            config,
        };
        if !recovered.is_start_recorded {
            replica.log.record_start(replica.log.start.clone());
        }
        replica.log.note_damage(recovered.damage, recovered.has_lost_records, out);
        replica.check_stored_state(lost, out)?;
        replica.log.committed = recovered.committed;
        replica.log.committed_at_start = recovered.committed_at_start;
        replica.absorb_recovery(now, out);
        Ok(replica)
    }

    /// Handles one input. `now` must not decrease.
    pub fn step(&mut self, now: Time, input: Input<S>, out: &mut Outbox<S>) {
        if self.stopped {
            return;
        }
        match input {
            Input::Introduced { peer, introduction } => self.on_introduced(peer, &introduction, out),
            Input::Peer { from, message } => self.hear(now, from, message, out),
            Input::LinkUp { peer, session } => self.on_link_up(now, peer, session, out),
            Input::LinkDown { peer } => {
                self.links.remove(&peer);
                self.log.held.forget(peer);
                self.expire_changes(now, Some(peer), out);
                self.drive(now, LogInput::LinkDown { peer }, out);
            }
            Input::Client { ticket, request } => self.on_client(now, ticket, request, out),
            Input::Disk(DiskReply::Appended { ticket, result }) => self.on_appended(now, ticket, result, out),
            Input::Disk(DiskReply::Read { ticket, result }) => self.on_read(now, ticket, result, out),
            Input::Disk(DiskReply::Removed { result, .. }) => self.on_removed(result, out),
            Input::Persisted { ticket, result } => self.on_persisted(now, ticket, result, out),
            Input::Resumed { after } => {
                self.leases.on_resumed(now, after, self.config.timing.election);
                self.drive(now, LogInput::Request(LogRequest::Resumed { after }), out);
            }
            Input::WallClock(time) => self.wall_clock = Some((now, time)),
            Input::Timeout => {
                if self.process.deadline().is_some_and(|deadline| deadline <= now) {
                    self.drive(now, LogInput::Timeout, out);
                }
            }
        }
    }

    /// Ends a batch of inputs: proposes waiting client commands, commits the state machine, and starts a disk
    /// write if none is in flight.
    ///
    /// With leases, `now` must be read after the last step. It decides whether a read under a lease may still
    /// be answered.
    pub fn flush(&mut self, now: Time, out: &mut Outbox<S>) {
        self.maybe_begin_repair(out);
        if !self.stopped && self.snapshots.fetch.as_ref().is_some_and(|fetch| fetch.retry_at <= now) {
            self.continue_fetch(now, out);
        }
        self.continue_suspension(now, out);
        if !self.stopped {
            self.end_waits(now);
            self.end_leased(now, out);
            if self.clients.changes.waiting() > 0 {
                self.expire_changes(now, None, out);
                self.retry_changes(now, out);
            }
            self.continue_serving(now, out);
            let status = self.log_status;
            self.expire(now, status.leader, out);
            self.follow_leader(&status);
            self.keep_leases(now, &status, out);
            if status.role == Role::Leader {
                self.propose(now, out);
            } else {
                self.refuse_inbox(status.leader, out);
                self.forward(now, status.leader, out);
            }
            self.ask_reads(now, out);
            self.compare(now, out);
            self.scrub_log(now, out);
            self.applying.set(true);
            self.store(now, out);
            self.applying.set(false);
            self.continue_repair(now, out);
            self.maybe_end_restoring();
            self.append(now, out);
            self.prefetch();
        }
        // A replica that stops may have been interrupted between two positions.
        if !self.stopped {
            self.state.assert_invariants();
            let writer = &self.log.writer;
            assert!(writer.durable() <= writer.last_sequence(), "a frame is durable before it was written");
        }
        // The host takes the replies now.
        self.clients.reply_bytes = 0;
    }

    /// Time at which the replica needs [`Input::Timeout`], if any.
    pub fn deadline(&self) -> Option<Time> {
        if self.stopped {
            return None;
        }
        let ClientState { outgoing, reads, changes, send_at, read_at, resend_at, .. } = &self.clients;
        // Compares the deadlines one by one, without allocation, because hosts call this after every input.
        let never = Time(u64::MAX);
        let mut earliest = match &self.suspension {
            Some(suspension) => suspension.request_at,
            None => self.process.deadline().unwrap_or(never),
        };
        let mut at_the_latest = |other: Option<Time>| {
            if let Some(other) = other {
                earliest = earliest.min(other);
            }
        };
        at_the_latest(outgoing.deadline());
        at_the_latest(reads.deadline());
        at_the_latest(send_at.filter(|_| outgoing.has_more()));
        at_the_latest(read_at.filter(|_| reads.has_queued()));
        at_the_latest(resend_at.filter(|_| outgoing.is_outstanding()));
        at_the_latest(self.proposals.slow_until);
        at_the_latest(self.log.deadline());
        at_the_latest(changes.deadline());
        at_the_latest(self.leases.deadline(self.is_state_trusted()));
        at_the_latest(self.repairs.deadline());
        at_the_latest(self.comparison_deadline());
        at_the_latest(self.snapshots.serving.deadline());
        at_the_latest(self.snapshots.fetch.as_ref().map(|fetch| fetch.retry_at));
        (earliest < never).then_some(earliest)
    }

    /// Returns the member's status.
    pub fn status(&self) -> ReplicaStatus {
        ReplicaStatus {
            log: self.log_status,
            applied: self.state.metadata.applied,
            incarnation: self.start.incarnation,
            damaged: self.log.damaged,
            requests: self.requests(),
            leased_reads: self.clients.leased_reads,
            syncs: self.log.writer.syncs(),
            bytes_written: self.log.writer.bytes_written(),
            steps: self.steps,
            request_bytes: self.clients.outgoing.bytes(),
            log_memory_bytes: self.process.memory_bytes(),
            version: self.state.metadata.version,
        }
    }

    /// Returns the protocol's status. Unlike [`Replica::status`], this computes nothing.
    pub fn log_status(&self) -> LogStatus {
        self.log_status
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.state.metadata.applied
    }

    /// Returns the ids of the members at the last applied entry. That membership is committed.
    pub fn applied_members(&self) -> MemberIds {
        self.protocol.member_ids(&self.state.metadata.point(), &self.config.members)
    }

    /// Returns the flag for the host's [watchdog](crate::long_steps).
    pub fn applying(&self) -> Applying {
        self.applying.clone()
    }

    /// Returns the member's protocol.
    pub fn protocol(&self) -> LogProtocol {
        self.protocol
    }

    /// The protocol's state, for checkers and the status page.
    pub fn process(&self) -> &dyn AnyLog {
        &*self.process
    }

    /// The state machine, for checkers and the status page.
    pub fn machine(&self) -> &S {
        &self.state.machine
    }

    /// Mutable access to the state machine, for what it has recorded for the host. Do not change the
    /// replicated state.
    pub fn machine_mut(&mut self) -> &mut S {
        &mut self.state.machine
    }

    /// Returns the state machine, for the next incarnation of the member.
    pub fn into_machine(self) -> S {
        self.state.machine
    }

    /// Runs one step of the protocol and the steps that it causes at once.
    fn drive(&mut self, now: Time, input: LogInput, out: &mut Outbox<S>) {
        self.run(now, input, out);
        self.drive_returns(now, out);
    }

    fn drive_returns(&mut self, now: Time, out: &mut Outbox<S>) {
        while let Some(input) = self.returns.pop_front() {
            self.run(now, input, out);
        }
    }

    fn run(&mut self, now: Time, input: LogInput, out: &mut Outbox<S>) {
        if let Some(suspension) = &mut self.suspension {
            if let Some(event) = suspension.step(input) {
                self.on_event(now, event, out);
            }
            return;
        }
        self.steps += 1;
        self.process.step(now, input, &mut self.effects);
        self.log_status = self.process.status();
        if !self.effects.is_empty() {
            self.absorb(now, out);
        }
    }

    /// Distributes the effects of a recovery. The state then catches up with the recorded commit index, so
    /// that it can repair peers without a leader.
    fn absorb_recovery(&mut self, now: Time, out: &mut Outbox<S>) {
        let after = self.applied();
        if after < self.log.committed {
            self.effects.events.retain(|emit| !matches!(emit.event, LogEvent::Committed(_)));
            self.returns.push_back(LogInput::Request(LogRequest::Redeliver { after }));
        }
        self.absorb(now, out);
        self.drive_returns(now, out);
        if self.log.writer.segments().lacks_restated() {
            self.restate();
        }
    }

    /// Distributes the effects of one step.
    fn absorb(&mut self, now: Time, out: &mut Outbox<S>) {
        if !self.effects.records.is_empty() {
            self.log.writer.push_records(&mut self.effects.records);
        }
        let emitted = self.log.writer.last_sequence();
        let durable = self.log.writer.durable();
        for send in self.effects.sends.drain(..) {
            if send.to == self.config.id {
                if let Some(message) = self.log.held.give_back(send.message, emitted, durable) {
                    self.returns.push_back(LogInput::Message { from: self.config.id, message });
                }
            } else if let Some(message) =
                self.log.held.send(send.to, send.message, send.release, emitted, durable)
            {
                let message = PeerMessage::Protocol { synced: durable, message };
                out.sends.push(PeerSend { to: send.to, message, early: emitted > durable });
            }
        }
        if self.effects.events.is_empty() && self.effects.asks.is_empty() {
            return;
        }
        // Taken out of `effects`, because handling them may cause further steps.
        let mut events = std::mem::take(&mut self.effects.events);
        let mut asks = std::mem::take(&mut self.effects.asks);
        for emit in events.drain(..) {
            if let LogEvent::Committed(committed) = &emit.event {
                self.state.delivered = self.state.delivered.max(committed.last());
            }
            if let Some(event) = self.log.held.emit(emit.event, emit.release, emitted, durable) {
                self.on_event(now, event, out);
            }
        }
        for ask in asks.drain(..) {
            match ask {
                LogAsk::Entries { from, to, bytes_max } => {
                    // This member's own state machine needs only later entries.
                    if from <= self.state.metadata.applied {
                        self.log.lagging.on_read(now, from, self.log.writer.segments());
                    }
                    self.begin_ask(Ask { from, to, bytes_max }, out);
                }
                LogAsk::Snapshot { from, index } => self.begin_fetch(now, from, index, out),
            }
        }
        self.effects.events = events;
        self.effects.asks = asks;
    }

    fn on_event(&mut self, now: Time, event: LogEvent, out: &mut Outbox<S>) {
        match event {
            // The state may lack the entry that stopped the member.
            _ if self.stopped => {}
            LogEvent::Committed(committed) => {
                self.log.note_committed(now, committed.last());
                self.applying.set(true);
                self.on_committed(now, committed, out);
                self.applying.set(false);
                if !self.stopped {
                    self.serve_reads(out);
                }
            }
            LogEvent::ReadReady { ticket, index, valid_until } => {
                self.clients.reads.on_ready(ticket, index, valid_until);
                self.leases.on_ready(ticket, index, valid_until);
                self.repairs.on_read_index(index);
                self.serve_reads(out);
            }
            LogEvent::Refused { ticket, why } => self.on_refused(now, ticket, why, out),
            LogEvent::Done { ticket } => self.on_done(ticket, out),
            LogEvent::Members { members } => out.notices.push(Notice::Members(members)),
            LogEvent::Role { role, epoch, leader } => out.notices.push(Notice::Role { role, epoch, leader }),
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket - 1)
    }

    /// Stops the member after a fatal error.
    fn stop(&mut self, why: String, out: &mut Outbox<S>) {
        if !self.stopped {
            self.stopped = true;
            out.notices.push(Notice::Fatal(why));
        }
    }
}

fn fail<S: StateMachine>(ticket: Ticket, error: ClientError, out: &mut Outbox<S>) {
    if ticket != OWN_COMMANDS {
        out.replies.push(Reply { ticket, outcome: Outcome::Failed(error) });
    }
}

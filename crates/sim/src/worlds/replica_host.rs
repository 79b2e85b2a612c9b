//! A machine that runs the server's [`Replica`] with a [`Service`] on top of it.
//!
//! The replica's own code handles frames, group commit, recovery, forwarding and snapshots. Only the disk,
//! the clock and the network are simulated.

use super::cluster::disk::{SimDisk, UnsyncedAppend};
use super::cluster::machine::SimMap;
use super::cluster::member::records_in;
use super::packet::Packet;
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Machine, MachineInput, Outbox, OutboxOf};
use crate::script::DiskAction;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::log::{Lease, LogLimits, Role, Ticket, Timing};
use synod_protocols::{DecodeError, Describe, LinkSession, NodeId, Reader, Rng, Time, Wire};
use synod_replica::{
    Bootstrap, ClusterId, Disk, DiskCommand, DiskReply, Input, Introduction, LogProtocol, Notice,
    PeerMessage, Replica, ReplicaConfig, ReplicaLimits, Reply, Request, StateMachine,
};

/// Size of a segment in bytes. It is small, so that a run truncates its log and notices a full disk.
const SEGMENT_BYTES: u64 = 4 << 10;

/// The code that uses a replica: its state machine with its storage, and the handling of clients.
pub(crate) trait Service: Sized {
    type State: StateMachine;
    /// A request of the world.
    type Request;
    /// An event for the world.
    type Event;

    /// Begins an incarnation, and opens the state machine on what the last one has left.
    fn start(&mut self) -> Result<Self::State, <Self::State as StateMachine>::Error>;
    /// Ends an incarnation. The storage loses some of what was not durable.
    fn crash(&mut self, rng: &mut Rng);
    /// Deletes the storage of the state machine.
    fn wipe(&mut self);
    /// Returns that storage, if faults can damage and copy it.
    fn map(&mut self) -> Option<&mut SimMap> {
        None
    }
    fn deadline(&self) -> Option<Time>;
    fn handle(&mut self, input: ServiceInput<Self>, context: &mut Context<'_, Self>);
    /// Makes the service's own requests. Called once for each input of the machine.
    fn prepare(&mut self, _context: &mut Context<'_, Self>) {}
    /// Continues all work that waits for the state or the time. Called after each flush of the replica.
    fn flush(&mut self, context: &mut Context<'_, Self>);
}

/// An input of a [`Service`].
pub(crate) enum ServiceInput<S: Service> {
    Request(S::Request),
    /// A packet of another machine's service.
    Packet {
        from: NodeId,
        packet: Packet,
    },
    Role {
        leads: bool,
    },
    /// The reply to [`Context::submit`].
    Reply(Reply<S::State>),
}

/// A service's access to its replica and to the world.
pub(crate) struct Context<'a, S: Service> {
    /// The machine's own clock.
    pub(crate) now: Time,
    pub(crate) replica: &'a mut Replica<S::State>,
    pub(crate) out: &'a mut Outbox<Packet, S::Event>,
    inputs: &'a mut Vec<Input<S::State>>,
    tickets: &'a mut u64,
}

impl<S: Service> Context<'_, S> {
    /// Passes a request to the replica. Returns the ticket of its reply.
    pub(crate) fn submit(&mut self, request: Request<<S::State as StateMachine>::Query>) -> Ticket {
        *self.tickets += 1;
        let ticket = Ticket(*self.tickets);
        self.inputs.push(Input::Client { ticket, request });
        ticket
    }

    /// Gives the replica the time for its next log entries.
    pub(crate) fn set_wall_clock(&mut self, time: synod_replica::WallTime) {
        self.inputs.push(Input::WallClock(time));
    }

    /// Sends a message to the service or process of another machine.
    pub(crate) fn send<M: Wire + Describe>(&mut self, to: NodeId, message: &M) {
        self.out.sends.push((to, Packet::new(message, self.out.is_watched), false));
    }
}

/// Settings of a member that are the same in all incarnations.
#[derive(Clone)]
pub(crate) struct MemberSettings {
    pub(crate) protocol: LogProtocol,
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) members: Vec<NodeId>,
    pub(crate) seed: u64,
    pub(crate) timing: Timing,
}

/// Settings that only some faults need.
#[derive(Clone, Copy, Default)]
pub(crate) struct Options {
    /// A machine that may join the founders.
    pub(crate) spare: Option<NodeId>,
    pub(crate) lease: Option<Lease>,
    /// Interval at which the members compare their states.
    pub(crate) compare_interval: Option<Duration>,
}

/// A member, with its disk.
pub(crate) struct ReplicaHost<S: Service> {
    settings: MemberSettings,
    pub(crate) options: Options,
    /// True once a peer has proved that the member has lost data. It does not start again.
    pub(crate) is_refused: bool,
    /// Set when it has installed the state of a peer.
    pub(crate) has_installed: bool,
    service: S,
    disk: SimDisk,
    /// Last copy of the files.
    copy: Option<(SimDisk, SimMap)>,
    /// True after the first sync. An empty disk then means lost data.
    has_synced: bool,
    has_lost_data: bool,
    failure: Option<String>,
    steps: u64,
    running: Option<Running<S::State>>,
}

/// State that a crash loses.
struct Running<M: StateMachine> {
    replica: Replica<M>,
    /// Inputs that wait for the next round of [`ReplicaHost::turn`].
    inputs: Vec<Input<M>>,
    /// The append that waits for its sync, and the result of its write.
    append: Option<UnsyncedAppend>,
    /// Number of synced writes in this incarnation.
    writes: u32,
    /// Connections that were opened before this start was synced.
    links: LiteMap<NodeId, LinkSession>,
    tickets: u64,
}

impl<S: Service> ReplicaHost<S> {
    /// Creates a member with a blank disk, without starting it.
    pub(crate) fn new(settings: MemberSettings, service: S) -> ReplicaHost<S> {
        ReplicaHost {
            settings,
            options: Options::default(),
            is_refused: false,
            has_installed: false,
            service,
            copy: None,
            disk: SimDisk::new(),
            has_synced: false,
            has_lost_data: false,
            failure: None,
            steps: 0,
            running: None,
        }
    }

    /// Creates a second process on a copy of the log, without starting it. Each lacks the other's writes.
    pub(crate) fn twin(&mut self, service: S) -> ReplicaHost<S> {
        self.has_lost_data = true;
        let blank = ReplicaHost::new(self.settings.clone(), service);
        ReplicaHost {
            options: self.options,
            disk: self.disk.copy(),
            has_synced: self.has_synced,
            has_lost_data: true,
            ..blank
        }
    }

    pub(crate) fn service(&self) -> &S {
        &self.service
    }

    /// Returns the replica, unless the machine is down.
    pub(crate) fn replica(&self) -> Option<&Replica<S::State>> {
        self.running.as_ref().map(|running| &running.replica)
    }

    /// True if a fault has destroyed synced data. The member may then abstain or refuse to start for good.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.has_lost_data
    }

    /// Returns the reason why the last incarnation has not started, or has stopped by itself.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn config(&self, incarnation: u32) -> ReplicaConfig {
        let MemberSettings { cluster, id, seed, timing, .. } = self.settings;
        let mut rng = Rng::new(seed.wrapping_mul(1_000_003) ^ (id.0 << 32) ^ u64::from(incarnation));
        ReplicaConfig {
            cluster,
            id,
            members: self.settings.members.clone(),
            bootstrap: match self.has_synced {
                _ if self.is_refused => Bootstrap::Refused,
                true => Bootstrap::Existing,
                false if self.options.spare == Some(id) => Bootstrap::Join,
                false => Bootstrap::Found,
            },
            timing,
            log: LogLimits::default(),
            priority: 1,
            lease: self.options.lease,
            limits: ReplicaLimits {
                segment_bytes: SEGMENT_BYTES,
                compare_interval: self.options.compare_interval.or(ReplicaLimits::default().compare_interval),
                ..ReplicaLimits::default()
            },
            seed: rng.next(),
            nonce: rng.next(),
            salt: rng.next(),
            record: false,
        }
    }

    fn call_service(
        &mut self,
        now: Time,
        out: &mut OutboxOf<Self>,
        call: impl FnOnce(&mut S, &mut Context<'_, S>),
    ) {
        if let Some(Running { replica, inputs, tickets, .. }) = &mut self.running {
            call(&mut self.service, &mut Context { now, replica, out, inputs, tickets });
        }
    }

    fn pass(&mut self, now: Time, input: ServiceInput<S>, out: &mut OutboxOf<Self>) {
        self.call_service(now, out, |service, context| service.handle(input, context));
    }

    /// Passes all waiting inputs to the replica, and executes its effects, until there are no more inputs.
    fn turn(&mut self, now: Time, out: &mut OutboxOf<Self>) {
        self.call_service(now, out, S::prepare);
        while let Some(running) = &mut self.running {
            if running.replica.introduction().is_some() {
                let links = std::mem::take(&mut running.links).into_iter();
                running.inputs.extend(links.map(|(peer, session)| Input::LinkUp { peer, session }));
            }
            let mut effects = synod_replica::Outbox::default();
            for input in running.inputs.drain(..) {
                running.replica.step(now, input, &mut effects);
                self.steps += 1;
            }
            running.replica.flush(now, &mut effects);
            self.execute(now, effects, out);
            self.call_service(now, out, S::flush);
            if self.running.as_ref().is_some_and(|running| running.inputs.is_empty()) {
                return;
            }
        }
    }

    fn execute(&mut self, now: Time, effects: synod_replica::Outbox<S::State>, out: &mut OutboxOf<Self>) {
        let Some(running) = &mut self.running else { return };
        for command in effects.disk {
            match command {
                DiskCommand::Append { ticket, segment, create, offset, bytes, sync: true, closing } => {
                    let made = create.map_or(Ok(()), |size| self.disk.create(segment, size));
                    let written = made.and_then(|()| self.disk.write(segment, offset, &bytes));
                    running.append = Some(UnsyncedAppend { ticket, segment, closing, written });
                    running.writes += 1;
                    let records = match out.is_watched {
                        true => records_in(self.settings.protocol, &bytes, offset == 0)
                            .map(|record| (record.name(), record.detail()))
                            .collect(),
                        false => Vec::new(),
                    };
                    out.writes.push(Write { number: running.writes, bytes: bytes.len() as u64, records });
                }
                // These commands need no sync.
                other => running.inputs.push(Input::Disk(other.execute(&mut self.disk))),
            }
        }
        let persisted = effects.persists.into_iter();
        running.inputs.extend(persisted.map(|ticket| Input::Persisted { ticket, result: Ok(()) }));
        if let Some(introduction) = running.replica.introduction() {
            for sent in effects.sends {
                out.sends.push((sent.to, pack(&introduction, &sent.message, out.is_watched), sent.early));
            }
        }
        for notice in effects.notices {
            match notice {
                Notice::Role { role, .. } => {
                    self.pass(now, ServiceInput::Role { leads: role == Role::Leader }, out);
                }
                Notice::Installed { .. } => self.has_installed = true,
                Notice::Fatal(why) => self.failure = Some(why.to_string()),
                _ => {}
            }
        }
        for reply in effects.replies {
            self.pass(now, ServiceInput::Reply(reply), out);
        }
    }
}

impl<S: Service> Machine for ReplicaHost<S> {
    type Message = Packet;
    type Request = S::Request;
    type Event = S::Event;

    /// A member whose state or log cannot be recovered stays down.
    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let protocol = self.settings.protocol;
        let config = self.config(incarnation);
        let member = config.id;
        let mut effects = synod_replica::Outbox::default();
        let started = self.service.start().map_err(|error| error.to_string()).and_then(|state| {
            Replica::start(protocol, config, &mut self.disk, state, now, &mut effects)
                .map_err(|error| error.to_string())
        });
        self.failure = started.as_ref().err().cloned();
        let Ok(mut replica) = started else { return };
        replica.step(now, Input::WallClock(super::wall_clock(now, member.0)), &mut effects);
        let inputs = Vec::new();
        let links = LiteMap::new();
        self.running = Some(Running { replica, inputs, append: None, writes: 0, links, tickets: 0 });
        self.execute(now, effects, out);
        self.turn(now, out);
    }

    fn is_up(&self) -> bool {
        self.running.is_some()
    }

    fn deadline(&self) -> Option<Time> {
        self.replica()?.deadline().into_iter().chain(self.service.deadline()).min()
    }

    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>) {
        let Some(running) = &mut self.running else { return };
        let is_peer = |id| self.settings.members.contains(&id) || self.options.spare == Some(id);
        match input {
            MachineInput::Message { from, message } if message.is_for_replica => {
                let Ok((introduction, message)) = unpack(self.settings.protocol, message) else { return };
                // The network may deliver messages of an earlier start. A connection would not.
                if running.replica.judge(from, &introduction).is_err() {
                    return;
                }
                running.inputs.push(Input::Introduced { peer: from, introduction });
                running.inputs.push(Input::Peer { from, message });
            }
            MachineInput::Message { from, message } => {
                self.pass(now, ServiceInput::Packet { from, packet: message }, out);
            }
            MachineInput::Request(request) => self.pass(now, ServiceInput::Request(request), out),
            MachineInput::LinkUp { peer, session } if is_peer(peer) => {
                running.links.insert(peer, session);
            }
            MachineInput::LinkDown { peer } if is_peer(peer) => {
                if running.links.remove(&peer).is_none() {
                    running.inputs.push(Input::LinkDown { peer });
                }
            }
            MachineInput::LinkUp { .. } | MachineInput::LinkDown { .. } => return,
            MachineInput::Timeout => running.inputs.push(Input::Timeout),
        }
        self.turn(now, out);
    }

    fn synced(&mut self, _: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        let Some(running) = &mut self.running else { return true };
        let Some(append) = running.append.take() else { return true };
        let is_failing = self.disk.faults_mut().fail;
        let (ticket, result) = append.sync(&mut self.disk);
        self.has_synced |= result.is_ok();
        let has_failed = is_failing && result.is_err();
        running.inputs.push(Input::Disk(DiskReply::Appended { ticket, result }));
        self.turn(now, out);
        !has_failed
    }

    fn unsynced(&self) -> Option<u32> {
        let running = self.running.as_ref()?;
        running.append.is_some().then_some(running.writes)
    }

    /// The replica itself detects a full disk.
    fn waits_for_room(&self) -> bool {
        false
    }

    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        self.running = None;
        self.service.crash(rng);
        let report = self.disk.crash(rng);
        (report.kept, report.lost + report.torn)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        _: Time,
        rng: &mut Rng,
        _: &mut OutboxOf<Self>,
    ) -> bool {
        let has_lost_data = match fault {
            DiskAction::Rot => self.disk.rot(rng).is_some(),
            DiskAction::Wipe => {
                self.disk.wipe();
                self.service.wipe();
                self.has_synced
            }
            DiskAction::Copy => {
                self.copy = self.service.map().map(|map| (self.disk.copy(), map.copy()));
                return self.copy.is_some();
            }
            DiskAction::Restore => {
                let Some(((disk, old), map)) = self.copy.as_ref().zip(self.service.map()) else {
                    return false;
                };
                self.disk.restore(disk);
                *map = old.copy();
                true
            }
            DiskAction::Cut if self.service.map().is_some() => {
                self.disk.cut(rng);
                true
            }
            DiskAction::Truncate if self.service.map().is_some() => {
                self.disk.truncate(rng);
                true
            }
            DiskAction::State(fault) => self.service.map().is_some_and(|map| map.inject(fault, 0, 1, rng)),
            flag => return self.disk.faults_mut().set(flag),
        };
        self.has_lost_data |= has_lost_data;
        has_lost_data
    }

    fn steps(&self) -> u64 {
        self.steps
    }
}

/// Encodes a message to a member, after the introduction of the sender. The server sends an introduction once
/// for each connection; here every message is independent.
fn pack(introduction: &Introduction, message: &PeerMessage, is_watched: bool) -> Packet {
    let mut bytes = Vec::new();
    introduction.encode(&mut bytes);
    message.encode(&mut bytes);
    Packet::for_replica(bytes.into(), message, is_watched)
}

/// Decodes a packet of [`pack`].
fn unpack(protocol: LogProtocol, packet: Packet) -> Result<(Introduction, PeerMessage), DecodeError> {
    let mut input = Reader::new(packet.bytes);
    Ok((Introduction::decode(&mut input)?, PeerMessage::from_bytes(protocol, input.into_rest())?))
}

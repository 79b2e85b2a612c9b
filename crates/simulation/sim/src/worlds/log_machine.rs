//! Connects a [`ReplicaHost`] to a small world, where it runs beside machines of other kinds. The members are
//! fixed, and a [`Service`] uses the replica.

use super::packet::Packet;
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Machine, MachineInput, Outbox, OutboxOf};
use crate::host::disk::SimDisk;
use crate::host::{ReplicaHost, wall_clock};
use crate::script::DiskAction;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::log::{LogLimits, Role, Ticket, Timing};
use synod_protocols::{DecodeError, Describe, LinkSession, NodeId, Reader, Rng, Time, Wire};
use synod_replica::{
    Bootstrap, ClusterId, DiskCommand, Input, Introduction, LogProtocol, Notice, PeerMessage, Replica,
    ReplicaConfig, ReplicaLimits, Reply, Request, StateMachine,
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

/// A member, with its disk.
pub(crate) struct LogMachine<S: Service> {
    settings: MemberSettings,
    /// Interval at which the members compare their states.
    pub(crate) compare_interval: Option<Duration>,
    host: ReplicaHost<S::State>,
    service: S,
    /// True after the first sync. An empty disk then means lost data.
    has_synced: bool,
    steps: u64,
    running: Option<Running<S::State>>,
}

/// State that a crash loses.
struct Running<M: StateMachine> {
    /// Inputs that wait for the next round of [`LogMachine::turn`].
    inputs: Vec<Input<M>>,
    /// Slot of the append that waits for its sync.
    append: Option<u32>,
    /// Number of synced writes in this incarnation.
    writes: u32,
    /// Connections that were opened before this start was synced.
    links: LiteMap<NodeId, LinkSession>,
    tickets: u64,
}

impl<S: Service> LogMachine<S> {
    /// Creates a member with a blank disk, without starting it.
    pub(crate) fn new(settings: MemberSettings, service: S) -> LogMachine<S> {
        LogMachine {
            compare_interval: ReplicaLimits::default().compare_interval,
            host: ReplicaHost::new(settings.protocol, SimDisk::new()),
            settings,
            service,
            has_synced: false,
            steps: 0,
            running: None,
        }
    }

    pub(crate) fn service(&self) -> &S {
        &self.service
    }

    /// Returns the replica, unless the machine is down.
    pub(crate) fn replica(&self) -> Option<&Replica<S::State>> {
        self.host.replica.as_ref()
    }

    fn config(&self, incarnation: u32) -> ReplicaConfig {
        let MemberSettings { cluster, id, seed, timing, .. } = self.settings;
        let mut rng = Rng::new(seed.wrapping_mul(1_000_003) ^ (id.0 << 32) ^ u64::from(incarnation));
        ReplicaConfig {
            cluster,
            id,
            members: self.settings.members.clone(),
            bootstrap: if self.has_synced { Bootstrap::Existing } else { Bootstrap::Found },
            timing,
            log: LogLimits::default(),
            priority: 1,
            lease: None,
            limits: ReplicaLimits {
                segment_bytes: SEGMENT_BYTES,
                compare_interval: self.compare_interval,
                ..ReplicaLimits::default()
            },
            seed: rng.next(),
            nonce: rng.next(),
            salt: rng.next(),
        }
    }

    fn call_service(
        &mut self,
        now: Time,
        out: &mut OutboxOf<Self>,
        call: impl FnOnce(&mut S, &mut Context<'_, S>),
    ) {
        if let Some(Running { inputs, tickets, .. }) = &mut self.running
            && let Some(replica) = &mut self.host.replica
        {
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
            if self.host.replica.as_ref().and_then(Replica::introduction).is_some() {
                let links = std::mem::take(&mut running.links).into_iter();
                running.inputs.extend(links.map(|(peer, session)| Input::LinkUp { peer, session }));
            }
            let mut effects = synod_replica::Outbox::default();
            self.steps += running.inputs.len() as u64;
            self.host.turn(now, running.inputs.drain(..), &mut effects);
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
            let synced = match &command {
                DiskCommand::Append { bytes, sync: true, .. } => Some(bytes.len() as u64),
                _ => None,
            };
            let mut records = Vec::new();
            let (slot, _) = self.host.issue(command, |record| {
                records.extend(out.is_watched.then(|| (record.name(), record.detail())))
            });
            match synced {
                Some(bytes) => {
                    running.append = Some(slot);
                    running.writes += 1;
                    out.writes.push(Write { number: running.writes, bytes, records });
                }
                // Only syncs take time in a small world.
                None => running.inputs.push(Input::Disk(self.host.complete(slot).reply)),
            }
        }
        let persisted = effects.persists.into_iter();
        running.inputs.extend(persisted.map(|ticket| Input::Persisted { ticket, result: Ok(()) }));
        if let Some(introduction) = self.host.replica.as_ref().and_then(Replica::introduction) {
            for sent in effects.sends {
                out.sends.push((sent.to, pack(&introduction, &sent.message, out.is_watched), sent.early));
            }
        }
        for notice in effects.notices {
            if let Notice::Role { role, .. } = notice {
                self.pass(now, ServiceInput::Role { leads: role == Role::Leader }, out);
            }
        }
        for reply in effects.replies {
            self.pass(now, ServiceInput::Reply(reply), out);
        }
    }
}

impl<S: Service> Machine for LogMachine<S> {
    type Message = Packet;
    type Request = S::Request;
    type Event = S::Event;

    /// A member whose state or log cannot be recovered stays down.
    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let config = self.config(incarnation);
        let wall = wall_clock(now, config.id.0);
        let mut effects = synod_replica::Outbox::default();
        let started = self.service.start().map_err(|error| error.to_string()).and_then(|state| {
            self.host.start(config, state, now, wall, &mut effects).map_err(|error| error.to_string())
        });
        if started.is_err() {
            return;
        }
        let inputs = Vec::new();
        let links = LiteMap::new();
        self.running = Some(Running { inputs, append: None, writes: 0, links, tickets: 0 });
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
        let is_peer = |id| self.settings.members.contains(&id);
        match input {
            MachineInput::Message { from, message } if message.is_for_replica => {
                let Ok((introduction, message)) = unpack(self.settings.protocol, message) else { return };
                // The network may deliver messages of an earlier start. A connection would not.
                if self
                    .host
                    .replica
                    .as_ref()
                    .is_none_or(|replica| replica.judge(from, &introduction).is_err())
                {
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
        let is_failing = self.host.disk.faults_mut().fail;
        let done = self.host.complete(append);
        self.has_synced |= done.synced.is_some();
        let has_failed = is_failing && done.synced.is_none();
        running.inputs.push(Input::Disk(done.reply));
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
        let report = self.host.crash(rng);
        (report.kept, report.lost + report.torn)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        _: Time,
        rng: &mut Rng,
        _: &mut OutboxOf<Self>,
    ) -> bool {
        match fault {
            DiskAction::Rot => self.host.inject(fault, rng),
            DiskAction::Wipe => {
                self.service.wipe();
                self.host.inject(fault, rng) && self.has_synced
            }
            // Only the cluster has the checks of identity that these need.
            DiskAction::Cut | DiskAction::Truncate => false,
            flag => self.host.inject(flag, rng),
        }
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

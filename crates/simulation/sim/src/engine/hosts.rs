//! The base of worlds that run bare processes: one machine and disk per process, on the engine's clock and
//! network.

use super::flight::Flight;
use super::machine::{InputOf, Machine, MachineInput, Outbox, OutboxOf};
use super::machines::{MachineState, Machines, NEVER};
use super::queue::Due;
use super::run::{Run, member};
use crate::report::event::{Event, Sink};
use crate::script::dice::{Purpose, dice, draw};
use crate::script::{DiskAction, HandOperation, Member, OperatorChange, Script, Transport};
use std::collections::VecDeque;
use synod_protocols::{LinkSession, NodeId, Time, Wire};

/// All machines of a world and the run they belong to. `A` is the world's own type of scheduled event.
pub(crate) struct Hosts<'a, M: Machine + ?Sized, A> {
    pub(crate) run: Run<'a>,
    flight: Flight<M::Message>,
    nodes: Vec<Node<M>>,
    capacity: u8,
    alarms: Vec<Option<A>>,
}

struct Node<M: Machine + ?Sized> {
    machine: Box<M>,
    state: MachineState,
    /// Inputs that arrived while the machine was paused.
    inbox: VecDeque<InputOf<M>>,
    /// Virtual time at which the disk has completed all its writes, in nanoseconds.
    disk_free: u64,
    /// Number of the last synced write of this incarnation.
    synced: u32,
}

/// Converts a machine's index, which counts from 0, to its node id, which counts from 1.
pub(crate) fn id(index: u8) -> NodeId {
    NodeId(u64::from(index) + 1)
}

/// Converts a node id to the machine's index.
pub(crate) fn index(id: NodeId) -> u8 {
    u8::try_from(id.0 - 1).expect("ids are given by the world")
}

impl<'a, M: Machine + ?Sized, A> Hosts<'a, M, A> {
    /// Creates a run without machines. `capacity` is the maximum number of machines.
    pub(crate) fn new(script: &'a Script, capacity: u8, sink: &'a mut dyn Sink) -> Hosts<'a, M, A> {
        let run = Run::new(script, capacity, sink);
        let flight = Flight::new(Wire::encode);
        Hosts { run, flight, nodes: Vec::new(), capacity, alarms: Vec::new() }
    }

    /// Adds a machine without starting it.
    /// Panics if there is no capacity for another.
    pub(crate) fn add(&mut self, machine: Box<M>) {
        assert!(self.nodes.len() < usize::from(self.capacity), "the network is full");
        self.nodes.push(Node {
            machine,
            state: MachineState::new(0),
            inbox: VecDeque::new(),
            disk_free: 0,
            synced: 0,
        });
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> + use<M, A> {
        (1..=self.nodes.len() as u64).map(NodeId)
    }

    pub(crate) fn machine(&self, id: NodeId) -> &M {
        &self.nodes[usize::from(index(id))].machine
    }

    pub(crate) fn machines(&self) -> impl Iterator<Item = (NodeId, &M)> {
        self.ids().zip(self.nodes.iter().map(|node| &*node.machine))
    }

    /// Returns a random machine that is up.
    pub(crate) fn any_running(&self) -> Option<NodeId> {
        let up: Vec<NodeId> =
            self.machines().filter(|(_, machine)| machine.is_up()).map(|(id, _)| id).collect();
        let mut rng = dice(self.run.script.seed, Purpose::Follower, 1, 0, self.run.now);
        (!up.is_empty()).then(|| up[rng.below(up.len() as u64) as usize])
    }

    /// True if the machine is up and not paused.
    pub(crate) fn is_awake(&self, id: NodeId) -> bool {
        let node = &self.nodes[usize::from(index(id))];
        node.machine.is_up() && !node.state.paused
    }

    fn machine_state(&self, index: u8) -> &MachineState {
        &self.nodes[usize::from(index)].state
    }

    fn machine_state_mut(&mut self, index: u8) -> &mut MachineState {
        &mut self.nodes[usize::from(index)].state
    }

    pub(crate) fn now(&self) -> Time {
        Time(self.run.now)
    }

    /// Schedules a call of [`World::on_alarm`].
    pub(crate) fn alarm(&mut self, at: Time, alarm: A) {
        self.run.queue.push(at.0.max(self.run.now), Due::Alarm { slot: self.alarms.len() as u32 });
        self.alarms.push(Some(alarm));
    }
}

/// A simulated world of bare processes.
/// The implementer receives their events, makes requests and checks safety properties.
pub(crate) trait World<'a>: Sized {
    type Machine: Machine + ?Sized;
    type Alarm;

    fn hosts(&self) -> &Hosts<'a, Self::Machine, Self::Alarm>;
    fn hosts_mut(&mut self) -> &mut Hosts<'a, Self::Machine, Self::Alarm>;
    /// Handles an event that a process emitted.
    fn hear(&mut self, id: NodeId, event: <Self::Machine as Machine>::Event);
    fn on_alarm(&mut self, alarm: Self::Alarm);
    /// Reports a violated safety property.
    fn report(&mut self, promise: &'static str, detail: String);

    /// Called after a machine's step, start or crash.
    fn stepped(&mut self, _id: NodeId) {}
    /// Called after a machine's crash.
    fn crashed(&mut self, _id: NodeId) {}
    /// Returns the machine that `leader` means in a script. The default is a random machine that is up.
    fn leads(&self) -> Option<NodeId> {
        self.hosts().any_running()
    }
    /// Describes the state of a process for error messages.
    fn state_of(&self, _id: NodeId) -> String {
        String::new()
    }
    /// Runs a client operation from the script.
    fn on_operation(&mut self, _on: Option<Member>, operation: &HandOperation) {
        let text = format!("`{operation:?}` is not supported by this simulation");
        self.hosts_mut().run.show(&Event::Note { text });
    }

    /// Schedules the actions of the script and starts all machines.
    fn begin(&mut self) {
        let run = &mut self.hosts_mut().run;
        for (line, timed) in run.script.actions.iter().enumerate() {
            run.queue.push(timed.at.0, Due::Script { line: line as u32 });
        }
        self.all().for_each(|index| self.start(index));
    }

    /// Processes all events due at or before `until`, then sets virtual time to `until`.
    fn advance(&mut self, until: Time) {
        while self.advance_once(until) {}
    }

    /// Processes the next event if it is due at or before `until`. Otherwise sets virtual time to `until` and
    /// returns false.
    fn advance_once(&mut self, until: Time) -> bool {
        let run = &mut self.hosts_mut().run;
        let Some((at, due)) = run.queue.pop(until.0).filter(|_| !run.is_over()) else {
            run.now = run.now.max(until.0);
            return false;
        };
        run.now = at;
        run.counts.events += 1;
        self.on_due(due);
        self.check_in_flight();
        true
    }

    fn on_due(&mut self, due: Due) {
        match due {
            Due::Arrival { slot } => {
                let Hosts { run, flight, nodes, .. } = self.hosts_mut();
                let is_up = |to: u8| nodes.get(usize::from(to)).is_some_and(|node| node.machine.is_up());
                if let Some((from, to)) = run.arrive(slot, &is_up) {
                    let message = flight.take(slot);
                    self.feed(id(to), MachineInput::Message { from: id(from), message });
                }
            }
            Due::Timer { member } => self.on_timer(member),
            Due::Disk { member, incarnation, slot } => self.on_disk(member, incarnation, slot),
            Due::LinkUp { from, to, generation } => {
                let run = &mut self.hosts_mut().run;
                if let Some(session) = run.network.on_link_up(from, to, generation) {
                    run.show(&Event::Link { n: member(from), to: member(to), up: true });
                    self.feed(id(from), MachineInput::LinkUp { peer: id(to), session: LinkSession(session) });
                }
            }
            Due::LinkDown { from, to, generation } => {
                let run = &mut self.hosts_mut().run;
                if run.network.on_link_down(from, to, generation) {
                    run.show(&Event::Link { n: member(from), to: member(to), up: false });
                    self.feed(id(from), MachineInput::LinkDown { peer: id(to) });
                    self.connect(from, to);
                }
            }
            Due::Script { line } => {
                let script = self.hosts().run.script;
                self.as_machines().act(&script.actions[line as usize].action);
            }
            Due::Alarm { slot } => {
                let alarm = self.hosts_mut().alarms[slot as usize].take().expect("an alarm rings once");
                self.on_alarm(alarm);
            }
            // Used only by the cluster world.
            Due::Work { .. }
            | Due::WeakDisk { .. }
            | Due::Client { .. }
            | Due::ClientTimeout { .. }
            | Due::Operator { .. }
            | Due::Seek { .. }
            | Due::Member { .. }
            | Due::Input { .. }
            | Due::Batches { .. }
            | Due::Credit { .. }
            | Due::Transfers { .. }
            | Due::Clocks
            | Due::Power { .. }
            | Due::Wake { .. }
            | Due::Probe => {}
        }
    }

    /// Delivers an input to a machine, or queues it while the machine is paused.
    fn feed(&mut self, id: NodeId, input: InputOf<Self::Machine>) {
        let Hosts { run, nodes, .. } = self.hosts_mut();
        let Node { machine, state, inbox, .. } = &mut nodes[usize::from(index(id))];
        if state.paused {
            return inbox.push_back(input);
        }
        let mut out = Outbox::new(run.shows);
        machine.step(state.clock.at(run.now), input, &mut out);
        self.after(id, out);
    }

    fn on_disk(&mut self, at: u8, incarnation: u32, write: u32) {
        let Hosts { run, nodes, .. } = self.hosts_mut();
        let Node { machine, state, synced, .. } = &mut nodes[usize::from(at)];
        if state.incarnation != incarnation
            || write <= *synced
            || !machine.is_up()
            || machine.waits_for_room()
        {
            return;
        }
        if state.stalled_until > run.now {
            return run.queue.push(state.stalled_until, Due::Disk { member: at, incarnation, slot: write });
        }
        *synced = write;
        let mut out = Outbox::new(run.shows);
        let is_synced = machine.synced(write, state.clock.at(run.now), &mut out);
        run.counts.syncs += u64::from(is_synced);
        let op = if is_synced { "sync-end" } else { "failed" };
        run.show(&Event::Disk { n: member(at), op, bytes: 0 });
        self.after(id(at), out);
        if !is_synced {
            self.as_machines().crash_if_up(at);
        }
    }

    /// Applies the outbox of a machine's step: starts syncs, sends messages and handles events.
    fn after(&mut self, id: NodeId, out: OutboxOf<Self::Machine>) {
        let at = index(id);
        let Hosts { run, flight, nodes, .. } = self.hosts_mut();
        let Node { state, disk_free, .. } = &mut nodes[usize::from(at)];
        for write in out.writes {
            run.counts.disk_bytes += write.bytes;
            for (name, detail) in write.records {
                run.show(&Event::Record { n: member(at), name, detail });
            }
            run.show(&Event::Disk { n: member(at), op: "sync-begin", bytes: write.bytes });
            let incarnation = u64::from(state.incarnation) & 0xFFFF;
            let mut rng = dice(run.script.seed, Purpose::Sync, at.into(), incarnation, write.number.into());
            *disk_free = run.now.max(state.stalled_until).max(*disk_free) + draw(run.script.disk, &mut rng);
            run.queue.push(
                *disk_free,
                Due::Disk { member: at, incarnation: state.incarnation, slot: write.number },
            );
        }
        let size = nodes.len() as u64;
        let mut nowhere = None;
        for (to, message, early) in out.sends {
            match (1..=size).contains(&to.0) {
                true => run.send(flight, at, index(to), message, early),
                false => nowhere = Some(to),
            }
        }
        if let Some(to) = nowhere {
            self.report("members", format!("{id} sends to {to}"));
        }
        for event in out.events {
            self.hear(id, event);
        }
        if let Some(why) = out.broken {
            self.report("processes stand alone", format!("{id}: {why}"));
            self.hosts_mut().run.halted = true;
        }
        self.set_timer(at);
        self.stepped(id);
    }
}

impl<'a, W: World<'a>> Machines<'a> for W {
    fn as_machines(&mut self) -> &mut (dyn Machines<'a> + '_) {
        self
    }

    fn run(&self) -> &Run<'a> {
        &self.hosts().run
    }

    fn run_mut(&mut self) -> &mut Run<'a> {
        &mut self.hosts_mut().run
    }

    fn size(&self) -> u8 {
        self.hosts().nodes.len() as u8
    }

    fn machine_state<'s>(&'s self, index: u8) -> &'s MachineState
    where
        'a: 's,
    {
        self.hosts().machine_state(index)
    }

    fn machine_state_mut<'s>(&'s mut self, index: u8) -> &'s mut MachineState
    where
        'a: 's,
    {
        self.hosts_mut().machine_state_mut(index)
    }

    fn is_up(&self, index: u8) -> bool {
        self.hosts().nodes[usize::from(index)].machine.is_up()
    }

    fn is_off(&self, index: u8) -> bool {
        !self.is_up(index)
    }

    fn takes_part(&self, index: u8) -> bool {
        self.is_up(index)
    }

    fn leader(&self) -> Option<u8> {
        self.leads().map(index)
    }

    fn start(&mut self, at: u8) {
        let Hosts { run, nodes, .. } = self.hosts_mut();
        let Node { machine, state, disk_free, synced, .. } = &mut nodes[usize::from(at)];
        state.incarnation += 1;
        (*disk_free, *synced) = (run.now, 0);
        let mut out = Outbox::new(run.shows);
        machine.start(state.incarnation, state.clock.at(run.now), &mut out);
        let is_up = machine.is_up();
        if is_up && run.script.transport == Transport::Datagrams {
            run.network.introduce(at);
        }
        self.after(id(at), out);
        for peer in self.all().filter(|peer| *peer != at && is_up) {
            self.connect(at, peer);
            self.connect(peer, at);
        }
    }

    fn crash(&mut self, at: u8) {
        let Hosts { run, nodes, .. } = self.hosts_mut();
        let Node { machine, state, inbox, .. } = &mut nodes[usize::from(at)];
        run.counts.crashes += 1;
        let mut rng = dice(run.script.seed, Purpose::Crash, id(at).0, 0, state.incarnation.into());
        let (kept, lost) = machine.crash(&mut rng);
        (state.paused, state.timer_at) = (false, NEVER);
        inbox.clear();
        run.note_digest(5, u64::from(kept) << 32 | u64::from(lost), at.into());
        run.network.on_crash(run.now, at, &mut run.queue);
        self.crashed(id(at));
        self.stepped(id(at));
    }

    fn resume(&mut self, at: u8) {
        let Node { state, inbox, .. } = &mut self.hosts_mut().nodes[usize::from(at)];
        state.paused = false;
        for input in std::mem::take(inbox) {
            self.feed(id(at), input);
        }
        self.set_timer(at);
    }

    fn time_out(&mut self, index: u8) {
        self.feed(id(index), MachineInput::Timeout);
    }

    fn deadline(&self, index: u8) -> Option<Time> {
        self.hosts().nodes[usize::from(index)].machine.deadline()
    }

    fn process_deadline(&self, index: u8) -> Option<Time> {
        self.deadline(index)
    }

    fn describe(&self, index: u8) -> String {
        self.state_of(id(index))
    }

    fn inject_disk_fault(&mut self, at: u8, fault: DiskAction) -> bool {
        if matches!(fault, DiskAction::Wipe | DiskAction::Restore | DiskAction::Cut | DiskAction::Truncate) {
            self.as_machines().crash_if_up(at);
        }
        let Hosts { run, nodes, .. } = self.hosts_mut();
        let Node { machine, state, disk_free, .. } = &mut nodes[usize::from(at)];
        let what = u64::from(fault == DiskAction::Cut);
        let mut rng = dice(run.script.seed, Purpose::Rot, at.into(), what, run.now);
        let mut out = Outbox::new(run.shows);
        let changed = machine.inject_disk_fault(fault, state.clock.at(run.now), &mut rng, &mut out);
        // A disk without faults completes at once what waited for free space or for the end of a stall.
        if fault == DiskAction::Clear {
            *disk_free = run.now;
            if let Some(slot) = machine.unsynced() {
                run.queue.push(run.now, Due::Disk { member: at, incarnation: state.incarnation, slot });
            }
        }
        if machine.is_up() {
            self.after(id(at), out);
        }
        changed
    }

    fn copy_message(&mut self, from: u32, to: u32) -> (&'static str, String, u64) {
        self.hosts_mut().flight.copy(from, to)
    }

    fn run_operation(&mut self, on: Option<Member>, operation: &HandOperation) {
        self.on_operation(on, operation);
    }

    fn report_violation(&mut self, promise: &'static str, detail: String) {
        self.report(promise, detail);
    }

    fn begin_change(&mut self, change: OperatorChange) {
        let text = format!("`{change}` is not supported by this simulation");
        self.hosts_mut().run.show(&Event::Note { text });
    }
}

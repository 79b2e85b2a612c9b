//! Machines and the messages between them.

use bytes::Bytes;
use litemap::LiteMap;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;
use synod_protocols::memory_host::{MemoryHost, Outgoing, Start};
use synod_protocols::release::Local;
use synod_protocols::{Describe, Input, LinkSession, NodeId, Process, Time, Wire};

/// Maximum number of deliveries in [`Driver::run`].
const DELIVERIES_MAX: u32 = 1_000_000;

type Message<D> = <<D as Driver>::Process as Process>::Message;

/// Machines with processes of one type, and the messages between them.
#[derive(Clone)]
pub struct Network<P: Process> {
    pub now: Time,
    pub machines: LiteMap<NodeId, Machine<P>>,
    pub flight: Flight<P::Message>,
    /// Directions in which all messages are lost.
    pub cuts: BTreeSet<(NodeId, NodeId)>,
    /// Description of the run, if it is recorded.
    pub trace: Option<String>,
    /// Number of messages that did not wait for the records of their own step.
    pub early: u64,
    sessions: u64,
}

#[derive(Clone)]
pub struct Machine<P: Process> {
    pub host: MemoryHost<P>,
    /// True if the disk syncs only in [`Driver::sync`]. Otherwise every step is synced at once.
    pub is_slow: bool,
    /// Number of starts.
    pub incarnations: u64,
}

impl<P: Process> Default for Network<P> {
    fn default() -> Self {
        Network {
            now: Time::ZERO,
            machines: LiteMap::new(),
            flight: Flight::default(),
            cuts: BTreeSet::new(),
            trace: None,
            early: 0,
            sessions: 0,
        }
    }
}

impl<P: Process> Network<P> {
    /// Adds a machine with a blank disk, without starting it.
    pub fn install(&mut self, id: NodeId) {
        let machine = Machine { host: MemoryHost::new(id), is_slow: false, incarnations: 0 };
        self.machines.insert(id, machine);
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    pub fn machine(&mut self, id: NodeId) -> &mut Machine<P> {
        self.machines.get_mut(&id).unwrap_or_else(|| panic!("there is no machine {id}"))
    }

    /// Returns a process that runs.
    pub fn process(&self, id: NodeId) -> Option<&P> {
        self.machines.get(&id)?.host.process()
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.process(id).is_some()
    }

    /// Readable records on a machine's disk.
    pub fn records(&self, id: NodeId) -> impl Iterator<Item = &P::Record> {
        self.machines[&id].host.disk.iter().flatten()
    }

    /// Number of writes that wait for a sync.
    pub fn unsynced(&self, id: NodeId) -> usize {
        self.machines[&id].host.unsynced()
    }

    /// Total number of steps.
    pub fn steps(&self) -> u64 {
        self.machines.values().map(|machine| machine.host.steps()).sum()
    }

    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Loses all messages in this direction, in flight and later, until it is healed. No process is told.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
        self.flight.clear(from, to);
    }

    /// Cuts both directions.
    pub fn cut_both(&mut self, one: NodeId, other: NodeId) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Cuts a machine off from all others.
    pub fn isolate(&mut self, id: NodeId) {
        self.ids().into_iter().filter(|other| *other != id).for_each(|other| self.cut_both(id, other));
    }

    pub fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let _ = writeln!(trace, "{:>14?} {}", self.now, line());
        }
    }

    /// Sends a message. It is lost if the direction is cut or the receiver does not exist.
    fn post(&mut self, from: NodeId, to: NodeId, message: P::Message) {
        let is_lost = self.is_cut(from, to) || !self.machines.contains_key(&to);
        let fate = if is_lost { " is lost" } else { "" };
        self.note(|| format!("{from} -> {to} {} ({}){fate}", message.name(), message.detail()));
        if !is_lost {
            self.flight.push(from, to, message);
        }
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub struct Flying<M> {
    pub from: NodeId,
    pub to: NodeId,
    pub message: M,
}

/// All messages in flight, by sender and receiver. Each has the number under which it was sent.
#[derive(Clone, Debug)]
pub struct Flight<M> {
    links: LiteMap<(NodeId, NodeId), VecDeque<(u64, M)>>,
    sent: u64,
}

impl<M> Default for Flight<M> {
    fn default() -> Self {
        Flight { links: LiteMap::new(), sent: 0 }
    }
}

impl<M: Clone + Wire> Flight<M> {
    /// Puts a message behind all others.
    pub fn push(&mut self, from: NodeId, to: NodeId, message: M) {
        self.sent += 1;
        self.links.entry((from, to)).or_default().push_back((self.sent, message));
    }

    /// Messages from one machine to another, oldest first.
    pub fn between(&self, from: NodeId, to: NodeId) -> impl DoubleEndedIterator<Item = &M> {
        self.links.get(&(from, to)).into_iter().flatten().map(|(_, message)| message)
    }

    pub fn count(&self, from: NodeId, to: NodeId) -> usize {
        self.links.get(&(from, to)).map_or(0, VecDeque::len)
    }

    /// Removes the message at this position between two machines.
    pub fn take(&mut self, from: NodeId, to: NodeId, position: usize) -> Option<M> {
        self.links.get_mut(&(from, to))?.remove(position).map(|(_, message)| message)
    }

    /// Puts a copy directly behind the message at this position between two machines.
    pub fn duplicate(&mut self, from: NodeId, to: NodeId, position: usize) {
        let link = self.links.get_mut(&(from, to)).expect("the message is in flight");
        link.insert(position, link[position].clone());
    }

    pub fn clear(&mut self, from: NodeId, to: NodeId) {
        if let Some(link) = self.links.get_mut(&(from, to)) {
            link.clear();
        }
    }

    /// Removes the message that was sent first.
    pub fn take_oldest(&mut self) -> Option<Flying<M>> {
        let first = |(link, queue): (&(NodeId, NodeId), &VecDeque<(u64, M)>)| Some((queue.front()?.0, *link));
        let (_, (from, to)) = self.links.iter().filter_map(first).min()?;
        self.take(from, to, 0).map(|message| Flying { from, to, message })
    }

    /// Removes all messages from one machine. Those to the same receiver keep their order.
    pub fn take_from(&mut self, from: NodeId) -> Vec<Flying<M>> {
        let mut all = Vec::new();
        for ((_, to), link) in self.links.iter_mut().filter(|((sender, _), _)| *sender == from) {
            all.extend(link.drain(..).map(|(_, message)| Flying { from, to: *to, message }));
        }
        all
    }
}

/// A world whose machines the test drives.
///
/// The implementer configures the processes, receives their events and checks what must hold.
pub trait Driver: Sized {
    type Process: Process;

    /// True if a message of a process to itself stays in flight until it is delivered. Otherwise it returns
    /// as soon as the records before it are durable.
    const FLIES_TO_ITSELF: bool = false;

    /// Number of timeouts in a row that may leave a deadline unchanged. One more is a busy loop.
    const IDLE_TIMEOUTS_MAX: u32 = 100;

    fn network(&self) -> &Network<Self::Process>;
    fn network_mut(&mut self) -> &mut Network<Self::Process>;

    /// Returns the configuration for a machine's next incarnation. Incarnations count from 1.
    fn config(&self, id: NodeId, incarnation: u64) -> <Self::Process as Process>::Config;

    /// Handles an event of a process.
    fn hear(&mut self, id: NodeId, event: <Self::Process as Process>::Event);

    /// Called after each step, before its effects leave the machine. `has_written` is true if the step wrote
    /// records.
    fn stepped(&mut self, _id: NodeId, _has_written: bool) {}

    /// Called when records are durable. `first` is the position of the first one on the disk.
    fn written(&mut self, _id: NodeId, _first: usize) {}

    /// Called after a crash.
    fn crashed(&mut self, _id: NodeId) {}

    /// The leader, if the protocol has one.
    fn leader(&self) -> Option<NodeId> {
        None
    }

    /// Reading of a machine's clock.
    fn clock(&self, _id: NodeId) -> Time {
        self.network().now
    }

    /// Deadline of a machine's process, in the network's time.
    fn deadline(&self, id: NodeId) -> Option<Time> {
        self.network().process(id)?.deadline()
    }

    /// Starts a machine that is down. By default a machine with a blank disk is an initial member.
    fn start(&mut self, id: NodeId) {
        let is_blank = self.network().machines[&id].host.disk.is_empty();
        self.start_as(id, if is_blank { Start::First } else { Start::Restart }, Default::default());
    }

    fn start_as(&mut self, id: NodeId, start: Start, base: <Self::Process as Process>::Base) {
        assert!(!self.network().is_up(id), "{id} is running");
        self.network_mut().note(|| format!("{id} starts"));
        let now = self.clock(id);
        let incarnation = self.network().machines[&id].incarnations + 1;
        let config = self.config(id, incarnation);
        let machine = self.network_mut().machine(id);
        machine.incarnations = incarnation;
        let mut out = Vec::new();
        let has_written = machine.host.start(start, config, base, now, &mut out);
        self.send(id, has_written, out);
        self.settle(id);
    }

    /// Crashes a machine. The first `durable` of its unsynced writes have reached the disk, but the process
    /// was not told.
    fn crash(&mut self, id: NodeId, durable: usize) {
        self.network_mut().note(|| format!("{id} crashes"));
        for _ in 0..durable {
            let Some(first) = self.network_mut().machine(id).host.sync() else { break };
            self.written(id, first);
        }
        self.network_mut().machine(id).host.crash();
        self.network_mut().flight.clear(id, id);
        self.crashed(id);
    }

    /// Passes an input to a process. A machine that is down ignores it.
    fn step(&mut self, id: NodeId, input: Input<Self::Process>) {
        if self.feed(id, input) {
            self.settle(id);
        }
    }

    /// Runs one step, and sends the messages that need not wait.
    fn feed(&mut self, id: NodeId, input: Input<Self::Process>) -> bool {
        let now = self.clock(id);
        let host = &mut self.network_mut().machine(id).host;
        if host.process().is_none() {
            return false;
        }
        let mut out = Vec::new();
        let has_written = host.step(now, input, &mut out);
        self.send(id, has_written, out);
        true
    }

    fn send(&mut self, id: NodeId, has_written: bool, out: Vec<Outgoing<Message<Self>>>) {
        self.stepped(id, has_written);
        let network = self.network_mut();
        if has_written && network.trace.is_some() {
            let records = network.machines[&id].host.last_write();
            let lines: Vec<String> =
                records.iter().map(|record| format!("{} ({})", record.name(), record.detail())).collect();
            network.note(|| format!("{id} writes {}", lines.join(", ")));
        }
        for (to, message, is_early) in out {
            network.early += u64::from(is_early);
            network.post(id, to, message);
        }
    }

    /// Takes what a machine has released. Syncs the disk, unless it is slow.
    fn settle(&mut self, id: NodeId) {
        loop {
            while let Some(local) = self.network_mut().machine(id).host.next_local() {
                match local {
                    Local::Event(event) => {
                        self.network_mut().note(|| format!("{id} says {event:?}"));
                        self.hear(id, event);
                    }
                    Local::Return(message) if Self::FLIES_TO_ITSELF => {
                        self.network_mut().post(id, id, message);
                    }
                    Local::Return(message) => {
                        self.feed(id, Input::Message { from: id, message });
                    }
                }
            }
            if self.network().machines[&id].is_slow || !self.sync_once(id) {
                return;
            }
        }
    }

    /// Makes the oldest write durable, and sends the messages that waited for it.
    fn sync_once(&mut self, id: NodeId) -> bool {
        let Some(first) = self.network_mut().machine(id).host.sync() else { return false };
        self.network_mut().note(|| format!("{id} syncs"));
        self.written(id, first);
        let network = self.network_mut();
        let mut out = Vec::new();
        network.machine(id).host.release(&mut out);
        out.into_iter().for_each(|(to, message, _)| network.post(id, to, message));
        true
    }

    /// Syncs up to this number of writes, in order.
    fn sync(&mut self, id: NodeId, writes: usize) {
        for _ in 0..writes {
            if !self.sync_once(id) {
                return;
            }
            self.settle(id);
        }
    }

    /// Makes the disk of a machine fast, and syncs all of its writes.
    fn speed_up(&mut self, id: NodeId) {
        self.network_mut().machine(id).is_slow = false;
        self.sync(id, usize::MAX);
    }

    /// Delivers the message at this position between two machines. Returns false if there is none.
    fn deliver(&mut self, from: NodeId, to: NodeId, position: usize) -> bool {
        let Some(message) = self.network_mut().flight.take(from, to, position) else { return false };
        self.arrive(from, to, message);
        true
    }

    /// Delivers a message. Only its bytes cross the network.
    fn arrive(&mut self, from: NodeId, to: NodeId, message: Message<Self>) {
        self.receive(from, to, message.to_bytes());
    }

    fn receive(&mut self, from: NodeId, to: NodeId, bytes: Bytes) {
        let message: Message<Self> = Wire::from_bytes(bytes).expect("a message can be decoded");
        let describe = |message: &Message<Self>| format!("{} ({})", message.name(), message.detail());
        self.network_mut().note(|| format!("{to} receives from {from} {}", describe(&message)));
        self.step(to, Input::Message { from, message });
    }

    /// Delivers all messages, and those that they cause.
    fn run(&mut self) {
        for _ in 0..DELIVERIES_MAX {
            let Some(Flying { from, to, message }) = self.network_mut().flight.take_oldest() else { return };
            self.arrive(from, to, message);
        }
        panic!("the processes never stop sending");
    }

    /// Closes the connection of two machines. Messages in flight between them are lost.
    fn link_down(&mut self, one: NodeId, other: NodeId) {
        let network = self.network_mut();
        network.note(|| format!("{one} and {other} lose their connection"));
        network.flight.clear(one, other);
        network.flight.clear(other, one);
        self.step(one, Input::LinkDown { peer: other });
        self.step(other, Input::LinkDown { peer: one });
    }

    /// Opens a connection between two machines.
    fn link_up(&mut self, one: NodeId, other: NodeId) {
        let network = self.network_mut();
        network.note(|| format!("{one} and {other} connect"));
        network.sessions += 1;
        let session = LinkSession(network.sessions);
        self.step(one, Input::LinkUp { peer: other, session });
        self.step(other, Input::LinkUp { peer: one, session });
    }

    /// Advances time to a machine's deadline and fires its timer. Returns false if it has no deadline.
    fn timeout(&mut self, id: NodeId) -> bool {
        let Some(deadline) = self.deadline(id) else { return false };
        let network = self.network_mut();
        network.now = network.now.max(deadline);
        network.note(|| format!("{id} times out"));
        self.step(id, Input::Timeout);
        true
    }

    /// Returns the next deadline and its machine.
    fn next_deadline(&self) -> Option<(Time, NodeId)> {
        self.network().machines.keys().filter_map(|id| Some((self.deadline(*id)?, *id))).min()
    }

    /// Advances time. Timers fire when they are due, and messages take no time.
    fn pass(&mut self, span: Duration) {
        let end = self.network().now + span;
        self.run();
        let mut idle_timeouts = 0;
        while let Some((deadline, id)) = self.next_deadline()
            && deadline <= end
        {
            let before = self.network().now;
            self.timeout(id);
            self.run();
            let is_idle = self.network().now == before && self.deadline(id) == Some(deadline);
            idle_timeouts = if is_idle { idle_timeouts + 1 } else { 0 };
            assert!(
                idle_timeouts <= Self::IDLE_TIMEOUTS_MAX,
                "{id} keeps its deadline at {deadline:?} after its timeout"
            );
        }
        self.network_mut().now = end;
    }
}

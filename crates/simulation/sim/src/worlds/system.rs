//! Runs machines that the caller owns on the engine's clock, network and disks.
//!
//! [`Simulation`](crate::Simulation) is the short way to test one type of process. [`Engine`] is for
//! everything else: several types of machines, services of a host, clients with state, and checks between two
//! events. The random runs of Synod's own protocols use it.

use crate::engine::host::DiskFaults;
use crate::engine::hosts::index;
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Hosts, Machine, MachineInput, Machines, OutboxOf, World};
use crate::report::event::NoTrace;
use crate::report::outcome::{Counts, Violation};
use crate::script::{Action, DiskAction, Script};
use bytes::Bytes;
use std::cell::{RefCell, RefMut};
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use synod_protocols::{Describe, LinkSession, NodeId, Rng, StorageFault, Time, wire_format};

/// An input for one machine of a [`System`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SystemInput {
    /// A message has arrived.
    Message {
        /// The sender.
        from: NodeId,
        /// The encoded message.
        bytes: Bytes,
    },
    /// A connection to a peer has opened.
    LinkUp {
        /// The peer.
        peer: NodeId,
        /// Number of the connection. It is never used again.
        session: LinkSession,
    },
    /// The connection to a peer is lost.
    LinkDown {
        /// The peer.
        peer: NodeId,
    },
    /// The disk is full, or has space again.
    StorageFault(StorageFault),
    /// The machine's deadline has passed.
    Timeout,
}

/// Machines with the ids 1 to [`Script::nodes`], as the [`Engine`] sees them.
///
/// The system has the processes and the contents of their disks. The engine decides when something happens.
/// `now` is always the reading of that machine's own clock. A call may only have effects on that machine.
/// Only [`System::start`] is called for a machine that is down.
pub trait System {
    /// Starts a machine with the data on its disk.
    fn start(&mut self, id: NodeId, now: Time);

    /// Passes an input to a machine that runs.
    fn step(&mut self, id: NodeId, now: Time, input: SystemInput);

    /// Removes and returns the messages that a machine has sent to others, each with its receiver.
    fn take_sent(&mut self, id: NodeId) -> Vec<(NodeId, Bytes)>;

    /// Returns the numbers of the writes that wait for a sync. Each incarnation counts its writes from 0.
    fn unsynced(&self, id: NodeId) -> Range<u64>;

    /// Makes this number of a machine's oldest writes durable.
    fn sync(&mut self, id: NodeId, now: Time, writes: u64);

    /// Stops a machine at once. This number of its oldest unsynced writes has reached the disk.
    fn crash(&mut self, id: NodeId, kept: u64);

    /// Returns the time of a machine's next [`SystemInput::Timeout`].
    fn deadline(&self, id: NodeId) -> Option<Time>;

    /// Returns the machine that `leader` means in a script. With `None`, it means a random one.
    fn leader(&self) -> Option<NodeId> {
        None
    }
}

/// A run of a [`System`] under the faults of a script.
///
/// The caller advances virtual time, and acts as the clients in between. The script's workload is ignored.
/// The system has the synced data, so no fault changes it: `wipe`, `restore`, `cut` and `truncate` of a disk
/// only crash its machine. Syncs and storage faults also reach a paused machine. A machine that starts on a
/// full disk is not told so.
///
/// ```
/// use synod_protocols::{NodeId, Time};
/// use synod_sim::{Engine, Swarm, System, swarm};
///
/// fn test<S: System>(system: S, seed: u64, request: impl Fn(&mut S, Time), check: impl Fn(&S)) {
///     let script = swarm(seed, &Swarm { nodes: 3, ..Swarm::default() });
///     let mut engine = Engine::new(&script, system);
///     for millis in (0..10_000).step_by(20) {
///         engine.advance(Time::from_millis(millis)).expect("no machine loops");
///         engine.call(NodeId(1), &request);
///         check(&engine.system());
///     }
/// }
/// ```
pub struct Engine<'a, S> {
    system: Rc<RefCell<S>>,
    world: Scheduler<'a>,
}

impl<S> std::fmt::Debug for Engine<'_, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("now", &self.world.hosts.now()).finish_non_exhaustive()
    }
}

impl<'a, S: System + 'a> Engine<'a, S> {
    /// Starts all machines at time 0.
    ///
    /// # Panics
    /// If the script adds members.
    pub fn new(script: &'a Script, system: S) -> Engine<'a, S> {
        assert!(
            script.joining().next().is_none(),
            "remove `add` from the script: a system has fixed machines"
        );
        let system = Rc::new(RefCell::new(system));
        Engine { world: Scheduler::begin(script, system.clone()), system }
    }

    /// The system. The engine notices a machine's new messages, writes and deadline only in
    /// [`Engine::call`].
    pub fn system(&mut self) -> RefMut<'_, S> {
        self.system.borrow_mut()
    }

    /// Calls `act` with the reading of a machine's clock, and then carries out that machine's effects.
    /// Returns `None` without a call if the machine is down or paused.
    ///
    /// # Panics
    /// If there is no such machine.
    pub fn call<T>(&mut self, id: NodeId, act: impl FnOnce(&mut S, Time) -> T) -> Option<T> {
        let now = self.world.clock_if_awake(id)?;
        let result = act(&mut self.system.borrow_mut(), now);
        self.world.collect(id);
        Some(result)
    }

    /// Runs all events that are due up to this virtual time.
    ///
    /// # Errors
    /// If a machine has sent to one that does not exist, or keeps a deadline that has passed.
    pub fn advance(&mut self, until: Time) -> Result<(), Violation> {
        self.world.run_until(until)
    }

    /// Runs an action now, as if the script contained it.
    ///
    /// # Panics
    /// If it names a machine that does not exist.
    pub fn act(&mut self, action: &Action) {
        self.world.act(action);
    }

    /// True if messages from one machine to another are lost, because their link is cut.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.world.hosts.run.network.is_cut(index(from), index(to))
    }

    /// Current virtual time.
    pub fn now(&self) -> Time {
        self.world.hosts.now()
    }

    /// Numbers of messages, syncs, crashes and faults so far.
    pub fn counts(&self) -> Counts {
        self.world.hosts.run.counts
    }
}

type Shared<'a> = Rc<RefCell<dyn System + 'a>>;

/// The part of an [`Engine`] that does not depend on the system's type, so that it is compiled once.
struct Scheduler<'a> {
    hosts: Hosts<'a, Proxy<'a>, Infallible>,
    system: Shared<'a>,
    violation: Option<Violation>,
}

impl<'a> Scheduler<'a> {
    fn begin(script: &'a Script, system: Shared<'a>) -> Scheduler<'a> {
        // The sink has no size, so nothing is leaked.
        let mut hosts = Hosts::new(script, script.nodes, Box::leak(Box::new(NoTrace)));
        for id in (1..=script.nodes.into()).map(NodeId) {
            let system = system.clone();
            let faults = DiskFaults::default();
            hosts.add(Box::new(Proxy { id, system, is_up: false, reported: 0, faults }));
        }
        let mut world = Scheduler { hosts, system, violation: None };
        World::begin(&mut world);
        world
    }

    fn clock_if_awake(&self, id: NodeId) -> Option<Time> {
        self.hosts.is_awake(id).then(|| self.machine_state(index(id)).clock.at(self.hosts.run.now))
    }

    fn collect(&mut self, id: NodeId) {
        self.feed(id, MachineInput::Request(()));
    }

    fn run_until(&mut self, until: Time) -> Result<(), Violation> {
        self.advance(until);
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn act(&mut self, action: &Action) {
        self.as_machines().act(action);
    }
}

impl<'a> World<'a> for Scheduler<'a> {
    type Machine = Proxy<'a>;
    type Alarm = Infallible;

    fn hosts(&self) -> &Hosts<'a, Proxy<'a>, Infallible> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Hosts<'a, Proxy<'a>, Infallible> {
        &mut self.hosts
    }

    fn hear(&mut self, _: NodeId, event: Infallible) {
        match event {}
    }

    fn on_alarm(&mut self, alarm: Infallible) {
        match alarm {}
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.violation.get_or_insert(Violation { t: self.hosts.run.now, promise, detail });
    }

    fn leads(&self) -> Option<NodeId> {
        self.system.borrow().leader().or_else(|| self.hosts.any_running())
    }
}

/// An encoded message.
#[derive(Clone, Debug)]
struct Packet {
    bytes: Bytes,
}

wire_format!(struct Packet { bytes });

impl Describe for Packet {
    fn name(&self) -> &'static str {
        "Packet"
    }

    fn detail(&self) -> String {
        format!("{} bytes", self.bytes.len())
    }
}

/// One machine of the system.
struct Proxy<'a> {
    id: NodeId,
    system: Shared<'a>,
    is_up: bool,
    /// Number of writes in this incarnation that the engine knows.
    reported: u64,
    faults: DiskFaults,
}

impl Proxy<'_> {
    fn unsynced_writes(&self) -> Range<u64> {
        self.system.borrow().unsynced(self.id)
    }

    /// Takes the machine's new messages and writes.
    fn collect(&mut self, out: &mut OutboxOf<Self>) {
        let sent = self.system.borrow_mut().take_sent(self.id);
        out.sends.extend(sent.into_iter().map(|(to, bytes)| (to, Packet { bytes }, false)));
        let Range { start, end } = self.unsynced_writes();
        let write = |number: u64| Write { number: number as u32 + 1, bytes: 0, records: Vec::new() };
        out.writes.extend((self.reported.max(start)..end).map(write));
        self.reported = end;
    }

    fn input(&mut self, now: Time, input: SystemInput, out: &mut OutboxOf<Self>) {
        if self.is_up {
            self.system.borrow_mut().step(self.id, now, input);
            self.collect(out);
        }
    }
}

impl Machine for Proxy<'_> {
    type Message = Packet;
    /// The caller has acted on the machine.
    type Request = ();
    type Event = Infallible;

    fn start(&mut self, _incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        (self.is_up, self.reported) = (true, 0);
        self.system.borrow_mut().start(self.id, now);
        self.collect(out);
    }

    fn is_up(&self) -> bool {
        self.is_up
    }

    fn deadline(&self) -> Option<Time> {
        self.is_up.then(|| self.system.borrow().deadline(self.id))?
    }

    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>) {
        let input = match input {
            MachineInput::Message { from, message } => SystemInput::Message { from, bytes: message.bytes },
            MachineInput::LinkUp { peer, session } => SystemInput::LinkUp { peer, session },
            MachineInput::LinkDown { peer } => SystemInput::LinkDown { peer },
            MachineInput::Timeout => SystemInput::Timeout,
            MachineInput::Request(()) => return self.collect(out),
        };
        self.input(now, input, out);
    }

    fn synced(&mut self, write: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        if self.faults.fails_sync() {
            return false;
        }
        let writes = u64::from(write).saturating_sub(self.unsynced_writes().start);
        self.system.borrow_mut().sync(self.id, now, writes);
        self.collect(out);
        true
    }

    fn unsynced(&self) -> Option<u32> {
        self.is_up.then(|| self.unsynced_writes())?.last().map(|last| last as u32 + 1)
    }

    fn waits_for_room(&self) -> bool {
        self.faults.is_full()
    }

    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        let count = self.unsynced_writes().count() as u64;
        let kept = self.faults.kept_by_crash(count, rng);
        self.is_up = false;
        self.system.borrow_mut().crash(self.id, kept);
        (kept as u32, (count - kept) as u32)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        now: Time,
        _: &mut Rng,
        out: &mut OutboxOf<Self>,
    ) -> bool {
        use DiskAction::{Copy, Cut, Lie, Restore, Rot, Truncate, Wipe};
        if matches!(fault, Copy | Cut | Lie | Restore | Rot | Truncate | Wipe) {
            return false;
        }
        if let Some(told) = self.faults.inject(fault) {
            self.input(now, SystemInput::StorageFault(told), out);
        }
        true
    }

    fn steps(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Machines that write each message that they receive. They record what happens to them.
    #[derive(Default)]
    struct Writers {
        /// Unsynced writes of each machine that runs.
        writes: [Option<Range<u64>>; 2],
        sent: Vec<(NodeId, Bytes)>,
        heard: Vec<String>,
    }

    impl Writers {
        fn writes(&mut self, id: NodeId) -> &mut Range<u64> {
            self.writes[usize::from(index(id))].as_mut().expect("it runs")
        }
    }

    impl System for Writers {
        fn start(&mut self, id: NodeId, _: Time) {
            self.writes[usize::from(index(id))] = Some(0..0);
        }

        fn step(&mut self, id: NodeId, now: Time, input: SystemInput) {
            if let SystemInput::Message { .. } = input {
                self.writes(id).end += 1;
                self.heard.push(format!("{id} receives at {}", now.0 / 1_000_000));
            }
        }

        fn take_sent(&mut self, _: NodeId) -> Vec<(NodeId, Bytes)> {
            std::mem::take(&mut self.sent)
        }

        fn unsynced(&self, id: NodeId) -> Range<u64> {
            self.writes[usize::from(index(id))].clone().expect("it runs")
        }

        fn sync(&mut self, id: NodeId, now: Time, writes: u64) {
            self.writes(id).start += writes;
            self.heard.push(format!("{id} syncs at {}", now.0 / 1_000_000));
        }

        fn crash(&mut self, id: NodeId, kept: u64) {
            self.writes[usize::from(index(id))] = None;
            self.heard.push(format!("{id} keeps {kept}"));
        }

        fn deadline(&self, _: NodeId) -> Option<Time> {
            None
        }
    }

    #[test]
    fn messages_and_syncs_take_their_time_and_faults_lose_them() {
        let settings = "synod-script 1\nnodes 2\ntransport datagrams\nlatency 10ms\ndisk 5ms";
        let faults = "at 150ms cut n1 n2\nat 250ms heal\nat 312ms disk n2 lose-unsynced\nat 312ms crash n2";
        let script: Script = format!("{settings}\n{faults}\nat 450ms recover").parse().expect("a script");
        let mut engine = Engine::new(&script, Writers::default());
        let send = |to| move |writers: &mut Writers, _| writers.sent.push((NodeId(to), Bytes::new()));
        for millis in [100, 200, 300, 400, 500, 600] {
            engine.advance(Time::from_millis(millis)).expect("no machine loops");
            assert_eq!(engine.is_cut(NodeId(1), NodeId(2)), millis == 200);
            assert_eq!(engine.call(NodeId(2), |_, _| ()).is_none(), millis == 400);
            engine.call(NodeId(1), send(2));
        }
        let lost = ["n2 receives at 310", "n2 keeps 0"];
        let kept = ["n2 receives at 110", "n2 syncs at 115", "n2 receives at 510", "n2 syncs at 515"];
        assert_eq!(engine.system().heard, [&kept[..2], &lost, &kept[2..]].concat());
        engine.call(NodeId(1), send(3));
        assert_eq!(engine.advance(engine.now()).map_err(|violation| violation.promise), Err("members"));
    }
}

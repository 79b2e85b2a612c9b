//! Runs a world on the simulator's engine. The engine decides when messages arrive, disks sync and machines
//! crash. The test acts as the clients.
//!
//! `SYNOD_SEED=7` runs one seed, and prints the end of its trace if it fails. `SYNOD_SEEDS=1000` runs that
//! many, from `SYNOD_SEED` or from 0. `SYNOD_TRACE_LINES` sets the length of the printed trace.

use super::network::{Driver, Flying, Network};
use bytes::Bytes;
use std::cell::RefMut;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;
use synod_protocols::{Input, NodeId, Process, Rng, Time, Wire};
use synod_sim::script::{Action, Delay, Member, NetworkChange, Target, Timed, Transport};
use synod_sim::{Counts, Engine, Fault, Script, Share, Span, Swarm, System, SystemInput, swarm};

/// Number of lines of the trace that a failed run prints, unless `SYNOD_TRACE_LINES` is set.
const TRACE_LINES: usize = 120;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Runs a test for the seeds below `usual`. A failure prints the command that replays it. Returns false if
/// the environment has selected fewer seeds.
pub fn each_seed(usual: u64, mut test: impl FnMut(u64)) -> bool {
    let first = setting("SYNOD_SEED");
    let count = setting("SYNOD_SEEDS");
    let count = count.unwrap_or(if first.is_some() { 1 } else { usual });
    let seeds = first.unwrap_or(0)..first.unwrap_or(0) + count;
    for seed in seeds {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| test(seed))) {
            let program = env!("CARGO_CRATE_NAME");
            let thread = std::thread::current();
            let name = thread.name().unwrap_or_default();
            println!("replay: SYNOD_SEED={seed} cargo test --workspace --test {program} {name}");
            resume_unwind(panic);
        }
    }
    count >= usual
}

/// True if the environment has selected a single seed.
pub fn is_replay() -> bool {
    setting("SYNOD_SEED").is_some() && setting("SYNOD_SEEDS").is_none()
}

/// Prints the end of the trace, if one was recorded.
pub fn print_trace<P: Process>(network: &Network<P>) {
    let trace = network.trace.as_deref().unwrap_or_default();
    let shown = setting("SYNOD_TRACE_LINES").map_or(TRACE_LINES, |lines| lines as usize);
    let skipped = trace.lines().count().saturating_sub(shown);
    trace.lines().skip(skipped).for_each(|line| println!("{line}"));
}

/// Returns a script of the simulator's swarm, with more faults. They all end at its last action.
///
/// A bare protocol has no liveness bound to meet during faults, so the network is often bad from the start.
pub fn faults(seed: u64, machines: u64, only: Option<Fault>) -> Script {
    let common = Swarm { nodes: machines as u8, only, until: Span::secs(8), ..Swarm::default() };
    let mut script = swarm(seed, &common);
    let mut rng = Rng::new(seed ^ 0xFA17);
    let end = script.actions.pop().expect("a swarm's script ends with `recover`");
    for _ in 0..rng.below(4) {
        let more = swarm(rng.next(), &common).actions.into_iter();
        // Another script has another transport, and its leases allow other rates of clocks.
        let fits =
            |action: &Action| !matches!(action, Action::Network(_) | Action::Clock(..) | Action::Recover);
        script.actions.extend(more.filter(|timed| timed.at < end.at && fits(&timed.action)));
    }
    if rng.chance(2, 3) {
        let election = script.election.0;
        let mut share = |percents: [u32; 3]| Share(percents[rng.below(3) as usize] * 10_000);
        (script.loss, script.duplicate) = (share([0, 1, 10]), share([0, 5, 20]));
        (script.reorder, script.late) = (share([0, 0, 30]), share([0, 0, 2]));
        script.transport = Transport::Datagrams;
        let latency = Delay::Uniform(Span(0), Span(election / [1, 3, 10, 30][rng.below(4) as usize]));
        script.actions.push(Timed { at: Span(0), action: Action::Network(NetworkChange::Latency(latency)) });
    }
    script.actions.sort_by_key(|timed| timed.at);
    script.actions.push(end);
    script
}

/// A run of a world.
pub struct Run<'a, D: Driver + 'a> {
    engine: Engine<'a, Machines<D>>,
    script: &'a Script,
    ids: Vec<NodeId>,
    pub rng: Rng,
}

impl<'a, D: Driver + 'a> Run<'a, D> {
    /// Takes over a world whose machines have started.
    pub fn new(script: &'a Script, mut world: D) -> Run<'a, D> {
        let network = world.network_mut();
        let ids = network.ids();
        assert_eq!(ids.len(), usize::from(script.nodes));
        ids.iter().for_each(|id| network.machine(*id).is_slow = true);
        if is_replay() {
            network.trace = Some(String::new());
        }
        let engine = Engine::new(script, Machines { world, ids: ids.clone() });
        Run { engine, script, ids, rng: Rng::new(script.seed) }
    }

    /// The world, for everything but steps.
    pub fn world(&mut self) -> RefMut<'_, D> {
        RefMut::map(self.engine.system(), |machines| &mut machines.world)
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.ids.clone()
    }

    /// Returns a random machine.
    pub fn any(&mut self) -> NodeId {
        self.ids[self.rng.below(self.ids.len() as u64) as usize]
    }

    /// Runs steps of one machine, unless it is down or paused.
    pub fn at<T>(&mut self, id: NodeId, act: impl FnOnce(&mut D, &mut Rng) -> T) -> Option<T> {
        let rng = &mut self.rng;
        self.engine.call(outer(&self.ids, id), |machines, now| machines.at(id, now, |world| act(world, rng)))
    }

    /// Applies an action of the simulator's scripts to a machine.
    pub fn inject(&mut self, action: fn(Target) -> Action, id: NodeId) {
        self.engine.act(&action(Target::Node(Member(outer(&self.ids, id).0 as u8))));
    }

    pub fn act(&mut self, action: &Action) {
        self.engine.act(action);
    }

    /// Advances virtual time.
    pub fn pass(&mut self, span: Duration) {
        if let Err(violation) = self.engine.advance(self.engine.now() + span) {
            panic!("{}: {}", violation.promise, violation.detail);
        }
    }

    /// Advances virtual time by a random span, `mean` on average. Returns false when all faults have ended.
    pub fn tick(&mut self, mean: Duration) -> bool {
        let span = self.rng.below(2 * mean.as_nanos() as u64 + 1);
        self.pass(Duration::from_nanos(span));
        self.script.actions.last().is_some_and(|last| self.engine.now().0 < last.at.0)
    }

    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.engine.is_cut(outer(&self.ids, from), outer(&self.ids, to))
    }

    pub fn counts(&self) -> Counts {
        self.engine.counts()
    }
}

impl<D: Driver> Drop for Machines<D> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_trace(self.world.network());
        }
    }
}

/// A world as the engine sees it. The engine numbers the machines from 1, in the order of their ids.
struct Machines<D: Driver> {
    world: D,
    ids: Vec<NodeId>,
}

/// Converts the id of a machine to the engine's.
fn outer(ids: &[NodeId], id: NodeId) -> NodeId {
    NodeId(ids.iter().position(|other| *other == id).expect("the machine exists") as u64 + 1)
}

impl<D: Driver> Machines<D> {
    /// Converts the engine's id of a machine.
    fn inner(&self, id: NodeId) -> NodeId {
        self.ids[id.0 as usize - 1]
    }

    /// Runs steps of a machine at a reading of its clock. Its messages to itself arrive at once.
    fn at<T>(&mut self, id: NodeId, now: Time, act: impl FnOnce(&mut D) -> T) -> T {
        self.world.network_mut().now = now;
        let result = act(&mut self.world);
        while self.world.deliver(id, id, 0) {}
        result
    }
}

impl<D: Driver> System for Machines<D> {
    fn start(&mut self, id: NodeId, now: Time) {
        let id = self.inner(id);
        let is_up = self.world.network().is_up(id);
        self.at(id, now, |world| (!is_up).then(|| world.start(id)));
    }

    fn step(&mut self, id: NodeId, now: Time, input: SystemInput) {
        let id = self.inner(id);
        let input = match input {
            SystemInput::Message { from, bytes } => {
                let from = self.inner(from);
                return self.at(id, now, |world| world.receive(from, id, bytes));
            }
            SystemInput::LinkUp { peer, session } => Input::LinkUp { peer: self.inner(peer), session },
            SystemInput::LinkDown { peer } => Input::LinkDown { peer: self.inner(peer) },
            SystemInput::StorageFault(fault) => Input::StorageFault(fault),
            SystemInput::Timeout => Input::Timeout,
        };
        self.at(id, now, |world| world.step(id, input));
    }

    fn take_sent(&mut self, id: NodeId) -> Vec<(NodeId, Bytes)> {
        let id = self.inner(id);
        let sent = self.world.network_mut().flight.take_from(id).into_iter();
        sent.map(|Flying { to, message, .. }| (outer(&self.ids, to), message.to_bytes())).collect()
    }

    fn unsynced(&self, id: NodeId) -> Range<u64> {
        let host = &self.world.network().machines[&self.inner(id)].host;
        host.synced()..host.written()
    }

    fn sync(&mut self, id: NodeId, now: Time, writes: u64) {
        let id = self.inner(id);
        self.at(id, now, |world| world.sync(id, writes as usize));
    }

    fn crash(&mut self, id: NodeId, kept: u64) {
        self.world.crash(self.inner(id), kept as usize);
    }

    fn deadline(&self, id: NodeId) -> Option<Time> {
        self.world.network().process(self.inner(id))?.deadline()
    }

    fn leader(&self) -> Option<NodeId> {
        self.world.leader().map(|id| outer(&self.ids, id))
    }
}

//! Tests your own protocols under the simulator's faults.
//!
//! [`Simulation`] runs any [`Process`], not only replicated logs. You provide the configuration of the
//! members, the client proposals, and the invariants that must hold after every step. The simulator injects
//! faults, and reduces a failing run to a small script.
//!
//! [`Simulation::proof`] checks the same invariants in every schedule within bounds.
//!
//! [`Simulation::replicated`] runs a program's own state machine on the server's replica, with any
//! replicated log.
//!
//! `examples/own-protocol` is a complete program.

mod eventual;
mod paxos;
mod proof;
mod replicated;
#[cfg(test)]
mod tests;
mod world;

use crate::engine::Host;
use crate::report::event::{NoTrace, NodeState, Sink};
use crate::report::outcome::Outcome;
use crate::report::shrink::{Shrunk, shrink};
use crate::script::dice::{Purpose, dice};
use crate::script::swarm::{Swarm, swarm};
use crate::script::units::Span;
use crate::script::{Action, DiskAction, HandOperation, Member, OperatorChange, Script, Timed};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::{NodeId, Process, Rng, Time};

pub(crate) use eventual::{EVENTUAL, run_eventual};
pub(crate) use paxos::{SINGLE_PAXOS, run_single_paxos, single_paxos_proof};
pub use proof::SharedProcess;
pub use replicated::{Applied, Replica};

/// Implements [`Wire`](synod_protocols::Wire) and [`Describe`](synod_protocols::Describe) for an enum of
/// messages or records. All fields must implement `Wire` and `Debug`.
///
/// ```
/// use synod_protocols::{Describe, Wire};
/// #[derive(Clone, Debug)]
/// enum Message { Ask { number: u64 }, Stop }
/// synod_sim::message_format!(enum Message { 1 => Ask { number }, 2 => Stop });
/// let ask = Message::Ask { number: 7 };
/// assert_eq!((ask.name(), ask.detail()), ("Ask", "number 7".to_owned()));
/// assert_eq!(&ask.to_bytes()[..], [1, 7]);
/// ```
#[macro_export]
macro_rules! message_format {
    (enum $name:ident { $($tag:literal => $variant:ident $({ $($field:ident),* $(,)? })?),* $(,)? }) => {
        $crate::wire_format!(enum $name { $($tag => $variant $({ $($field),* })?),* });

        impl $crate::Describe for $name {
            fn name(&self) -> &'static str {
                match self {
                    $($name::$variant { .. } => stringify!($variant),)*
                }
            }

            fn detail(&self) -> String {
                let fields: Vec<String> = match self {
                    $($name::$variant $({ $($field),* })? => {
                        vec![$($(format!("{} {:?}", stringify!($field), $field)),*)?]
                    })*
                };
                fields.join(", ")
            }
        }
    };
}

/// Maximum number of proposals in a random run.
const PROPOSALS_MAX: u64 = 40;

/// One incarnation of a member, from a start to the next crash. It is the input for configuring the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberConfig {
    /// Id of the member.
    pub id: NodeId,
    /// Ids of all members, including this one, counted from 1.
    pub members: Vec<NodeId>,
    /// Number of the incarnation, counted from 1.
    pub count: u64,
    /// Value of the script's `election` setting: the time to wait for a peer's answer before giving up.
    pub timeout: Duration,
    /// Seed for the random numbers of this incarnation.
    pub seed: u64,
}

/// The subject of a [`Simulation`]: any [`Process`], or the [`Replica`] of a state machine.
pub trait Simulated {
    /// A client's proposal.
    type Request;
    /// An event that a member emits.
    type Event: Debug;
    /// Configuration of a member.
    type Config;
}

impl<P: Process> Simulated for P {
    type Request = P::Request;
    type Event = P::Event;
    type Config = P::Config;
}

/// An event that a process emitted, with its time and sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told<E> {
    /// Virtual time of the event.
    pub at: Time,
    /// Member that emitted the event.
    pub by: NodeId,
    /// The event.
    pub event: E,
}

/// State of a run after a step, as input for invariants.
#[derive(Debug)]
pub struct Moment<'a, P: Simulated> {
    /// Current virtual time.
    pub now: Time,
    /// Members that are running, and their processes.
    pub members: Vec<(NodeId, &'a P)>,
    /// All events so far, in order.
    pub events: &'a [Told<P::Event>],
    /// All proposals so far, each with the member that received it.
    pub proposed: &'a [(NodeId, String)],
}

type Invariant<P> = Box<dyn Fn(&Moment<'_, P>) -> Result<(), String> + Send + Sync>;
type Premise<P> = Box<dyn Fn(&Moment<'_, P>) -> bool + Send + Sync>;
type Play<P> = Box<dyn Fn(&Simulation<P>, &Script, &mut dyn Sink) -> Outcome + Send + Sync>;
type Configure<P> = Arc<dyn Fn(&MemberConfig) -> <P as Simulated>::Config + Send + Sync>;
type Understand<P> = Box<dyn Fn(&str) -> Option<<P as Simulated>::Request> + Send + Sync>;
type Words<P> = Box<dyn Fn(&<P as Simulated>::Event) -> String + Send + Sync>;
type Show<P> = Box<dyn Fn(&P, &mut NodeState) + Send + Sync>;

/// A protocol under test, with its configuration, proposals and invariants.
pub struct Simulation<P: Simulated> {
    name: String,
    nodes: u8,
    /// Creates the machines, and runs a script on them.
    play: Play<P>,
    /// `None` for a [`Replica`].
    configure: Option<Configure<P>>,
    requests: Vec<String>,
    request: Understand<P>,
    words: Words<P>,
    show: Show<P>,
    invariants: Vec<(&'static str, Invariant<P>)>,
    /// The stated premises with their descriptions, by the positions of their invariants.
    premises: BTreeMap<usize, (&'static str, Premise<P>)>,
    bears_damage: bool,
}

impl<P: Simulated> Debug for Simulation<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let invariants: Vec<&str> = self.invariants.iter().map(|(name, _)| *name).collect();
        let mut fields = f.debug_struct("Simulation");
        fields.field("name", &self.name).field("nodes", &self.nodes).field("invariants", &invariants).finish()
    }
}

impl<P: Process<Base = ()> + 'static> Simulation<P> {
    /// Creates a simulation of a protocol.
    ///
    /// `name` is the protocol's name in scripts. `nodes` is the number of members, from 1 to
    /// [`NODES_MAX`](crate::script::NODES_MAX).
    ///
    /// # Panics
    /// If the name is empty or contains whitespace, or `nodes` is out of range.
    pub fn new(
        name: &str,
        nodes: u8,
        configure: impl Fn(&MemberConfig) -> P::Config + Send + Sync + 'static,
    ) -> Simulation<P> {
        let configure: Configure<P> = Arc::new(configure);
        let kept = Some(Arc::clone(&configure));
        let simulation = Simulation::with_player(name, nodes, move |simulation, script, sink| {
            let members: Vec<NodeId> = (1..=script.nodes.into()).map(NodeId).collect();
            let members = &members;
            let configure = &configure;
            let machine = |id: NodeId| {
                Host::<P>::new(id, move |count: u32| {
                    let seed = dice(script.seed, Purpose::Incarnation, id.0 - 1, 0, count.into()).next();
                    let members = members.clone();
                    let timeout = Duration::from_nanos(script.election.0);
                    configure(&MemberConfig { id, members, count: count.into(), timeout, seed })
                })
            };
            let machines = members.iter().copied().map(machine).collect();
            world::Bench::play(simulation, machines, Host::process, script, sink)
        });
        Simulation { configure: kept, ..simulation }
    }
}

impl<P: Simulated + 'static> Simulation<P> {
    fn with_player(
        name: &str,
        nodes: u8,
        play: impl Fn(&Simulation<P>, &Script, &mut dyn Sink) -> Outcome + Send + Sync + 'static,
    ) -> Simulation<P> {
        assert!(!name.is_empty() && !name.contains(char::is_whitespace), "`{name}` is no single word");
        assert!((1..=crate::script::NODES_MAX).contains(&nodes), "{nodes} members are too few or too many");
        Simulation {
            name: name.to_owned(),
            nodes,
            play: Box::new(play),
            configure: None,
            requests: Vec::new(),
            request: Box::new(|_| None),
            words: Box::new(|event| format!("{event:?}")),
            show: Box::new(|_, _| {}),
            invariants: Vec::new(),
            premises: BTreeMap::new(),
            bears_damage: false,
        }
    }

    /// Sets the words that clients propose, and the conversion from a word to a request. A script proposes
    /// with `propose WORD on n2`.
    pub fn proposals(
        mut self,
        words: &[&str],
        request: impl Fn(&str) -> Option<P::Request> + Send + Sync + 'static,
    ) -> Self {
        self.requests = words.iter().map(ToString::to_string).collect();
        self.request = Box::new(request);
        self
    }

    /// Adds an invariant that is checked after every step. `holds` returns an error that describes the
    /// violation.
    pub fn invariant(
        mut self,
        name: &'static str,
        holds: impl Fn(&Moment<'_, P>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariants.push((name, Box::new(holds)));
        self
    }

    /// States the situation in which the invariant that was added last has something to check, such as "a
    /// second member learns a value". A [proof](Simulation::proof) lists the invariant as untested unless
    /// `has_occurred` is true after some step. The default is that a member emits an event.
    ///
    /// # Panics
    /// If there is no invariant yet.
    pub fn premise(
        mut self,
        situation: &'static str,
        has_occurred: impl Fn(&Moment<'_, P>) -> bool + Send + Sync + 'static,
    ) -> Self {
        let last = self.invariants.len().checked_sub(1).expect("a premise follows its invariant");
        self.premises.insert(last, (situation, Box::new(has_occurred)));
        self
    }

    /// Sets the description of events in traces. The default is their `Debug` output.
    pub fn words(mut self, words: impl Fn(&P::Event) -> String + Send + Sync + 'static) -> Self {
        self.words = Box::new(words);
        self
    }

    /// Sets the state of a process that traces show: `role`, `epoch`, `fields` and so on.
    pub fn show(mut self, show: impl Fn(&P, &mut NodeState) + Send + Sync + 'static) -> Self {
        self.show = Box::new(show);
        self
    }

    /// Enables unreadable records and lost disks on a minority of the members. An affected process starts
    /// with [`Recovery::Damaged`](synod_protocols::Recovery::Damaged).
    pub fn bears_damage(mut self) -> Self {
        self.bears_damage = true;
        self
    }

    /// Runs a script with this protocol, whatever protocol the script names.
    pub fn run(&self, script: &Script, sink: &mut dyn Sink) -> Outcome {
        (self.play)(self, script, sink)
    }

    /// Generates the script of a seed, with random faults and proposals.
    pub fn script(&self, seed: u64) -> Script {
        let common = Swarm { protocol: self.name.clone(), nodes: self.nodes, ..Swarm::default() };
        let mut script = swarm(seed, &common);
        (script.clients, script.progress) = (None, None);
        let is_damage =
            |action: &Action| matches!(action, Action::Disk(_, DiskAction::Rot | DiskAction::Wipe));
        let is_change = |action: &Action| matches!(action, Action::Operator(OperatorChange::Add { .. }));
        script
            .actions
            .retain(|timed| !is_change(&timed.action) && (self.bears_damage || !is_damage(&timed.action)));
        let mut rng = Rng::new(seed);
        let count = if self.requests.is_empty() { 0 } else { rng.between(1, PROPOSALS_MAX) };
        for _ in 0..count {
            let word = self.requests[rng.below(self.requests.len() as u64) as usize].clone();
            let on = Member(rng.between(1, self.nodes.into()) as u8);
            let action = Action::Client(Some(on), HandOperation::Put(crate::script::MANUAL_KEY.into(), word));
            script.actions.push(Timed { at: Span(rng.below(script.until.0)), action });
        }
        Timed::sort(&mut script.actions);
        script
    }

    /// Runs the scripts of these seeds until one fails, and reduces that script. Returns `None` if none
    /// fails.
    pub fn search(&self, seeds: Range<u64>) -> Option<Shrunk> {
        let failing =
            seeds.map(|seed| self.script(seed)).find(|script| !self.run(script, &mut NoTrace).passed())?;
        shrink(&failing, |script| self.run(script, &mut NoTrace), |_, _| true)
    }
}

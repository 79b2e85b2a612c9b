//! Checks the invariants of a [`Simulation`] in every schedule, instead of in random ones.

use super::{MemberConfig, Moment, Simulation, Told};
use crate::report::event::NodeState;
use crate::script::Script;
use crate::worlds::proofs::{Invariant, Proof};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use synod_explore::{Bounds, Broken, Happening, Member, Model, Monitor, Role};
use synod_protocols::{Fingerprint, NodeId, Process, Time};

/// A process whose states can be shared between threads.
pub trait SharedProcess:
    Process<Base = (), Message: Send + Sync, Record: Send + Sync, Event: Send + Sync, Ask: Send + Sync>
    + Send
    + Sync
    + 'static
{
}

impl<P> SharedProcess for P where
    P: Process<Base = (), Message: Send + Sync, Record: Send + Sync, Event: Send + Sync, Ask: Send + Sync>
        + Send
        + Sync
        + 'static
{
}

impl<P: SharedProcess> Simulation<P> {
    /// Returns the claim that the invariants hold in every schedule within the bounds. [`Proof::check`]
    /// decides it.
    ///
    /// The requests in `bounds` are words of [`Simulation::proposals`]. Members have no common time here, so
    /// all times in a [`Moment`] are zero. Events are told apart by their `Debug` output.
    ///
    /// # Panics
    /// If there are more than five members, or a request is not understood.
    pub fn proof(self, bounds: Bounds) -> Proof {
        self.proof_of(bounds, true)
    }

    /// If `shows_members` is false, [`Moment::members`] is empty, and the search needs much less memory.
    pub(super) fn proof_of(self, bounds: Bounds, shows_members: bool) -> Proof {
        for word in &bounds.requests {
            assert!((self.request)(word).is_some(), "{} does not understand `{word}`", self.name);
        }
        let simulation = Arc::new(self);
        let members = vec![None; simulation.nodes.into()];
        let history = History {
            simulation: Arc::clone(&simulation),
            members,
            events: Vec::new(),
            proposed: Vec::new(),
        };
        let member = |_| Member::new(Subject { simulation: Arc::clone(&simulation), shows_members });
        let mut model = Model::new(history, (0..simulation.nodes).map(member));
        model.pause = timeout();
        let invariant = |(position, (name, _)): (usize, &(&'static str, _))| Invariant {
            name,
            premise: simulation.premises.get(&position).map_or(EVENT, |(situation, _)| situation),
        };
        Proof {
            protocol: simulation.name.clone(),
            case: "faults",
            start: "blank disks",
            bounds,
            words: simulation.requests.clone(),
            invariants: simulation.invariants.iter().enumerate().map(invariant).collect(),
            required: vec![EVENT],
            is_negative: false,
            model,
            prepare: Box::new(|_| Ok(())),
            show: Box::new(move |run, id| {
                let members = run.model().ids().map(|id| (id.to_string(), "voter")).collect();
                let mut state = NodeState { up: true, role: "follower", members, ..NodeState::default() };
                (simulation.show)(run.process(id)?.0, &mut state);
                Some(NodeState { durable: state.last, ..state })
            }),
        }
    }
}

const EVENT: &str = "a member emits an event";

fn timeout() -> Duration {
    Duration::from_nanos(Script::default().election.0)
}

struct Subject<P: SharedProcess> {
    simulation: Arc<Simulation<P>>,
    shows_members: bool,
}

impl<P: SharedProcess> Role<History<P>> for Subject<P> {
    type Process = P;

    fn config(&self, id: NodeId, count: u64, seed: u64) -> P::Config {
        let members = (1..=self.simulation.nodes.into()).map(NodeId).collect();
        let configure = self.simulation.configure.as_ref().expect("it was created for a process");
        configure(&MemberConfig { id, members, count, timeout: timeout(), seed })
    }

    fn request(&self, _: &P, word: &str, _: u64) -> Option<P::Request> {
        (self.simulation.request)(word)
    }

    fn observe(&self, now: Time, happening: Happening<'_, P>) -> Option<Seen<P>> {
        match happening {
            Happening::Started(process) | Happening::Stepped(process) => {
                let mut digest = Fingerprint::new();
                process.fingerprint(now, &mut digest);
                self.shows_members.then(|| Seen::State(digest.finish(), Arc::new(process.clone())))
            }
            Happening::Asked(word, _) => Some(Seen::Proposed(word.into())),
            Happening::Emitted(_, event) => Some(Seen::Event(event.clone())),
            Happening::Crashed(_) => Some(Seen::Crashed),
            Happening::Synced(_) => None,
        }
    }

    fn tell(&self, event: &P::Event) -> Option<String> {
        Some(format!("reports that {}", (self.simulation.words)(event)))
    }
}

enum Seen<P: Process> {
    /// A process with its fingerprint.
    State(u64, Arc<P>),
    Proposed(String),
    Event(P::Event),
    Crashed,
}

impl<P: Process> Hash for Seen<P> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
        match self {
            Seen::State(digest, _) => digest.hash(state),
            Seen::Proposed(word) => word.hash(state),
            Seen::Event(event) => format!("{event:?}").hash(state),
            Seen::Crashed => {}
        }
    }
}

/// All that a [`Moment`] shows.
#[derive(Clone)]
struct History<P: SharedProcess> {
    simulation: Arc<Simulation<P>>,
    members: Vec<Option<(u64, Arc<P>)>>,
    events: Vec<Told<P::Event>>,
    proposed: Vec<(NodeId, String)>,
}

impl<P: SharedProcess> Hash for History<P> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.members.iter().for_each(|member| member.as_ref().map(|(digest, _)| digest).hash(state));
        (format!("{:?}", self.events), &self.proposed).hash(state);
    }
}

impl<P: SharedProcess> Monitor for History<P> {
    type Observation = Seen<P>;

    fn check(&mut self, by: NodeId, seen: &Seen<P>, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        let own = &mut self.members[by.0 as usize - 1];
        match seen {
            Seen::State(digest, process) => *own = Some((*digest, Arc::clone(process))),
            Seen::Proposed(word) => self.proposed.push((by, word.clone())),
            Seen::Event(event) => {
                reached.push(EVENT);
                self.events.push(Told { at: Time::ZERO, by, event: event.clone() });
            }
            Seen::Crashed => {
                reached.push("a member crashes");
                *own = None;
            }
        }
        let running = (1..).map(NodeId).zip(&self.members);
        let members = running.filter_map(|(id, member)| Some((id, &*member.as_ref()?.1))).collect();
        let moment = Moment { now: Time::ZERO, members, events: &self.events, proposed: &self.proposed };
        let occurred = self.simulation.premises.values().filter(|(_, has_occurred)| has_occurred(&moment));
        reached.extend(occurred.map(|(situation, _)| *situation));
        let mut invariants = self.simulation.invariants.iter();
        invariants
            .try_for_each(|(invariant, holds)| holds(&moment).map_err(|detail| Broken { invariant, detail }))
    }
}

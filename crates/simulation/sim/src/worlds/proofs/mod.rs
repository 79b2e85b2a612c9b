//! Bounded proofs: every schedule of the real protocol code, checked against the simulator's invariants.
//!
//! `synod_explore` has the model and the search. This module turns their result into a verdict, and a
//! counterexample into a script, a story and a trace. `docs/reference/proofs.md` lists what is proved.

pub(crate) mod log;
mod replay;
mod report;

pub use report::{Report, Untested};

use crate::report::event::NodeState;
use crate::script::{Schedule, Script};
use synod_explore::{Bounds, Broken, Coverage, Exploration, Gap, Model, Run, Search, Stop, explore};
use synod_protocols::NodeId;

type Prepare = Box<dyn Fn(&mut Run) -> Result<(), Stop>>;
type Show = Box<dyn Fn(&Run, NodeId) -> Option<NodeState>>;

/// A claim about a protocol: some invariants hold in every schedule from a starting state, within bounds.
pub struct Proof {
    /// Name of the protocol in scripts.
    pub protocol: String,
    /// Name of this proof among those of the protocol.
    pub case: &'static str,
    /// Description of the starting state.
    pub start: &'static str,
    /// Limits on one schedule.
    pub bounds: Bounds,
    /// Words that [`Bounds::requests`] may contain.
    pub words: Vec<String>,
    /// The invariants that are checked after every step.
    pub invariants: Vec<Invariant>,
    /// Situations that the search must reach. Without them it has shown too little, and is incomplete.
    pub required: Vec<&'static str>,
    /// True if the protocol is known to violate the claim.
    pub is_negative: bool,
    pub(crate) model: Model,
    /// Takes the steps that lead to the starting state.
    pub(crate) prepare: Prepare,
    /// Returns the state of a member for traces, unless it is down.
    pub(crate) show: Show,
}

/// An invariant of a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invariant {
    /// Name, such as `election safety`.
    pub name: &'static str,
    /// The situation in which the invariant has something to check, such as `a leader is elected`. A search
    /// that never reaches it has not tested the invariant.
    pub premise: &'static str,
}

/// The answer of a proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// All states within the bounds were visited, and none violates an invariant. [`Report::invariants`]
    /// lists those that were tested.
    Holds,
    /// An invariant is violated.
    Violated(Box<Counterexample>),
    /// No violation was found, but the search has a gap, for this reason.
    Incomplete(String),
}

/// A shortest schedule that violates an invariant. It was replayed on the real code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The violation.
    pub broken: Broken,
    /// The schedule, including the steps that prepare the starting state. [`Proof::replay`] runs it.
    pub script: Script,
    /// The role and the log of each member that has one in the starting state.
    pub start: Vec<String>,
    /// One description for each step after the starting state.
    pub story: Vec<String>,
}

impl Proof {
    /// Visits every schedule within the bounds.
    ///
    /// # Panics
    /// If the bounds do not fit the network, see [`Bounds`] and [`Proof::is_timely`].
    pub fn check(&self, search: &Search<'_>) -> Report<'_> {
        (search.on_thread)();
        let report = |answer, coverage| Report { proof: self, answer, coverage };
        let mut start = match Run::new(&self.model) {
            Ok(start) => start,
            Err(stop) => return report(self.stopped(&[], 0, stop), Coverage::default()),
        };
        if let Err(stop) = (self.prepare)(&mut start) {
            return report(self.stopped(start.steps(), 0, stop), Coverage::default());
        }
        let (exploration, coverage) = explore(&start, &self.bounds, search);
        let missing = self.required.iter().find(|situation| !coverage.situations.contains(*situation));
        let is_tested = |invariant: &Invariant| coverage.situations.contains(invariant.premise);
        let answer = match (exploration, missing) {
            (Exploration::Violated(run, broken), _) => {
                self.stopped(run.steps(), start.steps().len(), Stop::Broken(broken))
            }
            (Exploration::Incomplete(gap), _) => Answer::Incomplete(explain(gap)),
            (Exploration::Complete, Some(missing)) => Answer::Incomplete(format!(
                "no schedule within the bounds reaches the required situation \"{missing}\""
            )),
            (Exploration::Complete, None) if self.invariants.iter().any(is_tested) => Answer::Holds,
            (Exploration::Complete, None) => {
                Answer::Incomplete("no schedule within the bounds tests an invariant".into())
            }
        };
        report(answer, coverage)
    }

    /// True if the network is assumed to deliver all messages before the next timeout.
    pub fn is_timely(&self) -> bool {
        self.model.is_timely
    }

    /// Returns the number of members.
    pub fn members(&self) -> usize {
        self.model.ids().count()
    }

    /// Returns the assumptions of the model, in words.
    pub fn assumptions(&self) -> Vec<&'static str> {
        let model: &[_] = match self.is_timely() {
            true => &[
                "messages arrive in any order, but before the next timeout",
                "members share one clock, and lose messages only in a crash or a partition",
            ],
            false => &[
                "messages may be lost, reordered and delayed without limit",
                "a member's clock moves only at its timeouts, and at pauses that have a visible effect",
                "a stalled disk holds at most two writes",
            ],
        };
        let common = [
            "equal messages in flight count as one, apart from the duplicates",
            "random draws are fixed",
            "no damaged disks, snapshots, leases or connection events",
            "states with equal fingerprints behave alike, which a complete search tests on random schedules",
        ];
        [model, &common].concat()
    }

    /// Returns the answer for a schedule that cannot continue. Its first `prepared` steps are not told.
    fn stopped(&self, steps: &[synod_explore::Step], prepared: usize, stop: Stop) -> Answer {
        let Stop::Broken(broken) = stop else {
            return Answer::Incomplete("the protocol does not reach the starting state".into());
        };
        let schedule = Schedule { case: self.case.into(), steps: steps.to_vec() };
        let (start, story) = replay::story(self, &schedule, prepared);
        let script = schedule.into_script(&self.protocol, self.members() as u8);
        Answer::Violated(Box::new(Counterexample { broken, script, start, story }))
    }
}

fn explain(gap: Gap) -> String {
    match gap {
        Gap::Memory => "the search has reached its memory limit".into(),
        Gap::Stopped => "the search was stopped".into(),
        Gap::Messages => "a member gets more different messages than the search can number".into(),
        Gap::Fingerprint(input) => format!(
            "a fingerprint omits some state: two states with the same one react differently to {input}"
        ),
    }
}

impl Answer {
    /// Returns `holds`, `violated` or `incomplete`.
    pub fn name(&self) -> &'static str {
        match self {
            Answer::Holds => "holds",
            Answer::Violated(_) => "violated",
            Answer::Incomplete(_) => "incomplete",
        }
    }
}

/// Converts a list of words to requests.
pub(crate) fn words(list: &str) -> Vec<String> {
    list.split_whitespace().map(Into::into).collect()
}

//! Bounded proofs: every schedule of the real protocol code, checked against the simulator's invariants.
//!
//! `synod_explore` has the model and the search. This module turns their result into a verdict, and a
//! counterexample into a script, a story and a trace. `docs/reference/proofs.md` lists what is proved.

pub(crate) mod log;
mod replay;

use crate::report::event::NodeState;
use crate::script::{Schedule, Script};
use std::fmt;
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
    /// Names of the invariants.
    pub invariants: Vec<&'static str>,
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

/// The answer of a proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// All states within the bounds were visited, and the invariants hold in each.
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

/// The answer of a proof, with its evidence. It is displayed as a summary for people.
pub struct Report<'a> {
    /// The claim.
    pub proof: &'a Proof,
    /// The answer.
    pub answer: Answer,
    /// The states that were visited.
    pub coverage: Coverage,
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
        let answer = match (exploration, missing) {
            (Exploration::Violated(run, broken), _) => {
                self.stopped(run.steps(), start.steps().len(), Stop::Broken(broken))
            }
            (Exploration::Incomplete(gap), _) => Answer::Incomplete(explain(gap)),
            (Exploration::Complete, Some(missing)) => Answer::Incomplete(format!(
                "no schedule within the bounds reaches the required situation \"{missing}\""
            )),
            (Exploration::Complete, None) => Answer::Holds,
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

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { proof, answer, coverage } = self;
        let Coverage { states, depth, .. } = coverage;
        writeln!(f, "{}, {}: {}", proof.protocol, proof.case, answer.name())?;
        section(f, "start", [format!("{} members; {}", proof.members(), proof.start)])?;
        if let Answer::Violated(found) = answer {
            section(f, "", &found.start)?;
        }
        section(f, "bounds", [describe(&proof.bounds)])?;
        let visited = match answer {
            Answer::Violated(found) => {
                let numbered =
                    found.story.iter().zip(1..).map(|(step, number)| format!("{number:>2}. {step}"));
                section(f, "schedule", numbered)?;
                return section(
                    f,
                    "violation",
                    [format!("{}: {}", found.broken.invariant, found.broken.detail)],
                );
            }
            Answer::Incomplete(why) => {
                section(f, "because", [why])?;
                format!("{states} states without a violation, and the schedules of up to {depth} steps")
            }
            Answer::Holds => format!("all {states} states, the farthest after {depth} steps"),
        };
        section(f, "invariants", [proof.invariants.join(", ")])?;
        section(f, "assumes", proof.assumptions())?;
        section(f, "reached", &coverage.situations)?;
        let collision = coverage.collision_probability();
        section(f, "visited", [visited, format!("probability of a fingerprint collision: {collision:.0e}")])
    }
}

/// Writes lines with a label before the first.
fn section(
    f: &mut fmt::Formatter<'_>,
    mut label: &str,
    lines: impl IntoIterator<Item = impl fmt::Display>,
) -> fmt::Result {
    lines.into_iter().try_for_each(|line| writeln!(f, "  {:10} {line}", std::mem::take(&mut label)))
}

/// Lists the bounds that are not zero.
fn describe(bounds: &Bounds) -> String {
    let Bounds { requests, timeouts, pauses, duplicates, stalls, crashes, restarts, partitions, elections } =
        bounds;
    let counts = [
        ("timeouts", timeouts),
        ("pauses", pauses),
        ("duplicates", duplicates),
        ("disk stalls", stalls),
        ("crashes", crashes),
        ("restarts", restarts),
        ("partitions", partitions),
    ];
    let requests = if requests.is_empty() { "none".to_owned() } else { requests.join(" ") };
    let counts =
        counts.iter().filter(|(_, count)| **count > 0).map(|(name, count)| format!(", {name} {count}"));
    let elections = elections.map(|count| format!(", elections {count}")).unwrap_or_default();
    format!("requests: {requests}{elections}{}", counts.collect::<String>())
}

/// Converts a list of words to requests.
pub(crate) fn words(list: &str) -> Vec<String> {
    list.split_whitespace().map(Into::into).collect()
}

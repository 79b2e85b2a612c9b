//! The verdict of a proof. It lists what the search has exercised, and claims nothing else.

use super::{Answer, Invariant, Proof};
use serde::Serialize;
use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use synod_explore::{Bounds, Coverage};

/// The answer of a proof, with its evidence. It is displayed as a summary for people.
pub struct Report<'a> {
    /// The claim.
    pub proof: &'a Proof,
    /// The answer.
    pub answer: Answer,
    /// The states that were visited.
    pub coverage: Coverage,
}

/// An invariant, a request or a kind of fault about which a search has shown nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Untested {
    /// Name, such as `linearizability of reads` or `pauses`.
    pub name: String,
    /// The reason, for people.
    pub why: String,
}

impl Report<'_> {
    /// Returns the invariants whose premise has occurred, and that held in all visited states. There are none
    /// after a violation, because it ends the search.
    pub fn invariants(&self) -> Vec<&'static str> {
        self.proof.invariants.iter().filter(|it| self.has_passed(it)).map(|it| it.name).collect()
    }

    /// Returns the requests that a member has accepted, and the kinds of faults that had an effect.
    pub fn exercised(&self) -> Vec<String> {
        names(&self.coverage.exercised)
    }

    /// Returns the invariants whose premise never occurred, and the bounds that had no effect. It is empty
    /// after a violation, which makes no claim about them.
    pub fn untested(&self) -> Vec<Untested> {
        if self.is_violated() {
            return Vec::new();
        }
        let invariants = self.proof.invariants.iter().filter(|it| !self.has_passed(it));
        let invariants = invariants.map(|Invariant { name, premise }| Untested {
            name: (*name).to_owned(),
            why: format!("no schedule reached \"{premise}\""),
        });

        let exercised = self.exercised();
        let idle = names(&self.proof.bounds).into_iter().filter(|name| !exercised.contains(name));
        let idle = idle.map(|name| Untested { name, why: "no effect in any schedule".to_owned() });
        invariants.chain(idle).collect()
    }

    fn has_passed(&self, invariant: &Invariant) -> bool {
        !self.is_violated() && self.coverage.situations.contains(invariant.premise)
    }

    fn is_violated(&self) -> bool {
        matches!(self.answer, Answer::Violated(_))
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
        section(f, "exercised", listed(&self.exercised()))?;
        section(f, "invariants", listed(&self.invariants()))?;
        section(
            f,
            "untested",
            self.untested().iter().map(|Untested { name, why }| format!("{name}: {why}")),
        )?;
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

fn listed(names: &[impl Borrow<str>]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(", "))
}

/// Lists the bounds that are not zero.
fn describe(bounds: &Bounds) -> String {
    let requests = if bounds.requests.is_empty() { "none".to_owned() } else { bounds.requests.join(" ") };
    let counts = counts(bounds).map(|(name, count)| format!(", {name} {count}"));
    format!("requests: {requests}{}", counts.collect::<String>())
}

/// Returns the name of each request, and of each kind of fault that the bounds allow.
fn names(bounds: &Bounds) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let requests = bounds.requests.iter().filter(|word| seen.insert(*word));
    let requests = requests.map(|word| format!("request {word}"));
    requests.chain(counts(bounds).map(|(name, _)| name.to_owned())).collect()
}

fn counts(bounds: &Bounds) -> impl Iterator<Item = (&'static str, u8)> {
    let counts = [
        ("elections", bounds.elections.unwrap_or(0)),
        ("timeouts", bounds.timeouts),
        ("pauses", bounds.pauses),
        ("duplicates", bounds.duplicates),
        ("disk stalls", bounds.stalls),
        ("crashes", bounds.crashes),
        ("restarts", bounds.restarts),
        ("partitions", bounds.partitions),
    ];
    counts.into_iter().filter(|(_, count)| *count > 0)
}

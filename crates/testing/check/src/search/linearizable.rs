//! Linearizability checker (Herlihy and Wing 1990).
//!
//! A history is linearizable if there is one order of all operations that respects real time, and in which
//! each answer is correct for a sequential object. Real time means: if an operation returned before another
//! was invoked, it comes first.
//!
//! Failed operations are left out. Operations of unknown outcome may take effect at any one moment after
//! their invocation, or never. The history is divided into independent parts ([`crate::model::Model::part`]),
//! and small parts are checked first.

use std::fmt;

use super::just_in_time::{Budget, Exhausted, Furthest};
use super::parts::{Decided, Part, decide_all, divide};
use super::typed::Decoded;
use super::{contradiction, minimise};
use crate::Error;
use crate::history::{History, Outcome};
use crate::model::{Model, NEVER};

use super::limits::OUT_OF_CONFIGURATIONS;
pub use super::limits::{Limits, OUT_OF_MEMORY, STOPPED};
pub use crate::history::OperationIndex;

/// Result of a check, with its cost.
#[derive(Clone, Debug)]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// Number of operations checked: all except failed ones.
    pub operations: usize,
    /// Number of independent parts, such as keys.
    pub parts: usize,
    /// Number of parts decided without search, by [`Model::shortcut`].
    pub shortcuts: usize,
    /// Number of configurations that the search entered.
    pub configurations: u64,
    /// Peak memory in bytes, estimated.
    pub bytes_peak: usize,
}

/// Verdict on the linearizability of a history.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// Linearizable, with a witness order.
    Yes(Witness),
    /// Not linearizable, with a contradiction.
    No(Contradiction),
    /// Undecided: a limit was reached first.
    Unknown(Unfinished),
}

/// An order of operations that explains a whole history. [`verify`] replays it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// All operations that succeeded, and those of unknown outcome that had to take effect.
    pub order: Vec<OperationIndex>,
}

/// Evidence that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The part, such as a key, with the contradiction. `None` if the history was not divided.
    pub part: Option<String>,
    /// Operations that have no order, ordered by invocation.
    ///
    /// They have none even if every other operation invoked before the return of `blocked` could take effect
    /// at any time, any number of times, or never. Only reads and failed comparisons still have no effect. So
    /// the history of these operations alone, up to the return of `blocked`, is not linearizable either.
    /// Operations that are open at that point give their later answers or are left out.
    pub operations: Vec<OperationIndex>,
    /// True if none of `operations` can be left out. False if the budget for minimization ran out first.
    pub minimal: bool,
    /// The operation at whose return the part stops being linearizable.
    pub blocked: OperationIndex,
    /// An order of all operations of the part that returned before `blocked`: the longest prefix that is
    /// linearizable. Operations still open at that point give their later answers. `None` if the
    /// contradiction was found without a search; then an earlier one may exist.
    pub prefix: Option<Vec<OperationIndex>>,
    /// Possible states of the object before `blocked`. At most eight are listed.
    pub states: Vec<String>,
    /// Name of the anomaly in the literature, such as `stale read`. `None` if it has no name.
    pub anomaly: Option<&'static str>,
    /// The contradiction as plain text with a diagram. The first line describes it.
    pub explanation: String,
}

/// An undecided check: the reason, and what was proved before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// The reason.
    pub why: Stopped,
    /// Parts that were proved linearizable.
    pub proved: Vec<Option<String>>,
    /// The part that was being searched.
    pub part: Option<String>,
    /// The longest prefix of `part` for which an order was found, in that order.
    pub prefix: Vec<OperationIndex>,
    /// Number of other undecided parts.
    pub untouched: usize,
}

/// Reason why a search stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// [`Limits::configurations_max`] was reached.
    Configurations,
    /// [`Limits::bytes_max`] was reached.
    Bytes,
    /// The caller's `stop` returned true.
    Caller,
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Stopped::Configurations => OUT_OF_CONFIGURATIONS,
            Stopped::Bytes => OUT_OF_MEMORY,
            Stopped::Caller => STOPPED,
        })
    }
}

/// Formats the verdict on one line, without evidence.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Yes(witness) => write!(f, "linearizable ({} operations in order)", witness.order.len()),
            Verdict::No(no) => write!(f, "not linearizable ({} operations contradict)", no.operations.len()),
            Verdict::Unknown(unknown) => write!(
                f,
                "unknown: {}; {} parts proved linearizable, 1 unfinished, {} others not decided",
                unknown.why,
                unknown.proved.len(),
                unknown.untouched
            ),
        }
    }
}

impl Verdict {
    /// True if the history is linearizable.
    pub fn is_yes(&self) -> bool {
        matches!(self, Verdict::Yes(_))
    }

    /// True if the history is not linearizable.
    pub fn is_no(&self) -> bool {
        matches!(self, Verdict::No(_))
    }
}

/// Checks whether a history is linearizable.
///
/// `stop` is called every few hundred configurations. If it returns `true`, the verdict is
/// [`Verdict::Unknown`]. The check ends at the first part that is not linearizable. Long histories with
/// several parts are checked on up to [`Limits::threads_max`] threads; the result does not depend on their
/// number.
///
/// # Errors
///
/// If `model` does not support an operation or cannot parse its answer.
///
/// ```
/// use synod_check::{history::*, linearizable::*, model::KeyValue};
/// let mut recorder = Recorder::new(Header::new("kv"));
/// let put = recorder.invoke(Nanos(0), "a", Call::put("x", 1));
/// let get = recorder.invoke(Nanos(1), "b", Call::get("x"));
/// recorder.complete(Nanos(2), get, Outcome::Ok(Reply::value(1)));
/// recorder.complete(Nanos(3), put, Outcome::Ok(Reply::none()));
/// let history = recorder.finish();
/// let report = check(&KeyValue::new(), &history, &Limits::default(), &mut || false)?;
/// let Verdict::Yes(witness) = report.verdict else { panic!("the read overlaps the write") };
/// assert_eq!(witness.order, [OperationIndex(0), OperationIndex(1)]);
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn check<M: Model>(
    model: &M,
    history: &History,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Report, Error> {
    let parts = divide(&mut Decoded::new(model), history)?;
    Ok(check_parts(&parts, history, limits, stop))
}

fn check_parts(
    parts: &[Part<'_>],
    history: &History,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Report {
    let results = decide_all(parts, limits, stop);
    let spent = results.iter().flatten().map(|(_, spent)| *spent);
    let mut report = Report {
        verdict: Verdict::Yes(Witness { order: Vec::new() }),
        operations: parts.iter().map(|part| part.operations.len()).sum(),
        parts: parts.len(),
        shortcuts: results
            .iter()
            .flatten()
            .filter(|(decided, _)| {
                matches!(decided, Decided::Order(_, true) | Decided::Short(..) | Decided::Few(..))
            })
            .count(),
        configurations: spent.clone().map(|spent| spent.configurations).sum(),
        bytes_peak: spent.map(|spent| spent.bytes_peak).max().unwrap_or(0),
    };
    let decided = results.into_iter().map(|result| result.map(|(decided, _)| decided)).collect();
    let mut budget = Budget::new(limits, stop);
    report.verdict = verdict(history, parts, decided, limits, &mut budget);
    report.configurations += budget.spent;
    report.bytes_peak = report.bytes_peak.max(budget.bytes_peak);
    report
}

/// Combines the results of the parts. If a part has no order, it is the last one and decides.
fn verdict(
    history: &History,
    parts: &[Part<'_>],
    mut decided: Vec<Option<Decided>>,
    limits: &Limits,
    budget: &mut Budget<'_>,
) -> Verdict {
    if let (Some(last), Some(part)) = (decided.pop(), parts.get(decided.len())) {
        match last {
            Some(Decided::Impossible(furthest, states)) => {
                return Verdict::No(contradiction(history, part, &furthest, states, limits, budget));
            }
            Some(Decided::Short(kept, blocked)) => {
                return Verdict::No(short_contradiction(history, part, &kept, blocked, limits, budget));
            }
            Some(Decided::Few(kept, name, words)) => {
                return Verdict::No(few(history, part, &kept, name, &words));
            }
            last => decided.push(last),
        }
    }
    let mut points = Vec::new();
    let mut proved = Vec::new();
    let mut unfinished = None;
    let mut untouched = 0;
    for (part, decided) in parts.iter().zip(decided) {
        match decided {
            Some(Decided::Order(order, _)) => {
                points.extend(linearization_points(part, &order));
                proved.push(part.name.clone());
            }
            Some(Decided::Exhausted(why, furthest)) if unfinished.is_none() => {
                unfinished = Some((why, part.name.clone(), part.indices(&furthest.order)));
            }
            _ => untouched += 1,
        }
    }
    match unfinished {
        Some((why, part, prefix)) => {
            let why = match why {
                Exhausted::Configurations => Stopped::Configurations,
                Exhausted::Bytes => Stopped::Bytes,
                Exhausted::Stopped => Stopped::Caller,
            };
            Verdict::Unknown(Unfinished { why, proved, part, prefix, untouched })
        }
        // No part was started, because `stop` returned true before.
        None if untouched > 0 => Verdict::Unknown(Unfinished {
            why: Stopped::Caller,
            proved,
            part: None,
            prefix: Vec::new(),
            untouched,
        }),
        None => {
            points.sort_by_key(|(point, _)| *point);
            Verdict::Yes(Witness { order: points.into_iter().map(|(_, operation)| operation).collect() })
        }
    }
}

/// Builds a contradiction from answers that exclude each other.
fn few(
    history: &History,
    part: &Part<'_>,
    kept: &[u32],
    anomaly: Option<&'static str>,
    words: &str,
) -> Contradiction {
    let mut operations = part.indices(kept);
    let blocked = anomaly.and(operations.last().copied());
    operations.sort_unstable();
    let last = operations.iter().max_by_key(|index| history.operations[index.0].returned.map(|at| at.order));
    let mut contradiction = Contradiction {
        part: part.name.clone(),
        blocked: blocked.or(last.copied()).expect("a contradiction has operations"),
        operations,
        minimal: anomaly.is_none(),
        prefix: None,
        states: Vec::new(),
        anomaly,
        explanation: String::new(),
    };
    contradiction::explain(history, &mut contradiction, Some(words.to_owned()));
    contradiction
}

/// Builds a contradiction from operations that have no order according to the model's own algorithm.
fn short_contradiction(
    history: &History,
    part: &Part<'_>,
    kept: &[u32],
    blocked: u32,
    limits: &Limits,
    budget: &mut Budget<'_>,
) -> Contradiction {
    // If nothing was left out beforehand, each attempt needs a large search and few succeed. It is different
    // if operations can be set free.
    let is_large = kept.len() == part.operations.len() && !part.entries.supports_free();
    let divisor = if is_large { 16 } else { 1 };
    let minimise_configurations_max = limits.minimise_configurations_max / divisor;
    let limits = &Limits { minimise_configurations_max, ..*limits };
    let minimal = minimise::minimise(part.entries.as_ref(), kept, blocked, limits, budget);
    let whole = |index: &u32| part.operations[kept[*index as usize] as usize];
    let mut operations: Vec<OperationIndex> = minimal.entries.iter().map(whole).collect();
    operations.sort_unstable();
    let mut contradiction = Contradiction {
        part: part.name.clone(),
        operations,
        minimal: minimal.minimal,
        blocked: whole(&blocked),
        prefix: None,
        states: Vec::new(),
        anomaly: None,
        explanation: String::new(),
    };
    contradiction::explain(history, &mut contradiction, None);
    contradiction
}

/// Builds a contradiction from a search that found no order. `states` are the possible states where it was
/// stuck.
fn contradiction(
    history: &History,
    part: &Part<'_>,
    furthest: &Furthest,
    mut states: Vec<String>,
    limits: &Limits,
    budget: &mut Budget<'_>,
) -> Contradiction {
    let blocked = furthest.blocked.expect("a search that failed was stuck at some operation");
    let all: Vec<u32> = (0..part.operations.len() as u32).collect();
    let kept = minimise::minimise(part.entries.as_ref(), &all, blocked, limits, budget);
    states.sort();
    let mut contradiction = Contradiction {
        part: part.name.clone(),
        operations: part.indices(&kept.entries),
        minimal: kept.minimal,
        blocked: part.operations[blocked as usize],
        prefix: Some(part.indices(&furthest.order)),
        states,
        anomaly: None,
        explanation: String::new(),
    };
    contradiction.operations.sort_unstable();
    contradiction::explain(history, &mut contradiction, None);
    contradiction
}

/// Assigns each operation a linearization point within its interval, consistent with the order. Sorting by
/// these points merges the orders of all parts into one that respects real time.
fn linearization_points(part: &Part<'_>, order: &[u32]) -> impl Iterator<Item = (u64, OperationIndex)> {
    let mut point = 0;
    order.iter().map(move |entry| {
        point = point.max(part.entries.times(*entry).0);
        (point, part.operations[*entry as usize])
    })
}

/// Verifies a witness by replaying it, without any search.
///
/// The order must contain every successful operation once and no failed one, respect real time, and explain
/// each answer.
///
/// ```
/// # use synod_check::{history::*, linearizable::*, model::KeyValue};
/// # let mut recorder = Recorder::new(Header::new("kv"));
/// # let get = recorder.invoke(Nanos(1), "b", Call::get("x"));
/// # recorder.complete(Nanos(2), get, Outcome::Ok(Reply::value(1)));
/// # let history = recorder.finish();
/// let wrong = Witness { order: vec![OperationIndex(0)] };
/// assert!(verify(&KeyValue::new(), &history, &wrong).is_err()); // nobody wrote the 1 that it read
/// ```
///
/// # Errors
/// Describes the first violation, or an operation that the model cannot decode.
pub fn verify<M: Model>(model: &M, history: &History, witness: &Witness) -> Result<(), WrongWitness> {
    let parts = divide(&mut Decoded::new(model), history).map_err(|error| WrongWitness(error.to_string()))?;
    verify_parts(&parts, history, witness).map_err(WrongWitness)
}

/// Reason why an order of operations does not prove that a history is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrongWitness(String);

impl std::fmt::Display for WrongWitness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for WrongWitness {}

fn verify_parts(parts: &[Part<'_>], history: &History, witness: &Witness) -> Result<(), String> {
    let mut place = vec![None; history.operations.len()];
    for (at, operation) in witness.order.iter().enumerate() {
        let slot =
            place.get_mut(operation.0).ok_or_else(|| format!("there is no operation {}", operation.0))?;
        if slot.replace(at).is_some() {
            return Err(format!("operation {} stands in the order twice", operation.0));
        }
    }
    let mut latest_invocation = 0;
    for operation in &witness.order {
        let operation = &history.operations[operation.0];
        if let (Outcome::Ok(_), Some(returned)) = (&operation.outcome, operation.returned)
            && returned.order < latest_invocation
        {
            return Err(format!("operation {} stands after one invoked after its return", operation.id));
        }
        latest_invocation = latest_invocation.max(operation.invoked.order);
    }
    let ordered = place.iter().flatten().count();
    let mut judged = 0;
    for part in parts {
        let mut order: Vec<(u64, u32)> = Vec::new();
        for (entry, operation) in (0..).zip(&part.operations) {
            match place[operation.0] {
                Some(at) => order.push((at as u64, entry)),
                None if part.entries.times(entry).1 != NEVER => {
                    return Err(format!("operation {} is left out", operation.0));
                }
                None => {}
            }
        }
        order.sort_unstable();
        judged += order.len();
        let entries: Vec<u32> = order.iter().map(|(_, entry)| *entry).collect();
        part.entries.replay(&entries).map_err(|(at, state)| {
            let operation = witness.order[order[at].0 as usize].0;
            format!("operation {operation}: its answer is impossible in state {state}")
        })?;
    }
    if judged == ordered { Ok(()) } else { Err("an operation that failed stands in the order".into()) }
}

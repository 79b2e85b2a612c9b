//! Checks a history against all consistency models of its object.

use std::fmt;

use serde_json::Value;

use crate::Error;
use crate::answer::anomaly::{self, Family, Rules};
use crate::answer::explain::counted;
use crate::answer::{Answer, Reason, explain};
use crate::coordination;
use crate::history::{History, Outcome};
use crate::model::{Bank, Counter, Election, Etcd, KeyValue, Lock, Model, Sequence, Set};
use crate::search::linearizable::{self, Contradiction, Limits, Report, Verdict};
use crate::search::sequential;
use crate::transactions::append::{Dependencies, Isolation, Level};
use crate::transactions::guarantees::{self, Guarantee};
use crate::transactions::observed::Observed;
use crate::transactions::serial::{self, Wanted};
use crate::transactions::{ambiguous, causal, minimise};

mod object;

pub use object::Object;

/// Estimated memory in bytes that every check needs for each operation, beside the history itself.
const WORKING_BYTES: usize = 300;

/// Reason of the verdict "unknown" for a history in which no operation succeeded.
pub const NOTHING_SUCCEEDED: &str = "no operation succeeded, so nothing was tested";

/// A consistency model. `docs/checking.md` defines each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Consistency {
    Linearizable,
    Sequential,
    CausalConvergence,
    CausalMemory,
    Causal,
    ReadYourWrites,
    MonotonicReads,
    MonotonicWrites,
    WritesFollowReads,
    Eventual,
    StrictSerializable,
    StrongSessionSerializable,
    Serializable,
    StrongSessionSnapshotIsolation,
    SnapshotIsolation,
    ReadCommitted,
    Conservation,
    Coordination,
}

const MODELS: [(Consistency, &str); 18] = [
    (Consistency::Linearizable, "linearizable"),
    (Consistency::Sequential, "sequential"),
    (Consistency::CausalConvergence, "causal-convergence"),
    (Consistency::CausalMemory, "causal-memory"),
    (Consistency::Causal, "causal"),
    (Consistency::ReadYourWrites, "read-your-writes"),
    (Consistency::MonotonicReads, "monotonic-reads"),
    (Consistency::MonotonicWrites, "monotonic-writes"),
    (Consistency::WritesFollowReads, "writes-follow-reads"),
    (Consistency::Eventual, "eventual"),
    (Consistency::StrictSerializable, "strict-serializable"),
    (Consistency::StrongSessionSerializable, "strong-session-serializable"),
    (Consistency::Serializable, "serializable"),
    (Consistency::StrongSessionSnapshotIsolation, "strong-session-snapshot-isolation"),
    (Consistency::SnapshotIsolation, "snapshot-isolation"),
    (Consistency::ReadCommitted, "read-committed"),
    (Consistency::Conservation, "conservation"),
    (Consistency::Coordination, "coordination"),
];

impl Consistency {
    /// Returns the model with this name.
    pub fn named(name: &str) -> Option<Consistency> {
        MODELS.iter().find(|(_, other)| *other == name).map(|(model, _)| *model)
    }

    /// Returns the name, such as `strict-serializable`.
    pub fn name(self) -> &'static str {
        MODELS.iter().find(|(model, _)| *model == self).map_or("", |(_, name)| name)
    }

    /// Returns the names of all models.
    pub fn names() -> impl Iterator<Item = &'static str> {
        MODELS.iter().map(|(_, name)| *name)
    }

    /// Models that this one implies directly.
    fn implies(self) -> &'static [Consistency] {
        use Consistency::*;
        match self {
            Linearizable => &[Sequential, Eventual],
            Sequential => &[CausalConvergence, CausalMemory],
            CausalConvergence => &[Causal],
            CausalMemory => &[Causal, ReadYourWrites, MonotonicReads],
            Causal => &[MonotonicWrites, WritesFollowReads],
            StrictSerializable => &[StrongSessionSerializable],
            StrongSessionSerializable => &[Serializable, StrongSessionSnapshotIsolation],
            Serializable => &[SnapshotIsolation],
            StrongSessionSnapshotIsolation => &[SnapshotIsolation, CausalConvergence],
            SnapshotIsolation => &[ReadCommitted],
            _ => &[],
        }
    }

    /// True if the model depends on the times of operations.
    fn needs_time(self) -> bool {
        matches!(self, Consistency::Linearizable | Consistency::StrictSerializable | Consistency::Eventual)
    }

    /// True if this model implies `other` or is the same.
    pub fn is_at_least(self, other: Consistency) -> bool {
        self == other || self.implies().iter().any(|weaker| weaker.is_at_least(other))
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Result for one model.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// The model.
    pub model: Consistency,
    /// Verdict with its evidence.
    pub answer: Answer,
    /// The model that decided this one by implication. `None` if this one was checked directly.
    pub follows_from: Option<Consistency>,
    /// Explanation of a violation, with a text diagram. Empty unless the answer is "no".
    pub explanation: String,
}

/// Results for a history.
#[derive(Clone, Debug, PartialEq)]
pub struct Judgement {
    /// The object that the history was checked as.
    pub object: Object,
    /// Number of operations.
    pub operations: usize,
    /// Number of operations that succeeded. If it is 0, nothing was tested, and no answer is "yes".
    pub succeeded: usize,
    /// Number of events: invocations, returns and notes.
    pub events: usize,
    /// One entry per checked model, strongest first.
    pub findings: Vec<Finding>,
}

impl Judgement {
    /// Returns the result for a model, found directly or by implication.
    pub fn of(&self, model: Consistency) -> Option<&Finding> {
        let exact = self.findings.iter().find(|finding| finding.model == model);
        exact.or_else(|| {
            self.findings.iter().find(|finding| finding.answer.is_yes() && finding.model.is_at_least(model))
        })
    }

    /// Returns the models that hold and are not implied by another one that holds.
    pub fn strongest(&self) -> Vec<Consistency> {
        let holds = |finding: &&Finding| finding.answer.is_yes() && finding.follows_from.is_none();
        self.findings.iter().filter(holds).map(|finding| finding.model).collect()
    }

    /// Turns every "yes" into "unknown", because the history shows too little of the system. Violations stay.
    pub fn mark_inconclusive(&mut self, why: &str) {
        for finding in self.findings.iter_mut().filter(|finding| finding.answer.is_yes()) {
            (finding.answer, finding.follows_from) = (Answer::Unknown(why.to_owned()), None);
        }
    }
}

/// Checks a history against `model`, or against all models of its object if `model` is `None`.
///
/// If a single model cannot be decided, the stronger ones are tried, because they may be easier to prove.
///
/// If `object` is `None`, [`Object::of`] infers it. `limits` apply to each model separately. For a history
/// without a successful operation every answer is "unknown", so that a broken recorder or a dead system does
/// not look like a correct one.
///
/// # Errors
///
/// If the object does not support an operation of the history, or if the header is invalid.
///
/// ```
/// use synod_check::{history::*, judge::*, linearizable::Limits};
/// let mut recorder = Recorder::new(Header::new("register"));
/// let write = recorder.invoke(Nanos(0), "a", Call { value: Some(1.into()), ..Call::new("write") });
/// recorder.complete(Nanos(1), write, Outcome::Ok(Reply::none()));
/// let read = recorder.invoke(Nanos(2), "b", Call::new("read"));
/// recorder.complete(Nanos(3), read, Outcome::Ok(Reply::value(serde_json::Value::Null)));
/// let judgement = judge(&recorder.finish(), None, None, &Limits::default(), &mut || false)?;
/// assert!(judgement.findings[0].answer.is_no());
/// assert_eq!(judgement.strongest()[0], Consistency::Sequential);
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn judge(
    history: &History,
    object: Option<Object>,
    model: Option<Consistency>,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Judgement, Error> {
    let named = &history.header.object;
    if object.is_none() && !named.is_empty() && Object::named(named).is_none() {
        return Err(Error::Malformed { line: 1, problem: Object::unknown(named) });
    }
    let object = object.unwrap_or_else(|| Object::of(history));
    object.check_header(&history.header).map_err(|problem| Error::Malformed { line: 1, problem })?;
    let real_time = history.header.more.get("real-time") != Some(&Value::Bool(false));
    let wanted: Vec<Consistency> = match model {
        Some(model) => vec![model],
        None => object.ladder().iter().filter(|model| real_time || !model.needs_time()).copied().collect(),
    };
    let mut judge = Judge { history, object, limits, stop, real_time, observed: None, dependencies: None };
    let mut findings: Vec<Finding> = Vec::new();
    for model in wanted {
        let stronger =
            findings.iter().find(|finding| finding.answer.is_yes() && finding.model.is_at_least(model));
        let finding = match stronger {
            Some(stronger) => Finding {
                model,
                answer: Answer::yes(format!("it is {}", stronger.model)),
                follows_from: Some(stronger.model),
                explanation: String::new(),
            },
            None => judge.finding(model)?,
        };
        findings.push(finding);
    }
    if let (Some(model), [Finding { answer: Answer::Unknown(_), .. }]) = (model, &findings[..])
        && let Some(implied) = judge.implied(model)?
    {
        findings = vec![implied];
    }
    refute_the_stronger(&mut findings);
    let succeeded = history.operations.iter().filter(|found| matches!(found.outcome, Outcome::Ok(_))).count();
    let (operations, events) = (history.operations.len(), history.events());
    let mut judgement = Judgement { object, operations, succeeded, events, findings };
    if succeeded == 0 {
        judgement.mark_inconclusive(NOTHING_SUCCEEDED);
    }
    Ok(judgement)
}

/// Turns "unknown" into "no" for each model that implies a violated one.
fn refute_the_stronger(findings: &mut [Finding]) {
    for index in 0..findings.len() {
        let model = findings[index].model;
        if !matches!(findings[index].answer, Answer::Unknown(_)) {
            continue;
        }
        let weaker =
            findings.iter().find(|other| other.answer.is_no() && model.is_at_least(other.model)).cloned();
        if let Some(weaker) = weaker {
            findings[index] = Finding { model, follows_from: Some(weaker.model), ..weaker };
        }
    }
}

struct Judge<'a, 'b> {
    history: &'a History,
    object: Object,
    limits: &'a Limits,
    stop: &'b mut dyn FnMut() -> bool,
    real_time: bool,
    observed: Option<Result<Observed, String>>,
    dependencies: Option<Result<Dependencies<'a>, String>>,
}

impl<'a> Judge<'a, '_> {
    fn finding(&mut self, model: Consistency) -> Result<Finding, Error> {
        let (mut answer, explanation) = self.answer(model)?;
        if let (Answer::No(reason), None) = (&mut answer, &explanation) {
            self.name(model, reason);
        }
        let explanation = match (&answer, explanation) {
            (_, Some(explanation)) => explanation,
            (Answer::No(reason), None) => explain::reason(self.history, reason),
            _ => String::new(),
        };
        Ok(Finding { model, answer, follows_from: None, explanation })
    }

    /// Proves a model by a stronger one. `None` if no stronger one holds.
    fn implied(&mut self, model: Consistency) -> Result<Option<Finding>, Error> {
        let real_time = self.real_time;
        let is_stronger = |other: &&Consistency| {
            **other != model && other.is_at_least(model) && (real_time || !other.needs_time())
        };
        for other in self.object.ladder().iter().rev().filter(is_stronger) {
            if self.answer(*other)?.0.is_yes() {
                let answer = Answer::yes(format!("it is {other}"));
                let explanation = String::new();
                return Ok(Some(Finding { model, answer, follows_from: Some(*other), explanation }));
            }
        }
        Ok(None)
    }

    /// Names the anomaly of a violation among reads and writes, and describes it.
    fn name(&self, model: Consistency, reason: &mut Reason) {
        use Consistency::*;
        let has_reads_and_writes =
            matches!(self.object, Object::Register | Object::Kv | Object::RwRegister | Object::ListAppend);
        let (sessions, real_time, family) = match model {
            Linearizable | StrictSerializable => (true, true, Family::Serial),
            Sequential | StrongSessionSerializable => (true, false, Family::Serial),
            Serializable => (false, false, Family::Serial),
            StrongSessionSnapshotIsolation => (true, false, Family::Snapshot),
            SnapshotIsolation => (false, false, Family::Snapshot),
            CausalConvergence | CausalMemory | Causal | ReadYourWrites | MonotonicReads => {
                (true, false, Family::Causal)
            }
            ReadCommitted => (false, false, Family::Committed),
            MonotonicWrites | WritesFollowReads | Eventual | Conservation | Coordination => return,
        };
        let is_transactional =
            matches!(self.object, Object::RwRegister | Object::ListAppend) && family != Family::Causal;
        if !has_reads_and_writes || reason.anomaly.is_some() {
            return;
        }
        let found = anomaly::find(self.history, &reason.operations, Rules { sessions, real_time, family });
        if let Some(found) = found {
            (reason.anomaly, reason.words) = (Some(found.name), found.words);
        } else if let Some(class) = anomaly::class(&reason.links).filter(|_| is_transactional) {
            reason.anomaly = Some(class);
            reason.words = format!("{} ({class}).", reason.words.trim_end_matches('.'));
        }
    }

    fn answer(&mut self, model: Consistency) -> Result<(Answer, Option<String>), Error> {
        use Consistency::*;
        let plain = |answer: Answer| Ok((answer, None));
        if self.history.operations.is_empty() {
            return plain(Answer::Unknown("the history has no operations".into()));
        }
        let needed = self.history.operations.len().saturating_mul(WORKING_BYTES);
        if needed > self.limits.bytes_max {
            return plain(Answer::Unknown(linearizable::OUT_OF_MEMORY.into()));
        }
        if model.needs_time() && !self.real_time {
            return plain(Answer::Unknown("the history has no real-time order".into()));
        }
        match (self.object, model) {
            (Object::Watch, Coordination) => plain(coordination::decide(self.history)?),
            (Object::Watch, _) => plain(Answer::Unknown(format!("{model} does not apply to a watch"))),
            (Object::ListAppend, _) => plain(self.list_append(model)),
            (_, Linearizable) => self.linearizable(),
            (Object::RwRegister, Sequential) => plain(self.rw_register(StrongSessionSerializable)),
            (_, Sequential) => self.sequential().map(|answer| (answer, None)),
            (Object::Bank, Conservation) => plain(guarantees::conservation(self.history)),
            (Object::Register | Object::Kv | Object::RwRegister, Eventual) => {
                plain(guarantees::eventual(self.history))
            }
            (Object::Register | Object::Kv | Object::RwRegister, _) => plain(self.rw_register(model)),
            _ => plain(Answer::Unknown(format!("{model} does not apply to a {}", self.object.name()))),
        }
    }

    fn observed(&mut self) -> Result<&Observed, String> {
        self.observed.get_or_insert_with(|| Observed::of(self.history)).as_ref().map_err(Clone::clone)
    }

    fn rw_register(&mut self, model: Consistency) -> Answer {
        let (history, limits) = (self.history, self.limits);
        let why = self.observed().err();
        let stop = &mut *self.stop;
        match (&mut self.observed, why) {
            (Some(Ok(observed)), _) => {
                let answer = observed_answer(history, observed, model, limits, stop);
                let few = minimise::attempt(limits);
                let sessions = !matches!(
                    model,
                    Consistency::Serializable | Consistency::SnapshotIsolation | Consistency::ReadCommitted
                );
                minimise::observed(history, observed, sessions, answer, &mut |part| {
                    observed_answer(history, part, model, &few, stop)
                })
            }
            (_, why) => {
                let why = why.unwrap_or_default();
                ambiguous::decide(history, &why, &mut |observed| {
                    observed_answer(history, observed, model, limits, stop)
                })
                .unwrap_or(Answer::Unknown(why))
            }
        }
    }

    fn list_append(&mut self, model: Consistency) -> Answer {
        use Consistency::*;
        let (real_time, sessions, kind) = match model {
            StrictSerializable | Linearizable => (true, true, Isolation::Serializable),
            StrongSessionSerializable | Sequential => (false, true, Isolation::Serializable),
            Serializable => (false, false, Isolation::Serializable),
            StrongSessionSnapshotIsolation => (false, true, Isolation::Snapshot),
            SnapshotIsolation => (false, false, Isolation::Snapshot),
            ReadCommitted => (false, false, Isolation::ReadCommitted),
            other => return Answer::Unknown(format!("{other} is not supported for list-append")),
        };
        let (history, level) = (self.history, Level { real_time, sessions, kind });
        let answer = match self.dependencies.get_or_insert_with(|| Dependencies::of(history)) {
            Ok(dependencies) => dependencies.decide(level),
            Err(why) => return Answer::Unknown(why.clone()),
        };
        minimise::appends(history, answer, level)
    }

    fn linearizable(&mut self) -> Result<(Answer, Option<String>), Error> {
        let history = self.history;
        let report = match self.object {
            Object::Register | Object::Kv => self.check(&KeyValue::of(history)),
            Object::Etcd => self.check(&Etcd::of(history)),
            Object::Set => self.check(&Set::of(history)),
            Object::Counter => self.check(&Counter::of(history)),
            Object::Queue => self.check(&Sequence::Queue),
            Object::Stack => self.check(&Sequence::Stack),
            Object::Mutex => self.check(&Lock::mutex()),
            Object::Lock => self.check(&Lock::fenced(history)),
            Object::Election => self.check(&Election),
            Object::Bank => self.check(&Bank::of(history)?),
            Object::ListAppend | Object::RwRegister | Object::Watch => {
                return self.answer(Consistency::StrictSerializable);
            }
        }?;
        let (parts, operations) = (report.parts, report.operations);
        Ok(match report.verdict {
            Verdict::Yes(witness) => {
                let operations = counted(operations as u64, "operation");
                let words = match parts {
                    0 | 1 => format!("one order of {operations} explains every answer"),
                    _ => format!("one order of {operations} in {parts} parts explains every answer"),
                };
                (Answer::ordered(witness.order, words), None)
            }
            Verdict::No(Contradiction { operations, minimal, anomaly, explanation, .. }) => {
                let words = explanation.lines().next().unwrap_or_default().to_owned();
                let links = explain::precedence(history, &operations);
                (Answer::No(Reason { operations, minimal, links, words, anomaly }), Some(explanation))
            }
            unknown @ Verdict::Unknown(_) => (Answer::Unknown(unknown.to_string()), None),
        })
    }

    fn check<M: Model>(&mut self, model: &M) -> Result<Report, Error> {
        linearizable::check(model, self.history, self.limits, self.stop)
    }

    fn sequential(&mut self) -> Result<Answer, Error> {
        let history = self.history;
        if matches!(self.object, Object::Register | Object::Kv) && self.observed().is_ok() {
            return Ok(self.rw_register(Consistency::StrongSessionSerializable));
        }
        match self.object {
            Object::Register | Object::Kv => match self.search(&KeyValue::of(history))? {
                Answer::Unknown(why) => Ok(match self.rw_register(Consistency::Sequential) {
                    Answer::Unknown(_) => Answer::Unknown(why),
                    decided => decided,
                }),
                decided => Ok(decided),
            },
            Object::Etcd => self.search(&Etcd::of(history)),
            Object::Set => self.search(&Set::of(history)),
            Object::Counter => self.search(&Counter::of(history)),
            Object::Queue => self.search(&Sequence::Queue),
            Object::Stack => self.search(&Sequence::Stack),
            Object::Mutex => self.search(&Lock::mutex()),
            Object::Lock => self.search(&Lock::fenced(history)),
            Object::Election => self.search(&Election),
            Object::Bank => self.search(&Bank::of(history)?),
            Object::ListAppend | Object::RwRegister | Object::Watch => {
                Ok(self.list_append(Consistency::Sequential))
            }
        }
    }

    fn search<M: Model>(&mut self, model: &M) -> Result<Answer, Error> {
        sequential::decide(model, self.history, self.limits, self.stop)
    }
}

/// Checks a model for a history whose reads-from relation is known.
fn observed_answer(
    history: &History,
    observed: &Observed,
    model: Consistency,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Answer {
    use Consistency::*;
    let mut order = |observed: &Observed, real_time: bool, snapshots: bool| {
        serial::decide(history, observed, Wanted { real_time, snapshots }, limits, stop)
    };
    match model {
        CausalConvergence => causal::convergent(history, observed, limits.bytes_max, stop),
        CausalMemory => causal::memory(history, observed, limits.bytes_max, stop),
        Causal => match causal::convergent(history, observed, limits.bytes_max, stop) {
            // Causal convergence implies causal consistency and needs less memory to check. A full judgement
            // has checked it already.
            Answer::Yes(_) => Answer::yes("it is causally convergent"),
            _ => causal::consistent(history, observed, limits.bytes_max),
        },
        ReadYourWrites => guarantees::decide(history, observed, Guarantee::ReadYourWrites),
        MonotonicReads => guarantees::decide(history, observed, Guarantee::MonotonicReads),
        MonotonicWrites => guarantees::decide(history, observed, Guarantee::MonotonicWrites),
        WritesFollowReads => guarantees::decide(history, observed, Guarantee::WritesFollowReads),
        StrictSerializable => order(observed, true, false),
        Sequential | StrongSessionSerializable => order(observed, false, false),
        StrongSessionSnapshotIsolation => order(observed, false, true),
        ReadCommitted => serial::read_committed(history, &serial::without_sessions(observed)),
        Serializable => order(&serial::without_sessions(observed), false, false),
        SnapshotIsolation => order(&serial::without_sessions(observed), false, true),
        other => Answer::Unknown(format!("{other} does not apply to single reads and writes")),
    }
}

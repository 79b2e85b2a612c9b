//! Checks a history against all consistency models of its object.

use serde_json::Value;

use crate::Error;
use crate::answer::anomaly;
use crate::answer::explain::counted;
use crate::answer::{Answer, Reason, explain};
use crate::history::{History, Outcome};
use crate::model::custom::Custom;
use crate::model::{Bank, Counter, Election, Etcd, KeyValue, Lock, Model, Program, Sequence, Set};
use crate::search::linearizable::{self, Contradiction, Limits, Report, Verdict};
use crate::search::sequential;
use crate::transactions::append::{self, Dependencies};
use crate::transactions::guarantees::{self, Guarantee};
use crate::transactions::observed::Observed;
use crate::transactions::serial::{self, Wanted};
use crate::transactions::{Isolation, ambiguous, causal, minimise, parallel_snapshot, reductions, weak};
use crate::{coordination, delivery};

mod anomalies;
mod answers;
mod balances;
mod consistency;
mod convergence;
mod coverage;
mod custom;
mod forgotten;
mod guess;
mod header;
mod object;

pub use anomalies::Anomalies;
pub use consistency::Consistency;
pub use coverage::Coverage;
pub use object::Object;

/// Estimated memory in bytes that every check needs for each operation, beside the history itself.
const WORKING_BYTES: usize = 300;

/// Number of configurations for each operation in a brief search for a linearization.
const BRIEF_CONFIGURATIONS: u64 = 100;

/// Number of transactions from which an order that respects the sessions is tried first, even if a level does
/// not need one.
const SESSIONS_FIRST_MIN: usize = 2_000;

/// Reason of the verdict "unknown" for a history in which no operation succeeded.
const NOTHING_SUCCEEDED: &str = "no operation succeeded, so nothing was tested";

/// The models to decide for a history.
#[derive(Clone, Copy, Debug, Default)]
pub struct Criteria<'a> {
    /// Object of the history. `None`: [`Object::of`] infers it.
    pub object: Option<Object>,
    /// A user's model of the object. It replaces `object`.
    pub program: Option<&'a dyn Program>,
    /// The only model to decide beside the required one. `None`: all models of the object.
    pub model: Option<Consistency>,
    /// The model that is decided first. `None`: `model`, or else the strongest one of the object. For a test
    /// of a set or a counter with final reads, it is eventual consistency.
    pub required: Option<Consistency>,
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

impl Finding {
    fn unknown(model: Consistency, why: &str) -> Finding {
        Finding { model, answer: Answer::Unknown(why.into()), follows_from: None, explanation: String::new() }
    }

    /// Returns the result for another model if this one implies it.
    fn decides(&self, model: Consistency) -> Option<Finding> {
        let answer = match &self.answer {
            Answer::Yes(_) if self.model.is_at_least(model) => Answer::yes(format!("it is {}", self.model)),
            Answer::No(_) if model.is_at_least(self.model) => self.answer.clone(),
            _ => return None,
        };
        Some(Finding { model, answer, follows_from: Some(self.model), explanation: self.explanation.clone() })
    }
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
    /// The reads and writes among them.
    pub coverage: Coverage,
    /// Sentences about settings that were ignored or missing.
    pub remarks: Vec<String>,
    /// Number of events: invocations, returns and notes.
    pub events: usize,
    /// One entry per checked model, strongest first.
    pub findings: Vec<Finding>,
    /// The model that the history has to satisfy; see [`Criteria::required`].
    pub required: Consistency,
    /// Numbers of anomalies, after [`Judgement::count_anomalies`].
    pub anomalies: Option<Anomalies>,
}

impl Judgement {
    /// Returns the result for the required model.
    pub fn verdict(&self) -> Option<&Finding> {
        self.of(self.required)
    }

    /// Returns the violation that reports explain: of the required model, or else of the strongest one.
    pub fn explained(&self) -> Option<&Finding> {
        self.verdict().into_iter().chain(&self.findings).find(|finding| finding.answer.is_no())
    }

    /// Returns the result for a model, found directly or by implication.
    pub fn of(&self, model: Consistency) -> Option<&Finding> {
        let exact = self.findings.iter().find(|finding| finding.model == model);
        exact.or_else(|| {
            self.findings.iter().find(|finding| finding.answer.is_yes() && finding.model.is_at_least(model))
        })
    }

    /// Returns the models that hold and are not implied by another one that holds.
    pub fn strongest(&self) -> Vec<Consistency> {
        let holding = || self.findings.iter().filter(|found| found.answer.is_yes()).map(|found| found.model);
        holding()
            .filter(|model| !holding().any(|other| other != *model && other.is_at_least(*model)))
            .collect()
    }

    /// Turns "yes" into "unknown" for each model that the history satisfies without having tested it: because
    /// nobody has read a write, or, for eventual consistency, because there are no final reads to compare.
    fn discount_untested(mut self) -> Judgement {
        if let Some(why) = self.coverage.lack() {
            self.mark_inconclusive(why);
        }
        let is_linearizable = self.of(Consistency::Linearizable).is_some_and(|found| found.answer.is_yes());
        for Finding { answer, .. } in self.findings.iter_mut().filter(|_| !is_linearizable) {
            if let Answer::Yes(proof) = answer
                && proof.words.contains(guarantees::AGREEMENT_UNTESTED)
            {
                *answer = Answer::Unknown(proof.words.clone());
            }
        }
        self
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
/// If `object` is `None`, [`Object::of`] infers it. `limits` apply to each model separately.
///
/// A model that the history has not tested is "unknown", so that a broken recorder or a system that keeps
/// nothing does not look like a correct one. That is the case if no read succeeded after a write, and for
/// eventual consistency also if there are no final reads to compare.
///
/// # Errors
///
/// If the object does not support an operation of the history, if the history does not fit the inferred
/// object, or if the header is invalid.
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
    decide(history, Criteria { object, model, ..Criteria::default() }, limits, stop, None)
}

/// Checks a history like [`judge`], but answers "yes" even for a model that it has not tested.
///
/// Such a "yes" says only that the operations do not contradict the model. Use it for an example, or for the
/// beginning of a run, and never as the verdict on a system.
///
/// # Errors
///
/// As [`judge`].
pub fn judge_excerpt(
    history: &History,
    object: Option<Object>,
    model: Option<Consistency>,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Judgement, Error> {
    check_models(history, Criteria { object, model, ..Criteria::default() }, limits, stop, None)
}

/// Checks a history like [`judge`], and begins with the required model.
///
/// `progress` receives the judgement so far before each further model. Some algorithms call `stop` rarely, so
/// a caller with a hard deadline runs this function on a thread, and uses the last judgement that it got.
///
/// # Errors
///
/// As [`judge`], and if the program of the criteria fails.
pub fn decide(
    history: &History,
    criteria: Criteria<'_>,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
    progress: Option<&mut dyn FnMut(Judgement)>,
) -> Result<Judgement, Error> {
    let mut progress = progress.map(|progress| |so_far: Judgement| progress(so_far.discount_untested()));
    let progress = progress.as_mut().map(|progress| progress as &mut dyn FnMut(Judgement));
    check_models(history, criteria, limits, stop, progress).map(Judgement::discount_untested)
}

fn check_models(
    history: &History,
    Criteria { object, program, model, required }: Criteria<'_>,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
    mut progress: Option<&mut dyn FnMut(Judgement)>,
) -> Result<Judgement, Error> {
    let object = if program.is_some() { Object::Custom } else { built_in(history, object)? };
    let remarks = remarks(history, object).map_err(|problem| Error::Malformed { line: 1, problem })?;
    let real_time = history.header.more.get("real-time") != Some(&Value::Bool(false));
    let limits = match program {
        // The cache gets half of the memory. One program answers for all parts.
        Some(_) => Limits {
            bytes_max: limits.bytes_max / 2,
            minimise_configurations_max: 0,
            threads_max: 1,
            ..*limits
        },
        None => *limits,
    };
    let custom = program.map(|program| Custom::new(program, &history.header, limits.bytes_max));
    let custom = custom.transpose().map_err(|problem| Error::Model { problem })?;
    let stop = &mut || custom.as_ref().is_some_and(Custom::has_failed) || stop();
    let mut judge = Judge {
        history,
        object,
        custom: custom.as_ref(),
        limits,
        stop,
        real_time,
        coverage: Coverage::of(history, object, real_time),
        remarks,
        impossible: answers::first_impossible(history, object),
        observed: None,
        dependencies: None,
        checked: Vec::new(),
    };
    let mut wanted = model.map_or_else(|| judge.hierarchy(), |model| vec![model]);
    if object == Object::Custom && model.is_none() {
        // Every step of a search asks the program, so sequential consistency is only decided on request.
        wanted.truncate(1);
    }
    let required = required.or(model).unwrap_or_else(|| {
        if !(real_time && convergence::is_intended(history, object)) {
            return wanted[0];
        }
        // With many stale reads this search takes all the time, and nobody has asked for it.
        wanted.retain(|model| *model != Consistency::Sequential);
        Consistency::Eventual
    });
    if !wanted.contains(&required) {
        let weaker = wanted.iter().position(|other| required.is_at_least(*other));
        wanted.insert(weaker.unwrap_or(wanted.len()), required);
    }
    if Consistency::Sequential.is_at_least(required) && wanted[0] == Consistency::Linearizable {
        judge.try_linearizable()?;
    }
    judge.settle(required)?;
    for model in &wanted {
        if judge.known(*model).is_none() {
            if let Some(progress) = &mut progress {
                progress(judge.judgement(&wanted, required));
            }
            judge.settle(*model)?;
        }
    }
    Ok(judge.judgement(&wanted, required))
}

/// Returns the object that is `asked` for, or else that of the header, or else a guess that fits.
fn built_in(history: &History, asked: Option<Object>) -> Result<Object, Error> {
    let named = &history.header.object;
    let problem = match asked.or_else(|| Object::named(named)) {
        Some(Object::Custom) => "the history is of a custom object, and its model is missing".to_owned(),
        Some(object) => return Ok(object),
        None if !named.is_empty() => Object::unknown(named),
        None => {
            let guessed = Object::of(history);
            let Some(misfit) = guess::misfit(history, guessed) else { return Ok(guessed) };
            format!("the names of the operations suggest {}, but {misfit}", guessed.noun())
        }
    };
    Err(Error::UnknownObject { problem })
}

/// Validates the header, and returns [`Judgement::remarks`].
fn remarks(history: &History, object: Object) -> Result<Vec<String>, String> {
    header::check(&history.header, object)?;
    let ignored = header::ignored(&history.header, object);
    let mut remarks: Vec<String> = ignored
        .map(|field| format!("{field:?} is no setting of {}, and is ignored.", object.noun()))
        .collect();
    if object == Object::Bank {
        balances::check_total(&history.header)?;
        remarks.extend(balances::unchecked(history));
    }
    Ok(remarks)
}

struct Judge<'a, 'b> {
    history: &'a History,
    object: Object,
    /// The model of [`Object::Custom`].
    custom: Option<&'a Custom<'a>>,
    limits: Limits,
    stop: &'b mut dyn FnMut() -> bool,
    real_time: bool,
    coverage: Coverage,
    remarks: Vec<String>,
    /// An answer that violates every model.
    impossible: Option<Reason>,
    observed: Option<Result<Observed, String>>,
    dependencies: Option<Result<Dependencies<'a>, String>>,
    /// Results of the models that were checked directly.
    checked: Vec<Finding>,
}

impl<'a> Judge<'a, '_> {
    /// Returns the models of the object that the history can show, strongest first. If it can show none,
    /// returns all, so that their verdicts give the reason.
    fn hierarchy(&self) -> Vec<Consistency> {
        let all = self.object.hierarchy(self.history);
        let shown: Vec<_> =
            all.iter().copied().filter(|model| self.real_time || !model.needs_time()).collect();
        if shown.is_empty() { all.to_vec() } else { shown }
    }

    fn judgement(&self, wanted: &[Consistency], required: Consistency) -> Judgement {
        let operations = &self.history.operations;
        let finding = |model: &Consistency| {
            self.known(*model).unwrap_or_else(|| Finding::unknown(*model, linearizable::STOPPED))
        };
        let mut judgement = Judgement {
            object: self.object,
            operations: operations.len(),
            succeeded: operations.iter().filter(|found| matches!(found.outcome, Outcome::Ok(_))).count(),
            coverage: self.coverage,
            remarks: self.remarks.clone(),
            events: self.history.events(),
            findings: wanted.iter().map(finding).collect(),
            required,
            anomalies: None,
        };
        if judgement.succeeded == 0 {
            judgement.mark_inconclusive(NOTHING_SUCCEEDED);
        }
        judgement
    }

    /// Returns the result for a model if it was checked, or follows from one that was.
    fn known(&self, model: Consistency) -> Option<Finding> {
        let own = self.checked.iter().find(|finding| finding.model == model);
        if own.is_some_and(|own| !matches!(own.answer, Answer::Unknown(_))) || self.needs_final_reads(model) {
            return own.cloned();
        }
        self.checked.iter().find_map(|other| other.decides(model)).or_else(|| own.cloned())
    }

    /// True if no other model proves this one. Additions that nobody reads are linearizable even if all are
    /// lost.
    fn needs_final_reads(&self, model: Consistency) -> bool {
        model == Consistency::Eventual && convergence::applies(self.history, self.object)
    }

    /// Checks a model. While it is undecided, checks the models that may decide it, from the weakest.
    fn settle(&mut self, model: Consistency) -> Result<(), Error> {
        let mut others = if self.needs_final_reads(model) { Vec::new() } else { self.hierarchy() };
        if model.is_indirect() && others.contains(&Consistency::SnapshotIsolation) {
            others.extend(Consistency::ON_REQUEST);
        }
        others.retain(|other| other.is_at_least(model) || model.is_indirect() && model.is_at_least(*other));
        others.push(model);
        for other in others.into_iter().rev() {
            if self.known(model).is_some_and(|known| !matches!(known.answer, Answer::Unknown(_))) {
                break;
            }
            if self.known(other).is_none() {
                let finding = self.finding(other)?;
                self.checked.push(finding);
            }
        }
        Ok(())
    }

    /// Searches briefly for a linearization. It proves sequential consistency, and is far easier to find.
    fn try_linearizable(&mut self) -> Result<(), Error> {
        let limits = self.limits;
        let brief =
            limits.configurations_max.min(self.history.operations.len() as u64 * BRIEF_CONFIGURATIONS);
        self.limits = Limits { configurations_max: brief, minimise_configurations_max: 0, ..limits };
        let finding = self.finding(Consistency::Linearizable)?;
        self.limits = limits;
        self.checked.extend(finding.answer.is_yes().then_some(finding));
        Ok(())
    }

    fn finding(&mut self, model: Consistency) -> Result<Finding, Error> {
        let (mut answer, explanation) = self.answer(model)?;
        if let Some(custom) = self.custom {
            answer = custom::confirmed(custom, answer, self.stop)?;
        }
        if let (Answer::No(reason), None) = (&mut answer, &explanation) {
            self.name(model, reason);
        }
        let explanation = match (&answer, explanation) {
            (Answer::No(_), Some(explanation)) => explanation,
            (Answer::No(reason), None) => explain::reason(self.history, reason),
            _ => String::new(),
        };
        Ok(Finding { model, answer, follows_from: None, explanation })
    }

    /// Names the anomaly of a violation among reads and writes, and describes it.
    fn name(&self, model: Consistency, reason: &mut Reason) {
        let has_reads_and_writes =
            matches!(self.object, Object::Register | Object::Kv | Object::RwRegister | Object::ListAppend);
        let Some(rules) = model.rules() else { return };
        let is_transactional =
            matches!(self.object, Object::RwRegister | Object::ListAppend) && model.level().is_some();
        if !has_reads_and_writes || reason.anomaly.is_some() {
            return;
        }
        let found = anomaly::find(self.history, &reason.operations, rules);
        if let Some(found) = found {
            (reason.anomaly, reason.words) = (Some(found.name), found.words);
        } else if let Some(class) = anomaly::class(&reason.links, rules.family).filter(|_| is_transactional) {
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
        if let Some(reason) = &self.impossible {
            return plain(Answer::No(reason.clone()));
        }
        let needed = self.history.operations.len().saturating_mul(WORKING_BYTES);
        if needed > self.limits.bytes_max {
            return plain(Answer::Unknown(linearizable::OUT_OF_MEMORY.into()));
        }
        if model.needs_time() && !self.real_time {
            return plain(Answer::Unknown("the history has no real-time order".into()));
        }
        if let Some(guarantee) = model.delivery() {
            return plain(match self.object {
                Object::Queue => delivery::queue::decide(self.history, guarantee)?,
                Object::Log => delivery::log::decide(self.history, guarantee)?,
                _ => self.inapplicable(model),
            });
        }
        let has_drain = || self.history.operations.iter().any(|operation| &*operation.call.op == "drain");
        match (self.object, model) {
            (Object::Queue, Linearizable | Sequential) if has_drain() => plain(Answer::Unknown(
                "a drain is not one atomic operation; record its dequeues, or require ordered".into(),
            )),
            (Object::Watch, Coordination) => plain(coordination::decide(self.history)?),
            (Object::UniqueIds, Uniqueness) => plain(answers::uniqueness(self.history)?),
            (Object::Echo, Echo) => plain(answers::echo(self.history)?),
            (Object::Watch | Object::UniqueIds | Object::Echo | Object::Log, _) => {
                plain(self.inapplicable(model))
            }
            (Object::ListAppend | Object::RwRegister, _) if model.is_indirect() => plain(Answer::Unknown(
                "this level has no check of its own, and no stronger or weaker level decides it".into(),
            )),
            _ if self.needs_final_reads(model) => plain(convergence::decide(self.history, self.object)?),
            (Object::Set, Eventual) => {
                plain(Answer::Unknown("convergence is only checked for `add` and `read`".into()))
            }
            (Object::ListAppend, _) => plain(self.list_append(model)),
            (_, Linearizable) => self.linearizable(),
            (Object::RwRegister, Sequential) => plain(self.rw_register(StrongSessionSerializable)),
            (_, Sequential) => self.sequential().map(|answer| (answer, None)),
            (Object::Bank, Conservation) => plain(guarantees::conservation(self.history)),
            (Object::Register | Object::Kv | Object::RwRegister, Eventual) => {
                plain(guarantees::eventual(self.history))
            }
            (Object::Register | Object::Kv | Object::RwRegister, _) => plain(self.rw_register(model)),
            _ => plain(self.inapplicable(model)),
        }
    }

    fn inapplicable(&self, model: Consistency) -> Answer {
        Answer::Unknown(format!("{model} does not apply to {}", self.object.noun()))
    }

    fn observed(&mut self) -> Result<&Observed, String> {
        self.observed.get_or_insert_with(|| Observed::of(self.history)).as_ref().map_err(Clone::clone)
    }

    fn rw_register(&mut self, model: Consistency) -> Answer {
        let history = self.history;
        let limits = &{ self.limits };
        let why = self.observed().err();
        let stop = &mut *self.stop;
        match (&mut self.observed, why) {
            (Some(Ok(observed)), _) => {
                let answer = observed_answer(history, observed, model, limits, stop);
                let few = minimise::attempt(limits);
                let sessions = model.level().is_none_or(|level| level.sessions);
                minimise::observed(history, observed, sessions, answer, stop, &mut |part, stop| {
                    observed_answer(history, part, model, &few, stop)
                })
            }
            (_, why) => {
                let why = why.unwrap_or_default();
                let answer = ambiguous::decide(history, &why, &mut |observed| {
                    observed_answer(history, observed, model, limits, stop)
                });
                // A dirty read may be of a failed write with the same value, which no choice considers.
                let is_dirty = model.level().is_some_and(|level| level.kind == Isolation::ReadUncommitted);
                let is_cycle = |answer: &Answer| matches!(answer, Answer::No(no) if !no.links.is_empty());
                answer.filter(|answer| !(is_dirty && is_cycle(answer))).unwrap_or(Answer::Unknown(why))
            }
        }
    }

    fn list_append(&mut self, model: Consistency) -> Answer {
        let Some(level) = model.level() else {
            return Answer::Unknown(format!("{model} is not supported for list-append"));
        };
        let mut answer =
            |history: &History, dependencies: &Result<Dependencies<'_>, String>| match dependencies {
                Ok(dependencies) => minimise::appends(history, dependencies.decide(level), level, self.stop),
                Err(why) => Answer::Unknown(why.clone()),
            };
        if level.kind == Isolation::ReadUncommitted {
            let clean = append::without_dirty_reads(self.history);
            return answer(&clean, &Dependencies::of(&clean));
        }
        answer(self.history, self.dependencies.get_or_insert_with(|| Dependencies::of(self.history)))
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
            Object::Custom => self.check(self.custom()),
            Object::ListAppend
            | Object::RwRegister
            | Object::Watch
            | Object::UniqueIds
            | Object::Echo
            | Object::Log => {
                return self.answer(Consistency::StrictSerializable);
            }
        }?;
        let parts = report.parts;
        let operations = report.operations;
        Ok(match report.verdict {
            Verdict::Yes(witness) => {
                let operations = counted(operations as u64, "operation");
                let words = match parts {
                    0 | 1 => format!("one order of {operations} explains every answer"),
                    _ => format!("one order of {operations} in {parts} parts explains every answer"),
                };
                (Answer::ordered(witness.order, words), None)
            }
            Verdict::No(no) if self.object == Object::Custom => custom::explained(history, &no),
            Verdict::No(Contradiction { operations, minimal, anomaly, explanation, .. }) => {
                let words = explanation.lines().next().unwrap_or_default().to_owned();
                let links = explain::precedence(history, &operations);
                (Answer::No(Reason { operations, minimal, links, words, anomaly }), Some(explanation))
            }
            unknown @ Verdict::Unknown(_) => (Answer::Unknown(unknown.to_string()), None),
        })
    }

    fn custom(&self) -> &'a Custom<'a> {
        self.custom.expect("a custom object has a program")
    }

    fn check<M: Model>(&mut self, model: &M) -> Result<Report, Error> {
        linearizable::check(model, self.history, &self.limits, self.stop)
    }

    fn sequential(&mut self) -> Result<Answer, Error> {
        let history = self.history;
        if matches!(self.object, Object::Register | Object::Kv) && self.observed().is_ok() {
            return Ok(self.rw_register(Consistency::StrongSessionSerializable));
        }
        if matches!(self.object, Object::Register | Object::Kv)
            && let Some(found) = forgotten::find(history)
        {
            return Ok(Answer::No(found));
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
            Object::Custom => self.search(self.custom()),
            Object::ListAppend
            | Object::RwRegister
            | Object::Watch
            | Object::UniqueIds
            | Object::Echo
            | Object::Log => Ok(self.list_append(Consistency::Sequential)),
        }
    }

    fn search<M: Model>(&mut self, model: &M) -> Result<Answer, Error> {
        sequential::decide(model, self.history, &self.limits, self.stop)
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
    if let Some(level) = model.level() {
        // Most databases keep the order of each session, and that leaves far fewer orders to try.
        let wanted = Wanted { real_time: level.real_time, snapshots: level.kind == Isolation::Snapshot };
        if !level.sessions
            && level.kind >= Isolation::Snapshot
            && observed.transactions.len() >= SESSIONS_FIRST_MIN
            && let proof @ Answer::Yes(_) = serial::decide(history, observed, wanted, limits, stop)
        {
            return proof;
        }
        let without_sessions = (!level.sessions).then(|| serial::without_sessions(observed));
        let observed = without_sessions.as_ref().unwrap_or(observed);
        return match level.kind {
            Isolation::Serializable | Isolation::Snapshot => {
                serial::decide(history, observed, wanted, limits, stop)
            }
            Isolation::CursorStability => reductions::cursor_stability(history, observed, limits, stop),
            Isolation::Prefix => reductions::prefix(history, observed, limits, stop),
            Isolation::ParallelSnapshot => parallel_snapshot::of_registers(observed, stop),
            _ => weak::decide(history, observed, level),
        };
    }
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
        other => Answer::Unknown(format!("{other} does not apply to single reads and writes")),
    }
}

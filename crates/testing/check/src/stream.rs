//! Linearizability checking of a growing history, in bounded memory.
//!
//! Each part (key) has a set of *configurations*. A configuration is a possible state of the object, and the
//! open operations that have already taken effect in it.
//!
//! When an operation returns, each configuration is extended by open operations until the returning one has
//! taken effect. Configurations in which it cannot take effect are dropped (Lowe, "Testing for
//! Linearizability", 2017, section 4). If none is left, the history is not linearizable, and no later event
//! can change that. When no operation is open, only the states remain and the earlier history is discarded.
//!
//! The answer of an operation must be known before the operation can take effect. So events wait until the
//! outcome of every operation invoked before them is known.
//!
//! Operations of unknown outcome stay open forever. If two configurations have the same state and the same
//! required operations, the one that used fewer operations of unknown outcome replaces the other.

use std::collections::{HashMap, VecDeque};
use std::io::BufRead;

use serde_json::Value;

use crate::Error;
use crate::answer::explain::named;
use crate::history::exact;
use crate::history::format::{BYTE_ORDER_MARK, Event, ReadLimits, not_json, read_header};
use crate::history::{Header, History, Moment, Operation, Outcome};
use crate::judge::{Object, answers};
use crate::model::{Bank, Counter, Election, Etcd, KeyValue, Lock, Sequence, Set};

mod typed;

use typed::{Objects, Typed};

/// Memory limits of a [`Follower`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowLimits {
    /// Maximum number of configurations of one part. Beyond it, the answer is unknown. Default: 100,000.
    pub configurations_max: usize,
    /// Maximum number of events that wait for the outcome of an earlier operation. Beyond it, the answer is
    /// unknown. Default: 1,000,000.
    pub waiting_max: usize,
}

impl Default for FollowLimits {
    fn default() -> FollowLimits {
        FollowLimits { configurations_max: 100_000, waiting_max: 1_000_000 }
    }
}

/// Current verdict on a growing history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Linearizable so far. Events from [`Follower::waits_at`] on are not checked yet.
    Yes,
    /// Not linearizable; no later event can change that.
    No {
        /// Line of the return that no order explains.
        line: u64,
        /// The operation that returned there, and the possible states before it.
        words: String,
    },
    /// A limit was reached.
    Unknown {
        /// Line at which the limit was reached.
        line: u64,
        /// The limit, as text.
        words: String,
    },
}

/// Checks the linearizability of a history in Synod's format, line by line.
///
/// ```
/// use synod_check::stream::{Follower, Standing};
/// let mut follower = Follower::new(Default::default());
/// follower.line(r#"{"synod-history":1,"object":"register"}"#)?;
/// follower.line(r#"{"event":"invoke","id":0,"client":"a","op":"read"}"#)?;
/// follower.line(r#"{"event":"ok","id":0,"value":7}"#)?;
/// assert!(matches!(follower.standing(), Standing::No { line: 3, .. }));
/// # Ok::<(), synod_check::Error>(())
/// ```
pub struct Follower {
    limits: FollowLimits,
    number: u64,
    events: u64,
    invoked: u64,
    returned: u64,
    succeeded: u64,
    watcher: Option<Watcher>,
}

impl Follower {
    /// Creates a follower for a new history. The first line must be the header.
    pub fn new(limits: FollowLimits) -> Follower {
        Follower { limits, number: 0, events: 0, invoked: 0, returned: 0, succeeded: 0, watcher: None }
    }

    /// Processes the next line.
    ///
    /// # Errors
    ///
    /// If the line is not valid, or if the header names an object that cannot be checked incrementally.
    pub fn line(&mut self, text: &str) -> Result<(), Error> {
        self.process(text, true)
    }

    /// Processes the last line of a history if it has no line end.
    ///
    /// # Errors
    ///
    /// As [`Follower::line`]. The error of an incomplete line says that the file ends there.
    pub fn last_line(&mut self, text: &str) -> Result<(), Error> {
        self.process(text, false)
    }

    /// Processes a line. `ended` is true if it has a line end.
    fn process(&mut self, text: &str, ended: bool) -> Result<(), Error> {
        self.number += 1;
        let text = if self.number == 1 { text.trim_start_matches(BYTE_ORDER_MARK) } else { text };
        if text.trim().is_empty() {
            return Ok(());
        }
        let line = self.number;
        let malformed = |problem: String| Error::Malformed { line, problem };
        let Some(watcher) = &mut self.watcher else {
            let fields = serde_json::from_str(&exact::json_text(text));
            let header = fields.map_err(|error| not_json(&error, ended)).and_then(read_header);
            let header = header.map_err(malformed)?;
            self.watcher = Some(watcher(&header, self.limits).map_err(malformed)?);
            return Ok(());
        };
        let (_, event) = Event::parse(text, ended).map_err(malformed)?;
        self.events += 1;
        self.invoked += u64::from(matches!(event, Event::Invoke { .. }));
        self.returned += u64::from(matches!(event, Event::Complete { .. }));
        self.succeeded += u64::from(matches!(event, Event::Complete { outcome: Outcome::Ok(_), .. }));
        watcher.event(line, event).map_err(malformed)
    }

    /// Processes all lines up to the end of the input. Can be called again when the input has grown.
    ///
    /// # Errors
    ///
    /// As [`Follower::line`], and errors of the input.
    pub fn read(&mut self, input: impl BufRead, limits: ReadLimits) -> Result<(), Error> {
        let mut lines = crate::history::format::Lines::new(input, limits);
        while let Some((text, ended)) = lines.next()? {
            self.process(text, ended)?;
        }
        Ok(())
    }

    /// Ends the history: operations that have not returned get an unknown outcome.
    pub fn finish(&mut self) {
        if let Some(watcher) = &mut self.watcher {
            watcher.finish(self.number);
        }
    }

    /// Returns the current verdict.
    pub fn standing(&self) -> Standing {
        self.watcher.as_ref().map_or(Standing::Yes, |watcher| watcher.standing())
    }

    /// Returns the line of the first operation that has no outcome yet, if any. Later events wait for it.
    pub fn waits_at(&self) -> Option<u64> {
        let watcher = self.watcher.as_ref()?;
        let Waiting::Invoke(id) = watcher.waiting.front()? else { return None };
        Some(watcher.undecided.get(id)?.invoked.order)
    }

    /// Number of events so far: invocations, returns and notes.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Number of operations invoked so far.
    pub fn invoked(&self) -> u64 {
        self.invoked
    }

    /// Number of operations that have returned so far.
    pub fn operations(&self) -> u64 {
        self.returned
    }

    /// Number of operations that have succeeded so far. While it is 0, [`Standing::Yes`] proves nothing.
    pub fn succeeded(&self) -> u64 {
        self.succeeded
    }

    /// Number of configurations currently held.
    pub fn configurations(&self) -> usize {
        self.watcher.as_ref().map_or(0, |watcher| watcher.configurations())
    }
}

fn watcher(header: &Header, limits: FollowLimits) -> Result<Watcher, String> {
    let history = History { header: header.clone(), operations: Vec::new(), notes: Vec::new() };
    if header.more.get("real-time") == Some(&Value::Bool(false)) {
        let says = "the header says `\"real-time\": false`, but following a history requires real time";
        return Err(format!("{says}; judge the complete history instead"));
    }
    let object = Object::named(&header.object).ok_or_else(|| Object::unknown(&header.object))?;
    object.check_header(header)?;
    // Some objects are not divided into parts: an operation on the whole object may come at any time.
    let (objects, divides) = match object {
        Object::Register | Object::Kv => (Typed::boxed(KeyValue::of(&history)), true),
        Object::Counter => (Typed::boxed(Counter::of(&history)), true),
        Object::Queue => (Typed::boxed(Sequence::Queue), true),
        Object::Stack => (Typed::boxed(Sequence::Stack), true),
        Object::Mutex => (Typed::boxed(Lock::mutex()), true),
        Object::Lock => (Typed::boxed(Lock::fenced(&history)), true),
        Object::Election => (Typed::boxed(Election), true),
        Object::Set => (Typed::boxed(Set::of(&history)), false),
        Object::Etcd => (Typed::boxed(Etcd::of(&history)), false),
        Object::Bank => (Typed::boxed(Bank::of(&history).map_err(|error| error.to_string())?), false),
        Object::ListAppend | Object::RwRegister => {
            return Err("transactions cannot be followed; judge the complete history instead".into());
        }
        Object::UniqueIds | Object::Echo => {
            return Err(format!("{} cannot be followed; judge the complete history instead", object.noun()));
        }
        Object::Watch => return Err("watches cannot be followed; judge the complete history instead".into()),
    };
    Ok(Watcher::new(object, objects, divides, limits))
}

/// An event that waits for the outcomes of earlier operations. A return has an operation id and a line.
enum Waiting {
    Invoke(u64),
    Return(u64, u64),
}

struct Open {
    /// Number of the operation in [`Watcher::objects`].
    number: u32,
    part: Option<String>,
    /// True if the operation succeeded, so that it must take effect before it returns.
    required: bool,
    /// Description for explanations.
    shown: String,
}

/// A possible state of an object, and the open operations that have taken effect in it.
#[derive(Clone)]
struct Configuration {
    state: u32,
    /// Required operations.
    done: Vec<u64>,
    /// Operations of unknown outcome.
    used: Vec<u64>,
}

/// Minimal sets of operations of unknown outcome, by state and by required operations that have taken effect.
type MinimalSets = HashMap<(u32, Vec<u64>), Vec<Vec<u64>>>;

struct Part {
    /// Number of its object in [`Watcher::objects`].
    object: usize,
    configurations: Vec<Configuration>,
    open: Vec<u64>,
}

struct Watcher {
    object: Object,
    objects: Box<dyn Objects>,
    divides: bool,
    limits: FollowLimits,
    waiting: VecDeque<Waiting>,
    /// Completed operations whose invocation still waits, with the line of their return.
    outcomes: HashMap<u64, (Operation, u64)>,
    /// Operations without an outcome yet. After the final verdict, only these are kept, to validate later
    /// lines.
    undecided: HashMap<u64, Operation>,
    open: HashMap<u64, Open>,
    parts: HashMap<Option<String>, Part>,
    /// Final unless it is [`Standing::Yes`].
    standing: Standing,
}

impl Watcher {
    fn new(object: Object, objects: Box<dyn Objects>, divides: bool, limits: FollowLimits) -> Watcher {
        Watcher {
            object,
            objects,
            divides,
            limits,
            waiting: VecDeque::new(),
            outcomes: HashMap::new(),
            undecided: HashMap::new(),
            open: HashMap::new(),
            parts: HashMap::new(),
            standing: Standing::Yes,
        }
    }

    fn event(&mut self, line: u64, event: Event<'_>) -> Result<(), String> {
        match event {
            Event::Invoke { id, client, node, session, request } => {
                if self.undecided.contains_key(&id)
                    || self.outcomes.contains_key(&id)
                    || self.open.contains_key(&id)
                {
                    return Err(format!("operation {id} was already invoked"));
                }
                let call = request.call(|name| name.into());
                // Decodes the call early, so that an unsupported operation is reported at its own line.
                self.objects.validate_call(&call)?;
                let invoked = Moment { order: line, time: None, line: None };
                let operation = Operation {
                    id,
                    client: client.into(),
                    node: node.map(Into::into),
                    session: session.map(Into::into),
                    call,
                    invoked,
                    returned: None,
                    outcome: Outcome::Unknown { error: None },
                };
                self.undecided.insert(id, operation);
                if self.standing == Standing::Yes {
                    self.waiting.push_back(Waiting::Invoke(id));
                }
            }
            Event::Complete { id, outcome } => {
                let Some(mut operation) = self.undecided.remove(&id) else {
                    return Err(format!("operation {id} returns, but it is not open"));
                };
                operation.outcome = outcome;
                match answers::impossible(self.object, &operation) {
                    None => self.objects.validate(&operation)?,
                    Some(_) if matches!(self.standing, Standing::No { .. }) => {}
                    Some((_, words)) => self.decide(Standing::No { line, words }),
                }
                if self.standing != Standing::Yes {
                    return Ok(());
                }
                if matches!(operation.outcome, Outcome::Ok(_)) {
                    self.waiting.push_back(Waiting::Return(id, line));
                }
                self.outcomes.insert(id, (operation, line));
            }
            Event::Note { .. } => {}
        }
        if self.waiting.len() > self.limits.waiting_max {
            // An unknown outcome allows the most, so a violation that is found in this way is real.
            let undecided = self.undecided.clone();
            self.finish(line);
            self.undecided = undecided;
            if self.standing == Standing::Yes {
                self.give_up(line, "too many events wait for the outcome of an earlier operation");
            }
        }
        self.drain();
        Ok(())
    }

    fn finish(&mut self, line: u64) {
        let undecided = std::mem::take(&mut self.undecided);
        if self.standing == Standing::Yes {
            self.outcomes.extend(undecided.into_iter().map(|(id, operation)| (id, (operation, line))));
            self.drain();
        }
    }

    fn standing(&self) -> Standing {
        self.standing.clone()
    }

    fn configurations(&self) -> usize {
        self.parts.values().map(|part| part.configurations.len()).sum()
    }

    fn give_up(&mut self, line: u64, words: &str) {
        self.decide(Standing::Unknown { line, words: words.to_owned() });
    }

    /// Sets the final verdict, and frees the memory that was needed to find it.
    fn decide(&mut self, standing: Standing) {
        self.standing = standing;
        self.waiting = VecDeque::new();
        self.outcomes = HashMap::new();
        self.open = HashMap::new();
        self.parts = HashMap::new();
        self.objects.clear();
    }

    /// Processes waiting events as long as the outcomes of their operations are known.
    fn drain(&mut self) {
        while self.standing == Standing::Yes {
            match self.waiting.front() {
                Some(Waiting::Invoke(id)) => {
                    let Some((operation, _)) = self.outcomes.remove(id) else { return };
                    let id = *id;
                    self.waiting.pop_front();
                    self.invoke(id, &operation);
                }
                Some(Waiting::Return(id, line)) => {
                    let id = *id;
                    let line = *line;
                    self.waiting.pop_front();
                    self.returns(id, line);
                }
                None => return,
            }
        }
    }

    fn invoke(&mut self, id: u64, operation: &Operation) {
        if matches!(operation.outcome, Outcome::Fail { .. }) {
            return;
        }
        let required = matches!(operation.outcome, Outcome::Ok(_));
        let Some((number, name)) = self.objects.open(operation, required) else { return };
        let name = name.filter(|_| self.divides);
        let init = || {
            let (object, state) = self.objects.add();
            Part {
                object,
                configurations: vec![Configuration { state, done: Vec::new(), used: Vec::new() }],
                open: Vec::new(),
            }
        };
        self.parts.entry(name.clone()).or_insert_with(init).open.push(id);
        self.open.insert(id, Open { number, part: name, required, shown: named(operation) });
    }

    fn returns(&mut self, id: u64, line: u64) {
        let Some(operation) = self.open.get(&id) else { return };
        let number = operation.number;
        let name = operation.part.clone();
        let Some(part) = self.parts.get(&name) else { return };
        let next = extend(self.objects.as_mut(), &self.open, part, id, self.limits.configurations_max);
        let Some(mut next) = next else {
            return self.give_up(line, "the limit of configurations was reached");
        };
        if next.is_empty() {
            let state =
                |Configuration { state, .. }: &Configuration| self.objects.describe(part.object, *state);
            let states = part.configurations.iter().map(state);
            let mut states: Vec<String> = states.take(64).collect();
            states.sort();
            states.dedup();
            states.truncate(8);
            let words = format!(
                "no order explains {}; before it and what was open beside it, the state could be: {}",
                operation.shown,
                states.join(", or ")
            );
            return self.decide(Standing::No { line, words });
        }
        self.open.remove(&id);
        self.objects.close(number);
        let mut states: Vec<u32> = next.iter().map(|Configuration { state, .. }| *state).collect();
        states.sort_unstable();
        states.dedup();
        self.objects.keep(part.object, &states);
        for Configuration { state, .. } in &mut next {
            let before = *state;
            *state = states.partition_point(|kept| *kept < before) as u32;
        }
        if let Some(part) = self.parts.get_mut(&name) {
            part.open.retain(|open| *open != id);
            part.configurations = next;
        }
    }
}

/// Returns all configurations of a part in which the operation has taken effect, and removes it from them.
/// `None` if there are more than `configurations_max`.
fn extend(
    objects: &mut dyn Objects,
    open: &HashMap<u64, Open>,
    part: &Part,
    id: u64,
    configurations_max: usize,
) -> Option<Vec<Configuration>> {
    objects.begin(part.object);
    let mut seen = MinimalSets::new();
    let mut found = MinimalSets::new();
    let mut queue: VecDeque<Configuration> = part.configurations.iter().cloned().collect();
    let mut entered = 0;
    while let Some(Configuration { state, done, used }) = queue.pop_front() {
        if done.contains(&id) {
            let done: Vec<u64> = done.into_iter().filter(|other| *other != id).collect();
            keep_minimal(found.entry((state, done)).or_default(), used);
            continue;
        }
        if !keep_minimal(seen.entry((state, done.clone())).or_default(), used.clone()) {
            continue;
        }
        entered += 1;
        if entered > configurations_max {
            return None;
        }
        for next in &part.open {
            let Some(operation) = open.get(next) else { continue };
            if done.contains(next) || used.contains(next) {
                continue;
            }
            let Some(after) = objects.step(part.object, state, operation.number) else { continue };
            if operation.required {
                queue.push_back(Configuration { state: after, done: with(&done, *next), used: used.clone() });
            } else if after != state {
                queue.push_back(Configuration { state: after, done: done.clone(), used: with(&used, *next) });
            }
        }
    }
    let all = found.into_iter().flat_map(|((state, done), sets)| {
        sets.into_iter().map(move |used| Configuration { state, done: done.clone(), used })
    });
    Some(all.collect())
}

fn with(sorted: &[u64], id: u64) -> Vec<u64> {
    let mut longer = sorted.to_vec();
    longer.insert(sorted.partition_point(|other| *other < id), id);
    longer
}

/// Adds a set unless a subset of it is present, and removes its supersets. True if it was added.
fn keep_minimal(sets: &mut Vec<Vec<u64>>, new: Vec<u64>) -> bool {
    let within = |small: &[u64], large: &[u64]| small.iter().all(|id| large.contains(id));
    if sets.iter().any(|set| within(set, &new)) {
        return false;
    }
    sets.retain(|set| !within(&new, set));
    sets.push(new);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_the_final_verdict_completed_operations_use_no_memory() {
        let header = Header::new("register");
        let history = History { header, operations: Vec::new(), notes: Vec::new() };
        let mut watcher =
            Watcher::new(Object::Kv, Typed::boxed(KeyValue::of(&history)), true, FollowLimits::default());
        let mut tell = |line: u64, event: &str| {
            let (_, event) = Event::parse(event, true).expect("an event");
            watcher.event(line, event)
        };
        for id in 0..100 {
            let invoke = format!(r#"{{"event":"invoke","id":{id},"client":"a","op":"read"}}"#);
            tell(2 * id, &invoke).expect("it is valid");
            assert!(tell(2 * id, &invoke).is_err(), "later lines are still validated");
            tell(2 * id + 1, &format!(r#"{{"event":"ok","id":{id},"value":7}}"#)).expect("it is valid");
        }
        assert!(matches!(watcher.standing, Standing::No { line: 1, .. }), "{:?}", watcher.standing);
        let Watcher { waiting, outcomes, undecided, open, parts, .. } = &watcher;
        assert_eq!(
            (waiting.len(), outcomes.len(), undecided.len(), open.len(), parts.len()),
            (0, 0, 0, 0, 0)
        );
    }
}

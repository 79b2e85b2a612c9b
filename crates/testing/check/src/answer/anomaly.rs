//! Names the anomaly among a few reads and writes, and describes it in one or two sentences.
//!
//! Each rule is a proof of its own. It relies on values that were written once; other reads are ignored.
//! An operation comes *before* another one if the model's orders or a chain of reads say so.
//!
//! - *Lost update*: two transactions read the same version of a key, and both replaced it.
//! - *Read before write*: an operation read from one that comes after it. Among reads alone this is G1c.
//! - *Stale read*: an operation missed a write that comes before it. If the same transaction saw another
//!   write of that writer, this is read skew (G-single).
//! - *Write skew*: two transactions each missed a write of the other (G2-item).
//! - *Long fork*: two transactions saw two writes in different orders.

use std::collections::{HashMap, VecDeque};

use serde_json::Value;

use super::explain::{at, client, cut, key_name, lines, numbered};
use super::{Dependency, Link};
use crate::history::{History, Operation, OperationIndex, Outcome};

/// Maximum number of operations in which an anomaly is searched.
const OPERATIONS_MAX: usize = 16;

/// Name of the anomaly in which a transaction sees only some writes of another one.
pub(crate) const FRACTURED_READ: &str = "fractured read";

/// Kind of consistency model. Each one follows those that it implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    /// Read uncommitted.
    Uncommitted,
    /// Read your writes. It only forbids one kind of stale read.
    OwnWrites,
    /// Monotonic reads. It only forbids another kind.
    OwnReads,
    /// Read committed.
    Committed,
    /// Cursor stability.
    Cursor,
    /// Causal consistency and read atomic.
    Causal,
    /// Prefix consistency. It allows lost updates, but no long forks.
    Prefix,
    /// Parallel snapshot isolation. It allows long forks, but no lost updates.
    ParallelSnapshot,
    /// Snapshot isolation.
    Snapshot,
    /// One order of all transactions.
    Serial,
}

impl Family {
    /// True if the models of this family forbid all that those of another one forbid.
    fn implies(self, other: Family) -> bool {
        use Family::*;
        other <= self && !matches!((self, other), (Causal | Prefix, Cursor) | (ParallelSnapshot, Prefix))
    }
}

/// Orders that a consistency model respects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) sessions: bool,
    pub(crate) real_time: bool,
    pub(crate) family: Family,
}

/// An anomaly with its name in the literature.
pub(crate) struct Anomaly {
    pub(crate) name: &'static str,
    /// One or two sentences.
    pub(crate) words: String,
}

/// Finds one kind of anomaly.
type Rule<'a> = fn(&Counterexample<'a>) -> Option<Anomaly>;

/// Finds an anomaly among a few operations. `None` if no rule applies.
pub(crate) fn find<'a>(history: &'a History, operations: &[OperationIndex], rules: Rules) -> Option<Anomaly> {
    let example = Counterexample::of(history, operations, rules)?;
    if matches!(rules.family, Family::OwnWrites | Family::OwnReads) {
        return example.late_read();
    }
    // Each rule applies to this family of models and to the stronger ones.
    let in_order: [(Family, Rule<'a>); 6] = [
        (Family::Committed, Counterexample::unwritten),
        (Family::Committed, Counterexample::early_read),
        (Family::Cursor, Counterexample::lost_update),
        (Family::Causal, Counterexample::late_read),
        (Family::Serial, Counterexample::write_skew),
        (Family::Prefix, Counterexample::long_fork),
    ];
    in_order.iter().filter(|(weakest, _)| rules.family.implies(*weakest)).find_map(|(_, rule)| rule(&example))
}

/// Returns the class of a dependency cycle (Adya 1999, with the suffixes of Elle). `None` if one of its
/// constraints is not a direct dependency, or if the models of the family allow all such cycles.
pub(crate) fn class(cycle: &[Link], family: Family) -> Option<&'static str> {
    let count = |kind: Dependency| cycle.iter().filter(|link| link.dependency == kind).count();
    let pairs = || cycle.iter().zip(cycle.iter().cycle().skip(1));
    let is_cycle = !cycle.is_empty() && pairs().all(|(one, next)| one.to == next.from);
    if !is_cycle || count(Dependency::Inferred) > 0 {
        return None;
    }
    let is_anti = |link: &Link| link.dependency == Dependency::ReadWrite;
    let has_adjacent = pairs().any(|(one, next)| is_anti(one) && is_anti(next));
    let (weakest, names) = match (count(Dependency::ReadWrite), count(Dependency::WriteRead)) {
        (0, 0) => (Family::Uncommitted, ["G0", "G0-process", "G0-realtime"]),
        (0, _) => (Family::Committed, ["G1c", "G1c-process", "G1c-realtime"]),
        (1, _) => (Family::Cursor, ["G-single", "G-single-process", "G-single-realtime"]),
        _ if !has_adjacent => {
            (Family::Prefix, ["G-nonadjacent", "G-nonadjacent-process", "G-nonadjacent-realtime"])
        }
        _ => (Family::Serial, ["G2-item", "G2-item-process", "G2-item-realtime"]),
    };
    (weakest <= family).then_some(match (count(Dependency::RealTime), count(Dependency::Session)) {
        (0, 0) => names[0],
        (0, _) => names[1],
        _ => names[2],
    })
}

/// Puts the name of an anomaly before a sentence.
pub(crate) fn sentence(name: &str, words: &str) -> String {
    let (first, rest) = name.split_at(name.chars().next().map_or(0, char::len_utf8));
    format!("{}{rest}: {words}", first.to_uppercase())
}

/// Describes a cycle of constraints between operations.
pub(crate) fn cycle(operations: usize) -> String {
    match operations {
        1 => "It would have to come before itself.".to_owned(),
        count => format!(
            "Each of these {count} would have to come before the next, and the last before the first."
        ),
    }
}

/// Version that a read returned.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    Initial,
    /// Written by this one of the few operations.
    Of(usize),
    /// Never written; the index in the history of a failed operation that tried.
    Nowhere(Option<usize>),
    /// Written elsewhere or several times.
    Unknown,
}

struct Read<'a> {
    key: &'a str,
    value: &'a Value,
    source: Source,
}

/// One of the few operations.
struct Member<'a> {
    operation: &'a Operation,
    /// Reads of keys that it had not written before.
    reads: Vec<Read<'a>>,
    writes: Vec<(&'a str, &'a Value)>,
}

/// Constraint between two of the few operations.
#[derive(Clone, Copy)]
enum Step<'a> {
    /// The second read a write of this key by the first.
    Saw(&'a str),
    Session,
    RealTime,
}

struct Counterexample<'a> {
    history: &'a History,
    members: Vec<Member<'a>>,
    family: Family,
    /// True if writes append to lists.
    appends: bool,
    /// `steps[from][to]`: the first must come before the second.
    steps: Vec<Vec<Option<Step<'a>>>>,
}

/// Keys and values that an operation reads and writes.
struct Accesses<'a> {
    reads: Vec<(&'a str, &'a Value)>,
    writes: Vec<(&'a str, &'a Value)>,
    /// True if the writes append.
    appends: bool,
}

/// Returns the reads and writes of an operation. `None` if it may access values in other ways.
fn accesses(operation: &Operation) -> Option<Accesses<'_>> {
    let call = &operation.call;
    let key = call.key.as_deref().unwrap_or_default();
    let reply = match &operation.outcome {
        Outcome::Ok(reply) => Some(reply),
        Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
    };
    let answer = reply.and_then(|reply| reply.value.as_ref());
    let mut reads = Vec::new();
    let mut writes = Vec::new();
    let mut appends = false;
    match &*call.op {
        "get" | "read" => reads.extend(answer.map(|value| (key, value))),
        "put" | "write" => writes.push((key, call.value.as_ref()?)),
        "cas" if answer == Some(&Value::Bool(false)) => {}
        "cas" => {
            if reply.is_some() {
                reads.push((key, call.expect.as_ref()?));
            }
            writes.push((key, call.value.as_ref()?));
        }
        "txn" => {
            let requested = call.more.get("ops")?;
            for op in answer.unwrap_or(requested).as_array()? {
                let key = op[1].as_str()?;
                let value = &op[2];
                match op[0].as_str()? {
                    "r" => {
                        if reply.is_some() && !writes.iter().any(|(written, _)| *written == key) {
                            reads.push((key, value));
                        }
                    }
                    "w" => writes.push((key, value)),
                    "append" => {
                        appends = true;
                        writes.push((key, value));
                    }
                    _ => return None,
                }
            }
        }
        _ => return None,
    }
    Some(Accesses { reads, writes, appends })
}

/// Operations that wrote a value: how many did not fail, the last of them, and one that failed.
#[derive(Default)]
struct Writers {
    count: usize,
    last: usize,
    failed: Option<usize>,
}

impl<'a> Counterexample<'a> {
    fn of(history: &'a History, operations: &[OperationIndex], rules: Rules) -> Option<Counterexample<'a>> {
        if operations.is_empty() || operations.len() > OPERATIONS_MAX {
            return None;
        }
        let mut members = Vec::new();
        let mut appends = false;
        for index in operations {
            let operation = &history.operations[index.0];
            let Accesses { reads, writes, appends: has_appends } = accesses(operation)?;
            let reads = reads.into_iter().map(|(key, value)| Read { key, value, source: Source::Unknown });
            members.push(Member { operation, reads: reads.collect(), writes });
            appends |= has_appends;
        }
        let mut example =
            Counterexample { history, members, family: rules.family, appends, steps: Vec::new() };
        if !appends {
            example.find_sources(operations)?;
        }
        let all = 0..example.members.len();
        example.steps =
            all.clone().map(|from| all.clone().map(|to| example.step(from, to, rules)).collect()).collect();
        Some(example)
    }

    /// Finds the writer of each value that was read. `None` if the history has operations of other kinds,
    /// which may have written it, too.
    fn find_sources(&mut self, operations: &[OperationIndex]) -> Option<()> {
        let reads = self.members.iter().flat_map(|member| &member.reads);
        let mut writers: HashMap<(&str, &Value), Writers> =
            reads.map(|read| ((read.key, read.value), Writers::default())).collect();
        for (index, operation) in self.history.operations.iter().enumerate() {
            let Accesses { writes, appends, .. } = accesses(operation)?;
            if appends {
                return None;
            }
            for write in writes {
                let Some(known) = writers.get_mut(&write) else { continue };
                if matches!(operation.outcome, Outcome::Fail { .. }) {
                    known.failed = Some(index);
                } else {
                    (known.count, known.last) = (known.count + 1, index);
                }
            }
        }
        for read in self.members.iter_mut().flat_map(|member| &mut member.reads) {
            let Some(known) = writers.get(&(read.key, read.value)) else { continue };
            let member = || operations.iter().position(|index| index.0 == known.last);
            read.source = match known.count {
                0 if *read.value == self.history.header.initial => Source::Initial,
                0 => Source::Nowhere(known.failed),
                1 if *read.value != self.history.header.initial => {
                    member().map_or(Source::Unknown, Source::Of)
                }
                _ => Source::Unknown,
            };
        }
        Some(())
    }

    fn step(&self, from: usize, to: usize, rules: Rules) -> Option<Step<'a>> {
        if from == to {
            return None;
        }
        if let Some(key) = self.saw(to, from) {
            return Some(Step::Saw(key));
        }
        let [first, second] = [from, to].map(|member| self.members[member].operation);
        let returned = first.returned.filter(|_| matches!(first.outcome, Outcome::Ok(_)))?;
        let session = |operation: &'a Operation| operation.session.as_ref().unwrap_or(&operation.client);
        match returned.order < second.invoked.order {
            true if rules.sessions && session(first) == session(second) => Some(Step::Session),
            true if rules.real_time => Some(Step::RealTime),
            _ => None,
        }
    }

    /// Returns a key under which one member read what another one wrote.
    fn saw(&self, reader: usize, writer: usize) -> Option<&'a str> {
        self.read_from(reader, writer).map(|read| read.key)
    }

    /// Returns a read by one member that shows a write of another one.
    fn read_from(&self, reader: usize, writer: usize) -> Option<&Read<'a>> {
        let saw = |read: &&Read<'a>| match (self.appends, read.value) {
            (true, Value::Array(list)) => {
                let mut elements = self.members[writer].writes.iter();
                elements.any(|(key, element)| *key == read.key && list.contains(element))
            }
            (true, _) => false,
            (false, _) => read.source == Source::Of(writer),
        };
        self.members[reader].reads.iter().find(saw)
    }

    /// Returns a read by one member that returned an older version than the one that another member wrote,
    /// and the value that it wrote last.
    fn missed(&self, reader: usize, writer: usize) -> Option<(&Read<'a>, &'a Value)> {
        let is_known = matches!(self.members[writer].operation.outcome, Outcome::Ok(_));
        let is_seen = || (0..self.members.len()).any(|other| self.saw(other, writer).is_some());
        if reader == writer || !(is_known || is_seen()) {
            return None;
        }
        self.members[reader].reads.iter().find_map(|read| {
            let writes = self.members[writer].writes.iter().filter(|(key, _)| *key == read.key);
            let (_, last) = writes.clone().next_back()?;
            let is_older = match (self.appends, read.value, read.source) {
                (true, Value::Array(list), _) => !writes.clone().any(|(_, element)| list.contains(element)),
                (true, Value::Null, _) | (false, _, Source::Initial) => true,
                (false, _, Source::Of(source)) => source != writer && self.path(source, writer).is_some(),
                _ => false,
            };
            is_older.then_some((read, *last))
        })
    }

    /// Returns a shortest chain of members, each of which must come before the next.
    fn path(&self, from: usize, to: usize) -> Option<Vec<usize>> {
        let mut came_from = vec![None; self.members.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for (next, step) in self.steps[node].iter().enumerate() {
                if step.is_none() || came_from[next].is_some() {
                    continue;
                }
                came_from[next] = Some(node);
                if next == to {
                    let mut path = vec![to];
                    while path.len() == 1 || path.last() != Some(&from) {
                        path.push(came_from[*path.last()?]?);
                    }
                    path.reverse();
                    return Some(path);
                }
                queue.push_back(next);
            }
        }
        None
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.members.len();
        (0..count * count).map(move |pair| (pair / count, pair % count)).filter(|(one, other)| one != other)
    }

    /// Names members. Those of the same client are told apart by their ids.
    fn names<const N: usize>(&self, members: [usize; N]) -> [String; N] {
        let of = |member: usize| &self.members[member].operation.client;
        members.map(|member| {
            let is_unique = members.iter().filter(|other| of(**other) == of(member)).count() == 1;
            let operation = self.members[member].operation;
            if is_unique { client(operation) } else { numbered(operation) }
        })
    }

    fn unwritten(&self) -> Option<Anomaly> {
        self.members.iter().find_map(|member| {
            let of_nowhere = |read: &Read<'a>| match read.source {
                Source::Nowhere(failed) => Some((failed, at(read.key, read.value))),
                _ => None,
            };
            let (failed, value) = member.reads.iter().find_map(of_nowhere)?;
            let reader = client(member.operation);
            Some(match failed {
                Some(failed) => {
                    let failed = &self.history.operations[failed];
                    let place = lines(failed).map_or(String::new(), |lines| format!(" ({lines})"));
                    let writer = client(failed) + &place;
                    Anomaly {
                        name: "aborted read (G1a)",
                        words: format!(
                            "Aborted read (G1a): {reader} read {value}, but the write of it by {writer} had failed."
                        ),
                    }
                }
                None => Anomaly {
                    name: "garbage read",
                    words: format!("Garbage read: {reader} read {value}, which nobody wrote."),
                },
            })
        })
    }

    /// Finds a member that read from one that comes after it.
    fn early_read(&self) -> Option<Anomaly> {
        self.pairs().find_map(|(reader, writer)| {
            let key = self.saw(reader, writer)?;
            let [first, second] = self.names([reader, writer]);
            Some(match self.steps[reader][writer]? {
                Step::Saw(other) => Anomaly {
                    name: "circular information flow (G1c)",
                    words: format!(
                        "Circular information flow (G1c): {first} read what {second} wrote to {}, and {second} \
                         read what {first} wrote to {}.",
                        key_name(key),
                        key_name(other)
                    ),
                },
                Step::Session | Step::RealTime => {
                    let read = self.read_from(reader, writer)?;
                    let value = at(key, read.value);
                    Anomaly {
                        name: "future read",
                        words: format!("Future read: {first} read {value} before {second} began to write it."),
                    }
                }
            })
        })
    }

    fn lost_update(&self) -> Option<Anomaly> {
        self.pairs().filter(|(one, other)| one < other).find_map(|(one, other)| {
            let [first, second] = [one, other].map(|member| &self.members[member]);
            let wrote = |member: &Member<'a>, key: &str| {
                member.writes.iter().rev().find(|(written, _)| *written == key).map(|(_, value)| *value)
            };
            let is_same = |one: &Read<'a>, other: &Read<'a>| {
                let is_known = self.appends || matches!(one.source, Source::Initial | Source::Of(_));
                is_known && one.key == other.key && one.value == other.value
            };
            first.reads.iter().filter(|read| second.reads.iter().any(|other| is_same(read, other))).find_map(
                |read| {
                    let one_value = wrote(first, read.key)?;
                    let other_value = wrote(second, read.key)?;
                    let [one, other] = self.names([one, other]);
                    let value = at(read.key, read.value);
                    let verb = if self.appends { "appended to" } else { "wrote" };
                    let words = format!(
                        "Lost update: {one} and {other} both read {value}, and both then {verb} it ({} and {}). \
                         One of them must fail.",
                        cut(&one_value.to_string()),
                        cut(&other_value.to_string())
                    );
                    Some(Anomaly { name: "lost update", words })
                },
            )
        })
    }

    /// Finds a member that missed a write that comes before it. The most direct reason is used.
    fn late_read(&self) -> Option<Anomaly> {
        let missed = self.pairs().filter_map(|(reader, writer)| {
            let (read, newer) = self.missed(reader, writer)?;
            let path = self.path(writer, reader)?;
            let is_forbidden = match (self.family, self.steps[writer][path[1]]?) {
                (Family::OwnWrites, step) => path.len() == 2 && matches!(step, Step::Session),
                (Family::OwnReads, step) => matches!(step, Step::Saw(key) if key == read.key),
                _ => true,
            };
            is_forbidden.then_some((path, read, newer))
        });
        let (path, read, newer) = missed.min_by_key(|(path, ..)| path.len())?;
        let writer = path[0];
        let reader = *path.last()?;
        let [who, by] = [reader, writer].map(|member| client(self.members[member].operation));
        let seen = at(read.key, read.value);
        let newer = cut(&newer.to_string());
        let key = key_name(read.key);
        let stale =
            |words: String| Some(Anomaly { name: "stale read", words: format!("Stale read: {words}") });
        match path[..] {
            [_, _] => match (self.steps[writer][reader]?, self.appends) {
                (Step::Session, true) => {
                    stale(format!("{who} read {key} without the {newer} that it had appended earlier."))
                }
                (Step::Session, false) => stale(format!("{who} read {seen} after it had written {newer}.")),
                (Step::RealTime, true) => {
                    stale(format!("{who} read {key} without the {newer} that {by} had appended before."))
                }
                (Step::RealTime, false) => {
                    stale(format!("{who} read {seen} after {by} had written {newer}."))
                }
                (Step::Saw(other), _) if other == read.key => Some(Anomaly {
                    name: "non-repeatable read",
                    words: format!(
                        "Non-repeatable read: {who} read {key} twice, once with the {newer} of {by} and once in \
                         an older version."
                    ),
                }),
                (Step::Saw(other), _) => {
                    let [who, by] = self.names([reader, writer]);
                    let other = key_name(other);
                    Some(Anomaly {
                        name: "read skew (G-single)",
                        words: format!(
                            "Read skew (G-single): {who} saw what {by} wrote to {other}, but not the {newer} that \
                             it wrote to {key}."
                        ),
                    })
                }
            },
            // Somebody read the newer version first.
            [_, between, _] if !self.appends => {
                let saw = matches!(self.steps[writer][between]?, Step::Saw(key) if key == read.key);
                match self.steps[between][reader]? {
                    Step::Session if saw => {
                        stale(format!("{who} read {seen} after it had read the newer {newer}."))
                    }
                    Step::RealTime if saw => {
                        let first = client(self.members[between].operation);
                        stale(format!("{who} read {seen} after {first} had read the newer {newer}."))
                    }
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn write_skew(&self) -> Option<Anomaly> {
        self.pairs().filter(|(one, other)| one < other).find_map(|(one, other)| {
            let (first, _) = self.missed(one, other)?;
            let (second, _) = self.missed(other, one)?;
            let [one, other] = self.names([one, other]);
            let words = format!(
                "Write skew (G2-item): {one} read {} without the write of {other}, and {other} read {} without \
                 the write of {one}.",
                at(first.key, first.value),
                at(second.key, second.value)
            );
            Some(Anomaly { name: "write skew (G2-item)", words })
        })
    }

    fn long_fork(&self) -> Option<Anomaly> {
        let forks = |reader: usize, seen: usize, missed: usize| {
            self.saw(reader, seen).is_some() && self.missed(reader, missed).is_some()
        };
        self.pairs().find_map(|(one, other)| {
            let (first, second) = self
                .pairs()
                .find(|(first, second)| forks(*first, one, other) && forks(*second, other, one))?;
            let [first, second, one, other] = self.names([first, second, one, other]);
            let words = format!(
                "Long fork: {first} saw the write of {one} but not that of {other}, and {second} saw the write of \
                 {other} but not that of {one}."
            );
            Some(Anomaly { name: "long fork", words })
        })
    }
}

//! Histories of reads and writes with a known reads-from relation, because every value is written once. For
//! repeated values see [`super::ambiguous`].
//!
//! All models weaker than linearizability are checked on this form: sessions of transactions, each with its
//! writes and its reads from other transactions. A `get` or `put` is a transaction with one operation, and a
//! successful `cas` is one with a read and a write. Reads of a transaction's own writes, and values that it
//! overwrote itself, are checked here and then dropped.
//!
//! A transaction of unknown outcome is left out if no other transaction read from it, because it had no
//! visible effect. Otherwise it took effect. It comes after the earlier transactions of its session, but not
//! necessarily before the later ones: its client did not wait for it.

use std::collections::HashMap;

use serde_json::Value;

use crate::answer::Reason;
use crate::answer::explain::{at, client};
use crate::history::{History, Operation, OperationIndex, Outcome};
use crate::model::NEVER;
use rustc_hash::FxHashMap;

/// A transaction that took effect.
#[derive(Clone)]
pub(crate) struct Transaction {
    pub(crate) operation: OperationIndex,
    /// Chain of sequential transactions: a session, or a single operation of unknown outcome.
    pub(crate) chain: u32,
    /// Index in the chain.
    pub(crate) place: u32,
    /// Previous transaction of the session.
    pub(crate) previous: Option<u32>,
    pub(crate) invoke: u64,
    /// Return event; [`NEVER`] if the outcome is unknown.
    pub(crate) ret: u64,
    /// Reads of keys that the transaction had not written before, in order, without duplicates.
    pub(crate) reads: Vec<Read>,
    /// Keys that the transaction wrote.
    pub(crate) writes: Vec<u32>,
    /// The reads with their duplicates. Empty if there are no duplicates.
    pub(crate) repeating: Vec<Read>,
}

impl Transaction {
    /// Returns the reads with their duplicates. A repeated read is stale if a newer one came in between.
    pub(crate) fn each_read(&self) -> &[Read] {
        if self.repeating.is_empty() { &self.reads } else { &self.repeating }
    }

    fn add_read(&mut self, read: Read) {
        if !self.reads.contains(&read) {
            self.reads.push(read);
        } else if self.repeating.is_empty() {
            self.repeating.clone_from(&self.reads);
        }
        if !self.repeating.is_empty() {
            self.repeating.push(read);
        }
    }
}

/// A read of another transaction's write, or of the initial value (`from` is `None`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) key: u32,
    pub(crate) from: Option<u32>,
}

/// A history as transactions with their reads-from relation.
#[derive(Clone)]
pub(crate) struct Observed {
    /// The transactions, ordered by invocation.
    pub(crate) transactions: Vec<Transaction>,
    pub(crate) keys: Vec<String>,
    pub(crate) chains: usize,
    /// A read that violates every model: of a value that was never written, or only later by its reader.
    pub(crate) impossible: Option<Reason>,
    /// A read of a value whose writer failed.
    pub(crate) aborted: Option<Reason>,
    /// A read of a value that its writer overwrote in the same transaction.
    pub(crate) intermediate: Option<Reason>,
    /// A transaction that does not see its own writes.
    pub(crate) internal: Option<Reason>,
}

/// A read or a write within an operation.
pub(crate) enum Micro<'a> {
    Read(&'a str, Option<&'a Value>),
    Write(&'a str, &'a Value),
}

/// Writer of a value: the operation, and true if this was its last write of the key.
#[derive(Clone, Copy)]
struct Writer {
    operation: usize,
    last: bool,
}

/// Parses the reads and writes of an operation. Returns an error for other operations.
pub(crate) fn micros(operation: &Operation) -> Result<Vec<Micro<'_>>, String> {
    let call = &operation.call;
    let key = call.key.as_deref().unwrap_or_default();
    let reply = match &operation.outcome {
        Outcome::Ok(reply) => Some(reply),
        Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
    };
    let needs = || format!("`{}` needs a `value` which is not null", call.op);
    match &*call.op {
        "get" | "read" if reply.is_some_and(|reply| reply.value.is_none()) => {
            Err(format!("a `{}` that succeeded needs a `value`, null for none", call.op))
        }
        "get" | "read" => Ok(vec![Micro::Read(key, reply.and_then(|reply| reply.value.as_ref()))]),
        "put" | "write" => Ok(vec![Micro::Write(key, call.value.as_ref().ok_or_else(needs)?)]),
        "cas" if reply.is_some_and(|reply| reply.value == Some(Value::Bool(true))) => {
            let expect = call.expect.as_ref().ok_or("`cas` needs `expect`")?;
            Ok(vec![
                Micro::Read(key, Some(expect)),
                Micro::Write(key, call.value.as_ref().ok_or_else(needs)?),
            ])
        }
        "txn" => {
            let asked = call.more.get("ops").ok_or("`txn` needs `ops`")?;
            let answered = reply.and_then(|reply| reply.value.as_ref());
            let ops = answered.unwrap_or(asked).as_array().ok_or("the `ops` of a `txn` are an array")?;
            if answered.is_some() {
                check_matches_request(asked, ops)?;
            } else if reply.is_some() && ops.iter().any(|op| op[0] == "r" && op[2].is_null()) {
                return Err(
                    "a `txn` that succeeded needs its operations with reads filled in as its `value`".into(),
                );
            }
            ops.iter().map(|op| micro(op, reply.is_some())).collect()
        }
        other => Err(format!("`{other}` is neither a read nor a write of a complete value")),
    }
}

/// Returns an error unless a transaction's answer has all requested operations in their order, and no other
/// writes. Only the answer is checked against a model, so a read that it lacks would never be.
pub(crate) fn check_matches_request(asked: &Value, answered: &[Value]) -> Result<(), String> {
    let asked = asked.as_array().ok_or("the `ops` of a `txn` are an array")?;
    let is_write = |op: &&Value| op[0] == "append" || op[0] == "w";
    let lacks = |op| format!("a `txn` requested {op}, but its answer does not contain it at that place");
    let mut made = answered.iter().filter(is_write);
    if let Some(op) = asked.iter().filter(is_write).find(|op| made.next() != Some(op)) {
        return Err(lacks(op));
    }
    if let Some(op) = made.next() {
        return Err(format!("the answer of a `txn` has {op}, which was not requested"));
    }
    let mut rest = answered.iter();
    let missing = asked.iter().find(|op| !rest.any(|other| other[0] == op[0] && other[1] == op[1]));
    missing.map_or(Ok(()), |op| Err(lacks(op)))
}

fn micro(op: &Value, answered: bool) -> Result<Micro<'_>, String> {
    let wrong = || format!("expected [\"r\", key, value] or [\"w\", key, value], found {op}");
    let [function, key, value] = op.as_array().map(Vec::as_slice).ok_or_else(wrong)? else {
        return Err(wrong());
    };
    let key = key.as_str().ok_or_else(|| format!("a key is a string, found {key}"))?;
    match function.as_str() {
        Some("r") => Ok(Micro::Read(key, answered.then_some(value))),
        Some("w") if !value.is_null() => Ok(Micro::Write(key, value)),
        _ => Err(wrong()),
    }
}

/// A read with several possible writers.
pub(crate) struct Open {
    /// Index of the operation, and index of the read in it.
    pub(crate) read: (usize, usize),
    /// Operations that wrote the value, ordered by invocation; `None` for the initial value.
    pub(crate) from: Vec<Option<usize>>,
}

/// Chosen writer for each ambiguous read; `None` if the read is left out.
pub(crate) type Choice = HashMap<(usize, usize), Option<Option<usize>>>;

impl Observed {
    /// Determines the reads-from relation. The error says why it is not known.
    pub(crate) fn of(history: &History) -> Result<Observed, String> {
        let builder = Builder::of(history)?;
        match &builder.repeats {
            Some(why) => Err(why.clone()),
            None => builder.link(&Choice::new()),
        }
    }

    /// Determines the reads-from relation of a history with repeated values. `choice` has the writer for each
    /// read of [`Observed::open`].
    pub(crate) fn chosen(history: &History, choice: &Choice) -> Result<Observed, String> {
        Builder::of(history)?.link(choice)
    }

    /// Returns the reads with several possible writers.
    pub(crate) fn open(history: &History) -> Result<Vec<Open>, String> {
        let builder = Builder::of(history)?;
        let mut open = Vec::new();
        for (index, micros) in builder.parsed.iter().enumerate() {
            for (place, micro) in micros.iter().enumerate() {
                let Micro::Read(name, Some(value)) = micro else { continue };
                let key = builder.key_ids[*name];
                let own = |micro: &Micro<'_>| matches!(micro, Micro::Write(other, _) if other == name);
                let from = builder.candidates(index, key, value);
                if from.len() > 1 && !micros[..place].iter().any(own) {
                    open.push(Open { read: (index, place), from });
                }
            }
        }
        Ok(open)
    }

    /// Returns a subset of the transactions, without reads from the others. If the history satisfies a model
    /// of this module, the subset does too.
    pub(crate) fn part(&self, kept: &[u32]) -> Observed {
        let number: HashMap<u32, u32> = kept.iter().copied().zip(0..).collect();
        let transactions = kept.iter().map(|index| {
            let mut transaction = self.transactions[*index as usize].clone();
            while let Some(previous) = transaction.previous.filter(|previous| !number.contains_key(previous))
            {
                transaction.previous = self.transactions[previous as usize].previous;
            }
            transaction.previous = transaction.previous.map(|previous| number[&previous]);
            for reads in [&mut transaction.reads, &mut transaction.repeating] {
                reads.retain(|read| read.from.is_none_or(|from| number.contains_key(&from)));
                reads.iter_mut().for_each(|read| read.from = read.from.map(|from| number[&from]));
            }
            transaction
        });
        let mut part = Observed {
            transactions: transactions.collect(),
            keys: self.keys.clone(),
            chains: 0,
            impossible: None,
            aborted: None,
            intermediate: None,
            internal: None,
        };
        let mut chains: HashMap<u32, u32> = HashMap::new();
        for transaction in &mut part.transactions {
            let next = chains.len() as u32;
            transaction.chain = *chains.entry(transaction.chain).or_insert(next);
        }
        part.chains = chains.len();
        part
    }

    /// Returns a read of a value that never took effect, if there is one.
    pub(crate) fn unwritten(&self) -> Option<&Reason> {
        self.impossible.as_ref().or(self.aborted.as_ref())
    }

    /// Returns an anomaly that read committed and all stronger levels forbid, if there is one.
    pub(crate) fn broken(&self) -> Option<&Reason> {
        self.unwritten().or(self.internal.as_ref()).or(self.intermediate.as_ref())
    }

    /// Returns the pairs of transactions that are ordered by sessions or reads.
    pub(crate) fn causes(&self) -> impl Iterator<Item = (u32, u32)> + Clone {
        (0..).zip(&self.transactions).flat_map(|(index, transaction)| {
            let sources = transaction.reads.iter().filter_map(|read| read.from);
            transaction.previous.into_iter().chain(sources).map(move |from| (from, index))
        })
    }
}

/// Returns the reason why the order of a session is unknown: it has several open operations at once.
pub(crate) fn overlap(history: &History) -> Option<String> {
    let mut busy_until: FxHashMap<&str, u64> = FxHashMap::default();
    for operation in &history.operations {
        let name = operation.session.as_deref().unwrap_or(&operation.client);
        let until = operation.returned.map_or(0, |returned| returned.order);
        if busy_until.insert(name, until).is_some_and(|until| until > operation.invoked.order) {
            return Some(format!("{name} has several open operations at once, so their order is unknown"));
        }
    }
    None
}

struct Builder<'a> {
    history: &'a History,
    key_ids: FxHashMap<&'a str, u32>,
    keys: Vec<String>,
    /// The first writer of each value, usually the only one.
    writers: FxHashMap<(u32, &'a Value), Writer>,
    /// Further writers of the same value.
    further: FxHashMap<(u32, &'a Value), Vec<Writer>>,
    /// Error text for a repeated value.
    repeats: Option<String>,
    parsed: Vec<Vec<Micro<'a>>>,
}

impl<'a> Builder<'a> {
    fn of(history: &'a History) -> Result<Builder<'a>, String> {
        let mut builder = Builder {
            history,
            key_ids: FxHashMap::default(),
            keys: Vec::new(),
            writers: FxHashMap::default(),
            further: FxHashMap::default(),
            repeats: None,
            parsed: Vec::with_capacity(history.operations.len()),
        };
        builder.collect_writes()?;
        Ok(builder)
    }

    /// Returns all possible writers for a read.
    fn candidates(&self, reader: usize, key: u32, value: &'a Value) -> Vec<Option<usize>> {
        let initial = (*value == self.history.header.initial).then_some(None);
        let may = |writer: &&Writer| {
            let outcome = &self.history.operations[writer.operation].outcome;
            writer.operation != reader && !matches!(outcome, Outcome::Fail { .. })
        };
        let writers = self.writers.get(&(key, value)).into_iter();
        let writers = writers.chain(self.further.get(&(key, value)).into_iter().flatten()).filter(may);
        initial.into_iter().chain(writers.map(|writer| Some(writer.operation))).collect()
    }

    /// Returns the writer that a read is assumed to have read from, or `Ok(None)` for the initial value. The
    /// error means that the read is left out.
    fn source(
        &self,
        read: (usize, usize),
        key: u32,
        value: &'a Value,
        choice: &Choice,
    ) -> Result<Option<Writer>, ()> {
        let first = self.writers.get(&(key, value)).copied();
        let further = self.further.get(&(key, value));
        let chosen = match choice.get(&read) {
            Some(None) => return Err(()),
            Some(Some(chosen)) => Some(*chosen),
            // Use the only candidate, if there is just one.
            None if further.is_some() || *value == self.history.header.initial => {
                self.candidates(read.0, key, value).first().copied()
            }
            None => None,
        };
        let of = |operation: usize| {
            let mut all = first.iter().chain(further.into_iter().flatten());
            all.find(|writer| writer.operation == operation).copied()
        };
        Ok(match chosen {
            Some(chosen) => chosen.and_then(of),
            None => first,
        })
    }

    fn key(&mut self, name: &'a str) -> u32 {
        let next = self.keys.len() as u32;
        let id = *self.key_ids.entry(name).or_insert(next);
        if id == next {
            self.keys.push(name.to_owned());
        }
        id
    }

    fn collect_writes(&mut self) -> Result<(), String> {
        // Latest write of each key: operation and place.
        let mut last: Vec<Option<(usize, usize)>> = Vec::new();
        let mut keys: Vec<u32> = Vec::new();
        for (index, operation) in self.history.operations.iter().enumerate() {
            let failed_cas = &*operation.call.op == "cas";
            let failed = matches!(operation.outcome, Outcome::Fail { .. });
            // A failed comparison wrote nothing, and the value that it saw is unknown.
            let micros = if failed && failed_cas { Vec::new() } else { micros(operation)? };
            keys.clear();
            for (place, micro) in micros.iter().enumerate() {
                let name = match micro {
                    Micro::Read(key, _) | Micro::Write(key, _) => *key,
                };
                let key = self.key(name);
                keys.push(key);
                last.resize(self.keys.len(), None);
                if matches!(micro, Micro::Write(..)) {
                    last[key as usize] = Some((index, place));
                }
            }
            for (place, (micro, key)) in micros.iter().zip(&keys).enumerate() {
                let (Micro::Write(name, value), key) = (micro, *key) else { continue };
                let writer = Writer { operation: index, last: last[key as usize] == Some((index, place)) };
                let known = *self.writers.entry((key, *value)).or_insert(writer);
                if known.operation == index {
                    // If a transaction writes a value twice, its last write counts.
                    self.writers.insert((key, *value), writer);
                } else {
                    let further = self.further.entry((key, *value)).or_default();
                    further.retain(|known| known.operation != index);
                    further.push(writer);
                    self.repeats.get_or_insert_with(|| {
                        format!("{value} is written to {name:?} twice, so the writer of a read is ambiguous")
                    });
                }
                if **value == self.history.header.initial {
                    self.repeats.get_or_insert_with(|| {
                        format!("{value} is written to {name:?}, but is also its initial value")
                    });
                }
            }
            self.parsed.push(micros);
        }
        Ok(())
    }

    fn link(mut self, choice: &Choice) -> Result<Observed, String> {
        if let Some(why) = overlap(self.history) {
            return Err(why);
        }
        let operations = &self.history.operations;
        let parsed = std::mem::take(&mut self.parsed);
        // Find the transactions that took effect: all that succeeded, and those of unknown outcome that were
        // read from.
        let mut taken: Vec<bool> =
            operations.iter().map(|operation| matches!(operation.outcome, Outcome::Ok(_))).collect();
        let is_unknown = |operation: &Operation| matches!(operation.outcome, Outcome::Unknown { .. });
        let has_unknown = operations.iter().any(is_unknown);
        for (index, micros) in parsed.iter().enumerate().filter(|_| has_unknown) {
            for (place, micro) in micros.iter().enumerate() {
                let Micro::Read(key, Some(value)) = micro else { continue };
                let source = self.source((index, place), self.key_ids[*key], value, choice);
                let Ok(Some(writer)) = source else { continue };
                taken[writer.operation] |= is_unknown(&operations[writer.operation]);
            }
        }
        let mut number = vec![u32::MAX; operations.len()];
        let kept = (0..operations.len()).filter(|index| taken[*index]);
        kept.zip(0..).for_each(|(index, next)| number[index] = next);
        let mut observed = Observed {
            transactions: Vec::new(),
            keys: std::mem::take(&mut self.keys),
            chains: 0,
            impossible: None,
            aborted: None,
            intermediate: None,
            internal: None,
        };
        let mut sessions: FxHashMap<&str, Session> = FxHashMap::default();
        for (index, micros) in parsed.iter().enumerate() {
            let operation = &operations[index];
            let name = operation.session.as_deref().unwrap_or(&operation.client);
            let session = sessions.entry(name).or_default();
            if taken[index] {
                let mut transaction = session.place(operation, index, &mut observed.chains, number[index]);
                self.observe(index, micros, choice, &number, &mut transaction, &mut observed);
                observed.transactions.push(transaction);
            }
        }
        Ok(observed)
    }

    /// Adds the reads from other transactions and the writes. Records anomalies.
    fn observe(
        &self,
        index: usize,
        micros: &[Micro<'a>],
        choice: &Choice,
        number: &[u32],
        transaction: &mut Transaction,
        observed: &mut Observed,
    ) {
        // The latest values of the keys in `transaction.writes`.
        let mut own: Vec<&Value> = Vec::new();
        let place_of = |writes: &[u32], key: u32| writes.iter().position(|written| *written == key);
        let who = |operation: usize| client(&self.history.operations[operation]);
        let reason = |name: &'static str, other: Option<usize>, words: String| {
            Some(Reason::named(name, &[other.unwrap_or(index), index], &format!("{} {words}", who(index))))
        };
        for (place, micro) in micros.iter().enumerate() {
            let (name, value) = match micro {
                Micro::Write(name, value) => {
                    let key = self.key_ids[*name];
                    match place_of(&transaction.writes, key) {
                        Some(at) => own[at] = value,
                        None => {
                            transaction.writes.push(key);
                            own.push(value);
                        }
                    }
                    continue;
                }
                Micro::Read(name, Some(value)) => (*name, *value),
                Micro::Read(_, None) => continue,
            };
            let key = self.key_ids[name];
            if let Some(written) = place_of(&transaction.writes, key).map(|at| own[at]) {
                if written != value && observed.internal.is_none() {
                    let words = format!("wrote {} and then read {value} there.", at(name, written));
                    observed.internal = reason("internal inconsistency", None, words);
                }
                continue;
            }
            let Ok(writer) = self.source((index, place), key, value, choice) else { continue };
            let from = match writer {
                None if *value == self.history.header.initial => None,
                None => {
                    let words = format!("read {}, which nobody wrote.", at(name, value));
                    let found = || reason("garbage read", None, words);
                    observed.impossible = observed.impossible.take().or_else(found);
                    continue;
                }
                Some(writer) if number[writer.operation] == u32::MAX => {
                    let other = writer.operation;
                    let words = format!(
                        "read {}, but the write of it by {} had failed.",
                        at(name, value),
                        who(other)
                    );
                    let found = || reason("aborted read (G1a)", Some(other), words);
                    observed.aborted = observed.aborted.take().or_else(found);
                    continue;
                }
                Some(writer) if writer.operation == index => {
                    let words = format!("read {} before it wrote it itself.", at(name, value));
                    let found = || reason("future read", None, words);
                    observed.impossible = observed.impossible.take().or_else(found);
                    continue;
                }
                Some(writer) => {
                    if !writer.last && observed.intermediate.is_none() {
                        let other = writer.operation;
                        let words = format!(
                            "read {}, which {} then replaced in the same transaction.",
                            at(name, value),
                            who(other)
                        );
                        observed.intermediate = reason("intermediate read (G1b)", Some(other), words);
                    }
                    Some(number[writer.operation])
                }
            };
            transaction.add_read(Read { key, from });
        }
    }
}

#[derive(Default)]
struct Session {
    chain: Option<u32>,
    length: u32,
    last: Option<u32>,
}

impl Session {
    fn place(&mut self, operation: &Operation, index: usize, chains: &mut usize, number: u32) -> Transaction {
        let known = matches!(operation.outcome, Outcome::Ok(_));
        let previous = self.last;
        let mut new_chain = || {
            *chains += 1;
            *chains as u32 - 1
        };
        let (chain, place) = if known {
            let chain = *self.chain.get_or_insert_with(new_chain);
            self.length += 1;
            self.last = Some(number);
            (chain, self.length - 1)
        } else {
            (new_chain(), 0)
        };
        let ret = operation.returned.filter(|_| known).map_or(NEVER, |returned| returned.order);
        Transaction {
            operation: OperationIndex(index),
            chain,
            place,
            previous,
            invoke: operation.invoked.order,
            ret,
            reads: Vec::new(),
            writes: Vec::new(),
            repeating: Vec::new(),
        }
    }
}

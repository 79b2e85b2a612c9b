//! Sequential consistency of any object (Lamport 1979): one order of all operations that keeps the order of
//! each session, and in which every answer is correct. Real time does not matter.
//!
//! Unlike linearizability, sequential consistency is not a property of each key, so all parts are searched
//! together. The search is depth-first and takes one session's next operation at a time. Failed combinations
//! of positions and states are cached. Reads that fit are taken immediately, as in [`super::just_in_time`].
//! Registers whose values are written once use the faster [`crate::transactions::serial`] instead.
//!
//! An operation of unknown outcome comes after the earlier operations of its session. It may take effect at
//! any time after them, or never, because its client did not wait for it.

use std::collections::HashMap;

use super::limits::{Limits, OUT_OF_CONFIGURATIONS, OUT_OF_MEMORY, STOPPED};
use super::typed::{Decoded, Decoder, States};
use crate::Error;
use crate::answer::{Answer, Reason};
use crate::history::{History, OperationIndex, Outcome};
use crate::model::{Model, NEVER};
use rustc_hash::{FxHashMap, FxHashSet};

/// Number of steps between two calls of the stop callback.
const STOP_INTERVAL: u64 = 256;

struct Step {
    /// Number of the operation in the decoder.
    entry: u32,
    part: usize,
    operation: OperationIndex,
    read_only: bool,
}

/// The operations of one session, or a single operation of unknown outcome.
struct Chain {
    steps: Vec<Step>,
    /// Another chain, and the number of its steps that must come before this chain.
    after: Option<(usize, u32)>,
    optional: bool,
}

/// Checks sequential consistency by search.
pub(crate) fn decide<M: Model>(
    model: &M,
    history: &History,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Answer, Error> {
    decide_decoded(&mut Decoded::new(model), history, limits, stop)
}

fn decide_decoded(
    decoder: &mut dyn Decoder<'_>,
    history: &History,
    limits: &Limits,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Answer, Error> {
    let (operations, parts) = decode(decoder, history)?;
    let entries = decoder.take(&[], &[operations.len()]).pop().expect("there is one part");
    let read_only = |entry: u32| entries.is_read_only(entry);
    let chains = match chains(history, &operations, &parts, &read_only) {
        Ok(found) => found,
        Err(words) => return Ok(Answer::Unknown(words)),
    };
    let mut table = entries.states();
    let init = table.init();
    let mut search = Search {
        table: table.as_mut(),
        at: vec![0; chains.len()],
        chains,
        states: vec![init; parts.iter().max().map_or(0, |last| last + 1)],
        order: Vec::new(),
        failed: FxHashSet::default(),
        bytes: 0,
        best: 0,
        stuck: Vec::new(),
    };
    Ok(match search.run(limits, stop) {
        Ok(true) => {
            let order = search
                .order
                .iter()
                .map(|Taken { chain, place, .. }| search.chains[*chain].steps[*place].operation);
            Answer::ordered(
                order.collect(),
                "one order that respects the order of each session explains every answer",
            )
        }
        Ok(false) => {
            let mut operations = search.stuck;
            operations.sort_unstable();
            let words = format!(
                "All orders that respect the order of each session were tried. None explains more than {} \
                 operations: none of these can come next then.",
                search.best
            );
            Answer::No(Reason { operations, words, ..Reason::default() })
        }
        Err(what) => Answer::Unknown(format!("{what}; {} operations were put in order", search.best)),
    })
}

/// Decodes all operations except failed ones. Returns them with the numbers of the parts that they access.
fn decode(
    decoder: &mut dyn Decoder<'_>,
    history: &History,
) -> Result<(Vec<OperationIndex>, Vec<usize>), Error> {
    let mut operations = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        if matches!(operation.outcome, Outcome::Fail { .. }) {
            continue;
        }
        decoder.decode(operation, 0, NEVER).map_err(|problem| Error::NotOfThisObject {
            operation: index,
            call: operation.call.to_string(),
            problem,
        })?;
        operations.push(OperationIndex(index));
    }
    let divided = (0..operations.len()).all(|at| decoder.part(at).is_some());
    let mut names: FxHashMap<String, usize> = FxHashMap::default();
    let mut parts = Vec::with_capacity(operations.len());
    for at in 0..operations.len() {
        let next = names.len();
        let name = decoder.part(at).filter(|_| divided).unwrap_or_default();
        parts.push(*names.entry(name.to_owned()).or_insert(next));
    }
    Ok((operations, parts))
}

/// Arranges the operations in chains. The error says why this is not possible.
fn chains(
    history: &History,
    operations: &[OperationIndex],
    parts: &[usize],
    is_read_only: &dyn Fn(u32) -> bool,
) -> Result<Vec<Chain>, String> {
    let mut chains: Vec<Chain> = Vec::new();
    let mut sessions: HashMap<&str, (usize, u64)> = HashMap::new();
    for (entry, (index, part)) in (0..).zip(operations.iter().zip(parts)) {
        let operation = &history.operations[index.0];
        let name = operation.session.as_deref().unwrap_or(&operation.client);
        let known = matches!(operation.outcome, Outcome::Ok(_));
        let read_only = is_read_only(entry);
        let step = Step { entry, part: *part, operation: *index, read_only };
        let (chain, busy_until) = match sessions.get(name) {
            Some(known) => *known,
            None => {
                chains.push(Chain { steps: Vec::new(), after: None, optional: false });
                (chains.len() - 1, 0)
            }
        };
        if busy_until > operation.invoked.order {
            return Err(format!("{name} has several open operations at once, so their order is unknown"));
        }
        sessions.insert(name, (chain, operation.returned.map_or(0, |returned| returned.order)));
        if known {
            chains[chain].steps.push(step);
        } else if !read_only {
            let after = Some((chain, chains[chain].steps.len() as u32));
            chains.push(Chain { steps: vec![step], after, optional: true });
        }
    }
    Ok(chains)
}

/// A step that the search has taken.
struct Taken {
    chain: usize,
    /// Index in the chain.
    place: usize,
    /// The state before the step, if the step changed it.
    replaced: Option<u32>,
}

struct Search<'a> {
    table: &'a mut dyn States,
    chains: Vec<Chain>,
    at: Vec<u32>,
    /// Current state of each part, as its number in `table`.
    states: Vec<u32>,
    order: Vec<Taken>,
    failed: FxHashSet<Box<[u32]>>,
    /// Estimated memory in bytes, without the states.
    bytes: usize,
    best: usize,
    stuck: Vec<OperationIndex>,
}

impl Search<'_> {
    fn run(&mut self, limits: &Limits, stop: &mut dyn FnMut() -> bool) -> Result<bool, &'static str> {
        // Start of each frame in the order, and the next chain to try.
        let mut frames: Vec<(usize, usize)> = vec![(0, 0)];
        self.take_reads();
        let mut spent = 0u64;
        loop {
            if self
                .chains
                .iter()
                .zip(&self.at)
                .all(|(chain, at)| chain.optional || *at as usize == chain.steps.len())
            {
                return Ok(true);
            }
            spent += 1;
            if spent > limits.configurations_max {
                return Err(OUT_OF_CONFIGURATIONS);
            }
            if self.bytes + self.table.bytes() > limits.bytes_max {
                return Err(OUT_OF_MEMORY);
            }
            if spent.is_multiple_of(STOP_INTERVAL) && stop() {
                return Err(STOPPED);
            }
            let Some((_, next)) = frames.last_mut() else { return Ok(false) };
            if *next < self.chains.len() {
                let chain = *next;
                *next += 1;
                let before = self.order.len();
                if self.step(chain) {
                    self.take_reads();
                    if self.failed.contains(&self.key()) {
                        self.retreat(before);
                    } else {
                        frames.push((before, 0));
                    }
                }
                continue;
            }
            if self.order.len() >= self.best {
                self.best = self.order.len();
                self.stuck = self.open().collect();
            }
            let key = self.key();
            self.bytes += key.len() * 4 + 48;
            self.failed.insert(key);
            let (before, _) = frames.pop().expect("looked at above");
            self.retreat(before);
        }
    }

    fn open(&self) -> impl Iterator<Item = OperationIndex> {
        let required = self.chains.iter().zip(&self.at).filter(|(chain, _)| !chain.optional);
        required.filter_map(|(chain, at)| chain.steps.get(*at as usize)).map(|step| step.operation)
    }

    /// Takes the next operation of a chain. False if it does not fit.
    fn step(&mut self, chain: usize) -> bool {
        let Chain { steps, after, optional } = &self.chains[chain];
        let place = self.at[chain] as usize;
        let Some(Step { entry, part, .. }) = steps.get(place) else { return false };
        if after.is_some_and(|(other, length)| self.at[other] < length) {
            return false;
        }
        let entry = *entry;
        let part = *part;
        let optional = *optional;
        let before = self.states[part];
        let Some(next) = self.table.step(before, entry) else { return false };
        let replaced = if next == before {
            // An optional operation that changes nothing is not needed.
            if optional {
                return false;
            }
            None
        } else {
            self.states[part] = next;
            Some(before)
        };
        self.at[chain] += 1;
        self.order.push(Taken { chain, place, replaced });
        true
    }

    /// Takes every read that is next in its session and fits. In any completion of the order it could come
    /// first.
    fn take_reads(&mut self) {
        let mut chain = 0;
        while chain < self.chains.len() {
            let next = self.chains[chain].steps.get(self.at[chain] as usize);
            let taken = next.is_some_and(|step| step.read_only) && self.step(chain);
            chain += usize::from(!taken);
        }
    }

    fn retreat(&mut self, length: usize) {
        while self.order.len() > length {
            let Some(Taken { chain, place, replaced }) = self.order.pop() else { return };
            self.at[chain] -= 1;
            if let Some(state) = replaced {
                let part = self.chains[chain].steps[place].part;
                self.states[part] = state;
            }
        }
    }

    fn key(&self) -> Box<[u32]> {
        self.at.iter().chain(&self.states).copied().collect()
    }
}

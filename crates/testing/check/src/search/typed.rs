//! The boundary between the searches and the types of a model.
//!
//! The searches know operations and states only by number. So they are compiled once, and not for every
//! model. For each step, a search calls the model once.

use std::hash::BuildHasher;
use std::rc::Rc;

use super::just_in_time::{self, Answer, Budget, Timed};
use crate::history::Operation;
use crate::model::{Entry, Model, NEVER, Shortcut};
use rustc_hash::FxHashMap;

/// Estimated overhead of a hash map entry in bytes.
pub(super) const MAP_ENTRY_BYTES: usize = 64;

/// Decodes the operations of a history, and numbers them from 0.
pub(super) trait Decoder<'a> {
    /// Decodes the next operation. `invoke` and `ret` are the fields of its [`Entry`].
    fn decode(&mut self, operation: &Operation, invoke: u64, ret: u64) -> Result<(), String>;
    /// Returns the part of the object that an operation accesses; see [`Model::part`].
    fn part(&self, operation: usize) -> Option<&str>;
    /// Removes all operations from the decoder and divides them into parts of these sizes. `part_of` has the
    /// index of each operation's part; it is not used if there is one part. Operations keep their order.
    fn take(&mut self, part_of: &[usize], sizes: &[usize]) -> Vec<Box<dyn Operations + 'a>>;
}

/// Decoded operations that are searched together, by number.
pub(super) trait Operations: Sync {
    fn count(&self) -> usize;
    /// Returns invocation and return, as in [`Entry`].
    fn times(&self, operation: u32) -> (u64, u64);
    fn is_read_only(&self, operation: u32) -> bool;
    fn shortcut(&self, stop: &mut dyn FnMut() -> bool) -> Shortcut;
    fn strand(&self, operation: u32) -> Option<String>;
    /// True if `operation` may have caused the answer to `asked`.
    fn may_explain(&self, operation: u32, asked: u32) -> bool;
    /// True if operations can be set free; see [`Model::free_states`].
    fn supports_free(&self) -> bool;
    /// Searches for an order of all operations. If there is none, also describes the states at the end of the
    /// longest prefix that has one.
    fn search(&self, budget: &mut Budget<'_>) -> (Answer, Vec<String>);
    /// Searches for an order of the `kept` operations up to `cut`. The operations in `free` are free; `None`
    /// means that all others are removed. Returns `None` if the model does not support free operations.
    fn search_some(
        &self,
        kept: &[u32],
        free: Option<&[u32]>,
        cut: u64,
        budget: &mut Budget<'_>,
    ) -> Option<Answer>;
    /// Creates a table of states for another search.
    fn states(&self) -> Box<dyn States + '_>;
    /// Executes operations in this order. The error is the index of the first one whose answer is impossible,
    /// and the state before it.
    fn replay(&self, order: &[u32]) -> Result<(), (usize, String)>;
}

/// States that a search has reached, by number. Equal states have the same number.
pub(super) trait States {
    fn init(&mut self) -> u32;
    /// Returns the state after an operation, or `None` if its answer is impossible.
    fn step(&mut self, state: u32, operation: u32) -> Option<u32>;
    /// True if the operation's answer is possible.
    fn allows(&self, state: u32, operation: u32) -> bool;
    /// Estimated size in bytes.
    fn bytes(&self) -> usize;
}

/// The [`Decoder`] of a model.
pub(super) struct Decoded<'a, M: Model> {
    model: &'a M,
    entries: Vec<Entry<M>>,
}

impl<'a, M: Model> Decoded<'a, M> {
    pub(super) fn new(model: &'a M) -> Decoded<'a, M> {
        Decoded { model, entries: Vec::new() }
    }
}

impl<'a, M: Model + 'a> Decoder<'a> for Decoded<'a, M> {
    fn decode(&mut self, operation: &Operation, invoke: u64, ret: u64) -> Result<(), String> {
        let (op, answer) = self.model.decode_operation(operation).map_err(|error| error.0)?;
        self.entries.push(Entry { op, answer, invoke, ret });
        Ok(())
    }

    fn part(&self, operation: usize) -> Option<&str> {
        self.model.part(&self.entries[operation].op)
    }

    fn take(&mut self, part_of: &[usize], sizes: &[usize]) -> Vec<Box<dyn Operations + 'a>> {
        let model = self.model;
        let part = |entries| -> Box<dyn Operations + 'a> { Box::new(Typed { model, entries }) };
        let entries = std::mem::take(&mut self.entries);
        if sizes.len() == 1 {
            return vec![part(entries)];
        }
        let mut parts: Vec<Vec<Entry<M>>> = sizes.iter().map(|size| Vec::with_capacity(*size)).collect();
        for (entry, place) in entries.into_iter().zip(part_of) {
            parts[*place].push(entry);
        }
        parts.into_iter().map(part).collect()
    }
}

/// The [`Operations`] of a model.
struct Typed<'a, M: Model> {
    model: &'a M,
    entries: Vec<Entry<M>>,
}

impl<M: Model> Typed<'_, M> {
    fn entry(&self, operation: u32) -> &Entry<M> {
        &self.entries[operation as usize]
    }
}

impl<M: Model> Operations for Typed<'_, M> {
    fn count(&self) -> usize {
        self.entries.len()
    }

    fn times(&self, operation: u32) -> (u64, u64) {
        let Entry { invoke, ret, .. } = self.entry(operation);
        (*invoke, *ret)
    }

    fn is_read_only(&self, operation: u32) -> bool {
        let Entry { op, answer, .. } = self.entry(operation);
        self.model.is_read_only(op, answer.as_ref())
    }

    fn shortcut(&self, stop: &mut dyn FnMut() -> bool) -> Shortcut {
        self.model.shortcut(&self.entries, stop)
    }

    fn strand(&self, operation: u32) -> Option<String> {
        let Entry { op, answer, .. } = self.entry(operation);
        self.model.strand(op, answer.as_ref())
    }

    fn may_explain(&self, operation: u32, asked: u32) -> bool {
        let Entry { op, answer, .. } = self.entry(asked);
        self.model.may_explain(&self.entry(operation).op, op, answer.as_ref())
    }

    fn supports_free(&self) -> bool {
        self.model.free_states(&[], &[]).is_some()
    }

    fn search(&self, budget: &mut Budget<'_>) -> (Answer, Vec<String>) {
        let mut table = Table::new(self.model, &self.entries);
        let answer = table.search(Vec::new(), budget);
        let states = match &answer {
            Answer::Impossible(furthest) => furthest.states.as_slice(),
            Answer::Found(_) | Answer::Exhausted(..) => &[],
        };
        let states = states.iter().map(|state| self.model.describe(&table.states[*state as usize])).collect();
        (answer, states)
    }

    fn search_some(
        &self,
        kept: &[u32],
        free: Option<&[u32]>,
        cut: u64,
        budget: &mut Budget<'_>,
    ) -> Option<Answer> {
        let jumps = match free {
            None | Some([]) => Vec::new(),
            Some(free) => {
                let free: Vec<&M::Op> = free.iter().map(|index| &self.entry(*index).op).collect();
                let of_kept = |index: &u32| {
                    let entry = self.entry(*index);
                    (&entry.op, entry.answer.as_ref())
                };
                self.model.free_states(&free, &kept.iter().map(of_kept).collect::<Vec<_>>())?
            }
        };
        let until_cut = |index: &u32| {
            let Entry { op, answer, invoke, ret } = self.entry(*index);
            // An operation still open at the cut keeps its answer, but becomes optional.
            let ret = if *ret > cut { NEVER } else { *ret };
            Entry { op: op.clone(), answer: answer.clone(), invoke: *invoke, ret }
        };
        let mut entries: Vec<Entry<M>> = kept.iter().map(until_cut).collect();
        if free.is_none() {
            entries = self.model.narrow(entries, &self.entries);
        }
        Some(Table::new(self.model, &entries).search(jumps, budget))
    }

    fn states(&self) -> Box<dyn States + '_> {
        Box::new(Table::new(self.model, &self.entries))
    }

    fn replay(&self, order: &[u32]) -> Result<(), (usize, String)> {
        let mut state = self.model.init();
        for (at, operation) in order.iter().enumerate() {
            let Entry { op, answer, .. } = self.entry(*operation);
            let next = self.model.step(&state, op, answer.as_ref());
            state = next.ok_or_else(|| (at, format!("{state:?}")))?;
        }
        Ok(())
    }
}

/// The [`States`] of a model.
struct Table<'a, M: Model> {
    model: &'a M,
    entries: &'a [Entry<M>],
    states: Vec<Rc<M::State>>,
    ids: FxHashMap<Rc<M::State>, u32>,
    /// The last state that each entry led to. Most calls lead to the same state again, for instance after a
    /// write.
    led_to: Vec<u32>,
    bytes: usize,
}

impl<'a, M: Model> Table<'a, M> {
    fn new(model: &'a M, entries: &'a [Entry<M>]) -> Table<'a, M> {
        let led_to = vec![u32::MAX; entries.len()];
        Table { model, entries, states: Vec::new(), ids: FxHashMap::default(), led_to, bytes: 0 }
    }

    /// Searches for an order of all entries. Between two operations, the state may also change to one of
    /// `jumps`.
    fn search(&mut self, jumps: Vec<M::State>, budget: &mut Budget<'_>) -> Answer {
        self.bytes = self.entries.len() * (size_of::<Entry<M>>() + MAP_ENTRY_BYTES);
        let jumps: Vec<u32> = jumps.into_iter().map(|state| self.intern(state)).collect();
        let mut kinds = FxHashMap::default();
        let timed = |(index, entry): (u32, &Entry<M>)| {
            let read_only = self.model.is_read_only(&entry.op, entry.answer.as_ref());
            let is_optional = entry.ret == NEVER && !read_only;
            let kind = if is_optional { self.kind(index, &mut kinds) } else { index };
            Timed { invoke: entry.invoke, ret: entry.ret, read_only, kind }
        };
        let operations: Vec<Timed> = (0..).zip(self.entries).map(timed).collect();
        just_in_time::search(&operations, jumps, self, budget)
    }

    /// Returns the first entry with the same call and answer. `kinds` has all such first entries, by hash.
    fn kind(&self, index: u32, kinds: &mut FxHashMap<u64, Vec<u32>>) -> u32 {
        let Entry { op, answer, .. } = &self.entries[index as usize];
        let hash = kinds.hasher().hash_one((op, answer));
        let alike = kinds.entry(hash).or_default();
        let is_same = |first: &u32| {
            let first = &self.entries[*first as usize];
            first.op == *op && first.answer == *answer
        };
        let first = alike.iter().copied().find(is_same);
        first.unwrap_or_else(|| {
            alike.push(index);
            index
        })
    }

    fn intern(&mut self, state: M::State) -> u32 {
        if let Some(id) = self.ids.get(&state) {
            return *id;
        }
        self.bytes += self.model.state_bytes(&state) + MAP_ENTRY_BYTES;
        let id = u32::try_from(self.states.len()).expect("the budget of bytes keeps states below 2^32");
        let state = Rc::new(state);
        self.states.push(state.clone());
        self.ids.insert(state, id);
        id
    }
}

impl<M: Model> States for Table<'_, M> {
    fn init(&mut self) -> u32 {
        self.intern(self.model.init())
    }

    fn step(&mut self, state: u32, operation: u32) -> Option<u32> {
        let Entry { op, answer, .. } = &self.entries[operation as usize];
        let before = &self.states[state as usize];
        let after = self.model.step(before, op, answer.as_ref())?;
        if after == **before {
            return Some(state);
        }
        let guess = self.led_to[operation as usize];
        if self.states.get(guess as usize).is_some_and(|known| **known == after) {
            return Some(guess);
        }
        let id = self.intern(after);
        self.led_to[operation as usize] = id;
        Some(id)
    }

    fn allows(&self, state: u32, operation: u32) -> bool {
        let Entry { op, answer, .. } = &self.entries[operation as usize];
        self.model.allows(&self.states[state as usize], op, answer.as_ref())
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

//! Just-in-time search for a linearization of one part of an object.
//!
//! The search orders operations one at a time. The next one can be any operation that was invoked before the
//! earliest return among those not yet ordered (Wing and Gong 1993). A *configuration* is the set of
//! operations ordered so far, and the resulting state. Failed configurations are cached and not tried again
//! (Lowe 2017).
//!
//! Optimizations:
//!
//! - *Optional and required operations.* An operation is optional if it need not return: its outcome is
//!   unknown, or it was open when the history was cut. Each search step is a chain of optional operations
//!   followed by a required one. Optional operations after the last required one are not needed.
//! - *Reads first.* A required operation that never changes the state is ordered as soon as it can come next
//!   and fits. This is safe: in any completion it can be moved to the front without changing a state.
//! - *Minimal sets.* If no completion exists after using a set U of optional operations, none exists for the
//!   same required operations and state after using a superset of U. So failures are cached as minimal sets,
//!   and short chains are tried first.
//! - *Twins.* Among optional operations with the same call and answer, the one invoked first is used first.
//!   They are interchangeable, because none of them has to return.
//! - An optional operation that does not change the state is skipped.

use super::limits::Limits;
use super::typed::{MAP_ENTRY_BYTES, States};
use crate::model::{NEVER, sort_by_time};
use rustc_hash::FxHashMap;

/// Number of configurations between two calls of the stop callback.
const STOP_INTERVAL: u64 = 256;
/// Number of operations that may fail to fit between two calls of the stop callback.
const STOP_INTERVAL_MISSES: u64 = 4096;
/// Maximum number of states reported at the point where the search failed.
const STUCK_STATES_MAX: usize = 8;

/// Remaining budget, shared by all searches in one part.
pub(super) struct Budget<'a> {
    pub(super) configurations: u64,
    pub(super) bytes: usize,
    pub(super) stop: &'a mut dyn FnMut() -> bool,
    pub(super) spent: u64,
    /// Number of operations that were tried and did not fit.
    misses: u64,
    pub(super) bytes_peak: usize,
    /// The first limit that was reached. Never reset.
    pub(super) exhausted: Option<Exhausted>,
}

impl<'a> Budget<'a> {
    pub(super) fn new(limits: &Limits, stop: &'a mut dyn FnMut() -> bool) -> Budget<'a> {
        Budget::of(limits.configurations_max, limits.bytes_max, stop)
    }

    pub(super) fn of(configurations: u64, bytes: usize, stop: &'a mut dyn FnMut() -> bool) -> Budget<'a> {
        Budget { configurations, bytes, stop, spent: 0, misses: 0, bytes_peak: 0, exhausted: None }
    }

    /// Counts an operation that did not fit. One configuration can have millions: one for each pair of a
    /// chain and a candidate.
    fn miss(&mut self) {
        self.misses += 1;
        if self.misses.is_multiple_of(STOP_INTERVAL_MISSES) {
            self.is_stopped();
        }
    }

    /// Asks the caller if the check should end. Returns true if it has ever said so.
    pub(super) fn is_stopped(&mut self) -> bool {
        if (self.stop)() {
            self.exhausted = Some(Exhausted::Stopped);
        }
        self.exhausted == Some(Exhausted::Stopped)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exhausted {
    Configurations,
    Bytes,
    Stopped,
}

/// The longest prefix with an order: all operations that returned before `blocked` did.
#[derive(Debug)]
pub(super) struct Furthest {
    pub(super) order: Vec<u32>,
    pub(super) blocked: Option<u32>,
    pub(super) states: Vec<u32>,
}

#[derive(Debug)]
pub(super) enum Answer {
    /// An order of all required operations and some optional ones.
    Found(Vec<u32>),
    /// No order exists.
    Impossible(Furthest),
    /// A limit was reached first.
    Exhausted(Exhausted, Furthest),
}

/// An operation, with the fields that the search needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timed {
    pub(super) invoke: u64,
    pub(super) ret: u64,
    pub(super) read_only: bool,
    /// Equal for optional operations with the same call and answer.
    pub(super) kind: u32,
}

/// Searches for an order. The indices in the answer refer to `entries`. Between two operations, the state may
/// also change to one of `jumps`.
pub(super) fn search(
    entries: &[Timed],
    jumps: Vec<u32>,
    states: &mut dyn States,
    budget: &mut Budget<'_>,
) -> Answer {
    Search::new(entries, jumps, states).run(budget)
}

type Words = Box<[u64]>;

struct Required {
    invoke: u64,
    ret: u64,
    entry: u32,
    read_only: bool,
}

struct Optional {
    invoke: u64,
    entry: u32,
    /// Earlier optional operation with the same call, which must be used before this one.
    twin: Option<u32>,
}

/// A state that is reachable by optional operations alone.
struct Chain {
    state: u32,
    used: Vec<u32>,
}

struct Frame {
    /// Required operations that can be next, ordered by return.
    candidates: Vec<u32>,
    /// Earliest return among the required operations not yet ordered, and that operation.
    deadline: (u64, u32),
    state: u32,
    /// Length of `order` before this frame's step; backtracking truncates to it.
    ordered: usize,
    chains: Vec<Chain>,
    chained: bool,
    chain: usize,
    next: usize,
}

struct Search<'a> {
    states: &'a mut dyn States,
    required: Vec<Required>,
    optional: Vec<Optional>,
    /// Bit set of the required operations already ordered. All below `low` are.
    done: Vec<u64>,
    low: usize,
    /// All words of `done` from this index on are zero.
    high: usize,
    /// Bit set of the optional operations already used.
    used: Vec<u64>,
    /// Order so far: indices of required operations, and of optional ones with the `OPTIONAL` bit.
    order: Vec<u32>,
    frames: Vec<Frame>,
    jumps: Vec<u32>,
    /// Visited configurations: minimal sets of used optional operations, by required operations and state. An
    /// empty list stands for the empty set alone.
    tried: FxHashMap<Words, Vec<Words>>,
    /// Key of the current configuration in `tried`.
    key: Vec<u64>,
    /// Estimated memory in bytes, without the states.
    bytes: usize,
    best: Furthest,
    best_deadline: u64,
}

const OPTIONAL: u32 = 1 << 31;

/// Result of entering a configuration.
enum Entered {
    Complete,
    Known,
    Open,
}

impl<'a> Search<'a> {
    fn new(entries: &[Timed], jumps: Vec<u32>, states: &'a mut dyn States) -> Search<'a> {
        assert!(
            entries.len() < OPTIONAL as usize,
            "the reader's limits keep histories below 2^31 operations"
        );
        let mut by_invocation: Vec<u32> = (0..entries.len() as u32).collect();
        sort_by_time(&mut by_invocation, |index| entries[index as usize].invoke);
        let mut required = Vec::new();
        let mut optional = Vec::new();
        let mut twins: FxHashMap<u32, u32> = FxHashMap::default();
        for index in by_invocation {
            let Timed { invoke, ret, read_only, kind } = entries[index as usize];
            assert!(invoke < ret, "an operation returns after its invocation");
            if ret != NEVER {
                required.push(Required { invoke, ret, entry: index, read_only });
            } else if !read_only {
                let twin = twins.insert(kind, optional.len() as u32);
                optional.push(Optional { invoke, entry: index, twin });
            }
        }
        Search {
            states,
            done: vec![0; required.len() / 64 + 1],
            low: 0,
            high: 0,
            used: vec![0; optional.len() / 64 + 1],
            required,
            optional,
            order: Vec::new(),
            frames: Vec::new(),
            jumps,
            tried: FxHashMap::default(),
            key: Vec::new(),
            bytes: 0,
            best: Furthest { order: Vec::new(), blocked: None, states: Vec::new() },
            best_deadline: 0,
        }
    }

    fn run(mut self, budget: &mut Budget<'_>) -> Answer {
        let init = self.states.init();
        let mut entered = self.enter(init, 0);
        loop {
            if matches!(entered, Entered::Complete) {
                budget.bytes_peak = budget.bytes_peak.max(self.total_bytes());
                return Answer::Found(self.entry_order(&self.order));
            }
            self.charge(budget);
            let next = self.advance(budget);
            if let Some(why) = budget.exhausted {
                self.remember_furthest();
                return Answer::Exhausted(why, self.best);
            }
            match next {
                Some(next) => entered = next,
                None => {
                    budget.bytes_peak = budget.bytes_peak.max(self.total_bytes());
                    return Answer::Impossible(self.best);
                }
            }
        }
    }

    fn total_bytes(&self) -> usize {
        self.bytes + self.states.bytes()
    }

    /// Charges one configuration to the budget. False if a limit was reached.
    fn charge(&self, budget: &mut Budget<'_>) -> bool {
        budget.spent += 1;
        let bytes = self.total_bytes();
        budget.bytes_peak = budget.bytes_peak.max(bytes);
        if budget.exhausted.is_none() {
            budget.exhausted = if budget.spent > budget.configurations {
                Some(Exhausted::Configurations)
            } else if bytes > budget.bytes {
                Some(Exhausted::Bytes)
            } else {
                (budget.spent.is_multiple_of(STOP_INTERVAL) && (budget.stop)()).then_some(Exhausted::Stopped)
            };
        }
        budget.exhausted.is_none()
    }

    /// Takes the next untried step of the innermost frame, and pops frames that have none. `None` if the
    /// search is complete, or if a limit was reached.
    fn advance(&mut self, budget: &mut Budget<'_>) -> Option<Entered> {
        while budget.exhausted.is_none() {
            let frame = self.frames.last_mut()?;
            if frame.next < frame.candidates.len() {
                let candidate = frame.candidates[frame.next];
                frame.next += 1;
                let chain = frame.chained.then_some(frame.chain);
                let state = chain.map_or(frame.state, |chain| frame.chains[chain].state);
                let Some(next) = self.states.step(state, self.required[candidate as usize].entry) else {
                    budget.miss();
                    continue;
                };
                let ordered = self.order.len();
                if let Some(chain) = chain {
                    let used = self.frames[self.frames.len() - 1].chains[chain].used.clone();
                    used.into_iter().for_each(|optional| self.take_optional(optional));
                }
                self.take_required(candidate);
                return Some(self.enter(next, ordered));
            }
            if frame.chained {
                frame.chain += 1;
            } else {
                let chains = self.chains(budget);
                let frame = self.frames.last_mut().expect("looked at above");
                (frame.chains, frame.chained) = (chains, true);
            }
            let frame = self.frames.last_mut().expect("looked at above");
            frame.next = 0;
            if frame.chain >= frame.chains.len() {
                self.remember_furthest();
                let frame = self.frames.pop().expect("looked at above");
                self.bytes -= frame.chains.iter().map(Chain::bytes).sum::<usize>();
                self.retreat(frame.ordered);
            }
        }
        None
    }

    /// Enters the current configuration. Pushes a frame if the configuration is new; otherwise truncates the
    /// order to `ordered`.
    fn enter(&mut self, state: u32, ordered: usize) -> Entered {
        let (candidates, deadline) = loop {
            let (window, deadline) = self.window();
            if window.is_empty() {
                return Entered::Complete;
            }
            let before = self.order.len();
            for index in &window {
                let Required { read_only, entry, .. } = self.required[*index as usize];
                if read_only && self.states.allows(state, entry) {
                    self.take_required(*index);
                }
            }
            if self.order.len() == before {
                break (window, deadline);
            }
        };
        if !self.is_new(state) {
            self.retreat(ordered);
            return Entered::Known;
        }
        self.frames.push(Frame {
            candidates,
            deadline,
            state,
            ordered,
            chains: Vec::new(),
            chained: false,
            chain: 0,
            next: 0,
        });
        Entered::Open
    }

    /// Returns the required operations that can be next, ordered by return, and the earliest return.
    fn window(&self) -> (Vec<u32>, (u64, u32)) {
        let mut window = Vec::new();
        let mut deadline = (NEVER, u32::MAX);
        // Operations are ordered by invocation. So a later entry cannot return before an earlier one was
        // invoked, and all operations added to the window stay valid.
        for index in self.low..self.required.len() {
            let required = &self.required[index];
            if required.invoke > deadline.0 {
                break;
            }
            if !has(&self.done, index) {
                window.push(index as u32);
                deadline = deadline.min((required.ret, index as u32));
            }
        }
        window.sort_unstable_by_key(|index| self.required[*index as usize].ret);
        (window, deadline)
    }

    /// Adds the configuration to the cache. False if it or a better one is already there.
    fn is_new(&mut self, state: u32) -> bool {
        let from = self.low / 64;
        while self.high > from && self.done[self.high - 1] == 0 {
            self.high -= 1;
        }
        let to = self.high.max(from);
        self.key.clear();
        self.key.push((self.low as u64) << 32 | u64::from(state));
        self.key.extend_from_slice(&self.done[from..to]);
        let used_words = self.used.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        let used = &self.used[..used_words];
        let bytes = size_of_val(used) + size_of::<Words>();
        match self.tried.get_mut(self.key.as_slice()) {
            // The empty set is a subset of every other one.
            Some(sets) if sets.is_empty() => return false,
            Some(sets) => {
                if sets.iter().any(|set| is_subset(set, used)) {
                    return false;
                }
                let before = sets.len();
                sets.retain(|set| !is_subset(used, set));
                // The removed sets have about the same size as the new one.
                self.bytes = (self.bytes + bytes).saturating_sub((before - sets.len()) * bytes);
                if !used.is_empty() {
                    sets.push(used.into());
                }
            }
            None => {
                self.bytes += MAP_ENTRY_BYTES + self.key.len() * 8 + bytes;
                let sets: Vec<Words> = if used.is_empty() { Vec::new() } else { vec![used.into()] };
                self.tried.insert(self.key.as_slice().into(), sets);
            }
        }
        true
    }

    /// Finds all states that are reachable from the innermost frame by optional operations alone, with
    /// minimal sets of operations, shortest first. Incomplete if the budget runs out.
    fn chains(&mut self, budget: &mut Budget<'_>) -> Vec<Chain> {
        let frame = self.frames.last().expect("called with a frame");
        let deadline = frame.deadline.0;
        let open: Vec<u32> = (0..self.optional.len() as u32)
            .take_while(|index| self.optional[*index as usize].invoke < deadline)
            .filter(|index| !has(&self.used, *index as usize))
            .collect();
        if open.is_empty() && self.jumps.is_empty() {
            return Vec::new();
        }
        // The empty chain comes first, so that returning to the frame's own state counts as useless.
        let mut chains = vec![Chain { state: frame.state, used: Vec::new() }];
        let mut by_state: FxHashMap<u32, Vec<usize>> = FxHashMap::default();
        by_state.insert(frame.state, vec![0]);
        for state in &self.jumps {
            by_state.entry(*state).or_insert_with(|| {
                chains.push(Chain { state: *state, used: Vec::new() });
                vec![chains.len() - 1]
            });
        }
        self.bytes += chains[1..].iter().map(Chain::bytes).sum::<usize>();
        let mut next = 0;
        while !open.is_empty() && next < chains.len() && self.charge(budget) {
            let state = chains[next].state;
            for optional in &open {
                let Optional { entry, twin, .. } = self.optional[*optional as usize];
                let used = &chains[next].used;
                let twin_waits =
                    twin.is_some_and(|twin| !has(&self.used, twin as usize) && !used.contains(&twin));
                if twin_waits || used.contains(optional) {
                    continue;
                }
                let Some(after) = self.states.step(state, entry).filter(|after| *after != state) else {
                    continue;
                };
                let known = by_state.entry(after).or_default();
                let used = &chains[next].used;
                let dominated =
                    |chain: &usize| chains[*chain].used.iter().all(|u| u == optional || used.contains(u));
                if known.iter().any(dominated) {
                    continue;
                }
                let mut longer = Vec::with_capacity(used.len() + 1);
                longer.extend_from_slice(used);
                longer.push(*optional);
                known.push(chains.len());
                let chain = Chain { state: after, used: longer };
                self.bytes += chain.bytes();
                chains.push(chain);
            }
            next += 1;
        }
        chains.remove(0);
        chains
    }

    fn take_required(&mut self, index: u32) {
        set(&mut self.done, index as usize);
        self.high = self.high.max(index as usize / 64 + 1);
        while self.low < self.required.len() && has(&self.done, self.low) {
            self.low += 1;
        }
        self.order.push(index);
    }

    fn take_optional(&mut self, index: u32) {
        set(&mut self.used, index as usize);
        self.order.push(index | OPTIONAL);
    }

    /// Truncates the order to this length and undoes the removed operations.
    fn retreat(&mut self, ordered: usize) {
        while self.order.len() > ordered {
            let last = self.order.pop().expect("longer than `ordered`");
            if last & OPTIONAL != 0 {
                clear(&mut self.used, (last & !OPTIONAL) as usize);
            } else {
                clear(&mut self.done, last as usize);
                self.low = self.low.min(last as usize);
            }
        }
    }

    /// Records the innermost frame if no other frame got further.
    fn remember_furthest(&mut self) {
        let Some(frame) = self.frames.last() else { return };
        let (deadline, blocked) = frame.deadline;
        if deadline > self.best_deadline {
            self.best_deadline = deadline;
            let order = self.entry_order(&self.order);
            let blocked = Some(self.required[blocked as usize].entry);
            self.best = Furthest { order, blocked, states: Vec::new() };
        }
        if deadline == self.best_deadline {
            let states = std::iter::once(frame.state).chain(frame.chains.iter().map(|chain| chain.state));
            for state in states {
                if self.best.states.len() < STUCK_STATES_MAX && !self.best.states.contains(&state) {
                    self.best.states.push(state);
                }
            }
        }
    }

    fn entry_order(&self, order: &[u32]) -> Vec<u32> {
        let entry = |index: u32| match index & OPTIONAL {
            0 => self.required[index as usize].entry,
            _ => self.optional[(index & !OPTIONAL) as usize].entry,
        };
        order.iter().map(|index| entry(*index)).collect()
    }
}

impl Chain {
    fn bytes(&self) -> usize {
        size_of::<Chain>() + self.used.len() * size_of::<u32>()
    }
}

fn has(bits: &[u64], index: usize) -> bool {
    bits[index / 64] & (1 << (index % 64)) != 0
}

fn set(bits: &mut [u64], index: usize) {
    bits[index / 64] |= 1 << (index % 64);
}

fn clear(bits: &mut [u64], index: usize) {
    bits[index / 64] &= !(1 << (index % 64));
}

/// True if `large` contains all bits of `small`. Missing words are zero.
fn is_subset(small: &[u64], large: &[u64]) -> bool {
    small.iter().enumerate().all(|(index, word)| word & !large.get(index).copied().unwrap_or(0) == 0)
}

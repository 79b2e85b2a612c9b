//! The breadth-first search. All threads finish one depth before any begins the next, so the first violation
//! has a shortest schedule, and the number of states does not depend on the number of threads.

use crate::model::{Bounds, Broken, REQUESTS_MAX};
use crate::run::{Action, Run, Step, Stop};
use crate::state::{Act, Key, State};
use crate::tables::{CACHE_BYTES, Dead, Kind, LetterId, Lookup, Map, Tables, map_bytes};
use rustc_hash::FxBuildHasher;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use synod_protocols::{NodeId, Rng};

/// Number of independently locked parts of the set of states.
const SHARDS: usize = 256;
/// Number of states that a thread takes at once, and between two checks of the limits.
const CHUNK: usize = 128;
/// Maximum number of steps in one schedule of the audit.
const AUDIT_DEPTH_MAX: usize = 200;

/// Resources of a search.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    /// Number of threads, including the caller's.
    pub threads: usize,
    /// Estimated memory at which the search stops, in bytes. Default 4 GiB.
    pub memory_bytes_max: usize,
    /// Number of steps in the audit of the fingerprints. Default 20,000.
    pub audit_steps: usize,
    /// True if the search uses its [reductions](crate#reductions). Default true.
    pub is_reduced: bool,
    /// Called often, on the caller's thread. The search stops when it returns false.
    pub watch: &'a (dyn Fn(&Coverage) -> bool + Sync),
    /// Called first on each new thread.
    pub on_thread: &'a (dyn Fn() + Sync),
}

/// Uses all cores.
impl Default for Search<'_> {
    fn default() -> Self {
        Search {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes_max: usize::try_from(4u64 << 30).unwrap_or(usize::MAX),
            audit_steps: 20_000,
            is_reduced: true,
            watch: &|_| true,
            on_thread: &|| {},
        }
    }
}

/// The part of a model that a search has visited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Number of states whose steps were all taken.
    pub states: usize,
    /// Number of different states of the members and the monitor, without the network and the budgets.
    pub configurations: usize,
    /// All schedules up to this length were checked.
    pub depth: usize,
    /// Number of values that were told apart only by a 64-bit fingerprint.
    pub fingerprints: usize,
    /// Estimated memory in use, in bytes.
    pub memory_bytes: usize,
    /// Situations that the monitor has reported.
    pub situations: BTreeSet<&'static str>,
    /// The bounds without the requests that no member accepted, and with zero for each kind of fault that
    /// had no effect in any schedule.
    pub exercised: Bounds,
}

impl Coverage {
    /// Returns the probability that two different values had the same fingerprint, so that states were
    /// missed. It assumes that fingerprints behave like random numbers.
    pub fn collision_probability(&self) -> f64 {
        (self.fingerprints as f64).powi(2) / 2f64.powi(65)
    }
}

/// The reason why a search has no verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    /// It has reached [`Search::memory_bytes_max`].
    Memory,
    /// [`Search::watch`] has stopped it.
    Stopped,
    /// One member got more than 8,192 different messages.
    Messages,
    /// Two states with the same fingerprint have reacted differently to the described input.
    Fingerprint(String),
}

/// The end of a search.
pub enum Exploration {
    /// All states within the bounds were visited, and none violates an invariant.
    Complete,
    /// An invariant is violated in the last step of this run, on the real code. No violation needs fewer
    /// steps, if [echoes](crate#the-model) do not count.
    Violated(Box<Run>, Broken),
    /// No violation was found, but not all states were visited.
    Incomplete(Gap),
}

/// Continues a run in every way that the bounds allow.
///
/// # Panics
/// If there are too many requests, or the bounds have faults that the model does not, see [`Bounds`].
pub fn explore(start: &Run, bounds: &Bounds, search: &Search<'_>) -> (Exploration, Coverage) {
    let model = start.model();
    assert!(bounds.requests.len() <= REQUESTS_MAX, "an exploration has at most {REQUESTS_MAX} requests");
    match model.is_timely {
        true => assert!(bounds.pauses == 0 && bounds.stalls == 0, "a timely model has no pauses or stalls"),
        false => assert!(bounds.partitions == 0, "only a timely model has a bound on partitions"),
    }
    let tables = Mutex::new(Tables::default());
    let new_lookup = |_| Lookup::new(start, bounds, &tables);
    let mut lookups: Vec<Lookup<'_>> = (0..search.threads.max(1)).map(new_lookup).collect();
    let first = lookups[0].first(start, bounds);
    let mut visit = Visit {
        search,
        bounds,
        is_reduced: search.is_reduced && !model.is_timely,
        shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        frontier: Vec::new(),
        taken: AtomicUsize::new(0),
        states: AtomicUsize::new(0),
        configurations: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        depth: 0,
        end: OnceLock::new(),
    };
    visit.add(&mut lookups[0], first.clone(), None);
    while visit.end.get().is_none() && visit.begin_depth() {
        let (own, others) = lookups.split_first_mut().expect("there is a thread");
        let visit = &visit;
        std::thread::scope(|scope| {
            for lookup in others.iter_mut().take(visit.frontier.len() / CHUNK) {
                scope.spawn(move || {
                    (visit.search.on_thread)();
                    visit.work(lookup, false);
                });
            }
            visit.work(own, true);
        });
    }

    let lookup = &mut lookups[0];
    let mut coverage = visit.coverage(lookup);
    let exploration = match visit.end.take() {
        Some(End::Violation(origin)) => visit.counterexample(lookup, start, first, origin),
        Some(End::Gap(gap)) => Exploration::Incomplete(gap),
        None if lookup.tables().has_overflowed => Exploration::Incomplete(Gap::Messages),
        None => match audit(lookup, start, &first, search.audit_steps) {
            Ok(()) => Exploration::Complete,
            Err(gap) => Exploration::Incomplete(gap),
        },
    };
    if let Exploration::Incomplete(Gap::Messages | Gap::Fingerprint(_)) = exploration {
        // States of any depth may be missing.
        coverage.depth = 0;
    }
    (exploration, coverage)
}

/// A step from a stored state.
#[derive(Clone, Copy)]
struct Origin {
    shard: u8,
    entry: u32,
    act: Act,
}

struct Entry {
    /// `None` once a larger state covers it.
    state: Option<State>,
    origin: Option<Origin>,
}

#[derive(Default)]
struct Shard {
    entries: Vec<Entry>,
    /// The entries that nothing covers, each with its filter.
    by_key: Map<Key, Vec<([u64; 2], u32)>>,
    /// Number of entries at earlier depths.
    done: usize,
}

enum End {
    Violation(Origin),
    Gap(Gap),
}

struct Visit<'a> {
    search: &'a Search<'a>,
    bounds: &'a Bounds,
    is_reduced: bool,
    shards: Vec<Mutex<Shard>>,
    /// The states of the current depth, with their shard and entry.
    frontier: Vec<(u8, u32, State)>,
    /// Number of those that threads have taken.
    taken: AtomicUsize,
    states: AtomicUsize,
    configurations: AtomicUsize,
    bytes: AtomicUsize,
    /// Number of depths that have begun.
    depth: usize,
    end: OnceLock<End>,
}

impl Visit<'_> {
    /// Collects the states of the next depth. Returns false if there are none.
    fn begin_depth(&mut self) -> bool {
        self.frontier.clear();
        for (number, shard) in (0..=u8::MAX).zip(&mut self.shards) {
            let shard = shard.get_mut().expect("no thread has panicked");
            let new = (0..).zip(&shard.entries).skip(shard.done);
            self.frontier
                .extend(new.filter_map(|(index, entry)| Some((number, index, entry.state.clone()?))));
            shard.done = shard.entries.len();
        }
        self.taken.store(0, Relaxed);
        self.depth += usize::from(!self.frontier.is_empty());
        !self.frontier.is_empty()
    }

    fn work(&self, lookup: &mut Lookup<'_>, is_caller: bool) {
        let mut acts = Vec::new();
        while self.end.get().is_none() {
            let first = self.taken.fetch_add(CHUNK, Relaxed);
            let Some(rest @ [_, ..]) = self.frontier.get(first..) else { return };
            if let Some(gap) = self.limit(lookup, is_caller) {
                return drop(self.end.set(End::Gap(gap)));
            }
            for (shard, entry, state) in rest.iter().take(CHUNK) {
                lookup.acts(state, &mut acts);
                for (act, taken) in acts.drain(..) {
                    if self.is_reduced && lookup.is_echo(state, act, taken) {
                        continue;
                    }
                    let origin = Origin { shard: *shard, entry: *entry, act };
                    match lookup.after(state, act, taken) {
                        Ok(next) => self.add(lookup, next, Some(origin)),
                        Err(Dead::Beyond) => {}
                        Err(Dead::Violation) => return drop(self.end.set(End::Violation(origin))),
                    }
                }
            }
            lookup.tables().exercised.add(lookup.exercised, true);
            self.states.fetch_add(rest.len().min(CHUNK), Relaxed);
        }
    }

    fn limit(&self, lookup: &Lookup<'_>, is_caller: bool) -> Option<Gap> {
        let coverage = self.coverage(lookup);
        if lookup.tables().has_overflowed {
            Some(Gap::Messages)
        } else if coverage.memory_bytes > self.search.memory_bytes_max {
            Some(Gap::Memory)
        } else {
            (is_caller && !(self.search.watch)(&coverage)).then_some(Gap::Stopped)
        }
    }

    fn coverage(&self, lookup: &Lookup<'_>) -> Coverage {
        let tables = lookup.tables();
        let caches = self.search.threads * CACHE_BYTES.min(tables.bytes() / 8);
        Coverage {
            states: self.states.load(Relaxed),
            configurations: self.configurations.load(Relaxed),
            depth: self.depth.saturating_sub(1),
            fingerprints: tables.fingerprints(),
            memory_bytes: self.bytes.load(Relaxed)
                + tables.bytes()
                + caches
                + 2 * size_of_val(&*self.frontier),
            situations: tables.reached.clone(),
            exercised: tables.exercised.of(self.bounds),
        }
    }

    fn shard(&self, number: u8) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(number)].lock().expect("no protocol runs under this lock")
    }

    /// Stores a state unless a stored one covers it.
    fn add(&self, lookup: &mut Lookup<'_>, mut state: State, origin: Option<Origin>) {
        let number = (FxBuildHasher.hash_one(state.key) >> 40) as u8;
        let covers =
            |one: &State, other: &State| if self.is_reduced { one.covers(other) } else { one == other };
        let within = |one: [u64; 2], other: [u64; 2]| (one[0] & !other[0]) | (one[1] & !other[1]) == 0;
        let is_covered = |shard: &Shard, state: &State| {
            let filter = state.filter();
            shard.by_key.get(&state.key).into_iter().flatten().any(|(other, index)| {
                let stored = || shard.entries[*index as usize].state.as_ref();
                within(filter, *other) && stored().is_some_and(|stored| covers(stored, state))
            })
        };
        if self.is_reduced {
            // A saturated state that covers this one also covers it after its echoes.
            if is_covered(&self.shard(number), &state) {
                return;
            }
            lookup.saturate(&mut state, |_, _, _| {});
        }
        let mut shard = self.shard(number);
        if is_covered(&shard, &state) {
            return;
        }

        let Shard { entries, by_key, .. } = &mut *shard;
        let size = |entries: &Vec<Entry>, by_key: &Map<_, _>| {
            entries.capacity() * size_of::<Entry>() + map_bytes(by_key)
        };
        let before = size(entries, by_key);
        let filter = state.filter();
        let peers = by_key.entry(state.key).or_insert_with(|| {
            self.configurations.fetch_add(1, Relaxed);
            Vec::with_capacity(1)
        });
        peers.retain(|(other, index)| {
            let stored = &mut entries[*index as usize].state;
            !within(*other, filter) || stored.take_if(|stored| covers(&state, stored)).is_none()
        });
        peers.push((filter, entries.len() as u32));
        let network =
            if Arc::strong_count(&state.network) == 1 { 32 + size_of_val(&*state.network) } else { 0 };
        let own = network + 2 * size_of_val(&peers[0]);
        entries.push(Entry { state: Some(state), origin });
        self.bytes.fetch_add((own + size(entries, by_key)).saturating_sub(before), Relaxed);
    }

    /// Runs the schedule of a violation on the real code.
    fn counterexample(
        &self,
        lookup: &mut Lookup<'_>,
        start: &Run,
        first: State,
        last: Origin,
    ) -> Exploration {
        let parent = |origin: &Origin| self.shard(origin.shard).entries[origin.entry as usize].origin;
        let path: Vec<Origin> = std::iter::successors(Some(last), parent).collect();
        let mut run = start.clone();
        for act in self.with_echoes(lookup, first, path.iter().rev().map(|origin| origin.act)) {
            let Some(step) = step_of(lookup, &run, act) else { break };
            match run.take(step) {
                Ok(()) => {}
                Err(Stop::Broken(broken)) => return Exploration::Violated(Box::new(run), broken),
                Err(Stop::Impossible) => break,
            }
        }
        Exploration::Incomplete(Gap::Fingerprint("a schedule that seemed to violate an invariant".into()))
    }

    /// Adds the echoes that a path needs, because it delivers their messages.
    fn with_echoes(
        &self,
        lookup: &mut Lookup<'_>,
        first: State,
        path: impl Iterator<Item = Act>,
    ) -> Vec<Act> {
        let mut all: Vec<(Act, Option<Vec<LetterId>>)> = Vec::new();
        let mut next = Ok(first);
        for act in path {
            let mut state = next.expect("only the last step is a violation");
            if self.is_reduced {
                lookup.saturate(&mut state, |echo, before, after| {
                    all.push((echo, Some(after.iter().copied().filter(|id| !before.contains(id)).collect())));
                });
            }
            all.push((act, None));
            let taken = lookup.step(state.key.members[usize::from(act.member)], act.kind, act.manner);
            next = lookup.after(&state, act, taken.expect("the search has taken this step"));
        }
        let mut needed: Vec<Act> = Vec::new();
        for (act, added) in all.into_iter().rev() {
            let is_delivered = |id: &LetterId| needed.iter().any(|later| later.kind == Kind::Receive(*id));
            if added.is_none_or(|added| added.iter().any(is_delivered)) {
                needed.push(act);
            }
        }
        needed.reverse();
        needed
    }
}

fn step_of(lookup: &Lookup<'_>, run: &Run, act: Act) -> Option<Step> {
    let action = match act.kind {
        Kind::Receive(id) => run.delivery(lookup.tables().letter(id))?.action,
        Kind::Request(index) => Action::Request(lookup.requests[usize::from(index)].clone()),
        Kind::Timeout => Action::Timeout,
        Kind::Sync => Action::Sync,
        Kind::Crash => Action::Crash,
        Kind::Restart => Action::Restart,
        Kind::Isolate => Action::Isolate,
    };
    let member = NodeId(u64::from(act.member) + 1);
    Some(Step { member, action, is_late: act.manner.is_late, is_stalled: act.manner.is_stalled })
}

/// Checks that equal fingerprints have equal successors. The tables hold the results of the first member with
/// each fingerprint. Random schedules reach others, which must have the same results.
fn audit(lookup: &mut Lookup<'_>, start: &Run, first: &State, mut steps: usize) -> Result<(), Gap> {
    let mut rng = Rng::new(1);
    let mut acts = Vec::new();
    while steps > 0 {
        let mut state = first.clone();
        let mut members = start.members.clone();
        let mut monitor = Arc::clone(&start.monitor);
        for _ in 0..AUDIT_DEPTH_MAX {
            steps = steps.saturating_sub(1);
            lookup.acts(&state, &mut acts);
            // Most steps are echoes, so the walk would rarely get anywhere if it chose among all.
            if rng.chance(3, 4) {
                acts.retain(|(act, taken)| !lookup.is_echo(&state, *act, *taken));
            }
            let Some((act, taken)) = acts.get(rng.below(acts.len().max(1) as u64) as usize).copied() else {
                break;
            };

            let index = usize::from(act.member);
            let input = match act.kind {
                Kind::Receive(id) => lookup.tables().letter(id).name.to_owned(),
                other => format!("{other:?}"),
            };
            let differs = || Gap::Fingerprint(format!("{input} at n{}", index + 1));
            let real = lookup.compute(&members[index], act.kind, act.manner);
            let (_, member) = real.filter(|(real, _)| *real == taken).ok_or_else(differs)?;
            if let Some(now) = lookup.time_of(&state, act) {
                members.iter_mut().for_each(|member| *member = lookup.advance(member, now).1);
            }
            members[index] = member;
            state = match lookup.after(&state, act, taken) {
                Ok(next) => next,
                Err(Dead::Beyond) => break,
                Err(Dead::Violation) => return Err(differs()),
            };
            if let Some(observations) = taken.observations {
                let real = lookup.compute_check(&monitor, act.member, observations);
                monitor = real.ok().filter(|(real, _)| *real == state.key.monitor).ok_or_else(differs)?.1;
            }
        }
    }
    Ok(())
}

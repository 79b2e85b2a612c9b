//! Numbers for members, monitors and messages, and the stored results of their steps.

use crate::exercised::Exercised;
use crate::model::member::{Input, Letter, Manner, Node, Reaction};
use crate::model::{AnyMonitor, Bounds, Model, Observations};
use crate::run::Run;
use rustc_hash::FxBuildHasher;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard};
use synod_protocols::{NodeId, Time};

pub(crate) type Map<K, V> = HashMap<K, V, FxBuildHasher>;

/// Number of a message. The upper bits are the index of its receiver.
pub(crate) type LetterId = u16;
const LETTER_BITS: u32 = 13;

/// Maximum number of results in each cache of a thread. A full cache is emptied.
const CACHED_MAX: usize = 400_000;
/// Upper estimate of the size of a thread's caches.
pub(crate) const CACHE_BYTES: usize = 64 << 20;
/// Estimated size of a member, and of a monitor or an observation, with their allocations.
const MEMBER_BYTES: usize = 4 << 10;
const MONITOR_BYTES: usize = 1 << 10;

/// Returns the index of a message's receiver.
pub(crate) fn receiver(letter: LetterId) -> u8 {
    (letter >> LETTER_BITS) as u8
}

/// An input, by numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Receive(LetterId),
    Timeout,
    Request(u8),
    Sync,
    Crash,
    Restart,
    Isolate,
}

/// The result of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Move {
    /// The member's next state; `None` if the protocol has panicked.
    pub(crate) next: Option<u32>,
    pub(crate) observations: Option<u32>,
    /// Number of the set of messages that were sent.
    pub(crate) sent: u32,
    /// Index of the sender, if the input is a message.
    pub(crate) from: u8,
    pub(crate) could_stall: bool,
    pub(crate) minds_pause: bool,
}

/// The reason why a step leads to no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dead {
    Violation,
    /// It would exceed the bound on elections.
    Beyond,
}

/// Values that are numbered in the order of their appearance.
pub(crate) struct Numbered<K, V> {
    numbers: Map<K, u32>,
    pub(crate) values: Vec<V>,
}

impl<K, V> Default for Numbered<K, V> {
    fn default() -> Self {
        Numbered { numbers: Map::default(), values: Vec::new() }
    }
}

impl<K: Hash + Eq, V> Numbered<K, V> {
    pub(crate) fn number(&mut self, key: K, value: V) -> u32 {
        *self.numbers.entry(key).or_insert_with(|| {
            self.values.push(value);
            self.values.len() as u32 - 1
        })
    }
}

/// The tables that all threads share.
#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) members: Numbered<u64, Arc<dyn Node>>,
    pub(crate) monitors: Numbered<u64, Arc<dyn AnyMonitor>>,
    observations: Numbered<u64, Observations>,
    /// The messages for each receiver.
    letters: [Numbered<Letter, Letter>; crate::MEMBERS_MAX],
    sets: Numbered<Arc<[LetterId]>, Arc<[LetterId]>>,
    moves: Map<(u32, Kind, Manner), Option<Move>>,
    checks: Map<(u32, u8, u32), Result<u32, Dead>>,
    pub(crate) reached: BTreeSet<&'static str>,
    pub(crate) exercised: Exercised,
    /// True if a message got no number, and was dropped. The search must then stop.
    pub(crate) has_overflowed: bool,
}

impl Tables {
    pub(crate) fn letter(&self, id: LetterId) -> &Letter {
        &self.letters[usize::from(receiver(id))].values[usize::from(id) % (1 << LETTER_BITS)]
    }

    /// Returns the numbers of messages in ascending order. Messages to unknown members are lost.
    pub(crate) fn set(
        &mut self,
        model: &Model,
        letters: impl IntoIterator<Item = Letter>,
    ) -> Arc<[LetterId]> {
        let mut ids = BTreeSet::new();
        for letter in letters.into_iter().filter(|letter| model.ids().any(|id| id == letter.to)) {
            let to = letter.to.0 as u16 - 1;
            match self.letters[usize::from(to)].number(letter.clone(), letter) {
                number if number >> LETTER_BITS == 0 => drop(ids.insert(to << LETTER_BITS | number as u16)),
                _ => self.has_overflowed = true,
            }
        }
        ids.into_iter().collect()
    }

    /// Returns the number of values that are identified by a fingerprint.
    pub(crate) fn fingerprints(&self) -> usize {
        self.members.values.len() + self.monitors.values.len() + self.observations.values.len()
    }

    /// Returns an estimate of the memory in use, with room for the maps to double.
    pub(crate) fn bytes(&self) -> usize {
        self.members.values.len() * MEMBER_BYTES
            + (self.monitors.values.len() + self.observations.values.len()) * MONITOR_BYTES
            + 3 * (map_bytes(&self.moves) + map_bytes(&self.checks))
    }
}

pub(crate) fn map_bytes<K, V>(map: &Map<K, V>) -> usize {
    map.capacity() * 8 / 7 * (size_of::<(K, V)>() + 1)
}

/// One thread's access to the tables. It runs the real code for results that are missing.
pub(crate) struct Lookup<'a> {
    pub(crate) model: &'a Model,
    pub(crate) requests: &'a [String],
    elections_max: usize,
    /// The steps of this thread, which the search adds to the tables from time to time.
    pub(crate) exercised: Exercised,
    tables: &'a Mutex<Tables>,
    moves: Map<(u32, Kind, Manner), Option<Move>>,
    checks: Map<(u32, u8, u32), Result<u32, Dead>>,
    sets: Vec<Box<[LetterId]>>,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(start: &'a Run, bounds: &'a Bounds, tables: &'a Mutex<Tables>) -> Lookup<'a> {
        let elections_max =
            bounds.elections.map_or(usize::MAX, |more| start.monitor.elections() + usize::from(more));
        Lookup {
            model: start.model(),
            requests: &bounds.requests,
            elections_max,
            exercised: Exercised::default(),
            tables,
            moves: Map::default(),
            checks: Map::default(),
            sets: Vec::new(),
        }
    }

    pub(crate) fn tables(&self) -> MutexGuard<'a, Tables> {
        self.tables.lock().expect("no protocol runs under this lock")
    }

    pub(crate) fn member(&self, member: u32) -> Arc<dyn Node> {
        Arc::clone(&self.tables().members.values[member as usize])
    }

    /// Returns the messages of a move, in ascending order.
    pub(crate) fn sent(&self, taken: Move) -> &[LetterId] {
        &self.sets[taken.sent as usize]
    }

    /// Returns the result of an input, or `None` if it is impossible.
    #[inline]
    pub(crate) fn step(&mut self, member: u32, kind: Kind, manner: Manner) -> Option<Move> {
        match self.moves.get(&(member, kind, manner)) {
            Some(known) => *known,
            None => self.learn_step(member, kind, manner),
        }
    }

    #[cold]
    fn learn_step(&mut self, member: u32, kind: Kind, manner: Manner) -> Option<Move> {
        let key = (member, kind, manner);
        let known = self.tables().moves.get(&key).copied();
        let found = known.unwrap_or_else(|| {
            let computed = self.compute(&self.member(member), kind, manner).map(|(taken, _)| taken);
            *self.tables().moves.entry(key).or_insert(computed)
        });
        if found.is_some_and(|taken| taken.sent as usize >= self.sets.len()) {
            let tables = self.tables();
            self.sets.extend(tables.sets.values[self.sets.len()..].iter().map(|set| Box::from(&**set)));
        }
        remember(&mut self.moves, key, found)
    }

    /// Runs the real code. Returns its result by numbers, and the member after it.
    pub(crate) fn compute(
        &self,
        member: &Arc<dyn Node>,
        kind: Kind,
        manner: Manner,
    ) -> Option<(Move, Arc<dyn Node>)> {
        let mut from = 0;
        let letter;
        let input = match kind {
            Kind::Receive(id) => {
                letter = self.tables().letter(id).clone();
                from = letter.from.0 as u8 - 1;
                Input::Receive(&letter)
            }
            Kind::Request(index) => Input::Request(&self.requests[usize::from(index)]),
            Kind::Timeout => Input::Timeout,
            Kind::Sync => Input::Sync,
            Kind::Crash => Input::Crash,
            Kind::Restart => Input::Start,
            Kind::Isolate => Input::Advance(member.now()),
        };
        let Ok(reaction) = member.try_react(self.model, input, manner, false) else {
            let sent = self.tables().sets.number(Arc::new([]), Arc::new([]));
            return Some((Move { sent, from, ..Move::default() }, Arc::clone(member)));
        };
        let Reaction { next, sent, observations, could_stall, .. } = reaction?;
        let minds_pause = manner == Manner::default() && member.minds_pause(self.model, input);
        let digest = next.digest(self.model);

        let mut tables = self.tables();
        let set = tables.set(self.model, sent);
        let taken = Move {
            next: Some(tables.members.number(digest, Arc::clone(&next))),
            observations: observations.map(|seen| tables.observations.number(seen.digest, seen)),
            sent: tables.sets.number(Arc::clone(&set), set),
            from,
            could_stall,
            minds_pause,
        };
        Some((taken, next))
    }

    /// Returns a member of a timely model at a later time, and its number.
    pub(crate) fn advance(&self, member: &Arc<dyn Node>, now: Time) -> (u32, Arc<dyn Node>) {
        let later = member.react(self.model, Input::Advance(now), Manner::default(), false);
        let later = later.expect("time always passes").next;
        let digest = later.digest(self.model);
        (self.tables().members.number(digest, Arc::clone(&later)), later)
    }

    /// Returns the monitor after some observations of the member with this index.
    #[inline]
    pub(crate) fn check(&mut self, monitor: u32, member: u8, observations: u32) -> Result<u32, Dead> {
        match self.checks.get(&(monitor, member, observations)) {
            Some(known) => *known,
            None => self.learn_check(monitor, member, observations),
        }
    }

    #[cold]
    fn learn_check(&mut self, monitor: u32, member: u8, observations: u32) -> Result<u32, Dead> {
        let key = (monitor, member, observations);
        let known = self.tables().checks.get(&key).copied();
        let found = known.unwrap_or_else(|| {
            let before = Arc::clone(&self.tables().monitors.values[monitor as usize]);
            let computed = self.compute_check(&before, member, observations).map(|(number, _)| number);
            *self.tables().checks.entry(key).or_insert(computed)
        });
        remember(&mut self.checks, key, found)
    }

    /// Runs the invariants. Returns the next monitor and its number.
    pub(crate) fn compute_check(
        &self,
        monitor: &Arc<dyn AnyMonitor>,
        member: u8,
        observations: u32,
    ) -> Result<(u32, Arc<dyn AnyMonitor>), Dead> {
        let seen = self.tables().observations.values[observations as usize].clone();
        let mut reached = Vec::new();
        let next =
            monitor.after(NodeId(u64::from(member) + 1), &seen, &mut reached).or(Err(Dead::Violation))?;
        if next.elections() > self.elections_max {
            return Err(Dead::Beyond);
        }
        let digest = next.digest();
        let mut tables = self.tables();
        tables.reached.extend(reached);
        tables.exercised.add(Exercised::ELECTION, next.elections() > monitor.elections());
        Ok((tables.monitors.number(digest, Arc::clone(&next)), next))
    }
}

fn remember<K: Hash + Eq, V: Copy>(cache: &mut Map<K, V>, key: K, value: V) -> V {
    if cache.len() == CACHED_MAX {
        cache.clear();
    }
    cache.insert(key, value);
    value
}

//! Calls that wait for a change of a key or a prefix in a keyspace.
//!
//! A call registers first, and then checks the versions for earlier changes. From then on, the keys that the
//! state reports as changed wake it, so an idle call costs nothing, and a write finds its calls by a search.
//! A call is woken once, and perhaps without a change. [`feed`] does the same for the keys of other groups.

pub(super) mod feed;

use super::tasks::Tasks;
use super::{Context, TaskId};
use crate::Machine;
use std::collections::{BTreeMap, BTreeSet};
use synod_keyspaces::{ChangedKeys, GroupId, KeyspaceId, Watched};
use synod_replica::Replica;
use synod_replica::model::ModelError;

type Index = BTreeMap<(KeyspaceId, Vec<u8>), BTreeSet<TaskId>>;

/// The waiting calls of a member.
#[derive(Default)]
pub(super) struct Watches {
    waiting: BTreeMap<TaskId, Watched>,
    by_key: Index,
    by_prefix: Index,
    /// The waiting calls that need another group.
    feeds: BTreeMap<GroupId, feed::Subscribers>,
    /// The recent changes of this group, for the feeds of other ones.
    recent: feed::Recent,
}

/// Makes the running call wait, unless its keys may have changed already. It must [`end`] the wait.
pub(super) fn begin(cx: &mut Context<'_>, watched: Watched) -> Result<(), ModelError> {
    let state = cx.state().keyspaces();
    if state.may_have_changed(&watched, &mut 0)? {
        return Ok(());
    }

    let call = cx.id();
    for group in state.other_owners(&watched) {
        feed::subscribe(cx, group);
    }
    let watches = &mut cx.services.watches;
    let (index, place) = watches.place_of(&watched);
    index.entry(place).or_default().insert(call);
    watches.waiting.insert(call, watched);
    Ok(())
}

/// True if nothing has changed for the running call. A change wakes it.
pub(super) fn is_waiting(cx: &Context<'_>) -> bool {
    cx.services.watches.waiting.contains_key(&cx.id())
}

/// Ends the wait of the running call, if it has one.
pub(super) fn end(cx: &mut Context<'_>) {
    let call = cx.id();
    cx.services.watches.remove(call);
}

impl Watches {
    /// Wakes the calls whose keys have changed since the last run.
    pub(super) fn follow(&mut self, replica: &mut Replica<Machine>, tasks: &mut Tasks) {
        let changed = replica.machine_mut().keyspaces_mut().take_changed_keys();
        if changed.keys().is_none() {
            self.wake(self.waiting.keys().copied().collect(), tasks);
        }
        self.wake_matching(&changed, tasks);
        let has_groups = replica.machine().keyspaces().division().is_some();
        self.recent.add(replica.applied(), changed, has_groups, tasks);
    }

    fn wake_matching(&mut self, changed: &ChangedKeys, tasks: &mut Tasks) {
        for (space, key) in changed.keys().unwrap_or_default() {
            if self.waiting.is_empty() {
                return;
            }
            let place = (*space, key.as_bytes().to_vec());
            let mut calls: Vec<_> = self.by_key.get(&place).into_iter().flatten().copied().collect();
            calls.extend(with_prefix_of(&self.by_prefix, place));
            self.wake(calls, tasks);
        }
    }

    fn wake(&mut self, calls: Vec<TaskId>, tasks: &mut Tasks) {
        for call in calls {
            self.remove(call);
            tasks.wake(call);
        }
    }

    fn remove(&mut self, call: TaskId) {
        let Some(watched) = self.waiting.remove(&call) else { return };
        let (index, place) = self.place_of(&watched);
        if index.get_mut(&place).is_some_and(|calls| calls.remove(&call) && calls.is_empty()) {
            index.remove(&place);
        }
        self.feeds.values_mut().for_each(|subscribers| subscribers.remove(call));
    }

    fn place_of(&mut self, watched: &Watched) -> (&mut Index, (KeyspaceId, Vec<u8>)) {
        let index = if watched.is_prefix { &mut self.by_prefix } else { &mut self.by_key };
        (index, (watched.space, watched.key.as_bytes().to_vec()))
    }
}

/// Returns the calls that wait for any prefix of a key.
///
/// The last entry up to the key is either its longest prefix, or shares at least as much with the key as that
/// does. So each search shortens the key, and no other entries are visited.
fn with_prefix_of(prefixes: &Index, mut place: (KeyspaceId, Vec<u8>)) -> Vec<TaskId> {
    let mut found = Vec::new();
    while let Some(((space, prefix), calls)) = prefixes.range(..=&place).next_back()
        && *space == place.0
    {
        let key = &mut place.1;
        let shared = prefix.iter().zip(&*key).take_while(|(one, other)| one == other).count();
        key.truncate(shared);
        if shared == prefix.len() {
            found.extend(calls);
            if key.pop().is_none() {
                break;
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_exactly_its_prefixes() {
        let words = |length: u32| {
            (0..3_u32.pow(length)).map(move |n| (0..length).map(move |at| (n / 3_u32.pow(at) % 3) as u8))
        };
        let all: Vec<Vec<u8>> = (0..5).flat_map(words).map(Vec::from_iter).collect();
        for step in 1..8 {
            let numbered = || all.iter().zip(0..).step_by(step);
            let entries = |space| {
                numbered().map(move |(it, call)| ((KeyspaceId(space), it.clone()), [TaskId(call)].into()))
            };
            let index: Index = (1..4).flat_map(entries).collect();
            for key in &all {
                let expected = numbered().filter(|(it, _)| key.starts_with(it)).map(|(_, call)| TaskId(call));
                let mut found = with_prefix_of(&index, (KeyspaceId(2), key.clone()));
                found.sort();
                assert_eq!(found, Vec::from_iter(expected), "{key:?}");
            }
        }
    }
}

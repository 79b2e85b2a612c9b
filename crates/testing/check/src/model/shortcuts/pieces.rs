//! Linearizability of a string under `put`, `append` and `get`, in O(n log n), if each value can be made in
//! only one way.
//!
//! A read shows all appends since the latest put, so it also shows their order, and that nothing else was
//! written between. The writes that reads show form *chains*: a put or the initial value, then appends, each
//! followed by its reads. The history is linearizable if and only if
//!
//! 1. every value read was made by such a chain,
//! 2. each append has one predecessor, and each value has at most one successor,
//! 3. within a chain, no operation returned before an earlier one was invoked, and
//! 4. the chains can be placed like the clusters of a register ([`super::zones`]).
//!
//! A write that no read shows is a chain of its own. It can come directly before any other chain, because
//! each begins with a put. It is left out if its outcome is unknown.
//!
//! An order that is found is replayed.

use serde_json::Value;

use super::sort_by_time;
use super::zones::{Cluster, arrange};
use crate::model::{Entry, KeyValue, KeyValueOp, NEVER, Shortcut};
use rustc_hash::{FxHashMap, FxHashSet};

/// Maximum number of different lengths of appended texts.
const LENGTHS_MAX: usize = 32;
/// Index of a version or a write that does not exist.
const NONE: u32 = u32::MAX;
/// Version with the initial value.
const INITIAL: u32 = 0;

/// Decides a string. Does not apply if there are other operations, or if a value can be made in several ways.
pub(crate) fn decide(initial: &Value, entries: &[Entry<KeyValue>]) -> Shortcut {
    let Some(versions) = Versions::of(initial, entries) else { return Shortcut::None };
    if let Some(order) = versions.order(entries, NEVER - 1) {
        return if replays(initial, entries, &order) { Shortcut::Order(order) } else { Shortcut::None };
    }
    let mut returns: Vec<(u64, u32)> = entries.iter().map(|entry| entry.ret).zip(0..).collect();
    returns.retain(|(ret, _)| *ret != NEVER);
    returns.sort_unstable();
    let stuck = returns.partition_point(|(cut, _)| versions.order(entries, *cut).is_some());
    returns.get(stuck).map_or(Shortcut::None, |(_, index)| Shortcut::Stuck(*index))
}

/// True if the order respects real time and explains every answer.
fn replays(initial: &Value, entries: &[Entry<KeyValue>], order: &[u32]) -> bool {
    let mut state = initial.as_str().map(str::to_owned);
    let mut latest = 0;
    order.iter().all(|index| {
        let Entry { op, answer, invoke, ret } = &entries[*index as usize];
        let is_in_time = *ret >= latest;
        latest = latest.max(*invoke);
        let fits = match op {
            KeyValueOp::Get(_) => answer.iter().flatten().all(|seen| match seen {
                Value::Null => state.is_none(),
                Value::String(text) => state.as_ref() == Some(text),
                _ => false,
            }),
            KeyValueOp::Put(_, value) => {
                state = value.as_str().map(str::to_owned);
                true
            }
            KeyValueOp::Append(_, text) => {
                state.get_or_insert_default().push_str(text);
                true
            }
            KeyValueOp::Delete(_) | KeyValueOp::Cas(..) => false,
        };
        is_in_time && fits
    })
}

/// The value after a write.
struct Version<'a> {
    /// Version to which the write appended; [`NONE`] for a put and for the initial value.
    before: u32,
    /// The write; [`NONE`] for the initial value.
    write: u32,
    text: &'a str,
}

/// Writes by their texts.
struct Writes<'a> {
    /// Versions that puts made, and the initial one.
    whole: FxHashMap<&'a str, u32>,
    /// Lengths of these texts in bytes.
    whole_lengths: FxHashSet<usize>,
    appends: FxHashMap<&'a str, u32>,
    /// Lengths of the appended texts in bytes.
    lengths: Vec<usize>,
}

/// The last step of making a value.
#[derive(Clone, Copy)]
enum Last {
    /// The value is this version.
    Version(u32),
    /// This append, of a text of this length.
    Append(u32, usize),
}

/// A value can be made in several ways.
struct Ambiguous;

struct Versions<'a> {
    all: Vec<Version<'a>>,
    /// The version after each append that was found last.
    latest: Vec<u32>,
    /// Versions by their predecessor and their append.
    after: FxHashMap<(u32, u32), u32>,
    /// Each read that returned, with the version that it shows. `None` if no writes can have made its value.
    reads: Vec<(u32, Option<u32>)>,
}

impl<'a> Versions<'a> {
    /// Finds the version that each read shows. `None` if the algorithm does not apply.
    fn of(initial: &'a Value, entries: &'a [Entry<KeyValue>]) -> Option<Versions<'a>> {
        // An append to a missing key starts from the empty string.
        let text = if initial.is_null() { "" } else { initial.as_str()? };
        let mut all = vec![Version { before: NONE, write: NONE, text }];
        let mut writes = Writes {
            whole: FxHashMap::default(),
            whole_lengths: FxHashSet::default(),
            appends: FxHashMap::default(),
            lengths: Vec::new(),
        };
        writes.whole.insert(text, INITIAL);
        writes.whole_lengths.insert(text.len());
        for (index, entry) in (0..).zip(entries) {
            let same = match &entry.op {
                KeyValueOp::Get(_) => None,
                KeyValueOp::Put(_, value) => {
                    let text = value.as_str()?;
                    all.push(Version { before: NONE, write: index, text });
                    writes.whole_lengths.insert(text.len());
                    writes.whole.insert(text, all.len() as u32 - 1)
                }
                KeyValueOp::Append(_, text) if !text.is_empty() => {
                    writes.lengths.push(text.len());
                    writes.appends.insert(text, index)
                }
                _ => return None,
            };
            if same.is_some() {
                return None;
            }
        }
        writes.lengths.sort_unstable();
        writes.lengths.dedup();
        if writes.lengths.len() > LENGTHS_MAX {
            return None;
        }
        let latest = vec![NONE; entries.len()];
        let mut versions = Versions { all, latest, after: FxHashMap::default(), reads: Vec::new() };
        for (index, entry) in (0..).zip(entries).filter(|(_, entry)| entry.ret != NEVER) {
            let Some(Some(seen)) = &entry.answer else { continue };
            let version = match seen {
                Value::Null => initial.is_null().then_some(INITIAL),
                Value::String(text) if text.is_empty() && initial.is_null() => None,
                Value::String(text) => versions.find(text, &writes).ok()?,
                _ => None,
            };
            versions.reads.push((index, version));
        }
        Some(versions)
    }

    /// Returns the version with this text, and adds it if it is new. `None` if no writes can have made it.
    fn find(&mut self, text: &'a str, writes: &Writes<'a>) -> Result<Option<u32>, Ambiguous> {
        // The possible last steps for each beginning of the text that may be a value.
        let mut steps: FxHashMap<usize, Vec<Last>> = FxHashMap::default();
        let mut open = vec![text.len()];
        while let Some(end) = open.pop() {
            if steps.contains_key(&end) {
                continue;
            }
            let found = self.last(&text[..end], writes);
            open.extend(found.iter().filter_map(|last| match last {
                Last::Version(_) => None,
                Last::Append(_, length) => Some(end - length),
            }));
            steps.insert(end, found);
        }
        // Removes appends to beginnings that cannot be made, shortest first.
        let mut ends: Vec<usize> = steps.keys().copied().collect();
        ends.sort_unstable();
        for end in ends {
            let mut found = steps.remove(&end).unwrap_or_default();
            found.retain(|last| match last {
                Last::Version(_) => true,
                Last::Append(_, length) => steps.contains_key(&(end - length)),
            });
            if !found.is_empty() {
                steps.insert(end, found);
            }
        }
        let mut new = Vec::new();
        let mut end = text.len();
        let mut version = loop {
            match steps.get(&end).map(Vec::as_slice) {
                None => return Ok(None),
                Some([Last::Version(version)]) => break *version,
                Some([Last::Append(write, length)]) => {
                    new.push((*write, end));
                    end -= length;
                }
                Some(_) => return Err(Ambiguous),
            }
        };
        for (write, end) in new.into_iter().rev() {
            let before = version;
            let next = self.all.len() as u32;
            version = *self.after.entry((before, write)).or_insert(next);
            if version == next {
                self.all.push(Version { before, write, text: &text[..end] });
            }
            self.latest[write as usize] = version;
        }
        Ok(Some(version))
    }

    /// Returns the possible last steps of making a value.
    fn last(&self, text: &str, writes: &Writes<'_>) -> Vec<Last> {
        let mut found = Vec::new();
        if writes.whole_lengths.contains(&text.len()) {
            found.extend(writes.whole.get(text).map(|version| Last::Version(*version)));
        }
        for length in &writes.lengths {
            let end = text.len().checked_sub(*length).and_then(|start| text.get(start..));
            let Some(write) = end.and_then(|end| writes.appends.get(end)) else { continue };
            let latest = self.latest[*write as usize];
            if latest != NONE && self.all[latest as usize].text == text {
                // It was found before, and there was no other way.
                return vec![Last::Version(latest)];
            }
            found.push(Last::Append(*write, *length));
        }
        found
    }

    /// Returns an order of the operations that returned until `cut`, and of the writes that they show. `None`
    /// if there is no order.
    fn order(&self, entries: &[Entry<KeyValue>], cut: u64) -> Option<Vec<u32>> {
        let ret = |index: u32| match entries[index as usize].ret {
            ret if ret <= cut => ret,
            _ => NEVER,
        };
        let mut readers: Vec<Vec<u32>> = vec![Vec::new(); self.all.len()];
        let mut next = vec![NONE; self.all.len()];
        let mut is_shown = vec![false; self.all.len()];
        let mut is_chained = vec![false; entries.len()];
        for (read, version) in self.reads.iter().filter(|(read, _)| ret(*read) != NEVER) {
            let mut version = (*version)?;
            readers[version as usize].push(*read);
            while !is_shown[version as usize] {
                is_shown[version as usize] = true;
                let Version { before, write, .. } = self.all[version as usize];
                if write != NONE && std::mem::replace(&mut is_chained[write as usize], true) {
                    return None;
                }
                if before == NONE {
                    break;
                }
                if next[before as usize] != NONE {
                    return None;
                }
                next[before as usize] = version;
                version = before;
            }
        }
        let mut clusters: Vec<Cluster> = Vec::new();
        // Operations with their clusters, in order within each cluster.
        let mut members: Vec<(u32, u32)> = Vec::new();
        for (root, Version { before, .. }) in (0..).zip(&self.all) {
            if *before != NONE || root != INITIAL && !is_shown[root as usize] {
                continue;
            }
            let mut cluster = if root == INITIAL { Cluster::initial() } else { Cluster::new() };
            let mut version = root;
            let mut latest = 0;
            while version != NONE {
                let write = Some(self.all[version as usize].write).filter(|write| *write != NONE);
                let own = &mut readers[version as usize];
                sort_by_time(own, |read| entries[read as usize].invoke);
                for index in write.into_iter().chain(own.iter().copied()) {
                    let invoke = entries[index as usize].invoke;
                    if ret(index) < latest {
                        return None;
                    }
                    latest = latest.max(invoke);
                    cluster.add(invoke, ret(index), index);
                    members.push((clusters.len() as u32, index));
                }
                version = next[version as usize];
            }
            clusters.push(cluster);
        }
        for (index, entry) in (0..).zip(entries) {
            let is_read = matches!(entry.op, KeyValueOp::Get(_));
            if !is_read && !is_chained[index as usize] && ret(index) != NEVER {
                let mut cluster = Cluster::new();
                cluster.add(entry.invoke, ret(index), index);
                members.push((clusters.len() as u32, index));
                clusters.push(cluster);
            }
        }
        let place = arrange(&clusters).ok()?;
        members.sort_by_key(|(cluster, _)| (place[*cluster as usize], *cluster));
        Some(members.into_iter().map(|(_, index)| index).collect())
    }
}

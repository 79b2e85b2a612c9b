//! Linearizability of a register in O(n log n), if each value is written once.
//!
//! Gibbons and Korach, "Testing Shared Memories" (SIAM J. Comput. 1997), section 4. A *cluster* is a write
//! and the reads that returned its value. In any linearization a cluster is contiguous. Its *zone* lies
//! between the earliest return and the latest invocation in the cluster:
//!
//! - *forward* zone: the earliest return comes first. The register certainly has the value during the whole
//!   zone.
//! - *backward* zone: the latest invocation comes first. The whole cluster can take effect at any moment in
//!   the zone.
//!
//! The history is linearizable if and only if
//!
//! 1. every value read was written, by a write invoked before the read returned,
//! 2. no two forward zones overlap, and
//! 3. no backward zone is inside a forward zone.
//!
//! The initial value is a write that returned before all other operations.
//!
//! Unknown outcomes: reads are left out. A write that was never read is left out too, because it can come
//! directly before the next write. A write that was read took effect before the first such read returned. Its
//! own return is at infinity, so the zone's earliest return is the one of that read.

use serde_json::Value;

use super::sort_by_time;
use crate::model::{Entry, KeyValue, KeyValueOp, NEVER, Shortcut};
use rustc_hash::{FxHashMap, FxHashSet};

/// Index of each value's cluster.
type OfValue<'a> = FxHashMap<&'a Value, u32>;

/// Time and operation. The initial write has time 0 and no operation, so all other times are increased by
/// one.
type Event = (u64, Option<u32>);

/// Operations that are next to each other in every linearization.
pub(super) struct Cluster {
    write: Option<u32>,
    write_invoke: u64,
    first_return: Event,
    last_invoke: Event,
    certain: bool,
}

impl Cluster {
    /// Creates a cluster without operations.
    pub(super) fn new() -> Cluster {
        let first_return = (NEVER, None);
        let last_invoke = (0, None);
        Cluster { write: None, write_invoke: 0, first_return, last_invoke, certain: false }
    }

    /// Creates the cluster of the initial value.
    pub(super) fn initial() -> Cluster {
        Cluster { first_return: (0, None), certain: true, ..Cluster::new() }
    }

    pub(super) fn add(&mut self, invoke: u64, ret: u64, index: u32) {
        self.first_return = self.first_return.min((ret.saturating_add(1), Some(index)));
        self.last_invoke = self.last_invoke.max((invoke + 1, Some(index)));
        self.certain |= ret != NEVER;
    }

    fn is_forward(&self) -> bool {
        self.first_return.0 < self.last_invoke.0
    }

    fn evidence(&self) -> impl Iterator<Item = u32> {
        [self.write, self.first_return.1, self.last_invoke.1].into_iter().flatten()
    }
}

/// Decides if a register is linearizable. If a value is written twice, or if there are operations other than
/// `get` and `put`, only reads of values that were never written are detected.
pub(crate) fn decide(initial: &Value, entries: &[Entry<KeyValue>]) -> Shortcut {
    let Some((mut clusters, of_value)) = writes(initial, entries) else { return unwritten(initial, entries) };
    let mut member = vec![u32::MAX; entries.len()];
    // The clusters of the puts are in their order, after the one of the initial value.
    let mut put = 0;
    for (index, entry) in (0..).zip(entries) {
        match (&entry.op, &entry.answer) {
            (KeyValueOp::Put(..), _) => {
                put += 1;
                member[index as usize] = put;
            }
            (_, Some(Some(seen))) => {
                let Some(cluster) = of_value.get(seen) else {
                    return Shortcut::Contradiction(vec![index]);
                };
                let found = &mut clusters[*cluster as usize];
                if entry.ret.saturating_add(1) < found.write_invoke {
                    return contradiction([Some(index), found.write].into_iter().flatten());
                }
                found.add(entry.invoke, entry.ret, index);
                member[index as usize] = *cluster;
            }
            // A read of unknown outcome.
            _ => {}
        }
    }
    drop(of_value);
    match arrange(&clusters) {
        Ok(place) => Shortcut::Order(order(&clusters, &member, &place)),
        Err(evidence) => contradiction(evidence.into_iter()),
    }
}

/// Position of a cluster among the others. Clusters with smaller ones come first.
pub(super) type Place = (u64, bool);

/// Finds a position for each certain cluster. The error has operations of two zones that exclude each other.
pub(super) fn arrange(clusters: &[Cluster]) -> Result<Vec<Place>, Vec<u32>> {
    let mut forward: Vec<u32> = Vec::new();
    for (index, cluster) in (0..).zip(clusters) {
        if cluster.certain && cluster.is_forward() {
            forward.push(index);
        }
    }
    sort_by_time(&mut forward, |index| clusters[index as usize].first_return.0);
    for pair in forward.windows(2) {
        let [first, second] = [&clusters[pair[0] as usize], &clusters[pair[1] as usize]];
        if second.first_return.0 < first.last_invoke.0 {
            return Err(first.evidence().chain(second.evidence()).collect());
        }
    }
    // Forward zones are disjoint here, so at most one of them contains a given moment.
    let mut place = vec![(0, false); clusters.len()];
    for (index, cluster) in clusters.iter().enumerate().filter(|(_, cluster)| cluster.certain) {
        let starts = cluster.last_invoke.0;
        place[index] = (cluster.first_return.0, false);
        if cluster.is_forward() {
            continue;
        }
        let before = forward.partition_point(|index| clusters[*index as usize].first_return.0 < starts);
        let around = before.checked_sub(1).map(|last| &clusters[forward[last] as usize]);
        place[index] = match around {
            Some(around) if around.last_invoke.0 > cluster.first_return.0 => {
                return Err(around.evidence().chain(cluster.evidence()).collect());
            }
            // After the forward zone that it overlaps.
            Some(around) if around.last_invoke.0 > starts => (around.first_return.0, true),
            _ => (starts, true),
        };
    }
    Ok(place)
}

/// Checks without search if values repeat: no operation can read, or successfully compare with, a value that
/// was never written. Does not apply if there is an `append`, which creates new values.
fn unwritten(initial: &Value, entries: &[Entry<KeyValue>]) -> Shortcut {
    let mut written: FxHashSet<&Value> = FxHashSet::default();
    written.insert(initial);
    for entry in entries {
        match &entry.op {
            KeyValueOp::Get(_) => {}
            KeyValueOp::Put(_, value) | KeyValueOp::Cas(_, _, value) => drop(written.insert(value)),
            KeyValueOp::Delete(_) => drop(written.insert(&Value::Null)),
            KeyValueOp::Append(..) => return Shortcut::None,
        }
    }
    let seen = |entry: &'_ Entry<KeyValue>| match (&entry.op, &entry.answer) {
        (KeyValueOp::Get(_), Some(Some(seen))) => written.contains(seen),
        (KeyValueOp::Cas(_, expect, _), Some(Some(Value::Bool(true)))) => written.contains(expect),
        _ => true,
    };
    match entries.iter().position(|entry| !seen(entry)) {
        Some(index) => Shortcut::Contradiction(vec![index as u32]),
        None => Shortcut::None,
    }
}

/// Creates a cluster for the initial value and for each written one. `None` if a value is written twice.
fn writes<'a>(initial: &'a Value, entries: &'a [Entry<KeyValue>]) -> Option<(Vec<Cluster>, OfValue<'a>)> {
    let mut clusters = Vec::with_capacity(entries.len() / 2 + 1);
    clusters.push(Cluster::initial());
    let mut of_value = FxHashMap::default();
    of_value.reserve(entries.len() / 2 + 1);
    of_value.insert(initial, 0);
    for (index, entry) in (0..).zip(entries) {
        match &entry.op {
            KeyValueOp::Get(_) => {}
            KeyValueOp::Put(_, value) => {
                if of_value.insert(value, clusters.len() as u32).is_some() {
                    return None;
                }
                let write_invoke = entry.invoke + 1;
                let mut cluster = Cluster { write: Some(index), write_invoke, ..Cluster::new() };
                cluster.add(entry.invoke, entry.ret, index);
                clusters.push(cluster);
            }
            _ => return None,
        }
    }
    Some((clusters, of_value))
}

fn contradiction(evidence: impl Iterator<Item = u32>) -> Shortcut {
    let mut kept: Vec<u32> = evidence.collect();
    kept.sort_unstable();
    kept.dedup();
    Shortcut::Contradiction(kept)
}

/// Orders the clusters one after another: each write before its reads, and reads by invocation. Every
/// operation of a forward cluster can take effect at its invocation or at the start of the zone, whichever is
/// later. Entries are in the order of their invocations.
fn order(clusters: &[Cluster], member: &[u32], place: &[Place]) -> Vec<u32> {
    let mut keyed = Vec::with_capacity(member.len());
    for (index, cluster) in (0..).zip(member.iter().copied()) {
        if cluster != u32::MAX && clusters[cluster as usize].certain {
            let is_read = clusters[cluster as usize].write != Some(index);
            keyed.push((place[cluster as usize], cluster, is_read, index));
        }
    }
    keyed.sort_unstable();
    keyed.into_iter().map(|(.., index)| index).collect()
}

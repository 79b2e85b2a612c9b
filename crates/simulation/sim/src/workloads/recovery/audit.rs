//! The comparison of the recoveries' reports with the real losses.

use super::{COMPLETED, HALF_APPLIED, PLACES, Place, RANGE_INCOMPLETE, TWO_RECOVERED, WRITE_LOST, Write};
use crate::cluster::Cluster;
use crate::cluster::node::{Fate, Node};
use crate::workloads::{Violation, setup};
use std::collections::BTreeMap;
use synod_keyspaces::{Affected, KeyspaceId, RecoveryReport, Span};
use synod_protocols::commit::Decision;
use synod_protocols::log::Index;

/// The ranges that each group serves in its newest state.
#[derive(Default)]
pub(super) struct Owners(BTreeMap<u8, (Index, Vec<Place>)>);

impl Owners {
    pub(super) fn observe(&mut self, node: &Node) -> Result<(), Violation> {
        let (applied, served) = self.0.entry(node.group).or_default();
        let Some(replica) =
            node.trusted().filter(|it| node.fate != Fate::Replaced && it.applied() > *applied)
        else {
            return Ok(());
        };
        let state = replica.machine().keyspaces();
        let is_served = |place: &Place| {
            let space =
                state.registry().keyspace(place.keyspace).filter(|_| state.recovery().pending.is_none());
            space.is_some_and(|space| state.serves(space.id, place.anchor))
        };
        *applied = replica.applied();
        *served = PLACES.into_iter().filter(is_served).collect();

        let is_shared = |place: &&Place| self.0.values().filter(|(_, all)| all.contains(place)).count() > 1;
        match PLACES.iter().find(is_shared) {
            Some(place) => Err(("each key has one owner", format!("two groups serve {place:?}"))),
            None => Ok(()),
        }
    }
}

/// Checks that the reports cover all keys that are missing in a settled run.
pub(super) fn check_reports(cluster: &mut Cluster<'_>, writes: &[Write]) -> Result<(), Violation> {
    let report_of = |group| cluster.state_of(group)?.keyspaces().recovery().report.clone();
    let reports: Vec<RecoveryReport> = (0..cluster.run.script.groups).filter_map(report_of).collect();
    let commits =
        || reports.iter().flat_map(|it| &it.transactions).filter(|it| it.decision == Some(Decision::Commit));
    let situations = [
        (TWO_RECOVERED, reports.len() > 1),
        (RANGE_INCOMPLETE, reports.iter().any(|it| !it.incomplete.is_empty())),
        (COMPLETED, commits().any(|it| it.is_whole && !it.waiting.is_empty())),
    ];
    situations.into_iter().filter(|(_, is_reached)| *is_reached).for_each(|(it, _)| cluster.run.reach(it));

    for (number, write) in writes.iter().enumerate() {
        let keys: Vec<Key> = write.places.iter().map(|place| Key::read(cluster, *place, number)).collect();
        let is_incomplete = |key: &Key| reports.iter().any(|report| key.is_in(&report.incomplete));
        let missing: Vec<&Key> = keys.iter().filter(|key| !key.exists && !is_incomplete(key)).collect();
        if missing.is_empty() {
            continue;
        }

        if let Some(commit) = &write.commit {
            cluster.run.reach(WRITE_LOST);
            let earlier = || reports.iter().filter(|it| Some(it.intact_until) < commit.version);
            if let Some(key) = missing.iter().find(|key| !earlier().any(|report| key.is_in(&report.ranges))) {
                return Err((
                    "a report covers each lost write",
                    format!("{key:?} of {commit:?}: {reports:?}"),
                ));
            }
        }
        let is_uncovered = |key: &&Key| !reports.iter().any(|report| key.is_in(&report.ranges));
        if write.is_applied && missing.iter().any(is_uncovered) {
            return Err(("a recovery guesses no abort", format!("{keys:?} had committed: {reports:?}")));
        }
        if keys.iter().any(|key| key.exists) {
            let is_same =
                |it: &Affected| it.keys.iter().any(|named| keys.iter().any(|key| key.key == named.key));
            if commits().any(|it| !it.is_whole && is_same(it)) {
                cluster.run.reach(HALF_APPLIED);
            } else if reports.iter().all(|report| report.is_exhaustive) {
                return Err((
                    "a report names each half-applied transaction",
                    format!("{keys:?}: {reports:?}"),
                ));
            }
        }
    }
    Ok(())
}

#[derive(Debug)]
struct Key {
    space: KeyspaceId,
    key: String,
    exists: bool,
}

impl Key {
    fn read(cluster: &Cluster<'_>, place: Place, number: usize) -> Key {
        let layout = setup::layout(cluster).expect("the ranges were spread");
        let space =
            layout.keyspaces.iter().find(|it| it.name == place.keyspace).expect("it is never dropped").id;
        let key = place.key(number);
        let owner =
            cluster.state_of(layout.owner(space, key.as_bytes()).0 as u8 - 1).expect("it has settled");
        let exists = owner.keyspaces().value(space, key.as_bytes()).expect("the map is in memory").is_some();
        Key { space, key, exists }
    }

    fn is_in(&self, spans: &[Span]) -> bool {
        spans.iter().any(|span| span.contains(self.space, self.key.as_bytes()))
    }
}

//! Division of a transaction's work among groups, and assembly of their answers.

use super::{GroupId, Layout};
use crate::state::{Branches, KeyspaceId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_protocols::commit::{Found, KeyOp};
use synod_protocols::{NodeId, Wire, wire_format};

/// Reserved key of the condition that a group has the sender's [`Layout::placement`]. Each group scans only
/// its own keys, so the parts of a scan are complete only if all agree on the owners.
pub(super) const PLACEMENT_KEY: &str = "\0";

/// Work by group.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    pub(crate) work: BTreeMap<GroupId, Branches>,
    pub(crate) assembly: Assembly,
}

/// The participants that answer each read of each keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assembly {
    keyspaces: Vec<(KeyspaceId, Vec<Sources>)>,
}

wire_format!(struct Assembly { keyspaces });

#[derive(Clone, Debug)]
struct Sources {
    participants: Vec<NodeId>,
    /// Maximum number of pairs, for a scan.
    limit: u64,
}

wire_format!(struct Sources { participants, limit });

/// Returns the id under which the group `own` knows a keyspace in `group`.
pub(crate) fn participant_in(own: GroupId, group: GroupId, space: KeyspaceId) -> NodeId {
    if group == own { NodeId(space.0) } else { group.participant(space) }
}

impl Parts {
    /// Divides work for the group `own`. An operation on a prefix goes to all owners of such keys.
    pub(crate) fn new(layout: &Layout, own: GroupId, branches: Branches) -> Parts {
        let mut parts = Parts::default();
        for (space, ops) in branches {
            let mut work = BTreeMap::<GroupId, Vec<KeyOp>>::new();
            let mut reads = Vec::new();
            let mut sharing = BTreeSet::new();
            for op in ops {
                let mut owners: BTreeSet<_> =
                    layout.ranges_of(space, &op).iter().map(|it| it.group).collect();
                match owners.len() {
                    0 => _ = owners.insert(GroupId::FIRST),
                    1 => {}
                    _ => sharing.extend(owners.iter().copied()),
                }
                let participants = owners.iter().map(|group| participant_in(own, *group, space)).collect();
                match op {
                    KeyOp::Get { .. } => reads.push(Sources { participants, limit: 1 }),
                    KeyOp::Scan { limit, .. } => reads.push(Sources { participants, limit }),
                    _ => {}
                }
                owners.into_iter().for_each(|group| work.entry(group).or_default().push(op.clone()));
            }
            for (group, mut ops) in work {
                if sharing.contains(&group) {
                    let since = layout.placement.0;
                    ops.push(KeyOp::Unchanged {
                        key: PLACEMENT_KEY.into(),
                        is_prefix: false,
                        since,
                        bounds: Default::default(),
                    });
                }
                parts.work.entry(group).or_default().push((space, ops));
            }
            parts.assembly.keyspaces.push((space, reads));
        }
        parts
    }
}

impl Assembly {
    /// True if the participant is one of the divided keyspaces, in any group.
    pub(crate) fn covers(&self, id: NodeId) -> bool {
        GroupId::of_participant(id).is_some() || self.keyspaces.iter().any(|(space, _)| space.0 == id.0)
    }

    /// Returns one answer for each keyspace. The answers of external participants stay as they are.
    pub(crate) fn assemble(&self, answers: Vec<(NodeId, Bytes)>) -> Vec<(NodeId, Bytes)> {
        let (parts, mut whole): (Vec<_>, Vec<_>) = answers.into_iter().partition(|(id, _)| self.covers(*id));
        let decode = |(id, answer)| (id, Vec::<Found>::from_bytes(answer).unwrap_or_default().into_iter());
        let mut parts: BTreeMap<_, _> = parts.into_iter().map(decode).collect();
        for (space, reads) in &self.keyspaces {
            let read = |Sources { participants, limit }: &Sources| {
                let found = participants.iter().filter_map(|id| parts.get_mut(id)?.next());
                found.reduce(|one, other| merge(one, other, *limit)).unwrap_or(Found::Missing)
            };
            whole.push((NodeId(space.0), reads.iter().map(read).collect::<Vec<_>>().to_bytes()));
        }
        whole
    }
}

fn merge(mut one: Found, other: Found, limit: u64) -> Found {
    if let (Found::Pairs { pairs, more }, Found::Pairs { pairs: others, more: more_others }) =
        (&mut one, other)
    {
        pairs.extend(others);
        *more |= more_others || pairs.len() as u64 > limit;
        pairs.sort();
        pairs.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    }
    one
}

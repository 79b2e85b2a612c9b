//! A keyspace that is created, moved, written and dropped without force, again and again.

use super::operator::change_layout;
use super::{DROP_REFUSED, DROPPED};
use super::{Kind, Ranges};
use crate::cluster::Cluster;
use crate::script::dice::pick;
use crate::workloads::http::Request;
use crate::workloads::setup::{self, layout};
use synod_keyspaces::{Change, GroupId, KeyspaceId, Keyspaces, Model};
use synod_protocols::commit::KeyOp;

const SCRATCH: &str = "scratch";

const KEY: &str = "k";

impl Ranges {
    /// Takes the next step with the keyspace.
    pub(super) fn use_scratch(&mut self, cluster: &mut Cluster<'_>) {
        let (Some(layout), Some(first)) = (layout(cluster).cloned(), cluster.leader_of(0)) else {
            return;
        };

        let Some(space) = layout.keyspaces.iter().find(|it| it.name == SCRATCH).map(|it| it.id) else {
            setup::create(SCRATCH, Model::Linearizable).send(cluster, first);
            return;
        };
        self.retry_scratch(cluster);
        let owner = layout.owner(space, KEY.as_bytes());
        if owner == GroupId::FIRST && layout.closing.is_none() {
            let to = GroupId(2 + self.rng.below(u64::from(cluster.run.script.groups) - 1));
            return change_layout(cluster, Change::Move { space, key: String::new(), to });
        }
        if layout.closing.is_some_and(|closing| closing.has_keys == Some(true)) {
            cluster.run.reach(DROP_REFUSED);
        }
        if layout.closing.is_some() || self.rng.chance(1, 4) {
            Request::new("DELETE", format!("/v1/keyspaces/{SCRATCH}")).send(cluster, first);
        }
        let put = KeyOp::Put { key: KEY.into(), value: self.rng.chance(1, 2).then(|| "1".into()), ttl: None };
        let ops = [(SCRATCH, vec![put])].into();
        self.begin_transaction(cluster, Kind::Scratch(space), ops);
    }

    /// Sends an earlier write again. It may be from before a drop.
    fn retry_scratch(&mut self, cluster: &mut Cluster<'_>) {
        let is_scratch = |number: &usize| matches!(self.requests[*number].kind, Kind::Scratch(_));
        let earlier: Vec<usize> = (0..self.requests.len()).filter(is_scratch).collect();
        if !earlier.is_empty() {
            let number = pick(&mut self.rng, &earlier);
            self.send(cluster, number);
        }
    }

    /// Compares two consecutive results of [`scratch`] in a group.
    pub(super) fn check_drop(
        &mut self,
        cluster: &mut Cluster<'_>,
        group: u64,
        [old, new]: [Option<Scratch>; 2],
    ) {
        let Some(old) = old.filter(|old| new.is_none_or(|new| new.space != old.space)) else { return };
        if group != 1 && old.is_served {
            cluster.run.reach(DROPPED);
            if old.has_key {
                cluster.violation("a drop without force loses no key", format!("group {group} had one"));
            }
        }
    }
}

/// The keyspace in one group.
#[derive(Clone, Copy)]
pub(super) struct Scratch {
    space: KeyspaceId,
    is_served: bool,
    has_key: bool,
}

pub(super) fn scratch(state: &Keyspaces) -> Option<Scratch> {
    let space = state.registry().keyspace(SCRATCH)?.id;
    Some(Scratch {
        space,
        is_served: state.serves(space, KEY),
        has_key: state.value(space, KEY.as_bytes()) != Ok(None),
    })
}

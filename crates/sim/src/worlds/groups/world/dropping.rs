//! A keyspace that is created, moved, written and dropped without force, again and again.

use super::super::cluster::{OPERATOR, tell};
use super::super::workload;
use super::super::{DROP_REFUSED, DROPPED};
use super::{GROUPS, Groups, Kind};
use crate::engine::World;
use crate::worlds::keyspaces::member::ClientRequest;
use synod_keyspaces::transactions::{Request, Transaction};
use synod_keyspaces::{Change, Command, GroupId, KeyspaceId, Keyspaces, Model, Secret};
use synod_protocols::commit::KeyOp;

const SCRATCH: &str = "scratch";

const KEY: &str = "k";

impl Groups<'_> {
    /// Takes the next step with the keyspace.
    pub(super) fn use_scratch(&mut self) {
        let (Some(layout), Some(first)) = (self.layout().cloned(), self.shape.leader(&self.hosts, 1)) else {
            return;
        };
        let name = SCRATCH.to_owned();
        let Some(space) = layout.keyspaces.iter().find(|it| it.name == name).map(|it| it.id) else {
            let model = Model::Linearizable;
            let secret = Secret([1, 2]);
            let create = Command::Create { name, model, founders: Vec::new(), secret };
            return tell(self, first, OPERATOR, ClientRequest::Command(create));
        };
        self.retry_scratch();
        let owner = layout.owner(space, KEY.as_bytes());
        if owner == GroupId::FIRST && layout.closing.is_none() {
            let to = GroupId(2 + self.rng.below(GROUPS - 1));
            return self.shape.clone().change(self, Change::Move { space, key: String::new(), to });
        }
        if layout.closing.is_some_and(|closing| closing.has_keys == Some(true)) {
            self.hosts.run.reach(DROP_REFUSED);
        }
        if layout.closing.is_some() || self.rng.chance(1, 4) {
            tell(self, first, OPERATOR, ClientRequest::Command(Command::Drop { name, force: false }));
        }
        let put = KeyOp::Put { key: KEY.into(), value: self.rng.chance(1, 2).then(|| "1".into()) };
        let ops = [(SCRATCH, vec![put])].into();
        let write = Transaction { key: workload::key(self.requests.len()), ..workload::transaction(&ops) };
        self.begin_request(Kind::Scratch(space), Request::Run(write), ops, None);
    }

    /// Sends an earlier write again. It may be from before a drop.
    fn retry_scratch(&mut self) {
        let is_scratch = |number: &usize| matches!(self.requests[*number].kind, Kind::Scratch(_));
        let earlier: Vec<usize> = (0..self.requests.len()).filter(is_scratch).collect();
        if !earlier.is_empty() {
            let number = workload::pick(&mut self.rng, &earlier);
            self.send(number);
        }
    }

    /// Compares two consecutive results of [`scratch`] in a group.
    pub(super) fn check_drop(&mut self, group: u64, [old, new]: [Option<Scratch>; 2]) {
        let Some(old) = old.filter(|old| new.is_none_or(|new| new.space != old.space)) else { return };
        if group != 1 && old.is_served {
            self.hosts.run.reach(DROPPED);
            if old.has_key {
                self.report("a drop without force loses no key", format!("group {group} had one"));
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

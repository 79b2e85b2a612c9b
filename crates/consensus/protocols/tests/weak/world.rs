//! Replicas 1 and so on, each with a wall clock of its own.
//!
//! Every durable update is recorded. So it is noticed if two updates have the same id, or if a register does
//! not show its latest write at the end.

use super::subject::object::Value;
use super::subject::{
    Config, Content, Dot, Event, Kind, Name, Record, ReplicaStatus, Request, Update, WallTime, WeakReplica,
};
use crate::driver::{Driver, Network};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeSet;
use synod_protocols::log::Ticket;
use synod_protocols::memory_host::Start;
use synod_protocols::types::{Incarnation, NodeId};
use synod_protocols::{Input, Wire};

/// Initial reading of all wall clocks.
pub const TODAY: WallTime = WallTime(1_000_000_000_000_000);

pub struct World<P: WeakReplica> {
    pub network: Network<P>,
    members: LiteMap<NodeId, Member>,
    /// Every update that is durable somewhere.
    pub updates: LiteMap<Dot, Update>,
    pub answers: LiteMap<Ticket, Event>,
    /// Members that reported a clock ahead of theirs.
    pub warned: BTreeSet<NodeId>,
    pub configure: fn(&mut Config),
    tickets: u64,
}

struct Member {
    wall_at_zero: WallTime,
    joins: bool,
}

impl<P: WeakReplica> Driver for World<P> {
    type Process = P;

    fn network(&self) -> &Network<P> {
        &self.network
    }

    fn network_mut(&mut self) -> &mut Network<P> {
        &mut self.network
    }

    fn config(&self, id: NodeId, incarnation: u64) -> Config {
        let founders = self.members.iter().filter(|(_, member)| !member.joins).map(|(id, _)| *id);
        let mut config = Config::new(id, founders.collect());
        config.incarnation = Incarnation(incarnation);
        config.wall_at_zero = self.members[&id].wall_at_zero;
        (self.configure)(&mut config);
        config
    }

    fn start(&mut self, id: NodeId) {
        let start = match (self.network.machines[&id].incarnations, self.members[&id].joins) {
            (0, false) => Start::First,
            (0, true) => Start::Join,
            _ => Start::Restart,
        };
        self.start_as(id, start, ());
    }

    fn hear(&mut self, id: NodeId, event: Event) {
        match &event {
            Event::Written { ticket, .. }
            | Event::Read { ticket, .. }
            | Event::Changed { ticket }
            | Event::Refused { ticket, .. } => {
                let before = self.answers.insert(*ticket, event.clone());
                assert!(before.is_none(), "{ticket:?} is answered twice");
            }
            Event::ClockAhead { .. } => drop(self.warned.insert(id)),
            Event::Members { .. } | Event::Compacted => {}
        }
    }

    fn written(&mut self, id: NodeId, first: usize) {
        let disk = &mut self.network.machine(id).host.disk;
        for record in disk[first..].iter_mut().flatten() {
            // A restart reads bytes.
            *record = Record::from_bytes(record.to_bytes()).expect("a record can be decoded");
            if let Record::Shown { update } = record {
                let first = self.updates.entry(update.dot).or_insert_with(|| update.clone());
                assert!(first == update, "{} names two updates: {first:?} and {update:?}", update.dot);
            }
        }
        // Such a record replaces all earlier ones.
        let is_checkpoint = |record: &Option<Record>| matches!(record, Some(Record::Everything { .. }));
        if let Some(last) = disk.iter().rposition(is_checkpoint) {
            disk.drain(..last);
        }
    }
}

impl<P: WeakReplica> World<P> {
    pub fn new(members: u64, configure: fn(&mut Config)) -> World<P> {
        let mut world = World {
            network: Network::default(),
            members: LiteMap::new(),
            updates: LiteMap::new(),
            answers: LiteMap::new(),
            warned: BTreeSet::new(),
            configure,
            tickets: 0,
        };
        let ids: Vec<NodeId> = (1..=members).map(NodeId).collect();
        ids.iter().for_each(|id| world.add(*id, false));
        ids.into_iter().for_each(|id| world.start(id));
        world
    }

    /// Adds a machine with a blank disk, without starting it.
    pub fn add(&mut self, id: NodeId, joins: bool) {
        self.network.install(id);
        self.members.insert(id, Member { wall_at_zero: TODAY, joins });
    }

    /// Starts a member without this record, which is lost for good.
    pub fn start_damaged(&mut self, id: NodeId, lost: usize) {
        self.network.machine(id).host.disk[lost] = None;
        self.start(id);
    }

    pub fn ask(&mut self, id: NodeId, request: impl FnOnce(Ticket) -> Request) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.step(id, Input::Request(request(ticket)));
        ticket
    }

    pub fn set_clock(&mut self, id: NodeId, wall_at_zero: WallTime) {
        self.members.get_mut(&id).expect("the member exists").wall_at_zero = wall_at_zero;
        self.step(id, Input::Request(Request::SetClock { wall_at_zero }));
    }

    /// Closes the connection of two members, until [`World::up`].
    pub fn down(&mut self, one: NodeId, other: NodeId) {
        if !self.network.is_cut(one, other) {
            self.network.cut_both(one, other);
            self.link_down(one, other);
        }
    }

    pub fn up(&mut self, one: NodeId, other: NodeId) {
        if self.network.cuts.remove(&(one, other)) {
            self.network.cuts.remove(&(other, one));
            self.link_up(one, other);
        }
    }

    pub fn content(&self, id: NodeId, kind: Kind, key: &str) -> Option<Content> {
        let name = Name { kind, key: Bytes::copy_from_slice(key.as_bytes()) };
        Some(self.network.process(id)?.replica().store().read(&name))
    }

    /// Checks that all members have the same state, and that each register has the latest write that
    /// survived.
    pub fn check_rest(&self) {
        let replica = |id| Some((id, self.network.process(id)?.replica()));
        let replicas = self.network.machines.keys().copied().filter_map(replica);
        let processes: Vec<_> =
            replicas.filter(|(_, replica)| *replica.status() == ReplicaStatus::Member).collect();
        let Some((first, reference)) = processes.first() else { return };
        let mut latest = LiteMap::new_vec();
        for update in self.updates.values().filter(|update| reference.seen().contains(update.dot)) {
            for delta in &update.deltas {
                let newest = latest.entry(&delta.object).or_insert((update.stamp, &delta.value));
                if update.stamp > newest.0 {
                    *newest = (update.stamp, &delta.value);
                }
            }
        }
        for (id, replica) in &processes {
            assert_eq!(replica.seen(), reference.seen(), "{id} and {first} have seen something else");
            for (name, (_, value)) in &latest {
                let found = replica.store().read(name);
                assert_eq!(found, reference.store().read(name), "{id} and {first} differ in {name:?}");
                if name.kind == Kind::Register {
                    let wanted = match value {
                        Some(Value::Bytes { bytes }) => Some(bytes.clone()),
                        _ => None,
                    };
                    assert_eq!(
                        found,
                        Content::Value(wanted),
                        "{id} does not show the latest write of {name:?}"
                    );
                }
            }
        }
    }
}

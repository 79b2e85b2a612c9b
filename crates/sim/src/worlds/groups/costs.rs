//! The cost of a transaction, by the number of groups. Each group has one member, so all messages are between
//! groups, and each sync stands for one round of replication.

use super::Scenario;
use super::cluster::{OPERATOR, Shape, tell};
use super::workload::{KEYSPACES, transaction};
use crate::engine::{Hosts, World};
use crate::report::event::NoTrace;
use crate::script::units::Span;
use crate::script::{Delay, Script, Transport};
use crate::worlds::keyspaces::member::{Answer, ClientRequest, KeyspaceMember, MemberEvent};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::{Request, Response};
use synod_keyspaces::{Change, GroupId};
use synod_protocols::NodeId;
use synod_protocols::commit::KeyOp;
use synod_protocols::log::Ticket;

/// Number of measured transactions. They take less time than an expiry of versions or a checkpoint.
const TRANSACTIONS: u64 = 5;

/// Time for one request. All transactions together take one interval of the groups' reports.
const PAUSE: Duration = Duration::from_millis(100);

/// The cost of one transaction, in all groups together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    /// Messages between groups, beyond those of an idle cluster.
    pub messages: u64,
    /// Syncs.
    pub syncs: u64,
    /// Entries in the log of the first group.
    pub first_group_entries: u64,
}

struct Quiet<'a> {
    hosts: Hosts<'a, KeyspaceMember, ()>,
    shape: Shape,
    commits: u64,
    aborts: u64,
    answered: Vec<Ticket>,
}

/// Measures transactions that write to the last `involved` of `groups` groups. Their client asks their home.
///
/// # Panics
/// Unless `involved` is from 1 to `groups`, and that is at most 16.
pub fn cost(groups: u8, involved: u8) -> Cost {
    let script = script(groups);
    let mut sink = NoTrace;
    let mut world = start(&script, &mut sink);
    let home = u64::from(groups - involved + 1);
    let mut measure = |rounds: u64, writes: bool| {
        let before = world.counts();
        for round in 0..rounds {
            let put = |group| KeyOp::Put { key: key(group), value: Some(round.to_string().into()) };
            let asked = transaction(&[(KEYSPACES[0], (home..=groups.into()).map(put).collect())].into());
            if writes {
                tell(&mut world, NodeId(home), OPERATOR, ClientRequest::Host(Request::Run(asked)));
            }
            world.pass(1);
        }
        let after = world.counts();
        [0, 1, 2].map(|at| after[at] - before[at])
    };
    // The first transaction starts the processes.
    let idle = measure(TRANSACTIONS, false);
    let _ = measure(1, true);
    let busy = measure(TRANSACTIONS, true);
    assert_eq!(world.commits, TRANSACTIONS + 1, "all transactions commit");
    let [messages, syncs, first_group_entries] = [0, 1, 2].map(|at| busy[at] - idle[at]);
    // Syncs are rounded down, because a new segment of a log adds one.
    Cost {
        messages: messages.div_ceil(TRANSACTIONS),
        syncs: syncs / TRANSACTIONS,
        first_group_entries: first_group_entries.div_ceil(TRANSACTIONS),
    }
}

/// Lets `clients` write to two of three groups each, with one key in each group, for a second. Returns the
/// number of transactions that each client has ended, and the number of all that have aborted.
pub fn contention(clients: u64) -> (Vec<u64>, u64) {
    let script = script(3);
    let mut sink = NoTrace;
    let mut world = start(&script, &mut sink);
    let mut ended = vec![0; clients as usize];
    let mut idle = (1..=clients).map(Ticket).collect::<Vec<_>>();
    let end = world.hosts.now() + PAUSE * 10;
    while world.advance_once(end) {
        for client in idle {
            let groups = [[1, 2], [1, 3], [2, 3]][client.0 as usize % 3];
            let puts = groups.map(|group| KeyOp::Put { key: key(group), value: Some("hot".into()) });
            let asked = transaction(&[(KEYSPACES[0], puts.into())].into());
            tell(&mut world, NodeId(groups[0]), client, ClientRequest::Host(Request::Run(asked)));
        }
        idle = std::mem::take(&mut world.answered);
        idle.iter().for_each(|client| ended[client.0 as usize - 1] += 1);
    }
    (ended, world.aborts)
}

fn key(group: u64) -> String {
    format!("{group:02}")
}

fn script(groups: u8) -> Script {
    let fixed = Delay::Fixed(Span::millis(1));
    Script {
        nodes: groups,
        transport: Transport::Datagrams,
        latency: fixed,
        disk: fixed,
        ..Script::default()
    }
}

/// Starts groups that each own their [`key`].
fn start<'a>(script: &'a Script, sink: &'a mut NoTrace) -> Quiet<'a> {
    let groups = script.nodes;
    let shape = Shape {
        groups: groups.into(),
        members: 1,
        has_spares: false,
        clock_error: Duration::from_millis(1),
        clocks: Rc::default(),
    };
    let mut world = Quiet {
        hosts: Hosts::new(script, groups, sink),
        shape: shape.clone(),
        commits: 0,
        aborts: 0,
        answered: Vec::new(),
    };
    shape.add_machines(&Scenario::new(0), &mut world.hosts);
    world.begin();
    world.hosts.ids().for_each(|id| tell(&mut world, id, OPERATOR, ClientRequest::ClocksCompared));
    world.pass(20);
    let registry = shape.state(&world.hosts, 1).expect("it is running").registry();
    let space = registry.keyspace(KEYSPACES[0]).expect("it was created").id;
    for group in 2..=shape.groups {
        for _ in ["join", "add"] {
            shape.add(&mut world, group);
            world.pass(1);
        }
        shape.change(&mut world, Change::Split { space, key: key(group) });
        shape.change(&mut world, Change::Move { space, key: key(group), to: GroupId(group) });
        world.pass(5);
    }
    world.pass(50);
    world
}

impl Quiet<'_> {
    fn pass(&mut self, pauses: u32) {
        self.advance(self.hosts.now() + PAUSE * pauses);
    }

    fn counts(&self) -> [u64; 3] {
        let counts = &self.hosts.run.counts;
        let first = self.hosts.machine(NodeId(1)).replica();
        [counts.messages, counts.syncs, first.expect("it is running").applied().0]
    }
}

impl<'a> World<'a> for Quiet<'a> {
    type Machine = KeyspaceMember;
    type Alarm = ();

    fn hosts(&self) -> &Hosts<'a, KeyspaceMember, ()> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Hosts<'a, KeyspaceMember, ()> {
        self.shape.clocks.now.set(self.hosts.now());
        &mut self.hosts
    }

    fn hear(&mut self, _: NodeId, event: MemberEvent) {
        let MemberEvent::Answer(ticket, answer) = event else { return };
        self.answered.push(ticket);
        if let Answer::Host(Response::Ended(ended)) = answer {
            self.commits += u64::from(ended.abort.is_none());
            self.aborts += u64::from(ended.abort.is_some());
        }
    }

    fn on_alarm(&mut self, (): ()) {}

    fn report(&mut self, promise: &'static str, detail: String) {
        panic!("{promise}: {detail}");
    }
}

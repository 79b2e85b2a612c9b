//! Three replicas in one thread. Messages arrive at once, and members can crash.

#[path = "../../../../consensus/replica/tests/replica/disk.rs"]
#[expect(dead_code, reason = "the tests of the replica use the rest")]
mod disk;
#[path = "../../../../consensus/replica/tests/replica/founder.rs"]
mod founder;

use disk::MemoryDisk;
use std::mem::take;
use std::time::Duration;
use synod_protocols::log::{Role, Ticket};
use synod_protocols::{LinkSession, NodeId, Time};
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::DataModel;
use synod_replica::{Bootstrap, Input, LogProtocol, Notice, Outbox, Outcome, Replica, Request, WallTime};

use crate::ModelMachine;

const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Virtual time between two rounds of all members.
pub(super) const TICK: Duration = Duration::from_millis(5);
/// Number of ticks after which [`Cluster::wait_until`] fails.
const TICKS_MAX: usize = 20_000;

struct Member<M: DataModel> {
    replica: Option<Replica<ModelMachine<M>>>,
    /// The state while the member is down.
    map: Option<AnyMap>,
    disk: MemoryDisk,
    inputs: Vec<Input<ModelMachine<M>>>,
    out: Outbox<ModelMachine<M>>,
}

/// The members are named by their positions, from 0.
pub(super) struct Cluster<M: DataModel> {
    protocol: LogProtocol,
    members: Vec<Member<M>>,
    pub(super) now: Time,
    /// Last number of a start, a link or a request.
    number: u64,
    outcome: Option<Outcome<ModelMachine<M>>>,
    /// Members that have installed a snapshot.
    pub(super) installed: Vec<usize>,
}

impl<M: DataModel> Cluster<M> {
    pub(super) fn new(protocol: &str) -> Self {
        let member = |_| Member {
            replica: None,
            map: Some(AnyMap::new(MemoryState::default())),
            disk: MemoryDisk::default(),
            inputs: Vec::new(),
            out: Outbox::default(),
        };
        let protocol = LogProtocol::named(protocol).expect("known");
        let members = MEMBERS.map(member).into();
        let now = Time::from_millis(1);
        let mut cluster = Cluster { protocol, members, now, number: 0, outcome: None, installed: Vec::new() };
        (0..3).for_each(|at| cluster.start_as(at, Bootstrap::Found));
        cluster
    }

    pub(super) fn start(&mut self, at: usize) {
        self.start_as(at, Bootstrap::Existing);
    }

    fn start_as(&mut self, at: usize, bootstrap: Bootstrap) {
        self.number += 1;
        let mut config = founder::founder(MEMBERS[at], &MEMBERS);
        (config.bootstrap, config.nonce, config.limits.segment_bytes) = (bootstrap, self.number, 4096);
        let Member { replica, map, disk, out, .. } = &mut self.members[at];
        let machine = ModelMachine::open(map.take().expect("it is down")).expect("the state is intact");
        *replica = Some(Replica::start(self.protocol, config, disk, machine, self.now, out).expect("starts"));
        self.settle();
        for other in self.running().into_iter().filter(|other| *other != at) {
            for (from, to) in [(at, other), (other, at)] {
                let introduction = self.replica(from).introduction().expect("it has started");
                let peer = MEMBERS[from];
                let session = LinkSession(self.number);
                let inputs = [Input::Introduced { peer, introduction }, Input::LinkUp { peer, session }];
                self.members[to].inputs.extend(inputs);
            }
        }
        self.settle();
    }

    /// Stops a member. It keeps what its state machine has committed.
    pub(super) fn crash(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.inputs.clear();
        member.map = member.replica.take().map(|replica| replica.into_machine().into_map());
        for other in self.running() {
            self.members[other].inputs.push(Input::LinkDown { peer: MEMBERS[at] });
        }
    }

    /// Stops a member for good, and returns its state.
    pub(super) fn remove(&mut self, at: usize) -> AnyMap {
        self.crash(at);
        self.members[at].map.take().expect("it is down")
    }

    pub(super) fn set_clock(&mut self, at: usize, time: WallTime) {
        self.members[at].inputs.push(Input::WallClock(time));
        self.settle();
    }

    pub(super) fn replica(&self, at: usize) -> &Replica<ModelMachine<M>> {
        self.members[at].replica.as_ref().expect("it runs")
    }

    pub(super) fn replica_mut(&mut self, at: usize) -> &mut Replica<ModelMachine<M>> {
        self.members[at].replica.as_mut().expect("it runs")
    }

    pub(super) fn models(&self, at: usize) -> &M {
        self.replica(at).machine().models()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..3).filter(|at| self.members[*at].replica.is_some()).collect()
    }

    /// Waits for a leader, and returns it.
    pub(super) fn leader(&mut self) -> usize {
        let find = |cluster: &Self| {
            cluster.running().into_iter().find(|at| cluster.replica(*at).log_status().role == Role::Leader)
        };
        self.wait_until(|cluster| find(cluster).is_some());
        find(self).expect("there is one")
    }

    pub(super) fn request(&mut self, at: usize, request: Request<M::Query>) -> Outcome<ModelMachine<M>> {
        self.number += 1;
        self.members[at].inputs.push(Input::Client { ticket: Ticket(self.number), request });
        self.wait_until(|cluster| cluster.outcome.is_some());
        self.outcome.take().expect("there is one")
    }

    pub(super) fn pass(&mut self, span: Duration) {
        let end = self.now + span;
        self.wait_until(|cluster| cluster.now >= end);
    }

    pub(super) fn wait_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..TICKS_MAX {
            self.settle();
            if is_done(self) {
                return;
            }
            self.now = self.now + TICK;
            self.running().into_iter().for_each(|at| self.members[at].inputs.push(Input::Timeout));
        }
        panic!("the condition was never met with {}", self.protocol.name());
    }

    fn settle(&mut self) {
        loop {
            self.running().into_iter().for_each(|at| self.turn(at));
            if self.members.iter().all(|member| member.inputs.is_empty()) {
                return;
            }
        }
    }

    fn turn(&mut self, at: usize) {
        let Member { replica: Some(replica), disk, inputs, out, .. } = &mut self.members[at] else { return };
        inputs.drain(..).for_each(|input| replica.step(self.now, input, out));
        replica.flush(self.now, out);
        let out = take(out);
        inputs.extend(out.disk.into_iter().map(|command| Input::Disk(command.execute(disk))));
        inputs.extend(out.persists.into_iter().map(|ticket| Input::Persisted { ticket, result: Ok(()) }));
        for send in out.sends {
            let to = &mut self.members[send.to.0 as usize - 1];
            if to.replica.is_some() {
                to.inputs.push(Input::Peer { from: MEMBERS[at], message: send.message });
            }
        }
        out.replies.into_iter().for_each(|reply| self.outcome = Some(reply.outcome));
        for notice in out.notices {
            match notice {
                Notice::Installed { .. } => self.installed.push(at),
                Notice::Fatal(why) => panic!("{why}"),
                _ => {}
            }
        }
    }
}

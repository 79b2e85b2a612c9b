//! Replicas in one thread. Messages arrive at once, and members can crash or be isolated.

#[path = "../../../../consensus/replica/tests/replica/disk.rs"]
#[expect(dead_code, reason = "the tests of the replica use the rest")]
pub(super) mod disk;
#[path = "../../../../consensus/replica/tests/replica/founder.rs"]
mod founder;

use disk::MemoryDisk;
use std::mem::take;
use std::time::Duration;
use synod_protocols::log::{Role, Ticket};
use synod_protocols::{LinkSession, NodeId, Time};
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::DataModel;
use synod_replica::{
    Bootstrap, Input, LogProtocol, Notice, Outbox, Outcome, Replica, Reply, Request, Versions, WallTime,
};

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
    /// Replies that nobody has taken yet, with their members.
    pub(super) replies: Vec<(usize, Reply<ModelMachine<M>>)>,
    /// The member without links.
    isolated: Option<usize>,
    /// Members that have installed a snapshot.
    pub(super) installed: Vec<usize>,
    first_version: u8,
}

impl<M: DataModel> Cluster<M> {
    /// Starts three members.
    pub(super) fn new(protocol: &str) -> Self {
        Cluster::of(protocol, MEMBERS.len())
    }

    pub(super) fn of(protocol: &str, count: usize) -> Self {
        Cluster::on(protocol, (0..count).map(|_| AnyMap::new(MemoryState::default())).collect())
    }

    /// Starts one member on each empty map.
    pub(super) fn on(protocol: &str, maps: Vec<AnyMap>) -> Self {
        Cluster::with_version(protocol, maps, Versions::SUPPORTED.newest)
    }

    /// Same as [`Cluster::on`], for a cluster that begins with this version of the shared formats.
    pub(super) fn with_version(protocol: &str, maps: Vec<AnyMap>, first_version: u8) -> Self {
        let count = maps.len();
        let member = |map| Member {
            replica: None,
            map: Some(map),
            disk: MemoryDisk::default(),
            inputs: Vec::new(),
            out: Outbox::default(),
        };
        let mut cluster = Cluster {
            protocol: LogProtocol::named(protocol).expect("known"),
            members: maps.into_iter().map(member).collect(),
            now: Time::from_millis(1),
            number: 0,
            replies: Vec::new(),
            isolated: None,
            installed: Vec::new(),
            first_version,
        };
        (0..count).for_each(|at| cluster.start_as(at, Bootstrap::Found));
        cluster
    }

    pub(super) fn start(&mut self, at: usize) {
        self.start_as(at, Bootstrap::Existing);
    }

    fn start_as(&mut self, at: usize, bootstrap: Bootstrap) {
        self.number += 1;
        let mut config = founder::founder(MEMBERS[at], &MEMBERS[..self.members.len()]);
        (config.bootstrap, config.nonce, config.limits.segment_bytes) = (bootstrap, self.number, 4096);
        let Member { replica, map, disk, out, .. } = &mut self.members[at];
        let machine = ModelMachine::open(map.take().expect("it is down")).expect("the state is intact");
        let machine = machine.with_first_version(self.first_version);
        *replica = Some(Replica::start(self.protocol, config, disk, machine, self.now, out).expect("starts"));
        self.settle();
        self.connect(at);
    }

    fn connect(&mut self, at: usize) {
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

    /// Cuts all links of a member.
    pub(super) fn isolate(&mut self, at: usize) {
        self.isolated = Some(at);
        for other in self.running().into_iter().filter(|other| *other != at) {
            self.members[other].inputs.push(Input::LinkDown { peer: MEMBERS[at] });
            self.members[at].inputs.push(Input::LinkDown { peer: MEMBERS[other] });
        }
    }

    /// True if two members run, and have a link.
    pub(super) fn are_linked(&self, one: usize, other: usize) -> bool {
        [one, other].iter().all(|at| self.members[*at].replica.is_some() && self.isolated != Some(*at))
    }

    pub(super) fn heal(&mut self) {
        let at = self.isolated.take().expect("a member is isolated");
        self.number += 1;
        self.connect(at);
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
        (0..self.members.len()).filter(|at| self.members[*at].replica.is_some()).collect()
    }

    /// Waits for a leader, and returns it.
    pub(super) fn leader(&mut self) -> usize {
        self.wait_until(|cluster| cluster.find_leader().is_some());
        self.find_leader().expect("there is one")
    }

    /// Returns the leader of the members that are not isolated.
    pub(super) fn find_leader(&self) -> Option<usize> {
        let mut connected = self.running().into_iter().filter(|at| self.isolated != Some(*at));
        connected.find(|at| self.replica(*at).log_status().role == Role::Leader)
    }

    pub(super) fn request(&mut self, at: usize, request: Request<M::Query>) -> Outcome<ModelMachine<M>> {
        self.number += 1;
        self.submit(at, Ticket(self.number), request);
        self.wait_until(|cluster| !cluster.replies.is_empty());
        self.replies.pop().expect("there is one").1.outcome
    }

    /// Same as [`Cluster::request`], but does not wait for the reply.
    pub(super) fn submit(&mut self, at: usize, ticket: Ticket, request: Request<M::Query>) {
        self.members[at].inputs.push(Input::Client { ticket, request });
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
            self.tick();
        }
        panic!("the condition was never met with {}", self.protocol.name());
    }

    pub(super) fn tick(&mut self) {
        self.now = self.now + TICK;
        self.running().into_iter().for_each(|at| self.members[at].inputs.push(Input::Timeout));
    }

    /// Runs the replicas until all messages have arrived.
    pub(super) fn settle(&mut self) {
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
            let is_cut = self.isolated.is_some_and(|alone| alone == at || MEMBERS[alone] == send.to);
            let to = &mut self.members[send.to.0 as usize - 1];
            if to.replica.is_some() && !is_cut {
                to.inputs.push(Input::Peer { from: MEMBERS[at], message: send.message });
            }
        }
        self.replies.extend(out.replies.into_iter().map(|reply| (at, reply)));
        for notice in out.notices {
            match notice {
                Notice::Installed { .. } => self.installed.push(at),
                Notice::Fatal(why) => panic!("{why}"),
                _ => {}
            }
        }
    }
}

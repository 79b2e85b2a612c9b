//! Three members on the simulator's engine, for tests that need their disks or their configuration.

use crate::disk::MemoryDisk;
use crate::founder::founder;
use crate::list::List;
use bytes::Bytes;
use std::cell::RefMut;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::log::{LogLimits, Role, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::long_steps::LongSteps;
use synod_replica::*;
use synod_sim::{Engine, Script, System, SystemInput};

pub(crate) const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Virtual time after which [`Network::until`] fails.
const WAIT_MAX: Duration = Duration::from_secs(60);

static SCRIPT: LazyLock<Script> =
    LazyLock::new(|| "synod-script 1\nnodes 3\nlatency 1ms\ndisk 1ms".parse().expect("a script"));

/// Returns the protocol of this name.
pub(crate) fn named(name: &str) -> LogProtocol {
    LogProtocol::named(name).expect("the protocol is known")
}

/// Returns all protocols.
pub(crate) fn protocols() -> impl Iterator<Item = LogProtocol> {
    REPLICATED_LOGS.iter().map(|name| named(name))
}

pub(crate) fn config(id: NodeId) -> ReplicaConfig {
    founder(id, &MEMBERS)
}

/// A member and its data.
pub(crate) struct Member {
    /// `None` while the member is down.
    pub(crate) node: Option<Replica<List>>,
    pub(crate) disk: MemoryDisk,
    /// State with which the next incarnation starts.
    pub(crate) machine: List,
    /// Limits and versions of the next incarnation.
    pub(crate) limits: ReplicaLimits,
    /// Disk commands that have not been executed yet.
    commands: VecDeque<DiskCommand>,
    /// Number of executed disk commands in this incarnation.
    executed: u64,
    sent: Vec<(NodeId, Bytes)>,
    /// Introductions of peers that have connected since the last input.
    introductions: Vec<(NodeId, Introduction)>,
    long_steps: LongSteps,
    /// Inputs that wait for the end of a long step; `None` outside of one.
    waiting: Option<Vec<Input<List>>>,
}

pub(crate) struct Cluster {
    protocol: LogProtocol,
    members: Vec<Member>,
    /// Replies and notices of all members.
    pub(crate) replies: Vec<Reply<List>>,
    pub(crate) notices: Vec<Notice>,
    /// The protocol's limits in later incarnations.
    pub(crate) log: LogLimits,
    starts: u64,
}

impl Cluster {
    pub(crate) fn member(&mut self, id: NodeId) -> &mut Member {
        &mut self.members[id.0 as usize - 1]
    }

    /// Returns a member that runs.
    pub(crate) fn node(&self, id: NodeId) -> &Replica<List> {
        self.members[id.0 as usize - 1].node.as_ref().expect("it runs")
    }

    /// Passes an input to a member, and flushes it.
    fn feed(&mut self, id: NodeId, now: Time, input: Option<Input<List>>, mut out: Outbox<List>) {
        let member = self.member(id);
        if let Some(waiting) = &mut member.waiting {
            return waiting.extend(input);
        }
        let node = member.node.as_mut().expect("it runs");
        if let Some(after) = member.long_steps.begin_turn(now, node.log_status().leader) {
            node.step(now, Input::Resumed { after }, &mut out);
        }
        let introduced = |(peer, introduction)| Input::Introduced { peer, introduction };
        for input in member.introductions.drain(..).map(introduced).chain(input) {
            node.step(now, input, &mut out);
        }
        node.flush(now, &mut out);
        while let Some(ticket) = out.persists.pop() {
            node.step(now, Input::Persisted { ticket, result: Ok(()) }, &mut out);
            node.flush(now, &mut out);
        }
        member.commands.extend(out.disk);
        member.sent.extend(out.sends.into_iter().map(|sent| (sent.to, sent.message.to_bytes())));
        self.replies.extend(out.replies);
        self.notices.extend(out.notices);
    }
}

impl System for Cluster {
    /// Syncs the start at once, because a member connects only after that.
    fn start(&mut self, id: NodeId, now: Time) {
        self.starts += 1;
        let protocol = self.protocol;
        let log = self.log;
        let nonce = self.starts;
        let member = self.member(id);
        let mut out = Outbox::default();
        let config = ReplicaConfig { limits: member.limits, log, nonce, ..config(id) };
        let node = Replica::start(protocol, config, &mut member.disk, member.machine.clone(), now, &mut out);
        member.node = Some(node.unwrap_or_else(|error| panic!("{id} cannot start: {error}")));
        self.feed(id, now, None, out);
        while self.node(id).introduction().is_none() {
            self.sync(id, now, 1);
        }
    }

    fn step(&mut self, id: NodeId, now: Time, input: SystemInput) {
        let input = match input {
            SystemInput::Message { from, bytes } => {
                let message = PeerMessage::from_bytes(self.protocol, bytes).expect("a member has encoded it");
                Input::Peer { from, message }
            }
            SystemInput::LinkUp { peer, session } => {
                let introduction = self.node(id).introduction().expect("its start is synced");
                self.member(peer).introductions.push((id, introduction));
                Input::LinkUp { peer, session }
            }
            SystemInput::LinkDown { peer } => Input::LinkDown { peer },
            SystemInput::Timeout => Input::Timeout,
            SystemInput::StorageFault(_) => unreachable!("no test fills a disk"),
        };
        self.feed(id, now, Some(input), Outbox::default());
    }

    fn take_sent(&mut self, id: NodeId) -> Vec<(NodeId, Bytes)> {
        std::mem::take(&mut self.member(id).sent)
    }

    fn unsynced(&self, id: NodeId) -> Range<u64> {
        let member = &self.members[id.0 as usize - 1];
        member.executed..member.executed + member.commands.len() as u64
    }

    fn sync(&mut self, id: NodeId, now: Time, writes: u64) {
        for _ in 0..writes {
            let member = self.member(id);
            member.executed += 1;
            let reply = member.commands.pop_front().expect("it is pending").execute(&mut member.disk);
            self.feed(id, now, Some(Input::Disk(reply)), Outbox::default());
        }
    }

    /// Stops a member without damage: the disk executes its commands, and the state is kept.
    fn crash(&mut self, id: NodeId, _: u64) {
        let member = self.member(id);
        member.commands.drain(..).for_each(|command| _ = command.execute(&mut member.disk));
        member.machine = member.node.take().expect("it runs").into_machine();
        member.executed = 0;
        member.introductions.clear();
    }

    fn deadline(&self, id: NodeId) -> Option<Time> {
        self.node(id).deadline().filter(|_| self.members[id.0 as usize - 1].waiting.is_none())
    }

    fn leader(&self) -> Option<NodeId> {
        let leads =
            |member: &Member| member.node.as_ref().is_some_and(|node| node.status().log.role == Role::Leader);
        self.members.iter().position(leads).map(|at| MEMBERS[at])
    }
}

pub(crate) struct Network(Engine<'static, Cluster>);

impl Network {
    /// Starts three members.
    pub(crate) fn new(protocol: LogProtocol, limits: ReplicaLimits) -> Network {
        let member = |id: &NodeId| Member {
            node: None,
            disk: MemoryDisk::default(),
            machine: List::default(),
            limits,
            commands: VecDeque::new(),
            executed: 0,
            sent: Vec::new(),
            introductions: Vec::new(),
            long_steps: LongSteps::new(config(*id).timing.election),
            waiting: None,
        };
        let members = MEMBERS.iter().map(member).collect();
        Network(Engine::new(
            &SCRIPT,
            Cluster {
                protocol,
                members,
                replies: Vec::new(),
                notices: Vec::new(),
                log: config(MEMBERS[0]).log,
                starts: 0,
            },
        ))
    }

    pub(crate) fn cluster(&mut self) -> RefMut<'_, Cluster> {
        self.0.system()
    }

    /// Runs an action of the simulator's scripts, such as `isolate n3`.
    pub(crate) fn act(&mut self, action: &str) {
        self.0.act(&action.parse().expect("an action"));
    }

    pub(crate) fn ask(&mut self, id: NodeId, ticket: u64, request: Request<()>) {
        let input = Input::Client { ticket: Ticket(ticket), request };
        self.0
            .call(id, |cluster, now| cluster.feed(id, now, Some(input), Outbox::default()))
            .expect("it runs");
    }

    /// Advances the time until `look` returns a value.
    pub(crate) fn until<T>(&mut self, what: &str, look: impl Fn(&Cluster) -> Option<T>) -> T {
        let end = self.0.now() + WAIT_MAX;
        let protocol = self.cluster().protocol;
        loop {
            if let Some(found) = look(&self.cluster()) {
                return found;
            }
            assert!(self.0.now() < end, "{protocol:?}: waited {WAIT_MAX:?}, but not so: {what}");
            self.wait(Duration::from_millis(1));
        }
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        self.0.advance(self.0.now() + span).expect("no member loops");
    }

    /// Lets members apply one entry for `span`, in which each uses this share of a core.
    pub(crate) fn long_step(&mut self, ids: &[NodeId], span: Duration, share: f64) {
        self.occupy(ids, span, share, true);
    }

    /// Same as [`Network::long_step`], for any work.
    pub(crate) fn occupy(&mut self, ids: &[NodeId], span: Duration, share: f64, is_applying: bool) {
        let begun = self.0.now();
        let interval = self.cluster().member(MEMBERS[0]).long_steps.interval();
        for id in ids {
            self.0.call(*id, |cluster, now| {
                cluster.feed(*id, now, None, Outbox::default());
                cluster.member(*id).waiting = Some(Vec::new());
            });
        }
        while self.0.now() < begun + span {
            self.wait(interval);
            for id in ids {
                self.0.call(*id, |cluster, now| {
                    let member = cluster.member(*id);
                    if let Some(message) =
                        member.long_steps.check(now, now.since(begun).mul_f64(share), is_applying)
                    {
                        let peers = MEMBERS.into_iter().filter(|peer| peer != id);
                        member.sent.extend(peers.map(|peer| (peer, message.to_bytes())));
                    }
                });
            }
        }
        for id in ids {
            self.0.call(*id, |cluster, now| {
                for input in cluster.member(*id).waiting.take().expect("it is busy") {
                    cluster.feed(*id, now, Some(input), Outbox::default());
                }
            });
        }
    }

    /// Waits for a leader.
    pub(crate) fn leader(&mut self) -> NodeId {
        self.until("a leader", Cluster::leader)
    }
}

//! The services of all members, and the connections to them.
//!
//! A connection keeps the order of its frames, and sometimes delays them for long. So the requests of a
//! connection can arrive after its client has moved to another member.

use super::{
    CLOSED_BY_EVENTS, CLOSED_BY_SNAPSHOT, CLOSED_WITHOUT_LEADER, Cluster, Machine, REFUSED_BY_LIMIT,
};
use crate::script::Script;
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::Rng;
use synod_replica::map::StateMap;
use synod_replica::{ClientError, Outcome};
use synod_service::{zookeeper_reply, zookeeper_request};
use synod_zookeeper::Limit;
use synod_zookeeper::protocol::{Zxid, split_frame};
use synod_zookeeper::service::{Client, Conditions, Config, ConnectionId, Output, Service, Token};

/// Number of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LinkId(usize);

/// A frame for a client, and the zxid of the member that sent it.
pub(super) type Frame = (Bytes, Zxid);

pub(super) enum Alarm {
    /// The client with this number acts.
    Client(usize),
    /// The next frame of a connection arrives at its client.
    AtClient(LinkId),
    /// The next frames of a connection arrive at its member.
    AtMember(LinkId),
    /// The service of a member has a deadline.
    Deadline(u8),
}

pub(super) struct Network {
    hosts: Vec<Host>,
    links: Vec<Link>,
    alarms: BTreeMap<u32, Alarm>,
    /// Last number of an alarm or a ticket.
    counter: u32,
    rng: Rng,
}

/// The part of a member that its crash loses.
struct Host {
    service: Service,
    links: BTreeMap<ConnectionId, LinkId>,
    tickets: BTreeMap<u64, Token>,
    /// Virtual time of the earliest [`Alarm::Deadline`].
    wakes_at: u64,
}

/// A connection. In both directions, `None` is its end.
struct Link {
    member: u8,
    /// `None` once the member has closed or lost the connection.
    id: Option<ConnectionId>,
    to_member: VecDeque<Option<Vec<u8>>>,
    to_client: VecDeque<Option<Frame>>,
}

impl Host {
    fn new(script: &Script, is_first: bool) -> Host {
        let leaderless_max = Duration::from_nanos(script.election.0 * [1, 2, 16][script.seed as usize % 3]);
        let session_timeout_min = Duration::ZERO;
        let session_timeout_max = Duration::MAX;
        let event_bytes_max = if script.seed % 5 == 1 { 500 } else { usize::MAX };
        let mut config = Config {
            session_timeout_min,
            session_timeout_max,
            leaderless_max,
            event_bytes_max,
            ..Config::default()
        };
        // The others must apply this member's writes by its limit: one node for each session.
        if is_first && script.seed % 5 == 2 {
            config.limits.ephemeral_bytes_max = 200;
        }
        Host { service: Service::new(config), links: BTreeMap::new(), tickets: BTreeMap::new(), wakes_at: 0 }
    }
}

impl Network {
    pub(super) fn new(script: &Script, rng: Rng) -> Network {
        let hosts = (0..script.size()).map(|member| Host::new(script, member == 0)).collect();
        Network { hosts, links: Vec::new(), alarms: BTreeMap::new(), counter: 0, rng }
    }

    pub(super) fn set_alarm(&mut self, cluster: &mut Cluster<'_, '_>, delay: u64, alarm: Alarm) {
        self.counter += 1;
        self.alarms.insert(self.counter, alarm);
        cluster.set_alarm(delay, self.counter);
    }

    pub(super) fn take_alarm(&mut self, token: u32) -> Alarm {
        self.alarms.remove(&token).expect("an alarm fires once")
    }

    pub(super) fn open(&mut self, cluster: &Cluster<'_, '_>, member: u8) -> LinkId {
        let host = &mut self.hosts[usize::from(member)];
        let link = LinkId(self.links.len());
        let password = u128::from(self.rng.next()).to_le_bytes();
        let client = Client { address: ([127, 0, 0, 1], 1).into(), certificate: None, password };
        let id = host.service.open(cluster.clock(member), client);
        host.links.insert(id, link);
        self.links.push(Link {
            member,
            id: Some(id),
            to_member: VecDeque::new(),
            to_client: VecDeque::new(),
        });
        link
    }

    /// Sends a client's frames, or the end of its connection.
    pub(super) fn send(&mut self, cluster: &mut Cluster<'_, '_>, link: LinkId, bytes: Option<Vec<u8>>) {
        self.links[link.0].to_member.push_back(bytes);
        self.deliver_later(cluster, Alarm::AtMember(link));
    }

    pub(super) fn receive(&mut self, link: LinkId) -> Option<Frame> {
        self.links[link.0].to_client.pop_front().expect("each frame has one alarm")
    }

    pub(super) fn on_arrival(&mut self, cluster: &mut Cluster<'_, '_>, link: LinkId) {
        let Link { member, id: Some(id), ref mut to_member, .. } = self.links[link.0] else { return };
        if cluster.replica(member).is_none() {
            return self.set_alarm(cluster, cluster.run.script.election.0 / 2, Alarm::AtMember(link));
        }
        let service = &mut self.hosts[usize::from(member)].service;
        let now = cluster.clock(member);
        match to_member.pop_front().expect("each write has one alarm") {
            Some(bytes) => frames(&bytes).for_each(|frame| service.on_frame(now, id, frame)),
            None => service.on_closed(id),
        }
        self.turn(cluster, member);
    }

    pub(super) fn on_replies(&mut self, member: u8, replies: Vec<(u64, Outcome<Machine>)>) {
        let host = &mut self.hosts[usize::from(member)];
        for (ticket, outcome) in replies {
            if let Some(token) = host.tickets.remove(&ticket) {
                host.service.on_reply(token, zookeeper_reply(outcome));
            }
        }
    }

    pub(super) fn on_lost(&mut self, cluster: &mut Cluster<'_, '_>, member: u8) {
        let machine = &cluster.members[usize::from(member)];
        if machine.is_up() && machine.trusted().is_none() {
            // In quarantine, the service must close its connections itself.
            return self.turn(cluster, member);
        }
        let lost = std::mem::replace(
            &mut self.hosts[usize::from(member)],
            Host::new(cluster.run.script, member == 0),
        );
        lost.links.into_values().for_each(|link| self.respond(cluster, link, None));
    }

    /// Runs a member's service, as the server does after each turn of its event loop.
    pub(super) fn turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8) {
        let now = cluster.clock(member);
        let mut outputs = Vec::new();
        let machine = &mut cluster.members[usize::from(member)];
        let host = &mut self.hosts[usize::from(member)];
        let Some(replica) = machine.node.as_mut().filter(|_| !machine.state.paused) else { return };
        let has_leader = replica.log_status().leader.is_some();
        let conditions =
            Conditions { is_trusted: replica.is_state_trusted(), has_leader, users_revision: None };
        let tree = &mut replica.machine_mut().models_mut().zookeeper;
        let turned = host.service.turn(now, tree, conditions, &mut outputs);
        let zxid = tree.zxid();
        // The replica finds the damage in its next turn.
        assert!(turned.is_ok() || machine.map.damage().is_some(), "the tree cannot be read: {turned:?}");
        let due = host.service.deadline().map(|at| machine.state.clock.when(at).max(cluster.run.now + 1));
        if let Some(due) = due.filter(|due| host.wakes_at <= cluster.run.now || *due < host.wakes_at) {
            host.wakes_at = due;
            self.set_alarm(cluster, due - cluster.run.now, Alarm::Deadline(member));
        }
        for output in outputs {
            match output {
                Output::Close { why, .. } if !has_leader && why.contains("no quorum") => {
                    cluster.run.reach(CLOSED_WITHOUT_LEADER)
                }
                Output::Close { why, .. } if why.contains("lagged") => cluster.run.reach(CLOSED_BY_SNAPSHOT),
                _ => {}
            }
            self.on_output(cluster, member, zxid, output);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, zxid: Zxid, output: Output) {
        let host = &mut self.hosts[usize::from(member)];
        match output {
            Output::Send { connection, bytes } => {
                host.service.on_sent(connection, bytes.len());
                let link = host.links[&connection];
                frames(&bytes).for_each(|frame| self.respond(cluster, link, Some((frame, zxid))));
            }
            Output::Close { connection, .. } => {
                let link = host.links.remove(&connection).expect("a connection is closed once");
                self.respond(cluster, link, None);
            }
            // No simulated load fills a replica, so this stands for one that has no room.
            Output::Submit { token, .. } if self.rng.chance(1, 100) => {
                host.service.on_reply(token, zookeeper_reply(Outcome::Failed(ClientError::Busy)));
                self.set_alarm(cluster, 1, Alarm::Deadline(member));
            }
            Output::Submit { token, request } => {
                self.counter += 1;
                host.tickets.insert(self.counter.into(), token);
                cluster.request(member, self.counter.into(), zookeeper_request(request));
            }
            Output::Refused(Limit::Events) => cluster.run.reach(CLOSED_BY_EVENTS),
            Output::Refused(Limit::Ephemerals) => cluster.run.reach(REFUSED_BY_LIMIT),
            Output::Refused(_) => {}
            Output::Verify { .. } => unreachable!("the service is told of no users"),
        }
    }

    fn respond(&mut self, cluster: &mut Cluster<'_, '_>, link: LinkId, frame: Option<Frame>) {
        self.links[link.0].id.take_if(|_| frame.is_none());
        self.links[link.0].to_client.push_back(frame);
        self.deliver_later(cluster, Alarm::AtClient(link));
    }

    fn deliver_later(&mut self, cluster: &mut Cluster<'_, '_>, alarm: Alarm) {
        let election = cluster.run.script.election.0;
        let longest = if self.rng.chance(1, 32) { election } else { election / 50 };
        let delay = self.rng.below(longest + 1);
        self.set_alarm(cluster, delay, alarm);
    }
}

fn frames(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    let mut rest = BytesMut::from(bytes);
    std::iter::from_fn(move || split_frame(&mut rest, usize::MAX).expect("the frames are whole"))
}

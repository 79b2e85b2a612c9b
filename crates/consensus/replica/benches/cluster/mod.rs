//! Three connected members in one thread, for measurements. Messages are passed in memory, without delay or
//! loss, and time passes only while the members wait for it.

#[path = "../../tests/replica/founder.rs"]
mod founder;

use bytes::Bytes;
use founder::founder;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::{LinkSession, NodeId, Time};
use synod_replica::*;

/// Virtual time after which [`Cluster::serve`] and [`Cluster::leader`] fail.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Messages to a member, with their senders.
type Inbox = VecDeque<(NodeId, PeerMessage)>;

/// The members. `D` is the disk of each. `W` is called with every message between them.
pub(crate) struct Cluster<S: StateMachine, D, W> {
    nodes: Vec<Replica<S>>,
    disks: Vec<D>,
    inboxes: Vec<Inbox>,
    watch: W,
    out: Outbox<S>,
    now: Time,
    tickets: u64,
    /// Number of applied commands whose clients were answered.
    answered: u64,
}

impl<S, D, W> Cluster<S, D, W>
where
    S: StateMachine,
    D: Disk,
    W: FnMut(&PeerMessage),
{
    /// Bootstraps a cluster. `storage` returns the blank disk and the state machine of the next member.
    pub(crate) fn new(protocol: LogProtocol, mut storage: impl FnMut() -> (D, S), watch: W) -> Self {
        let members: Vec<_> = (1..=3).map(NodeId).collect();
        let now = Time::from_millis(1);
        let mut nodes = Vec::new();
        let mut disks = Vec::new();
        let mut inboxes = Vec::new();
        for id in &members {
            let (mut disk, machine) = storage();
            let node = Replica::start(
                protocol,
                founder(*id, &members),
                &mut disk,
                machine,
                now,
                &mut Outbox::default(),
            );
            nodes.push(node.expect("a blank disk"));
            disks.push(disk);
            inboxes.push(Inbox::new());
        }
        let out = Outbox::default();
        let mut cluster = Cluster { nodes, disks, inboxes, watch, out, now, tickets: 0, answered: 0 };
        cluster.settle();
        cluster.connect(&members);
        cluster
    }

    fn connect(&mut self, members: &[NodeId]) {
        let introductions = self.nodes.iter().map(|node| node.introduction().expect("it has started"));
        let introductions: Vec<_> = introductions.collect();
        for i in 0..self.nodes.len() {
            for (peer, introduction) in members.iter().zip(&introductions) {
                if peer.0 != i as u64 + 1 {
                    let introduced = Input::Introduced { peer: *peer, introduction: introduction.clone() };
                    self.nodes[i].step(self.now, introduced, &mut self.out);
                    let up = Input::LinkUp { peer: *peer, session: LinkSession(1) };
                    self.nodes[i].step(self.now, up, &mut self.out);
                }
            }
        }
    }

    /// Waits until a leader is elected, and returns its position.
    pub(crate) fn leader(&mut self) -> usize {
        let end = self.now + WAIT_MAX;
        loop {
            self.settle();
            if let Some(leader) = self.nodes[0].status().log.leader {
                return leader.0 as usize - 1;
            }
            assert!(self.now < end, "no leader was elected");
            self.now = self.now + Duration::from_millis(10);
        }
    }

    /// Passes commands of clients to a member at the same moment, and runs until all are answered.
    pub(crate) fn serve(&mut self, member: usize, commands: impl IntoIterator<Item = Bytes>) {
        for command in commands {
            self.tickets += 1;
            let client = Input::Client { ticket: Ticket(self.tickets), request: Request::Command(command) };
            self.nodes[member].step(self.now, client, &mut self.out);
        }
        let end = self.now + WAIT_MAX;
        self.settle();
        while self.answered < self.tickets {
            assert!(self.now < end, "a command was not answered");
            self.now = self.now + Duration::from_millis(10);
            self.settle();
        }
    }

    /// Number of protocol steps of all members.
    pub(crate) fn steps(&self) -> u64 {
        self.nodes.iter().map(|node| node.status().steps).sum()
    }

    fn settle(&mut self) {
        while self.round() {}
    }

    /// Runs the event loop of every member once. Returns true if anything happened.
    fn round(&mut self) -> bool {
        let mut busy = false;
        for i in 0..self.nodes.len() {
            let id = NodeId(i as u64 + 1);
            while let Some((from, message)) = self.inboxes[i].pop_front() {
                busy = true;
                self.nodes[i].step(self.now, Input::Peer { from, message }, &mut self.out);
            }
            if self.nodes[i].deadline().is_some_and(|deadline| deadline <= self.now) {
                self.nodes[i].step(self.now, Input::Timeout, &mut self.out);
            }
            loop {
                self.nodes[i].flush(self.now, &mut self.out);
                let commands = std::mem::take(&mut self.out.disk);
                for PeerSend { to, message, .. } in self.out.sends.drain(..) {
                    (self.watch)(&message);
                    self.inboxes[to.0 as usize - 1].push_back((id, message));
                }
                for reply in self.out.replies.drain(..) {
                    assert!(matches!(reply.outcome, Outcome::Applied { .. }), "a command was refused");
                    self.answered += 1;
                }
                self.out.notices.clear();
                if commands.is_empty() {
                    break;
                }
                busy = true;
                for command in commands {
                    let reply = command.execute(&mut self.disks[i]);
                    self.nodes[i].step(self.now, Input::Disk(reply), &mut self.out);
                }
            }
        }
        busy
    }
}

//! A running replica, causal or eventual.

use crate::weak::{Digests, Share, WeakNode, WeakNodeConfig, WeakOutbox, WeakStats};
use crate::{Keyspace, Model};
use std::collections::BTreeSet;
use std::mem;
use synod_protocols::log::Ticket;
use synod_protocols::weak::{self, Causal, Eventual, Message, Request, WeakReplica};
use synod_protocols::{Input, LinkSession, NodeId, Time};
use synod_replica::{Disk, DiskReply, LogScrub, StartError};

/// A keyspace's replica on this member.
#[derive(Debug)]
pub struct Hosted {
    /// The keyspace.
    pub space: Keyspace,
    /// Counters since its start.
    pub counters: Counters,
    node: Node,
    out: WeakOutbox,
    /// True if it has had an input since its last flush.
    is_touched: bool,
    /// True while it fetches its data from the peers, and its damaged log is kept aside.
    pub(super) is_rejoining: bool,
    /// True while a full disk keeps it out of the list of begun keyspaces, so that its effects wait.
    pub(super) is_held: bool,
    pub(super) digests: Digests,
    /// Requests in progress.
    pub(super) waiting: BTreeSet<Ticket>,
}

/// Numbers of a replica's messages and requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Messages to peers.
    pub sent: u64,
    /// Messages from peers.
    pub received: u64,
    /// Successful requests.
    pub answered: u64,
    /// Refused requests.
    pub refused: u64,
}

/// A node of either level.
#[derive(Debug)]
pub(super) enum Node {
    Causal(WeakNode<Causal>),
    Eventual(WeakNode<Eventual>),
}

/// An input for a node of either level.
pub(super) enum ReplicaInput {
    Message { from: NodeId, message: Message },
    LinkUp { peer: NodeId, session: LinkSession },
    LinkDown { peer: NodeId },
    Request(Request),
}

/// Evaluates the same expression for a node of either level.
macro_rules! either {
    ($either:expr, $node:ident => $does:expr) => {
        match $either {
            Node::Causal($node) => $does,
            Node::Eventual($node) => $does,
        }
    };
}

impl Hosted {
    /// Returns the part of the process that both levels share.
    pub fn state(&self) -> &weak::Replica {
        either!(&self.node, node => node.process().replica())
    }

    /// Returns the statistics of its log.
    pub fn stats(&self) -> WeakStats {
        either!(&self.node, node => node.stats())
    }

    /// Returns the number of requests in progress.
    pub fn requests_waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the highest number of updates that a peer has reported, and that have not arrived here.
    pub fn updates_behind(&self) -> u64 {
        let seen = self.state().seen();
        self.digests.latest().map(|theirs| theirs.seen.count_missing_in(seen)).max().unwrap_or(0)
    }

    pub(super) fn new(space: Keyspace, node: Node, out: WeakOutbox) -> Hosted {
        Hosted {
            space,
            counters: Counters::default(),
            node,
            out,
            is_touched: true,
            is_rejoining: false,
            digests: Digests::default(),
            is_held: false,
            waiting: BTreeSet::new(),
        }
    }

    pub(super) fn step(&mut self, now: Time, input: ReplicaInput) {
        self.is_touched = true;
        either!(&mut self.node, node => node.step(now, input.into_input(), &mut self.out));
    }

    pub(super) fn set_share(&mut self, now: Time, share: Share) {
        self.is_touched = true;
        either!(&mut self.node, node => node.set_share(now, share, &mut self.out));
    }

    pub(super) fn object_bytes(&self) -> usize {
        self.state().store().memory_bytes()
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        either!(&self.node, node => node.backlog_bytes())
    }

    pub(super) fn on_message(&mut self, now: Time, from: NodeId, message: Message) {
        self.counters.received += 1;
        self.digests.on_message(now, from, &message);
        self.step(now, ReplicaInput::Message { from, message });
    }

    pub(super) fn on_disk(&mut self, now: Time, reply: DiskReply) {
        self.is_touched = true;
        either!(&mut self.node, node => node.on_disk(now, reply, &mut self.out));
    }

    /// Ends a batch of inputs, and returns its effects. `None` if there was neither an input nor a timeout.
    pub(super) fn flush(&mut self, now: Time) -> Option<WeakOutbox> {
        if !mem::take(&mut self.is_touched) && self.deadline().is_none_or(|due| due > now) {
            return None;
        }
        either!(&mut self.node, node => node.flush(now, &mut self.out));
        self.is_held = false;
        Some(mem::take(&mut self.out))
    }

    /// Keeps the effects of a flush for the next one.
    pub(super) fn hold(&mut self, out: WeakOutbox) {
        self.out = out;
        self.is_held = true;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        either!(&self.node, node => node.deadline())
    }

    pub(super) fn has_begun(&self) -> bool {
        either!(&self.node, node => node.has_begun())
    }

    pub(super) fn damage(&self) -> Option<&str> {
        self.node.damage()
    }

    pub(super) fn scrub_now(&mut self) -> u64 {
        self.is_touched = true;
        either!(&mut self.node, node => node.scrub_now())
    }

    pub(super) fn log_scrub(&self) -> LogScrub {
        either!(&self.node, node => node.log_scrub())
    }
}

impl Node {
    pub(super) fn start(
        model: Model,
        config: WeakNodeConfig,
        disk: &mut dyn Disk,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Node, StartError> {
        match model {
            Model::Causal => WeakNode::start(config, disk, now, out).map(Node::Causal),
            Model::Eventual => WeakNode::start(config, disk, now, out).map(Node::Eventual),
            Model::Linearizable | Model::Sequential => unreachable!("such a keyspace is on the log"),
        }
    }

    pub(super) fn rejoin(
        model: Model,
        config: WeakNodeConfig,
        [damaged, disk]: [&mut dyn Disk; 2],
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Node, StartError> {
        match model {
            Model::Causal => WeakNode::rejoin(config, damaged, disk, now, out).map(Node::Causal),
            Model::Eventual => WeakNode::rejoin(config, damaged, disk, now, out).map(Node::Eventual),
            Model::Linearizable | Model::Sequential => unreachable!("such a keyspace is on the log"),
        }
    }

    pub(super) fn damage(&self) -> Option<&str> {
        either!(self, node => node.damage())
    }
}

impl ReplicaInput {
    fn into_input<P: WeakReplica>(self) -> Input<P> {
        match self {
            ReplicaInput::Message { from, message } => Input::Message { from, message },
            ReplicaInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            ReplicaInput::LinkDown { peer } => Input::LinkDown { peer },
            ReplicaInput::Request(request) => Input::Request(request),
        }
    }
}

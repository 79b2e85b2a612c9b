//! Replica of a weak keyspace, causal or eventual.

use synod_keyspaces::weak::{WeakNode, WeakNodeConfig, WeakOutbox, WeakStats};
use synod_keyspaces::{Keyspace, Model};
use synod_protocols::weak::{self, Causal, Content, Eventual, Message, Name, Refusal, Request, WeakReplica};
use synod_protocols::{Input, LinkSession, NodeId, Time};
use synod_replica::{DiskReply, LogScrub, StartError};
use synod_storage::FileDisk;

/// A causal or eventual replica.
#[derive(Debug)]
pub(super) enum Replica {
    Causal(WeakNode<Causal>),
    Eventual(WeakNode<Eventual>),
}

/// An input for a replica of either level.
pub(super) enum WeakInput {
    Message { from: NodeId, message: Message },
    LinkUp { peer: NodeId, session: LinkSession },
    LinkDown { peer: NodeId },
    Request(Request),
}

impl WeakInput {
    fn input<P: WeakReplica>(self) -> Input<P> {
        match self {
            WeakInput::Message { from, message } => Input::Message { from, message },
            WeakInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            WeakInput::LinkDown { peer } => Input::LinkDown { peer },
            WeakInput::Request(request) => Input::Request(request),
        }
    }
}

/// Evaluates the same expression for a node of either level.
macro_rules! either {
    ($replica:expr, $node:ident => $does:expr) => {
        match $replica {
            Replica::Causal($node) => $does,
            Replica::Eventual($node) => $does,
        }
    };
}

impl Replica {
    /// Recovers the replica of a weak keyspace. Panics for other keyspaces.
    pub(super) fn start(
        space: &Keyspace,
        config: WeakNodeConfig,
        disk: &mut FileDisk,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Replica, StartError> {
        match space.model {
            Model::Causal => WeakNode::start(config, disk, now, out).map(Replica::Causal),
            Model::Eventual => WeakNode::start(config, disk, now, out).map(Replica::Eventual),
            Model::Linearizable | Model::Sequential => unreachable!("such a keyspace lives on the log"),
        }
    }

    /// Like [`Replica::start`], see [`WeakNode::rejoin`].
    pub(super) fn rejoin(
        space: &Keyspace,
        config: WeakNodeConfig,
        damaged: &mut FileDisk,
        disk: &mut FileDisk,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Replica, StartError> {
        match space.model {
            Model::Causal => WeakNode::rejoin(config, damaged, disk, now, out).map(Replica::Causal),
            Model::Eventual => WeakNode::rejoin(config, damaged, disk, now, out).map(Replica::Eventual),
            Model::Linearizable | Model::Sequential => unreachable!("such a keyspace lives on the log"),
        }
    }

    pub(super) fn scrub_now(&mut self) -> u64 {
        either!(self, node => node.scrub_now())
    }

    pub(super) fn log_scrub(&self) -> LogScrub {
        either!(self, node => node.log_scrub())
    }

    pub(super) fn step(&mut self, now: Time, input: WeakInput, out: &mut WeakOutbox) {
        either!(self, node => node.step(now, input.input(), out));
    }

    pub(super) fn on_disk(&mut self, now: Time, reply: DiskReply, out: &mut WeakOutbox) {
        either!(self, node => node.on_disk(now, reply, out));
    }

    pub(super) fn flush(&mut self, now: Time, out: &mut WeakOutbox) {
        either!(self, node => node.flush(now, out));
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        either!(self, node => node.deadline())
    }

    pub(super) fn has_begun(&self) -> bool {
        either!(self, node => node.has_begun())
    }

    pub(super) fn damage(&self) -> Option<&str> {
        either!(self, node => node.damage())
    }

    pub(super) fn figures(&self) -> WeakStats {
        either!(self, node => node.stats())
    }

    /// Returns the part of the process that both levels share.
    pub(super) fn state(&self) -> &weak::Replica {
        either!(self, node => node.process().replica())
    }

    /// Lists at most `max` objects after `after` whose keys begin with `prefix`.
    pub(super) fn list(
        &self,
        prefix: &[u8],
        after: Option<&Name>,
        max: usize,
    ) -> Result<Vec<(Name, Content)>, Refusal> {
        self.state().may_read()?;
        let shown = self.state().store().shown(prefix, after);
        Ok(shown.take(max).map(|(name, content)| (name.clone(), content)).collect())
    }
}

/// Returns the ticket of the request that an event answers, if any.
pub(super) fn ticket_of(event: &weak::Event) -> Option<synod_protocols::log::Ticket> {
    match event {
        weak::Event::Written { ticket, .. }
        | weak::Event::Read { ticket, .. }
        | weak::Event::Changed { ticket }
        | weak::Event::Refused { ticket, .. } => Some(*ticket),
        weak::Event::Members { .. } | weak::Event::ClockAhead { .. } | weak::Event::Compacted => None,
    }
}

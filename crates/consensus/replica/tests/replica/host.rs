//! A host for one replica with the scripted protocol.

use crate::disk::MemoryDisk;
use crate::founder::founder;
use crate::list::List;
use crate::script::{Op, Say, Script};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::{Incarnation, NodeId, Time};
use synod_replica::replica::Outcome;
use synod_replica::*;

pub(crate) const ME: NodeId = NodeId(1);
pub(crate) const A: NodeId = NodeId(2);
pub(crate) const B: NodeId = NodeId(3);

/// Returns the scripted protocol.
pub(crate) fn script() -> LogProtocol {
    LogProtocol::of::<Script>()
}

pub(crate) fn config() -> ReplicaConfig {
    ReplicaConfig {
        cluster: ClusterId(7),
        limits: ReplicaLimits { segment_bytes: 4096, snapshot_part_bytes: 1000, ..ReplicaLimits::default() },
        ..founder(ME, &[ME, A, B])
    }
}

/// Creates the introduction of a peer in this incarnation, whose log had `recovered` frames.
pub(crate) fn introduction(incarnation: u64, recovered: u64) -> Introduction {
    let start = |incarnation| Start { incarnation: Incarnation(incarnation), nonce: incarnation };
    Introduction {
        start: start(incarnation),
        earlier: (1..incarnation).map(|number| (start(number), recovered)).collect(),
        recovered,
        ..Introduction::default()
    }
}

pub(crate) struct Host {
    pub(crate) node: Replica<List>,
    pub(crate) disk: MemoryDisk,
    pub(crate) out: Outbox<List>,
    pub(crate) now: Time,
    /// Disk commands that have not been executed yet.
    pub(crate) pending: Vec<DiskCommand>,
    pub(crate) sent: Vec<(NodeId, PeerMessage)>,
    pub(crate) replies: Vec<Reply<List>>,
    pub(crate) notices: Vec<Notice>,
    /// Requests to the state machine to make its state durable that are not complete yet.
    pub(crate) persists: Vec<Ticket>,
    tickets: u64,
}

impl Host {
    pub(crate) fn start(disk: MemoryDisk, machine: List) -> Result<Host, StartError> {
        Host::start_with(config(), disk, machine)
    }

    /// Starts a member without its first flush.
    pub(crate) fn start_unflushed(disk: MemoryDisk) -> Host {
        Host::begin(config(), disk, List::default()).expect("nothing is damaged")
    }

    pub(crate) fn start_with(
        config: ReplicaConfig,
        disk: MemoryDisk,
        machine: List,
    ) -> Result<Host, StartError> {
        let mut host = Host::begin(config, disk, machine)?;
        host.flush();
        Ok(host)
    }

    fn begin(config: ReplicaConfig, mut disk: MemoryDisk, machine: List) -> Result<Host, StartError> {
        let mut out = Outbox::default();
        let now = Time::from_millis(1);
        let mut node = Replica::start(script(), config, &mut disk, machine, now, &mut out)?;
        for peer in [ME, A, B] {
            node.step(now, Input::Introduced { peer, introduction: introduction(1, 0) }, &mut out);
        }
        Ok(Host {
            node,
            disk,
            out,
            now,
            pending: Vec::new(),
            sent: Vec::new(),
            replies: Vec::new(),
            notices: Vec::new(),
            persists: Vec::new(),
            tickets: 0,
        })
    }

    /// Starts a member and completes its first sync.
    pub(crate) fn running() -> Host {
        let mut host = Host::start(MemoryDisk::default(), List::default()).expect("a blank disk is fine");
        host.settle();
        host
    }

    /// Returns the state of the protocol.
    pub(crate) fn script(&self) -> &Script {
        self.node.process().downcast_ref().expect("the node runs a script")
    }

    pub(crate) fn step(&mut self, input: Input<List>) {
        self.node.step(self.now, input, &mut self.out);
    }

    pub(crate) fn say(&mut self, ops: impl Into<Vec<Op>>) {
        let message = PeerMessage::Protocol { synced: 0, message: AnyMessage::new(Say(ops.into())) };
        self.step(Input::Peer { from: A, message });
    }

    pub(crate) fn flush(&mut self) {
        self.node.flush(self.now, &mut self.out);
        self.pending.append(&mut self.out.disk);
        self.sent.extend(self.out.sends.drain(..).map(|sent| (sent.to, sent.message)));
        self.replies.append(&mut self.out.replies);
        self.notices.append(&mut self.out.notices);
        self.persists.append(&mut self.out.persists);
    }

    /// Executes the oldest disk command.
    pub(crate) fn disk(&mut self) {
        let command = self.pending.remove(0);
        let reply = command.execute(&mut self.disk);
        self.step(Input::Disk(reply));
        self.flush();
    }

    /// Executes disk commands until there are none.
    pub(crate) fn settle(&mut self) {
        self.flush();
        while !self.pending.is_empty() {
            self.disk();
        }
    }

    /// Reports the state machine's state as durable.
    pub(crate) fn persist(&mut self) {
        for ticket in std::mem::take(&mut self.persists) {
            self.step(Input::Persisted { ticket, result: Ok(()) });
        }
        self.settle();
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        self.step(Input::Timeout);
        self.flush();
    }

    pub(crate) fn ask(&mut self, request: Request<()>) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.step(Input::Client { ticket, request });
        ticket
    }

    pub(crate) fn put(&mut self, command: &'static str) -> Ticket {
        self.ask(Request::Command(Bytes::from_static(command.as_bytes())))
    }

    /// Returns the error that a client received, if any.
    pub(crate) fn error(&self, ticket: Ticket) -> Option<ClientError> {
        self.replies.iter().find(|reply| reply.ticket == ticket).and_then(|reply| match &reply.outcome {
            Outcome::Failed(error) => Some(*error),
            _ => None,
        })
    }

    pub(crate) fn applied(&self, ticket: Ticket) -> Option<usize> {
        self.replies.iter().find(|reply| reply.ticket == ticket).and_then(|reply| match &reply.outcome {
            Outcome::Applied { response, .. } => Some(*response),
            _ => None,
        })
    }

    /// Returns the tags sent to a peer since the last call.
    pub(crate) fn tags(&mut self, peer: NodeId) -> Vec<u64> {
        let (mine, rest) = std::mem::take(&mut self.sent).into_iter().partition(|(to, _)| *to == peer);
        self.sent = rest;
        let tags = |message| match message {
            PeerMessage::Protocol { message, .. } => (message.downcast_ref::<Say>().expect("a script's").0)
                .iter()
                .filter_map(|op| if let Op::Tag(tag) = op { Some(*tag) } else { None })
                .collect(),
            _ => Vec::new(),
        };
        let mine: Vec<(NodeId, PeerMessage)> = mine;
        mine.into_iter().flat_map(|(_, message)| tags(message)).collect::<Vec<u64>>()
    }
}

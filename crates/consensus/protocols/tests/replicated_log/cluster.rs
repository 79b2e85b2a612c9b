//! A cluster of any replicated log, and the checks after every step.

use super::oracle::Oracle;
use super::segments::Segments;
use crate::driver::{Driver, Network};
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::log::{
    CommittedEntry, Index, Lease, LogAsk, LogBase, LogConfig, LogEvent, LogLimits, LogRequest, Member,
    MembershipChange, Refusal, ReplicatedLog, Role, SnapshotPoint, Ticket, Timing,
};
use synod_protocols::{Input, NodeId, Time, memory_host};

/// Configuration of all members.
#[derive(Clone, Default)]
pub struct Settings {
    pub timing: Timing,
    pub limits: LogLimits,
    pub seed: u64,
    pub lease: Option<Lease>,
    /// Priorities that are not the default.
    pub priorities: LiteMap<NodeId, u8>,
    /// Values of α that differ from the other members'.
    pub alphas: LiteMap<NodeId, usize>,
    /// Rates of clocks that run faster than the cluster's, in parts per million.
    pub drifts: LiteMap<NodeId, i64>,
}

#[derive(Clone)]
pub struct Cluster<P: ReplicatedLog> {
    pub network: Network<P>,
    settings: Settings,
    pub nodes: Vec<Node>,
    /// Number of initial members.
    pub founders: u64,
    /// Number of snapshots that were fetched.
    pub fetched: u64,
    tickets: u64,
    /// Results of all requests that were answered.
    pub outcomes: LiteMap<Ticket, Answer>,
    pub oracle: Oracle,
    /// Highest position that any member knew to be committed.
    committed: Index,
}

/// Result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A read. If it relies on a lease, with the end of the lease on the member's own clock.
    Ready(Index, Option<Time>),
    Done,
    Refused(Refusal),
}

/// State of a member outside its process: its log on disk, and its state machine.
#[derive(Clone, Default)]
pub struct Node {
    pub segments: Segments,
    /// True if [`Driver::run`] leaves the requests of the process unanswered.
    pub hold_answers: bool,
    /// Reads in this incarnation.
    reads: Vec<Ticket>,
    /// Entries that the state machine has applied. It has stored the first `applied` of them durably.
    pub delivered: Vec<CommittedEntry>,
    pub applied: Index,
    /// Start of the log: the point that was compacted or fetched last.
    pub snapshot: Option<SnapshotPoint>,
    /// Last position of the snapshot that was fetched last.
    pub installed: Index,
    /// The configuration that the process reported last in this incarnation.
    pub members: Option<Vec<Member>>,
}

impl Node {
    /// Last position that the snapshot covers.
    fn covered(&self) -> Index {
        self.snapshot.as_ref().map_or(Index::ZERO, |point| point.index)
    }
}

/// Kind of start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    First,
    Resume,
    /// The state machine is empty, and the log is unchanged.
    Stateless,
    /// The state machine is empty, because it was never durable. No segment was removed.
    Reverted,
    Join,
}

impl<P: ReplicatedLog> Driver for Cluster<P> {
    type Process = P;

    const FLIES_TO_ITSELF: bool = true;
    const IDLE_TIMEOUTS_MAX: u32 = 0;

    fn network(&self) -> &Network<P> {
        &self.network
    }

    fn network_mut(&mut self) -> &mut Network<P> {
        &mut self.network
    }

    fn config(&self, id: NodeId, incarnation: u64) -> P::Config {
        let Settings { timing, mut limits, seed, lease, .. } = self.settings;
        let members = (1..=self.founders).map(NodeId).collect();
        let seed = seed.wrapping_mul(1_000_003) ^ (id.0 << 32) ^ incarnation;
        limits.alpha = self.settings.alphas.get(&id).copied().unwrap_or(limits.alpha);
        let priority = self.settings.priorities.get(&id).copied().unwrap_or(1);
        P::config(LogConfig { timing, limits, lease, priority, ..LogConfig::new(id, members, seed) })
    }

    fn start(&mut self, id: NodeId) {
        self.start_with(id, Start::Resume);
    }

    /// The leader. If several members believe that they lead, the one in the highest epoch.
    fn leader(&self) -> Option<NodeId> {
        let status = |id: NodeId| Some((self.network.process(id)?.status(), id));
        let leaders = self.network.machines.keys().copied().filter_map(status);
        leaders
            .filter(|(status, _)| status.role == Role::Leader)
            .max_by_key(|(status, _)| status.epoch)
            .map(|(_, id)| id)
    }

    fn clock(&self, id: NodeId) -> Time {
        let drift = self.settings.drifts.get(&id).copied().unwrap_or(0);
        Time((i128::from(self.network.now.0) * i128::from(1_000_000 + drift) / 1_000_000) as u64)
    }

    fn deadline(&self, id: NodeId) -> Option<Time> {
        let deadline = self.network.process(id)?.deadline()?;
        let rate = i128::from(1_000_000 + self.settings.drifts.get(&id).copied().unwrap_or(0));
        Some(Time(((i128::from(deadline.0) * 1_000_000 + rate - 1) / rate) as u64))
    }

    fn stepped(&mut self, id: NodeId, has_written: bool) {
        let host = &mut self.network.machine(id).host;
        keep_last_snapshot(&mut host.asks);
        let Some(process) = host.process() else { return };
        let records = if has_written { host.last_write() } else { &[] };
        for (first, last) in records.iter().filter_map(P::span) {
            self.oracle.check_appended(id, process, first, last);
        }
        let status = process.status();
        if status.committed > self.oracle.committed() {
            self.oracle.check_commit(id, process, status.committed);
        }
        self.committed = self.committed.max(status.committed);
        let heard = status.committed_heard;
        assert!(heard <= self.committed, "{id} has heard that {heard} is committed, and it is not");
    }

    fn written(&mut self, id: NodeId, first: usize) {
        let node = &mut self.nodes[slot(id)];
        let covered = node.covered();
        node.segments.written::<P>(&self.network.machines[&id].host.disk, first, covered);
    }

    fn crashed(&mut self, id: NodeId) {
        self.oracle.reads_lost(&std::mem::take(&mut self.nodes[slot(id)].reads));
    }

    fn hear(&mut self, id: NodeId, event: LogEvent) {
        self.oracle.check_event(id, self.network.process(id), &event);
        let node = &mut self.nodes[slot(id)];
        match event {
            LogEvent::Committed(committed) => {
                for entry in committed.iter() {
                    let next = Index(node.delivered.len() as u64 + 1);
                    assert_eq!(entry.index, next, "{id} delivers with a gap or twice");
                    let is_stored = entry.index <= node.covered() || node.segments.holds(entry.index);
                    assert!(is_stored, "{id} delivers {}, which its disk does not hold", entry.index);
                    node.delivered.push(entry);
                }
            }
            LogEvent::ReadReady { ticket, index, valid_until } => {
                self.outcomes.insert(ticket, Answer::Ready(index, valid_until));
            }
            LogEvent::Done { ticket } => {
                self.outcomes.insert(ticket, Answer::Done);
            }
            LogEvent::Members { members } => node.members = Some(members),
            LogEvent::Refused { ticket, why } => {
                self.outcomes.insert(ticket, Answer::Refused(why));
            }
            LogEvent::Role { .. } => {}
        }
    }

    /// Delivers all messages and answers all requests of the processes, and those that they cause.
    fn run(&mut self) {
        for _ in 0..1_000_000 {
            let mut has_moved = false;
            for to in self.network.ids() {
                let is_answered = self.network.is_up(to) && !self.nodes[slot(to)].hold_answers;
                has_moved |= is_answered && self.answer(to, false);
                for from in self.network.ids() {
                    has_moved |= self.deliver(from, to, 0);
                }
            }
            if !has_moved {
                return;
            }
        }
        panic!("the members never stop sending");
    }
}

/// A request for a snapshot replaces an earlier one.
fn keep_last_snapshot(asks: &mut std::collections::VecDeque<LogAsk>) {
    let is_snapshot = |ask: &LogAsk| matches!(ask, LogAsk::Snapshot { .. });
    let mut left = asks.iter().filter(|ask| is_snapshot(ask)).count();
    asks.retain(|ask| {
        left -= usize::from(is_snapshot(ask));
        !is_snapshot(ask) || left == 0
    });
}

fn slot(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl<P: ReplicatedLog> Cluster<P> {
    pub fn new(size: u64, settings: Settings) -> Self {
        let mut cluster = Cluster {
            network: Network::default(),
            settings,
            nodes: Vec::new(),
            founders: size,
            fetched: 0,
            tickets: 0,
            outcomes: LiteMap::new(),
            oracle: Oracle::default(),
            committed: Index::ZERO,
        };
        let ids: Vec<NodeId> = (0..size).map(|_| cluster.install()).collect();
        ids.into_iter().for_each(|id| cluster.start_with(id, Start::First));
        cluster
    }

    /// Adds a machine with a blank disk and the next free id, without starting it.
    fn install(&mut self) -> NodeId {
        self.nodes.push(Node::default());
        let id = NodeId(self.nodes.len() as u64);
        self.network.install(id);
        id
    }

    /// Adds a machine that joins the cluster.
    pub fn join(&mut self) -> NodeId {
        let id = self.install();
        self.start_with(id, Start::Join);
        id
    }

    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[slot(id)]
    }

    pub fn node_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[slot(id)]
    }

    pub fn start_with(&mut self, id: NodeId, how: Start) {
        self.network.note(|| format!("{id}: {how:?}"));
        let disk = &mut self.network.machine(id).host.disk;
        let node = &mut self.nodes[slot(id)];
        node.members = None;
        let start = match how {
            Start::First => memory_host::Start::First,
            Start::Join => memory_host::Start::Join,
            Start::Resume | Start::Stateless | Start::Reverted => memory_host::Start::Restart,
        };
        if matches!(how, Start::Stateless | Start::Reverted) {
            (node.applied, node.snapshot, node.installed) = (Index::ZERO, None, Index::ZERO);
        }
        if how == Start::Stateless {
            node.segments.lose_beginning(disk);
        }
        let delivered = node.delivered.clone();
        node.delivered.truncate(node.applied.0 as usize);
        let base =
            LogBase { applied: node.applied, snapshot: node.snapshot.clone(), installed: node.installed };
        let is_whole = how == Start::Resume && !node.segments.was_damaged();
        self.start_as(id, start, base);
        if is_whole {
            let process = self.network.process(id).expect("just started");
            check_recovered(id, process, &delivered);
            // Zab reports currentEpoch, but acceptedEpoch prevents a second use of an epoch.
            let led = self.oracle.last_led(id).filter(|_| P::NAME != "zab");
            let epoch = process.status().epoch;
            assert!(led <= Some(epoch), "{id} has led {led:?}, and could again: its disk held {epoch:?}");
        }
    }

    /// Loses records of a member that is down, see [`Segments::lose`].
    pub fn lose_records(&mut self, id: NodeId, positions: &[usize]) {
        self.network.note(|| format!("{id} loses the records {positions:?}"));
        self.nodes[slot(id)].segments.lose(&mut self.network.machine(id).host.disk, positions);
    }

    /// Begins a new segment of the log, with the hard state repeated.
    pub fn begin_segment(&mut self, id: NodeId) {
        self.sync(id, usize::MAX);
        if let Some(restated) = self.network.process(id).map(P::restated) {
            let disk = &mut self.network.machine(id).host.disk;
            self.nodes[slot(id)].segments.begin(disk.len());
            disk.push(Some(restated));
        }
    }

    /// Passes on a request that has no answer.
    pub fn tell(&mut self, id: NodeId, request: LogRequest) {
        self.step(id, Input::Request(request));
    }

    fn ask(&mut self, id: NodeId, request: impl FnOnce(Ticket) -> LogRequest) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.step(id, Input::Request(request(ticket)));
        ticket
    }

    pub fn propose(&mut self, id: NodeId, commands: Vec<Bytes>) -> Ticket {
        self.ask(id, |ticket| LogRequest::Propose { ticket, commands })
    }

    pub fn read(&mut self, id: NodeId) -> Ticket {
        let ticket = Ticket(self.tickets + 1);
        self.oracle.read_asked(ticket);
        self.nodes[slot(id)].reads.push(ticket);
        self.ask(id, |ticket| LogRequest::Read { ticket })
    }

    pub fn change(&mut self, id: NodeId, change: MembershipChange) -> Ticket {
        self.ask(id, |ticket| LogRequest::ChangeMembership { ticket, change })
    }

    pub fn transfer(&mut self, id: NodeId, to: Option<NodeId>) -> Ticket {
        self.ask(id, |ticket| LogRequest::TransferLeadership { ticket, to })
    }
}

/// Checks that the disk still has all entries that the member delivered in earlier incarnations.
fn check_recovered<P: ReplicatedLog>(id: NodeId, process: &P, delivered: &[CommittedEntry]) {
    let last = process.status().last;
    assert!(
        last.0 >= delivered.len() as u64,
        "{id} delivered {} entries, its disk held {last}",
        delivered.len()
    );
    for entry in delivered {
        let held = process.entry(entry.index);
        let same = held.is_none_or(|held| held == (entry.epoch, &entry.payload));
        assert!(same, "{id} delivered {entry:?}, its disk held {held:?}");
    }
}

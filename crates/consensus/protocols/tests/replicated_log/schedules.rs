//! Random schedules: short runs in which a seed chooses every single step.
//!
//! [`super::random`] gives messages and syncs plausible durations, so a fault rarely hits the few steps
//! between a decision and its sync. `synod prove` tries every order, but only of a few faults. Here a
//! fault often follows the step in which a member changed its role, wrote or committed, and hits that member.
//! A link or a disk stalls for a number of steps. Stalled messages outlive their sender and their receiver.

use super::cluster::{Cluster, Settings, Start};
use super::random::{change, damage, is_applied_everywhere, limits, may_damage};
use crate::driver::Driver;
use crate::driver::simulated::{is_replay, print_trace};
use bytes::Bytes;
use litemap::LiteMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use synod_protocols::log::{Epoch, Index, Lease, ReplicatedLog, Role};
use synod_protocols::types::NodeId;
use synod_protocols::{Input, Rng, StorageFault};

/// Number of steps with faults, for each machine.
const STEPS_PER_MACHINE: u64 = 200;
/// Election timeouts after the last fault within which all members must apply a new command.
const PROGRESS_ELECTIONS: u32 = 200;

/// A source of steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Link(NodeId, NodeId),
    Disk(NodeId),
    /// Requests of a process to its host.
    Asks(NodeId),
    /// A machine that is down.
    Start(NodeId),
}

/// Probabilities in this run, in thousandths of the steps.
struct Rates {
    fault: u64,
    /// A fault at a member that has just changed its role or its epoch.
    fault_after_role: u64,
    /// A fault at a member that has just appended or committed.
    fault_after_entry: u64,
    /// A message is lost, duplicated or overtaken.
    disorder: u64,
    propose: u64,
    read: u64,
    change: u64,
    transfer: u64,
    compact: u64,
    /// Thousandths of the crashes that lose a synced record or the state.
    damage: u64,
}

/// A member's role and epoch, and its last and last committed position. Both are `None` while it is down.
type Progress = (Option<(Role, Epoch)>, Option<(Index, Index)>);

struct Schedule<P: ReplicatedLog> {
    cluster: Cluster<P>,
    ids: Vec<NodeId>,
    rng: Rng,
    rates: Rates,
    step: u64,
    /// Step at which each stalled queue continues.
    stalled: LiteMap<Queue, u64>,
}

/// State of a run when its faults end.
pub struct Reached {
    /// Number of epochs that had a leader.
    pub leaders: u64,
    pub committed: Index,
    /// True if a member had not heard of the removal of another one.
    pub has_missed_removal: bool,
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn drive<P: ReplicatedLog>(seed: u64) -> Reached {
    let mut schedule = Schedule::<P>::new(seed);
    let run = AssertUnwindSafe(|| {
        (0..STEPS_PER_MACHINE * schedule.ids.len() as u64).for_each(|_| schedule.next());
        let leaders = schedule.cluster.oracle.leaders();
        let committed = schedule.cluster.oracle.committed();
        let known: Vec<_> = schedule.ids.iter().map(|id| (*id, schedule.members_known_to(*id))).collect();
        schedule.recover();

        let members = schedule.cluster.leader().map(|id| schedule.members_known_to(id)).unwrap_or_default();
        let has_missed_removal = known
            .iter()
            .any(|(id, known)| members.contains(id) && known.iter().any(|other| !members.contains(other)));
        Reached { leaders, committed, has_missed_removal }
    });
    catch_unwind(run).unwrap_or_else(|panic| {
        print_trace(&schedule.cluster.network);
        resume_unwind(panic)
    })
}

impl<P: ReplicatedLog> Schedule<P> {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5C4ED);
        let founders = [1, 2, 3, 3, 3, 3, 4, 5][rng.below(8) as usize];
        let mut draw = |choices: [u64; 3]| choices[rng.below(3) as usize];
        let change = draw([0, 20, 80]);
        let rates = Rates {
            fault: draw([3, 10, 30]),
            fault_after_role: draw([30, 150, 400]),
            fault_after_entry: draw([0, 50, 200]),
            disorder: draw([0, 20, 150]),
            propose: draw([5, 30, 80]),
            read: draw([0, 10, 80]),
            change,
            transfer: draw([0, 0, 20]),
            compact: draw([0, 10, 60]),
            // A quorum without the damaged member must be left.
            damage: if change == 0 && founders > 2 { draw([0, 100, 500]) } else { 0 },
        };
        let spares = if change > 0 { draw([0, 1, 2]) } else { 0 };
        let mut limits = limits(&mut rng);
        // A larger window fills the whole run with no-ops.
        limits.alpha = limits.alpha.min(5);
        let lease = rng.chance(1, 5).then_some(Lease { drift_ppm: 1_000 });
        let mut cluster =
            Cluster::<P>::new(founders, Settings { limits, lease, seed, ..Settings::default() });
        (0..spares).for_each(|_| _ = cluster.join());
        cluster.network.trace = is_replay().then(String::new);
        let ids = cluster.network.ids();
        ids.iter().for_each(|id| cluster.network.machine(*id).is_slow = true);
        Schedule { cluster, ids, rng, rates, step: 0, stalled: LiteMap::new() }
    }

    /// Takes one step, and may add a fault.
    fn next(&mut self) {
        self.step += 1;
        self.end_stalls();
        let before: Vec<_> = self.ids.iter().map(|id| self.progress(*id)).collect();
        if !self.maybe_request() {
            self.advance();
        }
        for (id, (role, entries)) in self.ids.clone().into_iter().zip(before) {
            let rate = match self.progress(id) {
                (now, _) if now != role => self.rates.fault_after_role,
                (_, now) if now != entries => self.rates.fault_after_entry,
                _ => 0,
            };
            if self.happens(rate) {
                self.fault(id);
            }
        }
        if self.happens(self.rates.fault) {
            let id = self.any();
            self.fault(id);
        }
    }

    fn members_known_to(&self, id: NodeId) -> Vec<NodeId> {
        let members = self.cluster.network.process(id).map(P::members).unwrap_or_default();
        members.iter().map(|member| member.id).collect()
    }

    fn progress(&self, id: NodeId) -> Progress {
        let status = self.cluster.network.process(id).map(P::status);
        status.map(|status| ((status.role, status.epoch), (status.last, status.committed))).unzip()
    }

    /// Serves a random queue. Fires a timer if all are empty or stalled, and sometimes before that.
    fn advance(&mut self) {
        let links = self.ids.iter().flat_map(|from| self.ids.iter().map(|to| Queue::Link(*from, *to)));
        let own = self.ids.iter().flat_map(|id| [Queue::Disk(*id), Queue::Asks(*id), Queue::Start(*id)]);
        let is_ready = |queue: &Queue| self.has_work(*queue) && !self.stalled.contains_key(queue);
        let ready: Vec<Queue> = links.chain(own).filter(is_ready).collect();
        if ready.is_empty() || self.rng.chance(1, 100) {
            // Any timer but the next one makes the others late.
            let next = self.cluster.next_deadline().filter(|_| self.rng.chance(1, 2));
            let id = next.map_or_else(|| self.any(), |(_, id)| id);
            self.cluster.timeout(id);
            return;
        }
        match ready[self.rng.below(ready.len() as u64) as usize] {
            Queue::Link(from, to) => self.deliver(from, to),
            Queue::Disk(id) => self.cluster.sync(id, 1),
            Queue::Asks(id) if self.rng.chance(1, 10) && self.cluster.fetch_unnoticed(id) => self.crash(id),
            Queue::Asks(id) => _ = self.cluster.answer(id, self.rng.chance(1, 10)),
            Queue::Start(id) => self.cluster.start(id),
        }
    }

    fn has_work(&self, queue: Queue) -> bool {
        let network = &self.cluster.network;
        match queue {
            Queue::Link(from, to) => network.flight.count(from, to) > 0,
            Queue::Disk(id) => network.unsynced(id) > 0,
            Queue::Asks(id) => !network.machines[&id].host.asks.is_empty(),
            Queue::Start(id) => !network.is_up(id),
        }
    }

    /// Delivers a message. Those of a process to itself arrive once and in order, as the contract says.
    fn deliver(&mut self, from: NodeId, to: NodeId) {
        let is_disordered = from != to && self.happens(self.rates.disorder);
        let flight = &mut self.cluster.network.flight;
        let mut position = 0;
        match is_disordered.then(|| self.rng.below(3)) {
            Some(0) => return drop(flight.take(from, to, 0)),
            Some(1) => flight.duplicate(from, to, 0),
            Some(_) => position = self.rng.below(flight.count(from, to) as u64) as usize,
            None => {}
        }
        self.cluster.deliver(from, to, position);
    }

    /// Acts as a client, a host or the operator. Returns false if it did nothing.
    fn maybe_request(&mut self) -> bool {
        let id = self.any();
        let other = self.any();
        // Deposed leaders get requests too.
        let leads = |id: &NodeId| matches!(self.progress(*id).0, Some((Role::Leader, _)));
        let leader = Some(id).filter(leads).or(self.cluster.leader()).unwrap_or(id);
        if !self.cluster.network.is_up(id) {
            return false;
        } else if self.happens(self.rates.propose) {
            self.cluster.propose(leader, vec![Bytes::from(self.step.to_string())]);
        } else if self.happens(self.rates.read) {
            self.cluster.read(id);
        } else if self.happens(self.rates.change) {
            self.cluster.change(leader, change(&self.cluster, leader, other, &mut self.rng));
        } else if self.happens(self.rates.transfer) {
            self.cluster.transfer(leader, self.rng.chance(2, 3).then_some(other));
        } else if self.happens(self.rates.compact) {
            match self.cluster.node(id).delivered.len() as u64 {
                _ if self.rng.chance(1, 3) => self.cluster.begin_segment(id),
                _ if self.rng.chance(1, 3) => self.cluster.apply(id),
                delivered => self.cluster.compact(id, Index(self.rng.between(delivered / 2, delivered))),
            }
        } else {
            return false;
        }
        true
    }

    fn fault(&mut self, id: NodeId) {
        let other = self.any();
        let peers: Vec<NodeId> = self.ids.iter().copied().filter(|peer| *peer != id).collect();
        let outgoing = peers.iter().map(|peer| Queue::Link(id, *peer));
        match self.rng.below(20) {
            0..4 => self.stall([Queue::Disk(id)]),
            4..6 => self.stall([Queue::Link(id, other)]),
            6..8 => self.stall([Queue::Link(other, id)]),
            8..10 => self.stall(outgoing),
            10..13 => self.stall(outgoing.chain(peers.iter().map(|peer| Queue::Link(*peer, id)))),
            13 => self.stall([Queue::Asks(id)]),
            14 if other != id => {
                self.cluster.link_down(id, other);
                self.cluster.link_up(id, other);
            }
            14 => {
                self.cluster.step(id, Input::StorageFault(StorageFault::Full));
                self.stall([Queue::Disk(id)]);
            }
            15..19 => self.crash(id),
            _ => self.ids.clone().into_iter().for_each(|id| self.crash(id)),
        }
    }

    /// Crashes a member. Some of its unsynced writes may survive, and its messages may be lost or late.
    fn crash(&mut self, id: NodeId) {
        if !self.cluster.network.is_up(id) {
            return;
        }
        let unsynced = self.cluster.network.unsynced(id) as u64;
        let kept = if self.rng.chance(1, 3) { self.rng.below(unsynced + 1) } else { 0 };
        self.cluster.crash(id, kept as usize);
        for peer in self.ids.clone().into_iter().filter(|peer| *peer != id) {
            match self.rng.below(4) {
                0 | 1 => self.cluster.network.flight.clear(id, peer),
                2 => self.stall([Queue::Link(peer, id)]),
                _ => {}
            }
        }
        if self.happens(self.rates.damage) && may_damage(&self.cluster, id) {
            match self.rng.below(4) {
                0 => self.cluster.start_with(id, Start::Stateless),
                // Early records are followed by a promise, so that the member repairs its log.
                1 | 2 => _ = damage(&mut self.cluster, id, self.rng.below(3)),
                _ => _ = damage(&mut self.cluster, id, self.rng.next()),
            }
        } else if self.rng.chance(1, 3) {
            self.stall([Queue::Start(id)]);
        }
    }

    /// Stalls queues for 4 to 256 steps.
    fn stall(&mut self, queues: impl IntoIterator<Item = Queue>) {
        let end = self.step + (4 << self.rng.below(7));
        queues.into_iter().for_each(|queue| _ = self.stalled.insert(queue, end));
    }

    /// Ends the stalls that are over. Half of the links lose their messages.
    fn end_stalls(&mut self) {
        while let Some((&queue, _)) = self.stalled.iter().find(|(_, end)| **end <= self.step) {
            self.stalled.remove(&queue);
            match queue {
                Queue::Link(from, to) if from != to && self.rng.chance(1, 2) => {
                    self.cluster.network.flight.clear(from, to);
                }
                Queue::Disk(id) => self.cluster.step(id, Input::StorageFault(StorageFault::Cleared)),
                _ => {}
            }
        }
    }

    /// Ends all faults. Checks that all members apply a new command, and that every read gets an answer.
    fn recover(&mut self) {
        self.step = u64::MAX;
        self.end_stalls();
        let cluster = &mut self.cluster;
        let election = Settings::default().timing.election;
        for id in &self.ids {
            if !cluster.network.is_up(*id) {
                cluster.start(*id);
            }
            cluster.speed_up(*id);
        }
        let marker = Bytes::from_static(b"healed");
        let is_done = (0..PROGRESS_ELECTIONS).any(|_| {
            cluster.leader().map(|id| cluster.propose(id, vec![marker.clone()]));
            cluster.pass(election);
            is_applied_everywhere(cluster, &marker)
        });
        assert!(is_done, "NO PROGRESS: nothing is committed everywhere after the last fault");
        // A removed member has nobody to ask, and gives up.
        let is_answered = (0..4).any(|_| {
            cluster.oracle.reads_open() == 0 || {
                cluster.pass(election);
                false
            }
        });
        assert!(is_answered, "a read was never answered");
    }

    fn any(&mut self) -> NodeId {
        self.ids[self.rng.below(self.ids.len() as u64) as usize]
    }

    fn happens(&mut self, thousandths: u64) -> bool {
        thousandths > 0 && self.rng.chance(thousandths, 1_000)
    }
}

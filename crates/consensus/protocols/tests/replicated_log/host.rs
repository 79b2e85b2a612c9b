//! Services of a member's host: the state machine, snapshots, and answers to the process.
//!
//! The state is the list of all delivered entries, and so is a snapshot. A member that fetches a snapshot
//! replaces its own list durably.

use super::cluster::{Cluster, Node};
use crate::driver::Driver;
use synod_protocols::log::{
    Epoch, Index, LogAnswer, LogAsk, LogRequest, Payload, ReplicatedLog, SnapshotPoint,
};
use synod_protocols::types::NodeId;
use synod_protocols::{Input, Wire};

impl Node {
    /// The point of the log at `index`, which the state has applied.
    fn point(&self, index: Index) -> SnapshotPoint {
        let covered = &self.delivered[..index.0 as usize];
        let membership = covered.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Membership(bytes) => Some(bytes.clone()),
            Payload::Noop | Payload::Command(_) => None,
        });
        SnapshotPoint {
            index,
            epoch: covered.last().map_or(Epoch(0), |entry| entry.epoch),
            membership: membership.unwrap_or_default(),
        }
    }
}

impl<P: ReplicatedLog> Cluster<P> {
    /// Makes the state durable.
    pub fn apply(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        let index = Index(node.delivered.len() as u64);
        node.applied = index;
        self.step(id, Input::Request(LogRequest::Applied { index }));
    }

    /// Makes the state durable, and compacts the log up to `index`.
    pub fn compact(&mut self, id: NodeId, index: Index) {
        self.apply(id);
        self.network.note(|| format!("{id} compacts its log up to {index}"));
        let node = self.node_mut(id);
        let point = node.point(index);
        if node.snapshot.as_ref().is_none_or(|old| old.index < index) {
            node.snapshot = Some(point.clone());
        }
        self.remove_segments(id, index);
        self.step(id, Input::Request(LogRequest::Compact { point }));
    }

    fn remove_segments(&mut self, id: NodeId, index: Index) {
        let disk = &mut self.network.machine(id).host.disk;
        self.nodes[id.0 as usize - 1].segments.remove::<P>(disk, index);
    }

    /// Answers the oldest request of a process. If `unreadable` is true, the answer contains nothing. Returns
    /// false if there is no request.
    pub fn answer(&mut self, id: NodeId, unreadable: bool) -> bool {
        let host = &mut self.network.machine(id).host;
        let Some(ask) = host.asks.pop_front() else { return false };
        match ask {
            LogAsk::Entries { from, to, bytes_max } => {
                let size = |record: &P::Record| record.to_bytes().len();
                let segments = &self.nodes[id.0 as usize - 1].segments;
                let records = match unreadable {
                    true => Vec::new(),
                    false => segments.read(&host.disk, (from, to), bytes_max, size),
                };
                self.network.note(|| format!("{id} reads {} records from {from} on", records.len()));
                self.step(id, Input::Answer(LogAnswer::Entries { from, records }));
            }
            LogAsk::Snapshot { from, index } if !unreadable => {
                if let Some(point) = self.fetch(id, from, index) {
                    self.step(id, Input::Answer(LogAnswer::Snapshot { point }));
                }
            }
            // The process asks again when the snapshot is offered again.
            LogAsk::Snapshot { .. } => {}
        }
        true
    }

    /// Fetches the snapshot that a process has asked for, without telling it. The caller crashes the member.
    /// Returns false if nothing was fetched.
    pub fn fetch_unnoticed(&mut self, id: NodeId) -> bool {
        let asks = &mut self.network.machine(id).host.asks;
        let Some(LogAsk::Snapshot { from, index }) = asks.front().copied() else { return false };
        asks.pop_front();
        self.fetch(id, from, index).is_some()
    }

    /// Replaces a member's state by a peer's, durably. Returns `None` if the peer is not reachable or its
    /// state does not cover `index`.
    fn fetch(&mut self, id: NodeId, from: NodeId, index: Index) -> Option<SnapshotPoint> {
        if from == id || !self.network.is_up(from) || self.network.is_cut(from, id) {
            return None;
        }
        let state = self.node(from).delivered.clone();
        let node = self.node_mut(id);
        if node.delivered.len() as u64 >= index.0 {
            // Its own state covers that, and only its log does not.
        } else if state.len() as u64 >= index.0 {
            node.delivered = state;
        } else {
            return None;
        }
        node.applied = Index(node.delivered.len() as u64);
        let point = node.point(node.applied);
        (node.snapshot, node.installed) = (Some(point.clone()), point.index);
        self.remove_segments(id, point.index);
        self.fetched += 1;
        self.network.note(|| format!("{id} has fetched the state of {from} at {}", point.index));
        Some(point)
    }
}

//! Partial connectivity (*OmniPaxos*, EuroSys 2023). If at least one member reaches a quorum, such a member
//! must become leader and commit. This also holds if it lacks entries that the others have.

use super::cluster::{Cluster, Settings};
use crate::driver::Driver;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Payload;
use synod_protocols::raft::Raft;
use synod_protocols::types::NodeId;

const SEEDS: u64 = 25;

/// Commits entries that `hub` does not receive. Then only `links` connect the members 1 to `size`, and the
/// cluster must still commit.
fn a_stale_hub_makes_progress(size: u64, hub: u64, links: &[(u64, u64)]) {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::<Raft>::new(size, Settings { seed, ..Settings::default() });
        cluster.pass(Duration::from_secs(2));
        // Some leader other than the hub: else the hub is not stale, and the case another one.
        let leader = cluster.leader().expect("everybody is connected");
        if leader == NodeId(hub) {
            continue;
        }
        cluster.network.cut_both(leader, NodeId(hub));
        for i in 0..3 {
            cluster.propose(leader, vec![Bytes::from(vec![b'a' + i])]);
            cluster.pass(Duration::from_millis(20));
        }
        cluster.network.cuts.clear();
        for (a, b) in (1..=size).flat_map(|a| (a + 1..=size).map(move |b| (a, b))) {
            if !links.contains(&(a, b)) {
                cluster.network.cut_both(NodeId(a), NodeId(b));
            }
        }
        cluster.pass(Duration::from_secs(4));
        let marker = Bytes::from_static(b"after");
        for id in cluster.network.ids() {
            cluster.propose(id, vec![marker.clone()]);
        }
        cluster.pass(Duration::from_millis(500));
        let committed = |id: u64| {
            let mut delivered = cluster.node(NodeId(id)).delivered.iter();
            delivered.any(|entry| entry.payload == Payload::Command(marker.clone()))
        };
        assert!(committed(hub), "seed {seed}: nothing new is committed");
    }
}

#[test]
fn quorum_loss() {
    a_stale_hub_makes_progress(5, 3, &[(1, 3), (2, 3), (3, 4), (3, 5)]);
}

#[test]
fn constrained_election() {
    // The member with the longest log reaches the hub only, and the hub a quorum.
    a_stale_hub_makes_progress(5, 1, &[(1, 2), (1, 3), (1, 4)]);
}

#[test]
fn chain() {
    a_stale_hub_makes_progress(3, 2, &[(1, 2), (2, 3)]);
}

#[test]
fn bridge() {
    a_stale_hub_makes_progress(5, 2, &[(1, 2), (2, 3), (2, 4), (2, 5), (3, 4), (3, 5), (4, 5)]);
}

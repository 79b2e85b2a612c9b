//! Crashes of a member after each of its writes. With any part of them on disk, the member must restart,
//! contradict no other member, and catch up.

use super::cluster::{Cluster, Settings};
use crate::driver::Driver;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::{CommittedEntry, Index, MembershipChange, Payload, ReplicatedLog};
use synod_protocols::multi_paxos::MultiPaxos;
use synod_protocols::raft::Raft;
use synod_protocols::types::NodeId;
use synod_protocols::viewstamped::Viewstamped;
use synod_protocols::zab::Zab;

const VICTIM: NodeId = NodeId(3);
const PHASES: usize = 8;

fn propose<P: ReplicatedLog>(cluster: &mut Cluster<P>, command: &'static str) {
    let leader = cluster.leader().expect("somebody leads");
    cluster.propose(leader, vec![Bytes::from_static(command.as_bytes())]);
}

/// Runs a member through everything that it must be able to recover. It leads, and proposes commands that
/// reach no other member. Then another member leads, and sends it a snapshot, entries and a membership
/// change. Its disk syncs only in the first `phases` phases of that.
fn scenario<P: ReplicatedLog>(fetch_and_crash: bool, cut_log: bool, phases: usize) -> Cluster<P> {
    let mut cluster = Cluster::<P>::new(3, Settings { seed: 3, ..Settings::default() });
    cluster.timeout(VICTIM);
    cluster.run();
    propose(&mut cluster, "before");
    cluster.run();
    cluster.network.isolate(VICTIM);
    for command in ["x", "y", "z"] {
        cluster.propose(VICTIM, vec![command.into()]);
    }
    cluster.pass(Duration::from_millis(1_500));
    let leader = cluster.leader().expect("another leads");
    assert_ne!(leader, VICTIM);
    propose(&mut cluster, "a");
    cluster.run();
    cluster.begin_segment(VICTIM);
    if cut_log {
        let index = Index(cluster.node(leader).delivered.len() as u64);
        cluster.compact(leader, index);
    }
    cluster.network.cuts.clear();
    cluster.network.machine(VICTIM).is_slow = true;
    cluster.node_mut(VICTIM).hold_answers = true;
    for phase in 0..PHASES {
        cluster.pass(Duration::from_millis(50));
        if fetch_and_crash && cluster.fetch_unnoticed(VICTIM) {
            cluster.crash(VICTIM, 0);
            return cluster;
        }
        cluster.answer(VICTIM, false);
        if phase < phases {
            cluster.sync(VICTIM, usize::MAX);
            cluster.run();
        }
        propose(&mut cluster, "b");
        // Viewstamped Replication cannot change its members yet.
        if phase == 3 && P::NAME != Viewstamped::NAME {
            let id = cluster.join();
            cluster.change(leader, MembershipChange::Add { id, context: Bytes::new(), promote: true });
        }
    }
    cluster
}

/// Restarts the member, and waits until it has caught up.
fn recover<P: ReplicatedLog>(mut cluster: Cluster<P>, what: &str) {
    cluster.start(VICTIM);
    cluster.node_mut(VICTIM).hold_answers = false;
    cluster.speed_up(VICTIM);
    for _ in 0..100 {
        if cluster.leader().is_some() {
            propose(&mut cluster, "end");
        }
        cluster.pass(Duration::from_millis(50));
        let end = |node: &super::cluster::Node| {
            let is_end = |entry: &CommittedEntry| entry.payload == Payload::Command("end".into());
            node.delivered.iter().any(is_end)
        };
        let leader = cluster.leader().and_then(|id| cluster.network.process(id));
        let members = leader.map(P::members).unwrap_or_default();
        if !members.is_empty() && members.iter().all(|member| end(cluster.node(member.id))) {
            return;
        }
    }
    for id in cluster.network.ids() {
        let process = cluster.network.process(id);
        println!("{id}: {:?}", process.map(|process| process.describe(cluster.network.now)));
    }
    panic!("{what}: the victim does not catch up");
}

fn every_crash<P: ReplicatedLog>() -> usize {
    let mut crashes = 0;
    for (cut_log, phases) in (0..PHASES).flat_map(|phases| [(false, phases), (true, phases)]) {
        let full = scenario::<P>(false, cut_log, phases);
        for durable in 0..=full.network.unsynced(VICTIM) {
            let mut cluster = full.clone();
            cluster.crash(VICTIM, durable);
            recover(cluster, &format!("after {phases} phases, with {durable} steps durable"));
            crashes += 1;
        }
    }
    recover(scenario::<P>(true, true, PHASES), "with a state that is durable and unknown");
    crashes + 1
}

/// As `every_crash`, but one record or the end of the log is lost as well. The member may abstain.
fn every_loss<P: ReplicatedLog>() -> (usize, usize) {
    let mut recovered = 0;
    let mut abstaining = 0;
    for cut_log in [false, true] {
        let mut full = scenario::<P>(false, cut_log, PHASES);
        full.node_mut(VICTIM).hold_answers = false;
        full.network.machine(VICTIM).is_slow = false;
        full.begin_segment(VICTIM);
        full.crash(VICTIM, usize::MAX);
        for lost in 1..=full.network.machine(VICTIM).host.disk.len() + 1 {
            let mut cluster = full.clone();
            cluster.lose_records(VICTIM, &[lost]);
            cluster.start(VICTIM);
            cluster.pass(Duration::from_millis(400));
            let role = cluster.network.process(VICTIM).map(|process| process.status().role);
            cluster.crash(VICTIM, usize::MAX);
            if role == Some(synod_protocols::log::Role::Abstaining) {
                abstaining += 1;
            } else {
                recovered += 1;
                recover(cluster, &format!("without record {lost}"));
            }
        }
    }
    (recovered, abstaining)
}

#[test]
fn raft_recovers_from_a_crash_at_every_point() {
    let crashes = every_crash::<Raft>();
    println!("raft: {crashes} crashes at different points");
    assert!(crashes > 20);
}

#[test]
fn raft_recovers_from_the_loss_of_any_record() {
    let (recovered, abstaining) = every_loss::<Raft>();
    println!("raft: {recovered} losses repaired, {abstaining} that made the member abstain");
    // Only the loss of the last word on the hard state, or of what may have come after it.
    assert!(recovered > 15 && abstaining == 4);
}

#[test]
fn multi_paxos_recovers_from_a_crash_at_every_point() {
    let crashes = every_crash::<MultiPaxos>();
    println!("multi-paxos: {crashes} crashes at different points");
    assert!(crashes > 20);
}

#[test]
fn multi_paxos_recovers_from_the_loss_of_any_record() {
    let (recovered, abstaining) = every_loss::<MultiPaxos>();
    println!("multi-paxos: {recovered} losses repaired, {abstaining} that made the member abstain");
    // Only the loss of the last word on its promise, or of what may have come after it.
    assert!(recovered > 15 && abstaining <= 4);
}

#[test]
fn viewstamped_recovers_from_a_crash_at_every_point() {
    let crashes = every_crash::<Viewstamped>();
    println!("viewstamped: {crashes} crashes at different points");
    assert!(crashes > 20);
}

#[test]
fn viewstamped_recovers_from_the_loss_of_any_record() {
    let (recovered, abstaining) = every_loss::<Viewstamped>();
    println!("viewstamped: {recovered} losses repaired, {abstaining} that made the member abstain");
    assert!(recovered > 15 && abstaining <= 4);
}

#[test]
fn zab_recovers_from_a_crash_at_every_point() {
    let crashes = every_crash::<Zab>();
    println!("zab: {crashes} crashes at different points");
    assert!(crashes > 20);
}

#[test]
fn zab_recovers_from_the_loss_of_any_record() {
    let (recovered, abstaining) = every_loss::<Zab>();
    println!("zab: {recovered} losses repaired, {abstaining} that made the member abstain");
    assert!(recovered > 15 && abstaining <= 4);
}

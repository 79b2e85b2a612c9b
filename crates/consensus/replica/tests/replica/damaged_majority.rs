//! Starts of a majority with damage in entries that the states have not applied, with every protocol.

use crate::healing::assert_healthy;
use crate::network::{MEMBERS, Network, protocols};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::Role;
use synod_replica::*;

const COMMANDS: u8 = 10;

fn command(number: u8) -> Bytes {
    vec![100 + number; 500].into()
}

fn put(network: &mut Network, leader: NodeId, numbers: Range<u8>) {
    for number in numbers {
        network.ask(leader, number.into(), Request::Command(command(number)));
        network.wait(Duration::from_millis(10));
    }
}

/// Returns an idle cluster that has applied this many commands, and its members. The leader is the first.
fn cluster_with(protocol: LogProtocol, commands: u8) -> (Network, [NodeId; 3]) {
    let limits = ReplicaLimits { segment_bytes: 8192, ..ReplicaLimits::default() };
    let mut network = Network::new(protocol, limits);
    let leader = network.leader();
    let mut ids = MEMBERS;
    network.wait(Duration::from_millis(500));
    put(&mut network, leader, 0..commands);
    network.wait(Duration::from_millis(500));
    ids.sort_by_key(|id| *id != leader);
    (network, ids)
}

/// Stops a member. Its state loses all that is not durable, and these commands are damaged in its log.
fn crash(network: &mut Network, id: NodeId, damaged: &[u8]) {
    network.act(&format!("crash {id}"));
    let mut cluster = network.cluster();
    let member = cluster.member(id);
    member.machine = member.machine.crash(usize::MAX);
    for wanted in damaged.iter().map(|number| command(*number)) {
        let find = |id| Some((id, member.disk.bytes(id).windows(500).position(|bytes| bytes == wanted)?));
        let (segment, at) = member.disk.ids().into_iter().map(SegmentId).find_map(find).expect("it is there");
        member.disk.flip(segment, 8 * at);
    }
}

fn lose_power(network: &mut Network, ids: [NodeId; 3], damaged: [&[u8]; 3]) {
    ids.into_iter().zip(damaged).for_each(|(id, damaged)| crash(network, id, damaged));
    network.act("restart all");
}

fn assert_recovers(protocol: LogProtocol, network: &mut Network, commands: u8) {
    let expected = Vec::from_iter((0..commands).map(command));
    network.until("all members are repaired, and have all commands", |cluster| {
        let mut nodes = MEMBERS.iter().map(|id| cluster.node(*id));
        nodes.all(|node| !node.log_scrub().is_repairing && node.machine().commands == expected).then_some(())
    });
    network.wait(Duration::from_millis(100));
    assert_healthy(protocol, network, commands.into());
}

/// Checks the damage with each member as the last leader.
fn assert_repaired(commands: u8, mut damaged: [&[u8]; 3]) {
    for protocol in protocols().flat_map(|protocol| [protocol; 3]) {
        let (mut network, ids) = cluster_with(protocol, commands);
        network.cluster().log.tail_bytes_max = 1500;
        lose_power(&mut network, ids, damaged);
        for (id, damaged) in ids.into_iter().zip(damaged) {
            assert_eq!(network.cluster().node(id).status().damaged, !damaged.is_empty(), "{protocol:?}");
        }
        assert_recovers(protocol, &mut network, commands);
        damaged.rotate_left(1);
    }
}

fn await_blocked(network: &mut Network, id: NodeId) {
    network.until("blocked", |cluster| (cluster.node(id).readiness() == Readiness::LogBlocked).then_some(()));
    assert_eq!(network.cluster().node(id).log_status().role, Role::Abstaining);
    assert!(network.cluster().notices.contains(&Notice::Integrity(IntegrityEvent::LogBlocked)));
}

#[test]
fn two_members_that_lost_the_same_entry_are_repaired() {
    for number in [0, 4, COMMANDS - 1] {
        assert_repaired(COMMANDS, [&[number], &[number], &[]]);
    }
}

#[test]
fn three_members_that_lost_different_entries_are_repaired() {
    assert_repaired(COMMANDS, [&[2], &[5], &[8]]);
}

#[test]
fn one_intact_copy_of_each_entry_is_enough() {
    assert_repaired(COMMANDS, [&[1, 2, 4, 5, 7], &[2, 3, 5, 6], &[1, 3, 4, 6, 7]]);
}

#[test]
fn compacted_logs_are_repaired() {
    assert_repaired(52, [&[49], &[50], &[51]]);
}

#[test]
fn a_power_loss_at_any_time_of_the_repair_loses_nothing() {
    for (protocol, step) in protocols().flat_map(|protocol| (0..30).map(move |step| (protocol, step))) {
        let (mut network, ids) = cluster_with(protocol, COMMANDS);
        lose_power(&mut network, ids, [&[2, 7], &[5], &[3, 8]]);
        network.wait(crate::network::config(ids[0]).timing.election / 3 * step);
        lose_power(&mut network, ids, [&[]; 3]);
        assert_recovers(protocol, &mut network, COMMANDS);
    }
}

#[test]
fn an_intact_member_that_lags_does_not_replace_acknowledged_entries() {
    for protocol in protocols() {
        let (mut network, [leader, follower, lagging]) = cluster_with(protocol, 2);
        crash(&mut network, lagging, &[]);
        put(&mut network, leader, 2..COMMANDS);
        crash(&mut network, leader, &[7]);
        crash(&mut network, follower, &[4]);
        [follower, lagging].iter().for_each(|id| network.act(&format!("restart {id}")));
        await_blocked(&mut network, follower);
        network.act(&format!("restart {leader}"));
        assert_recovers(protocol, &mut network, COMMANDS);
    }
}

#[test]
fn a_state_beyond_the_end_of_the_damaged_log_repairs_it() {
    for protocol in protocols() {
        let (mut network, [leader, follower, lagging]) = cluster_with(protocol, 4);
        crash(&mut network, lagging, &[2]);
        put(&mut network, leader, 4..COMMANDS);
        crash(&mut network, leader, &[]);
        crash(&mut network, follower, &[]);
        [follower, lagging].iter().for_each(|id| network.act(&format!("restart {id}")));
        network.leader();
        network.act(&format!("restart {leader}"));
        assert_recovers(protocol, &mut network, COMMANDS);
    }
}

#[test]
fn entries_that_a_lost_frame_has_replaced_are_not_applied() {
    for protocol in protocols() {
        let (mut network, ids @ [deposed, ..]) = cluster_with(protocol, 2);
        network.act(&format!("isolate {deposed}"));
        put(&mut network, deposed, 50..53);
        crash(&mut network, deposed, &[]);
        let leader = network.leader();
        network.wait(Duration::from_millis(500));
        put(&mut network, leader, 2..6);
        network.act("heal");
        network.act(&format!("restart {deposed}"));
        network.wait(Duration::from_secs(2));
        put(&mut network, leader, 6..COMMANDS);
        lose_power(&mut network, ids, [&[2], &[7], &[8]]);
        assert_eq!(network.cluster().node(deposed).machine().commands, [command(0), command(1)]);
        assert_recovers(protocol, &mut network, COMMANDS);
    }
}

#[test]
fn members_say_what_to_do_if_an_entry_has_no_intact_copy() {
    for protocol in protocols() {
        let (mut network, ids) = cluster_with(protocol, COMMANDS);
        lose_power(&mut network, ids, [&[4]; 3]);
        ids.into_iter().for_each(|id| await_blocked(&mut network, id));
    }
}

/// Restarts a member without new damage, and checks that it keeps its durable entries.
fn assert_restart_keeps_entries(protocol: LogProtocol, network: &mut Network, id: NodeId) {
    let durable = network.cluster().node(id).log_status().durable;
    network.act(&format!("crash {id}"));
    network.act(&format!("restart {id}"));
    let last = network.cluster().node(id).log_status().last;
    assert!(last >= durable, "{protocol:?}: {durable} entries were durable, and {last} are left");
}

#[test]
fn a_member_keeps_the_entries_that_it_has_received_again_at_each_restart() {
    for protocol in protocols() {
        let (mut network, ids @ [_, id, _]) = cluster_with(protocol, COMMANDS);
        network.cluster().log.message_bytes_max = 1;
        network.cluster().log.window_messages_max = 1;
        lose_power(&mut network, ids, [&[], &[7], &[]]);
        for received in 1..=COMMANDS.into() {
            network.until("another entry is durable", |cluster| {
                (cluster.node(id).log_status().durable.0 >= received).then_some(())
            });
            assert_restart_keeps_entries(protocol, &mut network, id);
        }
        assert_recovers(protocol, &mut network, COMMANDS);
    }
}

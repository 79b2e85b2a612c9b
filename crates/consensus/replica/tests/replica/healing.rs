//! Repair of damaged logs, at a start and while a member runs, with every protocol.

use crate::disk::MemoryDisk;
use crate::list::List;
use crate::lost_vote::lose_vote;
use crate::network::{Cluster, MEMBERS, Network, config, protocols};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Role;
use synod_protocols::{NodeId, Time};
use synod_replica::frame::{
    FRAME_HEADER_BYTES, FrameKind, LogIdentity, SEGMENT_HEADER_BYTES, peek_frame_header,
};
use synod_replica::survey::Survey;
use synod_replica::*;

/// Number of commands that fit into one segment.
const FEW: usize = 4;
/// Number of commands after which the logs are compacted.
const MANY: usize = 50;

/// Returns an idle cluster that has applied this many commands, and one of its followers.
fn cluster_with(protocol: LogProtocol, commands: usize) -> (Network, NodeId) {
    let mut network =
        Network::new(protocol, ReplicaLimits { segment_bytes: 8192, ..ReplicaLimits::default() });
    put(&mut network, commands, 500);
    let leader = network.leader();
    (network, MEMBERS.into_iter().find(|id| *id != leader).expect("there are three"))
}

fn put(network: &mut Network, commands: usize, bytes: usize) {
    let leader = network.leader();
    for ticket in 0..commands {
        network.ask(leader, ticket as u64, Request::Command(Bytes::from(vec![7; bytes])));
        network.wait(Duration::from_millis(10));
    }
    network.wait(Duration::from_millis(500));
}

fn first(disk: &MemoryDisk) -> SegmentId {
    SegmentId(disk.ids()[0])
}

fn last(disk: &MemoryDisk) -> SegmentId {
    SegmentId(disk.ids().pop().expect("there is a segment"))
}

/// Returns the offsets of the frames in the last segment, including the mark.
fn offsets(disk: &MemoryDisk) -> Vec<usize> {
    let mut offsets = Vec::new();
    let mut offset = SEGMENT_HEADER_BYTES;
    loop {
        let header = peek_frame_header(&disk.bytes(last(disk))[offset..]).expect("a mark ends the log");
        offsets.push(offset);
        if header.kind == FrameKind::Mark {
            return offsets;
        }
        offset += header.frame_len();
    }
}

fn flip_command(disk: &mut MemoryDisk) {
    let at = disk.bytes(first(disk)).windows(100).position(|bytes| bytes == [7; 100]);
    disk.flip(first(disk), 8 * at.expect("the segment has a command"));
}

fn flip_last_frame(disk: &mut MemoryDisk) {
    let offset = offsets(disk).into_iter().nth_back(1).expect("a frame precedes the mark");
    disk.flip(last(disk), 8 * (offset + FRAME_HEADER_BYTES));
}

/// Kinds of damage to a log of several segments.
const DAMAGES: [fn(&mut MemoryDisk); 6] = [
    flip_command,
    flip_last_frame,
    |disk| disk.flip(first(disk), 200),
    |disk| disk.flip(last(disk), 200),
    |disk| disk.lose(first(disk)),
    |disk| disk.truncate(first(disk), 1000),
];

fn start(
    protocol: LogProtocol,
    id: NodeId,
    disk: &MemoryDisk,
    machine: List,
) -> Result<Replica<List>, StartError> {
    Replica::start(protocol, config(id), &mut disk.clone(), machine, Time(1), &mut Outbox::default())
}

fn await_repair(network: &mut Network, id: NodeId) {
    network.until("repaired", |cluster| (cluster.node(id).log_scrub().repairs == 1).then_some(()));
    network.wait(Duration::from_millis(100));
}

/// Checks that all logs are intact, and that all members have all commands after a restart.
pub(crate) fn assert_healthy(protocol: LogProtocol, network: &mut Network, commands: usize) {
    for id in MEMBERS {
        network.act(&format!("crash {id}"));
        let identity = LogIdentity { cluster: config(id).cluster, node: id, protocol: protocol.name() };
        let mut cluster = network.cluster();
        let member = cluster.member(id);
        member.machine = member.machine.crash(usize::MAX);
        let oldest = first(&member.disk);
        let survey = Survey::of(protocol, &mut member.disk, identity, oldest).expect("it is readable");
        assert_eq!((survey.damage, survey.start.unwrap_or_default().first), (vec![], oldest), "{protocol:?}");
    }
    for id in MEMBERS {
        network.act(&format!("restart {id}"));
        assert_ne!(network.cluster().node(id).log_status().role, Role::Abstaining, "{protocol:?}");
    }
    put(network, 1, 500);
    network.until("all commands are applied", |cluster| {
        MEMBERS.iter().all(|id| cluster.node(*id).machine().commands.len() == commands + 1).then_some(())
    });
}

#[test]
fn a_state_that_ends_before_the_recorded_start_is_reported_as_lost() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        let older = network.cluster().node(id).machine().clone();
        put(&mut network, MANY, 500);
        let disk = network.cluster().member(id).disk.clone();
        let base = network.cluster().node(id).log_status().base;
        for machine in [older, List::default()] {
            let node = start(protocol, id, &disk, machine).expect("it starts");
            let why = node.repair_status().cause.expect("a repair begins");
            assert!(why.contains(&format!("begins with entry {}", base.next())), "{why}");
        }
    }
}

#[test]
fn a_start_gets_a_new_number_although_the_record_of_all_earlier_starts_is_damaged() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        (0..5).for_each(|_| {
            network.act(&format!("restart {id}"));
            put(&mut network, 1, 500);
        });
        put(&mut network, MANY, 500);
        let used = network.cluster().node(id).status().incarnation;
        let machine = network.cluster().node(id).machine().clone();
        let mut disk = network.cluster().member(id).disk.clone();
        for segment in disk.ids().into_iter().map(SegmentId) {
            let mut offset = SEGMENT_HEADER_BYTES;
            loop {
                let header = peek_frame_header(&disk.bytes(segment)[offset..]).expect("a segment restates");
                if header.kind == FrameKind::Restated {
                    break disk.flip(segment, 8 * (offset + FRAME_HEADER_BYTES));
                }
                offset += header.frame_len();
            }
        }
        assert!(start(protocol, id, &disk, machine).expect("it starts").status().incarnation > used);
    }
}

#[test]
fn an_older_state_that_reaches_the_recorded_start_needs_no_repair() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, 0);
        let mut older = List::default();
        while first(&network.cluster().member(id).disk) == SegmentId(1) {
            older = network.cluster().node(id).machine().clone();
            put(&mut network, 1, 500);
        }
        let node = start(protocol, id, &network.cluster().member(id).disk, older).expect("it starts");
        assert!(!node.log_scrub().is_repairing && node.log_status().role != Role::Abstaining, "{protocol:?}");
    }
}

#[test]
fn a_state_that_is_ahead_of_the_log_never_votes() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        let mut disk = network.cluster().member(id).disk.clone();
        put(&mut network, 1, 500);
        let ahead = network.cluster().node(id).machine().clone();
        assert!(matches!(start(protocol, id, &disk, ahead.clone()), Err(StartError::Machine(_))));
        flip_command(&mut disk);
        let node = start(protocol, id, &disk, ahead).expect("it starts");
        assert_eq!(node.log_status().role, Role::Abstaining, "{protocol:?}");
    }
}

#[test]
fn damage_to_any_frame_of_the_active_segment_is_repaired_without_the_state() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        let offsets = offsets(&network.cluster().member(id).disk);
        for offset in &offsets[..offsets.len() - 1] {
            let (mut network, id) = cluster_with(protocol, FEW);
            let before = network.cluster().node(id).log_status();
            network.act(&format!("crash {id}"));
            network.cluster().member(id).machine = List::default();
            network.cluster().member(id).disk.flip(SegmentId(1), 8 * (offset + FRAME_HEADER_BYTES));
            network.act(&format!("restart {id}"));
            let after = network.cluster().node(id).log_status();
            assert_eq!(after.epoch, before.epoch, "{protocol:?}");
            assert!(after.last == before.last || after.role == Role::Abstaining, "{protocol:?}");
            await_repair(&mut network, id);
            assert_healthy(protocol, &mut network, FEW);
        }
    }
}

#[test]
fn a_member_without_a_vote_behind_the_damage_abstains_at_every_start() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        network.act(&format!("crash {id}"));
        let mut bytes = network.cluster().member(id).disk.bytes(SegmentId(1)).to_vec();
        lose_vote(&mut bytes);
        network.cluster().member(id).disk.write(SegmentId(1), 0, &bytes).expect("written");
        for _ in 0..3 {
            network.act(&format!("restart {id}"));
            network.wait(Duration::from_millis(500));
            assert!(network.cluster().node(id).log_status().promise_lost, "{protocol:?}");
            network.act(&format!("crash {id}"));
        }
    }
}

#[test]
fn damage_that_the_states_cover_is_repaired_in_all_members_at_once() {
    for (protocol, damage) in protocols().flat_map(|protocol| DAMAGES.map(|damage| (protocol, damage))) {
        let (mut network, _) = cluster_with(protocol, MANY);
        MEMBERS.iter().for_each(|id| network.act(&format!("crash {id}")));
        for id in MEMBERS {
            damage(&mut network.cluster().member(id).disk);
            network.act(&format!("restart {id}"));
            assert!(!network.cluster().node(id).status().damaged, "{protocol:?}");
        }
        MEMBERS.into_iter().for_each(|id| await_repair(&mut network, id));
        assert_healthy(protocol, &mut network, MANY);
    }
}

#[test]
fn swapped_segments_are_damage_unless_one_is_the_last() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, 0);
        let mut commands = 0;
        // The first segment is removed soon after the third is created.
        let (mut disk, machine) = loop {
            let leader = network.leader();
            network.ask(leader, commands, Request::Command(Bytes::from(vec![7; 500])));
            commands += 1;
            network.wait(Duration::from_millis(1));
            let mut cluster = network.cluster();
            if cluster.member(id).disk.ids() == [1, 2, 3] {
                break (cluster.member(id).disk.clone(), List::default());
            }
            assert!(commands < 1000);
        };
        disk.swap(SegmentId(1), SegmentId(2));
        let node = start(protocol, id, &disk, machine.clone()).expect("the end is there");
        assert!(node.status().damaged && !node.log_status().promise_lost, "{protocol:?}");
        disk.swap(SegmentId(2), SegmentId(3));
        assert!(matches!(start(protocol, id, &disk, machine), Err(StartError::Foreign { .. })));
    }
}

#[test]
fn scrubbing_heals_all_running_members_without_an_election() {
    for (protocol, damage) in protocols().flat_map(|protocol| DAMAGES.map(|damage| (protocol, damage))) {
        let (mut network, follower) = cluster_with(protocol, MANY);
        let epoch = network.cluster().node(follower).log_status().epoch;
        for id in MEMBERS {
            damage(&mut network.cluster().member(id).disk);
            assert_eq!(network.cluster().member(id).node.as_mut().expect("it runs").scrub_now(), 1);
            network.ask(id, 1, Request::Members);
        }
        MEMBERS.into_iter().for_each(|id| await_repair(&mut network, id));
        assert_eq!(network.cluster().node(follower).log_scrub().passes, 1);
        assert_eq!(network.cluster().node(follower).log_status().epoch, epoch, "{protocol:?}");
        assert_healthy(protocol, &mut network, MANY);
    }
}

#[test]
fn scrubbing_keeps_its_rate_and_finds_nothing_in_an_intact_log_under_load() {
    for protocol in protocols() {
        let limits = ReplicaLimits {
            segment_bytes: 1 << 20,
            scrub_bytes_per_second: 4 << 20,
            scrub_interval: Some(Duration::from_millis(1)),
            ..ReplicaLimits::default()
        };
        let mut network = Network::new(protocol, limits);
        put(&mut network, 12, 300 << 10);
        let before = network.cluster().node(NodeId(1)).log_scrub();
        network.wait(Duration::from_secs(1));
        let after = network.cluster().node(NodeId(1)).log_scrub();
        assert!(after.passes > before.passes && after.repairs == 0 && !after.is_repairing, "{after:?}");
        assert!((1 << 20..5 << 20).contains(&(after.bytes_total - before.bytes_total)), "{after:?}");
    }
}

#[test]
fn a_peer_that_needs_damaged_entries_gets_a_snapshot() {
    for protocol in protocols() {
        let mut network =
            Network::new(protocol, ReplicaLimits { segment_bytes: 1 << 16, ..ReplicaLimits::default() });
        network.cluster().log.tail_bytes_max = 1000;
        MEMBERS.iter().for_each(|id| network.act(&format!("crash {id}")));
        MEMBERS[..2].iter().for_each(|id| network.act(&format!("restart {id}")));
        put(&mut network, MANY, 500);
        let leader = network.leader();
        flip_command(&mut network.cluster().member(leader).disk);
        network.act("restart n3");
        await_repair(&mut network, leader);
        network.until("a snapshot", |cluster| {
            cluster.notices.iter().any(|notice| matches!(notice, Notice::Installed { .. })).then_some(())
        });
        network.wait(Duration::from_millis(100));
        let without_state =
            start(protocol, NodeId(3), &network.cluster().member(NodeId(3)).disk, List::default());
        assert!(!without_state.expect("it starts").is_state_trusted(), "the log records the snapshot");
        assert_healthy(protocol, &mut network, MANY);
    }
}

#[test]
fn a_member_without_its_state_does_not_serve_the_snapshot_of_a_peer_that_lags() {
    for protocol in protocols() {
        let (mut network, _) = cluster_with(protocol, MANY);
        let leader = network.leader();
        let applied = |cluster: &Cluster| cluster.node(leader).machine().commands.len();
        network.ask(leader, 0, Request::Command(Bytes::from_static(b"auth enable")));
        network.until("it is applied", |cluster| (applied(cluster) > MANY).then_some(()));
        // No log records this commit yet, and no follower has applied it.
        network.act("crash all");
        network.cluster().member(leader).machine = List::default();
        network.act("restart all");
        network.until("it serves", |cluster| cluster.node(leader).is_state_trusted().then_some(()));
        assert_eq!(applied(&network.cluster()), MANY + 1, "{protocol:?}");
    }
}

#[test]
fn a_member_without_its_state_does_not_wait_for_entries_that_were_never_committed() {
    for protocol in protocols() {
        let (mut network, _) = cluster_with(protocol, MANY);
        let old = network.leader();
        network.act(&format!("isolate {old}"));
        put(&mut network, 10, 1);
        network.act(&format!("crash {old}"));
        network.cluster().member(old).machine = List::default();
        network.leader();
        network.act("recover");
        network.until("it serves", |cluster| cluster.node(old).is_state_trusted().then_some(()));
    }
}

#[test]
fn a_member_admits_no_client_while_it_replays_its_log() {
    for protocol in protocols() {
        let (mut network, id) = cluster_with(protocol, FEW);
        network.act("crash all");
        network.cluster().member(id).machine = List::default();
        let mut config = config(id);
        let mut disk = network.cluster().member(id).disk.clone();
        config.log.tail_bytes_max = 0;
        let node =
            Replica::start(protocol, config, &mut disk, List::default(), Time(1), &mut Outbox::default());
        let node = node.expect("it starts");
        assert!(node.is_state_trusted() && node.machine().commands.is_empty(), "{protocol:?}");
        assert!(!node.has_applied_admission(), "{protocol:?}");
        network.act(&format!("restart {id}"));
        network.until("it admits clients", |cluster| cluster.node(id).has_applied_admission().then_some(()));
        assert_eq!(network.cluster().node(id).machine().commands.len(), FEW, "{protocol:?}");
    }
}

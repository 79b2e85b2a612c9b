//! Starts on logs with damaged bytes at random places.

#[path = "../../../protocols/tests/driver/damage.rs"]
mod damage;

use crate::disk::MemoryDisk;
use crate::network::{MEMBERS, Network, config, protocols};
use crate::salvage::left_behind;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Role;
use synod_protocols::{NodeId, Time};
use synod_replica::*;

/// Number of starts for each protocol.
const STARTS: u64 = 500;

fn starts_or_refuses(protocol: LogProtocol) {
    let (disk, machine) = left_behind(protocol, 20, false);
    let segment = SegmentId(1);
    let bytes = disk.bytes(segment);
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("something is written") + 1;
    let mut started = 0;
    damage::decode_damaged(protocol.name(), &[bytes[..end].to_vec()], STARTS, |input| {
        let mut disk = MemoryDisk::default();
        disk.create(segment, bytes.len().max(input.len()) as u64).expect("there is room");
        disk.write(segment, 0, input).expect("there is room");
        disk.sync(segment).expect("the disk works");
        let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
        let _ = salvage(
            protocol,
            existing.clone(),
            &mut disk.clone(),
            machine.crash(10),
            Bytes::new(),
            |_, _| Ok(()),
        );
        let now = Time::from_millis(1);
        let mut out = Outbox::default();
        if let Ok(mut node) = Replica::start(protocol, existing, &mut disk, machine.clone(), now, &mut out) {
            node.step(now, Input::Timeout, &mut out);
            node.flush(now, &mut out);
            started += 1;
        }
    });
    assert!(started > 0, "{}: it never started", protocol.name());
}

#[test]
fn a_member_starts_or_refuses_to_start_on_any_damaged_log() {
    protocols().for_each(starts_or_refuses);
}

#[test]
fn a_member_with_a_current_state_repairs_its_log_without_further_writes() {
    for protocol in protocols() {
        let limits = ReplicaLimits { segment_bytes: 4096, ..config(NodeId(1)).limits };
        let mut network = Network::new(protocol, limits);
        let leader = network.leader();
        let id = MEMBERS.into_iter().find(|id| *id != leader).expect("there are three");
        // With larger segments, its log begins before the leader's.
        network.act(&format!("crash {id}"));
        network.cluster().member(id).limits.segment_bytes *= 4;
        network.act(&format!("restart {id}"));
        for ticket in 0..60 {
            network.ask(leader, ticket, Request::Command(Bytes::from(vec![7; 500])));
            network.wait(Duration::from_millis(20));
        }
        network.wait(Duration::from_secs(1));
        let [ahead, own] = [leader, id].map(|id| network.cluster().node(id).status());
        assert!(ahead.log.base > own.log.base && ahead.applied == own.applied, "{protocol:?}");
        network.act(&format!("crash {id}"));
        {
            let mut cluster = network.cluster();
            let disk = &mut cluster.member(id).disk;
            let oldest = SegmentId(disk.ids()[0]);
            let command = disk.bytes(oldest).windows(100).rposition(|bytes| bytes == [7; 100]);
            disk.flip(oldest, 8 * command.expect("the segment has a command"));
        }
        network.act(&format!("restart {id}"));
        assert_ne!(network.cluster().node(id).status().log.role, Role::Abstaining, "{protocol:?}");
        network.until("repaired", |cluster| {
            (cluster.node(id).status().log.role == Role::Follower).then_some(())
        });
    }
}

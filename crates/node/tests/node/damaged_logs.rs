//! Starts on logs with damaged bytes at random places.

#[path = "../../../protocols/tests/driver/damage.rs"]
mod damage;

use crate::disk::MemoryDisk;
use crate::network::{config, protocols};
use crate::salvage::left_behind;
use synod_node::*;
use synod_protocols::{NodeId, Time};

/// Number of starts for each protocol.
const STARTS: u64 = 500;
/// Space after the written part of the log, in bytes.
const ROOM: usize = 4096;

fn starts_or_refuses(protocol: LogProtocol) {
    let (disk, machine) = left_behind(protocol, 20, false);
    let segment = SegmentId(1);
    let bytes = disk.bytes(segment);
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("something is written") + 1;
    let mut started = 0;
    damage::decode_damaged(protocol.name(), &[bytes[..end].to_vec()], STARTS, |input| {
        let mut disk = MemoryDisk::default();
        disk.create(segment, (end.max(input.len()) + ROOM) as u64).expect("there is room");
        disk.write(segment, 0, input).expect("there is room");
        disk.sync(segment).expect("the disk works");
        let existing = NodeConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
        let (now, mut out) = (Time::from_millis(1), Outbox::default());
        if let Ok(mut node) = Node::start(protocol, existing, &mut disk, machine.clone(), now, &mut out) {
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

//! Logs whose files are truncated or missing.

use crate::crash_images::{covered_log, frames};
use crate::disk::MemoryDisk;
use crate::host::{Host, config};
use crate::list::List;
use crate::script::Op;
use synod_replica::frame::{FrameKind, SEGMENT_HEADER_BYTES};
use synod_replica::*;

const FIRST: SegmentId = SegmentId(1);
const LAST: SegmentId = SegmentId(2);

/// Returns the damage for which a start is refused. Checks that the start has changed nothing.
fn refusal(disk: &MemoryDisk) -> String {
    let mut after = disk.clone();
    let now = synod_protocols::Time::from_millis(1);
    let started = Replica::start(
        crate::host::script(),
        config(),
        &mut after,
        List::default(),
        now,
        &mut Outbox::default(),
    );
    let Err(StartError::Damaged { what }) = started else { panic!("it is not refused as damaged") };
    assert_eq!(after.ids(), disk.ids());
    assert!(disk.ids().into_iter().map(SegmentId).all(|id| after.bytes(id) == disk.bytes(id)));
    what
}

#[test]
fn a_last_segment_that_is_truncated_anywhere_is_refused() {
    let (mut disk, _) = covered_log();
    for is_next_prepared in [false, true] {
        if is_next_prepared {
            disk.create(SegmentId(3), 4096).expect("there is room");
        }
        for len in 0..disk.bytes(LAST).len() {
            let mut bad = disk.clone();
            bad.truncate(LAST, len);
            let expected = if len < SEGMENT_HEADER_BYTES { "continues in segment 2" } else { "truncated" };
            assert!(refusal(&bad).contains(expected), "{len} bytes: {}", refusal(&bad));
        }
    }
}

#[test]
fn an_only_segment_that_is_truncated_anywhere_is_refused() {
    let mut host = Host::running();
    host.say([Op::Note(10)]);
    host.settle();
    for len in 0..host.disk.bytes(FIRST).len() {
        let mut bad = host.disk.clone();
        bad.truncate(FIRST, len);
        assert!(refusal(&bad).contains("truncated"), "{len} bytes");
    }
}

#[test]
fn a_missing_last_segment_is_refused() {
    let (mut disk, _) = covered_log();
    disk.lose(LAST);
    assert!(refusal(&disk).contains("continues in segment 2"));
    disk.create(SegmentId(3), 4096).expect("there is room");
    assert!(refusal(&disk).contains("continues in segment 2"));
}

#[test]
fn a_truncated_earlier_segment_is_damage_only_if_it_has_lost_frames() {
    let (disk, notes) = covered_log();
    let (end, closing) = frames(&disk, FIRST).pop().expect("it has frames");
    assert_eq!(closing.kind, FrameKind::Closed);
    for len in 0..disk.bytes(FIRST).len() {
        let mut bad = disk.clone();
        bad.truncate(FIRST, len);
        let host = Host::start(bad, List::default()).expect("the end of the log is there");
        assert_eq!(host.script().is_damaged, len < end, "{len} bytes");
        assert!(len < end || host.script().notes == notes);
    }
}

#[test]
fn a_missing_middle_segment_is_reported_as_damage() {
    let mut host = Host::running();
    while host.disk.ids().len() < 3 {
        host.say([Op::Note(1500)]);
        host.settle();
    }
    host.disk.lose(SegmentId(2));
    assert!(Host::start(host.disk, List::default()).expect("the end is there").script().is_damaged);
}

#[test]
fn a_truncated_segment_that_was_only_prepared_is_no_damage() {
    let (mut disk, notes) = covered_log();
    disk.create(SegmentId(3), 0).expect("there is room");
    let host = Host::start(disk, List::default()).expect("nothing is lost");
    assert_eq!((host.script().notes, host.script().is_damaged), (notes, false));
}

#[test]
fn another_segment_size_is_no_damage() {
    let (mut disk, mut notes) = covered_log();
    for segment_bytes in [16 << 10, 2048, 8192] {
        let mut config = config();
        config.limits.segment_bytes = segment_bytes;
        let mut host = Host::start_with(config, disk, List::default()).expect("nothing is lost");
        assert_eq!((host.script().notes, host.script().is_damaged), (notes, false));
        host.settle();
        let segments = host.disk.ids().len();
        while host.disk.ids().len() == segments {
            host.say([Op::Note(1500)]);
            host.settle();
            notes += 1;
        }
        disk = host.disk;
    }
    assert_eq!(Host::start(disk, List::default()).expect("nothing is lost").script().notes, notes);
}

/// Every fault before the first segment is closed. A start completes that, before it acknowledges anything.
#[test]
fn a_crash_or_a_full_disk_while_a_segment_begins_is_no_damage() {
    let mut host = Host::running();
    let mut acknowledged = 0;
    let command = loop {
        host.say([Op::Note(900)]);
        if host.pending.is_empty() {
            host.flush();
        }
        match host.pending.first() {
            Some(command @ DiskCommand::Append { closing: Some(_), .. }) => break command.clone(),
            _ => host.settle(),
        }
        acknowledged += 1;
    };
    let mut continued = 0;
    for (full, good_syncs) in [(true, None), (false, Some(0)), (false, Some(1))] {
        let mut disk = host.disk.clone();
        (disk.full, disk.good_syncs) = (full, good_syncs);
        assert!(matches!(command.clone().execute(&mut disk), DiskReply::Appended { result: Err(_), .. }));
        (disk.full, disk.good_syncs) = (false, None);
        for image in disk.crashes().into_iter().chain([disk]) {
            let again = Host::start(image, List::default()).expect("nothing is lost");
            assert!(!again.script().is_damaged && again.script().notes >= acknowledged);
            if again.disk.ids() == [1, 2] {
                continued += 1;
                for mut image in again.disk.crashes() {
                    image.lose(LAST);
                    assert!(refusal(&image).contains("continues in segment 2"));
                }
            }
        }
    }
    assert!(continued > 2, "{continued}");
}

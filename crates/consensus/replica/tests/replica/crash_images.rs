//! All contents that a crash can leave on the disk, and their recovery.

use crate::disk::MemoryDisk;
use crate::host::{A, Host, ME, config, script};
use crate::list::List;
use crate::script::Op;
use bytes::Bytes;
use synod_protocols::{Rng, Time};
use synod_replica::frame::{
    FRAME_HEADER_BYTES, Frame, FrameKind, Parsed, Place, SEGMENT_HEADER_BYTES, frame_len, parse_frame,
};
use synod_replica::*;

/// The salt in a client's imitation of a frame.
const GUESSED_SALT: u64 = 0x600D;

/// Returns the number of notes that a start recovers from a disk.
fn recovered(disk: &MemoryDisk) -> Result<u64, StartError> {
    Ok(Host::start(disk.clone(), List::default())?.script().notes)
}

/// Checks every disk image: the acknowledged notes exist in their order, no others were invented, and the
/// member can continue and restart.
fn check_crashes(images: &[MemoryDisk], acknowledged: u64, emitted: u64) {
    for (i, image) in images.iter().enumerate() {
        let mut host = Host::start(image.clone(), List::default())
            .unwrap_or_else(|error| panic!("image {i}: a torn write was taken for damage: {error}"));
        let notes = host.script().notes;
        assert!(
            (acknowledged..=emitted).contains(&notes),
            "image {i}: {notes} notes, {acknowledged} acknowledged, {emitted} emitted"
        );
        host.say([Op::Note(700)]);
        host.settle();
        assert_eq!(recovered(&host.disk).expect("the log goes on"), notes + 1, "image {i}");
        // A crash immediately after recovery, before any new write.
        let again = Host::start(image.clone(), List::default()).expect("it started before");
        for image in again.disk.crashes() {
            assert_eq!(recovered(&image).expect("what a start has read is durable"), notes);
        }
    }
}

#[test]
fn every_tear_of_every_write_of_a_small_log_recovers_what_was_acknowledged() {
    let mut images = 0;
    for sizes in [[10, 10, 10, 10], [450, 60, 1, 1200], [1000, 900, 800, 700], [2000, 2000, 2000, 2000]] {
        for mark in [false, true] {
            let mut host = Host::start(MemoryDisk::default(), List::default()).expect("blank");
            let mut emitted = 0;
            for bytes in sizes {
                host.say([Op::Note(bytes), Op::Note(5)]);
                host.say([Op::Note(7)]);
                let acknowledged = emitted;
                emitted += 3;
                if host.pending.is_empty() {
                    host.flush();
                }
                for command in std::mem::take(&mut host.pending) {
                    let mut torn = host.disk.clone();
                    // The sync did not happen.
                    let DiskCommand::Append { segment, create, offset, bytes, .. } = command.clone() else {
                        panic!("nothing is read")
                    };
                    if let Some(size) = create {
                        torn.create(segment, size).expect("there is room");
                    }
                    torn.append(segment, offset, &bytes).expect("there is room");
                    let crashes = torn.crashes();
                    images += crashes.len();
                    check_crashes(&crashes, acknowledged, emitted);
                    // Only the process was killed, so the write is readable and not durable.
                    check_crashes(&[torn], acknowledged, emitted);
                    host.pending.push(command);
                }
                host.settle();
                if mark {
                    host.wait(std::time::Duration::from_millis(20));
                    host.settle();
                }
                check_crashes(&host.disk.crashes(), emitted, emitted);
            }
        }
    }
    assert!(images > 400, "only {images} images were looked at");
}

#[test]
fn random_tears_of_large_batches_recover_what_was_acknowledged() {
    let mut config = config();
    config.limits.segment_bytes = 256 << 10;
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut host =
            Host::start_with(config.clone(), MemoryDisk::default(), List::default()).expect("blank");
        let mut acknowledged = 0;
        let mut emitted = 0;
        let mut disk = MemoryDisk::default();
        for _ in 0..rng.between(1, 5) {
            host.settle();
            acknowledged = emitted;
            // Several frames in one write: a frame accepts no more steps after 64 KiB.
            for _ in 0..rng.between(1, 60) {
                host.say([Op::Note(rng.between(1, 6000))]);
                emitted += 1;
            }
            host.flush();
            disk = host.disk.clone();
            let Some(DiskCommand::Append { segment, create, offset, bytes, .. }) = host.pending.first()
            else {
                panic!("records are pending")
            };
            if let Some(size) = create {
                disk.create(*segment, *size).expect("there is room");
            }
            disk.append(*segment, *offset, bytes).expect("there is room");
        }
        let image = disk.crash(|n| rng.below(n as u64) as usize);
        let again = Host::start_with(config.clone(), image, List::default())
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let notes = again.script().notes;
        assert!((acknowledged..=emitted).contains(&notes), "seed {seed}: {acknowledged} {notes} {emitted}");
    }
}

/// Creates a log of two segments whose last frame is covered by a mark. Returns it with its number of notes.
pub(crate) fn covered_log() -> (MemoryDisk, u64) {
    let mut host = Host::running();
    for bytes in [10, 600, 1500, 1200, 900, 30] {
        host.say([Op::Note(bytes)]);
        host.settle();
    }
    host.wait(std::time::Duration::from_millis(20));
    host.settle();
    (host.disk, 6)
}

fn place(segment: SegmentId, offset: usize) -> Place {
    Place { cluster: config().cluster, node: ME, salt: config().salt, segment, offset: offset as u64 }
}

pub(crate) fn frames(disk: &MemoryDisk, segment: SegmentId) -> Vec<(usize, Frame)> {
    let bytes = Bytes::copy_from_slice(disk.bytes(segment));
    let mut offset = SEGMENT_HEADER_BYTES;
    let mut frames = Vec::new();
    loop {
        let place = place(segment, offset);
        let Parsed::Frame(frame) = parse_frame(&bytes.slice(offset..), &place) else { return frames };
        let len = frame_len(frame.body.len());
        frames.push((offset, frame));
        offset += len;
    }
}

/// Starts a replica on a disk. Returns the number of recovered notes, the number of reported losses,
/// and the messages for people.
fn damage(disk: &MemoryDisk) -> (u64, u64, Vec<String>) {
    let host = Host::start(disk.clone(), List::default()).expect("something is left to go on with");
    let told = host.notices.iter().filter_map(|notice| match notice {
        Notice::Damaged(what) | Notice::LogDamaged(what) => Some(what.clone()),
        _ => None,
    });
    let told: Vec<String> = told.collect();
    (host.script().notes, told.len() as u64, told)
}

#[test]
fn every_flipped_bit_in_acknowledged_bytes_is_reported_as_damage() {
    let (disk, notes) = covered_log();
    let mut reported = 0;
    for segment in [SegmentId(1), SegmentId(2)] {
        let mut covered: Vec<_> = (0..SEGMENT_HEADER_BYTES).collect();
        for (offset, frame) in frames(&disk, segment) {
            if !matches!(frame.kind, FrameKind::Mark | FrameKind::Closed) {
                covered.extend(offset..offset + FRAME_HEADER_BYTES + frame.body.len());
            }
        }
        assert!(covered.len() > 1000, "the log has two segments");
        for bit in 0..disk.bytes(segment).len() * 8 {
            // Flip every bit of frame headers, and one bit of every other byte.
            if bit % 8 != (bit / 8) % 8 && !covered.contains(&(bit / 8)) {
                continue;
            }
            let mut bad = disk.clone();
            bad.flip(segment, bit);
            let (left, lost, told) = damage(&bad);
            if covered.binary_search(&(bit / 8)).is_ok() {
                assert_eq!(lost, 1, "segment {segment:?} bit {bit}: damage was not noticed, or twice");
                assert!(told[0].contains("segment ") && told[0].contains("offset "), "{told:?}");
                assert_eq!(left, notes, "a summary repeats the vote");
                reported += 1;
            } else {
                assert_eq!((left, lost), (notes, 0), "bit {bit}: nothing acknowledged is damaged");
            }
        }
    }
    assert!(reported > 10_000, "only {reported} flips were reported");
}

#[test]
fn a_damaged_log_goes_on_behind_the_damage_and_is_found_damaged_again() {
    let (disk, _) = covered_log();
    let before = Host::start(disk.clone(), List::default()).expect("it is whole").node.status().incarnation;
    for segment in [SegmentId(1), SegmentId(2)] {
        for (offset, frame) in frames(&disk, segment) {
            if matches!(frame.kind, FrameKind::Mark | FrameKind::Closed) {
                continue;
            }
            let mut bad = disk.clone();
            bad.flip(segment, (offset + FRAME_HEADER_BYTES) * 8);
            let mut notes = damage(&bad).0;
            for incarnation in 0..3 {
                let mut host = Host::start(bad, List::default()).expect("something is left");
                assert_eq!(
                    (host.script().notes, host.script().is_damaged),
                    (notes, true),
                    "incarnation {incarnation}"
                );
                assert!(host.node.log_scrub().is_repairing && host.node.status().incarnation >= before);
                host.settle();
                host.say([Op::Note(900), Op::Note(20)]);
                host.settle();
                notes += 2;
                bad = host.disk;
            }
        }
    }
}

/// A closing frame has the number of the next frame. It must not be taken for the frame after the damage, or
/// the scan would not end.
#[test]
fn a_damaged_header_behind_a_closed_segment_is_reported_once() {
    let mut host = Host::running();
    for bytes in [10, 600, 1500, 1200, 900, 30] {
        host.say([Op::Note(bytes)]);
        host.settle();
        host.wait(std::time::Duration::from_millis(20));
        host.settle();
    }
    assert_eq!(frames(&host.disk, SegmentId(1)).last().map(|(_, frame)| frame.kind), Some(FrameKind::Closed));
    for bit in 0..SEGMENT_HEADER_BYTES * 8 {
        let mut bad = host.disk.clone();
        bad.flip(SegmentId(2), bit);
        let (notes, lost, _) = damage(&bad);
        assert_eq!((notes, lost), (6, 1), "bit {bit}");
    }
}

#[test]
fn a_damaged_record_costs_only_positions_once_it_was_restated() {
    let mut host = Host::running();
    host.say([Op::Note(10)]);
    host.settle();
    let first = frames(&host.disk, SegmentId(1)).pop().expect("there is a note").0;
    for _ in 0..4 {
        host.say([Op::Note(1900)]);
        host.settle();
    }
    assert!(host.disk.ids().len() > 1);
    host.disk.flip(SegmentId(1), (first + FRAME_HEADER_BYTES) * 8);
    let again = Host::start(host.disk, List::default()).expect("it goes on");
    assert_eq!((again.script().notes, again.script().is_damaged), (5, true));
}

#[test]
fn a_start_leaves_the_last_frame_covered() {
    let (disk, _) = covered_log();
    let last =
        frames(&disk, SegmentId(2)).iter().rev().find(|(_, frame)| frame.kind == FrameKind::Records).cloned();
    let (offset, _) = last.expect("the second segment holds records");
    // The member stops before it writes anything.
    let mut disk = Host::start(disk, List::default()).expect("nothing is wrong yet").disk;
    disk.flip(SegmentId(2), (offset + FRAME_HEADER_BYTES) * 8);
    assert_eq!(damage(&disk).1, 1);
}

/// Returns all disks that a crash leaves while the second incarnation writes its start and a note at once. On
/// some of them, only the note has arrived.
fn interrupted_starts() -> impl Iterator<Item = MemoryDisk> {
    (0..64).flat_map(|pad| {
        let mut first = Host::running();
        first.say([Op::Note(pad * 16 + 1)]);
        first.settle();
        let mut second = Host::start_unflushed(first.disk);
        second.say([Op::Note(600)]);
        second.flush();
        let Some(DiskCommand::Append { segment, offset, bytes, create, .. }) = second.pending.pop() else {
            panic!("a beginning is written")
        };
        create.into_iter().for_each(|size| second.disk.create(segment, size).expect("there is room"));
        second.disk.append(segment, offset, &bytes).expect("there is room");
        second.disk.crashes()
    })
}

/// Starts a member, which writes its start at the position of a lost one. Checks that no crash then
/// changes the number of its notes, and returns that number.
fn notes_after_a_start(disk: MemoryDisk) -> u64 {
    let mut host = Host::start(disk, List::default()).expect("nothing is damaged");
    host.settle();
    let notes = host.script().notes;
    for image in host.disk.crashes() {
        assert_eq!(recovered(&image).expect("nothing is damaged"), notes);
    }
    notes
}

#[test]
fn records_of_an_interrupted_write_never_reappear() {
    let torn = interrupted_starts().map(notes_after_a_start).filter(|notes| *notes == 1).count();
    assert!(torn > 100, "{torn}");
}

/// After a failed sync, the page cache may have zeros where the disk still has the records.
#[test]
fn records_of_an_interrupted_write_do_not_reappear_after_a_failed_recovery() {
    let segment = SegmentId(1);
    let end = config().limits.segment_bytes - 1;
    for image in interrupted_starts() {
        // With `has_tail`, the write ends with a byte that is only in the page cache.
        for (good_syncs, has_tail) in (0..3).flat_map(|syncs| [(syncs, false), (syncs, true)]) {
            let mut disk = image.clone();
            if has_tail {
                disk.write(segment, end, &[1]).expect("inside the segment");
            }
            disk.good_syncs = Some(good_syncs);
            let now = Time::from_millis(1);
            let out = &mut Outbox::default();
            let started = Replica::start(script(), config(), &mut disk, List::default(), now, out).is_ok();
            assert!(!started || good_syncs > 0, "a member started without a sync");
            disk.good_syncs = None;
            disk.evict(segment, end as usize);
            notes_after_a_start(disk);
        }
    }
}

#[test]
fn acknowledged_sectors_that_were_zeroed_are_reported_as_damage() {
    let (disk, _) = covered_log();
    for sector in 0..4 {
        let mut bad = disk.clone();
        let zeros = [0; 512];
        bad.write(SegmentId(1), sector * 512, &zeros).expect("inside the segment");
        assert_eq!(damage(&bad).1, 1, "sector {sector}");
    }
}

/// A reused segment contains old values of clients behind the end of the log.
#[test]
fn values_that_look_like_frames_do_not_delay_a_start() {
    const SEGMENT_BYTES: usize = 1 << 20;
    let mut config = config();
    config.limits.segment_bytes = SEGMENT_BYTES as u64;
    let start = |disk| Host::start_with(config.clone(), disk, List::default()).expect("it starts");
    let mut host = start(MemoryDisk::default());
    host.say([Op::Note(10)]);
    host.settle();
    let mut frame = vec![0; SEGMENT_BYTES / 4];
    let place = Place { salt: GUESSED_SALT, ..place(SegmentId(1), 0) };
    let body_len = frame.len() - FRAME_HEADER_BYTES;
    frame::seal_frame(&mut frame, &place, FrameKind::Records, body_len, 1001, 1000);
    host.disk.write(SegmentId(1), 4096, &frame[..FRAME_HEADER_BYTES].repeat(10_000)).expect("it fits");
    let again = start(host.disk);
    assert_eq!((again.script().notes, again.script().lost), (1, 0));
    assert!(again.disk.bytes_read < 10 * SEGMENT_BYTES, "{} bytes were read", again.disk.bytes_read);
}

#[test]
fn a_frame_that_a_client_has_forged_is_neither_read_nor_evidence_of_damage() {
    let mut host = Host::running();
    host.say([Op::Note(10)]);
    host.settle();
    let (offset, last) = frames(&host.disk, SegmentId(1)).pop().expect("there is a note");
    let end = offset + frame_len(last.body.len());
    // The frame says that start 77 has happened.
    let incarnation_and_losses = |salt, offset, synced| {
        let mut frame = vec![77; frame_len(9)];
        let place = Place { salt, ..place(SegmentId(1), offset) };
        frame::seal_frame(&mut frame, &place, FrameKind::Started, 9, synced + 1, synced);
        let mut disk = host.disk.clone();
        disk.write(SegmentId(1), place.offset, &frame).expect("it fits");
        let again = Host::start(disk, List::default()).expect("it starts");
        (again.node.status().incarnation.0, again.script().lost)
    };
    assert_eq!(incarnation_and_losses(GUESSED_SALT, end, last.sequence), (2, 0));
    assert_eq!(incarnation_and_losses(GUESSED_SALT, 2048, 1000), (2, 0));
    // The salt is all that the client lacks.
    assert_eq!(incarnation_and_losses(config().salt, end, last.sequence), (78, 0));
    assert_eq!(incarnation_and_losses(config().salt, 2048, 1000).1, 1);
}

#[test]
fn a_segment_of_another_log_of_the_same_member_is_refused() {
    let (mut disk, _) = covered_log();
    for (offset, Frame { kind, sequence, synced, body }) in frames(&disk, SegmentId(2)) {
        let mut frame = disk.bytes(SegmentId(2))[offset..][..frame_len(body.len())].to_vec();
        let place = Place { salt: config().salt + 1, ..place(SegmentId(2), offset) };
        frame::seal_frame(&mut frame, &place, kind, body.len(), sequence, synced);
        disk.write(SegmentId(2), place.offset, &frame).expect("it fits");
    }
    assert!(matches!(recovered(&disk), Err(StartError::Foreign { what }) if what.contains("segment 2")));
}

#[test]
fn a_log_keeps_its_salt_when_its_first_sector_is_lost() {
    let mut host = Host::running();
    for _ in 0..3 {
        host.say([Op::Note(600)]);
        host.settle();
    }
    host.disk.write(SegmentId(1), 0, &[0; 512]).expect("it fits");
    let other = ReplicaConfig { salt: config().salt + 1, ..config() };
    let mut again = Host::start_with(other, host.disk, List::default()).expect("two notes are left");
    again.settle();
    again.say([Op::Note(10)]);
    again.settle();
    let (notes, lost, _) = damage(&again.disk);
    assert_eq!((notes, lost), (4, 1), "the fourth note is read");
}

#[test]
fn a_missing_segment_is_reported_as_damage() {
    let (disk, notes) = covered_log();
    let mut bad = disk.clone();
    bad.lose(SegmentId(1));
    let (_, lost, told) = damage(&bad);
    assert!(lost == 1 && told[0].contains("segment 1") && told[0].contains("missing"), "{told:?}");
    assert_eq!(recovered(&disk).expect("nothing is missing"), notes);
}

#[test]
fn a_log_of_another_cluster_member_or_protocol_is_refused() {
    let (disk, _) = covered_log();
    for (name, change) in [
        ("cluster", (|config| config.cluster = ClusterId(8)) as fn(&mut ReplicaConfig)),
        ("member", |config| config.id = A),
    ] {
        let mut config = config();
        change(&mut config);
        let Err(StartError::Foreign { what }) = Host::start_with(config, disk.clone(), List::default())
        else {
            panic!("it belongs to another {name}")
        };
        assert!(what.contains(name), "{what}");
    }
}

#[test]
fn an_empty_disk_under_an_old_identity_is_refused() {
    let config = || ReplicaConfig { bootstrap: Bootstrap::Existing, ..config() };
    let start = |disk| Host::start_with(config(), disk, List::default());
    assert!(matches!(start(MemoryDisk::default()), Err(StartError::Blank)));
    // A segment whose first write never arrived counts as missing.
    let mut created = MemoryDisk::default();
    created.create(SegmentId(1), 4096).expect("there is room");
    assert!(matches!(start(created), Err(StartError::Blank)));
    let (disk, notes) = covered_log();
    assert_eq!(start(disk).expect("it has lived").script().notes, notes);
}

#[test]
fn a_segment_that_was_created_and_never_written_is_tolerated() {
    let (mut disk, notes) = covered_log();
    disk.create(SegmentId(3), 4096).expect("there is room");
    check_crashes(&disk.crashes(), notes, notes);
}

#[test]
fn every_start_is_a_new_incarnation() {
    let mut disk = MemoryDisk::default();
    for incarnation in 1..=3 {
        let mut host = Host::start(disk, List::default()).expect("it starts");
        host.settle();
        assert_eq!(host.node.status().incarnation.0, incarnation);
        disk = host.disk;
    }
}

#[test]
fn a_state_machine_ahead_of_the_log_is_refused() {
    let mut host = Host::running();
    host.put("one");
    host.settle();
    let machine = host.node.into_machine().crash(0);
    assert_eq!(machine.commands.len(), 1);
    let Err(StartError::Machine(what)) = Host::start(MemoryDisk::default(), machine) else {
        panic!("the log is empty and the machine is not")
    };
    assert!(what.contains("entry 1") && what.contains("entry 0"), "{what}");
}

#[test]
fn a_state_machine_that_lost_its_latest_commits_is_brought_up_to_date() {
    let mut host = Host::running();
    for command in ["one", "two", "three"] {
        host.put(command);
        host.settle();
    }
    let machine = host.node.machine().clone();
    for lost in 0..=machine.commits() {
        let mut host = Host::start(host.disk.clone(), machine.crash(lost)).expect("it starts");
        host.settle();
        assert_eq!(host.node.machine().commands, ["one", "two", "three"], "{lost} commits were lost");
        assert_eq!(host.script().applied.0, 3);
    }
}

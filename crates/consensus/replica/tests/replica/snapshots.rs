//! Sending of snapshots to members: it can be resumed, is bounded and checked, and replaces the state
//! atomically.

use crate::disk::MemoryDisk;
use crate::host::{A, B, Host, ME, config, script};
use crate::list::List;
use crate::script::Op;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::LinkSession;
use synod_protocols::log::Index;
use synod_replica::peer::Manifest;
use synod_replica::*;

/// Creates a member that has applied `count` commands, and a blank member `A`.
fn pair(count: u64) -> (Host, Host) {
    let mut source = Host::running();
    for number in 0..count {
        source.ask(Request::Command(Bytes::from(vec![number as u8; 100])));
    }
    source.settle();
    let mut target = Host::start_with(for_a(), MemoryDisk::default(), List::default()).expect("blank");
    target.settle();
    (source, target)
}

fn for_a() -> ReplicaConfig {
    ReplicaConfig { id: A, ..config() }
}

fn sent(host: &mut Host) -> Vec<PeerMessage> {
    host.settle();
    std::mem::take(&mut host.sent).into_iter().map(|(_, message)| message).collect()
}

fn deliver(host: &mut Host, from: synod_protocols::NodeId, message: PeerMessage) {
    // Encode and decode every message, as a network would.
    let message = PeerMessage::from_bytes(script(), message.to_bytes()).expect("it was just encoded");
    host.step(Input::Peer { from, message });
}

/// Delivers messages between two members until there are none. Returns the number of snapshot parts. `change`
/// can modify the messages of the source.
fn talk(
    source: &mut Host,
    target: &mut Host,
    mut change: impl FnMut(usize, &mut PeerMessage) -> bool,
) -> usize {
    let mut parts = 0;
    loop {
        let asked = sent(target);
        if asked.is_empty() {
            return parts;
        }
        assert_eq!(asked.len(), 1, "one request is outstanding at a time");
        asked.into_iter().for_each(|message| deliver(source, A, message));
        for mut message in sent(source) {
            parts += 1;
            if change(parts, &mut message) {
                deliver(target, ME, message);
            }
        }
    }
}

/// Advances the time to the next request.
fn until_it_asks(target: &mut Host) {
    while target.sent.is_empty() {
        let deadline = target.node.deadline().expect("it will ask again");
        target.wait(deadline.since(target.now));
        target.settle();
    }
}

fn whole(_: usize, _: &mut PeerMessage) -> bool {
    true
}

#[test]
fn the_state_of_a_peer_becomes_this_members_own_and_its_log_begins_there() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(ME, 20)]);
    let parts = talk(&mut source, &mut target, whole);
    assert!(parts > 1);
    assert_eq!(target.node.machine().commands, source.node.machine().commands);
    let [point] = &target.script().installed[..] else { panic!("the protocol is told once") };
    assert_eq!((point.index, target.node.status().applied), (Index(30), Index(30)));
    assert!(target.notices.iter().any(|notice| matches!(notice, Notice::Installed { .. })));
    // The installed state survives every crash from here on, whatever the log contains.
    for lost in 0..3 {
        let again = Host::start_with(for_a(), target.disk.clone(), target.node.machine().crash(lost));
        let again = again.expect("it recovers");
        assert_eq!(again.script().base, *point);
        assert_eq!(again.node.machine().commands.len(), 30);
    }
}

#[test]
fn a_crash_before_the_last_part_leaves_the_old_state() {
    let (mut source, mut target) = pair(30);
    let mut last = 0;
    target.say([Op::Fetch(ME, 20)]);
    talk(&mut source, &mut target, |number, _| {
        last = number;
        number < 2
    });
    assert_eq!(last, 2, "it waits for the second part");
    let machine = target.node.into_machine().crash(0);
    let mut again = Host::start_with(for_a(), target.disk, machine).expect("it recovers");
    assert_eq!(again.node.machine().commands.len(), 0);
    again.say([Op::Fetch(ME, 20)]);
    talk(&mut source, &mut again, whole);
    assert_eq!(again.node.machine().commands.len(), 30);
}

#[test]
fn a_broken_connection_costs_one_part() {
    let (mut source, mut target) = pair(60);
    target.say([Op::Fetch(ME, 20)]);
    let undisturbed = {
        let (mut source, mut target) = pair(60);
        target.say([Op::Fetch(ME, 20)]);
        talk(&mut source, &mut target, whole)
    };
    let mut parts = talk(&mut source, &mut target, |number, _| number != 3);
    assert_eq!(target.script().installed, []);
    // The source applies more commands while it sends the snapshot.
    source.put("later");
    source.settle();
    target.step(Input::LinkUp { peer: ME, session: LinkSession(2) });
    parts += talk(&mut source, &mut target, whole);
    assert_eq!(parts, undisturbed + 1, "it resumed where it was");
    assert_eq!(target.node.machine().commands[..], source.node.machine().commands[..60], "of one moment");
}

#[test]
fn each_step_of_a_fetch_is_postponed_while_it_would_wait_for_the_disk() {
    for (step, parts) in [(StagingStep::Unstage, 0), (StagingStep::Stage, 1), (StagingStep::Install, 3)] {
        let (mut source, mut target) = pair(30);
        target.node.machine_mut().blocked = Some(step);
        target.say([Op::Fetch(ME, 20)]);
        assert_eq!(talk(&mut source, &mut target, whole), parts, "{step:?}");
        target.wait(Duration::from_secs(5));
        target.step(Input::LinkUp { peer: ME, session: LinkSession(2) });
        assert_eq!((sent(&mut target).len(), target.script().installed.len()), (0, 0), "{step:?}");
        target.node.machine_mut().blocked = None;
        target.wait(Duration::from_millis(5));
        assert_eq!(talk(&mut source, &mut target, whole), 3 - parts, "{step:?}");
        assert_eq!(target.node.machine().commands, source.node.machine().commands);
    }
}

#[test]
fn late_answers_do_not_change_a_complete_snapshot() {
    let (mut source, mut target) = pair(30);
    target.node.machine_mut().blocked = Some(StagingStep::Install);
    target.say([Op::Fetch(ME, 20)]);
    let mut late = Vec::new();
    talk(&mut source, &mut target, |_, message| {
        let PeerMessage::SnapshotPart(part) = message else { panic!("the source sends parts") };
        late.extend([
            PeerMessage::SnapshotPart(part.clone()),
            PeerMessage::SnapshotGone { id: Some(part.id) },
        ]);
        true
    });
    late.into_iter().for_each(|message| deliver(&mut target, ME, message));
    target.node.machine_mut().blocked = None;
    target.wait(Duration::from_millis(5));
    assert_eq!(sent(&mut target).len(), 0);
    assert_eq!(target.node.machine().commands, source.node.machine().commands);
}

#[test]
fn a_request_that_was_lost_is_repeated() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(ME, 20)]);
    assert_eq!(sent(&mut target).len(), 1);
    target.wait(Duration::from_millis(100));
    assert_eq!(sent(&mut target).len(), 0, "not at once");
    until_it_asks(&mut target);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.node.machine().commands.len(), 30);
}

#[test]
fn a_damaged_part_is_noticed_and_fetched_again() {
    for damage in 0..4 {
        let (mut source, mut target) = pair(30);
        target.say([Op::Fetch(ME, 20)]);
        talk(&mut source, &mut target, |number, message| {
            let PeerMessage::SnapshotPart(part) = message else { panic!("{message:?}") };
            let flip = |bytes: &Bytes| bytes.iter().map(|byte| byte ^ 1).collect::<Bytes>();
            match damage {
                0 if number == 1 => part.bytes = flip(&part.bytes),
                1 if number == 2 => part.bytes = part.bytes.slice(..part.bytes.len() - 1),
                2 if number == 1 => part.manifest = flip(&part.manifest),
                // Remove the end, so that the received part looks like the last one.
                3 if number == 2 => part.next = None,
                _ => {}
            }
            true
        });
        assert_eq!(target.node.machine().commands, source.node.machine().commands, "damage {damage}");
        assert!(target.notices.iter().any(|notice| matches!(notice, Notice::SnapshotRefused { .. })));
    }
}

#[test]
fn a_source_that_only_sends_damage_is_asked_for_another_view_after_a_pause() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(ME, 20)]);
    let parts = talk(&mut source, &mut target, |_, message| {
        let PeerMessage::SnapshotPart(part) = message else { panic!("{message:?}") };
        part.checksum ^= 1;
        true
    });
    assert_eq!(parts, 3);
    until_it_asks(&mut target);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.node.machine().commands.len(), 30);
}

#[test]
fn a_snapshot_of_another_cluster_or_protocol_is_refused() {
    for other in [true, false] {
        let (mut source, mut target) = pair(30);
        target.say([Op::Fetch(ME, 20)]);
        talk(&mut source, &mut target, |_, message| {
            let PeerMessage::SnapshotPart(part) = message else { panic!("{message:?}") };
            if !part.manifest.is_empty() {
                let mut manifest = Manifest::decode(part.manifest.clone()).expect("it is whole");
                if other {
                    manifest.cluster = ClusterId(8);
                } else {
                    manifest.protocol = "other".into();
                }
                part.manifest = manifest.encode();
                part.checksum = part.checksum_after(0);
            }
            true
        });
        let why = target.notices.iter().find_map(|notice| match notice {
            Notice::SnapshotRefused { why, .. } => Some(why.clone()),
            _ => None,
        });
        let why = why.expect("it is refused aloud");
        assert!(why.contains(if other { "cluster 8" } else { "\"other\"" }), "{why}");
        assert_eq!((target.node.machine().commands.len(), target.script().installed.len()), (0, 0));
    }
}

#[test]
fn a_snapshot_that_is_too_old_is_not_sent_and_a_closed_one_is_replaced() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(ME, 31)]);
    assert_eq!(
        talk(&mut source, &mut target, |_, message| {
            assert_eq!(*message, PeerMessage::SnapshotGone { id: None });
            true
        }),
        1
    );
    source.put("one more");
    source.settle();
    until_it_asks(&mut target);
    talk(&mut source, &mut target, |number, _| number < 2);
    // The source has closed the snapshot, because there was no request for a long time.
    source.wait(Duration::from_secs(11));
    source.flush();
    target.step(Input::LinkUp { peer: ME, session: LinkSession(2) });
    talk(&mut source, &mut target, whole);
    until_it_asks(&mut target);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.node.machine().commands.len(), 31);
}

#[test]
fn a_view_that_took_long_to_open_does_not_expire_at_once() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(ME, 20)]);
    sent(&mut target).into_iter().for_each(|request| deliver(&mut source, A, request));
    source.wait(Duration::from_secs(11));
    sent(&mut source).into_iter().for_each(|part| deliver(&mut target, ME, part));
    assert!(talk(&mut source, &mut target, whole) > 0, "there are more parts");
    assert_eq!(target.node.machine().commands.len(), 30);
}

#[test]
fn another_source_takes_over() {
    let (mut source, mut target) = pair(30);
    target.say([Op::Fetch(B, 20)]);
    assert_eq!(sent(&mut target).len(), 1);
    target.say([Op::Fetch(ME, 20)]);
    target.say([Op::Fetch(ME, 20)]);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.node.machine().commands.len(), 30);
}

#[test]
fn a_snapshot_that_the_log_has_overtaken_is_not_installed() {
    let (mut source, mut target) = pair(5);
    target.say([Op::Follow(2, A)]);
    for _ in 0..9 {
        target.put("mine");
    }
    target.say([Op::Fetch(ME, 1)]);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.script().installed, []);
    assert_eq!(target.node.machine().commands.len(), 9);
}

#[test]
fn clients_whose_commands_came_with_a_snapshot_are_told_that_the_outcome_is_unknown() {
    let (mut source, mut target) = pair(0);
    // The command is forwarded and applied by another member. Its effect returns with the snapshot.
    target.step(Input::LinkUp { peer: ME, session: LinkSession(1) });
    target.say([Op::Follow(2, ME)]);
    let ticket = target.put("forwarded");
    for message in sent(&mut target) {
        deliver(&mut source, A, message);
    }
    source.settle();
    assert_eq!(source.node.machine().commands.len(), 1);
    target.say([Op::Fetch(ME, 1)]);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.error(ticket), Some(ClientError::Timeout));
    assert_eq!(target.node.status().requests, 0);
    // The command is not applied again, and the numbering continues after it.
    let next = target.put("next");
    for message in sent(&mut target) {
        deliver(&mut source, A, message);
    }
    source.settle();
    assert_eq!(source.node.machine().commands.len(), 2);
    assert_eq!(target.error(next), None);
}

#[test]
fn the_log_waits_for_those_who_are_fetching() {
    let (mut source, mut target) = pair(2);
    target.say([Op::Fetch(ME, 1)]);
    for message in sent(&mut target) {
        deliver(&mut source, A, message);
    }
    let fill = |source: &mut Host| {
        for number in 0..40 {
            source.ask(Request::Command(Bytes::from(vec![number; 600])));
            source.settle();
            source.persist();
        }
    };
    source.wait(Duration::from_millis(1));
    fill(&mut source);
    assert_eq!(source.disk.ids()[0], 1, "what follows on the snapshot stays");
    source.wait(Duration::from_secs(11));
    fill(&mut source);
    assert!(source.disk.ids()[0] > 1, "but not for ever");
}

#[test]
fn a_snapshot_that_is_requested_in_the_turn_of_a_command_covers_that_command() {
    let (mut source, mut target) = pair(2);
    target.say([Op::Fetch(ME, 2)]);
    source.put("applied, but not committed");
    source.flush();
    let synced = source.pending.remove(0).execute(&mut source.disk);
    source.step(Input::Disk(synced));
    assert_eq!(source.node.machine().commands.len(), 3);
    talk(&mut source, &mut target, whole);
    assert_eq!(target.node.machine().commands.len(), 3);
}

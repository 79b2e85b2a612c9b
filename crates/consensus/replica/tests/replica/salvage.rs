//! Recovery of a single-member cluster after the loss of a majority.

use crate::disk::MemoryDisk;
use crate::list::List;
use crate::network::{Network, config, named, protocols};
use std::panic::{AssertUnwindSafe, catch_unwind};
use synod_protocols::log::{Index, Role, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::*;

fn command(number: u64) -> Request<()> {
    Request::Command(number.to_string().into())
}

/// Returns the first member's log with all commands, and its state at the last commit, which can be much
/// older.
pub(crate) fn left_behind(protocol: LogProtocol, commands: u64, state_is_lost: bool) -> (MemoryDisk, List) {
    // Each start reads the whole segment.
    let limits = ReplicaLimits { segment_bytes: 16 << 10, ..ReplicaLimits::default() };
    let mut network = Network::new(protocol, limits);
    let id = NodeId(1);
    network.leader();
    for number in 0..commands {
        network.ask(id, number, command(number));
        network.until("it is applied", |cluster| {
            cluster.node(id).machine().commands.get(number as usize).cloned()
        });
    }
    network.act("crash n1");
    let mut cluster = network.cluster();
    let first = cluster.member(id);
    (first.disk.clone(), if state_is_lost { List::default() } else { first.machine.crash(2) })
}

fn goes_on_alone(protocol: LogProtocol, state_is_lost: bool) {
    let (mut disk, machine) = left_behind(protocol, 20, state_is_lost);
    let id = NodeId(1);
    let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(id) };
    let salvaged =
        salvage(protocol, existing, &mut disk, machine, "alone".into(), |_, _| Ok(())).expect("it is whole");
    let mut machine = salvaged.machine;
    machine.persisted(Salvaged::TICKET);
    assert_eq!(machine.commands.len(), 20, "{}", protocol.name());

    // Start twice. The first start synced nothing, so the second one must find the same.
    for _ in 0..2 {
        let alone = ReplicaConfig {
            cluster: ClusterId(2),
            members: vec![id],
            bootstrap: Bootstrap::Salvaged,
            nonce: 99,
            ..config(id)
        };
        let mut disk = MemoryDisk::default();
        let mut out = Outbox::default();
        let mut now = Time::from_millis(1);
        let mut node =
            Replica::start(protocol, alone, &mut disk, machine.clone(), now, &mut out).expect("it starts");
        let members = node.process().members();
        assert!(!members.is_empty(), "{}: {:?}", protocol.name(), node.status());
        assert_eq!((members.len(), members[0].id, &members[0].context[..]), (1, id, &b"alone"[..]));
        let mut asked = false;
        while node.machine().commands.len() < 21 {
            assert!(now < Time::from_millis(5_000), "{}: {:?}", protocol.name(), node.status());
            now = now + std::time::Duration::from_millis(5);
            node.step(now, Input::Timeout, &mut out);
            if !asked && node.status().log.role == Role::Leader {
                asked = true;
                node.step(now, Input::Client { ticket: Ticket(1), request: command(20) }, &mut out);
            }
            node.flush(now, &mut out);
            for command in std::mem::take(&mut out.disk) {
                node.step(now, Input::Disk(command.execute(&mut disk)), &mut out);
            }
        }
        assert_eq!(node.machine().commands[19..], ["19", "20"], "{}", protocol.name());
    }
}

#[test]
fn every_protocol_continues_on_one_member_after_the_loss_of_a_majority() {
    for protocol in protocols() {
        for state_is_lost in [false, true] {
            goes_on_alone(protocol, state_is_lost);
        }
    }
}

#[test]
fn an_empty_directory_cannot_be_salvaged() {
    let config = ReplicaConfig { bootstrap: Bootstrap::Found, ..config(NodeId(1)) };
    let nothing = salvage(
        named("raft"),
        config,
        &mut MemoryDisk::default(),
        List::default(),
        Default::default(),
        |_, _| Ok(()),
    );
    assert!(matches!(nothing, Err(StartError::Blank)));
}

/// Returns the number of salvaged commands after one flipped bit, for many places in the order of the log.
/// The log has 20 commands, and the state the first `stored` of them.
fn salvaged_after_damage(protocol: LogProtocol, stored: usize) -> Vec<usize> {
    let (disk, mut machine) = left_behind(protocol, 20, stored == 0);
    while machine.commands.len() > stored {
        machine = machine.crash(1);
    }
    let end = disk.bytes(SegmentId(1)).iter().rposition(|byte| *byte != 0).expect("something is written");
    let salvaged = |place: usize| {
        let mut disk = disk.clone();
        disk.flip(SegmentId(1), 8 * place);
        let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
        // Usually a start discovers the damage, and records that it does not trust the log.
        let now = Time::from_millis(1);
        let mut out = Outbox::default();
        if let Ok(mut node) =
            Replica::start(protocol, existing.clone(), &mut disk, machine.clone(), now, &mut out)
        {
            node.flush(now, &mut out);
            out.disk.into_iter().for_each(|command| drop(command.execute(&mut disk)));
        }
        let salvaged = salvage(protocol, existing, &mut disk, machine.clone(), "alone".into(), |_, _| Ok(()));
        let commands = salvaged.map(|salvaged| salvaged.machine.commands).unwrap_or_default();
        assert!(commands.iter().zip(0..).all(|(command, number)| *command == number.to_string()));
        commands.len()
    };
    (0..end).step_by(16).map(salvaged).collect()
}

#[test]
fn damage_that_the_state_covers_loses_nothing() {
    for protocol in protocols() {
        let counts = salvaged_after_damage(protocol, 15);
        assert!(counts[..counts.len() / 2].iter().all(|count| *count == 20), "{protocol:?}: {counts:?}");
    }
}

#[test]
fn the_entries_before_a_damaged_one_are_kept() {
    for protocol in protocols() {
        let mut counts = salvaged_after_damage(protocol, 0);
        // Some frames have no entry.
        counts.retain(|count| *count < 20);
        counts.dedup();
        assert_eq!(counts, Vec::from_iter(0..20), "{protocol:?}");
    }
}

#[test]
fn the_entries_of_a_truncated_log_are_kept_and_the_loss_is_reported() {
    for protocol in protocols() {
        let (disk, _) = left_behind(protocol, 20, true);
        let end = disk.bytes(SegmentId(1)).iter().rposition(|byte| *byte != 0).expect("something is written");
        let salvaged = |len: usize| {
            let mut disk = disk.clone();
            disk.truncate(SegmentId(1), len);
            let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
            let salvaged =
                salvage(protocol, existing, &mut disk, List::default(), "alone".into(), |_, _| Ok(()))
                    .ok()?;
            assert!(salvaged.losses.concat().contains("truncated"), "{:?}", salvaged.losses);
            Some(salvaged.machine.commands.len())
        };
        let mut counts: Vec<usize> = (0..end).step_by(16).filter_map(salvaged).filter(|n| *n > 0).collect();
        counts.dedup();
        assert_eq!(counts, Vec::from_iter(1..=20), "{protocol:?}");
    }
}

#[test]
fn a_state_without_its_log_is_kept_and_the_loss_is_reported() {
    for protocol in protocols() {
        let (_, machine) = left_behind(protocol, 20, false);
        let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
        let salvaged = salvage(
            protocol,
            existing,
            &mut MemoryDisk::default(),
            machine.clone(),
            "alone".into(),
            |_, _| Ok(()),
        );
        let salvaged = salvaged.expect("the state is left");
        assert_eq!((salvaged.machine.commands, salvaged.losses.len()), (machine.commands, 1), "{protocol:?}");
    }
}

#[test]
fn a_panic_names_its_entry_and_a_salvage_can_end_before_it() {
    for protocol in protocols() {
        let (disk, newer) = left_behind(protocol, 10, false);
        let mut poisoned = List::default();
        poisoned.poison = Some("3".into());
        let run = |machine: &List, until| {
            let existing = ReplicaConfig { bootstrap: Bootstrap::Existing, ..config(NodeId(1)) };
            Salvage::begin(protocol, existing, &mut disk.clone(), machine.clone(), until)?
                .finish("alone".into(), |_, _| Ok(()))
        };

        let panic = catch_unwind(AssertUnwindSafe(|| run(&poisoned, None).is_ok())).expect_err("it panics");
        let message = panic.downcast_ref::<String>().expect("a message");
        let entry = message.split(' ').find_map(|word| word.parse().ok()).map(Index);
        assert_eq!(run(&poisoned, entry).expect("it ends in time").machine.commands, ["0", "1", "2"]);
        assert!(matches!(run(&newer, entry), Err(StartError::Machine(_))), "this state has the entry");
    }
}

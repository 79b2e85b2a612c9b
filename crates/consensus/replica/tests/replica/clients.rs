//! Duties of the replica to its clients: every request is answered once, and correctly.

use crate::disk::MemoryDisk;
use crate::host::{A, B, Host, ME, config};
use crate::list::{ANSWER_BYTES, List};
use crate::script::Op;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Refusal;
use synod_protocols::{Incarnation, LinkSession, NodeId};
use synod_replica::*;

const NOBODY: NodeId = NodeId(0);

/// Returns the commands forwarded since the last call: receiver, first sequence number and count.
fn forwarded(host: &mut Host) -> Vec<(NodeId, u64, usize)> {
    let forwards = std::mem::take(&mut host.sent);
    let forward = |(to, message): (NodeId, PeerMessage)| match message {
        PeerMessage::Forward { first, commands, .. } => Some((to, first, commands.len())),
        _ => None,
    };
    forwards.into_iter().filter_map(forward).collect()
}

fn refuse(host: &mut Host, first: u64, why: Refusal) {
    let incarnation = host.node.status().incarnation;
    host.step(Input::Peer { from: A, message: PeerMessage::ForwardRefused { incarnation, first, why } });
    host.flush();
}

/// Creates a follower of A.
fn follower() -> Host {
    let mut host = Host::running();
    host.say([Op::Follow(2, A)]);
    host.step(Input::LinkUp { peer: A, session: LinkSession(1) });
    host.settle();
    host
}

#[test]
fn a_command_is_answered_when_it_is_applied() {
    let mut host = Host::running();
    let one = host.put("one");
    let two = host.put("two");
    host.flush();
    assert_eq!(host.replies.len(), 0, "it was answered before it was durable");
    host.settle();
    assert_eq!((host.applied(one), host.applied(two)), (Some(1), Some(2)));
    assert_eq!(host.node.machine().commands, ["one", "two"]);
    assert_eq!(host.script().proposals, 1, "one batch, one proposal");
    assert_eq!(host.node.status().requests, 0);
}

#[test]
fn data_is_fetched_while_the_log_syncs_once_a_sample_has_missed_the_cache() {
    let mut host = Host::running();
    for (is_cold, expected) in [(false, 3..=4), (true, 70..=100), (true, 100..=100)] {
        host.node.machine_mut().is_cold = is_cold;
        let applied = host.node.machine().commands.len();
        (0..100).for_each(|_| _ = host.put("command"));
        host.flush();

        let prefetched = host.node.machine().prefetched.take();
        assert!(expected.contains(&prefetched.len()), "{}", prefetched.len());
        assert!(prefetched.iter().all(|command| command == "command"));
        assert_eq!(host.node.machine().commands.len(), applied);
        host.settle();
        assert!(host.node.machine().prefetched.take().is_empty(), "an entry was fetched twice");
    }
}

#[test]
fn nothing_is_proposed_before_this_incarnation_is_durable() {
    let mut host = Host::start(MemoryDisk::default(), List::default()).expect("blank");
    let one = host.put("one");
    host.flush();
    assert_eq!(host.script().proposals, 0);
    host.settle();
    assert_eq!(host.applied(one), Some(1));
}

#[test]
fn a_leader_proposes_slowly_while_its_state_machine_has_little_room() {
    let mut host = Host::running();
    host.node.machine_mut().room = Some(10 << 20);
    // Two of them do not fit into one batch.
    let command = Bytes::from(vec![b'.'; 600 << 10]);
    let tickets: Vec<_> = (0..3).map(|_| host.ask(Request::Command(command.clone()))).collect();
    host.settle();
    let applied = |host: &Host| tickets.iter().filter(|ticket| host.applied(**ticket).is_some()).count();
    assert_eq!(applied(&host), 1);
    // The pause is 10 s for a batch as large as the room.
    host.wait(Duration::from_millis(500));
    host.settle();
    assert_eq!(applied(&host), 1);
    let deadline = host.node.deadline().expect("a batch waits");
    assert!(deadline > host.now && deadline <= host.now + Duration::from_millis(100));
    host.wait(Duration::from_millis(100));
    host.settle();
    assert_eq!(applied(&host), 2);
    // With enough room, the rest does not wait for the end of the pause.
    host.node.machine_mut().room = None;
    host.settle();
    assert_eq!(applied(&host), 3);
}

#[test]
fn commands_of_other_members_take_turns_with_own_ones_while_there_is_little_room() {
    let mut host = Host::running();
    host.node.machine_mut().room = Some(10 << 20);
    for sequence in 1..=2 {
        host.step(Input::Peer { from: A, message: forward_of(A, sequence..=sequence) });
    }
    host.put("ours");
    for _ in 0..3 {
        host.settle();
        host.wait(Duration::from_millis(1));
    }
    host.settle();
    assert_eq!(host.node.machine().commands, ["x", "ours", "x"]);
}

#[test]
fn reads_are_refused_while_the_host_has_too_many_bytes_of_replies() {
    let mut host = Host::running();
    let most = config().limits.reply_bytes_max / ANSWER_BYTES;
    let tickets: Vec<_> = (0..=most).map(|_| host.ask(Request::LocalRead(()))).collect();
    host.flush();
    assert_eq!(host.error(tickets[most - 1]), None);
    assert_eq!(host.error(tickets[most]), Some(ClientError::Busy));
    // The host has taken the replies.
    let later = host.ask(Request::LocalRead(()));
    host.flush();
    assert_eq!(host.error(later), None);
}

#[test]
fn without_a_leader_a_command_is_withdrawn_when_its_time_is_up() {
    let mut host = Host::running();
    host.say([Op::Follow(2, NOBODY)]);
    let one = host.put("one");
    host.flush();
    host.wait(Duration::from_millis(4999));
    assert_eq!(host.error(one), None);
    let deadline = host.node.deadline().expect("a client waits");
    host.wait(deadline.since(host.now));
    assert_eq!(host.error(one), Some(ClientError::NoLeader));
    host.say([Op::Follow(3, ME)]);
    host.settle();
    assert_eq!(host.node.machine().commands.len(), 0, "what was withdrawn was applied");
}

#[test]
fn a_command_that_was_sent_and_not_answered_is_unknown_and_still_applies() {
    let mut host = Host::running();
    host.say([Op::Stall(true)]);
    let one = host.put("one");
    host.settle();
    host.wait(Duration::from_secs(5));
    host.settle();
    assert_eq!(host.error(one), Some(ClientError::Timeout));
    let two = host.put("two");
    host.say([Op::Stall(false)]);
    host.settle();
    assert_eq!(host.node.machine().commands, ["one", "two"], "leaving one out would be a gap for two");
    assert_eq!((host.applied(one), host.applied(two)), (None, Some(2)));
    assert_eq!(host.replies.len(), 2, "every request is answered once");
}

#[test]
fn an_untimed_command_gets_its_outcome_after_a_long_stall() {
    let mut host = Host::running();
    host.say([Op::Stall(true)]);
    let untimed = host.ask(Request::UntimedCommand("one".into()));
    let timed = host.put("two");
    host.settle();
    host.wait(Duration::from_secs(60));
    host.say([Op::Stall(false)]);
    host.settle();
    assert_eq!((host.applied(untimed), host.error(timed)), (Some(1), Some(ClientError::Timeout)));
}

#[test]
fn a_refused_proposal_is_tried_again_and_applies_once() {
    let mut host = Host::running();
    host.say([Op::Refuse(true)]);
    let one = host.put("one");
    host.settle();
    for _ in 0..3 {
        host.wait(Duration::from_millis(50));
    }
    assert_eq!(host.script().proposals, 4, "it is tried again after a pause");
    host.say([Op::Refuse(false)]);
    host.wait(Duration::from_millis(50));
    host.settle();
    assert_eq!((host.applied(one), host.node.machine().commands.len()), (Some(1), 1));
}

#[test]
fn a_command_that_every_proposal_of_was_refused_is_known_not_to_be_done() {
    let mut host = Host::running();
    host.say([Op::Refuse(true)]);
    let one = host.put("one");
    host.settle();
    host.wait(Duration::from_secs(5));
    assert!(
        matches!(host.error(one), Some(ClientError::Busy | ClientError::NoLeader)),
        "{:?}",
        host.error(one)
    );
    host.say([Op::Refuse(false)]);
    host.settle();
    assert_eq!(host.node.machine().commands.len(), 0);
}

#[test]
fn expired_requests_leave_no_deadline() {
    let mut host = Host::running();
    host.say([Op::Refuse(true)]);
    host.put("one");
    host.ask(Request::Read(()));
    host.settle();
    host.say([Op::Follow(1, NOBODY)]);
    for _ in 0..100 {
        host.wait(Duration::from_millis(30));
        let deadline = host.node.deadline().expect("clients wait");
        assert!(deadline > host.now, "the host is kept busy for nothing");
    }
}

#[test]
fn each_limit_has_its_own_error() {
    let mut config = config();
    config.limits.command_bytes_max = 10;
    config.limits.request_bytes_max = 25;
    config.limits.requests_max = 4;
    let mut host = Host::start_with(config, MemoryDisk::default(), List::default()).expect("blank");
    let long = host.put("0123456789x");
    let first = host.put("0123456789");
    let second = host.put("0123456789");
    let third = host.put("0123456789");
    let reads: Vec<_> = (0..3).map(|_| host.ask(Request::Read(()))).collect();
    host.flush();
    assert_eq!(host.error(long), Some(ClientError::TooLarge));
    assert_eq!(host.error(third), Some(ClientError::Busy), "too many bytes wait");
    assert_eq!(host.error(reads[2]), Some(ClientError::Busy), "too many requests wait");
    host.settle();
    assert_eq!((host.applied(first), host.applied(second)), (Some(1), Some(2)));
    let later = host.put("0123456789");
    host.settle();
    assert_eq!(host.applied(later), Some(3), "what was answered makes room");
}

#[test]
fn reads_of_one_batch_share_one_question_to_the_log() {
    let mut host = Host::running();
    for _ in 0..10 {
        host.ask(Request::Read(()));
    }
    host.settle();
    assert_eq!(host.replies.len(), 10);
    assert_eq!(host.script().reads, 1);
    assert_eq!(host.node.machine().queries.get(), 10);
}

#[test]
fn a_read_waits_until_what_it_must_see_is_applied() {
    let mut host = Host::running();
    host.put("one");
    host.flush();
    // The log allows the read at index 1, which is not durable and therefore not applied yet.
    let read = host.ask(Request::Read(()));
    host.flush();
    assert!(host.replies.iter().all(|reply| reply.ticket != read));
    host.settle();
    let reply = host.replies.iter().find(|reply| reply.ticket == read).expect("it is answered");
    assert!(matches!(reply.outcome, replica::Outcome::Answered { answer: 1, .. }), "{reply:?}");
}

#[test]
fn reads_are_asked_again_while_nobody_leads_and_never_fail_silently() {
    let mut host = Host::running();
    host.say([Op::Follow(2, NOBODY)]);
    let read = host.ask(Request::Read(()));
    host.settle();
    host.wait(Duration::from_millis(50));
    host.wait(Duration::from_millis(50));
    assert_eq!((host.script().reads, host.error(read)), (3, None));
    host.wait(Duration::from_secs(5));
    assert_eq!(host.error(read), Some(ClientError::NoLeader));

    host.say([Op::Follow(3, ME), Op::Stall(true)]);
    let read = host.ask(Request::Read(()));
    host.settle();
    host.wait(Duration::from_secs(5));
    assert_eq!(host.error(read), Some(ClientError::Timeout));
    assert_eq!(host.node.status().requests, 0);
}

#[test]
fn a_local_read_is_answered_without_a_leader() {
    let mut host = Host::running();
    host.say([Op::Follow(2, NOBODY)]);
    let read = host.ask(Request::LocalRead(()));
    host.flush();
    let reply = host.replies.iter().find(|reply| reply.ticket == read).expect("it is answered");
    assert!(matches!(reply.outcome, replica::Outcome::Answered { answer: 0, .. }), "{reply:?}");
}

#[test]
fn a_follower_forwards_in_batches_and_only_over_a_connection() {
    let mut host = Host::running();
    host.say([Op::Follow(2, A)]);
    host.put("one");
    host.put("two");
    host.settle();
    assert_eq!(forwarded(&mut host), [], "there is no connection");
    host.step(Input::LinkUp { peer: A, session: LinkSession(1) });
    host.settle();
    assert_eq!(forwarded(&mut host), [(A, 1, 2)]);
    host.put("three");
    host.settle();
    assert_eq!(forwarded(&mut host), [(A, 3, 1)]);
}

#[test]
fn unapplied_commands_are_forwarded_again_when_messages_may_be_lost() {
    let mut host = follower();
    host.put("one");
    host.settle();
    assert_eq!(forwarded(&mut host), [(A, 1, 1)]);

    host.step(Input::LinkDown { peer: A });
    host.step(Input::LinkUp { peer: A, session: LinkSession(2) });
    host.settle();
    assert_eq!(forwarded(&mut host), [(A, 1, 1)], "a new connection");

    host.step(Input::LinkUp { peer: B, session: LinkSession(1) });
    host.settle();
    assert_eq!(forwarded(&mut host), [], "a connection to somebody else");

    host.say([Op::Follow(3, B)]);
    host.settle();
    assert_eq!(forwarded(&mut host), [(B, 1, 1)], "a new leader");

    host.say([Op::Follow(4, B)]);
    host.settle();
    assert_eq!(forwarded(&mut host), [(B, 1, 1)], "a new epoch");

    refuse(&mut host, 1, Refusal::Busy);
    assert_eq!(forwarded(&mut host), [], "after a refusal it waits");
    host.wait(Duration::from_millis(50));
    assert_eq!(forwarded(&mut host), [(B, 1, 1)], "after a refusal");

    host.wait(Duration::from_millis(799));
    assert_eq!(forwarded(&mut host), []);
    host.wait(Duration::from_millis(1));
    assert_eq!(forwarded(&mut host), [(B, 1, 1)], "no progress for four election timeouts");
}

#[test]
fn a_follower_forwards_less_often_while_nothing_is_applied() {
    let mut host = follower();
    host.put("one");
    host.settle();
    forwarded(&mut host);
    let is_resent = |_: &u32| {
        host.wait(Duration::from_millis(800));
        !forwarded(&mut host).is_empty()
    };
    assert_eq!(Vec::from_iter((1..=12).filter(is_resent)), [1, 3, 7, 11]);
}

#[test]
fn a_leader_with_a_backlog_proposes_its_own_commands_once() {
    let mut host = Host::running();
    host.say([Op::Stall(true)]);
    host.put("one");
    for _ in 0..20 {
        host.settle();
        host.wait(Duration::from_secs(1));
    }
    assert_eq!(host.script().proposals, 1);
}

#[test]
fn a_leader_with_a_backlog_proposes_forwarded_commands_again_only_after_a_gap() {
    let mut host = Host::running();
    host.say([Op::Stall(true)]);
    for sequences in [1..=2, 1..=2, 1..=3, 5..=5, 1..=5, 1..=5] {
        host.step(Input::Peer { from: A, message: forward_of(A, sequences) });
        host.settle();
    }
    host.say([Op::Stall(false)]);
    host.settle();
    assert_eq!(host.node.machine().commands.len(), 5);
    assert_eq!(host.node.status().applied.0, 6);
}

fn forward_of(member: NodeId, sequences: std::ops::RangeInclusive<u64>) -> PeerMessage {
    let incarnation = Incarnation(1);
    let first = *sequences.start();
    let start = Start { incarnation, nonce: 1 };
    let seal = |sequence| dedup::seal(dedup::Sender { member, start, sequence }, b"x");
    PeerMessage::Forward { incarnation, first, commands: sequences.map(seal).collect() }
}

#[test]
fn forwarded_envelopes_of_another_member_are_refused() {
    let mut host = Host::running();
    host.step(Input::Peer { from: B, message: forward_of(A, 1..=2) });
    host.settle();
    assert_eq!(host.script().proposals, 0);
}

#[test]
fn repeated_commands_apply_once_and_commands_out_of_order_are_skipped() {
    let mut host = Host::running();
    for message in [forward_of(A, 2..=3), forward_of(A, 1..=2), forward_of(A, 1..=2), forward_of(A, 2..=4)] {
        host.step(Input::Peer { from: A, message });
        host.settle();
    }
    assert_eq!(host.node.machine().commands.len(), 4);
    assert_eq!(host.node.status().applied.0, 9, "the log holds all of them");
}

#[test]
fn after_a_refusal_a_leader_refuses_what_follows_until_the_gap_is_filled() {
    let mut host = Host::running();
    host.say([Op::Refuse(true)]);
    host.step(Input::Peer { from: A, message: forward_of(A, 1..=2) });
    host.settle();
    host.say([Op::Refuse(false)]);
    host.step(Input::Peer { from: A, message: forward_of(A, 3..=4) });
    host.settle();
    let refused: Vec<_> = std::mem::take(&mut host.sent);
    let firsts: Vec<_> = refused
        .iter()
        .filter_map(|(to, message)| match message {
            PeerMessage::ForwardRefused { first, .. } if *to == A => Some(*first),
            _ => None,
        })
        .collect();
    assert_eq!(firsts, [1, 3]);
    host.step(Input::Peer { from: A, message: forward_of(A, 1..=4) });
    host.settle();
    assert_eq!(host.node.machine().commands.len(), 4);
}

#[test]
fn a_refusal_is_forgotten_when_what_was_refused_applies_from_another_copy() {
    let mut host = Host::running();
    host.say([Op::Stall(true)]);
    host.step(Input::Peer { from: A, message: forward_of(A, 1..=2) });
    host.settle();
    // In a new epoch, the leader does not recognise the copy.
    host.say([Op::Follow(2, ME), Op::Refuse(true)]);
    host.settle();
    host.step(Input::Peer { from: A, message: forward_of(A, 1..=2) });
    host.settle();
    host.say([Op::Refuse(false), Op::Stall(false)]);
    host.settle();
    host.step(Input::Peer { from: A, message: forward_of(A, 3..=4) });
    host.settle();
    assert_eq!(host.node.machine().commands.len(), 4, "the sender has nothing earlier to send");
}

#[test]
fn a_follower_refuses_forwarded_commands_and_names_the_leader() {
    let mut host = follower();
    host.step(Input::Peer { from: B, message: forward_of(B, 1..=1) });
    host.flush();
    let expected = PeerMessage::ForwardRefused {
        incarnation: Incarnation(1),
        first: 1,
        why: Refusal::NotLeader { leader: Some(A) },
    };
    assert!(host.sent.contains(&(B, expected)), "{:?}", host.sent);
}

#[test]
fn garbage_from_peers_is_ignored() {
    let mut host = Host::running();
    let incarnation = Incarnation(1);
    let garbage = [
        PeerMessage::Forward { incarnation, first: 1, commands: vec![] },
        PeerMessage::Forward { incarnation, first: 1, commands: vec![Bytes::from_static(b"garbage")] },
        PeerMessage::Forward { incarnation, first: u64::MAX, commands: vec![Bytes::new(), Bytes::new()] },
        PeerMessage::ForwardRefused { incarnation, first: 0, why: Refusal::Busy },
        PeerMessage::ForwardRefused { incarnation, first: u64::MAX, why: Refusal::DiskFull },
        PeerMessage::ForwardRefused { incarnation: Incarnation(9), first: 1, why: Refusal::Busy },
        forward_of(ME, 1..=1),
    ];
    let one = host.put("one");
    for message in garbage {
        host.step(Input::Peer { from: A, message });
        host.flush();
    }
    host.wait(Duration::from_millis(50));
    host.settle();
    assert_eq!(host.node.machine().commands, ["one"]);
    assert_eq!(host.applied(one), Some(1));
}

//! Readiness of a member, and its answers to clients while it is not ready.

use crate::host::{A, B, Host};
use crate::script::Op;
use synod_protocols::NodeId;
use synod_protocols::log::{Index, MembershipChange};
use synod_replica::*;

const NOBODY: NodeId = NodeId(0);

#[test]
fn a_member_that_starts_is_not_ready_before_it_has_applied_what_was_committed() {
    let mut host = Host::running();
    host.say([Op::Follow(2, NOBODY)]);
    host.flush();
    assert_eq!(host.node.readiness(), Readiness::NoLeader);
    host.say([Op::Follow(2, A), Op::Committed(3)]);
    host.flush();
    let catching_up = |applied| Readiness::CatchingUp { applied: Index(applied), target: Index(3) };
    assert_eq!(host.node.readiness(), catching_up(0));
    host.say([Op::Entry(1, 1), Op::Entry(2, 2), Op::Stall(false)]);
    host.settle();
    assert_eq!(host.node.readiness(), catching_up(2));
    // Later commits do not change the target.
    host.say([Op::Committed(9), Op::Entry(3, 3), Op::Stall(false)]);
    host.settle();
    assert_eq!(host.node.readiness(), Readiness::Ready);
}

#[test]
fn a_member_catches_up_again_with_every_new_leader() {
    let mut host = Host::running();
    host.say([Op::Follow(2, A)]);
    host.flush();
    host.say([Op::Committed(5)]);
    host.flush();
    assert_eq!(host.node.readiness(), Readiness::Ready);
    host.say([Op::Follow(3, B)]);
    host.flush();
    let behind = Readiness::CatchingUp { applied: Index(0), target: Index(5) };
    assert_eq!(host.node.readiness(), behind);
}

#[test]
fn a_member_that_catches_up_passes_commands_on() {
    let mut host = Host::running();
    host.say([Op::Follow(2, A), Op::Committed(3)]);
    host.step(Input::LinkUp { peer: A, session: synod_protocols::LinkSession(1) });
    host.flush();
    host.sent.clear();
    let ticket = host.put("a");
    host.flush();
    assert_eq!(host.error(ticket), None);
    assert!(matches!(host.sent[..], [(A, PeerMessage::Forward { .. })]), "{:?}", host.sent);
}

#[test]
fn a_member_that_abstains_refuses_commands_and_reads_at_once_and_sends_nothing() {
    let mut host = Host::running();
    host.step(Input::LinkUp { peer: A, session: synod_protocols::LinkSession(1) });
    host.say([Op::Follow(2, A), Op::Abstain]);
    host.settle();
    assert_eq!(host.node.readiness(), Readiness::Abstaining);
    host.sent.clear();
    let asked = [host.put("a"), host.ask(Request::Read(())), host.ask(Request::LocalRead(()))];
    host.flush();
    assert_eq!(asked.map(|ticket| host.error(ticket)), [Some(ClientError::Damaged); 3]);
    assert!(host.sent.is_empty() && host.pending.is_empty(), "{:?}", host.sent);
    assert_eq!(host.script().reads, 0);
    // The member can still be replaced with requests to itself, because the leader answers them.
    host.ask(Request::Change(Change::Members(MembershipChange::Remove(B))));
    host.flush();
    assert!(matches!(host.sent[..], [(A, PeerMessage::Change { .. })]), "{:?}", host.sent);
}

#[test]
fn a_member_with_a_full_disk_is_not_ready() {
    let mut host = Host::running();
    host.disk.full = true;
    // Larger than the rest of the segment, so that a new segment is needed.
    host.say([Op::Note(3990)]);
    host.flush();
    host.disk();
    assert_eq!(host.node.readiness(), Readiness::DiskFull);
}

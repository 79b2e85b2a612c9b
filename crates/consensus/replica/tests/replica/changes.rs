//! Membership changes, leadership transfers, and reads under a lease.

use crate::host::{A, B, Host};
use crate::script::Op;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::{ChangeRefusal, LogRequest, Member, MembershipChange, Ticket};
use synod_protocols::{LinkSession, NodeId};
use synod_replica::replica::Outcome;
use synod_replica::*;

fn add(id: u64) -> Change {
    Change::Members(MembershipChange::Add {
        id: NodeId(id),
        context: Bytes::from_static(b"addr"),
        promote: true,
    })
}

/// Returns the ticket and the member id of the last request to add a member.
fn asked(host: &Host) -> (Ticket, NodeId) {
    match host.script().changes.last() {
        Some(LogRequest::ChangeMembership { ticket, change: MembershipChange::Add { id, .. } }) => {
            (*ticket, *id)
        }
        other => panic!("{other:?}"),
    }
}

fn changed(host: &Host, ticket: Ticket) -> Option<(NodeId, Vec<Member>)> {
    host.replies.iter().find(|reply| reply.ticket == ticket).and_then(|reply| match &reply.outcome {
        Outcome::Changed { added, members } => Some((*added, members.clone())),
        _ => None,
    })
}

#[test]
fn the_leader_chooses_an_id_that_was_never_used() {
    let mut host = Host::running();
    let ticket = host.ask(Request::Change(add(0)));
    let (log_ticket, id) = asked(&host);
    assert_eq!(id, NodeId(4), "one above the members");
    host.say([Op::Deny(log_ticket.0, NodeId(7))]);
    let (log_ticket, id) = asked(&host);
    assert_eq!(id, NodeId(8), "one above a member that has left");
    assert_eq!(changed(&host, ticket), None, "it is not complete");
    host.say([Op::Finish(log_ticket.0)]);
    host.settle();
    let (added, members) = changed(&host, ticket).expect("it is complete");
    assert_eq!((added, members.len()), (NodeId(8), 3));
}

#[test]
fn an_id_that_the_client_chose_is_not_replaced() {
    let mut host = Host::running();
    let ticket = host.ask(Request::Change(add(5)));
    host.say([Op::Deny(asked(&host).0.0, NodeId(7))]);
    host.settle();
    let refusal = ChangeRefusal::IdUsed { highest: NodeId(7) };
    assert_eq!(host.error(ticket), Some(ClientError::Change(refusal)));
}

#[test]
fn a_transfer_is_put_to_the_protocol_and_answered() {
    let mut host = Host::running();
    let ticket = host.ask(Request::Change(Change::TransferLeadership(Some(A))));
    let Some(LogRequest::TransferLeadership { ticket: log_ticket, to: Some(A) }) =
        host.script().changes.last()
    else {
        panic!("{:?}", host.script().changes)
    };
    host.say([Op::Finish(log_ticket.0)]);
    host.settle();
    assert_eq!(changed(&host, ticket).map(|(added, _)| added), Some(NodeId(0)));
}

#[test]
fn the_members_are_listed_and_their_change_is_noticed() {
    let mut host = Host::running();
    let ticket = host.ask(Request::Members);
    host.flush();
    assert_eq!(changed(&host, ticket).map(|(_, members)| members.len()), Some(3));
    host.say([Op::Members(4)]);
    host.settle();
    let Some(Notice::Members(members)) = host.notices.last() else { panic!("{:?}", host.notices) };
    assert_eq!(members.len(), 4);
}

/// Creates a follower of A that is connected to it.
fn follower() -> Host {
    let mut host = Host::running();
    host.step(Input::LinkUp { peer: A, session: LinkSession(1) });
    host.say([Op::Follow(2, A)]);
    host.settle();
    host
}

#[test]
fn a_follower_forwards_a_change_and_receives_its_outcome() {
    let mut host = follower();
    let ticket = host.ask(Request::Change(add(0)));
    host.flush();
    let Some((A, PeerMessage::Change { incarnation, number, change })) = host.sent.pop() else {
        panic!("it is passed on")
    };
    assert_eq!((change, host.script().changes.len()), (add(0), 0));
    let refusal = ClientError::Change(ChangeRefusal::WouldLoseQuorum);
    let reply = |result| PeerMessage::ChangeReply { incarnation, number, result };
    // Replies from members that were not asked are ignored.
    host.step(Input::Peer { from: B, message: reply(Ok((NodeId(9), Vec::new()))) });
    host.step(Input::Peer { from: A, message: reply(Err(refusal)) });
    host.flush();
    assert_eq!((host.error(ticket), host.replies.len()), (Some(refusal), 1));
}

#[test]
fn a_leader_answers_forwarded_changes() {
    let mut host = Host::running();
    let message =
        PeerMessage::Change { incarnation: synod_protocols::Incarnation(3), number: 5, change: add(0) };
    host.step(Input::Peer { from: A, message });
    host.say([Op::Finish(asked(&host).0.0)]);
    host.settle();
    let Some((A, PeerMessage::ChangeReply { number: 5, result: Ok((NodeId(4), _)), .. })) = host.sent.pop()
    else {
        panic!("it is answered")
    };
}

#[test]
fn a_forwarded_change_that_is_lost_has_an_unknown_outcome() {
    let mut host = follower();
    let lost = host.ask(Request::Change(add(0)));
    host.step(Input::LinkDown { peer: A });
    let refused = host.ask(Request::Change(add(0)));
    host.flush();
    assert_eq!(
        (host.error(lost), host.error(refused)),
        (Some(ClientError::Timeout), Some(ClientError::NoLeader))
    );
    let mut host = Host::running();
    let late = host.ask(Request::Change(add(0)));
    host.wait(Duration::from_secs(6));
    assert_eq!(host.error(late), Some(ClientError::Timeout));
    assert_eq!(
        (host.node.status().requests, host.node.deadline().is_some_and(|at| at <= host.now)),
        (0, false)
    );
}

#[test]
fn a_read_under_a_lease_is_answered_only_if_the_lease_is_still_valid() {
    let mut host = Host::running();
    host.say([Op::Lease(50)]);
    let answered = |host: &Host, ticket| {
        host.replies.iter().any(|r| r.ticket == ticket && matches!(r.outcome, Outcome::Answered { .. }))
    };
    let held = host.ask(Request::Read(()));
    host.settle();
    host.flush();
    assert!(answered(&host, held), "the lease holds");
    // This flush appends and serves the read. The next one checks the clock.
    let late = host.ask(Request::Read(()));
    host.flush();
    assert!(!answered(&host, late));
    host.now = host.now + Duration::from_millis(60);
    let reads = host.script().reads;
    host.flush();
    assert!(!answered(&host, late), "the lease ended before the clock was looked at");
    assert!(host.script().reads > reads, "it is asked again");
    host.say([Op::Lease(500)]);
    host.wait(Duration::from_millis(10));
    host.flush();
    assert!(host.replies.iter().filter(|reply| reply.ticket == late).count() <= 1);
}

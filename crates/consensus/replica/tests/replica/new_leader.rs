//! Requests to a leader that has not heard from all of its peers yet, on every protocol.

use crate::network::{Cluster, Network, named, protocols};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::{ChangeRefusal, MembershipChange};
use synod_replica::replica::Outcome;
use synod_replica::*;

/// Member that connects late.
const LATE: NodeId = NodeId(3);

/// Creates three members, of which two are connected. Returns the newly elected leader and its follower.
fn elected(protocol: LogProtocol) -> (Network, NodeId, NodeId) {
    elected_with(protocol, ReplicaLimits::default())
}

fn elected_with(protocol: LogProtocol, limits: ReplicaLimits) -> (Network, NodeId, NodeId) {
    let mut network = Network::new(protocol, limits);
    network.act("isolate n3");
    let leader = network.leader();
    (network, leader, NodeId(3 - leader.0))
}

fn ask(network: &mut Network, id: NodeId, change: Change) {
    network.ask(id, 1, Request::Change(change));
}

fn answer(cluster: &Cluster) -> Option<Result<usize, ClientError>> {
    cluster.replies.first().map(|reply| match &reply.outcome {
        Outcome::Changed { members, .. } => Ok(members.len()),
        Outcome::Failed(error) => Err(*error),
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_new_leader_removes_a_member_as_soon_as_the_others_have_connected() {
    for protocol in protocols() {
        let (mut network, leader, other) = elected(protocol);
        ask(&mut network, leader, Change::Members(MembershipChange::Remove(other)));
        network.act("heal");
        assert_eq!(network.until("an answer", answer), Ok(2), "{}", protocol.name());
    }
}

#[test]
fn a_new_leader_hands_over_to_a_member_that_has_yet_to_connect() {
    for protocol in protocols() {
        let (mut network, leader, _) = elected(protocol);
        ask(&mut network, leader, Change::TransferLeadership(Some(LATE)));
        network.act("heal");
        assert_eq!(network.until("an answer", answer), Ok(3), "{}", protocol.name());
        assert_eq!(network.cluster().node(leader).status().log.leader, Some(LATE), "{}", protocol.name());
    }
}

#[test]
fn a_change_that_would_lose_the_quorum_is_refused_within_the_time_for_requests() {
    for protocol in protocols() {
        let (mut network, leader, other) = elected(protocol);
        ask(&mut network, leader, Change::Members(MembershipChange::Remove(other)));
        let refusal = ClientError::Change(ChangeRefusal::WouldLoseQuorum);
        assert_eq!(network.until("an answer", answer), Err(refusal), "{}", protocol.name());
        assert_eq!(network.cluster().node(leader).status().requests, 0, "{}", protocol.name());
    }
}

#[test]
fn a_refusal_reaches_the_member_that_forwarded_the_change_before_its_timeout() {
    // The leader could retry for longer. With one of these timeouts, its last attempt would be too late.
    for request_timeout in (740..800).map(Duration::from_millis) {
        let limits = ReplicaLimits { request_timeout, ..ReplicaLimits::default() };
        let (mut network, _, other) = elected_with(named("raft"), limits);
        network.wait(Duration::from_millis(100));
        ask(&mut network, other, Change::TransferLeadership(Some(LATE)));
        let refusal = ClientError::Change(ChangeRefusal::CannotLead(LATE));
        assert_eq!(network.until("an answer", answer), Err(refusal), "{request_timeout:?}");
    }
}

#[test]
fn a_member_is_not_removed_if_the_keeper_of_its_data_has_left() {
    for protocol in protocols() {
        let (mut network, leader, other) = elected(protocol);
        network.act("heal");
        ask(&mut network, leader, Change::RemoveIfKept { member: LATE, keepers: vec![other] });
        assert_eq!(network.until("an answer", answer), Ok(2), "{}", protocol.name());
        let ids = network.cluster().node(leader).applied_members();
        assert_eq!((ids.present, ids.highest), (vec![NodeId(1), NodeId(2)], LATE), "{}", protocol.name());
        network.ask(other, 2, Request::Change(Change::RemoveIfKept { member: other, keepers: vec![LATE] }));
        let refused = network.until("a refusal", |cluster| match cluster.replies.get(1)?.outcome {
            Outcome::Failed(error) => Some(Some(error)),
            _ => Some(None),
        });
        assert_eq!(refused, Some(ClientError::Change(ChangeRefusal::Changed(LATE))), "{}", protocol.name());
    }
}

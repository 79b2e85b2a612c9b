//! Requests of the HTTP API that a member forwards to the leader, or to the member that they name.

use super::client::Client;
use super::client::users::keys;
use super::host::Host;
use super::keyspaces::{transfer, two_banks};
use crate::member::{AuditResult, Input, Notice};
use serde_json::json;
use std::time::Duration;
use synod_auth::PermissionType;

const RUN: &str = "POST /v1/transactions";

/// Returns a client whose requests go to the member of `named`.
fn naming(client: &Client, named: &Client) -> Client {
    client.with_header("synod-member", &(named.member + 1).to_string())
}

/// Lets the leader hold all changes, as it does when it is about to stop.
fn drain(member: &Client) {
    member.host().members[member.member].step(Input::Drain);
}

/// Returns a request that waits for a minute, for a saga whose service never responds.
fn long_poll(leader: &Client) -> String {
    let service = json!({"kind": "http", "url": "http://127.0.0.1:1"});
    assert_eq!(leader.status("PUT /v1/participants/shop", service), 201);
    let step = json!({"name": "pay", "service": "shop", "action": {"post": {"path": "/pay"}}, "pivot": true});
    let accepted = leader.http("POST /v1/sagas", json!({"name": "order", "steps": [step]}));
    format!("GET /v1/sagas/{}?wait=1m", accepted.text("saga"))
}

#[test]
fn a_follower_serves_changes_with_their_sessions() {
    let follower = two_banks(Host::new(3)).at_next();
    assert_eq!(follower.http(RUN, transfer("x", "y", 1)).text("decision"), "commit");
    let written = follower.write("bank1", "z", "1");
    assert_eq!(written.header("synod-session"), Some(written.text("session")));
    assert_eq!(follower.read("bank1", "x"), "99");
}

#[test]
fn a_named_follower_forwards_to_the_leader() {
    let leader = two_banks(Host::new(3));
    assert_eq!(naming(&leader, &leader.at_next()).write("bank1", "x", "1").status, 200);
}

#[test]
fn the_leader_checks_the_forwarded_user() {
    let root = Client::root(Host::new(3));
    root.create("bank", "linearizable");
    let ann = root.add_user("ann").at_next();
    root.permit("ann", &[keys("bank", "a", PermissionType::Write)]);
    assert_eq!(ann.write("bank", "a", "1").status, 200);
    assert_eq!(ann.write("bank", "b", "1").status, 403);
    assert_eq!(ann.nobody().write("bank", "a", "1").status, 401);
}

#[test]
fn a_forwarded_request_is_audited_once_with_its_user_and_address() {
    let root = Client::root(Host::new(3)).at_next();
    let address = "192.0.2.1:7".parse().ok();
    root.host().caller.address = address;
    root.host().out.notices.clear();
    assert_eq!(root.status("PUT /v1/participants/shop", json!({"kind": "http", "url": "http://shop"})), 201);

    let host = root.host();
    let audited = host.out.notices.iter().filter_map(|notice| match notice {
        Notice::Audit(entry) => Some((entry.user.as_deref(), entry.address, &entry.result)),
        _ => None,
    });
    assert_eq!(Vec::from_iter(audited), [(Some("root"), address, &AuditResult::Done)]);
}

#[test]
fn a_forwarded_long_poll_keeps_its_duration() {
    let leader = Client::of(Host::new(3));
    let poll = long_poll(&leader);
    let began = leader.now();
    assert_eq!(naming(&leader.at_next(), &leader).status(&poll, ""), 200);
    assert_eq!(leader.now().since(began).as_secs(), 60);
}

#[test]
fn a_client_that_leaves_frees_the_remote_call() {
    let leader = Client::of(Host::new(3));
    let waiting = naming(&leader.at_next(), &leader).begin_http(&long_poll(&leader), "");
    assert_eq!(leader.host().forwarded.len(), 1);
    drop(waiting);
    leader.pass(Duration::ZERO);
    assert!(leader.host().forwarded.is_empty());
}

#[test]
fn a_change_that_was_not_sent_is_refused() {
    let leader = two_banks(Host::new(3));
    leader.crash();
    let follower = leader.at_next();
    follower.isolate();
    assert_eq!(follower.write("bank1", "x", "1").error(), (503, "no-leader"));
}

#[test]
fn a_change_has_an_unknown_outcome_if_its_link_fails() {
    let leader = two_banks(Host::new(3));
    drain(&leader);
    let response = leader.at_next().begin_http(RUN, transfer("x", "y", 1));
    leader.crash();
    assert_eq!(response().error(), (504, "unknown-outcome"));
}

#[test]
fn a_change_of_the_leader_ends_the_wait_for_a_silent_one() {
    let leader = two_banks(Host::new(3));
    leader.host().drops_responses = true;
    let change = leader.at_next().begin_http(RUN, transfer("x", "y", 1));
    let read = leader.at_next().begin_http("GET /v1/transactions", "");
    leader.pass(Duration::from_secs(1));
    leader.host().drops_responses = false;

    leader.transfer_leadership();
    assert_eq!(read().status, 200);
    assert_eq!(change().error(), (504, "unknown-outcome"));
    assert_eq!(leader.read("bank1", "x"), "99", "the change is not sent again");
}

#[test]
fn a_stopping_leader_hands_its_requests_over() {
    let leader = two_banks(Host::new(3));
    drain(&leader);
    let own = leader.begin_http(RUN, transfer("x", "y", 1));
    let forwarded = leader.at_next().begin_http(RUN, transfer("x", "y", 2));
    leader.pass(Duration::from_secs(3));

    leader.transfer_leadership();
    assert_eq!([own().status, forwarded().status], [200, 200]);
    assert_eq!(leader.read("bank1", "x"), "97");
}

#[test]
fn a_stopping_follower_forwards_no_new_changes() {
    let follower = two_banks(Host::new(3)).at_next();
    drain(&follower);
    assert_eq!(follower.write("bank1", "x", "1").error(), (503, "stopping"));
}

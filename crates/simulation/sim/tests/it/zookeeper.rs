//! ZooKeeper's service under random faults.

use crate::effort::{either, protocol_of, reach, seeds};
use crate::swarm::{situations_of, with_api};
use synod_sim::{Api, NoTrace, Script, Span, Swarm, service_swarm};

#[test]
fn zookeeper_keeps_its_order_watches_and_sessions_with_each_protocol() {
    let common =
        vec!["read followed a sync", "session moved to another member", "expiry of a session deleted nodes"];
    let required = either(common, situations_of(Api::ZooKeeper));
    with_api(Api::ZooKeeper, Span::secs(5), seeds(4, 20), &required);
}

#[test]
fn a_member_that_is_cut_off_closes_its_connections_and_later_learns_the_outcomes_of_their_writes() {
    reach(seeds(1, 12), &["member without a leader closed a connection"], |seed| {
        let script = format!(
            "synod-script 1\nprotocol {}\nnodes 3\nseed {seed}\nfor 3s\nelection 50ms\nheartbeat 15ms\n\
             api zookeeper\nsettle 1m\nat 700ms isolate leader",
            protocol_of(seed)
        );
        script.parse().expect("it parses")
    });
}

#[test]
fn users_run_beside_every_api() {
    let script = "synod-script 1\nnodes 3\nfor 3s\nusers 2\napi locks consul zookeeper keyspaces\nsettle 1m";
    let script: Script = script.parse().expect("it parses");
    let expected = [
        "request denied after a revocation",
        "client of ZooKeeper refused without a valid login",
        "saga done",
    ];
    reach(1..2, &expected, |seed| Script { seed, ..script.clone() });
}

#[test]
fn clocks_that_use_up_the_whole_timeout_leave_no_promise_about_a_session() {
    let swarm = Swarm { protocol: "raft".to_owned(), nodes: 5, until: Span::secs(10), only: None };
    let script = service_swarm(208_231_355, &swarm, &[]).script;
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
}

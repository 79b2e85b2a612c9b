//! Both kinds of locks, and Consul's blocking queries, under random faults.

use crate::effort::seeds;
use crate::swarm::with_api;
use synod_sim::{Api, NoTrace, Span, Swarm, paused_holder};

/// Runs a short campaign. `.ci/nightly` runs a long one, which requires all situations.
fn campaign(api: Api, expected: &[&'static str]) {
    let common = ["lock acquired after a lock-delay", "write of an earlier holder refused"];
    with_api(api, Span::secs(5), seeds(2, 12), &[expected, &common].concat());
}

#[test]
fn locks_with_sequencers_keep_their_guarantees() {
    campaign(Api::Locks, &["lock shared by several holders", "lock lost after jeopardy"]);
}

#[test]
fn locks_of_consul_keep_their_guarantees_and_no_blocking_query_misses_a_change() {
    campaign(
        Api::Consul,
        &[
            "held key deleted",
            "blocking query woken by a deletion",
            "agent moved to another member",
            "result of an agent's check stored",
            "agent uses a member that it has learned of",
            "service registered at an agent without a cluster",
            "failed node removed from the catalog",
            "write to another user's service denied",
        ],
    );
}

#[test]
fn a_paused_holder_overwrites_a_deposit_unless_tokens_are_checked() {
    let [mut plain, mut fenced] = [false, true].map(|is_fenced| paused_holder::record(is_fenced, 2..17));
    let ends = [plain.pop(), fenced.pop()].map(|last| last.map(|last| (last.kind, last.balance)));
    assert_eq!(ends, [Some(("write", 110)), Some(("refuse", 150))]);
    assert_eq!(plain, fenced);
}

#[test]
fn a_swarm_with_slow_disks_has_the_bandwidth_for_the_clients_of_an_api() {
    let swarm = Swarm { protocol: "viewstamped".to_owned(), nodes: 5, until: Span::secs(10), only: None };
    for (seed, api) in [(910_022, Api::Locks), (910_033, Api::Consul)] {
        let script = synod_sim::service_swarm(seed, &swarm, &[api]).script;
        let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
        assert!(outcome.passed(), "{outcome}\nreplay this script with `synod sim`:\n{script}");
    }
}

#[test]
fn a_write_that_takes_most_of_the_request_timeout_shows_progress() {
    let script = include_str!("busy_on_slow_disks.synod").parse().expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
}

#[test]
fn the_backlog_of_an_outage_does_not_delay_the_recovery_of_multi_paxos_on_slow_disks() {
    let script = include_str!("backlog_on_slow_disks.synod").parse().expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
}

//! ZooKeeper's service under random faults.

use synod_sim::{Api, Campaign, NoTrace, PROTOCOLS, Situation, Situations, Span, Swarm};

#[test]
fn zookeeper_keeps_its_order_watches_and_sessions_with_each_protocol() {
    let mut reached = Situations::default();
    let mut listed = Vec::new();
    for (protocol, first) in PROTOCOLS.iter().zip((0..).step_by(10)) {
        let swarm = Swarm { protocol: (*protocol).into(), nodes: 3, until: Span::secs(5), only: None };
        let campaign = Campaign { apis: vec![Api::ZooKeeper], ..Campaign::new(swarm, first..first + 5) };
        let report = campaign.run(&|_| true).expect("the protocol is known");
        assert!(report.failures.is_empty(), "{}", report.failures[0]);
        reached.add(&report.situations);
        listed = campaign.situations();
    }
    assert_eq!(reached.missing(&listed), []);
}

#[test]
fn users_run_beside_every_api() {
    let script = "synod-script 1\nnodes 3\nfor 3s\nusers 2\napi locks consul zookeeper keyspaces\nsettle 1m";
    let outcome =
        synod_sim::run(&script.parse().expect("it parses"), &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
    let expected = [
        "request denied after a revocation",
        "client of ZooKeeper refused without a valid login",
        "saga done",
    ];
    assert_eq!(outcome.situations.missing(&expected.map(Situation)), []);
}

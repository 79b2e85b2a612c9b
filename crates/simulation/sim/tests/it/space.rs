//! Shortages of space. The simulator itself checks that deletions continue, and that all alarms end.

use synod_sim::NoTrace;

/// Returns true if a write was refused. The seed chooses the limit, and the size of the reserve.
fn refuses_writes(seed: u64, lines: &str) -> bool {
    let script = format!(
        "synod-script 1
        nodes 3
        seed {seed}
        for 2s
        election 50ms
        heartbeat 15ms
        clients 2 every 20ms keys 4 mix put:2,get:1,delete:1
        settle 20s
        {lines}"
    );
    let outcome = synod_sim::run(&script.parse().expect("a script"), &mut NoTrace).expect("it is known");
    assert!(outcome.passed(), "{outcome}\n{script}");
    format!("{:?}", outcome.situations).contains("alarm refused a write")
}

#[test]
fn a_minority_without_space_refuses_nothing() {
    assert!((0..3).all(|seed| !refuses_writes(seed, "at 400ms disk leader low")));
}

#[test]
fn the_clients_of_all_apis_outlast_a_shortage_at_each_limit() {
    for (seed, api) in [(0, "zookeeper"), (1, "consul"), (2, "locks")] {
        assert!(refuses_writes(seed, &format!("api {api}\nat 400ms disk all low")), "{api}");
    }
}

#[test]
fn the_alarm_of_a_dead_member_blocks_nothing() {
    let lines = "expect progress within 10 elections
        at 300ms disk all low
        at 700ms crash n1
        at 900ms disk all clear";
    assert!(refuses_writes(1, lines));
}

//! The etcd service under random faults: watches, locks, elections, long reads and users.

use synod_sim::{NoTrace, PROTOCOLS, Script, Situation, Situations, Span, Swarm};

/// A longer campaign: `SYNOD_SEED=<first> SYNOD_SEEDS=<count> cargo test --workspace --test it services`.
#[test]
fn all_clients_of_the_service_together_keep_their_guarantees() {
    let setting = |name, usual| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(usual);
    let first: u64 = setting("SYNOD_SEED", 0);
    let count: u64 = setting("SYNOD_SEEDS", 24);
    let mut situations = Situations::default();
    for seed in first..first + count {
        let protocol = PROTOCOLS[seed as usize % PROTOCOLS.len()].to_owned();
        let drawn = synod_sim::swarm(seed, &Swarm { protocol, nodes: 3, until: Span::secs(5), only: None });
        let auto_compaction = Some(Span(3 * drawn.election.0));
        let script = Script { leases: 6, watchers: 2, readers: 2, users: 2, auto_compaction, ..drawn };
        assert_eq!(script.to_string().parse(), Ok(script.clone()));
        let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
        assert!(outcome.passed(), "replay: SYNOD_SEED={seed} SYNOD_SEEDS=1\n{outcome}");
        situations.add(&outcome.situations);
    }
    println!("{situations}");
    let expected = [
        "watcher read from the history",
        "watch cancelled by a compaction",
        "lock handed over after a lease expired",
        "keys changed during a long read",
        "request denied after a revocation",
    ];
    assert!(count < 24 || situations.missing(&expected.map(Situation)).is_empty(), "{situations}");
}

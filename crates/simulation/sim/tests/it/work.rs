//! Work takes virtual time, and members run the real state engine.

use synod_sim::{Lines, NoTrace, Script, Situations, Span, Swarm, swarm};

/// This is a fault of the service: nothing bounds the deleted keys that a transaction passes.
#[test]
fn a_transaction_over_deleted_keys_stops_all_members() {
    let script: Script = include_str!("deleted_keys_stop_all.synod").parse().expect("a script");
    let mut trace = Lines::default();
    let outcome = synod_sim::run(&script, &mut trace).expect("the protocol is known");

    let promises = Vec::from_iter(outcome.verdict.violations.iter().map(|violation| violation.promise));
    assert_eq!(promises, ["fairness"], "{outcome}");
    assert!((1..=3).all(|member| trace.0.contains(&format!("n{member} was busy"))), "{outcome}");
    assert_eq!(outcome.counts.elections, 1, "members that announce a long step are not replaced");
}

#[test]
fn most_short_random_runs_merge_tables() {
    let common = Swarm { protocol: "raft".to_owned(), nodes: 3, until: Span::secs(4), only: None };
    let has_merged = |seed: &u64| {
        let outcome = synod_sim::run(&swarm(*seed, &common), &mut NoTrace).expect("the protocol is known");
        let mut situations = Situations::default();
        situations.add(&outcome.situations);
        situations.to_string().contains("tables merged")
    };
    assert!((0..12).filter(has_merged).count() > 6);
}

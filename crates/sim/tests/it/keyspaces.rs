//! Reads beside transactions and sagas, on the keyspaces of two simulated clusters.

use synod_sim::keyspaces::{CAMPAIGN_SEEDS_MIN, SITUATIONS, Scenario, run};
use synod_sim::{Lines, NoTrace, Situations};

/// `SYNOD_SEEDS=200 cargo test --workspace --test it keyspaces` runs more seeds.
#[test]
fn random_faults_violate_no_invariant_and_reach_every_situation() {
    let seeds = std::env::var("SYNOD_SEEDS").ok().and_then(|count| count.parse().ok());
    let mut situations = Situations::default();
    for seed in 0..CAMPAIGN_SEEDS_MIN.max(seeds.unwrap_or(0)) {
        let outcome = run(&Scenario::new(seed), &mut NoTrace);
        assert!(outcome.violations.is_empty(), "{outcome}");
        situations.add(&outcome.situations);
    }
    assert_eq!(situations.missing(SITUATIONS), [], "\n{situations}");
}

#[test]
fn a_run_depends_only_on_its_seed() {
    let scenario = Scenario::new(7);
    let mut lines = Lines::default();
    assert_eq!(run(&scenario, &mut NoTrace).to_string(), run(&scenario, &mut lines).to_string());
    assert!(lines.0.contains("client 0 gets"));
}

//! A simulated cluster of three groups.

use synod_sim::groups::{CAMPAIGN_SEEDS_MIN, Cost, SITUATIONS, Scenario, contention, cost, run};
use synod_sim::{NoTrace, Situations};

/// `SYNOD_SEEDS=200 cargo test --workspace --test it groups` runs more seeds.
#[test]
fn transactions_stay_serializable_while_ranges_move_under_all_faults() {
    let seeds = std::env::var("SYNOD_SEEDS").map_or(12, |text| text.parse().expect("a number"));
    let mut situations = Situations::default();
    for seed in 0..seeds {
        let outcome = run(&Scenario::new(seed), &mut NoTrace);
        assert!(outcome.violations.is_empty(), "{outcome}");
        situations.add(&outcome.situations);
    }
    println!("{situations}");
    let required = if seeds >= CAMPAIGN_SEEDS_MIN { SITUATIONS } else { &SITUATIONS[..9] };
    assert_eq!(situations.missing(required), []);
}

#[test]
fn the_cost_of_a_transaction_does_not_grow_with_the_groups() {
    for groups in [3, 16] {
        assert_eq!(cost(groups, 1), Cost { messages: 0, syncs: 1, first_group_entries: 0 });
        assert_eq!(cost(groups, 2), Cost { messages: 4, syncs: 6, first_group_entries: 0 });
    }
}

#[test]
fn no_coordinator_starves_on_hot_keys() {
    let (ended, aborted) = contention(12);
    let least = ended.iter().min().expect("a client");
    let most = ended.iter().max().expect("a client");
    println!("{aborted} of {ended:?} have aborted");
    assert!(aborted == 0 && *least > 0 && *most <= 2 * least);
}

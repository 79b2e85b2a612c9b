//! A simulated cluster of several groups.

use crate::effort::{either, reach, seeds};
use crate::swarm::with_api;
use synod_sim::group_costs::{Cost, contention, cost};
use synod_sim::script::{Outage, OutageKind};
use synod_sim::{Api, Failure, NoTrace, PROTOCOLS, Script, Span, Swarm};

#[test]
fn transactions_stay_serializable_while_ranges_move_under_all_faults() {
    let required = [
        "transaction committed across groups",
        "condition failed across groups",
        "earlier snapshot read",
        "unchanged key read without commit wait",
        "request repeated after a move",
        "saga done among several groups",
        "transaction with a sequencer committed",
        "lock lost during a transaction",
        "range moved",
        "range moved during a backup",
        "group served a client after it had joined",
    ];
    let common = ["transaction committed across groups", "range moved"];
    with_api(Api::Ranges, Span::secs(10), seeds(1, 8), either(&common[..], &required[..]));
}

#[test]
fn the_cost_of_a_transaction_does_not_grow_with_the_groups() {
    for groups in [3, either(5, 16)] {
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

#[test]
fn a_recovered_group_reports_all_that_it_has_lost() {
    let required = [
        "first group recovered",
        "additional group recovered",
        "survivor lacked an acknowledged write",
        "half-applied transaction reported",
    ];
    let common = ["first group recovered", "additional group recovered"];
    with_api(Api::Recovery, Span::secs(10), seeds(2, 6), either(&common[..], &required[..]));
}

#[test]
fn a_recovery_revokes_a_commit_that_lacked_a_quorum_and_was_aborted_in_another_group() {
    passes(&include_str!("commit_without_quorum.synod").parse().expect("a script"));
}

#[test]
fn clients_begin_although_their_keys_have_moved_to_another_group_before() {
    passes(&include_str!("moved_before_the_load.synod").parse().expect("a script"));
}

#[test]
fn the_failure_of_a_group_does_not_harm_the_clients_of_the_others() {
    // In a thorough run every kind occurs once, half of them with two groups.
    either(8..10, 4..12).for_each(|seed| passes(&Outage::script(seed, PROTOCOLS)));
}

#[test]
fn a_group_that_needs_600_ms_for_an_entry_does_not_delay_the_others() {
    let outage = Some(Outage { kind: OutageKind::Slow, group: 1 });
    // With a shorter election timeout, the group would lose its leader and count as unreachable.
    let election = Span::secs(1);
    for seed in either(0..1, 0..8) {
        passes(&Script { outage, election, ..Outage::script(seed, PROTOCOLS) });
    }
}

#[test]
fn the_wrong_clocks_of_a_large_group_do_not_outvote_a_small_one() {
    let outage = Some(Outage { kind: OutageKind::WrongClocks, group: 0 });
    passes(&Script { nodes: 5, groups: 2, outage, ..Outage::script(7, PROTOCOLS) });
}

#[test]
fn a_group_that_is_removed_while_its_clocks_are_disputed_keeps_its_leader() {
    passes(&include_str!("removed_with_wrong_clocks.synod").parse().expect("a script"));
}

#[test]
fn a_group_that_is_removed_before_it_knows_that_it_was_added_learns_both() {
    let script: Script = include_str!("removed_while_waiting.synod").parse().expect("a script");
    let required = ["group removed before it learned that it was added"];
    reach(seeds(1, 8), &required, |seed| Script { seed, ..script.clone() });
}

#[test]
fn a_removed_group_learns_that_although_the_layout_lacks_its_leader() {
    let script: Script = include_str!("removed_with_new_leader.synod").parse().expect("a script");
    let required = ["group removed before it learned that it was added"];
    reach(1..3, &required, |seed| Script { seed, ..script.clone() });
}

#[test]
#[ignore = "a long campaign"]
fn no_outage_of_any_group_harms_the_others() {
    let seeds = std::env::var("SYNOD_SEEDS").map_or(160, |text| text.parse().expect("a number"));
    (0..seeds).for_each(|seed| passes(&Outage::script(seed, PROTOCOLS)));
}

fn passes(script: &Script) {
    assert_eq!(script.to_string().parse().as_ref(), Ok(script));
    let outcome = synod_sim::run(script, &mut NoTrace).expect("the protocol is known");
    let has_passed = Failure::of(&Swarm::default(), &outcome).is_none() && outcome.verdict.live == Some(true);
    assert!(has_passed, "{outcome}\nTo replay it, save this for `synod sim --script`:\n{script}");
}

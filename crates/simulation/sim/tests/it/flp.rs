//! The impossibility result of Fischer, Lynch and Paterson: an adversary prevents a decision.

use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::ben_or::BenOr;
use synod_protocols::paxos::Paxos;
use synod_sim::flp::{Configuration, MEMBERS, TIMEOUT_MS, Valence, keep_bivalent, with_timeouts};

const TWO: [Option<bool>; MEMBERS] = [Some(false), Some(true), None];

#[test]
fn equal_proposals_allow_only_one_decision() {
    for value in [false, true] {
        let same = Configuration::<Paxos>::new([Some(value), Some(value), None], 1);
        match same.valence(0, 1_000_000) {
            Valence::Univalent { outcome, configurations } => {
                assert_eq!(outcome, Some(value));
                println!("both propose {value}: {configurations} configurations");
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn a_beginning_with_both_values_is_bivalent() {
    let first = Configuration::<Paxos>::new(TWO, 1);
    assert_eq!(first.valence(0, 1_000_000), Valence::Bivalent);
    for (schedule, outcome) in first.bivalence().expect("both can come").into_iter().zip([false, true]) {
        let mut run = first.clone();
        schedule.into_iter().for_each(|step| run.apply(step));
        assert_eq!(run.decided(), Some(outcome));
    }
}

#[test]
fn a_chosen_value_is_fixed_before_any_process_learns_it() {
    let mut now = Configuration::<Paxos>::new(TWO, 1);
    "d1 d2 d3 d4 d8 w1 d6 d9 d12 d13".split(' ').for_each(|step| now.apply(step.parse().expect("a step")));
    assert_eq!(now.decided(), None);
    assert!(matches!(now.classify(100), Valence::Univalent { outcome: Some(true), .. }));
}

#[test]
fn a_fixed_outcome_is_decided_by_every_random_schedule() {
    let mut fixed = 0;
    for seed in 0..150 {
        let mut rng = Rng::new(seed);
        let mut step = |now: &mut Configuration<Paxos>| {
            let enabled = now.enabled();
            now.apply(enabled[rng.below(enabled.len() as u64) as usize]);
        };
        let mut now = Configuration::<Paxos>::new(TWO, 1);
        while now.decided().is_none() && now.steps() < 30 {
            let Valence::Univalent { outcome, .. } = now.classify(300) else {
                step(&mut now);
                continue;
            };
            fixed += 1;
            for _ in 0..20 {
                let mut later = now.clone();
                while later.decided().is_none() && later.steps() < 150 {
                    step(&mut later);
                }
                assert!(later.decided().is_none() || later.decided() == outcome, "seed {seed}");
            }
            break;
        }
    }
    assert!(fixed > 30, "{fixed} schedules fixed the outcome");
}

#[test]
fn the_adversary_prevents_a_decision_of_paxos_without_starving_a_process() {
    let run = keep_bivalent(Configuration::<Paxos>::new(TWO, 1), 2_000);
    assert_eq!(run.last.decided(), None);
    assert!(run.bivalence.is_some(), "the outcome is still open after {} steps", run.steps);
    assert!(run.steps >= 2_000);
    println!(
        "served {:?}, waited {} at most, {} letters",
        run.served,
        run.waited_max,
        run.last.letters().len()
    );
    let least = run.served.iter().min().unwrap();
    let most = run.served.iter().max().unwrap();
    assert!(least * 2 >= *most, "turns are shared: {:?}", run.served);
}

#[test]
fn random_coins_lead_to_a_decision_despite_the_adversary() {
    let mut rounds = Vec::new();
    for seed in 0..12 {
        let run =
            keep_bivalent(Configuration::<BenOr>::new([Some(false), Some(true), Some(true)], seed), 5_000);
        assert!(run.last.decided().is_some(), "seed {seed}: no decision in {} steps", run.steps);
        rounds.push(run.rounds);
    }
    rounds.sort_unstable();
    println!("rounds to the decision: {rounds:?}");
    assert!(rounds.first() < rounds.last(), "the number of rounds is a distribution");
}

#[test]
fn bounded_delays_lead_to_a_decision_even_if_the_bound_is_unknown() {
    for delay_ms in [1, TIMEOUT_MS / 4, TIMEOUT_MS, 10 * TIMEOUT_MS] {
        for seed in 0..50 {
            let decided = with_timeouts(
                TWO,
                seed,
                Duration::from_millis(delay_ms),
                Duration::from_millis(1_000 * (delay_ms + TIMEOUT_MS)),
            );
            assert!(decided.is_some(), "delay {delay_ms} ms, seed {seed}");
        }
    }
}

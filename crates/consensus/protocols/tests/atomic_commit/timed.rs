//! Runs in which messages arrive in time. Three-phase commit then survives crashes and does not block, but
//! a partition splits it.

use super::party::{COORDINATOR, Party, ThreePhase, TwoPhase};
use super::subject::Limits;
use super::world::{World, account, transfer};
use crate::driver::simulated::{Run, each_seed};
use std::time::Duration;
use synod_protocols::types::NodeId;
use synod_sim::Script;
use synod_sim::script::Action;

/// Returns a script without faults. Three-phase commit waits for 200 ms, which is always enough.
fn timely(seed: u64, banks: u64) -> Script {
    let timing = "transport datagrams\nlatency 1ms..40ms\ndisk 0ms";
    format!("synod-script 1\nnodes {}\nseed {seed}\n{timing}", banks + 1).parse().expect("a script")
}

/// Advances the time by a random span below `millis`.
fn pass_up_to<P: Party>(run: &mut Run<'_, World<P>>, millis: u64) {
    let span = Duration::from_micros(run.rng.below(millis * 1_000));
    run.pass(span);
}

/// Starts a random transfer between two different banks, if the coordinator is up.
fn ask<P: Party>(run: &mut Run<'_, World<P>>, banks: u64) {
    run.at(COORDINATOR, |world, rng| {
        let from = 1 + rng.below(banks);
        let to = 1 + (from + rng.below(banks - 1)) % banks;
        world.run_txn(COORDINATOR, &transfer(&account(NodeId(from)), &account(NodeId(to)), rng.below(30)))
    });
}

/// Crashes and restarts machines at random moments during transfers. At the end all are up. Returns the
/// number of commits.
fn crashes<P: Party>(seed: u64) -> u64 {
    let banks = 2 + seed % 3;
    let script = timely(seed, banks);
    let mut run = Run::new(&script, World::<P>::new(banks, Limits::default()));
    for _ in 0..10 {
        pass_up_to(&mut run, 500);
        let id = run.any();
        let is_up = run.world().network.is_up(id);
        match run.rng.chance(3, 5) {
            true => ask(&mut run, banks),
            false => run.inject(if is_up { Action::Crash } else { Action::Restart }, id),
        }
    }
    run.act(&Action::Recover);
    run.pass(Duration::from_secs(60));
    let world = run.world();
    assert!(world.is_quiet(), "NO PROGRESS: a minute after the last crash a lock is held");
    world.check_money();
    world.oracle.commits
}

#[test]
fn three_phase_commit_keeps_its_promises_under_crashes() {
    let mut commits = 0;
    let is_whole = each_seed(3_000, |seed| commits += crashes::<ThreePhase>(seed));
    println!("3pc under crashes: {commits} commits");
    assert!(!is_whole || commits > 3_000);
}

/// Runs one transfer, and crashes its coordinator permanently at a random moment. Returns true if locks are
/// still held after ten seconds.
fn coordinator_dies<P: Party>(seed: u64) -> bool {
    let script = timely(seed, 3);
    let mut run = Run::new(&script, World::<P>::new(3, Limits::default()));
    ask(&mut run, 3);
    pass_up_to(&mut run, 200);
    run.inject(Action::Crash, COORDINATOR);
    run.pass(Duration::from_secs(10));
    !run.world().is_quiet()
}

#[test]
fn two_phase_commit_blocks_when_the_coordinator_dies_and_three_phase_commit_does_not() {
    let blocked = |run: fn(u64) -> bool| (0..500).filter(|seed| run(*seed)).count();
    let two = blocked(coordinator_dies::<TwoPhase>);
    let three = blocked(coordinator_dies::<ThreePhase>);
    println!("of 500 deaths of the coordinator, {two} blocked 2pc, {three} blocked 3pc");
    assert!(two > 50, "the deaths were not at the right moments");
    assert_eq!(three, 0);
}

/// Runs one transfer, and isolates one machine for some seconds from a random moment on. Returns true if two
/// machines decide differently.
fn is_split_by_a_partition<P: Party>(seed: u64) -> bool {
    let script = timely(seed, 2);
    let mut run = Run::new(&script, World::<P>::new(2, Limits::default()));
    run.world().oracle.is_split_allowed = true;
    ask(&mut run, 2);
    pass_up_to(&mut run, 200);
    let alone = run.any();
    run.inject(Action::Isolate, alone);
    run.pass(Duration::from_secs(5));
    run.act(&Action::HealAll);
    run.pass(Duration::from_secs(15));
    run.world().oracle.is_split
}

#[test]
fn a_partition_splits_three_phase_commit_and_not_two_phase_commit() {
    let split = |run: fn(u64) -> bool| (0..2_000).find(|seed| run(*seed));
    assert!(split(is_split_by_a_partition::<ThreePhase>).is_some(), "three-phase commit must split");
    assert_eq!(split(is_split_by_a_partition::<TwoPhase>), None, "two-phase commit must not split");
}

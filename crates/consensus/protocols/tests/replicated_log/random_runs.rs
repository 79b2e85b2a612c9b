//! Seeded random runs of every replicated log: see [`super::random`] and [`super::schedules`].

use super::random::{Totals, drive};
use super::schedules;
use crate::driver::simulated::each_seed;
use synod_protocols::log::ReplicatedLog;
use synod_protocols::multi_paxos::MultiPaxos;
use synod_protocols::raft::Raft;
use synod_protocols::viewstamped::Viewstamped;
use synod_protocols::zab::Zab;

const OTHER_SEED: &str = "the seed no longer reaches the test's situation, so find one that does";

#[test]
fn random_runs_of_raft_are_safe_and_recover() {
    campaign::<Raft>();
}

#[test]
fn random_runs_of_multi_paxos_are_safe_and_recover() {
    campaign::<MultiPaxos>();
}

#[test]
fn random_runs_of_viewstamped_are_safe_and_recover() {
    campaign::<Viewstamped>();
}

#[test]
fn random_runs_of_zab_are_safe_and_recover() {
    campaign::<Zab>();
}

#[test]
fn random_schedules_of_raft_are_safe_and_recover() {
    scheduled::<Raft>();
}

#[test]
fn random_schedules_of_multi_paxos_are_safe_and_recover() {
    scheduled::<MultiPaxos>();
}

#[test]
fn random_schedules_of_viewstamped_are_safe_and_recover() {
    scheduled::<Viewstamped>();
}

#[test]
fn random_schedules_of_zab_are_safe_and_recover() {
    scheduled::<Zab>();
}

#[test]
fn a_member_catches_up_on_thousands_of_no_ops_in_the_smallest_messages() {
    let backlog = drive::<MultiPaxos>(4_162_855, &mut Totals::default());
    assert!(backlog.limits.message_bytes_max == 1 && backlog.no_ops >= 2_000, "{OTHER_SEED}: {backlog:?}");
}

#[test]
fn a_removed_member_of_zab_does_not_keep_a_lagging_one_from_the_leader() {
    assert!(schedules::drive::<Zab>(41_653_849).has_missed_removal, "{OTHER_SEED}");
}

#[test]
fn multi_paxos_works_off_a_long_queue_one_slot_at_a_time() {
    let backlog = drive::<MultiPaxos>(41_644_769, &mut Totals::default());
    assert!(backlog.limits.alpha == 1 && backlog.commands >= 100, "{OTHER_SEED}: {backlog:?}");
}

fn campaign<P: ReplicatedLog>() {
    let mut total = Totals::default();
    let is_whole = each_seed(80, |seed| _ = drive::<P>(seed, &mut total));
    println!("{}: {total:?}", P::NAME);
    let Totals { crashes, committed, reads, elections, changes, snapshots, damaged, .. } = total;
    let least = [crashes, committed, reads, elections, changes, snapshots, damaged].into_iter().min();
    let has_leases = [Raft::NAME, Viewstamped::NAME].contains(&P::NAME);
    assert!(!is_whole || has_leases == (total.leased > 0), "{} reads under a lease", total.leased);
    assert!(!is_whole || least > Some(5), "the runs did little");
}

fn scheduled<P: ReplicatedLog>() {
    let mut runs = 0;
    let mut elections = 0;
    let mut committed = 0;
    let is_whole = each_seed(1_000, |seed| {
        let reached = schedules::drive::<P>(seed);
        runs += 1;
        elections += reached.leaders;
        committed += reached.committed.0;
    });
    println!("{}: {runs} runs, {elections} elections, {committed} committed entries", P::NAME);
    assert!(!is_whole || elections > 2 * runs && committed > 5 * runs, "the runs did little");
}

//! Measures how many bugs of the logs the default proofs find. No proof is told which bug to look for.

use crate::copies::{multi_paxos, raft, viewstamped, zab};
use crate::finder::plant;
use synod_sim::{Answer, Coverage, Proof, Search, SharedLog};

/// Number of states after which a search gives up, because a bug can make them infinite.
const STATES_MAX: usize = 1_500_000;

/// Returns the invariant that a bug violates in a proof.
fn violated(proof: &Proof, bug: &'static str, is_reduced: bool) -> Option<&'static str> {
    let watch = |coverage: &Coverage| coverage.states < STATES_MAX;
    let search =
        Search { audit_steps: 0, is_reduced, watch: &watch, on_thread: &|| plant(bug), ..Search::default() };
    match proof.check(&search).answer {
        Answer::Violated(found) => Some(found.broken.invariant),
        Answer::Holds | Answer::Incomplete(_) => None,
    }
}

/// Returns the invariant that a bug violates in the proof with this name.
pub fn violated_in<P: SharedLog>(case: &str, bug: &'static str) -> Option<&'static str> {
    violated(synod_sim::case(&Proof::of_log::<P>(), case).expect("it has this case"), bug, true)
}

/// Looks for each bug, and returns the number that were found.
fn measure<P: SharedLog>(bugs: &[(&'static str, &str)]) -> usize {
    let proofs = Proof::of_log::<P>();
    let is_found = |(bug, _): &&(&'static str, &str)| {
        let found = proofs.iter().find_map(|proof| Some((proof.case, violated(proof, bug, true)?)));
        println!("{}/{bug}: {found:?}", P::NAME);
        found.is_some()
    };
    bugs.iter().filter(is_found).count()
}

#[test]
#[ignore = "runs all proofs for each bug"]
fn the_proofs_find_as_many_bugs_as_the_manual_says() {
    let found = [
        measure::<raft::subject::Raft>(raft::BUGS),
        measure::<multi_paxos::subject::MultiPaxos>(multi_paxos::BUGS),
        measure::<zab::subject::Zab>(zab::BUGS),
        measure::<viewstamped::subject::Viewstamped>(viewstamped::BUGS),
    ];
    let documented = [14, 15, 8, 11];
    assert!(found.iter().zip(documented).all(|(found, least)| *found >= least), "only {found:?} were found");
}

#[test]
fn the_plain_search_finds_the_same_violations_as_the_reduced_one() {
    let proofs = Proof::of_log::<raft::subject::Raft>();
    for (bug, case, invariant) in
        [("acknowledged_before_sync", "first", "durability"), ("vote_forgotten", "duel", "election safety")]
    {
        let proof = synod_sim::case(&proofs, case).expect("it has this case");
        assert_eq!(
            [true, false].map(|is_reduced| violated(proof, bug, is_reduced)),
            [Some(invariant); 2],
            "{bug}"
        );
    }
}

//! Bugs of the logs that a bounded campaign of the simulator must find. Bugs that matter only in one rare
//! situation are searched for in scripts that create it.

use crate::copies::raft::subject::Raft;
use crate::copies::{multi_paxos, viewstamped, zab};
use crate::finder::plant;
use std::time::Instant;
use synod_protocols::log::ReplicatedLog;
use synod_sim::{Campaign, Failure, Fault, NoTrace, Script, Span, Swarm, run_with, swarm};

/// Kind of promise that a bug breaks.
enum Broken {
    Safety,
    Progress,
}

/// Seeds at which long searches last succeeded. A search begins there, and then tries all others.
const FIRST_SEEDS: [(&str, u64); 2] = [("pre_vote_clears_vote", 839), ("old_term_counted", 200)];

/// Runs seeds until one breaks a promise of this kind.
fn find(bug: &'static str, broken: Broken, nodes: u8, only: Option<Fault>, seeds_max: u64) {
    let common = Swarm { nodes, only, until: Span::secs(4), ..Swarm::default() };
    let began = Instant::now();
    plant(bug);
    let first = FIRST_SEEDS.iter().find(|(name, _)| *name == bug).map_or(0, |(_, seed)| *seed);
    for (tried, seed) in (first..seeds_max).chain(0..first).enumerate() {
        let outcome = run_with::<Raft>(&swarm(seed, &common), &mut NoTrace);
        let is_found = match broken {
            Broken::Safety => !outcome.verdict.safe,
            Broken::Progress => outcome.verdict.safe && outcome.verdict.live == Some(false),
        };
        if is_found {
            let failure = Failure::of(&common, &outcome).expect("a promise is broken");
            let seconds = began.elapsed().as_secs_f64();
            return println!("{bug}: found after {} seeds, {seconds:.2} s: {failure}", tried + 1);
        }
    }
    panic!("{bug}: not found in {seeds_max} seeds");
}

macro_rules! simulated {
    ($($(#[$attribute:meta])* $test:ident: $bug:ident, $nodes:literal, $only:expr, $seeds_max:literal;)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $test() {
            find(stringify!($bug), Broken::Safety, $nodes, $only, $seeds_max);
        })*
    };
}

simulated! {
    #[ignore = "a long campaign"]
    a_forgotten_vote_is_found: vote_forgotten, 3, Some(Fault::Duel), 300;
    #[ignore = "a long campaign"]
    a_vote_sent_before_it_is_on_disk_is_found: vote_before_sync, 3, Some(Fault::Duel), 400;
    a_pre_vote_that_clears_a_vote_is_found: pre_vote_clears_vote, 5, Some(Fault::Duel), 1200;
    an_entry_of_an_earlier_term_committed_by_counting_is_found: old_term_counted, 5, Some(Fault::Figure8), 1000;
    a_read_without_confirmed_leadership_is_found: read_unconfirmed, 5, Some(Fault::Deposed), 200;
    an_acknowledgement_before_the_sync_is_found: acknowledged_before_sync, 5, None, 400;
    a_leader_that_does_not_wait_for_its_own_disk_is_found: own_disk_not_awaited, 5, None, 400;
    #[ignore = "a long campaign"]
    a_log_truncated_by_a_stale_append_is_found: stale_append_truncates, 5, None, 1500;
    a_voter_that_does_not_compare_logs_is_found: short_log_elected, 5, None, 400;
}

/// Looks for stale replies that are counted, in those of the first 400 seeds of `synod sim --seeds` that hold
/// replies back and have no other fault.
fn find_stale_replies<P: ReplicatedLog>() {
    let common = Swarm { protocol: P::NAME.into(), ..Swarm::default() };
    let campaign = Campaign { draws_nodes: true, ..Campaign::new(common, 0..400) };
    for bug in ["stale_vote_counted", "stale_acknowledgement_counted"] {
        plant(bug);
        let drawn = campaign.seeds.clone().map(|seed| campaign.draw(seed));
        let mut scripts =
            drawn.filter(|drawn| drawn.faults == [Fault::StaleReplies]).map(|drawn| drawn.script);
        let found = scripts.find(|script| !run_with::<P>(script, &mut NoTrace).verdict.safe);
        let script = found.unwrap_or_else(|| panic!("{}/{bug}: not found", P::NAME));
        println!("{}/{bug}: found by seed {}", P::NAME, script.seed);

        plant("");
        let outcome = run_with::<P>(&script, &mut NoTrace);
        assert!(outcome.passed(), "the script fails without {bug}, too: {outcome}");
    }
}

#[test]
fn stale_replies_that_raft_counts_are_found() {
    find_stale_replies::<Raft>();
}

#[test]
fn stale_replies_that_multi_paxos_counts_are_found() {
    find_stale_replies::<multi_paxos::subject::MultiPaxos>();
}

#[test]
fn stale_replies_that_zab_counts_are_found() {
    find_stale_replies::<zab::subject::Zab>();
}

#[test]
fn stale_replies_that_viewstamped_replication_counts_are_found() {
    find_stale_replies::<viewstamped::subject::Viewstamped>();
}

#[test]
fn a_voter_that_does_not_offer_its_longer_log_stalls_a_constrained_election() {
    find("longer_log_not_offered", Broken::Progress, 5, Some(Fault::Constrained), 40);
}

#[test]
fn messages_that_multiply_stop_the_run() {
    let script: Script = "synod-script 1\nnodes 5\nfor 3s\ntransport datagrams\nlatency 100us\n\
        message-bytes 1\nclients 1 every 10ms keys 4 mix put:1\nat 500ms crash n3\n\
        at 1500ms duplicate 50%\nat 1500ms restart n3\nat 1500ms topology constrained n3"
        .parse()
        .expect("the script parses");
    let outcome = run_with::<Raft>(&script, &mut NoTrace);
    assert!(outcome.passed(), "{outcome}");
    plant("repeated_part_asks_again");
    let outcome = run_with::<Raft>(&script, &mut NoTrace);
    let promises: Vec<_> = outcome.verdict.violations.iter().map(|violation| &violation.promise).collect();
    assert_eq!(promises, [&"messages are bounded"], "{outcome}");
}

//! Bugs of atomic commit.

#[path = "../../../../consensus/protocols/tests/atomic_commit/party.rs"]
mod party;
#[path = "../../../../consensus/protocols/tests/atomic_commit/random.rs"]
mod random;
#[path = "../../../../consensus/protocols/tests/atomic_commit/script.rs"]
mod script;
#[path = "../../../../consensus/protocols/tests/atomic_commit/world.rs"]
mod world;

use crate::copies::commit::subject;
use crate::finder::Finder;
use party::TwoPhase;

fn seeds(max: u64) -> Finder {
    Finder::Seeds(max, |seed| random::drive::<TwoPhase>(seed, &mut random::Totals::default()))
}

fn script(name: &'static str) -> Finder {
    Finder::Script("atomic_commit/scripts", name, script::run::<TwoPhase>)
}

planted! { commit {
    below_the_floor_begins: script("2pc-late-prepare-below-the-floor"),
    commit_with_a_vote_missing: seeds(200),
    decision_before_sync: script("2pc-decision-before-anybody-hears-it"),
    decision_not_logged: script("2pc-decision-survives-the-coordinator"),
    epoch_used_again: script("2pc-restart-begins-a-new-epoch"),
    fence_forgotten: script("2pc-fence-survives-a-restart"),
    impatient_participant: script("2pc-blocks-when-the-coordinator-dies"),
    late_prepare_begins_again: seeds(200),
    lost_work_is_not_noticed: script("2pc-lost-work-is-noticed"),
    never_voted_is_committed: seeds(200),
    not_found_is_committed: script("2pc-not-found-is-not-committed"),
    one_phase_refusal_forgotten: script("2pc-one-phase-refusal-is-remembered"),
    read_only_never_voted: script("2pc-read-only-does-not-say-never-voted"),
    read_only_too_early: seeds(200),
    refusal_is_forgotten: script("2pc-cooperative-refusal"),
    stale_coordinator_obeyed: script("2pc-stale-coordinator-is-fenced"),
    yes_before_sync: script("2pc-yes-after-its-sync"),
    yes_forgotten: seeds(200),
} }

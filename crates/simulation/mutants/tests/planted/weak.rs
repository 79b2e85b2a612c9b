//! Bugs of causal and eventual replication.

#[path = "../../../../consensus/protocols/tests/weak/random.rs"]
mod random;
#[path = "../../../../consensus/protocols/tests/weak/script.rs"]
mod script;
#[path = "../../../../consensus/protocols/tests/weak/world.rs"]
mod world;

use crate::copies::weak::subject;
use crate::finder::Finder;
use subject::{Causal, Eventual};

fn causal(max: u64) -> Finder {
    Finder::Seeds(max, |seed| random::drive::<Causal>(seed, &mut random::Totals::default()))
}

fn eventual(max: u64) -> Finder {
    Finder::Seeds(max, |seed| random::drive::<Eventual>(seed, &mut random::Totals::default()))
}

fn script(name: &'static str) -> Finder {
    Finder::Script("weak/scripts", name, script::run)
}

planted! { weak {
    acknowledged_before_sync: script("nothing-is-heard-before-its-sync"),
    came_meanwhile_stays: script("what-came-meanwhile-was-removed"),
    clock_runs_back: script("clock-set-back-while-down"),
    damage_is_forgotten: script("damaged-newcomer-abstains"),
    damage_is_served: script("damaged-member-abstains"),
    dot_used_again: script("names-are-not-used-again"),
    early_ones_block: script("early-ones-do-not-block-what-they-wait-for"),
    full_disk_takes_writes: script("full-disk-and-room-again"),
    full_for_ever: script("full-disk-and-room-again"),
    last_to_arrive_wins: eventual(10),
    newcomer_writes_at_once: script("newcomer-catches-up-first"),
    old_origin_is_assumed: script("token-keeps-a-lost-update"),
    parts_are_mixed: script("parts-of-two-answers"),
    parts_ignore_the_digest: script("parts-around-a-removed-tombstone"),
    removal_is_forgotten: script("removal-before-its-addition"),
    report_not_awaited: script("tombstone-waits-for-what-the-others-had-seen"),
    shown_before_its_causes: script("effects-after-causes"),
    token_ignored: causal(10),
    token_lacks_merged_updates: script("token-after-a-merge"),
    token_not_sealed: script("forged-token"),
    tombstone_too_early: eventual(30),
} }

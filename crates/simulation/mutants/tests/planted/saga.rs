//! Bugs of sagas.

#[path = "../../../../consensus/protocols/tests/saga/random.rs"]
mod random;
#[path = "../../../../consensus/protocols/tests/saga/script.rs"]
mod script;
#[path = "../../../../consensus/protocols/tests/saga/world.rs"]
mod world;

use crate::copies::saga::subject;
use crate::finder::Finder;

fn seeds(max: u64) -> Finder {
    Finder::Seeds(max, |seed| random::drive(seed, &mut random::Totals::default()))
}

fn script(name: &'static str) -> Finder {
    Finder::Script("saga/scripts", name, script::run)
}

planted! { saga {
    action_after_compensation: script("compensation-overtakes-action"),
    backward_forgotten: script("orchestrator-goes-on-backward"),
    compensation_twice: script("duplicates"),
    compensation_without_action: script("compensation-overtakes-action"),
    done_twice: script("duplicates"),
    early_approval_lost: script("approval-is-early"),
    floor_too_high: seeds(100),
    own_output_forgotten: script("own-output-to-its-compensation"),
    predecessor_made_no_attempt: script("rejection-after-a-restart"),
    service_floor_too_high: script("floor-of-each-service"),
    started_not_logged: script("started-is-durable-first"),
    timeout_is_a_failure: script("given-up-step-is-undone-too"),
    undone_in_any_order: script("reverse-order"),
    undone_past_the_pivot: script("pivot"),
} }

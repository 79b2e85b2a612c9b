//! Shrinking: the result breaks the same promise, and no line of it can be removed.

use crate::copies::raft::subject::Raft;
use crate::finder::plant;
use synod_sim::script::{Action, Timed};
use synod_sim::{Fault, NoTrace, Script, Span, Story, Swarm, broken, run_with, shrink, swarm};

/// Returns the first script that breaks a safety promise of a protocol with a planted bug.
fn failing(nodes: u8, only: Option<Fault>) -> Script {
    let common = Swarm { nodes, only, until: Span::secs(4), ..Swarm::default() };
    let scripts = (0..1000).map(|seed| swarm(seed, &common));
    let mut failing = scripts.filter(|script| !run_with::<Raft>(script, &mut NoTrace).verdict.safe);
    failing.next().expect("the mistake is found")
}

fn shrinks(original: &Script, actions_max: usize) -> Script {
    let promise = broken(&run_with::<Raft>(original, &mut NoTrace)).expect("it fails");
    let shrunk =
        shrink(original, |script| run_with::<Raft>(script, &mut NoTrace), |_, _| true).expect("it fails");
    let small = shrunk.script;
    assert_eq!(shrunk.promise, promise);
    assert_eq!(broken(&run_with::<Raft>(&small, &mut NoTrace)), Some(promise), "{small}");
    assert!(small.actions.len() <= actions_max, "{} actions are left:\n{small}", small.actions.len());
    for at in 0..small.actions.len() {
        let mut less = small.clone();
        less.actions.remove(at);
        let still = broken(&run_with::<Raft>(&less, &mut NoTrace));
        assert_ne!(still, Some(promise), "line {at} is not needed:\n{small}");
    }
    println!("{} runs: {} actions of {}\n{small}", shrunk.runs, small.actions.len(), original.actions.len());
    small
}

#[test]
#[ignore = "a long campaign"]
fn a_forgotten_vote_is_told_in_a_few_lines() {
    plant("vote_forgotten");
    let small = shrinks(&failing(3, Some(Fault::Duel)), 14);
    let mut story = Story::default();
    let outcome = run_with::<Raft>(&small, &mut story);
    let text = story.text(&outcome);
    assert!(text.contains("is violated") && text.contains("crash"), "{text}");
    let html = story.html(&outcome);
    assert!(html.contains("<svg") && html.contains("class=broken") && !html.contains("http://127"), "{html}");
}

#[test]
fn an_acknowledgement_before_the_sync_needs_almost_nothing() {
    plant("acknowledged_before_sync");
    let small = shrinks(&failing(5, None), 3);
    assert!(small.nodes <= 3 && small.clients.is_none(), "{small}");
}

#[test]
fn a_script_that_breaks_nothing_is_not_shrunk() {
    let crash = Timed { at: Span::secs(1), action: Action::Crash(synod_sim::script::Target::Leader) };
    let script = Script { actions: vec![crash], until: Span::secs(3), ..Script::default() };
    let run = |script: &Script| synod_sim::run(script, &mut NoTrace).expect("the protocol is known");
    assert!(shrink(&script, run, |_, _| true).is_none());
}

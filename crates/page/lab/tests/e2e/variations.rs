//! Runs of figures that the reader has changed.

use crate::essay::{LAPTOP, PHONE, figure, open};
use crate::figures::{all_figures, choose, open_at, pick, says, texts};
use crate::support::Served;
use serde_json::json;
use std::ops::Range;
use synod_testkit::browser::{Browser, Page};

/// Figures with a slider, and the outcomes of its moments in order: each with its sign, and a part of its
/// sentence.
const MOMENTS: &[(&str, &[(&str, &str)])] = &[
    ("replication", &[("–", "never told"), ("?", "never hears"), ("✓", "as Ann was told")]),
    ("duel", &[("?", "nothing is chosen"), ("✓", "red is chosen")]),
    ("frozen-holder", &[("✓", "$160"), ("✗", "$50 is lost")]),
    ("fencing", &[("✓", "$160"), ("–", "rejected")]),
    ("blocking", &[("–", "no money moved"), ("?", "Blocked"), ("✓", "Transferred")]),
    ("three-phases", &[("–", "no money moved"), ("✓", "Transferred")]),
    ("split-decision", &[("–", "no money moved"), ("✗", "but bank 2 aborted"), ("✓", "Transferred")]),
];

#[test]
fn a_slider_shows_the_outcome_of_each_moment_that_was_tried() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    all_figures(&mut page);
    for (name, outcomes) in MOMENTS {
        assert_eq!(texts(&mut page, name, ".moment [data-kind]"), [""; 0], "{name}");
        let said = page.evaluate(&format!("reader.sweep({})", figure(name))).to_string();
        let places: Vec<_> = outcomes.iter().map(|(_, words)| said.find(words)).collect();
        assert!(places[0].is_some() && places.is_sorted(), "{name}: {said}");
        let signs: String = outcomes.iter().map(|(sign, _)| *sign).collect();
        assert_eq!(texts(&mut page, name, ".moment [data-kind]").concat(), signs, "{name}: {said}");
    }
    page.assert_clean();
}

#[test]
fn a_click_crashes_a_node_and_a_choice_returns_to_the_story() {
    const NAME: &str = "election";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    assert_eq!(pick(&mut page, NAME, "n2"), "n1 leads term 1.", "the story's own crash is left out");
    assert!(pick(&mut page, NAME, "n1").starts_with("No two nodes"));
    assert!(pick(&mut page, NAME, "n2").contains("leads term 2"));
    assert!(choose(&mut page, NAME, "Crash the leader").starts_with("Two votes out of three"));
    page.assert_clean();
}

#[test]
fn a_decisive_message_leaves_a_trace_on_which_it_can_be_lost() {
    const NAME: &str = "election";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    let opening = says(&mut page, NAME);
    choose(&mut page, NAME, "Crash the leader");
    assert_eq!(texts(&mut page, NAME, ".trace text"), ["Vote for me", "Yes"]);

    page.click("[data-figure=election] .trace [data-tone=committed].label");
    assert_eq!(page.text(".menu button"), "Lose “Yes” from n3 to n2");
    page.press("Enter");
    page.evaluate("reader.settle()");
    assert!(says(&mut page, NAME).contains("leads term 3"), "{}", says(&mut page, NAME));
    assert_eq!(texts(&mut page, NAME, ".trace .lost"), ["Yes"]);

    assert_eq!(interrupt(&mut page, NAME, "Reset"), opening);
    assert_eq!(texts(&mut page, NAME, ".trace"), [""; 0]);
    page.assert_clean();
}

/// Chooses the first entry with this beginning in a figure's menu. Returns the caption afterwards.
fn interrupt(page: &mut Page, name: &str, entry: &str) -> String {
    page.evaluate(&format!("reader.interrupt({}, {})", figure(name), json!(entry)));
    says(page, name)
}

/// Figures that show a definition or a table, and the adversary, whose only control delays messages.
const WITHOUT_FAULTS: [&str; 11] = [
    "marks",
    "statement",
    "chat",
    "cache",
    "models",
    "properties",
    "quorums",
    "members",
    "users",
    "adversary",
    "approaches",
];

/// A figure, a choice, a fault, and a part of the outcome.
const FAULTS: &[(&str, &str, &str, &str)] = &[
    ("timestamps", "Send the claims", "Delay Ann’s claim on its way to n1", "Ann is told “taken”"),
    ("timestamps", "Send the claims", "Lose Ben’s claim on its way to n1", "never agree"),
    ("commit-wait", "Admit the uncertainty", "Set bank 2’s clock back", "at 17 misses the transfer at 19"),
    ("commit-wait", "Admit the uncertainty", "Delay Bob’s read", "as it must"),
    ("commit-wait", "Trust the clocks", "Delay Bob’s read", "only by luck"),
    ("no-protocol", "Bank 2 accepts", "Lose “credit”", "$100 is lost"),
    ("two-phases", "Bank 2 votes yes", "Lose “commit”", "Transferred"),
    ("saga", "Bank 2 refuses", "Delay “refund”", "Compensated"),
];

#[test]
fn every_run_can_be_interrupted_and_tells_the_outcome() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    let mut names = all_figures(&mut page);
    names.retain(|name| texts(&mut page, name, ".figure-interrupt:not([hidden])").is_empty());
    assert_eq!(names, WITHOUT_FAULTS);
    for (name, choice, fault, outcome) in FAULTS {
        choose(&mut page, name, choice);
        let said = interrupt(&mut page, name, fault);
        assert!(said.contains(outcome), "{name}, {fault}: {said}");
    }
    page.assert_clean();
}

#[test]
fn a_message_of_a_transfer_is_lost_by_a_click_and_the_lab_lists_that() {
    const NAME: &str = "no-protocol";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    choose(&mut page, NAME, "with Bob");
    choose(&mut page, NAME, "Bank 2 accepts");
    let reservation = ".prediction [data-shown] i:not([data-hidden])";
    assert_eq!(texts(&mut page, NAME, reservation), [""; 0]);

    page.click("[data-figure=no-protocol] .rung-grip");
    assert_eq!(page.text(".menu button"), "Lose “debit” from client to bank 1");
    page.press("Enter");
    page.evaluate("reader.settle()");
    assert_eq!(says(&mut page, NAME), "Not transferred: no money moved.");
    assert_eq!(texts(&mut page, NAME, reservation), ["Your own run may differ."]);

    page.click("[data-figure=no-protocol] .figure-lab");
    page.wait_for("the fault", "document.querySelector('.fault-list .remove') !== null");
    assert!(page.text(".fault-list").contains("“debit” from client to bank 1 is lost (no protocol)"));
    page.assert_clean();
}

#[test]
fn random_faults_break_no_figure() {
    disturb(0..1);
}

#[test]
#[ignore = "takes minutes; `.ci/nightly` runs it"]
fn many_random_faults_break_no_figure() {
    disturb(1..8);
}

/// Injects three faults into every figure that offers any. The seeds are fixed, so the test replays itself.
fn disturb(rounds: Range<usize>) {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, PHONE, "chapter");
    let mut names = all_figures(&mut page);
    names.retain(|name| !texts(&mut page, name, ".figure-interrupt:not([hidden])").is_empty());
    assert!(names.len() > 20, "{names:?}");
    for round in rounds {
        for (i, name) in names.iter().enumerate() {
            let seed = 7919 * (round * names.len() + i);
            assert_eq!(page.evaluate(&format!("reader.disturb({}, {seed}, 3)", figure(name))), "", "{name}");
            page.assert_clean();
        }
    }
}

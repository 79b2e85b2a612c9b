//! The challenge about FLP, with its graph.

use crate::essay::{LAPTOP, open};
use crate::play::IS_EXPLAINED;
use crate::support::Served;
use synod_testkit::browser::{Browser, Page};

/// Delivers a message that keeps both decisions possible, or else lets the proposers time out in turn.
const SAFE_STEP: &str = "(() => { \
    const moves = document.querySelector('#playground .score').dataset.moves, \
        safe = [...document.querySelectorAll('#playground [data-step][data-mark=bivalent]')]; \
    const step = safe.find((one) => one.dataset.step[0] === 'd') ?? safe[moves % safe.length]; \
    step.dispatchEvent(new MouseEvent('click')); return moves })()";
/// Maximum number of moves to win the challenge.
const MOVES_MAX: usize = 60;

/// Wins the challenge with the marks of the graph alone.
pub(crate) fn stay_undecided(page: &mut Page) {
    for _ in 0..MOVES_MAX {
        let before = page.evaluate(SAFE_STEP);
        page.wait_for(
            "the move",
            &format!("document.querySelector('#playground .score').dataset.moves !== {before}"),
        );
        if page.evaluate(IS_EXPLAINED) == true {
            return;
        }
    }
    panic!("the challenge is not won: {}", page.text("#playground .score"));
}

/// Takes a step with the keyboard. Returns the description of the new configuration.
fn take(page: &mut Page, step: &str) -> String {
    let moves = "document.querySelector('.score').dataset.moves";
    let before = page.evaluate(moves);
    page.evaluate(&format!("document.querySelector('[data-step={step}]').focus()"));
    page.press("Enter");
    page.wait_for(step, &format!("{moves} !== {before}"));
    assert_eq!(page.evaluate("!!document.activeElement.closest('.picture')"), true, "focus after {step}");
    page.text(".score")
}

#[test]
fn a_decision_is_called_the_only_one_with_its_evidence_and_is_then_made() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "challenge/undecided");
    let mut bounds = String::new();
    for step in "d1 d2 d3 d4 d8 w1 d6 d9 d12 d13".split(' ') {
        let score = take(&mut page, step);
        assert!(!score.contains("only 0"), "after {step}: {score}");
        bounds += &page.text(".flp-graph");
    }
    assert!(take(&mut page, "d15").contains("decided: 1"));
    assert!(bounds.contains("only 1"), "{bounds}");
    for claim in bounds.split("only ").skip(1) {
        let evidence = &claim["0: ".len()..];
        assert!(evidence.starts_with("searched all ") || evidence.starts_with("a majority"), "{claim}");
    }
    assert_eq!(page.evaluate(IS_EXPLAINED), false, "a decision does not reach the goal");
    page.assert_clean();
}

#[test]
fn a_search_that_reached_its_limit_claims_no_only_decision() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "challenge/undecided");
    let steps = "w2 d3 w2 d2 d4 w2 w1 w1 w2 d16 d19 d18 w1 d9 d8 d13 d21 d0 w2 d31 d12 d14 w1 d23 w1";
    for step in steps.split(' ') {
        take(&mut page, step);
    }
    let choice = page.text("[data-step=d33]");
    assert!(choice.contains("unknown after 4000 configurations") && !choice.contains("only"), "{choice}");
    assert_eq!(page.text("[data-step=d33] .empty"), "?");
    assert_eq!(page.text("[data-step=d33] .value-0"), "0", "a schedule has reached this decision");
    page.assert_clean();
}

//! The figures of Paxos, elections, CAP and transfers: each choice shows the run that the course describes.

use crate::course::{Hand, IS_EXPLAINED, activate, open, wait_for_part};
use crate::page::hold;
use crate::support::Served;
use serde_json::json;
use synod_testkit::browser::{Browser, Page};

/// Opens a scene, and answers its question.
fn enter(page: &mut Page, place: &str) {
    page.evaluate(&format!("location.hash = '{place}'"));
    wait_for_part(page, place);
    activate(page, Hand::Mouse, ".question .answer");
}

/// Makes a choice. Returns the captions of all its events.
fn choose(page: &mut Page, choice: &str) -> String {
    activate(page, Hand::Mouse, &format!("[data-verb={choice}]"));
    page.wait_for(
        choice,
        &format!("document.querySelector('#learn .stepper').dataset.choice === '{choice}'"),
    );
    let captions = page.evaluate(
        "((slider) => Array.from({ length: Number(slider.max) + 1 }, (_, i) => { \
             slider.value = i; slider.dispatchEvent(new Event('input')); \
             return document.querySelector('#learn .playback-caption').textContent }).join(' ')) \
         (document.querySelector('#learn .playback input'))",
    );
    captions.as_str().expect("text").to_owned()
}

/// Returns the texts of all matching elements of the figure.
fn texts(page: &mut Page, selector: &str) -> Vec<String> {
    let all = format!("document.querySelector('#learn .figure').querySelectorAll({})", json!(selector));
    serde_json::from_value(page.evaluate(&format!("[...{all}].map((el) => el.textContent.trim())")))
        .expect("texts")
}

#[test]
fn a_proposer_adopts_a_reported_value_and_a_duel_ends_when_one_waits() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/8/2");
    enter(&mut page, "learn/8/2");
    assert_eq!(texts(&mut page, ".ballot-request b"), ["Prepare 1.n1", "Accept 1.n1"]);
    let captions = choose(&mut page, "play");
    assert!(captions.contains("n3 wants blue, but must propose red"), "{captions}");
    assert_eq!(texts(&mut page, "[data-acceptor=n3] > span"), ["promised 1.n3", "accepted red 1.n3"]);
    enter(&mut page, "learn/8/3");
    assert!(!choose(&mut page, "play").contains("chosen"));
    assert_eq!(texts(&mut page, ".refused span"), ["promised 1.n3", "promised 2.n1", "promised 2.n3"]);
    assert!(choose(&mut page, "other").ends_with("red is chosen."));
    page.assert_clean();
}

#[test]
fn each_election_marks_the_messages_in_which_its_protocol_differs() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/8/4");
    enter(&mut page, "learn/8/4");
    choose(&mut page, "play");
    for (protocol, marked) in [
        ("raft", "RequestVote term 2, refused term 2"),
        ("multi-paxos", "Prepare ballot 2.n2, Promise ballot 2.n2x=1"),
        ("zab", "Diff epoch 2, Propose epoch 2x=1, NewLeader epoch 2, Ack epoch 2"),
        ("viewstamped", "StartViewChange view 2, DoViewChange view 2"),
    ] {
        assert_eq!(
            texts(&mut page, &format!("[data-election={protocol}] [data-key] .arrow")).join(", "),
            marked
        );
    }
    assert_eq!(texts(&mut page, "[data-leads]"), ["n3", "n2", "n3", "n2"]);
    page.assert_clean();
}

#[test]
fn an_isolated_node_is_available_or_linearizable() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/4");
    enter(&mut page, "learn/4");
    for (choice, isolated, healed, verdict) in [
        ("answer", "Ann", "Ann", "✗ not linearizable, ✓ available, paid twice"),
        ("refuse", "bank", "Ben", "✓ linearizable, ✗ not available"),
    ] {
        choose(&mut page, choice);
        assert_eq!(texts(&mut page, "[data-copy] .value-tag"), [isolated, "Ben", "Ben"]);
        activate(&mut page, Hand::Mouse, "[data-verb=resume]");
        page.wait_for("the healed network", "document.querySelector('.cap-sides:not([data-split])')");
        assert_eq!(texts(&mut page, "[data-copy] .value-tag"), [healed; 3]);
        assert_eq!(texts(&mut page, ".cap-verdict li").join(", "), verdict);
    }
    page.assert_clean();
}

#[test]
fn a_choice_that_is_made_before_the_first_run_arrives_is_played() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/8/7");
    hold(&mut page, "/api/transfer");
    page.evaluate("location.hash = 'learn/10/2'");
    page.wait_for("the first request", "held.length === 1");
    activate(&mut page, Hand::Mouse, ".question .answer");
    activate(&mut page, Hand::Mouse, "[data-verb=other]");
    page.evaluate("release()");
    wait_for_part(&mut page, "learn/10/2");
    page.wait_for("the reason", IS_EXPLAINED);
    assert_eq!(texts(&mut page, ".playback-caption"), ["Not transferred: no money moved."]);
    page.assert_clean();
}

#[test]
fn each_transfer_has_the_events_and_balances_that_its_scene_describes() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/10");
    for (scene, choice, caption, (a, b)) in [
        ("", "play", "The client receives “refused” from bank 2.", (0, 100)),
        ("/2", "play", "The coordinator receives “yes” from both banks.", (0, 200)),
        ("/2", "other", "“no” from bank 2. The coordinator decides to abort.", (100, 100)),
        ("/3", "play", "“decision?” from each other. It does not reach the coordinator.", (100, 100)),
        ("/3", "other", "Both banks receive “abort” from the coordinator.", (100, 100)),
        ("/4", "play", "Both banks receive “pre-commit”, sent before the coordinator crashed.", (0, 200)),
        ("/5", "play", "“pre-commit” from the coordinator. It does not reach bank 2.", (0, 100)),
        ("/5", "other", "Bank 1 has committed. Blocked: bank 2 still holds its lock.", (0, 100)),
        ("/6", "play", "“compensate” from the coordinator. A now has $100.", (100, 100)),
        ("/7", "play", "A now has $0, and B now has $200.", (0, 200)),
        ("/7", "other", "“no such account”", (100, 100)),
        ("/8", "play", "is elected leader", (0, 200)),
        ("/8", "other", "Blocked: both banks", (100, 100)),
    ] {
        if choice == "play" {
            enter(&mut page, &format!("learn/10{scene}"));
        }
        let captions = choose(&mut page, choice);
        assert!(captions.contains(caption), "{scene} {choice}: {captions}");
        let balances = [format!("A ${a}"), format!("B ${b}"), format!("${}", a + b)];
        assert_eq!(texts(&mut page, "[data-balance]"), balances, "{scene} {choice}");
    }
    enter(&mut page, "learn/10/9");
    page.wait_for("the reason", IS_EXPLAINED);
    assert_eq!(texts(&mut page, "[data-head^=Messages]")[0], page.text("#learn .answer[data-mark=right]"));
    page.assert_clean();
}

#[test]
fn an_answer_is_marked_only_beside_a_frame_that_shows_it() {
    const MARKS: &str = "document.querySelectorAll('.answer[data-mark], .guess').length";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/10/2");
    // The answer is that A keeps its $100 after a no.
    enter(&mut page, "learn/10/2");
    for (choice, balance, marks) in [("play", "A $0", 0), ("other", "A $100", 2)] {
        choose(&mut page, choice);
        assert_eq!(texts(&mut page, "[data-balance=a]"), [balance]);
        assert_eq!(page.evaluate(MARKS), marks, "{choice}");
    }
    page.press(",");
    assert_eq!(page.evaluate(MARKS), 0);
    page.assert_clean();
}

#[test]
fn timestamps_alone_give_wrong_answers_which_a_log_or_commit_wait_prevents() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/6/4");
    for (place, answers) in [
        ("learn/6/4", ["✗ tells Ben “it’s yours”", "tells Ann “it’s yours”"]),
        ("learn/6/5", ["tells Ann “it’s yours”", "tells Ben “it’s taken”"]),
    ] {
        enter(&mut page, place);
        choose(&mut page, "play");
        assert_eq!(texts(&mut page, ".ordering-step b"), answers);
    }
    enter(&mut page, "learn/10/10");
    assert!(choose(&mut page, "play").ends_with("11. ✗ That is before 14, so he misses the transfer."));
    assert!(choose(&mut page, "other").ends_with("25. ✓ That is after 19, so he sees the transfer."));
    page.assert_clean();
}

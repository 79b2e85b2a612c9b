//! The landing view, the challenges and the live cluster.

use crate::essay::{LAPTOP, go, open};
use crate::support::{Served, with_puppet};
use serde_json::{Value, json};
use std::ops::Range;
use synod_testkit::browser::{Browser, Page};

/// A move of the reader.
#[derive(Clone, Copy)]
enum Move {
    /// Presses the button with this text.
    Press(&'static str),
    /// Crashes or restarts a node.
    Node(&'static str),
    /// Adds a fault to a transfer: its machine, its kind and its time.
    Fault([&'static str; 3]),
    StayUndecided,
}
use Move::{Fault, Node, Press, StayUndecided};

/// All parts of the challenges in order, with the moves that their hints or right answers suggest.
const PARTS: &[(&str, &[Move])] = &[
    ("lost-write", &[Press("A majority has it on disk first")]),
    ("lost-write/2", &[Press("Write $200"), Press("Cut the power of all"), Press("Restart n2 and n3")]),
    ("two-leaders", &[Press("Each node votes once in a term")]),
    ("two-leaders/2", &[Node("n2"), Node("n2"), Press("Let n3 ask for votes")]),
    ("undecided", &[StayUndecided]),
    ("stale-read", &[Press("It must ask a majority first")]),
    ("stale-read/2", &[Press("Cut n1 off"), Press("Write $200 at n2"), Press("Read at n1")]),
    ("blocked", &[Fault(["c", "crash", "70"])]),
    ("split", &[Fault(["b2", "cut", "110"])]),
    ("lost-money", &[Press("A bank that has voted yes waits for the decision")]),
    ("lost-money/2", &[Fault(["c", "crash", "60"])]),
];

const SMALL_PHONE: (u32, u32) = (360, 640);
const PLAY: &str = "document.getElementById('playground')";
pub(crate) const IS_EXPLAINED: &str = "document.querySelector('.reason p') !== null";

fn make(page: &mut Page, next: Move) {
    match next {
        Press(label) => drop(page.evaluate(&format!("reader.choose({PLAY}, {})", json!(label)))),
        Node(id) => {
            let moment = "document.querySelector('.picture').dataset.t";
            let before = page.evaluate(moment);
            page.evaluate(&format!("document.querySelector('#playground [data-node={id}]').focus()"));
            page.press("Enter");
            page.wait_for("the effect", &format!("{moment} !== {before}"));
        }
        Fault(values) => {
            for (name, value) in ["machine", "fault", "time"].iter().zip(values) {
                page.evaluate(&format!(
                    "document.querySelector('#playground [name={name}]').value = '{value}'"
                ));
            }
            make(page, Press("Add"));
        }
        StayUndecided => crate::flp::stay_undecided(page),
    }
}

/// Waits until an element shows this text.
fn wait_for_text(page: &mut Page, selector: &str, text: &str) {
    let element = format!("document.querySelector('#playground {selector}')");
    let shows = format!("{element}.checkVisibility() && {element}.textContent.includes({})", json!(text));
    page.wait_for(text, &shows);
}

#[test]
fn each_challenge_is_won_by_following_its_hints() {
    let browser = Browser::start();
    let lab = Served::start();
    for screen in [LAPTOP, SMALL_PHONE] {
        let mut page = open(&browser, &lab, screen, "challenge/lost-write");
        for (name, moves) in PARTS {
            page.wait_for(name, &format!("{PLAY}.dataset.ready === '#challenge/{name}'"));
            for next in *moves {
                assert_eq!(page.evaluate(IS_EXPLAINED), false, "{name} is won too early");
                make(&mut page, *next);
            }
            page.wait_for(
                name,
                "/^(That is right|You have)/.test(document.querySelector('.reason').innerText)",
            );
            assert_eq!(page.evaluate(&format!("reader.flaw({PLAY})")), "", "{name} on {screen:?}");
            let reason = page.evaluate("document.querySelector('.reason').getBoundingClientRect().toJSON()");
            let edges = [&json!(0), &reason["top"], &reason["bottom"], &json!(screen.1)].map(Value::as_f64);
            assert!(edges.is_sorted(), "the win of {name} is off the screen: {edges:?}");
            assert_eq!(page.evaluate("document.documentElement.scrollWidth"), screen.0, "{name}");
            page.picture(&format!("{}-{}", name.replace('/', "-"), screen.0));
            page.click(".challenge-ways .way");
        }
        page.wait_for("the lab", "document.getElementById('lab').dataset.place === 'sim'");
        page.assert_clean();
    }
}

#[test]
fn clicks_on_the_nodes_lose_a_write_too_and_only_start_again_forgets_the_win() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "challenge/lost-write/2");
    make(&mut page, Press("Write $200"));
    let unsaved = "[...document.querySelectorAll('.logs [data-state=memory]')].map((one) => one.closest('tr').dataset.log)";
    assert_eq!(page.evaluate(unsaved), json!(["n2", "n3"]));
    for next in [Node("n2"), Node("n3"), Node("n1"), Press("Restart n2 and n3"), Press("Wait")] {
        make(&mut page, next);
    }
    wait_for_text(&mut page, ".reason", "You have reached the goal");

    go(&mut page, "challenge/two-leaders");
    page.evaluate("history.back()");
    wait_for_text(&mut page, ".reason", "You have reached the goal");
    page.wait_for("the same run", "document.querySelector('#playground .crashed[data-node=n1]') !== null");
    make(&mut page, Press("Start again"));
    assert_eq!(page.evaluate(IS_EXPLAINED), false);
    page.assert_clean();
}

#[test]
fn the_obvious_first_move_is_a_dead_end_with_a_way_back() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "");
    for (name, first) in [("two-leaders/2", "Let n3 ask for votes"), ("stale-read/2", "Write $200 at n2")] {
        go(&mut page, &format!("challenge/{name}"));
        make(&mut page, Press(first));
        wait_for_text(&mut page, ".todo", "This can no longer succeed");
        make(&mut page, Press("Take back the last move"));
        let (_, moves) = PARTS.iter().find(|(part, _)| *part == name).expect("a part");
        moves.iter().for_each(|next| make(&mut page, *next));
        wait_for_text(&mut page, ".reason", "You have reached the goal");
    }
    page.assert_clean();
}

#[test]
fn one_blocked_bank_does_not_reach_the_goal_of_two() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "challenge/blocked");
    make(&mut page, Fault(["b1", "cut", "60"]));
    wait_for_text(&mut page, ".todo", "Not yet.");
    page.assert_clean();
}

#[test]
fn random_moves_end_in_a_win_a_way_to_one_or_a_stated_dead_end() {
    wander(0..1, 8);
}

#[test]
#[ignore = "takes minutes; `.ci/nightly` runs it"]
fn many_random_moves_break_no_challenge() {
    wander(1..4, 24);
}

/// Makes random moves in every part. The seeds are fixed, so the test replays itself.
fn wander(rounds: Range<usize>, moves: usize) {
    let browser = Browser::start();
    let lab = Served::start();
    for round in rounds {
        let mut page = open(&browser, &lab, LAPTOP, "");
        for (i, (name, hinted)) in PARTS.iter().enumerate() {
            let seed = 7919 * (round * PARTS.len() + i);
            go(&mut page, &format!("challenge/{name}"));
            assert_eq!(
                page.evaluate(&format!("reader.wander({PLAY}, {seed}, {moves})")),
                "",
                "{name}, {seed}"
            );
            if !page.text("#playground .todo").starts_with("This can no longer succeed") {
                win(&mut page, name, hinted);
                assert_eq!(page.evaluate(IS_EXPLAINED), true, "{name}, {seed} is a silent dead end");
            }
            page.assert_clean();
        }
    }
}

/// Goes for the goal from wherever the reader is, without taking anything back.
fn win(page: &mut Page, name: &str, hinted: &[Move]) {
    /// Number of faults that replace all earlier ones of a transfer.
    const FAULTS_MAX: usize = 8;
    /// Number of turns after which the disks are fast again, and a leader is elected.
    const WAITS: usize = 20;
    if page.evaluate(IS_EXPLAINED) == true {
        return;
    }

    match hinted {
        [Fault(_)] => (0..FAULTS_MAX).for_each(|_| make(page, hinted[0])),
        _ if name == "lost-write/2" => {
            let crashed = "[...document.querySelectorAll('#playground .node.crashed')]";
            page.evaluate(&format!(
                "(async () => {{ for (const node of {crashed}) await reader.move({PLAY}, 'restart ' + node.dataset.node) }})()"
            ));
            (0..WAITS).for_each(|_| make(page, Press("Wait")));
            hinted.iter().for_each(|next| make(page, *next));
        }
        _ => match page.evaluate("document.querySelector('.picture').dataset.way").as_str() {
            Some(way) => way.split("; ").for_each(|label| {
                page.evaluate(&format!("reader.move({PLAY}, {})", json!(label)));
            }),
            None => hinted.iter().for_each(|next| make(page, *next)),
        },
    }
}

#[test]
fn the_landing_view_keeps_running_and_restarts_a_crashed_node() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(800, 700);
    page.open(&lab.url);
    page.wait_for("the view", &format!("{PLAY}.dataset.ready === ''"));
    // The key skips to the next caption, so that the test does not wait for the animation.
    let skip_to = |page: &mut Page, condition: &str| {
        let key = "new KeyboardEvent('keydown', { key: 'ArrowRight' })";
        let skip = format!("document.querySelector('.playback input').dispatchEvent({key})");
        page.wait_for(condition, &format!("!!({condition}) || !({skip} || true)"));
    };
    let click_n1 = |page: &mut Page| page.click("#playground [data-node=n1] .disc");

    skip_to(&mut page, "document.querySelector('.picture').dataset.t > 4e9");
    click_n1(&mut page);
    page.wait_for("the crash", "document.querySelector('#playground .node.crashed') !== null");
    skip_to(&mut page, "document.querySelector('.landing-todo').textContent.includes('$100 survived')");
    click_n1(&mut page);
    page.wait_for("the restart", "document.querySelector('#playground .follower[data-node=n1]') !== null");
    page.assert_clean();
}

#[test]
fn the_landing_view_says_why_a_lone_node_elects_no_leader() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "");
    make(&mut page, Node("n2"));
    make(&mut page, Node("n1"));
    wait_for_text(&mut page, ".landing-todo", "n1 and n2 are down. Click one to restart it");
    make(&mut page, Node("n2"));
    wait_for_text(&mut page, ".landing-todo", "$100 survived");
    page.assert_clean();
}

#[test]
fn the_live_view_kills_a_process_only_if_an_election_follows() {
    let browser = Browser::start();
    let (puppet, lab) = with_puppet();
    let mut page = open(&browser, &lab, LAPTOP, "live");
    wait_for_text(&mut page, ".run-says", "n1");
    for (node, result) in [
        ("n3", "n3 does not lead"),
        ("n1", "the others had a new leader"),
        ("n2", "no majority would be left"),
    ] {
        page.click(&format!("#playground [data-node={node}] .disc"));
        wait_for_text(&mut page, ".landing-todo", result);
    }
    assert_eq!(puppet.done.lock().expect("no panic").len(), 1);
    page.assert_clean();
}

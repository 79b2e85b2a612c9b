//! Other ways through the course: wrong answers, pauses, random moves, the essay, single figures and keys.
//!
//! A scene reports an error if a run contradicts its words, so `assert_clean` also checks the statements.

use crate::course::{Hand, IS_EXPLAINED, PARTS, activate, open, wait_for_part};
use crate::support::{Served, with_puppet};
use std::ops::Range;
use synod_testkit::browser::{Browser, Page};

const READER: &str = include_str!("reader.js");

/// The views of the lab, each with an element that shows that it is drawn.
const VIEWS: [(&str, &str); 6] = [
    ("sim", "#lab[data-place=sim] .node"),
    ("compare", "#compare .lane[data-leader]"),
    ("matrix", "#matrix [data-cell]"),
    ("verdicts", "#verdicts[data-judged]"),
    ("cap", "#cap[data-refused]"),
    ("transfer", "#transfer [data-rung]"),
];

fn go(page: &mut Page, place: &str) {
    page.evaluate(&format!("location.hash = '{place}'"));
    wait_for_part(page, place);
}

/// Returns the number of visible elements that match a selector.
fn visible(page: &mut Page, selector: &str) -> u64 {
    let all = format!("[...document.querySelectorAll(`{selector}`)]");
    page.evaluate(&format!("{all}.filter((el) => el.checkVisibility()).length")).as_u64().expect("a number")
}

#[test]
fn each_scene_is_explained_after_a_wrong_answer_and_pauses() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1000, 700, "");
    page.prefer("prefers-reduced-motion", "no-preference");
    page.evaluate(READER);
    for (place, actions) in PARTS.iter().filter(|(place, _)| place.starts_with("learn")) {
        go(&mut page, place);
        page.evaluate("reader.answerWrongly().then(reader.interrupt)");
        for action in *actions {
            match *action {
                "drag" => crate::course::drag(&mut page, Hand::Keyboard),
                _ => activate(&mut page, Hand::Keyboard, action),
            }
            page.evaluate("reader.interrupt()");
        }
        page.wait_for(place, IS_EXPLAINED);
        for mark in ["[data-mark=wrong][aria-pressed=true]", "[data-mark=right]"] {
            assert_eq!(visible(&mut page, &format!(".answer{mark}")), 1, "{mark} in {place}");
        }
        page.assert_clean();
    }
}

#[test]
fn random_moves_break_no_scene_and_keep_the_focus() {
    wander(0..1, 8);
}

#[test]
#[ignore = "takes minutes; `.ci/nightly` runs it"]
fn many_random_moves_break_no_scene() {
    wander(1..4, 24);
}

/// Makes random moves in every part. The seeds are fixed, so the test replays itself.
fn wander(rounds: Range<usize>, moves: usize) {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1000, 700, "");
    page.evaluate(READER);
    for round in rounds {
        for (i, (place, _)) in PARTS.iter().enumerate() {
            let seed = 7919 * (round * PARTS.len() + i);
            println!("#{place}, seed {seed}");
            go(&mut page, place);
            assert_eq!(page.evaluate(&format!("reader.wander({seed}, {moves})")), "");
            page.assert_clean();
        }
    }
}

#[test]
fn a_run_that_contradicts_its_scene_is_reported() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1000, 700, "learn/6");
    // The scene says that n3 is the slow one.
    page.evaluate(
        "const plain = fetch; onerror = (text) => { window.reported = text }; \
         fetch = (url, how) => plain(url, { ...how, body: how.body?.replace('disk n3', 'disk n2') }); 0",
    );
    activate(&mut page, Hand::Keyboard, ".answer");
    activate(&mut page, Hand::Keyboard, ".run-verbs .verb");
    page.wait_for("the error", "reported.includes('contradicts the scene “A write”')");
}

#[test]
fn the_essay_has_its_figures_and_quotations_and_prints_without_controls() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 390, 844, "");
    let figures = lab.get("/course/essay.md").body.matches("\n![").count() as u64;
    page.evaluate("location.hash = 'chapter'");
    // Each figure has a timeout of its own.
    for count in 1..=figures {
        let opened = "document.querySelectorAll('.figure[data-opened]').length";
        page.wait_for("the next figure", &format!("{opened} >= {count}"));
    }
    assert_eq!(visible(&mut page, ".chapter .figure:not(:empty)"), figures);

    let quotations = "[...document.querySelectorAll('.chapter details')]";
    page.evaluate(&format!("{quotations}.forEach((one) => one.open = true)"));
    page.wait_for(
        "the source code",
        &format!("{quotations}.every((one) => one.textContent.includes('fn '))"),
    );
    assert_eq!(
        page.evaluate("document.documentElement.scrollWidth"),
        page.evaluate("document.documentElement.clientWidth")
    );

    // A link within the essay scrolls, and draws nothing again.
    page.evaluate("window.first = document.querySelector('.chapter .figure'); 0");
    page.click(".chapter .omission-note a");
    page.wait_for(
        "the section",
        "document.activeElement.textContent.startsWith('Pre-vote') && first.isConnected",
    );
    assert_eq!(visible(&mut page, ".answer, #toast"), 0);
    page.call("Emulation.setEmulatedMedia", serde_json::json!({ "media": "print" }));
    assert_eq!(visible(&mut page, ".playback, .top"), 0);
    assert_eq!(page.evaluate("document.documentElement.scrollHeight > 10 * innerHeight"), true);
    page.assert_clean();
}

#[test]
fn a_figure_alone_fills_the_screen() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1920, 1080, "figure/3/2");
    assert_eq!(visible(&mut page, ".top, .answer"), 0);
    page.wait_for("a large picture", "document.querySelector('#learn .bars').clientHeight > innerHeight / 2");
    page.assert_clean();
}

#[test]
fn the_lab_leads_back_to_the_saved_progress() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1366, 768, "learn/1");
    activate(&mut page, Hand::Keyboard, ".answer");
    page.press("ArrowRight");
    wait_for_part(&mut page, "learn/1/2");
    page.evaluate("location.hash = 'matrix'");
    page.wait_for("the matrix", "document.querySelector('#matrix [data-cell]') !== null");
    page.reload();
    page.wait_for("the lab", "document.getElementById('lab').dataset.ready");
    assert_eq!(visible(&mut page, "main"), 1);
    page.click("#place-course");
    wait_for_part(&mut page, "learn/1/2");
    page.click(".step-foot button");
    assert_eq!(page.text(".contents [data-done]"), "Three properties");
    assert_eq!(visible(&mut page, ".contents :is([data-done], .glossary)"), 2);
    page.assert_clean();
}

#[test]
#[ignore = "needs axe-core, which `.ci/nightly` installs"]
fn axe_reports_nothing_serious_and_every_view_has_a_main_landmark() {
    const AXE: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/axe/node_modules/axe-core/axe.min.js");
    const SERIOUS: &str = "axe.run({ preload: false }).then(({ violations }) => violations \
        .filter(({ id, impact }) => /serious|critical/.test(impact) || /main/.test(id)) \
        .map(({ id, nodes }) => `${location.hash} ${id}: ${nodes[0].html.slice(0, 200)}\\n`).join(''))";
    let axe = std::fs::read_to_string(AXE).expect("run `npm install --no-save --prefix target/axe axe-core`");
    let browser = Browser::start();
    let (_puppet, lab) = with_puppet();
    let mut found = String::new();
    for (theme, width, height) in [("light", 1366, 768), ("dark", 390, 844)] {
        let mut page = open(&browser, &lab, width, height, "");
        page.evaluate(&format!("{axe};{READER}; document.documentElement.dataset.theme = '{theme}'"));
        for place in PARTS.iter().map(|(place, _)| *place).chain(["chapter", "figure/5/1"]) {
            go(&mut page, place);
            page.evaluate("reader.wander(1, 4)");
            found += page.evaluate(SERIOUS).as_str().expect("a text");
        }
        for (place, element) in VIEWS {
            page.evaluate(&format!("location.hash = '{place}'"));
            page.wait_for(place, &format!("document.querySelector('{element}') !== null"));
            found += page.evaluate(SERIOUS).as_str().expect("a text");
        }
    }
    assert!(found.is_empty(), "{found}");
}

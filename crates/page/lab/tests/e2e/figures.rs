//! The figures of the essay.
//!
//! A figure reports an error if a run contradicts one of its captions, so `assert_clean` checks the captions
//! of every run that a test has played.

use crate::essay::{LAPTOP, PHONE, figure, go, open};
use crate::page::hold;
use crate::support::{Served, with_puppet};
use serde_json::json;
use synod_testkit::browser::{Browser, Page};

/// Maximum height of a figure on a laptop, in pixels. It leaves room for the header and a paragraph.
const HEIGHT_MAX: u64 = 460;

/// Opens the essay at a figure.
pub(crate) fn open_at(browser: &Browser, lab: &Served, name: &str) -> Page {
    let mut page = open(browser, lab, LAPTOP, &format!("chapter/{name}"));
    wait_until_opened(&mut page, name);
    page
}

fn wait_until_opened(page: &mut Page, name: &str) {
    page.wait_for(name, &format!("{}.matches('[data-opened]')", figure(name)));
}

/// Presses a button of a figure. Returns the caption afterwards.
pub(crate) fn choose(page: &mut Page, name: &str, label: &str) -> String {
    page.evaluate(&format!("reader.choose({}, {})", figure(name), json!(label)));
    says(page, name)
}

pub(crate) fn says(page: &mut Page, name: &str) -> String {
    page.text(&format!("[data-figure={name}] .figure-says"))
}

/// Returns the texts of all matching elements of a figure.
pub(crate) fn texts(page: &mut Page, name: &str, selector: &str) -> Vec<String> {
    let all = format!("{}.querySelectorAll({})", figure(name), json!(selector));
    serde_json::from_value(page.evaluate(&format!("[...{all}].map((el) => el.textContent.trim())")))
        .expect("texts")
}

/// Waits until all figures of the essay have opened, and returns their names.
pub(crate) fn all_figures(page: &mut Page) -> Vec<String> {
    let names = page.evaluate("[...document.querySelectorAll('.figure')].map((one) => one.dataset.figure)");
    let names: Vec<String> = serde_json::from_value(names).expect("names");
    assert!(names.len() > 30, "{names:?}");
    for name in &names {
        wait_until_opened(page, name);
    }
    names
}

#[test]
fn every_figure_fits_on_a_laptop_and_each_of_its_runs_bears_out_its_captions() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    for name in all_figures(&mut page) {
        let height = page.evaluate(&format!("{}.offsetHeight", figure(&name)));
        assert!(height.as_u64().expect("a number") <= HEIGHT_MAX, "{name} is {height} px high");
        assert_eq!(page.evaluate(&format!("reader.explore({})", figure(&name))), "", "{name}");
        assert_eq!(
            page.evaluate(&format!("{}.offsetHeight", figure(&name))),
            height,
            "{name} moves the text"
        );
    }
    page.assert_clean();
}

#[test]
fn every_frame_of_every_figure_is_readable_on_a_phone() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, PHONE, "chapter");
    for name in all_figures(&mut page) {
        assert_eq!(page.evaluate(&format!("reader.explore({})", figure(&name))), "", "{name}");
    }
    page.assert_clean();
}

#[test]
fn a_run_that_contradicts_a_caption_is_reported() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "replication");
    // The captions say that n3 is the slow one.
    page.evaluate(
        "const plain = fetch; onerror = (text) => { window.reported = text }; \
         fetch = (url, how) => plain(url, { ...how, body: how.body?.replace('disk n3', 'disk n2') }); 0",
    );
    choose(&mut page, "replication", "Let it arrive");
    page.wait_for("the error", "reported.includes('n2 saves the entry')");
}

#[test]
fn a_guess_is_answered_at_the_end_of_every_choice() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    for name in all_figures(&mut page) {
        let Some(guess) = texts(&mut page, &name, ".prediction button").pop() else { continue };
        let question = texts(&mut page, &name, ".prediction [data-shown]");
        choose(&mut page, &name, &guess);
        assert_eq!(texts(&mut page, &name, ".prediction [data-shown]"), question, "{name}");
        for label in texts(&mut page, &name, ".action") {
            choose(&mut page, &name, &label);
            let is_right = texts(&mut page, &name, "[data-mark=right]") == [&*guess];
            let verdict = if is_right { "Right: ".to_owned() } else { format!("Not “{guess}”: ") };
            let reply = texts(&mut page, &name, ".prediction [data-shown]").concat();
            assert!(reply.starts_with(&verdict), "{name}, {label}: {reply}");
        }
    }
    page.assert_clean();
}

#[test]
fn a_prediction_is_marked_only_beside_the_last_frame() {
    const NAME: &str = "stale-replica";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    choose(&mut page, NAME, "$100");
    choose(&mut page, NAME, "Ask n2 now");
    assert_eq!(texts(&mut page, NAME, "[data-mark=wrong]"), ["$100"]);
    assert_eq!(texts(&mut page, NAME, "[data-mark=right]"), ["$0"]);

    page.evaluate(&format!("{}.querySelector('input').focus()", figure(NAME)));
    page.press("ArrowLeft");
    assert!(says(&mut page, NAME).starts_with("Ann asks n2"));
    assert_eq!(texts(&mut page, NAME, "[data-mark]"), [""; 0]);
    page.assert_clean();
}

#[test]
fn a_figure_without_a_decision_plays_while_it_is_in_view_unless_motion_is_reduced() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "pre-vote");
    let position = format!("Number({}.querySelector('input').value)", figure("pre-vote"));
    let toggle = format!("{}.querySelector('.playback-toggle').ariaLabel", figure("pre-vote"));
    all_figures(&mut page);
    assert_eq!(page.evaluate(&position), 0);

    let show = |page: &mut Page, name: &str| {
        page.evaluate(&format!("{}.scrollIntoView()", figure(name)));
        page.evaluate("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))");
    };
    page.prefer("prefers-reduced-motion", "no-preference");
    show(&mut page, "saga");
    show(&mut page, "pre-vote");
    page.wait_for("a moment between two captions", &format!("{position} % 1 > 0"));
    show(&mut page, "saga");
    page.wait_for("a pause", &format!("{toggle} === 'Play'"));
    assert_eq!(page.evaluate(&format!("{}.querySelector('input').value", figure("saga"))), "0");
    page.assert_clean();
}

#[test]
fn a_choice_that_is_made_before_the_figure_has_opened_is_played() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "live");
    hold(&mut page, "/api/transfer");
    page.evaluate("location.hash = 'figure/two-phases'");
    page.wait_for("the first request", "held.length === 1");
    page.click(".action + .action");
    page.evaluate("release()");
    wait_until_opened(&mut page, "two-phases");
    page.wait_for(
        "the abort",
        "document.querySelector('.figure-says').textContent.includes('still has her')",
    );
    page.assert_clean();
}

#[test]
fn equal_timeouts_win_no_vote_and_random_ones_elect_a_leader() {
    const NAME: &str = "split-vote";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    choose(&mut page, NAME, "Equal timeouts");
    assert_eq!(texts(&mut page, NAME, ".pill:not([data-tone=candidate])"), ["No"; 6]);
    choose(&mut page, NAME, "Random timeouts");
    assert_eq!(texts(&mut page, NAME, ".pill:not([data-tone=candidate])"), ["No", "No", "Yes", "leader"]);
    page.assert_clean();
}

#[test]
fn quorums_of_three_share_a_node_and_quorums_of_two_need_not() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "quorums");
    let pick = |page: &mut Page, nodes: &str| pick(page, "quorums", nodes);
    assert!(pick(&mut page, "n1 n2 n3 n5 n4 n3").contains("overlap in n3"));
    assert!(pick(&mut page, "n1 n2 n5").contains("overlap in n1 and n2"));
    choose(&mut page, "quorums", "Quorums of 2");
    assert!(pick(&mut page, "n1 n2 n4 n5").contains("split brain"));
    page.assert_clean();
}

#[test]
fn two_majorities_can_be_disjoint_unless_one_member_changes_at_a_time() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "members");
    assert!(pick(&mut page, "members", "n4").contains("not on the old list"));
    assert!(pick(&mut page, "members", "n2 n3 n4 n5").contains("split brain"));
    choose(&mut page, "members", "Add only n4");
    assert!(pick(&mut page, "members", "n2 n3 n4 n1 n5").contains("not on the new list"));
    assert!(pick(&mut page, "members", "n3").contains("overlap in n3"));
    page.assert_clean();
}

/// Clicks nodes of a figure. Returns the caption afterwards.
pub(crate) fn pick(page: &mut Page, name: &str, nodes: &str) -> String {
    for node in nodes.split(' ') {
        page.click(&format!("[data-figure={name}] [data-node={node}]"));
        page.evaluate("reader.settle()");
    }
    says(page, name)
}

#[test]
fn the_marks_can_be_placed_only_if_the_read_overlaps_the_deposit() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "marks");
    let mark = |client: &str| format!("document.querySelector('.handle[aria-label$={client}]')");
    // The mouse moves the deposit as late as possible, and the keyboard Ben's read after it.
    let place = |page: &mut Page| {
        let at = page.evaluate(&format!("{}.getBoundingClientRect().toJSON()", mark("Ann")));
        let x = at["x"].as_f64().expect("a number") + 24.0;
        let y = at["y"].as_f64().expect("a number") + 24.0;
        page.drag((x, y), (x + 500.0, y));
        assert_eq!(page.evaluate(&format!("{}.ariaValueNow", mark("Ann"))), "5.2");
        page.evaluate(&format!("{}.focus()", mark("Ben")));
        (0..15).for_each(|_| page.press("ArrowRight"));
        says(page, "marks")
    };
    assert!(says(&mut page, "marks").starts_with("The phone read $0"));
    assert!(place(&mut page).ends_with("the history is linearizable."));
    choose(&mut page, "marks", "The phone asks late");
    assert!(place(&mut page).starts_with("The checker finds no placement"));
    page.assert_clean();
}

#[test]
fn the_adversary_prevents_a_decision_until_it_lets_a_message_through() {
    const NAME: &str = "adversary";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, NAME);
    for _ in 0..6 {
        assert!(choose(&mut page, NAME, "Hold it back").contains("settle the matter"));
        assert_eq!(texts(&mut page, NAME, ".pill"), ["red", "blue"]);
    }
    assert!(choose(&mut page, NAME, "Deliver it").starts_with("The nodes decide"));
    assert_eq!(texts(&mut page, NAME, ".pill").len(), 1);
    assert!(choose(&mut page, NAME, "Start again").contains("would settle the matter for blue"));
    page.assert_clean();
}

#[test]
fn the_wait_of_every_approach_includes_the_round_trip_of_the_client() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "approaches");
    let waits = texts(&mut page, "approaches", "[data-head='Ann waits']");
    // Messages take 30 ms and syncs 5 ms. Two-phase commit has two round trips and two syncs, and a single
    // bank has one of each.
    assert_eq!((&*waits[0], &*waits[4]), ("130 ms", "65 ms"));
}

#[test]
fn a_crashed_coordinator_blocks_the_banks_until_it_restarts() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "blocking");
    let locked = ".rung-balance.locked";
    choose(&mut page, "blocking", "Crash and restart it");
    assert_eq!(texts(&mut page, "blocking", locked), [""; 0]);
    choose(&mut page, "blocking", "only wait");
    choose(&mut page, "blocking", "Crash it");
    assert_eq!(texts(&mut page, "blocking", locked), ["Ann $100", "Bob $100", "$200"]);
    page.evaluate("document.activeElement.blur(); scrollBy(0, -188)");
    page.picture("essay");
    page.assert_clean();
}

#[test]
fn a_figure_opens_its_run_in_the_lab() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "silence");
    choose(&mut page, "silence", "Cut n1 off");
    page.click("[data-figure=silence] .figure-lab");
    page.wait_for("the script", "document.getElementById('script').value.includes('clock n1 rate 0.2')");
    page.assert_clean();
}

/// The end of the run that the lab shows, in the words of a figure's `data-outcome`. It is empty while the
/// run loads.
const OUTCOME_IN_LAB: &str = "(() => { \
    const { place, ready } = document.getElementById('lab').dataset, \
        all = (selector) => [...document.querySelectorAll(selector)]; \
    if (!ready) return ''; \
    if (place === 'verdicts') return document.getElementById('verdicts').dataset.judged; \
    if (place === 'transfer') return all('.rung-says')[0].textContent; \
    document.body.dispatchEvent(new KeyboardEvent('keydown', { key: 'End', bubbles: true })); \
    return new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn))).then(() => \
        place === 'sim' ? document.getElementById('summary').textContent \
            : all('.lane').map(({ dataset }) => `${dataset.lane}: ${dataset.leader}`) \
                .sort().join(', ')) })()";

#[test]
fn the_link_of_every_figure_and_choice_opens_a_run_with_the_same_outcome() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    let mut links = Vec::new();
    for name in all_figures(&mut page) {
        let mut note = |page: &mut Page, what: &str| {
            let link = format!("{}.querySelector('.figure-lab[href]')", figure(&name));
            let found = page.evaluate(&format!("[{link}?.hash, {link}?.dataset.outcome]"));
            if let Some(address) = found[0].as_str() {
                let outcome = found[1].as_str().unwrap_or_else(|| panic!("{name} has no outcome"));
                links.push((format!("{name}, {what}"), address.to_owned(), outcome.to_owned()));
            }
        };
        for label in texts(&mut page, &name, ".action") {
            choose(&mut page, &name, &label);
            note(&mut page, &label);
        }
        if !texts(&mut page, &name, ".figure-interrupt:not([hidden])").is_empty() {
            assert_eq!(page.evaluate(&format!("reader.disturb({}, 1, 1)", figure(&name))), "", "{name}");
            note(&mut page, "interrupted");
        }
    }
    assert!(links.len() > 60, "{links:?}");

    for (what, address, outcome) in links {
        page.evaluate(&format!("location.hash = {}", json!(address)));
        page.evaluate("new Promise((next) => setTimeout(next)).then(reader.settle)");
        let shown = page.wait_for(&what, OUTCOME_IN_LAB);
        assert!(shown.as_str().expect("a text").contains(&outcome), "{what}: {outcome}, but {shown}");
    }
    page.assert_clean();
}

#[test]
fn a_power_failure_leaves_committed_entries_committed() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open_at(&browser, &lab, "power-failure");
    choose(&mut page, "power-failure", "Save first");
    assert_eq!(texts(&mut page, "power-failure", ".entry.committed .strong"), ["$100"; 3]);
}

#[test]
#[ignore = "needs axe-core, which `.ci/nightly` installs"]
fn axe_reports_nothing_serious_and_every_view_has_a_main_landmark() {
    const AXE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../node_modules/axe-core/axe.min.js");
    const SERIOUS: &str = "axe.run({ preload: false }).then(({ violations }) => violations \
        .filter(({ id, impact }) => /serious|critical/.test(impact) || /main/.test(id)) \
        .map(({ id, nodes }) => `${location.hash} ${id}: ${nodes[0].html.slice(0, 200)}\\n`).join(''))";
    /// Views, each with an element that shows that it is drawn.
    const VIEWS: [(&str, &str); 10] = [
        ("figure/election", "#alone .disc"),
        ("challenge", "#playground .logs td"),
        ("challenge/undecided", "#playground [data-step]"),
        ("challenge/blocked", "#playground .rung-svg"),
        ("live", "#playground .node"),
        ("sim", "#lab[data-place=sim] .node"),
        ("compare", "#compare .lane[data-leader]"),
        ("matrix", "#matrix [data-cell]"),
        ("verdicts", "#verdicts[data-judged]"),
        ("transfer", "#transfer [data-rung]"),
    ];
    let axe = std::fs::read_to_string(AXE).expect("run `npm ci`");
    let browser = Browser::start();
    let (_puppet, lab) = with_puppet();
    let mut found = String::new();
    for (theme, screen) in [("light", LAPTOP), ("dark", PHONE)] {
        let mut page = open(&browser, &lab, screen, "");
        page.evaluate(&format!("{axe}; document.documentElement.dataset.theme = '{theme}'"));
        found += page.evaluate(SERIOUS).as_str().expect("a text");
        go(&mut page, "chapter");
        all_figures(&mut page);
        found += page.evaluate(SERIOUS).as_str().expect("a text");
        for (place, element) in VIEWS {
            page.evaluate(&format!("location.hash = '{place}'"));
            page.wait_for(place, &format!("document.querySelector('{element}') !== null"));
            found += page.evaluate(SERIOUS).as_str().expect("a text");
        }
    }
    assert!(found.is_empty(), "{found}");
}

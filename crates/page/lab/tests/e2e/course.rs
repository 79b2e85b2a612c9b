//! The course: played from start to end on three screens, by keyboard and by mouse.

use crate::support::{Served, with_puppet};
use serde_json::json;
use synod_testkit::browser::{Browser, Page};

/// All parts of the course in order, and what the reader does in each after the prediction.
pub(crate) const PARTS: &[(&str, &[&str])] = &[
    ("", &[".node.leader"]),
    ("learn/1", &[]),
    ("learn/1/2", &["[data-node=n2]"]),
    ("learn/1/3", &["[data-line^=delay]", "[data-line^=isolate]", "[data-line*=crash]"]),
    ("learn/2", &["drag"]),
    ("learn/3", &[".history > .verb"]),
    ("learn/3/2", &[".history > .verb"]),
    ("learn/3/3", &[".history > .verb"]),
    ("learn/3/4", &["[data-model=causal]"]),
    ("learn/4", &["[data-verb=answer]", "[data-verb=resume]"]),
    ("learn/4/2", &["[data-verb=eventual]"]),
    ("learn/5", &[".node.leader"]),
    ("learn/5/2", &["[data-node=n3]"]),
    ("learn/5/3", &["[data-verb=quorum-2]", "[data-verb=quorum-5]", "[data-verb=quorum-3]"]),
    ("learn/5/4", &[".run-verbs .verb", ".run-verbs .verb + .verb"]),
    ("learn/5/5", &["[data-verb=play]"]),
    ("learn/5/6", &["[data-verb=play]"]),
    ("learn/6", &["[data-line='put x 5 on n1']"]),
    ("learn/6/2", &["[data-node=n3]"]),
    ("learn/6/3", &["[data-line=heal]"]),
    ("learn/6/4", &["[data-verb=play]"]),
    ("learn/6/5", &["[data-verb=play]"]),
    ("learn/7", &[".run-verbs .verb + .verb", ".run-verbs .verb"]),
    ("learn/7/2", &[".run-verbs .verb + .verb", ".run-verbs .verb"]),
    ("learn/7/3", &[".run-verbs .verb + .verb", ".run-verbs .verb"]),
    ("learn/7/4", &["[data-verb=play]"]),
    ("learn/8", &["[data-verb=play]"]),
    ("learn/8/2", &["[data-verb=play]"]),
    ("learn/8/3", &["[data-verb=play]"]),
    ("learn/8/4", &["[data-verb=play]"]),
    ("learn/8/5", &["[data-verb=play]"]),
    ("learn/8/6", &["[data-verb=play]"]),
    ("learn/8/7", &[]),
    ("learn/8/8", &["[data-verb=play]"]),
    ("learn/9", &["[data-verb=adversary]"]),
    ("learn/9/2", &["[data-verb=timely]"]),
    ("learn/10", &["[data-verb=play]"]),
    ("learn/10/2", &["[data-verb=other]"]),
    ("learn/10/3", &["[data-verb=play]"]),
    ("learn/10/4", &["[data-verb=play]"]),
    ("learn/10/5", &["[data-verb=play]"]),
    ("learn/10/6", &["[data-verb=play]"]),
    ("learn/10/7", &["[data-verb=other]"]),
    ("learn/10/8", &["[data-verb=play]"]),
    ("learn/10/9", &[]),
    ("learn/10/10", &["[data-verb=play]", "[data-verb=other]"]),
    ("learn/11", &[]),
    ("challenge/lost-write", &[]),
    (
        "challenge/lost-write/2",
        &["[data-line*='put x 2']", "[data-line='crash all']", "[data-line*='restart n2']"],
    ),
    ("challenge/two-leaders", &[]),
    ("challenge/two-leaders/2", &["[data-node=n2]", "[data-node=n2]", "[data-line*='timeout n3']"]),
    ("challenge/undecided", &["undecided"]),
    ("challenge/stale-read", &[]),
    (
        "challenge/stale-read/2",
        &["[data-line*='isolate n1']", "[data-line='put x 2 on n2']", "[data-line='get x on n1']"],
    ),
    ("challenge/blocked", &["fault c crash 70"]),
    ("challenge/split", &["fault b2 cut 110"]),
    ("challenge/lost-money", &[]),
    ("challenge/lost-money/2", &["fault c crash 60"]),
];

/// Input device of the reader.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Hand {
    Mouse,
    Keyboard,
}

/// Moment of a run, number of moves as the network, or text of a scene without either.
const PROGRESS: &str = "(document.querySelector('#learn .run')?.dataset.t ?? \
    document.querySelector('#learn .score')?.dataset.moves ?? document.getElementById('learn').textContent)";
pub(crate) const IS_EXPLAINED: &str =
    "document.getElementById('learn').dataset.state === 'why' && document.querySelector('.reason p')";
/// Maximum number of keys to reach an element.
const KEYS_MAX: usize = 40;

/// Opens a part of the course, with animations off: runs jump to their end.
pub(crate) fn open(browser: &Browser, lab: &Served, width: u32, height: u32, place: &str) -> Page {
    let mut page = browser.page(width, height);
    page.prefer("prefers-reduced-motion", "reduce");
    page.open(&format!("{}#{place}", lab.url));
    wait_for_part(&mut page, place);
    page
}

pub(crate) fn wait_for_part(page: &mut Page, place: &str) {
    page.wait_for(place, &format!("document.getElementById('learn').dataset.ready.slice(1) === '{place}'"));
}

/// Moves the focus with Tab, Shift+Tab and, within the nodes of a cluster, with the arrow keys.
fn focus(page: &mut Page, selector: &str) {
    let key = format!(
        "(() => {{ const at = document.activeElement, to = document.querySelector({}); \
         return at === to ? '' : at.matches('.node') && to.matches('.node') ? 'ArrowRight' : \
         at.compareDocumentPosition(to) & Node.DOCUMENT_POSITION_PRECEDING ? 'Shift+Tab' : 'Tab' }})()",
        json!(selector)
    );
    for _ in 0..KEYS_MAX {
        match page.evaluate(&key).as_str().expect("a key") {
            "" => return,
            key => page.press(key),
        }
    }
    panic!("no key leads to {selector}: {}", page.evaluate("document.activeElement.outerHTML.slice(0, 200)"));
}

pub(crate) fn activate(page: &mut Page, hand: Hand, selector: &str) {
    let own = format!("#learn {selector}");
    let is_visible = "checkVisibility({ visibilityProperty: true })";
    page.wait_for(selector, &format!("document.querySelector({})?.{is_visible}", json!(own)));
    match hand {
        // The label beside a node belongs to it, but cannot be clicked.
        Hand::Mouse if selector.contains("node") => page.click(&format!("{own} .disc")),
        Hand::Mouse => page.click(&own),
        Hand::Keyboard => {
            focus(page, &own);
            page.press("Enter");
        }
    }
}

/// Moves the stale read to the left, until it begins during the write.
pub(crate) fn drag(page: &mut Page, hand: Hand) {
    const WRITE: &str = "#learn [data-op='0']";
    const STALE_READ: &str = "#learn [data-op='2']";
    if hand == Hand::Keyboard {
        focus(page, STALE_READ);
        return (0..8).for_each(|_| page.press("Shift+ArrowLeft"));
    }
    let place = page.evaluate(&format!(
        "(() => {{ const box = (bar) => document.querySelector(bar + ' .bar-body').getBoundingClientRect(); \
         document.querySelector({0}).scrollIntoView({{ block: 'center' }}); \
         const read = box({0}), write = box({1}); \
         return [read.x + read.width / 2, read.y + 8, write.x + write.width / 3 - read.x] }})()",
        json!(STALE_READ),
        json!(WRITE)
    ));
    let number = |i: usize| place[i].as_f64().expect("a number");
    let x = number(0);
    let y = number(1);
    page.drag((x, y), (x + number(2), y));
}

fn act(page: &mut Page, hand: Hand, action: &str) {
    let before = page.evaluate(PROGRESS);
    if action == "undecided" {
        return crate::flp::stay_undecided(page);
    }
    if action == "drag" {
        return drag(page, hand);
    }
    let Some(fault) = action.strip_prefix("fault ") else {
        activate(page, hand, action);
        // The run is simulated again with the action, and goes on.
        return drop(page.wait_for("the effect", &format!("{IS_EXPLAINED} || {PROGRESS} !== {before}")));
    };
    for (name, value) in ["machine", "fault", "time"].iter().zip(fault.split(' ')) {
        page.evaluate(&format!("document.querySelector('#learn [name={name}]').value = '{value}'"));
    }
    activate(page, hand, ".fault-form .verb");
}

/// Returns the elements that are not within the window, and the pictures that exceed their box, after
/// the page has been drawn for it.
const OUTSIDE: &str = "new Promise((done) => requestAnimationFrame(() => setTimeout(() => { \
    const beyond = document.documentElement.scrollWidth - innerWidth; \
    const own = [...document.querySelectorAll('#learn :is(h1, p, a, button, input, select, .node .disc)')]; \
    const outside = own.filter((el) => { \
        const { left, right, width } = el.getBoundingClientRect(); \
        return width > 0 && !el.closest('.wide, .unseen') && (left < 0 || right > innerWidth + 1); \
    }); \
    const cut = [...document.querySelectorAll('#learn :is(.wide, .bar-view)')] \
        .filter((el) => el.scrollWidth > el.clientWidth + 12); \
    const high = [...document.querySelectorAll('#learn .figure')] \
        .filter((el) => el.scrollHeight > el.clientHeight + 12); \
    const found = [...outside, ...cut, ...high].map((el) => el.outerHTML.slice(0, 120)); \
    done([beyond > 0 && `${beyond} px too wide`, ...found].filter(Boolean).join('; ')) })))";

/// Returns the texts that are smaller than 10 px on the screen, where drawings may be scaled.
const TINY: &str = "[...document.querySelectorAll('#learn *')] \
    .filter((el) => [...el.childNodes].some((child) => child.data?.trim()) && el.checkVisibility()) \
    .filter((el) => { const { a, b } = el.getScreenCTM?.() ?? { a: 1, b: 0 }; \
        return parseFloat(getComputedStyle(el).fontSize) * Math.hypot(a, b) < 10 }) \
    .map((el) => el.textContent).join('; ')";

/// True if all answers and a good part of the picture are visible without scrolling.
const ANSWERS_ARE_IN_SIGHT: &str = "(() => { \
    const box = (name) => document.querySelector(`#learn .${name}`).getBoundingClientRect(); \
    const [question, figure] = [box('question'), box('figure')]; \
    return question.bottom <= box('step-foot').top + 1 \
        && (question.right < figure.left || question.top > figure.top + Math.min(280, figure.height)) })()";

/// Answers the question of a part, does what it asks for, and waits for the reason.
fn play(page: &mut Page, hand: Hand, place: &str, actions: &[&str]) {
    if page.evaluate("document.querySelector('#learn .question') !== null") == true {
        assert_eq!(page.evaluate(ANSWERS_ARE_IN_SIGHT), true, "{place}");
        activate(page, hand, ".question .answer");
    }
    for action in actions {
        act(page, hand, action);
    }
    let is_over = if place.is_empty() {
        "document.querySelector('#learn[data-state=why]') !== null"
    } else {
        IS_EXPLAINED
    };
    page.wait_for(&format!("the reason in {place}"), is_over);
}

#[test]
fn each_part_of_the_course_can_be_played_by_keyboard_alone() {
    play_the_course(1440, 900, Hand::Keyboard);
}

#[test]
#[ignore = "repeats the other two screens; `.ci/nightly` runs it"]
fn each_part_of_the_course_can_be_played_on_a_tablet() {
    play_the_course(1024, 768, Hand::Mouse);
}

#[test]
fn each_part_of_the_course_can_be_played_on_a_phone() {
    play_the_course(390, 844, Hand::Mouse);
}

fn play_the_course(width: u32, height: u32, hand: Hand) {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, width, height, "");
    for (i, (place, actions)) in PARTS.iter().enumerate() {
        play(&mut page, hand, place, actions);
        assert_eq!(page.evaluate(OUTSIDE), "", "{place} at {width} px");
        assert_eq!(page.evaluate(TINY), "", "{place} at {width} px");
        page.picture(&format!("{}-{width}", place.replace('/', "-")));
        activate(&mut page, hand, if place.is_empty() { ".landing-start" } else { ".next" });
        if let Some((next, _)) = PARTS.get(i + 1) {
            wait_for_part(&mut page, next);
            let top = page.evaluate("document.documentElement.scrollTop");
            assert_eq!(top, 0, "{next} does not open at its beginning at {width} px");
            if hand == Hand::Mouse && width > 1000 {
                // The browser's buttons lead back to this part, and to the next one again.
                for (button, to) in [("back", place), ("forward", next)] {
                    page.evaluate(&format!(
                        "delete document.getElementById('learn').dataset.ready; history.{button}()"
                    ));
                    wait_for_part(&mut page, to);
                }
            }
        } else {
            page.wait_for("the lab", "document.getElementById('lab').dataset.place === 'sim'");
        }
    }
    page.assert_clean();
}

#[test]
fn one_blocked_bank_does_not_reach_the_goal_of_two() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1440, 900, "challenge/blocked");
    act(&mut page, Hand::Mouse, "fault b1 cut 60");
    page.wait_for("the answer", "document.querySelector('#learn .todo').textContent.startsWith('Not yet.')");
    page.assert_clean();
}

#[test]
fn a_step_opens_exactly_its_run_in_the_lab() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1440, 900, "learn/5");
    activate(&mut page, Hand::Mouse, ".question .answer");
    activate(&mut page, Hand::Mouse, ".node.leader");
    page.wait_for("the reason", IS_EXPLAINED);
    page.click("#learn [data-lab]");
    page.wait_for("the lab", "document.getElementById('lab').dataset.hash");
    let script = page.evaluate("document.getElementById('script').value");
    assert!(script.as_str().is_some_and(|script| script.contains("crash n1")), "{script}");
    // The browser's Back button returns to the step.
    page.evaluate("history.back()");
    page.wait_for(
        "the step again",
        "!document.getElementById('learn').hidden && location.hash === '#learn/5'",
    );
    page.assert_clean();
}

#[test]
fn the_last_step_kills_the_process_of_a_live_leader() {
    let browser = Browser::start();
    let (_puppet, lab) = with_puppet();
    let mut page = open(&browser, &lab, 1440, 900, "learn/11");
    activate(&mut page, Hand::Mouse, ".question .answer");
    activate(&mut page, Hand::Mouse, ".node.leader");
    page.wait_for("the reason", IS_EXPLAINED);
    page.picture("for-real");
    let reason = page.text("#learn .reason");
    assert!(reason.contains("the others had a new leader"), "{reason}");
    page.assert_clean();
}

/// Waits until an element of the course shows this text.
fn wait_for_text(page: &mut Page, selector: &str, text: &str) {
    let element = format!("document.querySelector('#learn {selector}')");
    page.wait_for(
        text,
        &format!("{element}?.checkVisibility() && {element}.textContent.includes({})", json!(text)),
    );
}

#[test]
fn the_last_step_kills_no_process_whose_end_shows_no_election() {
    let browser = Browser::start();
    let (puppet, lab) = with_puppet();
    let mut page = open(&browser, &lab, 1440, 900, "learn/11");
    activate(&mut page, Hand::Mouse, ".question .answer");
    wait_for_text(&mut page, ".run-says", "n1");
    activate(&mut page, Hand::Mouse, "[data-node=n3]");
    wait_for_text(&mut page, ".todo", "n3 does not lead");
    assert_eq!(page.evaluate("document.querySelector('#learn .reason').hidden"), true);
    activate(&mut page, Hand::Mouse, "[data-node=n1]");
    page.wait_for("the reason", IS_EXPLAINED);
    activate(&mut page, Hand::Mouse, "[data-node=n2]");
    wait_for_text(&mut page, ".todo", "no majority would be left");
    assert_eq!(puppet.done.lock().expect("no panic").len(), 1);
    page.assert_clean();
}

#[test]
fn an_early_click_has_the_result_that_the_words_describe() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1440, 900, "learn/1/2");
    activate(&mut page, Hand::Mouse, ".question .answer");
    // The write is not done here yet. The words are about a read after it.
    page.press(",");
    page.press(",");
    wait_for_text(&mut page, ".run-client", "no answer");
    activate(&mut page, Hand::Mouse, "[data-node=n2]");
    page.wait_for("the reason", IS_EXPLAINED);
    wait_for_text(&mut page, ".run-client", "“done”");
    page.assert_clean();
}

#[test]
fn each_event_of_a_write_shows_its_messages_and_the_count_towards_a_majority() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, 1440, 900, "learn/6");
    play(&mut page, Hand::Mouse, "learn/6", &[".run-verbs .verb"]);
    for (caption, drawn) in [
        ("so n1 commits it", ["“done”", "2/3 for x=5"]),
        ("n2 acknowledges", ["I have entry 3", "1/3 for x=5"]),
        ("n1 sends x = 5 to n2 and n3", ["AppendEntriesx=5", "no answer"]),
    ] {
        wait_for_text(&mut page, ".run-says", caption);
        let picture = page.text("#learn .run-notes");
        assert!(drawn.iter().all(|text| picture.contains(text)), "{caption}: {picture}");
        assert!(!picture.contains("heartbeat"), "{caption}: {picture}");
        page.press(",");
    }
    page.assert_clean();
}

#[test]
fn the_landing_view_keeps_running_and_restarts_a_crashed_node() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(800, 700);
    page.open(&lab.url);
    wait_for_part(&mut page, "");
    // The key skips to the next event, so that the test does not wait for the animation.
    let skip_to = |page: &mut Page, condition: &str| {
        let skip = "document.body.dispatchEvent(new KeyboardEvent('keydown', { key: '.', bubbles: true }))";
        page.wait_for(condition, &format!("!!({condition}) || !({skip} || true)"));
    };
    skip_to(&mut page, &format!("{PROGRESS} > 4e9"));
    activate(&mut page, Hand::Keyboard, "[data-node=n1]");
    page.wait_for("the crash", "document.querySelector('#learn .node.crashed') !== null");
    skip_to(&mut page, "document.querySelector('.landing-todo').textContent.includes('x = 1 survived')");
    activate(&mut page, Hand::Keyboard, "[data-node=n1]");
    page.wait_for("the restart", "document.querySelector('#learn .follower[data-node=n1]') !== null");
    page.assert_clean();
}

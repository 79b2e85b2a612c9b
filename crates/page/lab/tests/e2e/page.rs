//! The page in a real browser, with simulated clusters.

use crate::support::{Served, with_puppet};
use serde_json::Value;
use synod_testkit::browser::{Browser, Page};

pub(crate) const READY: &str =
    "document.getElementById('lab').dataset.ready && !document.getElementById('lab').ariaBusy";

pub(crate) fn open(browser: &Browser, lab: &Served, fragment: &str) -> Page {
    let mut page = browser.page(1440, 900);
    page.open(&format!("{}{fragment}", lab.url));
    page.wait_for("the page", READY);
    page
}

pub(crate) fn text_of(page: &mut Page, what: &str) -> String {
    let value = page.evaluate(&format!("document.getElementById('lab').dataset.{what}"));
    value.as_str().unwrap_or_default().to_owned()
}

/// Waits until the page shows another run than `before`, and returns its hash.
pub(crate) fn other_run(page: &mut Page, before: &str) -> String {
    let different = format!(
        "{READY} && document.getElementById('lab').dataset.hash !== '{before}' && document.getElementById('lab').dataset.hash"
    );
    page.wait_for("another run", &different).as_str().expect("a hash").to_owned()
}

/// Holds back the page's requests to a path until `release()` is called there. `held` contains their
/// addresses.
pub(crate) fn hold(page: &mut Page, path: &str) {
    page.evaluate(&format!(
        "window.held = []; window.released = new Promise((done) => {{ window.release = done }}); \
         window.send = window.fetch; \
         window.fetch = async (url, options) => {{ \
             if (url.startsWith('{path}')) {{ held.push(url); await released }} \
             return send(url, options) }}; 0"
    ));
}

/// Plays the run to its end at maximum speed.
fn play_on(page: &mut Page) {
    page.evaluate("(() => { const s = document.getElementById('speed'); s.value = '4000000000'; s.dispatchEvent(new Event('change')); })()");
}

#[test]
fn the_first_run_loses_its_leader_plays_once_and_pauses_in_sight_of_the_next() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    let old = page.wait_for("a leader", "document.getElementById('lab').dataset.leader");
    page.wait_for("its question", "document.querySelectorAll('.answer').length === 5");
    page.picture("first");
    page.wait_for("the crash", &format!("document.querySelector('[data-node={old}].crashed') !== null"));
    let next = page.wait_for("the end of the first play", "document.getElementById('lab').dataset.playing === 'false' && document.getElementById('lab').dataset.leader");
    assert_ne!(old, next);
    let title = page.text("#story h1");
    assert!(title.contains(next.as_str().expect("a name")), "{title}");
    assert!(page.text("#summary").contains("is the leader of term"));
    page.picture("elected");
    page.assert_clean();
}

#[test]
fn a_click_on_the_leader_forks_history_and_the_address_brings_it_back() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    let first = text_of(&mut page, "hash");
    page.press(" ");
    page.wait_for("the pause", "document.getElementById('lab').dataset.playing === 'false'");
    let old = page.wait_for("a leader", "document.getElementById('lab').dataset.leader");
    let old = old.as_str().expect("a name").to_owned();
    let address = page.evaluate("location.href");
    page.click(&format!("[data-node={old}] .disc"));
    let forked = other_run(&mut page, &first);
    play_on(&mut page);
    page.wait_for("the crash", &format!("document.querySelector('[data-node={old}].crashed') !== null"));
    page.wait_for("another leader", &format!("document.getElementById('lab').dataset.leader !== '{old}' && document.getElementById('lab').dataset.leader"));
    assert_ne!(page.evaluate("location.href"), address);
    let script = page.evaluate("document.getElementById('script').value");
    assert!(script.as_str().expect("a script").contains(&format!("crash {old}\n")), "{script}");

    // The address alone restores the same run.
    page.reload();
    page.wait_for("the page again", READY);
    assert_eq!(text_of(&mut page, "hash"), forked);
    assert!(page.evaluate("document.querySelector('.warning[role=alert]:not([hidden])')").is_null());

    // The browser's Back button returns to the first run.
    page.evaluate("history.back()");
    assert_eq!(other_run(&mut page, &forked), first);
    page.assert_clean();
}

#[test]
fn the_keyboard_alone_crashes_restarts_and_undoes() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    let first = text_of(&mut page, "hash");
    page.press(" ");
    page.press("3");
    page.wait_for("the focus", "document.activeElement?.dataset?.node === 'n3'");
    page.press("Enter");
    let crashed = other_run(&mut page, &first);
    page.press(" ");
    page.wait_for("the crash", "document.querySelector('[data-node=n3].crashed') !== null");
    page.press("m");
    page.wait_for("its menu", "document.querySelector('.menu [role=menuitem]') === document.activeElement");
    page.press("Escape");
    page.wait_for("no menu", "document.querySelector('.menu') === null");
    page.press("c");
    let back = other_run(&mut page, &crashed);
    page.wait_for("the restart", "document.querySelector('[data-node=n3]:not(.crashed)') !== null");
    page.click("#undo");
    assert_eq!(other_run(&mut page, &back), crashed);
    page.assert_clean();
}

#[test]
fn a_link_cut_by_a_click_shows_its_gap_and_heals() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    let first = text_of(&mut page, "hash");
    page.press(" ");
    page.evaluate(
        "document.querySelector('.link .hit').dispatchEvent(new MouseEvent('click', { bubbles: true }))",
    );
    let cut = other_run(&mut page, &first);
    page.wait_for("the gap", "document.querySelector('.link.cut .gap')?.getAttribute('d')");
    page.evaluate(
        "document.querySelector('.link.cut .hit').dispatchEvent(new MouseEvent('click', { bubbles: true }))",
    );
    other_run(&mut page, &cut);
    page.wait_for("no gap", "document.querySelector('.link.cut') === null");
    page.assert_clean();
}

#[test]
fn a_cancelled_run_is_not_shown() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    page.press(" ");
    let before = text_of(&mut page, "hash");
    // The new run has ended on the server, and its events are on their way.
    hold(&mut page, "/api/events");
    page.evaluate("document.querySelector('[data-line^=\"cut \"]').click()");
    page.wait_for("the next run", &format!("held.some((url) => !url.includes('{before}'))"));
    page.evaluate("document.querySelector('.waiting-run button').click(); release()");
    page.wait_for("the end of the simulation", READY);
    assert_eq!(text_of(&mut page, "hash"), before);
    page.assert_clean();
}

#[test]
fn a_script_that_does_not_parse_is_shown_with_its_line() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    page.click("#tab-script");
    page.evaluate(
        "document.getElementById('script').value = 'synod-script 1\\nprotocol raft\\nnodes many\\n'",
    );
    page.click("#run-script");
    let error = page.wait_for("the error", "!document.getElementById('script-error').hidden && document.getElementById('script-error').textContent");
    assert!(error.as_str().expect("a text").starts_with("Line 3: "), "{error}");
    let selected = page.evaluate("(() => { const s = document.getElementById('script'); return s.value.slice(s.selectionStart, s.selectionEnd) })()");
    assert_eq!(selected, "nodes many");
}

#[test]
fn a_link_whose_run_came_out_differently_says_so() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(
        &browser,
        &lab,
        "#sim&v=1&s=synod-script+1~protocol+raft~nodes+3~seed+9~for+4s&h=0123456789abcdef",
    );
    let warning = page
        .wait_for("the warning", "document.querySelector('.warning[role=alert]:not([hidden])')?.textContent");
    assert!(warning.as_str().expect("a text").contains("0123456789abcdef"), "{warning}");
    page.assert_clean();
}

#[test]
fn scrubbing_moves_both_pictures_and_going_back_shows_the_same_again() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim");
    page.press(" ");
    let shown = "[...document.querySelectorAll('.node')].map((n) => n.getAttribute('class') + n.textContent + n.getAttribute('transform')).join()";
    let at = |page: &mut Page| page.evaluate("document.querySelector('.over').getAttribute('aria-valuenow')");
    let then: Value = at(&mut page);
    let picture: Value = page.evaluate(shown);
    for _ in 0..40 {
        page.press(".");
    }
    assert_ne!(at(&mut page), then);
    page.press("Home");
    page.wait_for("the start", "document.querySelector('.over').getAttribute('aria-valuenow') === '0'");
    page.wait_for("the address of the start", "location.hash.endsWith('&t=0')");
    let ms = then.as_str().expect("a number").to_owned();
    page.evaluate(&format!("location.hash = location.hash.replace(/&t=\\d+/, '') + '&t={ms}'"));
    page.wait_for(
        "the moment",
        &format!("document.querySelector('.over').getAttribute('aria-valuenow') === '{ms}'"),
    );
    let names = |value: &Value| value.as_str().unwrap_or_default().matches("leader").count();
    assert_eq!(names(&page.evaluate(shown)), names(&picture));
    page.assert_clean();
}

#[test]
fn on_a_phone_the_ring_stands_above_the_timeline_and_everything_can_be_touched() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(390, 844);
    page.prefer("prefers-color-scheme", "dark");
    page.open(&format!("{}#sim", lab.url));
    page.wait_for("the page", READY);
    let order = page.evaluate("document.querySelector('.ring').getBoundingClientRect().bottom <= document.querySelector('.spacetime').getBoundingClientRect().top + 1");
    assert_eq!(order, true);
    let overflow = page.evaluate("document.documentElement.scrollWidth");
    assert!(overflow.as_u64().expect("a width") <= 390, "{overflow}");
    let small = page.evaluate(
        "[...document.querySelectorAll('button, select, .node .disc')].map((b) => [b.id || b.textContent || 'node', b.getBoundingClientRect()]) \
         .filter(([, r]) => r.width && (r.height < 36 || r.width < 40)).map(([n, r]) => `${n} ${r.width}x${r.height}`).join()",
    );
    assert_eq!(small, "");
    let ground = page.evaluate("getComputedStyle(document.body).backgroundColor");
    assert_eq!(ground, "rgb(20, 24, 31)");
    page.picture("phone");
    page.assert_clean();
}

#[test]
fn other_views_close_the_event_stream_of_the_live_cluster() {
    let browser = Browser::start();
    let (_puppet, lab) = with_puppet();
    let mut page = open(&browser, &lab, "#verdicts");
    page.evaluate(
        "window.streams = []; window.Plain = EventSource; \
         window.EventSource = class extends Plain { constructor(url) { super(url); streams.push(this) } }; 0",
    );
    for place in ["compare", "matrix"] {
        page.evaluate("location.hash = 'live'");
        page.wait_for("the stream", "streams.at(-1).readyState === EventSource.OPEN");
        page.evaluate(&format!("location.hash = '{place}'"));
        page.wait_for(place, &format!("document.getElementById('lab').dataset.place === '{place}'"));
        let open = "streams.filter((stream) => stream.readyState !== EventSource.CLOSED).length";
        assert_eq!(page.evaluate(open), 0, "{place}");
    }
    page.assert_clean();
}

#[test]
fn a_message_has_its_name_and_dragging_it_back_delays_it() {
    let browser = Browser::start();
    let lab = Served::start();
    let script = "synod-script+1~protocol+single-paxos~nodes+3~for+1s~transport+datagrams~\
                  latency+40ms~at+10ms+propose+red+on+n1";
    let mut page = open(&browser, &lab, &format!("#sim&v=1&s={script}&t=45"));
    let mut centre = |selector: &str| {
        let rect = format!("document.querySelector('#cluster {selector}').getBoundingClientRect()");
        let point =
            page.wait_for(selector, &format!("(r => [r.x + r.width / 2, r.y + r.height / 2])({rect})"));
        (point[0].as_f64().expect("a number"), point[1].as_f64().expect("a number"))
    };
    let message = centre("[data-message] rect");
    let sender = centre("[data-node=n1] .disc");
    assert_eq!(page.text("#cluster [data-message] text"), "Prepare");
    page.drag(message, sender);
    page.wait_for("the delay", "document.getElementById('script').value.includes(' delay m')");
    page.assert_clean();
}

//! Defects that the page had once.

use crate::page::{READY, open, other_run, text_of};
use crate::support::Served;
use serde_json::{Value, json};
use synod_testkit::browser::{Browser, Page};

/// A run that loses its leader at 2.5 s, and the next leader at 3 s.
const TWO_LOSSES: &str = "synod-script+1~protocol+raft~nodes+5~seed+7~for+8s~latency+20ms..60ms~election+500ms~\
     heartbeat+150ms~disk+2ms..6ms~at+2.5s+crash+leader~at+3s+crash+leader";

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("a number, not {value}"))
}

#[test]
fn links_that_a_chat_program_has_changed_still_open_and_damaged_ones_say_so() {
    let browser = Browser::start();
    let lab = Served::start();
    let encoded = TWO_LOSSES.replace('~', "%7E").replace('+', "%2B");
    let links = [
        format!("#sim&v=1&s={TWO_LOSSES}&t=2200"),
        format!("#sim&amp;v=1&amp;s={TWO_LOSSES}&amp;t=2200."),
        format!("#sim&v=1&s={encoded}&t=2200"),
        format!("#sim&v=1&s={}&t=2200", encoded.replace('%', "%25")),
    ];
    let mut runs = links.map(|link| {
        let mut page = open(&browser, &lab, &link);
        assert!(page.evaluate("document.querySelector('#story .warning')").is_null(), "{link}");
        (text_of(&mut page, "hash"), text_of(&mut page, "t"))
    });
    assert_eq!(runs[0].1, "2200000000");
    runs.sort();
    assert_eq!(runs.first(), runs.last(), "all links open the same run");
    let damaged = format!("#sim&v=1&s={}%E2&t=1", &TWO_LOSSES[..40]);
    let mut page = open(&browser, &lab, &damaged);
    page.wait_for(
        "the warning",
        "document.querySelector('#story .warning').textContent.includes('This link is damaged')",
    );
}

#[test]
fn changed_links_to_views_without_a_run_open_too_and_unknown_ones_say_so() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#challenge%2Fsplit.");
    let shown = [
        ("challenge%2Fsplit.", "document.querySelector('#playground h1').textContent.startsWith('Split')"),
        ("challenge/nowhere", "document.getElementById('toast').textContent.includes('names no challenge')"),
        (
            "transfer&amp;x=70%3Acrash%3Ac%2C4500%3Astart%3Ac",
            "document.querySelectorAll('#transfer .fault-list .remove').length === 2",
        ),
        ("nowhere", "document.querySelector('#story .warning').textContent.includes('This link is damaged')"),
    ];
    for (link, is_shown) in shown {
        page.evaluate(&format!("location.hash = '{link}'"));
        page.wait_for(link, is_shown);
    }
    page.assert_clean();
}

#[test]
fn a_page_without_one_of_its_modules_says_so() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(1440, 900);
    page.call("Network.setBlockedURLs", json!({ "urls": ["*/data/words.js"] }));
    page.open(&lab.url);
    page.wait_for("the page", "document.readyState === 'complete'");
    // The text appears after some seconds, because the page may only be slow.
    page.evaluate("document.getAnimations().forEach((one) => one.finish())");
    page.wait_for(
        "the text",
        "document.querySelector('.late').checkVisibility({ visibilityProperty: true }) && \
         document.querySelector('.late').textContent.includes('could not be loaded')",
    );
}

#[test]
fn the_landing_view_says_so_if_another_module_is_missing() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(1440, 900);
    page.call("Network.setBlockedURLs", json!({ "urls": ["*/compare/compare.js"] }));
    page.open(&lab.url);
    page.wait_for("the picture", "document.querySelector('#playground .node.leader')");
    page.wait_for("the text", "document.getElementById('toast').textContent.includes('could not be loaded')");
}

#[test]
fn the_text_names_the_current_leader_and_no_click_or_focus_is_lost() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, &format!("#sim&v=1&s={TWO_LOSSES}&t=2200"));
    let leader = page.wait_for("a leader", "document.getElementById('lab').dataset.leader");
    let leader = leader.as_str().expect("a name").to_owned();
    let story = page.text("#story > p:not(.eyebrow)");
    assert!(story.contains(&format!("{leader} is the leader")) && story.contains("2.50 s"), "{story}");

    page.evaluate("document.querySelector('.answer').focus()");
    page.press("Enter");
    page.wait_for("the guess", "document.activeElement.matches('.answer[aria-pressed=true]')");

    // Some keyboards need Alt for a bracket.
    let bracket = json!({ "key": "]", "altKey": true, "bubbles": true });
    page.evaluate(&format!("document.body.dispatchEvent(new KeyboardEvent('keydown', {bracket}))"));
    page.wait_for("the next event", "document.getElementById('lab').dataset.t === '2500000000'");
    assert_ne!(
        page.evaluate(&format!(
            "getComputedStyle(document.querySelector('[data-node={leader}].crashed .name')).display"
        )),
        "none",
        "a crashed node keeps its name"
    );

    let before = text_of(&mut page, "hash");
    page.evaluate("for (let i = 0; i < 15; i++) document.querySelector('[data-line^=\"cut \"]').click()");
    other_run(&mut page, &before);
    let cuts = "document.getElementById('script').value.match(/ cut /g)?.length ?? 0";
    page.wait_for("all clicks", &format!("({cuts}) === 15"));
    for left in (0..15).rev() {
        page.click("#undo");
        page.wait_for("one change less", &format!("{READY} && ({cuts}) === {left}"));
    }
    assert_eq!(page.evaluate("document.getElementById('undo').ariaDisabled"), "true");
    page.click("#undo");
    page.evaluate("new Promise((later) => setTimeout(later, 200))");
    assert_eq!(text_of(&mut page, "hash"), before, "nothing is left to undo");
    page.assert_clean();
}

#[test]
fn no_screen_hides_the_header_or_the_title_and_no_drawing_is_blurred() {
    let browser = Browser::start();
    let lab = Served::start();
    let opened = |fragment: &str, width: u32, height: u32| {
        let mut page = browser.page(width, height);
        page.open(&format!("{}{fragment}", lab.url));
        page.wait_for("the page", READY);
        page
    };
    let mut page = opened("#sim", 1280, 720);
    for view in ["verdicts", "compare", "matrix", "transfer", "challenge", "sim"] {
        page.evaluate(&format!("location.hash = '{view}'"));
        let place = if view == "challenge" { "playground" } else { view };
        page.wait_for(view, &format!("document.getElementById('lab').dataset.place === '{place}'"));
        // The third window is a laptop with a zoom of 200 %.
        for (width, height) in [(1280, 720), (1024, 768), (720, 450), (390, 844)] {
            page.resize(width, height);
            let top = page.evaluate("document.querySelector('.top').getBoundingClientRect().top");
            assert_eq!(number(&top), 0.0, "the header of {view} at {width} x {height}");
            let beyond = page.evaluate("document.documentElement.scrollWidth - innerWidth");
            assert!(number(&beyond) <= 0.0, "{view} is {beyond} px wider than {width}");
        }
    }
    let mut page = opened("#sim", 390, 844);
    let box_of = |page: &mut Page, element: &str, side: &str| {
        number(&page.evaluate(&format!("document.querySelector('{element}').getBoundingClientRect().{side}")))
    };
    let title = box_of(&mut page, "#story h1", "bottom");
    let summary = box_of(&mut page, "#summary", "bottom");
    let node = box_of(&mut page, "#cluster .run-role", "top");
    assert!(title < summary && summary <= node, "{title}, {summary}, {node}");

    let metrics = json!({ "width": 1024, "height": 768, "deviceScaleFactor": 2, "mobile": false });
    page.call("Emulation.setDeviceMetricsOverride", metrics);
    page.wait_for(
        "a sharp diagram",
        "(c => c.width === 2 * c.clientWidth)(document.querySelector('#spacetime canvas'))",
    );
}

//! The essay as a page: its contents, the reader's place, its links, its quotations and its print.

use crate::support::Served;
use serde_json::json;
use synod_testkit::browser::{Browser, Page};

const READER: &str = include_str!("reader.js");

/// Opens an address with animations off, so that runs jump to their end.
pub(crate) fn open(browser: &Browser, lab: &Served, (width, height): (u32, u32), place: &str) -> Page {
    let mut page = browser.page(width, height);
    page.prefer("prefers-reduced-motion", "reduce");
    page.open(&format!("{}#{place}", lab.url));
    wait_for_view(&mut page, place);
    page.evaluate(READER);
    page
}

pub(crate) const LAPTOP: (u32, u32) = (1366, 768);
pub(crate) const PHONE: (u32, u32) = (390, 844);

/// Goes to the essay, the landing view, a challenge or the live cluster.
pub(crate) fn go(page: &mut Page, place: &str) {
    page.evaluate(&format!("location.hash = '{place}'"));
    wait_for_view(page, place);
}

fn wait_for_view(page: &mut Page, place: &str) {
    let shown = "document.querySelector('main:not([hidden])')";
    page.wait_for(place, &format!("{shown}.dataset.ready.slice(1) === '{place}'"));
}

/// Returns the expression for the element of a figure.
pub(crate) fn figure(name: &str) -> String {
    format!("document.querySelector('[data-figure=\"{name}\"]')")
}

/// Returns the distance of a figure from the top of the window.
fn top_of(page: &mut Page, name: &str) -> i64 {
    let top = page.evaluate(&format!("Math.round({}.getBoundingClientRect().top)", figure(name)));
    top.as_i64().expect("a number")
}

#[test]
fn the_essay_keeps_the_place_across_back_a_reload_and_its_link_in_the_header() {
    let browser = Browser::start();
    let lab = Served::start();
    for screen in [LAPTOP, PHONE] {
        let mut page = open(&browser, &lab, screen, "chapter/paxos");
        page.evaluate(&format!("{}.scrollIntoView({{ block: 'center' }})", figure("saga")));
        page.wait_for("the figure", &format!("{}.matches('[data-opened]')", figure("saga")));
        let top = top_of(&mut page, "saga");
        let assert_place = |page: &mut Page, address: &str| {
            wait_for_view(page, address);
            assert!((top_of(page, "saga") - top).abs() <= 2, "{screen:?}, {address}");
        };

        page.click("[data-figure=saga] .figure-lab");
        page.wait_for("the lab", "document.querySelector('[data-rung]').checkVisibility()");
        page.evaluate("history.back()");
        assert_place(&mut page, "chapter/paxos");

        go(&mut page, "chapter/glossary");
        page.evaluate("history.back()");
        assert_place(&mut page, "chapter/paxos");

        page.evaluate("document.getElementById('essay').removeAttribute('data-ready')");
        page.reload();
        assert_place(&mut page, "chapter/paxos");

        page.evaluate("document.getElementById('place-challenges').click()");
        wait_for_view(&mut page, "challenge");
        page.click("#place-essay");
        assert_place(&mut page, "chapter");
        page.assert_clean();
    }
}

#[test]
fn the_keyboard_scrolls_the_essay_without_a_click() {
    const PAGE_DOWN: u8 = 34;
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    let key = json!({ "type": "rawKeyDown", "key": "PageDown", "windowsVirtualKeyCode": PAGE_DOWN });
    page.call("Input.dispatchKeyEvent", key);
    page.wait_for("the next page", "scrollY > 300");
}

#[test]
fn the_contents_stay_in_sight_and_follow_the_reader() {
    const CURRENT: &str = "document.querySelector('.contents [aria-current]').textContent";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter/adoption");
    page.wait_for("the section of the figure", &format!("{CURRENT} === 'Paxos'"));
    page.click(".contents [href$=linearizability]");
    page.wait_for("the chosen section", &format!("{CURRENT} === 'Linearizability'"));

    page.resize(PHONE.0, PHONE.1);
    page.wait_for("folded contents", "!document.querySelector('.contents details').open");
    page.click(".contents summary");
    page.click(".contents [href$=paxos]");
    page.wait_for("the bar", "document.querySelector('.contents details:not([open])').innerText === 'Paxos'");
    page.assert_clean();
}

#[test]
fn each_address_in_the_index_of_topics_names_a_section_or_a_figure() {
    const INDEX: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/chapter.md");
    let index = std::fs::read_to_string(INDEX).expect("the index");
    let names: Vec<&str> =
        index.split("`#chapter/").skip(1).filter_map(|rest| rest.split('`').next()).collect();
    assert!(names.len() > 20, "{names:?}");

    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, LAPTOP, "chapter");
    for name in names {
        let matching = format!("document.querySelectorAll('[data-section={name}], [data-figure={name}]')");
        assert_eq!(page.evaluate(&format!("{matching}.length")), 1, "{name}");
    }
}

#[test]
fn the_essay_quotes_its_code_and_prints_the_results_without_controls() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, PHONE, "chapter/saga");
    let quotations = "[...document.querySelectorAll('.chapter details')]";
    page.evaluate(&format!("{quotations}.forEach((one) => one.open = true)"));
    page.wait_for("the code", &format!("{quotations}.every((one) => one.textContent.includes('fn '))"));
    assert_eq!(page.evaluate("document.documentElement.scrollWidth > innerWidth"), false);

    page.wait_for("the figure", &format!("{}.matches('[data-opened]')", figure("saga")));
    page.call("Emulation.setEmulatedMedia", json!({ "media": "print" }));
    page.evaluate("dispatchEvent(new Event('beforeprint'))");
    assert!(page.text("[data-figure=saga] .figure-says").starts_with("Ann has her $100 back"));
    let controls = "[...document.querySelectorAll('.action, .top, .contents')]";
    assert_eq!(page.evaluate(&format!("{controls}.some((one) => one.checkVisibility())")), false);
    page.assert_clean();
}

#[test]
fn a_figure_opens_alone_with_its_caption() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = browser.page(800, 480);
    page.open(&format!("{}#figure/election", lab.url));
    page.wait_for("the leader", "document.querySelector('#alone .disc.leader')");
    assert!(page.text("#alone figcaption").contains("election timeout"));
    assert_eq!(page.evaluate("document.querySelector('.top').checkVisibility()"), false);
    assert_eq!(page.evaluate("document.documentElement.scrollHeight > innerHeight"), false);
    page.assert_clean();
}

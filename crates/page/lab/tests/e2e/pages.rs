//! Other pages: protocols in lockstep, the fault matrix, the lesson, and the exported file.

use crate::page::{READY, open, other_run, text_of};
use crate::support::Served;
use synod_lab::{export, simulate};
use synod_testkit::browser::Browser;

const SCRIPT: &str = "synod-script 1\nprotocol zab\nnodes 3\nseed 4\nfor 3s\nclients 2 every 200ms keys 2 mix put:1,get:1\nat 1s crash leader\n";

#[test]
fn four_protocols_move_in_lockstep_and_a_click_injects_a_fault_into_all() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#compare");
    page.wait_for(
        "four lanes, each with its leader",
        "document.querySelectorAll('.lane[data-leader^=n]').length === 4",
    );
    page.press("End");
    page.wait_for("costs", "[...document.querySelectorAll('.costs tbody tr:first-child td')].every((td) => Number(td.textContent) > 5)");
    let text = page.text("#compare");
    for words in ["ballot", "term", "epoch", "view", "StartViewChange, DoViewChange"] {
        assert!(text.contains(words), "{words}: {text}");
    }
    let before = text_of(&mut page, "hash");
    page.click("[data-line='crash leader']");
    page.wait_for(
        "other runs",
        &format!("{READY} && document.getElementById('lab').dataset.hash !== '{before}'"),
    );
    page.click("[data-protocol=zab]");
    page.wait_for("three lanes", "document.querySelectorAll('.lane').length === 3");
    let address = page.evaluate("location.hash");
    assert!(address.as_str().expect("an address").contains("p=multi-paxos,raft,viewstamped&"), "{address}");
    page.assert_clean();
}

#[test]
fn a_cell_of_the_matrix_opens_its_run_at_the_violation() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#matrix");
    page.wait_for("the faults that break", "document.querySelector('.breaks [data-fault=majority-lies]')");
    assert!(!page.text(".breaks").contains("This is a bug"), "each of them has its reason");
    page.click("[data-cell='viewstamped/majority-lies']");
    page.wait_for("its run", &format!("{READY} && document.getElementById('lab').dataset.place === 'sim'"));
    page.wait_for("the broken promise", "document.querySelector('.chips .bad')");
    page.wait_for("its explanation", "document.querySelector('#story .violation')");
    let script = page.evaluate("document.getElementById('script').value");
    let header = lab.post("/api/run", script.as_str().expect("a script")).json();
    let violation = header["verdict"]["violations"][0]["t"].as_u64().expect("a time");
    assert_eq!(text_of(&mut page, "t"), violation.next_multiple_of(1_000_000).to_string());
    let story = page.text("#story");
    assert!(story.contains("All disks report syncs that they did not do"), "{story}");
    assert!(story.contains("of view 1 counts as committed"), "the protocol's own word: {story}");
    page.assert_clean();
}

#[test]
fn a_cell_without_support_does_not_claim_that_its_fault_is_tolerated() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#matrix");
    page.click("[data-cell='zab/lease-broken']");
    page.wait_for("its run", "document.querySelector('#story h1').textContent.endsWith('not supported')");
    page.assert_clean();
}

#[test]
fn a_leader_keeps_its_voters_when_they_crash() {
    let browser = Browser::start();
    let lab = Served::start();
    let script = "synod-script+1~nodes+3~for+3s~at+2s+crash+follower";
    let [before, after] = [1900, 2900].map(|t| {
        let mut page = open(&browser, &lab, &format!("#sim&v=1&s={script}&t={t}"));
        page.wait_for("the summary", "document.getElementById('summary').textContent.includes('elected by')");
        page.text("#summary")
    });
    assert!(after.starts_with(&before) && after.ends_with("is down."), "{before} {after}");
}

#[test]
fn the_moment_of_a_contradiction_is_the_answer_to_the_stale_read() {
    let lab = Served::start();
    let moment = |protocol: &str| {
        let script = format!(
            "synod-script 1\nprotocol {protocol}\nnodes 3\nseed 2\nfor 4s\nlatency 40ms..50ms\n\
             election 400ms\nheartbeat 120ms\ndisk 10ms\nat 700ms put x 1 on n1\nat 1.2s isolate n1\n\
             at 1.2s clock n1 rate 0.1\nat 2.4s put x 2 on n2\nat 2.8s get x on n1\nat 3.2s get x on n2\n"
        );
        let header = lab.post("/api/run", &script).json();
        lab.post("/api/history/contradiction", header["hash"].as_str().expect("a hash")).json()
    };
    assert_eq!(moment("raft/read_unconfirmed").as_u64().map(|ns| ns / 1_000_000), Some(2_800));
    assert!(moment("raft").is_null());
}

#[test]
fn the_lesson_opens_on_the_run_that_breaks_and_the_rule_mends_it() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#matrix");
    page.click("[data-lesson='raft/old_term_counted']");
    page.wait_for(
        "the violation",
        "document.querySelector('.steps .violation')?.textContent.includes('leader completeness')",
    );
    page.click(".steps .violation");
    page.wait_for("its moment", "Number(document.getElementById('lab').dataset.t) > 140e6");
    page.click("[data-with-rule]");
    page.wait_for("Raft as it is", "document.querySelector('.chips .good')?.textContent.includes('safe')");
    page.assert_clean();
}

#[test]
fn an_exported_page_shows_its_run_from_a_file_without_a_server() {
    let browser = Browser::start();
    let trace = simulate(SCRIPT).expect("the script runs");
    let file = std::env::temp_dir().join(format!("synod-export-{}.html", std::process::id()));
    std::fs::write(&file, export(&trace).expect("it is small")).expect("written");
    let mut page = browser.page(1440, 900);
    page.open(&format!("file://{}", file.display()));
    page.wait_for("the page", READY);
    assert_eq!(text_of(&mut page, "hash"), trace.hash());
    let leader = page.wait_for("a leader", "document.getElementById('lab').dataset.leader");
    page.press("End");
    page.wait_for("the crash", &format!("document.querySelector('[data-node={leader}].crashed') !== null"));
    page.click("#tab-events");
    page.wait_for("its events", "document.querySelectorAll('.event-table tbody tr').length > 10");
    page.picture("exported");
    page.assert_clean();
    std::fs::remove_file(&file).expect("it was there");
}

#[test]
fn two_proposers_duel_over_one_value_until_it_is_chosen() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#figure/users");
    page.click(".overview a");
    page.wait_for("its run", &format!("{READY} && document.getElementById('lab').dataset.place === 'sim'"));
    page.wait_for("the words", "document.querySelector('#story h1').textContent === 'Agreeing on one value'");
    page.press("End");
    page.wait_for("the outcome", "document.getElementById('summary').textContent.includes('is chosen')");
    page.wait_for("the verdict", "document.querySelector('.chips .good')?.textContent.includes('safe')");
    page.assert_clean();
}

#[test]
fn a_node_is_added_by_a_click_counts_once_it_has_caught_up_and_is_removed_again() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim&v=1&s=synod-script+1~nodes+3~for+6s&t=2000");
    let first = text_of(&mut page, "hash");
    page.press(" ");
    page.click("[data-line='add n4']");
    let added = other_run(&mut page, &first);
    page.press("End");
    page.wait_for("a member", "document.querySelector('[data-node=n4]:not(.part-out):not(.part-learner)')");
    page.picture("added");
    page.press("4");
    page.press("m");
    page.wait_for("its menu", "document.querySelector('.menu [role=menuitem]') === document.activeElement");
    page.evaluate("[...document.querySelectorAll('.menu [role=menuitem]')].find((i) => i.textContent.startsWith('Remove')).click()");
    other_run(&mut page, &added);
    page.press("End");
    page.wait_for("no member", "document.querySelector('[data-node=n4].part-out') !== null");
    let summary = page.text("#summary");
    assert!(summary.contains("n4 is not in the cluster"), "{summary}");
    page.assert_clean();
}

#[test]
fn the_header_and_the_tools_of_the_lab_fit_at_every_width() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#matrix");
    for width in [1440, 1024, 901, 900, 768, 390, 360] {
        page.resize(width, 844);
        let beyond = page.evaluate(
            "[...document.querySelectorAll('.top a, .top button, .tools button')] \
             .filter((one) => one.getBoundingClientRect().right > innerWidth).map((one) => one.id).join()",
        );
        assert_eq!(beyond, "", "at {width}");
    }
    let entries = "[...document.querySelectorAll('.top .places a')].map((one) => one.textContent).join()";
    assert_eq!(page.evaluate(entries), "Essay,Challenges,Lab,Live");
    page.assert_clean();
}

//! Transfers and sagas on the page with real members, and manual resolution of a transaction in doubt.

use super::{opened, press_until, seen_by_everybody, write};
use crate::support::{Demo, exchange, redirect};
use http::Method;
use serde_json::Value;
use synod_browser::{Browser, Page};
use synod_protocols::commit::{KeyOp, Message, Stamp, TxnId, Vote};
use synod_protocols::{NodeId, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};

fn with_banks(browser: &Browser, demo: &Demo) -> Page {
    let mut page = opened(browser, demo, "transactions");
    page.wait_for("what to do first", "document.querySelector('[data-do=open-banks]').offsetHeight > 0");
    seen_by_everybody(&mut page, "#panel-transactions", "transactions-empty");
    // If a new leader had just begun, some accounts may be missing. The same button creates them.
    let is_open = "(t => t.endsWith('total 100') && !t.includes('no account'))(document.querySelector('.sums').textContent)";
    press_until(&mut page, "[data-do=open-banks]", "two accounts", is_open);
    sums(&mut page, "100", "0");
    page
}

/// Waits until alice and bob have these balances, read in one transaction.
fn sums(page: &mut Page, alice: &str, bob: &str) {
    let sum =
        |account: &str| format!("document.querySelector('[data-account=\"{account}\"] strong').textContent");
    page.wait_for(
        "the balances",
        &format!("{} === '{alice}' && {} === '{bob}'", sum("bank1/alice"), sum("bank2/bob")),
    );
}

/// Activates a control below the list of open transactions. The list changes its height at any time, so a
/// click at the control's position could miss it.
fn activate(page: &mut Page, selector: &str) {
    page.evaluate(&format!("document.querySelector({}).click()", Value::from(selector)));
}

/// Clicks a button and returns the outcome that the page shows.
fn outcome(page: &mut Page, button: &str) -> String {
    let count = page.evaluate("document.querySelectorAll('.moves li').length").as_u64().expect("a count");
    let begun = format!("document.querySelectorAll('.moves li').length > {count}");
    press_until(page, &format!("[data-do={button}]"), "a transfer begins", &begun);
    page.wait_for(
        "an outcome",
        &format!("document.querySelectorAll('.moves li:not(.waiting)').length === {}", count + 1),
    );
    page.text(".moves li:first-child .said")
}

/// Like [`outcome`], but repeats the transfer while there is no leader.
fn decided(page: &mut Page, button: &str) -> String {
    loop {
        let said = outcome(page, button);
        if !said.contains("so nothing was") {
            return said;
        }
    }
}

/// Repeats a transfer until it commits. A transfer that met a lock had no effect.
fn commits(page: &mut Page) -> String {
    loop {
        let said = decided(page, "transact");
        if said.contains("committed") {
            return said;
        }
        assert!(said.contains("no money moved"), "{said}");
    }
}

fn begins_saga(page: &mut Page) {
    let said = decided(page, "begin-saga");
    assert!(said.contains("started as s"), "{said}");
}

#[test]
fn money_moves_all_or_nothing_and_by_sagas_that_wait_for_a_person_or_are_undone() {
    let Some(browser) = Browser::start() else { return };
    let demo = Demo::steady("banks");
    let mut page = with_banks(&browser, &demo);
    let said = commits(&mut page);
    assert!(said.contains("one log entry"), "{said}");
    sums(&mut page, "70", "30");
    write(&mut page, "move-amount", "1000");
    let refused = decided(&mut page, "transact");
    assert!(refused.contains("aborted, no money moved") && refused.contains("alice"), "{refused}");
    sums(&mut page, "70", "30");
    write(&mut page, "move-amount", "a lot");
    activate(&mut page, "[data-do=transact]");
    page.wait_for("why not", "document.getElementById('toast').textContent.includes('whole number above 0')");
    write(&mut page, "move-amount", "10");
    activate(&mut page, "#move-person");
    begins_saga(&mut page);
    page.wait_for("it waits for a person", "document.querySelector('[data-resume$=\"/give\"]') !== null");
    sums(&mut page, "60", "30");
    assert!(page.text(".sums").contains("total 90"), "the money is nowhere: {}", page.text(".sums"));
    seen_by_everybody(&mut page, "#panel-transactions", "saga-paused");
    activate(&mut page, "[data-resume$='/give']");
    page.wait_for("its end", "document.querySelector('.saga[data-state=done]') !== null");
    activate(&mut page, "#move-person");
    write(&mut page, "move-to-key", "nobody");
    begins_saga(&mut page);
    page.wait_for("it undone", "document.querySelector('.saga[data-state=compensated]') !== null");
    let undone = page.text(".saga[data-state=compensated]");
    assert!(undone.contains("nobody") && undone.contains("take"), "why it was undone: {undone}");
    write(&mut page, "move-to-key", "bob");
    sums(&mut page, "60", "40");
    page.evaluate("(() => { const s = document.getElementById('move-to'); s.value = 'bank1'; s.dispatchEvent(new Event('change')) })()");
    write(&mut page, "move-to-key", "carol");
    let unknown = decided(&mut page, "transact");
    assert!(unknown.contains("carol"), "{unknown}");
    seen_by_everybody(&mut page, "#panel-transactions", "transfers");
    page.assert_clean();
}

#[test]
fn a_transfer_to_a_bank_in_a_second_cluster_uses_two_phase_commit() {
    let Some(browser) = Browser::start() else { return };
    let demo = Demo::steady("two-clusters");
    let mut page = with_banks(&browser, &demo);
    activate(&mut page, "[data-do=add-bank]");
    let has = |balance: &str| {
        format!("document.querySelector('[data-account=\"bank3/bob\"] strong')?.textContent === '{balance}'")
    };
    page.wait_for("the second bank", "document.getElementById('move-to').value === 'bank3'");
    page.wait_for("its account", &has("0"));
    let said = commits(&mut page);
    assert!(said.contains("two-phase commit"), "{said}");
    page.wait_for("the money", &has("30"));
    seen_by_everybody(&mut page, "#panel-transactions", "two-clusters");
    page.assert_clean();
}

/// Sends a request to a member and follows redirects to the leader. Returns `None` after a temporary refusal.
fn try_exchange(host: &str, method: &Method, path: &str, body: &str) -> Option<Value> {
    let answer = exchange(host, method, path, &[], body).expect("the member answers");
    if let Some(leader) = redirect(&answer) {
        return try_exchange(&leader, method, path, body);
    }
    if matches!(answer.status.as_u16(), 503 | 504) {
        return None;
    }
    assert!(answer.status.is_success(), "{method} {path}: {answer:?}");
    Some(serde_json::from_slice(&answer.body).expect("JSON"))
}

/// Prepares a transaction at bank1 that takes 5 from alice, as the coordinator of another cluster that then
/// disappears.
fn leave_in_doubt(demo: &Demo) -> TxnId {
    let host = demo.endpoints.split(',').next().expect("one");
    let asks = |path: &str| demo.eventually("an answer", || try_exchange(host, &Method::GET, path, ""));
    let status = asks("/status");
    let cluster =
        u64::from_str_radix(status["cluster-id"].as_str().expect("a number"), 16).expect("a number");
    let space = asks("/v1/keyspaces/bank1");
    // A concurrent read holds a lock, and the vote is no: then another transaction is prepared. A request
    // without an answer in time is repeated.
    demo.eventually("a promise", {
        let mut number = 7;
        move || {
            let txn = TxnId { coordinator: NodeId(1 << 50), epoch: 1, number };
            let work = vec![KeyOp::Add { key: "alice".into(), by: -5, at_least: Some(0) }].to_bytes();
            let message = Message::Prepare {
                stamp: Stamp { epoch: 1, floor: TxnId { number: 1, ..txn } },
                txn,
                addresses: vec![],
                peers: vec![],
                incarnation: 0,
                work: Some(work),
            };
            let envelope = Envelope {
                coordinator: txn.coordinator,
                participant: NodeId(3),
                to: To::Keyspace(RemoteKeyspace {
                    cluster: NodeId(cluster & (u64::MAX >> 1)),
                    id: NodeId(space["id"].as_u64().expect("a number")),
                    name: "bank1".into(),
                }),
                reply: vec!["http://127.0.0.1:1".into()],
                reply_token: String::new(),
                messages: vec![message],
            };
            let body = String::from_utf8(envelope.encode().into()).expect("text");
            let answer = try_exchange(host, &Method::POST, MESSAGES_PATH, &body)?;
            let answer = Envelope::decode(answer.to_string().as_bytes()).expect("an envelope");
            match answer.messages.first()? {
                Message::Vote { vote: Vote::Yes { .. }, .. } => Some(txn),
                _ => {
                    number += 1;
                    None
                }
            }
        }
    })
}

#[test]
fn a_transaction_in_doubt_holds_its_locks_in_sight_until_a_person_ends_it_behind_the_warning() {
    let Some(browser) = Browser::start() else { return };
    let demo = Demo::steady("doubt");
    let mut page = with_banks(&browser, &demo);
    let txn = leave_in_doubt(&demo).to_string();
    let row = format!("[data-txn=\"{txn}\"]");
    page.wait_for("the doubt", &format!("document.querySelector('{row}')?.dataset.doubt === 'true'"));
    let told = page.text(&row);
    for words in ["prepared", "? in doubt", "bank1", "alice"] {
        assert!(told.contains(words), "{words}: {told}");
    }
    let age = page.text(&format!("{row} .age"));
    page.wait_for("an older lock", &format!("document.querySelector('{row} .age').textContent !== '{age}'"));
    let locked = decided(&mut page, "transact");
    assert!(locked.contains("aborted") && locked.contains("locked"), "{locked}");
    seen_by_everybody(&mut page, "#panel-transactions", "doubt");
    // With the keyboard: open the dialog, close it with Escape, and open it again.
    page.evaluate(&format!("document.querySelector('{row} [data-resolve]').focus()"));
    page.press("Enter");
    page.wait_for("the dialog", "document.getElementById('resolve').open");
    assert_eq!(page.evaluate("document.activeElement.textContent"), "Cancel");
    seen_by_everybody(&mut page, "#resolve", "resolve");
    page.evaluate("document.activeElement.click()");
    page.wait_for("it closed", "!document.getElementById('resolve').open");
    assert!(page.evaluate(&format!("document.querySelector('{row}') !== null")) == true, "nothing was done");
    page.click(&format!("{row} [data-resolve]"));
    page.wait_for("the dialog", "document.getElementById('resolve').open");
    let disabled = "document.querySelector('[data-do=resolve]').disabled";
    page.click("#resolve input[value=commit]");
    assert_eq!(page.evaluate(disabled), true, "not before the danger is known");
    page.click("#resolve-sure");
    assert_eq!(page.evaluate(disabled), false);
    page.click("[data-do=resolve]");
    page.wait_for("its end", "!document.getElementById('resolve').open");
    page.wait_for("the lock released", &format!("document.querySelector('{row} [data-resolve]') === null"));
    assert!(page.text("#toast").contains("coordinator"), "{}", page.text("#toast"));
    // The transaction was committed manually, so alice has 5 less, and her account is no longer locked.
    commits(&mut page);
    sums(&mut page, "65", "30");
    page.assert_clean();
}

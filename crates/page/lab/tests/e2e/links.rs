//! The lab's links and files: a link shows what its sender saw, and no view loses the user's work.

use crate::page::{READY, open, other_run, text_of};
use crate::support::Served;
use serde_json::json;
use synod_testkit::browser::{Browser, Page};

const STALE: &str = "linearizable: no, sequential: yes, causal: yes";
const BROKEN: &str = "linearizable: no, sequential: no, causal: no";
const HEADER: &str = "{\"synod-history\":1,\"object\":\"kv\"}\n";

/// Returns the lines of an operation that ends before the next begins. Both texts are fields of JSON objects.
fn operation(id: u64, request: &str, response: &str) -> String {
    let time = 1_700_000_000_000_000_000 + 10 * id;
    format!(
        "{{\"event\":\"invoke\",\"id\":{id},\"time\":{time},\"key\":\"x\",{request}}}\n\
         {{\"event\":\"ok\",\"id\":{id},\"time\":{}{response}}}\n",
        time + 5
    )
}

/// Returns a history of writes, and a read of the first one.
fn stale_read(operations: u64) -> String {
    let write = |id| operation(id, &format!(r#""client":"a","op":"put","value":"v{id}""#), "");
    let read = operation(operations - 1, r#""client":"b","op":"get""#, r#","value":"v0""#);
    [HEADER.to_owned(), (0..operations - 1).map(write).collect(), read].concat()
}

/// Drops a file on the page. Its content is an expression.
fn drop_file(page: &mut Page, name: &str, content: &str) {
    page.evaluate(&format!(
        "(async () => {{ const dataTransfer = new DataTransfer(); \
         dataTransfer.items.add(new File([await {content}], '{name}')); \
         document.getElementById('verdicts').dispatchEvent(new DragEvent('drop', {{ dataTransfer }})) }})()"
    ));
    page.wait_for(name, &format!("location.hash.includes('file={name}')"));
}

/// Returns the expression for a compressed text.
fn gzip(text: &str) -> String {
    format!("new Response(new Blob([{text}]).stream().pipeThrough(new CompressionStream('gzip'))).blob()")
}

/// Waits for these verdicts on the strongest levels.
fn judged(page: &mut Page, levels: &str) {
    page.wait_for(
        levels,
        &format!("document.getElementById('verdicts').dataset.judged.startsWith('{levels}')"),
    );
}

/// Presses "Copy link". Returns the link, or else the message.
fn copy_link(page: &mut Page) -> Result<String, String> {
    page.evaluate(
        "window.copied = null; document.getElementById('toast').textContent = ''; \
         navigator.clipboard.writeText = async (text) => { copied = text }; 0",
    );
    page.click("#copy");
    page.wait_for("the message", "document.getElementById('toast').textContent");
    page.evaluate("copied").as_str().map(str::to_owned).ok_or_else(|| page.text("#toast"))
}

/// Waits until the page explains why it has no verdict.
fn refused(page: &mut Page, words: &[&str]) {
    for text in words {
        let head = "document.querySelector('#verdicts .page-head').textContent";
        page.wait_for(text, &format!("{head}.includes({})", json!(text)));
    }
    assert_eq!(page.evaluate("document.querySelectorAll('#verdicts :is(.level, .bar)').length"), 0);
}

#[test]
fn the_link_of_a_file_opens_its_verdict_unless_it_is_too_long() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#verdicts");
    // Of the second file, the page draws only a part.
    for operations in [200, 300] {
        let name = format!("{operations}.jsonl");
        drop_file(&mut page, &name, &json!(stale_read(operations)).to_string());
        let link = copy_link(&mut page).expect("it fits");
        let mut other = open(&browser, &lab, link.strip_prefix(&lab.url).expect("a link to the page"));
        judged(&mut other, STALE);
        assert!(other.text("#verdicts .page-head").contains(&format!("{name}, {operations} operations")));

        other.evaluate("location.hash = location.hash.slice(0, -40)");
        refused(&mut other, &["This link is damaged"]);
    }

    drop_file(&mut page, "long.jsonl", &json!(stale_read(3_000)).to_string());
    assert!(page.text("#verdicts .level").contains("violated"));
    assert!(copy_link(&mut page).expect_err("it does not fit").contains("too long for a link"));
    page.reload();
    refused(&mut page, &["long.jsonl", "too long for a link"]);
    page.assert_clean();
}

#[test]
fn sessions_and_large_numbers_survive_a_reload_and_an_edit() {
    let session = [
        operation(0, r#""client":"a","session":"s","op":"put","value":"1""#, ""),
        operation(1, r#""client":"b","session":"s","op":"get""#, r#","value":null"#),
    ];
    let number = [
        operation(0, r#""client":"a","op":"put","value":9007199254740993"#, ""),
        operation(1, r#""client":"b","op":"get""#, r#","value":9007199254740992"#),
    ];
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#verdicts");
    for (name, operations) in [("session", session), ("number", number)] {
        drop_file(&mut page, name, &json!(HEADER.to_owned() + &operations.concat()).to_string());
        judged(&mut page, BROKEN);
        page.reload();
        judged(&mut page, BROKEN);

        page.click("[data-op='1'] .bar-body");
        page.click(".bar-form button");
        assert!(copy_link(&mut page).expect("a link").contains("edited&"));
        page.reload();
        judged(&mut page, BROKEN);
        assert_eq!(page.evaluate("document.querySelectorAll('.bar').length"), 3);
    }
    assert!(page.text("#verdicts .bar-box").contains("9007199254740993"));
    page.assert_clean();
}

#[test]
fn a_refused_file_shows_its_name_and_the_cause_instead_of_a_verdict() {
    const TOO_LARGE: &str = "' '.repeat(17 << 20)";
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#verdicts");
    let cut = format!("{}.then((blob) => blob.slice(0, 40))", gzip(&json!(stale_read(9)).to_string()));
    for (name, content, words) in [
        ("notes.txt", "'hello'", ["Line 1", "notes.txt"]),
        ("large.jsonl", TOO_LARGE, ["16 MiB", "synod check"]),
        ("large.gz", &gzip(TOO_LARGE), ["16 MiB", "synod check"]),
        ("cut.gz", &cut, ["damaged", "cut.gz"]),
    ] {
        drop_file(&mut page, name, content);
        refused(&mut page, &[name, words[0], words[1]]);
        assert!(copy_link(&mut page).is_err(), "{name}");
    }

    drop_file(&mut page, "stale.gz", &gzip(&json!(stale_read(9)).to_string()));
    judged(&mut page, STALE);
    page.reload();
    judged(&mut page, STALE);
    page.assert_clean_except_requests();
}

#[test]
fn a_file_that_has_tested_nothing_satisfies_no_level() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#verdicts");
    let write = operation(0, r#""client":"a","op":"put","value":"1""#, "");
    drop_file(&mut page, "writes", &json!(HEADER.to_owned() + &write).to_string());
    judged(&mut page, "linearizable: unknown");
    page.reload();
    judged(&mut page, "linearizable: unknown");
    page.assert_clean();
}

#[test]
fn a_run_follows_the_user_through_the_views_and_can_still_be_undone() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#sim&v=1&s=synod-script+1~protocol+zab~nodes+3~for+6s&t=1500");
    let visit = |page: &mut Page, place: &str| {
        page.click(&format!("#place-{place}"));
        page.wait_for(
            place,
            &format!("{READY} && document.getElementById('lab').dataset.place === '{place}'"),
        );
    };
    let first = text_of(&mut page, "hash");
    page.click("#story [data-line^='crash n']");
    let built = other_run(&mut page, &first);

    visit(&mut page, "compare");
    page.wait_for("the crash in all lanes", "document.querySelectorAll('.lane .node.crashed').length === 4");
    assert!(text_of(&mut page, "hash").contains(&built));
    visit(&mut page, "sim");
    assert_eq!(text_of(&mut page, "hash"), built);
    visit(&mut page, "matrix");
    visit(&mut page, "sim");
    page.click("#undo");
    assert_eq!(other_run(&mut page, &built), first);

    visit(&mut page, "compare");
    let before = text_of(&mut page, "hash");
    page.click("#redo");
    assert!(other_run(&mut page, &before).contains(&built));
    assert_eq!(text_of(&mut page, "place"), "compare", "undo and redo stay in the view");
    page.assert_clean();
}

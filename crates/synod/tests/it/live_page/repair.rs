//! A visitor flips a bit on a member's disk, and watches the repair.

use super::{opened, seen_by_everybody, shown_leader};
use crate::support::Demo;
use synod_browser::Browser;

#[test]
fn a_flipped_bit_is_found_and_repaired_and_the_page_keeps_the_steps() {
    let Some(browser) = Browser::start() else { return };
    let demo = Demo::start("flip-bit");
    demo.surely(&["put", "greeting", "hello"]);
    let mut page = opened(&browser, &demo, "node");
    let member = shown_leader(&mut page);
    let card = format!("[data-process={member}]");
    let pid = format!("document.querySelector('{card}').dataset.pid");
    let pid_before = page.evaluate(&pid);

    page.click(&format!("{card} [data-do=flip-bit]"));
    let report = format!("document.querySelector('{card} [data-stage=repaired] small').textContent");
    page.wait_for("the member's report", &format!("{report}.startsWith('Repaired the state')"));
    let mark = format!("document.querySelector('[data-node={member}] .integrity').textContent");
    page.wait_for("the mark on the node", &format!("{mark} === 'repaired'"));
    let stages = format!("[...document.querySelectorAll('{card} li')].map((li) => li.dataset.stage).join()");
    assert_eq!(page.evaluate(&stages), "rot,damaged,repaired");
    assert_eq!(page.evaluate(&pid), pid_before, "the process has not ended");
    page.evaluate(&format!("document.querySelector('{card}').scrollIntoView()"));
    seen_by_everybody(&mut page, &card, "demo-repair");
    assert!(demo.surely(&["get", "greeting"]).contains("hello"));
    page.assert_clean();
}

//! The page on transfers: every protocol under the same faults.

use crate::page::open;
use crate::support::Served;
use synod_testkit::browser::{Browser, Page};

fn ends(page: &mut Page, rung: &str, kind: &str) {
    page.wait_for(
        &format!("{rung} to end {kind}"),
        &format!("document.querySelector('[data-rung=\"{rung}\"]')?.dataset.end === '{kind}'"),
    );
}

/// Examples of the page, and the outcomes that their descriptions name.
const EXAMPLES: &[(&str, &[(&str, &str)])] = &[
    ("no", &[("none", "$100 is lost"), ("2pc", "no money moved"), ("saga", "Compensated")]),
    (
        "death",
        &[
            ("none", "$100 is lost"),
            ("2pc", "Locks were held for 4."),
            ("saga", "$100 was missing for 4."),
            ("3pc", "no money moved.\n"),
            ("2pc-replicated", "no money moved.\n"),
        ],
    ),
    ("partition", &[("2pc", "Transferred. Locks were held"), ("3pc", "but bank 2 aborted")]),
    ("bank", &[("2pc", "Transferred")]),
];

#[test]
fn each_example_ends_as_its_description_says() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#transfer&e=calm");
    ends(&mut page, "2pc", "good");
    assert_eq!(page.text(".rungs").matches("Transferred.").count(), 6);
    let loaded = "document.getElementById('transfer').dataset.ready";
    for (example, outcomes) in EXAMPLES {
        let before = page.evaluate(loaded);
        page.click(&format!("[data-scene={example}]"));
        page.wait_for(example, &format!("{loaded} !== {before}"));
        for (protocol, outcome) in *outcomes {
            let says = page.text(&format!("[data-rung='{protocol}'] .rung-says")) + "\n";
            assert!(says.contains(outcome), "{example}, {protocol}: {says}");
        }
        page.picture(&format!("transfer-{example}"));
    }
    page.assert_clean();
}

#[test]
fn a_click_on_a_line_injects_a_fault_and_the_address_keeps_it() {
    let browser = Browser::start();
    let lab = Served::start();
    let mut page = open(&browser, &lab, "#transfer&e=calm");
    ends(&mut page, "2pc", "good");
    page.click("[data-rung='2pc'] [data-line=b2]");
    page.wait_for("the menu", "document.querySelector('.menu button')");
    page.click(".menu button");
    page.wait_for("the fault", "location.hash.includes(':crash:b2')");
    page.wait_for("its mark", "document.querySelector('[data-rung=\"2pc\"] .rung-line.down')");
    page.reload();
    page.wait_for("the same", "document.querySelectorAll('.fault-list .remove').length === 1");
    page.click("[data-verb=refuse]");
    page.wait_for("the refusal in the address", "location.hash.startsWith('#transfer&no')");
    page.click(".fault-list .remove");
    ends(&mut page, "none", "bad");
    ends(&mut page, "2pc", "good");
    assert!(page.text("[data-rung='2pc'] .rung-says").contains("no money moved"));
    page.resize(390, 844);
    assert_eq!(page.evaluate("document.documentElement.scrollWidth > innerWidth"), false);
    page.picture("transfer-phone");
    page.assert_clean();
}

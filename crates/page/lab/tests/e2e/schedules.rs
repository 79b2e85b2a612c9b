//! Counterexamples of `synod prove` in the lab.

use crate::essay::LAPTOP;
use crate::support::Served;
use synod_lab::lessons;
use synod_sim::{Answer, Search};
use synod_testkit::browser::Browser;

#[test]
fn a_counterexample_opens_at_its_violation_and_tells_its_steps() {
    let browser = Browser::start();
    let lab = Served::start();
    for (protocol, case, title, summary) in [
        ("raft/old_term_counted", "diverged", "is violated", "elected by"),
        ("2pc", "blocking", "blocks", "holds its lock"),
        ("3pc", "partition", "is violated", "has $"),
    ] {
        let proofs = lessons::proofs(protocol).expect("it has proofs");
        let proof = synod_sim::case(&proofs, case).expect("it has this case");
        let search = Search { threads: 1, on_thread: &|| lessons::enable(protocol), ..Search::default() };
        let Answer::Violated(found) = proof.check(&search).answer else { panic!("{protocol} holds") };

        let mut page = browser.page(LAPTOP.0, LAPTOP.1);
        let script = found.script.to_string().trim().replace(' ', "+").replace('\n', "~");
        page.open(&format!("{}#sim&v=1&s={script}", lab.url));
        page.wait_for(
            "the title",
            &format!("document.querySelector('#story h1')?.textContent.endsWith('{title}')"),
        );
        page.picture(&format!("schedule-{case}"));
        let last = found.story.last().expect("it has steps");
        assert!(page.text("#story .violation").contains(last), "{}", page.text("#story"));
        assert!(page.text("#summary").contains(summary), "{}", page.text("#summary"));
        let is_unsafe = page.text("#verdict").contains("A safety property is violated");
        assert_eq!(is_unsafe, case != "blocking", "{}", page.text("#verdict"));
        assert!(!page.text("#chips").contains("linearizable"), "no history was checked");

        page.click("#story .steps button");
        page.wait_for("an earlier step", "!document.querySelector('#story .violation')");
        page.assert_clean();
    }
}

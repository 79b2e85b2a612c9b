//! Transactions with external participants that depend on a sequencer.

use super::databases::Ledger;
use super::*;

/// The holder of a lock.
struct Holder<'a> {
    endpoint: &'a str,
    claim: String,
    sequencer: String,
}

impl Holder<'_> {
    fn new(endpoint: &str) -> Holder<'_> {
        // After an unknown outcome, the lock may be held.
        let mut attempts = 0..;
        until("a lock is held", || {
            let claims = format!("/v1/locks/job{}/claims", attempts.next()?);
            let held = surely(endpoint, "POST", &claims, &json!({"ttl-ms": 3_600_000})).json();
            let claim = format!("{claims}/{}", held["claim"].as_str()?);
            Some(Holder { endpoint, claim, sequencer: held["sequencer"].as_str()?.to_owned() })
        })
    }

    fn release(&self) {
        until("it is released", || {
            (surely(self.endpoint, "DELETE", &self.claim, &Value::Null).status < 500).then_some(())
        });
    }

    /// Runs a transaction until it has committed once or is refused. Returns `commit` or `sequencer-stale`.
    fn run(&self, name: &str, body: &Value) -> String {
        let mut attempt = 0;
        until("it is decided", || {
            let key = format!("{name}-{attempt}");
            let headers = [("synod-sequencer", self.sequencer.as_str()), ("idempotency-key", &key)];
            let answer = exchange(self.endpoint, "POST", "/v1/transactions", &headers, &body.to_string())?;
            match answer.json()["decision"].as_str() {
                Some("commit") => return Some("commit".to_owned()),
                Some(_) => attempt += 1,
                None if answer.code() == "sequencer-stale" => return Some(answer.code()),
                None => {}
            }
            None
        })
    }

    /// Checks that a transaction is refused, also without an idempotency key. Without a sequencer, a single
    /// participant would then decide alone.
    fn assert_stale(&self, name: &str, body: &Value) {
        assert_eq!(self.run(name, body), "sequencer-stale");
        until("it is refused", || {
            let headers = [("synod-sequencer", self.sequencer.as_str())];
            let answer = exchange(self.endpoint, "POST", "/v1/transactions", &headers, &body.to_string())?;
            assert_ne!(answer.json()["decision"], "commit");
            answer.text.contains("sequencer-stale").then_some(())
        });
    }
}

fn only_branch(body: &Value, place: usize) -> Value {
    json!({"branches": [body["branches"][place]]})
}

#[test]
fn a_database_commits_only_if_the_sequencer_is_valid_after_its_vote() {
    let ledger = Ledger::open();
    let (_cluster, endpoint) = two_banks(|_| ());
    until("it is registered", || (ledger.register(&endpoint).status < 300).then_some(()));
    let both = databases::payment(10);
    let alone = only_branch(&databases::payment(1), 0);
    let holder = Holder::new(&endpoint);
    assert_eq!([holder.run("a", &both), holder.run("b", &alone)], ["commit"; 2]);
    until("the database has committed", || (ledger.balance() == 989).then_some(()));

    // The lock is lost while the database waits for a row.
    let blocker = ledger.runtime.block_on(ledger.server.connect("bank"));
    let execute = |sql| ledger.runtime.block_on(blocker.batch_execute(sql)).expect("done");
    execute("BEGIN; SELECT * FROM accounts FOR UPDATE");
    std::thread::scope(|scope| {
        let late = scope.spawn(|| holder.run("c", &both));
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        until("the database waits", || (ledger.number(waiting) > 0).then_some(()));
        holder.release();
        execute("ROLLBACK");
        assert_eq!(late.join().expect("an answer"), "sequencer-stale");
    });
    holder.assert_stale("d", &both);
    holder.assert_stale("e", &alone);
    assert_eq!(holder.run("a", &both), "commit", "a repetition gets the first outcome");
    until("nothing is in doubt", || (ledger.in_doubt() == 0).then_some(()));
    assert_eq!((ledger.balance(), value(&endpoint, "bank1", "x")), (989, json!("110")));
}

#[test]
fn another_cluster_commits_only_with_a_valid_sequencer() {
    let [(_here, here), (_there, there)] = ["here", "there"].map(|name| clusters::named(name, 1));
    clusters::banks(&here[0], &there, &clusters::urls(&there));
    let both = clusters::payment(10);
    let alone = only_branch(&clusters::payment(1), 1);
    let holder = Holder::new(&here[0]);
    assert_eq!([holder.run("a", &both), holder.run("b", &alone)], ["commit"; 2]);
    holder.release();
    holder.assert_stale("c", &both);
    holder.assert_stale("d", &alone);
    assert_eq!(Holder::new(&here[0]).run("e", &both), "commit", "no key stays locked");
    assert_eq!([value(&here[0], "bank1", "x"), value(&there[0], "bank2", "y")], ["80", "121"]);
}

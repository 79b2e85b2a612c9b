//! Commands that wait for others: TTLs, elections and watches.

use crate::support::Demo;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Starts `synod` against a demo, with pipes for its standard input and output.
fn start(demo: &Demo, arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments)
        .env("SYNOD_ENDPOINTS", &demo.endpoints)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("synod runs")
}

/// Returns the next lines of a program.
fn lines(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok)
}

#[test]
fn a_watch_shows_a_transaction_and_the_expiry_of_a_key() {
    let demo = Demo::steady("watch");
    demo.surely(&["put", "app/ann", "500"]);
    let mut watch = start(&demo, &["watch", "app/", "--prefix", "--limit", "3"]);
    let mut shown = lines(&mut watch);
    assert_eq!(shown.next().as_deref(), Some("put app/ann 500"));

    demo.surely(&["txn", "run", "add app/ann -100", "--order-id", "17"]);
    demo.surely(&["txn", "run", "add app/ann -100", "--order-id", "17"]);
    assert_eq!(shown.next().as_deref(), Some("put app/ann 400"));
    demo.surely(&["put", "app/ann", "400", "--ttl", "100ms"]);
    assert_eq!(shown.next().as_deref(), Some("delete app/ann"));
    assert!(watch.wait().expect("it ends").success());
}

#[test]
fn a_candidate_is_elected_and_others_follow_its_value() {
    let demo = Demo::steady("elect");
    let mut watch = start(&demo, &["lock", "watch", "boss", "--limit", "3"]);
    let mut shown = lines(&mut watch);
    assert_eq!(shown.next().as_deref(), Some(""));

    let mut leader = start(&demo, &["lock", "run", "boss", "--value", "me", "--ttl", "5m", "--", "cat"]);
    assert_eq!(shown.next().as_deref(), Some("me"));
    assert_eq!(demo.surely(&["lock", "show", "boss"]), "me\n");
    // This closes the input of `cat`.
    assert!(leader.wait().expect("it ends").success());
    assert_eq!(shown.next().as_deref(), Some(""));
    assert!(watch.wait().expect("it ends").success());

    let (code, _, error) = demo.synod_said(&["lock", "run", "job", "--", "/no/such/program"]);
    assert!(code == 2 && error.contains("Cannot run `/no/such/program`"), "{error}");
}

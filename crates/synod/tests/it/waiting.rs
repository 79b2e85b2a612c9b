//! Commands that wait for others: leases, elections and watches.

use crate::support::Demo;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Starts `synod` against a demo, with its standard output as a pipe.
fn start(demo: &Demo, arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments)
        .env("SYNOD_ENDPOINTS", &demo.endpoints)
        .stdout(Stdio::piped())
        .spawn()
        .expect("synod runs")
}

/// Returns the next lines of a program.
fn lines(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok)
}

#[test]
fn a_key_disappears_with_its_lease() {
    let demo = Demo::steady("lease");
    assert_eq!(
        demo.synod(&["lease", "grant", "1h", "--id", "a1"]),
        (0, "Granted lease a1 with a TTL of 3600 s.\n".into())
    );
    assert_eq!(demo.synod(&["put", "me", "here", "--lease", "a1"]).0, 0);
    assert!(demo.synod(&["lease", "show", "a1"]).1.ends_with(" of 3600 s\nme\n"));
    assert_eq!(demo.synod(&["lease", "list"]), (0, "a1\n".into()));
    assert_eq!(demo.synod(&["lease", "revoke", "a1"]).0, 0);
    assert_eq!([["get", "me"].as_slice(), &["lease", "show", "a1"]].map(|words| demo.synod(words).0), [1, 1]);
}

#[test]
fn a_candidate_is_elected_and_a_watch_shows_it() {
    let demo = Demo::start("elect");
    let mut watch = start(&demo, &["watch", "boss/", "--prefix", "--revision", "1", "--limit", "2"]);
    let (code, out) = demo.synod(&["elect", "boss", "--value", "me", "--", "echo", "elected"]);
    assert_eq!((code, &out[..]), (0, "elected\n"));
    let shown: Vec<String> = lines(&mut watch).collect();
    assert_eq!(shown.len(), 2, "{shown:?}");
    assert!(shown[0].contains(" put boss/") && shown[0].ends_with(" me"), "{shown:?}");
    assert!(shown[1].contains(" delete boss/"), "{shown:?}");
    assert!(watch.wait().expect("it ends").success());
    let (code, _, error) = demo.synod_said(&["lock", "run", "job", "--", "/no/such/program"]);
    assert!(code == 2 && error.contains("Cannot run `/no/such/program`"), "{error}");
}

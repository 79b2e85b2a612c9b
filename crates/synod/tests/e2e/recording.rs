//! Replay of a real member's flight recording, as text and on the page. The member was killed.

use crate::support::TIMEOUT;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use synod_testkit::browser::Browser;

/// Log entries of the recorded member: one that begins the term, and three puts.
const ENTRIES: u64 = 4;

fn synod(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_synod")).args(arguments).output().expect("synod runs")
}

/// A process that is killed with SIGKILL when dropped.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        self.0.kill().expect("it can be killed");
        self.0.wait().expect("it ends");
    }
}

/// Returns the recording of a single-member cluster that stored three keys and was killed.
fn recording(folder: &Path) -> PathBuf {
    let addresses = synod_server::local_addresses(2).expect("free ports");
    let peers = addresses[0];
    let clients = addresses[1];
    let tape = folder.join("tape");
    let serve = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["serve", "--name", "n1", "--member", &format!("n1={peers},{clients}")])
        .arg("--data-dir")
        .arg(folder.join("data"))
        .arg("--flight-recorder")
        .arg(&tape)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let _killed = Killed(serve);
    let begun = Instant::now();
    for key in ["a", "b", "c"] {
        while !synod(&["put", "--endpoints", &clients.to_string(), key, "1"]).status.success() {
            assert!(begun.elapsed() < TIMEOUT, "the member takes no put");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    // Another thread writes the recording, so a killed member's last moments can be missing from it.
    while committed(&replayed(&tape)) < Some(ENTRIES) {
        assert!(begun.elapsed() < TIMEOUT, "the recording lacks a put");
        std::thread::sleep(Duration::from_millis(50));
    }
    tape
}

/// Returns the header and the events of a recording.
fn replayed(tape: &Path) -> Vec<Value> {
    let output = synod(&["replay", "--text", &tape.display().to_string()]);
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Returns the commit index in the last state of the member.
fn committed(events: &[Value]) -> Option<u64> {
    events.iter().rfind(|event| event["k"] == "state")?["s"]["committed"].as_u64()
}

fn folder(name: &str) -> PathBuf {
    let folder = std::env::temp_dir().join(format!("synod-{name}-{}", std::process::id()));
    std::fs::create_dir_all(&folder).expect("a folder");
    folder
}

#[test]
fn the_recording_of_a_killed_member_has_what_it_acknowledged() {
    let folder = folder("killed");
    let tape = recording(&folder);
    let events = replayed(&tape);
    let header = events.first().expect("a header");
    assert_eq!((&header["protocol"], &header["recorded"]), (&"raft".into(), &"n1".into()));
    assert_eq!(header["marks"][0]["kind"], "leader", "{header}");
    assert!(committed(&events) >= Some(ENTRIES), "{events:?}");
    std::fs::remove_dir_all(&folder).expect("removed");
}

#[test]
fn a_recording_opens_on_the_page() {
    let browser = Browser::start();
    let folder = folder("opened");
    let tape = recording(&folder);
    let mut replay = Command::new(env!("CARGO_BIN_EXE_synod"));
    replay.args(["replay", "--listen-page", "127.0.0.1:0"]).arg(&tape).stdout(Stdio::piped());
    let mut replay = Killed(replay.spawn().expect("it starts"));
    // Keep the pipe open until the end of the test, so that the command can print.
    let mut printed = BufReader::new(replay.0.stdout.take().expect("a pipe")).lines();
    let address = printed.find_map(|line| {
        let line = line.expect("text");
        line.strip_prefix("page").map(|rest| rest.trim().to_owned())
    });
    let mut page = browser.page(1440, 900);
    page.open(&address.expect("it says where the page is"));
    page.wait_for("the page", "document.getElementById('lab').dataset.ready");
    page.press("End");
    page.wait_for("the member at its end", "document.getElementById('lab').dataset.leader === 'n1'");
    let summary = page.text("#summary");
    assert!(summary.contains("n1 is the leader of term 1"), "{summary}");
    page.picture("recording");
    page.assert_clean();
    std::fs::remove_dir_all(&folder).expect("removed");
}

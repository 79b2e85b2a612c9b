//! Users' text on a terminal and in pipes, and text files as editors save them.

use crate::support::{Demo, exchange};
use http::Method;
use serde_json::json;
use std::process::Command;
use synod::common::arguments::{PasswordError, PasswordSource};

const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
/// Sets the terminal's title, and begins a line.
const HOSTILE: &str = "\x1b]0;title\x07\u{9b}2J\r\nforged";

fn on_terminal(demo: &Demo, arguments: &[&str]) -> String {
    let output = Command::new("python3")
        .args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", SYNOD])
        .args(arguments)
        .env("SYNOD_ENDPOINTS", &demo.endpoints)
        .output()
        .expect("python3 runs");
    String::from_utf8(output.stdout).expect("it is text").replace("\r\n", "\n")
}

#[test]
fn a_terminal_gets_escapes_and_a_pipe_the_exact_text() {
    synod_testkit::require("python3");
    let demo = Demo::with_options("terminal", &["--nodes", "1"]);
    let key = format!("k{HOSTILE}");
    demo.surely(&["put", &key, HOSTILE, "--ttl", "1h"]);
    demo.surely(&["put", &key, HOSTILE, "--etcd"]);
    demo.surely(&["role", "create", HOSTILE]);
    demo.surely(&["user", "create", HOSTILE, "--no-password", "--role", HOSTILE]);
    let action = json!({"ops": [{"add": {"key": key, "by": 1}}]});
    let step = json!({"name": "a", "service": "default", "action": action, "pivot": true});
    let lock = format!("/v1/locks/{}/claims", synod::common::api::segment(HOSTILE));
    for (path, body) in [
        ("/v1/sagas", json!({"name": HOSTILE, "steps": [step]})),
        (&lock, json!({"value": HOSTILE, "ttl-ms": 600_000})),
    ] {
        let answer =
            exchange(&demo.endpoints, &Method::POST, path, &[], &body.to_string()).expect("a response");
        assert!(answer.status.is_success(), "{answer:?}");
    }

    for command in [
        &["get", "--prefix", "k"][..],
        &["get", "--prefix", "k", "--etcd"],
        &["watch", "k", "--prefix", "--limit", "1"],
        &["txn", "run", "--at", "default", "scan k"],
        &["saga", "list"],
        &["saga", "show", "s1"],
        &["lock", "list"],
        &["lock", "show", HOSTILE],
        &["user", "list"],
        &["user", "show", HOSTILE],
        &["role", "list"],
    ] {
        let shown = on_terminal(&demo, command);
        assert!(shown.contains(r"\x1b]0;title\x07\u009b2J\r\nforged"), "{command:?}: {shown:?}");
        assert!(
            !shown.contains(['\x1b', '\u{9b}', '\r']) && !shown.contains("\nforged"),
            "{command:?}: {shown:?}"
        );
        assert!(demo.surely(command).contains(HOSTILE), "{command:?}");
    }
    for command in
        [&["get", &key][..], &["get", &key, "--json"], &["get", HOSTILE], &["get", "--limit", HOSTILE]]
    {
        let shown = on_terminal(&demo, command);
        assert!(
            shown.contains("forged") && !shown.contains(['\x1b', '\u{9b}', '\r']),
            "{command:?}: {shown:?}"
        );
    }
    assert!(on_terminal(&demo, &["get", &key]).contains("expires 1h after"));
    assert!(on_terminal(&demo, &["get", "--prefix", "k"]).contains("(TTL 1h)"));
}

#[test]
#[cfg(target_os = "linux")]
fn output_that_is_lost_fails_the_command() {
    let full = std::fs::File::create("/dev/full").expect("it exists");
    let output = Command::new(SYNOD).args(["sim", "--print-script"]).stdout(full).output().expect("it runs");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn a_script_means_the_same_however_it_was_saved() {
    let utf16: Vec<u8> =
        "\u{feff}synod-script 1\r\nnodes 3\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in ["\u{feff}synod-script 1\r\nnodes 3".as_bytes(), b"synod-script 1\r# a\rnodes 3\r", &utf16] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, text).expect("written");
        let output =
            Command::new(SYNOD).args(["sim", "--print-script", "--script"]).arg(file.path()).output();
        assert!(
            String::from_utf8_lossy(&output.expect("it runs").stdout).contains("\nnodes 3\n"),
            "{text:?}"
        );
    }
}

#[test]
fn a_password_has_no_invisible_characters_from_its_file() {
    let read = |text: &str| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, text).expect("written");
        PasswordSource { password_env: None, password_file: Some(file.path().into()) }.read()
    };
    assert_eq!(read("\u{feff}pass word\rnote\r").expect("valid").as_deref(), Some("pass word"));
    assert!(matches!(read("password \n"), Err(PasswordError::Spaces(_))));
}

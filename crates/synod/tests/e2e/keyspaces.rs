//! Keyspaces on the command line, and the examples of docs/reference/http-api.md.

use crate::support::Demo;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Temporary folder for the files of a test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("synod-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a folder");
        Folder(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs `synod`. Returns its exit code, standard output and standard error.
fn synod(endpoints: &str, folder: &Folder, arguments: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments)
        .current_dir(&folder.0)
        .env("XDG_STATE_HOME", folder.0.join("state"))
        .env("SYNOD_ENDPOINTS", endpoints)
        .output()
        .expect("synod runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    (output.status.code().expect("an exit code"), text(&output.stdout), text(&output.stderr))
}

#[test]
fn keys_are_written_and_read_in_keyspaces_and_sessions() {
    let demo = Demo::steady("keyspaces");
    let folder = Folder::new("keyspaces-files");
    let endpoints: Vec<&str> = demo.endpoints.split(',').collect();
    let at = |endpoint: &str, arguments: &[&str]| synod(endpoint, &folder, arguments);
    let all = |arguments: &[&str]| at(&demo.endpoints, arguments);
    let says = |arguments: &[&str], expected: &str| {
        let (code, out, err) = all(arguments);
        assert_eq!((code, out.as_str()), (0, expected), "synod {arguments:?}: {err}");
    };
    let refused = |arguments: &[&str], code: i32, why: &str| {
        let (found, out, err) = all(arguments);
        assert_eq!((found, out.as_str()), (code, ""), "synod {arguments:?}: {err}");
        assert!(err.contains(why), "synod {arguments:?}: {err}");
    };
    says(&["keyspace", "list"], "name     consistency   id\ndefault  linearizable  100");
    for (name, model) in
        [("names", "linearizable"), ("config", "sequential"), ("feed", "causal"), ("cache", "eventual")]
    {
        says(
            &["keyspace", "create", name, "--consistency", model],
            &format!("Created keyspace {name} ({model})."),
        );
        says(&["put", "k", "a b/c", "--keyspace", name], &format!("Wrote {name}/k."));
        let get = ["get", "k", "--keyspace", name, "--consistency", "eventual", "--endpoints", endpoints[0]];
        demo.eventually("the key at the first member", || (all(&get).1 == "a b/c").then_some(()));
    }
    let (_, list, _) = all(&["keyspace", "list", "--json"]);
    let list: Value = serde_json::from_str(&list).expect("JSON");
    assert_eq!(list["keyspaces"].as_array().map(Vec::len), Some(5));

    // Of two conditional writes, one succeeds.
    says(&["put", "ada", "one", "--keyspace", "names", "--if-absent"], "Wrote names/ada.");
    refused(&["put", "ada", "two", "--keyspace", "names", "--if-absent"], 1, "does not match \"if\"");
    says(&["put", "ada", "two", "--keyspace", "names", "--if", "one"], "Wrote names/ada.");
    says(&["get", "ada", "--keyspace", "names"], "two");

    // A file carries the session from member to member.
    for (space, rounds) in [("feed", 6), ("config", 6)] {
        for round in 0..rounds {
            let writer = endpoints[round % 3];
            let reader = endpoints[(round + 1) % 3];
            let value = round.to_string();
            let written = at(writer, &["put", "n", &value, "--keyspace", space, "--session", space]);
            assert_eq!(written.0, 0, "{written:?}");
            let read = at(reader, &["get", "n", "--keyspace", space, "--session", space]);
            assert_eq!((read.0, read.1), (0, value), "{}", read.2);
        }
    }
    refused(
        &["get", "n", "--keyspace", "config", "--session", "feed"],
        1,
        "the session token belongs to keyspace",
    );
    let token = std::fs::read_to_string(folder.0.join("state/synod/sessions/feed")).expect("the session");
    let (code, out, err) = all(&["get", "n", "--keyspace", "feed", "--session", token.trim()]);
    assert_eq!((code, out.as_str()), (0, "5"), "{err}");
    assert!(err.starts_with("session: "), "the next token is said: {err}");
    let mut forged = token.trim().to_owned();
    forged.replace_range(20..22, if &forged[20..22] == "AA" { "BB" } else { "AA" });
    refused(&["get", "n", "--keyspace", "feed", "--session", &forged], 1, "session token");
    refused(&["get", "n", "--keyspace", "cache", "--session", token.trim()], 1, "do not support sessions");

    // Object kinds.
    for value in ["2", "-5"] {
        says(
            &["put", "n", value, "--keyspace", "cache", "--kind", "counter", "--endpoints", endpoints[0]],
            "Wrote cache/n.",
        );
    }
    says(&["get", "n", "--keyspace", "cache", "--kind", "counter", "--endpoints", endpoints[0]], "-3");
    let set = |arguments: &[&str]| {
        let more = ["--keyspace", "cache", "--kind", "set", "--endpoints", endpoints[0]];
        let arguments: Vec<&str> = arguments.iter().chain(&more).copied().collect();
        all(&arguments)
    };
    for (element, more) in [("tea", None), ("milk", None), ("milk", Some("--remove"))] {
        let arguments: Vec<&str> = ["put", "cart", element].into_iter().chain(more).collect();
        assert_eq!(set(&arguments).0, 0);
    }
    assert_eq!(set(&["get", "cart"]).1, "tea");
    let (_, siblings, _) = {
        all(&["put", "note", "one", "--keyspace", "feed", "--kind", "siblings", "--endpoints", endpoints[0]]);
        all(&[
            "get",
            "note",
            "--keyspace",
            "feed",
            "--kind",
            "siblings",
            "--json",
            "--endpoints",
            endpoints[0],
        ])
    };
    let siblings: Value = serde_json::from_str(&siblings).expect("JSON");
    let context = siblings["context"].as_str().expect("a context");
    let replace = ["put", "note", "two", "--keyspace", "feed", "--kind", "siblings", "--context", context];
    assert_eq!(at(endpoints[0], &replace).0, 0);
    says(&["get", "note", "--keyspace", "feed", "--kind", "siblings", "--endpoints", endpoints[0]], "two");

    // Lists of keys.
    for i in 0..5 {
        let key = format!("list/{i}");
        assert_eq!(all(&["put", &key, "x", "--keyspace", "config"]).0, 0);
    }
    // Without a session, a sequential read may miss the last puts.
    demo.eventually("the first three keys", || {
        let list = ["get", "--prefix", "list/", "--keyspace", "config", "--limit", "3", "--json"];
        let key = |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["key"].clone();
        let keys: Vec<Value> = all(&list).1.lines().map(key).collect();
        (keys == [json!("list/0"), json!("list/1"), json!("list/2")]).then_some(())
    });

    demo.eventually("the note about more keys", || {
        let note = |limit| all(&["get", "--prefix", "list/", "--keyspace", "config", "--limit", limit]).2;
        (note("2").contains("--limit") && note("100").is_empty()).then_some(())
    });

    // Requests that must fail.
    refused(&["get", "nothing", "--keyspace", "names"], 1, "There is no key `nothing` in the keyspace names");
    refused(
        &["get", "k", "--keyspace", "feed", "--consistency", "linearizable"],
        1,
        "is causal and does not support linearizable",
    );
    refused(&["get", "k", "--keyspace", "none"], 1, "no keyspace or participant `none`");
    refused(&["put", "n", "many", "--keyspace", "feed", "--kind", "counter"], 2, "which a counter needs");
    refused(&["get", "k", "--kind", "set"], 2, "--keyspace");
    refused(&["keyspace", "create", "x", "--consistency", "strong"], 2, "strong");
    refused(&["keyspace", "delete", "names"], 1, "contains keys");
    std::fs::write(folder.0.join("diary"), "dear diary").expect("written");
    refused(&["get", "k", "--keyspace", "feed", "--session", "./diary"], 2, "was not changed");
    let (code, _, err) = at("127.0.0.1:1", &["get", "k", "--keyspace", "feed", "--timeout", "300ms"]);
    assert_eq!(code, 3, "{err}");
    says(&["delete", "k", "--keyspace", "names"], "Deleted names/k.");
    refused(&["get", "k", "--keyspace", "names"], 1, "There is no key");
    says(&["keyspace", "delete", "names", "--force"], "Deleted keyspace names.");
}

/// Returns the commands in the console blocks of a document, each with its output.
fn commands(document: &str) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for console in document.split("```console\n").skip(1) {
        for line in console.split("```").next().unwrap_or_default().lines() {
            match (line.strip_prefix("$ "), found.last_mut()) {
                (Some(command), _) => found.push((command.to_owned(), String::new())),
                (None, Some((_, printed))) => printed.push_str(line),
                (None, None) => panic!("a console begins with a command: {line}"),
            }
        }
    }
    found
}

/// True if a text matches the expected one, in which `…` stands for any text.
fn is_like(text: &str, expected: &str) -> bool {
    let mut parts = expected.split('\u{2026}');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = parts.collect();
    let Some(last) = parts.pop() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[test]
fn the_commands_of_the_document_have_the_documented_output() {
    synod_testkit::require("curl");
    let demo = Demo::steady("http-document");
    let folder = Folder::new("http-document-files");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/http-api.md");
    let mut document = std::fs::read_to_string(path).expect("the document");
    for (member, endpoint) in demo.endpoints.split(',').enumerate() {
        document = document.replace(&format!("127.0.0.1:2379{}", member + 1), endpoint);
    }
    let commands = commands(&document);
    assert!(commands.len() > 20, "only {}", commands.len());
    // All commands run in one shell, because later ones use variables of earlier ones.
    let mut script =
        String::from("synod() { \"$SYNOD\" \"$@\"; }\ncurl() { command curl --silent --retry 5 \"$@\"; }\n");
    for (command, _) in &commands {
        script.push_str(&format!("{command}\nprintf '\\036'\n"));
    }
    let output = Command::new("sh")
        .args(["-c", &script])
        .current_dir(&folder.0)
        .env("XDG_STATE_HOME", folder.0.join("state"))
        .env("SYNOD_ENDPOINTS", &demo.endpoints)
        .env("SYNOD", env!("CARGO_BIN_EXE_synod"))
        .output()
        .expect("a shell");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    let printed: Vec<&str> = printed.split('\u{1e}').collect();
    for ((command, expected), printed) in commands.iter().zip(&printed) {
        assert!(
            is_like(printed.trim(), expected),
            "{command}\nsays      {printed}\nand not   {expected}\n{errors}"
        );
    }
    assert_eq!(printed.len(), commands.len() + 1, "{errors}");
}

#[test]
fn differences_from_documented_output_are_found() {
    assert!(is_like("{\"id\":12}", "{\"id\":\u{2026}}") && is_like("same", "same"));
    assert!(
        !is_like("{\"id\":12", "{\"id\":\u{2026}}") && !is_like("same", "sam") && !is_like("a", "b\u{2026}")
    );
}

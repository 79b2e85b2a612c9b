//! `synod check` as a build server uses it: exit codes, reports, and line numbers of errors.

use serde_json::Value;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

const HEADER: &str = "{\"synod-history\":1,\"object\":\"register\"}\n";
const WRITE: &str = "{\"event\":\"invoke\",\"id\":0,\"client\":\"alice\",\"op\":\"write\",\"value\":1}\n{\"event\":\"ok\",\"id\":0}\n";

/// A history of a register: 1 is written, then `read` is read.
fn history(read: &str) -> String {
    format!(
        "{HEADER}{WRITE}{{\"event\":\"note\",\"text\":\"leader killed\"}}\n{{\"event\":\"invoke\",\"id\":1,\"client\":\"bob\",\"op\":\"read\"}}\n{{\"event\":\"ok\",\"id\":1,\"value\":{read}}}\n"
    )
}

/// Temporary folder, deleted when dropped.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("synod-check-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a temporary folder");
        Folder(path)
    }

    fn holding(&self, name: &str, text: &str) -> String {
        let path = self.0.join(name);
        std::fs::write(&path, text).expect("a file can be written");
        path.display().to_string()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.join(name)).expect("it was written")
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn check(arguments: &[&str]) -> (i32, String, String) {
    check_with(arguments, "")
}

fn check_with(arguments: &[&str], input: &str) -> (i32, String, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_synod"))
        .arg("check")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("synod runs");
    // A command that refuses its flags does not read its input, so the write may fail.
    let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let Output { status, stdout, stderr } = child.wait_with_output().expect("synod ends");
    (status.code().expect("an exit code"), String::from_utf8_lossy(&stdout).into_owned(), errors(&stderr))
}

/// Returns standard error without the notice of a development build.
fn errors(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    text.split_inclusive('\n').filter(|line| !line.contains("development build")).collect()
}

#[test]
fn a_linearizable_history_ends_with_0() {
    let folder = Folder::new("valid");
    let (code, out, err) = check(&[&folder.holding("h", &history("1"))]);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.contains("Strongest that hold: linearizable."), "{out}");
    assert!(out.contains("valid: linearizable was required"), "{out}");
}

#[test]
fn a_stale_read_exits_with_1_and_an_explanation() {
    let folder = Folder::new("invalid");
    let (code, out, _) = check(&[&folder.holding("h", &history("null"))]);
    assert_eq!(code, 1, "{out}");
    assert!(out.contains("read") && out.contains("bob"), "{out}");
    assert!(out.contains("Strongest that hold: sequential."), "{out}");
    assert!(out.contains("invalid: linearizable was required"), "{out}");
}

#[test]
fn only_required_models_determine_the_exit_code() {
    let folder = Folder::new("bar");
    let stale = folder.holding("h", &history("null"));
    assert_eq!(check(&[&stale, "--require", "sequential"]).0, 0);
    assert_eq!(check(&[&stale, "--require", "linearizable"]).0, 1);
    assert_eq!(check(&[&stale, "--model", "sequential"]).0, 0);
    // A required model is judged even if `--model` names another one.
    assert_eq!(check(&[&stale, "--model", "sequential", "--require", "linearizable"]).0, 1);
}

#[test]
fn an_undecided_history_exits_with_2_and_names_the_limit() {
    let folder = Folder::new("unknown");
    let searched = history("1")
        + "{\"event\":\"invoke\",\"id\":2,\"client\":\"eve\",\"op\":\"cas\",\"expect\":1,\"value\":1}\n{\"event\":\"ok\",\"id\":2,\"value\":true}\n";
    let (code, out, _) =
        check(&[&folder.holding("h", &searched), "--memory-max", "0MiB", "--model", "linearizable"]);
    assert_eq!(code, 2, "{out}");
    assert!(out.contains("memory limit"), "{out}");
    assert!(out.contains("unknown: linearizable was required"), "{out}");
}

#[test]
fn limits_that_stop_a_check_are_named_by_their_option() {
    let folder = Folder::new("limits");
    let hard =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/histories/causal-and-not-sequential.jsonl");
    let (code, out, _) = check(&[hard, "--model", "causal-memory", "--time-max", "0s"]);
    assert_eq!(code, 2, "{out}");
    assert!(out.contains("of `--time-max` ran out"), "{out}");
    let large = HEADER.to_owned()
        + &(0..8_000)
            .map(|id| WRITE.replace("\"id\":0", &format!("\"id\":{id}")).replace("alice", &format!("c{id}")))
            .collect::<String>();
    let (code, out, _) = check(&[&folder.holding("large", &large), "--memory-max", "1MiB"]);
    assert_eq!(code, 2, "{out}");
    assert!(out.contains("of `--memory-max 1MiB` was reached while reading"), "{out}");
}

#[test]
fn compressed_histories_are_read() {
    let folder = Folder::new("packed");
    let stale = history("null");
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(stale.as_bytes()).expect("memory takes all");
    let gzip = gzip.finish().expect("memory takes all");
    let zstd =
        ruzstd::encoding::compress_to_vec(stale.as_bytes(), ruzstd::encoding::CompressionLevel::Fastest);
    for (name, bytes) in [("h.jsonl.gz", gzip), ("h.jsonl.zst", zstd)] {
        let path = folder.0.join(name);
        std::fs::write(&path, &bytes).expect("a file can be written");
        let path = path.display().to_string();
        let (code, out, err) = check(&[&path]);
        assert_eq!((code, err.as_str()), (1, ""), "{out}");
        std::fs::write(&path, &bytes[..bytes.len() - 6]).expect("a file can be written");
        let (code, out, _) = check(&[&path]);
        assert_eq!(code, 3, "a history that is cut off must not be judged: {out}");
    }
}

#[test]
fn invalid_options_exit_with_3_and_name_the_valid_values() {
    let folder = Folder::new("flags");
    let fine = folder.holding("h", &history("1"));
    for (arguments, words) in [
        (vec![fine.as_str(), "--require", "perfect"], "linearizable, sequential"),
        (vec![fine.as_str(), "--model", "perfect"], "linearizable, sequential"),
        (vec![fine.as_str(), "--object", "teapot"], "register, kv"),
        (vec![fine.as_str(), "--time-max", "soon"], "--time-max"),
        (vec![fine.as_str(), "--object", "queue"], "operation of a queue"),
        (vec![], "<FILE>"),
        (vec!["/nowhere/at/all"], "Cannot read /nowhere/at/all"),
    ] {
        let (code, _, err) = check(&arguments);
        assert_eq!(code, 3, "{arguments:?}: {err}");
        assert!(err.contains(words), "{arguments:?}: {err}");
    }
}

#[test]
fn a_wrong_line_is_named_by_its_number() {
    let folder = Folder::new("lines");
    for (text, words) in [
        (format!("{HEADER}{WRITE}oops\n"), "line 4: "),
        (
            format!("{HEADER}{{\"event\":\"ok\",\"id\":9}}\n"),
            "line 2: operation 9 returns, but no earlier line invokes it",
        ),
        (format!("{HEADER}{WRITE}{WRITE}"), "line 4: operation 0 was already invoked"),
        (format!("{HEADER}{WRITE}{{\"event\":\"inv"), "line 4: the file ends in the middle of this line"),
        (format!("{HEADER}{{\"event\":\"invoke\",\"id\":\"zero\"}}\n"), "line 2: `id` is \"zero\""),
        (format!("{HEADER}{{\"event\":\"sneeze\",\"id\":0}}\n"), "line 2: `event` is \"sneeze\""),
        ("{\"synod-history\":99,\"object\":\"kv\"}\n".into(), "line 1: this history has format version 99"),
        (history("1").replace("\"read\"", "\"dance\""), "dance"),
    ] {
        let (code, _, err) = check(&[&folder.holding("h", &text)]);
        assert_eq!(code, 3, "{text}{err}");
        assert!(err.contains(words), "`{words}` is not in: {err}");
    }
    assert_eq!(check(&[&folder.holding("empty", "")]).0, 3);
    let (code, _, err) = check(&[&folder.holding("nothing", HEADER)]);
    assert!(code == 3 && err.contains("no operations"), "{code} {err}");
}

#[test]
fn json_holds_the_answer_for_every_model_and_the_exit_code() {
    let folder = Folder::new("json");
    let (code, out, _) = check(&[&folder.holding("h", &history("null")), "--json"]);
    let json: Value = serde_json::from_str(&out).expect("one JSON object");
    assert_eq!((code, &json["exit"]), (1, &Value::from(1)));
    assert_eq!(json["required"], "linearizable");
    assert_eq!((&json["object"], &json["operations"]), (&"register".into(), &2.into()));
    let models = json["models"].as_array().expect("an entry per model");
    assert_eq!((&models[0]["model"], &models[0]["verdict"]), (&"linearizable".into(), &"no".into()));
    assert_eq!(models[0]["operations"], serde_json::json!([0, 1]));
    assert_eq!((&models[1]["model"], &models[1]["verdict"]), (&"sequential".into(), &"yes".into()));
}

#[test]
fn junit_has_a_failed_case_for_a_model_that_was_required_and_fails() {
    let folder = Folder::new("junit");
    let stale = folder.holding("h", &history("null"));
    let path = folder.holding("out.xml", "");
    assert_eq!(check(&[&stale, "--require", "linearizable", "--junit", &path]).0, 1);
    let failed = folder.read("out.xml");
    assert!(failed.starts_with("<?xml") && failed.contains("<failure"), "{failed}");
    assert_eq!(check(&[&stale, "--require", "sequential", "--junit", &path]).0, 0);
    let passed = folder.read("out.xml");
    assert!(passed.contains("sequential") && !passed.contains("<failure"), "{passed}");
    // Without `--require`, the report agrees with the exit code.
    assert_eq!(check(&[&stale, "--junit", &path]).0, 1);
    assert!(folder.read("out.xml").contains("<failure"));
    // A model that is implied by another one is a test case, too.
    let queue =
        history("1").replace("register", "queue").replace("write", "enqueue").replace("read", "dequeue");
    assert_eq!(check(&[&folder.holding("q", &queue), "--require", "causal", "--junit", &path]).0, 0);
    assert!(folder.read("out.xml").contains("tests=\"1\" failures=\"0\""), "{}", folder.read("out.xml"));
    assert_eq!(check(&[&stale, "--junit", "/nowhere/at/all.xml"]).0, 3);
}

#[test]
fn a_closed_output_does_not_change_the_exit_code() {
    let folder = Folder::new("pipe");
    let stale = folder.holding("h", &history("null"));
    let mut child = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["check", &stale])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("synod runs");
    drop(child.stdout.take());
    let Output { status, stderr, .. } = child.wait_with_output().expect("synod ends");
    assert_eq!((status.code(), errors(&stderr).as_str()), (Some(1), ""));
}

#[test]
fn the_page_shows_the_contradiction_with_the_fault_on_it_and_needs_nothing_else() {
    let folder = Folder::new("html");
    let stale = folder.holding("h", &history("null"));
    let path = folder.holding("why.html", "");
    assert_eq!(check(&[&stale, "--html", &path]).0, 1);
    let page = folder.read("why.html");
    for part in ["<svg", "alice", "bob", "leader killed", "Why it is not linearizable"] {
        assert!(page.contains(part), "`{part}` is not in: {page}");
    }
    assert!(!page.contains("http"), "something is fetched from elsewhere: {page}");
}

#[test]
fn a_history_without_a_successful_operation_is_undecided() {
    let unanswered = format!("{HEADER}{}", WRITE.replace("\"ok\"", "\"unknown\""));
    for arguments in [&["-"][..], &["-", "--require", "causal"]] {
        let (code, printed, _) = check_with(arguments, &unanswered);
        assert!(code == 2 && printed.contains("no operation succeeded"), "{arguments:?}: {code}: {printed}");
    }
}

#[test]
fn the_time_limit_ends_a_check_whose_input_never_ends() {
    let folder = Folder::new("silent");
    let mut child = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args([
            "check",
            "-",
            "--time-max",
            "100ms",
            "--junit",
            &folder.holding("out.xml", "an earlier report"),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("synod runs");
    let _open = child.stdin.take();
    let output = child.wait_with_output().expect("synod ends");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stdout).contains("of `--time-max` ran out while reading"));
    assert!(folder.read("out.xml").contains("errors=\"1\""));
}

#[test]
fn an_impossible_answer_is_a_violation() {
    let text = history("[1,1]").replace("register", "set").replace("write", "add");
    let (code, printed, _) = check_with(&["-"], &text);
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("1 twice") && printed.contains("1 × duplicate element"), "{printed}");
}

const OWN_MODEL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/own-model");

fn check_lock(history: &str, command: &str, more: &[&str]) -> (i32, String, String) {
    check(&[&[&format!("{OWN_MODEL}/{history}.jsonl"), "--model-command", command], more].concat())
}

#[test]
fn the_manual_has_the_model_of_a_reentrant_lock_and_its_output() {
    synod_testkit::require("python3");
    let manual = include_str!("../../../../docs/how-to/checking.md");
    let model = include_str!("../../../../examples/own-model/model.py");
    let (_, after_model) = manual.split_once(model).expect("the manual has the model");
    let command = format!("python3 '{OWN_MODEL}/model.py'");
    assert_eq!(check_lock("valid", &command, &[]).0, 0);
    let (code, output, _) = check_lock("released-early", &command, &[]);
    let printed = after_model.split("```text\n").nth(1).and_then(|rest| rest.split("```").next());
    assert!(code == 1 && output.contains(printed.expect("an output")), "{output}");
}

#[test]
fn a_model_that_crashes_babbles_or_changes_its_mind_gets_no_verdict() {
    for (command, expected) in [
        ("exit 1", "it has ended"),
        (r#"read line; echo '{"states":[0]}'; read line"#, "it has ended"),
        ("read line; echo hello", "with `hello`"),
        (r#"while read line; do printf '{"states":[0]}\n{"states":[0]}\n'; done"#, "more than one line"),
        ("read line; cat /dev/zero", "exceeds"),
        (r#"while read line; do n=$((n+1)); echo "{\"states\":[$n]}"; done"#, "not deterministic"),
    ] {
        let (code, output, errors) = check_lock("valid", command, &[]);
        assert!(code == 3 && output.is_empty() && errors.contains(expected), "{command}: {output}{errors}");
    }
}

#[test]
fn a_model_that_hangs_gets_no_verdict_and_is_killed() {
    // The check returns only when no process has its standard error open.
    let command = r#"read line; echo '{"states":[0]}'; sleep 3600; true"#;
    for more in [&["--time-max", "5s"][..], &[]] {
        let (code, output, errors) = check_lock("valid", command, more);
        assert!(code == 3 && output.is_empty() && errors.contains("flush its output"), "{output}{errors}");
    }
}

#[test]
fn a_history_of_a_custom_object_asks_for_its_model() {
    let (code, _, errors) = check(&[&format!("{OWN_MODEL}/valid.jsonl")]);
    assert!(code == 3 && errors.contains("--model-command"), "{errors}");
}

#[test]
fn a_history_whose_writes_nobody_has_read_is_not_valid() {
    let unread = "{:process 0 :type :invoke :f :add :value 1} {:process 0 :type :ok :f :add :value 1}
                  {:process 1 :type :invoke :f :read} {:process 1 :type :fail :f :read}";
    let (code, out, _) = check_with(&["-"], unread);
    assert!(code == 2 && out.contains("Exercised: 0 reads and 1 write"), "{code}: {out}");
}

#[test]
fn the_options_of_a_bank_state_its_total_and_allow_overdrafts() {
    let bank = "{:process 0 :type :invoke :f :read} {:process 0 :type :ok :f :read :value {0 -4, 1 14}}";
    let code = |options: &[&str]| check_with(&[&["-", "--object", "bank"], options].concat(), bank).0;
    assert_eq!(code(&[]), 1);
    assert_eq!(code(&["--allow-overdraft", "--total", "10"]), 0);
    assert_eq!(code(&["--allow-overdraft", "--total", "11"]), 1);
}

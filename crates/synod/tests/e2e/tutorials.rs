//! Follows each tutorial in one shell, as a reader does.
//!
//! | in the tutorial | treatment |
//! |---|---|
//! | a block of `sh` | is run, and each of its commands must succeed |
//! | `<!-- exit N -->` before it | it must end with this exit code instead |
//! | `<!-- provided by the test -->` before it | is not run, because it needs fixed ports or a registry |
//! | a block of `text` | is expected in the output of the previous commands. `…` matches anything in a line |
//! | any other block | is saved under the name in its first line |

use crate::clients::{package, require_python_with};
use crate::documents::{bash, root, with_addresses};
use crate::support::{Demo, NO_ANSWER};
use std::os::unix::fs::symlink;
use std::process::Stdio;

/// Maximum number of runs of a tutorial whose result depends on timing. The test fails after that.
const ATTEMPTS_MAX: usize = 3;

/// Separates the outputs of two blocks.
const END_OF_BLOCK: &str = "--- end of the block ---";

#[test]
fn a_secure_cluster_refuses_other_keys_and_survives_a_crash() {
    // On a busy machine, an election can leave a request without a response.
    follow("tutorials/secure-cluster", None, &[NO_ANSWER]);
}

#[test]
fn a_transfer_from_python_happens_exactly_once() {
    require_python_with(&["httpcore2"]);
    follow("tutorials/python-transfer", Some(&Demo::steady("tutorial")), &[]);
}

#[test]
fn etcd_is_replaced_and_put_back() {
    synod_testkit::require("etcd");
    synod_testkit::require("etcdctl");
    follow("tutorials/replace-etcd", None, &[NO_ANSWER]);
}

#[test]
fn the_test_of_a_database_finds_its_bug() {
    synod_testkit::require("python3");
    // On a busy machine, a short run can miss the bug (0) or be inconclusive (2).
    follow("tutorials/test-your-database", None, &[0, 2]);
}

#[test]
fn a_standby_site_takes_over_and_hands_back() {
    follow("how-to/standby-site", None, &[NO_ANSWER]);
}

#[test]
fn expected_lines_must_appear_in_their_order() {
    assert!(shows("a 1 b\nnoise\n  c\n", "a … b\nc"));
    assert!(!shows("c\na 1 b\n", "a … b\nc"));
    assert!(!shows("paid\n", "paid\npaid"));
    assert!(!shows("invalid: no\n", "valid…"));
    assert!(!shows("4000\n", "400"));
}

/// Runs a tutorial, and starts again if a block unexpectedly ends with one of `retried_codes`.
fn follow(name: &str, demo: Option<&Demo>, retried_codes: &[i32]) {
    let path = root().join(format!("docs/{name}.md"));
    let (script, expectations) = parse(&std::fs::read_to_string(path).expect("the tutorial"));
    assert!(expectations.iter().any(|expected| !expected.is_empty()), "{name} shows no output");

    for _ in 0..ATTEMPTS_MAX {
        let (code, output) = run(&script, demo);
        println!("{output}");
        if output.matches(END_OF_BLOCK).count() == expectations.len() {
            for (actual, expected) in output.split(END_OF_BLOCK).zip(&expectations) {
                assert!(shows(actual, expected), "{name} shows\n{expected}but the output was{actual}");
            }
            return;
        }
        assert!(retried_codes.contains(&code), "{name}: the last block above ended with {code}");
    }
    panic!("{name} failed {ATTEMPTS_MAX} times");
}

/// Returns a tutorial as a script, and the expected output of each block of commands.
fn parse(tutorial: &str) -> (String, Vec<String>) {
    let mut script = "exec 2>&1\nset -e\ntrap 'kill $(jobs -p) 2> /dev/null || true; wait' EXIT\n".to_owned();
    let mut expectations: Vec<String> = Vec::new();

    for pair in tutorial.split("```").collect::<Vec<_>>().as_chunks::<2>().0 {
        let last_line = pair[0].lines().next_back().unwrap_or_default();
        let note = last_line.trim_start_matches("<!-- ").trim_end_matches(" -->");
        let (language, body) = pair[1].split_once('\n').expect("a block");

        let commands = match (language, note.strip_prefix("exit ")) {
            _ if note == "provided by the test" => continue,
            ("text", _) => {
                expectations.last_mut().expect("commands before their output").push_str(body);
                continue;
            }
            ("sh", None) => body.to_owned(),
            ("sh", Some(code)) => {
                format!("code=0\n{{\n{body}}} || code=$?\n[ $code = {code} ] || exit $code")
            }
            _ => {
                let name = body.lines().next().and_then(|line| line.strip_prefix("# "));
                format!("cat > {} <<'END'\n{body}END", name.expect("a comment with the file's name"))
            }
        };
        script = format!("{script}{commands}\necho '{END_OF_BLOCK}'\n");
        expectations.push(String::new());
    }
    (script, expectations)
}

/// Runs a script in a new directory and on free ports. Returns its exit code and its output.
fn run(script: &str, demo: Option<&Demo>) -> (i32, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let home = directory.path();
    symlink(env!("CARGO_BIN_EXE_synod"), home.join("synod")).expect("a link");
    symlink(root().join("examples"), home.join("examples")).expect("a link");

    let addresses = synod_server::local_addresses(8).expect("free ports");
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let script =
        with_addresses(script, ["2379", "2380", "2479", "2480", "2579", "2580", "2679", "2680"], &addresses);

    let output = bash(&script)
        .current_dir(home)
        .env("PATH", format!("{}:{}", home.display(), std::env::var("PATH").unwrap_or_default()))
        .env("TMPDIR", home)
        .env("XDG_STATE_HOME", home)
        .env("PYTHONPATH", package("src"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .envs(demo.map(|demo| ("SYNOD_ENDPOINTS", &demo.endpoints)))
        .stdin(Stdio::null())
        .output()
        .expect("coreutils and bash");
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// True if the output has the expected lines in their order, possibly with others between them.
fn shows(output: &str, expected: &str) -> bool {
    let mut lines = output.lines();
    expected.lines().all(|pattern| lines.any(|line| fits(line.trim(), pattern.trim())))
}

fn fits(line: &str, pattern: &str) -> bool {
    let Some((beginning, rest)) = pattern.split_once('…') else { return line == pattern };
    line.strip_prefix(beginning.trim_end()).is_some_and(|line| {
        (0..=line.len()).filter_map(|at| line.get(at..)).any(|end| fits(end, rest.trim_start()))
    })
}

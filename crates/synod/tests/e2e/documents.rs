//! Runs every command of the documents, of `--help` and of the examples' comments.
//!
//! The commands are extracted from the texts, so a new one is run without being listed here. [`SPECIAL`]
//! lists the exceptions. The test fails if an exception has no command any more.
//!
//! `SYNOD_DOCUMENTS=locks.md,reference/` selects the sources whose names contain one of these texts. Their
//! commands may then lack keys or files that other documents create. `tutorials.rs` runs the tutorials.

use crate::support::{Demo, NO_ANSWER};
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Treatment of a command.
#[derive(Clone, Copy, Debug)]
enum How {
    /// Not run, for this reason. If it is a command of `synod`, its options are checked.
    Not(&'static str),
    /// Run with additional options, which make it short. It ends with one of these exit codes.
    With(&'static str, &'static [i32]),
}

use How::{Not, With};

/// Commands that are not simply run and successful, by their beginning. The longest one counts.
const SPECIAL: &[(&str, How)] = &[
    ("cargo ", Not("builds; the tests and `.ci` do the same")),
    ("bash crates/page/site/build.sh", Not("builds the static site; `.ci` does the same")),
    ("cd ", Not("builds an example, which has tests of its own")),
    ("synod demo", Not("runs until Ctrl-C; all tests with a cluster start it")),
    ("synod demo bank", Not("takes half a minute; bank.rs runs it")),
    ("synod serve", Not("runs until Ctrl-C; `the_example_of_serve_starts_a_cluster` and members.rs run it")),
    ("synod etcd", Not("runs until Ctrl-C; switching.rs runs it")),
    ("synod agent", Not("runs until Ctrl-C; consul_agent.rs of the server and `.ci/nightly` run it")),
    ("synod cert", Not("creates files; `the_example_of_cert_starts_a_cluster` and tls.rs run it")),
    ("etcdctl --endpoints=$SYNOD_ENDPOINTS --cacert", Not("needs a cluster with TLS, as above")),
    ("synod lab", Not("runs until Ctrl-C; crates/page/lab tests the page")),
    ("synod lab export", With("", &[0])),
    ("synod verify n1.data", Not("needs a stopped member; verify.rs runs it")),
    // Other commands add members that never start.
    ("synod verify", With("", &[0, 3])),
    ("synod import zookeeper", Not("needs ZooKeeper; zookeeper_tools runs it")),
    ("synod undo", Not("needs deleted keys; undo.rs runs it")),
    ("synod recover", Not("needs a stopped member; members.rs runs it")),
    ("synod snapshot restore --from-etcd", Not("needs a snapshot of etcd; members.rs runs it")),
    ("synod member replace", Not("stops a member of the shared cluster; members.rs runs it")),
    ("synod member remove n3", Not("stops a member of the shared cluster; members.rs runs it")),
    ("synod member promote", Not("needs a learner that has caught up; members.rs runs it")),
    ("synod auth enable", Not("would lock the other commands out; users.rs runs it")),
    // The documents have it twice, and the second time the user exists.
    ("synod user create root", With("", &[0, 1])),
    ("synod group add 10", Not("needs a second cluster; groups.rs runs it")),
    ("synod group resolve", With("", &[1])),
    ("synod watch", Not("runs until Ctrl-C; waiting.rs runs it")),
    ("synod txn resolve", Not("needs a transaction in doubt; txn.rs runs it")),
    ("synod txn run --at bank1 'add a -100 min 0' --at ledger", Not("needs PostgreSQL; txn.rs runs it")),
    // The documents have it twice, and the second time there is an owner.
    ("synod txn run --at bank1 'expect owner none", With("", &[0, 1])),
    ("synod saga cancel", Not("needs an unfinished saga; saga.rs runs it")),
    ("synod saga resolve", Not("needs a stuck saga; the server's tests resolve one")),
    ("synod saga refuse", Not("needs a saga that waits for approval; saga.rs runs it")),
    ("synod saga skip-wait", Not("needs a saga that waits; saga.rs runs it")),
    ("synod saga approve", Not("needs a saga that waits for approval; saga.rs runs it")),
    ("synod saga retry", Not("needs a stuck saga; command_line.rs runs it")),
    ("synod saga resume", Not("needs a restored saga; the console's tests run it")),
    ("synod saga run examples/booking.toml", Not("needs an HTTP service; saga.rs runs it")),
    ("synod participant add ledger", Not("needs PostgreSQL; txn.rs runs it")),
    (
        "synod participant add bank3",
        Not("needs a second cluster; the server's transactions/clusters.rs has one"),
    ),
    ("synod bench", With("--clients 4 --for 1s --warmup 100ms", &[0])),
    ("synod bench --endpoints https", Not("needs a cluster with TLS; tls.rs measures one")),
    ("synod bench --api zookeeper", Not("needs that port; zookeeper_tools runs it")),
    ("synod bench watchers", With("--watchers 50 --for 200ms --warmup 100ms", &[0])),
    ("synod bench kubernetes", With("--keys 300 --clients 4 --for 200ms", &[0])),
    ("synod bench leases", With("--leases 20 --ttl 5s --for 200ms --warmup 100ms", &[0])),
    // On a busy machine, such a short run is inconclusive.
    ("synod test", With("--for 2s", &[0, 2])),
    ("synod test etcd", Not("needs etcd and half a minute; test_command and `.ci/nightly` run it")),
    ("synod test zookeeper", Not("needs ZooKeeper and a minute; `.ci/nightly` runs it")),
    ("synod test postgres", Not("needs PostgreSQL and half a minute, as above")),
    ("synod test examples/recipe/store.toml --faults", With("--for 2s", &[0, 1, 2])),
    ("synod test examples/valkey", Not("needs Valkey and a minute; `.ci/nightly` runs it")),
    ("synod test examples/mariadb", Not("needs MariaDB and a minute; `.ci/nightly` runs it")),
    ("synod test examples/nats", Not("needs NATS and a minute; `.ci/nightly` runs it")),
    ("synod test examples/sqlite/server.toml", With("--for 2s", &[0, 1, 2])),
    ("synod flp", With("--seeds 2 --steps 200", &[0])),
    ("synod prove", With("--for 200ms", &[0, 3])),
    // The negative results.
    ("synod prove 2pc --case blocking", With("", &[1])),
    ("synod prove 3pc --case partition", With("", &[1])),
    ("synod prove raft/", With("", &[1])),
    ("synod sim --script lost.synod", With("", &[1])),
    ("synod shrink --nodes 3 --swarm=majority-lies", With("--for 1s", &[0])),
    // Shorter runs are refused, because they cannot show progress.
    ("synod sim --nodes", With("--for 5s", &[0])),
    ("synod sim --protocol", With("--for 5s", &[0])),
    ("synod sim --api", With("--for 5s --nodes 3", &[0])),
    ("synod sim --swarm", With("--for 5s", &[0])),
    ("synod sim --trace", With("--for 5s", &[0])),
    ("synod sim costs", With("--commands 20", &[0])),
    ("synod sim failover", With("--seeds 2", &[0])),
    // With so few runs, a fault that exceeds the protocol's tolerance may do no harm, which is an error.
    ("synod sim matrix", With("--seeds 1 --for 1s --faults crash-leader", &[0, 1])),
    ("synod sim bank --matrix", With("--seeds 1", &[0, 1])),
    ("synod sim bank --figures", Not("takes half a minute; crates/simulation/sim tests the figures")),
    ("synod sim bank --protocol none", With("", &[1])),
    ("synod sim bank --protocol 3pc", With("", &[0, 1])),
    ("synod check examples/histories", With("", &[1])),
    ("synod check examples/own-model/released-early", With("", &[1])),
    ("synod test examples/own-model/lock.toml --faults", With("--for 2s", &[0, 1, 2])),
];

/// Values of options in the documents that would take long, and their replacements.
const SHORT: [(&str, &str); 2] = [("--seeds", "2"), ("--for", "1s")];

/// Tools whose commands are run, apart from `synod`. A command begins with one of these words.
const TOOLS: [&str; 11] =
    ["cargo", "cd", "bash", "curl", "etcdctl", "for", "date", "export", "mkdir", "source", "age-keygen"];

/// Pages that only repeat the help and the descriptions in the code.
const GENERATED: [&str; 2] = ["commands.md", "metrics.md"];

/// Time limit of one command in seconds. Busy machines need much of it.
const LIMIT_S: &str = "300";

#[derive(Clone, Debug)]
struct Found {
    /// Document or command whose help has it.
    source: String,
    text: String,
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the repository")
}

/// True if a line begins a command.
fn is_command(line: &str) -> bool {
    let word = line.split(' ').next().unwrap_or_default();
    (word == "synod" || TOOLS.contains(&word))
        && line.len() > word.len()
        && (word != "for" || line.contains(" in "))
        && (word != "export" || line.contains('='))
}

/// True if a shell would not wait for another line.
fn is_complete(text: &str) -> bool {
    let mut quote = None;
    let mut characters = text.chars();
    let mut before = ' ';
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '#') if before.is_whitespace() => {
                while characters.next().is_some_and(|character| character != '\n') {}
            }
            (None | Some('"'), '\\')
                if matches!(characters.next(), None | Some('\n')) && characters.as_str().is_empty() =>
            {
                return false;
            }
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        before = character;
    }
    quote.is_none() && (!text.starts_with("for ") || text.ends_with("done"))
}

/// Returns the commands in a block of lines. `prompt` precedes each command.
fn in_block<'a>(lines: impl IntoIterator<Item = &'a str>, prompt: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in lines {
        match (is_open, line.strip_prefix(prompt)) {
            (true, _) => {
                let command = found.last_mut().expect("one is open");
                command.push('\n');
                command.push_str(line);
            }
            (false, Some(line)) if is_command(line) => found.push(line.to_owned()),
            _ => continue,
        }
        is_open = found.last().is_some_and(|command| !is_complete(command));
    }
    assert!(!is_open, "a command does not end: {found:?}");
    found
}

/// Returns the commands in the code blocks and code spans of a Markdown document.
fn in_markdown(document: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut prose = String::new();
    let mut block: Option<(&str, Vec<&str>)> = None;
    for line in document.lines() {
        match (line.strip_prefix("```"), &mut block) {
            (Some(_), Some((language, lines))) => {
                match *language {
                    "console" => found.extend(in_block(lines.iter().copied(), "$ ")),
                    "" => found.extend(in_block(lines.iter().copied(), "")),
                    _ => {}
                }
                block = None;
            }
            (Some(language), None) => block = Some((language, Vec::new())),
            (None, Some((_, lines))) => lines.push(line),
            (None, None) => {
                prose.push_str(line);
                prose.push(' ');
            }
        }
    }
    let spans =
        prose.split('`').skip(1).step_by(2).filter(|span| span.starts_with("synod ") && is_command(span));
    found.extend(spans.map(concrete));
    found
}

/// Replaces the placeholders in a code span. A span without options is only the name of a command: then its
/// help is the command to run.
fn concrete(span: &str) -> String {
    if span.chars().all(|character| character.is_ascii_lowercase() || " -".contains(character))
        && !span.contains("--")
    {
        return format!("{span} --help");
    }
    let words = [
        ("FILE.html", "page.html"),
        ("FILE", "file.jsonl"),
        ("SCRIPT", "run.synod"),
        ("NAME", "n3"),
        ("P", "raft"),
        ("PID", "1"),
        ("127.0.0.1:PORT", "127.0.0.1:23791"),
        ("--swarm=FAULT", "--swarm=crash"),
    ];
    let concrete = span.split(' ').map(|word| {
        let found = words.iter().find(|(placeholder, _)| *placeholder == word);
        found.map_or(word, |(_, text)| *text)
    });
    concrete.collect::<Vec<_>>().join(" ")
}

/// Returns the commands in the comments of a file.
fn in_comments(text: &str) -> Vec<String> {
    let comments = text.lines().filter_map(|line| {
        let line = line.trim_start();
        ["#", "//!", "///", "//"].iter().find_map(|sign| line.strip_prefix(sign)).map(str::trim_start)
    });
    in_block(comments, "")
}

/// Returns the help of a command on a terminal of 80 columns.
fn help(words: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(words)
        .arg("--help")
        .env("COLUMNS", "80")
        .output()
        .expect("synod runs");
    assert!(output.status.success(), "synod {words:?} --help");
    String::from_utf8(output.stdout).expect("text")
}

/// Collects the examples in the help of a command and its subcommands.
fn in_help(words: &[&str], found: &mut Vec<Found>) {
    let text = help(words);
    // Only the synopsis is not wrapped.
    let wide = text.lines().find(|line| line.chars().count() > 80 && !line.starts_with("Usage: "));
    assert_eq!(wide, None, "synod {}: a line of the help is longer than 80 columns", words.join(" "));
    let source = format!("synod {} --help", words.join(" "));
    found.extend(in_block(text.lines(), "  ").into_iter().map(|text| Found { source: source.clone(), text }));
    // The program lists its commands under several headings, between the synopsis and the options.
    let lines = text.lines().skip_while(|line| !line.starts_with("Usage: "));
    let commands = lines.skip_while(|line| !words.is_empty() && *line != "Commands:");
    for line in
        commands.take_while(|line| if words.is_empty() { *line != "Options:" } else { !line.is_empty() })
    {
        let name = line
            .strip_prefix("  ")
            .filter(|line| !line.starts_with(' '))
            .and_then(|line| line.split(' ').next());
        if let Some(name) = name.filter(|name| *name != "help") {
            in_help(&[words, &[name]].concat(), found);
        }
    }
}

/// Returns all files below a folder, except build results.
fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> =
        std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    for path in entries {
        match path.is_dir() {
            true if path.ends_with("target") => {}
            true => files(&path, found),
            false => found.push(path),
        }
    }
}

/// Returns all commands, in the order of the texts.
fn all() -> Vec<Found> {
    let root = root();
    let mut found = Vec::new();
    in_help(&[], &mut found);
    let mut paths = vec![root.join("README.md")];
    files(&root.join("docs"), &mut paths);
    files(&root.join("examples"), &mut paths);
    paths.push(root.join("crates/page/lab/web/essay/essay.md"));
    for path in paths {
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        let name = path.strip_prefix(&root).expect("below the root").display().to_string();
        let commands = match path.extension().and_then(|extension| extension.to_str()) {
            // Its console blocks are run by keyspaces.rs, which compares their output.
            Some("md") if name == "docs/reference/http-api.md" => {
                in_markdown(&text.replace("```console", "```other"))
            }
            Some("md") if GENERATED.iter().any(|page| path.ends_with(page)) => Vec::new(),
            Some("md") => in_markdown(&text),
            Some("toml" | "rs") => in_comments(&text),
            _ => Vec::new(),
        };
        found.extend(commands.into_iter().map(|text| Found { source: name.clone(), text }));
    }
    found
}

/// Joins the lines of a command, and removes its comment.
fn words(command: &str) -> String {
    let command = command.split("  #").next().unwrap_or_default().replace("\\\n", " ");
    command.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the treatment of a command, and the beginning that it has in [`SPECIAL`].
fn treatment(command: &str) -> (&'static str, How) {
    let words = words(command);
    if words.contains("--help") {
        return ("", With("", &[0]));
    }
    let fits = SPECIAL.iter().filter(|(beginning, _)| words.starts_with(beginning));
    fits.max_by_key(|(beginning, _)| beginning.len()).copied().unwrap_or(("", With("", &[0])))
}

/// Replaces the value of an option, if the command has the option with a number.
fn with_value(command: &str, option: &str, value: &str) -> String {
    let option = format!(" {option} ");
    match command.split_once(&option) {
        Some((before, after)) if after.starts_with(|character: char| character.is_ascii_digit()) => {
            let rest = after.find([' ', '\n']).map_or("", |end| &after[end..]);
            format!("{before}{option}{value}{rest}")
        }
        _ => command.to_owned(),
    }
}

/// Returns the command that is run: a short one. The additional options come first, or replace the command's
/// own.
fn shortened(command: &str, beginning: &str, options: &str) -> String {
    let mut command =
        SHORT.iter().fold(command.to_owned(), |command, (option, value)| with_value(&command, option, value));
    let options: Vec<&str> = options.split(' ').collect();
    let name = beginning.split(" --").next().unwrap_or_default();
    for pair in options.as_chunks::<2>().0 {
        let replaced = with_value(&command, pair[0], pair[1]);
        command = match command.contains(pair[0]) {
            true => replaced,
            false => format!("{name} {} {}{}", pair[0], pair[1], &command[name.len()..]),
        };
    }
    command
}

/// Commands that make the files and keys that a reader already has.
const PREPARED: [&str; 7] = [
    "for user in root ann hq kafka cron; do echo change-me > $user.password; done",
    "mkdir -p ~/.config/fish/completions",
    "synod sim --nodes 3 --for 5s --history history.jsonl",
    "cp history.jsonl file.jsonl",
    "synod sim --nodes 3 --for 5s --print-script > run.synod",
    "synod keyspace create accounts --consistency linearizable",
    "synod put mode on --keyspace accounts",
];

/// Returns a command that runs a script for at most [`LIMIT_S`] seconds. There is no limit on macOS, which
/// has no `timeout`.
pub(crate) fn bash(script: &str) -> Command {
    let words: &[&str] = match cfg!(target_os = "macos") {
        true => &["bash", "-c"],
        false => &["timeout", LIMIT_S, "bash", "-c"],
    };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(script);
    command
}

/// Folder with what a reader has: the program, the repository's files, and a history.
struct Desk {
    folder: PathBuf,
    endpoints: String,
    /// Address of Consul's API.
    consul: String,
    /// Process id of the demo.
    demo: u32,
}

impl Desk {
    fn new(name: &str, demo: &Demo) -> Desk {
        let folder = std::env::temp_dir().join(format!("synod-documents-{name}-{}", std::process::id()));
        std::fs::create_dir_all(folder.join("bin")).expect("a folder");
        let link =
            |from: PathBuf, to: &str| std::os::unix::fs::symlink(from, folder.join(to)).expect("a link");
        link(env!("CARGO_BIN_EXE_synod").into(), "bin/synod");
        link(root().join("examples"), "examples");
        link(root().join("crates"), "crates");
        let consul = demo.consul.split(',').next().expect("a member").to_owned();
        let desk = Desk { folder, consul, endpoints: demo.endpoints.clone(), demo: demo.pid() };
        for command in PREPARED {
            let (code, output) = desk.run(command);
            assert_eq!(code, 0, "{command}: {output}");
        }
        desk
    }

    /// Runs a command. Returns its exit code and its output.
    fn run(&self, command: &str) -> (i32, String) {
        let command = command.replace("localhost:23791", "127.0.0.1:23791");
        let endpoints: Vec<_> = self.endpoints.split(',').map(str::to_owned).cycle().take(6).collect();
        // The ports of the demo, and those of an etcd.
        let command =
            with_addresses(&command, ["23791", "23792", "23793", "2379", "2479", "2579"], &endpoints);
        let command = command.replace("localhost:8500", &self.consul);
        // An error of the server is a failure, as for `synod`. Other tests start and stop members, too, so
        // only the members of this demo are found.
        let script = format!(
            "curl() {{ command curl --silent --show-error --fail-with-body \"$@\"; }}\n\
             pgrep() {{ command pgrep -d, -P {}; }}\n{command}",
            self.demo
        );
        let path = std::env::var("PATH").unwrap_or_default();
        let output = bash(&script)
            .current_dir(&self.folder)
            .env("PATH", format!("{}:{path}", self.folder.join("bin").display()))
            .env("HOME", &self.folder)
            .env("TMPDIR", &self.folder)
            .env("XDG_STATE_HOME", self.folder.join("state"))
            .env("SYNOD_ENDPOINTS", &self.endpoints)
            .stdin(Stdio::null())
            .output()
            .expect("coreutils and bash");
        let text =
            String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        (output.status.code().unwrap_or(-1), text)
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Runs commands one after the other. Returns a description of each that failed.
fn run_all(desk: &Desk, commands: &[Found]) -> Vec<String> {
    let mut failed = Vec::new();
    for Found { source, text } in commands {
        let (command, expected, reason) = match treatment(text) {
            (beginning, With(options, codes)) => (shortened(text, beginning, options), codes, ""),
            // The help is printed if all options before it are valid.
            (_, Not(reason)) => {
                let words = words(text);
                let own = words.split_once(" -- ").map_or(&*words, |(own, _)| own);
                (format!("{} --help", own.trim_end_matches(" &")), &[0][..], reason)
            }
        };
        let begun = std::time::Instant::now();
        let (mut code, mut output) = desk.run(&command);
        // On a busy machine, an election can leave a request without an answer.
        if code == NO_ANSWER && !expected.contains(&code) {
            (code, output) = desk.run(&command);
        }
        println!("{:>6} ms  {source}: {command}  {reason}", begun.elapsed().as_millis());
        if !expected.contains(&code) {
            let end: Vec<&str> = output.lines().rev().take(6).collect();
            let end: Vec<&str> = end.into_iter().rev().collect();
            failed.push(format!("{source}: {command}\n  ended with {code}: {}", end.join("\n    ")));
        }
    }
    failed
}

/// True if a command neither uses nor changes the shared cluster.
fn is_alone(command: &str) -> bool {
    let alone = ["sim", "prove", "check", "shrink", "flp", "lab", "man", "completions"];
    let name = command.strip_prefix("synod ").and_then(|rest| rest.split_whitespace().next());
    let has_own_nodes = name == Some("test") && !command.contains("--endpoints");
    has_own_nodes
        || command.ends_with(" --help")
        || matches!(treatment(command).1, Not(_))
        || name.is_some_and(|name| alone.contains(&name))
}

#[test]
fn every_command_of_the_documents_works() {
    synod_testkit::require("age-keygen");
    synod_testkit::require("curl");
    synod_testkit::require("etcdctl");
    synod_testkit::require("python3");
    let all = all();
    assert!(all.len() > 150, "only {} commands were found", all.len());
    let used: HashSet<&str> = all.iter().map(|found| treatment(&found.text).0).collect();
    let unused: Vec<_> =
        SPECIAL.iter().map(|(beginning, _)| beginning).filter(|it| !used.contains(*it)).collect();
    assert!(unused.is_empty(), "no command begins with {unused:?}: remove these from SPECIAL");
    let selection = std::env::var("SYNOD_DOCUMENTS").unwrap_or_default();
    let is_selected = |found: &Found| selection.split(',').any(|part| found.source.contains(part));
    assert!(all.iter().any(is_selected), "SYNOD_DOCUMENTS={selection} selects no command");
    let to_run = all
        .into_iter()
        .filter(is_selected)
        .filter(|found| found.text.starts_with("synod ") || !matches!(treatment(&found.text).1, Not(_)));
    // Commands that use the shared cluster run in order. The others run beside them, each once.
    let (alone, shared): (Vec<Found>, Vec<Found>) = to_run.partition(|found| is_alone(&found.text));
    let mut seen = HashSet::new();
    let alone: Vec<Found> = alone.into_iter().filter(|found| seen.insert(words(&found.text))).collect();
    // These take long, and need no file of another command.
    let is_long = |found: &Found| found.text.starts_with("synod flp");
    let (long, alone): (Vec<Found>, Vec<Found>) = alone.into_iter().partition(is_long);
    let demo = Demo::steady("documents");
    let failed: Vec<String> = std::thread::scope(|scope| {
        let [shared, alone, long] =
            [("shared", shared), ("alone", alone), ("long", long)].map(|(name, commands)| {
                let desk = Desk::new(name, &demo);
                scope.spawn(move || run_all(&desk, &commands))
            });
        let shared = shared.join();
        // Even an idle demo takes a fifth of a core. Its logs are not printed, because they would bury the
        // failures.
        drop(demo);
        [shared, alone.join(), long.join()]
            .into_iter()
            .flat_map(|lane| lane.expect("it does not panic"))
            .collect()
    });
    assert!(failed.is_empty(), "{} commands failed:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn the_files_for_deployment_use_options_that_exist() {
    let variables = |text: &str| -> HashSet<String> {
        let words = text.split(|character: char| !(character.is_ascii_uppercase() || character == '_'));
        words.filter(|word| word.starts_with("SYNOD_")).map(str::to_owned).collect()
    };
    let reference = include_str!("../../../../docs/reference/configuration.md");
    let known = variables(&(help(&["serve"]) + &help(&["status"]) + &help(&["agent"]) + reference));
    for name in [
        "Containerfile",
        "README.md",
        "helm/templates/agent.yaml",
        "helm/templates/statefulset.yaml",
        "synod.service",
        "synod-agent.service",
    ] {
        let text = std::fs::read_to_string(root().join("deploy").join(name)).expect("a file");
        let used = variables(&text);
        assert!(!used.is_empty() && used.is_subset(&known), "{name}: {:?}", used.difference(&known));
    }
}

#[test]
fn the_example_of_serve_starts_a_cluster() {
    run_example("serve");
}

#[test]
fn the_example_of_cert_starts_a_cluster() {
    run_example("cert");
}

/// Replaces the loopback addresses with these ports, in one pass: a new port may begin like an old one.
pub(crate) fn with_addresses<const N: usize>(text: &str, ports: [&str; N], addresses: &[String]) -> String {
    const HOST: &str = "127.0.0.1:";
    let mut parts = text.split(HOST);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit());
        match ports.iter().position(|port| **port == part[..part.len() - rest.len()]) {
            Some(at) => done + &addresses[at] + rest,
            None => done + HOST + part,
        }
    })
}

#[test]
fn an_address_is_replaced_only_once() {
    let addresses = vec!["127.0.0.1:25793".to_owned(); 6];
    let replaced =
        with_addresses("a 127.0.0.1:2379/b 127.0.0.1:80", ["2379", "2579", "1", "2", "3", "4"], &addresses);
    assert_eq!(replaced, "a 127.0.0.1:25793/b 127.0.0.1:80");
}

/// Runs the example in the help of a command. It starts three members, writes a key, and reads it twice.
fn run_example(command: &str) {
    synod_testkit::require("etcdctl");
    let text = help(&[command]);
    let script = in_block(text.lines(), "  ").join("\n");
    let addresses = synod_server::local_addresses(6).expect("free ports");
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let script = with_addresses(&script, ["2380", "2379", "2480", "2479", "2580", "2579"], &addresses);
    let folder = std::env::temp_dir().join(format!("synod-{command}-example-{}", std::process::id()));
    std::fs::create_dir_all(&folder).expect("a folder");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_synod"), folder.join("synod")).expect("a link");
    // A reader continues when the cluster has started.
    let wait = "\nuntil synod put ready yes > /dev/null 2>&1; do sleep 0.2; done\nsynod put greeting";
    let script = script.replace("\nsynod put greeting", wait);
    let script = format!("trap 'kill $(jobs -p)' EXIT\n{script}");
    let path = std::env::var("PATH").unwrap_or_default();
    let output = bash(&script)
        .current_dir(&folder)
        .env("PATH", format!("{}:{path}", folder.display()))
        .stdin(Stdio::null())
        .output()
        .expect("coreutils and bash");
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    let _ = std::fs::remove_dir_all(&folder);
    assert!(out.contains("Wrote greeting") && out.matches("hello\n").count() == 2, "{script}\n{out}\n{err}");
}

#[test]
fn commands_are_found_with_their_continuation_lines() {
    let document = "Run `synod sim cap`, or `synod`:\n\n```\nsynod put a 'b\nc'   # it's long\nsays so\n```\n\
                    ```console\n$ synod get a \\\n    --json\nsynod says this\n```\n```toml\nsynod = 1\n```\n";
    let expected = ["synod put a 'b\nc'   # it's long", "synod get a \\\n    --json", "synod sim cap --help"];
    assert_eq!(in_markdown(document), expected);
    let short = shortened("synod sim matrix --seeds 1000 --json", "synod sim matrix", "--seeds 1 --for 1s");
    assert_eq!(short, "synod sim matrix --for 1s --seeds 1 --json");
}

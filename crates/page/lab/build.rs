//! Extracts the functions that the essay quotes from the sources of other packages, so that a quotation
//! cannot become outdated.

use std::path::Path;
use std::{env, fs};

/// Layer and name of each quoted package.
const PROTOCOLS: (&str, &str) = ("consensus", "protocols");
const KEYSPACES: (&str, &str) = ("models", "keyspaces");

/// Name of a quotation in `web/essay/essay.md`, and its package, file and functions.
type Excerpt = (&'static str, (&'static str, &'static str), &'static str, &'static [&'static str]);

const EXCERPTS: &[Excerpt] = &[
    ("causes", PROTOCOLS, "weak/causal.rs", &["is_next"]),
    ("lamport", PROTOCOLS, "weak/clock.rs", &["tick", "witness"]),
    ("majority", PROTOCOLS, "membership.rs", &["is_majority"]),
    ("vote", PROTOCOLS, "raft/election.rs", &["on_request_vote"]),
    ("timeout", PROTOCOLS, "raft/election.rs", &["draw_election_wait"]),
    ("commit", PROTOCOLS, "raft/election.rs", &["is_up_to_date"]),
    ("commit", PROTOCOLS, "raft/replication.rs", &["maybe_commit"]),
    ("paxos", PROTOCOLS, "paxos.rs", &["on_prepare", "on_promise", "on_accept"]),
    ("pre-vote", PROTOCOLS, "raft/election.rs", &["on_request_pre_vote"]),
    ("coordinator", PROTOCOLS, "commit/coordinator.rs", &["on_vote"]),
    ("three-phase", PROTOCOLS, "commit/three_phase.rs", &["conclude"]),
    ("saga", PROTOCOLS, "saga/orchestrator.rs", &["go_backward"]),
    ("commit-wait", KEYSPACES, "transactions/groups/interval.rs", &["around", "has_passed"]),
];

fn main() {
    let mut items = String::new();
    for (name, (layer, package), file, functions) in EXCERPTS {
        let variable = format!("DEP_SYNOD_{}_SOURCES", package.to_uppercase());
        let directory = env::var(variable).expect("the package's build script sets it");
        let path = Path::new(&directory).join(file);
        println!("cargo::rerun-if-changed={}", path.display());

        let source = fs::read_to_string(path).unwrap_or_default();
        let file = format!("crates/{layer}/{package}/src/{file}");
        let quote = |name: &&str| {
            function(&source, name).unwrap_or_else(|| {
                panic!("The essay quotes `{name}`, which is not in {file}. Update crates/page/lab/build.rs.")
            })
        };
        let code = functions.iter().map(quote).collect::<Vec<_>>().join("\n\n");
        items += &format!("Excerpt {{ name: {name:?}, file: {file:?}, code: {code:?} }},\n");
    }
    let out = env::var("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("excerpts.rs"), format!("&[{items}]")).expect("OUT_DIR is writable");
}

/// Returns a function with its documentation. Relies on rustfmt, which aligns its first and last line.
fn function(source: &str, name: &str) -> Option<String> {
    let lines: Vec<&str> = source.lines().collect();
    let heads = [format!("fn {name}("), format!("fn {name}<")];
    let head = lines.iter().position(|line| heads.iter().any(|head| line.contains(head)))?;
    let indent = lines[head].strip_suffix(lines[head].trim_start())?;

    let docs = lines[..head].iter().rev().take_while(|line| line.trim_start().starts_with("///")).count();
    let length = lines[head..].iter().position(|line| line.strip_prefix(indent) == Some("}"))?;
    let own = lines[head - docs..=head + length].iter().map(|line| line.strip_prefix(indent).unwrap_or(line));
    Some(own.collect::<Vec<_>>().join("\n"))
}

//! The golden scripts in `tests/scripts`: those named `log-…` run on every replicated log, the
//! others on the protocol that their name begins with.

use super::script;
use crate::driver::golden::{Outcome, caught, every_script_holds};
use synod_protocols::multi_paxos::MultiPaxos;
use synod_protocols::raft::Raft;
use synod_protocols::viewstamped::Viewstamped;
use synod_protocols::zab::Zab;

type Run = fn(&str) -> Outcome;

/// Every replicated log, by the beginning of its scripts' names.
const PROTOCOLS: [(&str, Run); 4] = [
    ("raft", script::run::<Raft>),
    ("paxos", script::run::<MultiPaxos>),
    ("vr", script::run::<Viewstamped>),
    ("zab", script::run::<Zab>),
];

/// Scripts that do not hold for a protocol. In the first, a Paxos acceptor would have to forget what it has
/// accepted. In the second, it would have to take a change for chosen by itself. In the third, a Zab leader
/// learns of another one only when its own quorum has timed out. In the fourth, a backup begins with a
/// GetState, so it has a script of its own.
const NOT_FOR: [(&str, &str); 4] = [
    ("paxos", "log-snapshot-crash-before-its-record"),
    ("paxos", "log-joining-member-restarts"),
    ("zab", "log-transfer-another-leads"),
    ("vr", "log-catch-up-fills-the-window"),
];

#[test]
fn every_script_of_replicated_logs_holds() {
    every_script_holds("scripts", 300, |name, text| {
        let kind = name.split('-').next().unwrap_or_default();
        let is_meant = |protocol: &str| kind == "log" || kind == protocol;
        // Protocols number their epochs differently, so the common scripts count them. With the least α,
        // membership changes need no no-ops in Multi-Paxos either.
        let has_changes =
            ["add", "remove", "replace"].iter().any(|word| text.contains(&format!("\n{word} ")));
        let head = match (kind, has_changes) {
            ("log", true) => "count epochs\nlimit alpha 1\n",
            ("log", false) => "count epochs\n",
            _ => "",
        };
        let text = format!("{head}{text}");
        let protocols = PROTOCOLS.iter().filter(|(protocol, _)| is_meant(protocol));
        let protocols = protocols.filter(|(protocol, _)| !NOT_FOR.contains(&(*protocol, name)));
        protocols.map(|(protocol, run)| (*protocol, caught(|| run(&text)))).collect()
    });
}

#[test]
fn a_wrong_expectation_fails() {
    for (script, error) in [
        ("start 3\nexpect n1 leader", "line 2: `expect n1 leader`: found `follower`"),
        ("start 3\nelect n1\nexpect n2 log -@2", "found `-@1`"),
        ("start 3\nfly n1", "there is no such command"),
        ("start 3\ndeliver n1 n2", "no such message among the 0 in flight"),
    ] {
        let found = script::run::<Raft>(script).expect_err("it must fail");
        assert!(found.contains(error), "{found}");
    }
}

//! Lessons: modified protocols that lack one rule.
//!
//! `synod-mutants` generates a lesson from the protocol's own sources at build time, so it differs from the
//! real protocol only in that rule. A script names it like a protocol: `protocol raft/old_term_counted`.

use synod_mutants::{plant, raft};
use synod_sim::{Invalid, Outcome, Proof, Script, Sink, run_with};

/// Names of all lessons that a script may use as its protocol.
pub const LESSONS: &[&str] = &[
    "raft/acknowledged_before_sync",
    "raft/old_term_counted",
    "raft/read_unconfirmed",
    "raft/vote_forgotten",
];

/// Runs a script on its protocol or lesson.
///
/// # Errors
/// There is no protocol or lesson of that name, or the script's schedule cannot be replayed.
pub fn run(script: &Script, sink: &mut dyn Sink) -> Result<Outcome, Invalid> {
    if mistake(&script.protocol).is_none() {
        return synod_sim::run(script, sink);
    }
    enable(&script.protocol);
    match script.schedule {
        Some(_) => synod_sim::replay(&proofs(&script.protocol)?, script, sink),
        None => Ok(run_with::<raft::Raft>(script, sink)),
    }
}

/// Returns the proofs of a protocol or lesson. Each thread that checks those of a lesson must [`enable`] it.
///
/// # Errors
/// There is no protocol or lesson of that name.
pub fn proofs(protocol: &str) -> Result<Vec<Proof>, Invalid> {
    if mistake(protocol).is_none() {
        return synod_sim::proofs(protocol);
    }
    let mut proofs = Proof::of_log::<raft::Raft>();
    proofs.iter_mut().for_each(|proof| proof.protocol = protocol.into());
    Ok(proofs)
}

/// Removes a lesson's rule from the copy of Raft, on this thread. Any other name restores all rules.
pub fn enable(protocol: &str) {
    plant(mistake(protocol).unwrap_or_default());
}

fn mistake(protocol: &str) -> Option<&'static str> {
    LESSONS.iter().find(|lesson| **lesson == protocol)?.strip_prefix("raft/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_sim::NoTrace;

    #[test]
    fn every_lesson_can_be_named_in_a_script() {
        for name in LESSONS {
            let script: Script =
                format!("synod-script 1\nprotocol {name}\nfor 10ms\n").parse().expect("it parses");
            run(&script, &mut NoTrace).expect("it is known");
        }
        let script: Script = "synod-script 1\nprotocol raft/no_such_rule\n".parse().expect("it parses");
        assert!(run(&script, &mut NoTrace).is_err());
    }

    /// Three nodes, as in the page's lessons (`web/data/script.js`).
    const THREE_NODES: &str = "nodes 3\nseed 2\nfor 4s\nlatency 40ms..50ms\nelection 400ms\nheartbeat 120ms\n\
                               disk 10ms\n";

    /// Runs a lesson of the page, which must break a promise that the real protocol keeps.
    fn breaks(lesson: &str, script: &str) {
        let is_safe = |protocol: &str| {
            let script = format!("synod-script 1\nprotocol {protocol}\n{script}");
            let script: Script = script.parse().expect("it parses");
            run(&script, &mut NoTrace).expect("it is known").verdict.safe
        };
        assert!(!is_safe(lesson), "{lesson} breaks no promise");
        assert!(is_safe("raft"), "Raft breaks a promise in the script of {lesson}");
    }

    #[test]
    fn an_acknowledgement_before_the_sync_loses_an_entry() {
        let faults = "at 1s disk n2 stall 1s\nat 1s disk n3 stall 1s\nat 1.05s put x 5 on n1\n\
                      at 1.4s crash all\nat 1.5s restart n2\nat 1.5s restart n3\n";
        breaks("raft/acknowledged_before_sync", &format!("{THREE_NODES}{faults}"));
    }

    #[test]
    fn a_forgotten_vote_elects_two_leaders() {
        let faults = "at 300ms cut n1 n3\nat 640ms isolate n1\nat 640ms clock n1 rate 0.5\n\
                      at 650ms crash n2\nat 690ms restart n2\nat 700ms clock n2 jump 250ms\n\
                      at 820ms timeout n3\n";
        breaks("raft/vote_forgotten", &format!("{THREE_NODES}{faults}"));
    }

    #[test]
    fn an_unconfirmed_read_is_stale() {
        let faults = "at 700ms put x 1 on n1\nat 1.2s isolate n1\nat 1.2s clock n1 rate 0.1\n\
                      at 2.4s put x 2 on n2\nat 2.8s get x on n1\n";
        breaks("raft/read_unconfirmed", &format!("{THREE_NODES}{faults}"));
    }
}

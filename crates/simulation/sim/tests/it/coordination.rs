//! Locks with leases, and watches, under random faults. The checker judges them like those of real processes.

use crate::effort::{protocols, seeds};
use synod_check::answer::Answer;
use synod_check::history::{History, Operation, Outcome, Reply};
use synod_check::judge::judge;
use synod_check::linearizable::Limits;
use synod_sim::{NoTrace, Script, Span, Swarm};

/// True if a client was elected, and got a fencing token. The history has only the first campaign of a lease.
fn is_acquired(operation: &Operation) -> bool {
    let token = match &operation.outcome {
        Outcome::Ok(reply) => reply.value.as_ref().is_some_and(|value| value.is_number()),
        Outcome::Fail { .. } | Outcome::Unknown { .. } => false,
    };
    &*operation.call.op == "acquire" && token
}

/// A longer campaign:
/// `SYNOD_THOROUGH=1 SYNOD_SEED=<first> SYNOD_SEEDS=<count> cargo test --workspace --test it locks_leases`.
#[test]
fn locks_leases_and_watches_keep_their_guarantees_under_random_faults() {
    let seeds = seeds(2, 12);
    for protocol in protocols("multi-paxos") {
        let mut acquired = 0;
        for seed in seeds.clone() {
            let swarm = Swarm { protocol: protocol.into(), until: Span::secs(4), ..Swarm::default() };
            let script = Script {
                clients: None,
                leases: 6,
                watchers: 3,
                until: Span::secs(14),
                ..synod_sim::swarm(seed, &swarm)
            };
            let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
            assert!(outcome.passed(), "replay: SYNOD_THOROUGH=1 SYNOD_SEED={seed} SYNOD_SEEDS=1\n{outcome}");
            acquired += outcome.coordination.operations.iter().filter(|found| is_acquired(found)).count();
        }
        assert!(acquired as u64 > seeds.end - seeds.start, "{protocol}: {acquired}");
    }
}

/// Returns the reason for a violation.
fn violation(history: &History) -> Option<String> {
    let judgement = judge(history, None, None, &Limits::default(), &mut || false).expect("a history");
    match &judgement.findings[0].answer {
        Answer::No(reason) => Some(reason.words.clone()),
        Answer::Yes(_) | Answer::Unknown(_) => None,
    }
}

/// Sets the value of a successful answer.
fn answer(operation: &mut Operation, value: impl Into<serde_json::Value>) {
    operation.outcome = Outcome::Ok(Reply::value(value));
}

#[test]
fn a_simulated_history_that_breaks_a_guarantee_is_found() {
    let text = "synod-script 1\nprotocol raft\nnodes 3\nseed 3\nfor 14s\nleases 6\nwatchers 2\n\
                at 4s pause leader\nat 6s resume all\n";
    let script: Script = text.parse().expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
    let correct = outcome.coordination;
    assert_eq!(violation(&correct), None);

    let watches = |operation: &Operation| &*operation.call.op == "watch";
    let watch = correct.operations.iter().position(watches).expect("a watch");
    // A client chooses its first revision, so its second response must be missing.
    let client = correct.operations[watch].client.clone();
    let mut later = watch + 1..correct.operations.len();
    let is_second =
        |at: &usize| watches(&correct.operations[*at]) && correct.operations[*at].client == client;
    let second = later.find(is_second).expect("a second response");
    let mut skipped = correct.clone();
    skipped.operations.remove(second);
    assert!(violation(&skipped).is_some_and(|why| why.contains("but not revision")));

    let mut twice = correct.clone();
    twice.operations.insert(second, correct.operations[second].clone());
    let repeated = violation(&twice).expect("a response is there twice");
    assert!(repeated.contains("twice") || repeated.contains("after revision"), "{repeated}");

    let mut same_token = correct.clone();
    let mut locks = same_token.operations.iter_mut().filter(|found| is_acquired(found));
    let first = locks.next().expect("a lock");
    let second = locks.next().expect("another lock");
    second.outcome = first.outcome.clone();
    assert!(violation(&same_token).is_some_and(|why| why.contains("same revision")));

    // Leases that were promised for longer than they lasted.
    let mut longer = correct.clone();
    let renewed = |found: &&mut Operation| ["grant", "renew"].contains(&&*found.call.op);
    for operation in longer.operations.iter_mut().filter(renewed) {
        if matches!(&operation.outcome, Outcome::Ok(reply) if reply.value == Some(1.into())) {
            answer(operation, 5);
        }
    }
    assert!(violation(&longer).is_some_and(|why| why.contains("before its")));
}

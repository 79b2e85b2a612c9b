//! The workloads of Maelstrom, and the isolation levels under Elle's names.

use synod_check::answer::Answer;
use synod_check::judge::{Consistency, Object, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::{Error, ReadLimits, import};

/// Writes sequential operations in EDN. Each is `PROCESS FUNCTION REQUEST > TYPE ANSWER`, separated by `;`.
/// The function `final` is a marked read.
pub(crate) fn edn(operations: &str) -> String {
    let events = operations.split(';').map(|operation| {
        let (call, outcome) = operation.trim().split_once(" > ").expect("an outcome");
        let [process, function, request] = call.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{call}")
        };
        let (kind, answer) = outcome.split_once(' ').unwrap_or((outcome, request));
        let function = function.replace("final", "read, :final? true");
        let event =
            |kind, value| format!("{{:type :{kind}, :process {process}, :f :{function}, :value {value}}}\n");
        event("invoke", request) + &event(kind, answer)
    });
    events.collect()
}

/// Returns `yes`, `unknown` or the name of the anomaly.
pub(crate) fn verdict(operations: &str, object: Option<Object>, model: Option<&str>) -> &'static str {
    let (history, _) = import::any(edn(operations).as_bytes(), ReadLimits::default()).expect(operations);
    let model = model.map(|name| Consistency::named(name).expect(name));
    let judgement =
        judge_excerpt(&history, object, model, &Limits::default(), &mut || false).expect(operations);
    match &judgement.verdict().expect("a verdict").answer {
        Answer::Yes(_) => "yes",
        Answer::No(reason) => reason.anomaly.unwrap_or("no"),
        Answer::Unknown(_) => "unknown",
    }
}

fn assert_verdicts(cases: &[(&str, &str)]) {
    for (operations, expected) in cases {
        assert_eq!(verdict(operations, None, None), *expected, "{operations}");
    }
}

#[test]
fn an_echo_returns_its_payload() {
    assert_verdicts(&[
        (r#"0 echo "a" > ok {:type "echo_ok", :in_reply_to 1, :echo "a"}"#, "yes"),
        (r#"0 echo "a" > ok {:type "echo_ok", :echo "b"}"#, "mismatched answer"),
        (r#"0 echo "a" > ok {:type "echo_ok"}"#, "mismatched answer"),
        (r#"0 echo "a" > ok {:echo "a"}; 0 echo "b" > info"#, "unanswered request"),
    ]);
}

#[test]
fn ids_are_unique() {
    assert_verdicts(&[
        (r#"0 generate nil > ok 1; 1 generate nil > ok "1"; 1 generate nil > info"#, "yes"),
        ("0 generate nil > ok [0 1]; 1 generate nil > ok [0 1]", "duplicate id"),
        ("0 generate nil > info", "unknown"),
    ]);
}

#[test]
fn a_broadcast_reaches_every_final_read() {
    for (rest, expected) in [
        ("1 read nil > ok nil; 0 final nil > ok [1]; 1 final nil > ok [1]", "yes"),
        ("0 final nil > ok []; 1 final nil > ok [1]", "lost element"),
        ("2 broadcast 2 > info; 1 final nil > ok [1]", "yes"),
        ("2 broadcast 2 > info; 0 read nil > ok [2]; 1 final nil > ok [1]", "lost element"),
        ("2 broadcast 2 > fail; 1 final nil > ok [1 2]", "aborted read (G1a)"),
        ("2 broadcast 2 > fail; 2 broadcast 2 > ok; 1 final nil > ok [1 2]", "yes"),
        ("0 read nil > ok [7]; 1 final nil > ok [1]", "garbage read"),
        ("0 read nil > ok [2]; 0 broadcast 2 > ok; 1 final nil > ok [1 2]", "future read"),
        ("0 final nil > fail; 1 final nil > ok [1]", "unknown"),
        ("0 final nil > fail; 0 final nil > ok [1]", "yes"),
        ("1 final nil > ok [1]; 0 broadcast 2 > ok", "unknown"),
    ] {
        assert_verdicts(&[(&format!("0 broadcast 1 > ok; {rest}"), expected)]);
    }
    assert_verdicts(&[("0 broadcast 1 > info; 1 final nil > ok []", "unknown")]);
    assert_eq!(verdict("0 broadcast 1 > ok", None, Some("eventual")), "unknown");
}

#[test]
fn without_marks_the_last_reads_of_a_set_are_final() {
    assert_verdicts(&[
        ("0 add 1 > ok; 1 read nil > ok []; 1 read nil > ok [1]", "yes"),
        ("0 add 1 > ok; 1 read nil > ok []; 0 read nil > ok [1]", "lost element"),
        ("0 add 1 > ok; 1 read nil > ok []; 1 read nil > fail", "unknown"),
        ("0 add [:a 1] > ok; 0 add [:b 2] > ok; 1 read [:a nil] > ok [:a [1]]", "unknown"),
    ]);
}

#[test]
fn a_counter_ends_with_all_acknowledged_and_some_unknown_additions() {
    let adds = "0 add 4 > ok; 0 add -1 > ok; 0 add 1 > fail; 1 add -5 > info; 2 add 2 > info; 3 add 3 > info";
    for sum in -8..12 {
        let expected = if [-2, 0, 1, 3, 5, 6, 8].contains(&sum) { "yes" } else { "wrong total" };
        let reads = format!("4 read nil > ok 0; 4 final nil > ok {sum}; 0 final nil > ok 3");
        assert_verdicts(&[(&format!("{adds}; {reads}"), expected)]);
    }
    assert_verdicts(&[("0 add 1 > ok; 0 read nil > ok 2; 0 final nil > ok 1", "garbage read")]);
}

#[test]
fn the_errors_of_lin_kv_are_observations() {
    for (rest, holds) in [
        (r#"1 cas [0 [2 3]] > fail [0 [2 3]] :error [:precondition-failed "no"]"#, true),
        (r#"1 cas [0 [1 3]] > fail [0 [1 3]] :error [:precondition-failed "no"]"#, false),
        (r#"1 cas [0 [1 3]] > fail [0 [1 3]] :error [:temporarily-unavailable "no"]"#, true),
        (r#"1 read [0 nil] > fail [0 nil] :error [:key-does-not-exist "no"]"#, false),
    ] {
        assert_eq!(verdict(&format!("0 write [0 1] > ok; {rest}"), None, None) == "yes", holds, "{rest}");
    }
}

#[test]
fn a_history_that_does_not_fit_its_guessed_object_has_no_verdict() {
    for (operations, guess) in [
        // Jepsen's `causal-reverse`, without keys and with them.
        ("0 write 1 > ok; 0 write 2 > ok; 1 read nil > ok #{1 2}", Object::Register),
        ("0 write [0 1] > ok; 1 read [0 nil] > ok [0 #{}]; 1 read [0 nil] > ok [0 #{1}]", Object::Kv),
        ("0 add 1 > ok; 0 read nil > ok []; 0 read nil > ok [{:id 1, :node 3}]", Object::Set),
        ("0 add 1 > ok; 0 read nil > ok {:total 1}", Object::Counter),
        ("0 transfer {:from 0 :to 1 :amount 1} > ok; 0 read nil > ok [9 11]", Object::Bank),
        // Jepsen's `dirty-read`.
        ("0 write 1 > ok; 0 write 2 > ok; 1 read 1 > ok; 1 read 2 > ok", Object::Register),
        ("0 enqueue 1 > ok; 0 enqueue 2 > ok false; 0 drain nil > ok [1]", Object::Queue),
        ("0 enqueue 1 > ok; 0 enqueue 2 > ok; 0 dequeue nil > ok [1 2]", Object::Queue),
        ("0 acquire nil > ok; 0 acquire nil > ok", Object::Mutex),
        ("0 acquire nil > ok 7; 0 acquire nil > ok 7", Object::Lock),
    ] {
        let (history, _) = import::any(edn(operations).as_bytes(), ReadLimits::default()).expect(operations);
        assert_eq!(Object::of(&history), guess);
        let result = judge_excerpt(&history, None, None, &Limits::default(), &mut || false);
        assert!(matches!(result, Err(Error::UnknownObject { .. })), "{operations}: {result:?}");
        assert!(!["yes", "unknown"].contains(&verdict(operations, Some(guess), None)), "{operations}");
    }
}

#[test]
fn one_odd_answer_does_not_refute_a_guess() {
    assert_verdicts(&[
        ("0 write 1 > ok; 1 read nil > ok 1; 1 read nil > ok #{1}", "garbage read"),
        ("0 write 1 > ok; 1 read nil > ok 1; 1 read 2 > ok", "garbage read"),
        ("0 write 1 > ok; 1 read nil > ok 1; 1 read 2 > ok 1", "yes"),
        ("0 enqueue false > ok; 0 enqueue [1] > ok; 0 dequeue nil > ok false; 0 dequeue nil > ok [1]", "yes"),
        ("0 acquire nil > ok; 1 acquire nil > ok", "no"),
        ("0 acquire nil > ok 7; 0 acquire nil > ok 8", "yes"),
    ]);
}

#[test]
fn the_reads_and_writes_of_long_fork_are_transactions() {
    let read =
        |y| format!("0 write [[:w x 1]] > ok; 1 read [[:r x nil] [:r y nil]] > ok [[:r x 1] [:r y {y}]]");
    assert_verdicts(&[(&read("nil"), "yes"), (&read("1"), "garbage read")]);
}

#[test]
fn an_impossible_answer_violates_every_model() {
    for (operations, expected) in [
        ("0 add 1 > ok; 0 read nil > ok [1 1]", "duplicate element"),
        ("0 broadcast 1 > ok; 0 read nil > ok 1", "impossible answer"),
        ("0 add 1 > ok; 0 read nil > ok 1; 0 read nil > ok 0.5", "impossible answer"),
        ("0 transfer {:from 0 :to 1 :amount 1} > ok; 0 read nil > ok {0 :none}", "impossible answer"),
        ("0 txn [[:append 1 6]] > ok [[:append 1 7]]", "mismatched answer"),
        ("0 txn [[:w 1 6]] > ok [7]", "mismatched answer"),
        ("0 txn [[:append 1 6] [:r 1 nil]] > ok [[:append 1 6] [:r 1 6]]", "impossible answer"),
    ] {
        for model in Consistency::names() {
            assert_eq!(verdict(operations, None, Some(model)), expected, "{model}: {operations}");
        }
    }
}

#[test]
fn the_first_read_of_a_bank_defines_its_balances() {
    assert_eq!(verdict("0 read nil > ok {0 7, 1 5}", Some(Object::Bank), None), "yes");
}

#[test]
fn each_level_forbids_its_anomaly_and_the_weaker_levels_allow_it() {
    // `<1>` is the value after the write of 1: a number, or a list of it.
    let levels = [
        (
            "read-uncommitted",
            "0 txn [[:w x 1] [:r y <1>] [:w y 2]] > ok; 1 txn [[:w y 1] [:r x <1>] [:w x 2]] > ok",
        ),
        ("read-committed", "0 txn [[:w x 1]] > fail; 1 txn [[:r x <1>]] > ok"),
        ("read-committed", "0 txn [[:w x 1] [:w x 2]] > ok; 1 txn [[:r x <1>]] > ok"),
        ("read-committed", "0 txn [[:w x 1] [:r y <1>]] > ok; 1 txn [[:w y 1] [:r x <1>]] > ok"),
        ("monotonic-atomic-view", "0 txn [[:w x 1] [:w y 1]] > ok; 1 txn [[:r x <1>] [:r y nil]] > ok"),
        ("read-atomic", "0 txn [[:w x 1] [:w y 1]] > ok; 1 txn [[:r y nil] [:r x <1>]] > ok"),
        ("PL-SI", "0 txn [[:r x nil] [:w x 1]] > ok; 1 txn [[:r x nil] [:w x 2]] > ok"),
        ("repeatable-read", "0 txn [[:r x nil] [:w y 1]] > ok; 1 txn [[:r y nil] [:w x 1]] > ok"),
        ("strong-snapshot-isolation", "0 txn [[:w x 1]] > ok; 1 txn [[:r x nil]] > ok"),
    ];
    for (level, anomaly) in levels {
        let weakest = levels.iter().position(|(other, _)| *other == level);
        for operations in
            [anomaly.replace("<1>", "1"), anomaly.replace("<1>", "[1]").replace(":w", ":append")]
        {
            for (at, (model, _)) in levels.iter().enumerate() {
                let found = verdict(&operations, None, Some(model));
                assert!(
                    found != "unknown" && (found == "yes") == (Some(at) < weakest),
                    "{model}: {found}: {operations}"
                );
            }
        }
    }
}

#[test]
fn weak_levels_can_respect_sessions_and_real_time() {
    for (writer, in_session) in [(0, "G0-process"), (1, "yes")] {
        let operations = format!("0 txn [[:r x 1] [:w x 2]] > ok; {writer} txn [[:w x 1]] > ok");
        let of = |model| verdict(&operations, None, Some(model));
        assert_eq!([of("PL-2"), of("strong-read-committed")], ["yes", "future read"]);
        assert_eq!(of("strong-session-read-uncommitted"), in_session);
    }
}

#[test]
fn a_read_after_an_own_append_shows_the_order_of_versions() {
    let operations = "0 txn [[:append x 1] [:r x [1]]] > ok; 1 txn [[:append x 2] [:r x [2]]] > ok";
    assert_eq!(verdict(operations, None, Some("read-committed")), "incompatible orders");
}

#[test]
fn a_level_without_a_check_is_decided_only_by_its_neighbours() {
    for (operations, expected) in [
        ("0 txn [[:w x 1]] > ok; 1 txn [[:r x nil]] > ok", "yes"),
        ("0 txn [[:w x 1]] > fail; 1 txn [[:r x 1]] > ok", "aborted read (G1a)"),
        (
            "0 txn [[:w x 1]] > ok; 1 txn [[:r x 1] [:w y 1]] > ok; 2 txn [[:r y 1] [:r x nil]] > ok",
            "unknown",
        ),
    ] {
        assert_eq!(verdict(operations, None, Some("update-atomic")), expected);
    }
}

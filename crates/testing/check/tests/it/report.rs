//! Reports for machines and people are complete and bounded, and load nothing from other servers.

use serde_json::{Value, json};
use synod_check::history::{Call, Header, History, Nanos, Outcome, Recorder, Reply};
use synod_check::judge::{Consistency, Criteria, Judgement, decide, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::{picture, report};

fn judged(history: &History) -> Judgement {
    judge_excerpt(history, None, None, &Limits::default(), &mut || false).expect("known operations")
}

/// Generates a stale read after many writes. The name of a client contains HTML.
fn stale(writes: u64) -> History {
    let mut recorder = Recorder::new(Header::new("kv"));
    for number in 0..writes {
        let put = recorder.invoke(Nanos(number), "<script>alert(1)</script>", Call::put("k\"&", number));
        recorder.complete(Nanos(number), put, Outcome::Ok(Reply::none()));
    }
    let get = recorder.invoke(Nanos(writes), "reader", Call::get("k\"&"));
    recorder.complete(Nanos(writes), get, Outcome::Ok(Reply::value(0)));
    recorder.finish()
}

fn skew() -> History {
    let mut recorder = Recorder::new(Header::new("list-append"));
    for (client, ops) in [
        ("a", json!([["r", "x", []], ["append", "y", 1]])),
        ("b", json!([["r", "y", []], ["append", "x", 1]])),
    ] {
        let mut call = Call::new("txn");
        call.more.insert("ops".into(), ops.clone());
        let handle = recorder.invoke(Nanos(0), client, call);
        recorder.complete(Nanos(1), handle, Outcome::Ok(Reply::value(ops)));
    }
    recorder.finish()
}

#[test]
fn a_stale_read_is_explained_by_three_operations_however_long_the_history() {
    for writes in [2, 20, 2_000] {
        let history = stale(writes);
        let judgement = judged(&history);
        let json = report::json(&history, &judgement);
        assert_eq!(json["models"][0]["verdict"], "no");
        assert_eq!(json["models"][0]["minimal"], true);
        assert_eq!(json["models"][0]["operations"].as_array().map(Vec::len), Some(3), "{json}");
        assert_eq!(json["strongest"][0], "sequential");
        let text = report::text(&judgement);
        assert!(text.contains("Why it is not linearizable") && text.contains("fits nowhere"), "{text}");
    }
}

#[test]
fn one_operation_is_not_a_plural() {
    let mut recorder = Recorder::new(Header::new("kv"));
    let put = recorder.invoke(Nanos(0), "a", Call::put("x", 1));
    recorder.complete(Nanos(1), put, Outcome::Ok(Reply::none()));
    let text = report::text(&judged(&recorder.finish()));
    assert!(text.starts_with("1 operation on a kv, from 2 events\n"), "{text}");
    assert!(text.contains("one order of 1 operation explains"), "{text}");
}

#[test]
fn the_page_is_bounded_and_needs_nothing_from_elsewhere() {
    for history in [stale(5_000), skew()] {
        let page = picture::html(&history, &judged(&history), "a <title> & more");
        assert!(page.len() < 40_000, "{} bytes", page.len());
        assert!(!page.contains("<script") && !page.contains("http") && !page.contains("src="));
        assert!(page.contains("<svg") && page.contains("prefers-color-scheme:dark"));
    }
    let page = picture::html(&skew(), &judged(&skew()), "skew");
    assert!(page.contains("marker-end"), "a cycle is drawn as a ring");
}

#[test]
fn a_junit_report_fails_required_models_and_skips_others() {
    let judgement = judged(&stale(5));
    let required = report::junit(&judgement, "stale", &[Consistency::Linearizable]);
    assert!(required.contains("tests=\"1\" failures=\"1\"") && required.contains("<failure"), "{required}");
    let free = report::junit(&judgement, "stale", &[]);
    assert!(free.contains("failures=\"0\"") && free.contains("<skipped"), "{free}");
    assert!(!required.contains("<script"));
}

#[test]
fn a_stronger_model_is_refuted_by_a_weaker_one() {
    // Values repeat, so the writer of a read is ambiguous. But the value of this read was never written.
    let mut recorder = Recorder::new(Header::new("register"));
    for value in [1, 1] {
        let write = recorder.invoke(Nanos(0), "a", Call { value: Some(value.into()), ..Call::new("write") });
        recorder.complete(Nanos(0), write, Outcome::Ok(Reply::none()));
    }
    let read = recorder.invoke(Nanos(0), "b", Call::new("read"));
    recorder.complete(Nanos(0), read, Outcome::Ok(Reply::value(Value::from(9))));
    let judgement = judged(&recorder.finish());
    let of = |model| judgement.of(model).expect("judged");
    assert!(of(Consistency::Linearizable).answer.is_no());
    assert!(of(Consistency::Sequential).answer.is_no());
    assert!(of(Consistency::Eventual).answer.is_no());
}

#[test]
fn only_final_reads_can_refute_the_convergence_of_a_register() {
    for (read, converges) in [(Call::get("x"), true), (Call::get("x").into_final(), false)] {
        let mut recorder = Recorder::new(Header::new("kv"));
        let write = recorder.invoke(Nanos(0), "a", Call::put("x", 1));
        recorder.complete(Nanos(0), write, Outcome::Ok(Reply::none()));
        for (client, value) in [("b", Value::from(1)), ("c", Value::Null)] {
            let handle = recorder.invoke(Nanos(1), client, read.clone());
            recorder.complete(Nanos(1), handle, Outcome::Ok(Reply::value(value)));
        }
        let judgement = judged(&recorder.finish());
        let answer = &judgement.of(Consistency::Eventual).expect("judged").answer;
        assert_eq!((answer.is_yes(), answer.is_no()), (converges, !converges));
    }
}

#[test]
fn a_retry_replaces_a_stale_final_read() {
    let mut recorder = Recorder::new(Header::new("kv"));
    let write = recorder.invoke(Nanos(0), "a", Call::put("x", 1));
    recorder.complete(Nanos(0), write, Outcome::Ok(Reply::none()));
    // The writer's own stale read refutes all stronger models.
    for value in [Value::Null, Value::from(1)] {
        let read = recorder.invoke(Nanos(1), "a", Call::get("x").into_final());
        recorder.complete(Nanos(1), read, Outcome::Ok(Reply::value(value)));
    }
    assert!(judged(&recorder.finish()).of(Consistency::Eventual).expect("judged").answer.is_yes());
}

#[test]
fn the_size_of_a_page_is_bounded() {
    let mut recorder = Recorder::new(Header::new("register"));
    let value = "x".repeat(1 << 20);
    for number in 0..200 {
        let client = format!("{value}{number}");
        let read = recorder.invoke(Nanos(number * 2), &client, Call::new("read"));
        recorder.note(Nanos(number * 2), &value);
        recorder.complete(Nanos(number * 2 + 1), read, Outcome::Ok(Reply::value(value.as_str())));
    }
    let history = recorder.finish();
    let judgement =
        judge_excerpt(&history, None, None, &Limits::default(), &mut || false).expect("a register");
    assert!(judgement.findings[0].answer.is_no());
    let page = picture::html(&history, &judgement, &value);
    assert!(page.len() < 200_000, "{} bytes", page.len());
}

#[test]
fn the_required_model_is_decided_first_and_explained() {
    for (required, explained) in [
        (Consistency::SnapshotIsolation, "Why it is not strict-serializable"),
        (Consistency::Serializable, "Why it is not serializable:\nWrite skew"),
    ] {
        let question = Criteria { required: Some(required), ..Criteria::default() };
        let mut steps = Vec::new();
        let progress = &mut |judgement: Judgement| steps.push(judgement);
        let last =
            decide(&skew(), question, &Limits::default(), &mut || false, Some(progress)).expect("lists");
        let decided = steps[0].findings.iter().filter(|found| found.answer.is_yes() || found.answer.is_no());
        assert!(decided.filter(|found| found.follows_from.is_none()).map(|found| found.model).eq([required]));
        assert!(report::text(&last).contains(explained), "{}", report::text(&last));
    }
}

#[test]
fn a_recorded_history_gets_the_lines_of_its_file() {
    let mut history = stale(3);
    let read =
        History::read(crate::common::shown(&history).as_bytes(), Default::default()).expect("a history");
    history.number_lines();
    assert_eq!(judged(&history), judged(&read));
    assert!(report::text(&judged(&history)).contains("lines 8-9  reader"));
}

//! Small histories that must be neither misread nor called valid without evidence.

use synod_check::answer::Answer;
use synod_check::judge::{Consistency, Judgement, judge};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import, report};

fn judged(text: &str, model: Option<Consistency>) -> Result<Judgement, synod_check::Error> {
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default())?;
    judge(&history, None, model, &Limits::default(), &mut || false)
}

/// Returns `yes`, `unknown`, the name of the anomaly, or the error.
fn verdict(text: &str, model: Option<Consistency>) -> String {
    match judged(text, model).map(|judgement| judgement.verdict().expect("required").answer.clone()) {
        Ok(Answer::Yes(_)) => "yes".into(),
        Ok(Answer::No(reason)) => reason.anomaly.unwrap_or("no").into(),
        Ok(Answer::Unknown(_)) => "unknown".into(),
        Err(error) => error.to_string(),
    }
}

/// Writes sequential operations in EDN. Each is its fields, and optionally `->` and those of its return.
fn edn(operations: &[&str]) -> String {
    let lines = operations.iter().enumerate().map(|(process, operation)| {
        let (call, answer) = operation.split_once(" -> ").unwrap_or((operation, ""));
        format!(
            "{{:process {process} :type :invoke :f {call}}}\n\
             {{{answer} :process {process} :type :ok :f {call}}}\n"
        )
    });
    lines.collect()
}

/// Writes sequential operations in Synod's format. Each is the fields of its invocation and of its outcome.
fn lines(header: &str, operations: &[(&str, &str)]) -> String {
    let lines = operations.iter().enumerate().map(|(id, (call, answer))| {
        format!(
            "{{\"event\":\"invoke\",\"id\":{id},\"client\":{id},{call}}}\n\
             {{\"event\":\"ok\",\"id\":{id}{answer}}}\n"
        )
    });
    format!("{{\"synod-history\":1,{header}}}\n{}", lines.collect::<String>())
}

const KV: &str = r#""object":"kv""#;
const PUT: (&str, &str) = (r#""op":"put","key":5,"value":1"#, "");
const GET: &str = r#""op":"get","key":"5""#;

#[test]
fn writes_that_no_read_could_have_seen_test_nothing() {
    for operations in [
        &[":add :value 1", ":read -> :type :fail"][..],
        &[":write :value 1"],
        &[":read", ":write :value 1"],
        &[":write :value [1 1]", ":read :value [2 nil]"],
        &[":enqueue :value 1", ":dequeue -> :type :info"],
        &[":txn :value [[:append 1 1]]", ":txn :value [[:r 1 nil]] -> :type :info"],
        &[":txn :value [[:w 1 1]]", ":txn :value [[:r 2 nil]]"],
    ] {
        assert_eq!(verdict(&edn(operations), None), "unknown", "{operations:?}");
    }
}

#[test]
fn a_verdict_lists_the_keys_that_nobody_has_read() {
    let text = edn(&[":write :value [1 1]", ":write :value [2 1]", ":read :value [1 nil] -> :value [1 1]"]);
    assert_eq!(verdict(&text, None), "yes");
    let shown = report::text(&judged(&text, None).expect("a history"));
    assert!(shown.contains("1 read and 2 writes") && shown.contains("1 of 2 keys"), "{shown}");
}

#[test]
fn eventual_consistency_needs_final_reads_whose_mark_may_be_on_either_line() {
    let eventual = |answers: [&str; 2]| {
        verdict(&lines(KV, &[PUT, (GET, answers[0]), (GET, answers[1])]), Some(Consistency::Eventual))
    };
    assert_eq!(eventual([r#","value":1"#, r#","value":null"#]), "unknown");
    assert_eq!(eventual([r#","value":1,"final":true"#, r#","value":null,"final":true"#]), "no");
    assert_eq!(eventual([r#","value":1,"final":true"#; 2]), "yes");
    assert!(eventual([r#","value":1,"final":"yes""#; 2]).contains("`final` is"));
}

#[test]
fn a_write_of_unknown_outcome_excuses_only_final_reads_of_its_own_value() {
    let eventual = |first: u8, second: u8| {
        let reads = [first, second].map(|value| format!(":read :final? true -> :value {value}"));
        let writes = [":write :value 1", ":write :value 2", ":write :value 3 -> :type :info"];
        verdict(&edn(&[&writes[..], &[&reads[0], &reads[1]]].concat()), Some(Consistency::Eventual))
    };
    assert_eq!(
        [eventual(2, 2), eventual(3, 3), eventual(3, 2), eventual(1, 2)],
        ["yes", "yes", "unknown", "no"]
    );
}

#[test]
fn a_cycle_with_an_anti_dependency_is_not_called_g0() {
    let text = edn(&[
        ":txn :value [[:append :a 1] [:append :b 1]]",
        ":txn :value [[:append :a 2] [:r :b []] [:append :b 2]]",
        ":txn :value [[:r :a [1 2]]]",
    ]);
    assert_eq!(verdict(&text, Some(Consistency::SnapshotIsolation)), "G-single");
}

#[test]
fn events_out_of_order_are_refused_unless_a_shared_recorder_explains_that() {
    let of = |field: &str, events: &[(u8, &str, u8)]| {
        let line = |(process, kind, at): &(u8, &str, u8)| {
            format!("{{:process {process} :type :{kind} :f :read :{field} {at}}}\n")
        };
        verdict(&events.iter().map(line).collect::<String>(), None)
    };
    for field in ["index", "time"] {
        let apart = [(0, "invoke", 2), (0, "ok", 3), (1, "invoke", 0), (1, "ok", 1)];
        let overlapping = [(0, "invoke", 0), (0, "ok", 2), (1, "invoke", 1), (1, "ok", 3)];
        assert!(of(field, &apart).contains("line 3") && of(field, &overlapping).contains("line 3"));
    }
    let late_append = [(0, "invoke", 1), (1, "invoke", 0), (0, "ok", 4), (1, "ok", 3), (1, "invoke", 3)];
    assert_eq!(of("time", &late_append), "yes");
    assert!(of("time", &[&late_append[..], &[(1, "ok", 3)]].concat()).contains("line 6"));
}

#[test]
fn a_misspelt_setting_is_refused_and_another_field_is_mentioned() {
    let with = |field: &str| lines(&format!("{KV},\"{field}\":false"), &[PUT, (GET, r#","value":1"#)]);
    for field in ["real_time", "realTime", "real-tme", "raeltime", "inital"] {
        assert!(verdict(&with(field), None).contains("the setting is called"), "{field}");
    }
    assert!(judged(&with("cluster"), None).expect("a history").remarks[0].contains("cluster"));
}

#[test]
fn ordinary_forms_get_a_verdict() {
    let append = (r#""op":"txn","ops":[["append",1,2]]"#, r#","value":[["append",1,2.0]]"#);
    let read = (r#""op":"txn","ops":[["r",1,null]]"#, r#","value":[["r",1.0,[2e0]]]"#);
    for text in [
        lines(KV, &[PUT, (GET, r#","value":1.0"#)]),
        lines(r#""object":"list-append""#, &[append, read]),
        edn(&[":write :value 1", ":read -> :value 1.0"]),
        edn(&[":read :key :x", ":write :key :x :value 1", ":cas :key :x :value [1 2]"]),
        edn(&[":get :key 1", ":put :key 1 :value 7", ":get :key 1 -> :value 7", ":delete :key 1"]),
        edn(&[":increment :value 3", ":decrement", ":read -> :value 2"]),
        edn(&[":push :value 3", ":pop -> :value 3"]),
        r#"[{"process":0,"type":"invoke","f":"READ"},{"process":0,"type":"ok","f":"READ"}]"#.into(),
    ] {
        assert_eq!(verdict(&text, None), "yes", "{text}");
    }
    let array = format!("[{}]", lines(KV, &[PUT]).trim().replace('\n', ","));
    assert!(verdict(&array, None).contains("JSON array"));
    let capitals = r#"[{"process":0,"type":"INVOKE","f":"read"},{"process":0,"type":"OK","f":"read"}]"#;
    assert!(verdict(capitals, None).contains("expected :invoke, :ok, :fail or :info, found :INVOKE"));
}

#[test]
fn a_bank_has_its_total_and_no_forbidden_overdraft() {
    let bank = |settings: &str| {
        let text = lines(
            &format!(r#""object":"bank",{settings}"#),
            &[(r#""op":"read""#, r#","value":{"a":-4,"b":14}"#)],
        );
        [None, Some(Consistency::Conservation)].map(|model| verdict(&text, model))
    };
    assert_eq!(bank(r#""total":10"#), ["yes"; 2]);
    assert_eq!(bank(r#""total":11"#), ["wrong total"; 2]);
    assert_eq!(bank(r#""total":10,"overdraft":false"#), ["negative balance"; 2]);
    assert!(bank(r#""total":10,"initial":{"a":1}"#)[0].contains("sum up to 1"));
}

#[test]
fn a_stale_read_among_many_timeouts_is_found_without_a_search() {
    for stale in ["nil", "100"] {
        let mut operations = vec![":write :value 100".to_owned()];
        operations.extend((0..60).map(|value| format!(":cas :value [{value} {}] -> :type :info", value + 1)));
        operations.extend([":write :value 0".to_owned(), format!(":read -> :value {stale}")]);
        let text = edn(&operations.iter().map(String::as_str).collect::<Vec<_>>());
        let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("a history");
        let limits = Limits { configurations_max: 0, ..Limits::default() };
        let judgement = judge(&history, None, Some(Consistency::Linearizable), &limits, &mut || false);
        let judgement = judgement.expect("a register");
        let Answer::No(reason) = &judgement.findings[0].answer else { panic!("{judgement:?}") };
        assert!(reason.anomaly == Some("stale read") && reason.operations.len() <= 3, "{reason:?}");
    }
}

#[test]
fn a_session_that_loses_its_write_is_not_sequential_unless_the_key_was_deleted() {
    let sequential = |other: &str| {
        let text = edn(&[":put :key 1 :value 1", ":put :key 1 :value 1", ":get :key 1", other]);
        verdict(&text.replace(":process 2", ":process 1"), Some(Consistency::Sequential))
    };
    assert_eq!([":delete :key 2", ":delete :key 1"].map(sequential), ["stale read", "yes"]);
}

#[test]
fn a_lost_update_and_a_long_fork_separate_the_levels_below_snapshot_isolation() {
    use Consistency::*;
    let lost_update = [":txn :value [[:r :x nil] [:W :x 1]]", ":txn :value [[:r :x nil] [:W :x 2]]"];
    let long_fork = [
        ":txn :value [[:W :x 1]]",
        ":txn :value [[:W :y 1]]",
        ":txn :value [[:r :x ONE] [:r :y nil]]",
        ":txn :value [[:r :x nil] [:r :y ONE]]",
    ];
    for (write, one) in [(":w", "1"), (":append", "[1]")] {
        let verdicts = |operations: &[&str]| {
            let text = edn(operations).replace(":W", write).replace("ONE", one);
            [CursorStability, ParallelSnapshotIsolation, Prefix, UpdateAtomic]
                .map(|model| verdict(&text, Some(model)))
        };
        assert_eq!(verdicts(&lost_update), ["lost update", "lost update", "yes", "lost update"], "{write}");
        assert_eq!(verdicts(&long_fork), ["yes", "yes", "long fork", "yes"], "{write}");
    }
}

//! Watches, leases and locks: a correct history, and one with each kind of violation.

use synod_check::answer::Answer;
use synod_check::judge::{Consistency, Object, judge};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import};

/// An operation of 5 ms: its client, its start in milliseconds, and the fields of its call and its answer.
type Told = (&'static str, u64, &'static str, &'static str);

/// Two clients share a lock. The lease of the first one ends, and the second one releases the lock.
const CORRECT: [Told; 12] = [
    ("a", 0, r#""op":"grant","key":"L1","value":2"#, r#""value":2"#),
    ("a", 10, r#""op":"acquire","key":"lock","value":"a1","lease":"L1""#, r#""value":2"#),
    ("b", 20, r#""op":"write","ops":[["x",1],["y",2],["z",null]]"#, r#""revision":3"#),
    ("b", 30, r#""op":"watch","value":2"#, r#""value":[[[2,"lock","a1"]],[[3,"x",1],[3,"y",2]]]"#),
    ("a", 1000, r#""op":"renew","key":"L1""#, r#""value":2"#),
    ("b", 1100, r#""op":"write","ops":[["x",null]]"#, r#""revision":4"#),
    ("b", 3500, r#""op":"watch","value":4"#, r#""value":[[[4,"x",null],[5,"lock",null]]]"#),
    ("b", 3600, r#""op":"grant","key":"L2","value":2"#, r#""value":2"#),
    ("b", 3610, r#""op":"acquire","key":"lock","value":"b1","lease":"L2""#, r#""value":6"#),
    ("b", 3700, r#""op":"release","key":"lock","expect":"b1""#, r#""value":7"#),
    ("b", 3710, r#""op":"watch","value":6"#, r#""value":[[[6,"lock","b1"]],[[7,"lock",null]]]"#),
    (
        "a",
        3720,
        r#""op":"watch","value":2"#,
        r#""value":[[[2,"lock","a1"]],[[3,"x",1],[3,"y",2]],[[4,"x",null]],[[5,"lock",null],[6,"lock","b1"]],[[7,"lock",null]]]"#,
    ),
];

/// A lock that nobody renews, and that still exists after 9 s.
const ABANDONED: [Told; 5] = [
    ("a", 0, r#""op":"grant","key":"L1","value":2"#, r#""value":2"#),
    ("a", 10, r#""op":"acquire","key":"lock","value":"a1","lease":"L1""#, r#""value":2"#),
    ("b", 3000, r#""op":"write","ops":[["x",1]]"#, r#""revision":3"#),
    ("b", 9000, r#""op":"write","ops":[["x",2]]"#, r#""revision":4"#),
    ("b", 9010, r#""op":"watch","value":2"#, r#""value":[[[2,"lock","a1"],[3,"x",1],[4,"x",2]]]"#),
];

fn text(told: &[(&str, u64, &str, &str)]) -> String {
    let mut text = r#"{"synod-history":1,"object":"watch"}"#.to_owned();
    for (id, (client, ms, call, answer)) in told.iter().enumerate() {
        let invoked = ms * 1_000_000;
        let returned = (ms + 5) * 1_000_000;
        text += &format!(
            "\n{{\"event\":\"invoke\",\"id\":{id},\"client\":\"{client}\",\"time\":{invoked},{call}}}\n\
             {{\"event\":\"ok\",\"id\":{id},\"time\":{returned},{answer}}}"
        );
    }
    text
}

/// Returns the verdict and its reason.
fn verdict(text: &str) -> (&'static str, String) {
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("a history");
    assert_eq!(Object::of(&history), Object::Watch);
    match judge(&history, None, None, &Limits::default(), &mut || false) {
        Err(error) => ("refused", error.to_string()),
        Ok(judgement) => {
            assert_eq!(judgement.findings[0].model, Consistency::Coordination);
            match &judgement.findings[0].answer {
                Answer::Yes(proof) => ("yes", proof.words.clone()),
                Answer::No(reason) => ("no", reason.words.clone()),
                Answer::Unknown(why) => ("unknown", why.clone()),
            }
        }
    }
}

#[test]
fn a_correct_history_satisfies_coordination() {
    let (found, words) = verdict(&text(&CORRECT));
    assert_eq!(found, "yes", "{words}");
    assert!(words.contains("2 clients received 6 revisions"), "{words}");
    assert!(words.contains("2 locks were held, of which 1 ended with their leases"), "{words}");
}

#[test]
fn the_documented_example_satisfies_coordination() {
    let path =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/history-format.md");
    let document = std::fs::read_to_string(path).expect("the format is documented");
    let example = document.split("```json\n").find(|block| block.contains(r#""op":"grant""#));
    let (example, _) = example.and_then(|block| block.split_once("```")).expect("an example");
    let (found, words) = verdict(&format!("{}\n{example}", text(&[])));
    assert_eq!(found, "yes", "{words}");
}

#[test]
fn each_violation_of_coordination_is_found() {
    let deletion = r#"[5,"lock",null]"#;
    // Replacements in the correct history, and the expected reason.
    let cases: [(&[(&str, &str)], &str); 13] = [
        (&[(r#"[[4,"x",null]],[[5,"#, r#"[[5,"#)], "a received revision 5, but not revision 4"),
        (&[(r#"[[[6,"lock","b1"]],"#, r#"[[[5,"lock",null]],[[6,"lock","b1"]],"#)], "revision 5 twice"),
        (
            &[(
                r#""value":[[[2,"lock","a1"]],[[3,"x",1],[3,"y",2]]]"#,
                r#""value":[[[3,"x",1],[3,"y",2]],[[2,"lock","a1"]]]"#,
            )],
            "revision 2 after revision 3",
        ),
        (&[(r#"[3,"x",1],[3,"y",2]]]"#, r#"[3,"x",1]],[[3,"y",2]]]"#)], "in two parts"),
        (&[(r#"[3,"y",2]],[[4"#, r#"[3,"y",9]],[[4"#)], "other changes of revision 3 than others"),
        (&[(r#",[3,"y",2]],[[4"#, "],[[4")], "received revision 3 without the put of y"),
        (&[(r#""ops":[["x",1],["y",2]"#, r#""ops":[["x",1],["y",3]"#)], "than were written"),
        (&[(r#""value":6"#, r#""value":4"#)], "same revision 4"),
        (&[(r#""value":7"#, r#""value":5"#)], "an earlier one already had revision 6"),
        (
            &[(r#",[5,"lock",null]]"#, "]"), (r#"[[5,"lock",null],[6"#, "[[6")],
            "b acquired lock with token 6 while a held it with token 2",
        ),
        (
            &[(r#""time":1005000000,"value":2"#, r#""time":1005000000,"value":3"#)],
            "lock was deleted at least 0.495 s before",
        ),
        (&[(r#""time":3605000000,"value":2"#, r#""time":3605000000,"value":-2"#)], "the answer is a number"),
        (&[(deletion, r#"[5,"lock"]"#)], "a watch answers with an array"),
    ];
    for (replacements, reason) in cases {
        let mut text = text(&CORRECT);
        for (old, new) in replacements {
            assert!(text.contains(old), "{old}");
            text = text.replace(old, new);
        }
        let (found, words) = verdict(&text);
        assert!(["no", "refused"].contains(&found) && words.contains(reason), "{reason}: {found}, {words}");
    }
}

#[test]
fn a_lease_that_ends_too_late_is_found_unless_there_was_a_new_leader() {
    let (found, words) = verdict(&text(&ABANDONED));
    assert_eq!(found, "no", "{words}");
    assert!(words.contains("lock still existed 0.995 s after its lease L1 should have ended"), "{words}");
    let mut told = ABANDONED.to_vec();
    told.insert(2, ("b", 1500, r#""op":"leader""#, r#""value":7"#));
    assert_eq!(verdict(&text(&told)).0, "yes");
}

#[test]
fn a_lease_that_is_reported_as_ended_before_its_time_is_found() {
    let mut told = CORRECT.to_vec();
    told.insert(6, ("a", 2900, r#""op":"renew","key":"L1""#, r#""value":false"#));
    let (found, words) = verdict(&text(&told));
    assert!(found == "no" && words.contains("L1 was reported as ended 0.095 s before its time"), "{words}");
    told[6].1 = 3100;
    assert_eq!(verdict(&text(&told)).0, "yes");
}

#[test]
fn a_client_that_missed_the_end_leaves_the_verdict_open() {
    let short = text(&CORRECT).replace(r#",[[7,"lock",null]]"#, "");
    let (found, words) = verdict(&short);
    assert!(found == "unknown" && words.contains("b has not received revision 7"), "{found}: {words}");
    // Unless the history was compacted meanwhile.
    let mut compacted = CORRECT.to_vec();
    compacted[6].3 = r#""value":false"#;
    assert_eq!(verdict(&text(&compacted)).0, "yes");
    let nobody: Vec<Told> = CORRECT.into_iter().filter(|told| !told.2.contains("watch")).collect();
    assert_eq!(verdict(&text(&nobody)).0, "unknown");
}

#[test]
fn a_watch_that_falls_silent_leaves_the_verdict_open() {
    let [.., first, second, _] = ABANDONED;
    for (received, expected) in [
        (r#""value":[]"#, "unknown"),
        (r#""value":[[[3,"x",1]]]"#, "unknown"),
        (r#""value":[[[3,"x",1],[4,"x",2]]]"#, "yes"),
    ] {
        let (found, words) =
            verdict(&text(&[first, second, ("c", 9100, r#""op":"watch","value":3"#, received)]));
        assert_eq!(found, expected, "{received}: {words}");
    }
}

/// Returns the verdict on a history whose first operation ends with this event.
fn verdict_after(event: &str, told: &[Told]) -> &'static str {
    verdict(&text(told).replacen(r#""event":"ok""#, &format!(r#""event":"{event}""#), 1)).0
}

#[test]
fn a_write_takes_effect_whole_and_at_most_once_unless_it_has_failed() {
    let write = ("a", 0, r#""op":"write","ops":[["x",1],["y",2],["z",null]]"#, r#""revision":2"#);
    for (event, received, expected) in [
        ("ok", r#""value":[[[2,"x",1],[2,"x",1]]]"#, "no"),
        ("ok", r#""value":[[[2,"x",1],[2,"z",null]]]"#, "no"),
        ("ok", r#""value":[[[2,"x",1],[2,"y",2]],[[3,"x",1],[3,"y",2]]]"#, "no"),
        ("fail", r#""value":[[[2,"x",1],[2,"y",2]]]"#, "no"),
        ("unknown", r#""value":[[[2,"x",1],[2,"y",2]]]"#, "yes"),
        ("unknown", r#""value":[[[2,"x",1]]]"#, "no"),
        ("unknown", r#""value":[[[2,"x",1],[2,"y",2]],[[3,"x",1],[3,"y",2]]]"#, "no"),
        ("unknown", r#""value":[[[2,"of another client",1]]]"#, "yes"),
    ] {
        let found = verdict_after(event, &[write, ("a", 10, r#""op":"watch","value":2"#, received)]);
        assert_eq!(found, expected, "{event}: {received}");
    }
}

#[test]
fn a_lock_that_was_refused_or_never_seen_is_not_held() {
    let [grant, acquire, ..] = ABANDONED;
    let watch = |received| ("b", 20, r#""op":"watch","value":2"#, received);
    let refused = (acquire.0, acquire.1, acquire.2, r#""value":false"#);
    assert_eq!(verdict_after("ok", &[grant, refused, watch(r#""value":[[[2,"lock","a1"]]]"#)]), "no");
    assert_eq!(verdict_after("ok", &[grant, acquire, watch(r#""value":[]"#)]), "unknown");
    assert_eq!(verdict_after("ok", &[grant, ("a", 5000, grant.2, grant.3)]), "refused");
}

#[test]
fn a_lease_is_not_blamed_for_what_clients_did_or_missed() {
    let [grant, acquire, first, second, _] = ABANDONED;
    let watch = |from, received| ("c", 9100, from, received);
    let from_2 = r#""op":"watch","value":2"#;
    let acquired = r#""value":[[[2,"lock","a1"]]]"#;
    let compacted = ("c", 9200, r#""op":"watch","value":3"#, r#""value":false"#);
    let resumed = ("c", 9300, r#""op":"watch","value":5"#, r#""value":[]"#);
    let told = [grant, acquire, first, second, watch(from_2, acquired), compacted, resumed];
    assert_eq!(verdict_after("ok", &told), "yes");

    let overwrite = ("b", 3000, r#""op":"write","ops":[["lock",1]]"#, r#""revision":3"#);
    let all = r#""value":[[[2,"lock","a1"],[3,"lock",1],[4,"x",2]]]"#;
    assert_eq!(verdict_after("ok", &[grant, acquire, overwrite, second, watch(from_2, all)]), "yes");

    let delete = ("b", 0, r#""op":"write","ops":[["lock",null]]"#, r#""error":"timeout""#);
    let early = ("c", 100, from_2, r#""value":[[[2,"lock","a1"],[3,"lock",null]]]"#);
    assert_eq!(verdict_after("unknown", &[delete, ("a", 5, grant.2, grant.3), acquire, early]), "yes");
}

//! The exact explanations of common anomalies. People read them in the output of a build server.

use synod_check::judge::{Consistency, judge};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import, picture, report};

/// Returns the name of the anomaly, its description and the complete explanation.
fn explained(text: &str, model: Consistency) -> (Option<&'static str>, String, String) {
    let (history, _) =
        import::any(text.as_bytes(), ReadLimits::default()).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let judgement = judge(&history, None, Some(model), &Limits::default(), &mut || false)
        .unwrap_or_else(|error| panic!("{error}\n{text}"));
    let finding = judgement.of(model).expect("the model was checked");
    let synod_check::answer::Answer::No(reason) = &finding.answer else {
        panic!("{:?}\n{text}", finding.answer)
    };
    assert!(finding.explanation.starts_with(&reason.words), "{}", finding.explanation);
    assert!(report::text(&judgement).contains(&reason.words));
    let json = report::json(&history, &judgement);
    assert_eq!(json["models"][0]["anomaly"], serde_json::json!(reason.anomaly));
    (reason.anomaly, reason.words.clone(), finding.explanation.clone())
}

fn assert_words(cases: &[(&str, Consistency, &str)]) {
    for (text, model, expected) in cases {
        let (name, words, explanation) = explained(text, *model);
        assert_eq!(words, *expected, "{text}\n{explanation}");
        let name = name.unwrap_or_default();
        assert!(words.to_lowercase().contains(&name.to_lowercase()), "{name}: {words}");
    }
}

const LOST_UPDATE: &str = "w(0,4,0,0)\nr(0,4,1,1)\nw(0,5,1,1)\nr(0,4,2,2)\nw(0,10,2,2)\n";

#[test]
fn anomalies_of_transactions_on_registers() {
    use Consistency::*;
    assert_words(&[
        (
            LOST_UPDATE,
            SnapshotIsolation,
            "Lost update: client 1 and client 2 both read key 0 = 4, and both then wrote it (5 and 10). One of \
             them must fail.",
        ),
        (
            "r(1,0,0,0)\nw(2,1,0,0)\nr(2,0,1,1)\nw(1,2,1,1)\n",
            Serializable,
            "Write skew (G2-item): client 0 read key 1 = 0 without the write of client 1, and client 1 read key \
             2 = 0 without the write of client 0.",
        ),
        (
            "w(1,1,0,0)\nw(2,1,1,1)\nr(1,1,2,2)\nr(2,0,2,2)\nr(1,0,3,3)\nr(2,1,3,3)\n",
            SnapshotIsolation,
            "Long fork: client 2 saw the write of client 0 but not that of client 1, and client 3 saw the write \
             of client 1 but not that of client 0.",
        ),
        (
            "w(1,1,0,0)\nw(2,1,0,0)\nr(1,1,1,1)\nr(2,0,1,1)\n",
            Serializable,
            "Read skew (G-single): client 1 saw what client 0 wrote to key 1, but not the 1 that it wrote to \
             key 2.",
        ),
        (
            "w(1,1,0,0)\nr(2,2,0,0)\nw(2,2,1,1)\nr(1,1,1,1)\n",
            ReadCommitted,
            "Circular information flow (G1c): client 0 read what client 1 wrote to key 2, and client 1 read \
             what client 0 wrote to key 1.",
        ),
        (
            "w(1,5,0,0)\nw(1,6,0,1)\nr(1,5,0,2)\n",
            StrongSessionSerializable,
            "Stale read: client 0 read key 1 = 5 after it had written 6.",
        ),
        ("r(1,5,0,0)\n", Causal, "Garbage read: client 0 read key 1 = 5, which nobody wrote."),
        (
            "w(1,5,0,0)\nw(1,6,0,0)\nr(1,5,1,1)\n",
            ReadCommitted,
            "Intermediate read (G1b): client 1 read key 1 = 5, which client 0 then replaced in the same \
             transaction.",
        ),
    ]);
}

/// Writes transactions in EDN, each after the last one.
fn transactions(all: &[(&str, &str, &str)]) -> String {
    let event = |process: &str, kind: &str, value: &str| {
        format!("{{:process {process}, :type {kind}, :f :txn, :value {value}}}\n")
    };
    all.iter()
        .map(|(process, kind, value)| event(process, ":invoke", value) + &event(process, kind, value))
        .collect()
}

#[test]
fn anomalies_of_transactions_on_lists() {
    use Consistency::*;
    let own =
        transactions(&[("1", ":ok", "[[:append 255 8] [:r 255 [7]]]"), ("2", ":ok", "[[:append 255 7]]")]);
    let failed = transactions(&[("1", ":fail", "[[:append x 8]]"), ("2", ":ok", "[[:r x [8]]]")]);
    let stale = transactions(&[("1", ":ok", "[[:append x 8]]"), ("2", ":ok", "[[:r x []]]")]);
    let three = transactions(&[
        ("1", ":ok", "[[:r x []] [:append z 1]]"),
        ("2", ":ok", "[[:r y []] [:append x 1]]"),
        ("3", ":ok", "[[:r z []] [:append y 1]]"),
    ]);
    assert_words(&[
        (
            &own,
            Serializable,
            "Internal inconsistency: client 1 read key 255 without the 8 that it had appended earlier.",
        ),
        (
            &failed,
            ReadCommitted,
            "Aborted read (G1a): client 2 read 8 in x, but the append of it by client 1 had failed.",
        ),
        (
            &stale,
            StrictSerializable,
            "Stale read: client 2 read x without the 8 that client 1 had appended before.",
        ),
        (
            &three,
            Serializable,
            "Each of these 3 would have to come before the next, and the last before the first (G2-item).",
        ),
    ]);
    let (.., listed) = explained(&three, Serializable);
    assert!(listed.contains("  3. client"), "a cycle without a sentence of its own is listed: {listed}");
}

/// Writes sequential operations in Jepsen's log format.
fn log(all: &[(&str, &str, &str, &str)]) -> String {
    let lines = all.iter().map(|(process, function, asked, answered)| {
        format!("{process}\t:invoke\t:{function}\t{asked}\n{process}\t:ok\t:{function}\t{answered}\n")
    });
    lines.collect()
}

#[test]
fn anomalies_of_single_operations() {
    use Consistency::Linearizable;
    let put = |value| ("1", "enqueue", value, value);
    let take = |process, value| (process, "dequeue", "nil", value);
    assert_words(&[
        (
            &log(&[("alice", "write", "1", "1"), ("bob", "read", "nil", "nil")]),
            Linearizable,
            "Stale read: bob read null after alice had written 1.",
        ),
        (
            &log(&[("0", "write", "1", "1"), ("0", "read", "nil", "7")]),
            Linearizable,
            "Garbage read: client 0 read 7, which nobody wrote.",
        ),
        (
            &log(&[("3", "acquire", "nil", "nil"), ("0", "acquire", "nil", "nil")]),
            Linearizable,
            "Mutex: client 0 acquired the lock while client 3 held it.",
        ),
        (
            &log(&[put("5"), take("2", "5"), take("3", "5")]),
            Linearizable,
            "Duplicate element: client 2 and client 3 both took out 5, which was put in once.",
        ),
        (
            &log(&[put("5"), put("6"), take("2", "6"), take("2", "5")]),
            Linearizable,
            "Reordered elements: client 2 dequeued 6 before 5, which had been enqueued earlier.",
        ),
        (
            &log(&[put("5"), take("2", "nil")]),
            Linearizable,
            "Lost element: client 2 found nothing, although 5 was inside.",
        ),
        (
            &log(&[("1", "add", "8", "8"), ("2", "read", "nil", "#{}")]),
            Linearizable,
            "Stale read: client 2 read the set without the 8 that client 1 had added before.",
        ),
    ]);
}

#[test]
fn an_explanation_has_the_sentence_and_the_operations_and_nothing_else() {
    let (.., explanation) = explained(LOST_UPDATE, Consistency::SnapshotIsolation);
    let expected = "\
Lost update: client 1 and client 2 both read key 0 = 4, and both then wrote it (5 and 10). One of them must fail.

    line 1     client 0: write key 0 = 4                     ├───┤
    lines 2-3  client 1: read key 0 = 4, write key 0 = 5             ├───┤
    lines 4-5  client 2: read key 0 = 4, write key 0 = 10                    ├───┤

";
    assert_eq!(explanation, expected);
    let stale = log(&[("alice", "write", "1", "1"), ("bob", "read", "nil", "nil")]);
    let (.., explanation) = explained(&stale, Consistency::Linearizable);
    let expected = "\
Stale read: bob read null after alice had written 1.

    lines 1-2  alice: write = 1  ok       ├───┤
    lines 3-4  bob: read         -> null          ├───┤  <- fits nowhere
";
    assert_eq!(explanation, expected);
}

#[test]
fn the_anomaly_is_one_that_snapshot_isolation_forbids() {
    let text = transactions(&[
        ("0", ":ok", "[[:append x 1]]"),
        ("1", ":ok", "[[:r x [1]] [:r y []] [:append y 1]]"),
        ("2", ":ok", "[[:r x []] [:append y 2]]"),
    ]);
    assert_eq!(explained(&text, Consistency::SnapshotIsolation).0, Some("G-single"));
}

#[test]
fn the_middle_of_a_long_transaction_is_shown() {
    let others = "[:r first []] [:r second []] [:r third []]";
    let text = transactions(&[
        ("0", ":ok", &format!("[{others} [:r x []] [:append y 777] {others}]")),
        ("1", ":ok", &format!("[{others} [:r y []] [:append x 888] {others}]")),
    ]);
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("a history");
    let judgement = judge(&history, None, None, &Limits::default(), &mut || false).expect("transactions");
    for shown in [report::text(&judgement), picture::html(&history, &judgement, "skew")] {
        assert!(shown.contains("append 777 to y") && shown.contains("lines 3-4"), "{shown}");
    }
}

#[test]
fn anomalies_are_counted_by_kind() {
    let read = |value| ("1", "read", "nil", value);
    let text = log(&[("0", "write", "1", "1"), read("nil"), read("1"), read("9"), read("nil"), read("1")]);
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("a history");
    let mut judgement = judge(&history, None, None, &Limits::default(), &mut || false).expect("a register");
    judgement.count_anomalies(&history, &Limits::default(), &mut || false);
    let counted = &report::json(&history, &judgement)["anomalies"];
    assert_eq!(counted["kinds"], serde_json::json!({"stale read": 2, "garbage read": 1}));
    assert_eq!(counted["complete"], true);
    judgement.count_anomalies(&history, &Limits::default(), &mut || true);
    assert!(report::text(&judgement).contains("There may be more."));
}

/// Positions and estimated widths of the texts in a drawing, by their vertical position.
fn texts(svg: &str) -> Vec<(f64, f64, f64)> {
    let attribute = |tag: &str, name: &str| -> f64 {
        let (_, rest) = tag.split_once(&format!(" {name}=\"")).expect("the attribute");
        rest.split('"').next().expect("a value").parse().expect("a number")
    };
    let each = svg.split("<text").skip(1).map(|text| {
        let (tag, rest) = text.split_once('>').expect("a tag");
        let label = rest.split("</text>").next().expect("a label");
        let label = label.replace("&quot;", "\"").replace("&gt;", ">").replace("&lt;", "<");
        let x = attribute(tag, "x");
        (attribute(tag, "y"), x, x + label.chars().count() as f64 * 6.0)
    });
    each.collect()
}

#[test]
fn labels_in_the_picture_do_not_overlap() {
    let many: String = (1..=9)
        .map(|at| {
            let key = format!("\"a key with a long name {at}\"");
            let next = format!("\"a key with a long name {}\"", at % 9 + 1);
            format!(
                "{{:process 1, :type :ok, :value [[:r {key} []] [:append {next} 1]]}}\n\
                 {{:process :nemesis, :type :info, :f :kill, :value \"member {at} of the cluster\"}}\n"
            )
        })
        .collect();
    for text in [many.as_str(), LOST_UPDATE] {
        let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("a history");
        let judgement =
            judge(&history, None, Some(Consistency::SnapshotIsolation), &Limits::default(), &mut || false);
        let judgement = match judgement.expect("transactions") {
            judgement if judgement.findings[0].answer.is_no() => judgement,
            _ => judge(&history, None, Some(Consistency::Serializable), &Limits::default(), &mut || false)
                .expect("transactions"),
        };
        assert!(judgement.findings[0].answer.is_no(), "{text}");
        let page = picture::html(&history, &judgement, "labels");
        for svg in page.split("<svg").skip(1) {
            let texts = texts(svg);
            for (at, one) in texts.iter().enumerate() {
                for other in &texts[..at] {
                    let apart = (one.0 - other.0).abs() >= 12.0 || one.1 >= other.2 || other.1 >= one.2;
                    assert!(apart, "{one:?} and {other:?} overlap in {svg}");
                }
            }
        }
    }
}

/// Returns a history in which each transaction has a client of its own, and follows the one before.
fn one_after_another(transactions: &[&str]) -> String {
    let events = transactions.iter().enumerate().flat_map(|(client, steps)| {
        ["invoke", "ok"].map(|kind| format!("{{:process {client} :type :{kind} :f :txn :value [{steps}]}}\n"))
    });
    events.collect()
}

#[test]
fn appends_are_not_called_unread_because_the_explanation_omits_their_reader() {
    let text = one_after_another(&[
        "[:r :x []] [:append :y 1] [:append :z 2]",
        "[:r :y []] [:append :x 3] [:append :z 4]",
        "[:r :x [3]] [:r :y [1]] [:r :z [2 4]]",
    ]);
    let (_, words, _) = explained(&text, Consistency::SnapshotIsolation);
    assert_eq!(words, "No order of the appends of these transactions explains all reads.");
}

#[test]
fn a_future_read_quotes_the_read_that_saw_the_write() {
    let text = one_after_another(&["[:r :x []] [:r :x [1]]", "[:append :x 1]"]);
    let (_, words, _) = explained(&text, Consistency::StrictSerializable);
    assert_eq!(words, "Future read: client 0 read x = [1] before client 1 began to write it.");
}

//! Small unusual histories in every format. Each has its correct verdict for the strongest model of its
//! object.

use synod_check::answer::Answer;
use synod_check::judge::{Consistency, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import};

use Verdict::{Holds, Open, Unusable, Violated};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Holds,
    Violated,
    /// Undecided, with a word from the reason.
    Open(&'static str),
    /// Refused, with a word from the reason.
    Unusable(&'static str),
}

fn verdict(text: &str) -> (Verdict, String) {
    let history = match import::any(text.as_bytes(), ReadLimits::default()) {
        Ok((history, _)) => history,
        Err(error) => return (Unusable(""), error.to_string()),
    };
    match judge_excerpt(&history, None, None, &Limits::default(), &mut || false) {
        Err(error) => (Unusable(""), error.to_string()),
        Ok(judgement) => match &judgement.findings[0].answer {
            Answer::Yes(proof) => (Holds, proof.words.clone()),
            Answer::No(reason) => (Violated, reason.words.clone()),
            Answer::Unknown(why) => (Open(""), why.clone()),
        },
    }
}

fn assert_all(cases: &[(String, Verdict)]) {
    let mut wrong = String::new();
    for (text, expected) in cases {
        let (found, words) = verdict(text);
        let agrees = match expected {
            Open(word) => found == Open("") && words.contains(word),
            Unusable(word) => found == Unusable("") && words.contains(word),
            other => found == *other,
        };
        if !agrees {
            wrong += &format!("expected {expected:?}, found {found:?} ({words}) for\n{text}\n\n");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// Sequential operations: process, function, argument, outcome and answer.
type Told<'a> = [(&'a str, &'a str, &'a str, &'a str, &'a str)];

fn edn(told: &Told<'_>) -> String {
    let lines = told.iter().map(|(process, function, asked, kind, answered)| {
        format!(
            "{{:process {process} :type :invoke :f :{function} :value {asked}}}\n\
             {{:process {process} :type {kind} :f :{function} :value {answered}}}\n"
        )
    });
    lines.collect()
}

fn log(told: &Told<'_>) -> String {
    let lines = told.iter().map(|(process, function, asked, kind, answered)| {
        format!(
            "INFO  jepsen.util - {process}\t:invoke\t:{function}\t{asked}\n\
             INFO  jepsen.util - {process}\t{kind}\t:{function}\t{answered}\n"
        )
    });
    lines.collect()
}

/// Checks the histories in EDN and in Jepsen's log format.
fn in_both(cases: &[(&Told<'_>, Verdict)]) {
    let texts = |notation: fn(&Told<'_>) -> String| {
        cases.iter().map(|(told, expected)| (notation(told), *expected)).collect::<Vec<_>>()
    };
    assert_all(&texts(edn));
    assert_all(&texts(log));
}

const WROTE_1: (&str, &str, &str, &str, &str) = ("0", "write", "1", ":ok", "1");

#[test]
fn registers_in_jepsens_format() {
    in_both(&[
        (&[WROTE_1, ("1", "read", "nil", ":ok", "1")], Holds),
        (&[WROTE_1, ("1", "read", "nil", ":ok", "2")], Violated),
        (&[WROTE_1, ("1", "read", "nil", ":ok", "nil")], Violated),
        (&[("0", "write", "1", ":fail", "1"), ("1", "read", "nil", ":ok", "1")], Violated),
        (&[("0", "write", "1", ":info", ":timeout"), ("1", "read", "nil", ":ok", "1")], Holds),
        (&[("0", "write", "1", ":info", "1"), ("1", "read", "nil", ":ok", "nil")], Holds),
        (&[("\"writer\"", "write", "1", ":ok", "1"), ("\"reader\"", "read", "nil", ":ok", "2")], Violated),
        (&[("w1", "write", "1", ":ok", "1"), ("r1", "read", "nil", ":ok", "1")], Holds),
        (&[WROTE_1, ("1", "cas", "[1 2]", ":ok", "[1 2]"), ("1", "read", "nil", ":ok", "1")], Violated),
        (&[WROTE_1, ("1", "cas", "[1 2]", ":fail", ":connection-refused")], Holds),
        (&[WROTE_1, ("1", "cas", "[1 2]", ":fail", "[:connection-refused \"n1\"]")], Holds),
        (&[WROTE_1, ("1", "cas", "[1 2]", ":fail", ":precondition-failed")], Violated),
        (&[WROTE_1, ("1", "cas", "[3 2]", ":fail", "[3 2]")], Holds),
        (&[("0", "cas", "[nil 2]", ":ok", "[nil 2]"), ("1", "read", "nil", ":ok", "2")], Holds),
        // Values with two elements, and values that JSON does not support.
        (&[("0", "write", "[1 2]", ":ok", "[1 2]"), ("1", "read", "nil", ":ok", "[1 2]")], Holds),
        (&[("0", "write", "[1 2]", ":ok", "[1 2]"), ("1", "read", "nil", ":ok", "[1 3]")], Violated),
        (&[("0", "write", "#{1 2}", ":ok", "#{1 2}"), ("1", "read", "nil", ":ok", "#{2 1}")], Holds),
        (
            &[("0", "write", "{:a 1, :b 2}", ":ok", "{:a 1}"), ("1", "read", "nil", ":ok", "{:b 2 :a 1}")],
            Holds,
        ),
        (&[("0", "write", "##Inf", ":ok", "##Inf"), ("1", "read", "nil", ":ok", "##NaN")], Violated),
        (&[("0", "write", "\\a", ":ok", "\\a"), ("1", "read", "nil", ":ok", "\\b")], Violated),
        (&[("0", "write", "0x10", ":ok", "16"), ("1", "read", "nil", ":ok", "16")], Holds),
        (
            &[
                ("0", "write", "-0x8000000000000000", ":ok", "-9223372036854775808"),
                ("1", "read", "nil", ":ok", "-9223372036854775808"),
            ],
            Holds,
        ),
        (&[("0", "write", "1/3", ":ok", "1/3"), ("1", "read", "nil", ":ok", "1/4")], Violated),
        (&[("0", "write", "1.5M", ":ok", "1.5M"), ("1", "read", "nil", ":ok", "1.5")], Holds),
        (&[("0", "write", "5N", ":ok", "5"), ("1", "read", "nil", ":ok", "5")], Holds),
        (
            &[
                ("0", "write", "36893488147419103233", ":ok", "36893488147419103233"),
                ("1", "read", "nil", ":ok", "36893488147419103234N"),
            ],
            Violated,
        ),
        (
            &[
                ("0", "write", "36893488147419103233N", ":ok", "nil"),
                ("1", "read", "nil", ":ok", "36893488147419103233"),
            ],
            Holds,
        ),
        (&[("0", "write", "nil", ":ok", "nil"), ("1", "read", "nil", ":ok", "nil")], Unusable("nil")),
        (&[("0", "jump", "1", ":ok", "1")], Unusable(":jump")),
        (&[("0", "write", "1", ":done", "1")], Unusable(":done")),
        (&[("0", "cas", "3", ":ok", "3")], Unusable("[old new]")),
    ]);
}

#[test]
fn independent_keys_of_every_object() {
    in_both(&[
        (&[("0", "write", "[0 1]", ":ok", "[0 1]"), ("1", "read", "[0 nil]", ":ok", "[0 1]")], Holds),
        (&[("0", "write", "[0 1]", ":ok", "[0 1]"), ("1", "read", "[1 nil]", ":ok", "[1 1]")], Violated),
        (
            &[("0", "write", "[\"x\" 1]", ":ok", "[\"x\" 1]"), ("1", "read", "[:y nil]", ":ok", "[:y nil]")],
            Holds,
        ),
        (
            &[("0", "write", "[0 1]", ":ok", "[0 1]"), ("1", "read", "[0 nil]", ":ok", "[1 1]")],
            Unusable("read 1"),
        ),
        (
            &[
                ("0", "write", "[0 1]", ":ok", "[0 1]"),
                ("1", "cas", "[0 [2 3]]", ":fail", "[0 [2 3]]"),
                ("1", "cas", "[0 [1 3]]", ":ok", "[0 [1 3]]"),
                ("1", "read", "[0 nil]", ":ok", "[0 1]"),
            ],
            Violated,
        ),
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "[3 nil]", ":ok", "[3 #{50}]")], Holds),
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "[3 nil]", ":ok", "[3 #{}]")], Violated),
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "[4 nil]", ":ok", "[4 #{50}]")], Violated),
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "[4 nil]", ":ok", "[4 []]")], Holds),
        (
            &[
                ("0", "add", "[3 50]", ":ok", "[3 50]"),
                ("0", "remove", "[4 50]", ":ok", "[4 50]"),
                ("1", "read", "[3 nil]", ":ok", "[3 [50]]"),
            ],
            Holds,
        ),
        (&[("0", "enqueue", "[1 5]", ":ok", "[1 5]"), ("1", "dequeue", "[1 nil]", ":ok", "[1 5]")], Holds),
        (&[("0", "enqueue", "[1 5]", ":ok", "[1 5]"), ("1", "dequeue", "[2 nil]", ":ok", "[2 5]")], Violated),
        (&[("0", "enqueue", "[1 5]", ":ok", "[1 5]"), ("1", "dequeue", "nil", ":ok", "[1 5]")], Holds),
        (&[("0", "enqueue", "[1 5]", ":ok", "[1 5]"), ("1", "dequeue", "nil", ":ok", "5")], Violated),
        (
            &[("0", "acquire", "[1 nil]", ":ok", "[1 nil]"), ("1", "acquire", "[2 nil]", ":ok", "[2 nil]")],
            Holds,
        ),
        (
            &[("0", "acquire", "[1 nil]", ":ok", "[1 nil]"), ("1", "acquire", "[1 nil]", ":ok", "[1 nil]")],
            Violated,
        ),
        (&[("0", "add", "[1 5]", ":ok", "[1 5]"), ("1", "read", "[1 nil]", ":ok", "[1 5]")], Holds),
        (&[("0", "add", "[1 5]", ":ok", "[1 5]"), ("1", "read", "[2 nil]", ":ok", "[2 5]")], Violated),
        // A set of pairs.
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "nil", ":ok", "[[3 50]]")], Holds),
        (&[("0", "add", "[3 50]", ":ok", "[3 50]"), ("1", "read", "nil", ":ok", "[[3 51]]")], Violated),
        (
            &[
                ("0", "add", "8", ":ok", "8"),
                ("0", "add", "9", ":ok", "9"),
                ("1", "read", "nil", ":ok", "[8 9]"),
            ],
            Holds,
        ),
        (
            &[
                ("0", "add", "8", ":ok", "8"),
                ("0", "add", "9", ":ok", "9"),
                ("1", "read", "nil", ":ok", "[8 7]"),
            ],
            Violated,
        ),
        // Some values have a key, and others do not.
        (&[WROTE_1, ("1", "read", "[1 nil]", ":ok", "[1 1]")], Unusable("has a key")),
        (&[("1", "read", "[1 nil]", ":ok", "[1 nil]"), WROTE_1], Unusable("[key value]")),
        (&[("1", "read", "[1 nil]", ":ok", "nil")], Unusable("[key value]")),
        (
            &[("1", "read", "[1 nil]", ":fail", "nil"), ("1", "read", "[1 nil]", ":info", ":timeout")],
            Open("no operation succeeded"),
        ),
        (&[("0", "txn", "[1 [[:r 1 nil]]]", ":ok", "[1 [[:r 1 nil]]]")], Unusable("txn")),
        (&[("0", "transfer", "[1 {:from 0 :to 1 :amount 5}]", ":ok", "nil")], Unusable("key")),
    ]);
}

#[test]
fn banks_with_unknown_initial_balances() {
    const MOVED: (&str, &str, &str, &str, &str) =
        ("0", "transfer", "{:from 0 :to 1 :amount 10}", ":ok", "{:from 0 :to 1 :amount 10}");
    const LOST: (&str, &str, &str, &str, &str) =
        ("0", "transfer", "{:from 0 :to 1 :amount 10}", ":info", ":timeout");
    let read = |balances: &'static str| ("1", "read", "nil", ":ok", balances);
    in_both(&[
        (&[read("{0 60, 1 40}"), MOVED, read("{0 50, 1 50}")], Holds),
        (&[read("{0 60, 1 40}"), MOVED, read("{0 60, 1 40}")], Violated),
        (&[read("{0 60, 1 40}"), MOVED, read("{0 50, 1 40}")], Violated),
        (&[read("{0 60, 1 40}"), LOST, read("{0 60, 1 40}"), read("{0 50, 1 50}")], Holds),
        (&[read("{0 60, 1 40}"), LOST, read("{0 50, 1 50}"), read("{0 60, 1 40}")], Violated),
        (&[MOVED, read("{0 50, 1 50}"), read("{0 50, 1 50}")], Holds),
        (&[MOVED, read("{0 50, 1 50}"), read("{0 50, 1 51}")], Violated),
        (&[LOST, read("{0 50, 1 50}"), read("{0 40, 1 60}")], Holds),
        (&[LOST, read("{0 50, 1 50}"), read("{0 60, 1 40}")], Violated),
        (&[MOVED, MOVED], Holds),
    ]);
}

#[test]
fn transactions_in_jepsens_format() {
    let txn = |process, asked, answered| (process, "txn", asked, ":ok", answered);
    let x1 = txn("0", "[[:append :x 1]]", "[[:append :x 1]]");
    in_both(&[
        (&[x1, txn("1", "[[:r :x nil]]", "[[:r :x [1]]]")], Holds),
        (&[x1, txn("1", "[[:r :x nil]]", "[[:r :x nil]]")], Violated),
        (&[x1, txn("1", "[[:r :x]]", "[[:r :x []]]")], Violated),
        (&[txn("0", "[[:r :x nil] [:append :x 1]]", "[[:r :x [1]] [:append :x 1]]")], Violated),
        (&[txn("0", "[[:r :x nil] [:append :x 1]]", "[[:r :x nil] [:append :x 1]]")], Holds),
        (&[txn("0", "[[:append :x 1] [:r :x nil]]", "[[:append :x 1] [:r :x [1]]]")], Holds),
        (&[txn("0", "[[:append :x 1] [:r :x nil]]", "[[:append :x 1] [:r :x []]]")], Violated),
        (
            &[txn(
                "0",
                "[[:append :x 1] [:r :x nil] [:append :x 2]]",
                "[[:append :x 1] [:r :x [1 2]] [:append :x 2]]",
            )],
            Violated,
        ),
        (
            &[txn(
                "0",
                "[[:append :x 1] [:r :x nil] [:append :x 2]]",
                "[[:append :x 1] [:r :x [2 1]] [:append :x 2]]",
            )],
            Violated,
        ),
        // Order of a transaction's own appends.
        (
            &[
                txn("0", "[[:append :x 1] [:append :x 2]]", "[[:append :x 1] [:append :x 2]]"),
                txn("1", "[[:append :x 3]]", "[[:append :x 3]]"),
                txn("1", "[[:r :x nil]]", "[[:r :x [2 1 3]]]"),
            ],
            Violated,
        ),
        (
            &[
                txn("0", "[[:append :x 1] [:append :x 2]]", "[[:append :x 1] [:append :x 2]]"),
                txn("1", "[[:r :x nil]]", "[[:r :x [2]]]"),
            ],
            Violated,
        ),
        (&[x1, txn("1", "[[:r :x nil]]", "[[:r :x [1 1]]]")], Violated),
        (&[x1, txn("1", "[[:r :x nil]]", "[[:r :x [7]]]")], Violated),
        (&[x1, txn("1", "[[:append :x 1]]", "[[:append :x 1]]")], Open("twice")),
        // An answer that lacks a requested operation.
        (&[txn("0", "[[:append :x 1] [:r :x nil]]", "[[:r :x []]]")], Violated),
        (&[txn("0", "[[:w :x 1]]", "[]")], Violated),
        (&[txn("0", "[[:w :x 1]]", "[[:w :x 2]]")], Violated),
        (&[txn("0", "[[:write :x 1]]", "[[:w :x 1]]"), txn("1", "[[:read :x]]", "[[:read :x 1]]")], Holds),
        (&[txn("0", "[[:w :x 1]]", "[[:w :x 1]]"), txn("1", "[[:r :x nil]]", "[[:r :x 2]]")], Violated),
        (&[txn("0", "[[:r :x nil] [:w :x 1]]", "[[:r :x 1] [:w :x 1]]")], Violated),
        (&[txn("0", "[[:w :x 1] [:w :x 2] [:r :x nil]]", "[[:w :x 1] [:w :x 2] [:r :x 1]]")], Violated),
        (
            &[
                txn("0", "[[:w :x 1] [:w :x 2]]", "[[:w :x 1] [:w :x 2]]"),
                txn("1", "[[:r :x nil]]", "[[:r :x 1]]"),
            ],
            Violated,
        ),
        (
            &[
                txn("0", "[[:w :x 36893488147419103233]]", "[[:w :x 36893488147419103233]]"),
                txn("1", "[[:r :x nil]]", "[[:r :x 36893488147419103234]]"),
            ],
            Violated,
        ),
        (
            &[("0", "txn", "[[:append :x 1]]", ":fail", "nil"), txn("1", "[[:r :x nil]]", "[[:r :x [1]]]")],
            Violated,
        ),
        (
            &[("0", "txn", "[[:append :x 1]]", ":info", "nil"), txn("1", "[[:r :x nil]]", "[[:r :x [1]]]")],
            Holds,
        ),
        (&[txn("0", "[[:jump :x 1]]", "[[:jump :x 1]]")], Unusable("[function key value]")),
        (&[txn("0", "3", "3")], Unusable("[[:append key value]")),
    ]);
}

/// A write of 1, followed by a read of 2.
const WRITE: &str =
    "{:process 0 :type :invoke :f :write :value 1}\n{:process 0 :type :ok :f :write :value 1}\n";
const STALE: &str = "{:process 1 :type :invoke :f :read}\n{:process 1 :type :ok :f :read :value 2}\n";

#[test]
fn notations_of_edn() {
    let skew = "[{:process 0 :type :invoke :value [[:r :a nil] [:append :b 1]]}
                 {:process 1 :type :invoke :value [[:r :b nil] [:append :a 1]]}
                 {:process 0 :type :ok :value [[:r :a []] [:append :b 1]]}
                 {:process 1 :type :ok :value [[:r :b []] [:append :a 1]]}]";
    let get = |key: &str, value: &str| {
        let event =
            |kind: &str, key: &str| format!("{{:process 1 :type {kind} :f :get :key {key} :value {value}}}");
        event(":invoke", "\"7\"") + &event(":ok", key)
    };
    let cases = [
        ("[]".to_owned(), Open("no operations")),
        ("()\n; nothing".to_owned(), Open("no operations")),
        ("{:process :nemesis :type :info :f :kill}".to_owned(), Open("no operations")),
        (format!("[{WRITE}{STALE}]"), Violated),
        (format!("({WRITE}{STALE})"), Violated),
        (format!("{WRITE}; {}", STALE.replace('\n', " ")), Holds),
        (WRITE.to_owned() + &STALE.replace("{:process 1", "#jepsen.history.Op{:process 1"), Violated),
        (skew.to_owned(), Violated),
        (
            "{:process 0 :type :invoke :value [[:append :b 1]]} {:process 0 :type :info}".to_owned(),
            Open("no operation succeeded"),
        ),
        (get("\"7\"", "\"x\""), Violated),
        (get("\"7\"", "\"\""), Holds),
        (get("\"8\"", "\"\""), Unusable("get 8")),
        ("{:process 1 :type :invoke :f :get}".to_owned(), Unusable("with a :key")),
    ];
    assert_all(&cases);
}

#[test]
fn events_beside_the_operations_in_edn() {
    let deep = format!("{{:process 0 :type :invoke :f :write :value {}}}", "#_ ".repeat(100_000));
    let cases = [
        ("#_{:process 9 :type :ok}", Holds),
        ("{:process :nemesis :type :info :f :kill :value #object[some.Thing 0x1f \"x\"]}", Holds),
        ("{:process :nemesis :type :info :f :kill :value #<Thing@1f: a b>}", Holds),
        ("{:process :nemesis :type :info :value #\"a\\d+\"}", Holds),
        ("{:process :nemesis :type :invoke :f :write :value 7}", Holds),
        ("{:process :checkpoint :type :info :f :saved}", Holds),
        ("{:process :other :type :info :f :write :value 7}", Unusable("did not invoke")),
        ("{:process :other :type :ok :f :saved}", Unusable("did not invoke")),
        ("{:process 0 :type :ok :f :write :value 1}", Unusable("did not invoke")),
        ("{:process 0 :type :invoke :f :read} {:process 0 :type :invoke :f :read}", Unusable("not returned")),
        ("{:process 0 :type :invoke :f :read} {:process 0 :type :ok :f :write}", Unusable("it invoked read")),
        ("{:process 0 :type :invoke :value 3}", Unusable(":f")),
        ("{:process 0 :f :read}", Unusable(":type")),
        ("{:type :invoke :f :read}", Holds),
        ("{:type :invoke :f :read} {:type :invoke :f :read}", Unusable("cannot be told apart")),
        (
            "{:process 0 :type :invoke :f :write :value 1} {:process 0 :type :info :f :write :error #<E@1f: a>}",
            Holds,
        ),
        ("{:process 0 :type :invoke :f :write :value 1 :by #'some.space/name}", Holds),
        ("{:process 0 :type :invoke :f :write :error #<E@1f: a}", Unusable("closing >")),
        ("{:process 0 :type :invoke :f :write :value 12x}", Unusable("a number")),
        (&deep, Unusable("deep")),
        ("7", Unusable("middle of this form")),
    ];
    assert_all(&cases.map(|(text, expected)| (format!("{WRITE}{text}"), expected)));
    // A wrong answer after them must still be found.
    let notes = cases.iter().filter(|(_, expected)| *expected == Holds);
    assert_all(&notes.map(|(text, _)| (format!("{WRITE}{text}\n{STALE}"), Violated)).collect::<Vec<_>>());
}

#[test]
fn transactions_without_a_process_or_an_invocation() {
    let event = |kind: &str, operations: &str| format!("{{:type {kind}, :value {operations}}}\n");
    let both = |asked: &str, answered: &str| event(":invoke", asked) + &event(":ok", answered);
    let appended = event(":ok", "[[:append :x 1]]");
    let read = event(":ok", "[[:r :x [1]]]");
    let missed = event(":ok", "[[:r :x []]]");
    let of_one_process = |events: &str| events.replace("{:type", "{:process 0, :type");
    let cases = [
        (both("[[:append :x 1]]", "[[:append :x 1]]") + &both("[[:r :x nil]]", "[[:r :x [1]]]"), Holds),
        (both("[[:append :x 1]]", "[[:append :x 1]]") + &both("[[:r :x nil]]", "[[:r :x []]]"), Violated),
        // The example in Elle's documentation.
        (
            event(":ok", "[[:append :x 1] [:r :y [1]]]")
                + &event(":ok", "[[:append :x 2] [:append :y 1]]")
                + &event(":ok", "[[:r :x [1 2]]]"),
            Violated,
        ),
        // Without invocations the real-time order is unknown, but that of a process is known.
        (appended.clone() + &missed, Holds),
        (of_one_process(&(appended.clone() + &read)), Holds),
        (of_one_process(&(appended.clone() + &missed)), Violated),
        (appended.replace(":ok", ":info") + &read, Holds),
        (appended.replace(":ok", ":fail") + &read, Violated),
        (appended.clone() + &event(":invoke", "[[:r :x nil]]"), Unusable("beginning")),
        (
            r#"[{"type":"ok","value":[["append","x",1]]},{"type":"ok","value":[["r","x",[2]]]}]"#.to_owned(),
            Violated,
        ),
        (
            "{\"type\":\"ok\",\"value\":[[\"w\",\"x\",1]]}\n{\"type\":\"ok\",\"value\":[[\"r\",\"x\",1]]}\n"
                .to_owned(),
            Holds,
        ),
    ];
    assert_all(&cases);
}

#[test]
fn jepsens_operations_in_json() {
    let event = |kind: &str, process: &str, rest: &str| {
        format!("{{\"type\":\"{kind}\",\"process\":{process},{rest}}}")
    };
    let both = |process: &str, asked: &str, answered: &str| {
        [event("invoke", process, asked), event("ok", process, answered)]
    };
    let write = both("0", r#""f":"write","value":1"#, r#""f":"write","value":1"#);
    let read =
        |value: &str| both("1", r#""f":"read","value":null"#, &format!("\"f\":\"read\",\"value\":{value}"));
    let array = |events: &[String]| format!("[{}]", events.join(",\n"));
    let all = |value: &str| [&write[..], &read(value)].concat();
    let one = |asked: &str, answered: &str| both("\"a\"", asked, answered).to_vec();
    let cases = [
        (array(&all("1")), Holds),
        (array(&all("9")), Violated),
        (array(&all("null")), Violated),
        (array(&all("\"1\"")), Violated),
        (array(&all("1.0")), Holds),
        (array(&all("[1]")), Unusable("suggest a register")),
        (all("9").join("\n"), Violated),
        (all("9").concat(), Violated),
        (all("1").join("\r\n"), Holds),
        (array(&all("9")).replace(":", " : ").replace(",", " , "), Violated),
        (
            serde_json::to_string_pretty(
                &serde_json::from_str::<serde_json::Value>(&array(&all("9"))).expect("JSON"),
            )
            .expect("JSON"),
            Violated,
        ),
        (
            array(
                &[&all("1")[..], &[event("info", "\"nemesis\"", r#""f":"kill","value":{"n1":"SIGKILL"}"#)]]
                    .concat(),
            ),
            Holds,
        ),
        (array(&[event("info", "\"nemesis\"", r#""f":"kill","value":null"#)]), Open("no operations")),
        (
            array(&one(r#""f":"write","value":36893488147419103233"#, r#""f":"write""#)) + &array(&read("1")),
            Unusable(""),
        ),
        (
            array(
                &[
                    one(r#""f":"write","value":36893488147419103233"#, r#""f":"write""#),
                    read("36893488147419103234").to_vec(),
                ]
                .concat(),
            ),
            Violated,
        ),
        (
            array(
                &[
                    one(r#""f":"write","value":36893488147419103233"#, r#""f":"write""#),
                    read("36893488147419103233").to_vec(),
                ]
                .concat(),
            ),
            Holds,
        ),
        (
            array(&one(
                r#""f":"txn","value":[["append","x",1],["r","x",null]]"#,
                r#""f":"txn","value":[["append","x",1],["r","x",[1]]]"#,
            )),
            Holds,
        ),
        (
            array(&one(
                r#""f":"txn","value":[["r","x",null],["append","x",1]]"#,
                r#""f":"txn","value":[["r","x",[1]],["append","x",1]]"#,
            )),
            Violated,
        ),
        (
            array(&one(r#""value":[["r","x",null],["w","x",1]]"#, r#""value":[["r","x",1],["w","x",1]]"#)),
            Violated,
        ),
        (array(&one(r#""f":"read","value":["k",null]"#, r#""f":"read","value":["k",3]"#)), Violated),
        (array(&one(r#""f":"read","value":["k",null]"#, r#""f":"read","value":["k",null]"#)), Holds),
        (
            array(
                &one(r#""f":"add","value":"a;b"#, r#""f":"add"#)
                    .iter()
                    .map(|event| event.replace("}", "\"}"))
                    .collect::<Vec<_>>(),
            ),
            Holds,
        ),
        (array(&one(r#""f":"read""#, r#""f":"read","value":{"x":60}"#)), Unusable("suggest a register")),
        (
            array(&one(r#""f":"transfer","value":{"from":"x","to":"y","amount":5}"#, r#""f":"transfer""#)),
            Holds,
        ),
        (array(&one(r#""f":"jump""#, r#""f":"jump""#)), Unusable("jump")),
        (array(&one(r#""f":"write","value":1"#, r#""f":"write""#)[1..]), Unusable("did not invoke")),
        (array(&all("01")), Unusable("JSON")),
        (format!("[{}", all("1").join(",")), Unusable("")),
        (
            "[{\"type\":\"invoke\",\"process\":0,\"f\":\"write\",\"value\":1},{\"type\":".to_owned(),
            Unusable(""),
        ),
        ("[[], []]".to_owned(), Unusable("a map")),
    ];
    assert_all(&cases);
}

#[test]
fn notations_of_logs() {
    let plain = "0\t:invoke\t:write\t4\n0\t:ok\t:write\t4\n1\t:invoke\t:read\tnil\n1\t:ok\t:read\t8\n";
    let behind = |prefix: &str| plain.lines().map(|line| format!("{prefix}{line}\n")).collect::<String>();
    let cases = [
        (plain.to_owned(), Violated),
        (plain.replace('8', "4"), Holds),
        (plain.replace('\t', " "), Violated),
        (plain.replace('\t', "   "), Violated),
        (plain.replace('\n', "\r\n"), Violated),
        (behind("INFO  jepsen.util - "), Violated),
        (behind("INFO [2026-02-03 12:00:00,000] jepsen worker 1 - jepsen.util "), Violated),
        (behind("2026-02-03 12:00:00,000{GMT}\tINFO\t[jepsen worker 1] jepsen.util: "), Violated),
        (behind("2026-02-03 12:00:00,000 INFO [main] my.logger: "), Violated),
        (behind("INFO  my.logger - "), Violated),
        (behind("INFO  jepsen.util - ").replace('\t', " "), Violated),
        (behind("INFO  jepsen.core - starting\n"), Violated),
        (behind("INFO  jepsen.util - Waiting for n1\nINFO  jepsen.util - "), Violated),
        (behind("WARN  jepsen.core - Crashed in {:type :invoke :f :read}\nINFO  jepsen.util - "), Violated),
        (behind("INFO  jepsen.core - we saw :fail :because of this\nINFO  jepsen.util - "), Violated),
        (format!("{plain}:nemesis\t:info\t:kill\t#object[a.B 0x1 \"b\"]\n"), Violated),
        (":nemesis\t:info\t:kill\tnil\n".to_owned(), Open("no operations")),
        ("INFO  jepsen.core - nothing happened\n".to_owned(), Unusable("the format is unknown")),
        (plain.replace("\t8", ""), Unusable("between tabs")),
        (plain.replace("\t8", "").replace('\t', " "), Unusable("function and value")),
        (plain.replace("1\t:ok", "2\t:ok"), Unusable("did not invoke")),
        (plain.replace(":ok\t:read", ":fine\t:read"), Unusable(":fine")),
        (plain.replace("\t8", "\t["), Unusable("]")),
        (plain.replace(":ok\t:read\t8", ":info\t:read\tjava.net.SocketException: [broken"), Holds),
        (plain.replace(":ok\t:read\t8", ":fail\t:read\tnil\t:timeout"), Holds),
        (plain.replace(":ok\t:write\t4", ":fail\t:write\t4\tconnection refused").replace('8', "4"), Violated),
        (
            "0\t:invoke\t:cas\t[nil 1]\n0\t:fail\t:cas\t[nil 1]\t:connection-refused\n".to_owned(),
            Open("no operation succeeded"),
        ),
        (
            "0\t:invoke\t:cas\t[nil 1]\n0\t:fail\t:cas\t[nil 1]\t[:precondition-failed \"x\"]\n".to_owned(),
            Violated,
        ),
        ("0\t:invoke\t:cas\t[nil 1]\n0\t:fail\t:cas\t[nil 1]\n".to_owned(), Violated),
        (
            "0 :invoke :cas [nil 1]\n0 :fail :cas [nil 1] :connection-refused\n".to_owned(),
            Open("no operation succeeded"),
        ),
        (STALE.replace('{', "jepsen.util: {"), Violated),
    ];
    assert_all(&cases);
}

#[test]
fn sessions_of_reads_and_writes() {
    let cases = [
        ("w(1,1,0,0)\nr(1,1,1,1)\n", Holds),
        ("w(1,1,0,0)\nr(1,2,1,1)\n", Violated),
        ("w(1,1,0,0)\nr(1,0,0,1)\n", Violated),
        ("w(1,1,0,0)\nr(1,0,1,1)\n", Holds),
        ("r(1,1,0,0)\nw(1,1,0,0)\n", Violated),
        ("w(1,1,0,0)\nr(1,1,0,0)\nw(1,2,0,0)\n", Holds),
        ("w(1,1,0,0)\nw(1,2,0,0)\nr(1,1,0,0)\n", Violated),
        ("w(1,1,0,0)\nw(1,2,0,0)\nr(1,1,1,1)\n", Violated),
        ("w(1,36893488147419103233,0,0)\nr(1,36893488147419103234,1,1)\n", Violated),
        ("w(1,36893488147419103233,0,0)\nr(1,36893488147419103233,1,1)\n", Holds),
        ("w(x,a b,0,0)\nr(x,a b,1,1)\n", Holds),
        ("w(x,1,0,0)\nr(x,null,1,1)\nr(x,0,1,2)\n", Holds),
        ("w(1,1,0,0)\nw(1,1,1,1)\n", Holds),
        ("w(1,0,0,0)\nr(1,0,1,1)\n", Holds),
        ("r(1,0,0,0)\n", Holds),
        ("r(1,5,0,0)\n", Violated),
        ("w(1,1,0,0)\r\nr(1,2,1,1)\r\n", Violated),
        ("w(1,1,0,0),\nr(1,2,1,1);\n", Violated),
        ("# a remark\nw( 1 , 1 , 0 , 0 )\nr(1,1,1,1)\n", Holds),
        // Write skew.
        ("r(x,0,0,0)\nw(y,1,0,0)\nr(y,0,1,1)\nw(x,1,1,1)\n", Violated),
        ("w(1,1,0,0)\nW(1,2,0,1)\n", Unusable("expected r(")),
        ("w(1,1,0,0)\nw(1,2,0)\n", Unusable("expected r(")),
        ("w(1,1,0,0)\nw(1,,0,1)\n", Unusable("expected r(")),
        ("w(1,1,0,0)\nw(1,2,0,1\n", Unusable("expected r(")),
        ("w(1,1,0,0)\nhello\n", Unusable("expected r(")),
        ("w(1,null,0,0)\nr(1,null,1,1)\n", Unusable("needs a value")),
        ("# nothing\n", Unusable("the format is unknown")),
        ("w(1,1,0,0)w(1,2,0,0)\n", Unusable("expected r(")),
        ("w(1,1,0,0)\nw(1,2,0,0)\nr(1,2,1,1)\nr(1,1,2,2)\n", Violated),
        ("w(1,1,0,0)\nw(2,1,0,0)\nr(1,1,1,1)\nr(2,0,1,1)\n", Violated),
    ];
    assert_all(&cases.map(|(text, expected)| (text.to_owned(), expected)));
}

#[test]
fn sessions_in_json() {
    let event = |writes: bool, variable: &str, version: &str| {
        format!("{{\"write\":{writes},\"variable\":{variable},\"version\":{version},\"success\":true}}")
    };
    let txn = |events: &[String]| format!("{{\"events\":[{}],\"success\":true}}", events.join(","));
    let all = |sessions: &[&[&str]]| {
        let sessions: Vec<String> = sessions.iter().map(|txns| format!("[{}]", txns.join(","))).collect();
        format!("{{\"params\":{{}},\"data\":[{}]}}", sessions.join(","))
    };
    let wrote = txn(&[event(true, "1", "5")]);
    let read = |version: &str| txn(&[event(false, "1", version)]);
    let failed = wrote.replace("],\"success\":true", "],\"success\":false");
    let cases = [
        (all(&[&[&wrote], &[&read("5")]]), Holds),
        (all(&[&[&wrote], &[&read("6")]]), Violated),
        (all(&[&[&wrote], &[&read("0")]]), Holds),
        (all(&[&[&wrote, &read("0")]]), Violated),
        (all(&[&[&read("5"), &wrote]]), Violated),
        (all(&[&[&txn(&[event(false, "1", "5"), event(true, "1", "5")])]]), Violated),
        (all(&[&[&txn(&[event(true, "1", "5"), event(false, "1", "5")])]]), Holds),
        (all(&[&[&failed], &[&read("5")]]), Violated),
        (all(&[&[&failed], &[&read("0")]]), Holds),
        (all(&[&[&wrote.replace("5,\"success\":true", "5,\"success\":false")], &[&read("5")]]), Violated),
        (all(&[&[&wrote], &[&read("null")]]), Holds),
        (all(&[&[&wrote, &read("null")]]), Violated),
        (all(&[&[&wrote], &[&read("5").replace("false,\"v", "true,\"v")]]), Holds),
        (all(&[]), Open("no operations")),
        (all(&[&[], &[]]), Open("no operations")),
        ("{\"data\":{}}".to_owned(), Unusable("array of sessions")),
        ("{}".to_owned(), Unusable("")),
        ("{\"a\":1}".to_owned(), Unusable("array of sessions")),
        (all(&[&[&wrote.replace("true,\"v", "1,\"v")]]), Unusable("`write`")),
        (all(&[&[&event(true, "1", "-5")]]), Unusable("")),
        (all(&[&[&txn(&[event(true, "1", "-5")])]]), Unusable("`version`")),
        (all(&[&[&txn(&[event(true, "1", "36893488147419103233")])]]), Unusable("`version`")),
        (all(&[&[&txn(&[event(true, "1", "1.5")])]]), Unusable("`version`")),
        (all(&[&[&txn(&[event(true, "1", "null")])]]), Unusable("`version`")),
        (all(&[&[&txn(&[event(true, "\"x\"", "1")])]]), Unusable("`variable`")),
        (all(&[&[&txn(&[event(true, "36893488147419103233", "1")])]]), Unusable("`variable`")),
        (all(&[&["{}"]]), Unusable("`events`")),
        (all(&[&[&wrote]]).replace("]}", "]"), Unusable("JSON")),
        (
            all(&[
                &[&txn(&[event(false, "1", "0"), event(true, "2", "1")])],
                &[&txn(&[event(false, "2", "0"), event(true, "1", "1")])],
            ]),
            Violated,
        ),
        (format!("[[{wrote}],[{}]]", read("7")), Violated),
    ];
    assert_all(&cases);
}

#[test]
fn sessions_in_the_notations_of_todays_dbcop() {
    let sessions = |first: &str, committed: bool, second: &str| {
        format!(
            "[[{{\"events\":[{first}],\"committed\":{committed}}}],[],[{{\"events\":[{second}],\"committed\":true}}]]"
        )
    };
    let named =
        |kind: &str, version: &str| format!("{{\"{kind}\":{{\"variable\":0,\"version\":{version}}}}}");
    let short = |kind: &str, version: &str| format!("[\"{kind}\", 0, {version}]");
    let mut cases = Vec::new();
    for (wrote, read) in [(named("Write", "1"), "Read"), (short("w", "1"), "r")] {
        let read = |version| if read == "r" { short(read, version) } else { named(read, version) };
        cases.push((sessions(&wrote, true, &read("1")), Holds));
        cases.push((sessions(&wrote, true, &read("2")), Violated));
        cases.push((sessions(&wrote, true, &read("null")), Holds));
        cases.push((sessions(&wrote, true, &read("0")), Holds));
        cases.push((sessions(&wrote, false, &read("1")), Violated));
        cases.push((sessions(&format!("{wrote},{}", read("null")), true, &read("1")), Violated));
        cases
            .push((format!("{{\"params\":{{}},\"data\":{}}}", sessions(&wrote, true, &read("2"))), Violated));
        cases.push((sessions(&wrote, true, &read("\"1\"")), Unusable("`version`")));
    }
    cases.push((sessions(&short("x", "1"), true, ""), Unusable("`Write`")));
    cases.push((sessions(&named("Write", "null"), true, ""), Unusable("`version`")));
    // The first session may be empty.
    cases.push((format!("[[],[{{\"events\":[{}],\"committed\":true}}]]", named("Write", "1")), Holds));
    assert_all(&cases);
}

/// Writes sequential operations in Synod's format. Each has a client, the invocation, and the rest of its
/// last line.
fn ours(header: &str, told: &[(&str, &str, &str)]) -> String {
    let lines = told.iter().enumerate().map(|(id, (client, asked, end))| {
        let end =
            if end.starts_with("\"event\"") { (*end).to_owned() } else { format!("\"event\":\"ok\"{end}") };
        format!(
            "{{\"event\":\"invoke\",\"id\":{id},\"client\":\"{client}\",{asked}}}\n{{{end},\"id\":{id}}}\n"
        )
    });
    format!("{{\"synod-history\":1,{header}}}\n{}", lines.collect::<String>())
}

#[test]
fn our_own_lines() {
    let register = "\"object\":\"register\"";
    let lists = "\"object\":\"list-append\"";
    let write = ("a", r#""op":"write","value":1"#, "");
    let big = ("a", r#""op":"write","value":36893488147419103233"#, "");
    let read = |value: &'static str| ("b", r#""op":"read""#, value);
    let txn = |client, asked, answered| (client, asked, answered);
    let cases = [
        (ours(register, &[]), Open("no operations")),
        (
            ours("\"object\":\"queue\"", &[]) + "{\"event\":\"note\",\"text\":\"begun\"}\n",
            Open("no operations"),
        ),
        (ours(register, &[write, read(",\"value\":1")]), Holds),
        (ours(register, &[write, read(",\"value\":2")]), Violated),
        (ours(register, &[write, read("")]), Unusable("needs a `value`")),
        (ours(register, &[write, read("\"event\":\"unknown\"")]), Holds),
        (
            ours(register, &[("a", r#""op":"write","value":1"#, "\"event\":\"fail\""), read(",\"value\":1")]),
            Violated,
        ),
        (ours(register, &[big, read(",\"value\":36893488147419103234")]), Violated),
        (ours(register, &[big, read(",\"value\":36893488147419103233")]), Holds),
        (ours(register, &[big, read(",\"value\":36893488147419103233.5")]), Violated),
        (
            ours(
                register,
                &[
                    ("a", r#""op":"write","value":0.12345678901234567891"#, ""),
                    read(",\"value\":0.12345678901234567892"),
                ],
            ),
            Violated,
        ),
        (
            ours(
                register,
                &[("a", r#""op":"write","value":9007199254740993"#, ""), read(",\"value\":9007199254740992")],
            ),
            Violated,
        ),
        (
            ours(
                register,
                &[
                    ("a", r#""op":"write","value":{"a":[18446744073709551616]}"#, ""),
                    read(",\"value\":{\"a\":[18446744073709551617]}"),
                ],
            ),
            Violated,
        ),
        (
            ours(
                register,
                &[
                    ("a", r#""op":"write","value":"36893488147419103233""#, ""),
                    read(",\"value\":36893488147419103233"),
                ],
            ),
            Violated,
        ),
        (
            ours(
                "\"object\":\"register\",\"initial\":36893488147419103233",
                &[read(",\"value\":36893488147419103234")],
            ),
            Violated,
        ),
        (ours(register, &[("a", r#""op":"add","value":1"#, "")]), Unusable("not an operation of a register")),
        (
            ours(
                lists,
                &[txn(
                    "a",
                    r#""op":"txn","ops":[["r","x",null],["append","x",1]]"#,
                    r#","value":[["r","x",[1]],["append","x",1]]"#,
                )],
            ),
            Violated,
        ),
        (
            ours(
                lists,
                &[txn(
                    "a",
                    r#""op":"txn","ops":[["append","x",1],["r","x",null]]"#,
                    r#","value":[["r","x",[]]]"#,
                )],
            ),
            Violated,
        ),
        (ours(lists, &[txn("a", r#""op":"txn","ops":[["append","x",1]]"#, "")]), Open("reads filled in")),
        (
            ours(
                "\"object\":\"rw-register\"",
                &[
                    txn("a", r#""op":"txn","ops":[["w","x",1]]"#, ""),
                    txn("a", r#""op":"txn","ops":[["r","x",null]]"#, ""),
                ],
            ),
            Open("reads filled in"),
        ),
        (
            ours(
                "\"object\":\"list-append\",\"real-time\":false",
                &[
                    txn("a", r#""op":"txn","ops":[["append","x",1]]"#, r#","value":[["append","x",1]]"#),
                    txn("b", r#""op":"txn","ops":[["r","x",null]]"#, r#","value":[["r","x",[]]]"#),
                ],
            ),
            Holds,
        ),
        (
            ours(
                "\"object\":\"set\"",
                &[
                    ("a", r#""op":"add","key":"k","value":1"#, ""),
                    ("b", r#""op":"read","key":"k""#, ",\"value\":[1]"),
                ],
            ),
            Holds,
        ),
        (
            ours(
                "\"object\":\"set\"",
                &[
                    ("a", r#""op":"add","key":"k","value":1"#, ""),
                    ("b", r#""op":"read","key":"l""#, ",\"value\":[1]"),
                ],
            ),
            Violated,
        ),
        (
            ours(
                "\"object\":\"set\"",
                &[
                    ("a", r#""op":"add","key":"k","value":1"#, ""),
                    ("b", r#""op":"contains","key":"l","value":1"#, ",\"value\":true"),
                ],
            ),
            Violated,
        ),
        (
            ours(
                "\"object\":\"set\",\"initial\":[1]",
                &[("b", r#""op":"read","key":"k""#, ",\"value\":[1]")],
            ),
            Unusable("`initial`"),
        ),
        (ours("\"object\":\"bank\"", &[("b", r#""op":"read""#, ",\"value\":{\"x\":5}")]), Violated),
        (
            ours(
                "\"object\":\"bank\",\"initial\":\"unknown\"",
                &[("b", r#""op":"read""#, ",\"value\":{\"x\":5}")],
            ),
            Holds,
        ),
        (
            ours(
                "\"object\":\"bank\",\"initial\":\"unknown\",\"overdraft\":false",
                &[("b", r#""op":"read""#, ",\"value\":{\"x\":-5}")],
            ),
            Violated,
        ),
        (
            ours("\"object\":\"bank\",\"initial\":7", &[("b", r#""op":"read""#, ",\"value\":{\"x\":5}")]),
            Unusable("`initial`"),
        ),
        (
            ours(
                "\"object\":\"queue\"",
                &[("a", r#""op":"enqueue","value":1"#, ""), ("b", r#""op":"dequeue""#, ",\"value\":null")],
            ),
            Violated,
        ),
        (
            ours("\"object\":\"counter\"", &[("a", r#""op":"add","value":36893488147419103233"#, "")]),
            Unusable("64-bit"),
        ),
        (
            "{\"event\":\"invoke\",\"id\":0,\"client\":\"a\",\"op\":\"read\"}\n".to_owned(),
            Unusable("not a header"),
        ),
        (ours(register, &[write]).replace("\"id\":0", "\"id\":36893488147419103233"), Unusable("`id`")),
    ];
    assert_all(&cases);
}

#[test]
fn transactions_of_one_client_that_overlap_have_no_order() {
    let overlapping = |read: &str| {
        format!(
            r#"{{"synod-history":1,"object":"list-append"}}
{{"event":"invoke","id":0,"client":"a","op":"txn","ops":[["r","x",null]]}}
{{"event":"invoke","id":1,"client":"a","op":"txn","ops":[["append","x",1]]}}
{{"event":"ok","id":1,"value":[["append","x",1]]}}
{{"event":"ok","id":0,"value":[["r","x",{read}]]}}
{{"event":"invoke","id":2,"client":"a","op":"txn","ops":[["r","x",null]]}}
{{"event":"ok","id":2,"value":[["r","x",[1]]]}}
"#
        )
    };
    // The first transaction read what the second appended.
    assert_all(&[(overlapping("[1]"), Holds), (overlapping("[]"), Holds), (overlapping("[2]"), Violated)]);
}

#[test]
fn aborted_writes_and_zeros_in_plumes_format() {
    assert_all(&[
        ("w(1,5,0,-1)\nr(1,5,1,1)\n".into(), Violated),
        ("w(1,5,0,-1)\nw(1,1,0,0)\nw(2,6,0,-1)\nr(3,9,0,-1)\nr(1,1,0,1)\nr(2,0,0,1)\n".into(), Holds),
        ("w(1,0,0,0)\nr(2,0,1,1)\n".into(), Holds),
        ("w(1,0,0,0)\nr(1,null,0,1)\n".into(), Violated),
    ]);
}

/// Returns the answer for one model.
fn answer(text: &str, model: Consistency) -> Answer {
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("it is valid");
    let judgement = judge_excerpt(&history, None, Some(model), &Limits::default(), &mut || false);
    judgement.expect("it is valid").findings.remove(0).answer
}

#[test]
fn a_written_zero_hides_no_lost_update() {
    let zero = "w(1,0,0,0)\n";
    let first = "r(1,0,1,1)\nw(1,1,1,1)\n";
    // Key 2 is never written, and starts at zero.
    let lost = "r(1,0,2,2)\nr(2,0,2,2)\nw(1,2,2,2)\n";
    let kept = "r(1,1,2,2)\nr(2,0,2,2)\nw(1,2,2,2)\n";
    for model in [Consistency::Serializable, Consistency::SnapshotIsolation] {
        for lines in [[zero, first, lost], [first, lost, zero], ["w(3,0,0,0)\n", first, lost]] {
            assert!(answer(&lines.concat(), model).is_no(), "{model}: {lines:?}");
        }
        assert!(answer(&[zero, first, kept].concat(), model).is_yes(), "{model}");
    }
}

#[test]
fn a_failure_that_reports_a_missing_value_is_an_observation() {
    const WROTE: (&str, &str, &str, &str, &str) = ("0", "write", "[0 1]", ":ok", "[0 1]");
    let failed = |function, asked, error| ("1", function, asked, ":fail", error);
    let written = |asked, error| format!("{asked} :error {error}");
    for error in [":key-does-not-exist", ":not-found", "[:key-does-not-exist \"no\"]"] {
        let read = written("[0 nil]", error);
        let cas = written("[0 [2 3]]", error);
        let other = written("[7 nil]", error);
        assert_all(&[
            (edn(&[WROTE, ("1", "read", "[0 nil]", ":fail", &read)]), Violated),
            (edn(&[WROTE, ("1", "cas", "[0 [2 3]]", ":fail", &cas)]), Violated),
            (edn(&[("1", "cas", "[0 [2 3]]", ":fail", &cas), WROTE]), Holds),
            (edn(&[WROTE, ("1", "read", "[7 nil]", ":fail", &other)]), Holds),
            (log(&[WROTE, ("1", "read", "[0 nil]", ":fail", &read.replace(" :error ", "\t"))]), Violated),
        ]);
    }
    in_both(&[
        (&[WROTE_1, failed("read", "nil", ":key-not-found")], Violated),
        (&[WROTE_1, failed("read", "nil", ":node-not-found")], Holds),
        (&[WROTE_1, ("1", "read", "nil", ":info", ":not-found")], Holds),
        (&[("0", "add", "1", ":ok", "1"), failed("read", "nil", ":not-found")], Holds),
        (&[("0", "enqueue", "1", ":ok", "1"), failed("dequeue", "nil", ":empty")], Violated),
        (&[failed("dequeue", "nil", ":empty"), ("0", "enqueue", "1", ":ok", "1")], Holds),
    ]);
}

#[test]
fn no_model_holds_if_no_operation_succeeded() {
    let texts = [
        edn(&[("0", "write", "1", ":info", "1"), ("1", "read", "nil", ":fail", "nil")]),
        edn(&[("0", "txn", "[[:append :x 1]]", ":info", "nil")]),
        edn(&[("0", "enqueue", "1", ":fail", "1")]),
        "w(1,1,0,-1)\n".to_owned(),
    ];
    for (text, name) in texts.iter().flat_map(|text| Consistency::names().map(move |name| (text, name))) {
        let answer = answer(text, Consistency::named(name).expect("a model"));
        assert!(matches!(answer, Answer::Unknown(_)), "{name}: {answer:?}\n{text}");
    }
}

#[test]
fn an_answer_that_lacks_or_moves_a_requested_read_is_a_violation() {
    let txn = |asked, answered| [("0", "txn", asked, ":ok", answered)];
    in_both(&[
        (&txn("[[:append :x 1] [:r :x nil]]", "[[:append :x 1]]"), Violated),
        (&txn("[[:append :x 1] [:r :x nil]]", "[[:append :x 1] [:r :y []]]"), Violated),
        (&txn("[[:append :x 1] [:r :x nil]]", "[[:r :x []] [:append :x 1]]"), Violated),
        (&txn("[[:w :x 1] [:r :x nil]]", "[[:r :x nil] [:w :x 1]]"), Violated),
    ]);
}

#[test]
fn a_transaction_that_misses_its_own_write_violates_read_your_writes() {
    assert!(answer("w(1,1,0,0)\nr(1,0,0,0)\n", Consistency::ReadYourWrites).is_no());
    assert!(answer("w(1,1,0,0)\nr(1,1,0,0)\n", Consistency::ReadYourWrites).is_yes());
}

#[test]
fn conservation_needs_two_sums() {
    let transfer = ("a", r#""op":"transfer","from":"x","to":"y","amount":1"#, "");
    let read = ("a", r#""op":"read""#, r#","value":{"x":4,"y":1}"#);
    let known = r#""object":"bank","initial":{"x":5}"#;
    let unknown = r#""object":"bank","initial":"unknown""#;
    for (header, told, holds) in [
        (known, &[transfer][..], false),
        (known, &[transfer, read], true),
        (unknown, &[transfer, read], false),
        (unknown, &[transfer, read, read], true),
    ] {
        let answer = answer(&ours(header, told), Consistency::Conservation);
        assert_eq!((answer.is_yes(), answer.is_no()), (holds, false), "{header} {told:?}");
    }
}

#[test]
fn the_order_of_lines_does_not_decide_convergence_without_real_time() {
    let text = "w(1,1,0,0)\nr(1,0,1,1)\nr(1,1,2,2)\n";
    let history = import::plume(text.as_bytes(), ReadLimits::default()).expect("it is valid");
    let judgement =
        judge_excerpt(&history, None, Some(Consistency::Eventual), &Limits::default(), &mut || false);
    assert!(!judgement.expect("it is valid").findings[0].answer.is_no());
}

#[test]
fn a_read_without_an_answer_satisfies_no_model() {
    let text = ours(r#""object":"kv""#, &[("a", r#""op":"get","key":"x""#, r#","result":9"#)]);
    let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("the lines are valid");
    for model in [Consistency::Sequential, Consistency::Causal, Consistency::Eventual] {
        let judgement = judge_excerpt(&history, None, Some(model), &Limits::default(), &mut || false);
        assert!(!judgement.is_ok_and(|judgement| judgement.findings[0].answer.is_yes()), "{model}");
    }
}

#[test]
fn returns_that_repeat_or_contradict_their_invocations() {
    let acquires = |process, value| (process, "acquire", value, ":ok", value);
    let smile = r#""\uD83D\uDE00""#;
    let frown = r#""\uD83D\uDE21""#;
    in_both(&[
        (&[acquires("1", "1"), acquires("2", "2")], Violated),
        (&[acquires("1", "7"), ("1", "release", "7", ":ok", "7"), acquires("2", "7")], Holds),
        (&[("1", "write", "3", ":ok", "5")], Unusable("invoked with 3")),
        (&[WROTE_1, ("1", "cas", "[1 2]", ":ok", "false"), ("2", "read", "nil", ":ok", "2")], Violated),
        (&[("1", "read", "[[:a 1] nil]", ":ok", "[[:a 1] nil]")], Unusable("as the key")),
        (&[("1", "write", smile, ":ok", smile), ("2", "read", "nil", ":ok", frown)], Violated),
        (&[("1", "write", smile, ":ok", smile), ("2", "read", "nil", ":ok", "\"\u{1F600}\"")], Holds),
        (&[("1", "txn", "[[:r 1 nil]]", ":ok", "[[:r 1 []]]")], Holds),
        (&[("1", "txn", "[[:r 1 nil]]", ":ok", "[[:append 1 1]]")], Violated),
        (&[("1", "txn", "[[:w 1 1] [:w 1 2]]", ":ok", "[[:w 1 2] [:w 1 1]]")], Violated),
    ]);
}

#[test]
fn no_event_is_dropped_in_silence() {
    let reads_1 = "1\t:invoke\t:read\tnil\n1\t:ok\t:read\t1\n";
    let asks = "{:process 2 :type :invoke :f :read :value nil}";
    assert_all(&[
        (format!("0\t:invoke\t:write\t1\n0\t:fail\t:write\t1\tat jepsen.util$retry\n{reads_1}"), Violated),
        ("1 :invoke :read nil\n1 :okay :read 9\n".into(), Unusable(":okay")),
        (format!("{asks}\n#_ 17 {{:process 2 :type :ok :f :read :value 9}}\n"), Violated),
    ]);
}

#[test]
fn no_field_of_a_header_is_ignored() {
    let with = |header| ours(header, &[("a", r#""op":"read""#, r#","value":0"#)]);
    assert_all(&[
        (with(r#""object":"Counter""#), Unusable("expected one of")),
        (with(r#""object":"counter","initial":5.5"#), Unusable("an integer")),
        (with(r#""object":"set","initial":1"#), Unusable("an array")),
        (with(r#""object":"queue","initial":[1]"#), Unusable("starts empty")),
        (with(r#""object":"etcd","revision":"7""#), Unusable("a whole number")),
        (with(r#""object":"lock","expires":"false""#), Unusable("true or false")),
    ]);
}

#[test]
fn neighbouring_floats_differ() {
    let write = ("a", r#""op":"write","value":940.332225878902"#, "");
    let read = ("a", r#""op":"read""#, r#","value":940.3322258789021"#);
    assert_all(&[(ours(r#""object":"register""#, &[write, read]), Violated)]);
}

#[test]
fn a_campaign_of_unknown_outcome_may_win_a_later_term() {
    let after = |first| {
        let campaign = r#""op":"campaign""#;
        let sees_b = ("c", r#""op":"leader""#, r#","value":"b""#);
        ours(
            r#""object":"election""#,
            &[("a", campaign, first), ("b", campaign, r#""event":"unknown""#), sees_b],
        )
    };
    assert_all(&[(after(r#","value":1"#), Holds), (after(""), Violated)]);
    let lost = r#""event":"unknown""#;
    let sees = |who| ("c", r#""op":"leader""#, who);
    let runs = |who| (who, r#""op":"campaign""#, lost);
    let told = [runs("a"), sees(r#","value":"a""#), runs("b"), sees(r#","value":"b""#)];
    assert_all(&[(ours(r#""object":"election""#, &told), Holds)]);
}

#[test]
fn etcd_operations_that_the_model_cannot_express_are_refused() {
    let one = |call, outcome| ours(r#""object":"etcd""#, &[("a", call, outcome)]);
    assert_all(&[
        (one(r#""op":"delete","key":"x""#, r#","value":1"#), Unusable("true, false or none")),
        (one(r#""op":"range","key":"a","end":"\u0000""#, r#","value":[]"#), Unusable("upper bound")),
    ]);
}

#[test]
fn a_write_of_unknown_outcome_follows_the_earlier_operations_of_its_session() {
    let write_1 = r#""op":"write","value":1"#;
    let write_2 = r#""op":"write","value":2"#;
    let read = r#""op":"read""#;
    let one = r#","value":1"#;
    let two = r#","value":2"#;
    let unknown = r#""event":"unknown""#;
    let reads = Consistency::MonotonicReads;
    let follows = Consistency::WritesFollowReads;
    for (model, told, holds) in [
        (
            reads,
            &[("a", write_1, ""), ("a", write_2, unknown), ("b", read, two), ("b", read, one)][..],
            false,
        ),
        (reads, &[("a", write_1, unknown), ("a", write_2, ""), ("b", read, two), ("b", read, one)], true),
        (follows, &[("a", read, two), ("a", write_1, unknown), ("b", read, one), ("b", write_2, "")], false),
        (follows, &[("a", read, one), ("a", write_1, "")], false),
    ] {
        let text = ours(r#""object":"register""#, told);
        let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect("it is valid");
        let judgement =
            judge_excerpt(&history, None, Some(model), &Limits::default(), &mut || false).expect("valid");
        let answer = &judgement.findings[0].answer;
        assert_eq!((answer.is_yes(), answer.is_no()), (holds, !holds), "{model}: {text}");
    }
}

#[test]
fn a_set_without_a_key_is_separate_from_those_with_keys() {
    let lines = [
        r#"{"synod-history":1,"object":"set"}"#,
        r#"{"event":"invoke","id":0,"client":"a","op":"add","key":"k","value":1}"#,
        r#"{"event":"ok","id":0}"#,
        r#"{"event":"invoke","id":1,"client":"a","op":"read"}"#,
        r#"{"event":"ok","id":1,"value":[]}"#,
    ];
    assert_all(&[(lines.join("\n"), Holds)]);
}

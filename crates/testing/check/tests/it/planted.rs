//! Plants violations in valid histories, and writes them in each format. No importer may lose one.

use crate::common::{Random, shown};
use serde_json::{Value, json};
use synod_check::history::{Call, Header, Nanos, Outcome, Recorder, Reply};
use synod_check::judge::{Consistency, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import};

const KEYS: usize = 3;
const SESSIONS: u64 = 3;

#[derive(Clone, Copy)]
enum Op {
    /// A key, and its value unless it is the initial one.
    Read(usize, Option<u64>),
    Write(usize, u64),
}
use Op::{Read, Write};

struct Txn {
    session: u64,
    ops: Vec<Op>,
    has_committed: bool,
}

/// A store that executes one transaction at a time.
struct Store {
    values: [Option<u64>; KEYS],
    /// Next value of each key. Some begin at zero, which several formats also use for the initial value.
    next: [u64; KEYS],
    txns: Vec<Txn>,
}

impl Store {
    fn fresh(&mut self, key: usize) -> u64 {
        self.next[key] += 1;
        self.next[key] - 1
    }

    /// Adds valid transactions of at most `length` operations. Some of them abort.
    fn run(&mut self, random: &mut Random, length: u64) {
        for _ in 0..random.below(8) {
            let before = self.values;
            let has_committed = !random.one_in(5);
            let ops = (0..1 + random.below(length)).map(|_| match random.below(KEYS as u64) as usize {
                key if random.one_in(2) => Read(key, self.values[key]),
                key => {
                    let value = self.fresh(key);
                    Write(key, *self.values[key].insert(value))
                }
            });
            let ops = ops.collect();
            self.txns.push(Txn { session: random.below(SESSIONS), ops, has_committed });
            self.values = if has_committed { self.values } else { before };
        }
    }

    /// Adds transactions whose last read is wrong if `is_planted`, and right otherwise.
    fn plant(&mut self, violation: &str, is_planted: bool) {
        let [x, y, _] = self.values;
        let one = self.fresh(0);
        let two = self.fresh(0);
        let other = self.fresh(1);
        let read = |wrong, right| Read(0, if is_planted { wrong } else { right });
        let (first, second) = match violation {
            "stale read" => (vec![Write(0, one)], vec![read(x, Some(one))]),
            "garbage read" => (vec![Write(0, one)], vec![read(Some(two), Some(one))]),
            "aborted read" => (vec![Write(0, one)], vec![read(Some(one), x)]),
            "future read" => (vec![read(Some(one), x)], vec![Write(0, one)]),
            "intermediate read" => (vec![Write(0, one), Write(0, two)], vec![read(Some(one), Some(two))]),
            "own write missed" => (vec![Write(1, other)], vec![Write(0, one), read(x, Some(one))]),
            "lost update" => (vec![Read(0, x), Write(0, one)], vec![read(x, Some(one)), Write(0, two)]),
            "write skew" => {
                (vec![Read(1, y), Write(0, one)], vec![read(x, Some(one)), Read(1, y), Write(1, other)])
            }
            _ => (vec![Write(0, one), Write(1, other)], vec![Read(1, Some(other)), read(x, Some(one))]),
        };
        // The first read orders the old value before the new ones, also in formats without times.
        let last = u64::from(!SINGLE.contains(&violation));
        for (session, ops, has_committed) in
            [(0, vec![Read(0, x)], true), (0, first, violation != "aborted read"), (last, second, true)]
        {
            for op in ops.iter().filter(|_| has_committed) {
                if let Write(key, value) = op {
                    self.values[*key] = Some(*value);
                }
            }
            self.txns.push(Txn { session, ops, has_committed });
        }
    }
}

const SINGLE: [&str; 4] = ["stale read", "garbage read", "aborted read", "future read"];
const SEVERAL: [&str; 5] =
    ["intermediate read", "own write missed", "lost update", "write skew", "read skew"];

/// Asserts "no" for each planted violation, and "yes" for the same history without it.
fn assert_found(length: u64, write: impl Fn(&[Txn]) -> String) {
    for violation in SINGLE.iter().chain(SEVERAL.iter().filter(|_| length > 1)) {
        for (seed, is_planted) in (0..40).flat_map(|seed| [(seed, false), (seed, true)]) {
            let random = &mut Random(seed);
            let next = [(); KEYS].map(|()| random.below(2));
            let mut store = Store { values: [None; KEYS], next, txns: Vec::new() };
            store.run(random, length);
            store.plant(violation, is_planted);
            store.run(random, length);
            let text = write(&store.txns);
            let (history, _) = import::any(text.as_bytes(), ReadLimits::default()).expect(&text);
            let has_times = !history.header.more.contains_key("real-time");
            let model =
                if has_times { Consistency::Linearizable } else { Consistency::StrongSessionSerializable };
            let judgement =
                judge_excerpt(&history, None, Some(model), &Limits::default(), &mut || false).expect(&text);
            let answer = &judgement.verdict().expect("a verdict").answer;
            let is_right = if is_planted { answer.is_no() } else { answer.is_yes() };
            assert!(is_right, "{violation}, seed {seed}, planted: {is_planted}: {answer:?}\n{text}");
        }
    }
}

/// Returns function, key and value. A request has no values in its reads.
fn parts(op: &Op, is_answer: bool) -> (&'static str, usize, Option<u64>) {
    match *op {
        Read(key, value) => ("r", key, value.filter(|_| is_answer)),
        Write(key, value) => ("w", key, Some(value)),
    }
}

#[test]
fn violations_are_found_in_synods_format() {
    assert_found(3, |txns| {
        let mut recorder = Recorder::new(Header::new("rw-register"));
        for txn in txns {
            let ops = |is_answer| -> Value {
                let all = txn.ops.iter().map(|op| parts(op, is_answer));
                all.map(|(function, key, value)| json!([function, key.to_string(), value])).collect()
            };
            let mut call = Call::new("txn");
            call.more.insert("ops".into(), ops(false));
            let handle = recorder.invoke(Nanos(0), &txn.session.to_string(), call);
            let outcome =
                if txn.has_committed { Outcome::Ok(Reply::value(ops(true))) } else { Outcome::fail("no") };
            recorder.complete(Nanos(0), handle, outcome);
        }
        shown(&recorder.finish())
    });
}

/// Returns each transaction with the type of its invocation, and of its return.
fn events(txns: &[Txn]) -> impl Iterator<Item = (&Txn, &'static str)> {
    txns.iter().flat_map(|txn| [(txn, "invoke"), (txn, if txn.has_committed { "ok" } else { "fail" })])
}

/// Writes Jepsen's events by a template: as transactions, or as operations on independent registers.
fn jepsen(txns: &[Txn], template: &str, is_single: bool) -> String {
    let lines = events(txns).map(|(txn, kind)| {
        let ops: Vec<_> = txn.ops.iter().map(|op| parts(op, kind == "ok")).collect();
        let (function, value) = match ops[0] {
            _ if !is_single => ("txn", json!(ops)),
            (function, key, value) => (if function == "r" { "read" } else { "write" }, json!([key, value])),
        };
        let edn = value.to_string().replace("null", "nil").replace("[\"", "[:").replace(['"', ','], " ");
        let line = template.replace("PROCESS", &txn.session.to_string()).replace("TYPE", kind);
        line.replace("FUNCTION", function).replace("JSON", &value.to_string()).replace("EDN", &edn) + "\n"
    });
    lines.collect()
}

#[test]
fn violations_are_found_in_jepsens_formats() {
    let map = "{:process PROCESS, :type :TYPE, :f :FUNCTION, :value EDN}";
    for template in [
        map,
        r#"{"process":PROCESS,"type":"TYPE","f":"FUNCTION","value":JSON}"#,
        "PROCESS\t:TYPE\t:FUNCTION\tEDN",
        "INFO  jepsen.util - PROCESS :TYPE :FUNCTION EDN",
    ] {
        assert_found(1, |txns| jepsen(txns, template, true));
        assert_found(3, |txns| jepsen(txns, template, false));
    }
    // Elle's examples are a vector of returns.
    assert_found(3, |txns| {
        format!("[{}]", jepsen(txns, map, false).lines().skip(1).step_by(2).collect::<String>())
    });
}

#[test]
fn violations_are_found_in_porcupines_format() {
    let line = |(txn, kind): (&Txn, &str)| {
        let (function, key, value) = parts(&txn.ops[0], kind == "ok");
        let process = txn.session;
        let function = if function == "r" { "get" } else { "put" };
        let value = value.map_or(String::new(), |value| value.to_string());
        format!("{{:process {process}, :type :{kind}, :f :{function}, :key \"{key}\", :value {value:?}}}\n")
    };
    assert_found(1, |txns| events(txns).map(line).collect());
}

/// Writes Plume's format. `initial` stands for the initial value, and `offset` is added to the others.
fn plume(txns: &[Txn], initial: &str, offset: u64) -> String {
    let mut text = String::new();
    for (number, txn) in (1..).zip(txns) {
        for (function, key, value) in txn.ops.iter().map(|op| parts(op, true)) {
            let value = value.map_or(initial.to_owned(), |value| (value + offset).to_string());
            let number = if txn.has_committed { number } else { -1 };
            text += &format!("{function}({key},{value},{},{number})\n", txn.session);
        }
    }
    text
}

#[test]
fn violations_are_found_in_plumes_format() {
    assert_found(3, |txns| plume(txns, "null", 0));
    for setup in ["", "w(0,0,9,0)\n", "w(0,0,9,0)\nw(1,0,9,0)\nw(2,0,9,0)\n"] {
        assert_found(3, |txns| setup.to_owned() + &plume(txns, "0", 1));
    }
}

fn dbcop(txns: &[Txn], flag: &str, event: fn((&str, usize, Option<u64>)) -> Value) -> Value {
    let transaction = |txn: &Txn| {
        let events: Value = txn.ops.iter().map(|op| event(parts(op, true))).collect();
        json!({"events": events, flag: txn.has_committed})
    };
    let session =
        |session| txns.iter().filter(|txn| txn.session == session).map(transaction).collect::<Value>();
    (0..SESSIONS).map(session).collect()
}

#[test]
fn violations_are_found_in_dbcops_formats() {
    assert_found(3, |txns| dbcop(txns, "committed", |parts| json!(parts)).to_string());
    assert_found(3, |txns| {
        let sessions = dbcop(
            txns,
            "committed",
            |(function, key, value)| json!({(if function == "r" { "Read" } else { "Write" }): {"variable": key, "version": value}}),
        );
        json!({"data": sessions}).to_string()
    });
    assert_found(3, |txns| {
        let sessions = dbcop(
            txns,
            "success",
            |(function, key, value)| json!({"write": function == "w", "variable": key, "version": value.map_or(0, |value| value + 1)}),
        );
        sessions.to_string()
    });
}

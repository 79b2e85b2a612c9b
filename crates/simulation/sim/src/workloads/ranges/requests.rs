//! The requests of the clients.

use crate::script::dice::pick;
use crate::workloads::http::{self, Request};
use serde_json::json;
use std::collections::BTreeMap;
use synod_api::sagas::{SagaRequest, Step};
use synod_api::transactions::TransactionRequest;
use synod_keyspaces::Version;
use synod_keyspaces::reads::Keys;
use synod_protocols::Rng;
use synod_protocols::commit::KeyOp;

/// The replay covers the first two. The third has sagas and requests without a key, whose versions may stay
/// unknown.
pub(super) const KEYSPACES: [&str; 3] = ["left", "right", ORDERS];

pub(super) const ORDERS: &str = "orders";

/// Keys that always exist, with a number.
pub(super) const COUNTERS: [&str; 4] = ["a0", "b0", "c0", "d0"];

/// Keys that come and go.
pub(super) const REGISTERS: [&str; 6] = ["a1", "b", "b1", "c1", "c2", "d1"];

const PREFIXES: [&str; 3] = ["", "b", "c"];

const TIMEOUT_MS: u64 = 600;

/// Operations by keyspace.
pub(super) type Ops = BTreeMap<&'static str, Vec<KeyOp>>;

pub(super) fn any_key(rng: &mut Rng) -> String {
    pick(rng, &[&COUNTERS[..], &REGISTERS].concat()).into()
}

pub(super) fn transaction(ops: &Ops) -> TransactionRequest {
    http::transaction(ops.clone(), TIMEOUT_MS)
}

/// Returns a plain read if there is only one operation, and otherwise a transaction.
pub(super) fn read(ops: &Ops) -> Request {
    let all: Vec<_> =
        ops.iter().flat_map(|(name, ops)| ops.iter().map(move |op| (*name, op.clone()))).collect();
    match &all[..] {
        [(name, KeyOp::Get { key })] => Request::read(name, &Keys::One(key.clone().into()), None),
        [(name, KeyOp::Scan { prefix, after, limit })] => Request::read(
            name,
            &Keys::Page {
                prefix: prefix.clone().into(),
                after: after.clone().into(),
                max: *limit as usize,
                since: None,
            },
            None,
        ),
        _ => Request::run(&transaction(ops)),
    }
}

pub(super) fn add(key: &str, by: i64) -> KeyOp {
    KeyOp::Add { key: key.into(), by, at_least: Some(0) }
}

pub(super) fn everything() -> Ops {
    let scan = KeyOp::Scan { prefix: String::new(), after: String::new(), limit: 100 };
    KEYSPACES[..2].iter().map(|name| (*name, vec![scan.clone()])).collect()
}

pub(super) fn reads(rng: &mut Rng, count: u64) -> Ops {
    let mut ops = Ops::new();
    for _ in 0..count {
        let op = match rng.below(4) {
            0 => KeyOp::Scan {
                prefix: pick(rng, &PREFIXES).into(),
                after: pick(rng, &["", "", "b0"]).into(),
                limit: pick(rng, &[2, 100]),
            },
            _ => KeyOp::Get { key: any_key(rng) },
        };
        ops.entry(pick(rng, &KEYSPACES[..2])).or_default().push(op);
    }
    ops
}

/// Returns one or two writes, perhaps with a read and a condition. `seen` is an earlier version.
pub(super) fn update(rng: &mut Rng, number: usize, seen: Option<Version>) -> Ops {
    let count = rng.below(2);
    let mut ops = reads(rng, count);
    let condition = match (rng.below(10), seen) {
        (0, _) => Some(KeyOp::Expect { key: pick(rng, &REGISTERS).into(), value: None }),
        (1, Some(Version(since))) => {
            Some(KeyOp::Unchanged { key: any_key(rng), is_prefix: false, since, bounds: Default::default() })
        }
        (2, Some(Version(since))) => Some(KeyOp::Unchanged {
            key: pick(rng, &PREFIXES).into(),
            is_prefix: true,
            since,
            bounds: Default::default(),
        }),
        _ => None,
    };
    let write = |rng: &mut Rng| match rng.below(5) {
        0 | 1 => add(pick(rng, &COUNTERS), pick(rng, &[-2, 1, 3])),
        kind => KeyOp::Put {
            key: pick(rng, &REGISTERS).into(),
            value: (kind > 2).then(|| number.to_string().into()),
            ttl: None,
        },
    };
    for op in [condition, Some(write(rng)), rng.chance(1, 2).then(|| write(rng))].into_iter().flatten() {
        ops.entry(pick(rng, &KEYSPACES[..2])).or_default().push(op);
    }
    ops
}

/// Returns a transaction that only reads its second keyspace, and one that changes what it has read.
///
/// The second must get the higher version, although its group's clock may be behind the first one's commit.
pub(super) fn read_and_overwrite(rng: &mut Rng) -> (Ops, Ops) {
    let [written, read, _] = KEYSPACES;
    let key = pick(rng, &COUNTERS);
    let first = [(written, vec![add(pick(rng, &COUNTERS), 1)]), (read, vec![KeyOp::Get { key: key.into() }])];
    (first.into(), [(read, vec![add(key, 1)])].into())
}

/// Returns a saga that adds to the first and the last counter in one step.
pub(super) fn saga(must_fail: bool) -> Request {
    let both =
        |by: i64| json!([{"add": {"key": COUNTERS[0], "by": by}}, {"add": {"key": COUNTERS[3], "by": by}}]);
    let check = json!([{"expect": {"key": "c9", "value": must_fail.then_some("never")}}]);
    let step = |name: &str, action: serde_json::Value, undo: serde_json::Value| Step {
        name: name.into(),
        service: ORDERS.into(),
        action: json!({"ops": action}),
        compensation: Some(json!({"ops": undo})),
        ..Step::default()
    };
    let check = Step { after: vec!["add".into()], ..step("check", check, json!([{"get": {"key": "c9"}}])) };
    Request::post(
        "/v1/sagas",
        &SagaRequest {
            name: "count".into(),
            steps: vec![step("add", both(1), both(-1)), check],
            order: None,
        },
    )
}

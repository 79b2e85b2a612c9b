//! The requests of the clients.

use bytes::Bytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_keyspaces::transactions::{Branch, Transaction, Work};
use synod_keyspaces::{IdempotencyKey, KeyspaceId, Label, Version};
use synod_protocols::commit::KeyOp;
use synod_protocols::saga::{Plan, Step};
use synod_protocols::{NodeId, Rng, Wire};

/// The replay covers the first two. The third has sagas and requests without a key, whose versions may stay
/// unknown.
pub(super) const KEYSPACES: [&str; 3] = ["left", "right", ORDERS];

pub(super) const ORDERS: &str = "orders";

/// Keys that always exist, with a number.
pub(super) const COUNTERS: [&str; 4] = ["a0", "b0", "c0", "d0"];

/// Keys that come and go.
pub(super) const REGISTERS: [&str; 6] = ["a1", "b", "b1", "c1", "c2", "d1"];

const PREFIXES: [&str; 3] = ["", "b", "c"];

const TIMEOUT: Duration = Duration::from_millis(600);

/// Operations by keyspace.
pub(super) type Ops = BTreeMap<&'static str, Vec<KeyOp>>;

pub(super) fn pick<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize].clone()
}

pub(super) fn any_key(rng: &mut Rng) -> String {
    pick(rng, &[&COUNTERS[..], &REGISTERS].concat()).into()
}

pub(super) fn transaction(ops: &Ops) -> Transaction {
    let branch = |(name, ops): (&&str, &Vec<KeyOp>)| Branch {
        participant: (*name).into(),
        work: Work::Keys(ops.clone()),
    };
    Transaction::new(ops.iter().map(branch).collect(), TIMEOUT)
}

pub(super) fn key(number: usize) -> Option<IdempotencyKey> {
    Some(IdempotencyKey::new(number.to_string().into(), Bytes::new()))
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
        (1, Some(Version(since))) => Some(KeyOp::Unchanged { key: any_key(rng), is_prefix: false, since }),
        (2, Some(Version(since))) => {
            Some(KeyOp::Unchanged { key: pick(rng, &PREFIXES).into(), is_prefix: true, since })
        }
        _ => None,
    };
    let write = |rng: &mut Rng| match rng.below(5) {
        0 | 1 => add(pick(rng, &COUNTERS), pick(rng, &[-2, 1, 3])),
        kind => KeyOp::Put {
            key: pick(rng, &REGISTERS).into(),
            value: (kind > 2).then(|| number.to_string().into()),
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
pub(super) fn saga(number: usize, orders: KeyspaceId, must_fail: bool, guard: Bytes) -> Plan {
    let both =
        |by: i64| json!([{"add": {"key": COUNTERS[0], "by": by}}, {"add": {"key": COUNTERS[3], "by": by}}]);
    let check = json!([{"expect": {"key": "c9", "value": must_fail.then_some("never")}}]);
    let step = |name, action: &serde_json::Value, undo: serde_json::Value| {
        Step::new(name, NodeId(orders.0), Bytes::from(action.to_string()), Bytes::from(undo.to_string()))
    };
    let steps = vec![step("add", &both(1), both(-1)), step("check", &check, json!([])).after(&["add"])];
    Plan { steps, label: Label { key: key(number), guard, ..Label::default() }.to_bytes() }
}

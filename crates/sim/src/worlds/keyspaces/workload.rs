//! The requests of the clients.

use super::invariants::{COUNTERS, OpenRead, SAGA, SAGA_COUNTER, UPDATE, Updates, View};
use super::member::ClientRequest;
use super::{KEYSPACES, cluster_of, shop};
use bytes::Bytes;
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::reads::Keys;
use synod_keyspaces::transactions::{Branch, Request, RouteChoice, SagaRequest, Transaction, Work};
use synod_keyspaces::writes::Put;
use synod_keyspaces::{IdempotencyKey, KeyspaceId, Label, Model, Version};
use synod_protocols::commit::KeyOp;
use synod_protocols::saga::{Intervention, Plan, SagaId, Step};
use synod_protocols::{NodeId, Rng, Wire};

/// Time after which a transaction is aborted.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of the latest updates among which a read of one key chooses.
const RECENT: u64 = 4;

/// A client, with a session for each keyspace.
#[derive(Default)]
pub(super) struct Client {
    pub(super) sessions: [Session; KEYSPACES.len()],
    /// The request that follows at once, without a pause.
    pub(super) follow_up: Option<FollowUp>,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) token: Option<String>,
    pub(super) seen: View,
}

pub(super) enum FollowUp {
    /// Send the same request again.
    Repeat(Box<Operation>),
    /// Add 1 to the first counter of a keyspace, if that still has the value of this snapshot.
    Increment(Snapshot),
    /// Read the update with this number, which has just committed.
    Read(usize),
    Cancel {
        cluster: usize,
        saga: SagaId,
    },
}

/// The content of a keyspace at a version.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) keyspace: usize,
    pub(super) version: Version,
    pub(super) pairs: Vec<(Bytes, Bytes)>,
}

/// A request, the cluster that it goes to, and what its answer means.
#[derive(Clone)]
pub(super) struct Operation {
    pub(super) cluster: usize,
    pub(super) request: ClientRequest,
    pub(super) purpose: Purpose,
    /// Number of earlier attempts with the same idempotency key. Each of them may take effect.
    pub(super) repeats: u32,
}

impl Operation {
    fn new(cluster: usize, request: ClientRequest, purpose: Purpose) -> Operation {
        Operation { cluster, request, purpose, repeats: 0 }
    }

    pub(super) fn has_key(&self) -> bool {
        match self.purpose {
            Purpose::Update(number) => key("update", number).is_some(),
            Purpose::Saga(number) => key("saga", number).is_some(),
            _ => false,
        }
    }
}

#[derive(Clone)]
pub(super) enum Purpose {
    Read(OpenRead),
    /// A snapshot of both keyspaces of a cluster.
    Audit(Box<[OpenRead; 2]>),
    /// A page of an earlier snapshot, which must have these pairs.
    Reread(Vec<(Bytes, Bytes)>),
    /// The update with this number.
    Update(usize),
    /// The saga with this number.
    Saga(usize),
    Cancel,
}

impl Client {
    /// Reads a page, a counter or a recent update, at any level that the keyspace supports.
    pub(super) fn random_read(&self, rng: &mut Rng, updates: &Updates) -> Operation {
        let recent = updates.len().checked_sub(1 + rng.below(RECENT) as usize);
        let (keyspace, keys) = match (rng.below(3), recent) {
            (0, Some(update)) => (*pick(rng, updates.keyspaces_of(update)), update_key(update)),
            (1, _) => (any_keyspace(rng), Keys::One((*pick(rng, &COUNTERS[..2])).into())),
            _ => (any_keyspace(rng), everything()),
        };
        let supported = Model::ALL.into_iter().filter(|level| KEYSPACES[keyspace].1.is_at_least(*level));
        let level = *pick(rng, &supported.collect::<Vec<_>>());
        self.read(updates, keyspace, level, keys)
    }

    pub(super) fn follow(&self, follow_up: FollowUp, rng: &mut Rng, updates: &mut Updates) -> Operation {
        match follow_up {
            FollowUp::Repeat(operation) => Operation { repeats: operation.repeats + 1, ..*operation },
            FollowUp::Increment(snapshot) => transaction(rng, updates, Some(snapshot)),
            FollowUp::Read(update) => {
                let keyspace = *pick(rng, updates.keyspaces_of(update));
                self.read(updates, keyspace, KEYSPACES[keyspace].1, update_key(update))
            }
            FollowUp::Cancel { cluster, saga } => {
                let request = ClientRequest::Host(Request::Saga(SagaRequest::Intervene {
                    saga,
                    by: String::new(),
                    what: Intervention::Cancel,
                }));
                Operation::new(cluster, request, Purpose::Cancel)
            }
        }
    }

    pub(super) fn write(&self, rng: &mut Rng, updates: &mut Updates) -> Operation {
        let keyspace = any_keyspace(rng);
        let number = updates.begin(vec![keyspace], None);
        let put = Put { key: format!("{UPDATE}{number}").into(), value: Some("1".into()), condition: None };
        let token = self.sessions[keyspace].token.clone();
        let request = ClientRequest::Write {
            keyspace: KEYSPACES[keyspace].0,
            puts: vec![put],
            key: key("update", number),
            token,
        };
        Operation::new(cluster_of(keyspace), request, Purpose::Update(number))
    }

    fn read(&self, updates: &Updates, keyspace: usize, level: Model, keys: Keys) -> Operation {
        let purpose = Purpose::Read(updates.begin_read(keyspace, level, keys.clone()));
        let token = self.sessions[keyspace].token.clone();
        let request = ClientRequest::Read { keyspace: KEYSPACES[keyspace].0, level, keys, at: None, token };
        Operation::new(cluster_of(keyspace), request, purpose)
    }
}

/// Returns the idempotency key of an update or a saga. Three in four have one.
fn key(kind: &str, number: usize) -> Option<IdempotencyKey> {
    (!number.is_multiple_of(4)).then(|| IdempotencyKey::new(format!("{kind}{number}").into(), Bytes::new()))
}

/// Creates a transaction on one to three keyspaces. Its coordinator may be in the other cluster. With a
/// snapshot, it computes the new value of a counter from that.
pub(super) fn transaction(rng: &mut Rng, updates: &mut Updates, snapshot: Option<Snapshot>) -> Operation {
    let mut keyspaces: Vec<usize> = (0..rng.between(1, 3)).map(|_| any_keyspace(rng)).collect();
    keyspaces[0] = snapshot.as_ref().map_or(keyspaces[0], |snapshot| snapshot.keyspace);
    keyspaces.sort_unstable();
    keyspaces.dedup();
    let counter = *pick(rng, &COUNTERS[..2]);
    let is_prefix = rng.chance(1, 2);
    let number = updates.begin(keyspaces.clone(), Some(counter));
    let branch = |keyspace: usize| {
        let mut ops = match snapshot.as_ref().filter(|snapshot| snapshot.keyspace == keyspace) {
            None => vec![KeyOp::Add { key: counter.into(), by: 1, at_least: None }],
            Some(Snapshot { version, pairs, .. }) => {
                let next = super::invariants::counter(pairs, counter).unwrap_or(0) + 1;
                let unchanged = KeyOp::Unchanged { key: counter.into(), is_prefix, since: version.0 };
                vec![unchanged, KeyOp::Put { key: counter.into(), value: Some(next.to_string().into()) }]
            }
        };
        ops.push(KeyOp::Put { key: format!("{UPDATE}{number}"), value: Some("1".into()) });
        Branch { participant: KEYSPACES[keyspace].0.into(), work: Work::Keys(ops) }
    };
    let branches = keyspaces.into_iter().map(branch).collect();
    let route = *pick(rng, &[RouteChoice::Auto, RouteChoice::TwoPhase]);
    let key = key("update", number);
    let request = Request::Run(Transaction { route, key, ..Transaction::new(branches, TRANSACTION_TIMEOUT) });
    Operation::new(rng.below(2) as usize, ClientRequest::Host(request), Purpose::Update(number))
}

/// Creates a transaction that scans both keyspaces of a cluster.
pub(super) fn audit(cluster: usize, updates: &Updates) -> Operation {
    let keyspaces = [2 * cluster, 2 * cluster + 1];
    let scan =
        || Work::Keys(vec![KeyOp::Scan { prefix: String::new(), after: String::new(), limit: u64::MAX }]);
    let branches =
        keyspaces.map(|keyspace| Branch { participant: KEYSPACES[keyspace].0.into(), work: scan() });
    let request = Request::Run(Transaction::new(branches.into(), TRANSACTION_TIMEOUT));
    let reads = keyspaces.map(|keyspace| updates.begin_read(keyspace, Model::Linearizable, everything()));
    Operation::new(cluster, ClientRequest::Confirmed(request), Purpose::Audit(reads.into()))
}

/// Reads a page of one of the latest snapshots again.
pub(super) fn reread(rng: &mut Rng, snapshots: &[Snapshot]) -> Option<Operation> {
    let snapshot = &snapshots[snapshots.len().checked_sub(1 + rng.below(2 * RECENT) as usize)?];
    let first = rng.below(snapshot.pairs.len() as u64 + 1) as usize;
    let max = rng.between(1, 20) as usize;
    let after = first.checked_sub(1).map(|last| snapshot.pairs[last].0.clone()).unwrap_or_default();
    let keys = Keys::Page { prefix: Bytes::new(), after, max };
    let at = Some(snapshot.version);
    let keyspace = KEYSPACES[snapshot.keyspace].0;
    let request = ClientRequest::Read { keyspace, level: Model::Sequential, keys, at, token: None };
    let expected = snapshot.pairs[first..].iter().take(max).cloned().collect();
    Some(Operation::new(cluster_of(snapshot.keyspace), request, Purpose::Reread(expected)))
}

/// Creates a saga with a step at each of the two keyspaces of a cluster, and one at its shop between them. A
/// step at a keyspace puts the saga's key and adds 1 to the counter. Its compensation subtracts the step's
/// output. If `must_fail`, the last step is refused.
pub(super) fn saga(
    cluster: usize,
    [first, second, shop]: [KeyspaceId; 3],
    number: usize,
    must_fail: bool,
) -> Operation {
    let label = Label { key: key("saga", number), ..Label::default() }.to_bytes();
    let key = format!("{SAGA}{number}");
    let work = |ops: Value| Bytes::from(ops.to_string());
    let step = |name: &str, keyspace: KeyspaceId, after: Option<&str>| {
        let expected = Some("never").filter(|_| must_fail && after.is_some());
        let action = json!([
            {"expect": {"key": "nothing", "value": expected}},
            {"put": {"key": key, "value": "1"}},
            {"get": {"key": key}},
            {"add": {"key": SAGA_COUNTER, "by": 1}},
        ]);
        let by = format!("-${{{name}/0}}");
        let compensation = json!([{"delete": {"key": key}}, {"add": {"key": SAGA_COUNTER, "by": by}}]);
        Step::new(name, NodeId(keyspace.0), work(action), work(compensation)).after(after.as_slice())
    };
    let pay = shop::step(NodeId(shop.0)).after(&["first"]);
    let steps = vec![step("first", first, None), pay, step("second", second, Some("pay"))];
    let request = ClientRequest::Host(Request::Saga(SagaRequest::Begin(Plan { steps, label })));
    Operation::new(cluster, request, Purpose::Saga(number))
}

/// Returns the page that contains all keys of a keyspace.
pub(super) fn everything() -> Keys {
    Keys::Page { prefix: Bytes::new(), after: Bytes::new(), max: usize::MAX }
}

fn update_key(number: usize) -> Keys {
    Keys::One(format!("{UPDATE}{number}").into())
}

fn any_keyspace(rng: &mut Rng) -> usize {
    rng.below(KEYSPACES.len() as u64) as usize
}

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[rng.below(all.len() as u64) as usize]
}

//! The requests of the clients.

use super::invariants::{COUNTERS, OpenRead, SAGA, SAGA_COUNTER, UPDATE, Updates, View};
use super::{KEYSPACES, shop, site_of};
use crate::script::dice::pick;
use crate::workloads::http::{self, PAGE_MAX, Request};
use bytes::Bytes;
use serde_json::json;
use synod_api::keyspaces::Write;
use synod_api::sagas::{SagaRequest, Step};
use synod_api::transactions::{RouteChoice, TransactionRequest};
use synod_keyspaces::reads::Keys;
use synod_keyspaces::{Model, Version};
use synod_protocols::Rng;
use synod_protocols::commit::KeyOp;
use synod_protocols::saga::SagaId;

/// Time after which a transaction is aborted.
const TIMEOUT_MS: u64 = 1_000;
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
    /// Applied index of the member that has returned the token.
    pub(super) index: synod_protocols::log::Index,
}

pub(super) enum FollowUp {
    /// Send the same request again.
    Repeat(Box<Operation>),
    /// Add 1 to the first counter of a keyspace, if that still has the value of this snapshot.
    Increment(Snapshot),
    /// Read the update with this number, which has just committed.
    Read(usize),
    Cancel {
        site: usize,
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

/// A request, the site that it goes to, and what its answer means.
#[derive(Clone)]
pub(super) struct Operation {
    pub(super) site: usize,
    pub(super) request: Request,
    pub(super) purpose: Purpose,
    /// Number of earlier attempts with the same idempotency key. Each of them may take effect.
    pub(super) repeats: u32,
}

impl Operation {
    fn new(site: usize, request: Request, purpose: Purpose) -> Operation {
        Operation { site, request, purpose, repeats: 0 }
    }

    pub(super) fn has_key(&self) -> bool {
        self.request.headers.idempotency_key.is_some()
    }
}

#[derive(Clone)]
pub(super) enum Purpose {
    Read(OpenRead),
    /// A snapshot of both keyspaces of a site.
    Audit(Box<[OpenRead; 2]>),
    /// A page of an earlier snapshot, which must have these pairs.
    Reread(Snapshot),
    /// The update with this number.
    Update(usize),
    /// The saga with this number.
    Saga(usize),
    Cancel(SagaId),
}

impl Client {
    /// Reads a page, a counter or a recent update, at any level that the keyspace supports.
    pub(super) fn random_read(&self, rng: &mut Rng, updates: &Updates) -> Operation {
        let recent = updates.len().checked_sub(1 + rng.below(RECENT) as usize);
        let (keyspace, keys) = match (rng.below(3), recent) {
            (0, Some(update)) => (pick(rng, updates.keyspaces_of(update)), update_key(update)),
            (1, _) => (any_keyspace(rng), Keys::One((pick(rng, &COUNTERS[..2])).into())),
            _ => (any_keyspace(rng), everything()),
        };
        let supported = Model::ALL.into_iter().filter(|level| KEYSPACES[keyspace].1.is_at_least(*level));
        let level = pick(rng, &supported.collect::<Vec<_>>());
        self.read(updates, keyspace, level, keys)
    }

    pub(super) fn follow(&self, follow_up: FollowUp, rng: &mut Rng, updates: &mut Updates) -> Operation {
        match follow_up {
            FollowUp::Repeat(operation) => Operation { repeats: operation.repeats + 1, ..*operation },
            FollowUp::Increment(snapshot) => transaction(rng, updates, Some(snapshot)),
            FollowUp::Read(update) => {
                let keyspace = pick(rng, updates.keyspaces_of(update));
                self.read(updates, keyspace, KEYSPACES[keyspace].1, update_key(update))
            }
            FollowUp::Cancel { site, saga } => Operation::new(
                site,
                Request::new("POST", format!("/v1/sagas/{saga}/cancel")),
                Purpose::Cancel(saga),
            ),
        }
    }

    pub(super) fn write(&self, rng: &mut Rng, updates: &mut Updates) -> Operation {
        let keyspace = any_keyspace(rng);
        let number = updates.begin(vec![keyspace], None);
        let put = Write { key: Some(format!("{UPDATE}{number}").into()), ..Write::put("1") };
        let mut request = Request::write(KEYSPACES[keyspace].0, vec![put]).with_key(key("update", number));
        request.headers.session.clone_from(&self.sessions[keyspace].token);
        Operation::new(site_of(keyspace), request, Purpose::Update(number))
    }

    fn read(&self, updates: &Updates, keyspace: usize, level: Model, keys: Keys) -> Operation {
        let purpose = Purpose::Read(updates.begin_read(keyspace, level, keys.clone()));
        let mut request = Request::read(KEYSPACES[keyspace].0, &keys, None);
        request.headers.consistency = Some(level.to_string());
        request.headers.session.clone_from(&self.sessions[keyspace].token);
        Operation::new(site_of(keyspace), request, purpose)
    }
}

/// Returns the idempotency key of an update or a saga. Three in four have one.
fn key(kind: &str, number: usize) -> Option<String> {
    (!number.is_multiple_of(4)).then(|| format!("{kind}{number}"))
}

/// Creates a transaction on one to three keyspaces. Its coordinator may be in the other site. With a
/// snapshot, it computes the new value of a counter from that.
pub(super) fn transaction(rng: &mut Rng, updates: &mut Updates, snapshot: Option<Snapshot>) -> Operation {
    let mut keyspaces: Vec<usize> = (0..rng.between(1, 3)).map(|_| any_keyspace(rng)).collect();
    keyspaces[0] = snapshot.as_ref().map_or(keyspaces[0], |snapshot| snapshot.keyspace);
    keyspaces.sort_unstable();
    keyspaces.dedup();
    let counter = pick(rng, &COUNTERS[..2]);
    let is_prefix = rng.chance(1, 2);
    let number = updates.begin(keyspaces.clone(), Some(counter));
    let branch = |keyspace: usize| {
        let mut ops = match snapshot.as_ref().filter(|snapshot| snapshot.keyspace == keyspace) {
            None => vec![KeyOp::Add { key: counter.into(), by: 1, at_least: None }],
            Some(Snapshot { version, pairs, .. }) => {
                let next = super::invariants::counter(pairs, counter).unwrap_or(0) + 1;
                let unchanged = KeyOp::Unchanged {
                    key: counter.into(),
                    is_prefix,
                    since: version.0,
                    bounds: Default::default(),
                };
                vec![
                    unchanged,
                    KeyOp::Put { key: counter.into(), value: Some(next.to_string().into()), ttl: None },
                ]
            }
        };
        ops.push(KeyOp::Put { key: format!("{UPDATE}{number}"), value: Some("1".into()), ttl: None });
        (KEYSPACES[keyspace].0, ops)
    };
    let asked = http::transaction(keyspaces.into_iter().map(branch), TIMEOUT_MS);
    let route = pick(rng, &[RouteChoice::Auto, RouteChoice::TwoPhase]);
    let request = Request::run(&TransactionRequest { route, ..asked }).with_key(key("update", number));
    Operation::new(rng.below(2) as usize, request, Purpose::Update(number))
}

/// Creates a transaction that scans both keyspaces of a site.
pub(super) fn audit(site: usize, updates: &Updates) -> Operation {
    let keyspaces = [2 * site, 2 * site + 1];
    let scan = KeyOp::Scan { prefix: String::new(), after: String::new(), limit: PAGE_MAX as u64 };
    let request = Request::run(&http::transaction(
        keyspaces.map(|it| (KEYSPACES[it].0, vec![scan.clone()])),
        TIMEOUT_MS,
    ));
    let reads = keyspaces.map(|keyspace| updates.begin_read(keyspace, Model::Linearizable, everything()));
    Operation::new(site, request, Purpose::Audit(reads.into()))
}

/// Reads a page of one of the latest snapshots again.
pub(super) fn reread(rng: &mut Rng, snapshots: &[Snapshot]) -> Option<Operation> {
    let snapshot = &snapshots[snapshots.len().checked_sub(1 + rng.below(2 * RECENT) as usize)?];
    let first = rng.below(snapshot.pairs.len() as u64 + 1) as usize;
    let max = rng.between(1, 20) as usize;
    let after = first.checked_sub(1).map(|last| snapshot.pairs[last].0.clone()).unwrap_or_default();
    let keys = Keys::Page { prefix: Bytes::new(), after, max, since: None };
    let at = Some(snapshot.version);
    let keyspace = KEYSPACES[snapshot.keyspace].0;
    let mut request = Request::read(keyspace, &keys, at);
    request.headers.consistency = Some(Model::Sequential.to_string());
    let expected =
        Snapshot { pairs: snapshot.pairs[first..].iter().take(max).cloned().collect(), ..*snapshot };
    Some(Operation::new(site_of(snapshot.keyspace), request, Purpose::Reread(expected)))
}

/// Creates a saga with a step at each of the two keyspaces of a site, and one at its shop between them. A
/// step at a keyspace puts the saga's key and adds 1 to the counter. Its compensation subtracts the step's
/// output. If `must_fail`, the last step is refused.
pub(super) fn saga(site: usize, number: usize, must_fail: bool) -> Operation {
    let idempotency_key = key("saga", number);
    let key = format!("{SAGA}{number}");

    let step = |name: &str, keyspace: usize, after: Option<&str>| {
        let expected = (must_fail && after.is_some()).then_some("never");
        let action = json!([
            {"expect": {"key": "nothing", "value": expected}},
            {"put": {"key": key, "value": "1"}},
            {"get": {"key": key}},
            {"add": {"key": SAGA_COUNTER, "by": 1}},
        ]);
        let by = json!({"output": format!("{name}/0"), "negated": true});
        let compensation = json!([{"delete": {"key": key}}, {"add": {"key": SAGA_COUNTER, "by": by}}]);
        Step {
            name: name.into(),
            service: KEYSPACES[keyspace].0.into(),
            action: json!({"ops": action}),
            compensation: Some(json!({"ops": compensation})),
            after: after.into_iter().map(Into::into).collect(),
            ..Step::default()
        }
    };
    let pay = Step { after: vec!["first".into()], ..shop::step(site) };
    let steps = vec![step("first", 2 * site, None), pay, step("second", 2 * site + 1, Some("pay"))];
    let request = Request::post("/v1/sagas", &SagaRequest { name: "order".into(), steps, order: None })
        .with_key(idempotency_key);
    Operation::new(site, request, Purpose::Saga(number))
}

/// Returns the page that contains all keys of a keyspace.
pub(super) fn everything() -> Keys {
    Keys::Page { prefix: Bytes::new(), after: Bytes::new(), max: PAGE_MAX, since: None }
}

fn update_key(number: usize) -> Keys {
    Keys::One(format!("{UPDATE}{number}").into())
}

fn any_keyspace(rng: &mut Rng) -> usize {
    rng.below(KEYSPACES.len() as u64) as usize
}

//! The requests of the clients.

use super::invariants::{COUNTERS, OpenRead, SAGA, SAGA_COUNTER, UPDATE, Updates, View};
use super::member::ClientRequest;
use super::{KEYSPACES, cluster_of};
use bytes::Bytes;
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::reads::Keys;
use synod_keyspaces::transactions::{Branch, Request, RouteChoice, SagaRequest, Work, saga_work};
use synod_keyspaces::writes::Put;
use synod_keyspaces::{KeyspaceId, Model};
use synod_protocols::commit::KeyOp;
use synod_protocols::saga::{Plan, SagaId, Step};
use synod_protocols::{NodeId, Rng};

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

#[derive(Clone, Copy)]
pub(super) enum FollowUp {
    /// Read the update with this number, which has just committed.
    Read(usize),
    Cancel {
        cluster: usize,
        saga: SagaId,
    },
}

/// A request, the cluster that it goes to, and what its answer means.
pub(super) struct Operation {
    pub(super) cluster: usize,
    pub(super) request: ClientRequest,
    pub(super) purpose: Purpose,
}

pub(super) enum Purpose {
    Read(OpenRead),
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

    pub(super) fn follow(&self, follow_up: FollowUp, rng: &mut Rng, updates: &Updates) -> Operation {
        match follow_up {
            FollowUp::Read(update) => {
                let keyspace = *pick(rng, updates.keyspaces_of(update));
                self.read(updates, keyspace, KEYSPACES[keyspace].1, update_key(update))
            }
            FollowUp::Cancel { cluster, saga } => {
                let request = ClientRequest::Host(Request::Saga(SagaRequest::Cancel(saga)));
                Operation { cluster, request, purpose: Purpose::Cancel }
            }
        }
    }

    pub(super) fn write(&self, rng: &mut Rng, updates: &mut Updates) -> Operation {
        let keyspace = any_keyspace(rng);
        let number = updates.begin(vec![keyspace], None);
        let put = Put { key: format!("{UPDATE}{number}").into(), value: Some("1".into()), condition: None };
        let token = self.sessions[keyspace].token.clone();
        let request = ClientRequest::Write { keyspace: KEYSPACES[keyspace].0, puts: vec![put], token };
        Operation { cluster: cluster_of(keyspace), request, purpose: Purpose::Update(number) }
    }

    fn read(&self, updates: &Updates, keyspace: usize, level: Model, keys: Keys) -> Operation {
        let purpose = Purpose::Read(updates.begin_read(keyspace, level, keys.clone()));
        let token = self.sessions[keyspace].token.clone();
        let request = ClientRequest::Read { keyspace: KEYSPACES[keyspace].0, level, keys, token };
        Operation { cluster: cluster_of(keyspace), request, purpose }
    }
}

/// Creates a transaction on one to three keyspaces. Its coordinator may be in the other cluster.
pub(super) fn transaction(rng: &mut Rng, updates: &mut Updates) -> Operation {
    let mut keyspaces: Vec<usize> = (0..rng.between(1, 3)).map(|_| any_keyspace(rng)).collect();
    keyspaces.sort_unstable();
    keyspaces.dedup();
    let counter = *pick(rng, &COUNTERS[..2]);
    let number = updates.begin(keyspaces.clone(), Some(counter));
    let ops = vec![
        KeyOp::Add { key: counter.into(), by: 1, at_least: None },
        KeyOp::Put { key: format!("{UPDATE}{number}"), value: Some("1".into()) },
    ];
    let branch =
        |keyspace: usize| Branch { participant: KEYSPACES[keyspace].0.into(), work: Work::Keys(ops.clone()) };
    let branches = keyspaces.into_iter().map(branch).collect();
    let request = Request::Run { branches, route: RouteChoice::Auto, timeout: TRANSACTION_TIMEOUT };
    Operation {
        cluster: rng.below(2) as usize,
        request: ClientRequest::Host(request),
        purpose: Purpose::Update(number),
    }
}

/// Creates a saga with a step at each of the two keyspaces of a cluster. A step puts the saga's key and adds
/// 1 to the counter. Its compensation subtracts the step's output. If `must_fail`, the second one is refused.
pub(super) fn saga(cluster: usize, keyspaces: [KeyspaceId; 2], number: usize, must_fail: bool) -> Operation {
    let key = format!("{SAGA}{number}");
    let work = |ops: Value| saga_work("simulated", "", ops.to_string().into());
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
        Step {
            name: name.into(),
            service: NodeId(keyspace.0),
            action: work(action),
            compensation: Some(work(compensation)),
            after: after.into_iter().map(String::from).collect(),
            is_pivot: false,
            waits_for_person: false,
        }
    };
    let steps = vec![step("first", keyspaces[0], None), step("second", keyspaces[1], Some("first"))];
    let request = ClientRequest::Host(Request::Saga(SagaRequest::Begin(Plan { steps })));
    Operation { cluster, request, purpose: Purpose::Saga(number) }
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

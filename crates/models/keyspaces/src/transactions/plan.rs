//! Validation of a transaction, and choice between a single log entry and two-phase commit.

use super::{BadRequest, HostError, PARTICIPANTS_MAX, Problem, Trial, participant_name};
use crate::{
    ExternalParticipant, IdempotencyKey, KEY_BYTES_MAX, KeyspaceId, Limit, Limits, Model, Registry, Route,
    Version,
};
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use std::time::Duration;
use synod_protocols::commit::KeyOp;
use synod_protocols::saga::Plan;
use synod_protocols::{NodeId, Wire};
use synod_replica::model::{RANGE_COST_MIN, VALUE_COST_MIN};

/// Estimated cost of writing a key.
const PUT_COST: u64 = 5;

/// A client's transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The work.
    pub branches: Vec<Branch>,
    /// The requested way to run it.
    pub route: RouteChoice,
    /// Time after which it is aborted, including the waits for locks. It is shortened to
    /// [`Limits::timeout_max`].
    pub timeout: Duration,
    /// Version to read, for a transaction that only reads keyspaces of this cluster. `None` for the current
    /// one.
    pub at: Option<Version>,
    /// Key or order under which its outcome is stored.
    pub key: Option<IdempotencyKey>,
    /// Other [ids](IdempotencyKey::id) under which an earlier attempt may have stored its outcome. The caller
    /// has not found one in this group, but the transaction's home may be another.
    pub former_ids: Vec<Bytes>,
    /// The [condition](synod_replica::model::DataModel::guard) of a sequencer. Empty without one.
    pub guard: Bytes,
    /// Name of the user or the host that other groups charge for their part of the work. Empty if unknown.
    pub client: String,
    /// A saga that begins if and only if the transaction commits. It needs the first group and cluster
    /// version 4, and its [`Label`](crate::Label) has no key.
    pub saga: Option<Plan>,
}

impl Transaction {
    /// Creates a transaction that takes the cheapest route, without a key.
    pub fn new(branches: Vec<Branch>, timeout: Duration) -> Transaction {
        Transaction {
            branches,
            route: RouteChoice::Auto,
            timeout,
            at: None,
            key: None,
            former_ids: Vec::new(),
            guard: Bytes::new(),
            client: String::new(),
            saga: None,
        }
    }

    /// Returns the reads of the transaction, if it returns values, writes nothing, or has operations on
    /// prefixes. Only the latter can pass deleted keys and old versions.
    pub fn trial(&self, registry: &Registry) -> Option<Trial> {
        let keys = self.branches.iter().map(|it| if let Work::Keys(ops) = &it.work { &ops[..] } else { &[] });
        let reads = |op: &KeyOp| op.is_prefix() || matches!(op, KeyOp::Get { .. });
        if !keys.clone().flatten().any(reads) && keys.flatten().any(KeyOp::writes) {
            return None;
        }
        let planned = plan(registry, self.clone(), &Limits::HIGHEST, usize::MAX).ok()?;
        let at = (planned.route == Route::Snapshot).then(|| self.at.unwrap_or(Version(u64::MAX)));
        let branches = planned.keys.into_iter().map(|(id, ops)| (KeyspaceId(id.0), ops)).collect();
        Some(Trial { branches, at, query: None })
    }

    /// Returns the minimum [cost](synod_replica::model::Reads) of the transaction, whatever its trial finds.
    pub fn cost(&self) -> u64 {
        let cost =
            |branch: &Branch| if let Work::Keys(ops) = &branch.work { cost_of(ops) } else { VALUE_COST_MIN };
        self.branches.iter().map(cost).sum()
    }

    /// True if the transaction executes an order, which is stored even if it writes nothing.
    pub fn is_order(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.order.is_some())
    }

    /// True if the transaction stores an order or a saga, which the first group keeps.
    pub(super) fn has_record(&self) -> bool {
        self.is_order() || self.saga.is_some()
    }

    /// True unless the transaction reads a snapshot, or its only writes are deletions of keys. Orders and
    /// sagas are data.
    pub fn adds_data(&self, registry: &Registry) -> bool {
        let mut deletes = false;
        for branch in &self.branches {
            let Work::Keys(ops) = &branch.work else { return true };
            if ops.iter().any(adds_data) {
                return true;
            }
            deletes |= ops.iter().any(KeyOp::writes);
        }
        self.has_record() || !deletes && !self.is_snapshot(registry)
    }

    /// True if the transaction only reads a snapshot of this cluster's keyspaces. It then stores nothing.
    pub fn is_snapshot(&self, registry: &Registry) -> bool {
        plan(registry, self.clone(), &Limits::HIGHEST, usize::MAX)
            .is_ok_and(|planned| planned.route == Route::Snapshot)
    }
}

/// A transaction's work at one participant.
#[derive(Clone, Debug)]
pub struct Branch {
    /// Name of a keyspace on the log, or of an external participant.
    pub participant: String,
    /// The work.
    pub work: Work,
}

/// Work for a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Operations on a keyspace, in this or another cluster.
    Keys(Vec<KeyOp>),
    /// Work for a database or an HTTP service, in its own format.
    Opaque(Bytes),
}

/// The requested way to run a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteChoice {
    /// The cheapest possible way.
    Auto,
    /// A single log entry. Refused if a cluster of one group could not do that. The route among several
    /// groups depends on their ranges, which move, so it never causes a refusal.
    OneEntry,
    /// Two-phase commit. A transaction on a single keyspace of this cluster still takes one log entry.
    TwoPhase,
}

/// A validated transaction.
#[derive(Debug)]
pub(super) struct Planned {
    /// Work on keyspaces, in this or another cluster.
    pub(super) keys: Vec<(NodeId, Vec<KeyOp>)>,
    pub(super) others: Vec<(NodeId, Bytes)>,
    pub(super) route: Route,
    /// True if a participant cannot decide alone.
    pub(super) needs_two_phases: bool,
    pub(super) guard: Bytes,
}

impl Planned {
    /// Returns the first key in the newest keyspace, if all participants are linearizable keyspaces of this
    /// cluster. They must all have work, because the drop of a keyspace does not wait for an empty branch.
    pub(super) fn anchor(&self, registry: &Registry) -> Option<(KeyspaceId, String)> {
        let model = |id: &NodeId| registry.keyspace_on_log(KeyspaceId(id.0)).map(|space| space.model);
        let has_ranges =
            |(id, ops): &(NodeId, Vec<KeyOp>)| model(id) == Some(Model::Linearizable) && !ops.is_empty();
        if !self.others.is_empty() || !self.keys.iter().all(has_ranges) {
            return None;
        }
        let (newest, ops) = self.keys.iter().max_by_key(|(id, _)| *id)?;
        Some((KeyspaceId(newest.0), ops.iter().map(KeyOp::key).min()?.to_owned()))
    }

    /// Returns the work without everything but its conditions on versions.
    pub(super) fn conditions(self, registry: &Registry) -> Planned {
        let mut keys = self.keys;
        keys.retain_mut(|(_, ops)| {
            ops.retain(|op| matches!(op, KeyOp::Unchanged { .. }));
            !ops.is_empty()
        });
        let is_local = keys.iter().all(|(id, _)| registry.keyspace_on_log(KeyspaceId(id.0)).is_some());
        let route = if is_local { Route::OneEntry } else { Route::TwoPhase };
        Planned { keys, others: Vec::new(), route, needs_two_phases: false, guard: self.guard }
    }

    /// Returns the ids and names of all participants.
    pub(super) fn participants(&self, registry: &Registry) -> Vec<(KeyspaceId, String)> {
        let ids = self.keys.iter().map(|(id, _)| *id).chain(self.others.iter().map(|(id, _)| *id));
        ids.map(|id| (KeyspaceId(id.0), participant_name(registry, id))).collect()
    }
}

/// Validates a transaction and chooses the route. `bytes_max` limits the work of one participant, and that of
/// one log entry.
pub(super) fn plan(
    registry: &Registry,
    asked: Transaction,
    limits: &Limits,
    bytes_max: usize,
) -> Result<Planned, HostError> {
    let has_record = asked.has_record();
    let Transaction { branches, route: choice, timeout, at, guard, .. } = asked;
    if timeout.is_zero() {
        return Err(HostError::refused(Problem::Timeout, "the timeout is zero: use at least 1 ms"));
    }
    let mut keys = LiteMap::<NodeId, Vec<KeyOp>>::new();
    let mut others = LiteMap::new();
    let mut external = None;
    let mut needs_two_phases = false;
    for Branch { participant, work } in branches {
        let (id, kind) = find(registry, &participant)?;
        let wrong = |code, why: &str| Err(HostError::refused(code, format!("`{participant}` {why}")));
        match (kind, work) {
            (None | Some(ExternalKind::RemoteKeyspace), Work::Keys(ops)) => {
                keys.entry(id).or_default().extend(ops)
            }
            (None | Some(ExternalKind::RemoteKeyspace), Work::Opaque(_)) => {
                return wrong(
                    Problem::WrongWork,
                    "is a keyspace: use put, delete, get, scan, expect, unchanged and add",
                );
            }
            (Some(ExternalKind::Http { is_two_phase: false }), _) => {
                let why = "is an HTTP service for sagas only: use a saga, or register it with `two-phase`";
                return wrong(Problem::WrongWork, why);
            }
            (_, Work::Keys(_)) => {
                return wrong(Problem::WrongWork, "is not a keyspace: send work in its own format");
            }
            (_, Work::Opaque(work)) => {
                if others.insert(id, work).is_some() {
                    return wrong(Problem::Twice, "is named twice: put all of its work into one branch");
                }
            }
        }
        needs_two_phases |= matches!(kind, Some(ExternalKind::Http { .. }));
        external = external.or(kind.map(|_| participant));
    }
    if keys.values().all(Vec::is_empty) && others.is_empty() && !has_record {
        let why = "the transaction is empty: name at least one participant and its work".to_owned();
        return Err(HostError::refused(Problem::Empty, why));
    }
    let fits = check_size(limits, bytes_max, &keys, &others)? <= bytes_max;
    let only_reads = keys.values().flatten().all(|op| !op.writes() && !matches!(op, KeyOp::Unchanged { .. }));
    let route = match (external, choice) {
        (Some(name), RouteChoice::OneEntry) => {
            let why = format!("`{name}` is not on this cluster's log: use two-phase commit or a saga");
            return Err(HostError::refused(Problem::Apart, why));
        }
        (Some(_), _) => Route::TwoPhase,
        (None, RouteChoice::TwoPhase) if keys.len() > 1 => Route::TwoPhase,
        (None, _) if only_reads && guard.is_empty() && !has_record => Route::Snapshot,
        (None, _) if fits => Route::OneEntry,
        (None, RouteChoice::OneEntry) => {
            let why = format!("the work has more than {bytes_max} bytes: split it");
            return Err(HostError::TooLarge(Limit::RequestSize, why));
        }
        (None, _) => Route::TwoPhase,
    };
    if at.is_some() && route != Route::Snapshot {
        let why =
            "`at` needs a transaction that only reads keyspaces of this cluster: to write, use `unchanged`";
        return Err(HostError::refused(Problem::At, why));
    }
    Ok(Planned {
        keys: keys.into_iter().collect(),
        others: others.into_iter().collect(),
        route,
        needs_two_phases,
        guard,
    })
}

/// Returns the [cost](Transaction::cost) of the operations on one keyspace.
pub(super) fn cost_of(ops: &[KeyOp]) -> u64 {
    let cost = |op: &KeyOp| match op {
        KeyOp::Put { value, .. } => PUT_COST + value.as_ref().map_or(0, Bytes::len) as u64 / 1_024,
        KeyOp::Scan { limit, .. } => RANGE_COST_MIN + super::ops::SCAN_KEYS.1.min(*limit),
        _ if op.is_prefix() => RANGE_COST_MIN,
        _ => VALUE_COST_MIN,
    };
    ops.iter().map(cost).sum()
}

/// Checks the limits and the keys, and returns the size that the work counts, in bytes.
fn check_size(
    limits: &Limits,
    bytes_max: usize,
    keys: &LiteMap<NodeId, Vec<KeyOp>>,
    others: &LiteMap<NodeId, Bytes>,
) -> Result<usize, HostError> {
    Limit::Fixed.check(keys.len() + others.len(), PARTICIPANTS_MAX, "participants")?;
    Limit::Operations.check(keys.values().map(Vec::len).sum(), limits.operations_max, "operations")?;
    keys.values().try_for_each(|ops| limits.check_work(ops))?;
    keys.values().flatten().try_for_each(check_op)?;
    let size = |ops: &Vec<KeyOp>| match ops[..] {
        // Each stored key can be read and deleted, also under a lower limit.
        [KeyOp::Get { .. } | KeyOp::Scan { .. } | KeyOp::Put { value: None, .. }] if keys.len() == 1 => 0,
        _ => ops.to_bytes().len(),
    };
    let sizes: Vec<usize> = keys.values().map(size).chain(others.values().map(Bytes::len)).collect();
    let largest = sizes.iter().copied().max().unwrap_or_default();
    Limit::RequestSize.check(largest, bytes_max, "bytes of work for one participant")?;
    Ok(sizes.iter().sum())
}

/// True for a write other than a deletion.
pub fn adds_data(op: &KeyOp) -> bool {
    op.writes() && !matches!(op, KeyOp::Put { value: None, .. })
}

/// Checks the key or the prefix of a client's operation.
///
/// # Errors
/// The key is empty, reserved or too long.
pub fn check_op(op: &KeyOp) -> Result<(), BadRequest> {
    let why = match op.key().as_bytes() {
        [] if !op.is_prefix() => "a key is empty: use at least one byte".to_owned(),
        [0, ..] => "a key begins with a zero byte, and such keys are reserved: choose another one".to_owned(),
        bytes if bytes.len() > KEY_BYTES_MAX => {
            format!("a key has {} bytes: use at most {KEY_BYTES_MAX}", bytes.len())
        }
        _ => return Ok(()),
    };
    Err(BadRequest { code: Problem::Key, why })
}

/// True if the participant's work consists of key operations.
pub fn takes_keys(registry: &Registry, name: &str) -> bool {
    matches!(find(registry, name), Ok((_, None | Some(ExternalKind::RemoteKeyspace))))
}

/// Returns the id of a participant, and its kind if it is external.
fn find(registry: &Registry, name: &str) -> Result<(NodeId, Option<ExternalKind>), HostError> {
    if let Some(space) = registry.keyspace(name) {
        if !space.model.is_on_log() {
            let why = format!(
                "the keyspace `{name}` is {} and cannot take part in transactions: use a linearizable or \
                 sequential keyspace",
                space.model
            );
            return Err(HostError::refused(Problem::NotOnTheLog, why));
        }
        return Ok((NodeId(space.id.0), None));
    }
    let external = registry.external_participants().find(|external| external.name == name);
    let external = external.ok_or_else(|| HostError::Unknown(name.to_owned()))?;
    Ok((NodeId(external.id.0), Some(ExternalKind::of(external))))
}

/// Kind of an external participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExternalKind {
    Database,
    Http { is_two_phase: bool },
    RemoteKeyspace,
}

impl ExternalKind {
    /// Reads the fields `kind` and `two-phase` of the description, which is JSON. The others belong to
    /// adapters.
    pub(super) fn of(participant: &ExternalParticipant) -> ExternalKind {
        let description: Value = serde_json::from_slice(&participant.description).unwrap_or_default();
        match description["kind"].as_str() {
            Some("http") => ExternalKind::Http { is_two_phase: description["two-phase"] == true },
            Some("cluster") => ExternalKind::RemoteKeyspace,
            _ => ExternalKind::Database,
        }
    }
}

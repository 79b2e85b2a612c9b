//! Validation of a transaction, and choice between a single log entry and two-phase commit.

use super::{BadRequest, HostError, OPS_MAX, PARTICIPANTS_MAX};
use crate::{ExternalParticipant, KeyspaceId, Registry};
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use std::fmt;
use synod_protocols::commit::{ByParticipant, KeyOp};
use synod_protocols::{NodeId, Wire};

/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 4 << 10;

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
    /// Work for an external database, in its own format.
    Sql(Bytes),
}

/// The requested way to run a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteChoice {
    /// The cheapest possible way.
    Auto,
    /// A single log entry. Refused if that is not possible.
    OneEntry,
    /// Two-phase commit. A transaction on a single keyspace of this cluster still takes one log entry.
    TwoPhase,
}

/// The way in which a transaction was run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// As a single log entry, because it used only one keyspace.
    OneEntry,
    /// With two-phase commit.
    TwoPhase,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Route::OneEntry => "one-entry",
            Route::TwoPhase => "two-phase",
        })
    }
}

/// A validated transaction.
pub(super) struct Planned {
    pub(super) branches: ByParticipant,
    pub(super) names: LiteMap<NodeId, String>,
    pub(super) route: Route,
}

/// Validates the branches and chooses the route. `bytes_max` limits the work of one participant.
pub(super) fn plan(
    registry: &Registry,
    branches: Vec<Branch>,
    asked: RouteChoice,
    bytes_max: usize,
) -> Result<Planned, HostError> {
    let mut keys: LiteMap<(NodeId, String), Vec<KeyOp>> = LiteMap::new();
    let mut others: LiteMap<(NodeId, String), Bytes> = LiteMap::new();
    let mut leaves_cluster = false;
    for Branch { participant, work } in branches {
        match (find(registry, &participant)?, work) {
            (Found::Keyspace(space), Work::Keys(ops)) => {
                ops.iter().try_for_each(|op| check_key(op.key()))?;
                keys.entry((NodeId(space.0), participant)).or_default().extend(ops);
            }
            (Found::RemoteKeyspace(id), Work::Keys(ops)) => {
                ops.iter().try_for_each(|op| check_key(op.key()))?;
                leaves_cluster = true;
                keys.entry((id, participant)).or_default().extend(ops);
            }
            (Found::Database(id), Work::Sql(work)) => {
                if others.insert((id, participant.clone()), work).is_some() {
                    let why = format!("`{participant}` is named twice: put all of its work into one branch");
                    return Err(HostError::refused("twice", why));
                }
            }
            (Found::Keyspace(_) | Found::RemoteKeyspace(_), Work::Sql(_)) => {
                let why = format!(
                    "`{participant}` is a keyspace and does not support SQL: use put, delete, get, expect \
                     and add"
                );
                return Err(HostError::refused("wrong-work", why));
            }
            (Found::Database(_), Work::Keys(_)) => {
                let why = format!("`{participant}` is a database: its work must be SQL statements");
                return Err(HostError::refused("wrong-work", why));
            }
        }
    }
    if keys.values().all(Vec::is_empty) && others.is_empty() {
        let why = "the transaction is empty: name at least one participant and its work".to_owned();
        return Err(HostError::refused("empty", why));
    }
    check_size(bytes_max, &keys, &others)?;
    let names: Vec<&(NodeId, String)> = keys.keys().chain(others.keys()).collect();
    let route = match (names.as_slice(), asked) {
        // A single keyspace decides by itself, even with two-phase commit.
        ([_], _) if others.is_empty() && !leaves_cluster => Route::OneEntry,
        ([one, rest @ ..], RouteChoice::OneEntry) => {
            let apart = match rest {
                [] => format!("`{}` is not on this cluster's log", one.1),
                [other, ..] => format!("`{}` and `{}` cannot share a log entry", one.1, other.1),
            };
            let why = format!("{apart}: use a single keyspace, two-phase commit or a saga");
            return Err(HostError::refused("apart", why));
        }
        _ => Route::TwoPhase,
    };
    let names = names.into_iter().cloned().collect();
    let encoded = keys.into_iter().map(|((id, _), ops)| (id, ops.to_bytes()));
    let branches = encoded.chain(others.into_iter().map(|((id, _), work)| (id, work))).collect();
    Ok(Planned { branches, names, route })
}

fn check_size(
    bytes_max: usize,
    keys: &LiteMap<(NodeId, String), Vec<KeyOp>>,
    others: &LiteMap<(NodeId, String), Bytes>,
) -> Result<(), HostError> {
    let (participants, ops) = (keys.len() + others.len(), keys.values().map(Vec::len).sum::<usize>());
    let bytes = keys.values().map(|ops| ops.to_bytes().len()).chain(others.values().map(Bytes::len)).max();
    let why = match bytes.unwrap_or_default() {
        _ if participants > PARTICIPANTS_MAX => {
            format!("{participants} participants are too many: use at most {PARTICIPANTS_MAX}")
        }
        _ if ops > OPS_MAX => {
            format!("{ops} operations are too many: use at most {OPS_MAX}")
        }
        bytes if bytes > bytes_max => {
            format!("the work of one participant has {bytes} bytes: use at most {bytes_max}")
        }
        _ => return Ok(()),
    };
    Err(HostError::TooLarge(why))
}

/// Checks a key of a client's operation.
///
/// # Errors
/// The key is empty, reserved or too long.
pub fn check_key(key: &str) -> Result<(), BadRequest> {
    let why = match key.as_bytes() {
        [] => "a key is empty: use at least one byte".to_owned(),
        [0, ..] => "a key begins with a zero byte, and such keys are reserved: choose another one".to_owned(),
        bytes if bytes.len() > KEY_BYTES_MAX => {
            format!("a key has {} bytes: use at most {KEY_BYTES_MAX}", bytes.len())
        }
        _ => return Ok(()),
    };
    Err(BadRequest { code: "key", why })
}

/// True if the participant's work consists of key operations.
pub fn takes_keys(registry: &Registry, name: &str) -> bool {
    matches!(find(registry, name), Ok(Found::Keyspace(_) | Found::RemoteKeyspace(_)))
}

enum Found {
    Keyspace(KeyspaceId),
    /// A keyspace of another cluster.
    RemoteKeyspace(NodeId),
    Database(NodeId),
}

fn find(registry: &Registry, name: &str) -> Result<Found, HostError> {
    if let Some(space) = registry.keyspace(name) {
        if !space.model.is_on_log() {
            let why = format!(
                "the keyspace `{name}` is {} and cannot take part in transactions: use a linearizable or \
                 sequential keyspace",
                space.model
            );
            return Err(HostError::refused("not-on-the-log", why));
        }
        return Ok(Found::Keyspace(space.id));
    }
    let external = registry.external_participants().find(|external| external.name == name);
    let external = external.ok_or_else(|| HostError::Unknown(name.to_owned()))?;
    match ExternalKind::of(external) {
        ExternalKind::Database => Ok(Found::Database(NodeId(external.id.0))),
        ExternalKind::RemoteKeyspace => Ok(Found::RemoteKeyspace(NodeId(external.id.0))),
        ExternalKind::Http => {
            let why = format!("`{name}` is an HTTP service, which can take part in sagas only: use a saga");
            Err(HostError::refused("wrong-work", why))
        }
    }
}

/// Kind of an external participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExternalKind {
    Database,
    Http,
    RemoteKeyspace,
}

impl ExternalKind {
    /// Reads the field `kind` of the description, which is JSON. All other fields belong to the adapters.
    pub(super) fn of(participant: &ExternalParticipant) -> ExternalKind {
        let description: Value = serde_json::from_slice(&participant.description).unwrap_or_default();
        match description["kind"].as_str() {
            Some("http") => ExternalKind::Http,
            Some("cluster") => ExternalKind::RemoteKeyspace,
            _ => ExternalKind::Database,
        }
    }
}

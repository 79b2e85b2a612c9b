//! Validation of a transaction, and choice between a single log entry and two-phase commit.

use super::{BadRequest, HostedError, OPS_MAX, PARTICIPANTS_MAX};
use crate::etcd::Member;
use crate::participants::Description;
use bytes::Bytes;
use litemap::LiteMap;
use std::fmt;
use synod_keyspaces::KeyspaceId;
use synod_protocols::commit::{ByParticipant, KeyOp};
use synod_protocols::{NodeId, Wire};

/// Maximum length of a key, in bytes.
pub(crate) const KEY_BYTES_MAX: usize = 4 << 10;

/// A transaction's work at one participant.
#[derive(Clone, Debug)]
pub(crate) struct Branch {
    /// Name of a keyspace on the log, or of an external participant.
    pub(crate) participant: String,
    pub(crate) work: Work,
}

/// Work for a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Operations on a keyspace, in this or another cluster.
    Keys(Vec<KeyOp>),
    /// Work for an external database, in its own format.
    Sql(Bytes),
}

/// The requested way to run a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteChoice {
    /// The cheapest possible way.
    Auto,
    /// A single log entry. Refused if that is not possible.
    OneEntry,
    /// Two-phase commit. A transaction on a single keyspace of this cluster still takes one log entry.
    TwoPhase,
}

/// The way in which a transaction was run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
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

/// Validates the branches and chooses the route.
pub(super) fn plan(
    member: &Member,
    branches: Vec<Branch>,
    asked: RouteChoice,
) -> Result<Planned, HostedError> {
    let mut keys: LiteMap<(NodeId, String), Vec<KeyOp>> = LiteMap::new();
    let mut others: LiteMap<(NodeId, String), Bytes> = LiteMap::new();
    let mut leaves_cluster = false;
    for Branch { participant, work } in branches {
        match (find(member, &participant)?, work) {
            (Found::Keyspace(space), Work::Keys(ops)) => {
                ops.iter().try_for_each(|op| check_key(op.key()))?;
                keys.entry((NodeId(space.0), participant)).or_default().extend(ops);
            }
            (Found::Elsewhere(id), Work::Keys(ops)) => {
                ops.iter().try_for_each(|op| check_key(op.key()))?;
                leaves_cluster = true;
                keys.entry((id, participant)).or_default().extend(ops);
            }
            (Found::Outside(id), Work::Sql(work)) => {
                if others.insert((id, participant.clone()), work).is_some() {
                    let why = format!("`{participant}` is named twice: put all of its work into one branch");
                    return Err(HostedError::Refused { code: "twice", why });
                }
            }
            (Found::Keyspace(_) | Found::Elsewhere(_), Work::Sql(_)) => {
                let why = format!(
                    "`{participant}` is a keyspace and does not support SQL: use put, delete, get, expect \
                     and add"
                );
                return Err(HostedError::Refused { code: "wrong-work", why });
            }
            (Found::Outside(_), Work::Keys(_)) => {
                let why = format!("`{participant}` is a database: its work must be SQL statements");
                return Err(HostedError::Refused { code: "wrong-work", why });
            }
        }
    }
    if keys.values().all(Vec::is_empty) && others.is_empty() {
        let why = "the transaction is empty: name at least one participant and its work".to_owned();
        return Err(HostedError::Refused { code: "empty", why });
    }
    check_size(member, &keys, &others)?;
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
            return Err(HostedError::Refused { code: "apart", why });
        }
        _ => Route::TwoPhase,
    };
    let names = names.into_iter().cloned().collect();
    let encoded = keys.into_iter().map(|((id, _), ops)| (id, ops.to_bytes()));
    let branches = encoded.chain(others.into_iter().map(|((id, _), work)| (id, work))).collect();
    Ok(Planned { branches, names, route })
}

fn check_size(
    member: &Member,
    keys: &LiteMap<(NodeId, String), Vec<KeyOp>>,
    others: &LiteMap<(NodeId, String), Bytes>,
) -> Result<(), HostedError> {
    let (participants, ops) = (keys.len() + others.len(), keys.values().map(Vec::len).sum::<usize>());
    let bytes_max = usize::try_from(member.config.request_size_max).unwrap_or(usize::MAX);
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
    Err(HostedError::TooLarge(why))
}

pub(crate) fn check_key(key: &str) -> Result<(), BadRequest> {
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
pub(crate) fn takes_keys(member: &Member, name: &str) -> bool {
    matches!(find(member, name), Ok(Found::Keyspace(_) | Found::Elsewhere(_)))
}

enum Found {
    Keyspace(KeyspaceId),
    /// A keyspace of another cluster.
    Elsewhere(NodeId),
    Outside(NodeId),
}

fn find(member: &Member, name: &str) -> Result<Found, HostedError> {
    let state = member.state();
    let registry = state.registry();
    if let Some(space) = registry.keyspace(name) {
        if !space.model.is_on_log() {
            let why = format!(
                "the keyspace `{name}` is {} and cannot take part in transactions: use a linearizable or \
                 sequential keyspace",
                space.model
            );
            return Err(HostedError::Refused { code: "not-on-the-log", why });
        }
        return Ok(Found::Keyspace(space.id));
    }
    let outside = registry.external_participants().find(|outside| outside.name == name);
    let described = outside.map(|outside| Description::parse(&outside.description));
    if matches!(described, Some(Ok(Description::Http { .. }))) {
        let why = format!("`{name}` is an HTTP service, which can take part in sagas only: use a saga");
        return Err(HostedError::Refused { code: "wrong-work", why });
    }
    let is_cluster = matches!(described, Some(Ok(Description::Cluster { .. })));
    outside
        .map(|outside| NodeId(outside.id.0))
        .map(|id| if is_cluster { Found::Elsewhere(id) } else { Found::Outside(id) })
        .ok_or_else(|| HostedError::Unknown(name.to_owned()))
}

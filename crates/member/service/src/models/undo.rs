//! Writes that bring back keys and nodes from an earlier state, for `synod undo`.
//!
//! The command first *compares* each saved [`Item`] with the cluster, and shows the result. It then writes
//! the items in numbered steps. A step compares again when it is applied, and writes only the items whose
//! result is unchanged. So it never replaces a write that the operator has not seen.
//!
//! That alone would not make a retry safe: a client may delete a key between two attempts of the step that
//! creates it. So [`Undo`] remembers the last step of each run, and applies each at most once.
//!
//! Keyspaces do not use these steps, because their keys may be in other groups, or not on the log at all.

use super::Models;
use bytes::Bytes;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use synod_consul::{Author, Behavior, Content, Op, Proposal, SessionId, Verb};
use synod_etcd::kv::settle;
use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
use synod_protocols::{Wire, wire_format};
use synod_replica::model::{Context, DataModel, ModelError, SharedMap, Table};
use synod_replica::{Versions, WallTime};
pub use synod_zookeeper::SavedNode;

/// Maximum number of items in a request. More are refused.
pub const ITEMS_MAX: usize = 512;

/// First byte of the map keys.
pub(crate) const PREFIX: u8 = crate::registration::UNDO_PREFIX;
/// First byte of a step.
const TAG: u8 = 0x43;
/// Key of the list of runs.
const KEY: &[u8] = b"";
/// Maximum number of runs that are remembered. A further one replaces the one that has been idle longest.
const RUNS_MAX: usize = 256;

/// Random id of a run, and the number of a step within it.
type StepId = (u64, u64);

/// A key or a node, as it was in an earlier state.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the fields are those of the data models")]
pub enum Item {
    /// A key of etcd's clients. The lease 0 stands for none. If it is from the history, it has that revision.
    Etcd { key: Bytes, value: Bytes, lease: i64, revision: Option<i64> },
    /// A key of Consul's clients, with the session that had locked it.
    Consul { key: Bytes, content: Content, session: Option<SessionId> },
    /// A node of ZooKeeper's tree.
    ZooKeeper { node: Box<SavedNode> },
    /// A key of a keyspace.
    Keyspace { key: Bytes, value: Bytes, ttl_ms: Option<u64> },
}

/// Result of comparing an [`Item`] with the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The key does not exist.
    Missing,
    /// The key has the saved content.
    Same,
    /// The key has another content.
    Different {
        /// Bytes that change whenever the key is written.
        stamp: Bytes,
    },
    /// The item is left out, because its lease, session or TTL has ended.
    Ended,
    /// The item is left out, because it is a place in the queue of a lock. Its client may have left that.
    Queued,
    /// The key does not exist, but the history shows that a client has created it again in between. So its
    /// last deletion is a later write.
    DeletedAgain,
}

/// A log entry that writes items.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub id: StepId,
    pub users_revision: Option<u64>,
    pub consul_limits: synod_consul::Limits,
    pub zookeeper_limits: synod_zookeeper::Limits,
    /// The items, each with the result of its earlier comparison.
    pub changes: Vec<(Item, Found)>,
}

wire_format!(enum Item {
    1 => Etcd { key, value, lease, revision },
    2 => Consul { key, content, session },
    3 => ZooKeeper { node },
    4 => Keyspace { key, value, ttl_ms },
});
wire_format!(enum Found {
    1 => Missing,
    2 => Same,
    3 => Different { stamp },
    4 => Ended,
    5 => Queued,
    6 => DeletedAgain,
});
wire_format!(struct Step { id, users_revision, consul_limits, zookeeper_limits, changes });

/// The last step of each recent run.
#[derive(Debug)]
pub struct Undo {
    table: Table,
}

impl Item {
    /// Returns the key or the path.
    pub fn key(&self) -> &[u8] {
        match self {
            Item::Etcd { key, .. } | Item::Consul { key, .. } | Item::Keyspace { key, .. } => key,
            Item::ZooKeeper { node } => node.path.as_bytes(),
        }
    }
}

impl Step {
    pub(crate) fn to_log(&self) -> Bytes {
        [&[TAG][..], &self.to_bytes()].concat().into()
    }
}

/// Compares an item with the applied state. Keys of keyspaces count as ended, so that no step writes them.
pub(crate) fn compare(models: &Models, item: &Item, now: WallTime) -> Result<Found, ModelError> {
    let (current, has_ended, is_queued) = match item {
        Item::Etcd { key, value, lease, .. } => {
            let range = settle(models.store.range(&RangeRequest { key: key.clone(), ..Default::default() }))?;
            let pair = range.ok().and_then(|mut range| range.kvs.pop());
            (
                pair.map(|pair| (pair.value == value, pair.mod_revision.to_bytes())),
                *lease != 0 && models.store.leases().ttl(*lease).is_none(),
                *lease != 0 && synod_etcd::is_lock_key(key, *lease),
            )
        }
        Item::Consul { key, content, session } => (
            models.consul.entry(key)?.map(|entry| {
                (entry.value == content.value && entry.flags == content.flags, entry.modify_index.to_bytes())
            }),
            session.is_some() && models.consul.behavior(*session)?.is_none(),
            false,
        ),
        Item::ZooKeeper { node } => {
            (models.zookeeper.compare_saved(node)?, models.zookeeper.has_ended(node, now), node.is_in_queue())
        }
        Item::Keyspace { .. } => (None, true, false),
    };
    Ok(match current {
        Some((true, _)) => Found::Same,
        _ if has_ended => Found::Ended,
        _ if is_queued => Found::Queued,
        Some((false, stamp)) => Found::Different { stamp },
        None if was_recreated(models, item)? => Found::DeletedAgain,
        None => Found::Missing,
    })
}

/// True if a missing key from the history was created after the saved state.
fn was_recreated(models: &Models, item: &Item) -> Result<bool, ModelError> {
    let Item::Etcd { key, revision: Some(saved), .. } = item else { return Ok(false) };
    Ok(matches!(settle(models.store.last_creation(key))?, Ok(Some(created)) if created > *saved))
}

/// Applies an encoded step. Returns the number of written items, or `None` if the users have changed since
/// the step was permitted.
pub(crate) fn apply(models: &mut Models, context: &Context, entry: Bytes) -> Result<Option<u64>, ModelError> {
    let step = Step::from_bytes(entry.slice(1..)).ok();
    let Some(step) = step.filter(|step| step.users_revision == context.cluster.users_revision) else {
        return Ok(None);
    };
    let (run, number) = step.id;
    let mut runs = models.undo.runs()?;
    if let Some(((_, last), written)) =
        runs.iter().find(|((other, last), _)| *other == run && *last >= number)
    {
        return Ok(Some(if *last == number { *written } else { 0 }));
    }

    let mut written = 0;
    for (item, expected) in &step.changes {
        let is_change = matches!(expected, Found::Missing | Found::Different { .. } | Found::DeletedAgain);
        if is_change && compare(models, item, context.time)? == *expected {
            written += u64::from(write(models, context, &step, item.clone())?);
        }
    }
    runs.retain(|((other, _), _)| *other != run);
    runs.insert(0, (step.id, written));
    runs.truncate(RUNS_MAX);
    models.undo.table.put(KEY, runs.to_bytes());
    Ok(Some(written))
}

/// Writes an item. Returns false if its data model refuses that.
fn write(models: &mut Models, context: &Context, step: &Step, item: Item) -> Result<bool, ModelError> {
    match item {
        Item::Etcd { key, value, lease, .. } => {
            let put = synod_etcd::Command::Put(PutRequest { key, value, lease, ..PutRequest::default() });
            Ok(models.store.apply_nested(context, &put)?.is_ok())
        }
        Item::Consul { key, content, session } => {
            // An ephemeral key needs its session. Other locks stay free, because they may have been released.
            let verb = match session.zip(models.consul.behavior(session)?) {
                Some((session, Behavior::Delete)) => Verb::Lock { content, session },
                _ => Verb::Set { content },
            };
            let proposal = Proposal {
                command: synod_consul::Command::Txn { ops: vec![Op::Key { key, verb }] },
                users_revision: step.users_revision,
                author: Author::default(),
                limits: step.consul_limits,
            };
            Ok(models.consul.apply(context, proposal.to_log())?.is_ok())
        }
        Item::ZooKeeper { node } => models.zookeeper.write_saved(context, step.zookeeper_limits, *node),
        Item::Keyspace { .. } => Ok(false),
    }
}

impl Undo {
    /// Returns the id of each run's last step with the number of its writes, newest first.
    fn runs(&self) -> Result<Vec<(StepId, u64)>, ModelError> {
        let corrupt = |_| ModelError::Corrupt { table: "undo", what: "the runs cannot be read" };
        Ok(self.table.get(KEY)?.map(Wire::from_bytes).transpose().map_err(corrupt)?.unwrap_or_default())
    }
}

impl DataModel for Undo {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = Infallible;
    type Answer = Infallible;
    type Response = Option<u64>;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        Ok(Undo { table: Table::open(map, PREFIX)? })
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.table.reload()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        Step::from_bytes(command.slice(1..)).is_ok().then_some(Versions::SECOND)
    }

    fn apply(&mut self, _: &Context, _: Bytes) -> Result<Option<u64>, ModelError> {
        unreachable!("a step needs all data models, so the function `apply` gets it")
    }

    fn query(&self, query: Infallible) -> Result<Infallible, ModelError> {
        match query {}
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }
}

//! Verifies snapshot files, and creates a new cluster from one.

use super::bolt::Database;
use super::draft::skip;
use super::etcd::{HASH_BYTES, database_bytes, import_into, verify};
use super::format::{
    Header, OF_ETCD, OwnParts, another_version, read_keyspaces, read_protections, read_unreported,
};
use super::new_cluster::{Founders, NewDirectory};
use std::fs::File;
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;
use synod_keyspaces::processes::{OfflineError, Unfinished};
use synod_keyspaces::transactions::participant_name;
use synod_keyspaces::{Gaps, Registry, Span, TrialPairs};
use synod_protocols::NodeId;
use synod_replica::identity::Charter;
use synod_replica::map::{OrderedMap, WriteBatch};
use synod_replica::model::ModelError;
use synod_replica::{LogProtocol, Versions};
use synod_runtime::Error;
use synod_runtime::config::MemberAddress;
use synod_runtime::draft::parent;
use synod_service::Machine;
use synod_service::backup::{self, BootstrapError, ConversionError, RevisionBump, Skip};
use synod_service::member::transactions::registration;
use tempfile::TempDir;

/// Beginning of the name of a trial restore's temporary directory.
const TRIAL_PREFIX: &str = "synod-trial-restore-";

/// Description of a snapshot file that is intact.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// Name of the cluster.
    pub cluster: String,
    /// Random id of the cluster, in hexadecimal.
    pub cluster_id: String,
    /// Consensus protocol.
    pub protocol: String,
    /// Revision of the etcd store.
    pub revision: u64,
    /// Number of keys in the etcd store.
    pub keys: u64,
    /// Last log entry that the snapshot covers.
    pub index: u64,
    /// Time at which the snapshot was taken, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Version of Synod that wrote the snapshot.
    pub version: String,
    /// True if the member had no quorum, so that acknowledged writes may be missing.
    pub is_stale: bool,
    /// The parts that the backup lacks or may lack, one sentence each. Empty for a complete one.
    pub missing: Vec<String>,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// SHA-256 hash of the contents, in hexadecimal.
    pub hash: String,
}

/// Result of [`restore_snapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The snapshot.
    pub snapshot: SnapshotInfo,
    /// Name of the new cluster.
    pub cluster: String,
    /// Random id of the new cluster, in hexadecimal.
    pub cluster_id: String,
    /// Revision of the etcd store in the new cluster.
    pub revision: u64,
    /// Missing data and unfinished work of the old cluster, with advice for the operator.
    pub left: Vec<String>,
}

/// The data that a restore creates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Everything,
    /// Leaves out the causal and eventual keyspaces, so no member may start from the result.
    OnLog,
    /// Leaves out the values of etcd's keys and [of keyspaces](TrialPairs), because any value can be
    /// restored. The caller checks the hash.
    Trial,
}

/// Checks a snapshot file with a trial restore, so it accepts the same files as [`restore_snapshot`].
///
/// That needs disk space for the state: next to the file, or in the system's temporary directory if the
/// file's directory is read-only.
///
/// # Errors
/// [`Error::Snapshot`] if the file cannot be read, or is not an intact snapshot. Other errors if the
/// temporary state cannot be written.
pub fn verify_snapshot(file: &Path) -> Result<SnapshotInfo, Error> {
    // The system's directory is the second choice, because it is often small or in memory.
    let trial = TempDir::with_prefix_in(TRIAL_PREFIX, parent(file))
        .or_else(|_| TempDir::with_prefix(TRIAL_PREFIX))
        .map_err(|error| Error::Directory {
            path: std::env::temp_dir(),
            why: format!("a trial restore cannot be written ({error}): set TMPDIR to a writable directory"),
        })?;
    let input = open(file)?;
    thread::scope(|scope| {
        let hashing = scope.spawn(|| verify(&input));
        let restored = restore_for_reading(file, &trial.path().join("data"), Scope::Trial);
        // A wrong hash explains any error of the restore.
        let hash =
            hashing.join().unwrap_or_else(|panic| resume_unwind(panic)).map_err(|why| bad(file, why))?;
        Ok(SnapshotInfo { hash: hash.to_string(), ..restored? })
    })
}

/// Restores a snapshot for a member that never starts.
pub(super) fn restore_for_reading(file: &Path, to: &Path, scope: Scope) -> Result<SnapshotInfo, Error> {
    let member = MemberAddress { name: "n1".to_owned(), peers: "127.0.0.1:2380".to_owned(), clients: None };
    restore(file, to, Founders::One(&member), None, None, scope).map(|restored| restored.snapshot)
}

/// Creates a new cluster from a snapshot. [`Founders`] describes the new directory `to`.
///
/// The cluster gets a new random id. Members, databases and other clusters do not take it for the old one.
/// Its name is that of the old one unless `cluster` gives another. Further members join as usual.
/// Revisions after the snapshot repeat unless there is a `bump`.
///
/// # Errors
/// The file is not an intact snapshot, a name or an address is invalid, or the directory exists already or
/// cannot be written. `to` is not created then.
pub fn restore_snapshot(
    file: &Path,
    to: &Path,
    founders: Founders<'_>,
    cluster: Option<&str>,
    bump: Option<RevisionBump>,
) -> Result<Restored, Error> {
    restore(file, to, founders, cluster, bump, Scope::Everything)
}

fn restore(
    file: &Path,
    to: &Path,
    founders: Founders<'_>,
    cluster: Option<&str>,
    bump: Option<RevisionBump>,
    scope: Scope,
) -> Result<Restored, Error> {
    let bad = |why: String| bad(file, why);
    let Snapshot { input, bytes, header, info } = Snapshot::open(file, scope)?;
    let old = &header.charter;
    let Some(protocol) = LogProtocol::named(&old.protocol) else {
        return Err(bad(format!("has the protocol {:?}, which this version does not know", old.protocol)));
    };
    let new = NewDirectory::begin(to, founders, cluster.unwrap_or(&old.name), protocol)?;
    let Built { charter, revision, missing, left } =
        build(new, protocol, file, (&input, bytes), header, skip(bump)?, scope)?;
    let cluster_id = format!("{:x}", charter.cluster.0);
    Ok(Restored {
        snapshot: SnapshotInfo { missing, ..info },
        cluster: charter.name,
        cluster_id,
        revision,
        left,
    })
}

/// The parts of [`Restored`] that [`build`] finds.
pub(super) struct Built {
    charter: Charter,
    revision: u64,
    missing: Vec<String>,
    pub(super) left: Vec<String>,
}

/// Completes a new cluster's directory with a database that has Synod's buckets.
pub(super) fn build(
    new: NewDirectory,
    protocol: LogProtocol,
    file: &Path,
    (input, bytes): (&File, u64),
    header: Header,
    skip: Skip,
    scope: Scope,
) -> Result<Built, Error> {
    let bad = |why: String| bad(file, why);
    let store = import_into(&new, file, (input, bytes), header.revision.cast_signed(), scope)?;
    let users = store.auth().version();
    let revision = store.revision().0.unsigned_abs();
    let keys = store.key_count();
    if (revision, keys) != (header.revision, header.keys) {
        return Err(bad(another_version(&format!(
            "it has revision {revision} with {keys} keys, but its header says revision {} with {} keys",
            header.revision, header.keys
        ))));
    }
    let mut map = store.into_map();
    let mut database = Database::open(input, bytes).map_err(|why| bad(another_version(&why)))?;
    // The values of the first version may need a conversion.
    let mut trial =
        (scope == Scope::Trial && header.metadata.version != Versions::FIRST).then(TrialPairs::default);
    let mut copy = |mut parts: OwnParts<'_, _>| {
        while let Some(pairs) = parts.next_part().map_err(bad)? {
            let mut writes = WriteBatch::default();
            let needed = pairs.into_iter().filter(|(key, _)| trial.as_mut().is_none_or(|it| it.needs(key)));
            needed.for_each(|(key, value)| writes.put(key, value));
            map.commit(writes).map_err(|error| new.failed(error.to_string()))?;
        }
        Ok::<_, Error>(())
    };
    copy(OwnParts::open(&mut database).map_err(bad)?.1)?;
    copy(OwnParts::export(&mut database).map_err(bad)?)?;
    backup::maybe_convert(&mut map, &header.metadata).map_err(|error| match error {
        ConversionError::Unknown(why) => bad(another_version(&why.to_string())),
        ConversionError::Map(why) => new.failed(why.to_string()),
    })?;

    let failed = |error: BootstrapError| match error {
        BootstrapError::State(ModelError::Corrupt { table, what })
        | BootstrapError::Processes(OfflineError::State(ModelError::Corrupt { table, what })) => {
            bad(another_version(&format!("{table}: {what}")))
        }
        BootstrapError::Processes(OfflineError::Unreadable(_)) => {
            bad(another_version("a record of a transaction or a saga cannot be read"))
        }
        _ => new.failed(error.to_string()),
    };
    let mut machine = Machine::open(map).map_err(|error| failed(error.into()))?;
    if machine.users().version() != users {
        return Err(bad(OF_ETCD.to_owned()));
    }
    let gaps = machine.keyspaces().backup_gaps().map_err(|error| failed(error.into()))?;
    let mut missing = gaps.map(|gaps| describe_gaps(&gaps, machine.registry())).unwrap_or_default();
    missing.extend(read_unreported(&mut database).map_err(bad)?.iter().map(|name| {
        format!(
            "It may lack writes to causal or eventual keyspaces that only {name} has, because that member \
             did not report its data."
        )
    }));
    new.require(&read_protections(&mut database).map_err(bad)?)?;
    let mut highest = NodeId(0);
    let mut weak = Vec::new();
    if scope != Scope::OnLog {
        let mut keyspaces = read_keyspaces(&mut database).map_err(bad)?;
        for space in machine.registry().keyspaces().filter(|space| !space.model.is_on_log()) {
            let missing = || bad(another_version(&format!("it lacks the keyspace {}", space.name)));
            let contents = keyspaces.remove(&space.id).ok_or_else(missing)?;
            highest = highest.max(contents.highest);
            weak.push((space.clone(), contents));
        }
    }
    let (identity, unfinished) = backup::restore(
        protocol,
        &mut machine,
        (&header.charter, header.metadata),
        highest,
        (new.cluster(), new.salt()?),
        skip,
    )
    .map_err(failed)?;
    let revision = machine.store().revision().0.unsigned_abs();
    let incomplete = registration::incomplete(machine.registry()).into_iter().map(|name| {
        format!("The backup has no credentials of {name}: run `synod participant add` for it again.")
    });
    let checks = machine.consul().incomplete_checks().map_err(|error| failed(error.into()))?;
    let checks = checks.iter().map(|(node, id)| {
        format!(
            "The backup has no credentials of Consul's check {id:?}: register it again at the member {node}."
        )
    });
    let users = machine.users().lacking_sasl().map(|name| {
        format!("The backup has no SASL secret of the user {name:?}: run `synod user passwd --sasl` for it.")
    });
    let inactive = registration::are_inactive(machine.registry()).then(|| {
        "The new cluster calls no participant, so a drill is safe. Once the old cluster is gone for good, \
         run `synod participant activate`."
            .to_owned()
    });
    let incomplete = inactive.into_iter().chain(incomplete).chain(checks).chain(users).collect();
    new.finish(machine, &weak, &identity)?;
    Ok(Built {
        charter: identity.charter,
        revision,
        left: [missing.clone(), told(&unfinished), incomplete].concat(),
        missing,
    })
}

fn bad(file: &Path, why: String) -> Error {
    Error::Snapshot { path: file.to_owned(), why }
}

fn open(file: &Path) -> Result<File, Error> {
    File::open(file).map_err(|error| bad(file, format!("cannot be opened: {error}")))
}

/// A file that matches its hash, unless it is opened for a [trial](Scope::Trial).
struct Snapshot {
    input: File,
    /// Length of the database in the file, in bytes.
    bytes: u64,
    header: Header,
    info: SnapshotInfo,
}

impl Snapshot {
    fn open(file: &Path, scope: Scope) -> Result<Snapshot, Error> {
        let bad = |why: String| bad(file, why);
        let input = open(file)?;
        let bytes = database_bytes(&input).map_err(bad)?;
        let hash = (scope != Scope::Trial).then(|| verify(&input)).transpose().map_err(bad)?;
        let mut database = Database::open(&input, bytes).map_err(|why| bad(another_version(&why)))?;
        // If etcd was restored from Synod, its own snapshots have an outdated copy of Synod's buckets.
        if database.transaction > 1 {
            return Err(bad(OF_ETCD.to_owned()));
        }
        let (header, _) = OwnParts::open(&mut database).map_err(bad)?;
        let info = SnapshotInfo {
            cluster: header.charter.name.clone(),
            cluster_id: format!("{:x}", header.charter.cluster.0),
            protocol: header.charter.protocol.clone(),
            revision: header.revision,
            keys: header.keys,
            index: header.metadata.applied.0,
            taken_ms: header.taken_ms,
            version: header.version.clone(),
            is_stale: header.is_stale,
            missing: Vec::new(),
            bytes: bytes + HASH_BYTES,
            hash: hash.map(|hash| hash.to_string()).unwrap_or_default(),
        };
        Ok(Snapshot { input, bytes, header, info })
    }
}

fn describe_gaps(Gaps { groups, ranges, in_doubt }: &Gaps, registry: &Registry) -> Vec<String> {
    let groups = groups.iter().map(|group| {
        format!(
            "This is a partial backup. It lacks the ranges and the idempotency keys of {group}, and so that \
             group's part of all transactions."
        )
    });
    let ranges = ranges.iter().map(|Span { space, start, end }| {
        let end = end.as_ref().map_or("on".to_owned(), |end| format!("to before {end:?}"));
        format!("It lacks the keys of {} from {start:?} {end}.", participant_name(registry, NodeId(space.0)))
    });
    let in_doubt = in_doubt.iter().map(|txn| {
        format!("It lacks the transaction {txn} where that was in doubt, although it may have committed.")
    });
    groups.chain(ranges).chain(in_doubt).collect()
}

/// Describes the unfinished work.
fn told(unfinished: &Unfinished) -> Vec<String> {
    let Unfinished { unacknowledged, aborted, sagas } = unfinished;
    let mut lines = Vec::new();
    for (txn, participant) in unacknowledged {
        lines.push(format!(
            "The transaction {txn} is committed here, but {participant} had not confirmed it: check it \
             there."
        ));
    }
    for (txn, space) in aborted {
        lines.push(format!(
            "The transaction {txn} of another cluster was in doubt at the keyspace {space}. It is aborted \
             here."
        ));
    }
    if *sagas > 0 {
        lines.push(format!(
            "Unfinished sagas ({sagas}) are paused, because their steps may have run or been compensated \
             after the backup. List them with `synod saga list --state stuck`, check their services, and \
             resume or cancel each."
        ));
    }
    lines
}

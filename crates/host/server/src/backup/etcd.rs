//! Reads snapshots of etcd into the store. `write.rs` writes them.
//!
//! A snapshot is a bbolt database, followed by its SHA-256 hash. etcd 3.4 to 3.6 write the same buckets:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision, `_`, sub-revision, and `t` after a deletion | a `KeyValue`; after a deletion only its key |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | revision, `_`, sub-revision |
//! | `lease` | id | a lease |
//! | `authUsers`, `authRoles` | name | a user or a role |
//! | `auth` | `authEnabled`, `authRevision` | a byte; an integer |
//! | `members` | id | a member, in JSON |
//!
//! Integers in keys, and revisions, are big-endian. The other buckets describe the old cluster, not its data.

use super::bolt::{Database, Pairs};
use super::draft::{open_map, skip};
use super::format::another_version;
use super::new_cluster::{Founders, NewDirectory};
use super::restore::Scope;
use bytes::Buf;
use prost::Message;
use ring::digest::{self, SHA256};
use std::fmt;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;
use synod_etcd::proto::etcdserverpb::LeaseGrantRequest;
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Command, Revision, Store};
use synod_protocols::catalogue::replicated_log;
use synod_replica::LogProtocol;
use synod_replica::identity::Digits;
use synod_replica::map::{AnyMap, MemoryState};
use synod_runtime::Error;
use synod_runtime::config::PROTOCOLS;
use synod_service::Machine;
use synod_service::backup::{self, RevisionBump};

const SECTOR_BYTES: u64 = 512;
pub(crate) const HASH_BYTES: u64 = 32;
/// Size of the parts in which a file is hashed, in bytes.
const HASHED_BYTES: usize = 256 << 10;
/// Size of the changes after which the store is committed, in bytes.
const COMMIT_BYTES: usize = 4 << 20;
/// Length of a revision with its sub-revision.
const REVISION_BYTES: usize = 17;

/// Result of [`restore_etcd_snapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredEtcd {
    /// Name of the new cluster.
    pub cluster: String,
    /// Random id of the new cluster, in hexadecimal.
    pub cluster_id: String,
    /// Consensus protocol of the new cluster.
    pub protocol: String,
    /// Revision of the store in the new cluster.
    pub revision: u64,
    /// Revision of the store in the snapshot.
    pub snapshot_revision: u64,
    /// Number of keys.
    pub keys: u64,
    /// SHA-256 hash of the database in the snapshot, in hexadecimal.
    pub hash: String,
    /// Number of users.
    pub users: usize,
    /// Number of roles.
    pub roles: usize,
    /// True if clients must log in.
    pub is_auth_enabled: bool,
    /// Names of the old cluster's members, as far as the snapshot has them.
    pub old_members: Vec<String>,
}

/// Creates a new cluster from a snapshot of etcd 3.4 to 3.6, as written by `etcdctl snapshot save`.
/// [`Founders`] describes the new directory `to`.
///
/// All keys have the same revisions, versions and history as in etcd, so watches and transactions of clients
/// continue. Users and roles are kept. `protocol` is one of [`PROTOCOLS`]. Revisions after the snapshot
/// repeat unless there is a `bump`.
///
/// # Errors
/// The file is not an intact snapshot of etcd, a name or an address is invalid, or the directory exists
/// already or cannot be written. `to` is not created then.
pub fn restore_etcd_snapshot(
    file: &Path,
    to: &Path,
    founders: Founders<'_>,
    cluster: &str,
    protocol: &str,
    bump: Option<RevisionBump>,
) -> Result<RestoredEtcd, Error> {
    let unknown = || {
        let known = PROTOCOLS.join(", ");
        Error::Config(vec![format!("protocol: {protocol:?} is unknown: use one of {known}")])
    };
    let protocol = replicated_log(protocol).and_then(LogProtocol::named).ok_or_else(unknown)?;
    let bad = |why: String| Error::Snapshot { path: file.to_owned(), why };
    let input = File::open(file).map_err(|error| bad(format!("cannot be opened: {error}")))?;
    let bytes = database_bytes(&input).map_err(bad)?;
    let hash = verify(&input).map_err(bad)?;

    let new = NewDirectory::begin(to, founders, cluster, protocol)?;
    let store = import_into(&new, file, (&input, bytes), i64::MAX, Scope::Everything)?;
    let snapshot_revision = store.revision().0.unsigned_abs();
    let keys = store.key_count();
    let auth = store.auth();
    let users = auth.users().len();
    let roles = auth.roles().len();
    let is_auth_enabled = auth.is_enabled();
    let old_members = member_names(&input, bytes).map_err(|why| bad(another_version(&why)))?;
    let mut machine = Machine::open(store.into_map()).map_err(|error| new.failed(error.to_string()))?;
    let identity = backup::restore_etcd(protocol, &mut machine, new.cluster(), skip(bump)?)
        .map_err(|error| new.failed(error.to_string()))?;
    let revision = machine.store().revision().0.unsigned_abs();
    new.finish(machine, &[], &identity)?;
    let charter = identity.charter;
    Ok(RestoredEtcd {
        cluster_id: format!("{:x}", charter.cluster.0),
        cluster: charter.name,
        protocol: charter.protocol,
        revision,
        snapshot_revision,
        keys,
        hash: hash.to_string(),
        users,
        roles,
        is_auth_enabled,
        old_members,
    })
}

/// Imports the etcd store of a snapshot into the state of a new cluster. `bytes` is the length of the
/// database in the file. A bump of the revision beyond `bump_max` is left out.
pub(super) fn import_into(
    new: &NewDirectory,
    file: &Path,
    (input, bytes): (&File, u64),
    bump_max: i64,
    scope: Scope,
) -> Result<Store<AnyMap>, Error> {
    let map = open_map(new.state()).map_err(|why| new.failed(why))?;
    let mut store = Store::open(map).map_err(|error| new.failed(error.to_string()))?;
    import(input, bytes, bump_max, scope, &mut store).map_err(|error| match error {
        ImportError::File(why) => Error::Snapshot { path: file.to_owned(), why },
        ImportError::Store(why) => new.failed(why),
    })?;
    Ok(store)
}

/// True if these bytes are a database of etcd that can be restored. They are a snapshot without its hash.
pub(crate) fn is_etcd_database(bytes: &[u8]) -> bool {
    let store = Store::open(AnyMap::new(MemoryState::default()));
    store.is_ok_and(|mut store| {
        import(Cursor::new(bytes), bytes.len() as u64, i64::MAX, Scope::Trial, &mut store).is_ok()
    })
}

fn member_names(input: &File, bytes: u64) -> Result<Vec<String>, String> {
    let mut database = Database::open(input, bytes)?;
    let mut members = database.bucket(b"members")?;
    let mut names = Vec::new();
    while let Some(pair) = members.next_pair()? {
        let member: serde_json::Value = serde_json::from_slice(&pair.value).unwrap_or_default();
        names.extend(member["name"].as_str().map(str::to_owned));
    }
    Ok(names)
}

/// Reason for the end of an import. The subject of a message about the file is the file.
enum ImportError {
    File(String),
    Store(String),
}

/// Returns the length of the database in a snapshot, in bytes.
pub(super) fn database_bytes(file: &File) -> Result<u64, String> {
    let length = file.metadata().map_err(unreadable)?.len();
    let why = "is not a complete snapshot, which ends with a hash: use a file that `synod snapshot save` or \
               `etcdctl snapshot save` has written";
    if length % SECTOR_BYTES == HASH_BYTES { Ok(length - HASH_BYTES) } else { Err(why.to_owned()) }
}

/// Compares a snapshot with its hash, and returns that. It does not move the file's position.
pub(super) fn verify(file: &File) -> Result<Digits, String> {
    let bytes = database_bytes(file)?;
    let mut hash = digest::Context::new(&SHA256);
    let mut buffer = vec![0; HASHED_BYTES];
    for offset in (0..bytes).step_by(HASHED_BYTES) {
        let part = &mut buffer[..(bytes - offset).min(HASHED_BYTES as u64) as usize];
        file.read_exact_at(part, offset).map_err(unreadable)?;
        hash.update(part);
    }
    let mut expected = [0; HASH_BYTES as usize];
    file.read_exact_at(&mut expected, bytes).map_err(unreadable)?;
    match hash.finish().as_ref() == expected {
        true => Ok(Digits(expected)),
        false => Err("is damaged (its contents do not match its SHA-256 hash): use another copy".to_owned()),
    }
}

fn unreadable(error: io::Error) -> String {
    format!("cannot be read: {error}")
}

/// Imports the leases, keys, history and users of a database of etcd into an empty store, and commits them.
/// `bytes` is the length of the database.
fn import<F: Read + Seek>(
    database: F,
    bytes: u64,
    bump_max: i64,
    scope: Scope,
    store: &mut Store<AnyMap>,
) -> Result<(), ImportError> {
    let file = |why: String| ImportError::File(another_version(&why));
    let mut database = Database::open(database, bytes).map_err(file)?;
    let compacted = compacted(&mut database.bucket(b"meta").map_err(file)?).map_err(file)?;
    import_leases(&mut database.bucket(b"lease").map_err(file)?, store)?;
    import_keys(&mut database.bucket(b"key").map_err(file)?, bump_max, scope, store)?;
    store.finish_import(compacted.filter(|revision| *revision <= bump_max).map(Revision)).map_err(stored)?;
    let users = records(&mut database, b"authUsers").map_err(file)?;
    let roles = records(&mut database, b"authRoles").map_err(file)?;
    let (is_enabled, revision) = auth_settings(&mut database.bucket(b"auth").map_err(file)?).map_err(file)?;
    store.import_auth((users, roles), is_enabled, revision).map_err(stored)?;
    store.commit().map_err(stored)?;
    Ok(())
}

/// Decodes all values of a bucket.
fn records<F: Read + Seek, R: Message + Default>(
    database: &mut Database<F>,
    bucket: &[u8],
) -> Result<Vec<R>, String> {
    let mut pairs = database.bucket(bucket)?;
    let mut records = Vec::new();
    while let Some(pair) = pairs.next_pair()? {
        records.push(R::decode(&pair.value[..]).map_err(|error| error.to_string())?);
    }
    Ok(records)
}

/// Returns true if authentication is enabled, and the revision of users and roles.
fn auth_settings<F: Read + Seek>(pairs: &mut Pairs<'_, F>) -> Result<(bool, u64), String> {
    let mut is_enabled = false;
    let mut revision = 0;
    while let Some(pair) = pairs.next_pair()? {
        match (&pair.key[..], &pair.value[..]) {
            (b"authEnabled", [flag @ (0 | 1)]) => is_enabled = *flag == 1,
            (b"authRevision", mut number) if number.len() == 8 => revision = number.get_u64(),
            (b"authEnabled" | b"authRevision", _) => {
                return Err("a setting of authentication is invalid".to_owned());
            }
            _ => {}
        }
    }
    Ok((is_enabled, revision))
}

/// A lease, with its time to live in seconds.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
}

fn import_leases<F: Read + Seek>(
    pairs: &mut Pairs<'_, F>,
    store: &mut Store<AnyMap>,
) -> Result<(), ImportError> {
    let file = |why: &str| ImportError::File(another_version(why));
    while let Some(pair) = pairs.next_pair().map_err(|why| file(&why))? {
        let Lease { id, ttl } = Lease::decode(pair.value).map_err(|error| file(&error.to_string()))?;
        store.apply(&Command::LeaseGrant(LeaseGrantRequest { id, ttl })).map_err(stored)?;
    }
    Ok(())
}

fn import_keys<F: Read + Seek>(
    pairs: &mut Pairs<'_, F>,
    bump_max: i64,
    scope: Scope,
    store: &mut Store<AnyMap>,
) -> Result<(), ImportError> {
    let file = |why: &str| ImportError::File(another_version(why));
    let mut last = None;
    let mut uncommitted = 0;
    while let Some(pair) = pairs.next_pair().map_err(|why| file(&why))? {
        let (position, kind) = pair.key.split_at(pair.key.len().min(REVISION_BYTES));
        let (revision, sub) = read_revision(position).ok_or_else(|| file("a change has no revision"))?;
        if last.replace((revision, sub)).is_some_and(|last| last >= (revision, sub)) {
            return Err(file("its changes are out of order"));
        }
        // `etcdutl snapshot restore --bump-revision` leaves such a record, and compactions keep it.
        if kind.is_empty() && pair.value.is_empty() {
            store.import_revision(Revision(revision.min(bump_max)));
            continue;
        }
        uncommitted += pair.value.len();
        let mut put = KeyValue::decode(pair.value).map_err(|error| file(&error.to_string()))?;
        if scope == Scope::Trial {
            put.value.clear();
        }
        match kind {
            b"" => store.import_put(Revision(revision), sub, &put),
            b"t" => store.import_deletion(Revision(revision), sub, &put.key),
            _ => return Err(file("a change is of an unknown kind")),
        }
        .map_err(stored)?;
        if uncommitted >= COMMIT_BYTES {
            store.commit().map_err(stored)?;
            uncommitted = 0;
        }
    }
    Ok(())
}

/// Returns the revision of the last compaction, if there was one. One that has only begun counts too: etcd
/// answers no reads before it.
pub(super) fn compacted<F: Read + Seek>(meta: &mut Pairs<'_, F>) -> Result<Option<i64>, String> {
    let mut compacted = None;
    while let Some(pair) = meta.next_pair()? {
        if matches!(&pair.key[..], b"scheduledCompactRev" | b"finishedCompactRev") {
            let (revision, _) = read_revision(&pair.value).ok_or("a compaction has no revision")?;
            compacted = compacted.max(Some(revision));
        }
    }
    Ok(compacted)
}

fn read_revision(bytes: &[u8]) -> Option<(i64, u32)> {
    let mut rest = bytes;
    if rest.len() != REVISION_BYTES {
        return None;
    }
    let revision = rest.get_i64();
    rest.advance(1);
    let sub = u32::try_from(rest.get_i64()).ok()?;
    (revision >= 0).then_some((revision, sub))
}

fn stored<E: fmt::Display>(error: synod_etcd::Error<E>) -> ImportError {
    match error.refusal() {
        Some(refusal) => ImportError::File(format!("cannot be restored here: {refusal}")),
        None => ImportError::Store(error.to_string()),
    }
}

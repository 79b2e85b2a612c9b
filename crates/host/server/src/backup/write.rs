//! Writes a snapshot as a database of etcd.
//!
//! `etcd.rs` describes etcd's buckets. Its tools ignore Synod's own one, see `format.rs`. The store has the
//! order of the keys, and etcd's database that of the revisions. So the changes are sorted in a temporary
//! file. Large values already have the order of the revisions, and are added after sorting.

use super::bolt_writer::{Bucket, Writer};
use super::etcd::Lease;
use super::format::{
    BUCKET, EXPORT_BUCKET, HEADER, Header, KEYSPACES_BUCKET, PART, PROTECTION_BUCKET, UNREPORTED_BUCKET,
};
use super::scratch::ScratchFile;
use super::sorter::Sorter;
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Seek, Write};
use std::{fmt, mem};
use synod_etcd::auth::Auth;
use synod_etcd::proto::authpb::User;
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Revision, StoredChange};
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::Contents;
use synod_protocols::wire::put_bytes;
use synod_protocols::{Reader, Wire};
use synod_replica::Part;
use synod_replica::leases::Leases;
use synod_service::backup::{Changes, ExportError, LargeValues, OtherPairs, ReadPart, without_credentials};

/// Number of bytes after which the writer checks that it may continue.
const CHECK_BYTES: usize = 16 << 20;
/// Size from which a part of Synod's own bucket is complete, in bytes.
const OWN_PART_BYTES: usize = 256 << 10;

/// Description of the state, apart from its pairs.
pub(crate) struct Context {
    pub(crate) header: Header,
    /// Revision of the last compaction; -1 if there was none.
    pub(crate) compacted: Revision,
    pub(crate) leases: Leases,
    pub(crate) auth: Auth,
    /// The [key](synod_service::backup::inherited_key) that a restored cluster inherits.
    pub(crate) public_key: Option<[u8; 32]>,
    /// Contents of the causal and eventual keyspaces, in ascending order of their ids.
    pub(crate) keyspaces: Vec<(KeyspaceId, Contents)>,
    /// Names of the members that may have further writes to those keyspaces.
    pub(crate) unreported: BTreeSet<String>,
    /// The member's [protections](synod_runtime::config::Config::protections).
    pub(crate) protections: BTreeSet<String>,
    /// Parts of the export, in a cluster with several groups.
    pub(crate) export: std::cell::RefCell<Option<tokio::sync::mpsc::Receiver<Vec<u8>>>>,
}

/// Calls a function once for a number of bytes.
struct Check<C> {
    check: C,
    /// Number of bytes since the last call.
    bytes: usize,
}

impl<C: Fn() -> io::Result<()>> Check<C> {
    fn count(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes += bytes;
        if self.bytes < CHECK_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        (self.check)()
    }
}

/// Writes the database to the second of two empty files. The first one is for sorting. Returns the database
/// and its length in bytes.
///
/// `read` returns the part of the state that begins after a map key. It is dropped as soon as everything was
/// read. `check` is called at the beginning and from time to time. Its error ends the work.
pub(crate) fn write(
    context: &Context,
    read: impl Fn(&Bytes) -> io::Result<Part>,
    check: impl Fn() -> io::Result<()>,
    [sorted, database]: [File; 2],
) -> io::Result<(ScratchFile, u64)> {
    let mut check = Check { check, bytes: CHECK_BYTES };
    check.count(0)?;
    let read = move |from: &Bytes| read(from).map_err(|error| ExportError::Unreadable(error.to_string()));
    let mut sorter = Sorter::new(sorted);
    sort_changes(&read, context.compacted, &mut sorter, &mut check)?;
    sort_own(&read, context.public_key, &mut sorter, &mut check)?;

    // The names of the buckets ascend. Those of alarms and of the old cluster's members are empty.
    let mut writer = Writer::begin(ScratchFile::new(database))?;
    writer.bucket("alarm").end()?;
    write_auth(&mut writer, &context.auth)?;
    writer.bucket("cluster").end()?;
    let mut merged = sorter.merge()?;
    let mut keys = writer.bucket("key");
    let mut large_values = LargeValues::open(&read);
    let mut own = loop {
        match merged.next_pair()? {
            Some((key, sorted)) if key[0] != PART => {
                let value = complete_change(sorted, &mut large_values)?;
                check.count(value.len())?;
                keys.put(key, value)?;
            }
            own => break own,
        }
    };
    keys.end()?;
    drop(large_values);
    drop(read);
    write_leases(writer.bucket("lease"), &context.leases)?;
    writer.bucket("members").end()?;
    writer.bucket("members_removed").end()?;
    write_meta(writer.bucket("meta"), context)?;
    let mut bucket = writer.bucket(BUCKET);
    bucket.put(HEADER.to_vec(), context.header.encode())?;
    while let Some((key, value)) = own {
        check.count(value.len())?;
        bucket.put(key, value)?;
        own = merged.next_pair()?;
    }
    bucket.end()?;
    write_keyspaces(writer.bucket(KEYSPACES_BUCKET), &context.keyspaces, &mut check)?;
    if !context.protections.is_empty() {
        let mut bucket = writer.bucket(PROTECTION_BUCKET);
        context.protections.iter().try_for_each(|name| bucket.put(name.clone().into_bytes(), Vec::new()))?;
        bucket.end()?;
    }
    if let Some(mut parts) = context.export.take() {
        let mut bucket = writer.bucket(EXPORT_BUCKET);
        for (number, part) in (0_u64..).zip(std::iter::from_fn(|| parts.blocking_recv())) {
            check.count(part.len())?;
            bucket.put(number.to_be_bytes().to_vec(), part)?;
        }
        bucket.end()?;
    }
    if !context.unreported.is_empty() {
        let mut bucket = writer.bucket(UNREPORTED_BUCKET);
        context.unreported.iter().try_for_each(|name| bucket.put(name.clone().into_bytes(), Vec::new()))?;
        bucket.end()?;
    }
    writer.finish()
}

/// Passes all changes that etcd needs to the sorter. Each begins with the map key of its large value, if any.
fn sort_changes<C: Fn() -> io::Result<()>>(
    read: ReadPart<'_>,
    compacted: Revision,
    sorter: &mut Sorter,
    check: &mut Check<C>,
) -> io::Result<()> {
    let mut changes = Changes::open(read, compacted).map_err(invalid)?;
    while let Some(change) = changes.next_change().map_err(invalid)? {
        let mut value = Vec::new();
        put_bytes(&mut value, change.large_value.as_deref().unwrap_or_default());
        put_bytes(&mut value, &change.pair.encode_to_vec());
        check.count(value.len())?;
        sorter.push(change_key(&change), value)?;
    }
    Ok(())
}

/// Returns a change from the sorter as etcd stores it, with its value.
fn complete_change(sorted: Vec<u8>, large_values: &mut LargeValues<'_>) -> io::Result<Vec<u8>> {
    let mut reader = Reader::new(sorted.into());
    let wanted = reader.bytes("the key of a large value").map_err(invalid)?;
    let pair = reader.bytes("a change").map_err(invalid)?;
    if wanted.is_empty() {
        return Ok(pair.into());
    }
    let value = large_values.get(&wanted).map_err(invalid)?;
    Ok(KeyValue { value, ..KeyValue::decode(pair).map_err(invalid)? }.encode_to_vec())
}

/// Passes everything that etcd does not have to the sorter. The keys are greater than those of all changes.
fn sort_own<C: Fn() -> io::Result<()>>(
    read: ReadPart<'_>,
    public_key: Option<[u8; 32]>,
    sorter: &mut Sorter,
    check: &mut Check<C>,
) -> io::Result<()> {
    let mut pairs = OtherPairs::open(read);
    let mut part = Vec::new();
    let mut number = 0_u64;
    loop {
        let pair = pairs.next_pair().map_err(invalid)?;
        if part.len() >= OWN_PART_BYTES || (pair.is_none() && !part.is_empty()) {
            check.count(part.len())?;
            sorter.push([&[PART][..], &number.to_be_bytes()].concat(), mem::take(&mut part))?;
            number += 1;
        }
        let Some((key, value)) = pair else { return Ok(()) };
        put_bytes(&mut part, &key);
        put_bytes(&mut part, &without_credentials(&key, value, public_key).map_err(invalid)?);
    }
}

fn write_keyspaces<F: Write + Seek, C: Fn() -> io::Result<()>>(
    mut bucket: Bucket<'_, F>,
    keyspaces: &[(KeyspaceId, Contents)],
    check: &mut Check<C>,
) -> io::Result<()> {
    for (id, contents) in keyspaces {
        for (number, part) in (0_u64..).zip(contents.to_bytes().chunks(OWN_PART_BYTES)) {
            check.count(part.len())?;
            bucket.put([id.0.to_be_bytes(), number.to_be_bytes()].concat(), part.to_vec())?;
        }
    }
    bucket.end()
}

fn write_auth<F: Write + Seek>(writer: &mut Writer<F>, auth: &Auth) -> io::Result<()> {
    let mut settings = writer.bucket("auth");
    settings.put(b"authEnabled".to_vec(), vec![u8::from(auth.is_enabled())])?;
    settings.put(b"authRevision".to_vec(), auth.revision().to_be_bytes().to_vec())?;
    settings.end()?;
    let mut roles = writer.bucket("authRoles");
    for name in auth.roles() {
        let role = auth.role(&name).map(Message::encode_to_vec);
        roles.put(name.into_bytes(), role.unwrap_or_default())?;
    }
    roles.end()?;
    let mut users = writer.bucket("authUsers");
    for name in auth.users() {
        // etcd has only these fields.
        let user = auth.user(&name).map(|user| {
            let User { name, password, roles, options, .. } = user.clone();
            User { name, password, roles, options, ..User::default() }.encode_to_vec()
        });
        users.put(name.into_bytes(), user.unwrap_or_default())?;
    }
    users.end()
}

fn write_leases<F: Write + Seek>(mut bucket: Bucket<'_, F>, leases: &Leases) -> io::Result<()> {
    let mut leases: Vec<([u8; 8], Lease)> =
        leases.iter().map(|(id, ttl)| (id.to_be_bytes(), Lease { id, ttl: ttl.as_secs() as i64 })).collect();
    leases.sort_unstable_by_key(|(key, _)| *key);
    for (key, lease) in leases {
        bucket.put(key.to_vec(), lease.encode_to_vec())?;
    }
    bucket.end()
}

fn write_meta<F: Write + Seek>(mut bucket: Bucket<'_, F>, context: &Context) -> io::Result<()> {
    bucket.put(b"consistent_index".to_vec(), context.header.metadata.applied.0.to_be_bytes().to_vec())?;
    if context.compacted >= Revision(0) {
        for name in ["finishedCompactRev", "scheduledCompactRev"] {
            bucket.put(name.into(), revision_key(context.compacted, 0))?;
        }
    }
    bucket.end()
}

/// Returns the key of a change in etcd's database.
fn change_key(change: &StoredChange) -> Vec<u8> {
    let mut key = revision_key(change.revision, change.sub);
    if change.is_deletion {
        key.push(b't');
    }
    key
}

fn revision_key(revision: Revision, sub: u32) -> Vec<u8> {
    [&revision.0.to_be_bytes()[..], b"_", &i64::from(sub).to_be_bytes()].concat()
}

fn invalid(why: impl fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

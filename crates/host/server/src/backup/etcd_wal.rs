//! Reads the write-ahead log that `etcdutl snapshot restore` leaves in a data directory.
//!
//! That log has one entry for each member, and ends with a snapshot of them. Before etcd accepts a write, it
//! appends to the log. So only a directory with exactly these records has all its data in `member/snap/db`.

use crate::config::Url;
use bytes::{Buf, Bytes};
use prost::Message;
use serde::Deserialize;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use synod_runtime::config::MemberAddress;

const FIRST_FILE: &str = "0000000000000000-0000000000000000.wal";
/// Maximum length of the records, in bytes. A longer log does not come from a restore.
const RECORDS_BYTES_MAX: u64 = 1 << 20;
/// The bits of a frame's first eight bytes that are its length. Frames are padded to multiples of eight.
const LENGTH_BITS: u64 = (1 << 56) - 1;

// Kinds of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// Kind of an entry that changes the membership.
const CONF_CHANGE: i64 = 1;

/// The cluster that the options of a restore have described.
pub(crate) struct RestoredCluster {
    /// etcd's id, which is a hash of the members and the cluster token.
    pub(super) id: u64,
    pub(super) members: Vec<MemberAddress>,
    /// Name of the directory's own member.
    pub(super) name: String,
}

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(message, optional, tag = "4")]
    change: Option<ConfChange>,
}

#[derive(Message)]
struct ConfChange {
    /// A [`Member`] in JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

#[derive(Deserialize)]
struct Member {
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// Returns the cluster of a data directory, if that is certainly fresh from a restore.
pub(super) fn read_restored(directory: &Path) -> Option<RestoredCluster> {
    let logs = directory.join("member/wal");
    for entry in fs::read_dir(&logs).ok()? {
        let name = entry.ok()?.file_name();
        if name != FIRST_FILE && name.as_encoded_bytes().ends_with(b".wal") {
            return None;
        }
    }
    let mut bytes = Vec::new();
    File::open(logs.join(FIRST_FILE)).ok()?.take(RECORDS_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    parse_restored(bytes.into())
}

/// Same as [`read_restored`], for the beginning of the log's only file.
pub(crate) fn parse_restored(mut log: Bytes) -> Option<RestoredCluster> {
    let mut records = Vec::new();
    // The file is preallocated with zeros.
    while let length @ 1.. = usize::try_from(log.try_get_u64_le().ok()? & LENGTH_BITS).ok()? {
        let frame = log.get(..length.checked_next_multiple_of(8)?)?;
        records.push(Record::decode(&frame[..length]).ok()?);
        log.advance(frame.len());
    }
    let [checksum, metadata, start, entries @ .., state, snapshot] = &records[..] else { return None };
    let kinds = [checksum, metadata, start, state, snapshot].map(|record| record.kind);
    if kinds != [CHECKSUM, METADATA, SNAPSHOT, STATE, SNAPSHOT]
        || Snapshot::decode(&snapshot.data[..]).ok()?.index != entries.len() as u64
    {
        return None;
    }

    let metadata = Metadata::decode(&metadata.data[..]).ok()?;
    let members: Vec<Member> = entries.iter().map(added_member).collect::<Option<_>>()?;
    Some(RestoredCluster {
        id: metadata.cluster,
        name: members.iter().find(|member| member.id == metadata.member)?.name.clone(),
        members: members.into_iter().map(address_of).collect::<Option<_>>()?,
    })
}

fn added_member(record: &Record) -> Option<Member> {
    let entry = Entry::decode(&record.data[..]).ok()?;
    let change = entry.change.filter(|_| record.kind == ENTRY && entry.kind == CONF_CHANGE)?;
    serde_json::from_slice(&change.context).ok()
}

fn address_of(member: Member) -> Option<MemberAddress> {
    let url: Url = member.peer_urls.first()?.parse().ok()?;
    Some(MemberAddress { name: member.name, peers: url.address, clients: None })
}

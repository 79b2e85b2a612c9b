//! Synod's own buckets in a snapshot file.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `synod` | `header` | the [`Header`] |
//! | `synod` | `ff` and number:8 | a part of the state: pairs that ascend from part to part |
//! | `synod_keyspaces` | id:8 and number:8 | a part of the [`Contents`] of a causal or eventual keyspace |
//! | `synod_protection` | the name of a TLS option that the restored members must have too | nothing |
//! | `synod_ranges` | number:8 | with several groups: pairs with the receipts and values of all ranges |
//! | `synod_unreported` | name of a member | nothing: its last writes to those keyspaces may be missing |
//!
//! They contain everything for which etcd's buckets have no place.

use super::bolt::{Database, Pairs};
use bytes::Bytes;
use litemap::LiteMap;
use std::io::{Cursor, Read, Seek};
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::Contents;
use synod_protocols::wire::{put_bytes, put_varint};
use synod_protocols::{DecodeError, Reader, Wire};
use synod_replica::Versions;
use synod_replica::identity::{Charter, is_name};
use synod_replica::map::read_pairs;
use synod_replica::metadata::Metadata;

/// Name of the bucket.
pub(super) const BUCKET: &str = "synod";
/// Name of the bucket for causal and eventual keyspaces.
pub(super) const KEYSPACES_BUCKET: &str = "synod_keyspaces";
/// Name of the bucket for the member's [protections](synod_runtime::config::Config::protections).
pub(super) const PROTECTION_BUCKET: &str = "synod_protection";
/// Name of the bucket for the values of all groups.
pub(super) const EXPORT_BUCKET: &str = "synod_ranges";
/// Name of the bucket for the members that did not report their causal and eventual keyspaces.
pub(super) const UNREPORTED_BUCKET: &str = "synod_unreported";

/// Key of the header.
pub(super) const HEADER: &[u8] = b"header";
/// First byte of the keys of all parts.
pub(super) const PART: u8 = 0xff;
const VERSION: u8 = 10;
/// Error for a file that etcd has written.
pub(super) const OF_ETCD: &str =
    "is not a snapshot of a Synod cluster, but of etcd: restore it with `synod snapshot restore --from-etcd`";

/// Beginning of the bucket: the snapshot's origin, and the log position that it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) charter: Charter,
    pub(crate) metadata: Metadata,
    /// Revision of the etcd store.
    pub(crate) revision: u64,
    /// Number of keys in the etcd store.
    pub(crate) keys: u64,
    /// Time at which the snapshot was taken, in milliseconds since 1970.
    pub(crate) taken_ms: u64,
    /// Version of Synod that wrote the snapshot.
    pub(crate) version: String,
    /// True if the member had no quorum, so that acknowledged writes may be missing.
    pub(crate) is_stale: bool,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_bytes(&mut out, self.charter.to_string().as_bytes());
        put_bytes(&mut out, &self.metadata.encode());
        for number in [self.revision, self.keys, self.taken_ms] {
            put_varint(&mut out, number);
        }
        put_bytes(&mut out, self.version.as_bytes());
        out.extend(self.is_stale.then_some(1));
        out
    }

    /// Error messages begin with a verb: their subject is the file.
    fn decode(bytes: Bytes) -> Result<Header, String> {
        let malformed = |error: DecodeError| another_version(&error.to_string());
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        let mut input = Reader::new(bytes);
        let version = input.byte("the version of the format").map_err(malformed)?;
        if version != VERSION {
            return Err(format!(
                "has format {version}, but this version of Synod reads format {VERSION}: use the version that \
                 wrote it"
            ));
        }
        let charter = Charter::parse(&text(input.bytes("the cluster").map_err(malformed)?));
        let metadata = input.bytes("the metadata").map_err(malformed)?;
        Versions::SUPPORTED.check(&metadata).map_err(|why| format!("is of a newer cluster: {why}"))?;
        let metadata = Metadata::decode(metadata).map_err(malformed)?;
        let header = Header {
            charter: charter
                .ok_or_else(|| another_version("the description of the cluster cannot be read"))?,
            metadata,
            revision: input.varint("the revision").map_err(malformed)?,
            keys: input.varint("the number of keys").map_err(malformed)?,
            taken_ms: input.varint("the time").map_err(malformed)?,
            version: text(input.bytes("the version").map_err(malformed)?),
            is_stale: input.remaining() > 0 && bool::decode(&mut input).map_err(malformed)?,
        };
        match input.remaining() {
            0 => Ok(header),
            bytes => Err(malformed(DecodeError::Trailing { bytes })),
        }
    }
}

/// Describes contents that cannot be read although they match their hash, so that another copy would not
/// help. The subject of the sentence is the file.
pub(super) fn another_version(why: &str) -> String {
    format!(
        "matches its hash, but has contents that this version cannot read ({why}). Probably another version \
         has written it: keep it, and use that version or a later one"
    )
}

/// The parts of the state in the bucket.
pub(super) struct OwnParts<'a, F> {
    parts: Pairs<'a, F>,
    /// Last key that was read.
    last: Option<Bytes>,
}

impl<F: Read + Seek> OwnParts<'_, F> {
    /// Reads the header. Error messages begin with a verb: their subject is the file.
    pub(super) fn open(database: &mut Database<F>) -> Result<(Header, OwnParts<'_, F>), String> {
        let mut parts = database.bucket(BUCKET.as_bytes()).map_err(|why| another_version(&why))?;
        match parts.next_pair().map_err(|why| another_version(&why))? {
            Some(pair) if pair.key == HEADER => {
                Ok((Header::decode(pair.value)?, OwnParts { parts, last: None }))
            }
            Some(_) => Err(another_version("it has no header")),
            None => Err(OF_ETCD.to_owned()),
        }
    }

    /// Opens the values of all groups. A cluster of one group has none.
    pub(super) fn export(database: &mut Database<F>) -> Result<OwnParts<'_, F>, String> {
        Ok(OwnParts {
            parts: database.bucket(EXPORT_BUCKET.as_bytes()).map_err(|why| another_version(&why))?,
            last: None,
        })
    }

    /// Reads the pairs of the next part. Returns `None` after the last one.
    pub(super) fn next_part(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, String> {
        let Some(part) = self.parts.next_pair().map_err(|why| another_version(&why))? else {
            return Ok(None);
        };
        let pairs = read_pairs(part.value, self.last.take()).map_err(|why| another_version(&why.0))?;
        self.last = pairs.last().map(|(key, _)| key.clone());
        Ok(Some(pairs))
    }
}

/// Reads the contents of all causal and eventual keyspaces. Error messages begin with a verb: their subject
/// is the file.
pub(super) fn read_keyspaces<F: Read + Seek>(
    database: &mut Database<F>,
) -> Result<LiteMap<KeyspaceId, Contents>, String> {
    let mut parts = database.bucket(KEYSPACES_BUCKET.as_bytes()).map_err(|why| another_version(&why))?;
    let mut encoded: LiteMap<KeyspaceId, Vec<u8>> = LiteMap::new();
    while let Some(part) = parts.next_pair().map_err(|why| another_version(&why))? {
        let id = part.key.first_chunk().ok_or_else(|| another_version("a part of a keyspace has no id"))?;
        encoded.entry(KeyspaceId(u64::from_be_bytes(*id))).or_default().extend_from_slice(&part.value);
    }
    let mut keyspaces = LiteMap::new();
    for (id, bytes) in encoded {
        keyspaces
            .insert(id, Contents::from_bytes(bytes.into()).map_err(|why| another_version(&why.to_string()))?);
    }
    Ok(keyspaces)
}

/// Reads the names of the members whose last writes to causal and eventual keyspaces may be missing. Error
/// messages begin with a verb: their subject is the file.
pub(super) fn read_unreported<F: Read + Seek>(database: &mut Database<F>) -> Result<Vec<String>, String> {
    let mut pairs = database.bucket(UNREPORTED_BUCKET.as_bytes()).map_err(|why| another_version(&why))?;
    let mut names = Vec::new();
    while let Some(pair) = pairs.next_pair().map_err(|why| another_version(&why))? {
        let name = str::from_utf8(&pair.key).ok().filter(|name| is_name(name));
        names.push(name.ok_or_else(|| another_version("the name of a member is invalid"))?.to_owned());
    }
    Ok(names)
}

/// Reads the protections of the member that has sent a snapshot. Error messages begin with a verb: their
/// subject is the file.
pub(super) fn read_protections<F: Read + Seek>(database: &mut Database<F>) -> Result<Vec<String>, String> {
    let mut pairs = database.bucket(PROTECTION_BUCKET.as_bytes()).map_err(|why| another_version(&why))?;
    let mut names = Vec::new();
    while let Some(pair) = pairs.next_pair().map_err(|why| another_version(&why))? {
        names.push(String::from_utf8_lossy(&pair.key).into_owned());
    }
    Ok(names)
}

/// True if these bytes are a database with a valid bucket of Synod. They are a snapshot without its hash.
pub(crate) fn is_snapshot(bytes: &[u8]) -> bool {
    let read = || -> Result<(), String> {
        let mut database = Database::open(Cursor::new(bytes), bytes.len() as u64)?;
        let (_, mut parts) = OwnParts::open(&mut database)?;
        while parts.next_part()?.is_some() {}
        read_keyspaces(&mut database).map(drop)
    };
    read().is_ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::super::bolt_writer::Writer;
    use super::*;
    use synod_protocols::NodeId;
    use synod_protocols::log::{Epoch, Index};
    use synod_replica::ClusterId;
    use synod_replica::identity::{Admission, MemberRecord};

    fn header() -> Header {
        let record = MemberRecord {
            name: "n1".into(),
            peers: "a:1".into(),
            clients: None,
            other_urls: Vec::new(),
            admission: Admission::Address,
        };
        Header {
            charter: Charter {
                cluster: ClusterId(0xC1),
                name: "test".into(),
                protocol: "raft".into(),
                founders: vec![(NodeId(1), record)],
                origin: None,
            },
            metadata: Metadata { applied: Index(9), epoch: Epoch(2), ..Metadata::default() },
            revision: 300,
            keys: 2,
            taken_ms: 5,
            version: "0.1.0".into(),
            is_stale: false,
        }
    }

    /// Returns an intact database with these parts.
    fn database(parts: &[&[u8]]) -> Vec<u8> {
        let mut writer = Writer::begin(Cursor::new(Vec::new())).expect("begun");
        let mut bucket = writer.bucket(BUCKET);
        bucket.put(HEADER.to_vec(), header().encode()).expect("written");
        for (number, part) in (0_u8..).zip(parts) {
            bucket.put(vec![PART, number], part.to_vec()).expect("written");
        }
        bucket.end().expect("written");
        writer.finish().expect("written").0.into_inner()
    }

    #[test]
    fn a_header_survives_its_encoding_which_never_changes() {
        let expected: &[u8] = b"\x0a\x45cluster 00000000000000c1 test\nprotocol raft\n\
            founder 1 address a:1 n1\n\x0c\x03\x09\x02\0\0\0\0\0\0\0\0\0\xac\x02\x02\x05\x050.1.0";
        assert_eq!(header().encode(), expected);
        assert_eq!(Header::decode(Bytes::from_static(expected)), Ok(header()));
        let newer = [&[VERSION + 1][..], &expected[1..]].concat();
        assert!(Header::decode(newer.into()).is_err_and(|why| why.contains("use the version that wrote it")));
    }

    #[test]
    fn parts_must_ascend() {
        assert!(is_snapshot(&database(&[b"\x01a\x011\x01b\x012", b"\x01c\x00"])));
        assert!(!is_snapshot(&database(&[b"\x01b\x00", b"\x01a\x00"])));
    }
}

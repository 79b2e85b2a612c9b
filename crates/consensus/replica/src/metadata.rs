//! Metadata that the replica stores with the state machine, atomically with its data.
//!
//! [`Metadata`] is *replicated*: it is equal on all members with the same applied index, and is part of each
//! snapshot. It holds the applied index, and the membership, time and deduplication table at that index.
//! [`LogStart`] belongs to one member alone: it says where that member's log begins.

use crate::comparison::Comparison;
use crate::dedup::DedupTable;
use crate::disk::SegmentId;
use crate::types::WallTime;
use crate::versions::Versions;
use bytes::Bytes;
use synod_protocols::log::{Epoch, Index, SnapshotPoint};
use synod_protocols::wire::{put_bytes, put_varint};
use synod_protocols::{DecodeError, Reader, Wire};

const OWN_VERSION: u8 = 1;

/// Replicated metadata: the applied index, and the replica's own state as of that index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// Version of the shared formats, see [`versions`](crate::versions).
    pub version: u8,
    /// Last applied entry.
    pub applied: Index,
    /// Epoch of the last applied entry.
    pub epoch: Epoch,
    /// Payload of the last membership change at or before that entry; empty if there was none.
    pub membership: Bytes,
    /// Time of the last applied command.
    pub time: WallTime,
    /// Last applied command of each member.
    pub dedup: DedupTable,
    /// Latest comparison of the replicas.
    pub comparison: Comparison,
}

impl Default for Metadata {
    fn default() -> Self {
        Metadata {
            version: Versions::FIRST,
            applied: Index::default(),
            epoch: Epoch::default(),
            membership: Bytes::new(),
            time: WallTime::default(),
            dedup: DedupTable::default(),
            comparison: Comparison::default(),
        }
    }
}

impl Metadata {
    /// Creates the metadata of an empty state.
    pub fn empty(version: u8) -> Metadata {
        Metadata { version, ..Metadata::default() }
    }

    /// Creates the metadata of a lost state, of which only the position is known.
    pub(crate) fn at(SnapshotPoint { index, epoch, membership }: SnapshotPoint) -> Metadata {
        Metadata { applied: index, epoch, membership, ..Metadata::default() }
    }

    /// Returns the log position that the state covers.
    pub fn point(&self) -> SnapshotPoint {
        SnapshotPoint { index: self.applied, epoch: self.epoch, membership: self.membership.clone() }
    }

    /// Copies `other` into `self` and reuses the allocated memory.
    pub(crate) fn copy(&mut self, other: &Metadata) {
        (self.version, self.applied, self.epoch) = (other.version, other.applied, other.epoch);
        self.time = other.time;
        self.membership.clone_from(&other.membership);
        self.dedup.copy(&other.dedup);
        if self.comparison != other.comparison {
            self.comparison = other.comparison.clone();
        }
    }

    /// Encodes the metadata: a byte with the version, then the other fields in their order.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_to(&mut out);
        out.into()
    }

    /// Appends the encoding.
    pub(crate) fn encode_to(&self, out: &mut Vec<u8>) {
        out.reserve(42 + self.membership.len() + self.dedup.encoded_len_max());
        out.push(self.version);
        put_varint(out, self.applied.0);
        put_varint(out, self.epoch.0);
        put_bytes(out, &self.membership);
        put_varint(out, self.time.0);
        self.dedup.encode(out);
        self.comparison.encode(out);
    }

    /// Decodes the metadata. The caller checks the version first, see [`Versions::check`].
    ///
    /// # Errors
    /// Bytes that [`Metadata::encode`] did not write.
    pub fn decode(bytes: Bytes) -> Result<Metadata, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.byte("the metadata's version")?;
        if version < Versions::FIRST {
            return Err(DecodeError::Invalid { what: "the metadata's version", value: u64::from(version) });
        }
        let SnapshotPoint { index, epoch, membership } = SnapshotPoint::decode(&mut reader)?;
        let time = WallTime(reader.varint("the time of the last command")?);
        let dedup = DedupTable::decode(&mut reader)?;
        let comparison = Comparison::decode(&mut reader)?;
        check_end(&reader)?;
        Ok(Metadata { version, applied: index, epoch, membership, time, dedup, comparison })
    }
}

/// Start of one member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// Point up to which the log was truncated; `None` if it is complete. The state machine has always
    /// applied at least this point.
    pub base: Option<SnapshotPoint>,
    /// Last entry of the last installed snapshot, or zero. It is not after `base`.
    pub installed: Index,
    /// First segment that the log needs. Earlier segments may still exist.
    pub first: SegmentId,
    /// Last entry of the last state that replaced this member's own, or zero. A repair does that without
    /// moving `base`. Comparisons up to this entry are about the old state.
    pub replaced: Index,
}

impl Default for LogStart {
    fn default() -> Self {
        LogStart { base: None, installed: Index::ZERO, first: SegmentId(1), replaced: Index::ZERO }
    }
}

impl LogStart {
    /// Last entry that the log has given up; zero if it is complete.
    pub fn base_index(&self) -> Index {
        self.base.as_ref().map_or(Index::ZERO, |base| base.index)
    }

    /// Encodes the start: a byte with the version, `first`, `base` with `installed`, and `replaced`.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![OWN_VERSION];
        put_varint(&mut out, self.first.0);
        encode_base(self.base.as_ref(), self.installed, &mut out);
        self.replaced.encode(&mut out);
        out.into()
    }

    /// Decodes the start.
    ///
    /// # Errors
    /// Bytes that [`LogStart::encode`] did not write.
    pub fn decode(bytes: Bytes) -> Result<LogStart, DecodeError> {
        let mut reader = Reader::new(bytes);
        check_version(&mut reader, "the version of the log's start", OWN_VERSION)?;
        let first = SegmentId(reader.varint("the first segment")?);
        let (base, installed) = decode_base(&mut reader)?;
        let replaced = Index::decode(&mut reader)?;
        check_end(&reader)?;
        Ok(LogStart { base, installed, first, replaced })
    }
}

/// Encodes the point at which a log begins, and the index of the last installed snapshot.
pub(crate) fn encode_base(base: Option<&SnapshotPoint>, installed: Index, out: &mut Vec<u8>) {
    let Some(point) = base else { return out.push(0) };
    out.push(if installed == Index::ZERO { 1 } else { 2 });
    point.encode(out);
    if installed > Index::ZERO {
        put_varint(out, installed.0);
    }
}

pub(crate) fn decode_base(input: &mut Reader) -> Result<(Option<SnapshotPoint>, Index), DecodeError> {
    match input.byte("the kind of the log's start")? {
        0 => Ok((None, Index::ZERO)),
        1 => Ok((Some(SnapshotPoint::decode(input)?), Index::ZERO)),
        2 => {
            let point = SnapshotPoint::decode(input)?;
            let installed = input.varint("the installed index")?;
            if !(1..=point.index.0).contains(&installed) {
                return Err(DecodeError::Invalid { what: "the installed index", value: installed });
            }
            Ok((Some(point), Index(installed)))
        }
        kind => Err(DecodeError::Invalid { what: "the kind of the log's start", value: u64::from(kind) }),
    }
}

fn check_version(reader: &mut Reader, what: &'static str, expected: u8) -> Result<(), DecodeError> {
    match reader.byte(what)? {
        version if version == expected => Ok(()),
        other => Err(DecodeError::Invalid { what, value: u64::from(other) }),
    }
}

fn check_end(reader: &Reader) -> Result<(), DecodeError> {
    match reader.remaining() {
        0 => Ok(()),
        bytes => Err(DecodeError::Trailing { bytes }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dedup::Sender;
    use crate::incarnations::Start;
    use synod_protocols::{Incarnation, NodeId};

    fn metadata() -> Metadata {
        let mut metadata = Metadata {
            applied: Index(200),
            epoch: Epoch(7),
            membership: Bytes::from_static(b"abc"),
            time: WallTime(300),
            comparison: Comparison {
                index: Index(8),
                voters: vec![NodeId(3)],
                digests: vec![(NodeId(3), 5)],
                copies: Vec::new(),
                confirmed: Index(4),
                is_corrupt: true,
            },
            ..Metadata::default()
        };
        for (member, incarnation) in [(3, 2), (1, 1)] {
            let start = Start { incarnation: Incarnation(incarnation), nonce: 9 };
            metadata.dedup.admit(Sender { member: NodeId(member), start, sequence: 1 });
        }
        metadata
    }

    #[test]
    fn the_bytes_of_the_metadata_never_change() {
        let bytes = metadata().encode();
        assert_eq!(
            bytes,
            Bytes::from_static(
                b"\x03\xc8\x01\x07\x03abc\xac\x02\x02\
                  \x01\x01\x09\0\0\0\0\0\0\0\x01\x03\x02\x09\0\0\0\0\0\0\0\x01\
                  \x08\x01\x03\x01\x03\x05\x00\x04\x01"
            )
        );
        assert_eq!(Metadata::decode(bytes), Ok(metadata()));
    }

    #[test]
    fn the_bytes_of_a_logs_start_never_change() {
        let whole = LogStart::default();
        assert_eq!(whole.encode(), Bytes::from_static(b"\x01\x01\x00\x00"));
        let cut = LogStart { base: Some(metadata().point()), first: SegmentId(9), ..whole };
        assert_eq!(cut.encode(), Bytes::from_static(b"\x01\x09\x01\xc8\x01\x07\x03abc\x00"));
        let fetched = LogStart { installed: Index(5), replaced: Index(6), ..cut.clone() };
        assert_eq!(fetched.encode(), Bytes::from_static(b"\x01\x09\x02\xc8\x01\x07\x03abc\x05\x06"));
        for start in [whole, cut, fetched] {
            let bytes = start.encode();
            assert!((0..bytes.len()).all(|len| LogStart::decode(bytes.slice(..len)).is_err()));
            assert_eq!(LogStart::decode(bytes), Ok(start));
        }
    }

    #[test]
    fn metadata_that_was_cut_short_is_refused() {
        let bytes = metadata().encode();
        for len in 0..bytes.len() {
            assert!(Metadata::decode(bytes.slice(..len)).is_err(), "{len} bytes were taken for the whole");
        }
    }
}

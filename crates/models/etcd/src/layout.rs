//! Storage format of the store's tables in the ordered map. The crate's documentation describes it. Only this
//! module encodes and decodes it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use synod_replica::map::{MAP_KEY_BYTES_MAX, end_of_prefix};

use crate::proto::mvccpb::KeyValue;

/// Maximum length of a client's key in bytes. Zeros count twice, because they take two bytes in a stored key.
pub const KEY_BYTES_MAX: usize = MAP_KEY_BYTES_MAX - 1 - TERMINATOR.len() - STAMP_BYTES;

/// First byte of the map keys of current values. Commands read these pairs before they write them.
pub const CURRENT: u8 = b'c';

/// First byte of the map keys of large values. These pairs are written once, in ascending order of their
/// keys, and only removed later. A storage engine therefore need not merge them with other pairs.
pub const LARGE_VALUES: u8 = b'w';

/// First byte of the map keys of the index from revisions to the keys that they have changed.
pub const CHANGES: u8 = b'x';

/// Length from which a value is stored apart from its record, in bytes. For shorter values, the additional
/// pair would cost about as much as it saves.
pub const LARGE_VALUE_BYTES_MIN: usize = 128;

pub(crate) const ATTACHED: u8 = b'a';
pub(crate) const LEASES: u8 = b'l';
pub(crate) const META: u8 = b'm';
pub(crate) const VERSIONS: u8 = b'v';

const TERMINATOR: [u8; 2] = [0x00, 0x01];
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];
const STAMP_BYTES: usize = 8 + 4;

const TOMBSTONE: u8 = 0;
const LIVE: u8 = 1;
const LIVE_LARGE: u8 = 2;
const META_FORMAT: u8 = 2;
const META_FORMAT_WITH_TIME: u8 = 3;
/// Last byte of the key of a mark. It follows all sub-revisions.
const MARK: u8 = 0xff;

/// Stored data that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage(pub(crate) &'static str);

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Damage {}

/// Position of a change: its revision, and its index within the revision, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(crate) main: i64,
    pub(crate) sub: u32,
}

/// Keys that a request refers to, as in etcd's ranges.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Span<'a> {
    One(&'a [u8]),
    /// From the first key (inclusive) to the second (exclusive).
    Between(&'a [u8], &'a [u8]),
    From(&'a [u8]),
}

impl<'a> Span<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::One(key),
            [0] => Self::From(key),
            end => Self::Between(key, end),
        }
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Between(from, end) => from <= key && key < end,
            Self::From(from) => from <= key,
        }
    }

    /// Returns the range of these keys in the table of current values.
    pub(crate) fn in_current(self) -> (Bytes, Bytes) {
        let from = self.first();
        let to = match self {
            Self::One(key) => prefixed(CURRENT, &[key, &[0]]),
            Self::Between(_, end) => prefixed(CURRENT, &[end]),
            Self::From(_) => Bytes::from_static(&[CURRENT + 1]),
        };
        (current_key(from), to)
    }

    /// Returns the range of these keys in the table of versions.
    pub(crate) fn in_versions(self) -> (Bytes, Bytes) {
        let from = version_prefix(self.first());
        let to = match self {
            Self::One(key) => {
                let mut to = BytesMut::from(&from[..]);
                // Greater than the terminator, and less than the escaped zero in a longer key.
                *to.last_mut().expect("a prefix is never empty") += 1;
                debug_assert!(key.len() < to.len());
                to.freeze()
            }
            Self::Between(_, end) => version_prefix(end),
            Self::From(_) => Bytes::from_static(&[VERSIONS + 1]),
        };
        (from, to)
    }

    pub(crate) fn first(self) -> &'a [u8] {
        match self {
            Self::One(key) | Self::Between(key, _) | Self::From(key) => key,
        }
    }
}

/// Returns the map key of the current value of `key`.
pub(crate) fn current_key(key: &[u8]) -> Bytes {
    prefixed(CURRENT, &[key])
}

/// Returns the client's key of an entry in the table of current values. It shares the entry's memory.
pub(crate) fn user_key(current: &Bytes) -> Bytes {
    current.slice(1..)
}

/// Returns the map key of the large value that a change wrote.
pub(crate) fn large_value_key(stamp: Stamp) -> Bytes {
    stamped(LARGE_VALUES, stamp)
}

/// Returns the map key of a change in the index.
pub(crate) fn change_key(stamp: Stamp) -> Bytes {
    stamped(CHANGES, stamp)
}

/// Returns the lowest map key in the index for a revision. A negative one counts as 0.
pub(crate) fn first_change_key(revision: i64) -> Bytes {
    change_key(Stamp { main: revision.max(0), sub: 0 })
}

/// Returns the map key for the [time](crate::times) of a revision. It directly precedes the first change.
pub(crate) fn mark_key(revision: i64) -> Bytes {
    prefixed(CHANGES, &[&(revision - 1).to_be_bytes(), &[MARK]])
}

/// True if a map key of the index is that of a mark, and not of a change.
pub(crate) fn is_mark(entry: &[u8]) -> bool {
    entry.get(1 + size_of::<i64>()..) == Some(&[MARK])
}

/// Extracts the stamp from a map key of the index.
pub(crate) fn stamp_of_change(entry: &[u8]) -> Result<Stamp, Damage> {
    let mut rest = entry.get(1..).filter(|rest| [size_of::<i64>(), STAMP_BYTES].contains(&rest.len()));
    let rest = rest.as_mut().ok_or(Damage("a key without its revision"))?;
    Ok(Stamp { main: rest.get_i64(), sub: rest.try_get_u32().unwrap_or(0) })
}

/// Most changes are the first of their revision, and have the shorter key.
fn stamped(table: u8, Stamp { main, sub }: Stamp) -> Bytes {
    match sub {
        0 => prefixed(table, &[&main.to_be_bytes()]),
        _ => prefixed(table, &[&main.to_be_bytes(), &sub.to_be_bytes()]),
    }
}

/// Returns the map key that attaches a client's key to a lease. With an empty client's key, it is the common
/// prefix of all of them.
pub(crate) fn attached_key(id: i64, key: &[u8]) -> Bytes {
    prefixed(ATTACHED, &[&id.to_be_bytes(), key])
}

/// Extracts the client's key from a map key that attaches it. It shares the memory of `entry`.
pub(crate) fn key_of_attached(entry: &Bytes) -> Bytes {
    entry.slice(1 + size_of::<i64>()..)
}

fn prefixed(table: u8, parts: &[&[u8]]) -> Bytes {
    let mut out = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    out.push(table);
    for part in parts {
        out.extend_from_slice(part);
    }
    out.into()
}

/// Returns the `range_end` of a request for all keys with a prefix: the smallest key after all of them. If
/// there is none, returns `"\0"`, which etcd treats as the end of all keys.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    if prefix.iter().all(|byte| *byte == u8::MAX) { Bytes::from_static(b"\0") } else { end_of_prefix(prefix) }
}

/// Prefix of all versions of `key`, and of no other map key.
pub(crate) fn version_prefix(key: &[u8]) -> Bytes {
    version_prefix_with_room(key, 0).freeze()
}

fn version_prefix_with_room(key: &[u8], room: usize) -> BytesMut {
    let zeros = key.iter().filter(|byte| **byte == 0).count();
    let mut out = BytesMut::with_capacity(1 + key.len() + zeros + TERMINATOR.len() + room);
    out.put_u8(VERSIONS);
    if zeros == 0 {
        out.put_slice(key);
    } else {
        for byte in key {
            match byte {
                0 => out.put_slice(&ESCAPED_ZERO),
                byte => out.put_u8(*byte),
            }
        }
    }
    out.put_slice(&TERMINATOR);
    out
}

/// Returns the map key of one version of `key`. Newer versions come first.
pub(crate) fn version_key(key: &[u8], stamp: Stamp) -> Bytes {
    let mut out = version_prefix_with_room(key, STAMP_BYTES);
    out.put_i64(!stamp.main);
    out.put_u32(!stamp.sub);
    out.freeze()
}

/// Splits an entry of the table of versions into the common prefix of its key and the stamp.
pub(crate) fn split_version_key(entry: &[u8]) -> Result<(&[u8], Stamp), Damage> {
    let Some((prefix, mut stamp)) = entry.split_last_chunk::<STAMP_BYTES>().map(|(a, b)| (a, &b[..])) else {
        return Err(Damage("a key without its revision"));
    };
    if !prefix.ends_with(&TERMINATOR) {
        return Err(Damage("a key without its end"));
    }
    let stamp = Stamp { main: !stamp.get_i64(), sub: !stamp.get_u32() };
    Ok((prefix, stamp))
}

/// Extracts the client's key from a common prefix.
pub(crate) fn unescape_version_prefix(prefix: &[u8]) -> Result<Bytes, Damage> {
    let escaped = prefix
        .strip_prefix(&[VERSIONS])
        .and_then(|rest| rest.strip_suffix(&TERMINATOR))
        .ok_or(Damage("a key without its beginning or end"))?;
    let mut out = Vec::with_capacity(escaped.len());
    let mut rest = escaped.iter();
    while let Some(byte) = rest.next() {
        if *byte == 0 && rest.next() != Some(&ESCAPED_ZERO[1]) {
            return Err(Damage("a key with a bare zero"));
        }
        out.push(*byte);
    }
    Ok(out.into())
}

/// A key's value and metadata, in the format of both tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) created: i64,
    pub(crate) modified: Stamp,
    /// Number of writes since the key was created.
    pub(crate) version: i64,
    pub(crate) lease: i64,
    pub(crate) value: Value,
}

/// The value of a version, as its record contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Inline(Bytes),
    /// Length of a value in the table of large values, in bytes.
    Large(u32),
}

impl Value {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Inline(value) => value.len(),
            Self::Large(len) => *len as usize,
        }
    }
}

impl Version {
    /// Encodes the version and copies an inline value. The copy makes the record contiguous, and does not
    /// keep the network buffer alive.
    pub(crate) fn encode(&self) -> Bytes {
        match &self.value {
            Value::Inline(value) => self.head(LIVE).followed_by(value),
            Value::Large(len) => {
                let mut head = self.head(LIVE_LARGE);
                head.varint(u64::from(*len));
                head.followed_by(&[])
            }
        }
    }

    /// Returns the length that the record has with an inline value, in bytes. Limits count this length, so
    /// that they do not depend on where a replica has the value.
    pub(crate) fn inline_len(&self) -> usize {
        self.head(LIVE).len + self.value.len()
    }

    fn head(&self, kind: u8) -> Head {
        let mut head = Head::new(kind);
        head.varint(self.created as u64);
        head.varint(self.modified.main as u64);
        head.varint(u64::from(self.modified.sub));
        head.varint(self.version as u64);
        head.varint(self.lease as u64);
        head
    }

    /// Decodes a version. The value shares the memory of `record`.
    pub(crate) fn decode(record: &Bytes) -> Result<Self, Damage> {
        match Record::decode(record)? {
            Record::Live(version) => Ok(version),
            Record::Tombstone => Err(Damage("a tombstone among current values")),
        }
    }

    pub(crate) fn to_key_value(&self, key: Bytes, value: Bytes) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.created,
            mod_revision: self.modified.main,
            version: self.version,
            value,
            lease: self.lease,
        }
    }
}

/// An entry of the table of versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Live(Version),
    /// The key was deleted at this revision.
    Tombstone,
}

impl Record {
    pub(crate) const TOMBSTONE: Bytes = Bytes::from_static(&[TOMBSTONE]);

    pub(crate) fn is_tombstone(record: &Bytes) -> bool {
        **record == [TOMBSTONE]
    }

    pub(crate) fn decode(record: &Bytes) -> Result<Self, Damage> {
        let mut rest = &record[..];
        match rest.split_off_first() {
            Some(&TOMBSTONE) if rest.is_empty() => Ok(Self::Tombstone),
            Some(&kind @ (LIVE | LIVE_LARGE)) => {
                let created = take_revision(&mut rest)?;
                let main = take_revision(&mut rest)?;
                let sub = u32::try_from(take_varint(&mut rest)?)
                    .map_err(|_| Damage("a sub-revision out of range"))?;
                let version = take_revision(&mut rest)?;
                let lease = take_varint(&mut rest)? as i64;
                let value = match kind {
                    LIVE => Value::Inline(record.slice(record.len() - rest.len()..)),
                    _ => match u32::try_from(take_varint(&mut rest)?) {
                        Ok(len) if rest.is_empty() => Value::Large(len),
                        _ => return Err(Damage("a large value with an invalid length")),
                    },
                };
                Ok(Self::Live(Version { created, modified: Stamp { main, sub }, version, lease, value }))
            }
            _ => Err(Damage("a record of an unknown kind")),
        }
    }
}

/// Metadata of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) revision: i64,
    /// -1 before the first compaction, as in etcd.
    pub(crate) compacted: i64,
    pub(crate) key_count: u64,
    /// Time of the last revision in milliseconds since 1970, or 0 if that is unknown.
    pub(crate) time_ms: u64,
    pub(crate) sweep: Option<Sweep>,
}

/// A scan of the table of versions, and then of the index of changes, that removes unreadable entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sweep {
    /// Revision of the compaction.
    pub(crate) target: i64,
    /// Last processed entry; empty at the start.
    pub(crate) cursor: Bytes,
}

impl Meta {
    pub(crate) const KEY: &'static [u8] = &[META];

    /// An empty store. As in etcd, the first revision is 1, and the first write creates revision 2.
    pub(crate) const NEW: Self = Self { revision: 1, compacted: -1, key_count: 0, time_ms: 0, sweep: None };

    pub(crate) fn encode(&self) -> Bytes {
        let mut head = Head::new(if self.time_ms == 0 { META_FORMAT } else { META_FORMAT_WITH_TIME });
        head.varint(self.revision as u64);
        head.varint((self.compacted + 1) as u64);
        head.varint(self.key_count);
        if self.time_ms != 0 {
            head.varint(self.time_ms);
        }
        let Some(sweep) = &self.sweep else { return head.followed_by(&[]) };
        head.varint(sweep.target as u64);
        head.followed_by(&sweep.cursor)
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, Damage> {
        let mut rest = &bytes[..];
        let has_time = match rest.split_off_first() {
            Some(&META_FORMAT) => false,
            Some(&META_FORMAT_WITH_TIME) => true,
            Some(_) => return Err(Damage("a format that this version of Synod does not know")),
            None => return Err(Damage("no format")),
        };
        let revision = take_revision(&mut rest)?;
        let compacted = take_revision(&mut rest)? - 1;
        let key_count = take_varint(&mut rest)?;
        let time_ms = if has_time { take_varint(&mut rest)? } else { 0 };
        let sweep = match rest {
            [] => None,
            _ => {
                let target = take_revision(&mut rest)?;
                Some(Sweep { target, cursor: bytes.slice(bytes.len() - rest.len()..) })
            }
        };
        Ok(Self { revision, compacted, key_count, time_ms, sweep })
    }
}

const VARINT_BYTES_MAX: usize = 10;
/// Maximum number of integers in a [`Head`].
const HEAD_NUMBERS_MAX: usize = 6;

/// Buffer for the beginning of a stored record: its kind and its integers. They are encoded first, so that
/// the record can be allocated with its exact length. With spare capacity, `Bytes` would need a second
/// allocation.
struct Head {
    bytes: [u8; 1 + HEAD_NUMBERS_MAX * VARINT_BYTES_MAX],
    len: usize,
}

impl Head {
    fn new(kind: u8) -> Self {
        let mut bytes = [0; 1 + HEAD_NUMBERS_MAX * VARINT_BYTES_MAX];
        bytes[0] = kind;
        Self { bytes, len: 1 }
    }

    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes[self.len] = number as u8 | 0x80;
            self.len += 1;
            number >>= 7;
        }
        self.bytes[self.len] = number as u8;
        self.len += 1;
    }

    fn followed_by(&self, rest: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(self.len + rest.len());
        out.extend_from_slice(&self.bytes[..self.len]);
        out.extend_from_slice(rest);
        out.into()
    }
}

fn take_varint(rest: &mut &[u8]) -> Result<u64, Damage> {
    let mut number = 0;
    for place in 0..VARINT_BYTES_MAX {
        let byte = *rest.split_off_first().ok_or(Damage("a number cut short"))?;
        let bits = u64::from(byte & 0x7f);
        if place == VARINT_BYTES_MAX - 1 && bits > 1 {
            break;
        }
        number |= bits << (7 * place);
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Damage("a number out of range"))
}

fn take_revision(rest: &mut &[u8]) -> Result<i64, Damage> {
    i64::try_from(take_varint(rest)?).map_err(|_| Damage("a number out of range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&[u8]; 10] =
        [b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"a\0\0", b"a\0\x01", b"a\x01", b"ab", b"\xff\xff"];

    #[test]
    fn versions_lie_in_the_order_of_their_keys_and_newest_first() {
        let stamps = [(9, 1), (9, 0), (8, u32::MAX), (2, 0), (0, 0)].map(|(main, sub)| Stamp { main, sub });
        let mut entries = vec![];
        for key in KEYS {
            for stamp in stamps {
                let entry = version_key(key, stamp);
                let (prefix, its_stamp) = split_version_key(&entry).unwrap();
                assert_eq!(its_stamp, stamp);
                assert_eq!(unescape_version_prefix(prefix).unwrap(), key);
                entries.push(entry);
            }
        }
        assert!(entries.is_sorted());
    }

    #[test]
    fn a_span_covers_its_keys_versions_and_no_others() {
        let within = |span: Span<'_>, key: &[u8]| {
            let (from, to) = span.in_versions();
            let entry = version_key(key, Stamp { main: 5, sub: 0 });
            let (from_current, to_current) = span.in_current();
            let current = current_key(key);
            let inside = from <= entry && entry < to;
            assert_eq!(inside, from_current <= current && current < to_current);
            inside
        };
        for a in KEYS {
            for key in KEYS {
                assert_eq!(within(Span::new(a, b""), key), key == a);
                assert_eq!(within(Span::new(a, b"\0"), key), key >= a);
                for b in KEYS.into_iter().filter(|b| *b != b"\0") {
                    assert_eq!(within(Span::new(a, b), key), key >= a && key < b);
                }
            }
        }
    }

    #[test]
    fn the_format_is_pinned() {
        let version = Version {
            created: 2,
            modified: Stamp { main: 300, sub: 1 },
            version: 3,
            lease: -1,
            value: Value::Inline("value".into()),
        };
        let record = version.encode();
        let expected = b"\x01\x02\xac\x02\x01\x03\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01value";
        assert_eq!(record, expected[..]);
        assert_eq!(Record::decode(&record), Ok(Record::Live(version.clone())));
        let large = Version { lease: 0, value: Value::Large(256), ..version };
        assert_eq!(large.encode(), b"\x02\x02\xac\x02\x01\x03\x00\x80\x02"[..]);
        assert_eq!(Version::decode(&large.encode()), Ok(large));
        assert_eq!(large_value_key(Stamp { main: 300, sub: 0 }), b"w\0\0\0\0\0\0\x01\x2c"[..]);
        assert_eq!(large_value_key(Stamp { main: 300, sub: 1 }), b"w\0\0\0\0\0\0\x01\x2c\0\0\0\x01"[..]);
        let key = version_key(b"k\0", Stamp { main: 300, sub: 1 });
        assert_eq!(key, b"vk\0\xff\0\x01\xff\xff\xff\xff\xff\xff\xfe\xd3\xff\xff\xff\xfe"[..]);
        let meta = Meta {
            time_ms: 0,
            revision: 300,
            compacted: -1,
            key_count: 2,
            sweep: Some(Sweep { target: 7, cursor: "v".into() }),
        };
        assert_eq!(meta.encode(), b"\x02\xac\x02\x00\x02\x07v"[..]);
        assert_eq!(Meta::decode(&meta.encode()), Ok(meta));
    }

    #[test]
    fn numbers_of_every_length_come_back_and_have_the_length_foretold() {
        for shift in 0..64 {
            for number in [0, (1_u64 << shift) - 1, 1 << shift, u64::MAX >> shift] {
                let mut head = Head::new(LIVE);
                head.varint(number);
                let out = head.followed_by(&[]).slice(1..);
                assert_eq!(take_varint(&mut &out[..]), Ok(number));
            }
        }
    }

    #[test]
    fn damaged_records_are_reported_and_never_panic() {
        let version = Version {
            created: 2,
            modified: Stamp { main: 300, sub: 1 },
            version: 3,
            lease: 0,
            value: Value::Large(300),
        };
        let record = version.encode();
        for length in 0..record.len() {
            assert!(Record::decode(&record.slice(..length)).is_err(), "{length}");
        }
        for byte in 0..=u8::MAX {
            let bytes = Bytes::from(vec![byte; 30]);
            let _ = (Record::decode(&bytes), Meta::decode(&bytes));
            let _ = split_version_key(&bytes).map(|(prefix, _)| unescape_version_prefix(prefix));
        }
        assert!(Record::decode(&Bytes::from_static(b"\0?")).is_err(), "a tombstone says no more");
        assert_eq!(KEY_BYTES_MAX, 65_520);
    }
}

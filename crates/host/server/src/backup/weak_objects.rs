//! Reads the objects of a causal or eventual keyspace from a snapshot, without holding all of them in memory.
//!
//! The [format](super::format) has one encoding of the keyspace's `Contents`, cut into parts at any byte.

use super::bolt::{Database, Pairs};
use super::format::{KEYSPACES_BUCKET, another_version};
use bytes::Bytes;
use std::io::{Read, Seek};
use synod_keyspaces::KeyspaceId;
use synod_protocols::weak::object::{Cell, Value};
use synod_protocols::weak::{CausalContext, Dot, Name, Stamp};
use synod_protocols::{DecodeError, NodeId, Reader, Wire};

/// The objects of a keyspace, in no particular order. Error messages begin with a verb: their subject is the
/// file.
pub(super) struct WeakObjects<'a, F> {
    parts: Pairs<'a, F>,
    id: KeyspaceId,
    /// The bytes that were read from the parts, but not decoded yet.
    unread: Bytes,
    /// Number of objects that follow.
    left: u64,
}

impl<F: Read + Seek> WeakObjects<'_, F> {
    pub(super) fn open(database: &mut Database<F>, id: KeyspaceId) -> Result<WeakObjects<'_, F>, String> {
        let parts = database.bucket(KEYSPACES_BUCKET.as_bytes()).map_err(|why| another_version(&why))?;
        let mut objects = WeakObjects { parts, id, unread: Bytes::new(), left: 0 };
        let _before_objects: (NodeId, CausalContext, Stamp) = objects.decode()?;
        objects.left = objects.decode()?;
        Ok(objects)
    }

    /// Returns the next object's name and its first value. A deleted register has none.
    pub(super) fn next_object(&mut self) -> Result<Option<(Name, Option<Bytes>)>, String> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;

        // A single set can have most of the keyspace's data, so its cells are decoded one by one.
        let (name, cells): (Name, u64) = self.decode()?;
        let mut first = None;
        for _ in 0..cells {
            let (_, cell): (Dot, Cell) = self.decode()?;
            if let Value::Bytes { bytes } = cell.value {
                first.get_or_insert(bytes);
            }
        }
        Ok(Some((name, first)))
    }

    fn decode<T: Wire>(&mut self) -> Result<T, String> {
        loop {
            let mut input = Reader::new(self.unread.clone());
            match T::decode(&mut input) {
                Ok(value) => {
                    self.unread = input.into_rest();
                    return Ok(value);
                }
                Err(DecodeError::Short { .. }) if self.read_more()? => {}
                Err(why) => return Err(another_version(&why.to_string())),
            }
        }
    }

    /// Doubles the unread bytes at least, so that a long value needs few attempts. Returns false at the end.
    fn read_more(&mut self) -> Result<bool, String> {
        let before = self.unread.len();
        let mut bytes = self.unread.to_vec();
        while bytes.len() <= 2 * before
            && let Some(part) = self.parts.next_pair().map_err(|why| another_version(&why))?
        {
            if part.key.starts_with(&self.id.0.to_be_bytes()) {
                bytes.extend_from_slice(&part.value);
            }
        }
        self.unread = bytes.into();
        Ok(self.unread.len() > before)
    }
}

#[cfg(test)]
mod tests {
    use super::super::bolt_writer::Writer;
    use super::*;
    use std::io::Cursor;
    use synod_protocols::Incarnation;
    use synod_protocols::weak::{Contents, Kind, Origin, WallTime};

    type Object = (Name, Option<Bytes>);

    fn name(kind: Kind, key: &'static str) -> Name {
        Name { kind, key: key.into() }
    }

    fn encoded() -> Bytes {
        let origin = Origin { node: NodeId(300), since: Incarnation(2) };
        let stamp = Stamp { wall: WallTime(1 << 60), logical: 1, origin };
        let dot = |count| Dot { origin, count };
        let cell = |count, value| (dot(count), Cell { stamp, value });
        let text = |text: String| Value::Bytes { bytes: text.into() };
        let mut seen = CausalContext::default();
        (1..=5).for_each(|count| seen.insert(dot(count)));
        let objects = vec![
            (name(Kind::Register, "long"), vec![cell(1, text("x".repeat(200)))]),
            (name(Kind::Set, "set"), vec![cell(2, text("a".into())), cell(3, text("b".into()))]),
            (name(Kind::Register, "deleted"), vec![cell(4, Value::Tombstone)]),
            (name(Kind::Counter, "counter"), vec![cell(5, Value::Sum { units: -70_000 })]),
        ];
        Contents { highest: NodeId(300), seen, clock: stamp, objects }.to_bytes()
    }

    /// Reads a keyspace between two others.
    fn read(encoded: &[u8], part_bytes: usize) -> Result<Vec<Object>, String> {
        let mut writer = Writer::begin(Cursor::new(Vec::new())).expect("begun");
        let mut bucket = writer.bucket(KEYSPACES_BUCKET);
        for (id, bytes) in [(1_u64, &b"before"[..]), (2, encoded), (3, b"after")] {
            for (number, part) in (0_u64..).zip(bytes.chunks(part_bytes)) {
                bucket
                    .put([id.to_be_bytes(), number.to_be_bytes()].concat(), part.to_vec())
                    .expect("written");
            }
        }
        bucket.end().expect("written");
        let (file, bytes) = writer.finish().expect("written");

        let mut database = Database::open(file, bytes)?;
        let mut objects = WeakObjects::open(&mut database, KeyspaceId(2))?;
        std::iter::from_fn(|| objects.next_object().transpose()).collect()
    }

    #[test]
    fn a_part_may_end_at_any_byte() {
        let expected = vec![
            (name(Kind::Register, "long"), Some("x".repeat(200).into())),
            (name(Kind::Set, "set"), Some("a".into())),
            (name(Kind::Register, "deleted"), None),
            (name(Kind::Counter, "counter"), None),
        ];
        let encoded = encoded();
        for part_bytes in 1..=encoded.len() {
            assert_eq!(read(&encoded, part_bytes).as_ref(), Ok(&expected), "{part_bytes}");
        }
    }

    #[test]
    fn a_missing_or_truncated_keyspace_is_an_error() {
        let encoded = encoded();
        for length in 0..encoded.len() {
            assert!(read(&encoded[..length], 64).is_err(), "{length}");
        }
    }
}

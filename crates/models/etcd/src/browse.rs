//! Listings for people: keys as a tree, sizes by prefix, and the keys of leases and locks.
//!
//! Unlike a range, a listing counts nothing that it does not return. It is read in parts with limited work.
//! Each part reads the current revision, so a listing is not a snapshot.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};

use crate::layout::{
    ATTACHED, Span, Version, attached_key, current_key, key_of_attached, prefix_end, user_key,
};
use crate::parts::{PART_ENTRIES, Work};
use crate::proto::mvccpb::KeyValue;
use crate::refusal::Error;
use crate::store::{CURRENT_VALUES, Store, corrupt};
use synod_replica::map::{OrderedMap, end_of_prefix};

/// Last byte of a folder's prefix.
const SEPARATOR: u8 = b'/';
/// Number of entries that take as long as a seek.
const SEEK_ENTRIES: usize = 32;
/// Size of the keys at which a listing is full, in bytes.
const LISTED_BYTES_MAX: usize = 1 << 20;

/// The keys and folders directly below a prefix.
#[derive(Debug, Default)]
pub struct Listing {
    /// Keys without their values, each with the size of its value in bytes. Empty if sizes are measured.
    pub keys: Vec<(KeyValue, usize)>,
    /// Prefixes that end with the next slash, with their sizes if these are measured.
    pub folders: Vec<(Bytes, Size)>,
    /// Size of the keys that are in no folder, if it is measured.
    pub direct: Size,
    /// First key that was not read. `None` at the end.
    pub next: Option<Bytes>,
    prefix: Bytes,
    limit: usize,
    measures: bool,
    listed_bytes: usize,
}

/// Size of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Number of keys.
    pub keys: usize,
    /// Total length of the keys and their current values.
    pub bytes: usize,
}

impl Listing {
    /// Begins a listing of up to `limit` keys and folders at the key `from`. If it `measures`, it reads all
    /// keys of each folder.
    pub fn new(prefix: Bytes, from: Bytes, limit: usize, measures: bool) -> Listing {
        Listing { next: Some(from.max(prefix.clone())), prefix, limit, measures, ..Listing::default() }
    }

    /// True if no further part would add anything.
    pub fn is_complete(&self) -> bool {
        self.next.is_none() || self.is_full()
    }

    fn is_full(&self) -> bool {
        self.keys.len() + self.folders.len() >= self.limit || self.listed_bytes >= LISTED_BYTES_MAX
    }

    /// Adds a key. Returns the key at which to continue, if the rest of its folder is skipped.
    fn add(&mut self, key: Bytes, version: &Version) -> Option<Bytes> {
        let slash = key[self.prefix.len()..].iter().position(|byte| *byte == SEPARATOR);
        let folder = slash.map(|slash| &key[..=self.prefix.len() + slash]);
        if let Some(folder) = folder.filter(|new| self.folders.last().is_none_or(|(last, _)| last != new)) {
            self.listed_bytes += folder.len();
            self.folders.push((Bytes::copy_from_slice(folder), Size::default()));
        }
        if self.measures {
            let size = folder.and(self.folders.last_mut()).map_or(&mut self.direct, |(_, size)| size);
            size.keys += 1;
            size.bytes += key.len() + version.value.len();
        } else if let Some(folder) = folder {
            return Some(prefix_end(folder));
        } else {
            self.listed_bytes += key.len();
            self.keys.push((version.to_key_value(key, Bytes::new()), version.value.len()));
        }
        None
    }
}

impl<M: OrderedMap> Store<M> {
    /// Reads the next part of a listing.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn list_part(&self, listing: &mut Listing) -> Result<(), Error<M::Error>> {
        let end = prefix_end(&listing.prefix);
        let mut entries = 0;
        while let Some(first) = listing.next.take() {
            let (from, to) = Span::new(&first, &end).in_current();
            let mut stops = false;
            entries += SEEK_ENTRIES;
            self.scan_with_removed(&from, &to, &mut |entry, record| {
                entries += 1;
                stops = entries > PART_ENTRIES || record.is_some() && listing.is_full();
                listing.next = match record {
                    _ if stops => Some(user_key(entry)),
                    Some(record) => listing
                        .add(user_key(entry), &Version::decode(record).map_err(corrupt(CURRENT_VALUES))?),
                    None => None,
                };
                Ok(if listing.next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            if stops {
                break;
            }
        }
        Ok(())
    }

    /// Returns the first keys of a lease, and true if it may have more.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn first_lease_keys(&self, id: i64, limit: usize) -> Result<(Vec<Bytes>, bool), Error<M::Error>> {
        let prefix = attached_key(id, b"");
        let mut keys = Vec::new();
        let mut entries = 0;
        let mut has_more = false;
        self.scan_with_removed(&prefix, &end_of_prefix(&prefix), &mut |entry, record| {
            entries += 1;
            has_more = entries > PART_ENTRIES || record.is_some() && keys.len() == limit;
            if has_more {
                return Ok(ControlFlow::Break(()));
            }
            keys.extend(record.map(|_| key_of_attached(entry)));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((keys, has_more))
    }

    /// Adds keys of locks and elections to `found`, without their values. Such a key ends with a slash and
    /// its own lease. Reads one part, and returns the position of the next. The first position is empty.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn lock_keys_part(
        &self,
        position: &[u8],
        found: &mut Vec<KeyValue>,
    ) -> Result<Option<Bytes>, Error<M::Error>> {
        let range = (position.max(&[ATTACHED]), &[ATTACHED + 1][..]);
        self.scan_part(range, &mut Work::new(PART_ENTRIES), &mut |entry, record| {
            let lease = entry.slice(1..).try_get_i64().unwrap_or_default();
            let key = key_of_attached(entry);
            if record.is_some()
                && is_lock_key(&key, lease)
                && let Some((version, _)) = self.current(&current_key(&key))?
            {
                found.push(version.to_key_value(key, Bytes::new()));
            }
            Ok(entry.len())
        })
    }

    /// Returns the first `max` keys of a range with their values. Unlike [`Store::range`], it does not count
    /// the rest.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn first_pairs(
        &self,
        key: &[u8],
        range_end: &[u8],
        max: usize,
    ) -> Result<Vec<KeyValue>, Error<M::Error>> {
        let (from, to) = Span::new(key, range_end).in_current();
        let mut pairs = Vec::new();
        self.scan(&from, &to, &mut |key, record| {
            let version = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
            pairs.push(self.key_value(user_key(key), &version)?);
            Ok(if pairs.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(pairs)
    }
}

/// True if a key with this lease is a place in the queue of a lock or an election.
pub fn is_lock_key(key: &[u8], lease: i64) -> bool {
    // Go's clients write a sign.
    let sign = if lease < 0 { "-" } else { "" };
    key.ends_with(format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::proto::etcdserverpb::PutRequest;
    use synod_replica::map::MemoryMap;

    const MANY: usize = 2 * PART_ENTRIES;

    fn store() -> Store<MemoryMap> {
        let mut store = Store::open(MemoryMap::new()).expect("a store");
        let few = ["/x", "a", "a/", "a0", "b/c/d", "z"].map(str::to_owned);
        for key in (0..MANY).map(|number| format!("a/{number:05}")).chain(few) {
            let put = PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
            store.apply(&Command::Put(put)).expect("applied");
        }
        store
    }

    #[test]
    fn pages_of_any_length_list_each_key_and_folder_once_in_one_part() {
        let store = store();
        for limit in 1..8 {
            let mut names = Vec::new();
            let mut next = Some(Bytes::new());
            while let Some(from) = next {
                let mut listing = Listing::new(Bytes::new(), from, limit, false);
                store.list_part(&mut listing).expect("read");
                assert!(listing.is_complete());
                names.extend(listing.keys.into_iter().map(|(pair, _)| pair.key));
                names.extend(listing.folders.into_iter().map(|(prefix, _)| prefix));
                next = listing.next;
            }
            names.sort();
            assert_eq!(names, ["/", "a", "a/", "a0", "b/", "z"]);
        }
    }

    #[test]
    fn a_listing_stays_within_its_prefix_wherever_it_begins() {
        let store = store();
        for (from, expected) in [("", 1), ("a", 1), ("c", 0)] {
            let mut listing = Listing::new("b/".into(), from.into(), 9, false);
            store.list_part(&mut listing).expect("read");
            assert_eq!((listing.folders.len(), listing.keys.len(), listing.next), (expected, 0, None));
        }
    }

    #[test]
    fn sizes_add_up_over_several_parts() {
        let store = store();
        let mut listing = Listing::new("a".into(), Bytes::new(), 9, true);
        let mut parts = 0;
        while !listing.is_complete() {
            store.list_part(&mut listing).expect("read");
            parts += 1;
        }
        assert_eq!(listing.folders, [("a/".into(), Size { keys: MANY + 1, bytes: 8 * MANY + 3 })]);
        assert_eq!((listing.direct, parts), (Size { keys: 2, bytes: 5 }, 3));
    }
}

//! Contents of a backup, read part by part from a view of the state.
//!
//! A backup has the history of the etcd store as changes, so that etcd can restore it too. A restore imports
//! them in the order of their revisions. All other pairs of the state are copied.

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::{mem, vec};
use synod_etcd::{LARGE_VALUES, Readable, Revision, StoredChange};
use synod_replica::Part;
use synod_replica::map::read_pairs;

/// Function that returns the part of a view that begins at a map key.
pub type ReadPart<'a> = &'a dyn Fn(&Bytes) -> Result<Part, ExportError>;

/// Reason why a backup cannot be completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// [`ReadPart`] has failed.
    #[error("{0}")]
    Unreadable(String),
    /// The state has invalid data.
    #[error("the state is damaged: {0}")]
    Damaged(String),
}

/// The changes that clients can still read or watch. They are in the order of their keys, newest first.
pub struct Changes<'a> {
    readable: Readable,
    current: Table<'a>,
    old: Table<'a>,
}

impl<'a> Changes<'a> {
    /// Begins with the first key. `compacted` is the revision of the store's last compaction.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn open(read: ReadPart<'a>, compacted: Revision) -> Result<Changes<'a>, ExportError> {
        let current = Table::open(read, StoredChange::CURRENT)?;
        Ok(Changes {
            readable: Readable::new(compacted),
            current,
            old: Table::open(read, StoredChange::OLD)?,
        })
    }

    /// Returns the next change. A large value is in [`LargeValues`].
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn next_change(&mut self) -> Result<Option<StoredChange>, ExportError> {
        loop {
            // Both tables have the order of the keys. The current value of a key is its newest change.
            let is_current = match (&self.current.next, &self.old.next) {
                (Some(current), Some(old)) => current.pair.key <= old.pair.key,
                (current, _) => current.is_some(),
            };
            match if is_current { self.current.advance()? } else { self.old.advance()? } {
                Some(change) if !self.readable.contains(&change) => {}
                change => return Ok(change),
            }
        }
    }
}

/// The large values, in the order of their revisions.
pub struct LargeValues<'a>(Pairs<'a>);

impl<'a> LargeValues<'a> {
    /// Begins with the first value.
    pub fn open(read: ReadPart<'a>) -> LargeValues<'a> {
        LargeValues(Pairs::open(read, LARGE_VALUES..=LARGE_VALUES))
    }

    /// Returns the value with the map key [`StoredChange::large_value`]. The keys of all calls must ascend.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn get(&mut self, wanted: &[u8]) -> Result<Bytes, ExportError> {
        // Other values belong to changes that are compacted, but not removed yet.
        while let Some((key, value)) = self.0.next_pair()? {
            if key == wanted {
                return Ok(value);
            }
        }
        Err(ExportError::Damaged("a large value is missing".to_owned()))
    }
}

/// The pairs that an import of all changes does not create, in order: leases, users, and all other data
/// models.
pub struct OtherPairs<'a>(Vec<Pairs<'a>>);

impl<'a> OtherPairs<'a> {
    /// Begins with the first pair.
    pub fn open(read: ReadPart<'a>) -> OtherPairs<'a> {
        OtherPairs(StoredChange::NOT_IMPORTED.into_iter().map(|firsts| Pairs::open(read, firsts)).collect())
    }

    /// Returns the next map key and its value.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn next_pair(&mut self) -> Result<Option<(Bytes, Bytes)>, ExportError> {
        self.0.iter_mut().find_map(|pairs| pairs.next_pair().transpose()).transpose()
    }
}

/// The changes in one table of the store.
struct Table<'a> {
    pairs: Pairs<'a>,
    next: Option<StoredChange>,
}

impl<'a> Table<'a> {
    fn open(read: ReadPart<'a>, first: u8) -> Result<Table<'a>, ExportError> {
        let mut table = Table { pairs: Pairs::open(read, first..=first), next: None };
        table.advance()?;
        Ok(table)
    }

    /// Returns the next change, and reads the one after it.
    fn advance(&mut self) -> Result<Option<StoredChange>, ExportError> {
        let after = self.pairs.next_pair()?.map(|(key, record)| StoredChange::decode(&key, &record));
        let after = after.transpose().map_err(|why| ExportError::Damaged(why.to_string()))?;
        Ok(mem::replace(&mut self.next, after))
    }
}

/// The pairs whose keys begin with certain bytes.
struct Pairs<'a> {
    read: ReadPart<'a>,
    firsts: RangeInclusive<u8>,
    /// Unread pairs of the current part.
    part: vec::IntoIter<(Bytes, Bytes)>,
    /// Beginning of the next part.
    from: Option<Bytes>,
}

impl<'a> Pairs<'a> {
    fn open(read: ReadPart<'a>, firsts: RangeInclusive<u8>) -> Pairs<'a> {
        Pairs { read, from: Some(vec![*firsts.start()].into()), firsts, part: Vec::new().into_iter() }
    }

    fn next_pair(&mut self) -> Result<Option<(Bytes, Bytes)>, ExportError> {
        loop {
            match self.part.next() {
                Some((key, value)) if key.first().is_some_and(|first| self.firsts.contains(first)) => {
                    return Ok(Some((key, value)));
                }
                // The next table begins here.
                Some(_) => (self.part, self.from) = Default::default(),
                None => {}
            }
            let Some(from) = self.from.take() else { return Ok(None) };
            let Part { bytes, next } = (self.read)(&from)?;
            let pairs = read_pairs(bytes, None).map_err(|why| ExportError::Damaged(why.to_string()))?;
            (self.part, self.from) = (pairs.into_iter(), next);
        }
    }
}

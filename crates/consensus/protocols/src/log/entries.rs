//! Log entries, and lists of them that are shared instead of copied.
//!
//! A leader creates one list for each proposal, and a follower decodes one for each message. The log in
//! memory, the record, the messages to peers and the event for the host all refer to that list.

use super::{CommittedEntry, Epoch, Index, Payload};
use crate::wire::{DecodeError, Reader, Wire, put_list};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::{Deref, Range};

/// Size of an entry without its payload, in bytes: its memory in a list. Each list in a log needs 40 to
/// about 100 bytes more.
pub const ENTRY_BYTES: usize = 48;

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Epoch of the leader that proposed the entry: Raft's term, Viewstamped Replication's view.
    pub epoch: Epoch,
    /// The contents.
    pub payload: Payload,
}

impl Entry {
    /// Returns the size in bytes that counts against windows and limits. It includes [`ENTRY_BYTES`], so that
    /// even the number of empty commands is bounded.
    #[inline]
    pub fn cost(&self) -> usize {
        self.payload.len() + ENTRY_BYTES
    }
}

/// An immutable list of entries. Clones and parts of it copy no entry, and keep the whole list in memory.
///
/// ```
/// use synod_protocols::log::{Entries, Entry, Epoch, Payload};
///
/// let entries: Entries = (1..=3).map(|n| Entry { epoch: Epoch(n), payload: Payload::Noop }).collect();
/// assert_eq!(entries.slice(1..3)[0].epoch, Epoch(2));
/// ```
#[derive(Clone, Default)]
pub struct Entries {
    /// `None` if the list is empty, so that heartbeats allocate nothing.
    ///
    /// It is one pointer, because every step moves lists into messages, records and events. Copying a larger
    /// value that was just written field by field stalls the processor.
    list: Option<Arc<List>>,
}

/// A list that is not empty.
#[derive(Clone)]
enum List {
    /// The usual list without load. It needs no second allocation.
    One(Entry),
    Part(Part),
}

/// Consecutive entries of an array.
#[derive(Clone)]
struct Part {
    shared: Arc<[Entry]>,
    start: u32,
    end: u32,
    /// End of the outline of `shared`.
    outline_end: u32,
    /// Size of the entries `start..end`, in bytes.
    cost: usize,
}

impl Entries {
    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        match self.list.as_deref() {
            None => 0,
            Some(List::One(_)) => 1,
            Some(List::Part(part)) => (part.end - part.start) as usize,
        }
    }

    /// True if there are no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_none()
    }

    /// Returns the sum of [`Entry::cost`].
    #[inline]
    pub fn cost(&self) -> usize {
        match self.list.as_deref() {
            None => 0,
            Some(List::One(entry)) => entry.cost(),
            Some(List::Part(part)) => part.cost,
        }
    }

    /// Returns a prefix with every change of epoch, and every entry that is not a command. All later entries
    /// are commands with the epoch of its last one. For a proposal, it has only the first entry.
    #[inline]
    pub fn outline(&self) -> &[Entry] {
        match self.list.as_deref() {
            Some(List::Part(part)) => part.until(part.outline_end.max(part.start + 1).min(part.end)),
            _ => self,
        }
    }

    /// Returns a part of the list.
    ///
    /// # Panics
    ///
    /// If the range is not within the list.
    pub fn slice(&self, range: Range<usize>) -> Entries {
        let mut part = self.clone();
        part.keep(range.clone(), if range == (0..self.len()) { self.cost() } else { cost(&self[range]) });
        part
    }

    /// Removes the first `count` entries, or all if there are fewer.
    pub fn skip(&mut self, count: usize) {
        let count = count.min(self.len());
        self.keep(count..self.len(), self.cost() - cost(&self[..count]));
    }

    /// Like [`Entries::skip`], but copies the rest, so that it does not keep the removed entries in memory. A
    /// message may repeat thousands of entries, and the limits of the log count only the new ones.
    #[inline]
    pub fn discard(&mut self, count: usize) {
        if count > 0 {
            self.skip(count);
            *self = self.to_vec().into();
        }
    }

    /// Removes all but the first `count` entries.
    pub fn truncate(&mut self, count: usize) {
        let count = count.min(self.len());
        self.keep(0..count, self.cost() - cost(&self[count..]));
    }

    /// Reads a list like [`Reader::list`], for a protocol with its own encoding of an entry.
    ///
    /// # Errors
    /// Those of [`Reader::count`] and `entry`.
    pub fn decode_with(
        input: &mut Reader,
        what: &'static str,
        entry: impl Fn(&mut Reader) -> Result<Entry, DecodeError>,
    ) -> Result<Entries, DecodeError> {
        match input.count(what)? {
            // The usual list needs no vector.
            1 => entry(input).map(Entries::from),
            count => (0..count).map(|_| entry(input)).collect::<Result<Vec<_>, _>>().map(Entries::from),
        }
    }

    /// Validates the entries of a decoded record, which begin at the index `first`.
    ///
    /// # Errors
    /// Fails if there is no entry, if `first` is 0, or if an index would overflow.
    pub fn validate_at(&self, first: Index) -> Result<(), DecodeError> {
        if first == Index::ZERO || first.0.checked_add(self.len() as u64).is_none() {
            return Err(DecodeError::Invalid { what: "first index", value: first.0 });
        }
        if self.is_empty() {
            return Err(DecodeError::Invalid { what: "number of entries", value: 0 });
        }
        Ok(())
    }

    /// Removes all entries but those in `range`, whose size is `cost` bytes.
    fn keep(&mut self, range: Range<usize>, cost: usize) {
        if range.is_empty() {
            self.list = None;
        } else if range.len() < self.len()
            && let Some(List::Part(part)) = self.list.as_mut().map(Arc::make_mut)
        {
            part.end = part.start + range.end as u32;
            part.start += range.start as u32;
            part.cost = cost;
        }
    }
}

impl Part {
    fn whole(shared: Arc<[Entry]>) -> Part {
        let end = i32::try_from(shared.len()).expect("a list of entries is smaller than 96 GiB") as u32;
        let mut outline_end = 0;
        let mut cost = 0;
        let mut epoch = None;
        for (after, entry) in (1..).zip(shared.iter()) {
            match &entry.payload {
                Payload::Command(_) if epoch == Some(entry.epoch) => {}
                _ => (outline_end, epoch) = (after, Some(entry.epoch)),
            }
            cost += entry.cost();
        }
        Part { shared, start: 0, end, outline_end, cost }
    }

    /// Returns the entries of this part that are before the place `end` in the array.
    #[inline]
    fn until(&self, end: u32) -> &[Entry] {
        &self.shared[self.start as usize..end as usize]
    }
}

/// Returns the sum of [`Entry::cost`].
fn cost(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::cost).sum()
}

impl Deref for Entries {
    type Target = [Entry];

    #[inline]
    fn deref(&self) -> &[Entry] {
        match self.list.as_deref() {
            None => &[],
            Some(List::One(entry)) => core::slice::from_ref(entry),
            Some(List::Part(part)) => part.until(part.end),
        }
    }
}

impl FromIterator<Entry> for Entries {
    #[inline]
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Entries {
        let mut entries = entries.into_iter();
        match entries.size_hint() {
            (1, Some(1)) => entries.next().map(Entries::from).unwrap_or_default(),
            _ => entries.collect::<Arc<[Entry]>>().into(),
        }
    }
}

impl From<Arc<[Entry]>> for Entries {
    fn from(shared: Arc<[Entry]>) -> Entries {
        Entries { list: (!shared.is_empty()).then(|| Arc::new(List::Part(Part::whole(shared)))) }
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(mut entries: Vec<Entry>) -> Entries {
        match entries.len() {
            0 | 1 => entries.pop().map(Entries::from).unwrap_or_default(),
            _ => Arc::<[Entry]>::from(entries).into(),
        }
    }
}

impl From<Entry> for Entries {
    #[inline]
    fn from(entry: Entry) -> Entries {
        Entries { list: Some(Arc::new(List::One(entry))) }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl Hash for Entries {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

crate::wire_format!(struct Entry { epoch, payload });

impl Wire for Entries {
    fn encode(&self, out: &mut Vec<u8>) {
        put_list(out, self, Entry::encode);
    }

    fn decode(input: &mut Reader) -> Result<Entries, DecodeError> {
        Entries::decode_with(input, "entries", Entry::decode)
    }
}

/// Consecutive entries that a quorum stores durably. No later leader can replace them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Position of the first entry.
    pub first: Index,
    /// The entries in order.
    pub entries: Entries,
}

impl Committed {
    /// Returns the position of the last entry; the one before `first` if there is none.
    #[inline]
    pub fn last(&self) -> Index {
        Index(self.first.0 + self.entries.len() as u64).previous()
    }

    /// Returns the entries with their positions.
    pub fn iter(&self) -> impl Iterator<Item = CommittedEntry> {
        (self.first.0..).map(Index).zip(self.entries.iter()).map(|(index, entry)| CommittedEntry {
            index,
            epoch: entry.epoch,
            payload: entry.payload.clone(),
        })
    }

    /// Removes the entries up to and including `index`.
    pub fn skip_to(&mut self, index: Index) {
        let count = index.min(self.last()).next().0.saturating_sub(self.first.0);
        self.entries.skip(count as usize);
        self.first.0 += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(epochs: Range<u64>) -> Entries {
        epochs.map(|epoch| Entry { epoch: Epoch(epoch), payload: Payload::Noop }).collect()
    }

    #[test]
    fn a_part_of_a_part_equals_a_new_list_with_its_entries() {
        let mut part = entries(0..10).slice(2..9).slice(1..6);
        part.skip(1);
        part.truncate(3);
        assert_eq!((part.to_bytes(), &part), (entries(4..7).to_bytes(), &entries(4..7)));
        assert_eq!(part.cost(), 3 * ENTRY_BYTES);
        part.truncate(9);
        assert_eq!(part, entries(4..7));
        part.skip(9);
        assert_eq!(part, Entries::default());
    }

    #[test]
    fn a_list_that_becomes_shorter_leaves_its_clones_unchanged() {
        for len in 0..4 {
            let all = entries(0..len);
            for count in 0..=len {
                let mut front = all.clone();
                let mut back = all.clone();
                front.truncate(count as usize);
                back.skip(count as usize);
                assert_eq!([&front, &back, &all], [0..count, count..len, 0..len].map(entries).each_ref());
                assert_eq!([front.cost(), back.cost()], [cost(&front), cost(&back)]);
                assert_eq!([front.is_empty(), back.is_empty()], [count == 0, count == len]);
            }
        }
    }

    #[test]
    fn discarded_entries_are_freed() {
        let command = bytes::Bytes::from(alloc::vec![1]);
        let repeated = Entry { epoch: Epoch(1), payload: Payload::Command(command.clone()) };
        let mut list = Entries::from_iter([repeated, entries(2..3)[0].clone()]);
        list.discard(1);
        assert!(command.is_unique() && list == entries(2..3));
    }

    #[test]
    #[should_panic = "out of range"]
    fn a_part_cannot_grow_into_the_rest_of_the_shared_list() {
        entries(0..10).slice(2..4).slice(0..3);
    }

    #[test]
    fn only_commands_of_the_same_epoch_follow_the_outline_of_any_part() {
        let payloads = [Payload::Command("a".into()), Payload::Noop, Payload::Membership("m".into())];
        // All lists of four entries, with two epochs and three kinds of payloads.
        for number in 0..6usize.pow(4) {
            let entry =
                |kind: usize| Entry { epoch: Epoch(kind as u64 / 3), payload: payloads[kind % 3].clone() };
            let all: Entries = (0..4).map(|place| entry(number / 6usize.pow(place) % 6)).collect();
            for part in (0..=4).flat_map(|end| (0..=end).map(move |start| start..end)).map(|at| all.slice(at))
            {
                let (outline, rest) = part.split_at(part.outline().len());
                let plain = outline.last().map(|last| Entry { payload: payloads[0].clone(), ..*last });
                assert_eq!((outline, cost(&part)), (part.outline(), part.cost()));
                assert!(rest.iter().all(|entry| Some(entry) == plain.as_ref()), "{part:?} of {all:?}");
            }
        }
    }

    #[test]
    fn skipped_committed_entries_leave_the_others_at_their_positions() {
        for (index, left) in [(0, 5..8), (4, 5..8), (5, 6..8), (7, 8..8), (99, 8..8)] {
            let mut committed = Committed { first: Index(5), entries: entries(5..8) };
            committed.skip_to(Index(index));
            assert_eq!(committed, Committed { first: Index(left.start), entries: entries(left) }, "{index}");
        }
    }
}

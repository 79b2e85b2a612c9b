//! Durability and snapshots of an ordered map.

use super::{MAP_KEY_BYTES_MAX, MapError, OrderedMap, View, VisitWrite, WriteBatch, end_of_prefix};
use crate::transfer::{InvalidPart, Part, StagingStep};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::task::Poll;
use synod_protocols::Reader;
use synod_protocols::log::Ticket;
use synod_protocols::wire::put_bytes;

/// Maximum number of removed keys that one part of a snapshot passes. It then ends, even if it is empty.
const PART_REMOVED_MAX: usize = 10_000;

/// An ordered map with views for snapshots, explicit persistence, and replacement as a whole.
pub trait StateMap: OrderedMap + 'static {
    /// Returns the pairs as of the last commit, in a time that does not depend on their number. Later commits
    /// do not change the view.
    fn view(&self) -> View;

    /// Same as [`OrderedMap::get`], but returns `Pending` instead of waiting for the disk.
    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, Self::Error>> {
        Poll::Ready(self.get(key))
    }

    /// Same as [`OrderedMap::scan_with_removed`], but ends with `Pending` where it would wait for the disk.
    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(self.scan_with_removed(from, to, visit))
    }

    /// Describes the first damage that a read or a background task has found since the last
    /// [`StateMap::install`]. The replica calls this in every turn, and after every error.
    ///
    /// A damaged map returns no wrong pair. Only reads that need the damaged bytes fail, and a scan first
    /// visits the pairs before them. Views and staging still work.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Discards the commits that are only in memory, as a crash would. Keeps all commits before the last call
    /// of [`StateMap::persist`]. Views do not change.
    ///
    /// # Errors
    /// Fails if the stored state cannot be restored.
    fn revert(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// See [`StateMachine::room_bytes`](crate::StateMachine::room_bytes).
    fn room_bytes(&self) -> usize {
        usize::MAX
    }

    /// See [`StateMachine::persist`](crate::StateMachine::persist).
    ///
    /// # Errors
    /// Fails if the storage cannot begin to write, for example after an earlier write has failed.
    fn persist(&mut self, ticket: Ticket) -> Result<(), Self::Error>;

    /// See [`StateMachine::persisted`](crate::StateMachine::persisted).
    fn persisted(&mut self, _ticket: Ticket) {}

    /// Stages pairs for [`StateMap::install`]. Keys ascend from call to call. `first` discards what was
    /// staged before.
    ///
    /// # Errors
    /// Fails if the staged data cannot be stored.
    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Self::Error>;

    /// See [`StateMachine::poll_staging`](crate::StateMachine::poll_staging). Without these calls, all staged
    /// pairs may stay in memory.
    ///
    /// # Errors
    /// Fails if the staged data cannot be stored.
    fn poll_staging(&mut self, _next: StagingStep) -> Result<bool, Self::Error> {
        Ok(true)
    }

    /// Discards the staged pairs.
    fn unstage(&mut self);

    /// Replaces all pairs by the staged ones, then applies `writes`. The result is durable. A crash leaves
    /// either the old pairs or the new ones.
    ///
    /// # Errors
    /// Fails if the new state cannot be made durable.
    fn install(&mut self, writes: WriteBatch) -> Result<(), Self::Error>;
}

/// Reads the part of a view that follows the key `after`: key and value of each pair in turn. Omits the pairs
/// for which `is_omitted` is true. See [`StateMachine::read`](crate::StateMachine::read).
///
/// A part that is not empty ends at its last pair. Members remove unreadable pairs at different speeds, so
/// a removed key is no place at which another member can continue.
///
/// # Errors
/// Errors of the map before the first pair. A later error ends the part.
pub fn read_part(
    view: &View,
    after: &[u8],
    bytes_max: usize,
    is_omitted: fn(&[u8]) -> bool,
) -> Result<Part, MapError> {
    let mut bytes = Vec::new();
    let mut last: Option<Bytes> = None;
    let mut more = false;
    let mut removed = 0;
    let mut visit = |key: &Bytes, value: Option<&Bytes>| {
        if is_omitted(key) {
            return ControlFlow::Continue(());
        }
        let Some(value) = value else {
            removed += 1;
            if removed < PART_REMOVED_MAX {
                return ControlFlow::Continue(());
            }
            last.get_or_insert_with(|| Bytes::copy_from_slice(key));
            more = true;
            return ControlFlow::Break(());
        };
        if last.is_some() && bytes.len() + key.len() + value.len() > bytes_max {
            more = true;
            return ControlFlow::Break(());
        }
        put_bytes(&mut bytes, key);
        put_bytes(&mut bytes, value);
        last = Some(Bytes::copy_from_slice(key));
        ControlFlow::Continue(())
    };
    // The pair at `after` is not read again, because it may be damaged here.
    let from = match after.len() {
        ..MAP_KEY_BYTES_MAX => [after, &[0]].concat().into(),
        _ if after[0] == u8::MAX => Bytes::from_static(&[u8::MAX]),
        _ => end_of_prefix(&after[..MAP_KEY_BYTES_MAX]),
    };
    match view.scan_with_removed(&from, None, &mut visit) {
        Err(error) if last.is_none() => Err(error),
        result => Ok(Part { bytes: bytes.into(), next: last.filter(|_| more || result.is_err()) }),
    }
}

/// Decodes the pairs in a part of a snapshot. Keys must ascend from part to part: `after` is the last one of
/// the part before.
///
/// # Errors
/// Bytes that [`read_part`] did not write.
pub fn read_pairs(part: Bytes, after: Option<Bytes>) -> Result<Vec<(Bytes, Bytes)>, InvalidPart> {
    let mut reader = Reader::new(part);
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    while reader.remaining() > 0 {
        let pair = reader.bytes("a key").and_then(|key| Ok((key, reader.bytes("a value")?)));
        let (key, value) = pair.map_err(|why| InvalidPart(format!("a pair in it cannot be read: {why}")))?;
        let before = pairs.last().map(|(key, _)| key).or(after.as_ref());
        if before.is_some_and(|before| *before >= key) {
            return Err(InvalidPart("its keys are out of order".to_owned()));
        }
        pairs.push((key, value));
    }
    Ok(pairs)
}

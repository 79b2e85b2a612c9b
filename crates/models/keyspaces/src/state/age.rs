//! Elapsed time for the retention of versions and outcomes. It depends on no wall clock.
//!
//! The state has an [`Age`], which only entries for expiry advance. A leader measures on its monotonic clock
//! from the moment at which it saw the previous such entry applied until it proposes the next one. The
//! measurement counts only if no other such entry came in between. So the counted intervals never overlap,
//! and between the commits of two entries the age grows by at most the time that has really passed.
//!
//! Each of these entries also leaves a *mark*: the current version with the current age. Everything up to
//! that version was committed no later than the mark, so it is at least as old. Data expires when the first
//! mark at or after its version is older than the retention. That can be late, but never early.

use super::{Keyspaces, Version, decode};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};
use synod_replica::expiry::DRIFT_PPM;
use synod_replica::model::ModelError;

const MARKS: &[u8] = b"e";
/// Number of marks that one log entry examines or removes. The next entry continues.
const MARKS_MAX: usize = 4_096;
/// Size from which on one expiry takes no further entries of a queue, in bytes.
const DUE_BYTES_MAX: usize = 1 << 20;

/// Total time that the leaders have measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Age {
    pub(super) micros: u64,
}

wire_format!(struct Age { micros });

/// A leader's measurement of the time since the last expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed {
    since: Age,
    micros: u64,
}

wire_format!(struct Elapsed { since, micros });

impl Elapsed {
    /// Deducts the share by which the monotonic clock may be too fast.
    pub(crate) fn new(since: Age, measured: Duration) -> Elapsed {
        let micros = measured.as_micros() * 1_000_000 / u128::from(1_000_000 + DRIFT_PPM);
        Elapsed { since, micros: u64::try_from(micros).unwrap_or(u64::MAX) }
    }
}

impl Keyspaces {
    pub(crate) fn age(&self) -> Age {
        self.clock.age
    }

    /// Counts a measurement, and marks the current version.
    pub(super) fn advance_age(&mut self, elapsed: Elapsed) -> Result<(), ModelError> {
        let counted = if elapsed.since == self.clock.age { elapsed.micros } else { 0 };
        // The age always changes, which invalidates all measurements that began before this entry.
        self.clock.age.micros = self.clock.age.micros.saturating_add(counted.max(1));
        let mark = self.version().key(MARKS);
        if self.table.get(&mark)?.is_none() {
            self.table.put(&mark, self.clock.age.to_bytes());
        }
        Ok(())
    }

    /// Returns up to `max` entries of a queue by version that are older than `retention`, from the version
    /// `first` on. Also returns the time until the next entry is that old, if there is one.
    #[expect(clippy::type_complexity, reason = "pairs of the map, and a time")]
    pub(super) fn due(
        &self,
        queue: &[u8],
        first: Version,
        retention: Duration,
        max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, Option<Duration>), ModelError> {
        let Some(oldest) = self.oldest_in(queue, first)? else { return Ok((Vec::new(), None)) };
        let last_due = self.last_due_mark(oldest, retention)?;

        let mut due = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        self.table.scan_from(queue, &oldest.key(queue), &mut |place, entry| {
            let version = Some(Version::in_key(&place, queue.len()));
            if version > last_due || due.len() == max || bytes >= DUE_BYTES_MAX {
                next = version;
                return ControlFlow::Break(());
            }
            bytes += entry.len();
            due.push((place, entry.clone()));
            ControlFlow::Continue(())
        })?;

        let Some(next) = next else { return Ok((due, None)) };
        let mark = self.first(MARKS, &next.key(MARKS))?;
        let left = mark.map_or(Ok(retention), |(_, age)| self.time_left(age, retention))?;
        Ok((due, Some(left)))
    }

    /// Returns the first version in a queue, from the version `first` on.
    pub(super) fn oldest_in(&self, queue: &[u8], first: Version) -> Result<Option<Version>, ModelError> {
        Ok(self.first(queue, &first.key(queue))?.map(|(place, _)| Version::in_key(&place, queue.len())))
    }

    /// Removes some marks below the oldest version that has not expired. Returns true if more may be left.
    pub(super) fn sweep_marks(&mut self, oldest: Option<Version>) -> Result<bool, ModelError> {
        let mut unused = Vec::new();
        self.table.scan_from(MARKS, &self.clock.marks_swept.key(MARKS), &mut |mark, _| {
            let version = Version::in_key(&mark, MARKS.len());
            if unused.len() == MARKS_MAX || oldest.is_some_and(|oldest| version >= oldest) {
                return ControlFlow::Break(());
            }
            unused.push(version);
            ControlFlow::Continue(())
        })?;
        for version in &unused {
            self.table.remove(&version.key(MARKS));
            self.clock.marks_swept = *version;
        }
        Ok(unused.len() == MARKS_MAX)
    }

    /// Returns the version of the last mark that is older than `retention`, from the version `first` on.
    fn last_due_mark(&self, first: Version, retention: Duration) -> Result<Option<Version>, ModelError> {
        let mut last = Ok(None);
        let mut examined = 0;
        self.table.scan_from(MARKS, &first.key(MARKS), &mut |mark, age| {
            examined += 1;
            match self.time_left(age.clone(), retention) {
                Ok(left) if !left.is_zero() || examined > MARKS_MAX => return ControlFlow::Break(()),
                left => last = left.map(|_| Some(Version::in_key(&mark, MARKS.len()))),
            }
            if last.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        last
    }

    /// Returns the time until a mark with this value is older than `retention`.
    fn time_left(&self, marked: Bytes, retention: Duration) -> Result<Duration, ModelError> {
        let elapsed = self.clock.age.micros.saturating_sub(decode::<Age>(marked)?.micros);
        Ok(retention.saturating_sub(Duration::from_micros(elapsed)))
    }
}

//! Detects Jepsen events that are not in the order in which they happened, as in concatenated files.
//!
//! Jepsen's workers read the clock before they append to the history, so the times of a correct history may
//! go back a little. But a worker sends its request only after it has appended the invocation. So no
//! operation ends before an event that precedes its invocation.

use crate::history::Nanos;

const ADVICE: &str = "so the lines are not in the order of the events; sort them";

/// The latest position in a history.
#[derive(Default)]
pub(super) struct Order {
    index: Option<u64>,
    time: Option<Nanos>,
    /// True if operations have overlapped, which shows that the clients shared one recorder.
    is_shared: bool,
}

/// An event's position according to its own fields.
pub(super) struct Position {
    pub(super) index: Option<u64>,
    pub(super) time: Option<Nanos>,
    /// For a return, the latest time up to its invocation.
    pub(super) invoked: Option<Nanos>,
    /// Number of operations that have not returned before the event.
    pub(super) open: usize,
}

impl Order {
    /// Moves to the next event. Returns an error if that happened earlier.
    pub(super) fn advance(
        &mut self,
        Position { index, time, invoked, open }: Position,
    ) -> Result<(), String> {
        self.is_shared |= open > 1;
        let earliest = if self.is_shared || open > 0 { invoked } else { self.time };
        if let Some((Nanos(time), Nanos(earliest))) = time.zip(earliest)
            && time < earliest
        {
            return Err(format!(
                ":time is {time}, before the {earliest} of an earlier line, {ADVICE} by :time"
            ));
        }

        // Files that were merged by time keep their own indices.
        if let Some((index, previous)) = index.zip(self.index)
            && index < previous
            && (time.is_none() || time < self.time)
        {
            return Err(format!(":index is {index}, below the {previous} of an earlier line, {ADVICE}"));
        }
        self.index = index.or(self.index);
        self.time = self.time.max(time);
        Ok(())
    }
}

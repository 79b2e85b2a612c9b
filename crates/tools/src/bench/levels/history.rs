//! Times of acknowledged writes, which reveal stale reads.

use std::time::{Duration, Instant};

/// Number of a write within the run. It is also the value written.
pub type Number = usize;

/// Writes of all clients together.
#[derive(Debug)]
pub struct WriteHistory {
    /// Acknowledgement time of each write, if it was acknowledged.
    ended: Vec<Option<Instant>>,
    keys: Vec<Vec<Answered>>,
}

/// An acknowledged write to a key. The writes of a key are in order of acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Answered {
    at: Instant,
    /// Latest start among the writes to this key that were acknowledged so far.
    begun_last: Instant,
}

impl WriteHistory {
    /// Creates a history for this number of keys, without writes.
    pub fn new(keys: usize) -> WriteHistory {
        WriteHistory { ended: Vec::new(), keys: vec![Vec::new(); keys] }
    }

    /// Registers a write and returns its number.
    pub fn begin(&mut self) -> Number {
        self.ended.push(None);
        self.ended.len() - 1
    }

    /// Records the acknowledgement of a write. Calls must be in order of acknowledgement.
    pub fn end(&mut self, number: Number, key: usize, begun: Instant, now: Instant) {
        self.ended[number] = Some(now);
        let answered = &mut self.keys[key];
        let begun_last = answered.last().map_or(begun, |last| last.begun_last.max(begun));
        answered.push(Answered { at: now, begun_last });
    }

    /// Returns the staleness of a read: the age of the oldest acknowledged write that the read missed.
    ///
    /// `read` is the write that the read returned, and `asked` is when the read began. A write counts as
    /// missed if it began after the returned write was acknowledged. Returns `None` if the read was fresh, or
    /// if the returned write was never acknowledged.
    pub fn staleness(&self, key: usize, read: Option<Number>, asked: Instant) -> Option<Duration> {
        let answered = &self.keys[key];
        let missing = match read {
            None => answered.first(),
            Some(number) => {
                let ended = self.ended.get(number).copied().flatten()?;
                answered.get(answered.partition_point(|write| write.begun_last <= ended))
            }
        };
        missing.filter(|write| write.at < asked).map(|write| asked - write.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history of one key. Each write is (begun, answered) in milliseconds, in order of acknowledgement.
    fn history(start: Instant, writes: &[(u64, u64)]) -> WriteHistory {
        let at = |ms| start + Duration::from_millis(ms);
        let mut history = WriteHistory::new(1);
        for (begun, answered) in writes {
            let number = history.begin();
            history.end(number, 0, at(*begun), at(*answered));
        }
        history
    }

    #[test]
    fn the_staleness_of_a_read_is_the_age_of_the_missed_write() {
        let start = Instant::now();
        let history = history(start, &[(0, 10), (20, 30), (40, 50)]);
        let staleness = |read, ms| history.staleness(0, read, start + Duration::from_millis(ms));
        assert_eq!(staleness(Some(0), 60), Some(Duration::from_millis(30)), "the second was answered at 30");
        assert_eq!(staleness(Some(1), 60), Some(Duration::from_millis(10)));
        assert_eq!(staleness(Some(2), 60), None, "the newest");
        assert_eq!(
            staleness(None, 60),
            Some(Duration::from_millis(50)),
            "nothing, though one was there at 10"
        );
        assert_eq!(staleness(Some(1), 45), None, "the third was under way");
    }

    #[test]
    fn of_writes_at_the_same_time_either_may_be_read() {
        let start = Instant::now();
        let history = history(start, &[(5, 10), (0, 20)]);
        for read in [Some(0), Some(1)] {
            assert_eq!(history.staleness(0, read, start + Duration::from_millis(30)), None);
        }
    }

    #[test]
    fn a_write_that_was_never_answered_is_not_known_to_be_old() {
        let start = Instant::now();
        let mut history = history(start, &[(0, 10)]);
        let unknown = history.begin();
        assert_eq!(history.staleness(0, Some(unknown), start + Duration::from_secs(1)), None);
        assert_eq!(history.staleness(0, Some(99), start + Duration::from_secs(1)), None, "of an earlier run");
    }
}

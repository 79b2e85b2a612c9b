//! Trials: a member measures the work of a command on its own state, before all members have to do it.
//!
//! A trial only reads. It begins in the call's turn with a small limit, which suffices for ordinary commands.
//! Beyond that it is repeated as a long step. A read that cannot be split into parts may run as a trial too.
//! A trial [does not wait for the disk](super::reads), and leaves the command's data in the caches.
//!
//! The count includes deleted keys and old versions, whose number differs between members. So it decides only
//! how long a command waits in the [window](super::sharing), and if it is proposed at all.
//!
//! The state may grow after a trial. So the entry of a transaction gets limits near the work that its client
//! was charged for. If it exceeds them, it changes nothing, and is proposed again at the price of the full
//! limits.

use super::Context;
use super::sharing::work_of_keys;
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_replica::model::Reads;

/// Number of entries that a long step may visit for each key of `txn-keys-max`: the key, its value, and a
/// deleted key.
const ENTRIES_PER_KEY: u64 = 3;
/// Maximum number of long steps. Each gets further in a used queue, because the state engine jumps over the
/// runs of deleted keys that it has seen.
pub(crate) const LONG_STEPS_MAX: u64 = 4;

/// Size that a transaction may read beyond what its trial has seen, in bytes. A trial skips a few values.
const SLACK_BYTES: u64 = 4 << 20;

/// Size from which the result of a transaction needs a reservation, in bytes. It is above the minimum charge
/// for a range.
const HELD_BYTES_MIN: u64 = 2 << 20;

/// The limits in the entry of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bound {
    pub keys: u64,
    pub bytes: u64,
}

/// The end of a trial.
pub(crate) struct Measured<T> {
    /// `None` if it has visited too many entries.
    pub result: Option<T>,
    /// Work of its reads.
    pub work: Duration,
    /// Size of the pairs that it has read, in bytes.
    pub bytes: usize,
}

impl Bound {
    /// Returns these limits, lowered to about twice what this work pays for.
    pub(crate) fn within(self, work: Duration) -> Bound {
        let keys = 2 * keys_of(work);
        Bound { keys: keys.min(self.keys), bytes: (SLACK_BYTES + (keys << 10)).min(self.bytes) }
    }

    /// Returns the memory to hold for the result of a transaction with this work, in bytes. It cannot wait
    /// for room once it is proposed.
    pub(crate) fn result_bytes(self, work: Duration) -> usize {
        if keys_of(work) << 10 < HELD_BYTES_MIN { 0 } else { self.within(work).bytes as usize }
    }

    /// Returns the work of a transaction that reaches these limits.
    pub(crate) fn work(self) -> Duration {
        work_of_keys(self.keys + (self.bytes >> 10))
    }
}

impl Context<'_> {
    /// Returns the number of entries that one long step of a trial may visit.
    pub(crate) fn long_trial_entries(&self) -> u64 {
        ENTRIES_PER_KEY * self.kernel.trial_keys
    }

    /// Runs a read if it is as short as the first attempt of a trial, and finds its data in the caches.
    pub(crate) fn if_short<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.state().map().clone().if_short(|| read(self))
    }

    /// Runs a trial, which [must only read](synod_replica::model::SharedMap::measure).
    pub(crate) fn measure<T>(&mut self, mut trial: impl FnMut(&mut Self) -> T) -> Poll<Measured<T>> {
        let long = Reads { entries: self.long_trial_entries(), bytes: u64::MAX };
        let map = self.state().map().clone();
        loop {
            let step = self.task.failed_trials;
            if step > 0 {
                ready!(self.fetched());
                ready!(self.long_step());
            }
            let max = if step == 0 { Reads::SHORT } else { long };
            let ended = ready!(self.without_waiting(|cx| map.measure(max, || trial(cx))));
            if ended.is_none() && step < LONG_STEPS_MAX {
                self.task.failed_trials += 1;
                continue;
            }

            // The execution takes as long again.
            if step > 0 && ended.is_some() {
                self.tasks.repeat_long_step();
            }

            // The other members may not know the runs that the earlier steps have passed.
            let earlier = mem::take(&mut self.task.failed_trials).saturating_sub(1) * long.entries;
            let work = work_of_keys(earlier + ended.as_ref().map_or(long.entries, |(_, reads)| reads.cost()));
            let bytes = ended.as_ref().map_or(0, |(_, reads)| reads.bytes as usize);
            return Poll::Ready(Measured { result: ended.map(|(result, _)| result), work, bytes });
        }
    }
}

fn keys_of(work: Duration) -> u64 {
    (work.as_nanos() / work_of_keys(1).as_nanos()) as u64
}

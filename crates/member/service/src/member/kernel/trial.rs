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
use super::cost::{Cost, Memory, Work};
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

/// The trial of one command. It runs once, however long the command then waits for its memory.
#[derive(Default)]
pub(crate) struct Trial {
    /// The demand of the command, with the work and the size of the trial's reads.
    found: Option<(Demand, Duration, usize)>,
    limits: Limits,
}

/// The needs of a command, which its API derives from the result of the trial.
#[derive(Clone, Copy, Default)]
pub(crate) struct Demand {
    /// Number of keys that its execution visits, in addition to the trial's reads.
    pub keys: u64,
    /// The configured limits for its entry.
    pub limits: Bound,
    /// True if it could read much more in a later state, so that its limits must be lowered.
    pub may_grow: bool,
    /// True if the call needs memory for a large result, which cannot wait once the command is proposed.
    pub holds_result: bool,
}

/// The terms on which a command may be proposed.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    /// The work that its client pays for.
    pub work: Duration,
    /// Memory for its result, in bytes.
    pub result_bytes: usize,
    /// The limits for its entry.
    pub limits: Bound,
    /// Size of the pairs that the trial has read, in bytes.
    pub read_bytes: usize,
}

/// The limits in the entry of a transaction.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bound {
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Limits {
    #[default]
    Configured,
    Lowered,
    /// The lowered ones were exceeded.
    Raised,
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

impl Trial {
    /// Runs the trial unless it has ended. The call then declares the [cost](Grant::cost).
    ///
    /// `run` [must only read](synod_replica::model::SharedMap::measure). `demand` gets its result, or `None`
    /// if it has visited too many entries, and may refuse the command.
    pub(crate) fn poll<T, E>(
        &mut self,
        cx: &mut Context<'_>,
        run: impl FnMut(&mut Context<'_>) -> T,
        demand: impl FnOnce(Option<T>) -> Result<Demand, E>,
    ) -> Poll<Result<Grant, E>> {
        let (demand, reads, read_bytes) = match self.found {
            Some(found) => found,
            None => {
                let Measured { result, work, bytes } = ready!(cx.measure(run));
                *self.found.insert((demand(result)?, work, bytes))
            }
        };

        let full = demand.limits;
        let mut grant =
            Grant { work: reads + work_of_keys(demand.keys), result_bytes: 0, limits: full, read_bytes };
        if self.limits == Limits::Raised {
            grant.work = grant.work.max(full.work());
        } else if demand.may_grow {
            grant.limits = full.within(grant.work);
            self.limits = if grant.limits == full { Limits::Configured } else { Limits::Lowered };
        }
        if demand.holds_result {
            grant.result_bytes = full.result_bytes(grant.work);
        }
        Poll::Ready(Ok(grant))
    }

    /// True if the last grant has lower limits than the configured ones.
    pub(crate) fn is_lowered(&self) -> bool {
        self.limits == Limits::Lowered
    }

    /// Handles an entry that has exceeded its limits. Returns true if the next grant has higher ones.
    pub(crate) fn maybe_raise(&mut self) -> bool {
        let was_lowered = self.is_lowered();
        if was_lowered {
            self.limits = Limits::Raised;
        }
        was_lowered
    }

    /// Makes the next poll run the trial again, on the state of that time.
    pub(crate) fn forget(&mut self) {
        self.found = None;
    }
}

impl Grant {
    pub(crate) fn cost(self) -> Cost {
        Cost { memory: Memory::Working(self.result_bytes), work: Work::Command(self.work) }
    }
}

impl Bound {
    /// Returns these limits, lowered to about twice what this work pays for.
    fn within(self, work: Duration) -> Bound {
        let keys = 2 * keys_of(work);
        Bound { keys: keys.min(self.keys), bytes: (SLACK_BYTES + (keys << 10)).min(self.bytes) }
    }

    /// Returns the memory to hold for the result of a transaction with this work, in bytes.
    fn result_bytes(self, work: Duration) -> usize {
        if keys_of(work) << 10 < HELD_BYTES_MIN { 0 } else { self.within(work).bytes as usize }
    }

    /// Returns the work of a transaction that reaches these limits.
    fn work(self) -> Duration {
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

    /// Runs a trial if it is [short](Context::if_short).
    pub(crate) fn measure_at_once<T>(&self, trial: impl FnOnce(&Self) -> T) -> Option<Measured<T>> {
        let map = self.state().map();
        let (result, reads) = map.without_waiting(|| map.measure(Reads::SHORT, || trial(self))).ok()??;
        Some(Measured { result: Some(result), work: work_of_keys(reads.cost()), bytes: reads.bytes as usize })
    }

    /// Runs a trial without a command. It [must only read](synod_replica::model::SharedMap::measure).
    pub(crate) fn measure<T>(&mut self, mut trial: impl FnMut(&mut Context<'_>) -> T) -> Poll<Measured<T>> {
        let long = Reads { entries: self.long_trial_entries(), bytes: u64::MAX };
        let map = self.state().map().clone();
        loop {
            let step = self.task.failed_trials;
            if step > 0 {
                ready!(self.fetched());
                ready!(self.tasks.long_step(self.task));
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

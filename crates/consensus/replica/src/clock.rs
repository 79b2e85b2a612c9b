//! A member's wall clock, checked against its monotonic clock and against the clocks of other members.
//!
//! Wall clocks can be wrong by years, in either direction. Monotonic clocks are only assumed to keep their
//! rate to within [`DRIFT_PPM`]. Three rules keep a wrong wall clock from doing lasting damage.
//!
//! # 1. Nothing expires by a wall clock
//!
//! Leases, TTLs, deadlines and retention are sums of intervals that do not overlap, each measured on one
//! monotonic clock. A crash loses the interval that was being measured, so they can end late, but never
//! early. See [`expiry`](crate::expiry), and `keyspaces/src/state/age.rs`.
//!
//! # 2. A reading is used only while it is plausible
//!
//! Log entries, versions and the timestamps of weak keyspaces get their time from a [`Clock`]. Each member
//! has one that it compares within its group. With several groups it has a second one, which it compares with
//! all groups, and whose tolerance follows from the declared error.
//!
//! - A clock has *jumped* if it has moved against the monotonic clock by more than the tolerance. Every
//!   reading tests this, so a jump is noticed before it is used, even on a single member. The member then
//!   counts on from its last plausible reading.
//! - A clock is *checked* once a quorum agrees with it: more than half of **all** members, or exactly half if
//!   that includes most of the first group. Any two quorums intersect, so the two sides of a partition cannot
//!   confirm different times.
//! - Unless a quorum disagrees, one checked member of the same group is enough. This only passes on a time
//!   that a quorum has confirmed, so it lets members restart during a partition.
//! - A check ends only with a jump, or when a quorum disagrees. So a partition alone changes nothing.
//! - A clock that has jumped has no vote for [`SETTLE_TIME`], so a brief jump leaves no trace even if all
//!   clocks make it. It votes afterwards, because the jump may have been a correction. It breaks no tie until
//!   it is checked again.
//!
//! Commit wait needs a bound on the error, so work among several groups requires a checked clock. Everything
//! else continues with [`Clock::time`], the best estimate.
//!
//! # 3. Nothing waits for a wrong time
//!
//! No check helps if most clocks are wrong in the same way, or if a member starts with nobody to ask. So each
//! user of the time also recovers from a wrong one. The time of log entries returns to the corrected clock
//! ([`WallTime::followed_by`]). Versions and the timestamps of weak keyspaces must not decrease, so they stay
//! ahead of it. They only order changes, and by rule 1 their distance from the true time delays nothing.

#[cfg(test)]
mod tests;

use crate::expiry::DRIFT_PPM;
use crate::types::WallTime;
use std::fmt;
use std::time::Duration;
use synod_protocols::{Time, wire_format};

/// Maximum difference between two clocks that agree, within a group.
pub const TOLERANCE: Duration = Duration::from_secs(1);

/// Time for which a clock must run steadily after a jump before it votes again.
pub const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Time within which a host must read both of its clocks. A longer pause would look like a jump.
pub const READING_TIME_MAX: Duration = Duration::from_micros(100);

/// Maximum age of a sample. Older ones count as missing.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(5);

/// The result of the checks of a wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockStatus {
    /// Too few members have answered since this one started.
    #[default]
    Unchecked,
    /// The clock was confirmed, and has not jumped since.
    Checked,
    /// Other members disagree.
    Disputed,
    /// The clock has jumped within the last [`SETTLE_TIME`].
    Jumped,
    /// The clock has jumped before that, and its new time is not confirmed.
    Settled,
}

wire_format!(enum ClockStatus { 0 => Unchecked, 1 => Checked, 2 => Disputed, 3 => Jumped, 4 => Settled });

impl ClockStatus {
    /// True if there is evidence against the clock.
    pub fn is_wrong(self) -> bool {
        !matches!(self, ClockStatus::Unchecked | ClockStatus::Checked)
    }
}

/// An uncorrected reading of a wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// Time since 1970, in microseconds.
    pub wall_us: u64,
    /// Status of the clock at this reading.
    pub status: ClockStatus,
}

wire_format!(struct ClockReading { wall_us, status });

/// A member's response to a request for its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockSample {
    /// Time of the request, by the monotonic clock of the member that has asked.
    pub asked: Time,
    /// Time of the response, by the same clock.
    pub answered: Time,
    /// The response.
    pub reading: ClockReading,
}

/// A member in a comparison of clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its latest response; `None` if it is unreachable.
    pub sample: Option<ClockSample>,
    /// True if it is in the group of the member that compares.
    pub is_in_own_group: bool,
    /// True if it is in the first of several groups.
    pub breaks_ties: bool,
}

impl Witness {
    /// Creates a witness for a comparison within one group.
    pub fn peer(sample: Option<ClockSample>) -> Witness {
        Witness { sample, is_in_own_group: true, breaks_ties: false }
    }
}

/// A change that the host must log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockNotice {
    /// The clock has jumped ahead by this many microseconds, or back if negative.
    Jumped(i64),
    /// The clock is ahead of other members by this many microseconds, or behind if negative.
    Disputed(i64),
    /// The clock is in use again.
    Recovered,
}

impl fmt::Display for ClockNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (problem, micros) = match *self {
            ClockNotice::Jumped(micros) => ("has jumped", micros),
            ClockNotice::Disputed(micros) => ("differs from those of other members", micros),
            ClockNotice::Recovered => return f.write_str("this member's clock is in use again"),
        };
        let sign = if micros < 0 { '-' } else { '+' };
        let amount = Duration::from_micros(micros.unsigned_abs());
        write!(
            f,
            "this member's clock {problem} by {sign}{amount:.1?}, and is not used until it is corrected or \
             most members confirm it. Check the time service (NTP) of the members' machines"
        )
    }
}

/// A wall clock minus this member's monotonic clock, in microseconds. It is constant between jumps.
type Offset = i64;

/// A wall clock with the state of its checks. See [the module](self).
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    tolerance: Duration,
    /// Time of the latest reading; `None` before the first.
    read_at: Option<Time>,
    latest: Offset,
    /// The latest reading that was not a jump.
    steady: Offset,
    /// The latest confirmed reading, or else the first one. Many small steps away from it are a jump too.
    anchor: (Time, Offset),
    /// Time of the last jump, unless the clock has returned or was confirmed since.
    jumped_at: Option<Time>,
    /// The other members' verdict on `steady`.
    verdict: Verdict,
    is_reported_wrong: bool,
    /// See [`Clock::difference_us`].
    difference_us: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    None,
    Confirmed,
    Replaced(Offset),
}

impl Clock {
    /// Takes a reading of both clocks. `wall` is the time since 1970, and `tolerance` the maximum difference
    /// between two correct clocks. All other methods refer to the latest reading.
    pub fn read(&mut self, now: Time, wall: Duration, tolerance: Duration) -> ClockReading {
        let offset = micros(wall) - micros(now.since(Time::ZERO));
        if self.read_at.is_none() {
            self.steady = offset;
            self.anchor = (now, offset);
        }

        let previous = self.read_at.unwrap_or(now);
        let is_near = |(then, other): (Time, Offset)| {
            (offset - other).abs() <= margin(tolerance + READING_TIME_MAX, now.since(then))
        };
        if is_near((previous, self.steady)) && is_near(self.anchor) {
            self.steady = offset;
            self.jumped_at = None;
        } else if self.jumped_at.is_none() || !is_near((previous, self.latest)) {
            self.jumped_at = Some(now);
        }

        self.tolerance = tolerance;
        self.read_at = Some(now);
        self.latest = offset;
        self.sample().reading
    }

    /// Compares the clock with others. `witnesses` are all members, including this one and unreachable ones.
    pub fn compare(&mut self, witnesses: &[Witness]) {
        let poll = Poll { witnesses, now: self.now(), tolerance: self.tolerance };
        let checked_peers = || {
            let own_group = poll.votes().filter(|(witness, _)| witness.is_in_own_group);
            own_group.map(|(_, sample)| sample).filter(|it| it.reading.status == ClockStatus::Checked)
        };
        let is_outvoted = |offset| poll.is_quorum(|sample| !poll.agrees(sample, offset));
        // Checked members do not renew each other's checks, or an isolated group could creep away together.
        let is_vouched_for = self.status() != ClockStatus::Checked
            && !is_outvoted(self.latest)
            && checked_peers().any(|sample| poll.agrees(sample, self.latest));

        if is_vouched_for || poll.is_quorum(|sample| poll.agrees(sample, self.latest)) {
            self.steady = self.latest;
            self.anchor = (poll.now, self.latest);
            self.jumped_at = None;
            self.verdict = Verdict::Confirmed;
        } else if is_outvoted(self.steady) {
            let others = poll.votes().map(|(_, sample)| sample).filter(|it| !poll.agrees(*it, self.steady));
            self.verdict = Verdict::Replaced(median(others).expect("a quorum is not empty").offset_min());
        } else if self.verdict != Verdict::Confirmed
            && let Some(best) = median(checked_peers()).or_else(|| poll.median())
            && !poll.agrees(best, self.steady)
        {
            self.verdict = Verdict::Replaced(best.offset_min());
        }
        self.difference_us = poll.median().map_or(0, |sample| sample.distance(self.latest));
    }

    /// Returns the result of the checks.
    pub fn status(&self) -> ClockStatus {
        match (self.jumped_at, self.verdict) {
            (Some(then), _) if self.now().since(then) < SETTLE_TIME => ClockStatus::Jumped,
            (Some(_), _) => ClockStatus::Settled,
            (None, Verdict::None) => ClockStatus::Unchecked,
            (None, Verdict::Confirmed) => ClockStatus::Checked,
            (None, Verdict::Replaced(_)) => ClockStatus::Disputed,
        }
    }

    /// Returns the best estimate of the time since 1970 when the monotonic clock shows `now`.
    pub fn time(&self, now: Time) -> Duration {
        Duration::from_micros(wall_us(self.estimate(), now))
    }

    /// Same as [`Clock::time`], for [`Input::WallClock`](crate::Input::WallClock).
    pub fn log_time(&self, now: Time) -> WallTime {
        WallTime(wall_us(self.estimate(), now) / 1_000)
    }

    /// Returns this member's own sample.
    pub fn sample(&self) -> ClockSample {
        let now = self.now();
        let reading = ClockReading { wall_us: wall_us(self.latest, now), status: self.status() };
        ClockSample { asked: now, answered: now, reading }
    }

    /// Returns the microseconds by which the clock was certainly ahead of the median in the last comparison.
    pub fn difference_us(&self) -> i64 {
        self.difference_us
    }

    /// Returns a notice if the clock has become wrong or right since the last call.
    pub fn take_notice(&mut self) -> Option<ClockNotice> {
        let status = self.status();
        let was_wrong = std::mem::replace(&mut self.is_reported_wrong, status.is_wrong());
        (was_wrong != status.is_wrong()).then(|| match status {
            ClockStatus::Unchecked | ClockStatus::Checked => ClockNotice::Recovered,
            ClockStatus::Disputed => ClockNotice::Disputed(self.latest - self.estimate()),
            ClockStatus::Jumped | ClockStatus::Settled => ClockNotice::Jumped(self.latest - self.anchor.1),
        })
    }

    fn now(&self) -> Time {
        self.read_at.unwrap_or(Time::ZERO)
    }

    fn estimate(&self) -> Offset {
        match self.verdict {
            Verdict::Replaced(offset) => offset,
            Verdict::None | Verdict::Confirmed => self.steady,
        }
    }
}

/// One comparison.
struct Poll<'a> {
    witnesses: &'a [Witness],
    now: Time,
    tolerance: Duration,
}

impl Poll<'_> {
    fn votes(&self) -> impl Iterator<Item = (&Witness, ClockSample)> {
        let samples = self.witnesses.iter().filter_map(|witness| Some((witness, witness.sample?)));
        samples.filter(|(_, sample)| {
            sample.reading.status != ClockStatus::Jumped && self.now.since(sample.asked) <= SAMPLE_AGE_MAX
        })
    }

    fn median(&self) -> Option<ClockSample> {
        median(self.votes().map(|(_, sample)| sample))
    }

    fn agrees(&self, sample: ClockSample, offset: Offset) -> bool {
        sample.distance(offset).abs() <= margin(self.tolerance, self.now.since(sample.asked))
    }

    fn is_quorum(&self, is_in_favour: impl Fn(ClockSample) -> bool) -> bool {
        let in_favour = || self.votes().filter(|(_, sample)| is_in_favour(*sample));
        let tie_votes = in_favour()
            .filter(|(witness, sample)| witness.breaks_ties && sample.reading.status != ClockStatus::Settled);
        let wins_tie = 2 * tie_votes.count() > self.witnesses.iter().filter(|it| it.breaks_ties).count();
        2 * in_favour().count() + usize::from(wins_tie) > self.witnesses.len()
    }
}

/// The clock was read at some time between the request and the response.
impl ClockSample {
    fn offset_min(self) -> Offset {
        micros(Duration::from_micros(self.reading.wall_us)) - micros(self.answered.since(Time::ZERO))
    }

    /// Returns the microseconds by which another clock is certainly ahead of this one.
    fn distance(self, other: Offset) -> i64 {
        let offset_max = self.offset_min() + micros(self.answered.since(self.asked));
        other - other.clamp(self.offset_min(), offset_max)
    }
}

/// Of two in the middle, returns the earlier one, because a time that is too early raises no version.
fn median(samples: impl Iterator<Item = ClockSample>) -> Option<ClockSample> {
    let mut samples: Vec<ClockSample> = samples.collect();
    samples.sort_by_key(|sample| sample.offset_min());
    samples.get(samples.len().saturating_sub(1) / 2).copied()
}

/// Returns the tolerance plus the drift of the monotonic clock during `elapsed`, in microseconds.
fn margin(tolerance: Duration, elapsed: Duration) -> i64 {
    micros(tolerance) + micros(elapsed) / i64::from(1_000_000 / DRIFT_PPM)
}

fn wall_us(offset: Offset, now: Time) -> u64 {
    u64::try_from(offset + micros(now.since(Time::ZERO))).unwrap_or(0)
}

/// Limits the result to 36,000 years, so that sums and differences cannot overflow.
fn micros(span: Duration) -> i64 {
    span.as_micros().min(1 << 60) as i64
}

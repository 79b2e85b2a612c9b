//! Messages of a process to itself. The host returns each one after the records before it are durable. If
//! none returns, the disk has stalled.
//!
//! A single message may wait for long although the disk works: under load, the records before it are many. So
//! the time since the last returned message counts, and not only the age of the oldest one.

use crate::contract::{Effects, Process};
use crate::fingerprint::Fingerprint;
use crate::log::Timing;
use crate::types::{NodeId, Time};
use alloc::collections::VecDeque;
use core::hash::Hash;
use core::time::Duration;

/// Number of election timeouts after which a disk no longer counts as busy, but as lost.
const BUSY_TIMEOUTS: u32 = 5;

/// Messages that the host has not returned yet.
#[derive(Clone, Debug, Default)]
pub struct Loopback {
    /// Number of messages by the time at which they were sent.
    pending: VecDeque<(Time, u32)>,
    /// Time at which the host last returned a message.
    returned: Time,
}

impl Loopback {
    /// Sends a message to the process itself, whose id is `own`.
    #[inline(always)]
    pub fn send<P: Process>(&mut self, own: NodeId, now: Time, message: P::Message, out: &mut Effects<P>) {
        out.send(own, message);
        match self.pending.back_mut() {
            Some((sent, count)) if *sent == now => *count += 1,
            _ => self.pending.push_back((now, 1)),
        }
    }

    /// Records that the host has returned the oldest message.
    #[inline]
    pub fn on_returned(&mut self, now: Time) {
        self.returned = now;
        if let Some((_, count)) = self.pending.front_mut() {
            *count -= 1;
            if *count == 0 {
                self.pending.pop_front();
            }
        }
    }

    /// Gives the disk more time, because the host was busy for the duration `after`.
    pub fn on_resumed(&mut self, now: Time, after: Duration) {
        if let Some(since) = self.idle_since() {
            self.returned = now.min(since + after);
        }
    }

    /// Time at which the disk counts as stalled: it has completed nothing for one election timeout, although
    /// a message waits for it.
    pub fn stalls_at(&self, timing: &Timing) -> Option<Time> {
        self.idle_since().map(|since| since + timing.election)
    }

    /// Time since which the disk has completed nothing. `None` if no message waits for it.
    fn idle_since(&self) -> Option<Time> {
        self.pending.front().map(|(sent, _)| self.returned.max(*sent))
    }

    /// True if the disk counts as stalled.
    pub fn is_stalled(&self, now: Time, timing: &Timing) -> bool {
        self.stalls_at(timing).is_some_and(|at| now >= at)
    }

    /// True if the disk is busy but works, or may recover soon: the oldest message has waited for at least a
    /// heartbeat interval, and the disk has completed something within five election timeouts.
    pub fn is_busy(&self, now: Time, timing: &Timing) -> bool {
        let is_late = self.pending.front().is_some_and(|(sent, _)| now.since(*sent) >= timing.heartbeat);
        is_late && self.idle_since().is_some_and(|since| now.since(since) < timing.election * BUSY_TIMEOUTS)
    }

    /// Adds the state that affects [`Loopback::stalls_at`] and [`Loopback::is_busy`] to `digest`.
    pub fn digest(&self, now: Time, timing: &Timing, digest: &mut Fingerprint) {
        let longest = (timing.election * BUSY_TIMEOUTS).as_nanos() as u64;
        let age = |time: Time| (now.since(time).as_nanos() as u64).min(longest);
        self.idle_since().map(age).hash(digest);
        self.pending.len().hash(digest);
        for (sent, count) in &self.pending {
            (age(*sent), count).hash(digest);
        }
    }
}

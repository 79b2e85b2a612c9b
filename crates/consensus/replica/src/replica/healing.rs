//! Healing of the log: a running member replaces damaged segments, without help from its peers.
//!
//! ```text
//! damage ──► a new segment restates the vote ──► the state applies all entries of the older segments
//! ──► a compaction removes them
//! ```
//!
//! The member has its vote and its latest entries in memory, so it keeps its role. Peers that need the
//! removed entries get a snapshot. After a crash in between, the start finds the same damage.

use super::Replica;
use crate::disk::SegmentId;
use crate::interface::*;
use crate::machine::StateMachine;
use crate::scrub::LogScrub;
use synod_protocols::Time;
use synod_protocols::log::{Index, Role, SnapshotPoint, Ticket};

/// A new segment at which the log will begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreshSegment {
    /// Its first frame, which restates the vote.
    restated: u64,
    /// Last entry in the segments before it.
    last_before: Index,
}

impl<S: StateMachine> Replica<S> {
    /// Requests a fresh scrubbing pass over the log, from the next [`Replica::flush`] on. Returns the value
    /// of [`LogScrub::passes`] when that pass is complete.
    pub fn scrub_now(&mut self) -> u64 {
        self.log.scrubber.request_pass()
    }

    /// Returns the progress of the log's scrubbing and repair.
    pub fn log_scrub(&self) -> LogScrub {
        self.log.scrubber.progress()
    }

    /// Continues the scrubbing and the healing of the log.
    pub(super) fn scrub_log(&mut self, now: Time, out: &mut Outbox<S>) {
        if let Some(read) = self.log.scrubber.next_read(now, Ticket(self.next_ticket), &self.log.writer) {
            self.next_ticket += 1;
            out.disk.push(read);
        }
        // If a leader has cut entries off, an idle cluster would never apply as far as `last_before`.
        if self.is_healing_log()
            && self.log.fresh.is_none_or(|fresh| fresh.last_before > self.log_status.last)
        {
            self.begin_fresh_segment();
        }
    }

    pub(super) fn on_log_damaged(&mut self, what: String, out: &mut Outbox<S>) {
        out.notices.push(Notice::LogDamaged(what));
        self.log.scrubber.begin_repair(&self.log.writer);
        if self.suspension.is_none() {
            self.begin_fresh_segment();
        }
    }

    /// True if damaged segments are to be removed. A member that abstains keeps them for a salvage.
    pub(super) fn is_healing_log(&self) -> bool {
        self.log_scrub().is_repairing && self.log_status.role != Role::Abstaining
    }

    /// True if the log has lost entries, and there is no other member that could have them.
    pub(super) fn lacks_peer_for_log(&self) -> bool {
        let status = self.log_status;
        status.role == Role::Abstaining && status.leader.is_none() && self.process.members().len() == 1
    }

    /// True while the vote may be intact in memory only.
    pub(super) fn awaits_fresh_segment(&self) -> bool {
        self.log.fresh.is_some_and(|fresh| fresh.restated > self.log.writer.durable())
    }

    /// Returns the first segment and the point of a compaction that removes all damage, if it is possible.
    pub(super) fn cut_behind_damage(&mut self) -> Option<(SegmentId, SnapshotPoint)> {
        let fresh = self.log.fresh.filter(|_| self.is_healing_log() && !self.awaits_fresh_segment())?;
        let first = self.log.writer.segments().first_restated_from(fresh.restated)?;
        (fresh.last_before <= self.state.metadata.applied && first > self.log.start.first)
            .then(|| (first, self.state.metadata.point()))
    }

    /// Ends the healing if the damaged segments are removed.
    pub(super) fn maybe_end_healing(&mut self, out: &mut Outbox<S>) {
        if self.log.scrubber.maybe_end_repair(&self.log.writer) {
            self.log.fresh = None;
            out.notices.push(Notice::LogRepaired);
        }
    }

    fn begin_fresh_segment(&mut self) {
        let restated = self.log.writer.last_sequence() + 1;
        self.log.fresh = Some(FreshSegment { restated, last_before: self.log_status.last });
        self.log.writer.begin_segment();
        self.restate();
    }
}

//! The end of every step, and shared helpers: delivery, appends, and messages to oneself.

use super::message::Message;
use super::record::{Record, ViewNumber};
use super::{OpNumber, Participation, Status, Viewstamped};
use crate::contract::Effects;
use crate::log::{Committed, Entries, Index, LogAnswer, LogEvent, Refusal, Ticket};

impl Viewstamped {
    /// Ends a step: delivers committed entries, evicts entries from memory, and records and reports what has
    /// changed.
    pub(super) fn settle(&mut self, out: &mut Effects<Self>) {
        self.maybe_begin_epoch(out);
        self.maybe_recovered();
        self.update_standing();
        self.maybe_finish_change(out);
        self.maybe_promote(out);
        self.tell_replaced(out);
        self.deliver(out);
        self.log.evict(self.delivery.applied(), self.config.limits.tail_bytes_max);
        self.ask_for_catch_up(out);
        self.log.assert_invariants();
        assert!(self.views.view >= self.views_recorded.view, "the view-number never decreases");
        if self.views != self.views_recorded {
            // In the same step as the preceding entries and the messages that depend on it.
            out.record(Record::Views(self.views));
            self.views_recorded = self.views;
        }
        let role = (self.role(), self.views.view, self.leader);
        if self.reported != Some(role) {
            self.reported = Some(role);
            let (role, view, leader) = role;
            // Early: it reports what this incarnation knows, and promises nothing. A started view depends on
            // DoViewChanges that were all durable.
            out.event_early(LogEvent::Role { role, epoch: view.epoch(), leader });
        }
        assert!(self.delivery.delivered() <= self.log.committed(), "only what is committed is delivered");
        assert!(
            self.views.last_normal <= self.views.view
                && (!self.is_normal() || self.views.last_normal == self.views.view),
            "who is normal in a view has recorded it"
        );
    }

    /// Delivers committed entries that are durable on this replica.
    fn deliver(&mut self, out: &mut Effects<Self>) {
        let bytes_max = self.config.limits.message_bytes_max;
        let ready = self.log.ready();
        let first_in_memory = self.log.first_in_memory();
        if self.participation != Participation::Abstaining
            && let Some((from, to)) = self.delivery.next(ready, first_in_memory, bytes_max, out)
        {
            self.tell_committed(from, self.log.entries(from, to), out);
        }
    }

    pub(super) fn on_answer(&mut self, answer: LogAnswer<Record>, out: &mut Effects<Self>) {
        let (from, records) = match answer {
            LogAnswer::Entries { from, records } => (from, records),
            LogAnswer::Snapshot { point } => return self.on_snapshot(&point, out),
        };
        let parts = records.into_iter().filter_map(|record| match record {
            Record::Entries { first, entries, .. } => Some((first, entries)),
            Record::Views(_) | Record::Restart { .. } => None,
        });
        let entries = self.log.of_parts(from, parts);
        let found = !entries.is_empty();
        let retry = self.now + self.config.timing.heartbeat;
        let to_deliver = self.delivery.read.on_answer(from, found, retry);
        let to_send = self.catch_up.on_answer(from, found, retry);
        if to_deliver {
            let count = self.delivery.next_of_answer(self.log.ready(), from, entries.len());
            self.tell_committed(from, entries.slice(0..count), out);
        }
        if to_send && found {
            self.send_from_host(from, &entries, out);
        }
        self.ignored += u64::from(!to_deliver && !to_send);
    }

    fn tell_committed(&self, first: OpNumber, entries: Entries, out: &mut Effects<Self>) {
        let mut committed = Committed { first, entries };
        committed.skip_to(self.skipped);
        if !committed.entries.is_empty() {
            // Early: it names only entries that a quorum and this replica have stored durably.
            out.event_early(LogEvent::Committed(committed));
        }
    }

    /// Appends entries to the log, in memory and on disk. A message to itself reports when they are durable.
    pub(super) fn append(&mut self, entries: Entries, out: &mut Effects<Self>) {
        let first = self.log.last().next();
        let after_view = self.log.last_epoch();
        (first.0..).map(Index).zip(entries.outline()).for_each(|(op, entry)| self.epochs.note(op, entry));
        self.log.append(entries.clone());
        out.record(Record::Entries { first, after_view, entries });
        self.tell_self(out);
    }

    /// Sends itself a PrepareOk, which returns when everything so far is durable.
    pub(super) fn tell_self(&mut self, out: &mut Effects<Self>) {
        let view = self.views.last_normal;
        let op = self.log.last();
        self.send_to_self(Message::PrepareOk { view, op, round: self.truncations }, out);
    }

    /// Handles the report that the last normal view `view` is durable, and all entries up to `op` that this
    /// log had after `truncations` truncations.
    ///
    /// If no entry was removed since, the disk holds this log up to `op`. Otherwise the report is ignored;
    /// later entries have their own reports. The view cannot decide this: a replica that catches up with an
    /// epoch replaces entries within view 0.
    pub(super) fn on_stored(
        &mut self,
        view: ViewNumber,
        op: OpNumber,
        truncations: u64,
        out: &mut Effects<Self>,
    ) {
        if truncations != self.truncations {
            return;
        }
        self.log.store_to(op);
        if let Status::Primary(primary) = &mut self.status
            && view == self.views.view
        {
            primary.matched = self.log.stored();
            self.maybe_commit(out);
        }
    }

    pub(super) fn send_to_self(&mut self, message: Message, out: &mut Effects<Self>) {
        self.loopback.send(self.config.id, self.now, message, out);
    }

    /// True if a message to itself has waited for the disk for an election timeout.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.loopback.is_stalled(self.now, &self.config.timing)
    }

    pub(super) fn refuse(&self, ticket: Ticket, why: Refusal, out: &mut Effects<Self>) {
        // Early: a refused request has left no record, so the refusal stays true after a crash.
        out.event_early(LogEvent::Refused { ticket, why });
    }
}

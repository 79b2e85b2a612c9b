//! Log storage: appends to the log, their completion, and reads of older entries.

use super::healing::FreshSegment;
use super::repair::Cause;
use super::{LogInput, Replica, fail};
use crate::any_log::AnyMessage;
use crate::asks::{Answer, Ask, Asks, Damage};
use crate::disk::{DiskCommand, DiskFault};
use crate::interface::*;
use crate::lagging::Lagging;
use crate::machine::StateMachine;
use crate::metadata::LogStart;
use crate::peer::PeerMessage;
use crate::scrub::Scrubber;
use crate::survey::{Summary, prefix_of};
use crate::types::earlier;
use crate::writer::Writer;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::{Index, LogAnswer, LogEvent, Role, Ticket};
use synod_protocols::release::{Held, Local};
use synod_protocols::{StorageFault, Time};

/// Time for which the log must be idle before a mark covers its last frame.
const MARK_DELAY: Duration = Duration::from_millis(20);
/// Interval between attempts to append while the disk is full.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The log on disk, and the effects and requests that wait for it.
pub(super) struct LogState {
    pub(super) writer: Writer,
    /// Effects that wait until their records are durable.
    pub(super) held: Held<AnyMessage, LogEvent>,
    /// The protocol's requests for older entries.
    asks: Asks,
    pub(super) lagging: Lagging,
    /// Start that the log records. Unlike the state's, it changes only when the state is durable.
    pub(super) start: LogStart,
    /// Frame after whose sync the segments before `start` are removed.
    pub(super) removal_after: Option<u64>,
    pub(super) scrubber: Scrubber,
    pub(super) fresh: Option<FreshSegment>,
    /// Time at which a mark is written to cover the last frame.
    mark_at: Option<Time>,
    /// Time at which the append in flight is repeated after a full disk.
    full_until: Option<Time>,
    pub(super) is_full: bool,
    /// True if records were lost when this incarnation began.
    pub(super) damaged: bool,
    /// True until the state has their entries. Meanwhile it may be older than its earlier answers.
    pub(super) is_restoring: bool,
    /// Last entry that the protocol has delivered from this log, in this or an earlier incarnation.
    pub(super) committed: Index,
    pub(super) committed_at_start: Index,
}

impl LogState {
    pub(super) fn new(writer: Writer, start: LogStart, config: &ReplicaConfig, now: Time) -> LogState {
        LogState {
            // A crash may have interrupted a removal.
            removal_after: Some(writer.last_sequence()),
            writer,
            held: Held::default(),
            asks: Asks::default(),
            lagging: Lagging::new(config.timing.election),
            start,
            scrubber: Scrubber::new(config.limits.scrub_bytes_per_second, config.limits.scrub_interval, now),
            fresh: None,
            mark_at: None,
            full_until: None,
            is_full: false,
            damaged: false,
            is_restoring: false,
            committed: Index::ZERO,
            committed_at_start: Index::ZERO,
        }
    }

    /// Reports the damage that the start has found, and schedules its removal.
    pub(super) fn note_damage<S: StateMachine>(
        &mut self,
        damage: Vec<String>,
        has_lost_records: bool,
        out: &mut Outbox<S>,
    ) {
        if !damage.is_empty() {
            self.scrubber.begin_repair(&self.writer);
        }
        (self.damaged, self.is_restoring) = (has_lost_records, has_lost_records);
        let notice = if has_lost_records { Notice::Damaged } else { Notice::LogDamaged };
        out.notices.extend(damage.into_iter().map(notice));
    }

    /// Appends a new start of the log. The durable state must cover it, and the protocol must not have
    /// appended a record that relies on it.
    pub(super) fn record_start(&mut self, start: LogStart) {
        self.writer.push_log_start(&start);
        (self.start, self.removal_after) = (start, Some(self.writer.last_sequence()));
    }

    /// Raises the commit index that the next summary or mark records.
    pub(super) fn note_committed(&mut self, now: Time, index: Index) {
        if index > self.committed && self.writer.is_idle() {
            self.mark_at.get_or_insert(now + MARK_DELAY);
        }
        self.committed = self.committed.max(index);
    }

    /// Time of the next disk command that does not depend on new records.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        earlier(earlier(self.mark_at, self.full_until), self.scrubber.deadline())
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn append(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.stopped {
            return;
        }
        if let Some(at) = self.log.full_until {
            if at <= now {
                let (_, command) = self.log.writer.append_in_flight().expect("a full disk refused an append");
                out.disk.push(command.clone());
                self.log.full_until = None;
            }
            return;
        }
        if !self.log.writer.has_waiting() && self.log.mark_at.is_none_or(|at| at > now) {
            return;
        }
        let summary = self.summary();
        if let Some(summary) = summary.as_ref().filter(|_| self.log.writer.has_waiting()) {
            self.log.writer.push_summary(summary, &self.starts);
        }
        if self.log.writer.needs_restating() {
            self.restate();
        }
        let ticket = Ticket(self.next_ticket);
        let command = match self.log.writer.start_append(ticket) {
            Some(command) => command,
            None if self.log.mark_at.is_some_and(|at| at <= now) => {
                self.log.mark_at = None;
                let Some(summary) = summary else { return };
                let mark = self.log.writer.start_mark(ticket, &self.starts, |body| summary.encode(body));
                let Some(command) = mark else { return };
                command
            }
            None => return,
        };
        self.next_ticket += 1;
        self.log.mark_at = None;
        out.disk.push(command);
    }

    /// Returns the summary of all frames. A suspended member can only repeat the one that its log ends with.
    fn summary(&self) -> Option<Summary> {
        if let Some(suspension) = &self.suspension {
            return suspension.fragments.last.summary.clone();
        }
        let status = &self.log_status;
        let committed = if status.role == Role::Abstaining { Index::ZERO } else { self.log.committed };
        Some(Summary {
            last: status.last,
            committed,
            prefix_of: prefix_of(status),
            vote: self.process.restated(),
        })
    }

    /// Appends the state that belongs to no log position. A suspension delays that until its end.
    pub(super) fn restate(&mut self) {
        if self.suspension.is_some() {
            return;
        }
        let record = self.process.restated();
        self.log.writer.push_restated(&self.starts, |body| record.encode(body));
        self.log.writer.push_log_start(&self.log.start);
    }

    pub(super) fn on_appended(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<(), DiskFault>,
        out: &mut Outbox<S>,
    ) {
        let Some((_, command)) = self.log.writer.append_in_flight().filter(|(own, _)| *own == ticket) else {
            return;
        };
        let synced = matches!(command, DiskCommand::Append { sync: true, .. });
        match result {
            Ok(()) => {}
            Err(DiskFault::Full) => {
                self.log.full_until = Some(now + FULL_RETRY);
                if !self.log.is_full {
                    self.log.is_full = true;
                    out.notices.push(Notice::DiskFull);
                    self.clients.outgoing.withdraw(|ticket| fail(ticket, ClientError::DiskFull, out));
                    self.drive(now, LogInput::StorageFault(StorageFault::Full), out);
                }
                return;
            }
            Err(DiskFault::Failed(why) | DiskFault::Exhausted(why)) => {
                // Never retried: it is unknown what a failed sync left on disk, and a later successful sync
                // proves nothing about it (Rebello et al., "Can applications recover from fsync failures?",
                // ATC'20).
                return self.stop(
                    format!(
                        "writing the log failed: {why}. It is unknown which records reached the disk, so the \
                         member stops. When it is started again, it recovers the records that did"
                    ),
                    out,
                );
            }
        }
        self.log.writer.on_appended(ticket);
        self.maybe_remove_segments(out);
        if self.log.is_full {
            self.log.is_full = false;
            out.notices.push(Notice::DiskCleared);
            self.drive(now, LogInput::StorageFault(StorageFault::Cleared), out);
        }
        if synced && self.log.writer.is_idle() {
            self.log.mark_at = Some(now + MARK_DELAY);
        }
        let durable = self.log.writer.durable();
        let protocol = |message| PeerMessage::Protocol { synced: durable, message };
        self.log.held.release_sends(durable, |to, message| out.send(to, protocol(message)));
        while !self.stopped
            && let Some(local) = self.log.held.next_local(durable)
        {
            match local {
                Local::Return(message) => {
                    self.drive(now, LogInput::Message { from: self.config.id, message }, out)
                }
                Local::Event(event) => self.on_event(now, event, out),
            }
        }
        self.begin_waiting_asks(now, out);
        self.hear_waiting(now, out);
    }

    pub(super) fn begin_ask(&mut self, ask: Ask, out: &mut Outbox<S>) {
        let tickets = &mut self.next_ticket;
        let ticket = || {
            *tickets += 1;
            Ticket(*tickets - 1)
        };
        if let Some(ask) = self.log.asks.begin(ask, &self.log.writer, ticket, &mut out.disk) {
            let answer = LogAnswer::Entries { from: ask.from, records: Vec::new() };
            self.returns.push_back(LogInput::Answer(answer));
        }
    }

    pub(super) fn begin_waiting_asks(&mut self, now: Time, out: &mut Outbox<S>) {
        for ask in self.log.asks.take_waiting() {
            self.begin_ask(ask, out);
        }
        self.drive_returns(now, out);
    }

    pub(super) fn on_read(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<Bytes, DiskFault>,
        out: &mut Outbox<S>,
    ) {
        if self.log.scrubber.awaits(ticket) {
            if let Some(what) = self.log.scrubber.on_read(result, &self.log.writer) {
                self.on_log_damaged(what, out);
            }
            return;
        }
        match self.log.asks.on_read(self.protocol, ticket, result, &self.log.writer) {
            Answer::Records(ask, records) => {
                self.drive(now, LogInput::Answer(LogAnswer::Entries { from: ask.from, records }), out);
            }
            Answer::Corrupt(ask, damage) => self.on_unreadable(now, ask, damage, out),
            Answer::NotYet => self.begin_waiting_asks(now, out),
        }
    }

    /// Handles a request for entries that has met damage. The protocol repeats it until they are compacted.
    fn on_unreadable(&mut self, now: Time, ask: Ask, damage: Damage, out: &mut Outbox<S>) {
        let Damage { segment, what } = damage;
        if self.log.scrubber.is_news(segment, &self.log.writer) {
            self.on_log_damaged(what, out);
        } else if self.repairs.running.is_some() && ask.from > self.applied() {
            // A repaired state cannot catch up without these entries, so it takes a newer one.
            self.begin_repair(Cause::Lost, what, out);
        } else if ask.from > self.state.delivered && !self.awaits_fresh_segment() {
            // The entries are neither in memory nor in the state. Protocols repair that only at a start.
            return self.stop(
                format!("{what}. Start the member again: it then fetches the entries from its peers"),
                out,
            );
        }
        self.drive(now, LogInput::Answer(LogAnswer::Entries { from: ask.from, records: Vec::new() }), out);
    }
}

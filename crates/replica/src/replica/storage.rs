//! Log storage: appends to the log, their completion, and reads of older entries.

use super::{LogInput, Replica, fail};
use crate::any_log::AnyMessage;
use crate::asks::{Answer, Ask, Asks};
use crate::disk::{DiskCommand, DiskFault};
use crate::interface::*;
use crate::lagging::Lagging;
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use crate::types::earlier;
use crate::writer::Writer;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::{LogAnswer, LogEvent, Ticket};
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
    /// True if peers have reported more synced frames than this log records.
    pub(super) heard_of_peers: bool,
    /// Time at which a mark is written to cover the last frame.
    mark_at: Option<Time>,
    /// Time at which the append in flight is repeated after a full disk.
    full_until: Option<Time>,
    pub(super) is_full: bool,
    /// True if records were lost when this incarnation began.
    pub(super) damaged: bool,
}

impl LogState {
    pub(super) fn new(writer: Writer, election: Duration, damaged: bool) -> LogState {
        LogState {
            writer,
            held: Held::default(),
            asks: Asks::default(),
            lagging: Lagging::new(election),
            heard_of_peers: false,
            mark_at: None,
            full_until: None,
            is_full: false,
            damaged,
        }
    }

    /// Time of the next write that does not depend on new records.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        earlier(self.mark_at, self.full_until)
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
        if self.log.heard_of_peers && self.log.writer.has_waiting() {
            self.log.heard_of_peers = false;
            self.log.writer.push_peers(&self.starts);
        }
        if self.log.writer.wants_restated() {
            self.restate();
        }
        let ticket = Ticket(self.next_ticket);
        let command = match self.log.writer.start_append(ticket) {
            Some(command) => command,
            None if self.log.mark_at.is_some_and(|at| at <= now) => {
                self.log.mark_at = None;
                let Some(command) = self.log.writer.start_mark(ticket, &self.starts) else { return };
                command
            }
            None => return,
        };
        self.next_ticket += 1;
        self.log.mark_at = None;
        out.disk.push(command);
    }

    /// Appends the state that belongs to no log position.
    pub(super) fn restate(&mut self) {
        let record = self.process.restated();
        self.log.writer.push_restated(&self.starts, |body| record.encode(body));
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
            Err(DiskFault::Failed(why)) => {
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
        match self.log.asks.on_read(self.protocol, ticket, result, &self.log.writer) {
            Answer::Records(ask, records) => {
                self.drive(now, LogInput::Answer(LogAnswer::Entries { from: ask.from, records }), out);
            }
            Answer::Corrupt(why) => self.stop(why, out),
            Answer::NotYet => self.begin_waiting_asks(now, out),
        }
    }
}

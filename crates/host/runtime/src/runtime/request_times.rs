//! Durations of commands and reads, from their turn to the turn of their reply.

use super::Counters;
use synod_protocols::Time;
use synod_protocols::log::Ticket;
use synod_replica::Request;

/// Number of requests that are measured at a time. A request whose slot is in use is not measured.
const SLOTS: usize = 1_024;

/// Each slot has a ticket, its start, and true for a command.
pub(super) struct RequestTimes(Vec<Option<(Ticket, Time, bool)>>);

impl RequestTimes {
    pub(super) fn new() -> RequestTimes {
        RequestTimes(vec![None; SLOTS])
    }

    pub(super) fn begin<Q>(&mut self, now: Time, ticket: Ticket, request: &Request<Q>) {
        let is_command = request.command().is_some();
        if is_command || matches!(request, Request::Read(_)) {
            self.0[ticket.0 as usize % SLOTS].get_or_insert((ticket, now, is_command));
        }
    }

    pub(super) fn end(&mut self, now: Time, ticket: Ticket, counters: &Counters) {
        let slot = &mut self.0[ticket.0 as usize % SLOTS];
        if let Some((_, begun, is_command)) = slot.take_if(|(measured, ..)| *measured == ticket) {
            let times = if is_command { &counters.command_times } else { &counters.read_times };
            times.observe(now.since(begun));
        }
    }
}

//! The choice of connections that are closed when their number reaches its limit.

use super::{Connection, Ledger, PATIENCE, Resource};
use std::cmp::Reverse;
use synod_protocols::Time;

/// Fraction of the connections that newcomers keep, however many the others want.
const NEWCOMER_FRACTION: u64 = 16;
/// Fraction of the connections that are closed at once to make room. It bounds the cost of a new connection,
/// because each search visits all of them.
const CLOSED_FRACTION: u64 = 64;

impl Ledger {
    /// Closes some connections for new ones.
    ///
    /// Newcomers, which have no login or have made no request, give way first: those that have stayed
    /// silent, and then those of the largest host, of which a login in progress is the last. Otherwise the
    /// largest client and host lose their idle connections, and then their newest ones, so that a lasting
    /// overload disturbs only a few clients.
    pub(super) fn close_surplus(&mut self, now: Time) {
        let open = || self.connections.iter().filter(|(_, it)| it.is_open());
        let newcomers = open().filter(|(_, it)| it.is_newcomer()).count() as u64;
        let of_newcomers = newcomers > self.connections_max / NEWCOMER_FRACTION;

        let candidates = open().filter(|(_, it)| it.is_newcomer() == of_newcomers).map(|(&id, it)| {
            let [_, client, host, _] = self.levels(it, Resource::Connections);
            let is_silent = !it.has_made_request;
            let has_had_time = is_silent && now.since(it.active_at) >= PATIENCE;
            let is_idle = of_newcomers || it.requests + it.transfers == 0;
            (has_had_time, [client, host], is_silent, is_idle.then_some(Reverse((it.active_at, id))), id)
        });
        let mut candidates = Vec::from_iter(candidates.map(Reverse));
        let count = ((self.connections_max / CLOSED_FRACTION).max(1) as usize).min(candidates.len());
        if count < candidates.len() {
            candidates.select_nth_unstable(count);
            candidates.truncate(count);
        }
        candidates.sort_unstable();

        for Reverse((_, [_, at_host], _, _, id)) in candidates {
            // A host that has lost half of its connections may no longer be the largest.
            if 2 * self.levels(&self.connections[&id], Resource::Connections)[2] > at_host {
                self.evict(now, id, Resource::Connections);
            }
        }
    }
}

impl Connection {
    fn is_newcomer(&self) -> bool {
        self.is_stranger() && !self.is_admitted() || !self.has_made_request
    }
}

//! The progress of each connection, and the choice of stalled ones that give their memory to a waiter.

use super::{Connection, Ledger, Resource, Waiter};
use crate::member::ConnectionId;
use std::cmp::Reverse;
use std::time::Duration;
use synod_protocols::Time;

/// Time for which a client may lag before its connection counts as stalled.
pub const PATIENCE: Duration = Duration::from_secs(2);
/// A client lags if it would need more than this time to transfer all that its connection holds.
const TRANSFER_TIME: Duration = Duration::from_secs(10);

impl Ledger {
    /// Records the beginning of a request or a stream. Its connection is not idle until it ends.
    pub fn begin_request(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.requests += 1;
        connection.has_made_request = true;
    }

    /// Records the end of a request or a stream.
    pub fn end_request(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.requests -= 1;
        if connection.transfers == 0 {
            connection.active_at = now;
        }
    }

    /// Records that the client must read a response, or send a request that has a reservation.
    pub fn begin_transfer(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.transfers == 0 {
            connection.active_at = now;
            connection.lag = Duration::ZERO;
        }
        connection.transfers += 1;
    }

    /// Records that the client has sent or read this many bytes of its transfers.
    pub fn advance(&mut self, now: Time, id: ConnectionId, bytes: u64) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let held = connection.held.iter().sum::<u64>() - connection.held[Resource::Streams as usize];
        let earned = TRANSFER_TIME.as_micros() as u64 * bytes.min(held) / held.max(1);
        connection.lag = connection.lag_at(now).min(PATIENCE).saturating_sub(Duration::from_micros(earned));
        connection.active_at = now;
    }

    /// Records the end of a transfer.
    pub fn end_transfer(&mut self, id: ConnectionId) {
        self.connections.entry(id).and_modify(|connection| connection.transfers -= 1);
    }

    /// Records that a task of a connection waits for its turn. Its client does not lag meanwhile.
    pub fn begin_delay(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.queued == 0 {
            connection.queued_since = now;
        }
        connection.queued += 1;
    }

    /// Records that such a task has got its turn.
    pub fn end_delay(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.queued == 1 && connection.transfers > 0 {
            connection.active_at =
                connection.active_at + now.since(connection.queued_since.max(connection.active_at));
        }
        connection.queued -= 1;
    }

    /// Returns the time since which a connection's transfers have made no progress, or `None` if it has none.
    pub fn waits_since(&self, id: ConnectionId) -> Option<Time> {
        self.connections.get(&id).filter(|it| it.transfers > 0).map(|it| it.active_at)
    }

    /// Closes stalled connections of holders that are larger than the waiter's.
    ///
    /// The connections of one host share its link. So they give way to each other only if they do not move at
    /// all, and a heavy client on a slow link does not close its own.
    pub(super) fn close_stalled(&mut self, now: Time, resource: Resource, waiter: Waiter) {
        let Some(own) = self.connections.get(&waiter.id) else { return };
        let mut stalled = Vec::from_iter(self.connections.iter().filter_map(|(&id, other)| {
            let is_rival = id != waiter.id && other.is_open() && other.path[0] == own.path[0];
            if !is_rival || other.transfers == 0 || other.held[resource as usize] == 0 {
                return None;
            }
            let [_, levels @ ..] = self.levels(other, resource);
            let fork = (0..2).find(|at| own.path[at + 1] != other.path[at + 1]);
            let lag = if fork.is_some() { other.lag_at(now) } else { other.silence(now) };
            let fork = fork.unwrap_or(2);
            let gives_way = lag >= PATIENCE && (fork == 2 || levels[fork] > waiter.levels[fork]);
            gives_way.then_some((Reverse(levels), id))
        }));
        stalled.sort_unstable();

        let mut freed = 0;
        for (Reverse(levels), id) in stalled {
            self.evict(now, id, resource);
            freed += levels[2];
            if freed >= waiter.wanted {
                break;
            }
        }
    }
}

impl Connection {
    fn lag_at(&self, now: Time) -> Duration {
        self.lag + self.silence(now)
    }

    /// Returns the time without progress for which the client is to blame.
    fn silence(&self, now: Time) -> Duration {
        if self.queued > 0 { self.queued_since } else { now }.since(self.active_at)
    }
}

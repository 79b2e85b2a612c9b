//! The rule by which clients share memory. The host does the counting, because it holds the bytes.
//!
//! A client may use a fixed fraction of what the others have left, so some memory always stays free for a
//! newcomer, and equally greedy clients converge on equal parts (Choudhury and Hahne, "Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches"). The connections of a client share its part in the same
//! way.

/// Memory of each pool that a connection may always use, in bytes. The limit on connections bounds the sum.
const ALLOWANCE_BYTES: usize = 32 << 10;
/// A client with less than this fraction of a budget may exceed it, up to twice its size. Otherwise one huge
/// response would stop all others.
const MODEST_FRACTION: usize = 64;
/// Size of the strangers' pools, as a fraction of the others.
const STRANGER_FRACTION: usize = 8;

/// A use of memory for clients. Each has its own budget, because a request waits for its response, and
/// because renewals and watchers must not wait for listings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Requests, from their first byte to their response.
    Requests,
    /// Responses that their clients have not read.
    Responses,
    /// Long reads in progress.
    LongReads,
    /// Changes that watchers have not read.
    Changes,
    /// Open streams and their watchers.
    Streams,
}

/// The memory of one pool that is in use, in bytes. Each number includes the next.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// By all clients.
    pub total: usize,
    /// By one client.
    pub client: usize,
    /// By one of its connections.
    pub connection: usize,
}

impl Pool {
    /// Number of pools.
    pub const COUNT: usize = 5;

    /// Returns the pool's part of a member's memory, in bytes. Strangers have small pools of their own.
    pub fn budget(self, memory: usize, is_for_strangers: bool) -> usize {
        let budget = match self {
            Pool::Requests | Pool::Changes => memory / 16,
            Pool::Responses | Pool::LongReads | Pool::Streams => memory / 8,
        };
        if is_for_strangers { budget / STRANGER_FRACTION } else { budget }
    }
}

impl Usage {
    /// True if the connection may take `bytes` more. Anything fits while it is within its share, so the size
    /// of one message never makes it wait forever.
    pub fn has_room(self, budget: usize, bytes: usize) -> bool {
        let is_small = self.connection.saturating_add(bytes) <= ALLOWANCE_BYTES;
        let is_modest = self.client < budget / MODEST_FRACTION && self.total / 2 < budget;
        is_small || is_modest || self.is_within_share(budget)
    }

    /// True if the client has less than three quarters of what the others have left, and the connection less
    /// than half of what the client's other connections have left of that.
    pub fn is_within_share(self, budget: usize) -> bool {
        let for_client = budget.saturating_sub(self.total.saturating_sub(self.client)) / 4 * 3;
        let for_connection = for_client.saturating_sub(self.client.saturating_sub(self.connection)) / 2;
        self.connection < for_connection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Lets each connection take as much as it can of 256 MiB, in turns. Returns the MiB of each client.
    fn fill(connections: &[usize]) -> Vec<usize> {
        let mut held: Vec<Vec<usize>> = connections.iter().map(|count| vec![0; *count]).collect();
        for turn in 0..1_000 {
            for (client, count) in connections.iter().enumerate() {
                let usage = Usage {
                    total: held.iter().flatten().sum(),
                    client: held[client].iter().sum(),
                    connection: held[client][turn % count],
                };
                held[client][turn % count] += if usage.has_room(256 * MIB, MIB) { MIB } else { 0 };
            }
        }
        held.iter().map(|client| client.iter().sum::<usize>() / MIB).collect()
    }

    #[test]
    fn greedy_clients_get_equal_parts_and_leave_room() {
        assert_eq!(fill(&[1]), [96]);
        assert_eq!(fill(&[300]), [192]);
        assert_eq!(fill(&[100, 200, 300]), [77; 3]);
    }

    #[test]
    fn a_huge_response_of_one_client_does_not_stop_a_modest_one() {
        let beside = |total, bytes| Usage { total, ..Usage::default() }.has_room(64 * MIB, bytes);
        assert!(beside(100 * MIB, MIB));
        assert!(!beside(200 * MIB, MIB) && beside(200 * MIB, 1_000));
    }
}

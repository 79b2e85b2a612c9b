//! Fair sharing of a member between its clients: whatever one of them sends, the others get their share.
//!
//! Each call has an *account*: its share, its [`Client`], the client's [`Host`], and its connection.
//!
//! - **Work** is ordered by a fair queue of accounts. The member's thread, its long steps, the reader
//!   threads, the window of proposals, the password hashes and each thread of the host's front ends have one.
//!   An account is charged for the work that was really done, and a queue never waits for an idle account, so
//!   a lone client can use the whole member.
//! - **Amounts** cannot be taken back, so each holder must leave a part free: see [`has_room`]. The
//!   [`Ledger`] applies that to the host's memory, and decides which connections give way.
//!
//! All of this happens before a command is proposed, so it never changes the result of a log entry.

mod account;
mod ledger;
mod queue;
mod recent_hosts;
mod rule;
mod waiting;
mod window;

pub use account::{Account, Client, Host, Share};
pub use ledger::{Change, Ledger, PATIENCE, Resource, Shortage, Tab};
pub use queue::FairQueue;
pub use rule::has_room;
pub use window::COMMAND_WORK;

pub(crate) use queue::QUANTUM;
pub(crate) use recent_hosts::RecentHosts;
pub(crate) use waiting::{CHECK_INTERVAL, Place, RoomWaiters};
pub(crate) use window::{Proposal, Window};

use std::time::Duration;
use synod_protocols::Time;

/// Time for which a client without a login may keep a stream or an incomplete request, if it needs one.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Memory that must be free for the next part of a stream, in bytes. Most responses are smaller, so streams
/// leave room for them.
pub(crate) const STREAM_PART_BYTES: usize = 2 << 20;

/// Settings of the scheduler. Work is measured in CPU time.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Work for clients after which a run ends, so that the host can serve the replica.
    pub run_work: Duration,
    /// Maximum estimated work of the clients' commands that are proposed but not applied. Additional ones
    /// wait, and do so earlier if the log is slow.
    pub window_work: Duration,
    /// Maximum number of password hashes that the host computes at the same time. Others wait.
    pub hashes_max: usize,
    /// Maximum number of [reads](super::Effect::Read) that the host makes at the same time. Others wait.
    pub readers_max: usize,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            run_work: Duration::from_millis(1),
            window_work: Duration::from_millis(32),
            hashes_max: 2,
            readers_max: 2,
        }
    }
}

/// Totals of one call. The module `activity` adds them up for each client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Record {
    pub arrived: Time,
    /// Time for which it has waited for its turns and for the window of proposals.
    pub queued: Duration,
    /// Measured and estimated CPU time before the current poll.
    pub work: Duration,
}

/// Returns the estimated work of encoding and sending this many bytes, which the member cannot measure.
pub(crate) fn work_of_bytes(bytes: usize) -> Duration {
    Duration::from_nanos(bytes as u64)
}

/// Returns the estimated work of a command that visits this many keys when it is applied.
pub(crate) fn work_of_keys(keys: u64) -> Duration {
    Duration::from_micros(keys)
}

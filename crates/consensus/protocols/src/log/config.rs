//! Configuration and limits of a replicated log.

#[cfg(doc)]
use super::{ChangeRefusal, Refusal};
use crate::types::NodeId;
use alloc::vec::Vec;
use core::time::Duration;

/// Configuration common to all replicated logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// This member.
    pub id: NodeId,
    /// Initial members, this one included.
    pub members: Vec<NodeId>,
    /// Timeouts.
    pub timing: Timing,
    /// Limits.
    pub limits: LogLimits,
    /// Seed for this incarnation's random numbers. It must differ between members and between incarnations.
    pub seed: u64,
    /// Election priority. Among the candidates that could win, those with higher priority campaign first. A
    /// member with priority 0 leads only if no other can. Default 1.
    pub priority: u8,
    /// Enables reads under a lease. All members must have the same setting. Default `None`.
    pub lease: Option<Lease>,
}

impl LogConfig {
    /// Creates a configuration with defaults for everything else.
    pub fn new(id: NodeId, members: Vec<NodeId>, seed: u64) -> LogConfig {
        LogConfig {
            id,
            members,
            timing: Timing::default(),
            limits: LogLimits::default(),
            seed,
            priority: 1,
            lease: None,
        }
    }
}

/// Configuration of reads under a leader lease.
///
/// A leader that heard from a quorum within the last election timeout answers reads alone, because no other
/// leader can have been elected meanwhile. Unlike other reads, this requires that clocks run at nearly the
/// same rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Maximum difference in the rate of two members' clocks, in parts per million. Default 1,000. This is
    /// far above the drift of crystals, and far below that of a suspended virtual machine.
    pub drift_ppm: u32,
}

impl Default for Lease {
    fn default() -> Self {
        Lease { drift_ppm: 1_000 }
    }
}

/// Timeouts. The defaults suit a single data centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between messages of an idle leader. Default 50 ms.
    pub heartbeat: Duration,
    /// Minimum time that a member waits for its leader before it campaigns. Each wait is random, between this
    /// and twice this. Default 200 ms; at least three heartbeats.
    ///
    /// It is also the time that a leader serves without hearing from a quorum, and the time after which a
    /// disk counts as stalled.
    pub election: Duration,
}

impl Timing {
    /// Checks the timeouts.
    ///
    /// # Panics
    ///
    /// If the heartbeat is zero, or the election timeout is not longer than the heartbeat.
    pub fn check(&self) {
        assert!(!self.heartbeat.is_zero(), "the heartbeat must be above zero");
        assert!(self.election > self.heartbeat, "the election timeout must be above the heartbeat");
    }
}

impl Default for Timing {
    fn default() -> Self {
        Timing { heartbeat: Duration::from_millis(50), election: Duration::from_millis(200) }
    }
}

/// Limits of a replicated log. Each field says what happens at the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Payload bytes of one message with entries; further entries go into the next message. A larger single
    /// entry is sent alone. Default 512 KiB.
    pub message_bytes_max: usize,
    /// Unacknowledged payload bytes sent to one peer; further entries wait. Default 4 MiB.
    pub window_bytes_max: usize,
    /// Unacknowledged messages with entries sent to one peer; further entries wait. Default 64.
    pub window_messages_max: usize,
    /// Uncommitted payload bytes; further proposals are refused as [`Refusal::Busy`]. Default 32 MiB.
    pub uncommitted_bytes_max: usize,
    /// Payload bytes of committed entries kept in memory; older entries are read back by the host. Default 16
    /// MiB.
    pub tail_bytes_max: usize,
    /// Reads that wait for confirmation; further reads are refused as [`Refusal::Busy`]. Default 65,536.
    pub reads_max: usize,
    /// Members, learners included; further additions are refused as [`ChangeRefusal::Size`]. Default 31.
    pub members_max: usize,
    /// Multi-Paxos' α: the number of slots that may be open at once, and the number of slots after which a
    /// membership change takes effect. Further proposals wait.
    ///
    /// At least 1, and equal on all members: a leader with another value is not followed. Default 1,024. The
    /// other protocols ignore it.
    pub alpha: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        LogLimits {
            message_bytes_max: 512 << 10,
            window_bytes_max: 4 << 20,
            window_messages_max: 64,
            uncommitted_bytes_max: 32 << 20,
            tail_bytes_max: 16 << 20,
            reads_max: 65_536,
            members_max: 31,
            alpha: 1_024,
        }
    }
}

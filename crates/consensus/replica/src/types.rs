//! Types that the messages between members and the interface of a replica share.

use std::time::Duration;
use synod_protocols::log::ChangeRefusal;
use synod_protocols::{Time, wire_format};

/// Random id of a cluster. Members, logs and connections of different clusters never mix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Creates an id from random bytes. It always has 16 hexadecimal digits, because `etcdctl` pads shorter
    /// ones with spaces.
    pub const fn from_random(bytes: [u8; 8]) -> ClusterId {
        ClusterId(u64::from_le_bytes(bytes) | (1 << 60))
    }
}

/// Time on a wall clock, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Maximum step back that the time of the log waits out, in milliseconds.
    const WAIT_MS_MAX: u64 = 10_000;

    /// Returns the time of the log after a command with the time `stamp`, which is 0 if the leader had none.
    ///
    /// The usual differences between leaders do not turn the time back. The correction of a wrong clock does,
    /// because the time could otherwise stand still for years.
    pub fn followed_by(self, stamp: WallTime) -> WallTime {
        let is_correction = stamp.0 > 0 && self.0.saturating_sub(stamp.0) > WallTime::WAIT_MS_MAX;
        if is_correction { stamp } else { self.max(stamp) }
    }
}

/// Id of a data model: the first tag of its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelId(pub u8);

/// Error of a client's request. It was not carried out, except possibly with [`ClientError::Timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// No leader is known.
    NoLeader,
    /// Too many requests are waiting: [`requests_max`](crate::ReplicaLimits::requests_max) or
    /// [`request_bytes_max`](crate::ReplicaLimits::request_bytes_max).
    Busy,
    /// The disk of this member or of the leader is full.
    DiskFull,
    /// This member's data is damaged, see [`Readiness`](crate::Readiness). Another member may serve the
    /// request.
    Damaged,
    /// The command is larger than [`command_bytes_max`](crate::ReplicaLimits::command_bytes_max).
    TooLarge,
    /// For a read: leadership could not be confirmed in time, and nothing was read. For a command or a
    /// change: it was sent to the leader and no answer came. **It may or may not take effect.**
    Timeout,
    /// The protocol does not support the request.
    Unsupported,
    /// The command cannot be decoded, or needs a newer [version](crate::versions) than the cluster's.
    UnknownCommand,
    /// The membership change or leadership transfer was refused.
    Change(ChangeRefusal),
}

wire_format!(enum ClientError {
    0 => NoLeader,
    1 => Busy,
    2 => DiskFull,
    3 => TooLarge,
    4 => Timeout,
    5 => Unsupported,
    6 => Damaged,
    7 => UnknownCommand,
    8 => Change(refusal),
});

/// Time of a lease, as the leader counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// Granted time to live.
    pub granted: Duration,
    /// Time left.
    pub left: Duration,
}

/// Question about a lease, from the member that a client has asked to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseAsk {
    /// Returned with the answer. Unique within an incarnation of the asking member.
    pub number: u64,
    /// Data model of the lease.
    pub model: ModelId,
    /// The lease.
    pub lease: i64,
    /// True to renew the lease, false to return only the time left.
    pub renews: bool,
}

wire_format!(struct LeaseAsk { number, model, lease, renews });
wire_format!(struct ModelId(_));
wire_format!(struct LeaseTime { granted, left });

/// Returns the earlier of two deadlines; `None` if there is neither.
#[inline]
pub(crate) fn earlier(one: Option<Time>, other: Option<Time>) -> Option<Time> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_has_16_digits() {
        assert_eq!(ClusterId::from_random([0; 8]).0, 0x1000_0000_0000_0000);
        assert_eq!(ClusterId::from_random([0xff; 8]).0, u64::MAX);
    }
}

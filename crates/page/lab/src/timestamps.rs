//! Two fixed schedules for the figures about timestamps. The server's own clock types compute the timestamps
//! and the end of a commit wait.

use serde::{Deserialize, Serialize};
use synod_keyspaces::Version;
use synod_keyspaces::transactions::groups::ClockInterval;
use synod_protocols::NodeId;
use synod_protocols::types::Incarnation;
use synod_protocols::weak::clock::HybridClock;
use synod_protocols::weak::{Origin, Stamp, WallTime};

/// Nodes and the operations that they handle, in order of time: a deposit, and two clients' claims of a name.
/// An operation first appears where it is made, and again where its message arrives.
const OPERATIONS: [(u64, &str); 6] =
    [(2, "deposit"), (1, "deposit"), (2, "Ben"), (1, "Ann"), (2, "Ann"), (1, "Ben")];

/// Actual errors of the two banks' clocks.
const SKEWS_MS: [i64; 2] = [4, -4];
/// True time at which the transfer gets its timestamp.
const TRANSFER_AT_MS: u64 = 10;
/// Time that the transfer needs without commit wait.
const REPLICATION_MS: u64 = 2;
/// Time from the response to the transfer until the read begins.
const PHONE_CALL_MS: u64 = 3;

/// An operation that a node has made or received.
#[derive(Serialize)]
pub(crate) struct Stamped {
    node: String,
    operation: &'static str,
    /// The operation's Lamport timestamp is this counter and `origin`.
    counter: u64,
    origin: String,
    /// All operations that the node knows afterwards, in the order of their timestamps.
    known: Vec<&'static str>,
}

/// Orders [`OPERATIONS`] by Lamport timestamps. A hybrid clock issues them if its wall time stands still.
pub(crate) fn lamport() -> Vec<Stamped> {
    let mut nodes = [1, 2].map(|id| {
        let clock = HybridClock::new(Origin { node: NodeId(id), since: Incarnation(1) });
        (clock, Vec::<(Stamp, &'static str)>::new())
    });
    let handle = |(id, operation): (u64, &'static str)| {
        let sent = nodes.iter().flat_map(|(_, known)| known).find(|(_, other)| *other == operation).copied();
        let (clock, known) = &mut nodes[id as usize - 1];
        let stamp = sent.map_or_else(|| clock.tick(WallTime(0)), |(stamp, _)| stamp);
        clock.witness(stamp);
        known.insert(known.partition_point(|(other, _)| *other < stamp), (stamp, operation));
        Stamped {
            node: NodeId(id).to_string(),
            operation,
            counter: stamp.logical,
            origin: stamp.origin.node.to_string(),
            known: known.iter().map(|(_, operation)| *operation).collect(),
        }
    };
    OPERATIONS.map(handle).into()
}

/// Parameters of [`commit_wait`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Clocks {
    /// Declared error. With 0, the banks trust their clocks, so there is nothing to wait for.
    error_ms: u8,
}

/// A transfer at bank 1, followed by a read at bank 2. All times are in milliseconds.
#[derive(Serialize)]
pub(crate) struct CommitWait {
    /// Earliest and latest time on both clocks, for each millisecond of true time up to the read.
    intervals: Vec<[[u64; 2]; 2]>,
    transfer_at: u64,
    transfer_timestamp: u64,
    replicated_at: u64,
    answered_at: u64,
    read_at: u64,
    read_timestamp: u64,
    is_stale: bool,
}

/// Records a transfer and a read on skewed clocks.
pub(crate) fn commit_wait(Clocks { error_ms }: Clocks) -> CommitWait {
    let millis = |version: Version| version.0 / 1_000;
    let clocks = |now_ms: u64| {
        let error_us = u64::from(error_ms) * 1_000;
        SKEWS_MS.map(|skew| ClockInterval::around(now_ms.saturating_add_signed(skew) * 1_000, error_us))
    };

    let transfer = clocks(TRANSFER_AT_MS)[0].latest;
    let replicated_at = TRANSFER_AT_MS + REPLICATION_MS;
    let mut answered_at = replicated_at;
    while !clocks(answered_at)[0].has_passed(transfer) {
        answered_at += 1;
    }
    let read_at = answered_at + PHONE_CALL_MS;
    let read = clocks(read_at)[1].latest;

    let bounds = |clock: ClockInterval| [clock.earliest, clock.latest].map(millis);
    CommitWait {
        intervals: (0..=read_at).map(|now| clocks(now).map(bounds)).collect(),
        transfer_at: TRANSFER_AT_MS,
        transfer_timestamp: millis(transfer),
        replicated_at,
        answered_at,
        read_at,
        read_timestamp: millis(read),
        is_stale: read < transfer,
    }
}

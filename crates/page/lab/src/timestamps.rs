//! Runs for the figures about timestamps. The page chooses the schedule, and the server's own clock types
//! compute the timestamps and the end of a commit wait.

use serde::{Deserialize, Serialize};
use synod_keyspaces::Version;
use synod_keyspaces::transactions::groups::ClockInterval;
use synod_protocols::NodeId;
use synod_protocols::types::Incarnation;
use synod_protocols::weak::clock::HybridClock;
use synod_protocols::weak::{Origin, Stamp, WallTime};

/// Maximum length of a schedule for [`lamport`]. A longer one is refused.
const STEPS_MAX: usize = 16;

/// True time at which the transfer gets its timestamp.
const TRANSFER_AT_MS: u64 = 10;
/// Time that the transfer needs without commit wait.
const REPLICATION_MS: u64 = 2;
/// Wall time at the true time 0. A slow clock shows less than that, but never less than 0.
const EPOCH_MS: i64 = 1_000;

/// A node that handles an operation. An operation first appears where it is made, and again where its message
/// arrives.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    node: Node,
    operation: String,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Node {
    N1 = 1,
    N2 = 2,
}

/// An operation that a node has made or received.
#[derive(Serialize)]
pub(crate) struct Stamped {
    /// The operation's Lamport timestamp is this counter and `origin`.
    counter: u64,
    origin: String,
    /// All operations that the node knows afterwards, in the order of their timestamps.
    known: Vec<String>,
}

/// Orders operations by Lamport timestamps. A hybrid clock issues them if its wall time stands still.
///
/// # Errors
/// A message for the user if the schedule is too long.
pub(crate) fn lamport(schedule: &[Step]) -> Result<Vec<Stamped>, String> {
    if schedule.len() > STEPS_MAX {
        return Err(format!("the schedule is too long: use at most {STEPS_MAX} steps"));
    }
    let mut nodes = [1, 2].map(|id| {
        let clock = HybridClock::new(Origin { node: NodeId(id), since: Incarnation(1) });
        (clock, Vec::<(Stamp, String)>::new())
    });
    let handle = |Step { node, operation }: &Step| {
        let mut all = nodes.iter().flat_map(|(_, known)| known);
        let sent = all.find(|(_, other)| other == operation).map(|(stamp, _)| *stamp);
        let (clock, known) = &mut nodes[*node as usize - 1];
        let stamp = sent.unwrap_or_else(|| clock.tick(WallTime(0)));
        clock.witness(stamp);
        known.insert(known.partition_point(|(other, _)| *other < stamp), (stamp, operation.clone()));
        Stamped {
            counter: stamp.logical,
            origin: stamp.origin.node.to_string(),
            known: known.iter().map(|(_, operation)| operation.clone()).collect(),
        }
    };
    Ok(schedule.iter().map(handle).collect())
}

/// Parameters of [`commit_wait`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Clocks {
    /// Declared error. With 0, the banks trust their clocks, so there is nothing to wait for.
    error_ms: u8,
    /// Actual errors of the two banks' clocks.
    skews_ms: [i8; 2],
    /// Time from the response to the transfer until the read begins.
    call_ms: u8,
}

/// A transfer at bank 1, followed by a read at bank 2. All times are in milliseconds.
#[derive(Serialize)]
pub(crate) struct CommitWait {
    /// Earliest and latest time on both clocks, for each millisecond of true time up to the read.
    intervals: Vec<[[i64; 2]; 2]>,
    transfer_at: u64,
    transfer_timestamp: i64,
    replicated_at: u64,
    answered_at: u64,
    read_at: u64,
    read_timestamp: i64,
    is_stale: bool,
}

/// Records a transfer and a read on skewed clocks.
pub(crate) fn commit_wait(Clocks { error_ms, skews_ms, call_ms }: Clocks) -> CommitWait {
    let millis = |version: Version| (version.0 / 1_000).cast_signed() - EPOCH_MS;
    let clocks = |now_ms: u64| {
        let error_us = u64::from(error_ms) * 1_000;
        let wall_ms = |skew: i8| now_ms.saturating_add_signed(EPOCH_MS + i64::from(skew));
        skews_ms.map(|skew| ClockInterval::around(wall_ms(skew) * 1_000, error_us))
    };

    let transfer = clocks(TRANSFER_AT_MS)[0].latest;
    let replicated_at = TRANSFER_AT_MS + REPLICATION_MS;
    let mut answered_at = replicated_at;
    while !clocks(answered_at)[0].has_passed(transfer) {
        answered_at += 1;
    }
    let read_at = answered_at + u64::from(call_ms);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_wait_prevents_a_stale_read_while_the_clocks_keep_to_their_declared_error() {
        let is_stale = |skews_ms| commit_wait(Clocks { error_ms: 5, skews_ms, call_ms: 0 }).is_stale;
        for first in -5..=5 {
            assert!((-5..=5).all(|second| !is_stale([first, second])), "{first}");
        }
        assert!(is_stale([5, -7]));
    }

    #[test]
    fn a_schedule_that_is_too_long_is_refused() {
        let step = |number: usize| Step { node: Node::N1, operation: number.to_string() };
        let schedule: Vec<Step> = (0..=STEPS_MAX).map(step).collect();
        assert!(lamport(&schedule[1..]).is_ok());
        assert!(lamport(&schedule).is_err());
    }
}

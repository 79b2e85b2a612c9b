//! The counters of a tree that continues without the end of its history, after a restore or a recovery.
//!
//! Clients see only 32 bits of a node's versions and of its sequence numbers, so these cannot follow the
//! clock as the zxid does. They skip a share of the numbers that they have left. That share grows with the
//! age of the data, because more history may be lost, and so that a later restore of the same data skips
//! more.

use super::Tree;
use super::layout::{self, Kind, Record};
use crate::path;
use crate::protocol::Zxid;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::Wire;
use synod_replica::model::ModelError;

/// A counter skips at least one in this many of the numbers that it has left, which is a million at first.
const SHARE_MIN_DIVISOR: u64 = 2048;
/// The age of the data adds less than one in this many of them.
const SHARE_MAX_DIVISOR: u64 = 4;
/// Age at which half of that share is reached. Young data thereby skips 6,000 numbers for each second.
const HALF_AGE: Duration = Duration::from_secs(86_400);
/// Number of nodes that one call of [`Tree::skip_versions`] changes.
const PART_NODES: usize = 1_024;

/// Bounds of a history that was lost.
#[derive(Clone, Copy, Debug)]
pub struct LostHistory {
    /// Time since the last change that was kept.
    pub duration: Duration,
    /// Maximum number of its changes.
    pub changes_max: u64,
}

impl Tree {
    /// Continues at a higher zxid, because this state bootstraps a cluster that has lost the end of its
    /// history.
    ///
    /// No session can be continued: its client may rely on lost nodes, and its watches would not fire for
    /// them. Ephemeral nodes stay until their client learns that, or until their session's timeout.
    pub fn skip_to(&mut self, zxid: Zxid) {
        // The root may have had children even if this state has never been used.
        self.maybe_initialise();
        self.meta.zxid = self.meta.zxid.max(zxid);
        for id in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.change_session(id, &|session| session.is_lost = true);
        }
    }

    /// Raises the versions and sequence numbers of some nodes, beginning at the position `from`, which is
    /// empty at first. Returns the position of the next call, or `None` after the last node.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn skip_versions(&mut self, from: &[u8], lost: LostHistory) -> Result<Option<Bytes>, ModelError> {
        let mut nodes = Vec::new();
        let mut next = None;
        self.table.scan_from(&layout::nodes_prefix(""), from, &mut |key, value| {
            if nodes.len() == PART_NODES {
                next = Some(key);
                return ControlFlow::Break(());
            }
            nodes.push((key, value.clone()));
            ControlFlow::Continue(())
        })?;

        let constant = [path::SYSTEM, path::CONFIG, path::QUOTA].map(layout::node_key);
        for (key, value) in nodes {
            if !constant.iter().any(|other| key == other) {
                self.table.put(&key, lost.raise(layout::decode(value)?).to_bytes());
            }
        }
        Ok(next)
    }
}

impl LostHistory {
    pub(super) fn raise(self, mut node: Record) -> Record {
        node.version += self.gap(node.version as i32).cast_signed();
        node.aversion += self.gap(node.aversion as i32).cast_signed();
        // A container is deleted once it has had a child, and its numbers then begin again anyway.
        if node.kind != Kind::Container || node.created > 0 {
            node.created += self.gap(node.created as i32);
        }
        node
    }

    /// Returns the numbers that a counter skips. It does not overflow by that, and skips none if it has.
    pub(super) fn gap(self, counter: i32) -> u64 {
        let Ok(counter) = u64::try_from(counter) else { return 0 };
        let left = u64::from(i32::MAX.cast_unsigned()) - counter;
        let age = self.duration.as_millis();
        let by_age = u128::from(left / SHARE_MAX_DIVISOR) * age / (age + HALF_AGE.as_millis());
        (left / SHARE_MIN_DIVISOR + by_age as u64).min(self.changes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(counter: i32, seconds: u64) -> u64 {
        LostHistory { duration: Duration::from_secs(seconds), changes_max: u64::MAX }.gap(counter)
    }

    #[test]
    fn a_later_restore_of_the_same_data_skips_more() {
        let gaps = [0, 1, 3_600, 86_400, 365 * 86_400].map(|seconds| gap(7, seconds));
        assert!(gaps.is_sorted_by(|earlier, later| earlier + 6_000 < *later), "{gaps:?}");
        assert!(gaps[0] > 1_000_000);
    }

    #[test]
    fn no_number_of_restores_makes_a_counter_overflow() {
        let mut counter = 0;
        for _ in 0..1_000 {
            counter = i32::try_from(counter as u64 + gap(counter, u64::MAX)).expect("it fits");
        }
        assert_eq!(gap(-5, 100), 0);
    }
}

//! Ids and revisions of a cluster that continues without the end of its history.
//!
//! `docs/how-to/disaster-recovery.md` explains what this means for clients.

use super::BootstrapError;
use crate::Machine;
use bytes::Bytes;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;
use synod_etcd::Revision;
use synod_keyspaces::processes::{beyond_lost_history, renumber};
use synod_keyspaces::transactions::cluster_in_keys;
use synod_protocols::NodeId;
use synod_protocols::log::Index;
use synod_replica::identity::Charter;
use synod_replica::metadata::{LogStart, Metadata};
use synod_replica::model::locks::{Generation, last_generation};
use synod_replica::{LogProtocol, StateMachine, Stored, WallTime, skip_member_ids};
use synod_zookeeper::LostHistory;
use synod_zookeeper::protocol::Zxid;

/// Maximum number by which a revision is raised. More is refused, so that revisions cannot overflow.
const BUMP_MAX: u64 = 1_000_000_000_000_000_000;
/// Minimum number of log indexes that a recovery skips. It skips fewer than twice as many.
const INDEX_GAP_MIN: u64 = 1 << 31;
/// Number of log indexes for which a recovery skips one member id.
const INDEXES_PER_MEMBER_ID: u64 = 1 << 18;
/// Highest member id that a recovery skips, because Multi-Paxos needs ids below a million. Beyond it, the ids
/// of lost members can be used again. Their keys still distinguish them.
const MEMBER_ID_MAX: u64 = 900_000;

/// Increase of the revision in a restored or recovered cluster. The history before the new revision counts as
/// compacted, so watchers get an error, and read their keys again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RevisionBump {
    /// Adds a number. It must exceed the number of revisions that were lost.
    By(NonZeroU64),
    /// Continues at the time in microseconds since 1970. That also exceeds the revisions of clusters that
    /// were created from the same data in this way.
    #[default]
    Clock,
}

/// A text is not a [`RevisionBump`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("use `clock`, or a number from 1 to {BUMP_MAX}")]
pub struct InvalidBump;

impl FromStr for RevisionBump {
    type Err = InvalidBump;

    fn from_str(text: &str) -> Result<RevisionBump, InvalidBump> {
        match text.parse::<NonZeroU64>() {
            Ok(by) if by.get() <= BUMP_MAX => Ok(RevisionBump::By(by)),
            _ if text == "clock" => Ok(RevisionBump::Clock),
            _ => Err(InvalidBump),
        }
    }
}

/// Settings for skipping the ids that the lost history may have used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skip {
    /// Time since 1970. It must be later than at every earlier use of the same data.
    pub clock: Duration,
    /// Increase of the revision. Without one, all numbers are kept, so those of a lost history repeat.
    pub bump: Option<RevisionBump>,
}

impl Skip {
    /// Raises the counters of each data model and of each of their keys, if there is a bump. `metadata`
    /// belongs to the state, which is committed in between to limit the memory.
    pub(super) fn revisions(self, machine: &mut Machine, metadata: &Metadata) -> Result<(), BootstrapError> {
        let Some(bump) = self.bump else { return Ok(()) };

        // The counter of a key cannot have advanced by more than that of its data model.
        let last = machine.consul().index().0;
        let index = self.beyond(bump, last)?;
        machine.models_mut().consul.skip_to(synod_consul::Index(index))?;
        in_parts(machine, metadata, |machine, from| {
            Ok(machine.models_mut().consul.skip_lock_indexes(from, index - last)?)
        })?;

        let last = machine.store().revision().0;
        let revision = self.beyond(bump, last.unsigned_abs())?.cast_signed();
        machine.store_mut().skip_to(Revision(revision))?;
        in_parts(machine, metadata, |machine, from| {
            Ok(machine.store_mut().skip_versions(from, revision - last)?)
        })?;

        let generation = self.beyond(bump, last_generation(machine.locks().table())?.0)?;
        machine.models_mut().locks.skip_to(Generation(generation))?;

        let last = machine.models().zookeeper.zxid().0.unsigned_abs();
        let zxid = self.beyond(bump, last)?;
        machine.models_mut().zookeeper.skip_to(Zxid(zxid.cast_signed()));
        let duration = self.clock.saturating_sub(Duration::from_millis(metadata.time.0));
        let lost = LostHistory { duration, changes_max: zxid - last };
        in_parts(machine, metadata, |machine, from| {
            Ok(machine.models_mut().zookeeper.skip_versions(from, lost)?)
        })
    }

    /// Returns the value at which a counter continues. It fits into an `i64`.
    fn beyond(self, bump: RevisionBump, last: u64) -> Result<u64, BootstrapError> {
        let next = match bump {
            RevisionBump::By(by) => last.saturating_add(by.get()),
            RevisionBump::Clock => beyond_lost_history(last, self.clock),
        };
        if next <= 4 * BUMP_MAX { Ok(next) } else { Err(BootstrapError::RevisionTooHigh(last)) }
    }

    /// Suspends the unfinished sagas of the cluster `old`, because its lost history may have continued them.
    /// Returns their number.
    pub(super) fn suspend_sagas(
        self,
        machine: &mut Machine,
        old: &Charter,
        metadata: &mut Metadata,
    ) -> Result<usize, BootstrapError> {
        let origin = cluster_in_keys(&old.name, old.cluster);
        let time = WallTime(u64::try_from(self.clock.as_millis()).unwrap_or(u64::MAX));
        Ok(machine.keyspaces_mut().suspend_sagas(&origin, &mut metadata.applied, time)?)
    }

    /// Gives new numbers to new transactions and sagas. `member` is the only member. Returns the last skipped
    /// number.
    pub(super) fn numbers(
        self,
        machine: &mut Machine,
        member: NodeId,
        metadata: &mut Metadata,
    ) -> Result<u64, BootstrapError> {
        Ok(renumber(machine.keyspaces_mut(), member, &mut metadata.applied, self.clock)?)
    }
}

/// Skips the ids that count only together with the cluster's id. A recovered cluster keeps that id. `skipped`
/// is the result of [`Skip::numbers`].
pub(super) fn skip_cluster_ids(
    protocol: LogProtocol,
    metadata: &mut Metadata,
    founders: &[NodeId],
    skipped: u64,
) {
    // The ids of keyspaces and participants are log indexes. They stay far below those of coordinators, so
    // they cannot follow the clock. The remainder separates two recoveries from the same directory.
    metadata.applied = Index(metadata.applied.0 + INDEX_GAP_MIN + skipped % INDEX_GAP_MIN);
    // Member ids must stay smaller still. They follow the index, which includes all earlier gaps.
    let highest = NodeId((metadata.applied.0 / INDEXES_PER_MEMBER_ID).min(MEMBER_ID_MAX));
    skip_member_ids(protocol, metadata, founders, highest);
}

/// Changes the state in parts, and commits each. `change` gets a position, and returns the next one.
fn in_parts(
    machine: &mut Machine,
    metadata: &Metadata,
    change: impl Fn(&mut Machine, &[u8]) -> Result<Option<Bytes>, BootstrapError>,
) -> Result<(), BootstrapError> {
    let mut position = Bytes::new();
    while let Some(next) = change(machine, &position)? {
        machine.commit(Stored { replicated: metadata.encode(), own: LogStart::default().encode() })?;
        position = next;
    }
    Ok(())
}

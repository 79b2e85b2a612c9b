//! Ids and revisions of a cluster that continues without the end of its history.
//!
//! `docs/operations.md` lists everything that must not repeat or go back.

use super::Machine;
use super::session::draw_secret;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::{Duration, SystemTime};
use synod_etcd::Revision;
use synod_keyspaces::processes::{beyond_lost_history, renumber};
use synod_protocols::NodeId;
use synod_protocols::log::Index;
use synod_replica::metadata::Metadata;
use synod_replica::{LogProtocol, skip_member_ids};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionBump {
    /// Adds a number. It must exceed the number of revisions that were lost.
    By(NonZeroU64),
    /// Continues at the time in microseconds since 1970. That also exceeds the revisions of clusters that
    /// were created from the same data in this way.
    Clock,
}

impl FromStr for RevisionBump {
    type Err = String;

    fn from_str(text: &str) -> Result<RevisionBump, String> {
        match text.parse::<NonZeroU64>() {
            Ok(by) if by.get() <= BUMP_MAX => Ok(RevisionBump::By(by)),
            _ if text == "clock" => Ok(RevisionBump::Clock),
            _ => Err(format!("use `clock`, or a number from 1 to {BUMP_MAX}")),
        }
    }
}

/// Raises the revision of the etcd store, if there is a `bump`. Returns the revision.
pub(super) fn bump_revision(machine: &mut Machine, bump: Option<RevisionBump>) -> Result<u64, String> {
    let last = machine.store().revision().0.unsigned_abs();
    let next = match bump {
        None => return Ok(last),
        Some(RevisionBump::By(by)) => last.saturating_add(by.get()),
        Some(RevisionBump::Clock) => beyond_lost_history(last, clock()?),
    };
    let revision = i64::try_from(next).ok().filter(|_| next <= 4 * BUMP_MAX);
    let revision =
        revision.ok_or_else(|| format!("the revision {last} is too high to be raised that far"))?;
    machine.store_mut().skip_to(Revision(revision)).map_err(|error| error.to_string())?;
    Ok(next)
}

/// Gives new numbers to new transactions and sagas. `member` is the only member. Returns the last skipped
/// number.
pub(super) fn skip_numbers(
    machine: &mut Machine,
    member: NodeId,
    applied: &mut Index,
) -> Result<u64, String> {
    renumber(machine.keyspaces_mut(), member, applied, clock()?).map_err(|error| error.to_string())
}

/// Skips the ids, and ends the tokens, that count only together with the cluster's id. A recovered cluster
/// keeps that id. `skipped` is the result of [`skip_numbers`].
pub(super) fn skip_cluster_ids(
    machine: &mut Machine,
    metadata: &mut Metadata,
    (protocol, founders): (LogProtocol, &[NodeId]),
    skipped: u64,
) -> Result<(), String> {
    // The ids of keyspaces and participants are log indexes. They stay far below those of coordinators, so
    // they cannot follow the clock. The remainder separates two recoveries from the same directory.
    metadata.applied = Index(metadata.applied.0 + INDEX_GAP_MIN + skipped % INDEX_GAP_MIN);
    // Member ids must stay smaller still. They follow the index, which includes all earlier gaps.
    let highest = NodeId((metadata.applied.0 / INDEXES_PER_MEMBER_ID).min(MEMBER_ID_MAX));
    skip_member_ids(protocol, metadata, founders, highest);
    // A token may stand for writes or a user that are lost.
    let secret = draw_secret().map_err(|error| format!("there are no random numbers: {error}"))?;
    machine.keyspaces_mut().replace_secret(secret);
    Ok(())
}

/// Returns the time since 1970.
fn clock() -> Result<Duration, String> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_err(|_| "the clock of this machine is before 1970, and must be set first".to_owned())
}

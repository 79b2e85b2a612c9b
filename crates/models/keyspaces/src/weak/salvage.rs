//! Continuation of a weak keyspace in a new cluster, from a backup or from a surviving member.
//!
//! Objects keep their dots and timestamps. The new cluster must therefore not use an origin of the old one:
//! its first member skips incarnations, and the host reserves the member ids up to [`Contents::highest`].

use super::{Blank, Found, log_number};
use crate::state::{Keyspace, KeyspaceId, Model};
use synod_protocols::log::Ticket;
use synod_protocols::weak::{self, Causal, Contents, Eventual, Origin, Record, Roster, WeakReplica};
use synod_protocols::{Effects, Incarnation, NodeId, Process, Recovery, Time};
use synod_replica::frame::LogIdentity;
use synod_replica::incarnations::{Incarnations, Start};
use synod_replica::writer::Writer;
use synod_replica::{ClusterId, Disk, DiskReply, StartError};

/// Number of incarnations that the new log skips. They cover starts that the contents do not show, whose dots
/// clients may still hold in tokens and in contexts of siblings.
const INCARNATIONS_SKIPPED: u64 = 1 << 16;
/// Highest incarnation of a new log. A replica numbers its pulls in the bits above it.
const INCARNATION_MAX: u64 = 1 << 31;
/// Minimum size of the new log's first segment, in bytes.
const SEGMENT_BYTES: u64 = 64 << 10;

/// The log of one member for one causal or eventual keyspace, while the member does not run.
#[derive(Clone, Copy, Debug)]
pub struct WeakLog {
    identity: LogIdentity,
}

impl WeakLog {
    /// Identifies a log.
    ///
    /// # Panics
    /// If the keyspace is on the replicated log.
    pub fn new(cluster: ClusterId, space: &Keyspace, member: NodeId) -> WeakLog {
        let protocol = match space.model {
            Model::Causal => Causal::NAME,
            Model::Eventual => Eventual::NAME,
            Model::Linearizable | Model::Sequential => panic!("such a keyspace has no log of its own"),
        };
        let cluster = log_number(weak::ClusterId(cluster.0), weak::KeyspaceId(space.id.0));
        WeakLog { identity: LogIdentity { cluster, node: member, protocol } }
    }

    /// Returns the contents of all readable records. If the replica was not complete, also returns the
    /// reason, for people.
    ///
    /// # Errors
    /// As [`WeakNode::start`](super::WeakNode::start).
    pub fn salvage(&self, disk: &mut impl Disk) -> Result<(Contents, Option<String>), StartError> {
        let Found { contents, incarnation, damage, .. } =
            Found::read(disk, self.identity, Blank::Bootstraps, None)?;
        let config = weak::Config { incarnation, ..weak::Config::new(self.identity.node, Vec::new()) };
        // Both levels recover their objects in the same way.
        let process = contents.replay(disk, |records| {
            Eventual::recover(config, Recovery::Damaged { records }, (), Time::ZERO, &mut Effects::new())
        })?;
        let replica = process.replica();
        let why = match damage {
            Some(what) => Some(format!("its log is damaged ({what})")),
            None if contents.is_empty => Some("its log is missing or empty".to_owned()),
            None if replica.may_read() == Err(weak::Refusal::Joining) => {
                Some("this member had not caught up with it".to_owned())
            }
            None => None,
        };
        Ok((replica.contents(), why))
    }

    /// Writes the log of a complete replica, durably. All `members` need the same contents. `disk` must be
    /// empty. `salt` is as in [`WeakNodeConfig`](super::WeakNodeConfig). Returns the log's incarnation.
    ///
    /// # Errors
    /// The disk fails or is not empty, or the contents have an impossible incarnation.
    pub fn create(
        &self,
        contents: Contents,
        members: &[NodeId],
        salt: u64,
        disk: &mut impl Disk,
    ) -> Result<Incarnation, StartError> {
        let Contents { seen, clock, objects, .. } = contents;
        let foreign = |what: &str| StartError::Foreign { what: what.to_owned() };
        let latest = seen.origins().map(|origin| origin.since).fold(clock.origin.since, Incarnation::max);
        let incarnation = Incarnation(latest.0.saturating_add(INCARNATIONS_SKIPPED));
        if incarnation.0 > INCARNATION_MAX {
            return Err(foreign("the contents have an impossible incarnation"));
        }
        let found = Found::read(disk, self.identity, Blank::Bootstraps, Some(salt))?;
        let end = found.end.filter(|_| found.contents.is_empty);
        let end = end.ok_or_else(|| foreign("the log exists already"))?;
        let mut starts = Incarnations::default();
        starts.begin(Start { incarnation, nonce: 0 }, 0);
        let checkpoint = Record::Everything {
            origin: Origin { node: self.identity.node, since: incarnation },
            is_joining: false,
            roster: Roster::of(members.iter().copied()),
            seen,
            clock,
            objects,
            // Missing updates never arrive in the new cluster.
            covered: Vec::new(),
            log: Vec::new(),
        };
        let mut writer = Writer::new(self.identity, SEGMENT_BYTES, usize::MAX, end, found.index);
        writer.push_everything(&starts, &checkpoint, 0);
        let append = writer.start_append(Ticket(1)).expect("the checkpoint waits");
        match append.execute(disk) {
            DiskReply::Appended { result, .. } => result.map(|()| incarnation).map_err(StartError::Disk),
            other => unreachable!("an append is answered in kind: {other:?}"),
        }
    }
}

/// Checks a member's log of a keyspace of either level, without a write. Returns its first damage.
///
/// # Errors
/// As [`WeakNode::start`](super::WeakNode::start).
pub fn verify_log(
    disk: &mut impl Disk,
    (cluster, node): (ClusterId, NodeId),
    space: KeyspaceId,
    has_begun: bool,
) -> Result<Option<String>, StartError> {
    let cluster = log_number(weak::ClusterId(cluster.0), weak::KeyspaceId(space.0));
    let blank = if has_begun { Blank::Lost } else { Blank::Bootstraps };
    let mut read = |protocol| Found::read(disk, LogIdentity { cluster, node, protocol }, blank, None);
    // The level is in the state, which may be damaged too.
    let found = read(Causal::NAME).or_else(|_| read(Eventual::NAME))?;
    Ok(found.damage.or(found.bad_header))
}

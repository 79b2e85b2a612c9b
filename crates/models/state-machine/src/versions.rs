//! Versions of a program, during a rolling upgrade.
//!
//! The cluster's version is part of the replicated state, and the first entry sets it. A member with a newer
//! program announces that in the log. Once all members have, the leader raises the cluster's version with
//! another entry. A command names the version that it needs, so every replica can refuse it at the same
//! position without decoding it. The cluster's version never decreases.

use std::fmt;
use synod_protocols::{NodeId, wire_format};

/// Maximum number of stored announcements. It exceeds the size of any cluster. Beyond it the oldest one is
/// dropped, and its member announces again if it still exists.
const ANNOUNCED_MAX: usize = 256;

/// Version of a program's commands and state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// Version of a program that declares none.
    pub const FIRST: Version = Version(1);
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

wire_format!(struct Version(_));

/// Replicated versions of a cluster and of its members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions {
    /// `None` before the first entry.
    pub(crate) cluster: Option<Version>,
    /// Members whose programs are newer than the cluster's version, in the order of their announcements.
    pub(crate) announced: Vec<(NodeId, Version)>,
}

wire_format!(struct Versions { cluster, announced });

impl Versions {
    pub(crate) fn of(&self, member: NodeId) -> Option<Version> {
        self.announced.iter().find(|(id, _)| *id == member).map(|(_, version)| *version).or(self.cluster)
    }

    /// Returns the newest version that all these members run, if it is newer than the cluster's.
    pub(crate) fn next(&self, members: &[NodeId]) -> Option<Version> {
        members.iter().map(|member| self.of(*member)).min()?.filter(|common| Some(*common) > self.cluster)
    }

    pub(crate) fn announce(&mut self, member: NodeId, version: Version) {
        self.announced.retain(|(id, _)| *id != member);
        if Some(version) > self.cluster {
            self.announced.push((member, version));
        }
        if self.announced.len() > ANNOUNCED_MAX {
            self.announced.remove(0);
        }
    }

    pub(crate) fn raise(&mut self, to: Version) {
        self.cluster = Some(to);
        self.announced.retain(|(_, version)| *version > to);
    }
}

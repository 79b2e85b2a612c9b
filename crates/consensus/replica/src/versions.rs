//! Version of the formats that the members of a cluster share: messages, log entries, metadata and state.
//!
//! During an upgrade, members of two releases run together. Each tells its peers on every connection which
//! versions it supports. The cluster uses one version at a time, which is part of the replicated metadata.
//! A newer release behaves like the older one, and can be rolled back, until the upgrade is *finalized*: the
//! leader then [raises the version](crate::Change::RaiseVersion) with an entry in the log. So all members
//! change their formats at the same entry. The version never decreases. A member that does not support it is
//! refused by its peers.
//!
//! A member stops at a committed entry that it does not understand, because skipping it would let the
//! replicas diverge. No request can cause that: the member that receives a command, and the leader to which
//! it is forwarded, both refuse it unless the cluster has reached its
//! [required version](crate::StateMachine::required_version). That function also decides about the stop, and
//! depends only on the command's bytes.
//!
//! To change a format:
//!
//! 1. Increase [`Versions::SUPPORTED`]`.newest` if a release has that version already, and describe the
//!    change in `docs/internals/formats.md`.
//! 2. Let the data model require that version for a new command or field. Never change the requirement for
//!    bytes that an earlier release could propose.
//! 3. Make all other changes depend on the cluster's version: the effect of an old command
//!    ([`Context::version`](crate::model::Context::version)), messages, and the member's own files
//!    ([`Replica::version`](crate::Replica::version)). Keep reading the old formats.
//! 4. Increase `oldest` only after a release that supports both versions.

use bytes::Bytes;

/// First byte of a log entry that raises the cluster's version. The second byte is the version. Entries with
/// commands begin with the version of their envelope.
const RAISE: u8 = 3;

/// Part of the reason with which a member stops at an unknown entry.
pub const NOT_UNDERSTOOD: &str = "is not understood by this release";

/// Range of versions that a program supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// Oldest version in which it can work with other members.
    pub oldest: u8,
    /// Newest version.
    pub newest: u8,
}

/// A cluster uses a version that is too new for this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses version {version} of the shared formats, but this program supports versions up to \
     {newest}: use a newer release of Synod"
)]
pub struct UnsupportedVersion {
    version: u8,
    newest: u8,
}

impl Versions {
    /// Version of the first release, and of every new cluster until its members raise it. Every release reads
    /// the data of this version and all later ones.
    pub const FIRST: u8 = 3;

    /// Version of the second release.
    pub const SECOND: u8 = 4;

    /// Versions that this program supports.
    pub const SUPPORTED: Versions = Versions { oldest: Versions::FIRST, newest: Versions::SECOND };

    /// Checks that a program with these versions can read replicated metadata, which begin with the cluster's
    /// version.
    ///
    /// # Errors
    /// The version is too new.
    pub fn check(self, metadata: &[u8]) -> Result<(), UnsupportedVersion> {
        match metadata.first() {
            Some(&version) if version > self.newest => {
                Err(UnsupportedVersion { version, newest: self.newest })
            }
            _ => Ok(()),
        }
    }
}

impl Default for Versions {
    fn default() -> Self {
        Versions::SUPPORTED
    }
}

/// Returns the log entry that raises the cluster's version.
pub(crate) fn raise(version: u8) -> Bytes {
    Bytes::copy_from_slice(&[RAISE, version])
}

/// Returns the new version if a log entry raises it.
pub fn raised(entry: &[u8]) -> Option<u8> {
    match entry {
        [RAISE, version] => Some(*version),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dedup;

    #[test]
    fn the_bytes_of_a_raise_never_change_and_are_no_envelope() {
        assert_eq!(raise(4), Bytes::from_static(&[3, 4]));
        assert_eq!(raised(&raise(4)), Some(4));
        assert!(dedup::open(raise(4)).is_err());
        assert_eq!(raised(&[2, 4]), None);
    }

    #[test]
    fn data_of_a_newer_cluster_are_refused_with_advice() {
        let versions = Versions { oldest: 3, newest: 4 };
        assert_eq!(versions.check(&[3, 1]), Ok(()));
        assert_eq!(versions.check(&[4]), Ok(()));
        let why = versions.check(&[5]).expect_err("it is newer").to_string();
        assert!(why.contains("version 5") && why.contains("use a newer release"), "{why}");
    }
}

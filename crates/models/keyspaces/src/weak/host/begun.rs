//! The file `DIR/KEYSPACES`: weak keyspaces that this member has written to.
//!
//! It detects lost logs. An empty log of a keyspace that is listed here was lost. The member must then not
//! start from scratch, because it would forget acknowledged updates.
//!
//! It also has an incarnation for each keyspace. No update id of this member has an incarnation above both
//! that one and the member's own. So a replica that has lost its log can still choose unused ids.
//!
//! If the file itself is lost, the member may have written to any keyspace that its replicated log has
//! created. The new file records the end of that log.
//!
//! ```text
//! synod-keyspaces 2
//! lost INDEX            only if an earlier file was lost
//! NUMBER INCARNATION    for each keyspace, ascending
//! checksum CRC-32       of all earlier lines
//! ```

use super::WeakFiles;
use crate::KeyspaceId;
use litemap::LiteMap;
use synod_protocols::Incarnation;
use synod_protocols::log::Index;
use synod_replica::DiskFault;

const FORMAT: &str = "synod-keyspaces 2";

/// The list of the weak keyspaces that a member has written to. It detects lost logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BegunKeyspaces {
    spaces: LiteMap<KeyspaceId, Incarnation>,
    /// Last entry of the replicated log when an earlier list was found lost, or zero.
    lost_at: Index,
}

impl BegunKeyspaces {
    /// Decodes the file. Returns `None` if it is damaged.
    pub fn parse(bytes: &[u8]) -> Option<BegunKeyspaces> {
        let text = std::str::from_utf8(bytes).ok()?;
        let pair = |line: &str| {
            let (space, incarnation) = line.split_once(' ')?;
            Some((KeyspaceId(space.parse().ok()?), Incarnation(incarnation.parse().ok()?)))
        };
        let lost_at = text.lines().find_map(|line| line.strip_prefix("lost ")?.parse().ok()).unwrap_or(0);
        let list =
            BegunKeyspaces { spaces: text.lines().filter_map(pair).collect(), lost_at: Index(lost_at) };
        // The comparison checks the format and the checksum.
        (list.to_text() == text).then_some(list)
    }

    /// Encodes the file.
    pub fn to_text(&self) -> String {
        let mut body = format!("{FORMAT}\n");
        if self.lost_at > Index::ZERO {
            body += &format!("lost {}\n", self.lost_at.0);
        }
        body.extend(self.spaces.iter().map(|(space, since)| format!("{} {}\n", space.0, since.0)));
        format!("{body}checksum {:08x}\n", crc32fast::hash(body.as_bytes()))
    }

    /// True if the member has written to this keyspace.
    pub fn contains(&self, space: KeyspaceId) -> bool {
        self.spaces.contains_key(&space)
    }

    /// Returns all such keyspaces.
    pub fn ids(&self) -> impl Iterator<Item = KeyspaceId> {
        self.spaces.keys().copied()
    }

    /// Returns the list with another keyspace, or with a new incarnation for one that it has.
    #[must_use]
    pub fn with(mut self, space: KeyspaceId, incarnation: Incarnation) -> BegunKeyspaces {
        self.spaces.insert(space, incarnation);
        self
    }

    /// Returns the successor of a lost list. `last` is the last entry of the replicated log.
    pub(super) fn lost_at(last: Index) -> BegunKeyspaces {
        BegunKeyspaces { spaces: LiteMap::new(), lost_at: last }
    }

    /// True if the member has written to this keyspace, or may have done so according to a lost list.
    pub(super) fn may_contain(&self, space: KeyspaceId) -> bool {
        self.contains(space) || space.created_at() <= self.lost_at
    }

    /// Returns an incarnation that the keyspace's replica has not used. `member` is the member's own.
    pub(super) fn unused_incarnation(&self, space: KeyspaceId, member: Incarnation) -> Incarnation {
        self.spaces.get(&space).map_or(member, |noted| member.max(Incarnation(noted.0 + 1)))
    }

    /// Adds a keyspace or changes its incarnation, durably.
    pub(super) fn note(
        &mut self,
        space: KeyspaceId,
        incarnation: Incarnation,
        files: &mut dyn WeakFiles,
    ) -> Result<(), DiskFault> {
        self.replace(self.clone().with(space, incarnation), files)
    }

    /// Removes all keyspaces for which `keep` returns false, durably.
    pub(super) fn retain(
        &mut self,
        keep: impl Fn(KeyspaceId) -> bool,
        files: &mut dyn WeakFiles,
    ) -> Result<(), DiskFault> {
        let mut list = self.clone();
        list.spaces.retain(|space, _| keep(*space));
        if list == *self { Ok(()) } else { self.replace(list, files) }
    }

    fn replace(&mut self, list: BegunKeyspaces, files: &mut dyn WeakFiles) -> Result<(), DiskFault> {
        files.write_list(&list.to_text())?;
        *self = list;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_again_with_its_incarnations() {
        let list = BegunKeyspaces::default().with(KeyspaceId(7), Incarnation(5));
        let text = list.to_text();
        assert!(text.starts_with("synod-keyspaces 2\n7 5\nchecksum "), "{text}");
        let again = BegunKeyspaces::parse(text.as_bytes()).expect("it is intact");
        assert_eq!(again, list);
        assert_eq!([2, 9].map(|own| again.unused_incarnation(KeyspaceId(7), Incarnation(own)).0), [6, 9]);
    }

    #[test]
    fn every_damaged_or_missing_byte_is_detected() {
        let bytes =
            BegunKeyspaces::lost_at(Index(4)).with(KeyspaceId(7), Incarnation(5)).to_text().into_bytes();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((BegunKeyspaces::parse(&damaged), BegunKeyspaces::parse(&bytes[..at])), (None, None));
        }
    }
}

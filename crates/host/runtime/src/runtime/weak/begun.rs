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

use litemap::LiteMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use synod_keyspaces::KeyspaceId;
use synod_protocols::Incarnation;
use synod_protocols::log::Index;
use synod_storage::sync_directory;

const FORMAT: &str = "synod-keyspaces 2";
pub(super) const FILE: &str = "KEYSPACES";

/// The file in a data directory. See [the module](self).
#[derive(Debug)]
pub(crate) struct BegunKeyspaces {
    directory: PathBuf,
    list: List,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct List {
    spaces: LiteMap<KeyspaceId, Incarnation>,
    /// Last entry of the replicated log when an earlier list was found lost, or zero.
    lost_at: Index,
}

impl BegunKeyspaces {
    pub(crate) fn empty(directory: &Path) -> BegunKeyspaces {
        BegunKeyspaces { directory: directory.to_owned(), list: List::default() }
    }

    /// Reads the file from a data directory. A missing file means an empty list. Damage is an error of the
    /// kind [`ErrorKind::InvalidData`].
    pub(crate) fn read(directory: &Path) -> io::Result<BegunKeyspaces> {
        Ok(BegunKeyspaces { directory: directory.to_owned(), list: read(directory)?.unwrap_or_default() })
    }

    /// Like [`BegunKeyspaces::read`], but replaces a missing or damaged file. Intact logs are then noted
    /// again. `last` is the last entry of the replicated log.
    pub(super) fn open(directory: &Path, last: Index) -> io::Result<BegunKeyspaces> {
        match read(directory) {
            Ok(Some(list)) => return Ok(BegunKeyspaces { directory: directory.to_owned(), list }),
            Ok(None) => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!("the file {FILE} is damaged, and is rebuilt from the logs. Check the disk");
            }
            Err(error) => return Err(error),
        }
        let mut begun = BegunKeyspaces::empty(directory);
        begun.write(List { lost_at: last, ..List::default() }).map(|()| begun)
    }

    /// True if the member has written to this keyspace, or may have done so according to a lost list.
    pub(super) fn may_contain(&self, space: KeyspaceId) -> bool {
        self.contains(space) || space.created_at() <= self.list.lost_at
    }

    /// True if the member has written to this keyspace.
    pub(crate) fn contains(&self, space: KeyspaceId) -> bool {
        self.list.spaces.contains_key(&space)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = KeyspaceId> {
        self.list.spaces.keys().copied()
    }

    /// Returns an incarnation that the keyspace's replica has not used. `member` is the member's own.
    pub(super) fn unused_incarnation(&self, space: KeyspaceId, member: Incarnation) -> Incarnation {
        self.list.spaces.get(&space).map_or(member, |noted| member.max(Incarnation(noted.0 + 1)))
    }

    /// Adds a keyspace or changes its incarnation, durably.
    pub(super) fn note(&mut self, space: KeyspaceId, incarnation: Incarnation) -> io::Result<()> {
        let mut list = self.list.clone();
        list.spaces.insert(space, incarnation);
        self.write(list)
    }

    /// Removes all keyspaces for which `keep` returns false, durably.
    pub(super) fn retain(&mut self, keep: impl Fn(KeyspaceId) -> bool) -> io::Result<()> {
        let mut list = self.list.clone();
        list.spaces.retain(|space, _| keep(*space));
        if list == self.list { Ok(()) } else { self.write(list) }
    }

    /// Writes the file again and returns true, if it differs from this value.
    pub(super) fn heal(&mut self) -> io::Result<bool> {
        if read(&self.directory).is_ok_and(|found| found.as_ref() == Some(&self.list)) {
            return Ok(false);
        }
        self.write(self.list.clone()).map(|()| true)
    }

    fn write(&mut self, list: List) -> io::Result<()> {
        let temporary = self.directory.join(format!("{FILE}.new"));
        let mut file = File::create(&temporary)?;
        file.write_all(list.to_text().as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, self.directory.join(FILE))?;
        sync_directory(&self.directory)?;
        self.list = list;
        Ok(())
    }
}

/// Returns `None` if the file is missing.
fn read(directory: &Path) -> io::Result<Option<List>> {
    match fs::read_to_string(directory.join(FILE)) {
        Ok(text) => List::parse(&text)
            .map(Some)
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is damaged")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl List {
    fn to_text(&self) -> String {
        let mut body = format!("{FORMAT}\n");
        if self.lost_at > Index::ZERO {
            body += &format!("lost {}\n", self.lost_at.0);
        }
        body.extend(self.spaces.iter().map(|(space, since)| format!("{} {}\n", space.0, since.0)));
        format!("{body}checksum {:08x}\n", crc32fast::hash(body.as_bytes()))
    }

    fn parse(text: &str) -> Option<List> {
        let pair = |line: &str| {
            let (space, incarnation) = line.split_once(' ')?;
            Some((KeyspaceId(space.parse().ok()?), Incarnation(incarnation.parse().ok()?)))
        };
        let lost_at = text.lines().find_map(|line| line.strip_prefix("lost ")?.parse().ok()).unwrap_or(0);
        let list = List { spaces: text.lines().filter_map(pair).collect(), lost_at: Index(lost_at) };
        // The comparison checks the format and the checksum.
        (list.to_text() == text).then_some(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noted_keyspaces_are_read_again_until_they_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut begun = BegunKeyspaces::read(directory.path()).expect("nothing there yet");
        [7, 12, 300].into_iter().for_each(|id| begun.note(KeyspaceId(id), Incarnation(5)).expect("noted"));
        begun.retain(|space| space != KeyspaceId(12)).expect("forgotten");
        let text = fs::read_to_string(directory.path().join(FILE)).expect("a file");
        assert!(text.starts_with("synod-keyspaces 2\n7 5\n300 5\nchecksum "), "{text}");
        let again = BegunKeyspaces::read(directory.path()).expect("read");
        assert_eq!(again.list, begun.list);
        assert_eq!([2, 9].map(|own| again.unused_incarnation(KeyspaceId(7), Incarnation(own)).0), [6, 9]);
    }

    #[test]
    fn every_damaged_or_missing_byte_is_detected() {
        let spaces = [(KeyspaceId(7), Incarnation(5))].into_iter().collect();
        let text = List { spaces, lost_at: Index(4) }.to_text();
        for at in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[at] ^= 1;
            assert_eq!(
                (List::parse(&String::from_utf8_lossy(&damaged)), List::parse(&text[..at])),
                (None, None)
            );
        }
    }
}

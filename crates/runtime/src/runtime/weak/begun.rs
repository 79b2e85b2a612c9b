//! The file `DIR/KEYSPACES`: weak keyspaces that this member has written to.
//!
//! It detects lost logs. An empty log of a keyspace that is listed here was lost. The member must then not
//! start from scratch, because it would forget acknowledged updates.
//!
//! It also has an incarnation for each keyspace. No update id of this member has an incarnation above both
//! that one and the member's own. So a replica that has lost its log can still choose unused ids.

use litemap::LiteMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use synod_keyspaces::KeyspaceId;
use synod_protocols::Incarnation;
use synod_storage::sync_directory;

const FORMAT: &str = "synod-keyspaces 2";
pub(super) const FILE: &str = "KEYSPACES";

type Spaces = LiteMap<KeyspaceId, Incarnation>;

/// Contents of the file. See [the module](self).
#[derive(Debug)]
pub(crate) struct BegunKeyspaces {
    directory: PathBuf,
    spaces: Spaces,
}

impl BegunKeyspaces {
    pub(crate) fn empty(directory: &Path) -> BegunKeyspaces {
        BegunKeyspaces { directory: directory.to_owned(), spaces: Spaces::new() }
    }

    /// Reads the file from a data directory. A missing file means an empty list. Damage is an error of the
    /// kind [`ErrorKind::InvalidData`].
    pub(crate) fn read(directory: &Path) -> io::Result<BegunKeyspaces> {
        let spaces = match fs::read_to_string(directory.join(FILE)) {
            Ok(text) => {
                parse(&text).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is damaged"))?
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Spaces::new(),
            Err(error) => return Err(error),
        };
        Ok(BegunKeyspaces { directory: directory.to_owned(), spaces })
    }

    /// Like [`BegunKeyspaces::read`], but empties a damaged file. Intact logs are then noted again.
    pub(super) fn open(directory: &Path) -> io::Result<BegunKeyspaces> {
        match BegunKeyspaces::read(directory) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!("the file {FILE} is damaged, and is rebuilt from the logs. Check the disk");
                let mut begun = BegunKeyspaces::empty(directory);
                begun.write(Spaces::new()).map(|()| begun)
            }
            result => result,
        }
    }

    /// True if the member has written to this keyspace.
    pub(crate) fn contains(&self, space: KeyspaceId) -> bool {
        self.spaces.contains_key(&space)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = KeyspaceId> {
        self.spaces.keys().copied()
    }

    /// Returns an incarnation that the keyspace's replica has not used. `member` is the member's own.
    pub(super) fn unused_incarnation(&self, space: KeyspaceId, member: Incarnation) -> Incarnation {
        self.spaces.get(&space).map_or(member, |noted| member.max(Incarnation(noted.0 + 1)))
    }

    /// Adds a keyspace or changes its incarnation, durably.
    pub(super) fn note(&mut self, space: KeyspaceId, incarnation: Incarnation) -> io::Result<()> {
        let mut spaces = self.spaces.clone();
        spaces.insert(space, incarnation);
        self.write(spaces)
    }

    /// Removes all keyspaces for which `keep` returns false, durably.
    pub(super) fn retain(&mut self, keep: impl Fn(KeyspaceId) -> bool) -> io::Result<()> {
        let mut spaces = self.spaces.clone();
        spaces.retain(|space, _| keep(*space));
        if spaces == self.spaces { Ok(()) } else { self.write(spaces) }
    }

    /// Writes the file again and returns true, if it differs from this value.
    pub(super) fn heal(&mut self) -> io::Result<bool> {
        if BegunKeyspaces::read(&self.directory).is_ok_and(|found| found.spaces == self.spaces) {
            return Ok(false);
        }
        self.write(self.spaces.clone()).map(|()| true)
    }

    fn write(&mut self, spaces: Spaces) -> io::Result<()> {
        let temporary = self.directory.join(format!("{FILE}.new"));
        let mut file = File::create(&temporary)?;
        file.write_all(to_text(&spaces).as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, self.directory.join(FILE))?;
        sync_directory(&self.directory)?;
        self.spaces = spaces;
        Ok(())
    }
}

fn to_text(spaces: &Spaces) -> String {
    let lines: String =
        spaces.iter().map(|(space, incarnation)| format!("{} {}\n", space.0, incarnation.0)).collect();
    let body = format!("{FORMAT}\n{lines}");
    format!("{body}checksum {:08x}\n", crc32fast::hash(body.as_bytes()))
}

fn parse(text: &str) -> Option<Spaces> {
    let pair = |line: &str| {
        let (space, incarnation) = line.split_once(' ')?;
        Some((KeyspaceId(space.parse().ok()?), Incarnation(incarnation.parse().ok()?)))
    };
    // The comparison checks the format and the checksum.
    Some(text.lines().filter_map(pair).collect()).filter(|spaces| to_text(spaces) == text)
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
        assert_eq!(again.spaces, begun.spaces);
        assert_eq!([2, 9].map(|own| again.unused_incarnation(KeyspaceId(7), Incarnation(own)).0), [6, 9]);
    }

    #[test]
    fn every_damaged_or_missing_byte_is_detected() {
        let text = to_text(&[(KeyspaceId(7), Incarnation(5))].into_iter().collect());
        for at in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[at] ^= 1;
            assert_eq!((parse(&String::from_utf8_lossy(&damaged)), parse(&text[..at])), (None, None));
        }
    }
}

//! The file `DIR/KEYSPACES`: weak keyspaces that this member has written to.
//!
//! It detects lost logs. An empty log of a keyspace that is listed here was lost. The member must then not
//! start from scratch, because it would forget acknowledged updates. The first line names the format. Each
//! further line is a keyspace's id.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use synod_keyspaces::KeyspaceId;
use synod_storage::sync_directory;

const FORMAT: &str = "synod-keyspaces 1";
pub(super) const FILE: &str = "KEYSPACES";

/// Contents of the file. See [the module](self).
#[derive(Debug, Default)]
pub(super) struct BegunKeyspaces {
    directory: PathBuf,
    /// In ascending order.
    spaces: Vec<KeyspaceId>,
}

impl BegunKeyspaces {
    /// Reads the file from a data directory. A missing file means an empty list.
    pub(super) fn read(directory: &Path) -> io::Result<BegunKeyspaces> {
        let text = match fs::read_to_string(directory.join(FILE)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => format!("{FORMAT}\n"),
            Err(error) => return Err(error),
        };
        let mut lines = text.lines();
        if lines.next() != Some(FORMAT) {
            return Err(io::Error::other(format!(
                "its first line is not `{FORMAT}`: use the version of Synod that wrote it"
            )));
        }
        let number = |line: &str| line.parse().map(KeyspaceId).ok();
        let spaces: Option<Vec<KeyspaceId>> = lines.map(number).collect();
        let mut spaces = spaces.ok_or_else(|| io::Error::other("a line is not the id of a keyspace"))?;
        spaces.sort_unstable();
        Ok(BegunKeyspaces { directory: directory.to_owned(), spaces })
    }

    /// True if the member has written to this keyspace.
    pub(super) fn contains(&self, space: KeyspaceId) -> bool {
        self.spaces.binary_search(&space).is_ok()
    }

    /// Adds a keyspace, durably.
    pub(super) fn note(&mut self, space: KeyspaceId) -> io::Result<()> {
        let Err(place) = self.spaces.binary_search(&space) else { return Ok(()) };
        let mut spaces = self.spaces.clone();
        spaces.insert(place, space);
        self.write(spaces)
    }

    /// Removes all keyspaces for which `keep` returns false, durably.
    pub(super) fn retain(&mut self, keep: impl Fn(KeyspaceId) -> bool) -> io::Result<()> {
        let spaces: Vec<KeyspaceId> = self.spaces.iter().copied().filter(|space| keep(*space)).collect();
        if spaces == self.spaces { Ok(()) } else { self.write(spaces) }
    }

    fn write(&mut self, spaces: Vec<KeyspaceId>) -> io::Result<()> {
        let temporary = self.directory.join(format!("{FILE}.new"));
        let mut file = File::create(&temporary)?;
        let lines: String = spaces.iter().map(|space| format!("{}\n", space.0)).collect();
        file.write_all(format!("{FORMAT}\n{lines}").as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, self.directory.join(FILE))?;
        sync_directory(&self.directory)?;
        self.spaces = spaces;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noted_keyspaces_are_read_again_until_they_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut begun = BegunKeyspaces::read(directory.path()).expect("nothing there yet");
        [7, 12, 300].into_iter().for_each(|id| begun.note(KeyspaceId(id)).expect("noted"));
        begun.retain(|space| space != KeyspaceId(12)).expect("forgotten");
        let text = fs::read_to_string(directory.path().join(FILE)).expect("a file");
        assert_eq!(text, "synod-keyspaces 1\n7\n300\n");
        let again = BegunKeyspaces::read(directory.path()).expect("read");
        assert_eq!(again.spaces, begun.spaces);
    }

    #[test]
    fn files_of_other_versions_are_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        for (text, expected) in
            [("synod-keyspaces 2\n", "first line"), ("synod-keyspaces 1\nx\n", "not the id")]
        {
            fs::write(directory.path().join(FILE), text).expect("written");
            let why = BegunKeyspaces::read(directory.path()).expect_err("it is not fine").to_string();
            assert!(why.contains(expected), "{why}");
        }
    }
}

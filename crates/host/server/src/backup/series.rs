//! The files of one member's scheduled backups.
//!
//! A file gets its name only after a trial restore, and old files are removed only after that. The names
//! contain the ids of the cluster and of the member. So members can share a directory, and a cluster that was
//! bootstrapped by mistake never removes the backups of the lost one.
//!
//! The trial restore of an encrypted backup runs in the data directory, which has the same data. So the
//! directory of the backups never has anything unencrypted, not even for a moment.

use super::encryption::BackupWriter;
use super::restore::SnapshotInfo;
use crate::config::Recipients;
use bytes::Bytes;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_storage::{create_private, free_and_total, sync_directory, sync_parents};

const EXTENSION: &str = ".snapshot";
const ENCRYPTED_EXTENSION: &str = ".snapshot.age";
/// Directory for the trial restore of an encrypted backup, inside the data directory.
const TRIAL: &str = "backup-trial";

/// The scheduled backups of a member.
#[derive(Clone)]
pub(crate) struct Series {
    directory: PathBuf,
    /// Beginning of the names of all files.
    prefix: String,
    /// Number of files to keep, at least 1.
    keep: usize,
    recipients: Recipients,
}

impl Series {
    pub(crate) fn new(
        directory: PathBuf,
        (cluster, member): (ClusterId, NodeId),
        keep: usize,
        recipients: Recipients,
    ) -> Series {
        Series { directory, prefix: format!("synod-{:x}-{}-", cluster.0, member.0), keep, recipients }
    }

    /// Returns the time of the newest backup up to `now`. Later ones come from a wrong clock.
    pub(crate) fn newest(&self, now: SystemTime) -> Option<SystemTime> {
        self.files(now).ok()?.pop().map(|(time, _)| time)
    }

    /// Writes and verifies a backup, and then removes the oldest ones. Each part comes with the number of
    /// bytes after it. `reserve` bytes stay free on the disk of `data_dir`.
    pub(crate) fn add(
        &self,
        now: SystemTime,
        parts: impl Iterator<Item = (Bytes, u64)>,
        (data_dir, reserve): (&Path, u64),
    ) -> Result<(PathBuf, SnapshotInfo), String> {
        let work = self.directory.join(format!(".{}unfinished", self.prefix));
        let trial = data_dir.join(TRIAL);
        let add = || {
            create_private(&work)?;
            let shares_disk = fs::metadata(&work)?.dev() == fs::metadata(data_dir)?.dev();
            let draft = work.join("backup");
            let mut writer = BackupWriter::create(&draft, &self.recipients)?;
            let mut written = 0;
            for (part, remaining) in parts {
                written += part.len() as u64;
                // The trial restore needs about the size of the file once more.
                require_free(&work, written + 2 * remaining, if shares_disk { reserve } else { 0 })?;
                writer.write_all(&part)?;
            }
            if !self.recipients.is_empty() {
                require_free(data_dir, 2 * written, reserve)?;
                create_private(&trial)?;
            }
            let info =
                writer.finish(&trial.join("backup")).map_err(|error| io::Error::other(error.to_string()))?;
            fs::rename(&draft, self.path(now))?;
            sync_directory(&self.directory)?;
            sync_parents(&self.directory)?;
            for (_, old) in self.files(now)?.into_iter().rev().skip(self.keep) {
                fs::remove_file(old)?;
            }
            Ok((self.path(now), info))
        };
        // A crash may have left the directories. If one stays, creating its file reports that.
        let clean = || [&work, &trial].into_iter().for_each(|path| _ = fs::remove_dir_all(path));
        clean();
        let added: io::Result<_> = add();
        clean();
        added.map_err(|error| format!("{}: {error}", self.directory.display()))
    }

    fn path(&self, time: SystemTime) -> PathBuf {
        // Some file systems and `scp` do not accept colons.
        let time = humantime::format_rfc3339_seconds(time).to_string().replace(':', ".");
        let extension = if self.recipients.is_empty() { EXTENSION } else { ENCRYPTED_EXTENSION };
        self.directory.join(format!("{}{time}{extension}", self.prefix))
    }

    /// Returns the backups up to `now` with their times, oldest first, whether or not they are encrypted.
    fn files(&self, now: SystemTime) -> io::Result<Vec<(SystemTime, PathBuf)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let time = entry.file_name().to_str().and_then(|name| self.time_in(name));
            files.extend(time.filter(|time| *time <= now).map(|time| (time, entry.path())));
        }
        files.sort();
        Ok(files)
    }

    fn time_in(&self, name: &str) -> Option<SystemTime> {
        let rest = name.strip_prefix(&self.prefix)?;
        let time = rest.strip_suffix(EXTENSION).or_else(|| rest.strip_suffix(ENCRYPTED_EXTENSION))?;
        humantime::parse_rfc3339(&time.replace('.', ":")).ok()
    }
}

fn require_free(directory: &Path, bytes: u64, reserve: u64) -> io::Result<()> {
    let needed = reserve.saturating_add(bytes);
    let (free, _) = free_and_total(directory)?;
    if free < needed {
        let why = format!(
            "{free} bytes are free in {}, but {needed} are needed: free some space",
            directory.display()
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const INTACT: &[u8] = include_bytes!("../../tests/e2e/etcd/synod.snapshot");

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn add(series: &Series, seconds: u64, bytes: &'static [u8], reserve: u64) -> Result<(), String> {
        series.add(at(seconds), [(bytes.into(), 0)].into_iter(), (&series.directory, reserve)).map(drop)
    }

    #[test]
    fn only_a_verified_backup_replaces_an_older_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let series =
            Series::new(directory.path().into(), (ClusterId(1), NodeId(1)), 1, Recipients::default());
        add(&series, 1, INTACT, 0).expect("added");
        assert!(add(&series, 2, &INTACT[512..], 0).expect_err("damaged").contains("SHA-256"));
        assert!(add(&series, 3, INTACT, u64::MAX).expect_err("no space").contains("free some space"));
        assert_eq!(series.newest(at(9)), Some(at(1)));
        add(&series, 4, INTACT, 0).expect("added");
        assert_eq!(series.newest(at(9)), Some(at(4)));
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);
    }

    #[test]
    fn only_a_verified_encrypted_backup_replaces_an_older_one_of_either_kind() {
        let directory = tempfile::tempdir().expect("a directory");
        let plain = Series::new(directory.path().into(), (ClusterId(1), NodeId(1)), 1, Recipients::default());
        let key = age::pq::Identity::generate().to_public().to_string();
        let series = Series { recipients: Recipients::parse(&[key]).expect("a key"), ..plain.clone() };
        add(&plain, 1, INTACT, 0).expect("added");
        assert!(add(&series, 2, &INTACT[512..], 0).expect_err("damaged").contains("SHA-256"));
        assert_eq!(series.newest(at(9)), Some(at(1)));
        add(&series, 3, INTACT, 0).expect("added");
        assert!(crate::is_encrypted(&series.path(at(3))));
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);
    }

    #[test]
    fn backups_of_other_clusters_of_other_members_and_of_a_wrong_clock_stay() {
        let directory = tempfile::tempdir().expect("a directory");
        for (cluster, member, seconds) in [(2, 1, 1), (1, 11, 2), (1, 1, 9_000), (1, 1, 3)] {
            let series = Series::new(
                directory.path().into(),
                (ClusterId(cluster), NodeId(member)),
                1,
                Recipients::default(),
            );
            add(&series, seconds, INTACT, 0).expect("added");
            assert_eq!(series.newest(at(seconds + 1)), Some(at(seconds)));
        }
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 4);
    }
}

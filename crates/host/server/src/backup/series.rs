//! The files of one member's scheduled backups.
//!
//! A file gets its name only after a trial restore, and old files are removed only after that. The names
//! contain the ids of the cluster and of the member. So members can share a directory, and a cluster that was
//! bootstrapped by mistake never removes the backups of the lost one.

use super::restore::{SnapshotInfo, verify_snapshot};
use bytes::Bytes;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_storage::{create_private, free_and_total, sync_directory, sync_parents};

const EXTENSION: &str = ".snapshot";

/// The scheduled backups of a member.
#[derive(Clone)]
pub(crate) struct Series {
    directory: PathBuf,
    /// Beginning of the names of all files.
    prefix: String,
    /// Number of files to keep, at least 1.
    keep: usize,
}

impl Series {
    pub(crate) fn new(directory: PathBuf, (cluster, member): (ClusterId, NodeId), keep: usize) -> Series {
        Series { directory, prefix: format!("synod-{:x}-{}-", cluster.0, member.0), keep }
    }

    /// Returns the time of the newest backup up to `now`. Later ones come from a wrong clock.
    pub(crate) fn newest(&self, now: SystemTime) -> Option<SystemTime> {
        self.times(now).ok()?.pop()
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
        let add = || {
            create_private(&work)?;
            let shares_disk = fs::metadata(&work)?.dev() == fs::metadata(data_dir)?.dev();
            let draft = work.join("backup");
            write(&draft, parts, if shares_disk { reserve } else { 0 })?;
            let info = verify_snapshot(&draft).map_err(|error| io::Error::other(error.to_string()))?;
            fs::rename(&draft, self.path(now))?;
            sync_directory(&self.directory)?;
            sync_parents(&self.directory)?;
            for old in self.times(now)?.into_iter().rev().skip(self.keep) {
                fs::remove_file(self.path(old))?;
            }
            Ok((self.path(now), info))
        };
        // A crash may have left the directory. If it stays, creating the file reports that.
        let _ = fs::remove_dir_all(&work);
        let added: io::Result<_> = add();
        let _ = fs::remove_dir_all(&work);
        added.map_err(|error| format!("{}: {error}", self.directory.display()))
    }

    fn path(&self, time: SystemTime) -> PathBuf {
        // Some file systems and `scp` do not accept colons.
        let time = humantime::format_rfc3339_seconds(time).to_string().replace(':', ".");
        self.directory.join(format!("{}{time}{EXTENSION}", self.prefix))
    }

    /// Returns the times of the backups up to `now`, oldest first.
    fn times(&self, now: SystemTime) -> io::Result<Vec<SystemTime>> {
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let time =
                name.to_str().and_then(|name| name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION));
            times.extend(time.and_then(|time| humantime::parse_rfc3339(&time.replace('.', ":")).ok()));
        }
        times.retain(|time| *time <= now);
        times.sort();
        Ok(times)
    }
}

fn write(path: &Path, parts: impl Iterator<Item = (Bytes, u64)>, reserve: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(path)?;
    let mut written = 0;
    for (part, remaining) in parts {
        written += part.len() as u64;
        // The trial restore needs about the size of the file once more.
        let needed = reserve.saturating_add(written + 2 * remaining);
        let (free, _) = free_and_total(path)?;
        if free < needed {
            let why = format!("{free} bytes are free, but {needed} are needed: free some space");
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        file.write_all(&part)?;
    }
    file.sync_all()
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
        let series = Series::new(directory.path().into(), (ClusterId(1), NodeId(1)), 1);
        add(&series, 1, INTACT, 0).expect("added");
        assert!(add(&series, 2, &INTACT[512..], 0).expect_err("damaged").contains("SHA-256"));
        assert!(add(&series, 3, INTACT, u64::MAX).expect_err("no space").contains("free some space"));
        assert_eq!(series.newest(at(9)), Some(at(1)));
        add(&series, 4, INTACT, 0).expect("added");
        assert_eq!(series.newest(at(9)), Some(at(4)));
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);
    }

    #[test]
    fn backups_of_other_clusters_of_other_members_and_of_a_wrong_clock_stay() {
        let directory = tempfile::tempdir().expect("a directory");
        for (cluster, member, seconds) in [(2, 1, 1), (1, 11, 2), (1, 1, 9_000), (1, 1, 3)] {
            let series = Series::new(directory.path().into(), (ClusterId(cluster), NodeId(member)), 1);
            add(&series, seconds, INTACT, 0).expect("added");
            assert_eq!(series.newest(at(seconds + 1)), Some(at(seconds)));
        }
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 4);
    }
}

//! Flipped bits and truncated files, and the recovery of the nodes that have them.
//!
//! A damaged node may *refuse* to serve: it may end, at its start or later, or never become ready. Only wrong
//! answers count against it, and harm to the other nodes. That excuse ends when the damage is no longer in
//! its files.
//!
//! So that the run can go on, a node that refuses is replaced or repaired if the target knows how. Otherwise
//! it gets its intact files back, but only those that it has not changed since, because it must not forget
//! what it has promised in the meantime. If that does not help, it is abandoned.

use super::cluster::{Cluster, Problem, Readiness};
use super::load::{Effect, Load};
use super::targets::Fault;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use synod_protocols::rng::Rng;
use tempfile::{NamedTempFile, TempPath};

/// Time after which a damaged node that is not ready counts as refusing, unless a recipe sets it.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Unit in which the end of a file is searched for data.
const CHUNK_BYTES: usize = 4096;

/// The damage that a node's data directory has suffered.
#[derive(Default)]
pub struct Damage {
    /// Band of the latest injection.
    pub band: usize,
    /// True if the test no longer waits for the node.
    pub is_abandoned: bool,
    originals: BTreeMap<PathBuf, Original>,
    spots: Vec<Spot>,
}

/// A flipped byte, or the first byte that a truncation has removed.
struct Spot {
    path: PathBuf,
    /// The damaged file, which the node may rename.
    file: File,
    offset: u64,
    /// The damaged value. Bytes beyond the end of a file count as 0.
    byte: u8,
}

impl Spot {
    fn is_present(&self) -> bool {
        let has_byte = |file: &File| {
            let mut byte = [0];
            let is_linked = file.metadata().is_ok_and(|metadata| metadata.nlink() > 0);
            is_linked && file.read_at(&mut byte, self.offset).is_ok() && byte == [self.byte]
        };
        has_byte(&self.file) || File::open(&self.path).is_ok_and(|file| has_byte(&file))
    }
}

/// A file as it was before its damage.
struct Original {
    copy: TempPath,
    /// Modification time of the damaged file.
    damaged_at: SystemTime,
}

impl Damage {
    /// Damages one of the `files` of a stopped node, or about half of them, and describes each change. One
    /// file is less likely to be noticed, and many are more likely to include one that matters. Half of the
    /// time, it prefers large files, which have most of the data.
    ///
    /// # Errors
    /// A file cannot be copied or changed.
    pub fn add(
        &mut self,
        fault: Fault,
        data: &Path,
        files: &[PathBuf],
        rng: &mut Rng,
    ) -> io::Result<Vec<String>> {
        self.forget_changed();
        let hits_many = rng.chance(1, 2);
        let prefers_large = rng.chance(1, 2);
        let mut candidates = Vec::new();
        for name in files {
            let used = used_len(&File::open(data.join(name))?)?;
            candidates.extend((used > 0).then_some((name, used)));
        }
        candidates.sort_by_cached_key(|(_, used)| {
            Reverse(if prefers_large { rng.below(*used) } else { rng.next() })
        });

        let mut changes = Vec::new();
        for (name, used) in candidates {
            let is_hit = changes.is_empty() || hits_many && rng.chance(1, 2);
            if !is_hit {
                continue;
            }
            let path = data.join(name);
            let file = File::options().read(true).write(true).open(&path)?;
            let copy = match self.originals.remove(&path) {
                Some(original) => original.copy,
                None => copy_beside(data, &path)?,
            };
            let offset = rng.below(used);
            let mut byte = [0];
            if fault == Fault::Truncate {
                file.set_len(offset)?;
                changes.push(format!("{} was cut from {used} to {offset} bytes", name.display()));
            } else {
                file.read_exact_at(&mut byte, offset)?;
                byte[0] ^= 1 << rng.below(8);
                file.write_all_at(&byte, offset)?;
                changes.push(format!("{} has a flipped bit in byte {offset}", name.display()));
            }
            self.originals.insert(path.clone(), Original { copy, damaged_at: file.metadata()?.modified()? });
            self.spots.push(Spot { path, file, offset, byte: byte[0] });
        }
        Ok(changes)
    }

    /// Restores the damaged files of a stopped node, except those that it has changed.
    fn undo(&mut self) -> io::Result<()> {
        self.forget_changed();
        for (path, original) in std::mem::take(&mut self.originals) {
            fs::copy(original.copy, &path)?;
            self.spots.retain(|spot| spot.path != path);
        }
        Ok(())
    }

    /// False if all damage was undone, or if the node has overwritten or deleted it.
    fn is_present(&self) -> bool {
        self.spots.iter().any(Spot::is_present)
    }

    fn forget_changed(&mut self) {
        self.originals.retain(|path, original| {
            path.metadata().and_then(|it| it.modified()).is_ok_and(|time| time == original.damaged_at)
        });
    }
}

/// Waits for the damaged nodes, and repairs or abandons those that refuse to serve.
///
/// # Errors
/// An intact node has ended, or a repair has failed.
pub async fn recover(load: &Load<'_>, cluster: &mut Cluster) -> Result<(), Problem> {
    let limit = cluster.target.ready_timeout().unwrap_or(REFUSAL_TIMEOUT);
    for node in 0..cluster.nodes.len() {
        let Some(&Damage { band, is_abandoned: false, .. }) = cluster.damage.get(&node) else { continue };
        let status = match cluster.readiness(node, limit).await? {
            Readiness::Ready => continue,
            Readiness::Ended(status) => Some(status),
            Readiness::Late => None,
        };

        let refusal = if status.is_some() { "ended" } else { "was not ready" };
        load.band(band).effect = Effect::Refused;
        let remedy = if load.plan.target.replace_damaged(cluster, node, status).await? {
            "was replaced"
        } else if repair(cluster, node).await? {
            "was repaired"
        } else if restart_intact(cluster, node).await? {
            "got its intact files back"
        } else {
            "stays out of service"
        };
        let outcome = format!("{} {refusal}, and {remedy}", cluster.nodes[node].name);
        load.note(&outcome);
        load.band(band).detail += &format!("; {outcome}");
        cluster.repairs.push(outcome);
    }
    Ok(())
}

/// Ends the excuse of the running nodes whose damage is gone, so that their crashes count again.
pub fn forget_healed(cluster: &mut Cluster) {
    if !cluster.target.announces_refusal() {
        cluster.damage.retain(|_, damage| damage.is_abandoned || damage.is_present());
    }
}

/// Runs the target's command for repairs. Returns true if the node serves afterwards, and then trusts it.
async fn repair(cluster: &mut Cluster, node: usize) -> Result<bool, Problem> {
    let is_repaired = cluster.repair(node).await? && becomes_ready(cluster, node).await?;
    if is_repaired {
        cluster.damage.remove(&node);
    }
    Ok(is_repaired)
}

/// Restarts a node without its damage. Abandons it, and returns false, if it still does not serve.
async fn restart_intact(cluster: &mut Cluster, node: usize) -> Result<bool, Problem> {
    cluster.kill(node);
    cluster.damage.entry(node).or_default().undo()?;
    cluster.start(node).await?;
    let is_ready = becomes_ready(cluster, node).await?;
    if !is_ready {
        cluster.kill(node);
        cluster.damage.entry(node).or_default().is_abandoned = true;
    } else if !cluster.damage[&node].is_present() {
        cluster.damage.remove(&node);
    }
    Ok(is_ready)
}

async fn becomes_ready(cluster: &mut Cluster, node: usize) -> Result<bool, Problem> {
    Ok(matches!(cluster.readiness(node, cluster.ready_timeout()).await?, Readiness::Ready))
}

/// Returns the files in a data directory that have changed after a time, relative to it and in order. The
/// `scratch` paths are left out.
///
/// # Errors
/// A directory cannot be read.
pub fn written_files(data: &Path, since: SystemTime, scratch: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(data.join(&directory))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let metadata = entry.metadata()?;
            if scratch.iter().any(|scratch| data.join(scratch) == entry.path()) {
                continue;
            } else if metadata.is_dir() {
                pending.push(path);
            } else if metadata.is_file() && metadata.modified()? > since {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the length of a file without the zeros at its end. Logs are often preallocated, and damage to
/// their unused part would test nothing.
fn used_len(file: &File) -> io::Result<u64> {
    const ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
    let mut buffer = ZEROS;
    let mut end = file.metadata()?.len();
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES as u64);
        let chunk = &mut buffer[..(end - start) as usize];
        file.read_exact_at(chunk, start)?;
        if *chunk != ZEROS[..chunk.len()] {
            return Ok(end - chunk.iter().rev().take_while(|byte| **byte == 0).count() as u64);
        }
        end = start;
    }
    Ok(0)
}

/// Copies a file to the parent of a data directory, where the node does not see it.
fn copy_beside(data: &Path, path: &Path) -> io::Result<TempPath> {
    let copy = NamedTempFile::new_in(data.parent().unwrap_or(data))?.into_temp_path();
    fs::copy(path, &copy)?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    /// Returns a directory with the subdirectory `n1`, which has these files.
    fn directory(files: &[(&str, &[u8])]) -> (TempDir, PathBuf) {
        let parent = tempfile::tempdir().expect("a directory");
        let data = parent.path().join("n1");
        for (name, bytes) in files {
            let path = data.join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, bytes).expect("written");
        }
        (parent, data)
    }

    #[test]
    fn damage_hits_the_used_part_of_a_file_and_can_be_undone() {
        let log = [&b"records"[..], &[0; 3 * CHUNK_BYTES]].concat();
        let (_parent, data) = directory(&[("log", &log), ("empty", b"")]);
        let read = || fs::read(data.join("log")).expect("read");
        for seed in 0..20 {
            let mut damage = Damage::default();
            let mut add = |fault| {
                damage.add(fault, &data, &["empty".into(), "log".into()], &mut Rng::new(seed)).expect("done")
            };
            assert_eq!(add(Fault::BitFlip).len(), 1);
            let flipped = read().into_iter().zip(b"records").map(|(new, old)| (new ^ old).count_ones());
            assert_eq!(flipped.sum::<u32>(), 1);
            add(Fault::Truncate);
            assert!(read().len() < b"records".len());
            assert!(damage.is_present());
            damage.undo().expect("restored");
            assert!(!damage.is_present());
            assert_eq!(read(), log);
        }
    }

    #[test]
    fn a_file_that_the_node_has_changed_is_not_restored() {
        let (_parent, data) = directory(&[("vote", b"term 1")]);
        let mut damage = Damage::default();
        damage.add(Fault::BitFlip, &data, &["vote".into()], &mut Rng::new(1)).expect("done");
        fs::write(data.join("vote"), "term 2").expect("written");
        let later = SystemTime::now() + Duration::from_secs(1);
        File::open(data.join("vote")).and_then(|file| file.set_modified(later)).expect("set");
        damage.undo().expect("done");
        assert_eq!(fs::read(data.join("vote")).expect("read"), b"term 2");
    }

    #[test]
    fn damage_is_present_until_it_is_overwritten_or_deleted() {
        for fault in [Fault::BitFlip, Fault::Truncate] {
            let (_parent, data) = directory(&[("log", b"records")]);
            let mut damage = Damage::default();
            damage.add(fault, &data, &["log".into()], &mut Rng::new(1)).expect("done");
            fs::rename(data.join("log"), data.join("old")).expect("renamed");
            assert!(damage.is_present());
            let damaged = fs::read(data.join("old")).expect("read");
            fs::write(data.join("old"), "records").expect("written");
            assert!(!damage.is_present());
            fs::write(data.join("old"), damaged)
                .and_then(|()| fs::remove_file(data.join("old")))
                .expect("done");
            assert!(!damage.is_present());
        }
    }

    #[test]
    fn scratch_files_and_those_of_the_initialisation_are_spared() {
        let (_parent, data) = directory(&[("config", b"x"), ("log/1", b"x"), ("tmp/1", b"x")]);
        let since = SystemTime::UNIX_EPOCH + Duration::from_secs(1);
        File::open(data.join("config")).and_then(|file| file.set_modified(since)).expect("set");
        assert_eq!(written_files(&data, since, &["./tmp".into()]).expect("listed"), [Path::new("log/1")]);
    }
}

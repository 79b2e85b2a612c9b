//! Kinds of damage, and kinds of files.

use super::files;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use synod_protocols::Rng;

const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    FlippedBit,
    ZeroedSector,
    MisplacedSector,
    Truncated,
    Missing,
    /// Two files of one kind have each other's contents.
    Swapped,
    /// An earlier file of this member.
    Stale,
    /// A file of another member.
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Table,
    Values,
    Root,
    Log,
    WeakLog,
    KeyspaceList,
    /// The files `IDENTITY` and `KEY`.
    Identity,
}

impl Target {
    pub(super) const ALL: [Target; 7] =
        [Self::Table, Self::Values, Self::Root, Self::Log, Self::WeakLog, Self::KeyspaceList, Self::Identity];

    fn files(self, data_dir: &Path) -> Vec<PathBuf> {
        match self {
            Target::Table => files(&data_dir.join("state"), &[".table"]),
            Target::Values => files(&data_dir.join("state"), &[".values"]),
            Target::Root => files(&data_dir.join("state"), &["root-a", "root-b"]),
            Target::Log => files(&data_dir.join("log"), &[".log"]),
            Target::WeakLog => files(&data_dir.join("keyspaces"), &[""])
                .iter()
                .flat_map(|log| files(log, &[".log"]))
                .collect(),
            Target::KeyspaceList => files(data_dir, &["KEYSPACES"]),
            Target::Identity => files(data_dir, &["IDENTITY", "KEY"]),
        }
    }
}

impl Fault {
    pub(super) const ALL: [Fault; 8] = [
        Self::FlippedBit,
        Self::ZeroedSector,
        Self::MisplacedSector,
        Self::Truncated,
        Self::Missing,
        Self::Swapped,
        Self::Stale,
        Self::Foreign,
    ];

    /// Damages a file of `data_dir` in place. Stale and foreign files come from the directory `source`.
    /// Returns true if any byte has changed. Fails if a running member has removed the file meanwhile.
    pub(super) fn inject(
        self,
        target: Target,
        data_dir: &Path,
        source: &Path,
        rng: &mut Rng,
    ) -> io::Result<bool> {
        let mut paths = target.files(data_dir);
        let path = take(&mut paths, rng)?;
        let before = fs::read(&path)?;
        let file = fs::File::options().write(true).open(&path)?;
        // Log segments end with unused zeros.
        let used = before.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::UnexpectedEof)? + 1;
        let at = rng.below(used as u64) as usize;
        let sector = &before[at..used.min(at + SECTOR_BYTES)];
        match self {
            Fault::FlippedBit => file.write_all_at(&[before[at] ^ 1 << rng.below(8)], at as u64)?,
            Fault::ZeroedSector => file.write_all_at(&vec![0; sector.len()], at as u64)?,
            Fault::MisplacedSector => file.write_all_at(&before[..sector.len()], at as u64)?,
            Fault::Truncated => file.set_len(at as u64)?,
            Fault::Missing => fs::remove_file(&path)?,
            Fault::Swapped => {
                let other = take(&mut paths, rng)?;
                fs::write(&path, fs::read(&other)?)?;
                fs::write(other, &before)?;
            }
            Fault::Stale | Fault::Foreign => {
                let namesake = fs::read(source.join(path.strip_prefix(data_dir).expect("it is inside")));
                fs::write(&path, namesake.or_else(|_| fs::read(take(&mut target.files(source), rng)?))?)?;
            }
        }
        println!("  {self:?} at byte {at} of {used} in {}", path.display());
        Ok(fs::read(path).ok() != Some(before))
    }
}

/// Removes a random path from a list.
fn take(paths: &mut Vec<PathBuf>, rng: &mut Rng) -> io::Result<PathBuf> {
    if paths.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(paths.remove(rng.below(paths.len() as u64) as usize))
}

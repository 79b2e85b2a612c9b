//! The changes that etcd makes to its data directory when it starts, and on which its runbooks rely.

use super::{adoption, etcd_wal, recover};
use crate::config::Config;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use synod_runtime::Error;
use synod_service::backup::RevisionBump;
use synod_storage::{create_private, has_etcd_data, hold, lock, replacement, sync_directory, write_identity};

/// A file that exists if the member's last start had `--force-new-cluster`.
const FORCED: &str = "FORCED";

/// Contents of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirectory {
    /// No data.
    Blank,
    /// Data of a member.
    Synod,
    /// The result of `etcdutl snapshot restore`, on which etcd has not run.
    Restored,
    /// Other data of etcd, which must be imported from a snapshot.
    Etcd,
    /// Such data beside that of a member.
    Mixed,
}

impl DataDirectory {
    /// Inspects a directory without changing it.
    pub fn at(path: &Path) -> DataDirectory {
        match (path.join("IDENTITY").exists(), has_etcd_data(path)) {
            _ if replacement::is_pending(path) => DataDirectory::Synod,
            (_, true) if etcd_wal::read_restored(path).is_some() => DataDirectory::Restored,
            (true, true) => DataDirectory::Mixed,
            (false, true) => DataDirectory::Etcd,
            (true, false) => DataDirectory::Synod,
            (false, false) => DataDirectory::Blank,
        }
    }
}

/// Prepares the data directory for a start in the place of etcd. Adopts a [restored](DataDirectory::Restored)
/// directory, which waits for the other members, and accepts a new name for the member.
///
/// `force_new_cluster` [recovers](recover()) the member as a cluster of one, unless its last start had that
/// option too. Otherwise a forgotten option would split the cluster at the next restart.
///
/// # Errors
/// The configuration is invalid, or the directory cannot be used or converted.
pub fn prepare_as_etcd(config: &mut Config, force_new_cluster: bool) -> Result<(), Error> {
    config.validate().map_err(Error::Config)?;
    let path = &config.data_dir.clone();
    if matches!(DataDirectory::at(path), DataDirectory::Etcd | DataDirectory::Mixed) {
        // The start refuses it.
        return Ok(());
    }
    create_private(path).map_err(unwritable(path))?;

    let was_restored = maybe_adopt(config, force_new_cluster)?;
    if !was_restored && path.join("IDENTITY").exists() {
        maybe_rename(config)?;
        if force_new_cluster {
            recover_once(path)?;
        }
    }

    // A crash before this step repeats the recovery, which is harmless because the member has not run.
    let lock = lock(path)?;
    replacement::complete(path, &lock).map_err(unwritable(path))?;
    set_forced(path, force_new_cluster).map_err(unwritable(path))
}

/// Returns true if the directory was a restored one.
fn maybe_adopt(config: &mut Config, is_alone: bool) -> Result<bool, Error> {
    let path = &config.data_dir.clone();
    let lock = lock(path)?;
    replacement::complete(path, &lock).map_err(unwritable(path))?;
    let Some(mut cluster) = etcd_wal::read_restored(path) else { return Ok(false) };
    cluster.members.retain(|member| !is_alone || member.name == cluster.name);

    // Some runbooks exchange only `member`, and leave the rest of the old directory.
    replacement::set_aside(path, &lock).map_err(unwritable(path))?;
    adoption::adopt(config, cluster)?;
    tracing::info!("has adopted the restored data. The original stays in {}/replaced-*", path.display());
    Ok(true)
}

fn maybe_rename(config: &Config) -> Result<(), Error> {
    let path = &config.data_dir;
    let (_lock, mut identity) = hold(path)?;
    let Some(old) = identity.record().filter(|record| record.name != config.name) else { return Ok(()) };
    tracing::warn!("the member {} in {} is now called {}", old.name, path.display(), config.name);
    identity.rename(&config.name);
    write_identity(path, &identity).map_err(unwritable(path))
}

fn recover_once(path: &Path) -> Result<(), Error> {
    if path.join(FORCED).try_exists().map_err(unwritable(path))? {
        tracing::warn!(
            "force-new-cluster is ignored, because the last start had it too: remove it. To recover again, \
             start the member once without it"
        );
        return Ok(());
    }
    recover(path, &path.join(replacement::READY), Some(RevisionBump::default()), |remains| {
        remains.losses.iter().chain(&remains.incomplete).for_each(|line| tracing::warn!("{line}"));
        tracing::warn!(
            "force-new-cluster: continues as the only member, at revision {}. Later writes that only other \
             members have are lost. The old data stays in {}/replaced-*",
            remains.revision,
            path.display()
        );
        true
    })
    .map(drop)
}

fn set_forced(path: &Path, is_forced: bool) -> io::Result<()> {
    let file = path.join(FORCED);
    match (file.try_exists()?, is_forced) {
        (false, true) => File::create(file)?.sync_all()?,
        (true, false) => fs::remove_file(file)?,
        _ => {}
    }
    sync_directory(path)
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Directory {
        path: path.to_owned(),
        why: format!("cannot be created or written ({error}): check its permissions and its free space"),
    }
}

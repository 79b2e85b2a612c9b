//! Logs of weak keyspaces in the data directory of a new cluster's only member, before its first start.

use crate::weak_files::{LIST, LOGS, aside, if_present, write_list};
use std::fmt::Display;
use std::fs;
use std::path::Path;
use synod_keyspaces::weak::WeakLog;
use synod_keyspaces::weak::host::BegunKeyspaces;
use synod_keyspaces::{Keyspace, Registry};
use synod_protocols::NodeId;
use synod_protocols::weak::Contents;
use synod_replica::ClusterId;
use synod_runtime::Error;
use synod_runtime::keys::random_number;
use synod_storage::{FileDisk, sync_directory};

/// Writes the log of a complete replica into a data directory, durably. All `members` get the same contents.
pub(super) fn create_log(
    data_dir: &Path,
    (cluster, member): (ClusterId, NodeId),
    members: &[NodeId],
    space: &Keyspace,
    contents: Contents,
) -> Result<(), Error> {
    let logs = data_dir.join(LOGS);
    let directory = logs.join(space.id.0.to_string());
    let failed = |why: &dyn Display| Error::Directory {
        path: directory.clone(),
        why: format!("the log of the keyspace `{}` cannot be written: {why}", space.name),
    };
    fs::create_dir_all(&directory).map_err(|error| failed(&error))?;
    let log = WeakLog::new(cluster, space, member);
    let created = log.create(contents, members, random_number()?, &mut FileDisk::open(directory.clone()));
    let incarnation = created.map_err(|error| failed(&error))?;
    let note = || {
        sync_directory(&directory)?;
        sync_directory(&logs)?;
        let earlier = if_present(fs::read(data_dir.join(LIST)))?.and_then(|it| BegunKeyspaces::parse(&it));
        write_list(data_dir, &earlier.unwrap_or_default().with(space.id, incarnation).to_text())
    };
    note().map_err(|error| failed(&error))
}

/// Replaces the logs in a copied data directory by those of a cluster with this member alone.
///
/// Returns a sentence for each incomplete replica.
pub(super) fn recover_logs(
    data_dir: &Path,
    (cluster, member): (ClusterId, NodeId),
    registry: &Registry,
) -> Result<Vec<String>, Error> {
    let old = data_dir.join("keyspaces.old");
    let failed = |why: &dyn Display| Error::Directory {
        path: data_dir.to_owned(),
        why: format!("the logs of its keyspaces cannot be recovered: {why}"),
    };
    if_present(fs::rename(data_dir.join(LOGS), &old)).map_err(|error| failed(&error))?;
    if_present(fs::remove_file(data_dir.join(LIST))).map_err(|error| failed(&error))?;
    let mut incomplete = Vec::new();
    for space in registry.keyspaces().filter(|space| !space.model.is_on_log()) {
        let directory = old.join(space.id.0.to_string());
        // The log of an incomplete repair lacks the records behind the damage.
        let directory = Some(aside(&directory)).filter(|aside| aside.exists()).unwrap_or(directory);
        fs::create_dir_all(&directory).map_err(|error| failed(&error))?;
        let salvaged = WeakLog::new(cluster, space, member).salvage(&mut FileDisk::open(directory));
        let (contents, why) = salvaged.map_err(|error| failed(&format!("`{}`: {error}", space.name)))?;
        incomplete.extend(why.map(|why| {
            format!(
                "The keyspace {} is incomplete, because {why}. It keeps {} objects. Prefer a member that has \
                 all of it.",
                space.name,
                contents.objects.len()
            )
        }));
        create_log(data_dir, (cluster, member), &[member], space, contents)?;
    }
    if_present(fs::remove_dir_all(&old)).map_err(|error| failed(&error))?;
    Ok(incomplete)
}

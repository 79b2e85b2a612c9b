//! Converts a data directory that `etcdutl snapshot restore` has written.
//!
//! That command runs on every machine, so no member can prepare the directories of the others. They bootstrap
//! like a new cluster, and compare digests of their databases. Then each builds its own state. The states are
//! equal, because a restore is a function of the data and of the charter.

use super::bolt::Database;
use super::draft::skip;
use super::etcd::{compacted, import_into};
use super::etcd_wal::RestoredCluster;
use super::format::{BUCKET, EXPORT_BUCKET, Header, KEYSPACES_BUCKET, OwnParts, another_version};
use super::new_cluster::NewDirectory;
use super::restore;
use super::restore::Scope;
use crate::config::Config;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::num::NonZeroU64;
use std::time::Duration;
use synod_replica::LogProtocol;
use synod_replica::identity::{Digits, Origin};
use synod_runtime::Error;
use synod_runtime::runtime::bootstrap_restored;
use synod_service::Machine;
use synod_service::backup::{self, RevisionBump, Skip};
use synod_storage::{Directory, Owner, replacement};

/// The buckets that a restore reads completely. The others differ between releases of `etcdutl`.
const DATA_BUCKETS: [&str; 8] =
    ["auth", "authRoles", "authUsers", "key", "lease", BUCKET, KEYSPACES_BUCKET, EXPORT_BUCKET];

/// Summary of a restored database.
struct Contents {
    digest: Digits,
    /// Present if Synod has written the snapshot.
    header: Option<Header>,
    /// The revision, including that of `--bump-revision`.
    revision: u64,
    /// True if `--bump-revision` has raised the revision.
    is_bumped: bool,
}

/// Waits for the other members, and commits the [`replacement`] of the restored data.
pub(super) fn adopt(config: &mut Config, cluster: RestoredCluster) -> Result<(), Error> {
    let file = config.data_dir.join("member/snap/db");
    let bad = |why: String| Error::Snapshot { path: file.clone(), why };
    let unreadable = |error| bad(format!("cannot be read: {error}"));
    let input = File::open(&file).map_err(unreadable)?;
    let bytes = input.metadata().map_err(unreadable)?.len();
    let Contents { digest, header, revision, is_bumped } =
        summarize(&input, bytes, cluster.id).map_err(bad)?;
    if let Some(saved) = header.as_ref().map(|header| &header.charter.protocol)
        && *saved != config.protocol
    {
        return Err(bad(format!("comes from a cluster with another protocol: set SYNOD_PROTOCOL={saved}")));
    }

    use_members(config, cluster);
    config.validate().map_err(Error::Config)?;
    let protocol = LogProtocol::named(&config.protocol).expect("the configuration is valid");
    tracing::info!("restores revision {revision} from {}", file.display());
    let (new, clock) = bootstrap(config, digest)?;

    let Some(header) = header else {
        let store = import_into(&new, &file, (&input, bytes), i64::MAX, Scope::Everything)?;
        let mut machine = Machine::open(store.into_map()).map_err(|error| new.failed(error.to_string()))?;
        let bump = (!is_bumped).then(RevisionBump::default);
        let identity = backup::restore_etcd(protocol, &mut machine, new.cluster(), Skip { clock, bump })
            .map_err(|error| new.failed(error.to_string()))?;
        return new.finish(machine, &[], &identity);
    };
    if header.is_stale {
        tracing::warn!("the snapshot was saved without a quorum, so it may lack acknowledged writes");
    }
    // `etcdutl` has raised only etcd's revision. This raises the counters of all APIs.
    let by = NonZeroU64::new(revision.saturating_sub(header.revision));
    let bump = Some(by.map(RevisionBump::By).unwrap_or_default());
    let skip = Skip { clock, bump };
    let built =
        restore::build(new, protocol, &file, (&input, bytes), header, skip, restore::Scope::Everything)?;
    built.left.iter().for_each(|line| tracing::warn!("{line}"));
    Ok(())
}

/// As in etcd, the options of the restore decide about the members. kubeadm's manifests each have another
/// list, and would result in several clusters.
fn use_members(config: &mut Config, cluster: RestoredCluster) {
    let mut own = config.me().expect("the configuration is valid").clone();
    let mut members = cluster.members;
    let at = members.iter().position(|member| member.name == cluster.name).expect("the log has its member");
    // A restore without options describes one member at localhost, which no other could join.
    if members.len() > 1 {
        own.name = cluster.name;
        own.peers.clone_from(&members[at].peers);
    } else if config.known().count() > 1 {
        tracing::warn!("this member starts alone, because --initial-cluster of the restore had no others");
    }
    config.name.clone_from(&own.name);
    members[at] = own;
    config.members = members;
    config.join.clear();
    config.token = None;
}

/// Returns this member's new directory, and the time of the restore.
fn bootstrap(config: &Config, digest: Digits) -> Result<(NewDirectory, Duration), Error> {
    let Config { cluster, protocol, name, data_dir, .. } = config;
    let owner = Owner { cluster, protocol, member: name, has_started: false };
    let blank = Directory::open(&data_dir.join(replacement::BOOTSTRAP), owner)?;
    let own = Origin { digest, time_us: skip(None)?.clock.as_micros() as u64 };
    let identity = bootstrap_restored(&config.to_runtime(), &blank, config.advertised_client_address(), own)?;

    let agreed = identity.charter.origin.filter(|origin| origin.digest == digest && identity.is_founder());
    let agreed = agreed.ok_or_else(|| Error::Directory {
        path: data_dir.clone(),
        why: "the other members began with other data: restore all of them again".to_owned(),
    })?;
    let new = NewDirectory::begin_as(&data_dir.join(replacement::READY), identity, blank.key())?;
    Ok((new, Duration::from_micros(agreed.time_us)))
}

/// Reads the whole database. Error messages begin with a verb: their subject is the file.
fn summarize(input: &File, bytes: u64, cluster: u64) -> Result<Contents, String> {
    let broken = |why: String| another_version(&why);
    let mut database = Database::open(input, bytes).map_err(broken)?;
    let compacted = compacted(&mut database.bucket(b"meta").map_err(broken)?).map_err(broken)?;
    let compacted = compacted.unwrap_or_default().unsigned_abs();

    let mut hash = Sha256::new().chain_update(cluster.to_be_bytes()).chain_update(compacted.to_be_bytes());
    let mut has_header = false;
    let mut last_change = 0;
    let mut last_bump = 0;
    for name in DATA_BUCKETS {
        let mut pairs = database.bucket(name.as_bytes()).map_err(broken)?;
        while let Some(pair) = pairs.next_pair().map_err(broken)? {
            for part in [name.as_bytes(), &pair.key[..], &pair.value[..]] {
                hash.update((part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            has_header |= name == BUCKET;
            if let Some(revision) = pair.key.first_chunk().filter(|_| name == "key") {
                let last = if pair.value.is_empty() { &mut last_bump } else { &mut last_change };
                *last = u64::from_be_bytes(*revision);
            }
        }
    }
    // A compaction may have removed the last changes.
    if compacted > last_bump {
        last_change = last_change.max(compacted);
    }

    let mut header = if has_header { Some(OwnParts::open(&mut database)?.0) } else { None };
    if header.take_if(|header| header.revision < last_change).is_some() {
        tracing::warn!("restores only etcd's data, because etcd has changed it since Synod saved the rest");
    }
    Ok(Contents {
        digest: Digits(hash.finalize().into()),
        header,
        revision: last_change.max(last_bump),
        is_bumped: last_bump > last_change,
    })
}

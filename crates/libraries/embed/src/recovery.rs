//! Disaster recovery: a new cluster from a backup, or from the data directory of one survivor.

use crate::machine::Machine;
use crate::{Config, Epoch, Error, Index, NodeId, StateMachine};
use bytes::Bytes;
use std::path::Path;
use std::time::SystemTime;
use synod_replica::identity::{Admission, Charter, Identity, LogState, MemberRecord};
use synod_replica::{ClusterId, LogProtocol, ReplicaConfig, salvage};
use synod_runtime::config::{Config as RuntimeConfig, MemberAddress};
use synod_runtime::draft::Draft;
use synod_runtime::keys;
use synod_storage::{FileDisk, create_private, hold};
use tokio::sync::broadcast;

/// Minimum number of log indexes that a new cluster skips, in case that the wall clock is behind.
const INDEX_GAP_MIN: u64 = 1 << 32;

/// Result of [`recover`]. Among several survivors, use the one with the highest term, and then the highest
/// index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// Term of the survivor's last entry.
    pub term: Epoch,
    /// Index of that entry.
    pub index: Index,
    /// Descriptions of the damaged parts of its log.
    pub losses: Vec<String>,
}

/// Creates the data directory of a new cluster from a file of [`Handle::backup`](crate::Handle::backup), and
/// returns the backup's last log index.
///
/// `config` and `machine` are those for [`Replica::start`](crate::Replica::start). The configuration must
/// list one member, and a directory that does not exist. Other members join afterwards. The members of the
/// old cluster and of the new one refuse each other.
///
/// # Errors
/// The configuration is invalid, the file is no intact backup that this program can read, or the directory
/// cannot be written. It is not created then.
pub fn restore<M: StateMachine>(backup: &Path, config: &Config, machine: M) -> Result<Index, Error> {
    let config = of_one_member(config)?;
    let draft = Draft::begin(&config.data_dir)?;
    create_private(draft.path()).map_err(draft.failed("cannot be created"))?;
    let mut machine =
        open(&draft, machine).map_err(|why| Error::Directory { path: config.data_dir.clone(), why })?;
    let unusable =
        |why| Error::Snapshot { path: backup.to_owned(), why: format!("cannot be restored: {why}") };
    let index = machine.load_backup(backup).map_err(unusable)?;
    finish(draft, config, machine, index)?;
    Ok(index)
}

/// Like [`restore`], from the data directory of a stopped member, after its cluster has lost the majority.
///
/// The survivor's whole log is applied. **Commands that only the lost members had stored are lost**, even if
/// they were acknowledged. The directory `survivor` is not changed.
///
/// # Errors
/// As [`restore`]. Also if the survivor still runs, has another cluster name, or is too damaged.
pub fn recover<M: StateMachine>(survivor: &Path, config: &Config, machine: M) -> Result<Recovered, Error> {
    let config = of_one_member(config)?;
    let refused = |why: String| Error::Directory { path: survivor.to_owned(), why };
    let (_lock, old) = hold(survivor)?;
    let Charter { name, protocol, .. } = &old.charter;
    if *name != config.cluster {
        return Err(refused(format!(
            "it belongs to cluster {name}, not to {}: check the path",
            config.cluster
        )));
    }
    let unknown = || refused(format!("its protocol {protocol:?} is unknown: use a newer release of Synod"));
    let protocol = LogProtocol::named(protocol).ok_or_else(unknown)?;

    let draft = Draft::copy_of(survivor, &config.data_dir)?;
    let machine = open(&draft, machine).map_err(refused)?;
    let mut log = FileDisk::open(draft.path().join("log"));
    let salvaged =
        salvage(protocol, ReplicaConfig::for_salvage(&old), &mut log, machine, Bytes::new(), |_, _| Ok(()))
            .map_err(|why| refused(format!("{why}. Try another survivor, or restore a backup")))?;
    drop(log);

    let (index, term) = salvaged.last;
    finish(draft, config, salvaged.machine, index)?;
    Ok(Recovered { term, index, losses: salvaged.losses })
}

fn of_one_member(config: &Config) -> Result<RuntimeConfig, Error> {
    if config.members.len() != 1 || !config.join.is_empty() {
        let why =
            "members: the new cluster begins with one member: list only this one, and add the others later";
        return Err(Error::Config(vec![why.to_owned()]));
    }
    config.to_runtime()
}

fn open<M: StateMachine>(draft: &Draft, machine: M) -> Result<Machine<M>, String> {
    Machine::open(&draft.path().join("state"), machine, broadcast::Sender::new(1), |_, _| {})
        .map_err(|error| error.to_string())
}

/// Completes the directory of the only member. The state covers the old log up to `last`.
fn finish<M: StateMachine>(
    draft: Draft,
    config: RuntimeConfig,
    machine: Machine<M>,
    last: Index,
) -> Result<(), Error> {
    // Programs use indexes as ids and fencing tokens, so those of the lost history must not repeat. No log
    // keeps up with the microseconds of the clock, which also separates two restores of one backup.
    let clock = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as u64);
    machine
        .bootstrap(Index(clock.max(last.0 + INDEX_GAP_MIN)))
        .map_err(|error| Error::Directory { path: config.data_dir.clone(), why: error.to_string() })?;

    let MemberAddress { name, peers, clients } = config.members[0].clone();
    // Later members are named after their ids, so a survivor named `n3` must not leave that id free.
    let number = name.strip_prefix('n').and_then(|number| number.parse::<u16>().ok());
    let member = NodeId(number.unwrap_or(1).max(1).into());
    let record = MemberRecord {
        name,
        peers,
        clients,
        other_urls: Vec::new(),
        admission: Admission::Key(draft.create_key()?.public()),
    };
    let id = keys::random().map_err(|error| Error::System { what: "random numbers", error })?;
    let charter = Charter {
        cluster: ClusterId::from_random(id),
        name: config.cluster,
        protocol: config.protocol,
        founders: vec![(member, record)],
        origin: None,
    };
    draft.finish(&Identity { charter, member, members: Vec::new(), log: LogState::Salvaged })
}

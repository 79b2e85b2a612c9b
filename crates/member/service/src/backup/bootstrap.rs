//! Clusters that continue with the data of a lost cluster.
//!
//! Each function stores the new state, and begins to make it durable with the ticket [`Salvaged::TICKET`].
//! When that is complete, the host gives the directory an empty log and the returned identity. After an error
//! it must drop the state. Every further founder in the charter gets a copy of the state.

use super::inherited_key;
use super::lost_history::{Skip, skip_cluster_ids};
use crate::Machine;
use crate::member::transactions::registration;
use synod_auth::Issuer;
use synod_keyspaces::processes::{OfflineError, Unfinished, coordinator_of};
use synod_keyspaces::{GroupId, GroupKey, Keyspaces, PendingRecovery, Predecessor, Secret};
use synod_protocols::NodeId;
use synod_protocols::log::Index;
use synod_replica::identity::{Admission, Charter, Digits, Identity, LogState, MemberRecord};
use synod_replica::map::MapError;
use synod_replica::metadata::{LogStart, Metadata};
use synod_replica::model::ModelError;
use synod_replica::{
    ClusterId, Disk, LogProtocol, ReplicaConfig, Salvage, Salvaged, StartError, StateMachine, Stored,
    Versions, WallTime, bootstrap_alone, bootstrap_together, skip_member_ids,
};

/// Id of the first member of a restored cluster.
pub const FIRST_MEMBER: NodeId = NodeId(1);

/// A cluster that is to be restored.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Random id. Members, databases and other clusters then do not take it for the old cluster.
    pub id: ClusterId,
    /// Name of the cluster.
    pub name: String,
    /// Name, addresses and key of each initial member. At least one.
    pub members: Vec<MemberRecord>,
}

/// The parts of the old cluster that a recovery does without.
#[derive(Clone, Debug, Default)]
pub struct Omitted {
    /// The first log entry to drop, for example because applying it panics. All later ones are dropped too.
    pub entries_from: Option<Index>,
    /// Other groups that are lost for good, so that the recovery does not wait for them.
    pub groups: Vec<GroupId>,
}

/// Reason why a cluster cannot be restored or recovered.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The state cannot be read or written.
    #[error(transparent)]
    State(#[from] ModelError),
    /// The etcd store cannot be changed.
    #[error(transparent)]
    Store(#[from] synod_etcd::Error<MapError>),
    /// Transactions and sagas cannot be separated from the old cluster.
    #[error(transparent)]
    Processes(#[from] OfflineError),
    /// The bump would bring this revision too close to an overflow.
    #[error("the revision {0} is too high to be raised that far")]
    RevisionTooHigh(u64),
    /// The member has no data to recover.
    #[error("neither the state nor the log contains data")]
    Blank,
    /// The member's group was recovered before, from other data.
    #[error("the member is fenced, because its group was already recovered without it")]
    Fenced,
    /// The recovery cannot do without this group.
    #[error("a recovery cannot leave out {0}: name only other groups than the first and the member's own")]
    NeedsGroup(GroupId),
    /// The member's identity lacks its own record.
    #[error("it does not contain the member's address")]
    NoAddress,
    /// The member's log cannot be applied.
    #[error(transparent)]
    Log(StartError),
}

/// Bootstraps a cluster from a backup of the cluster `old`. Returns the identity of its first member, and the
/// unfinished work of the old cluster.
///
/// `machine` has the contents of the backup, and `metadata` its log position. `highest` is the highest member
/// id that its causal and eventual keyspaces know. They may have heard of a new member before the log. The
/// cluster's secret is combined with `salt`, so that the holders of the backup cannot sign logins. Its
/// participants are [inactive](registration::are_inactive), because the old cluster may still use them.
///
/// # Errors
/// [`BootstrapError`].
pub fn restore(
    protocol: LogProtocol,
    machine: &mut Machine,
    (old, mut metadata): (&Charter, Metadata),
    highest: NodeId,
    (new, Secret(salt)): (NewCluster, Secret),
    skip: Skip,
) -> Result<(Identity, Unfinished), BootstrapError> {
    machine.reset_checksum()?;
    machine.models_mut().consul.recount_catalog()?;
    machine.commit(Stored { replicated: metadata.encode(), own: LogStart::default().encode() })?;
    let (mut unfinished, applied) = machine.detach(old.cluster, FIRST_MEMBER, metadata.applied)?;
    metadata.applied = applied;
    unfinished.sagas = skip.suspend_sagas(machine, old, &mut metadata)?;
    let mut position = Default::default();
    while let Some(next) = machine.keyspaces_mut().absorb_export(position)? {
        machine.commit(Stored { replicated: metadata.encode(), own: LogStart::default().encode() })?;
        position = next;
    }
    if let Some(Secret(old)) = machine.registry().secret() {
        machine.keyspaces_mut().replace_secret(Secret([old[0] ^ salt[0], old[1] ^ salt[1]]));
    }
    machine.keyspaces_mut().replace_descriptions(registration::deactivated);
    skip.numbers(machine, FIRST_MEMBER, &mut metadata)?;
    skip.revisions(machine, &metadata)?;
    let [only] = &new.members[..] else {
        bootstrap_together(machine, metadata)?;
        // Such a membership cannot reserve ids, so the founders begin after those that are used.
        return Ok((first_member(protocol, NodeId(highest.0.saturating_add(1)), new), unfinished));
    };
    skip_member_ids(protocol, &mut metadata, &old.founders(), highest.max(FIRST_MEMBER));
    bootstrap_alone(protocol, machine, metadata, &old.founders(), (FIRST_MEMBER, only.to_context()))?;
    Ok((first_member(protocol, FIRST_MEMBER, new), unfinished))
}

/// Bootstraps a cluster from a store that was imported from etcd. Returns the identity of its first member.
///
/// # Errors
/// [`BootstrapError`].
pub fn restore_etcd(
    protocol: LogProtocol,
    machine: &mut Machine,
    new: NewCluster,
    skip: Skip,
) -> Result<Identity, BootstrapError> {
    machine.reset_checksum()?;
    // The state counts as the first entry of the new cluster's log.
    let metadata = Metadata { applied: Index(1), ..Metadata::empty(Versions::SUPPORTED.newest) };
    // ZooKeeper's tree had no history in etcd, however old the store is.
    let time = WallTime(u64::try_from(skip.clock.as_millis()).unwrap_or(u64::MAX));
    skip.revisions(machine, &Metadata { time, ..metadata.clone() })?;
    bootstrap_together(machine, metadata)?;
    Ok(first_member(protocol, FIRST_MEMBER, new))
}

/// Bootstraps a cluster from the state and the whole log of the stopped member `old`, see [`Salvage`]. The
/// cluster and the member keep their ids. The log is not changed.
///
/// `key` is the key of the new directory, so that the old members refuse it. The new `secret` ends all
/// tokens, because a token may stand for writes or a user that are lost. `versions` are those of the release.
///
/// One of several groups serves only after it has reconciled with the others, which its member does by
/// itself.
///
/// # Errors
/// [`BootstrapError`].
pub fn recover(
    protocol: LogProtocol,
    (machine, log): (Machine, &mut dyn Disk),
    old: &Identity,
    (key, secret): (Digits, Secret),
    skip: Skip,
    omitted: &Omitted,
    versions: Versions,
) -> Result<(Identity, Salvaged<Machine>), BootstrapError> {
    let record = old.record().ok_or(BootstrapError::NoAddress)?;
    let member = MemberRecord { admission: Admission::Key(key), ..record.clone() };
    let mut config = ReplicaConfig::for_salvage(old);
    config.limits.versions = versions;
    let salvage = Salvage::begin(protocol, config, log, machine, omitted.entries_from);
    let salvaged = salvage.and_then(|salvage| {
        let intact_until = salvage.machine().keyspaces().intact_until();
        salvage.finish(member.to_context(), |machine, metadata| {
            skip.suspend_sagas(machine, &old.charter, metadata)?;
            let skipped = skip.numbers(machine, old.member, metadata)?;
            // Patroni takes a member with the same cluster id and a lower term for a stale one.
            metadata.epoch = protocol.later_epoch(metadata.epoch, skip.clock.as_secs());
            skip_cluster_ids(protocol, metadata, &old.charter.founders(), skipped);
            machine.keyspaces_mut().withhold_lost_aborts(coordinator_of(old.charter.cluster), skipped)?;
            let pending = PendingRecovery { intact_until, without: omitted.groups.clone() };
            succeed_group(machine.keyspaces_mut(), old.charter.cluster, secret, pending)?;
            if let Some(key) = inherited_key(machine, old.charter.cluster, metadata.version) {
                machine.store_mut().inherit_key(key);
            }
            machine.keyspaces_mut().replace_secret(secret);
            Ok(skip.revisions(machine, metadata)?)
        })
    });
    let salvaged = salvaged.map_err(|error| match error {
        StartError::Blank => BootstrapError::Blank,
        other => BootstrapError::Log(other),
    })?;
    let new = NewCluster { id: old.charter.cluster, name: old.charter.name.clone(), members: vec![member] };
    Ok((first_member(protocol, old.member, new), salvaged))
}

/// Lets the old key of a group sign the one that the new secret yields, so that the other groups accept it.
fn succeed_group(
    state: &mut Keyspaces,
    cluster: ClusterId,
    secret: Secret,
    pending: PendingRecovery,
) -> Result<(), BootstrapError> {
    let Some((membership, old)) = state.membership().zip(state.registry().secret()) else { return Ok(()) };
    if state.recovery().is_retired {
        return Err(BootstrapError::Fenced);
    }
    if let Some(needed) = pending.without.iter().find(|id| [GroupId::FIRST, membership.own].contains(id)) {
        return Err(BootstrapError::NeedsGroup(*needed));
    }

    let old = Issuer::new(old.0, cluster.0);
    let key = GroupKey(Issuer::new(secret.0, cluster.0).public());
    let signature = old.sign_successor(key.0).to_vec().into();
    Ok(state.begin_recovery(Predecessor { key: GroupKey(old.public()), signature }, key, pending)?)
}

/// Returns the identity of the first founder. The ids of the others follow its own.
fn first_member(protocol: LogProtocol, member: NodeId, new: NewCluster) -> Identity {
    let protocol = protocol.name().to_owned();
    let founders = (member.0..).map(NodeId).zip(new.members).collect();
    let charter = Charter { cluster: new.id, name: new.name, protocol, founders, origin: None };
    Identity { charter, member, members: Vec::new(), log: LogState::Salvaged }
}

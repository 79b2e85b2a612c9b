//! The operator's drills for disasters: backups, restores and recoveries, with the server's
//! [decisions](synod_service::backup).
//!
//! Each drill assumes that the cluster is lost at this moment. It bootstraps a cluster of one member on a
//! spare machine, from the last backup or from a copy of a member's files. The old cluster does not notice
//! that, so a run has many drills, in the middle of its faults. The checks are the promises of
//! `docs/how-to/disaster-recovery.md`:
//!
//! - A backup has every entry that any member had applied when it was requested.
//! - A restored cluster has the keys, leases and history of the backup.
//! - It calls no [participant](participants) before the operator has activated them.
//! - A recovered cluster has every entry that its member had stored and knew to be committed.
//! - The new cluster starts, and accepts a write.
//! - It repeats no id of a saga or a transaction. A recovered one repeats no log index, member id or secret.
//! - It repeats no revision, version or fencing token of any API, and old revisions count as compacted.
//!
//! Another drill boots a member [without its volume](blank_boot).
//!
//! Most drills use the defaults. The others add a number, or keep the revisions and skip that last check.

mod backup;
mod blank_boot;
mod participants;
mod spare;

use super::Alarm;
use super::{Etcd, mvcc};
use crate::cluster::Cluster;
use crate::cluster::node::{Node, record};
use crate::cluster::releases::first_version;
use crate::cluster::situations;
use crate::host::map::SimMap;
use crate::script::dice::pick;
use crate::script::dice::{Purpose, dice};
use backup::Backup;
use spare::Spare;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;
use synod_etcd::Refusal;
use synod_keyspaces::{ProcessId, Secret};
use synod_protocols::commit::CoordinatorRecord;
use synod_protocols::log::Ticket;
use synod_protocols::saga::SagaRecord;
use synod_protocols::{NodeId, Rng, Wire};
use synod_replica::Reply;
use synod_replica::comparison::DIGEST_ALTERED;
use synod_replica::identity::{Admission, Digits, Identity};
use synod_replica::map::StateMap;
use synod_replica::{ClusterId, Outcome, Request, StateMachine};
use synod_service::Machine;
use synod_service::Query;
use synod_service::backup::{self as decisions, BootstrapError, NewCluster, RevisionBump, Skip};

/// Time since 1970 at which a run begins.
const CLOCK_ORIGIN: Duration = Duration::from_secs(1_800_000_000);
/// A bump that exceeds the revisions of any run.
const BUMP: NonZeroU64 = NonZeroU64::new(1_000_000_000).unwrap();
/// Key of a spare machine's directory.
const SPARE_KEY: Digits = Digits([0xff; 32]);

/// A broken promise, for people.
type Broken = Box<dyn std::error::Error>;

#[derive(Debug, Default)]
pub(super) struct Drills {
    count: u64,
    backup: Option<Backup>,
    /// Commit index at each request for a backup.
    requested: BTreeMap<Ticket, u64>,
    /// Highest ids of the old cluster and of all new ones.
    used: Ids,
    /// Highest revision of the new clusters whose bump followed the clock.
    clock_revision: i64,
    /// True if a restore has had participants. One in a run is enough.
    has_tried_participants: bool,
}

/// Highest ids that a cluster has used or skipped.
#[derive(Clone, Copy, Debug, Default)]
struct Ids {
    saga: u64,
    /// Epoch of the coordinator, which is part of each transaction's id.
    epoch: u64,
}

impl Etcd {
    pub(super) fn schedule_drill(&mut self, cluster: &mut Cluster<'_>) {
        if let Some(interval) = cluster.run.script.drills {
            self.alarms.set(cluster, interval.0, Alarm::Drill);
        }
    }

    /// Runs the next drill. Backups, recoveries and restores take turns. A blank boot follows each backup.
    pub(super) fn on_drill(&mut self, cluster: &mut Cluster<'_>) {
        self.schedule_drill(cluster);
        self.drills.count += 1;
        let mut rng = dice(cluster.run.script.seed, Purpose::Drill, 0, 0, self.drills.count);
        let index = pick(&mut rng, &cluster.machines_of(0).collect::<Vec<_>>());
        let bump = match rng.below(6) {
            0 => None,
            1 => Some(RevisionBump::By(BUMP)),
            _ => Some(RevisionBump::default()),
        };
        let skip = Skip { clock: CLOCK_ORIGIN + Duration::from_nanos(cluster.run.now), bump };
        let (promise, result) = match self.drills.count % 3 {
            1 => {
                self.request_backup(cluster, index);
                ("bootstrap", blank_boot::run(cluster, index, &mut rng))
            }
            2 => ("recovery", self.recover_copy(cluster, index, skip, &mut rng)),
            _ => ("restore", self.restore_backup(cluster, skip, &mut rng)),
        };
        if let Err(why) = result {
            cluster.violation(promise, why.to_string());
        }
    }

    /// Lets a member catch up with a linearizable read, as the server does before a backup.
    fn request_backup(&mut self, cluster: &mut Cluster<'_>, index: u8) {
        let ticket = cluster.submit(index, Request::Read(Query::Reached));
        self.drills.requested.insert(ticket, cluster.committed());
    }

    pub(super) fn on_backup_reply(&mut self, cluster: &mut Cluster<'_>, index: u8, reply: &Reply<Machine>) {
        let Some(committed) = self.drills.requested.remove(&reply.ticket) else { return };
        if matches!(reply.outcome, Outcome::Failed(_))
            || cluster.nodes[usize::from(index)].trusted().is_none()
        {
            return;
        }

        match Backup::take(&mut cluster.nodes[usize::from(index)]) {
            Ok(Some(backup)) if backup.metadata.applied.0 < committed => {
                let why = format!("a backup of n{} lacks the earlier entry {committed}", index + 1);
                cluster.violation("backup", why);
            }
            Ok(backup) => self.drills.backup = backup,
            Err(_) if cluster.nodes[usize::from(index)].map.damage().is_some() => {}
            Err(why) => cluster.violation("backup", why.to_string()),
        }
    }

    fn restore_backup(&mut self, cluster: &mut Cluster<'_>, skip: Skip, rng: &mut Rng) -> Result<(), Broken> {
        let Some(backup) = &self.drills.backup else { return Ok(()) };
        let map = cluster.node(0).map.blank();
        let mut machine = backup.import(&map)?;
        let member = record(NodeId(1), Admission::Key(SPARE_KEY));
        let new =
            NewCluster { id: ClusterId(rng.next()), name: "restored".to_owned(), members: vec![member] };
        let mut metadata = backup.metadata.clone();
        let has_participants = !std::mem::replace(&mut self.drills.has_tried_participants, true);
        if has_participants {
            participants::register(&mut machine, &mut metadata)?;
        }
        let old = (&backup.charter, metadata);
        let secret = machine.registry().secret();
        let new = (new, Secret([1, 2]));
        let (identity, _) = decisions::restore(cluster.protocol, &mut machine, old, NodeId(0), new, skip)?;
        backup.compare(&machine, skip.bump.is_none())?;
        if secret.is_some() && machine.registry().secret() == secret {
            return Err("a backup can sign logins for the restored cluster".into());
        }
        if backup.revision < self.mvcc.checker.observed.current {
            cluster.run.reach(situations::RESTORED_WITH_LOSS);
        }
        if backup.compacted.0 > 0 {
            cluster.run.reach(situations::RESTORED_AFTER_COMPACTION);
        }
        let id = identity.charter.cluster;
        let spare = self.check_successor(cluster, identity, map, skip)?;
        if has_participants { participants::check(spare, id, skip.clock) } else { Ok(()) }
    }

    fn recover_copy(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        skip: Skip,
        rng: &mut Rng,
    ) -> Result<(), Broken> {
        let member = &cluster.nodes[usize::from(index)];
        let Some(old) = member.identity.as_ref().filter(|_| !member.has_state_fault) else { return Ok(()) };
        let status = member.replica().map(|replica| replica.status()).filter(|status| !status.damaged);
        let stored = status.map_or(0, |status| status.log.committed.min(status.log.durable).0);
        let map = member.map.copy();
        let mut log = member.host.disk.copy();
        let machine = Machine::open(map.open()?)?.with_first_version(first_version(cluster.run.script));
        let revision = machine.store().revision().0;
        let secret = Secret([rng.next(), rng.next()]);
        let (identity, salvaged) = match decisions::recover(
            cluster.protocol,
            (machine, &mut log),
            old,
            (SPARE_KEY, secret),
            skip,
            &Default::default(),
            member.release.versions(),
        ) {
            Err(BootstrapError::Blank) if (revision, stored) == (1, 0) => return Ok(()),
            Err(BootstrapError::NoAddress) if !cluster.run.script.identity => return Ok(()),
            result => result.map_err(|why| format!("n{} cannot be recovered: {why}", index + 1))?,
        };
        let last = salvaged.last.0.0;
        let committed = cluster.committed();
        if last < stored {
            return Err(format!("n{} had entry {stored}, but was recovered up to {last}", index + 1).into());
        }
        // Entries that are not committed may create revisions that the old cluster never has.
        let keys = mvcc::keys_of(salvaged.machine.store().range(&mvcc::all_keys(0))?);
        if last <= salvaged.committed.0.min(committed) && !self.mvcc.checker.had_since(revision, &keys) {
            return Err(format!("n{} was recovered with keys that never existed: {keys:?}", index + 1).into());
        }
        let reached = [
            (situations::RECOVERED_WITH_LOSS, last < committed),
            (situations::RECOVERED_UNCOMMITTED, last > salvaged.committed.0),
            (situations::RECOVERED_DAMAGED, !salvaged.losses.is_empty()),
        ];
        for (situation, _) in reached.into_iter().filter(|(_, is_reached)| *is_reached) {
            cluster.run.reach(situation);
        }
        drop(salvaged);
        let spare = self.check_successor(cluster, identity, map, skip)?;
        let replica = spare.replica();
        if replica.log_status().base.0 < committed
            || replica.applied_members().highest.0
                < cluster.machines_of(0).last().map_or(0, |last| cluster.node(last).id.0)
        {
            return Err("a recovered cluster repeats log indexes or member ids".into());
        }
        let running = cluster.machines_of(0).filter_map(|machine| cluster.node(machine).replica());
        if running.map(|old| old.log_status().epoch).max() >= Some(replica.log_status().epoch) {
            return Err("a recovered cluster repeats epochs".into());
        }
        match replica.machine().registry().secret() == Some(secret) {
            true => Ok(()),
            false => Err("a recovered cluster accepts the old tokens".into()),
        }
    }

    /// Starts a new cluster, and checks the ids that it gives to clients.
    fn check_successor(
        &mut self,
        cluster: &mut Cluster<'_>,
        identity: Identity,
        map: SimMap,
        skip: Skip,
    ) -> Result<Spare, Broken> {
        if is_altered(&map)? {
            return Err("the state of a new cluster does not match its running checksum".into());
        }
        let mut member = Node::new(cluster.protocol, cluster.run.script, 0);
        (member.identity, member.map) = (Some(identity.clone()), map);
        let mut spare = Spare::start(member, cluster.run.script)?;
        blank_boot::check_successor(cluster, &spare, &identity)?;
        let revision = spare.put()?;
        let ids = Ids::of(spare.replica().machine())?;
        let used = self.drills.used;
        if ids.saga <= used.saga || ids.epoch <= used.epoch {
            return Err(format!("a new cluster continues after {ids:?}, but {used:?} were used").into());
        }
        self.drills.used = ids;
        let lost = self.mvcc.checker.observed.current;
        let used = match skip.bump {
            None => return Ok(spare),
            Some(RevisionBump::By(_)) => lost,
            Some(RevisionBump::Clock) => {
                std::mem::replace(&mut self.drills.clock_revision, revision).max(lost)
            }
        };
        cluster.each_workload(|workload, cluster| workload.on_bumped(cluster, spare.replica().machine()));
        if revision <= used {
            return Err(format!("a write got revision {revision}, but {used} was already used").into());
        }
        if let Some(old) = cluster.state_of(0) {
            check_versions(old, spare.replica().machine())?;
        }
        let read = spare.replica().machine().store().range(&mvcc::all_keys(lost));
        match read.err().and_then(|error| error.refusal().cloned()) == Some(Refusal::COMPACTED) {
            true => Ok(spare),
            false => Err(format!("revision {lost} of the old cluster is not refused as compacted").into()),
        }
    }
}

impl Ids {
    fn of(machine: &Machine) -> Result<Ids, Broken> {
        let mut ids = Ids::default();
        for record in machine.keyspaces().records(ProcessId::Orchestrator)? {
            if let Ok(SagaRecord::Counted { saga }) = SagaRecord::from_bytes(record) {
                ids.saga = saga.0;
            }
        }
        for record in machine.keyspaces().records(ProcessId::Coordinator)? {
            if let Ok(CoordinatorRecord::Epoch { epoch }) = CoordinatorRecord::from_bytes(record) {
                ids.epoch = epoch;
            }
        }
        Ok(ids)
    }
}

/// Checks that no key of the successor has a lower version than in the old cluster.
fn check_versions(old: &Machine, successor: &Machine) -> Result<(), Broken> {
    // The old member may have a damaged state.
    let Ok(seen) = old.store().range(&mvcc::all_keys(0)) else { return Ok(()) };
    let seen = BTreeMap::from_iter(seen.kvs.into_iter().map(|kv| (kv.key, kv.version)));
    for kv in successor.store().range(&mvcc::all_keys(0))?.kvs {
        if let Some(used) = seen.get(&kv.key).filter(|used| kv.version < **used) {
            return Err(format!("the version of {:?} fell from {used} to {}", kv.key, kv.version).into());
        }
    }
    Ok(())
}

fn is_altered(map: &SimMap) -> Result<bool, Broken> {
    let mut task = Machine::open(map.open()?)?.digest()?.expect("data models have a digest");
    loop {
        if let Some(digest) = task()? {
            return Ok(digest == DIGEST_ALTERED);
        }
    }
}

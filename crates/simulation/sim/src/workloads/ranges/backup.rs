//! Backups under load. Each is restored, and compared with the history at its version.

use super::history::Observed;
use super::index_of;
use super::operator::{change_layout, propose};
use super::requests::{self, COUNTERS, ORDERS, REGISTERS};
use super::{Alarm, Kind, Ranges};
use super::{
    BACKUP_ABANDONED, BACKUP_ACROSS_MOVE, BACKUP_OUTLIVED_RETENTION, BACKUP_PARTIAL, BACKUP_WAITED, Violation,
};
use crate::cluster::Cluster;
use crate::script::dice::pick;
use crate::workloads::MS;
use crate::workloads::http::Ended;
use crate::workloads::setup::layout;
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_api::transactions::Route;
use synod_keyspaces::processes::detach;
use synod_keyspaces::transactions::SagaFilter;
use synod_keyspaces::{Export, ExportError, ExportRequest, ExportStep, Gaps, GroupId, Keyspaces, Version};
use synod_protocols::NodeId;
use synod_protocols::commit::{Found, KeyOp};
use synod_protocols::log::Index;
use synod_protocols::saga::SagaId;
use synod_replica::ClusterId;
use synod_replica::map::{AnyMap, MemoryState, OrderedMap, WriteBatch};
use synod_replica::model::{DataModel, SharedMap};

/// Pause between two steps.
const STEP: u64 = 15 * MS;

/// Pause of a slow backup. It exceeds the retention of versions, and the pause between two expiries.
const SLOW: u64 = 2_200 * MS;

/// Number of backups that run at the same time.
const BACKUPS: usize = 2;

const MEMORY: &str = "memory does not fail";

#[derive(Default)]
pub(super) struct Backups {
    running: [Option<Backup>; BACKUPS],
    restored: Vec<Restored>,
}

struct Backup {
    export: Export,
    /// Highest version of the commits that were acknowledged before it began.
    acknowledged: Version,
    cut: Option<Cut>,
    is_reading: bool,
}

struct Cut {
    map: SharedMap,
    applied: Index,
    time: u64,
    origin: ClusterId,
}

struct Restored {
    at: Version,
    state: Keyspaces,
    gaps: Option<Gaps>,
}

impl Backups {
    pub(super) fn is_running(&self) -> bool {
        self.running.iter().any(Option::is_some)
    }
}

impl Ranges {
    pub(super) fn schedule_backups(&mut self, cluster: &mut Cluster<'_>) {
        (0..BACKUPS).for_each(|slot| self.alarms.set(cluster, 0, Alarm::Backup(slot)));
    }

    /// Takes the next step of a backup. Only those in the first slot can be slow.
    pub(super) fn back_up(&mut self, cluster: &mut Cluster<'_>, slot: usize) {
        if self.backups.running[slot].is_none() && cluster.has_faults() && self.rng.chance(1, 16) {
            self.backups.running[slot] = self.begin_backup(cluster);
        }
        let backup = self.backups.running[slot].take();
        self.backups.running[slot] = backup.and_then(|backup| self.continue_backup(cluster, backup));
        let pause = match &self.backups.running[slot] {
            None if !cluster.has_faults() => return,
            Some(Backup { cut: Some(_), .. })
                if slot == 0 && cluster.has_faults() && self.rng.chance(1, 20) =>
            {
                SLOW
            }
            Some(Backup { cut: None, .. }) if self.rng.chance(1, 4) => STEP * 8,
            // A fast backup meets the transactions that were in doubt at its cut.
            Some(Backup { is_reading: true, .. }) if slot > 0 => STEP / 50,
            _ => STEP,
        };
        self.alarms.set(cluster, pause, Alarm::Backup(slot));
    }

    pub(super) fn back_up_now(&mut self, cluster: &mut Cluster<'_>) {
        self.backups.running[0] = self.begin_backup(cluster);
        self.back_up(cluster, 0);
    }

    fn begin_backup(&mut self, cluster: &mut Cluster<'_>) -> Option<Backup> {
        let commits = self.history.iter().filter(|it| it.writes());
        let acknowledged = commits.map(|it| it.version).max().unwrap_or_default();
        let id = self.rng.next();
        let without = (cluster.has_faults() && id.is_multiple_of(5)).then_some(GroupId(2));
        let export = Export::new(id, self.latest(cluster, 1)?.1)?.without(without.as_slice());
        Some(Backup { export, acknowledged, cut: None, is_reading: false })
    }

    /// Returns the backup unless it has ended.
    fn continue_backup(&mut self, cluster: &mut Cluster<'_>, mut backup: Backup) -> Option<Backup> {
        let Some((member, first)) = self.latest(cluster, 1) else { return Some(backup) };
        let step = backup.export.poll(first);
        backup.is_reading = !matches!(step, ExportStep::Change(_));
        match step {
            ExportStep::Change(change) => change_layout(cluster, change),
            ExportStep::Read(group, request) => self.read_part(cluster, &mut backup, group, &request)?,
            ExportStep::Cut => {
                let replica = cluster.node(member).replica().expect("it runs");
                let map = copy(replica.machine().map());
                if backup.export.cut(&Keyspaces::open(map.clone()).expect(MEMORY)) {
                    backup.cut = Some(Cut {
                        map,
                        applied: replica.applied(),
                        time: cluster.run.now,
                        origin: cluster.node(member).identity.as_ref().expect("it runs").charter.cluster,
                    });
                } else {
                    propose(cluster, synod_keyspaces::GroupCommand::PauseFenced);
                }
            }
            // The hold of a member that has crashed must lapse.
            ExportStep::Done if !cluster.has_faults() && self.rng.chance(1, 10) => {
                cluster.run.reach(BACKUP_ABANDONED);
                return None;
            }
            ExportStep::Done => {
                change_layout(cluster, backup.export.release());
                self.restore(cluster, backup.cut.expect("it comes first"), backup.acknowledged);
                return None;
            }
        }
        Some(backup)
    }

    /// Asks any member of a group, however old its state is. Returns `None` if the backup fails.
    fn read_part(
        &mut self,
        cluster: &mut Cluster<'_>,
        backup: &mut Backup,
        group: GroupId,
        request: &ExportRequest,
    ) -> Option<()> {
        let any = pick(&mut self.rng, &cluster.machines_of(index_of(group.0)).collect::<Vec<_>>());
        let state = match request.must_be_fresh() {
            true => self.latest(cluster, group.0).map(|(_, state)| state),
            false => cluster
                .node(any)
                .replica()
                .filter(|it| it.is_state_trusted())
                .map(|it| it.machine().keyspaces()),
        };
        match state.and_then(|state| state.export(request).ok()) {
            Some(Ok(part)) => {
                let pairs = backup.export.on_part(part);
                backup.cut.iter_mut().for_each(|cut| put_all(&mut cut.map, pairs.clone()));
            }
            Some(Err(ExportError::Lapsed)) => {
                cluster
                    .violation("a backup outlasts moves and expiry", format!("{group} refuses {request:?}"));
                return None;
            }
            Some(Err(ExportError::InDoubt)) => cluster.run.reach(BACKUP_WAITED),
            Some(Err(ExportError::Behind)) | None => {}
        }
        Some(())
    }

    fn restore(
        &mut self,
        cluster: &mut Cluster<'_>,
        Cut { map, applied, time, origin }: Cut,
        acknowledged: Version,
    ) {
        let mut state = Keyspaces::open(map).expect(MEMORY);
        let at = state.version();
        let gaps = state.backup_gaps().expect(MEMORY);
        if gaps.is_some() {
            cluster.run.reach(BACKUP_PARTIAL);
        } else if at < acknowledged {
            cluster
                .violation("a backup has all acknowledged commits", format!("{at} is before {acknowledged}"));
        }
        if layout(cluster).is_some_and(|layout| layout.placement > at) {
            cluster.run.reach(BACKUP_ACROSS_MOVE);
        }
        if cluster.run.now - time >= SLOW {
            cluster.run.reach(BACKUP_OUTLIVED_RETENTION);
        }
        if let Err(error) = detach(&mut state, origin, NodeId(1), applied) {
            return cluster.violation("a backup can be restored", error.to_string());
        }
        let mut position = Bytes::new();
        while let Some(next) = state.absorb_export(position).expect(MEMORY) {
            position = next;
        }
        self.backups.restored.push(Restored { at, state, gaps });
    }

    /// Checks the receipts and the sagas of all restored states, and adds their values to the history.
    pub(super) fn check_backups(&mut self) -> Result<(), Violation> {
        for restored @ Restored { at, state, gaps } in &self.backups.restored {
            if let Some(gaps) = gaps {
                self.history.extend(gaps.in_doubt.is_empty().then(|| restored.as_partial_read(gaps)));
                continue;
            }
            for (number, asked) in self.requests.iter().enumerate() {
                let (Kind::Update, Some((true, Some(version)))) = (asked.kind, asked.outcome) else {
                    continue;
                };
                let receipt = asked.receipt_in(state);
                if receipt.is_some() != (version <= *at) {
                    let detail =
                        format!("request {number} has the version {version}, and {receipt:?} at {at}");
                    return Err(("a backup has the receipts of exactly its commits", detail));
                }
            }
            restored.check_sagas()?;
            self.history.push(restored.as_read());
        }
        Ok(())
    }
}

impl Restored {
    fn pairs(&self, keyspace: &str) -> Vec<(String, Bytes)> {
        let space = self.state.registry().keyspace(keyspace).expect("it is never dropped").id;
        let pairs = self.state.values(space, b"", b"", usize::MAX).expect(MEMORY).into_iter();
        pairs.map(|(key, value)| (String::from_utf8_lossy(&key).into(), value)).collect()
    }

    fn as_read(&self) -> Observed {
        let ops = requests::everything();
        let answers = ops
            .keys()
            .map(|name| ((*name).into(), vec![Found::Pairs { pairs: self.pairs(name), more: false }]));
        let ended = Ended {
            txn: String::new(),
            abort: None,
            route: Route::Snapshot,
            version: Some(self.at),
            answers: answers.collect(),
        };
        Observed { ops, ended, version: self.at, revealed: self.at, interval: None, lock_lost: None }
    }

    /// Returns a read of all keys that a partial backup claims to have.
    fn as_partial_read(&self, gaps: &Gaps) -> Observed {
        let mut read = self.as_read();
        for ((name, ops), (_, answers)) in read.ops.iter_mut().zip(&mut read.ended.answers) {
            let space = self.state.registry().keyspace(name).expect("it is never dropped").id;
            let is_kept = |key: &&str| !gaps.ranges.iter().any(|span| span.contains(space, key.as_bytes()));
            let get = |key: &str| {
                let value = self.state.value(space, key.as_bytes()).expect(MEMORY);
                (KeyOp::Get { key: key.into() }, value.map_or(Found::Missing, |value| Found::Value { value }))
            };
            (*ops, *answers) = COUNTERS.into_iter().chain(REGISTERS).filter(is_kept).map(get).unzip();
        }
        read
    }

    /// Checks that the sagas know of exactly the steps whose effects the backup has. Otherwise resuming or
    /// cancelling them would lose money.
    fn check_sagas(&self) -> Result<(), Violation> {
        let (sagas, _) = SagaFilter::default().page(&self.state, SagaId(u64::MAX), usize::MAX).expect(MEMORY);
        let acted = sagas.iter().filter(|it| self.state.has_acted(it.saga, "add").expect(MEMORY)).count();
        let pairs = self.pairs(ORDERS);
        let counter =
            |key| str::from_utf8(&pairs.iter().find(|it| it.0 == key)?.1).ok()?.parse::<usize>().ok();
        match COUNTERS.map(counter) {
            [Some(a), b, c, Some(d)] if a == d && b == c && a == acted => Ok(()),
            found => Err(("a backup has the steps of its sagas", format!("{found:?} after {acted} steps"))),
        }
    }
}

fn copy(map: &SharedMap) -> SharedMap {
    let mut copy = SharedMap::new(AnyMap::new(MemoryState::default()));
    let mut pairs = Vec::new();
    let mut visit = |key: &Bytes, value: &Bytes| {
        pairs.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    };
    map.scan(&[], None, &mut visit).expect(MEMORY);
    put_all(&mut copy, pairs);
    copy
}

fn put_all(map: &mut SharedMap, pairs: Vec<(Bytes, Bytes)>) {
    let mut writes = WriteBatch::default();
    pairs.into_iter().for_each(|(key, value)| writes.put(key, value));
    map.commit(writes).expect(MEMORY);
}

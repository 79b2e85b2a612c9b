//! Backups under load. Each is restored, and compared with the history at its version.

use super::super::history::Observed;
use super::super::workload::{self, COUNTERS, KEYSPACES, ORDERS, pick};
use super::super::{
    BACKUP_ABANDONED, BACKUP_ACROSS_MOVE, BACKUP_OUTLIVED_RETENTION, BACKUP_WAITED, Violation,
};
use super::{Alarm, BEGIN, END, Groups, Kind};
use crate::engine::World;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_keyspaces::processes::detach;
use synod_keyspaces::transactions::{Ended, Request, SagaFilter, Transaction};
use synod_keyspaces::{Export, ExportError, ExportRequest, ExportStep, GroupId, Keyspaces, Route, Version};
use synod_protocols::commit::{Found, TxnId};
use synod_protocols::log::Index;
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, Time};
use synod_replica::map::{AnyMap, MemoryState, OrderedMap, WriteBatch};
use synod_replica::model::{DataModel, SharedMap};

/// Pause between two steps.
const STEP: Duration = Duration::from_millis(15);

/// Pause of a slow backup. It exceeds the retention of versions, and the pause between two expiries.
const SLOW: Duration = Duration::from_millis(2_200);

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
    time: Time,
}

struct Restored {
    at: Version,
    state: Keyspaces,
}

impl Backups {
    pub(super) fn is_running(&self) -> bool {
        self.running.iter().any(Option::is_some)
    }
}

impl Groups<'_> {
    pub(super) fn schedule_backups(&mut self) {
        (0..BACKUPS).for_each(|slot| self.hosts.alarm(Time(BEGIN.0), Alarm::Backup(slot)));
    }

    /// Takes the next step of a backup. Only those in the first slot can be slow.
    pub(super) fn back_up(&mut self, slot: usize) {
        let now = self.hosts.now();
        if self.backups.running[slot].is_none() && now < END && self.rng.chance(1, 16) {
            self.backups.running[slot] = self.begin_backup();
        }
        let backup = self.backups.running[slot].take();
        self.backups.running[slot] = backup.and_then(|backup| self.continue_backup(backup));
        let pause = match &self.backups.running[slot] {
            None if now >= END => return,
            Some(Backup { cut: Some(_), .. }) if slot == 0 && now < END && self.rng.chance(1, 20) => SLOW,
            Some(Backup { cut: None, .. }) if self.rng.chance(1, 4) => STEP * 8,
            // A fast backup meets the transactions that were in doubt at its cut.
            Some(Backup { is_reading: true, .. }) if slot > 0 => STEP / 50,
            _ => STEP,
        };
        self.hosts.alarm(now + pause, Alarm::Backup(slot));
    }

    /// Takes a backup of an idle cluster. The first group may not have heard of its last commit.
    pub(super) fn back_up_when_idle(&mut self) -> Result<(), Violation> {
        let add = workload::add(pick(&mut self.rng, &COUNTERS), 1);
        let ops = [(KEYSPACES[0], vec![add])].into();
        let key = workload::key(self.requests.len());
        self.begin_request(
            Kind::Update,
            Request::Run(Transaction { key, ..workload::transaction(&ops) }),
            ops,
            None,
        );
        self.settle()?;
        self.backups.running[0] = self.begin_backup();
        self.back_up(0);
        self.settle()
    }

    fn begin_backup(&mut self) -> Option<Backup> {
        let commits = self.history.iter().filter(|it| it.writes());
        let acknowledged = commits.map(|it| it.version).max().unwrap_or_default();
        let export = Export::new(self.rng.next(), self.latest(1)?.1)?;
        Some(Backup { export, acknowledged, cut: None, is_reading: false })
    }

    /// Returns the backup unless it has ended.
    fn continue_backup(&mut self, mut backup: Backup) -> Option<Backup> {
        let Some((member, first)) = self.latest(1) else { return Some(backup) };
        let step = backup.export.poll(first);
        backup.is_reading = !matches!(step, ExportStep::Change(_));
        match step {
            ExportStep::Change(change) => self.shape.clone().change(self, change),
            ExportStep::Read(group, request) => self.read_part(&mut backup, group, &request)?,
            ExportStep::Cut => {
                let replica = self.hosts.machine(member).replica().expect("it runs");
                let map = copy(replica.machine().map());
                if backup.export.cut(&Keyspaces::open(map.clone()).expect(MEMORY)) {
                    backup.cut = Some(Cut { map, applied: replica.applied(), time: self.hosts.now() });
                } else {
                    self.shape.clone().command(self, 1, synod_keyspaces::GroupCommand::PauseFenced);
                }
            }
            // The hold of a member that has crashed must lapse.
            ExportStep::Done if self.hosts.now() >= END && self.rng.chance(1, 10) => {
                self.hosts.run.reach(BACKUP_ABANDONED);
                return None;
            }
            ExportStep::Done => {
                self.shape.clone().change(self, backup.export.release());
                self.restore(backup.cut.expect("it comes first"), backup.acknowledged);
                return None;
            }
        }
        Some(backup)
    }

    /// Asks any member of a group, however old its state is. Returns `None` if the backup fails.
    fn read_part(&mut self, backup: &mut Backup, group: GroupId, request: &ExportRequest) -> Option<()> {
        let any = pick(&mut self.rng, &self.shape.members_of(group.0).collect::<Vec<_>>());
        let state = match request.must_be_fresh() {
            true => self.latest(group.0).map(|(_, state)| state),
            false => self
                .hosts
                .machine(any)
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
                self.report("a backup outlasts moves and expiry", format!("{group} refuses {request:?}"));
                return None;
            }
            Some(Err(ExportError::InDoubt)) => self.hosts.run.reach(BACKUP_WAITED),
            Some(Err(ExportError::Behind)) | None => {}
        }
        Some(())
    }

    fn restore(&mut self, Cut { map, applied, time }: Cut, acknowledged: Version) {
        let mut state = Keyspaces::open(map).expect(MEMORY);
        let at = state.version();
        if at < acknowledged {
            self.report("a backup has all acknowledged commits", format!("{at} is before {acknowledged}"));
        }
        if self.layout().is_some_and(|layout| layout.placement > at) {
            self.hosts.run.reach(BACKUP_ACROSS_MOVE);
        }
        if self.hosts.now().since(time) >= SLOW {
            self.hosts.run.reach(BACKUP_OUTLIVED_RETENTION);
        }
        if let Err(error) = detach(&mut state, super::super::cluster::cluster_id(1), NodeId(1), applied) {
            return self.report("a backup can be restored", error.to_string());
        }
        let mut position = Bytes::new();
        while let Some(next) = state.absorb_export(position).expect(MEMORY) {
            position = next;
        }
        self.backups.restored.push(Restored { at, state });
    }

    /// Checks the receipts and the sagas of all restored states, and adds their values to the history.
    pub(super) fn check_backups(&mut self) -> Result<(), Violation> {
        for restored @ Restored { at, state, .. } in &self.backups.restored {
            for (number, asked) in self.requests.iter().enumerate() {
                let (Kind::Update, Some((true, Some(version)))) = (asked.kind, asked.outcome) else {
                    continue;
                };
                let receipt = workload::key(number).and_then(|key| state.receipt(&key).expect(MEMORY));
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
        let ops = workload::everything();
        let answers = ops
            .keys()
            .map(|name| ((*name).into(), vec![Found::Pairs { pairs: self.pairs(name), more: false }]));
        let ended = Ended {
            txn: TxnId { coordinator: NodeId(0), epoch: 0, number: 0 },
            abort: None,
            route: Route::Snapshot,
            version: Some(self.at),
            answers: answers.collect(),
            index: Index::ZERO,
        };
        Observed { ops, ended, version: self.at, interval: None, lock_lost: None }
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

//! Journals of the processes that are hosted on the replicated log: transaction participants, coordinators
//! and orchestrators.
//!
//! A process runs on one member at a time, the leader. Its durable records are log entries, which every
//! member keeps here until later ones replace them. A new leader recovers the process from them, see
//! [`crate::processes`].

use super::{
    Assembly, Entry, Journal, KeyspaceId, Keyspaces, Label, Once, Outcome, ReadCheck, Route, SagaStart,
    Verdict, Version, value_key,
};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use synod_protocols::commit::{Changes, CoordinatorRecord, Item, ParticipantRecord, TxnId};
use synod_protocols::log::Index;
use synod_protocols::saga::SagaRecord;
use synod_protocols::{DecodeError, NodeId, Reader, Wire, wire_format};
use synod_replica::Versions;
use synod_replica::model::ModelError;

/// Id of a process that is hosted on the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProcessId {
    /// Transaction participant of a keyspace on the log.
    Keyspace(KeyspaceId),
    /// Transaction coordinator.
    Coordinator,
    /// Saga orchestrator.
    Orchestrator,
}

/// Processes that must run, each with its current incarnation. See [`Keyspaces::must_run`].
pub type MustRun = LiteMap<ProcessId, Index>;

impl ProcessId {
    fn number(self) -> u64 {
        match self {
            ProcessId::Keyspace(space) => space.0,
            ProcessId::Coordinator => u64::MAX,
            ProcessId::Orchestrator => u64::MAX - 1,
        }
    }

    fn from_number(number: u64) -> ProcessId {
        match number {
            u64::MAX => ProcessId::Coordinator,
            number if number == u64::MAX - 1 => ProcessId::Orchestrator,
            space => ProcessId::Keyspace(KeyspaceId(space)),
        }
    }
}

impl Wire for ProcessId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.number().encode(out);
    }

    fn decode(input: &mut Reader) -> Result<ProcessId, DecodeError> {
        Ok(ProcessId::from_number(input.varint("process")?))
    }
}

/// State of a process that decides whether it must run without new requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resolution {
    /// Nothing is open.
    #[default]
    Settled,
    /// A transaction is in doubt: the process must run, and its keyspace cannot be dropped.
    InDoubt,
    /// A person resolved a transaction manually, and its coordinator has not confirmed the outcome. The
    /// process should run, to learn the outcome.
    Manual,
}

wire_format!(enum Resolution { 0 => Settled, 1 => InDoubt, 2 => Manual });

/// A log entry of a hosted process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The process.
    pub process: ProcessId,
    /// The start of an incarnation, or the durable records of a step.
    pub entry: Entry,
    /// Values in the process's keyspace to write if the entry counts; `None` deletes a value.
    pub writes: Vec<(String, Option<Item>)>,
    /// State of the process after this entry.
    pub resolution: Resolution,
    /// Values in the process's keyspace that must be unchanged, or the entry does not count.
    pub check: Option<ReadCheck>,
}

wire_format!(struct Step { process, entry, writes, resolution, check });

impl Step {
    /// Creates an entry that changes no values.
    pub fn new(process: ProcessId, entry: Entry) -> Step {
        Step { process, entry, writes: Vec::new(), resolution: Resolution::Settled, check: None }
    }

    /// Returns the cluster version that the entry needs, or `None` if this release cannot decode a record.
    pub(super) fn required_version(&self) -> Option<u8> {
        let Entry::Records { records, .. } = &self.entry else { return Some(Versions::FIRST) };
        let version = |record: Bytes| match self.process {
            ProcessId::Keyspace(_) => ParticipantRecord::from_bytes(record).map(|_| Versions::FIRST),
            ProcessId::Coordinator => CoordinatorRecord::from_bytes(record).map(|_| Versions::FIRST),
            ProcessId::Orchestrator => {
                SagaRecord::from_bytes(record).map(|it| super::sagas::required_version(&it))
            }
        };
        records
            .iter()
            .try_fold(Versions::FIRST, |newest, record| Some(newest.max(version(record.clone()).ok()?)))
    }

    /// Returns the entry with these changes of values.
    pub fn with_writes(mut self, changes: Changes) -> Step {
        self.writes = changes.into_iter().collect();
        self
    }
}

/// State of a journal, except for its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Head {
    journal: Journal,
    resolution: Resolution,
}

wire_format!(struct Head { journal, resolution });

impl Head {
    /// True if the process must run without new requests. A coordinator or an orchestrator that ever ran may
    /// have unfinished work; only its records tell.
    fn must_run(&self, process: ProcessId) -> bool {
        match process {
            ProcessId::Keyspace(_) => self.resolution != Resolution::Settled,
            ProcessId::Coordinator | ProcessId::Orchestrator => self.journal.incarnation > Index::ZERO,
        }
    }
}

/// Key prefix of the heads of all journals.
const HEADS: &[u8] = b"j";

fn head_key(process: ProcessId) -> Vec<u8> {
    let mut key = HEADS.to_vec();
    key.extend_from_slice(&process.number().to_be_bytes());
    key
}

fn process_of(head_key: &[u8]) -> Option<ProcessId> {
    let number = head_key.strip_prefix(HEADS)?.try_into().ok()?;
    Some(ProcessId::from_number(u64::from_be_bytes(number)))
}

/// Key prefix of the records of all processes.
const RECORDS: &[u8] = b"r";

fn records_prefix(process: ProcessId) -> Vec<u8> {
    let mut key = RECORDS.to_vec();
    key.extend_from_slice(&process.number().to_be_bytes());
    key
}

fn record_key(process: ProcessId, index: Index) -> Vec<u8> {
    [&records_prefix(process)[..], &index.0.to_be_bytes()].concat()
}

/// Key of the index of a process's last checkpoint.
fn checkpoint_key(process: ProcessId) -> Vec<u8> {
    [&b"k"[..], &process.number().to_be_bytes()].concat()
}

/// Returns the outcome in a record of the coordinator, with its place and its saga. It lacks its version.
fn receipt_in(record: &Bytes) -> Option<(Once, Outcome, Option<SagaStart>)> {
    let CoordinatorRecord::Receipt { txn, label, answers } = Wire::from_bytes(record.clone()).ok()? else {
        return None;
    };
    let ((once, assembly), start) = match <(Once, Assembly)>::from_bytes(label.clone()) {
        Ok(place) => (place, None),
        Err(_) => Wire::from_bytes(label).map(|(place, start)| (place, Some(start))).ok()?,
    };
    let result = Ok(assembly.assemble(answers));
    Some((once, Outcome { txn: Some(txn), route: Route::TwoPhase, version: Version(0), result }, start))
}

impl Keyspaces {
    /// Returns the state of a process's journal: its current incarnation and number of entries.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn journal(&self, process: ProcessId) -> Result<Journal, ModelError> {
        Ok(self.head(process)?.journal)
    }

    /// Returns the current records of a process, in the order in which they were written.
    ///
    /// # Errors
    /// Errors of the map, and [`ModelError::Corrupt`] if a record cannot be decoded.
    pub fn records(&self, process: ProcessId) -> Result<Vec<Bytes>, ModelError> {
        let mut records = Vec::new();
        let mut is_readable = true;
        let mut visit = |_: Bytes, value: &Bytes| {
            match Vec::<Bytes>::from_bytes(value.clone()) {
                Ok(more) => records.extend(more),
                Err(_) => is_readable = false,
            }
            ControlFlow::Continue(())
        };
        self.scan_records(process, &mut visit)?;
        match is_readable {
            true => Ok(records),
            false => Err(ModelError::Corrupt { table: "journals", what: "a record cannot be read" }),
        }
    }

    /// True if the coordinator's records have a commit with this participant, and not its end. The next
    /// leader would wait for its acknowledgement, even if an earlier one has received it.
    pub(super) fn is_in_open_commit(&self, space: KeyspaceId) -> Result<bool, ModelError> {
        Ok(self.open_commits()?.values().any(|participants| participants.contains(&NodeId(space.0))))
    }

    /// Returns the unfinished commits in the coordinator's records, with the participants that they wait for.
    pub(super) fn open_commits(&self) -> Result<BTreeMap<TxnId, Vec<NodeId>>, ModelError> {
        let mut open = BTreeMap::new();
        for record in self.records(ProcessId::Coordinator)? {
            match CoordinatorRecord::from_bytes(record) {
                Ok(CoordinatorRecord::Committed { txn, participants }) => _ = open.insert(txn, participants),
                Ok(CoordinatorRecord::Ended { txn }) => _ = open.remove(&txn),
                // The coordinator's host reports unreadable records.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(open)
    }

    /// Ends the coordinator's incarnation, which aborts its undecided transactions, and adds records for the
    /// next one. `index` is the entry that is being applied.
    pub(super) fn restart_coordinator(
        &mut self,
        index: Index,
        records: Vec<Bytes>,
    ) -> Result<(), ModelError> {
        let process = ProcessId::Coordinator;
        self.take_step(index, Step::new(process, Entry::Begin { member: NodeId(0), nonce: 0 }))?;
        if !records.is_empty() {
            self.table.put(&record_key(process, index), records.to_bytes());
        }
        Ok(())
    }

    /// Returns the number of entries in the journals of all processes, and their size in bytes. Only
    /// unfinished work makes the journals grow.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn journals_size(&self) -> Result<(u64, u64), ModelError> {
        let mut entries = 0;
        let mut bytes = 0;
        let mut visit = |key: Bytes, value: &Bytes| {
            entries += 1;
            bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        };
        let keyspaces = self.registry.keyspaces().map(|space| ProcessId::Keyspace(space.id));
        for process in keyspaces.chain([ProcessId::Coordinator, ProcessId::Orchestrator]) {
            self.scan_records(process, &mut visit)?;
        }
        Ok((entries, bytes))
    }

    /// Returns the state of a keyspace's transaction participant.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn resolution(&self, space: KeyspaceId) -> Result<Resolution, ModelError> {
        Ok(self.head(ProcessId::Keyspace(space))?.resolution)
    }

    /// True if a keyspace is in doubt, or a participant of one of its commits has not acknowledged it yet.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn is_in_transaction(&self, space: KeyspaceId) -> Result<bool, ModelError> {
        Ok(self.resolution(space)? == Resolution::InDoubt || self.is_in_open_commit(space)?)
    }

    /// Processes that the leader must run even without new requests, each with its current incarnation.
    ///
    /// These are keyspaces with open transactions, and coordinators and orchestrators that ever ran.
    pub fn must_run(&self) -> &MustRun {
        &self.must_run
    }

    /// Finds the processes that must run, after the state was loaded or installed.
    pub(super) fn load_must_run(&mut self) -> Result<(), ModelError> {
        let mut must_run = MustRun::new();
        let mut is_readable = true;
        let mut visit = |key: Bytes, value: &Bytes| {
            match (process_of(&key), Head::from_bytes(value.clone())) {
                (Some(process), Ok(head)) if head.must_run(process) => {
                    must_run.insert(process, head.journal.incarnation);
                }
                (Some(_), Ok(_)) => {}
                _ => is_readable = false,
            }
            ControlFlow::Continue(())
        };
        self.table.scan(HEADS, &mut visit)?;
        if !is_readable {
            return Err(ModelError::Corrupt { table: "journals", what: "a journal's head cannot be read" });
        }
        self.must_run = must_run;
        Ok(())
    }

    fn head(&self, process: ProcessId) -> Result<Head, ModelError> {
        let stored = self.table.get(&head_key(process))?;
        let corrupt = |_| ModelError::Corrupt { table: "journals", what: "a journal's head cannot be read" };
        stored.map_or(Ok(Head::default()), |bytes| Head::from_bytes(bytes).map_err(corrupt))
    }

    /// Applies an entry of a hosted process. All members make the same decision on whether it counts.
    pub(crate) fn take_step(&mut self, index: Index, step: Step) -> Result<Verdict, ModelError> {
        let Step { process, entry, writes, resolution, check } = step;
        if let ProcessId::Keyspace(space) = process
            && self.registry().keyspace_on_log(space).is_none()
        {
            // The keyspace was dropped in the meantime, together with its journal.
            return Ok(Verdict::Stale);
        }
        let mut head = self.head(process)?;
        let verdict = head.journal.apply(index, &entry);
        if let (Verdict::Accepted, Entry::Records { replaces, records, .. }) = (verdict, entry) {
            if !self.may_count(process, &records, check)? {
                return Ok(Verdict::Broken);
            }
            self.record_commits(process, &records)?;
            let decided = self.timing.and_then(|timing| timing.commit);
            self.raise(decided.unwrap_or_default());
            let committed = decided.or(self.follow_promises(process, &records));
            let records = match process {
                ProcessId::Keyspace(space) if !writes.is_empty() => {
                    let version = committed.unwrap_or_else(|| self.tick());
                    self.write(space, writes, version)?;
                    records
                }
                ProcessId::Keyspace(_) => records,
                ProcessId::Coordinator => self.store_receipts(index, records)?,
                ProcessId::Orchestrator => self.store_saga_records(index, records)?,
            };
            if replaces {
                self.forget_records(process)?;
                self.table.put(&checkpoint_key(process), index.0.to_bytes());
            }
            if !records.is_empty() {
                self.table.put(&record_key(process, index), records.to_bytes());
            }
            head.resolution = resolution;
        }
        if matches!(verdict, Verdict::Began | Verdict::Accepted) {
            self.table.put(&head_key(process), head.to_bytes());
            match head.must_run(process) {
                true => self.must_run.insert(process, head.journal.incarnation),
                false => self.must_run.remove(&process),
            };
        }
        Ok(verdict)
    }

    /// True unless another entry has changed what the process has read, has used an idempotency key first, or
    /// has ended the reservation of a saga. The leader may not have known all earlier entries.
    fn may_count(
        &self,
        process: ProcessId,
        records: &[Bytes],
        check: Option<ReadCheck>,
    ) -> Result<bool, ModelError> {
        if let ProcessId::Keyspace(space) = process {
            let lacks_version = self.timing.is_none_or(|timing| timing.commit.is_none());
            if self.lacks_timing() || lacks_version && self.commit_of_other_group(process, records).is_some()
            {
                return Ok(false);
            }
            return check.map_or(Ok(true), |check| self.holds(space, &check));
        }
        let conditions = |record: &Bytes| match process {
            ProcessId::Coordinator => receipt_in(record).map(|(once, _, start)| (once, start)),
            _ => match SagaRecord::from_bytes(record.clone()) {
                Ok(SagaRecord::Began { plan, .. }) => Some((Once::Key { key: Label::of(&plan).key? }, None)),
                _ => None,
            },
        };
        for (once, start) in records.iter().filter_map(conditions) {
            if !self.is_due(&once)? || !start.map_or(Ok(true), |start| self.is_reserved(&start))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stores the receipts among the coordinator's records, and returns the other records.
    fn store_receipts(&mut self, index: Index, records: Vec<Bytes>) -> Result<Vec<Bytes>, ModelError> {
        self.follow_decisions(&records)?;
        let mut others = Vec::new();
        for record in records {
            match receipt_in(&record) {
                Some((once, mut outcome @ Outcome { txn: Some(txn), .. }, start)) => {
                    if let (Some(start), Ok(answers)) = (start, &mut outcome.result) {
                        answers.push(self.start_saga(index, start)?);
                    }
                    let version = self.decided_version(txn)?.unwrap_or_default();
                    self.track(once, &Outcome { version, ..outcome });
                }
                _ => others.push(record),
            }
        }
        Ok(others)
    }

    /// Removes a keyspace's values and its journal. Its replaced values expire as usual.
    pub(super) fn forget_space(&mut self, space: KeyspaceId) -> Result<(), ModelError> {
        self.forget_journal(ProcessId::Keyspace(space))?;
        self.forget_contacts(space)?;
        self.changed_keys.lose();
        // The id is never used again.
        self.table.discard(&value_key(space, b""))
    }

    /// Removes the journal of a process, as if the process had never run.
    pub(crate) fn forget_journal(&mut self, process: ProcessId) -> Result<(), ModelError> {
        self.forget_records(process)?;
        self.table.remove(&head_key(process));
        self.table.remove(&checkpoint_key(process));
        self.must_run.remove(&process);
        if let ProcessId::Keyspace(space) = process {
            self.forget_promises(space);
        }
        Ok(())
    }

    fn forget_records(&mut self, process: ProcessId) -> Result<(), ModelError> {
        self.remove_from(&records_prefix(process), &self.first_record_key(process)?)
    }

    fn scan_records(
        &self,
        process: ProcessId,
        visit: &mut dyn FnMut(Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), ModelError> {
        let first = self.first_record_key(process)?;
        self.table.scan_from(&records_prefix(process), &first, visit)
    }

    /// Returns the key at which a scan of the records begins. Before it, the map would have to pass all
    /// records that checkpoints have removed.
    fn first_record_key(&self, process: ProcessId) -> Result<Vec<u8>, ModelError> {
        let stored = self.table.get(&checkpoint_key(process))?;
        let corrupt =
            |_| ModelError::Corrupt { table: "journals", what: "a checkpoint's index cannot be read" };
        Ok(record_key(process, Index(stored.map_or(Ok(0), u64::from_bytes).map_err(corrupt)?)))
    }

    pub(super) fn remove_all(&mut self, prefix: &[u8]) -> Result<(), ModelError> {
        self.remove_from(prefix, prefix)
    }

    fn remove_from(&mut self, prefix: &[u8], first: &[u8]) -> Result<(), ModelError> {
        let mut keys = Vec::new();
        let mut visit = |key: Bytes, _: &Bytes| {
            keys.push(key);
            ControlFlow::Continue(())
        };
        self.table.scan_from(prefix, first, &mut visit)?;
        keys.into_iter().for_each(|key| self.table.remove(&key));
        Ok(())
    }
}

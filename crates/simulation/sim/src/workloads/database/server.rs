//! A model of a PostgreSQL primary with a synchronous standby.
//!
//! The primary appends each write to its log, and the standby has a prefix of that. Other sessions see a
//! write at once, as they do in PostgreSQL after its wait for the standby was cancelled or terminated. A lock
//! that is held fails at once.

use bytes::Bytes;
use std::collections::BTreeMap;
use synod_api::transactions::Statement;
use synod_database::{
    Failure, LOCK_NOT_AVAILABLE, Mark, Operation, Response, TxnState, UNDEFINED_OBJECT, UNIQUE_VIOLATION,
};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Refusal, Stamp, TxnId};

/// SQLSTATE of a violated `CHECK`.
const CHECK_VIOLATION: &str = "23514";

/// The only statement that the model executes. It locks an account's row.
#[derive(Clone, Copy)]
pub(super) struct Debit {
    pub(super) transfer: u64,
    pub(super) account: u64,
    /// False if it violates a constraint.
    pub(super) is_covered: bool,
}

impl Debit {
    pub(super) fn to_statement(self) -> Statement {
        let parameters = vec![self.transfer.into(), self.account.into(), self.is_covered.into()];
        Statement { sql: "select debit($1, $2, $3)".into(), parameters, rows: Some(1) }
    }

    fn parse(work: &[u8]) -> Option<Debit> {
        let [Statement { parameters, .. }] = serde_json::from_slice(work).ok()?;
        let [transfer, account, is_covered] = &parameters[..] else { return None };
        Some(Debit {
            transfer: transfer.as_u64()?,
            account: account.as_u64()?,
            is_covered: is_covered.as_bool()?,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionId(pub(super) u64);

/// A write whose session waits for the standby.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    /// Length of the log that the standby must have.
    position: usize,
    starts: u32,
}

#[derive(Default)]
pub(super) struct Server {
    log: Vec<Record>,
    /// Number of the records that the standby has.
    replicated: usize,
    data: Data,
    open: BTreeMap<SessionId, OpenTxn>,
    /// Number of restarts and failovers.
    starts: u32,
}

/// The committed and the prepared contents of a server.
#[derive(Default)]
pub(super) struct Data {
    fences: BTreeMap<NodeId, Stamp>,
    marks: BTreeMap<TxnId, Mark>,
    /// Outcomes, each with true if it is damage.
    notes: BTreeMap<TxnId, (Decision, bool)>,
    pub(super) prepared: BTreeMap<TxnId, Debit>,
    /// Number of committed debits, by transfer.
    pub(super) debits: BTreeMap<u64, u32>,
}

enum Record {
    Fence(Stamp),
    Prepare(TxnId, Debit),
    End(TxnId, Decision),
    Commit(TxnId, Debit, Bytes),
    MarkAbort(TxnId, Refusal),
    Note(TxnId, Option<(Decision, bool)>),
    Barrier,
}

#[derive(Default)]
struct OpenTxn {
    holds_fence: bool,
    mark: Option<TxnId>,
    debit: Option<Debit>,
}

impl Server {
    /// Executes an operation on the primary. Its response is due after the wait, if there is one.
    pub(super) fn execute(
        &mut self,
        session: SessionId,
        txn: TxnId,
        operation: &Operation,
    ) -> (Result<Response, Failure>, Option<Wait>) {
        let before = self.log.len();
        let result = self.respond(session, txn, operation);
        let waits = self.log.len() > before && !matches!(operation, Operation::MarkAbortSoon(_));
        (result, waits.then_some(Wait { position: self.log.len(), starts: self.starts }))
    }

    /// Rolls back the open transaction of a session.
    pub(super) fn close(&mut self, session: SessionId) {
        self.open.remove(&session);
    }

    /// True unless the session that waits has ended with its server.
    pub(super) fn is_waiting(&self, wait: Wait) -> bool {
        wait.starts == self.starts
    }

    /// Sends the log to the standby, up to a write that still waits.
    pub(super) fn replicate(&mut self, wait: Wait) {
        self.replicated = self.replicated.max(wait.position);
    }

    pub(super) fn restart(&mut self) {
        self.open.clear();
        self.starts += 1;
    }

    /// Promotes the standby, which gets a standby of its own. Returns true if that has undone a commit.
    pub(super) fn fail_over(&mut self) -> bool {
        let standby = self.standby();
        let undoes_commit = standby.debits != self.data.debits;
        self.data = standby;
        self.log.truncate(self.replicated);
        self.restart();
        undoes_commit
    }

    pub(super) fn primary(&self) -> &Data {
        &self.data
    }

    pub(super) fn standby(&self) -> Data {
        let mut data = Data::default();
        self.log[..self.replicated].iter().for_each(|record| data.apply(record));
        data
    }

    fn respond(
        &mut self,
        session: SessionId,
        txn: TxnId,
        operation: &Operation,
    ) -> Result<Response, Failure> {
        match operation {
            Operation::LookUp => return Ok(self.data.state(txn)),
            Operation::Confirm => {
                self.write(Record::Barrier);
                return Ok(self.data.state(txn));
            }
            Operation::RaiseFence(stamp) | Operation::RaiseFloor(stamp) => {
                refuse_if(self.open.values().any(|open| open.holds_fence), LOCK_NOT_AVAILABLE)?;
                self.write(Record::Fence(*stamp));
                return Ok(self.data.fence(txn));
            }
            Operation::Begin => _ = self.open.insert(session, OpenTxn::default()),
            Operation::HoldFence => {
                self.transaction(session)?.holds_fence = true;
                return Ok(self.data.fence(txn));
            }
            Operation::MarkCommit => {
                self.transaction(session)?;
                refuse_if(self.is_mark_locked(txn), LOCK_NOT_AVAILABLE)?;
                refuse_if(self.data.marks.contains_key(&txn), UNIQUE_VIOLATION)?;
                self.transaction(session)?.mark = Some(txn);
            }
            Operation::Run(work) => {
                return self.run(session, Debit::parse(work).expect("the work is a debit"));
            }
            Operation::Prepare => {
                let debit = self.finish(session)?;
                self.write(Record::Prepare(txn, debit));
            }
            Operation::Commit(answer) => {
                let debit = self.finish(session)?;
                self.write(Record::Commit(txn, debit, answer.clone()));
            }
            Operation::RollBack => self.close(session),
            Operation::End(decision) => {
                refuse_if(!self.data.prepared.contains_key(&txn), UNDEFINED_OBJECT)?;
                self.write(Record::End(txn, *decision));
            }
            Operation::MarkAbort(why) => {
                self.mark_abort(txn, why)?;
                return Ok(self.data.state(txn));
            }
            Operation::MarkAbortSoon(why) => self.mark_abort(txn, why)?,
            Operation::Note { here, is_damage } => {
                let known = self.data.notes.get(&txn).copied();
                let note = known.map_or((*here, *is_damage), |(here, was)| (here, was || *is_damage));
                self.write(Record::Note(txn, Some(note)));
                return Ok(Response::Noted { is_new: known != Some(note) });
            }
            Operation::ForgetNote => {
                if let Some((_, false)) = self.data.notes.get(&txn) {
                    self.write(Record::Note(txn, None));
                }
            }
        }
        Ok(Response::Done)
    }

    fn run(&mut self, session: SessionId, debit: Debit) -> Result<Response, Failure> {
        self.transaction(session)?;
        let mut others = self.data.prepared.values().chain(self.open.values().flat_map(|open| &open.debit));
        refuse_if(others.any(|other| other.account == debit.account), LOCK_NOT_AVAILABLE)?;
        refuse_if(!debit.is_covered, CHECK_VIOLATION)?;
        self.transaction(session)?.debit = Some(debit);
        Ok(Response::Answer(Bytes::from_static(br#"[{"rows":1}]"#)))
    }

    fn mark_abort(&mut self, txn: TxnId, why: &Refusal) -> Result<(), Failure> {
        refuse_if(self.is_mark_locked(txn), LOCK_NOT_AVAILABLE)?;
        if !matches!(self.data.marks.get(&txn), Some(Mark::Committed { .. })) {
            self.write(Record::MarkAbort(txn, why.clone()));
        }
        Ok(())
    }

    /// Ends the open transaction of a session, and returns its work.
    fn finish(&mut self, session: SessionId) -> Result<Debit, Failure> {
        let debit = self.transaction(session)?.debit.expect("the work comes first");
        self.close(session);
        Ok(debit)
    }

    fn transaction(&mut self, session: SessionId) -> Result<&mut OpenTxn, Failure> {
        self.open.get_mut(&session).ok_or_else(|| Failure::Lost("the connection was closed".into()))
    }

    fn is_mark_locked(&self, txn: TxnId) -> bool {
        self.data.prepared.contains_key(&txn) || self.open.values().any(|open| open.mark == Some(txn))
    }

    fn write(&mut self, record: Record) {
        self.data.apply(&record);
        self.log.push(record);
    }
}

impl Data {
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Fence(stamp) => {
                let coordinator = stamp.floor.coordinator;
                let fence = self.fences.entry(coordinator).or_insert(*stamp);
                *fence = Stamp { epoch: fence.epoch.max(stamp.epoch), floor: fence.floor.max(stamp.floor) };
                self.marks.retain(|txn, _| txn.coordinator != coordinator || *txn >= fence.floor);
            }
            Record::Prepare(txn, debit) => _ = self.prepared.insert(*txn, *debit),
            Record::End(txn, decision) => {
                let debit = self.prepared.remove(txn).expect("it was prepared");
                if *decision == Decision::Commit {
                    self.commit(*txn, debit, Bytes::new());
                }
            }
            Record::Commit(txn, debit, answer) => self.commit(*txn, *debit, answer.clone()),
            Record::MarkAbort(txn, why) => {
                self.marks.entry(*txn).or_insert_with(|| Mark::Aborted { why: why.clone() });
            }
            Record::Note(txn, Some(note)) => _ = self.notes.insert(*txn, *note),
            Record::Note(txn, None) => _ = self.notes.remove(txn),
            Record::Barrier => {}
        }
    }

    fn commit(&mut self, txn: TxnId, debit: Debit, answer: Bytes) {
        self.marks.insert(txn, Mark::Committed { answer });
        *self.debits.entry(debit.transfer).or_default() += 1;
    }

    fn state(&self, txn: TxnId) -> Response {
        Response::State(TxnState {
            fence: self.fences.get(&txn.coordinator).copied(),
            mark: self.marks.get(&txn).cloned(),
            is_prepared: self.prepared.contains_key(&txn),
            heuristic: self.notes.get(&txn).map(|(here, _)| *here),
        })
    }

    fn fence(&self, txn: TxnId) -> Response {
        Response::Fence(self.fences.get(&txn.coordinator).copied())
    }
}

fn refuse_if(is_refused: bool, code: &str) -> Result<(), Failure> {
    if is_refused {
        Err(Failure::Refused { code: code.into(), why: format!("SQLSTATE {code}") })
    } else {
        Ok(())
    }
}

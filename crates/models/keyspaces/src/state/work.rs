//! Work on keyspaces that takes one log entry, and the values that work reads.
//!
//! Every member executes such work when it applies the entry, so the log orders it and it needs no locks. It
//! may use any number of keyspaces. Two rules isolate it from two-phase commit, whatever the leader believed:
//!
//! 1. Work that meets the lock of a prepared transaction does nothing. The leader proposes it again later.
//! 2. The entry with a participant's vote has a [`ReadCheck`]. It does not count if work before it in the log
//!    has changed what the participant has read.

use super::outcomes::{IdempotencyKey, Outcome, Receipt, Route};
use super::sagas::Mark;
use super::values::{Start, View};
use super::{KeyspaceId, Keyspaces, SagaStart, Version, is_placement};
use bytes::Bytes;
use std::hash::Hasher;
use synod_protocols::commit::{AbortReason, Changes, Footprint, KeyOp, Refusal, TxnId, Values, execute};
use synod_protocols::log::Index;
use synod_protocols::saga::SagaId;
use synod_protocols::{Fingerprint, NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// Size of the values that are loaded for the work on one keyspace, in bytes. It may return far less, but
/// that is known only afterwards.
const LOADED_BYTES_MAX: usize = 32 << 20;

/// Size that a scanned pair counts besides its key and value, in bytes. It limits the work to about 100,000
/// pairs, like that of the other data models.
const PAIR_OVERHEAD_BYTES: usize = 320;

/// Size that a scan counts for each deletion in the same work, in bytes, because it may have to pass them
/// all.
const PASSED_DELETION_BYTES: usize = 32;

/// Maximum size of the answers in a receipt, in bytes. Work that reads more aborts. A receipt moves with its
/// range, so it must fit into a log entry.
const RECEIPT_BYTES_MAX: usize = 3 << 20;

/// Operations by keyspace. Each keyspace occurs once.
pub type Branches = Vec<(KeyspaceId, Vec<KeyOp>)>;

/// The record that keeps work from being executed twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Once {
    /// There is none.
    Untracked,
    /// The outcome is stored under a client's key.
    Key {
        /// The key.
        key: IdempotencyKey,
    },
    /// The work is the action of a saga's step.
    Action {
        /// The saga.
        saga: SagaId,
        /// Name of the step.
        step: String,
        /// True if a refusal is stored too.
        is_final: bool,
    },
    /// The work is the compensation of a saga's step.
    Compensation {
        /// The saga.
        saga: SagaId,
        /// Name of the step.
        step: String,
        /// True if the work assumes that the step has acted. Otherwise it is empty.
        has_acted: bool,
    },
}

wire_format!(enum Once {
    0 => Untracked,
    1 => Key { key },
    2 => Action { saga, step, is_final },
    3 => Compensation { saga, step, has_acted },
});

/// Response to [`Command::Execute`](super::Command::Execute).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Executed {
    /// The work has committed or aborted.
    Ended(Outcome),
    /// The work had no effect: a prepared transaction has a lock, or this group does not serve a key.
    Locked(AbortReason),
    /// Nothing was done, because of the record that [`Once`] names.
    Skipped,
    /// The entry depends on a stale sequencer, and had no effect. The host reports this.
    Fenced,
}

/// The reads on which a participant has based an entry, with a digest of their values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadCheck {
    reads: Vec<KeyOp>,
    digest: u64,
}

wire_format!(struct ReadCheck { reads, digest });

impl ReadCheck {
    /// Creates the check for values that [`Keyspaces::load`] has returned. With `has_groups`, it also names
    /// the keys that are only written, because they may move.
    pub(crate) fn new(ops: &[KeyOp], values: &Values, has_groups: bool) -> Option<ReadCheck> {
        let puts = ops.iter().filter(|op| has_groups && matches!(op, KeyOp::Put { .. }));
        let puts = puts.map(|op| KeyOp::Put { key: op.key().into(), value: Some(Bytes::new()), ttl: None });
        let reads: Vec<KeyOp> = puts.chain(reads_of(ops)).collect();
        (!reads.is_empty()).then(|| ReadCheck { reads, digest: digest(values) })
    }

    /// Returns the operations that every member repeats.
    pub(crate) fn reads(&self) -> &[KeyOp] {
        &self.reads
    }
}

/// Reason why work gets no values.
enum Unloaded {
    Refused(Refusal),
    Unreadable(ModelError),
}

impl From<ModelError> for Unloaded {
    fn from(error: ModelError) -> Unloaded {
        Unloaded::Unreadable(error)
    }
}

fn digest(values: &Values) -> u64 {
    let mut digest = Fingerprint::new();
    for (key, item) in values {
        digest.write(key.as_bytes());
        digest.write(&item.value);
        digest.write(&item.ttl.to_bytes());
    }
    digest.finish()
}

fn exceeds_receipt(answers: &[(NodeId, Bytes)]) -> bool {
    answers.iter().map(|(_, answer)| answer.len()).sum::<usize>() > RECEIPT_BYTES_MAX
}

fn count_deletions(ops: &[KeyOp]) -> usize {
    ops.iter().filter(|op| matches!(op, KeyOp::Put { value: None, .. })).count()
}

/// Returns operations that read all that `ops` may read.
fn reads_of(ops: &[KeyOp]) -> Vec<KeyOp> {
    let deletions = count_deletions(ops) as u64;
    let read = |op: &KeyOp| match op {
        _ if op.has_overlong_key() => None,
        KeyOp::Put { .. } => None,
        KeyOp::Expect { key, .. } | KeyOp::Get { key } | KeyOp::Add { key, .. } => {
            Some(KeyOp::Get { key: key.clone() })
        }
        KeyOp::Scan { prefix, after, limit } => Some(KeyOp::Scan {
            prefix: prefix.clone(),
            after: after.clone(),
            limit: limit.saturating_add(deletions),
        }),
        KeyOp::Unchanged { .. } => Some(op.clone()),
    };
    ops.iter().filter_map(read).collect()
}

impl Keyspaces {
    /// Returns the values that these operations read, and checks their conditions on versions.
    pub(crate) fn load(
        &self,
        view: View<'_>,
        space: KeyspaceId,
        ops: &[KeyOp],
    ) -> Result<Result<Values, Refusal>, ModelError> {
        match self.misplacement(space, ops) {
            Some(why) => Ok(Err(why)),
            None if self.predates_move(view, space, ops) => Ok(Err(Refusal::TooOld)),
            None => self.load_locked(view, space, ops),
        }
    }

    /// Same as [`Keyspaces::load`] for work that has its locks. Its range may be frozen.
    pub(crate) fn load_locked(
        &self,
        view: View<'_>,
        space: KeyspaceId,
        ops: &[KeyOp],
    ) -> Result<Result<Values, Refusal>, ModelError> {
        self.table.remember_scans(ops.iter().filter(|op| op.is_prefix()).count() > 1);
        let result = self.load_values(view, space, ops);
        self.table.remember_scans(false);
        match result {
            Ok(values) => Ok(Ok(values)),
            Err(Unloaded::Refused(why)) => Ok(Err(why)),
            Err(Unloaded::Unreadable(error)) => Err(error),
        }
    }

    fn load_values(&self, view: View<'_>, space: KeyspaceId, ops: &[KeyOp]) -> Result<Values, Unloaded> {
        let mut values = Values::new();
        let mut bytes = 0;
        let mut examined = 0;
        let scan_bytes = count_deletions(ops) * PASSED_DELETION_BYTES;
        self.table.map().read_each(reads_of(ops), |read| {
            match read {
                _ if bytes > LOADED_BYTES_MAX => return Err(Unloaded::Refused(Refusal::TooMuch)),
                _ if is_placement(&read) => {}
                KeyOp::Unchanged { since, .. } => {
                    self.check_unchanged(space, &read, Version(since), view.pending(), &mut examined)?
                        .map_err(Unloaded::Refused)?;
                }
                KeyOp::Scan { prefix, after, limit } => {
                    // One more pair shows if the scan is complete. It is not returned, so it may be large.
                    let max = usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(1);
                    let start =
                        Start { space, prefix: prefix.as_bytes(), after: after.as_bytes(), last: None };
                    let page = self.page_in(view, start, max)?;
                    if page.is_large() && page.pairs.len() < max {
                        return Err(Unloaded::Refused(Refusal::TooMuch));
                    }
                    bytes += scan_bytes;
                    for (key, item) in page.pairs {
                        bytes += PAIR_OVERHEAD_BYTES + key.len() + item.value.len();
                        values.insert(String::from_utf8_lossy(&key).into_owned(), item);
                    }
                }
                KeyOp::Get { key } if !values.contains_key(&key) => {
                    let item = self.value_in(view, space, key.as_bytes())?;
                    bytes += item.as_ref().map_or(0, |item| item.value.len());
                    values.extend(item.map(|item| (key, item)));
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(values)
    }

    /// Executes operations that only read, on the snapshot at a version.
    pub(crate) fn read_snapshot(&self, branches: &Branches, at: Version) -> Result<Outcome, ModelError> {
        let result = self.evaluate(View::At(at), branches)?.map(|(answers, _)| answers);
        Ok(Outcome { txn: None, route: Route::Snapshot, version: at, result })
    }

    /// True if the values that a participant has read are still the stored ones.
    pub(super) fn holds(&self, space: KeyspaceId, check: &ReadCheck) -> Result<bool, ModelError> {
        Ok(self.load(View::Stored, space, &check.reads)?.is_ok_and(|values| digest(&values) == check.digest))
    }

    pub(super) fn execute_work(&mut self, branches: &Branches, once: Once) -> Result<Executed, ModelError> {
        self.execute_with_saga(branches, once, None)
    }

    /// `start` has the index of the entry, and the saga that begins if the work commits.
    pub(super) fn execute_with_saga(
        &mut self,
        branches: &Branches,
        once: Once,
        start: Option<(Index, SagaStart)>,
    ) -> Result<Executed, ModelError> {
        if !self.is_due(&once)? {
            return Ok(Executed::Skipped);
        }
        if let Some((_, start)) = &start
            && !self.is_reserved(start)?
        {
            let why = Refusal::Unavailable { why: "it has restarted".into() };
            return Ok(Executed::Locked(AbortReason::No { participant: SagaStart::PARTICIPANT, why }));
        }
        for (space, ops) in branches {
            let untimed = || self.lacks_timing().then_some(Refusal::Busy);
            if let Some(why) = self.misplacement(*space, ops).or_else(untimed) {
                return Ok(Executed::Locked(AbortReason::No { participant: NodeId(space.0), why }));
            }
        }
        if let Once::Key { key } = &once
            && let Some(space) = self.closed_participant(key)
        {
            let why = Refusal::Unavailable { why: "the keyspace was dropped".into() };
            return Ok(Executed::Locked(AbortReason::No { participant: NodeId(space.0), why }));
        }
        for (space, ops) in branches.iter().take_while(|_| !self.prepared.is_empty()) {
            if let Some(why) = self.lock_against(*space, &Footprint::of(ops)) {
                return Ok(Executed::Locked(AbortReason::No { participant: NodeId(space.0), why }));
            }
        }
        let evaluated = self.evaluate(View::Stored, branches)?;
        let version = self.tick();
        let result = match evaluated {
            Ok((answers, _)) if matches!(once, Once::Key { .. }) && exceeds_receipt(&answers) => {
                Err(AbortReason::No { participant: answers[0].0, why: Refusal::TooMuch })
            }
            Ok((mut answers, changes)) => {
                for ((space, _), changes) in branches.iter().zip(changes) {
                    self.write(*space, changes, version)?;
                }
                answers.extend(start.map(|(index, start)| self.start_saga(index, start)).transpose()?);
                Ok(answers)
            }
            Err(why) => Err(why),
        };
        // Two groups can use the same version, so the id names the group.
        let txn =
            self.membership().map(|it| TxnId { coordinator: it.coordinator, epoch: 0, number: version.0 });
        let outcome = Outcome { txn, route: Route::OneEntry, version, result };
        self.track(once, &outcome);
        Ok(Executed::Ended(outcome))
    }

    pub(super) fn store_abort(&mut self, once: Once, outcome: Outcome) -> Result<Executed, ModelError> {
        if !self.is_due(&once)? {
            return Ok(Executed::Skipped);
        }
        if matches!(&once, Once::Key { key } if !self.is_home_of(key)) {
            return Ok(Executed::Locked(outcome.result.err().unwrap_or(AbortReason::TooLong)));
        }
        self.track(once, &outcome);
        Ok(Executed::Ended(outcome))
    }

    /// True if the record that `once` names allows the work.
    pub(super) fn is_due(&self, once: &Once) -> Result<bool, ModelError> {
        Ok(match once {
            Once::Untracked => true,
            Once::Key { key } => key.is_valid_at(self.version()) && self.receipt(key)?.is_none(),
            Once::Action { saga, .. } | Once::Compensation { saga, .. } if !self.is_open_saga(*saga)? => {
                false
            }
            Once::Action { saga, step, .. } => self.mark(*saga, step)?.is_none(),
            Once::Compensation { saga, step, has_acted } => match self.mark(*saga, step)? {
                Some(Mark::Compensated) => false,
                mark => matches!(mark, Some(Mark::Acted { .. })) == *has_acted,
            },
        })
    }

    pub(super) fn track(&mut self, once: Once, outcome: &Outcome) {
        match (once, outcome.result.clone()) {
            (Once::Key { key }, _) if key.order.is_some() => self.keep_order(key, outcome),
            (Once::Key { key }, _) => {
                self.keep_outcome(&key, Receipt::Transaction { outcome: outcome.clone() })
            }
            (Once::Action { saga, step, .. }, Ok(mut answers)) => {
                let answer = answers.pop().map(|(_, answer)| answer).unwrap_or_default();
                self.set_mark(saga, &step, &Mark::Acted { answer });
            }
            (Once::Action { saga, step, is_final: true }, Err(AbortReason::No { why, .. })) => {
                self.set_mark(saga, &step, &Mark::Refused { why });
            }
            (Once::Compensation { saga, step, .. }, Ok(_)) => self.set_mark(saga, &step, &Mark::Compensated),
            _ => {}
        }
    }

    /// Returns the answers and the changes of all branches, or the first refusal.
    #[expect(clippy::type_complexity, reason = "answers and changes, in the order of the branches")]
    fn evaluate(
        &self,
        view: View<'_>,
        branches: &Branches,
    ) -> Result<Result<(Vec<(NodeId, Bytes)>, Vec<Changes>), AbortReason>, ModelError> {
        let mut answers = Vec::new();
        let mut all_changes = Vec::new();
        for (space, ops) in branches {
            let participant = NodeId(space.0);
            let mut changes = Changes::new();
            let values = match view {
                _ if self.registry.keyspace_on_log(*space).is_none() => {
                    Err(Refusal::Failed { why: "the keyspace does not exist".into() })
                }
                View::At(at) if !self.has_version(at) => Err(Refusal::TooOld),
                _ => self.load(view, *space, ops)?,
            };
            match values.and_then(|values| execute(ops, &values, &mut changes)) {
                Ok(answer) => answers.push((participant, answer)),
                Err(why) => return Ok(Err(AbortReason::No { participant, why })),
            }
            all_changes.push(changes);
        }
        Ok(Ok((answers, all_changes)))
    }
}

//! Separation of a copied state from its cluster, for a backup that becomes a new cluster.
//!
//! The copy may contain unfinished transactions and sagas. The old cluster may have finished them since, and
//! it may still be running. So the new cluster must not continue them on its own.
//!
//! [`detach`] first lets the copied processes finish what concerns only keyspaces on the log. Each
//! transaction of the old cluster then has all of its changes there, or none. After that it removes the
//! journals. Everything that would need a message to a database, a service or another cluster is returned
//! instead. Sagas stay in the state, and the caller [suspends](Keyspaces::suspend_sagas) them.

use super::{HostConfig, Input, Notice, Outbox, ProcessHost, Proposal};
use crate::state::{Entry, GroupId, Keyspaces, ProcessId, Step, Verdict};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::commit::{self, Phase, TxnId};
use synod_protocols::log::Index;
use synod_protocols::saga::{self, SagaId, SagaRecord};
use synod_protocols::{NodeId, Time, Wire};
use synod_replica::ClusterId;
use synod_replica::model::ModelError;

/// Lowest id of a coordinator. Ids of keyspaces and other participants start at 1 and never reach it.
pub const COORDINATOR_MIN: u64 = 1 << 40;

/// Returns the id of a cluster's transaction coordinator. Databases and other clusters know the cluster by
/// it.
pub fn coordinator_of(cluster: ClusterId) -> NodeId {
    NodeId((cluster.0 & (u64::MAX >> 1)).max(COORDINATOR_MIN))
}

/// Virtual time between two timeouts of the processes.
const ROUND: Duration = Duration::from_millis(100);
/// Maximum number of rounds. Processes on the log answer each other at once. A process that still waits then
/// waits for somebody else.
const ROUNDS_MAX: usize = 200;

/// Work that the old cluster had not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// Committed transactions, each with a database or another cluster that had not acknowledged the commit.
    pub unacknowledged: Vec<(TxnId, String)>,
    /// Transactions of other clusters that were in doubt, each with its keyspace. They are aborted here.
    pub aborted: Vec<(TxnId, String)>,
    /// Number of sagas that wait for an operator, from [`Keyspaces::suspend_sagas`].
    pub sagas: usize,
}

/// Reason why a state without a log cannot be changed. The state must then be dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OfflineError {
    /// The state cannot be read or written.
    #[error(transparent)]
    State(#[from] ModelError),
    /// The records of a process cannot be decoded.
    #[error("{0}")]
    Unreadable(String),
    /// A transaction of the old cluster cannot be decided.
    #[error("the transaction {txn} at the keyspace {keyspace} is undecided")]
    Undecided {
        /// The transaction.
        txn: TxnId,
        /// Name of the keyspace.
        keyspace: String,
    },
}

/// Turns the state of `old` into that of a new cluster, whose only member is `member`.
///
/// `applied` is the last log entry that the state covers. Returns the unfinished work, and the new last
/// entry.
///
/// # Errors
/// The reason why a process cannot finish. The state must then be dropped.
pub fn detach(
    state: &mut Keyspaces,
    old: ClusterId,
    member: NodeId,
    mut applied: Index,
) -> Result<(Unfinished, Index), OfflineError> {
    let last_saga = last_saga(state)?;
    let is_tick =
        |record: &_| matches!(SagaRecord::from_bytes(Clone::clone(record)), Ok(SagaRecord::Tick { .. }));
    let last_tick = state.records(ProcessId::Orchestrator)?.into_iter().rfind(is_tick);
    state.forget_journal(ProcessId::Orchestrator)?;
    let coordinator = commit::Config::new(coordinator_of(old));
    let mut host = ProcessHost::new(HostConfig {
        member,
        coordinator,
        orchestrator: saga::Limits::default(),
        waiting_max: usize::MAX,
    });
    state.exclude_other_clusters()?;
    state.forget_recovery();
    state.go_offline();
    settle(&mut host, state, &mut applied)?;
    let unfinished = remaining(&host, state)?;
    state.detach(member)?;
    if let Some(saga) = last_saga {
        // New sagas get new numbers, because the state keeps the old ones.
        append(
            state,
            &mut applied,
            member,
            ProcessId::Orchestrator,
            SagaRecord::Counted { saga }.to_bytes(),
        )?;
    }
    if let Some(tick) = last_tick {
        // The timers of unfinished sagas refer to this clock.
        append(state, &mut applied, member, ProcessId::Orchestrator, tick)?;
    }
    Ok((unfinished, applied))
}

/// Returns the highest id that was used for a saga or skipped, if there is one.
pub(super) fn last_saga(state: &Keyspaces) -> Result<Option<SagaId>, OfflineError> {
    let id = |record| SagaRecord::from_bytes(record).map(|record| record.subject().0);
    let ids: Result<Vec<SagaId>, _> = state.records(ProcessId::Orchestrator)?.into_iter().map(id).collect();
    let damaged =
        |error| OfflineError::Unreadable(format!("a record of the saga orchestrator is damaged: {error}"));
    Ok(ids.map_err(damaged)?.into_iter().max())
}

/// Runs the processes until they only wait for somebody who is not on the log. Drops all other messages.
fn settle(host: &mut ProcessHost, state: &mut Keyspaces, applied: &mut Index) -> Result<(), OfflineError> {
    let mut now = Time(1);
    let mut first = Input::Role { leads: true };
    for _ in 0..ROUNDS_MAX {
        let mut proposals = VecDeque::new();
        let mut next = Some(first);
        while let Some(input) = next {
            let mut out = Outbox::default();
            host.step(now, input, state, &mut out);
            for notice in out.notices {
                if let Notice::Unreadable(why) = notice {
                    return Err(OfflineError::Unreadable(why));
                }
            }
            proposals.extend(out.proposals);
            next = match proposals.pop_front() {
                Some(Proposal { id, step }) => {
                    let outcome = Ok(apply(state, applied, step)?);
                    Some(Input::Proposed { proposal: id, outcome })
                }
                None => None,
            };
        }
        if host.deadline().is_none() && host.is_complete(state.must_run()) {
            break;
        }
        now = now + ROUND;
        first = Input::Timeout;
    }
    Ok(())
}

/// Adds a record to the journal of a process, in a new incarnation on `member`.
pub(super) fn append(
    state: &mut Keyspaces,
    applied: &mut Index,
    member: NodeId,
    process: ProcessId,
    record: Bytes,
) -> Result<(), OfflineError> {
    let (Index(incarnation), _) =
        apply(state, applied, Step::new(process, Entry::Begin { member, nonce: 0 }))?;
    let entry = Entry::Records { incarnation, sequence: 0, replaces: false, records: vec![record] };
    apply(state, applied, Step::new(process, entry)).map(drop)
}

fn apply(state: &mut Keyspaces, applied: &mut Index, step: Step) -> Result<(Index, Verdict), OfflineError> {
    *applied = applied.next();
    Ok((*applied, state.take_step(*applied, step)?))
}

/// Returns the transactions that the processes could not finish.
fn remaining(host: &ProcessHost, state: &Keyspaces) -> Result<Unfinished, OfflineError> {
    let registry = state.registry();
    let mut unfinished = Unfinished::default();
    // The backup's export has the outcomes in other groups.
    let is_external = |id: &NodeId| {
        GroupId::of_participant(*id).is_none()
            && state.membership().is_none_or(|it| it.layout.group_of(*id).is_none())
    };
    for txn in host.coordinator().into_iter().flat_map(|coordinator| coordinator.transactions()) {
        for id in txn.waits_for.into_iter().filter(|id| txn.phase == Phase::Committing && is_external(id)) {
            let outside = registry.external_participants().find(|outside| outside.id.0 == id.0);
            let name = outside.map_or_else(|| id.to_string(), |outside| outside.name.clone());
            unfinished.unacknowledged.push((txn.txn, name));
        }
    }
    for (space, participant) in host.participants() {
        let known = registry.keyspace_on_log(space);
        let name = known.map_or_else(|| space.0.to_string(), |known| known.name.clone());
        for in_doubt in participant.in_doubt() {
            if in_doubt.txn.coordinator == host.coordinator_id() {
                return Err(OfflineError::Undecided { txn: in_doubt.txn, keyspace: name });
            }
            unfinished
                .aborted
                .extend(is_external(&in_doubt.txn.coordinator).then(|| (in_doubt.txn, name.clone())));
        }
    }
    Ok(unfinished)
}

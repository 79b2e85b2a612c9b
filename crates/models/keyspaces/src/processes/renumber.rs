//! New ids for a state that continues without the end of its history, after a recovery or from a backup.
//!
//! The lost history has given ids to transactions and sagas, which databases, services and clients remember.
//! The state does not know how many. It may also have continued before, in a cluster that is lost too. Only a
//! clock is ahead of all of these: the counters continue at the time in microseconds. No cluster uses more
//! than one id per microsecond, so its counters stay behind the clock.
//!
//! The new ids are higher than the lost ones, as fences and floors require. Unfinished work keeps its ids.

use super::detach::{OfflineError, append, last_saga};
use crate::state::{Keyspaces, ProcessId, Version};
use std::time::Duration;
use synod_protocols::commit::CoordinatorRecord;
use synod_protocols::log::Index;
use synod_protocols::saga::{SagaId, SagaRecord};
use synod_protocols::{NodeId, Wire};

/// Returns the value at which a counter continues. `last` is its last known value, and `clock` the time since
/// 1970.
///
/// If the clock is behind the counter, one of the clocks was wrong. The counter then advances by the time.
pub fn beyond_lost_history(last: u64, clock: Duration) -> u64 {
    let micros = u64::try_from(clock.as_micros()).unwrap_or(u64::MAX);
    if micros > last { micros } else { last.saturating_add(micros) }
}

/// Makes the coordinator and the orchestrator skip all ids that the lost history may have used. Versions
/// are skipped too.
///
/// `member` is the only member, and `clock` the time since 1970. `applied` is the last log entry that the
/// state covers, and advances. Returns the last skipped number.
///
/// # Errors
/// The reason why the state cannot be read or changed. It must then be dropped.
pub fn renumber(
    state: &mut Keyspaces,
    member: NodeId,
    applied: &mut Index,
    clock: Duration,
) -> Result<u64, OfflineError> {
    let records = |process| state.records(process);
    let epochs =
        records(ProcessId::Coordinator)?.into_iter().filter_map(
            |record| match CoordinatorRecord::from_bytes(record) {
                Ok(CoordinatorRecord::Epoch { epoch }) => Some(epoch),
                _ => None,
            },
        );
    let last = epochs.chain(last_saga(state)?.map(|saga| saga.0)).max();
    let skipped = beyond_lost_history(last.unwrap_or(0), clock);
    // One of several groups skips its versions later, with a clock that the others have checked.
    if state.division().is_none() {
        state.skip_versions(Version(beyond_lost_history(state.version().0, clock)));
    }
    let epoch = CoordinatorRecord::Epoch { epoch: skipped };
    let saga = SagaId(skipped);
    append(state, applied, member, ProcessId::Coordinator, epoch.to_bytes())?;
    append(state, applied, member, ProcessId::Orchestrator, SagaRecord::Counted { saga }.to_bytes())?;
    Ok(skipped)
}

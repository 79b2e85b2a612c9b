//! Watches, leases and locks of a store whose changes have revisions, such as etcd.
//!
//! Clients write keys, watch all of them, and hold locks. A lock is a key that belongs to a lease, and the
//! revision at which it was created is its fencing token. A history satisfies the model `coordination` if:
//!
//! - **Revisions** respect real time. So later holders of a lock have larger tokens, and no token has two
//!   holders.
//! - **Watches** are complete: a client receives every change after its first revision once and in order,
//!   with all changes of one revision together, and the same changes as everybody else.
//! - **Locks** have one holder: a lock is acquired only while its key does not exist.
//! - **Leases** never end early: a client may rely on its lease for the granted time, from the moment at
//!   which it sent the last request that was answered. Nobody deletes its keys before that.
//! - **Leases** end soon afterwards, see [`leases`].
//!
//! Only what the answers prove counts. A slow or disconnected client therefore never looks like a violation.
//! Its missing changes make the verdict "unknown".

mod leases;
mod locks;
mod log;
mod watches;

use crate::Error;
use crate::answer::{Answer, Reason};
use crate::history::{History, OperationIndex};
use log::Log;

/// Checks the model `coordination`.
///
/// # Errors
/// [`Error::NotOfThisObject`] for an operation of another object.
pub(crate) fn decide(history: &History) -> Result<Answer, Error> {
    let log = Log::of(history)?;
    Ok(check(&log).unwrap_or_else(Answer::No))
}

fn check(log: &Log<'_>) -> Result<Answer, Reason> {
    locks::revisions_in_order(log)?;
    let seen = watches::received(log)?;
    let held = locks::replay(log, &seen)?;
    let expired = leases::on_time(log, &seen, &held)?;
    if let Some(why) = watches::unfinished(log, &seen) {
        return Ok(Answer::Unknown(why));
    }
    let is_acquire = |write: &log::Write<'_>| &*log.history.operations[write.operation].call.op == "acquire";
    if held.is_empty() && log.writes.iter().any(is_acquire) {
        return Ok(Answer::Unknown("locks were acquired, but no watch shows any of them".to_owned()));
    }
    Ok(Answer::yes(format!(
        "{} clients received {} revisions completely and in order; {} locks were held, of which {expired} ended \
         with their leases",
        seen.clients(),
        seen.changes.len(),
        held.len()
    )))
}

/// Describes a change that the operation `witness` shows, and that the answer of `watch` lacks.
fn lost_event(log: &Log<'_>, event: &log::Event<'_>, witness: usize, watch: usize) -> Reason {
    let client = log.client(watch);
    let change = if event.value.is_null() { "deletion" } else { "put" };
    let words =
        format!("{client} received revision {} without the {change} of {}.", event.revision, event.key);
    Reason::named("lost event", &[witness, watch], &words)
}

/// Creates the evidence of a violation.
fn violation(name: &'static str, operations: impl IntoIterator<Item = usize>, words: String) -> Reason {
    let mut operations: Vec<OperationIndex> = operations.into_iter().map(OperationIndex).collect();
    operations.sort_unstable();
    operations.dedup();
    Reason { operations, minimal: true, words, anomaly: Some(name), ..Reason::default() }
}

//! Audit records of deletions that take many requests.
//!
//! Keyspaces and ZooKeeper's tree have no request that deletes a range, so clients delete key after key. The
//! deletions of a connection form a *series* until it pauses. A series is recorded as soon as it looks like
//! the deletion of a range, because the member may crash, and again with its total when it ends.

use super::admission::audit_entry;
use super::tasks::Tasks;
use super::{Audit, AuditResult, Context, Deleted, Job, Notice, TaskId};
use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;
use synod_auth::Login;
use synod_protocols::Time;

/// Time without a deletion after which a series ends.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum duration of a series. Further deletions begin a new one.
const DURATION_MAX: Duration = Duration::from_secs(600);
/// Maximum number of series in progress. Beyond it, all of them end.
const SERIES_MAX: usize = 4_096;
/// Number of keys from which any series is recorded.
const MANY_KEYS: u64 = 100;
/// Maximum length of a recorded prefix, in bytes. A longer one is truncated.
const PREFIX_BYTES_MAX: usize = 256;
/// Time by which a record's beginning is moved back, because log entries have their times in milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// The series in progress, by the client's address, its user, and the keyspace.
pub(crate) struct Deletions {
    series: BTreeMap<(Option<SocketAddr>, Option<String>, String), Series>,
    job: TaskId,
}

struct Series {
    record: Audit,
    deleted: Deleted,
    /// Common prefix of all keys.
    prefix: Vec<u8>,
    /// The last key.
    last: Vec<u8>,
    /// Number of keys in the latest record, or 0.
    recorded: u64,
    ends: Time,
    ends_at_latest: Time,
}

/// The keys that one request has deleted.
pub(crate) struct Part<'a> {
    pub route: &'static str,
    /// Name of the keyspace, or `None` for ZooKeeper's tree.
    pub keyspace: Option<&'a str>,
    pub keys: &'a [&'a [u8]],
    pub arrived: Time,
}

/// The job that ends the series.
struct Ending;

impl Deletions {
    pub(crate) fn start(tasks: &mut Tasks) -> Deletions {
        Deletions { series: BTreeMap::new(), job: tasks.spawn(Ending) }
    }
}

impl Deleted {
    /// Describes a deletion whose first request has arrived at this time.
    pub(crate) fn new(cx: &Context<'_>, keys: u64, arrived: Time) -> Deleted {
        Deleted { keys, began: cx.wall_time().saturating_sub(cx.now.since(arrived) + ROUNDING) }
    }
}

/// Adds the deletions of a request to the series of this call's client.
pub(crate) fn add(cx: &mut Context<'_>, login: &Login, Part { route, keyspace, keys, arrived }: Part<'_>) {
    let Some(first) = keys.first() else { return };
    if cx.kernel.deletions.series.len() >= SERIES_MAX {
        end(cx, |_| true);
    }
    if cx.kernel.deletions.series.is_empty() {
        cx.tasks.wake(cx.kernel.deletions.job);
    }

    let record = audit_entry(cx, route, login, cx.caller().proof.as_ref(), AuditResult::Done);
    let place = keyspace.map(|name| format!("keyspace {name}, ")).unwrap_or_default();
    let deleted = Deleted::new(cx, 0, arrived);
    let id = (record.address, record.user.clone(), place.clone());
    let series = cx.kernel.deletions.series.entry(id).or_insert_with(|| Series {
        record: Audit { target: place, ..record },
        deleted,
        prefix: first[..first.len().min(PREFIX_BYTES_MAX)].to_vec(),
        last: Vec::new(),
        recorded: 0,
        ends: cx.now,
        ends_at_latest: cx.now + DURATION_MAX,
    });

    let mut is_range = keyspace.is_some() && keys.len() > 1;
    for key in keys {
        // A tree is deleted from its leaves up.
        is_range |= series.last.strip_prefix(*key).is_some_and(|rest| rest.starts_with(b"/"));
        series
            .prefix
            .truncate(series.prefix.iter().zip(*key).take_while(|(one, other)| one == other).count());
        series.last = key[..key.len().min(PREFIX_BYTES_MAX)].to_vec();
    }
    series.deleted.keys += keys.len() as u64;
    series.ends = series.ends_at_latest.min(cx.now + PAUSE);
    if series.recorded == 0 && (is_range || series.deleted.keys >= MANY_KEYS) {
        series.recorded = series.deleted.keys;
        cx.out.notices.push(series.notice());
    }
}

/// Ends some series, and records those that have grown since their first record.
fn end(cx: &mut Context<'_>, has_ended: impl Fn(&Series) -> bool) {
    let ended = cx.kernel.deletions.series.extract_if(.., |_, series| has_ended(series));
    let grown = ended.filter(|(_, series)| (1..series.deleted.keys).contains(&series.recorded));
    cx.out.notices.extend(grown.map(|(_, series)| series.notice()));
}

impl Series {
    fn notice(&self) -> Notice {
        let target = format!("{}prefix {}", self.record.target, self.prefix.escape_ascii());
        Notice::Audit(Audit { target, deleted: Some(self.deleted), ..self.record.clone() })
    }
}

impl Job for Ending {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = cx.now;
        let is_stopping = cx.conditions.is_stopping;
        end(cx, |series| series.ends <= now || is_stopping);
        if !cx.kernel.deletions.series.is_empty() {
            cx.wake_at(now + PAUSE / 4);
        }
        Poll::Pending
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

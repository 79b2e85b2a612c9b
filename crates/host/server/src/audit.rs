//! The audit log: `tracing` events with the target [`AUDIT_TARGET`], and their rate limit.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, SystemTime};
use synod_protocols::commit::one_line;
use synod_service::member::{self, AuditResult, Deleted};

/// Target of audit events. Their fields are `client`, `action`, `target`, and if present `user` and `error`.
/// A deletion also has `keys` and `began`.
pub const AUDIT_TARGET: &str = "audit";
/// Period of the limits on audit messages.
pub(crate) const AUDIT_PERIOD: Duration = Duration::from_secs(10);
/// Maximum number of audit messages in a period, for each [`AuditKind`]. Further ones are only counted.
const AUDITS_MAX: [(u64, &str); 4] =
    [(5_000, "successful"), (100, "failed"), (100, "refused"), (5_000, "deleting")];
/// Action of the message that counts omitted ones.
const OMITTED: &str = "Omitted";

thread_local! {
    /// Budget of the member on this thread.
    static BUDGET: AuditBudget = AuditBudget::default();
}

/// Writes an entry of the member to the audit log.
pub(crate) fn report(member::Audit { address, user, route, target, result, deleted }: member::Audit) {
    let (kind, error) = match result {
        AuditResult::Done if deleted.is_some() => (AuditKind::Deletion, None),
        AuditResult::Done => (AuditKind::Done, None),
        AuditResult::Failed(error) => (AuditKind::Failed, Some(error)),
        AuditResult::Refused(error) => (AuditKind::Refused, Some(error)),
    };
    let audit = Audit {
        client: address.map_or_else(|| "unknown".to_owned(), |address| address.to_string()),
        user: user.as_deref().map(one_line),
        // A gRPC call is named without its service.
        action: route.strip_prefix('/').and_then(|path| path.rsplit('/').next()).unwrap_or(route),
        target: one_line(&target),
        error: error.as_deref().map(one_line),
        deleted,
    };
    audit.report(kind);
}

/// Renews the budget of audit messages after each period, and reports how many were omitted.
pub(crate) async fn renew_budget() {
    loop {
        tokio::time::sleep(AUDIT_PERIOD).await;
        Audit::renew_budget();
    }
}

/// A request that has ended, and that was administrative, deleted a range or lacked a permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Audit {
    /// Address of the client.
    pub(crate) client: String,
    /// User of the request, or the common name of the client's certificate. `None` without a valid token,
    /// password or certificate.
    pub(crate) user: Option<String>,
    /// Name of the call, such as `MemberRemove` or `PUT /v1/keyspaces/{keyspace}`. `Omitted` for the number
    /// of messages that exceeded the limit.
    pub(crate) action: &'static str,
    /// Subject of the request, such as a member, a user or a path. May be empty.
    pub(crate) target: String,
    /// Error that the client received. `None` if the change is complete.
    pub(crate) error: Option<String>,
    /// Size and time of a deletion.
    pub(crate) deleted: Option<Deleted>,
}

impl Audit {
    /// Emits the event, unless its kind has exceeded its limit in this period.
    pub(crate) fn report(&self, kind: AuditKind) {
        if BUDGET.with(|budget| budget.take(kind)) {
            self.emit();
        }
    }

    /// Begins a new period, and reports the number of omitted events.
    pub(crate) fn renew_budget() {
        BUDGET.with(|budget| budget.renew().for_each(|summary| summary.emit()));
    }

    fn emit(&self) {
        let Audit { client, user, action, target, error, deleted } = self;
        let keys = deleted.map(|deleted| deleted.keys);
        let began = deleted.map(began);
        tracing::info!(target: AUDIT_TARGET, client, user, action, target, error, keys, began, "{self}");
    }
}

impl fmt::Display for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Audit { client, user, action, target, error, deleted } = self;
        if *action == OMITTED {
            return write!(f, "the audit log omits {target}");
        }
        write!(f, "the client {client}")?;
        if let Some(user) = user {
            write!(f, " (user {user})")?;
        }
        write!(f, " called {action}")?;
        if !target.is_empty() {
            write!(f, " ({target})")?;
        }
        match (error, *deleted) {
            (None, Some(deleted)) => {
                write!(f, ": deleted {} keys, beginning at {}", deleted.keys, began(deleted))
            }
            _ => write!(f, ": {}", error.as_deref().unwrap_or("done")),
        }
    }
}

/// Returns the beginning of a deletion in UTC, as in RFC 3339.
fn began(deleted: Deleted) -> String {
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + deleted.began).to_string()
}

/// Result of an audited request. Each has its own limit, so that refused clients cannot hide a change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AuditKind {
    Done,
    Failed,
    Refused,
    Deletion,
}

/// Number of audit messages of each kind in the current period.
#[derive(Debug, Default)]
struct AuditBudget([Cell<u64>; 4]);

impl AuditBudget {
    /// Counts a message. Returns true if it may be written.
    fn take(&self, kind: AuditKind) -> bool {
        let count = &self.0[kind as usize];
        count.set(count.get() + 1);
        count.get() <= AUDITS_MAX[kind as usize].0
    }

    /// Begins a new period. Returns a summary for each kind that has exceeded its limit.
    fn renew(&self) -> impl Iterator<Item = Audit> {
        self.0
            .each_ref()
            .map(Cell::take)
            .into_iter()
            .zip(AUDITS_MAX)
            .filter(|(count, (max, _))| count > max)
            .map(|(count, (max, kind))| Audit {
                client: "several".to_owned(),
                user: None,
                action: OMITTED,
                target: format!("{} {kind} requests", count - max),
                error: Some(format!("more than {max} in {AUDIT_PERIOD:?}")),
                deleted: None,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_summarised_and_hides_no_change() {
        let budget = AuditBudget::default();
        assert_eq!((0..1_000).filter(|_| budget.take(AuditKind::Refused)).count(), 100);
        assert!(budget.take(AuditKind::Done) && budget.take(AuditKind::Failed));
        let summaries: Vec<String> = budget.renew().map(|summary| summary.to_string()).collect();
        assert_eq!(summaries, ["the audit log omits 900 refused requests"]);
        assert!(budget.take(AuditKind::Refused) && budget.renew().next().is_none());
    }
}

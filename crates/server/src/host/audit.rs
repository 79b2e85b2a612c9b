//! Audit messages: administrative requests and refused ones, each with its client and its result.

use super::auth::Credentials;
use super::{Client, Member};
use crate::audit::{AUDIT_PERIOD, Audit, AuditKind};
use std::rc::Rc;
use synod_etcd::Refusal;
use synod_protocols::commit::one_line;
use tokio::time::sleep;

/// A request in progress. It is reported if it is administrative, or if access is refused. An administrative
/// request that is dropped before its end is reported too, because it may take effect.
pub(crate) struct Audited {
    credentials: Credentials,
    route: &'static str,
    target: String,
    /// True for an administrative request that is not reported yet.
    is_due: bool,
}

impl Audited {
    /// Begins to follow a request. `route` is its name in the table of permissions.
    pub(crate) fn begin(client: &Client, route: &'static str, is_admin: bool, target: String) -> Audited {
        Audited { credentials: client.credentials.clone(), route, target, is_due: is_admin }
    }

    /// Ends a request that was permitted, with the error that the client received, if any.
    pub(crate) fn end(mut self, error: Option<&str>) {
        if self.is_due {
            self.report(error.map_or(AuditKind::Done, |_| AuditKind::Failed), error);
        }
    }

    /// Ends a request whose access was refused.
    pub(crate) fn refuse(mut self, error: &str) {
        let attempt = self.credentials.attempted_name().map(|name| format!("{error} (login as {name})"));
        self.report(AuditKind::Refused, Some(attempt.as_deref().unwrap_or(error)));
    }

    /// Ends a request that was redirected. The member that executes it reports it.
    pub(crate) fn redirect(mut self) {
        self.is_due = false;
    }

    fn report(&mut self, kind: AuditKind, error: Option<&str>) {
        self.is_due = false;
        let audit = Audit {
            client: self.credentials.address().map_or_else(|| "unknown".to_owned(), |at| at.to_string()),
            user: self.credentials.name().map(|user| one_line(&user)),
            // A gRPC call is named without its service.
            action: self
                .route
                .strip_prefix('/')
                .and_then(|path| path.rsplit('/').next())
                .unwrap_or(self.route),
            target: one_line(&self.target),
            error: error.map(one_line),
        };
        audit.report(kind);
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        if self.is_due {
            self.report(
                AuditKind::Failed,
                Some("the request ended without a response: its outcome is unknown"),
            );
        }
    }
}

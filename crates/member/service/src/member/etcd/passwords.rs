//! Rotation of passwords: the rules for a change, and the job that ends the old ones.

use crate::member::{Context, Job, Ticket, requests};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::Login;
use synod_etcd::proto::etcdserverpb::AuthUserChangePasswordRequest;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::GroupId;
use synod_protocols::Time;

/// Maximum time for which an old password stays valid. A longer one is refused.
const KEEP_OLD_MAX: Duration = Duration::from_secs(90 * 86_400);
/// Maximum age of a token with which users change their own password. An older one is refused, so that a
/// stolen token or an open console cannot take over the account.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(60);
/// Minimum time between two entries that end old passwords.
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);

/// Checks a permitted change, and completes it for the log. Returns the time at which it may proceed.
pub(crate) fn prepare(
    cx: &mut Context<'_>,
    change: &mut AuthUserChangePasswordRequest,
) -> Result<Time, Refusal> {
    change.keep_old_until = match change.keep_old_seconds {
        0 => 0,
        // The current second has begun, so it does not count.
        seconds if seconds <= KEEP_OLD_MAX.as_secs() => cx.wall_time().as_secs() + 1 + seconds,
        _ => {
            return Err(Refusal::new(
                Code::InvalidArgument,
                "an old password can be kept for at most 90 days",
            ));
        }
    };
    if cx.state().users().check_admin(cx.login().name()).is_ok() {
        return Ok(cx.now);
    }

    check_own_change(cx, change)?;
    Ok(cx.kernel.logins.schedule_change(cx.now, &change.name))
}

fn check_own_change(cx: &Context<'_>, change: &AuthUserChangePasswordRequest) -> Result<(), Refusal> {
    let users = cx.state().users();
    let knows_password = match cx.login() {
        Login::Password(Some(login)) | Login::Token(Some(login)) => {
            users.has_current_password(login)
                && login.token_created().is_none_or(|time| cx.wall_time().abs_diff(time) <= TOKEN_AGE_MAX)
        }
        _ => false,
    };
    let has_sasl = users.user(&change.name).is_some_and(|user| !user.sasl_secret.is_empty());

    let (code, why) = if !knows_password {
        (Code::PermissionDenied, "to change your password, log in again with the current one")
    } else if change.password.is_empty() {
        (Code::InvalidArgument, "the new password is empty: send the password itself, and not a hash")
    } else if !change.sasl_secret.is_empty() && !has_sasl {
        (Code::PermissionDenied, "only an administrator can enable SASL for a user")
    } else {
        return Ok(());
    };
    Err(Refusal::new(code, why))
}

/// Ends old passwords through the log, if this member leads the group that has the users.
#[derive(Default)]
pub(crate) struct Expiry {
    /// The version of the users from which `next` was taken.
    version: u64,
    /// Time since 1970 at which the next old password expires.
    next: Option<Duration>,
    paused_until: Time,
    pending: Option<Ticket<synod_etcd::Outcome>>,
}

impl Job for Expiry {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        cx.wake_on_next_run();
        if self.pending.is_none() {
            ready!(self.poll_due(cx));
        }

        let wall = cx.wall_time();
        // After a failure, the password is still due.
        _ = ready!(cx.request(&mut self.pending, || requests::store(synod_etcd::expiry_entry(wall))));
        self.paused_until = cx.now + EXPIRY_PAUSE;
        cx.until(self.paused_until)
    }
}

impl Expiry {
    fn poll_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let state = cx.state();
        if !cx.conditions.is_leader
            || state.keyspaces().membership().is_some_and(|it| it.own != GroupId::FIRST)
        {
            return Poll::Pending;
        }
        if self.version != state.users().version() {
            self.version = state.users().version();
            self.next = state.users().next_expiry();
        }

        let Some(next) = self.next else { return Poll::Pending };
        let left = next.saturating_sub(cx.wall_time()).min(KEEP_OLD_MAX);
        cx.until(self.paused_until.max(cx.now + left))
    }
}

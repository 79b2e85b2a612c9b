//! The cluster's secret, which seals the tokens of sessions and users, and waits for a session's log index.

use super::{Context, Ticket};
use std::task::{Poll, ready};
use synod_keyspaces::session::{Seal, SessionError};
use synod_keyspaces::{Command, Secret};
use synod_protocols::Time;
use synod_protocols::log::Index;
use synod_protocols::weak::TokenError;
use synod_replica::{ClientError, Request};

/// Value that requests a new session, instead of a token.
pub const NEW: &str = "new";

/// Returns the seal for all tokens of this cluster. `None` until the first token has needed it.
pub(crate) fn seal(cx: &Context<'_>) -> Option<Seal> {
    Seal::of(cx.state().registry(), cx.config.cluster)
}

/// Returns the seal that verifies a client's token. A cluster without a secret has issued none.
pub(crate) fn seal_of_shown(cx: &Context<'_>) -> Result<Seal, SessionError> {
    seal(cx).ok_or(SessionError::Token(TokenError::Forged))
}

/// Returns the seal, after it has created the cluster's secret if there is none.
pub(crate) fn ensure_seal(
    cx: &mut Context<'_>,
    pending: &mut Option<Ticket>,
) -> Poll<Result<Seal, ClientError>> {
    if pending.is_some() || seal(cx).is_none() {
        let secret = Secret([cx.env.random(), cx.env.random()]);
        ready!(cx.request(pending, || Request::Command(Command::Seal { secret }.to_log())))?;
    }
    Poll::Ready(seal(cx).ok_or(ClientError::Busy))
}

/// Waits until this member has applied the log up to `wanted`, but not beyond the time `until`.
pub(crate) fn catch_up(cx: &mut Context<'_>, wanted: Index, until: Time) -> Poll<Result<(), SessionError>> {
    if cx.applied(wanted).is_ready() {
        return Poll::Ready(Ok(()));
    }
    cx.until(until).map(|()| Err(SessionError::Behind { applied: cx.replica.applied(), wanted }))
}

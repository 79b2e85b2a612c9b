//! The metadata of a gRPC call with one request: its need for a leader, its sequencer and its session.

use super::streams::LeaderCheck;
use super::{Request, Response};
use crate::member::{Context, Ticket, session};
use bytes::Bytes;
use std::task::{Poll, ready};
use synod_etcd::{Code, Refusal, service};
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::session::{Session, SessionError, WAIT};
use synod_locks::Sequencer;
use synod_protocols::Time;
use synod_protocols::log::Index;

/// Keyspace id of the etcd store in the tokens of sessions. No other keyspace has it.
pub const ETCD_STORE: KeyspaceId = KeyspaceId(0);

#[derive(Default)]
pub(super) struct Metadata {
    pub leader: LeaderCheck,
    sequencer: Option<Bytes>,
    session: Option<Box<CallSession>>,
}

/// The session that a call names.
#[derive(Default)]
struct CallSession {
    token: String,
    sealing: Option<Ticket>,
    waits_until: Option<Time>,
    joined: Option<Session>,
}

impl Metadata {
    pub(super) fn new(Request { session, sequencer, needs_leader, .. }: Request) -> Metadata {
        Metadata {
            leader: LeaderCheck::new(needs_leader),
            sequencer,
            session: session.map(|token| Box::new(CallSession { token, ..CallSession::default() })),
        }
    }

    /// Returns the [guard](Sequencer::guard) on which the call depends. Only a single command can have one.
    pub(super) fn guard(&self, is_single_command: bool) -> Result<Option<Bytes>, Refusal> {
        let Some(sequencer) = &self.sequencer else { return Ok(None) };
        let why = match Sequencer::try_from(&sequencer[..]) {
            Ok(sequencer) if is_single_command => return Ok(Some(sequencer.guard())),
            Ok(_) => "only writes of keys can depend on a sequencer: omit synod-sequencer".to_owned(),
            Err(invalid) => invalid.to_string(),
        };
        Err(Refusal::new(Code::InvalidArgument, why))
    }

    /// Joins the call's session, if it has one. A local read waits until this member has caught up with it.
    pub(super) fn join_session(
        &mut self,
        cx: &mut Context<'_>,
        is_local_read: bool,
    ) -> Poll<Result<(), Refusal>> {
        if let Some(session) = &mut self.session {
            session.joined = Some(ready!(session.join(cx, is_local_read))?);
        }
        Poll::Ready(Ok(()))
    }

    /// Adds the new token of the session to a message.
    pub(super) fn response(&self, cx: &Context<'_>, message: service::Response) -> Response {
        let session = self.session.as_ref().and_then(|session| session.joined);
        Response::Message(message, session.map(|session| session.token(cx.replica.applied())))
    }
}

impl CallSession {
    fn join(&mut self, cx: &mut Context<'_>, is_local_read: bool) -> Poll<Result<Session, Refusal>> {
        if self.token == session::NEW {
            let seal = ready!(session::ensure_seal(cx, &mut self.sealing))?;
            return Poll::Ready(Ok(Session { space: ETCD_STORE, seen: Index::ZERO, seal }));
        }

        let seal = session::seal_of_shown(cx).map_err(not_in_session)?;
        let seen = seal.open_log_token(ETCD_STORE, &self.token).map_err(not_in_session)?;
        if is_local_read {
            // The client should learn the reason before its deadline.
            let left = cx.caller().deadline.map_or(WAIT, |deadline| deadline.since(cx.now) / 10 * 9);
            let until = *self.waits_until.get_or_insert(cx.now + left.min(WAIT));
            ready!(session::catch_up(cx, seen, until)).map_err(not_in_session)?;
        }
        Poll::Ready(Ok(Session { space: ETCD_STORE, seen, seal }))
    }
}

/// Converts a session error to a gRPC error. On `Unavailable`, clients retry with another member.
fn not_in_session(error: SessionError) -> Refusal {
    let code = match error {
        SessionError::TooLong | SessionError::Token(_) => Code::InvalidArgument,
        SessionError::Behind { .. } => Code::Unavailable,
    };
    Refusal::new(code, error.to_string())
}

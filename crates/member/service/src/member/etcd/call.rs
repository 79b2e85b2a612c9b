//! A gRPC call with one request: its policy, its metadata and its responses.

use super::driver::{Driver, Progress};
use super::streams::LeaderCheck;
use super::{Request, Response, conclude, on_refused, policy_for_large, policy_of};
use crate::member::{self, Call, CatchUp, Check, Context, Needs, Policy, Rejection, Ticket, groups, session};
use bytes::Bytes;
use std::mem;
use std::task::{Poll, ready};
use synod_auth::{Access, Login};
use synod_etcd::service::{self, Rpc, RpcKind, SMALL_MESSAGE_BYTES_MAX, ServiceState};
use synod_etcd::{Code, Refusal};
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::session::{Session, SessionError, WAIT};
use synod_locks::Sequencer;
use synod_protocols::Time;
use synod_protocols::log::Index;

/// Keyspace id of the etcd store in the tokens of sessions. No other keyspace has it.
pub const ETCD_STORE: KeyspaceId = KeyspaceId(0);
const TXN: &str = "/etcdserverpb.KV/Txn";
/// Size above which decoding a transaction may take milliseconds, in bytes.
const LONG_TXN_BYTES: usize = 64 << 10;

pub(super) struct EtcdCall {
    rpc: Rpc,
    /// The message, until it is decoded.
    message: Bytes,
    driver: Option<Driver>,
    sequencer: Option<Bytes>,
    session: Option<Box<CallSession>>,
    leader: LeaderCheck,
}

/// The session that a call names.
#[derive(Default)]
struct CallSession {
    token: String,
    sealing: Option<Ticket>,
    waits_until: Option<Time>,
    joined: Option<Session>,
}

impl EtcdCall {
    pub(super) fn new(state: &mut ServiceState, request: Request, mut message: Bytes) -> EtcdCall {
        let Request { rpc, session, sequencer, needs_leader, .. } = request;
        // The policy depends on the content. But a stranger's message must not cost much memory while it
        // waits for admission, and a decoded transaction is much larger than its message.
        let is_cheap = message.len() <= SMALL_MESSAGE_BYTES_MAX && rpc.route.name != TXN;
        EtcdCall {
            rpc,
            driver: is_cheap.then(|| decode(state, rpc, mem::take(&mut message))),
            message,
            sequencer,
            session: session.map(|token| Box::new(CallSession { token, ..CallSession::default() })),
            leader: LeaderCheck::new(needs_leader),
        }
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        self.leader.check(cx)?;
        let driver = match &mut self.driver {
            Some(driver) => driver,
            None => {
                policy_for_large(self.rpc.route)?;
                if self.rpc.route.name == TXN && self.message.len() > LONG_TXN_BYTES {
                    ready!(cx.long_step());
                }
                let message = mem::take(&mut self.message);
                let driver = self.driver.insert(decode(&mut cx.services.etcd.state, self.rpc, message));
                if driver.call.is_administrative() {
                    return cx.readmit();
                }
                driver
            }
        };

        if driver.call.login() != cx.login() {
            driver.call.log_in(cx.login().clone());
        }
        if let Some(sequencer) = self.sequencer.take() {
            guard(&mut driver.call, &sequencer)?;
        }
        let session = match &mut self.session {
            Some(session) => Some(ready!(session.join(cx, driver.call.is_local_read()))?),
            None => None,
        };

        let progress = ready!(driver.poll(cx))?;
        let token = session.map(|session| session.token(cx.replica.applied()));
        Poll::Ready(Ok(match progress {
            Progress::Part(message) => {
                cx.send(Response::Message(message, token).into());
                return Poll::Pending;
            }
            Progress::Last(message) => {
                let stats = &mut cx.services.etcd.stats;
                let count = if message.is_change() { &mut stats.commands } else { &mut stats.reads };
                *count += u64::from(self.rpc.kind == RpcKind::Unary);
                Response::Message(message, token)
            }
            Progress::Served(Response::Message(message, _)) => Response::Message(message, token),
            Progress::Served(response) => response,
        }))
    }
}

impl Call for EtcdCall {
    /// etcd's service adds the checks of keys and of space for each operation, because a lock consists of
    /// several, and because the log checks its commands again.
    fn policy(&self, cx: &Context<'_>) -> Policy {
        let mut policy = policy_of(self.rpc.route);
        if self.rpc.route.access == Access::Open && groups::lacks_users(cx) {
            // Stale users could accept an old password, and all groups accept the first group's tokens.
            policy.needs = Needs::FirstGroup;
        }
        let Some(Driver { call, .. }) = &self.driver else { return Policy { check: Check::Once, ..policy } };
        Policy {
            needs: if call.is_monitoring() { policy.needs.min(Needs::Process) } else { policy.needs },
            check: if call.is_read() { Check::Continuously } else { Check::Once },
            catch_up: if call.is_local_read() { CatchUp::Never } else { policy.catch_up },
            is_audited: call.is_administrative(),
            target: call.audit_target(),
            ..policy
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        on_refused(cx, &rejection.clone().into());
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.driver.as_mut().map_or(Poll::Ready(()), |driver| driver.close(cx))
    }
}

impl CallSession {
    /// Returns the session. A local read first waits until this member has caught up with it.
    fn join(&mut self, cx: &mut Context<'_>, is_local_read: bool) -> Poll<Result<Session, Refusal>> {
        let session = match self.joined {
            Some(session) => session,
            None if self.token == session::NEW => {
                let seal = ready!(session::ensure_seal(cx, &mut self.sealing))?;
                Session { space: ETCD_STORE, seen: Index::ZERO, seal }
            }
            None => {
                let seal = session::seal_of_shown(cx).map_err(not_in_session)?;
                let seen = seal.open_log_token(ETCD_STORE, &self.token).map_err(not_in_session)?;
                if is_local_read {
                    // The client should learn the reason before its deadline.
                    let left = cx.caller().deadline.map_or(WAIT, |deadline| deadline.since(cx.now) / 10 * 9);
                    let until = *self.waits_until.get_or_insert(cx.now + left.min(WAIT));
                    ready!(session::catch_up(cx, seen, until)).map_err(not_in_session)?;
                }
                Session { space: ETCD_STORE, seen, seal }
            }
        };
        Poll::Ready(Ok(*self.joined.insert(session)))
    }
}

fn decode(state: &mut ServiceState, rpc: Rpc, message: Bytes) -> Driver {
    Driver::new(service::Call::new(state, rpc, message, Login::Anonymous), rpc.kind == RpcKind::Unary)
}

/// Makes a write depend on a sequencer.
fn guard(call: &mut service::Call, sequencer: &[u8]) -> Result<(), Refusal> {
    let why = match Sequencer::try_from(sequencer) {
        Ok(sequencer) if call.set_guard(&sequencer.guard()) => return Ok(()),
        Ok(_) => "only writes of keys can depend on a sequencer: omit synod-sequencer".to_owned(),
        Err(invalid) => invalid.to_string(),
    };
    Err(Refusal::new(Code::InvalidArgument, why))
}

/// Converts a session error to a gRPC error. On `Unavailable`, clients retry with another member.
fn not_in_session(error: SessionError) -> Refusal {
    let code = match error {
        SessionError::TooLong | SessionError::Token(_) => Code::InvalidArgument,
        SessionError::Behind { .. } => Code::Unavailable,
    };
    Refusal::new(code, error.to_string())
}

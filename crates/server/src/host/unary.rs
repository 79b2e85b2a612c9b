//! Calls with one request and one response, which may be sent in parts.
//!
//! Most of them need one request to the replica, and have no task: [`Host`](super::Host) keeps
//! them until the reply. The others continue in a task.

use super::driver::{self, Driver, Output};
use super::session::{self, ETCD_STORE, NEW, Seal, Session, SessionError, WAIT, draw_secret};
use super::{Audited, Client, Credentials, Member, api, audit, auth, integrity, refusal_of};
use crate::net::Caller;
use crate::net::grpc::{self, Payload, Responder};
use bytes::Bytes;
use http::HeaderValue;
use std::future::pending;
use std::rc::Rc;
use synod_etcd::service::{Access, Call, HostCall, Response, Rpc, Step};
use synod_etcd::{Code, Refusal};
use synod_locks::Sequencer;
use synod_protocols::Time;
use synod_protocols::log::Index;
use synod_protocols::weak::TokenError;
use synod_replica::Request;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::etcd_request;
use tokio::time::sleep;

/// The client of a unary call, which waits for the response.
pub(super) struct Recipient {
    pub(super) responder: Responder,
    /// Time at which the client stops waiting.
    pub(super) deadline: Option<Time>,
    pub(super) session: Option<Session>,
}

/// Begins a call once its user and its session are known. Most calls need not wait for that.
pub(super) fn begin(member: &Rc<Member>, mut call: grpc::Call<Rpc>, caller: &Caller) {
    let credentials = Credentials::new(caller, call.token.as_ref());
    let client = Client { member: Rc::clone(member), credentials };
    let access = call.method.route.access;
    let message = match call.payload.unpack_if_small().transpose() {
        Some(message) => message,
        None if client.check_large(access).is_ok() => call.responder.unpack(&call.payload),
        None => {
            spawn_local(async move {
                let message = unpack_large(&client, access, &call.payload, &mut call.responder).await;
                begin_unpacked(client, call, message);
            });
            return;
        }
    };
    begin_unpacked(client, call, message);
}

async fn unpack_large(
    client: &Client,
    access: Access,
    payload: &Payload,
    responder: &mut Responder,
) -> Result<Bytes, Refusal> {
    responder.hold_request()?;
    client.admit_large(access).await?;
    responder.unpack(payload)
}

fn begin_unpacked(client: Client, call: grpc::Call<Rpc>, message: Result<Bytes, Refusal>) {
    let grpc::Call { method: rpc, responder, deadline, session, sequencer, .. } = call;
    let member = &client.member;
    let message = match message {
        Ok(message) => message,
        Err(refusal) => {
            audit::refused(&client, rpc.route.name, &refusal);
            return api::refuse(member, responder, &refusal);
        }
    };
    let login = client.credentials.login(member);
    // A client that asks for a new token may still send its old one.
    let is_verified = rpc.route.access == Access::Open || login.user(member.state().store().auth()).is_ok();
    let call = Call::new(&mut member.service_mut().state, rpc, message.clone(), login);
    let audited = Audited::begin(&client, rpc.route.name, call.is_administrative(), call.audit_target());
    let responder = responder.on_end(move |refusal| audited.end_call(refusal));
    let mut recipient = Recipient { responder, deadline, session: None };
    if !member.is_state_trusted() && !call.is_monitoring() {
        return api::refuse(member, recipient.responder, &integrity::refusal(member));
    }
    if is_verified && session.is_none() && sequencer.is_none() {
        return dispatch(member, call, recipient);
    }
    // A client without a verified login holds only its message while it waits, and not the decoded request.
    let call = is_verified.then_some(call);
    spawn_local(async move {
        let Client { member, credentials } = &client;
        let prepared = async {
            let mut call = match call {
                Some(call) => call,
                None => {
                    credentials.verify(member).await?;
                    let login = credentials.login(member);
                    Call::new(&mut member.service_mut().state, rpc, message, login)
                }
            };
            if let Some(sequencer) = &sequencer {
                guard(&mut call, sequencer)?;
            }
            let Some(shown) = &session else { return Ok((call, None)) };
            let session = join(member, shown, call.is_local_read(), deadline).await?;
            Ok((call, Some(session)))
        };
        match prepared.await {
            Ok((call, None)) => dispatch(member, call, recipient),
            Ok((call, Some(session))) => {
                // Token for an immediate response. A later response gets a newer one.
                recipient.responder = recipient.responder.in_session(&session.token(member.applied_index()));
                dispatch(member, call, Recipient { session: Some(session), ..recipient });
            }
            Err(refusal) => api::refuse(member, recipient.responder, &refusal),
        }
    });
}

/// Makes a write depend on a sequencer.
fn guard(call: &mut Call, sequencer: &HeaderValue) -> Result<(), Refusal> {
    let why = match Sequencer::try_from(sequencer.as_bytes()) {
        Ok(sequencer) if call.set_guard(&sequencer.guard()) => return Ok(()),
        Ok(_) => "only writes of keys can depend on a sequencer: omit synod-sequencer".to_owned(),
        Err(invalid) => invalid.to_string(),
    };
    Err(Refusal::new(Code::InvalidArgument, why))
}

/// Makes a call's next step, and continues it in a task unless that step is all it needs.
fn dispatch(member: &Rc<Member>, mut call: Call, recipient: Recipient) {
    // No turn would end the call any more, and it would keep the member and its files open.
    if member.is_stopping() {
        return respond(member, recipient, Err(Refusal::STOPPED));
    }
    match driver::step(member, &mut call) {
        Step::Request(request) if !call.changes_users() => {
            let ticket = member.submit(etcd_request(request));
            member.service_mut().wait_for_call(ticket, Rc::clone(member), call, recipient);
        }
        Step::Serve(served) => serve(member, call, served, recipient),
        Step::Done(result) => respond(member, recipient, result),
        step => resume(Rc::clone(member), call, Some(step), recipient),
    }
}

/// Continues a call in a task. `first` is a step that was not carried out yet.
pub(super) fn resume(member: Rc<Member>, call: Call, first: Option<Step>, mut recipient: Recipient) {
    spawn_local(async move {
        let is_cancellable = !call.changes_users();
        if is_cancellable && let Err(refusal) = recipient.responder.hold_request() {
            return respond(&member, recipient, Err(refusal));
        }
        let mut driver = Driver::new(&member, recipient.responder.connection(), call, first);
        let result = loop {
            let output = tokio::select! {
                biased;
                output = driver.next() => output,
                () = until(recipient.deadline), if is_cancellable => break Err(Refusal::DEADLINE_EXCEEDED),
                () = recipient.responder.abandoned(), if is_cancellable => return,
            };
            match output {
                Output::Hash(password) => match auth::hash(&member, password, &mut recipient).await {
                    Ok(hash) => driver.call.on_hashed(hash),
                    Err(refusal) => break Err(refusal),
                },
                Output::Serve(served) => return serve(&member, driver.call, served, recipient),
                Output::Done(Ok(_)) | Output::Send(_) if driver.slot.is_some() => {
                    return send_parts(&member, driver, output, recipient).await;
                }
                // The result is dropped, and read again when there is room for it.
                Output::Done(Ok(response)) if recipient.must_wait_for(&response) => driver.queue(),
                Output::Done(result) => break result,
                Output::Send(_) => unreachable!("a response has parts only after its read has got a slot"),
            }
        };
        respond(&member, recipient, result);
    });
}

/// Sends the answer to a read that has a slot. Each part is read when the client has taken the one before.
async fn send_parts(member: &Member, mut driver: Driver, mut output: Output, recipient: Recipient) {
    let deadline = recipient.deadline;
    let slot = driver.slot.clone().expect("the read has a slot");
    let Ok(mut messages) = recipient.responder_at(member.applied_index()).stream() else { return };
    let sending = async {
        loop {
            let (part, is_last) = output.into_response()?;
            messages.send_part(part, &slot, member.config.answer_timeout).await?;
            if is_last {
                return Ok(());
            }
            driver.queue();
            output = driver.next().await;
        }
    };
    let sent = tokio::select! {
        sent = sending => sent,
        () = until(deadline) => Err(Some(Refusal::DEADLINE_EXCEEDED)),
    };
    match sent {
        Ok(()) => {
            member.service_mut().stats.reads += 1;
            messages.end();
        }
        Err(Some(refusal)) => {
            member.service_mut().stats.count(Err(&refusal));
            messages.fail(&refusal);
        }
        // The client has disconnected.
        Err(None) => {}
    }
}

/// Waits until a client's deadline, or forever if it has none.
pub(super) async fn until(deadline: Option<Time>) {
    match deadline {
        Some(deadline) => sleep(deadline.since(clock::now())).await,
        None => pending().await,
    }
}

/// Executes a permitted call that needs more than the service. It begins again if users or roles change
/// before it has done anything.
fn serve(member: &Rc<Member>, call: Call, served: HostCall, mut recipient: Recipient) {
    let login = call.login().clone();
    if call.restarts() {
        let member = Rc::clone(member);
        let Recipient { deadline, session, .. } = &recipient;
        let deadline = *deadline;
        let session = *session;
        recipient.responder = recipient.responder.again_after(Refusal::AUTH_CHANGED, move |responder| {
            resume(member, call, None, Recipient { responder, deadline, session });
        });
    }
    api::execute(member, served, login, recipient);
}

fn respond(member: &Member, recipient: Recipient, result: Result<Response, Refusal>) {
    let applied = member.applied_index();
    member.service_mut().stats.count(result.as_ref());
    recipient.respond(applied, result);
}

impl Recipient {
    /// True if this is the result of a read, and clients have too many unread answers for it.
    pub(super) fn must_wait_for(&self, response: &Response) -> bool {
        !matches!(response, Response::Command(_)) && !self.responder.has_room(response.message_len())
    }

    /// Sends a result that reflects the log up to `index`.
    pub(super) fn respond(self, index: Index, result: Result<Response, Refusal>) {
        let responder = self.responder_at(index);
        match result {
            Ok(response) => responder.respond(&response),
            Err(refusal) => responder.refuse(&refusal),
        }
    }

    /// Returns the responder for a response that reflects the log up to `index`.
    pub(super) fn responder_at(self, index: Index) -> Responder {
        match self.session {
            Some(session) => self.responder.in_session(&session.token(index)),
            None => self.responder,
        }
    }
}

/// Returns the session of a call's token, or a new session. A local read first waits until this member has
/// caught up with the session.
async fn join(
    member: &Member,
    shown: &HeaderValue,
    is_local_read: bool,
    deadline: Option<Time>,
) -> Result<Session, Refusal> {
    let text = shown.to_str().map_err(|_| not_in_session(SessionError::Token(TokenError::Malformed)))?;
    if text == NEW {
        return Ok(Session { space: ETCD_STORE, seen: Index::ZERO, seal: seal(member).await? });
    }
    let seal = session::seal_of_shown(member).map_err(not_in_session)?;
    let seen = seal.open_log_token(ETCD_STORE, text).map_err(not_in_session)?;
    if is_local_read {
        let left = deadline.map_or(WAIT, |deadline| deadline.since(clock::now()).min(WAIT));
        session::catch_up(member, seen, left).await.map_err(not_in_session)?;
    }
    Ok(Session { space: ETCD_STORE, seen, seal })
}

/// Returns the seal for tokens. Creates the cluster's secret if there is none yet.
pub(super) async fn seal(member: &Member) -> Result<Seal, Refusal> {
    if session::seal(member).is_none() {
        let secret = draw_secret().map_err(|error| {
            let text = format!("the operating system did not provide random numbers ({error}): try again");
            Refusal::new(Code::Unavailable, text)
        })?;
        member
            .request(Request::Command(synod_keyspaces::Command::Seal { secret }.to_log()))
            .await
            .map_err(refusal_of)?;
    }
    session::seal(member).ok_or_else(|| not_in_session(SessionError::Busy))
}

/// Converts a session error to a gRPC error. On `Unavailable`, clients retry with another member.
fn not_in_session(error: SessionError) -> Refusal {
    let code = match error {
        SessionError::TooLong | SessionError::Token(_) => Code::InvalidArgument,
        SessionError::Behind { .. } => Code::Unavailable,
        SessionError::Busy => Code::ResourceExhausted,
    };
    Refusal::new(code, error.to_string())
}

//! The call of one connection: its requests to the replica, and flow control in both directions.

use super::logins::{Logins, ROUTE};
use super::{Response, SESSIONS, TIMED_NODES, Violation, frame_weight};
use crate::member::reads::Reader;
use crate::member::sharing::work_of_keys;
use crate::member::space::Records;
use crate::member::{
    self, Call, Check, Context, Memory, Message, Notice, Policy, Rejection, SpaceLimit, Ticket, deletions,
    requests,
};
use bytes::Bytes;
use core::net::{Ipv4Addr, SocketAddr};
use std::collections::VecDeque;
use std::mem;
use std::task::{Poll, ready};
use synod_replica::ClientError;
use synod_replica::model::ModelError;
use synod_zookeeper::protocol::SessionId;
use synod_zookeeper::service::{
    self, Client, Conditions, ConnectionId, ListPart, Output, Progress, ReplicaRequest, Reply, Service,
    is_ordinary, on_late_reply,
};
use synod_zookeeper::space::{self, Limited};
use synod_zookeeper::{Limit, Tree};

const UNREADABLE: &str = "ZooKeeper's nodes cannot be read";

/// Size of the unread events and results at which a member without room closes a connection, in bytes. Unlike
/// reads, they cannot wait.
const PUSHED_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Connection {
    subject: Option<String>,
    /// True from its admission until the service forgets it.
    is_open: bool,
    logins: Logins,
    /// The command or the barrier in flight.
    request: Option<Ticket<Reply>>,
    renewal: Option<Ticket<Reply>>,
    list: Reader<(), Result<ListPart, ModelError>>,
    /// The client that the service knows.
    client: member::Client,
    /// Frames for which the service has no room yet.
    backlog: VecDeque<Bytes>,
    backlog_weight: usize,
    /// Weight of the frames since the last output.
    received: usize,
    /// True if the end of the input waits behind the backlog.
    has_input_ended: bool,
    /// The outputs that the client has not taken, oldest first.
    unread: VecDeque<Unread>,
    pushed_bytes: usize,
}

struct Unread {
    bytes: usize,
    /// True for events and the results of writes.
    is_pushed: bool,
}

/// The reason why a connection ends.
enum End {
    Closed(&'static str),
    Rejected(Rejection),
}

impl Call for Connection {
    /// A client logs in after its handshake, so the service checks the permissions.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { check: Check::PerMessage, ..Policy::read(ROUTE) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        if !mem::replace(&mut self.is_open, true) {
            open(cx, self.subject.take());
        }
        let result = self.step(cx);
        cx.services.zookeeper.answered = connection(cx).take_answered();
        match result {
            Ok(()) => {
                let deadline = with_service(cx, Service::deadline);
                cx.wake_at(deadline);
                Poll::Pending
            }
            Err(End::Closed(why)) => {
                warn(cx, why);
                Poll::Ready(Ok(member::Response::ZooKeeper(Response::Closed(why))))
            }
            Err(End::Rejected(rejection)) => Poll::Ready(Err(rejection)),
        }
    }

    /// The protocol has no message for a rejection. The client tries its next server.
    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        if *rejection != Rejection::Stopped {
            cx.notify(Notice::RepeatedWarning(format!("closed a ZooKeeper connection: {rejection}")));
            if self.is_open {
                connection(cx).close("this member cannot serve the connection");
            }
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if mem::take(&mut self.is_open) {
            // The front end may have reported why it has left.
            if let Some(why) = self.take_messages(cx) {
                warn(cx, why);
            }
            let has_handshake = !cx.withdraw() && !connection(cx).has_session();
            self.request.take_if(|_| !has_handshake);
            let last = with_service(cx, Service::remove);
            last.into_iter().for_each(|last| cx.submit_last(requests::zookeeper_service(last)));
        }

        // Only the reply to a handshake tells which session to end.
        if let Some(handshake) = self.request.filter(|_| !cx.conditions.is_stopping) {
            let last = on_late_reply(&ready!(cx.reply(handshake)).unwrap_or_else(Reply::Failed));
            last.into_iter().for_each(|last| cx.submit_last(requests::zookeeper_service(last)));
        }
        Poll::Ready(())
    }
}

impl Connection {
    pub(super) fn new(subject: Option<String>) -> Connection {
        Connection { subject, ..Connection::default() }
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        self.take_messages(cx);
        self.pass_inputs(cx);
        self.pass_replies(cx)?;
        if self.client != *cx.client() {
            self.client = cx.client().clone();
            cx.services.zookeeper.service.set_client(ConnectionId(cx.task.id.0), &self.client.to_string());
        }

        let mut outputs = Vec::new();
        with_service(cx, |service, id, tree, conditions| service.deliver(id, tree, conditions, &mut outputs))
            .map_err(|error| End::Rejected(cx.on_state_error(UNREADABLE, error)))?;
        self.execute(cx, outputs, true)?;
        self.serve(cx)
    }

    /// Returns the reason if the front end closes the connection.
    fn take_messages(&mut self, cx: &mut Context<'_>) -> Option<&'static str> {
        let mut reason = None;
        while let Some(message) = cx.next_message() {
            match message {
                Message::Frames(frames) => {
                    let weight: usize = frames.iter().map(frame_weight).sum();
                    self.received += weight;
                    self.backlog_weight += weight;
                    self.backlog.extend(frames);
                    connection(cx).on_heard();
                }
                Message::End => self.has_input_ended = true,
                Message::ZooKeeper(violation) => reason = Some(on_violation(cx, violation)),
                Message::EtcdReads(_) => {}
            }
        }
        reason
    }

    /// Tells the service what the client has read and sent.
    fn pass_inputs(&mut self, cx: &mut Context<'_>) {
        let id = ConnectionId(cx.task.id.0);
        let service = &mut cx.services.zookeeper.service;
        for Unread { bytes, is_pushed } in self.unread.drain(..self.unread.len() - cx.task.unread) {
            self.pushed_bytes -= if is_pushed { bytes } else { 0 };
            service.connection(id).on_sent(bytes);
        }

        while service.connection(id).wants_frames()
            && let Some(frame) = self.backlog.pop_front()
        {
            self.backlog_weight -= frame_weight(&frame);
            service.on_frame(cx.now, id, frame);
        }
        if self.backlog.is_empty() && mem::take(&mut self.has_input_ended) {
            service.connection(id).on_input_ended();
        }
    }

    /// Tells the service the outcomes of its requests, and of the check of its logins.
    fn pass_replies(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        if let Some(reply) = take_reply(cx, &mut self.request) {
            cx.services.zookeeper.service.on_reply(ConnectionId(cx.task.id.0), reply);
        }
        if let Some(reply) = take_reply(cx, &mut self.renewal) {
            connection(cx).on_renewed(&reply);
        }

        if self.logins.is_verifying()
            && let Poll::Ready(verified) = self.logins.poll(cx)
        {
            let Ok(access) = verified else {
                let why = "too many logins are waiting";
                cx.notify(Notice::Limit { name: member::Limit::Overload.name(), message: why.to_owned() });
                connection(cx).close(why);
                return Err(End::Closed(why));
            };
            let users = cx.state().users().checked();
            connection(cx).on_verified(access, users);
        }
        Ok(())
    }

    /// Runs some requests, and arranges for the next step.
    fn serve(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        if self.read_list_part(cx).map_err(End::Rejected)?.is_pending() {
            return Ok(());
        }

        let has_room = cx.has_room();
        let mut outputs = Vec::new();
        let progress = cx.without_waiting(|cx| {
            with_service(cx, |service, id, tree, it| service.serve(id, tree, it, has_room, &mut outputs))
        });
        if !outputs.is_empty() {
            cx.task.fetches.reset();
        }
        let progress = progress.map_err(|error| End::Rejected(cx.on_state_error(UNREADABLE, error)))?;
        self.execute(cx, outputs, false)?;
        let Poll::Ready(progress) = progress else { return Ok(()) };

        let memory = match (connection(cx).long_read_bytes(), progress) {
            (Some(bytes), _) => Memory::Working(bytes),
            (None, Progress::NeedsRoom) => Memory::Unknown,
            (None, _) => Memory::None,
        };
        let has_work =
            progress != Progress::Idle || !self.backlog.is_empty() && connection(cx).wants_frames();
        if cx.declare(memory).is_ready() && has_work {
            cx.tasks.defer(cx.task.id);
        }
        Ok(())
    }

    /// Reads the next part of a long list of children, if the connection has one.
    fn read_list_part(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
        let Some(bytes) = connection(cx).long_read_bytes() else { return Poll::Ready(Ok(())) };
        ready!(cx.fetched());
        if !self.list.is_running() {
            ready!(cx.declare(Memory::Working(bytes)));
        }
        let ((), part) = ready!(self.list.read(cx, |cx| {
            let read = with_service(cx, |service, id, tree, _| service.connection(id).list_part(tree));
            let read = read.expect("the connection has a long list");
            move |(): &mut ()| read()
        }));
        let part = part.map_err(|error| cx.on_view_error(UNREADABLE, error))?;
        connection(cx).on_list_part(part);
        Poll::Ready(Ok(()))
    }

    fn execute(&mut self, cx: &mut Context<'_>, outputs: Vec<Output>, is_pushed: bool) -> Result<(), End> {
        for output in outputs {
            match output {
                Output::Send(bytes) => self.send(cx, bytes, is_pushed)?,
                Output::Submit(renewal @ ReplicaRequest::Renew(_)) => self.renewal = submit(cx, renewal),
                Output::Submit(request) => {
                    self.request = submit(cx, request);
                    if self.request.is_none() {
                        let id = ConnectionId(cx.task.id.0);
                        cx.services.zookeeper.service.on_reply(id, Reply::Failed(ClientError::DiskFull));
                        cx.tasks.wake(cx.task.id);
                    }
                }
                Output::Verify(login) => {
                    self.logins.verify(cx, login);
                    cx.tasks.wake(cx.task.id);
                }
                Output::Deleted { paths, arrived } => {
                    let keys = &Vec::from_iter(paths.iter().map(String::as_bytes));
                    let part = deletions::Part { route: "ZooKeeper delete", keyspace: None, keys, arrived };
                    deletions::add(cx, self.logins.user(), part);
                }
                Output::Refused(limit) => report(cx, limit),
                Output::Close(why) => return Err(End::Closed(why)),
            }
        }
        Ok(())
    }

    fn send(&mut self, cx: &mut Context<'_>, bytes: Bytes, is_pushed: bool) -> Result<(), End> {
        if is_pushed {
            if self.pushed_bytes >= PUSHED_BYTES_MAX && !cx.has_room() {
                return Err(End::Closed(close_at(cx, Limit::Events)));
            }
            self.pushed_bytes += bytes.len();
        }
        self.unread.push_back(Unread { bytes: bytes.len(), is_pushed });

        let connection = connection(cx);
        let frames = Response::Frames {
            bytes,
            held: self.backlog_weight + connection.queued_bytes(),
            received: mem::take(&mut self.received),
            is_admitted: connection.is_admitted(),
        };
        cx.send(member::Response::ZooKeeper(frames));
        Ok(())
    }
}

/// Returns the state of this call's connection.
pub(super) fn connection<'a>(cx: &'a mut Context<'_>) -> &'a mut service::Connection {
    cx.services.zookeeper.service.connection(ConnectionId(cx.task.id.0))
}

/// Lends the member to the service, for a step of this call's connection.
fn with_service<T>(
    cx: &mut Context<'_>,
    step: impl FnOnce(&mut Service, ConnectionId, &Tree, Conditions) -> T,
) -> T {
    let state = cx.replica.machine();
    let conditions = Conditions {
        now: cx.now,
        stalled_since: cx.services.zookeeper.stalled_since,
        users_revision: state.users().checked(),
        version: cx.replica.version(),
    };
    step(
        &mut cx.services.zookeeper.service,
        ConnectionId(cx.task.id.0),
        &state.models().zookeeper,
        conditions,
    )
}

fn open(cx: &mut Context<'_>, certificate: Option<String>) {
    let password = ((u128::from(cx.env.random()) << 64) | u128::from(cx.env.random())).to_le_bytes();
    let client = Client { address: address(cx), certificate, password };
    cx.services.zookeeper.service.open(cx.now, ConnectionId(cx.task.id.0), client);
}

fn address(cx: &Context<'_>) -> SocketAddr {
    cx.caller().address.unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0))
}

fn take_reply(cx: &mut Context<'_>, pending: &mut Option<Ticket<Reply>>) -> Option<Reply> {
    let Poll::Ready(reply) = cx.reply((*pending)?) else { return None };
    *pending = None;
    Some(reply.unwrap_or_else(Reply::Failed))
}

/// Submits the part of a request for which the cluster has space, if any.
fn submit(cx: &mut Context<'_>, request: ReplicaRequest) -> Option<Ticket<Reply>> {
    let ReplicaRequest::Propose(mut command) = request else {
        return Some(cx.submit(requests::zookeeper_service(request)));
    };
    let holder = cx.holder();
    if cx.space_limit().is_some() {
        let has_space = |growth, owner: Option<_>| cx.check_space_for(&holder, growth, owner.map(ephemerals));
        command = space::admit(command, |growth, owner| has_space(growth, owner).is_ok())?;
    }

    let work = work_of_keys(cx.state().models().zookeeper.cost(&command));
    let limited = space::creates(&command);
    let request = requests::zookeeper_service(ReplicaRequest::Propose(command));
    let request = match limited {
        Some(Limited::Session) => cx.allot(&SESSIONS, &holder, request),
        Some(Limited::TimedNode) => cx.allot(&TIMED_NODES, &holder, request),
        None => request,
    };
    Some(cx.submit_in_turn(request, work))
}

fn ephemerals(session: SessionId) -> Records {
    Records::Owned {
        owner: session.0,
        count: |models, owner| models.zookeeper.ephemeral_count(SessionId(owner)),
    }
}

/// Closes the connection for a reason of its front end, and returns that.
fn on_violation(cx: &mut Context<'_>, violation: Violation) -> &'static str {
    let why = match violation {
        Violation::LongFrame if connection(cx).is_admitted() => return close_at(cx, Limit::RequestSize),
        Violation::LongFrame => "the client has sent a long frame, or another protocol",
        Violation::Stalled => "the client has not read a reply within response-timeout",
    };
    connection(cx).close(why);
    why
}

/// Closes the connection at a limit of the member, and returns the reason.
fn close_at(cx: &mut Context<'_>, limit: Limit) -> &'static str {
    report(cx, limit);
    connection(cx).close(limit.reason());
    limit.reason()
}

fn report(cx: &mut Context<'_>, limit: Limit) {
    let cause = (limit == Limit::Disk).then(|| cx.space_limit()).flatten();
    let name = cause.map_or(limit.name(), SpaceLimit::name);
    cx.notify(Notice::Limit { name, message: format!("ZooKeeper's API: {}", limit.reason()) });
}

fn warn(cx: &mut Context<'_>, why: &str) {
    if !is_ordinary(why) {
        let line = format!("closed a ZooKeeper connection from {}: {why}", address(cx).ip());
        cx.notify(Notice::RepeatedWarning(line));
    }
}

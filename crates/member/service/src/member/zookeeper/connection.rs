//! The call of one connection: flow control in both directions.

use super::logins::{Logins, ROUTE};
use super::{LARGE_BYTES, Mailbox, Response, Violation, execute, frame_weight};
use crate::member::reads::Reader;
use crate::member::sharing::STREAM_PART_BYTES;
use crate::member::{self, Call, Check, Context, Message, Notice, Policy, Rejection, deletions};
use bytes::Bytes;
use core::net::{Ipv4Addr, SocketAddr};
use std::collections::VecDeque;
use std::mem;
use std::task::{Poll, ready};
use synod_replica::model::ModelError;
use synod_zookeeper::Limit;
use synod_zookeeper::service::ListPart;
use synod_zookeeper::service::{Client, ConnectionId, Output, Progress};

const UNREADABLE: &str = "ZooKeeper's nodes cannot be read";

/// Size of the unread events and results at which a member without room closes a connection, in bytes. Unlike
/// reads, they cannot wait.
const PUSHED_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Connection {
    subject: Option<String>,
    /// `None` until the connection is admitted.
    id: Option<ConnectionId>,
    logins: Logins,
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
    unread_bytes: usize,
    pushed_bytes: usize,
}

struct Unread {
    bytes: usize,
    /// True for the output of a turn, and false for that of a step.
    is_pushed: bool,
}

impl Call for Connection {
    /// A client logs in after its handshake, so the service checks the permissions.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { check: Check::PerMessage, ..Policy::read(ROUTE) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let id = *self.id.get_or_insert_with(|| open(cx, self.subject.take()));
        self.take_messages(cx, id);
        self.pass_inputs(cx, id);
        let mut end = self.send_outputs(cx, id, true);
        if end.is_pending() {
            if self.client != *cx.client() {
                self.client = cx.client().clone();
                cx.services.zookeeper.service.set_client(id, &self.client.to_string());
                let holder = cx.holder();
                cx.services.zookeeper.mailboxes.get_mut(&id).expect("it outlives its call").holder = holder;
            }
            self.step(cx, id)?;
            end = self.send_outputs(cx, id, false);
        }
        cx.services.zookeeper.answered = cx.services.zookeeper.service.take_answered(id);
        end.map(|why| Ok(member::Response::ZooKeeper(Response::Closed(why))))
    }

    /// The protocol has no message for a rejection. The client tries its next server.
    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        if *rejection != Rejection::Stopped {
            cx.notify(Notice::RepeatedWarning(format!("closed a ZooKeeper connection: {rejection}")));
        }
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(id) = self.id else { return Poll::Ready(()) };
        // The front end may have reported why it has left.
        self.take_messages(cx, id);

        let zookeeper = &mut cx.services.zookeeper;
        match zookeeper.mailboxes.get_mut(&id) {
            Some(mailbox) if !mailbox.is_closed => mailbox.task = None,
            _ => _ = zookeeper.mailboxes.remove(&id),
        }
        zookeeper.service.on_closed(id);
        cx.tasks.wake(zookeeper.job);
        Poll::Ready(())
    }
}

impl Connection {
    pub(super) fn new(subject: Option<String>) -> Connection {
        Connection { subject, ..Connection::default() }
    }

    fn take_messages(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        while let Some(message) = cx.next_message() {
            match message {
                Message::Frames(frames) => {
                    let weight: usize = frames.iter().map(frame_weight).sum();
                    self.received += weight;
                    self.backlog_weight += weight;
                    self.backlog.extend(frames);
                    cx.services.zookeeper.service.on_heard(id);
                }
                Message::End => self.has_input_ended = true,
                Message::ZooKeeper(violation) => on_violation(cx, id, violation),
            }
        }
    }

    /// Tells the service what the client has read and sent.
    fn pass_inputs(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let service = &mut cx.services.zookeeper.service;
        for Unread { bytes, is_pushed } in self.unread.drain(..self.unread.len() - cx.task.unread) {
            self.unread_bytes -= bytes;
            self.pushed_bytes -= if is_pushed { bytes } else { 0 };
            service.on_sent(id, bytes);
        }

        while service.wants_frames(id)
            && let Some(frame) = self.backlog.pop_front()
        {
            self.backlog_weight -= frame_weight(&frame);
            service.on_frame(cx.now, id, frame);
        }
        if self.backlog.is_empty() && mem::take(&mut self.has_input_ended) {
            service.on_input_ended(id);
        }
    }

    /// Runs some requests, and arranges for the next step.
    fn step(&mut self, cx: &mut Context<'_>, id: ConnectionId) -> Result<(), Rejection> {
        if self.read_list_part(cx, id)?.is_pending() {
            return Ok(());
        }

        let has_room = cx.has_room(STREAM_PART_BYTES);
        let mut outputs = Vec::new();
        let deadline = cx.services.zookeeper.service.deadline();
        let progress = cx.without_waiting(|cx| {
            let tree = &cx.replica.machine().models().zookeeper;
            cx.services.zookeeper.service.serve(cx.now, tree, id, has_room, &mut outputs)
        });
        if cx.services.zookeeper.service.deadline() < deadline {
            cx.tasks.wake(cx.services.zookeeper.job);
        }
        if !outputs.is_empty() {
            cx.task.fetches.reset();
        }
        outputs.into_iter().for_each(|output| execute(cx, output));
        let Poll::Ready(progress) = progress else { return Ok(()) };

        let is_reading = cx.services.zookeeper.service.long_read_bytes(id).is_some();
        if !is_reading && (cx.task.held > 0 || !matches!(progress, Ok(Progress::NeedsRoom))) {
            // Ends a long read or an earlier wait, which lets the next call look for room.
            cx.release();
        }
        let can_continue = match progress {
            Ok(Progress::Idle) => !self.backlog.is_empty() && cx.services.zookeeper.service.wants_frames(id),
            Ok(Progress::Runnable) => true,
            Ok(Progress::NeedsRoom) => cx.room(STREAM_PART_BYTES).is_ready(),
            Err(error) => return Err(cx.on_state_error(UNREADABLE, error)),
        };
        if can_continue {
            cx.tasks.defer(cx.task.id);
        }
        Ok(())
    }

    /// Reads the next part of a long list of children, if the connection has one.
    fn read_list_part(&mut self, cx: &mut Context<'_>, id: ConnectionId) -> Poll<Result<(), Rejection>> {
        let Some(bytes) = cx.services.zookeeper.service.long_read_bytes(id) else {
            return Poll::Ready(Ok(()));
        };
        ready!(cx.fetched());
        ready!(cx.hold(bytes));
        let ((), part) = ready!(self.list.read(cx, |cx| {
            let read = cx.services.zookeeper.service.list_part(id, &cx.replica.machine().models().zookeeper);
            let read = read.expect("the connection has a long list");
            move |(): &mut ()| read()
        }));
        let part = part.map_err(|error| cx.on_view_error(UNREADABLE, error))?;
        cx.services.zookeeper.service.on_list_part(id, part);
        Poll::Ready(Ok(()))
    }

    /// Executes the service's outputs in order. Returns the reason when the connection ends.
    fn send_outputs(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        is_pushed: bool,
    ) -> Poll<&'static str> {
        loop {
            if self.logins.is_verifying() {
                let Ok(access) = ready!(self.logins.poll(cx)) else {
                    let why = "too many logins are waiting";
                    cx.notify(Notice::Limit {
                        name: member::Limit::Overload.name(),
                        message: why.to_owned(),
                    });
                    cx.services.zookeeper.service.close(id, why);
                    return Poll::Ready(why);
                };
                let users = cx.state().users().checked();
                cx.services.zookeeper.service.on_verified(id, access, users);
                cx.tasks.wake(cx.services.zookeeper.job);
            }

            let mailbox = cx.services.zookeeper.mailboxes.get_mut(&id).expect("it outlives its call");
            match mailbox.outputs.pop_front() {
                Some(Output::Send { bytes, .. }) => {
                    if let Err(limit) = self.send(cx, id, bytes, is_pushed) {
                        cx.services.zookeeper.service.close_at(id, limit);
                        return Poll::Ready(limit.reason());
                    }
                }
                Some(Output::Verify { login, .. }) => self.logins.verify(cx, id, login),
                Some(Output::Deleted { paths, arrived, .. }) => {
                    let keys = &Vec::from_iter(paths.iter().map(String::as_bytes));
                    let part = deletions::Part { route: "ZooKeeper delete", keyspace: None, keys, arrived };
                    deletions::add(cx, self.logins.user(), part);
                }
                Some(Output::Close { why, .. }) => return Poll::Ready(why),
                Some(other) => unreachable!("the job executes it: {other:?}"),
                None => return Poll::Pending,
            }
        }
    }

    fn send(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        bytes: Bytes,
        is_pushed: bool,
    ) -> Result<(), Limit> {
        if is_pushed {
            if self.pushed_bytes >= PUSHED_BYTES_MAX && !cx.has_room(STREAM_PART_BYTES) {
                return Err(Limit::Events);
            }
            self.pushed_bytes += bytes.len();
        }
        if self.unread_bytes + bytes.len() >= LARGE_BYTES {
            cx.reserve(bytes.len());
        }
        self.unread_bytes += bytes.len();
        self.unread.push_back(Unread { bytes: bytes.len(), is_pushed });

        let service = &cx.services.zookeeper.service;
        let frames = Response::Frames {
            bytes,
            held: self.backlog_weight + service.queued_bytes(id),
            received: mem::take(&mut self.received),
            is_admitted: service.is_admitted(id),
        };
        cx.send(member::Response::ZooKeeper(frames));
        Ok(())
    }
}

fn open(cx: &mut Context<'_>, certificate: Option<String>) -> ConnectionId {
    let address = cx.caller().address.unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0));
    let password = ((u128::from(cx.env.random()) << 64) | u128::from(cx.env.random())).to_le_bytes();

    let holder = cx.holder();
    let zookeeper = &mut cx.services.zookeeper;
    let id = zookeeper.service.open(cx.now, Client { address, certificate, password });
    let mailbox = Mailbox {
        task: Some(cx.task.id),
        address: address.ip(),
        holder,
        outputs: VecDeque::new(),
        is_closed: false,
    };
    zookeeper.mailboxes.insert(id, mailbox);
    cx.tasks.wake(zookeeper.job);
    id
}

fn on_violation(cx: &mut Context<'_>, id: ConnectionId, violation: Violation) {
    let service = &mut cx.services.zookeeper.service;
    match violation {
        Violation::LongFrame if service.is_admitted(id) => service.close_at(id, Limit::RequestSize),
        Violation::LongFrame => service.close(id, "the client has sent a long frame, or another protocol"),
        Violation::Stalled => service.close(id, "the client has not read a reply within response-timeout"),
    }
    cx.tasks.wake(cx.services.zookeeper.job);
}

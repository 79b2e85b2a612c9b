//! One connection: its handshake, its queue of requests, and its output.

mod commands;
mod events;

use super::admission::{Admission, SASL_FAILED};
use super::reads::{Count, Reader, with_watch};
use super::renewal::Renewal;
use super::{
    Access, Answered, Client, ConnectionId, ConnectionInfo, DISCONNECTED, Output, Progress, ReplicaRequest,
    Reply, Stats, Turn, UNTRUSTED, is_ordinary, rejection,
};
use crate::command::{Applied, Attachment, Command, Written};
use crate::limits::Limit;
use crate::protocol::{
    ConnectRequest, ConnectResponse, ErrorCode, Event, Request, Response, SessionId, Zxid, opcode,
};
use crate::tree::{DETACHED, Failure, LIST_PART_BYTES, ListPart, LongList, Tree, limit_of, separate};
use bytes::Bytes;
use events::Events;
use sha1::{Digest, Sha1};
use std::collections::VecDeque;
use std::mem;
use std::task::Poll;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::ClientError;
use synod_replica::model::ModelError;

/// Time for the first frame. The connection is closed afterwards.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a login, if the cluster needs one. The session ends afterwards.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of requests without a reply at which the host stops reading.
const QUEUED_MAX: usize = 1_024;
/// Size of the requests without a reply at which the host stops reading, in bytes.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// Size of the unsent output at which requests wait for the client to read, in bytes.
const CONGESTED_BYTES: usize = 256 << 10;
/// Size of a reply and of the unsent output from which requests need room in the member, in bytes.
const SMALL_BYTES: usize = 8 << 10;
/// Size of the requests, ACLs and replies at which a step ends, in bytes. Other connections then take turns.
const STEP_BYTES: usize = 256 << 10;
/// Size that each request counts in addition, in bytes.
const REQUEST_BYTES: usize = 1 << 10;
/// Pause before a request is repeated that has failed without an effect.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

const MALFORMED: &str = "the client has sent a malformed frame";

/// One client's connection. Its inputs take effect in its next [step](super::Service::deliver).
#[derive(Debug)]
pub struct Connection {
    id: ConnectionId,
    client: Client,
    opened: Time,
    state: State,
    attachment: Option<Attachment>,
    renewal: Renewal,
    admission: Admission,
    /// True if the client has tried to set its watches again without a login.
    lacks_watches: bool,
    /// Requests without a reply, including those in flight.
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// Results for the head of the queue. They wait for the events before them.
    written: VecDeque<Written>,
    /// Maximum number of lookups in the next command.
    lookups_max: usize,
    answered: Vec<Answered>,
    paused_until: Option<Time>,
    output: Outgoing,
    events: Events,
    received: u64,
    /// True if the client sends no more frames.
    has_input_ended: bool,
    /// Reason for closing the connection. No frame is added to the output afterwards.
    closing: Option<&'static str>,
    /// Limits that have refused requests since the last step.
    reached: Vec<Limit>,
}

#[derive(Debug)]
enum State {
    /// No frame has arrived.
    New,
    /// The handshake has arrived.
    Greeted(ConnectRequest),
    /// The handshake is in flight. Its response lacks only the session.
    Connecting(ConnectResponse),
    /// The head of the queue may run.
    Idle,
    /// The claim of the session is in flight.
    Claiming,
    /// A command with this many requests from the head is in flight.
    Writing(usize),
    /// The `sync` at the head is in flight.
    Syncing,
    /// The command or the `sync` has failed without an effect.
    Busy,
    /// The barrier of the `sync` at the head was reached.
    Synced,
    /// The count at the head has begun.
    Counting(Count),
    /// The long list of children at the head has begun, for this path.
    Listing(String, LongList),
}

/// A request without a reply. It is decoded only when it runs, because it may then be many times as large.
#[derive(Debug)]
struct Queued {
    xid: i32,
    opcode: i32,
    frame: Bytes,
    arrived: Time,
}

#[derive(Debug, Default)]
struct Outgoing {
    /// Frames that the host does not have yet.
    frames: Vec<u8>,
    /// Bytes that the host has, but the client has not taken.
    passed_bytes: usize,
    /// Number of all replies and events.
    count: u64,
}

impl Outgoing {
    fn unsent_bytes(&self) -> usize {
        self.frames.len() + self.passed_bytes
    }

    fn push_event(&mut self, event: &Event, zxid: Zxid, stats: &mut Stats) {
        event.encode(zxid, &mut self.frames);
        self.count += 1;
        stats.events += 1;
    }
}

/// Inputs.
impl Connection {
    pub(super) fn new(now: Time, id: ConnectionId, client: Client) -> Connection {
        Connection {
            id,
            admission: Admission::new(&client),
            lacks_watches: false,
            client,
            opened: now,
            state: State::New,
            attachment: None,
            renewal: Renewal::new(now, HANDSHAKE_TIMEOUT),
            queue: VecDeque::new(),
            queued_bytes: 0,
            written: VecDeque::new(),
            lookups_max: QUEUED_MAX,
            answered: Vec::new(),
            paused_until: None,
            output: Outgoing::default(),
            events: Events::default(),
            received: 0,
            has_input_ended: false,
            closing: None,
            reached: Vec::new(),
        }
    }

    pub(super) fn on_frame(&mut self, now: Time, frame: Bytes) {
        let decoded = match self.state {
            State::New => ConnectRequest::decode(frame).map(|request| self.state = State::Greeted(request)),
            _ => Request::decode_header(frame.clone()).map(|(xid, opcode)| {
                self.renewal.is_owed = true;
                self.received += 1;
                self.queued_bytes += frame.len();
                self.queue.push_back(Queued { xid, opcode, frame, arrived: now });
            }),
        };
        if decoded.is_err() {
            self.close(MALFORMED);
        }
    }

    /// Renews the session of a client whose frames have to wait.
    pub fn on_heard(&mut self) {
        self.renewal.is_owed = true;
    }

    /// Handles a client that has closed its side. The connection ends after the replies to its requests.
    pub fn on_input_ended(&mut self) {
        self.has_input_ended = true;
    }

    /// Accepts a [`Login::Sasl`](super::Login::Sasl) of this user.
    pub fn on_proved(&mut self, user: &str, confirmation: Bytes) {
        self.admission.on_proved(user, confirmation);
    }

    /// Handles the result of an [`Output::Verify`], according to the users at `users_revision`.
    pub fn on_verified(&mut self, access: Access, users_revision: Option<u64>) {
        self.admission.on_verified(access, users_revision);
    }

    /// Records that the client has taken this many bytes of [`Output::Send`].
    pub fn on_sent(&mut self, bytes: usize) {
        self.output.passed_bytes = self.output.passed_bytes.saturating_sub(bytes);
    }

    pub(super) fn on_reply(&mut self, reply: Reply) {
        match (mem::replace(&mut self.state, State::Idle), reply) {
            (State::Connecting(response), Reply::Applied(Applied::Connected(attachment))) => {
                self.attachment = Some(attachment);
                ConnectResponse { session: attachment.session, ..response }.encode(&mut self.output.frames);
            }
            (State::Connecting(ConnectResponse { read_only, .. }), Reply::Applied(Applied::Expired)) => {
                let password = Bytes::from_static(&[0; 16]);
                ConnectResponse { password, read_only, ..Default::default() }.encode(&mut self.output.frames);
                self.close(DETACHED);
            }
            (State::Writing(count), Reply::Applied(Applied::Written(written))) => {
                self.on_written(count, written)
            }
            (State::Claiming, Reply::Applied(Applied::Done)) => {}
            // The writes are still in the queue. They are proposed again after a new check.
            (State::Writing(_), Reply::Applied(Applied::UsersChanged)) => {}
            (
                State::Writing(_) | State::Syncing | State::Claiming,
                Reply::Failed(ClientError::Busy | ClientError::NoLeader),
            )
            | (State::Syncing | State::Claiming, Reply::Failed(ClientError::Timeout)) => {
                self.state = State::Busy
            }
            (State::Syncing, Reply::Reached) => self.state = State::Synced,
            (_, reply) => self.on_failure(&reply),
        }
    }

    /// Handles the outcome of a [renewal](ReplicaRequest::Renew).
    pub fn on_renewed(&mut self, reply: &Reply) {
        match reply {
            Reply::Renewed(true) => self.renewal.on_confirmed(),
            Reply::Failed(ClientError::Busy | ClientError::NoLeader | ClientError::Timeout) => {
                self.renewal.on_failed()
            }
            reply => self.on_failure(reply),
        }
    }

    fn on_failure(&mut self, reply: &Reply) {
        match reply {
            Reply::Applied(Applied::Refused(why)) if *why == Limit::Sessions.reason() => {
                self.close_at(Limit::Sessions)
            }
            Reply::Applied(Applied::Refused(why)) => self.close(why),
            Reply::Renewed(_) => self.close(DETACHED),
            Reply::Failed(ClientError::Busy) => self.close_at(Limit::Requests),
            Reply::Failed(ClientError::DiskFull) => self.close_at(Limit::Disk),
            Reply::Failed(ClientError::Damaged) => self.close(UNTRUSTED),
            Reply::Failed(ClientError::TooLarge) => self.close_at(Limit::RequestSize),
            _ => self.close("no quorum has answered a request in time"),
        }
    }

    /// Closes the connection. Only the first reason counts.
    pub fn close(&mut self, why: &'static str) {
        self.closing.get_or_insert(why);
    }

    /// Closes the connection, because it has reached a limit.
    pub fn close_at(&mut self, limit: Limit) {
        self.reached.extend(self.closing.is_none().then_some(limit));
        self.close(limit.reason());
    }

    /// Returns the memory for the next step of a long list of children, in bytes, if there is one.
    pub fn long_read_bytes(&self) -> Option<usize> {
        let State::Listing(_, list) = &self.state else { return None };
        Some(list.bytes() + 2 * LIST_PART_BYTES)
    }

    /// Returns the read of that list's next part, for another thread. The connection must not be
    /// [served](super::Service::serve) until [`Connection::on_list_part`].
    pub fn list_part(
        &mut self,
        tree: &Tree,
    ) -> Option<impl FnOnce() -> Result<ListPart, ModelError> + use<>> {
        let State::Listing(path, list) = &mut self.state else { return None };
        Some(tree.next_children(path.clone(), list))
    }

    /// Keeps that part for the next step.
    pub fn on_list_part(&mut self, part: ListPart) {
        if let State::Listing(_, list) = &mut self.state {
            list.part = Some(part);
        }
    }

    /// True if the queue has room. Otherwise the host stops reading until the next output.
    pub fn wants_frames(&self) -> bool {
        self.closing.is_none() && self.queue.len() < QUEUED_MAX && self.queued_bytes < QUEUED_BYTES_MAX
    }

    /// Returns the size of the requests without a reply, in bytes.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// True after a successful handshake.
    pub fn has_session(&self) -> bool {
        self.attachment.is_some()
    }

    /// True if the connection has a session, and may use the tree.
    pub fn is_admitted(&self) -> bool {
        self.attachment.is_some() && !self.admission.is_denied()
    }

    /// Returns the requests that were answered since the last call.
    pub fn take_answered(&mut self) -> Vec<Answered> {
        mem::take(&mut self.answered)
    }

    pub(super) fn session(&self) -> Option<SessionId> {
        self.attachment.map(|attachment| attachment.session)
    }

    pub(super) fn info(&self, watches: usize) -> ConnectionInfo {
        ConnectionInfo {
            id: self.id,
            address: self.client.address,
            session: self.session(),
            timeout: self.renewal.timeout,
            queued: self.queue.len(),
            syncs: self.queue.iter().filter(|queued| queued.opcode == opcode::SYNC).count(),
            watches,
            received: self.received,
            sent: self.output.count,
        }
    }
}

/// Steps.
impl Connection {
    /// Prepares a step or a [flush](Connection::flush), after the events.
    pub(super) fn refresh(&mut self, turn: &mut Turn<'_>) {
        if self.closing.is_none() {
            self.admission.follow(turn);
            self.closing = self.obstacle(turn);
        }
        self.paused_until.take_if(|until| *until <= turn.now);
        if matches!(self.state, State::Busy) {
            self.state = State::Idle;
            self.paused_until = Some(turn.now + BUSY_PAUSE);
        }
    }

    /// Runs requests for one step.
    pub(super) fn run(&mut self, has_room: bool, turn: &mut Turn<'_>) -> Result<Progress, ModelError> {
        while self.is_runnable(turn) {
            if turn.work_bytes >= STEP_BYTES {
                return Ok(Progress::Runnable);
            } else if !has_room && self.needs_room(turn)? {
                return Ok(Progress::NeedsRoom);
            }
            turn.work_bytes += REQUEST_BYTES + self.queue.front().map_or(0, |head| head.frame.len());
            self.run_head(has_room, turn)?;
        }
        Ok(Progress::Idle)
    }

    /// Sends the output, and renews the session.
    pub(super) fn flush(&mut self, turn: &mut Turn<'_>) {
        turn.out.extend(self.reached.drain(..).map(Output::Refused));
        if !self.output.frames.is_empty() && self.admission.is_current(turn.users_revision) {
            let bytes = Bytes::from(mem::take(&mut self.output.frames));
            self.output.passed_bytes += bytes.len();
            turn.out.push(Output::Send(bytes));
        }
        // A handshake alone does not count: its client has given up, and must not leave a session.
        if self.has_input_ended && self.queue.is_empty() && self.output.frames.is_empty() {
            self.close(DISCONNECTED);
        }
        if let Some(why) = self.closing {
            turn.out.push(Output::Close(why));
        } else if let Some(session) = self.session()
            && self.renewal.maybe_begin(turn.now)
        {
            turn.out.push(Output::Submit(ReplicaRequest::Renew(session)));
        }
    }

    /// Returns the time of the next step, unless an input causes one before.
    pub(super) fn deadline(&self, turn: &Turn<'_>) -> Time {
        let of_session = [self.renewal.due(), self.paused_until, self.login_deadline()];
        let of_session = of_session.into_iter().flatten().filter(|_| self.attachment.is_some());
        of_session.chain(self.stall_deadline(turn)).fold(self.renewal.end(), Time::min)
    }

    /// Returns the reason why the connection may not continue.
    fn obstacle(&self, turn: &Turn<'_>) -> Option<&'static str> {
        if self.attachment.is_some_and(|attachment| !turn.tree.is_attached(attachment)) {
            Some(DETACHED)
        } else if self.renewal.end() <= turn.now {
            Some("the session was not renewed within its timeout")
        } else if self.stall_deadline(turn).is_some_and(|deadline| deadline <= turn.now) {
            Some("this member has no quorum, or makes no progress")
        } else if self.admission.is_revoked() {
            Some("the client has lost its access, because users or roles have changed")
        } else if self.login_deadline().is_some_and(|deadline| deadline <= turn.now) {
            Some("the client has not logged in as a user with the role `zookeeper`")
        } else if self.lacks_watches && !self.admission.is_denied() {
            Some("the client has set its watches before its login")
        } else {
            None
        }
    }

    fn login_deadline(&self) -> Option<Time> {
        self.admission.is_denied().then(|| self.opened + LOGIN_TIMEOUT)
    }

    fn stall_deadline(&self, turn: &Turn<'_>) -> Option<Time> {
        let third = self.attachment.map_or(Duration::ZERO, |_| self.renewal.timeout / 3);
        Some(turn.stalled_since? + third.max(turn.config.stall_grace))
    }

    /// True if the handshake or the head of the queue can run.
    fn is_runnable(&self, turn: &Turn<'_>) -> bool {
        let has_work = match (&self.state, self.queue.front()) {
            (State::Greeted(_), _) => true,
            _ if self.must_claim(turn) => true,
            (State::Idle | State::Synced | State::Counting(_) | State::Listing(..), Some(head)) => {
                self.renewal.covers(head.arrived)
            }
            _ => false,
        };
        has_work
            && self.written.is_empty()
            && self.closing.is_none()
            && self.paused_until.is_none()
            && self.admission.is_current(turn.users_revision)
            && self.output.unsent_bytes() < CONGESTED_BYTES
    }

    /// True if the client has logged in, and its session still counts as that of a stranger.
    fn must_claim(&self, turn: &Turn<'_>) -> bool {
        matches!(self.state, State::Idle)
            && !self.admission.is_denied()
            && !turn.config.allows_anonymous
            && self.session().is_some_and(|session| turn.tree.is_unclaimed(session))
    }

    /// True if the head of the queue may leave much output unsent.
    fn needs_room(&self, turn: &Turn<'_>) -> Result<bool, ModelError> {
        let Some(head) = self.queue.front().filter(|_| self.attachment.is_some()) else { return Ok(false) };
        if matches!(self.state, State::Listing(..)) {
            // It holds its memory already, and other long reads may be waiting for that.
            return Ok(false);
        } else if self.output.unsent_bytes() >= SMALL_BYTES {
            return Ok(true);
        } else if self.admission.is_denied() || opcode::is_write(head.opcode) {
            return Ok(false);
        }
        let mut room = SMALL_BYTES;
        Ok(head.frame.len() >= SMALL_BYTES
            || match Request::decode(head.frame.clone()) {
                Ok((_, Request::MultiRead(_) | Request::GetEphemerals { .. })) => true,
                Ok((_, request)) => {
                    turn.tree.lookups(&self.admission.caller).execute_within(&request, &mut room)?.is_none()
                }
                Err(_) => false,
            })
    }

    fn run_head(&mut self, has_room: bool, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        match (&self.state, self.queue.front()) {
            (State::Greeted(request), _) => self.connect(request.clone(), turn),
            _ if self.must_claim(turn) => {
                let claim = Command::Claim { attachment: self.attachment.expect("it has a session") };
                self.state = State::Claiming;
                turn.out.push(Output::Submit(ReplicaRequest::Propose(claim.to_log())));
            }
            (_, None) => unreachable!("the connection is runnable"),
            (_, Some(head)) if self.admission.is_denied() && !precedes_login(head.opcode) => {
                // The next request must not continue the parts of this one.
                self.state = State::Idle;
                self.conclude(Zxid(0), Err(ErrorCode::NO_AUTH), turn);
            }
            (_, Some(head)) if opcode::is_write(head.opcode) => self.propose_writes(has_room, turn),
            (State::Idle, Some(Queued { opcode: opcode::SYNC, .. })) => {
                self.state = State::Syncing;
                turn.out.push(Output::Submit(ReplicaRequest::Barrier));
            }
            (_, Some(head)) => match Request::decode(head.frame.clone()) {
                Ok((_, Request::Auth { scheme, credential })) => {
                    let result = self.admission.add(&scheme, &credential, turn);
                    let result = self.counted(result.map(|()| Response::Empty))?;
                    self.conclude(Zxid(0), result, turn);
                }
                Ok((_, Request::Sasl { token })) => {
                    if let Poll::Ready(token) = self.admission.continue_sasl(&token, turn) {
                        self.conclude(Zxid(0), Ok(Response::Sasl(token)), turn);
                    }
                }
                Ok((_, request)) => self.read(&request, turn)?,
                Err(_) => self.close(MALFORMED),
            },
        }
        Ok(())
    }

    fn connect(&mut self, request: ConnectRequest, turn: &mut Turn<'_>) {
        let ConnectRequest { last_zxid, timeout_ms, session, mut password, read_only } = request;
        let wanted = Duration::from_millis(timeout_ms.try_into().unwrap_or(0));
        let timeout = wanted.max(turn.config.session_timeout_min).min(turn.config.session_timeout_max);
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        if session == SessionId::default() {
            password = Bytes::copy_from_slice(&self.client.password);
        }
        let password_hash = Bytes::copy_from_slice(&Sha1::digest(&password));
        let command = Command::Connect { session, password_hash, timeout_ms: timeout_ms as u64, last_zxid };
        turn.out.push(Output::Submit(ReplicaRequest::Propose(command.to_log())));
        self.renewal = Renewal::new(turn.now, timeout);
        let read_only = read_only.map(|_| false);
        self.state = State::Connecting(ConnectResponse { timeout_ms, session, password, read_only });
    }

    fn read(&mut self, request: &Request, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        let session = self.session().unwrap_or_default();
        let lookups = turn.tree.lookups(&self.admission.caller);
        let mut reader = Reader { id: self.id, session, lookups, turn, missed: Vec::new() };
        let is_scan = matches!(request, Request::CountDescendants { .. } | Request::GetEphemerals { .. });
        let result = if let Request::CountDescendants { path } = request {
            let mut count =
                if let State::Counting(count) = &self.state { count.clone() } else { Count::default() };
            let Some(result) = reader.count(path, &mut count).transpose() else {
                self.state = State::Counting(count);
                turn.work_bytes += STEP_BYTES;
                return Ok(());
            };
            result
        } else if let Request::GetChildren { path, with_stat, .. } = request {
            let list = if let State::Listing(_, list) = &mut self.state { Some(list) } else { None };
            let has_begun = list.is_some();
            let Some(result) = reader.list(path, *with_stat, list).transpose() else {
                if !has_begun {
                    self.state = State::Listing(path.clone(), LongList::default());
                }
                turn.work_bytes += STEP_BYTES;
                return Ok(());
            };
            with_watch(self.id, request, result, reader.turn)
        } else {
            reader.execute(request)
        };
        let Reader { missed, lookups, .. } = reader;
        turn.work_bytes += lookups.acl_bytes + result.as_ref().map_or(0, Response::bytes);
        // After an error of the state nothing has changed, so the request can run again.
        let result = self.counted(result)?;
        self.state = State::Idle;
        // These may be costly although their replies are small.
        if is_scan || matches!(result, Err(ErrorCode::MARSHALLING)) {
            turn.work_bytes += STEP_BYTES;
        }
        for event in missed {
            self.output.push_event(&event, Zxid(-1), turn.stats);
        }
        // The client's watches may not be set again yet, so it must not take earlier changes for seen.
        let zxid = match request {
            Request::SetWatches(watches) => watches.zxid.min(turn.tree.zxid()),
            _ if self.admission.is_denied() => Zxid(0),
            _ => turn.tree.zxid(),
        };
        self.conclude(zxid, result, turn);
        Ok(())
    }

    /// Returns the reply for a result, and notes its limit.
    fn counted(
        &mut self,
        result: Result<Response, Failure>,
    ) -> Result<Result<Response, ErrorCode>, ModelError> {
        self.reached.extend(limit_of(&result));
        separate(result)
    }

    /// Answers the head of the queue without the log. Some errors also close the connection.
    fn conclude(&mut self, zxid: Zxid, result: Result<Response, ErrorCode>, turn: &mut Turn<'_>) {
        self.closing = match (self.queue[0].opcode, &result) {
            // After a close the client would reconnect, and so keep its session and its locks forever.
            (opcode::SET_WATCHES | opcode::SET_WATCHES2, Err(ErrorCode::NO_AUTH)) => {
                self.lacks_watches = true;
                None
            }
            // Clients ignore this error, and would wait for events forever.
            (opcode::SET_WATCHES | opcode::SET_WATCHES2, Err(_)) => {
                return self.close("the client has too many watches");
            }
            (_, Ok(Response::Sasl(None))) => Some(SASL_FAILED),
            (_, Err(ErrorCode::AUTH_FAILED)) => Some("the client's scheme or credential was refused"),
            (_, Err(ErrorCode::UNIMPLEMENTED)) => Some("the client has sent an unknown operation"),
            _ => None,
        };
        self.reply(turn.now, zxid, &result, turn.stats);
    }

    fn reply(&mut self, now: Time, zxid: Zxid, result: &Result<Response, ErrorCode>, stats: &mut Stats) {
        let Queued { xid, opcode, frame, arrived } =
            self.queue.pop_front().expect("each reply has a request");
        self.queued_bytes -= frame.len();
        self.output.frames.reserve(result.as_ref().map_or(0, Response::bytes));
        let before = self.output.frames.len();
        Response::encode(xid, zxid, result, &mut self.output.frames);
        self.answered.push(Answered {
            opcode,
            frame,
            arrived,
            reply_bytes: self.output.frames.len() - before,
        });
        self.output.count += 1;
        stats.count_reply(now.since(arrived));
    }

    /// Returns the last request of a connection that has ended. It leaves the session with its full timeout
    /// after the last request, or ends that of an unknown client.
    pub(super) fn finish(&self, turn: &mut Turn<'_>) -> Option<ReplicaRequest> {
        let why = self.closing.unwrap_or(DISCONNECTED);
        turn.stats.dropped += u64::from(!is_ordinary(why));
        let attachment = self.attachment.filter(|_| why != DETACHED)?;
        // Some clients disconnect without waiting for the reply to `Close`.
        let has_closed = self.queue.front().is_some_and(|head| head.opcode == opcode::CLOSE);
        let is_unclaimed = attachment.number == 1 || turn.tree.is_unclaimed(attachment.session);
        if has_closed || self.login_deadline().is_some_and(|deadline| is_unclaimed || deadline <= turn.now) {
            return Some(rejection(attachment));
        }
        self.renewal.is_owed.then_some(ReplicaRequest::Renew(attachment.session))
    }
}

/// True if a client may send the request without a login. No write behind `Close` is applied.
fn precedes_login(operation: i32) -> bool {
    matches!(operation, opcode::AUTH | opcode::PING | opcode::CLOSE | opcode::SASL)
}

//! The ports for ZooKeeper's clients: tasks that move bytes between sockets and the pure service.

mod users;
mod words;

use crate::host::disk_alarm::reached_limit;
use crate::host::groups::{is_outside_first, referral};
use crate::host::{Member, joining};
use crate::net::{Caller, ClientConnection};
use crate::zookeeper::{Mailbox, ZooKeeper};
use bytes::BytesMut;
use std::cell::Cell;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::Limit::AnswerTimeout;
use synod_protocols::NodeId;
use synod_runtime::keys::random;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_runtime::tls::Stream;
use synod_service::zookeeper_request;
use synod_zookeeper::Limit;
use synod_zookeeper::protocol::split_frame;
use synod_zookeeper::service::{Client, Conditions, ConnectionId, Output, is_ordinary};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};
use users::Proofs;

/// Usual size of a connection's buffer for requests, in bytes.
const BUFFER_BYTES: usize = 8 << 10;
/// Size of requests or of an output from which a full buffer of the member closes the connection, in bytes.
const LARGE_BYTES: usize = 16 << 10;
/// Maximum time between two turns of the service.
const IDLE: Duration = Duration::from_secs(60);
/// Time for which a client can read the last reply. A socket that is closed with unread data may lose it.
const LINGER: Duration = Duration::from_millis(500);

/// Starts the task that runs the service after each turn of the replica, and at its deadlines.
pub(super) fn start(member: &Rc<Member>) {
    if member.config.zookeeper.urls().is_empty() {
        return;
    }
    let (member, api) = (Rc::clone(member), Rc::clone(&member.service().zookeeper));
    spawn_local(async move {
        let mut alarm = std::pin::pin!(sleep(Duration::ZERO));
        while !member.is_stopping() {
            turn(&member, &api);
            let now = clock::now();
            let wanted = api.service.borrow().deadline().unwrap_or(now + IDLE);
            // An early turn is cheaper than resetting the timer each time.
            if wanted < api.armed.get() || alarm.is_elapsed() {
                api.armed.set(wanted);
                alarm.as_mut().reset(Instant::now() + wanted.since(now));
            }
            tokio::select! {
                () = api.wake.notified() => {}
                () = &mut alarm => {}
            }
        }
    });
}

/// Serves a connection until one side closes it.
pub(super) async fn serve(member: &Rc<Member>, stream: Stream, caller: Caller, certificate: Option<String>) {
    let client = &caller.connection;
    let (Some(address), Ok(password)) = (caller.address, random()) else { return };
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut first = [0; 4];
    let Ok(Ok(_)) = timeout(super::SNIFF_TIMEOUT, reader.read_exact(&mut first)).await else { return };
    let mut proofs = Proofs::new(member, caller.clone());
    // Ignore errors of the socket: the client has left.
    if first.iter().all(u8::is_ascii_lowercase) {
        let text = words::answer(member, &String::from_utf8_lossy(&first), &mut proofs).await;
        let _ = send(member, &mut writer, text.as_bytes()).await;
    } else if joining::is_waiting(member) {
        let why = joining::refusal(member).message;
        member.log_once(NodeId(0), format!("closed a ZooKeeper connection: {why}"));
    } else if is_outside_first(member) {
        // The protocol has no message for a refusal. The client tries its next server.
        member.log_once(NodeId(0), format!("closed a ZooKeeper connection: {}", referral(member).message));
    } else {
        let (connection, outputs) =
            Connection::open(member, client, Client { address, certificate, password });
        tokio::select! {
            biased;
            _ = connection.read(&mut reader, BytesMut::from(&first[..])) => {}
            _ = connection.write(&mut writer, outputs, proofs) => {}
        }
    }
    let linger =
        async { writer.shutdown().await.and(tokio::io::copy(&mut reader, &mut tokio::io::sink()).await) };
    let _ = timeout(LINGER, linger).await;
}

/// Runs a turn of the service, and carries out its outputs.
fn turn(member: &Member, api: &ZooKeeper) {
    let conditions = Conditions {
        is_trusted: member.is_state_trusted(),
        has_leader: member.log_status().leader.is_some(),
        users_revision: member.state().users().checked(),
    };
    let mut service = api.service.borrow_mut();
    let mut outputs = Vec::new();
    let result =
        service.turn(clock::now(), &mut member.state_mut().models_mut().zookeeper, conditions, &mut outputs);
    if let Err(error) = result {
        member.on_state_error("ZooKeeper's nodes cannot be read", &error);
    }
    for output in outputs {
        match output {
            Output::Submit { token, request } => {
                api.tokens.borrow_mut().insert(member.submit(zookeeper_request(request)), token);
            }
            Output::Refused(limit) => {
                let cause = (limit == Limit::Quota).then(|| reached_limit(member)).flatten();
                count(member, cause.map_or(limit.name(), |cause| cause.name()), limit.reason());
            }
            Output::Send { connection, .. }
            | Output::Close { connection, .. }
            | Output::Verify { connection, .. } => {
                let mut mailboxes = api.mailboxes.borrow_mut();
                let Some(mailbox) = mailboxes.get(&connection) else { continue };
                let output = counted(member, &mailbox.client, output);
                let is_last = matches!(output, Output::Close { .. });
                // Ignore send errors: the connection has ended.
                let _ = mailbox.outputs.send(output);
                if is_last {
                    mailboxes.remove(&connection);
                }
            }
        }
    }
    if service.deadline().is_some_and(|deadline| deadline < api.armed.get()) {
        api.wake.notify_one();
    }
}

/// Counts and logs a refusal by the limit that `option` sets.
fn count(member: &Member, option: &'static str, why: &str) {
    member.service().clients.calls.limits.count(option, &format!("ZooKeeper's API: {why}"));
}

/// Counts frames in `answer-buffer`. If it is full, only clients that read in time get small ones.
fn counted(member: &Member, client: &ClientConnection, output: Output) -> Output {
    let Output::Send { connection, bytes } = output else { return output };
    if client.unread_bytes() + bytes.len() < LARGE_BYTES || client.has_room_for_changes() {
        Output::Send { connection, bytes: client.count_streamed(bytes) }
    } else {
        count(member, Limit::Events.name(), Limit::Events.reason());
        Output::Close { connection, why: Limit::Events.reason() }
    }
}

async fn send(member: &Member, writer: &mut WriteHalf<Stream>, bytes: &[u8]) -> io::Result<()> {
    let sent = async {
        writer.write_all(bytes).await?;
        writer.flush().await
    };
    let sent = timeout(member.config.answer_timeout, sent).await;
    sent.inspect_err(|_| count(member, AnswerTimeout.name(), "a client has stopped reading"))?
}

/// A connection that the service knows, until this value is dropped.
struct Connection<'a> {
    member: &'a Member,
    client: &'a Arc<ClientConnection>,
    api: Rc<ZooKeeper>,
    id: ConnectionId,
    address: SocketAddr,
    /// Size of the input that the service does not have yet, in bytes.
    buffered_bytes: Cell<usize>,
    /// Notified after replies, which make room for requests.
    replied: Notify,
}

impl<'a> Connection<'a> {
    fn open(
        member: &'a Member,
        client: &'a Arc<ClientConnection>,
        identity: Client,
    ) -> (Connection<'a>, UnboundedReceiver<Output>) {
        let api = Rc::clone(&member.service().zookeeper);
        let address = identity.address;
        let id = api.service.borrow_mut().open(clock::now(), identity);
        let (outputs, receiver) = unbounded_channel();
        api.mailboxes.borrow_mut().insert(id, Mailbox { outputs, client: Arc::clone(client) });
        (
            Connection {
                member,
                client,
                api,
                id,
                address,
                buffered_bytes: Cell::new(0),
                replied: Notify::new(),
            },
            receiver,
        )
    }

    /// Passes frames to the service. Returns only if the socket fails.
    async fn read(&self, reader: &mut ReadHalf<Stream>, mut buffer: BytesMut) -> io::Result<()> {
        loop {
            let needs_input = self.pass_frames(&mut buffer);
            turn(self.member, &self.api);
            if !needs_input {
                self.replied.notified().await;
                continue;
            }
            buffer.reserve(BUFFER_BYTES / 2);
            if buffer.is_empty() && buffer.capacity() > LARGE_BYTES {
                buffer = BytesMut::with_capacity(BUFFER_BYTES);
            }
            if reader.read_buf(&mut buffer).await? == 0 {
                self.api.service.borrow_mut().on_input_ended(self.id);
                turn(self.member, &self.api);
                return pending().await;
            }
        }
    }

    /// Returns false if the service wants no more frames now.
    fn pass_frames(&self, buffer: &mut BytesMut) -> bool {
        let mut service = self.api.service.borrow_mut();
        let now = clock::now();
        while service.wants_frames(self.id) {
            match split_frame(buffer, self.member.config.zookeeper.request_size_max as usize) {
                Ok(Some(frame)) => service.on_frame(now, self.id, frame),
                Ok(None) => break,
                Err(_) if service.is_admitted(self.id) => service.close_at(self.id, Limit::RequestSize),
                Err(_) => service.close(self.id, "the client has sent a long frame, or another protocol"),
            }
        }
        self.buffered_bytes.set(buffer.len());
        let held = buffer.len() + service.queued_bytes(self.id);
        if !self.client.hold(held) && held > LARGE_BYTES {
            service.close_at(self.id, Limit::RequestBuffer);
        }
        service.wants_frames(self.id)
    }

    /// Carries out the connection's outputs until the service closes it.
    async fn write(
        &self,
        writer: &mut WriteHalf<Stream>,
        mut outputs: UnboundedReceiver<Output>,
        mut proofs: Proofs,
    ) -> io::Result<()> {
        // With an open stream, the connection is not closed to make room for a newer one.
        let mut stream = None;
        let why = loop {
            match outputs.recv().await {
                Some(Output::Send { bytes, .. }) => {
                    match send(self.member, writer, &bytes).await {
                        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                            break "the client has not read a reply within answer-timeout";
                        }
                        result => result?,
                    }
                    let mut service = self.api.service.borrow_mut();
                    if service.on_sent(self.id, bytes.len()) {
                        self.api.wake.notify_one();
                    }
                    if stream.is_none() && service.is_admitted(self.id) {
                        stream = self.client.begin_stream().ok();
                    }
                    self.client.hold(self.buffered_bytes.get() + service.queued_bytes(self.id));
                    self.replied.notify_one();
                }
                Some(Output::Verify { login, .. }) => {
                    let Some(access) = proofs.verify(login).await else {
                        break "too many logins are waiting";
                    };
                    self.api.service.borrow_mut().on_verified(
                        self.id,
                        access,
                        self.member.state().users().checked(),
                    );
                    self.api.wake.notify_one();
                }
                Some(Output::Close { why, .. }) if !is_ordinary(why) => break why,
                _ => return Ok(()),
            }
        };
        self.api.service.borrow_mut().close(self.id, why);
        self.member
            .log_once(NodeId(0), format!("closed a ZooKeeper connection from {}: {why}", self.address.ip()));
        Ok(())
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.api.mailboxes.borrow_mut().remove(&self.id);
        self.api.service.borrow_mut().on_closed(self.id);
        self.api.wake.notify_one();
    }
}

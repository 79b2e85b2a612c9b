//! The front end of ZooKeeper's API: moves frames between a socket and the member.

mod words;

use crate::handle::{Call, Handle};
use crate::net::{Caller, Charge, ClientConnection};
use bytes::BytesMut;
use std::cell::{Cell, RefCell};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use synod_runtime::tls::Stream;
use synod_service::member::Limit::AnswerTimeout;
use synod_service::member::sharing::Pool;
use synod_service::member::zookeeper::{Request, Response, Violation, WINDOW_BYTES, frame_weight};
use synod_service::member::{self, Message, Output};
use synod_zookeeper::protocol::split_frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Usual size of a connection's buffer for requests, in bytes.
const BUFFER_BYTES: usize = 8 << 10;
/// Interval at which a connection without memory checks again.
const MEMORY_PAUSE: Duration = Duration::from_millis(100);
/// Time for which a client can read the last reply. A socket that is closed with unread data may lose it.
const LINGER: Duration = Duration::from_millis(500);

/// Serves a connection until one side closes it.
pub(crate) async fn serve(handle: &Handle, stream: Stream, caller: Caller) {
    let subject = stream.subject();
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut first = [0; 4];
    let limit = caller.connection.handshake_timeout();
    let Ok(Ok(_)) = timeout(limit, reader.read_exact(&mut first)).await else { return };

    // Ignore errors of the socket: the client has left.
    if first.iter().all(u8::is_ascii_lowercase) {
        let text = words::answer(handle, &caller, &String::from_utf8_lossy(&first)).await;
        let _ = send(handle, &mut writer, text.as_bytes()).await;
    } else {
        let connection = Connection {
            call: handle.open(caller.with(None), member::Request::ZooKeeper(Request::Connect { subject })),
            client: &caller.connection,
            memory: RefCell::new(caller.connection.memory.charge(Pool::Requests, 0)),
            buffered: Cell::new(0),
            in_transit: Cell::new(0),
            held: Cell::new(0),
            replied: Notify::new(),
        };
        tokio::select! {
            biased;
            _ = connection.write(&mut writer) => {}
            _ = connection.read(&mut reader, BytesMut::from(&first[..])) => {}
        }
    }

    let linger =
        async { writer.shutdown().await.and(tokio::io::copy(&mut reader, &mut tokio::io::sink()).await) };
    let _ = timeout(LINGER, linger).await;
}

struct Connection<'a> {
    call: Call,
    client: &'a Arc<ClientConnection>,
    memory: RefCell<Charge>,
    /// Size of the input that was not passed on yet, in bytes.
    buffered: Cell<usize>,
    /// Weight of the frames that no output of the member has confirmed yet.
    in_transit: Cell<usize>,
    /// Weight of the frames that the member had at its last output.
    held: Cell<usize>,
    /// Notified after replies, which make room for requests.
    replied: Notify,
}

impl Connection<'_> {
    /// Passes frames to the member. Returns only if the socket fails.
    async fn read(&self, reader: &mut ReadHalf<Stream>, mut buffer: BytesMut) -> io::Result<()> {
        let last = loop {
            if let Err(violation) = self.pass_frames(&mut buffer) {
                break Message::ZooKeeper(violation);
            }
            if self.must_pause() {
                self.pause().await;
                continue;
            }

            buffer.reserve(BUFFER_BYTES / 2);
            if buffer.is_empty() && buffer.capacity() > 2 * BUFFER_BYTES {
                buffer = BytesMut::with_capacity(BUFFER_BYTES);
            }
            if reader.read_buf(&mut buffer).await? == 0 {
                break Message::End;
            }
        };
        self.call.send(last);
        pending().await
    }

    /// Waits until more may be read. The client's pings are not read meanwhile, so empty messages keep its
    /// session alive. They end after `response-timeout`, because the client may have died.
    async fn pause(&self) {
        let end = Instant::now() + self.call.handle().config().response_timeout;
        while self.must_pause() {
            if timeout(MEMORY_PAUSE, self.replied.notified()).await.is_err() && Instant::now() < end {
                self.call.send(Message::Frames(Vec::new()));
            }
        }
    }

    fn must_pause(&self) -> bool {
        self.unanswered() >= WINDOW_BYTES || !self.has_memory()
    }

    fn pass_frames(&self, buffer: &mut BytesMut) -> Result<(), Violation> {
        let bytes_max = self.call.handle().config().zookeeper.request_size_max as usize;
        let mut frames = Vec::new();
        while self.unanswered() < WINDOW_BYTES
            && let Some(frame) = split_frame(buffer, bytes_max).map_err(|_| Violation::LongFrame)?
        {
            self.in_transit.update(|weight| weight + frame_weight(&frame));
            frames.push(frame);
        }
        if !frames.is_empty() {
            self.call.send(Message::Frames(frames));
        }

        self.buffered.set(buffer.len());
        self.count_requests();
        Ok(())
    }

    /// Sends the member's outputs until it closes the connection.
    async fn write(&self, writer: &mut WriteHalf<Stream>) -> io::Result<()> {
        // With an open stream, the connection is not closed to make room for a newer one.
        let mut stream = None;
        while let Output::Part(member::Response::ZooKeeper(response)) = self.call.next().await
            && let Response::Frames { bytes, held, received, is_admitted } = response
        {
            let _unread = self.client.memory.charge(Pool::Responses, bytes.len());
            if let Err(error) = send(self.call.handle(), writer, &bytes).await {
                if error.kind() == io::ErrorKind::TimedOut {
                    self.call.send(Message::ZooKeeper(Violation::Stalled));
                }
                return Err(error);
            }
            if is_admitted {
                self.client.memory.trust();
                stream = stream.or_else(|| self.client.begin_stream().ok());
            }

            self.in_transit.update(|weight| weight - received);
            self.held.set(held);
            self.count_requests();
            self.replied.notify_one();
        }
        Ok(())
    }

    fn unanswered(&self) -> usize {
        self.in_transit.get() + self.held.get()
    }

    /// Replies free memory, so only a connection that expects none may need an overdraft.
    fn has_memory(&self) -> bool {
        match self.unanswered() {
            0 => self.memory.borrow_mut().may_grow(0),
            _ => self.client.memory.has_room(Pool::Requests, 0),
        }
    }

    fn count_requests(&self) {
        self.memory.borrow_mut().set(self.buffered.get() + self.unanswered());
    }
}

async fn send(handle: &Handle, writer: &mut WriteHalf<Stream>, bytes: &[u8]) -> io::Result<()> {
    let sent = async {
        writer.write_all(bytes).await?;
        writer.flush().await
    };
    timeout(handle.config().response_timeout, sent).await.inspect_err(|_| {
        let limits = &handle.clients().calls.limits;
        limits.count(AnswerTimeout.name(), "ZooKeeper's API: a client has stopped reading");
    })?
}

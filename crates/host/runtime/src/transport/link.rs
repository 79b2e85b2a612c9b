//! A member's end of the connection to a peer: bounded output queue and fault injection.
//!
//! All frames of one turn of the member are sent in one write, except large ones with commands of clients or
//! parts of snapshots. Data that the kernel does not accept waits in a queue of [`QUEUE_BYTES_MAX`] bytes.
//! When the queue is full, the connection is closed, and the protocol starts afresh on the next one.

use super::arriving::PartialFrame;
use super::frame::{FrameBuffer, Kind, put_frame};
use super::handshake::Handshake;
use super::queue::SendQueue;
use super::secure::{ReadHalf, WriteHalf, split};
use crate::metrics::Histogram;
use crate::os::{close_when_silent, close_when_stuck};
use crate::task::lock;
use crate::tls::Presented;
use bytes::Bytes;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_protocols::{NodeId, Time};
use synod_replica::Introduction;
use synod_replica::clock::{ClockReading, ClockSample};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

/// Maximum size of the output queue for one peer, in bytes, not including kernel buffers. The connection is
/// closed above it.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// An authenticated connection to a peer.
pub struct Connection {
    /// Sequence number among this member's connections since it started.
    pub(crate) number: u64,
    /// Connection key: the same on both sides, and different for each connection. Identifies its messages to
    /// watchers.
    pub(crate) key: u64,
    /// Incarnation of the peer, and its earlier starts.
    pub introduction: Introduction,
    /// The peer's certificates.
    pub(crate) presented: Presented,
    write: Arc<WriteHalf>,
    read: Option<(ReadHalf, FrameBuffer)>,
    /// The frame of which only a part has arrived, if any. The task that reads updates it.
    arriving: Rc<Cell<Option<PartialFrame>>>,
    /// Receivers of the bytes that arrive in tunnels, by their numbers.
    pub(crate) tunnels: HashMap<u64, mpsc::UnboundedSender<Bytes>>,
    /// Tasks that hold a part of the socket, or serve a tunnel.
    tasks: Vec<AbortHandle>,
    /// Dropped with the connection, which notifies the dialling task.
    _closed: Option<oneshot::Sender<()>>,
}

impl Connection {
    /// Creates a connection after a successful handshake.
    pub(crate) fn new(met: Handshake) -> Connection {
        let Handshake { number, key, stream, mut buffer, theirs } = met;
        buffer.trust();
        let presented = Presented::by(&stream);
        let (read, write) = split(stream);
        Connection {
            number,
            key,
            introduction: theirs.introduction,
            presented,
            write: Arc::new(write),
            read: Some((read, buffer)),
            arriving: Rc::default(),
            tunnels: HashMap::new(),
            tasks: Vec::new(),
            _closed: None,
        }
    }

    /// Takes the read half. Returns `None` after the first call.
    pub(crate) fn reader(&mut self) -> Option<(ReadHalf, FrameBuffer)> {
        self.read.take()
    }

    /// Returns the frame of which only a part has arrived, for the task that reads.
    pub(crate) fn arriving(&self) -> Rc<Cell<Option<PartialFrame>>> {
        Rc::clone(&self.arriving)
    }

    /// Returns the write half, for a task that waits until it is writable.
    pub(crate) fn writer(&self) -> Arc<WriteHalf> {
        Arc::clone(&self.write)
    }

    /// Registers a task to abort when the connection is dropped.
    pub(crate) fn keep(&mut self, task: AbortHandle) {
        self.tasks.retain(|task| !task.is_finished());
        self.tasks.push(task);
    }

    /// Returns a channel that closes when the connection is dropped.
    pub(crate) fn closed(&mut self) -> oneshot::Receiver<()> {
        let (closed, wait) = oneshot::channel();
        self._closed = Some(closed);
        wait
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Faults injected into a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFault {
    /// Drops all incoming frames.
    pub block_in: bool,
    /// Drops all outgoing frames.
    pub block_out: bool,
    /// Delays all outgoing frames.
    pub delay: Duration,
}

/// Changes to a [`LinkFault`]. Fields that are `None` keep their value, so that concurrent requests do not
/// undo each other's changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultChange {
    /// New value of [`LinkFault::block_in`].
    pub block_in: Option<bool>,
    /// New value of [`LinkFault::block_out`].
    pub block_out: Option<bool>,
    /// New value of [`LinkFault::delay`].
    pub delay: Option<Duration>,
}

impl LinkFault {
    pub(crate) fn after(self, change: FaultChange) -> LinkFault {
        LinkFault {
            block_in: change.block_in.unwrap_or(self.block_in),
            block_out: change.block_out.unwrap_or(self.block_out),
            delay: change.delay.unwrap_or(self.delay),
        }
    }
}

/// This member's end of the link to a peer.
pub struct Link {
    pub(crate) peer: NodeId,
    /// See [`tune`].
    timeout: Duration,
    /// The current connection, if there is one.
    pub connection: Option<Connection>,
    fault: LinkFault,
    /// Client address of the peer, known after the first connection.
    pub(crate) clients: Option<String>,
    /// Number of messages sent and received on this connection that were shown to watchers.
    pub(crate) shown: (u64, u64),
    output: Arc<Mutex<Output>>,
    delayed: VecDeque<(Time, Vec<u8>)>,
    /// True while a task waits for the socket to become writable.
    stuck: bool,
    /// Number of messages queued for sending.
    pub messages_sent: u64,
    /// Size of all received messages, in bytes.
    pub bytes_received: u64,
    /// Number of frames that were dropped, because there was no connection.
    pub send_failures: u64,
    /// Times from a ping to its answer.
    pub round_trips: Histogram,
    /// Time of the ping that has no answer yet.
    pinged: Option<Time>,
    /// The peer's wall clock in the latest answer.
    pub(crate) clock: Option<ClockSample>,
}

impl Link {
    pub(crate) fn new(peer: NodeId, timeout: Duration) -> Link {
        Link {
            peer,
            timeout,
            connection: None,
            fault: LinkFault::default(),
            clients: None,
            shown: (0, 0),
            output: Arc::default(),
            delayed: VecDeque::new(),
            stuck: false,
            messages_sent: 0,
            bytes_received: 0,
            send_failures: 0,
            round_trips: Histogram::default(),
            pinged: None,
            clock: None,
        }
    }

    /// Replaces the connection, and discards everything queued for the old one.
    pub(crate) fn connect(&mut self, connection: Option<Connection>) {
        let mut output = lock(&self.output);
        output.write = connection.as_ref().map(Connection::writer);
        output.queue.clear();
        output.kept_until = None;
        self.connection = connection;
        self.delayed.clear();
        self.shown = (0, 0);
        self.pinged = None;
        self.stuck = false;
    }

    /// Returns the injected faults.
    pub fn fault(&self) -> LinkFault {
        self.fault
    }

    pub(crate) fn set_fault(&mut self, fault: LinkFault) {
        self.fault = fault;
        lock(&self.output).is_blocked = fault.block_out;
    }

    /// Returns a handle with which another thread sends on this link.
    pub(crate) fn sender(&self) -> LinkSender {
        LinkSender(Arc::downgrade(&self.output))
    }

    /// Returns the number of bytes that were written to all connections of this link.
    pub fn bytes_sent(&self) -> u64 {
        lock(&self.output).bytes_sent
    }

    /// Queues a frame for sending. Does nothing without a connection.
    pub(crate) fn send(&mut self, now: Time, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.send_as(now, kind, false, body);
    }

    /// Queues a frame like [`Link::send`]. Later frames may overtake a bulk frame, but not another bulk
    /// frame.
    pub(crate) fn send_as(&mut self, now: Time, kind: Kind, is_bulk: bool, body: impl FnOnce(&mut Vec<u8>)) {
        if self.connection.is_none() || self.fault.block_out {
            self.send_failures += 1;
            return;
        }
        self.messages_sent += u64::from(!matches!(kind, Kind::Ping | Kind::Pong));
        // A frame must not overtake the delayed ones when the fault ends.
        if self.fault.delay.is_zero() && self.delayed.is_empty() {
            match is_bulk {
                true => lock(&self.output).queue.push_bulk(kind, body),
                false => lock(&self.output).queue.push(kind, body),
            }
        } else {
            let mut frame = Vec::new();
            put_frame(&mut frame, kind, body);
            self.delayed.push_back((now + self.fault.delay, frame));
        }
    }

    /// Begins to measure a round trip, unless one is in progress.
    pub(crate) fn ping(&mut self, now: Time) {
        if self.pinged.is_none() || self.connection.is_none() {
            self.pinged = Some(now);
            self.send(now, Kind::Ping, |_| {});
        }
    }

    /// True if there is a connection, and no ping is overdue.
    pub fn is_responding(&self, now: Time) -> bool {
        self.connection.is_some() && self.pinged.is_none_or(|asked| now.since(asked) < self.timeout)
    }

    /// Handles the answer to a ping.
    pub(crate) fn on_pong(&mut self, now: Time, reading: Option<ClockReading>) {
        let Some(asked) = self.pinged.take() else { return };
        self.round_trips.observe(now.since(asked));
        if !self.fault.block_in {
            self.clock = reading.map(|reading| ClockSample { asked, answered: now, reading });
        }
    }

    /// Returns the time at which the next delayed frame is due.
    pub(crate) fn due(&self) -> Option<Time> {
        self.delayed.front().map(|(due, _)| *due)
    }

    /// Writes as much as the kernel accepts. If data remains, calls `wait`, which must arrange a call of
    /// `Link::unstick` when the socket is writable again.
    /// After an error, the connection is unusable.
    ///
    /// # Errors
    /// Fails if the socket reports an error, or if the queue exceeds its limit.
    pub fn flush(&mut self, now: Time, wait: impl FnOnce(NodeId, &mut Connection)) -> io::Result<()> {
        while self.due().is_some_and(|due| due <= now) {
            let Some((_, frame)) = self.delayed.pop_front() else { break };
            lock(&self.output).queue.push_last(&frame);
        }
        let Some(connection) = &mut self.connection else { return Ok(()) };
        if lock(&self.output).kept_until.take_if(|until| *until <= now).is_some() {
            tune(connection.write.socket(), self.timeout)?;
        }
        if self.stuck {
            return self.check_bound();
        }
        if lock(&self.output).flush()? {
            self.stuck = true;
            wait(self.peer, connection);
        }
        self.check_bound()
    }

    /// Resumes writing: the socket is writable again.
    pub(crate) fn unstick(&mut self) {
        self.stuck = false;
    }

    /// True if the peer was heard within `timeout`, because a part of a long frame has arrived from it. See
    /// [`PartialFrame`].
    pub(crate) fn is_frame_arriving(&self, now: Time, timeout: Duration) -> bool {
        let arriving = self.connection.as_ref().and_then(|connection| connection.arriving.get());
        !self.fault.block_in && arriving.is_some_and(|arriving| arriving.counts(now, timeout))
    }

    /// Returns the size of all queued and delayed frames, in bytes.
    pub fn held_bytes(&self) -> usize {
        lock(&self.output).queue.len() + self.delayed.iter().map(|(_, frame)| frame.len()).sum::<usize>()
    }

    fn check_bound(&self) -> io::Result<()> {
        if self.held_bytes() > QUEUE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "more than {QUEUE_BYTES_MAX} bytes are waiting to be sent"
            )));
        }
        Ok(())
    }
}

/// Sends on the current connection of a [`Link`], from any thread.
pub(crate) struct LinkSender(Weak<Mutex<Output>>);

impl LinkSender {
    /// True until the link is dropped.
    pub(crate) fn has_link(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Stops the kernel from closing the connection because the peer reads nothing, as in a long step. The
    /// first [`Link::flush`] after `until` ends this.
    pub(crate) fn keep_open(&self, until: Time) {
        let Some(output) = self.0.upgrade() else { return };
        let mut output = lock(&output);
        if output.write.as_ref().is_some_and(|write| close_when_stuck(write.socket(), None).is_ok()) {
            output.kept_until = Some(until);
        }
    }

    /// Queues a frame without an injected delay, and writes as much of the queue as the kernel accepts.
    pub(crate) fn send(&self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        let Some(output) = self.0.upgrade() else { return };
        let mut output = lock(&output);
        if output.write.is_some() && !output.is_blocked {
            output.queue.push(kind, body);
            // The next `Link::flush` writes the rest, or reports the broken connection.
            let _ = output.flush();
        }
    }
}

/// The part of a link that it shares with its [`LinkSender`].
#[derive(Default)]
struct Output {
    write: Option<Arc<WriteHalf>>,
    queue: SendQueue,
    /// Copy of [`LinkFault::block_out`].
    is_blocked: bool,
    /// See [`LinkSender::keep_open`].
    kept_until: Option<Time>,
    bytes_sent: u64,
}

impl Output {
    /// Writes as much as the kernel accepts. Returns true if data remains.
    fn flush(&mut self) -> io::Result<bool> {
        let Some(write) = &self.write else { return Ok(false) };
        loop {
            let next = self.queue.front();
            if next.is_empty() {
                break;
            }
            match write.try_write(next) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.queue.accept(bytes);
                    self.bytes_sent += bytes as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(write.flush()? || self.queue.len() > 0)
    }
}

/// Sets the socket options of a connection between members. `timeout` is the time for a response.
pub(crate) fn tune(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Otherwise a peer whose machine has crashed would count as connected for many minutes.
    close_when_silent(stream, 2 * timeout, timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Stream;
    use std::io::Read;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Returns a link, and the peer's socket.
    async fn connected() -> (Link, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let socket = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("a peer");
        tune(&socket, TIMEOUT).expect("options");
        let (stream, _) = listener.accept().expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
        let socket = Stream::Plain(socket);
        let mut link = Link::new(NodeId(2), TIMEOUT);
        link.connect(Some(Connection {
            number: 1,
            key: 1,
            introduction: Introduction::default(),
            presented: Presented::by(&socket),
            write: Arc::new(split(socket).1),
            read: None,
            arriving: Rc::default(),
            tunnels: HashMap::new(),
            tasks: Vec::new(),
            _closed: None,
        }));
        (link, stream)
    }

    #[tokio::test]
    async fn a_sender_completes_a_partly_written_frame_while_the_runtime_is_blocked() {
        const LARGE: usize = 16 << 20;
        let (mut link, mut peer) = connected().await;
        link.send(Time::ZERO, Kind::Message, |out| out.resize(out.len() + LARGE, 7));
        link.flush(Time::ZERO, |_, _| {}).expect("a connection");
        assert!(link.held_bytes() > 0);
        let mut frames = FrameBuffer::default();
        let mut lengths = Vec::new();
        let mut bytes = vec![0; 1 << 20];
        frames.trust();
        while lengths.len() < 2 {
            link.sender().send(Kind::Message, |out| out.push(1));
            let count = peer.read(&mut bytes).expect("data");
            frames.space().extend_from_slice(&bytes[..count]);
            lengths.extend(frames.next_frame().expect("no damage").map(|(_, body)| body.len()));
        }
        assert_eq!(lengths, [LARGE, 1]);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_limit_for_unread_data_returns_after_a_long_step() {
        let (mut link, _peer) = connected().await;
        let write = link.connection.as_ref().expect("a connection").writer();
        link.sender().keep_open(Time(2));
        for (now, millis) in [(Time(1), 0), (Time(2), 5_000)] {
            link.flush(now, |_, _| {}).expect("a connection");
            assert_eq!(rustix::net::sockopt::tcp_user_timeout(write.socket()), Ok(millis));
        }
    }
}

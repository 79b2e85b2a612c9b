//! ZooKeeper's client protocol. The path of a key is `/` and the key. Its node must exist.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;

use bytes::{Buf, BufMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_local};

use crate::endpoint::{Endpoint, Stream};
use crate::failure::{Failure, Outcome, Reason};
use crate::options::{Credential, VALUE_BYTES_MAX};
use crate::request::{Operation, Request};

const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const AUTH: i32 = 100;
const AUTH_SCHEME: &[u8] = b"synod";
const ANY_VERSION: i32 = -1;
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// Request ids. A server only repeats them, so they just tell a `sync` from the request that ends a call.
const CALL_XID: i32 = 1;
const SYNC_XID: i32 = 2;
const AUTH_XID: i32 = -4;
/// Length of a reply's request id, zxid and error code.
const HEADER_BYTES: usize = 16;
/// Maximum size of a reply in bytes. A larger one closes the connection.
const REPLY_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Maximum number of calls in one write. The others wait for the next one.
const BATCH_MAX: usize = 64;

/// A session whose requests are pipelined. The server replies in their order.
pub(crate) struct Connection {
    /// Each caller queues at most one call.
    calls: mpsc::UnboundedSender<Call>,
    task: JoinHandle<()>,
}

struct Call {
    request: Request,
    caller: oneshot::Sender<Outcome>,
}

/// The callers whose requests were sent, oldest first.
type Waiting = RefCell<VecDeque<oneshot::Sender<Outcome>>>;

impl Connection {
    /// Opens a session. It does not wait for the reply to the login, whose refusal fails the first calls.
    pub(super) async fn open(endpoint: &Endpoint, credential: Option<&Credential>) -> io::Result<Self> {
        let mut stream = endpoint.connect().await?;
        send(&mut stream, &encode_handshake()).await?;
        let reply = receive(&mut stream).await?;
        let timeout_ms = (&reply[4..]).get_i32();
        if timeout_ms == 0 {
            return Err(io::Error::other("the session was refused"));
        }

        if let Some(credential) = credential {
            send(&mut stream, &encode_login(credential)).await?;
        }
        let (calls, queue) = mpsc::unbounded_channel();
        Ok(Self { calls, task: spawn_local(run_session(stream, queue)) })
    }

    pub(super) async fn call(&self, request: Request) -> Outcome {
        let (caller, outcome) = oneshot::channel();
        // Ignore the error: a call that the session never takes drops its `caller`.
        let _ = self.calls.send(Call { request, caller });
        outcome.await.unwrap_or_else(|_| Err(Failure::new(Reason::NotSent, "")))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Sends and receives at the same time, because a server stops reading while its replies are not read.
async fn run_session(stream: Box<dyn Stream>, queue: mpsc::UnboundedReceiver<Call>) {
    let (input, output) = tokio::io::split(stream);
    let waiting = Waiting::default();
    let ended = tokio::try_join!(
        send_requests(output, queue, &waiting),
        receive_replies(BufReader::new(input), &waiting)
    );

    if let Err(error) = ended {
        for caller in waiting.take() {
            // Ignore the error: the call has timed out.
            let _ = caller.send(Err(Failure::new(Reason::ConnectionLost, error.to_string())));
        }
    }
}

async fn send_requests(
    mut output: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Call>,
    waiting: &Waiting,
) -> io::Result<()> {
    let mut calls = Vec::new();
    let mut frames = Vec::new();
    while queue.recv_many(&mut calls, BATCH_MAX).await > 0 {
        for Call { request, caller } in calls.drain(..) {
            put_call(&mut frames, &request);
            waiting.borrow_mut().push_back(caller);
        }
        send(&mut output, &frames).await?;
        frames.clear();
    }
    Ok(())
}

async fn receive_replies(mut input: impl AsyncRead + Unpin, waiting: &Waiting) -> io::Result<()> {
    loop {
        let reply = receive(&mut input).await?;
        let xid = (&reply[..]).get_i32();
        let code = (&reply[12..]).get_i32();
        let outcome = match (xid, code) {
            (CALL_XID, 0) => Ok(()),
            (CALL_XID, _) => Err(Failure::new(Reason::Code(code), "")),
            (_, 0) => continue,
            (AUTH_XID, _) => return Err(io::Error::other("the login was refused")),
            _ => return Err(io::Error::other(format!("`sync` has failed with the code {code}"))),
        };

        let caller = waiting.borrow_mut().pop_front();
        // Ignore the send error: the call has timed out.
        let _ = caller.ok_or_else(|| io::Error::other("a response has no request"))?.send(outcome);
    }
}

async fn send(output: &mut (impl AsyncWrite + Unpin), frames: &[u8]) -> io::Result<()> {
    output.write_all(frames).await?;
    output.flush().await
}

/// Reads a frame of at least [`HEADER_BYTES`].
async fn receive(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = input.read_u32().await? as usize;
    if !(HEADER_BYTES..=REPLY_BYTES_MAX).contains(&length) {
        return Err(io::Error::other("the response is not ZooKeeper's"));
    }
    let mut frame = vec![0; length];
    input.read_exact(&mut frame).await?;
    Ok(frame)
}

fn encode_handshake() -> Vec<u8> {
    // Length, version, last zxid, timeout, session id and password of a new session.
    [44, 0, 0, 0, SESSION_TIMEOUT_MS, 0, 0, 16, 0, 0, 0, 0].map(i32::to_be_bytes).concat()
}

fn encode_login(Credential(credential): &Credential) -> Vec<u8> {
    let mut frame = Vec::new();
    put_request(&mut frame, AUTH_XID, AUTH, |body| {
        // The field `type`, which is always 0.
        body.put_i32(0);
        put_buffer(body, AUTH_SCHEME);
        put_buffer(body, credential.as_bytes());
    });
    frame
}

fn put_call(out: &mut Vec<u8>, Request { operation, key, value }: &Request) {
    let path = format!("/{key}");
    if *operation == Operation::Get {
        put_request(out, SYNC_XID, SYNC, |body| put_buffer(body, path.as_bytes()));
    }
    if *operation == Operation::Put {
        put_request(out, CALL_XID, SET_DATA, |body| {
            put_buffer(body, path.as_bytes());
            put_buffer(body, value);
            body.put_i32(ANY_VERSION);
        });
    } else {
        put_request(out, CALL_XID, GET_DATA, |body| {
            put_buffer(body, path.as_bytes());
            // No watch.
            body.put_u8(0);
        });
    }
}

fn put_request(out: &mut Vec<u8>, xid: i32, opcode: i32, put_body: impl FnOnce(&mut Vec<u8>)) {
    let mut request = Vec::new();
    request.put_i32(xid);
    request.put_i32(opcode);
    put_body(&mut request);
    put_buffer(out, &request);
}

/// Appends bytes with their length, as ZooKeeper encodes frames, strings and values.
fn put_buffer(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_i32(bytes.len() as i32);
    out.put_slice(bytes);
}

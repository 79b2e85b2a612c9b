//! A client of ZooKeeper's protocol, for imports, tests and benchmarks.
//!
//! It never reconnects or repeats a request by itself, and sends no pings.

use crate::common::arguments::Login;
use crate::common::tls;
use bytes::{Bytes, BytesMut};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::time::Duration;
use synod_tls::{Protocol, Stream};
use synod_zookeeper::protocol::{
    AUTH_XID, ConnectRequest, ConnectResponse, EVENT_XID, ErrorCode, Event, Malformed, PING_XID, ReplyHeader,
    Request, Response, SET_WATCHES_XID, Zxid, split_frame,
};
use synod_zookeeper::sasl;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

/// Maximum size of a reply in bytes: a list of millions of children. A larger one is an error.
const REPLY_BYTES_MAX: usize = 256 << 20;
/// Maximum number of events that nobody has taken. A further one is an error.
const EVENTS_MAX: usize = 100_000;
const READ_BYTES: usize = 64 << 10;
/// Wanted timeout of a session, which is the longest that servers grant by default.
const SESSION_TIMEOUT_MS: i32 = 40_000;

/// A server's answer to a request.
pub type Reply = Result<Response, ErrorCode>;

/// A session on one connection. After an error of I/O, only [`Session::handshake`] may be used.
pub struct Session {
    output: WriteHalf<Stream>,
    input: Input,
    granted: ConnectResponse,
    xid: i32,
}

struct Input {
    stream: ReadHalf<Stream>,
    buffer: BytesMut,
    timeout: Duration,
    zxid: Zxid,
    events: Vec<Event>,
}

impl Session {
    /// Opens a new session at `host:port`, or with TLS at `https://host:port`. `timeout` limits each wait.
    ///
    /// # Errors
    /// The endpoint cannot be reached, or has refused the request.
    pub async fn open(endpoint: &str, timeout: Duration) -> io::Result<Session> {
        let session = Session::connect(endpoint, timeout, &ConnectRequest::default()).await?;
        session.ok_or_else(|| io::Error::other("the server has refused a new session"))
    }

    /// Opens or continues a session. Returns `None` if it has ended.
    ///
    /// # Errors
    /// The endpoint cannot be reached, or the handshake has failed.
    pub async fn connect(
        endpoint: &str,
        timeout: Duration,
        handshake: &ConnectRequest,
    ) -> io::Result<Option<Session>> {
        if let Some(path) = chroot(endpoint) {
            let why = format!("the chroot path /{path} is not supported");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        Session::over(within(timeout, tls::connect(endpoint, Protocol::Http1)).await?, timeout, handshake)
            .await
    }

    /// Same as [`Session::connect`], on a connection that is open.
    ///
    /// # Errors
    /// The connection has failed or timed out, or a reply is malformed.
    pub async fn over(
        stream: Stream,
        timeout: Duration,
        handshake: &ConnectRequest,
    ) -> io::Result<Option<Session>> {
        let (stream, mut output) = tokio::io::split(stream);
        let mut input =
            Input { stream, buffer: BytesMut::new(), timeout, zxid: handshake.last_zxid, events: Vec::new() };
        let mut frame = Vec::new();
        ConnectRequest { timeout_ms: SESSION_TIMEOUT_MS, read_only: Some(false), ..handshake.clone() }
            .encode(&mut frame);
        let ((), frame) = tokio::try_join!(send(&mut output, &frame), input.frame())?;
        let granted = ConnectResponse::decode(frame).map_err(foreign)?;
        Ok((granted.timeout_ms > 0).then_some(Session { output, input, granted, xid: 0 }))
    }

    /// Returns the request that continues this session on another connection.
    pub fn handshake(&self) -> ConnectRequest {
        let ConnectResponse { session, password, .. } = self.granted.clone();
        ConnectRequest { last_zxid: self.zxid(), session, password, ..ConnectRequest::default() }
    }

    /// Highest zxid of all replies.
    pub fn zxid(&self) -> Zxid {
        self.input.zxid
    }

    /// Takes the events that came before the last reply.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.input.events)
    }

    /// Sends a request, and returns its reply.
    ///
    /// # Errors
    /// As [`Session::pipeline`].
    pub async fn call(&mut self, request: Request) -> io::Result<Reply> {
        Ok(self.pipeline(&[request]).await?.remove(0))
    }

    /// Sends all requests without waiting, and returns one reply for each.
    ///
    /// # Errors
    /// The connection has failed or timed out, or a reply is malformed.
    pub async fn pipeline(&mut self, requests: &[Request]) -> io::Result<Vec<Reply>> {
        let mut frames = Vec::new();
        let mut xids = Vec::new();
        for request in requests {
            self.xid = self.xid % i32::MAX + 1;
            let xid = match request {
                Request::Ping => PING_XID,
                Request::Auth { .. } => AUTH_XID,
                Request::SetWatches(_) => SET_WATCHES_XID,
                _ => self.xid,
            };
            request.encode(xid, &mut frames);
            xids.push(xid);
        }
        // A server stops reading while its replies are not read.
        let receive = async {
            let mut replies = Vec::new();
            for (request, xid) in requests.iter().zip(xids) {
                replies.push(self.input.reply(xid, request.opcode()).await?);
            }
            Ok(replies)
        };
        Ok(tokio::try_join!(send(&mut self.output, &frames), receive)?.1)
    }

    /// Logs in with SASL DIGEST-MD5. Returns false if the server refuses.
    ///
    /// # Errors
    /// As [`Session::pipeline`].
    pub async fn log_in(&mut self, user: &str, password: &str) -> io::Result<bool> {
        let Ok(Response::Sasl(Some(challenge))) = self.call(Request::Sasl { token: Bytes::new() }).await?
        else {
            return Ok(false);
        };
        let Some(token) = sasl::respond(&challenge, user, password, RandomState::new().hash_one(())) else {
            return Ok(false);
        };
        Ok(matches!(self.call(Request::Sasl { token }).await?, Ok(Response::Sasl(Some(_)))))
    }

    /// Logs in as one of Synod's users, if `login` has one. It uses the scheme `synod`, because `digest` would
    /// leave an unsalted hash of the password in the log.
    ///
    /// # Errors
    /// The password is missing, the connection has failed, or the server has refused the login.
    pub async fn authenticate(&mut self, login: &Login) -> io::Result<()> {
        let Some((name, password)) = login.name_and_password().map_err(io::Error::other)? else {
            return Ok(());
        };
        let request =
            Request::Auth { scheme: "synod".into(), credential: format!("{name}:{password}").into() };
        let why = "the login was refused: correct --user or SYNOD_USER, or omit them for ZooKeeper itself";
        self.call(request).await?.map(drop).map_err(|_| io::Error::new(ErrorKind::PermissionDenied, why))
    }

    pub async fn close(mut self) {
        // Ignore the error: the session then expires.
        let _ = self.call(Request::Close).await;
    }
}

/// Returns the path at the end of a connect string, without its first slash. `None` for the root.
pub fn chroot(address: &str) -> Option<&str> {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    rest.split_once('/').map(|(_, path)| path).filter(|path| !path.is_empty())
}

impl Input {
    async fn reply(&mut self, xid: i32, opcode: i32) -> io::Result<Reply> {
        loop {
            let (header, body) = ReplyHeader::decode(self.frame().await?).map_err(foreign)?;
            if header.xid == EVENT_XID && self.events.len() < EVENTS_MAX {
                self.events.push(Event::decode(body).map_err(foreign)?);
                continue;
            }
            if header.xid != xid {
                let why = format!("the reply to request {xid} has the id {}", header.xid);
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
            self.zxid = self.zxid.max(header.zxid);
            return match header.error {
                ErrorCode::OK => Response::decode(opcode, body).map(Ok).map_err(foreign),
                error => Ok(Err(error)),
            };
        }
    }

    async fn frame(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = split_frame(&mut self.buffer, REPLY_BYTES_MAX).map_err(foreign)? {
                return Ok(frame);
            }
            self.buffer.reserve(READ_BYTES);
            if within(self.timeout, self.stream.read_buf(&mut self.buffer)).await? == 0 {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server has closed the connection"));
            }
        }
    }
}

async fn send(output: &mut WriteHalf<Stream>, bytes: &[u8]) -> io::Result<()> {
    output.write_all(bytes).await?;
    output.flush().await
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {timeout:?}"));
    tokio::time::timeout(timeout, work).await.map_err(late)?
}

fn foreign(why: Malformed) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

//! Client of etcd's v3 API: gRPC calls over `h2`, tried at one endpoint after the other.

mod stream;

pub use stream::Watching;

use super::http::{authority, is_secure};
use super::tls;
use crate::arguments::{Cluster, Login};
use crate::failure::Failure;
use crate::runtime::block_on;
use bytes::{Buf, Bytes, BytesMut};
use h2::Ping;
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use percent_encoding::percent_decode;
use prost::{DecodeError, Message};
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use synod_etcd::{Code, Refusal};
use synod_server::tls::{Protocol, refusal};
use tokio::time::{Instant, timeout_at};

/// Maximum size of an answer in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Flow-control windows for answers in bytes: per call, and per connection. The defaults of HTTP/2 would slow
/// down a client of many watchers.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Error of a call.
#[derive(Debug)]
pub enum CallError {
    /// No endpoint received the request, so it had no effect. Lists each endpoint with its error.
    Unreachable(Vec<(String, String)>),
    /// A member answered with a gRPC error.
    Refused {
        /// The gRPC status code.
        code: u32,
        /// The gRPC status message.
        message: String,
    },
    /// A write was sent, and it is unknown whether it was or will be carried out.
    Unknown(String),
}

impl CallError {
    /// Creates the error of a command that was refused. Names the options if it needs a user.
    pub fn refused(code: u32, mut message: String) -> CallError {
        if message == Refusal::USER_EMPTY.message {
            message.push_str(": set --user or SYNOD_USER");
        }
        CallError::Refused { code, message }
    }
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallError::Refused { code, message } => write!(f, "{message} (gRPC code {code})"),
            CallError::Unknown(why) => super::write_unknown(f, why),
            CallError::Unreachable(tried) => super::write_unreachable(f, tried),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        match error {
            CallError::Refused { code, .. } if code != UNAVAILABLE => Failure::No(error.to_string()),
            // No member can serve the call: it is unreachable, has no leader or no quorum, or timed out.
            _ => Failure::Unreachable(error.to_string()),
        }
    }
}

/// gRPC status `UNAVAILABLE`: another endpoint may be able to serve the call.
pub const UNAVAILABLE: u32 = 14;

/// Methods that change nothing, so that they can be repeated after an unknown outcome.
const READS: [&str; 4] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Cluster/MemberList",
    AUTHENTICATE,
];
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// Parts of `UNAVAILABLE` messages after which a request may still be carried out. After all others it had no
/// effect.
const OUTCOME_UNKNOWN: [&str; 3] = ["timed out", "server stopped", "leader changed"];

/// Makes a call with the endpoints, the timeout and the user of a command, see [`call`].
pub fn call_from<Request: Message, Answer: Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    block_on(call_by(&cluster.login, cluster.endpoints(), cluster.timeout, method, request))
}

/// Same as [`call`], as the user of a command.
pub async fn call_by<Request: Message, Answer: Message + Default>(
    login: &Login,
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    let token = authenticate(login, endpoints, timeout).await?;
    call_as(token.as_ref(), endpoints, timeout, method, request).await
}

/// Same as [`call_by`], for a call that must work without a quorum, which a login needs.
pub async fn call_without_quorum<Request: Message, Answer: Message + Default>(
    login: &Login,
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    let password = login.basic().map_err(invalid_login)?.and_then(|value| value.try_into().ok());
    match call_as(password.as_ref(), endpoints, timeout, method, request).await {
        // etcd accepts only tokens.
        Err(CallError::Refused { message, .. }) if message == Refusal::INVALID_TOKEN.message => {
            call_by(login, endpoints, timeout, method, request).await
        }
        answer => answer,
    }
}

fn invalid_login(message: String) -> CallError {
    CallError::Refused { code: Code::InvalidArgument.number().into(), message }
}

/// Returns a token for the user of a command. `None`: it has no user, or permissions are not checked.
pub async fn authenticate(
    login: &Login,
    endpoints: &[String],
    timeout: Duration,
) -> Result<Option<HeaderValue>, CallError> {
    let Some((name, password)) = login.name_and_password().map_err(invalid_login)? else { return Ok(None) };
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let answer: Result<AuthenticateResponse, CallError> =
        call(endpoints, timeout, AUTHENTICATE, &request).await;
    match answer {
        Ok(answer) => Ok(HeaderValue::from_str(&answer.token).ok()),
        Err(CallError::Refused { message, .. }) if message == Refusal::AUTH_NOT_ENABLED.message => Ok(None),
        Err(error) => Err(error),
    }
}

/// Calls `method`, such as `/etcdserverpb.KV/Put`, on the first endpoint that can serve it. `timeout` limits
/// each attempt. A write goes to the next endpoint only if it certainly had no effect.
pub async fn call<Request: Message, Answer: Message + Default>(
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    call_as(None, endpoints, timeout, method, request).await
}

/// Same as [`call`], with the token of a user.
pub async fn call_as<Request: Message, Answer: Message + Default>(
    token: Option<&HeaderValue>,
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    let mut answer = None;
    let mut decode = |bytes: Bytes| -> Result<(), DecodeError> {
        answer = Some(Answer::decode(bytes)?);
        Ok(())
    };
    call_encoded(token, endpoints, timeout, method, frame(request), &mut decode).await?;
    Ok(answer.expect("a successful call has an answer"))
}

/// Same as [`call_as`], without the types of the messages. `request` has gRPC's length prefix.
async fn call_encoded(
    token: Option<&HeaderValue>,
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: Bytes,
    decode: &mut (dyn FnMut(Bytes) -> Result<(), DecodeError> + Send),
) -> Result<(), CallError> {
    let is_read = READS.contains(&method);
    let mut tried = Vec::new();
    let mut refused = None;
    for endpoint in endpoints {
        let until = Instant::now() + timeout;
        let mut connection = match timeout_at(until, Connection::open(endpoint)).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(why)) => {
                tried.push((endpoint.clone(), refusal(&*why).unwrap_or_else(|| why.to_string())));
                continue;
            }
            Err(_) => {
                tried.push((endpoint.clone(), format!("no connection within {timeout:?}")));
                continue;
            }
        };
        connection.token = token.cloned();
        let why = match timeout_at(until, connection.call_encoded(method, request.clone())).await {
            Ok(Ok(Ok(answer))) => match decode(answer) {
                Ok(()) => return Ok(()),
                Err(error) => error.to_string(),
            },
            Ok(Ok(Err((code, message)))) if code != UNAVAILABLE => {
                return Err(CallError::refused(code, message));
            }
            Ok(Ok(Err((code, message)))) => {
                if is_read || !OUTCOME_UNKNOWN.iter().any(|part| message.contains(part)) {
                    refused = Some(CallError::Refused { code, message });
                    continue;
                }
                message
            }
            Ok(Err(why)) => match refusal(&*why) {
                Some(refused) => {
                    tried.push((endpoint.clone(), refused));
                    continue;
                }
                None => why.to_string(),
            },
            Err(_) => format!("no answer within {timeout:?}"),
        };
        if !is_read {
            return Err(CallError::Unknown(format!("{endpoint}: {why}")));
        }
        tried.push((endpoint.clone(), why));
    }
    Err(refused.unwrap_or(CallError::Unreachable(tried)))
}

/// A gRPC status code other than 0, and its text.
pub type Status = (u32, String);
/// Reason for a missing answer.
pub type NoAnswer = Box<dyn std::error::Error>;

/// A connection to one member, for any number of calls. Dropping it cancels the calls in progress.
pub struct Connection {
    /// URL of the member, without a path.
    url: String,
    requests: h2::client::SendRequest<Bytes>,
    driver: tokio::task::JoinHandle<Result<(), h2::Error>>,
    /// Token of the user who makes the calls.
    pub token: Option<HeaderValue>,
}

impl Connection {
    /// Connects without sending a call, and waits until the server has answered.
    ///
    /// A member that has not started closes the connection instead, and certainly receives no call then.
    pub async fn open(endpoint: &str) -> Result<Connection, NoAnswer> {
        let stream = tls::connect(endpoint, Protocol::Http2).await?;
        let (requests, mut connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(stream)
            .await?;
        let scheme = if is_secure(endpoint) { "https" } else { "http" };
        let url = format!("{scheme}://{}", authority(endpoint));
        let mut ping = connection.ping_pong().expect("nothing else has taken it");
        let mut opened = Connection { url, requests, driver: tokio::spawn(connection), token: None };
        if let Err(error) = ping.ping(Ping::opaque()).await {
            // The task of the connection knows the reason, such as a refused certificate.
            (&mut opened.driver).await??;
            return Err(error.into());
        }
        Ok(opened)
    }

    /// Returns the headers of a call.
    fn head(&self, method: &str) -> http::Result<http::Request<()>> {
        let mut head = http::Request::post(format!("{}{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        head.headers_mut().extend(self.token.clone().map(|token| (AUTHORIZATION, token)));
        Ok(head)
    }

    /// Makes a unary call. Returns the answer, or the status with which it was refused. After an error it is
    /// unknown whether the request was carried out.
    pub async fn call<Request: Message, Answer: Message + Default>(
        &mut self,
        method: &str,
        request: &Request,
    ) -> Result<Result<Answer, Status>, NoAnswer> {
        Ok(match self.call_encoded(method, frame(request)).await? {
            Ok(answer) => Ok(Answer::decode(answer)?),
            Err(status) => Err(status),
        })
    }

    /// Same as [`Connection::call`], without the types of the messages. `request` has gRPC's length prefix,
    /// and the answer does not.
    async fn call_encoded(
        &mut self,
        method: &str,
        request: Bytes,
    ) -> Result<Result<Bytes, Status>, NoAnswer> {
        let (head, mut body) = self.send(method, request).await?.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            bytes.extend_from_slice(&chunk);
            if bytes.len() > ANSWER_BYTES_MAX {
                return Err(format!("the answer is larger than {ANSWER_BYTES_MAX} bytes").into());
            }
        }
        let trailers = body.trailers().await?;
        match status(trailers.as_ref().unwrap_or(&head.headers)) {
            Some((0, _)) => Ok(Ok(unframe(bytes.freeze())?)),
            Some(status) => Ok(Err(status)),
            None => Err(format!("not a gRPC answer (HTTP status {})", head.status).into()),
        }
    }

    /// Sends a request with gRPC's length prefix, and waits for the headers of the response.
    async fn send(
        &mut self,
        method: &str,
        request: Bytes,
    ) -> Result<http::Response<h2::RecvStream>, NoAnswer> {
        let head = self.head(method)?;
        std::future::poll_fn(|context| self.requests.poll_ready(context)).await?;
        let (response, mut body) = self.requests.send_request(head, false)?;
        body.send_data(request, true)?;
        Ok(response.await?)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Returns the gRPC status in the headers or trailers of an answer. `None` if there is none.
fn status(headers: &HeaderMap) -> Option<Status> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
    Some((code, error_text(headers)))
}

/// Adds gRPC's length prefix: a compression flag and four bytes of length.
fn frame(message: &impl Message) -> Bytes {
    let mut bytes = vec![0; 5];
    message.encode(&mut bytes).expect("a vector grows as needed");
    let length = u32::try_from(bytes.len() - 5).expect("requests are small").to_be_bytes();
    bytes[1..5].copy_from_slice(&length);
    bytes.into()
}

fn unframe(mut bytes: Bytes) -> Result<Bytes, NoAnswer> {
    if bytes.len() < 5 || bytes[0] != 0 {
        return Err("a gRPC answer without an uncompressed message".into());
    }
    bytes.advance(1);
    let length = bytes.get_u32() as usize;
    if bytes.len() < length {
        return Err("a truncated gRPC answer".into());
    }
    Ok(bytes.slice(..length))
}

/// Returns the text of an error. If the message is etcd's, Synod's explanation follows.
fn error_text(headers: &HeaderMap) -> String {
    let text = |name: &str| {
        let value = headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        percent_decode(value).decode_utf8_lossy().into_owned()
    };
    let (message, reason) = (text("grpc-message"), text("synod-reason"));
    if reason.is_empty() { message } else { format!("{message}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::TcpListener;
    use synod_etcd::proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};

    /// Returns an endpoint that accepts calls, and never answers them.
    fn silent() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    block_on(async {
                        stream.set_nonblocking(true).expect("a socket");
                        let stream = tokio::net::TcpStream::from_std(stream).expect("a socket");
                        let mut connection = h2::server::handshake(stream).await.expect("HTTP/2");
                        let mut calls = Vec::new();
                        while let Some(Ok(call)) = connection.accept().await {
                            calls.push(call);
                        }
                    });
                });
            }
        });
        address
    }

    /// Returns an endpoint that closes each connection after the first bytes, like a member that has not
    /// started.
    fn waiting() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|mut stream| drop(stream.read(&mut [0; 4096])));
        });
        address
    }

    #[test]
    fn a_write_without_an_answer_is_not_sent_to_another_member_and_a_read_is() {
        let (closed, waiting, first, second) = ("127.0.0.1:1".to_owned(), waiting(), silent(), silent());
        let endpoints = [closed, waiting, first.clone(), second.clone()];
        let timeout = Duration::from_millis(500);
        let put: Result<PutResponse, _> =
            block_on(call(&endpoints, timeout, "/etcdserverpb.KV/Put", &PutRequest::default()));
        let error = put.expect_err("nobody answers");
        assert!(matches!(&error, CallError::Unknown(why) if why.starts_with(&first)), "{error:?}");
        let range: Result<RangeResponse, _> =
            block_on(call(&endpoints, timeout, "/etcdserverpb.KV/Range", &RangeRequest::default()));
        let error = range.expect_err("nobody answers");
        assert!(matches!(&error, CallError::Unreachable(tried) if tried.len() == 4), "{error:?}");
    }

    #[test]
    fn a_grpc_message_is_decoded() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-message", HeaderValue::from_static("no%20leader%3A n2 100%"));
        assert_eq!(error_text(&headers), "no leader: n2 100%");
    }

    #[test]
    fn an_answer_cut_short_is_an_error() {
        assert!(unframe(Bytes::from_static(&[0, 0, 0, 0, 9, 1])).is_err());
        assert!(unframe(Bytes::from_static(&[1, 0, 0, 0, 0])).is_err());
        assert_eq!(
            unframe(Bytes::from_static(&[0, 0, 0, 0, 1, 7])).expect("whole"),
            Bytes::from_static(&[7])
        );
    }
}

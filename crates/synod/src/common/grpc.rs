//! Client of etcd's v3 API: gRPC calls, tried at one endpoint after the other.

pub use synod_http_client::grpc::{Answers, Connection, NoAnswer, Status};

use super::http::{authority, is_secure};
use super::tls;
use crate::common::arguments::{Cluster, Login, PasswordError};
use crate::common::failure::Failure;
use crate::common::runtime::block_on;
use http::header::HeaderValue;
use prost::Message;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use synod_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use synod_etcd::{Code, Refusal};
use synod_http_client::grpc::{Limits, Requests};
use synod_http_client::tcp::servers_of;
use synod_tls::{Protocol, refusal};
use tokio::time::{Instant, timeout_at};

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
            CallError::Unknown(why) => f.write_str(&super::unknown_message(why)),
            CallError::Unreachable(tried) => {
                f.write_str(&super::unreachable_message(tried.iter().map(|(endpoint, why)| (endpoint, why))))
            }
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

/// The endpoints that a call tries: those of the command, until one refers it to the first group.
#[derive(Clone, Debug)]
pub struct Targets {
    endpoints: Vec<String>,
    attempts: usize,
    /// Number of additional attempts at the current endpoint.
    repeats: usize,
    /// True after a referral. The first group never refers a client, so a second one is an error.
    is_referred: bool,
}

impl Targets {
    /// Begins with the endpoints of a command.
    pub fn new(endpoints: &[String]) -> Targets {
        Targets { endpoints: endpoints.to_vec(), attempts: 0, repeats: 0, is_referred: false }
    }

    /// Returns all current endpoints.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the next endpoint, or `None` once all were tried. A name is tried once for each server.
    pub async fn next(&mut self) -> Option<String> {
        if let Some(failed) = self.attempts.checked_sub(1).map(|last| &self.endpoints[last]) {
            self.repeats += 1;
            if self.repeats < servers_of(super::http::authority(failed)).await {
                return Some(failed.clone());
            }
        }
        self.repeats = 0;
        self.next_untried()
    }

    fn next_untried(&mut self) -> Option<String> {
        let endpoint = self.endpoints.get(self.attempts)?.clone();
        self.attempts += 1;
        Some(endpoint)
    }

    /// Switches to the first group and returns true, if `message` is a referral from the member at `from`.
    /// Never switches from TLS to plain text, because the next call carries the user's credentials.
    pub fn follow(&mut self, from: &str, message: &str) -> bool {
        let named = Refusal::referral(message).into_iter().flatten();
        let endpoints: Vec<String> =
            named.filter(|to| is_secure(to) || !is_secure(from)).map(super::http::endpoint).collect();
        if self.is_referred || endpoints.is_empty() {
            return false;
        }
        *self = Targets { endpoints, attempts: 0, repeats: 0, is_referred: true };
        true
    }
}

/// Makes a call with the endpoints, the timeout and the user of a command, see [`call`].
///
/// # Errors
/// See [`CallError`], which tells if the call may have been applied.
pub fn call_from<Request: Message, Answer: Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    block_on(call_by(&cluster.login, cluster.endpoints(), cluster.timeout, method, request))
}

/// Same as [`call`], as the user of a command.
///
/// # Errors
/// See [`CallError`], which tells if the call may have been applied.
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
///
/// # Errors
/// See [`CallError`], which tells if the call may have been applied.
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

fn invalid_login(error: PasswordError) -> CallError {
    CallError::Refused { code: Code::InvalidArgument.number().into(), message: error.to_string() }
}

/// Returns a token for the user of a command. `None`: it has no user, or permissions are not checked.
///
/// # Errors
/// The password is missing or wrong, or no endpoint has responded.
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
///
/// # Errors
/// See [`CallError`], which tells if the call may have been applied.
pub async fn call<Request: Message, Answer: Message + Default>(
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    call_as(None, endpoints, timeout, method, request).await
}

/// Same as [`call`], with the token of a user.
///
/// # Errors
/// See [`CallError`], which tells if the call may have been applied.
pub async fn call_as<Request: Message, Answer: Message + Default>(
    token: Option<&HeaderValue>,
    endpoints: &[String],
    timeout: Duration,
    method: &str,
    request: &Request,
) -> Result<Answer, CallError> {
    let is_read = READS.contains(&method);
    let mut tried = Vec::new();
    let mut refused = None;
    let mut targets = Targets::new(endpoints);
    while let Some(endpoint) = &targets.next().await {
        let until = Instant::now() + timeout;
        let mut connection = match timeout_at(until, connect(endpoint)).await {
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
        let why = match timeout_at(until, connection.call(method, request)).await {
            Ok(Ok(Ok(answer))) => return Ok(answer),
            Ok(Ok(Err((_, message)))) if targets.follow(endpoint, &message) => {
                refused = None;
                tried.push((endpoint.clone(), message));
                continue;
            }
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

/// Connects to an endpoint without sending a call, and waits until the server has answered.
///
/// A member that has not started closes the connection instead, and certainly receives no call then.
///
/// # Errors
/// The endpoint cannot be reached, or the handshake has failed.
pub async fn connect(endpoint: &str) -> Result<Connection, NoAnswer> {
    let stream = tls::connect(endpoint, Protocol::Http2).await?;
    let scheme = if is_secure(endpoint) { "https" } else { "http" };
    let mut connection = Connection::new(
        stream,
        format!("{scheme}://{}", authority(endpoint)),
        Limits { message_max: synod_etcd::MESSAGE_BYTES_MAX, ..Limits::default() },
    )
    .await?;
    connection.ping().await?;
    Ok(connection)
}

/// A watch at one member. Dropping it closes its connection.
pub struct Watching {
    /// The responses.
    pub answers: Answers,
    requests: Requests,
    _connection: Connection,
}

impl Watching {
    /// Connects to a member, as the user of this token, and creates the watcher.
    ///
    /// # Errors
    /// The endpoint cannot be reached, or has refused the request.
    pub async fn open(
        endpoint: &str,
        token: Option<HeaderValue>,
        request: &WatchCreateRequest,
    ) -> Result<Watching, NoAnswer> {
        let mut connection = connect(endpoint).await?;
        connection.token = token;
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) };
        let (requests, answers) = connection.exchange("/etcdserverpb.Watch/Watch", &[request]).await?;
        Ok(Watching { answers, requests, _connection: connection })
    }

    /// Requests a response without events, whose revision says how far the watcher has come.
    ///
    /// # Errors
    /// The stream has been closed.
    pub fn request_progress(&mut self) -> Result<(), NoAnswer> {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest::default()));
        self.requests.send(&WatchRequest { request_union })
    }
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
    fn a_referral_is_followed_once_and_never_from_tls_to_plain_text() {
        let referral = |to: &str| Refusal::other_group(&[to.to_owned()]).message;
        let mut targets = Targets::new(&["https://a:1".to_owned()]);
        assert!(!targets.follow("https://a:1", &referral("http://b:1")));
        assert!(!targets.follow("https://a:1", &format!("no key {}", referral("https://b:1"))));
        assert!(targets.follow("https://a:1", &referral("https://b:1")));
        assert_eq!(targets.next_untried().as_deref(), Some("https://b:1"));
        assert!(!targets.follow("https://b:1", &referral("https://a:1")));
        assert_eq!(targets.next_untried(), None);
    }

    #[test]
    fn a_write_without_an_answer_is_not_sent_to_another_member_and_a_read_is() {
        let closed = "127.0.0.1:1".to_owned();
        let waiting = waiting();
        let first = silent();
        let second = silent();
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
}

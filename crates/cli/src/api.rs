//! Client of the members' HTTP API.
//!
//! It keeps its connection and sends one request at a time. After a failure it tries another member, and it
//! follows redirects to the leader. The error of a failed call says whether the request may have had an
//! effect.

use super::http::{HttpClient, NoAnswer, endpoint, is_secure, redirect};
use super::tls;
use crate::arguments::Cluster;
use crate::failure::Failure;
use crate::runtime::block_on;
use http::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant, SystemTime};

/// Reason of an attempt that ended before there was a connection.
const NO_CONNECTION: &str = "no connection before the timeout";
/// Pause after every member was tried once.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of redirects in a row. After that the client asks its next endpoint.
const REDIRECTS_MAX: u32 = 3;

/// Pause between redirects. The members need time to agree on a leader.
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);

/// Pause between the attempts of [`insist`].
const AGAIN: Duration = Duration::from_millis(50);

/// Error codes of requests that had no effect, and that may succeed at another member or later.
const NOTHING_DONE: [&str; 10] = [
    "group-unavailable",
    "wrong-clock",
    "no-leader",
    "no-leader-address",
    "not-leader",
    "busy",
    "behind",
    "not-started",
    "joining",
    "damaged",
];

/// Statuses of requests that may or may not have been carried out, unless the code is in [`NOTHING_DONE`].
const OUTCOME_UNKNOWN: [StatusCode; 2] = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];

/// Error of a call.
#[derive(Debug)]
pub enum CallError {
    /// A member answered with an error. If the status is 400 to 499, the request had no effect.
    Refused {
        /// HTTP status code.
        status: u16,
        /// Error code for programs; empty if the answer had none.
        code: String,
        /// Error message: what happened and what to do.
        message: String,
    },
    /// No member accepted the request in time, so it had no effect. Lists each endpoint with its error.
    Unreachable(Vec<(String, String)>),
    /// The request was sent, and it is unknown whether it was or will be carried out.
    Unknown(String),
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallError::Refused { message, .. } => f.write_str(message),
            CallError::Unknown(why) => super::write_unknown(f, why),
            CallError::Unreachable(tried) => super::write_unreachable(f, tried),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        let text = error.to_string();
        match error {
            CallError::Refused { status: 400..=499, .. } => Failure::No(text),
            _ => Failure::Unreachable(text),
        }
    }
}

/// Outcome of one attempt.
enum Attempt {
    Answer(StatusCode, Value),
    /// Redirect to the leader at this address.
    Elsewhere(String),
    /// The request had no effect, and may succeed at another member or later.
    NotDone(String),
    Unknown(String),
}

/// A client's session with a cluster.
pub struct Session {
    endpoints: Vec<String>,
    /// Counter that selects the next endpoint.
    turns: usize,
    /// Client of the member that receives the next call.
    client: HttpClient,
    timeout: Duration,
    /// Session token of the store. It is sent with every call.
    token: Option<String>,
    /// Name and password of the user, as the header `Authorization`.
    authorization: Option<String>,
    /// Idempotency key of the call in progress.
    key: Option<String>,
    /// Sequencer on which all calls depend.
    sequencer: Option<String>,
}

impl Session {
    /// Creates a session; the first call connects. `number` selects the first member, so that clients are
    /// spread over the members. `timeout` limits each call.
    pub fn new(endpoints: &[String], number: usize, timeout: Duration) -> Session {
        let endpoints: Vec<String> = endpoints.iter().map(|address| endpoint(address)).collect();
        let target = endpoints.get(number % endpoints.len().max(1)).map_or("", String::as_str);
        let client = client_of(target);
        Session {
            endpoints,
            turns: number,
            client,
            timeout,
            token: None,
            authorization: None,
            key: None,
            sequencer: None,
        }
    }

    /// Creates a session with the endpoints, the timeout and the user of a command.
    pub fn of(cluster: &Cluster) -> Result<Session, CallError> {
        let invalid = |message| CallError::Refused { status: 400, code: String::new(), message };
        let authorization = cluster.login.basic().map_err(|error| invalid(error.to_string()))?;
        Ok(Session { authorization, ..Session::new(cluster.endpoints(), 0, cluster.timeout) })
    }

    /// Creates a session with the same user and timeout, for one member.
    pub fn at(&self, endpoint: &str) -> Session {
        let authorization = self.authorization.clone();
        Session { authorization, ..Session::new(&[endpoint.to_owned()], 0, self.timeout) }
    }

    /// Sets the session token for all later calls.
    pub fn show(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Sets the sequencer on which all later calls depend.
    pub fn set_sequencer(&mut self, sequencer: Option<String>) {
        self.sequencer = sequencer;
    }

    /// Sets the timeout of all later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Closes the connection. The next call goes to the same member.
    pub fn reconnect(&mut self) {
        self.client = client_of(self.target());
    }

    /// Sends the next call to the next member.
    pub fn switch_member(&mut self) {
        self.turns += 1;
        if let Some(next) = self.endpoints.get(self.turns % self.endpoints.len().max(1)) {
            self.client = client_of(next);
        }
    }

    /// Address of the member that receives the next call.
    pub fn target(&self) -> &str {
        self.client.address()
    }

    /// Sends a GET request.
    pub async fn read(&mut self, path: &str) -> Result<Value, CallError> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a request and retries it until it is answered or the timeout expires. After an unknown outcome,
    /// only GET requests are retried.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CallError> {
        self.key = None;
        self.repeat(method, path, body, &mut None).await
    }

    /// Sends a change with an idempotency key, and retries it after unknown outcomes too. It takes effect at
    /// most once. See [`new_key`].
    pub async fn call_once(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        key: &str,
    ) -> Result<Value, CallError> {
        let mut unknown = None;
        self.key = Some(key.to_owned());
        match (self.repeat(method, path, body, &mut unknown).await, unknown) {
            // These say nothing about the earlier attempt.
            (
                Err(CallError::Unreachable(_) | CallError::Refused { status: 401 | 403 | 429 | 500.., .. }),
                Some(why),
            ) => Err(CallError::Unknown(format!("{why}; the idempotency key was {key}"))),
            (result, _) => result,
        }
    }

    /// Makes the attempts of a call. Sets `unknown` to the reason of one whose outcome is unknown.
    async fn repeat(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        unknown: &mut Option<String>,
    ) -> Result<Value, CallError> {
        let until = Instant::now() + self.timeout;
        let mut tried: Vec<(String, String)> = Vec::new();
        let mut redirects = 0;
        loop {
            let why = match self.attempt(&method, path, body, until).await {
                Attempt::Answer(status, answer) if status.is_success() => return Ok(answer),
                Attempt::Answer(status, answer) => {
                    let (code, message) = told(&answer);
                    return Err(CallError::Refused { status: status.as_u16(), code, message });
                }
                Attempt::Unknown(why) if self.key.is_some() => unknown.insert(why).clone(),
                Attempt::Unknown(why) if method != Method::GET => {
                    // The timeout may have cut off the repetition of a slow refusal.
                    let earlier =
                        tried.last().map(|(endpoint, why)| format!("; before that, {endpoint}: {why}"));
                    return Err(CallError::Unknown(format!("{why}{}", earlier.unwrap_or_default())));
                }
                Attempt::Elsewhere(leader) if leader == self.target() => {
                    "it redirects to itself: its cluster has no leader yet".to_owned()
                }
                Attempt::Elsewhere(leader) if is_secure(self.target()) && !is_secure(&leader) => {
                    format!("it redirects to {leader}, which is not encrypted")
                }
                Attempt::Elsewhere(leader) if redirects < REDIRECTS_MAX && Instant::now() < until => {
                    if redirects > 0 {
                        tokio::time::sleep(REDIRECT_PAUSE).await;
                    }
                    redirects += 1;
                    self.client = client_of(&leader);
                    continue;
                }
                Attempt::Elsewhere(leader) => format!("it redirects to {leader}, which does not lead"),
                Attempt::NotDone(why) | Attempt::Unknown(why) => why,
            };
            match tried.iter_mut().find(|(endpoint, _)| endpoint == self.target()) {
                // The last attempt ends with the time, which does not say why the earlier ones failed.
                Some(_) if why == NO_CONNECTION => {}
                Some((_, last)) => *last = why,
                None => tried.push((self.target().to_owned(), why)),
            }
            if Instant::now() >= until {
                return Err(CallError::Unreachable(tried));
            }
            redirects = 0;
            self.turn(until).await;
        }
    }

    /// Switches to the next member. Pauses after each round.
    async fn turn(&mut self, until: Instant) {
        self.switch_member();
        if self.turns.is_multiple_of(self.endpoints.len().max(1)) {
            let _ = tokio::time::timeout_at(until.into(), tokio::time::sleep(ROUND_PAUSE)).await;
        }
    }

    async fn attempt(
        &mut self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
        until: Instant,
    ) -> Attempt {
        match tokio::time::timeout_at(until.into(), self.client.connect()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Attempt::NotDone(error.to_string()),
            Err(_) => return Attempt::NotDone(NO_CONNECTION.into()),
        }
        let headers = [
            ("synod-session", &self.token),
            ("authorization", &self.authorization),
            ("idempotency-key", &self.key),
            ("synod-sequencer", &self.sequencer),
        ];
        let headers: Vec<_> =
            headers.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))).collect();
        let body = body.map(Value::to_string).unwrap_or_default();
        let asked = self.client.ask(method, path, &headers, body);
        let answer = match tokio::time::timeout_at(until.into(), asked).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(NoAnswer::NotSent(why))) => return Attempt::NotDone(why),
            Ok(Err(NoAnswer::Lost(why))) => return Attempt::Unknown(why),
            Err(_) => {
                return Attempt::Unknown(format!("no answer from {} before the timeout", self.target()));
            }
        };
        if answer.status == StatusCode::TEMPORARY_REDIRECT {
            return match redirect(&answer) {
                Some(leader) => Attempt::Elsewhere(leader),
                None => Attempt::NotDone("it is not the leader, and does not know the leader".into()),
            };
        }
        let said = serde_json::from_slice(&answer.body)
            .unwrap_or_else(|_| String::from_utf8_lossy(&answer.body).trim().to_owned().into());
        match told(&said) {
            // These codes say that the request had no effect.
            (code, why) if NOTHING_DONE.contains(&code.as_str()) => Attempt::NotDone(why),
            (_, why) if OUTCOME_UNKNOWN.contains(&answer.status) => Attempt::Unknown(why),
            _ => Attempt::Answer(answer.status, said),
        }
    }
}

/// Creates a client of a member, with the TLS options of this command.
pub fn client_of(endpoint: &str) -> HttpClient {
    match is_secure(endpoint) {
        true => HttpClient::new(endpoint).with_tls(tls::client()),
        false => HttpClient::new(endpoint),
    }
}

/// Sends one request of a command. `path` is, for example, `/v1/sagas`.
pub fn call(cluster: &Cluster, method: Method, path: &str, body: Option<&Value>) -> Result<Value, CallError> {
    block_on(Session::of(cluster)?.call(method, path, body))
}

/// Sends one POST request of a command with an idempotency key: `key`, or else a new one.
pub fn post_once(cluster: &Cluster, path: &str, body: &Value, key: Option<&str>) -> Result<Value, CallError> {
    let key = key.map_or_else(new_key, str::to_owned);
    block_on(Session::of(cluster)?.call_once(Method::POST, path, Some(body), &key))
}

/// Returns a random idempotency key.
pub fn new_key() -> String {
    // The standard library seeds each hasher from the operating system.
    let random = || RandomState::new().hash_one(SystemTime::now());
    format!("{:016x}{:016x}", random(), random())
}

/// Repeats an idempotent request until it succeeds, is refused with a status from 400 to 499, or the time is
/// up.
pub async fn insist(
    until: Instant,
    mut attempt: impl AsyncFnMut() -> Result<Value, CallError>,
) -> Result<Value, CallError> {
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(CallError::Refused { status, code, message }) if (400..500).contains(&status) => {
                return Err(CallError::Refused { status, code, message });
            }
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    }
}

/// Percent-encodes a name as a path segment.
pub fn segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Returns the code and message of an error. Any other answer gives an empty code and its whole text.
fn told(answer: &Value) -> (String, String) {
    let error = &answer["error"];
    match (error["code"].as_str(), error["message"].as_str()) {
        (code, Some(message)) => (code.unwrap_or_default().into(), message.into()),
        _ => (String::new(), answer.as_str().map_or_else(|| answer.to_string(), String::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// A member that sends these answers, one per connection, and then stops.
    fn member(listener: TcpListener, answers: Vec<String>) -> std::thread::JoinHandle<Vec<String>> {
        std::thread::spawn(move || {
            let answer = |answer: String| {
                let (mut stream, _) = listener.accept().expect("a client");
                let mut request = [0; 4096];
                let length = stream.read(&mut request).expect("a request");
                stream.write_all(answer.as_bytes()).expect("answered");
                String::from_utf8_lossy(&request[..length]).into_owned()
            };
            answers.into_iter().map(answer).collect()
        })
    }

    fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        (listener, address)
    }

    fn response(status: &str, more: &str, body: &str) -> String {
        format!(
            "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n{more}\r\n{body}",
            body.len()
        )
    }

    #[test]
    fn a_call_follows_the_redirect_to_the_leader_and_stays_there() {
        let (follower, one) = listen();
        let (leader, two) = listen();
        let location = format!("location: http://{two}/v1/sagas\r\n");
        let follower = member(follower, vec![response("307 Temporary Redirect", &location, "")]);
        let leader = member(leader, vec![response("201 Created", "", r#"{"saga":"s1"}"#)]);
        let mut session = Session::new(&[format!("http://{one}")], 0, Duration::from_secs(10));
        let answer =
            block_on(session.call(Method::POST, "/v1/sagas", Some(&serde_json::json!({"name": "t"}))));
        assert_eq!(answer.expect("an answer")["saga"], "s1");
        assert_eq!(session.target(), two);
        assert!(follower.join().expect("it ends")[0].starts_with("POST /v1/sagas HTTP/1.1"));
        assert!(leader.join().expect("it ends")[0].ends_with(r#"{"name":"t"}"#));
    }

    #[test]
    fn members_that_redirect_to_each_other_are_not_asked_without_a_pause() {
        let (first, one) = listen();
        let (second, two) = listen();
        let redirect = |to: &str| {
            let location = format!("location: http://{to}/v1/sagas\r\n");
            response("307 Temporary Redirect", &location, "")
        };
        let to_one = redirect(&one);
        let to_two = redirect(&two);
        let asked = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        for (listener, answer) in [(first, to_two), (second, to_one)] {
            let asked = std::sync::Arc::clone(&asked);
            std::thread::spawn(move || {
                for mut stream in listener.incoming().flatten() {
                    let _ = stream.read(&mut [0; 4096]);
                    let _ = stream.write_all(answer.as_bytes());
                    asked.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                }
            });
        }
        let mut session = Session::new(&[one, two], 0, Duration::from_secs(1));
        let error = block_on(session.call(Method::POST, "/v1/sagas", None)).expect_err("no leader");
        // On a busy machine, the time can end during a request.
        let expected = ["which does not lead", "The outcome is unknown"];
        assert!(expected.iter().any(|text| error.to_string().contains(text)), "{error}");
        // Two rounds of four requests take at least 130 ms.
        let asked = asked.load(std::sync::atomic::Ordering::SeqCst);
        assert!((4..=100).contains(&asked), "{asked} requests in a second");
    }

    #[test]
    fn a_member_that_is_gone_or_knows_no_leader_is_passed_over() {
        let (gone, one) = listen();
        let (lost, two) = listen();
        let (well, three) = listen();
        drop(gone);
        let no_leader = r#"{"error":{"code":"no-leader","message":"no leader is known"}}"#;
        let lost = member(lost, vec![response("503 Service Unavailable", "", no_leader)]);
        let well = member(well, vec![response("200 OK", "", "{}")]);
        let mut session = Session::new(&[one, two, three], 0, Duration::from_secs(10));
        assert!(block_on(session.call(Method::POST, "/v1/transactions", None)).is_ok());
        lost.join().expect("it ends");
        well.join().expect("it ends");
    }

    #[test]
    fn a_read_that_timed_out_at_one_member_is_repeated_at_another() {
        let (slow, one) = listen();
        let (well, two) = listen();
        let body = r#"{"error":{"code":"timeout","message":"the request timed out"}}"#;
        let slow = member(slow, vec![response("504 Gateway Timeout", "", body)]);
        let well = member(well, vec![response("200 OK", "", r#"{"sagas":[]}"#)]);
        let mut session = Session::new(&[one, two], 0, Duration::from_secs(10));
        assert!(block_on(session.read("/v1/sagas")).is_ok());
        slow.join().expect("it ends");
        well.join().expect("it ends");
    }

    #[test]
    fn an_unknown_outcome_names_the_refusal_before_it() {
        let (refuses, one) = listen();
        let (slow, two) = listen();
        let body = r#"{"error":{"code":"group-unavailable","message":"group 3 is silent"}}"#;
        let _refuses = member(refuses, vec![response("503 Service Unavailable", "", body)]);
        let _slow = member(slow, vec![response("504 Gateway Timeout", "", "no answer in time")]);
        let mut session = Session::new(&[one, two], 0, Duration::from_secs(60));
        let error = block_on(session.call(Method::DELETE, "/v1/keyspaces/x", None)).expect_err("no answer");
        assert!(matches!(&error, CallError::Unknown(why) if why.contains("group 3")), "{error:?}");
    }

    #[test]
    fn a_change_that_timed_out_is_unknown() {
        let (slow, one) = listen();
        let slow = member(slow, vec![response("504 Gateway Timeout", "", "no answer in time")]);
        let mut session = Session::new(&[one], 0, Duration::from_secs(10));
        let error = block_on(session.call(Method::POST, "/v1/sagas", None)).expect_err("no answer");
        assert!(matches!(&error, CallError::Unknown(why) if why == "no answer in time"), "{error:?}");
        slow.join().expect("it ends");
    }

    #[test]
    fn a_change_without_an_answer_is_unknown_and_not_repeated() {
        let (dies, one) = listen();
        let (well, two) = listen();
        let dies = member(dies, vec![String::new()]);
        let mut session = Session::new(&[one, two], 0, Duration::from_secs(10));
        let error = block_on(session.call(Method::POST, "/v1/transactions", None)).expect_err("no answer");
        assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
        dies.join().expect("it ends");
        well.set_nonblocking(true).expect("set");
        assert!(well.accept().is_err(), "nobody else was asked");
    }

    #[test]
    fn a_refusal_carries_its_reason_and_nobody_there_says_what_was_tried() {
        let (refuses, one) = listen();
        let body = r#"{"error":{"code":"keyspace-unknown","message":"there is no keyspace x"}}"#;
        let refuses = member(refuses, vec![response("404 Not Found", "", body)]);
        let session = |timeout| Session::new(std::slice::from_ref(&one), 0, timeout);
        let error = block_on(session(Duration::from_secs(60)).read("/v1/keyspaces/x")).expect_err("refused");
        assert!(matches!(&error, CallError::Refused { status: 404, code, .. } if code == "keyspace-unknown"));
        assert_eq!(error.to_string(), "there is no keyspace x");
        refuses.join().expect("it ends");
        let error = block_on(session(Duration::from_millis(200)).read("/v1/keyspaces/x")).expect_err("gone");
        assert!(error.to_string().contains(&one), "{error}");
    }

    #[test]
    fn names_are_encoded_in_paths() {
        assert_eq!(segment("a/b ü.1"), "a%2Fb%20%C3%BC.1");
    }
}

//! An HTTP service that takes part in sagas.
//!
//! Each step is a POST request with an `Idempotency-Key`: `CLUSTER/SAGA/STEP/act` for the action, and
//! `CLUSTER/SAGA/STEP/compensate` for its compensation. The service must remember these keys and handle three
//! cases:
//!
//! - *Duplicate request*: return the first response again, and do nothing else.
//! - *Compensation without its action*: respond with 200, do nothing, and remember the key.
//! - *Action after its compensation*: refuse with 409.
//!
//! The service must store the key durably before it responds. It can forget sagas below the number in
//! `Synod-Floor`. With `Synod-Refusal: open`, a refusal is not final and should not be remembered: the step
//! may be repeated after someone has fixed the cause.
//!
//! | response | meaning |
//! |---|---|
//! | 2xx | done; the body is the step's output |
//! | 400, 404, 405, 409, 410, 413, 415, 422 and similar | refused: it has not acted, and will not |
//! | 401, 403, 407, 408, 421, 425, 429, 3xx, 5xx | try again later |
//! | none | **a timeout is not a failure**: the outcome is unknown, and the request is repeated |
//!
//! A gateway in front of the service may respond with 401 or 403 even if the service has acted. Therefore
//! these do not count as a refusal. If such a step is given up, it is compensated.

use super::client::{BadUrl, Base, Client, Credentials};
use bytes::Bytes;
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use synod_http::client::Answer;
use synod_keyspaces::transactions::outputs::readable;
use synod_protocols::commit::one_line;
use synod_protocols::saga::{Failure, Given, Message, SagaId};

/// Maximum size of a step's output, in bytes. A larger response counts as no response.
pub const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a path, in bytes.
const PATH_BYTES_MAX: usize = 1_024;

/// The adapter for an HTTP service.
#[derive(Debug)]
pub struct HttpService {
    base: Base,
    cluster: String,
    timeout: Duration,
    client: Client,
    /// Idempotency keys of requests in progress. Repetitions of them are not sent.
    busy: Mutex<HashSet<String>>,
}

/// JSON form of a step's action or compensation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Work {
    post: Post,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Post {
    path: String,
    #[serde(default)]
    body: Map<String, Value>,
}

/// Parameters of a request.
struct Step<'a> {
    floor: SagaId,
    saga: SagaId,
    step: &'a str,
    is_compensation: bool,
    is_final: bool,
}

/// Invalid work for a service, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadWork(String);

impl HttpService {
    /// Creates an adapter for the service at `url`. `cluster` is the first part of all idempotency keys. A
    /// request that exceeds `timeout` has an unknown outcome, and is repeated.
    ///
    /// # Errors
    /// Fails if the URL is not a valid `http` URL.
    pub fn new(url: &str, cluster: &str, timeout: Duration) -> Result<HttpService, BadUrl> {
        let (base, cluster) = (Base::parse(url)?, escape(cluster));
        Ok(HttpService { base, cluster, timeout, client: Client::default(), busy: Mutex::default() })
    }

    /// Sets the credentials for the service.
    pub fn with_credentials(self, credentials: Credentials) -> HttpService {
        HttpService { client: Client::new(credentials), ..self }
    }

    /// Validates the work of a step.
    ///
    /// # Errors
    /// The work is malformed, or its path leaves the registered URL.
    pub fn check(work: &[u8]) -> Result<(), BadWork> {
        parse(work).map(drop).map_err(BadWork)
    }

    /// Handles a message and returns the answer. Returns `None` if the outcome is unknown.
    ///
    /// Requires a tokio runtime with I/O and time. Safe to cancel at any time.
    pub async fn handle(&self, message: Message) -> Option<Message> {
        match message {
            Message::Act { floor, saga, step, work, given, is_final } => {
                let asked = Step { floor, saga, step: &step, is_compensation: false, is_final };
                let answer = self.ask(asked, &work, &given).await?;
                Some(match answer {
                    Ok(output) => Message::Acted { saga, step, output },
                    Err(failure) => Message::Failed { saga, step, is_compensation: false, failure },
                })
            }
            Message::Compensate { floor, saga, step, work, given } => {
                let asked = Step { floor, saga, step: &step, is_compensation: true, is_final: false };
                let answer = self.ask(asked, &work, &given).await?;
                Some(match answer {
                    Ok(_) => Message::Compensated { saga, step },
                    Err(failure) => Message::Failed { saga, step, is_compensation: true, failure },
                })
            }
            _ => None,
        }
    }

    async fn ask(&self, step: Step<'_>, work: &[u8], given: &[Given]) -> Option<Result<Bytes, Failure>> {
        let Post { path, mut body } = match parse(work) {
            Ok(post) => post,
            Err(why) => return Some(Err(Failure::Refused { why })),
        };
        let outputs = given.iter().map(|given| (given.step.clone(), readable(&given.output)));
        body.insert("given".into(), Value::Object(outputs.collect()));
        let kind = if step.is_compensation { "compensate" } else { "act" };
        let key = format!("{}/{}/{}/{kind}", self.cluster, step.saga, escape(step.step));
        let _asking = Asking::begin(self, &key)?;
        let floor = step.floor.0.to_string();
        let headers = [
            ("idempotency-key", key.as_str()),
            ("synod-floor", floor.as_str()),
            ("synod-refusal", if step.is_final { "final" } else { "open" }),
        ];
        let body = Bytes::from(Value::Object(body).to_string());
        let bounds = (self.timeout, OUTPUT_BYTES_MAX);
        let answer = self.client.post(&self.base, &path, &headers, &body, bounds).await;
        answer.ok().map(judge)
    }
}

fn judge(answer: Answer) -> Result<Bytes, Failure> {
    // Status codes that a proxy or gateway can return instead of the service.
    const NOT_ITS_OWN: [StatusCode; 7] = [
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
        StatusCode::PROXY_AUTHENTICATION_REQUIRED,
        StatusCode::REQUEST_TIMEOUT,
        StatusCode::MISDIRECTED_REQUEST,
        StatusCode::TOO_EARLY,
        StatusCode::TOO_MANY_REQUESTS,
    ];
    let status = answer.status;
    if status.is_success() {
        Ok(answer.body)
    } else if status.is_client_error() && !NOT_ITS_OWN.contains(&status) {
        Err(Failure::Refused { why: reason(status, &answer.body) })
    } else {
        Err(Failure::Busy)
    }
}

/// Extracts the reason for a refusal from the common error formats.
fn reason(status: StatusCode, body: &[u8]) -> String {
    let said: Option<Value> = serde_json::from_slice(body).ok();
    let said = said.as_ref().and_then(|said| {
        let places = ["/error/message", "/error", "/reason", "/why", "/message", "/detail", "/title", ""];
        places.into_iter().find_map(|place| said.pointer(place).and_then(Value::as_str))
    });
    let said = said.map_or_else(|| String::from_utf8_lossy(body).into_owned(), str::to_owned);
    match one_line(&said) {
        said if said.is_empty() => format!("it responded with {status}"),
        said => said,
    }
}

fn parse(work: &[u8]) -> Result<Post, String> {
    let form = r#"{"post":{"path":"/debit","body":{"account":"a","amount":100}}}"#;
    let work: Work = serde_json::from_slice(work)
        .map_err(|error| format!("the work for a service is invalid ({error}): send {form}"))?;
    let Post { path, body } = &work.post;
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
    if !path.starts_with('/') || path.len() > PATH_BYTES_MAX || !path.bytes().all(is_plain) {
        return Err(format!(
            "the path is invalid: begin it with /, and use at most {PATH_BYTES_MAX} printable \
            ASCII characters"
        ));
    }
    if may_leave_prefix(path) {
        return Err(
            "the path could leave the registered URL: remove `..`, and a `//` at its beginning".into()
        );
    }
    if body.contains_key("given") {
        return Err(
            "the field \"given\" of the body is reserved for the outputs of earlier steps: choose another \
             name"
                .into(),
        );
    }
    Ok(work.post)
}

/// True if a server may resolve a path to something outside the URL to which it is appended. Servers differ:
/// some decode a path more than once, take `\` for `/`, or ignore the rest of a segment after `;`.
fn may_leave_prefix(target: &str) -> bool {
    let mut path = target.split('?').next().unwrap_or_default().as_bytes().to_vec();
    loop {
        let decoded: Vec<u8> = percent_decode(&path).collect();
        if decoded == path {
            break;
        }
        path = decoded;
    }
    let segments: Vec<&[u8]> = path.split(|byte| b"/\\".contains(byte)).collect();
    let names_host = matches!(segments[..], [_, [], _, ..]);
    let is_parent = |segment: &&[u8]| {
        segment.strip_prefix(b"..").is_some_and(|rest| !rest.first().is_some_and(u8::is_ascii_alphanumeric))
    };
    names_host || segments.iter().any(is_parent)
}

/// Percent-encodes a name for use in an idempotency key.
fn escape(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Ensures that each request is in progress only once.
struct Asking<'a>(&'a HttpService, &'a str);

impl<'a> Asking<'a> {
    fn begin(service: &'a HttpService, key: &'a str) -> Option<Asking<'a>> {
        let mut busy = service.busy.lock().unwrap_or_else(PoisonError::into_inner);
        busy.insert(key.to_owned()).then(|| Asking(service, key))
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.busy.lock().unwrap_or_else(PoisonError::into_inner).remove(self.1);
    }
}

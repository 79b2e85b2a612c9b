//! An HTTP service that takes part in sagas. [`two_phase`] adds transactions.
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
//! `Synod-Floor`, if it recognises their late requests by that number or by `Synod-Began-Ms`.
//! With `Synod-Refusal: open`, a refusal is not final and should not be remembered: the step
//! may be repeated after someone has fixed the cause.
//!
//! | response | meaning |
//! |---|---|
//! | 202 | accepted: the service reports the result later, and is asked again after each timeout |
//! | other 2xx | done; the body is the step's output |
//! | 400, 402, 409, 410, 412, 413, 415, 422 | refused: it has not acted, and will not |
//! | other errors with `"in-doubt": true` | it does not know if it has acted, and needs an operator |
//! | others | try again later, but not before `Retry-After` |
//! | none | **a timeout is not a failure**: the outcome is unknown, and the request is repeated |
//!
//! A gateway in front of the service may respond with 401 or 404 even if the service has acted, and so may a
//! wrong address. Therefore these do not count as a refusal. If such a step is given up, it is compensated.

mod two_phase;

pub use two_phase::ServiceError;

use super::client::Client;
use super::service_work::{acted, check};
use super::{BadUrl, Base, Credentials, OUTPUT_BYTES_MAX};
use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use synod_api::sagas::Post;
use synod_http_client::http1::{Answer, Request};
use synod_keyspaces::transactions::outputs::readable;
use synod_protocols::commit::one_line;
use synod_protocols::saga::{Failure, Given, Message};
use synod_runtime::tls::Identity;

/// Status codes with which a service refuses a request because of its data.
const DECLINED: [u16; 4] = [402, 409, 410, 422];
/// Status codes with which a service refuses a request that it does not understand.
const INVALID: [u16; 4] = [400, 412, 413, 415];

/// Length from which on a word in a participant's headers is removed from its error messages, in bytes.
const SECRET_BYTES_MIN: usize = 7;

/// The adapter for an HTTP service. Requests need a tokio runtime with I/O and time, and are safe to cancel.
pub struct HttpService {
    base: Base,
    cluster: String,
    client: Client,
    /// Headers of every request. They may contain secrets.
    headers: BTreeMap<String, String>,
    unsettled: two_phase::Unsettled,
}

/// Without the headers.
impl std::fmt::Debug for HttpService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpService").field("base", &self.base).finish_non_exhaustive()
    }
}

impl HttpService {
    /// Creates an adapter for the service at `url`. `cluster` is the first part of all idempotency keys.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, cluster: &str) -> Result<HttpService, BadUrl> {
        let base = Base::parse(url)?;
        let cluster = escape(cluster);
        Ok(HttpService {
            base,
            cluster,
            client: Client::default(),
            headers: BTreeMap::new(),
            unsettled: Default::default(),
        })
    }

    /// Sets the credentials for the service: the member's, headers of every request, and a client
    /// certificate.
    pub fn with_credentials(
        self,
        credentials: Credentials,
        headers: BTreeMap<String, String>,
        identity: Option<Identity>,
    ) -> HttpService {
        let mut client = Client::new(credentials);
        client.identity = identity;
        HttpService { client, headers, ..self }
    }

    /// Sends an action or a compensation, and returns the answer. Returns `None` after the timeout.
    /// `traceparent` may be empty. `began_ms` is the start of the saga since 1970. `origin` replaces this
    /// cluster in the key of a restored saga.
    pub async fn handle(
        &self,
        message: Message,
        timeout: Duration,
        traceparent: &str,
        began_ms: u64,
        origin: Option<&str>,
    ) -> Option<Message> {
        let (floor, saga, step, work, given, is_final) = match message {
            Message::Act { floor, saga, step, work, given, is_final } => {
                (floor, saga, step, work, given, Some(is_final))
            }
            Message::Compensate { floor, saga, step, work, given } => (floor, saga, step, work, given, None),
            _ => return None,
        };
        let is_compensation = is_final.is_none();
        let kind = if is_compensation { "compensate" } else { "act" };
        let cluster = origin.map_or_else(|| self.cluster.clone(), escape);
        let key = format!("{cluster}/{saga}/{}/{kind}", escape(&step));
        let floor = floor.0.to_string();
        let began_ms = began_ms.to_string();
        let headers = [
            ("idempotency-key", key.as_str()),
            ("synod-began-ms", began_ms.as_str()),
            ("synod-floor", floor.as_str()),
            ("synod-refusal", if is_final == Some(true) { "final" } else { "open" }),
            ("traceparent", traceparent),
        ];
        Some(match tokio::time::timeout(timeout, self.post_step(&work, &given, &headers)).await.ok()? {
            Ok(_) if is_compensation => Message::Compensated { saga, step },
            Ok(output) => acted(saga, step, output),
            Err(failure) => Message::Failed { saga, step, is_compensation, failure },
        })
    }

    async fn post_step(
        &self,
        work: &[u8],
        given: &[Given],
        headers: &[(&str, &str)],
    ) -> Result<Option<Bytes>, Failure> {
        let Post { path, body } = check(work).map_err(|why| Failure::refused(why.to_string()))?;
        let body = &body_of(&body, given);
        self.send(Request { method: &Method::POST, path: &path, headers, body }, OUTPUT_BYTES_MAX).await
    }

    /// Sends a request, without its empty headers. Returns the body of a success, unless it is too large.
    async fn send(&self, request: Request<'_>, bytes_max: usize) -> Result<Option<Bytes>, Failure> {
        let own = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let headers: Vec<_> =
            request.headers.iter().copied().filter(|(_, value)| !value.is_empty()).chain(own).collect();
        let answer =
            self.client.exchange(&self.base, &Request { headers: &headers, ..request }, bytes_max).await;
        let (answer, is_whole) = answer.map_err(Failure::error)?;
        let code = answer.status;
        let status = u64::from(answer.status.as_u16());
        let why = || one_line(&self.without_secrets(reason(code, &answer.body)));
        match code {
            StatusCode::ACCEPTED => Err(Failure::Pending),
            _ if code.is_success() => Ok(is_whole.then_some(answer.body)),
            _ if is_in_doubt(&answer.body) => Err(Failure::InDoubt { status, why: why() }),
            _ if DECLINED.contains(&code.as_u16()) || INVALID.contains(&code.as_u16()) => {
                Err(Failure::Refused { status, why: why() })
            }
            _ => Err(match retry_after_ms(&answer) {
                Some(retry_after_ms) => Failure::Throttled { status, why: why(), retry_after_ms },
                None => Failure::Error { status, why: why() },
            }),
        }
    }

    /// Removes credentials that the service repeats in an error message.
    fn without_secrets(&self, text: String) -> String {
        let words = self.headers.values().flat_map(|value| value.split_whitespace());
        words.filter(|word| word.len() >= SECRET_BYTES_MIN).fold(text, |text, word| text.replace(word, "***"))
    }
}

/// Returns the body of a step's request. Outputs that are JSON are copied, so their numbers stay exact.
fn body_of(fields: &Map<String, Value>, given: &[Given]) -> Bytes {
    let field = |name: &str, json: &str| format!("{}:{json}", Value::from(name));
    let output = |Given { step, output }: &Given| match serde_json::from_slice::<Value>(output) {
        Ok(_) => field(step, &String::from_utf8_lossy(output)),
        Err(_) => field(step, &readable(output).to_string()),
    };
    let given = format!("{{{}}}", given.iter().map(output).collect::<Vec<_>>().join(","));
    let fields = fields.iter().map(|(name, value)| field(name, &value.to_string()));
    format!("{{{}}}", fields.chain([field("given", &given)]).collect::<Vec<_>>().join(",")).into()
}

/// Returns the pause that a valid `Retry-After` asks for. A date refers to the service's own clock.
fn retry_after_ms(answer: &Answer) -> Option<u64> {
    let date = |name| httpdate::parse_http_date(answer.header(name)?).ok();
    let seconds = match answer.header("retry-after")?.parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => {
            date("retry-after")?.duration_since(date("date").unwrap_or_else(SystemTime::now)).ok()?.as_secs()
        }
    };
    Some(seconds.saturating_mul(1_000))
}

fn is_in_doubt(body: &[u8]) -> bool {
    serde_json::from_slice::<Value>(body).is_ok_and(|body| body["in-doubt"] == true)
}

/// Extracts the reason for a refusal from the common error formats.
fn reason(status: StatusCode, body: &[u8]) -> String {
    let message: Option<Value> = serde_json::from_slice(body).ok();
    let message = message.as_ref().and_then(|message| {
        let places = ["/error/message", "/error", "/reason", "/why", "/message", "/detail", "/title", ""];
        places.into_iter().find_map(|place| message.pointer(place).and_then(Value::as_str))
    });
    let message = message.map_or_else(|| String::from_utf8_lossy(body).into_owned(), str::to_owned);
    // Terminals show the reason.
    let message = message.replace(char::is_control, " ");
    if matches!(message.trim(), "" | "{}") { format!("it responded with {status}") } else { message }
}

/// Percent-encodes a name for use in an idempotency key.
fn escape(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

//! An HTTP service that takes part in sagas, and in transactions for its [`Reservations`].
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
//! `Synod-Service-Floor` has the id of the registration, and a floor that only its own sagas hold back.
//! With `Synod-Refusal: open`, a refusal is not final and should not be remembered: the step
//! may be repeated after someone has fixed the cause.
//!
//! [`Response`] has the meaning of the responses. **A timeout is not a failure**: the outcome is unknown, and
//! the request is repeated.
//!
//! [`Reservations`]: reservations::Reservations

use super::client::Client;
use super::service_work::{acted, check};
use super::{BadUrl, Base, Credentials, OUTPUT_BYTES_MAX};
use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use synod_api::sagas::Post;
use synod_http_client::http1::{Answer, NoAnswer, Request};
use synod_keyspaces::transactions::outputs::readable;
use synod_protocols::saga::{Failure, Given, Message};
use synod_runtime::tls::Identity;
use synod_service::member::transactions::reservations::{self, Reply};
use synod_service::member::transactions::service_response::Response;

/// Length from which on a word in a participant's headers is removed from its error messages, in bytes.
const SECRET_BYTES_MIN: usize = 7;

/// The adapter for an HTTP service. Requests need a tokio runtime with I/O and time, and are safe to cancel.
pub struct HttpService {
    base: Base,
    cluster: String,
    client: Client,
    /// Headers of every request. They may contain secrets.
    headers: BTreeMap<String, String>,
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
        Ok(HttpService { base, cluster, client: Client::default(), headers: BTreeMap::new() })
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
        let (floor, service_floor, saga, step, work, given, is_final) = match message {
            Message::Act { floor, service_floor, saga, step, work, given, is_final } => {
                (floor, service_floor, saga, step, work, given, Some(is_final))
            }
            Message::Compensate { floor, service_floor, saga, step, work, given } => {
                (floor, service_floor, saga, step, work, given, None)
            }
            _ => return None,
        };
        let is_compensation = is_final.is_none();
        let kind = if is_compensation { "compensate" } else { "act" };
        let cluster = origin.map_or_else(|| self.cluster.clone(), escape);
        let key = format!("{cluster}/{saga}/{}/{kind}", escape(&step));
        let floor = floor.0.to_string();
        let service_floor = format!("{}:{}", service_floor.service.0, service_floor.saga.0);
        let began_ms = began_ms.to_string();
        let headers = [
            ("idempotency-key", key.as_str()),
            ("synod-began-ms", began_ms.as_str()),
            ("synod-floor", floor.as_str()),
            ("synod-service-floor", service_floor.as_str()),
            ("synod-refusal", if is_final == Some(true) { "final" } else { "open" }),
            ("traceparent", traceparent),
        ];
        Some(match tokio::time::timeout(timeout, self.post_step(&work, &given, &headers)).await.ok()? {
            Ok(_) if is_compensation => Message::Compensated { saga, step },
            Ok(output) => acted(saga, step, output),
            Err(failure) => Message::Failed { saga, step, is_compensation, failure },
        })
    }

    /// Sends a request of two-phase commit, or another one that needs no headers of a saga.
    pub async fn exchange(&self, request: &reservations::Request) -> Reply {
        let headers = [("idempotency-key", &*request.key), ("traceparent", &*request.traceparent)];
        let method = if request.body.is_some() { &Method::POST } else { &Method::GET };
        let body = &request.body.clone().unwrap_or_default();
        let sent =
            self.send(Request { method, path: &request.path, headers: &headers, body }, request.bytes_max);
        match tokio::time::timeout(request.timeout, sent).await {
            Ok(Ok(body)) => Reply::Done(body),
            Ok(Err(failure)) => Reply::Failed(failure),
            Err(_) => Reply::Silence,
        }
    }

    async fn post_step(
        &self,
        work: &[u8],
        given: &[Given],
        headers: &[(&str, &str)],
    ) -> Result<Option<Bytes>, Failure> {
        let Post { path, body } = check(work).map_err(|why| Failure::rejected(why.to_string()))?;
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
        let (answer, is_whole) = answer.map_err(|error| match error {
            NoAnswer::NotSent(why) => Failure::Unsent { why },
            NoAnswer::Lost(why) => Failure::error(why),
        })?;

        let words = self.headers.values().flat_map(|value| value.split_whitespace());
        let response = Response {
            status: answer.status.as_u16(),
            body: &answer.body,
            retry_after_ms: retry_after_ms(&answer),
        };
        match response.failure(words.filter(|word| word.len() >= SECRET_BYTES_MIN)) {
            Some(failure) => Err(failure),
            None => Ok(is_whole.then_some(answer.body)),
        }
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

/// Percent-encodes a name for use in an idempotency key.
fn escape(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

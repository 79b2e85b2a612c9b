//! The requests of two-phase commit to an HTTP service.
//!
//! | request | the service |
//! |---|---|
//! | `POST /prepare` with `transaction`, `work` and `began-ms` | reserves all that the work needs, durably, or refuses with 409 |
//! | `POST /commit` with `transaction` | makes the reservation final; it must not refuse |
//! | `POST /abort` with `transaction` | releases a reservation, and refuses a later `prepare`; it never undoes a commit |
//! | `GET /prepared` | lists the reservations as `{"prepared": ["…"]}` |

use super::super::service_work::OUTPUT_BYTES_MAX;
use bytes::Bytes;
use serde_json::{Value, json};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, TxnId};
use synod_protocols::saga::Failure;

/// Time after which a commit or an abort has no answer, and may be repeated.
const DECISION_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the list of reservations.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of that list, in bytes.
const LIST_BYTES_MAX: usize = 4 << 20;

/// A request to a service. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Path below the service's URL.
    pub path: String,
    /// Body of a POST request. Without one, the method is GET.
    pub body: Option<Bytes>,
    /// The header `Idempotency-Key`, unless it is empty.
    pub key: String,
    /// The header `traceparent`, unless it is empty.
    pub traceparent: String,
    /// Time to wait for the response.
    pub timeout: Duration,
    /// Size above which the body of the response is dropped, in bytes.
    pub bytes_max: usize,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A success, with its body unless that is too large.
    Done(Option<Bytes>),
    /// Any other response, or a failed connection.
    Failed(Failure),
    /// No response within the timeout.
    Silence,
}

impl Request {
    /// Creates a prepare for the service that has the id `participant`. `branch` is its
    /// [encoded work](super::super::service_work::branch).
    pub fn prepare(participant: NodeId, txn: TxnId, branch: &[u8], timeout: Duration) -> Request {
        let branch: Value = serde_json::from_slice(branch).unwrap_or_default();
        let name = name(participant, txn);
        let body = json!({"transaction": name, "work": branch["work"], "began-ms": branch["began-ms"]});
        let traceparent = branch["traceparent"].as_str().unwrap_or_default().to_owned();
        Request { traceparent, timeout, ..Request::post(&name, "prepare", &body) }
    }

    /// Creates a commit or an abort.
    pub fn decide(participant: NodeId, txn: TxnId, decision: Decision) -> Request {
        let name = name(participant, txn);
        Request::post(&name, &decision.to_string(), &json!({"transaction": name}))
    }

    /// Creates the request for the reservations, which [`Reply::listed`] reads.
    pub fn list() -> Request {
        Request::get("/prepared", LIST_TIMEOUT)
    }

    /// Creates a GET request for up to 4 MiB.
    pub fn get(path: &str, timeout: Duration) -> Request {
        Request {
            path: path.to_owned(),
            body: None,
            key: String::new(),
            traceparent: String::new(),
            timeout,
            bytes_max: LIST_BYTES_MAX,
        }
    }

    fn post(name: &str, phase: &str, body: &Value) -> Request {
        Request {
            path: format!("/{phase}"),
            body: Some(body.to_string().into()),
            key: format!("{name}/{phase}"),
            traceparent: String::new(),
            timeout: DECISION_TIMEOUT,
            bytes_max: OUTPUT_BYTES_MAX,
        }
    }
}

impl Reply {
    /// Returns the body of a success, unless it is too large.
    ///
    /// # Errors
    /// The reason for any other result, for people.
    pub fn body(self) -> Result<Option<Bytes>, String> {
        match self {
            Reply::Done(body) => Ok(body),
            Reply::Failed(failure) => Err(described(&failure)),
            Reply::Silence => Err("no response in time".to_owned()),
        }
    }

    /// Returns the transactions that the service has prepared as this participant of this coordinator.
    ///
    /// # Errors
    /// The reason why they are unknown.
    pub fn listed(self, coordinator: NodeId, participant: NodeId) -> Result<Vec<TxnId>, String> {
        let body = self.body().map_err(|why| format!("GET /prepared fails: {why}"))?;
        let body = body.ok_or_else(|| format!("GET /prepared returns more than {LIST_BYTES_MAX} bytes"))?;
        let listed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let all = listed["prepared"].as_array().ok_or(r#"GET /prepared must return {"prepared": […]}"#)?;

        let suffix = format!("/{}", participant.0);
        let own = |name: &Value| name.as_str()?.strip_suffix(&suffix)?.parse::<TxnId>().ok();
        Ok(all.iter().filter_map(own).filter(|txn| txn.coordinator == coordinator).collect())
    }
}

pub(super) fn described(failure: &Failure) -> String {
    match failure.status() {
        0 => failure.why().to_owned(),
        status => format!("status {status}: {}", failure.why()),
    }
}

/// One service may be registered under several names, and take part in a transaction with each.
fn name(participant: NodeId, txn: TxnId) -> String {
    format!("{txn}/{}", participant.0)
}

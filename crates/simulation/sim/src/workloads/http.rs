//! A client of Synod's HTTP API, without the sockets.

use crate::cluster::{Cluster, Output, root};
use bytes::Bytes;
use serde::Serialize;
use synod_api::error::ErrorCode;
use synod_api::keyspaces::{Batch, Entry, KeyPage, KeyRead, Write};
use synod_api::transactions::{
    self as api, Branch, Operation, Route, TransactionOutcome, TransactionRequest,
};
use synod_keyspaces::Version;
use synod_keyspaces::reads::Keys;
use synod_protocols::commit::{Found, KeyOp};
use synod_protocols::saga::SagaId;
use synod_service::member::http::{self, ApiError, Headers, Success};
use synod_service::member::{self, TaskId};

/// Maximum number of keys in a page or a scan. It is the API's limit.
pub(super) const PAGE_MAX: usize = 1_000;

/// A request, which can be sent any number of times. Names and keys must need no escaping but that of `/`.
#[derive(Clone)]
pub(crate) struct Request {
    method: &'static str,
    target: String,
    pub(crate) headers: Headers,
    body: Bytes,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) enum Answer {
    Success(Success),
    /// Nothing was done.
    Refused(ApiError),
    /// A change may or may not take effect.
    Unknown,
}

/// The result of a read of keys.
pub(crate) struct Page {
    pub(crate) pairs: Vec<(Bytes, Bytes)>,
    pub(crate) more: bool,
    pub(crate) version: Option<Version>,
    pub(crate) session: Option<String>,
}

/// The outcome of a transaction.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) txn: String,
    /// The code of its reason, if it has aborted.
    pub(crate) abort: Option<String>,
    pub(crate) route: Route,
    pub(crate) version: Option<Version>,
    pub(crate) answers: Vec<(String, Vec<Found>)>,
}

impl Request {
    pub(crate) fn new(method: &'static str, target: impl Into<String>) -> Request {
        Request { method, target: target.into(), headers: Headers::default(), body: Bytes::new() }
    }

    pub(crate) fn post(target: impl Into<String>, body: &impl Serialize) -> Request {
        Request::new("POST", target).with_body(body)
    }

    pub(crate) fn read(keyspace: &str, keys: &Keys, at: Option<Version>) -> Request {
        let escaped = |key: &Bytes| String::from_utf8_lossy(key).replace('/', "%2F");
        let (rest, separator) = match keys {
            Keys::One(key) => (format!("/{}", escaped(key)), '?'),
            Keys::Page { prefix, after, max, .. } => {
                (format!("?prefix={}&start-after={}&limit={max}", escaped(prefix), escaped(after)), '&')
            }
        };
        let at = at.map(|at| format!("{separator}at={}", at.0)).unwrap_or_default();
        Request::new("GET", format!("/v1/keyspaces/{keyspace}/keys{rest}{at}"))
    }

    pub(crate) fn write(keyspace: &str, writes: Vec<Write>) -> Request {
        Request::post(format!("/v1/keyspaces/{keyspace}/batch"), &Batch { writes })
    }

    pub(crate) fn run(transaction: &TransactionRequest) -> Request {
        Request::post("/v1/transactions", transaction)
    }

    pub(crate) fn with_body(self, body: &impl Serialize) -> Request {
        Request { body: serde_json::to_vec(body).expect("a body is JSON").into(), ..self }
    }

    pub(crate) fn with_key(mut self, idempotency_key: Option<String>) -> Request {
        self.headers.idempotency_key = idempotency_key;
        self
    }

    /// Decodes the request, as the server's front end does.
    pub(crate) fn decoded(&self) -> http::Request {
        let parsed = http::Request::parse(self.method, &self.target, self.headers.clone(), self.body.clone());
        parsed.expect("simulated clients use existing routes").decode(usize::MAX)
    }

    /// Sends the request to a running member, as `root`.
    pub(crate) fn send(&self, cluster: &mut Cluster<'_>, member: u8) -> TaskId {
        let call = cluster.call(member, root(), member::Request::Http(Box::new(self.decoded())));
        cluster.note(|| {
            format!(
                "call {} to n{}: {} {} {}",
                call.0,
                member + 1,
                self.method,
                self.target,
                String::from_utf8_lossy(&self.body)
            )
        });
        call
    }

    /// Sends the request to the leader of a group, if there is one.
    pub(crate) fn send_to_leader(&self, cluster: &mut Cluster<'_>, group: u8) -> Option<TaskId> {
        cluster.leader_of(group).map(|leader| self.send(cluster, leader))
    }
}

impl Answer {
    pub(crate) fn of(result: Result<member::Response, member::Rejection>) -> Answer {
        let error = match result {
            Ok(member::Response::Http(http::Response::Success(success))) => return Answer::Success(success),
            Ok(member::Response::Http(http::Response::Failure(error))) => error,
            // The request only affects the wording.
            Err(rejection) => {
                ApiError::rejected(rejection, &Request::new("POST", "/v1/transactions").decoded())
            }
            Ok(other) => unreachable!("no simulated request is answered by {other:?}"),
        };
        if error.code == ErrorCode::UnknownOutcome { Answer::Unknown } else { Answer::Refused(error) }
    }

    /// Converts the end of a call. A client whose requests are all refused as invalid would check nothing, so
    /// such a refusal is a violation.
    pub(crate) fn receive(cluster: &mut Cluster<'_>, call: TaskId, output: Output) -> Answer {
        let answer = match output {
            Output::End(result) => Answer::of(result),
            Output::Lost => Answer::Unknown,
            Output::Part(part) => unreachable!("no simulated request has parts: {part:?}"),
        };
        cluster.note(|| format!("call {} gets {answer:?}", call.0));
        if let Answer::Refused(error) = &answer
            && matches!(
                error.code.name(),
                "malformed" | "operation" | "plan" | "limit" | "session-forged" | "idempotency-key-reused"
            )
        {
            cluster.violation("valid requests are accepted", error.message.clone());
        }
        answer
    }

    pub(crate) fn body<T: 'static>(&self) -> Option<&T> {
        if let Answer::Success(success) = self { success.body_as() } else { None }
    }

    /// Returns the code of a refusal.
    pub(crate) fn code(&self) -> Option<&str> {
        if let Answer::Refused(error) = self { Some(error.code.name()) } else { None }
    }

    pub(crate) fn page(&self) -> Option<Page> {
        let page = |entries: &[Entry], more, version: &Option<String>, session: &Option<String>| Page {
            pairs: entries.iter().filter_map(|it| Some((it.key.0.clone(), it.text()?.0.clone()))).collect(),
            more,
            version: version.as_deref().map(parse_version),
            session: session.clone(),
        };
        let one = self
            .body::<KeyRead>()
            .map(|it| page(std::slice::from_ref(&it.entry), false, &it.version, &it.session));
        one.or_else(|| self.body::<KeyPage>().map(|it| page(&it.keys, it.more, &it.version, &it.session)))
    }

    pub(crate) fn ended(&self) -> Option<Ended> {
        let outcome = self.body::<TransactionOutcome>()?.clone();
        let answers =
            outcome.answers.into_iter().map(|(name, all)| (name, all.into_iter().map(found).collect()));
        Some(Ended {
            txn: outcome.transaction,
            abort: outcome.code.map(|code| code.to_string()),
            route: outcome.route,
            version: outcome.version.as_deref().map(parse_version),
            answers: answers.collect(),
        })
    }

    /// Returns the saga that was begun.
    pub(crate) fn saga(&self) -> Option<SagaId> {
        let accepted = self.body::<synod_api::sagas::SagaAccepted>()?;
        Some(SagaId(accepted.saga.trim_start_matches('s').parse().expect("it is the id of a saga")))
    }
}

/// Creates a transaction from the operations at each keyspace.
pub(crate) fn transaction<'a>(
    work: impl IntoIterator<Item = (&'a str, Vec<KeyOp>)>,
    timeout_ms: u64,
) -> TransactionRequest {
    let branches = work.into_iter().map(|(name, ops)| Branch::new(name, ops.into_iter().map(operation)));
    TransactionRequest { branches: branches.collect(), timeout_ms: Some(timeout_ms), ..Default::default() }
}

fn operation(op: KeyOp) -> Operation {
    match op {
        KeyOp::Get { key } => Operation::Get { key },
        KeyOp::Put { key, value: Some(value), ttl } => {
            Operation::Put { key, value: value.into(), ttl_ms: ttl.map(|ttl| ttl.as_millis() as u64) }
        }
        KeyOp::Put { key, value: None, .. } => Operation::Delete { key },
        KeyOp::Expect { key, value } => Operation::Expect { key, value: value.map(Into::into) },
        KeyOp::Add { key, by, at_least } => Operation::Add { key, by, at_least },
        KeyOp::Scan { prefix, after, limit } => {
            Operation::Scan { prefix, after: Some(after), limit: Some(limit) }
        }
        KeyOp::Unchanged { key, is_prefix, bounds, since } => Operation::Unchanged {
            prefix: is_prefix.then(|| key.clone()),
            key: (!is_prefix).then_some(key),
            after: Some(bounds.after).filter(|after| !after.is_empty()),
            last: bounds.last,
            since: since.to_string(),
        },
    }
}

fn found(found: Option<api::Found>) -> Found {
    match found {
        None => Found::Missing,
        Some(api::Found::Value(value)) => Found::Value { value: value.0 },
        Some(api::Found::Scan(page)) => Found::Pairs {
            pairs: page.keys.into_iter().map(|pair| (pair.key, pair.value.0)).collect(),
            more: page.more,
        },
    }
}

fn parse_version(text: &str) -> Version {
    Version(text.parse().expect("a version is a number"))
}

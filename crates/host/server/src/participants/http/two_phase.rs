//! An HTTP service as a participant of two-phase commit: try, confirm, cancel.
//!
//! | request | the service |
//! |---|---|
//! | `POST /prepare` with `transaction`, `work` and `began-ms` | reserves all that the work needs, durably, or refuses with 409 |
//! | `POST /commit` with `transaction` | makes the reservation final; it must not refuse |
//! | `POST /abort` with `transaction` | releases a reservation, and refuses a later `prepare`; it never undoes a commit |
//! | `GET /prepared` | lists the reservations as `{"prepared": ["…"]}` |
//!
//! Every request may be repeated. Aborts are neither recorded nor repeated, so the leader reads the list from
//! time to time, and asks the coordinator about each entry.
//!
//! The service needs no fence. A replaced coordinator sends only commits that are in the log. It sends aborts
//! only for transactions that can no longer commit, or that the service has committed already.

use super::{DECLINED, HttpService, OUTPUT_BYTES_MAX};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_http_client::http1::Request;
use synod_protocols::commit::{Decision, Message, Refusal, TxnId, Vote};
use synod_protocols::saga::Failure;
use synod_protocols::{NodeId, Wire};
use tokio::time::timeout;

/// Time after which a commit or an abort has no answer, and may be repeated.
const DECISION_TIMEOUT: Duration = Duration::from_secs(30);
/// Status code of a prepare that has met a concurrent transaction.
const LOCKED: u64 = 423;
/// Timeout of the list of reservations.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of that list, in bytes.
const LIST_BYTES_MAX: usize = 4 << 20;
/// Maximum number of failed prepares that are remembered.
const UNSETTLED_MAX: usize = 1_024;

/// Failed prepares that may have taken effect, and whose aborts the service has not acknowledged. A retry has
/// a new name, so it is recognised by the hash of its work.
#[derive(Default)]
pub(super) struct Unsettled {
    hasher: RandomState,
    prepares: Mutex<VecDeque<(u64, TxnId)>>,
}

impl Unsettled {
    fn find(&self, work: &Value) -> Option<TxnId> {
        let hash = self.hasher.hash_one(work);
        self.lock().iter().find(|(other, _)| *other == hash).map(|(_, txn)| *txn)
    }

    fn insert(&self, work: &Value, txn: TxnId) {
        let mut prepares = self.lock();
        if prepares.len() == UNSETTLED_MAX {
            prepares.pop_front();
        }
        prepares.push_back((self.hasher.hash_one(work), txn));
    }

    fn remove(&self, txn: TxnId) {
        self.lock().retain(|(_, other)| *other != txn);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, TxnId)>> {
        self.prepares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request to a service without a usable response, with the reason. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ServiceError(String);

impl HttpService {
    /// Passes a message of the coordinator to the service, which has the id `participant`. Returns the
    /// answer, if the message has one. A prepare may take `time_left`.
    ///
    /// # Errors
    /// The reason why a request must be repeated.
    pub async fn take_part(
        &self,
        participant: NodeId,
        message: Message,
        time_left: Duration,
    ) -> Result<Option<Message>, ServiceError> {
        match message {
            Message::Prepare { txn, work: Some(work), .. } => {
                let vote = self.prepare(participant, txn, &work, time_left).await?;
                Ok(Some(Message::Vote { txn, vote }))
            }
            Message::Decide { txn, decision, .. } => {
                self.decide(participant, txn, decision).await?;
                Ok((decision == Decision::Commit).then_some(Message::Ack { txn }))
            }
            _ => Ok(None),
        }
    }

    async fn prepare(
        &self,
        participant: NodeId,
        txn: TxnId,
        work: &[u8],
        time_left: Duration,
    ) -> Result<Vote, ServiceError> {
        let branch: Value = serde_json::from_slice(work).unwrap_or_default();
        if let Err(why) = self.settle(participant, &branch["work"]).await {
            return Ok(Vote::No { why });
        }

        let why = match self.post_phase("prepare", (txn, participant), &branch, time_left).await? {
            Ok(read) => return Ok(Vote::Yes { answer: vec![read].to_bytes() }),
            Err(Failure::Refused { status, why }) if DECLINED.iter().any(|it| u64::from(*it) == status) => {
                Refusal::Declined { why }
            }
            Err(failure @ Failure::Refused { .. }) => Refusal::Failed { why: described(&failure) },
            Err(failure @ Failure::InDoubt { .. }) => {
                self.unsettled.insert(&branch["work"], txn);
                Refusal::Failed { why: described(&failure) }
            }
            Err(failure) if failure.status() == LOCKED => Refusal::Conflict { why: failure.why().to_owned() },
            Err(failure) => {
                self.unsettled.insert(&branch["work"], txn);
                match self.settle(participant, &branch["work"]).await {
                    Err(in_doubt @ Refusal::Failed { .. }) => in_doubt,
                    _ => Refusal::Unavailable { why: described(&failure) },
                }
            }
        };
        Ok(Vote::No { why })
    }

    /// Aborts the failed prepares of this work. Until that succeeds, another one could take effect beside them.
    async fn settle(&self, participant: NodeId, work: &Value) -> Result<(), Refusal> {
        while let Some(txn) = self.unsettled.find(work) {
            match self.post_phase("abort", (txn, participant), &Value::Null, DECISION_TIMEOUT).await {
                Ok(Ok(_)) => self.unsettled.remove(txn),
                Ok(Err(doubt @ Failure::InDoubt { .. })) => {
                    return Err(Refusal::Failed { why: described(&doubt) });
                }
                Ok(Err(failure)) => return Err(Refusal::Unavailable { why: described(&failure) }),
                Err(ServiceError(why)) => return Err(Refusal::Unavailable { why }),
            }
        }
        Ok(())
    }

    /// Commits or aborts a transaction at the service.
    ///
    /// # Errors
    /// The reason why the request must be repeated.
    pub async fn decide(
        &self,
        participant: NodeId,
        txn: TxnId,
        decision: Decision,
    ) -> Result<(), ServiceError> {
        let phase = decision.to_string();
        let done = self.post_phase(&phase, (txn, participant), &Value::Null, DECISION_TIMEOUT).await?;
        done.map(drop).map_err(|failure| ServiceError(described(&failure)))
    }

    /// Returns the transactions that the service has prepared as this participant of this coordinator.
    ///
    /// # Errors
    /// The reason why they are unknown.
    pub async fn prepared(
        &self,
        coordinator: NodeId,
        participant: NodeId,
    ) -> Result<Vec<TxnId>, ServiceError> {
        let listed: Value =
            serde_json::from_slice(&self.get("/prepared", LIST_TIMEOUT).await?).unwrap_or_default();
        let form = || ServiceError(r#"GET /prepared must return {"prepared": […]}"#.to_owned());
        let suffix = format!("/{}", participant.0);
        let own = |name: &Value| name.as_str()?.strip_suffix(&suffix)?.parse::<TxnId>().ok();
        let all = listed["prepared"].as_array().ok_or_else(form)?;
        Ok(all.iter().filter_map(own).filter(|txn| txn.coordinator == coordinator).collect())
    }

    /// Returns the body at a path below the service's URL.
    ///
    /// # Errors
    /// There is no successful response of at most 4 MiB within `time`.
    pub async fn get(&self, path: &str, time: Duration) -> Result<Bytes, ServiceError> {
        let request = Request { method: &Method::GET, path, headers: &[], body: &Bytes::new() };
        let read = timeout(time, self.send(request, LIST_BYTES_MAX)).await;
        let read = read.map_err(|_| ServiceError(format!("GET {path} has no response within {time:?}")))?;
        let read =
            read.map_err(|failure| ServiceError(format!("GET {path} fails: {}", described(&failure))))?;
        read.ok_or_else(|| ServiceError(format!("GET {path} returns more than {LIST_BYTES_MAX} bytes")))
    }

    /// Sends a phase of a transaction. The outer error is a timeout.
    async fn post_phase(
        &self,
        phase: &str,
        (txn, participant): (TxnId, NodeId),
        branch: &Value,
        time: Duration,
    ) -> Result<Result<Option<Bytes>, Failure>, ServiceError> {
        // One service may be registered under several names, and take part in a transaction with each.
        let name = format!("{txn}/{}", participant.0);
        let key = format!("{name}/{phase}");
        let mut body = json!({"transaction": name});
        if let Some(work) = branch.get("work") {
            body["work"] = work.clone();
            body["began-ms"] = branch["began-ms"].clone();
        }
        let headers =
            [("idempotency-key", &*key), ("traceparent", branch["traceparent"].as_str().unwrap_or_default())];
        let path = &format!("/{phase}");
        let body = &Bytes::from(body.to_string());
        let sent =
            self.send(Request { method: &Method::POST, path, headers: &headers, body }, OUTPUT_BYTES_MAX);
        timeout(time, sent).await.map_err(|_| ServiceError(format!("no response within {time:?}")))
    }
}

fn described(failure: &Failure) -> String {
    match failure.status() {
        0 => failure.why().to_owned(),
        status => format!("status {status}: {}", failure.why()),
    }
}

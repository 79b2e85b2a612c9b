//! A producer whose jobs are orders, and two consumers that take the oldest job.
//!
//! The producer begins an order only when the last one has an outcome, so the keys of the jobs ascend.

use super::{JOB_CONTESTED, JOB_TAKEN, Next, ORDER_REFUSED, ORDER_REPEATED, TIMEOUT_MS};
use crate::cluster::Cluster;
use crate::workloads::Violation;
use crate::workloads::http::{Answer, Request, transaction};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_api::orders::{Order, OrderRequest};
use synod_api::transactions::{TransactionOutcome, TransactionRequest};
use synod_keyspaces::{DEFAULT_NAME, Version};
use synod_protocols::Rng;
use synod_protocols::commit::{Bounds, Found, KeyOp};

const JOBS: &str = "job/";
/// Beginning of the keys that record who has taken a job. They sort before the jobs, often in another group.
const DONE: &str = "done/";

#[derive(Default)]
pub(super) struct Queue {
    /// Outcome of each order: the key of its job, or `None` if it was refused. The last one may be missing.
    orders: Vec<Option<String>>,
    is_ordering: bool,
    /// The order of the producer's last request.
    asked: usize,
    /// Number of requests that could write.
    attempts: u64,
    consumers: [Consumer; 2],
    /// Number of attempts to take each job.
    taken: BTreeMap<String, u64>,
}

#[derive(Default)]
enum Consumer {
    #[default]
    Reading,
    Chosen {
        job: String,
        version: Version,
        has_backlog: bool,
    },
}

/// The producer.
impl Queue {
    pub(super) fn produce(&mut self, cluster: &Cluster<'_>, rng: &mut Rng) -> Next {
        self.asked = self.orders.len();
        match (self.is_ordering, cluster.has_faults()) {
            (false, false) => return Next::Pause,
            (false, true) if self.asked > 0 && rng.chance(1, 3) => {
                self.asked = rng.below(self.asked as u64) as usize;
            }
            _ => self.is_ordering = true,
        }
        let id = format!("order-{}", self.asked);
        if !self.is_ordering && rng.chance(1, 3) {
            return Next::Send(Request::new("GET", format!("/v1/orders/{id}")));
        }

        self.attempts += 1;
        let job = format!("{JOBS}{:04}.{}", self.asked, self.attempts);
        let mut ops = vec![put(job.clone())];
        if rng.chance(1, 6) {
            ops.push(KeyOp::Add { key: "missing".into(), by: 1, at_least: None });
        }
        let order = Some(OrderRequest { id, result: Some(job.into()), ..OrderRequest::default() });
        Next::Send(Request::run(&TransactionRequest {
            order,
            ..transaction([(DEFAULT_NAME, ops)], TIMEOUT_MS)
        }))
    }

    pub(super) fn on_produced(
        &mut self,
        cluster: &mut Cluster<'_>,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let known = self.orders.get(self.asked);
        let wrong = |what: &str| Err(("an order has one outcome", format!("{known:?}, and then {what}")));
        if answer.code() == Some("order-unknown") {
            return wrong("none");
        }
        let outcome =
            answer.body::<TransactionOutcome>().or_else(|| answer.body::<Order>()?.transaction.as_ref());
        let Some(outcome) = outcome else { return Ok(()) };
        let job = outcome.result.as_ref().and_then(|result| result.as_str()).map(str::to_owned);

        match known {
            Some(first) if *first != job || outcome.retry == Some(true) => {
                return wrong(&format!("{outcome:?}"));
            }
            Some(_) => cluster.run.reach(if job.is_some() { ORDER_REPEATED } else { ORDER_REFUSED }),
            None if outcome.retry == Some(true) => {}
            None => {
                self.orders.push(job);
                self.is_ordering = false;
            }
        }
        Ok(())
    }
}

/// The consumers.
impl Queue {
    pub(super) fn consume(&mut self, cluster: &Cluster<'_>, number: usize) -> Next {
        let ops = match &self.consumers[number] {
            _ if !cluster.has_faults() => return Next::Pause,
            Consumer::Reading => vec![KeyOp::Scan { prefix: JOBS.into(), after: String::new(), limit: 1 }],
            Consumer::Chosen { job, version, .. } => {
                self.attempts += 1;
                *self.taken.entry(job.clone()).or_default() += 1;
                let bounds = Bounds { after: String::new(), last: Some(job.clone()) };
                vec![
                    KeyOp::Unchanged { key: JOBS.into(), is_prefix: true, bounds, since: version.0 },
                    KeyOp::Put { key: job.clone(), value: None, ttl: None },
                    put(format!("{DONE}{job} {}", self.attempts)),
                ]
            }
        };
        Next::Send(Request::run(&transaction([(DEFAULT_NAME, ops)], TIMEOUT_MS)))
    }

    pub(super) fn on_consumed(
        &mut self,
        cluster: &mut Cluster<'_>,
        number: usize,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let consumer = std::mem::take(&mut self.consumers[number]);
        let Some(ended) = answer.ended() else { return Ok(()) };
        match (consumer, ended.abort.as_deref()) {
            (Consumer::Reading, None) => {
                if let (Some(version), [Found::Pairs { pairs, more }]) =
                    (ended.version, &ended.answers[0].1[..])
                    && let Some((job, _)) = pairs.first()
                {
                    self.consumers[number] =
                        Consumer::Chosen { job: job.clone(), version, has_backlog: *more };
                }
            }
            (Consumer::Chosen { has_backlog: true, .. }, None) => cluster.run.reach(JOB_TAKEN),
            (Consumer::Chosen { job, .. }, Some("changed")) if self.taken[&job] == 1 => {
                return Err((
                    "a scan conflicts only with what it has read",
                    format!("nobody else took {job}"),
                ));
            }
            (Consumer::Chosen { .. }, Some("changed")) => cluster.run.reach(JOB_CONTESTED),
            _ => {}
        }
        Ok(())
    }
}

/// The end of a run.
impl Queue {
    pub(super) fn open_work(&self) -> Option<String> {
        self.is_ordering.then(|| format!("the order {} has no outcome", self.orders.len()))
    }

    /// Checks that each job of an order either waits or was taken once, and that there are no others.
    pub(super) fn check_end(&self, stored: &[(Bytes, Bytes)]) -> Result<(), Violation> {
        let keys = stored.iter().map(|(key, _)| str::from_utf8(key).expect("keys are text"));
        let jobs = keys.filter_map(|key| key.trim_start_matches(DONE).split(' ').next());
        let mut found: Vec<&str> = jobs.filter(|key| key.starts_with(JOBS)).collect();
        found.sort_unstable();
        let ordered: Vec<&str> = self.orders.iter().flatten().map(String::as_str).collect();
        if found != ordered {
            return Err(("each order is one job, which is taken once", format!("{found:?} for {ordered:?}")));
        }
        Ok(())
    }
}

fn put(key: String) -> KeyOp {
    KeyOp::Put { key, value: Some("1".into()), ttl: None }
}

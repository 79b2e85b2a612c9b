//! The keys or nodes in the running cluster. All requests can be repeated, so they outlast an election.

use super::plan::Summary;
use super::{Undo, keyspace};
use crate::common::api::{self, Client, Error, Request, insist, segment};
use crate::common::arguments::Login;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::keys::etcd_range;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::de::DeserializeOwned;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use synod_api::header;
use synod_api::keyspaces::{Consistency, Keyspace};
use synod_api::undo::{HistoryReach, UndoCompared, UndoComparison, UndoStep, UndoWritten};
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use synod_protocols::Wire;
use synod_server::undo::{Found, Item};
use tokio::runtime::Runtime;

/// Number of timeouts for which a request is repeated.
const RETRY_TIMEOUTS: u32 = 4;
/// Pause before a retry.
pub const PAUSE: Duration = Duration::from_millis(50);
/// Number of keys in a page of etcd's history.
const PAGE_KEYS: i64 = 256;

/// Receives the items of a source in ascending order, until it breaks.
pub type Visit<'a> = &'a mut dyn FnMut(Item) -> ControlFlow<()>;

pub enum Place {
    Etcd,
    ZooKeeper,
    Consul,
    /// A keyspace on the log.
    Keyspace(String),
    /// A causal or eventual keyspace, with its members.
    Weak(String, Vec<String>),
}

pub struct Target {
    pub place: Place,
    /// Prefix of the keys, or the path of the subtree.
    pub prefix: String,
    client: Client,
    runtime: Runtime,
    login: Login,
    endpoints: Vec<String>,
    timeout: Duration,
}

impl Target {
    pub fn connect(options: &Undo) -> Result<Target, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let mut target = Target {
            place: Place::Etcd,
            prefix: options.prefix.clone(),
            client: api::client(&options.cluster)?,
            runtime: runtime.expect("the operating system gives us an event loop"),
            login: options.cluster.login.clone(),
            endpoints: options.cluster.endpoints().to_vec(),
            timeout: options.cluster.timeout,
        };
        if options.zookeeper {
            target.place = Place::ZooKeeper;
            target.prefix = format!("/{}", options.prefix.trim_matches('/'));
        } else if options.consul {
            target.place = Place::Consul;
        } else if !options.etcd {
            let path = format!("/v1/keyspaces/{}", segment(&options.keyspace));
            let Keyspace { name, model, members, .. } = target.call(&Request::new(Method::GET, path))?;
            target.place = match model {
                Consistency::Linearizable | Consistency::Sequential => Place::Keyspace(name),
                Consistency::Causal | Consistency::Eventual => Place::Weak(name, members),
            };
        }
        Ok(target)
    }

    /// Returns the reach of the history, and the revision before a time.
    pub fn history(&self, at_ms: Option<u64>) -> Result<HistoryReach, Error> {
        let query = at_ms.map(|at| format!("?at={at}")).unwrap_or_default();
        self.call(&Request::new(Method::GET, format!("/v1/undo/history{query}")))
    }

    /// Visits etcd's keys as they were at a revision.
    pub fn visit_revision(&self, revision: i64, visit: Visit<'_>) -> Done {
        let (key, range_end) = etcd_range(&self.prefix, true);
        let mut request =
            RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..RangeRequest::default() };
        let Target { login, endpoints, timeout, .. } = self;
        let mut token = self.runtime.block_on(grpc::authenticate(login, endpoints, *timeout))?;
        let mut until = self.deadline();
        loop {
            let call = grpc::call_as(token.as_ref(), endpoints, *timeout, "/etcdserverpb.KV/Range", &request);
            let RangeResponse { kvs, more, .. } = match self.runtime.block_on(call).map_err(Failure::from) {
                Err(Failure::Unreachable(_)) if Instant::now() < until => {
                    std::thread::sleep(PAUSE);
                    continue;
                }
                // The page may be too large, or the token too old.
                Err(Failure::No(_)) if request.limit > 1 => {
                    request.limit /= 4;
                    token = self.runtime.block_on(grpc::authenticate(login, endpoints, *timeout))?;
                    continue;
                }
                page => page?,
            };
            request.key = kvs.last().map(|last| [&last.key[..], &[0]].concat().into()).unwrap_or_default();
            let mut items = kvs.into_iter().map(|it| Item::Etcd {
                key: it.key,
                value: it.value,
                lease: it.lease,
                revision: Some(revision),
            });
            if items.try_for_each(&mut *visit).is_break() || !more {
                return Ok(());
            }
            until = self.deadline();
        }
    }

    /// Compares items in ascending order with the cluster.
    pub fn compare(&self, items: &[Item]) -> Result<Vec<Found>, Failure> {
        match &self.place {
            _ if items.is_empty() => Ok(Vec::new()),
            Place::Keyspace(name) => Ok(keyspace::compare(self, name, items)?),
            // Any member may be the only one with a later write, so a key is missing only if all lack it.
            Place::Weak(_, members) => {
                members.iter().try_fold(vec![Found::Missing; items.len()], |all, member| {
                    let found = self.compare_at(Some(member), items).map_err(|failure| {
                        failure.with(&format!(
                            "The member {member} must respond, because it may have later writes."
                        ))
                    })?;
                    let merge = |(one, other)| match (&one, &other) {
                        (Found::Missing, _) | (_, Found::Different { .. }) => other,
                        _ => one,
                    };
                    Ok(all.into_iter().zip(found).map(merge).collect())
                })
            }
            Place::Etcd | Place::ZooKeeper | Place::Consul => self.compare_at(None, items),
        }
    }

    /// Returns the number of written items, if the first step after an interruption must not be repeated.
    ///
    /// Only weak keyspaces need this, because they remember neither steps nor old deletions. A step is one
    /// atomic update there, so most of its keys show if it was applied.
    pub fn already_written(&self, changes: &[(Item, Found)]) -> Result<Option<u64>, Failure> {
        if !matches!(self.place, Place::Weak(..)) {
            return Ok(None);
        }
        let (items, before): (Vec<Item>, Vec<Found>) = changes.iter().cloned().unzip();
        let found = self.compare_at(None, &items)?;
        let written = found.iter().filter(|found| **found == Found::Same).count();
        let unchanged = found.iter().zip(&before).filter(|(found, before)| found == before).count();
        Ok((written > unchanged).then_some(written as u64))
    }

    /// Executes a step of a plan. Returns the number of written items.
    pub fn write(&self, summary: &Summary, number: u64, changes: &[(Item, Found)]) -> Result<u64, Failure> {
        let Summary { run, compared_ms, compared_version, .. } = *summary;
        if let Place::Keyspace(name) = &self.place {
            return Ok(keyspace::write(
                self,
                name,
                (&format!("undo-{run}-{number}"), compared_version),
                changes,
            )?);
        }
        let changes = STANDARD.encode(changes.to_vec().to_bytes());
        let step = UndoStep { keyspace: self.weak_keyspace(), run, number, compared_ms, changes };
        Ok(self.call::<UndoWritten>(&api::request(Method::POST, "/v1/undo/steps", &step))?.written)
    }

    pub fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Error> {
        self.runtime.block_on(insist(self.deadline(), async || self.client.call(request).await))
    }

    /// Returns the time until which a request that begins now is repeated.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout * RETRY_TIMEOUTS
    }

    fn compare_at(&self, member: Option<&str>, items: &[Item]) -> Result<Vec<Found>, Failure> {
        let encoded = STANDARD.encode(items.to_vec().to_bytes());
        let body = UndoComparison { keyspace: self.weak_keyspace(), items: encoded };
        let request = api::request(Method::POST, "/v1/undo/compare", &body).header(header::MEMBER, member);
        let found = STANDARD.decode(self.call::<UndoCompared>(&request)?.found).ok();
        let found = found.and_then(|bytes| Vec::from_bytes(bytes.into()).ok());
        found.filter(|found| found.len() == items.len()).ok_or_else(|| {
            Failure::No("Cannot decode the response. Use the cluster's release of `synod`.".into())
        })
    }

    fn weak_keyspace(&self) -> Option<String> {
        if let Place::Weak(name, _) = &self.place { Some(name.clone()) } else { None }
    }
}

//! Clients that watch all keys of a run. Every client receives the changes of all, and reconnects now and
//! then. In the workload `progress`, clients also request progress notifications, and resume after them.

use super::{Client, KEYS, RequestError, Session, at_revision, decoded, delete, key, put, revision};
use crate::common::grpc::Watching;
use crate::tools::test::wait::BACKOFF;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::{Duration, Instant};
use synod_check::history::{Call, Reply};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use tokio::time::timeout;

/// Maximum time that a client waits for changes before its next operation.
const WAIT: Duration = Duration::from_millis(20);
/// Maximum number of responses that one operation returns. The others stay for the next one.
const RESPONSES_MAX: usize = 1_000;
/// Number of operations after which a client reconnects to another member, on average.
const RECONNECT_EVERY: u64 = 12;
/// Maximum number of writes before a client watches again. It must then catch up, or skip compacted changes.
const ABSENCE_MAX: u64 = 20;

/// A client's watch.
#[derive(Default)]
pub struct Watch {
    /// Next revision to receive.
    next: i64,
    /// Revision of the client's own last write.
    written: i64,
    /// Locks that exist, as far as the client has received the changes.
    locks: HashSet<String>,
    open: Option<Watching>,
    /// Number of writes before the client watches again.
    absence: u64,
    /// True if the client requests a progress notification for each new watcher.
    wants_progress: bool,
}

impl Watch {
    /// Creates a watch of all changes after this revision.
    pub fn after(revision: i64, wants_progress: bool) -> Watch {
        Watch { next: revision + 1, wants_progress, ..Watch::default() }
    }

    /// Closes the stream. The next one resumes where it has ended.
    pub fn close(&mut self) {
        self.open = None;
    }

    /// Connects if necessary, and returns the responses that arrive within a short time.
    async fn receive(&mut self, session: &mut Session, prefix: &str) -> Result<Reply, RequestError> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => session.watch(&self.request(prefix)).await?,
        };
        let mut responses: Vec<Value> = Vec::new();
        while responses.len() < RESPONSES_MAX {
            let wait = if responses.is_empty() { WAIT } else { Duration::ZERO };
            let Ok(received) = timeout(wait, open.answers.next::<WatchResponse>()).await else { break };
            let why = match received {
                Ok(Ok(Some(response))) if response.compact_revision != 0 => {
                    if responses.is_empty() {
                        self.next = response.compact_revision;
                        // Their deletions may be among the compacted changes.
                        self.locks.clear();
                        return Ok(Reply::value(false));
                    }
                    "the next revision was compacted".to_owned()
                }
                Ok(Ok(Some(response))) if response.canceled => response.cancel_reason,
                Ok(Ok(Some(response))) if response.created => {
                    if self.wants_progress {
                        // Ignore the error: the next response shows it.
                        let _ = open.request_progress();
                    }
                    continue;
                }
                Ok(Ok(Some(response))) if response.events.is_empty() => {
                    // A progress notification promises that all changes up to its revision were sent.
                    let reached = response.header.unwrap_or_default().revision;
                    if reached < self.next {
                        continue;
                    }
                    self.next = reached + 1;
                    return Ok(Reply::value(responses));
                }
                Ok(Ok(Some(response))) => {
                    responses.push(response.events.iter().map(|event| self.take(event, prefix)).collect());
                    continue;
                }
                Ok(Ok(None)) => "the member has ended the watch".to_owned(),
                Ok(Err((code, message))) => format!("{message} (gRPC code {code})"),
                Err(error) => error.to_string(),
            };
            let error = session.fail_over(why).into_definite();
            return if responses.is_empty() { Err(error) } else { Ok(Reply::value(responses)) };
        }
        self.open = Some(open);
        Ok(Reply::value(responses))
    }

    fn request(&self, prefix: &str) -> WatchCreateRequest {
        let key = Bytes::from(prefix.to_owned());
        let range_end = prefix_end(&key);
        WatchCreateRequest { key, range_end, start_revision: self.next, ..WatchCreateRequest::default() }
    }

    /// Notes a change, and returns it for the history.
    fn take(&mut self, event: &Event, prefix: &str) -> Value {
        let kv = event.kv.clone().unwrap_or_default();
        let name = String::from_utf8_lossy(&kv.key);
        let name = name.strip_prefix(prefix).unwrap_or(&name);
        let value = match event.r#type() {
            EventType::Put => decoded(&kv.value),
            EventType::Delete => Value::Null,
        };
        self.next = kv.mod_revision + 1;
        if value.is_null() {
            self.locks.remove(name);
        } else if name.starts_with("lock") {
            self.locks.insert(name.to_owned());
        }
        json!([kv.mod_revision, name, value])
    }
}

impl Client {
    /// Writes keys, or receives the changes of all clients.
    pub(super) async fn watch(&mut self) -> bool {
        self.watch.absence = self.watch.absence.saturating_sub(1);
        if self.watch.absence > 0 || self.rng.chance(1, 2) {
            self.change().await
        } else {
            self.receive().await
        }
    }

    /// Receives changes.
    pub(super) async fn receive(&mut self) -> bool {
        let mut watch = std::mem::take(&mut self.watch);
        let prefix = self.shared.prefix.clone();
        let call = Call { value: Some(watch.next.into()), ..Call::new("watch") };
        let reply = self.record(call, async |session| watch.receive(session, &prefix).await).await;
        if self.rng.chance(1, RECONNECT_EVERY) {
            (watch.open, watch.absence) = (None, self.rng.below(ABSENCE_MAX));
            self.session.reconnect();
        }
        self.watch = watch;
        reply.is_some()
    }

    /// Writes one to four keys in one transaction. The first one is not deleted, so that there is always a
    /// new revision.
    pub(super) async fn change(&mut self) -> bool {
        let first = self.rng.below(KEYS);
        let count = self.rng.between(1, 4);
        let mut changes: Vec<(String, Value)> = Vec::new();
        for at in 0..count {
            let deletes = at > 0 && self.rng.chance(1, 2);
            let value = if deletes { Value::Null } else { self.shared.fresh().into() };
            changes.push((format!("k{}", (first + at) % KEYS), value));
        }
        let mut call = Call::new("write");
        call.more.insert("ops".into(), changes.iter().map(|(name, value)| json!([name, value])).collect());
        let prefix = self.shared.prefix.clone();
        let reply = self.record(call, async |session| {
            let requests = changes.iter().map(|(name, value)| match value {
                Value::Null => delete(&key(&prefix, name)),
                value => put(&key(&prefix, name), value.to_string()),
            });
            let answer = session.all(requests.collect()).await?;
            Ok(at_revision(Reply::none(), revision(&answer)))
        });
        let Some(reply) = reply.await else { return false };
        self.watch.written = reply.more.get("revision").and_then(Value::as_i64).unwrap_or_default();
        true
    }

    /// Writes and receives until this client has received its own last write, and all locks are gone.
    /// Returns false if the time is up before that.
    pub(super) async fn watch_to_the_end(&mut self, until: Instant) -> bool {
        self.watch.wants_progress = false;
        loop {
            let is_written = self.change().await;
            while self.watch.next <= self.watch.written && Instant::now() < until {
                if !self.receive().await {
                    tokio::time::sleep(BACKOFF).await;
                }
            }
            let has_finished =
                is_written && self.watch.next > self.watch.written && self.watch.locks.is_empty();
            if has_finished || Instant::now() >= until {
                return has_finished;
            }
            tokio::time::sleep(BACKOFF).await;
        }
    }
}

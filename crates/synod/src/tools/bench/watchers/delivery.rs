//! Watchers of one prefix, the clients that change its keys, and the count of the events that arrive.
//!
//! Each change is a put with a revision of its own. So a watcher has received everything exactly once if its
//! revisions increase and their number is the number of changes. Each value begins with the time of its put.

use crate::common::grpc::NoAnswer;
use crate::tools::bench::{call, connect, refused};
use bytes::Bytes;
use http::HeaderValue;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;
use synod_bench::Histogram;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Number of watched keys.
const KEYS: u64 = 100;
/// Length of the time in a value, in bytes.
pub const STAMP_BYTES: usize = size_of::<u64>();

/// Size of the benchmark.
#[derive(Debug)]
pub struct Plan {
    pub endpoints: Vec<String>,
    pub token: Option<HeaderValue>,
    /// Beginning of all watched keys.
    pub prefix: Bytes,
    pub watchers: u64,
    /// Number of clients that change the watched keys. A change waits while the events of this many others
    /// are missing, so the load never exceeds the capacity.
    pub writers: u32,
    /// Minimum time between two changes, on average. Zero for no limit.
    pub interval: Duration,
    /// Length of a value in bytes, at least [`STAMP_BYTES`].
    pub value_bytes: usize,
}

/// Counters of all watchers and writers.
#[derive(Debug)]
pub struct Delivery {
    plan: Plan,
    /// Time from which the times in the values count.
    epoch: Instant,
    created: Cell<u64>,
    changes: Cell<u64>,
    received: Cell<u64>,
    repeated: Cell<u64>,
    latencies: RefCell<Histogram>,
    progressed: Notify,
}

impl Delivery {
    pub fn new(plan: Plan) -> Delivery {
        assert!(plan.watchers > 0 && plan.value_bytes >= STAMP_BYTES, "the options are checked: {plan:?}");
        Delivery {
            plan,
            epoch: Instant::now(),
            created: Cell::new(0),
            changes: Cell::new(0),
            received: Cell::new(0),
            repeated: Cell::new(0),
            latencies: RefCell::default(),
            progressed: Notify::new(),
        }
    }

    /// Number of changes so far.
    pub fn changes(&self) -> u64 {
        self.changes.get()
    }

    /// Number of events that the watchers have received, without repetitions.
    pub fn received(&self) -> u64 {
        self.received.get()
    }

    /// Number of events that a watcher received again, or after a newer one.
    pub fn repeated(&self) -> u64 {
        self.repeated.get()
    }

    /// Number of events that the watchers have not received yet.
    pub fn missing(&self) -> u64 {
        (self.changes.get() * self.plan.watchers).saturating_sub(self.received.get())
    }

    /// True if all watchers have been created.
    pub fn is_watched(&self) -> bool {
        self.created.get() == self.plan.watchers
    }

    /// True if another change may start.
    fn has_room(&self) -> bool {
        self.missing() + self.plan.watchers <= u64::from(self.plan.writers) * self.plan.watchers
    }

    /// Returns the latencies of the events since the last call.
    pub fn take_latencies(&self) -> Histogram {
        self.latencies.take()
    }

    /// Waits until the counters fulfil a condition. It is checked when the last watcher has been created, and
    /// whenever the number of received events reaches a multiple of the watchers.
    pub async fn wait(&self, is_met: impl Fn(&Delivery) -> bool) {
        loop {
            let progressed = self.progressed.notified();
            if is_met(self) {
                return;
            }
            progressed.await;
        }
    }

    /// Creates watchers on one connection, and receives their events until the connection fails.
    pub async fn watch(&self, endpoint: &str, watchers: usize) -> Result<Infallible, NoAnswer> {
        let connection = connect(endpoint, self.plan.token.clone()).await?;
        let key = self.plan.prefix.clone();
        let range_end = prefix_end(&self.plan.prefix);
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (_requests, mut answers) =
            connection.exchange("/etcdserverpb.Watch/Watch", &vec![create; watchers]).await?;
        let mut revisions = HashMap::new();
        loop {
            match answers.next::<WatchResponse>().await? {
                Ok(Some(response)) => self.on_response(&mut revisions, &response)?,
                Ok(None) => return Err("the member has ended the watch".into()),
                Err(status) => return Err(refused(status)),
            }
        }
    }

    /// Counts the events of a response. `revisions` has the last revision that each watcher of the connection
    /// has received.
    fn on_response(&self, revisions: &mut HashMap<i64, i64>, response: &WatchResponse) -> Result<(), String> {
        let WatchResponse { watch_id, created, canceled, cancel_reason, events, .. } = response;
        if *canceled {
            return Err(format!("the member has cancelled a watcher: {cancel_reason}"));
        }
        if *created {
            revisions.insert(*watch_id, 0);
            self.created.set(self.created.get() + 1);
            if self.is_watched() {
                self.progressed.notify_waiters();
            }
        }
        if events.is_empty() {
            return Ok(());
        }
        let Some(last) = revisions.get_mut(watch_id) else {
            return Err(format!("the member sent events of watcher {watch_id}, which was not created"));
        };
        let now = self.now_ns();
        let before = self.received.get();
        let mut latencies = self.latencies.borrow_mut();
        for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
            if kv.mod_revision <= *last {
                self.repeated.set(self.repeated.get() + 1);
                continue;
            }
            *last = kv.mod_revision;
            self.received.set(self.received.get() + 1);
            if let Some(stamp) = kv.value.first_chunk::<STAMP_BYTES>() {
                let latency = now.saturating_sub(u64::from_be_bytes(*stamp));
                latencies.record(Duration::from_nanos(latency));
            }
        }
        if before / self.plan.watchers < self.received.get() / self.plan.watchers {
            self.progressed.notify_waiters();
        }
        Ok(())
    }

    /// Changes watched keys, one after the other, until the given time. `writer` is this client's number.
    pub async fn write(&self, writer: u32, until: Instant) -> Result<(), NoAnswer> {
        let Plan { endpoints, token, interval, writers, .. } = &self.plan;
        let mut connection = connect(&endpoints[writer as usize % endpoints.len()], token.clone()).await?;
        let mut due = Instant::now() + *interval * writer;
        while due.max(Instant::now()) < until {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            if timeout_at(until, self.wait(Delivery::has_room)).await.is_err() {
                break;
            }
            let request = self.next_change();
            let _: PutResponse =
                call(&mut connection, "/etcdserverpb.KV/Put", &request).await?.map_err(refused)?;
            due += *interval * *writers;
        }
        Ok(())
    }

    fn next_change(&self) -> PutRequest {
        let number = self.changes.get();
        self.changes.set(number + 1);
        let key = [&self.plan.prefix[..], (number % KEYS).to_string().as_bytes()].concat();
        let mut value = vec![0; self.plan.value_bytes];
        value[..STAMP_BYTES].copy_from_slice(&self.now_ns().to_be_bytes());
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_etcd::proto::mvccpb::{Event, KeyValue};

    fn delivery(watchers: u64) -> Delivery {
        Delivery::new(Plan {
            endpoints: Vec::new(),
            token: None,
            prefix: Bytes::from_static(b"w/"),
            watchers,
            writers: 1,
            interval: Duration::ZERO,
            value_bytes: 16,
        })
    }

    fn created(watch_id: i64) -> WatchResponse {
        WatchResponse { watch_id, created: true, ..WatchResponse::default() }
    }

    /// Returns a response with the last change at each of these revisions.
    fn events(delivery: &Delivery, watch_id: i64, revisions: &[i64]) -> WatchResponse {
        let PutRequest { key, value, .. } = delivery.next_change();
        delivery.changes.set(delivery.changes.get() - 1);
        let event = |&mod_revision: &i64| {
            let kv = KeyValue { key: key.clone(), value: value.clone(), mod_revision, ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        WatchResponse { watch_id, events: revisions.iter().map(event).collect(), ..WatchResponse::default() }
    }

    #[test]
    fn missing_and_repeated_events_are_counted() {
        let delivery = delivery(2);
        let mut revisions = HashMap::new();
        let mut on = |response: WatchResponse| delivery.on_response(&mut revisions, &response);
        assert!(on(events(&delivery, 0, &[5])).is_err(), "the watcher does not exist yet");
        on(created(0)).expect("a watcher");
        assert!(!delivery.is_watched());
        on(created(1)).expect("a watcher");
        assert!(delivery.is_watched());

        delivery.next_change();
        assert!(!delivery.has_room(), "nobody has received the change");
        on(events(&delivery, 0, &[5])).expect("an event");
        assert_eq!(delivery.missing(), 1);
        on(events(&delivery, 1, &[5])).expect("an event");
        assert!(delivery.has_room() && delivery.missing() == 0);
        assert_eq!(delivery.take_latencies().count(), 2);

        delivery.next_change();
        on(events(&delivery, 0, &[5, 6, 6])).expect("events");
        assert_eq!((delivery.received(), delivery.repeated(), delivery.missing()), (3, 2, 1));
        let cancelled = WatchResponse { canceled: true, ..created(0) };
        assert!(on(cancelled).is_err());
    }
}

//! The load of a crash test, and the check of its result.
//!
//! The load reaches every kind of file that a member writes. Values are both in the tree and in value files.
//! Overwritten values and compactions of the history let the members collect garbage.

use super::SETTLE_TIMEOUT;
use crate::client::grpc;
use crate::failure::Failure;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_store::LARGE_VALUE_BYTES_MIN;
use synod_store::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use tokio::task::{JoinHandle, spawn_local};

/// Number of clients that write at the same time.
const WRITERS: usize = 4;
/// Time limit of a write. After it the outcome is unknown.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two writes of a client.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// Lengths of the values of new keys, in bytes.
const VALUE_BYTES: [usize; 5] = [5, LARGE_VALUE_BYTES_MIN - 1, LARGE_VALUE_BYTES_MIN, 20, 700];
/// Length of the value that is overwritten, in bytes. Most of a value file thus becomes garbage.
const GARBAGE_BYTES: usize = 4000;
/// Interval between two overwrites.
const GARBAGE_EVERY: Duration = Duration::from_millis(20);
/// Number of overwrites between two compactions of the history.
const COMPACT_EVERY: u64 = 50;
/// Number of keys that the check reads in one request.
const PAGE_KEYS: i64 = 2000;

/// Clients that write until they are stopped.
pub struct Writers {
    shared: Rc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

struct Shared {
    endpoints: Vec<String>,
    is_stopped: Cell<bool>,
    acknowledged: RefCell<Vec<String>>,
}

impl Writers {
    /// Starts the clients. They compact the history only if `may_compact` is true, because that ends watches.
    pub fn start(endpoints: Vec<String>, may_compact: bool) -> Writers {
        let shared =
            Rc::new(Shared { endpoints, is_stopped: Cell::new(false), acknowledged: RefCell::default() });
        let mut tasks: Vec<_> =
            (0..WRITERS).map(|number| spawn_local(write(number, Rc::clone(&shared)))).collect();
        if may_compact {
            tasks.push(spawn_local(make_garbage(Rc::clone(&shared))));
        }
        Writers { shared, tasks }
    }

    /// Stops the clients, and returns the keys of their acknowledged writes.
    pub async fn stop(self) -> Vec<String> {
        self.shared.is_stopped.set(true);
        for task in self.tasks {
            task.await.expect("a client does not panic");
        }
        self.shared.acknowledged.take()
    }
}

/// Returns the acknowledged keys that some member lacks, or for which it has another value.
pub async fn missing(endpoints: &[String], acknowledged: &[String]) -> Result<Vec<String>, Failure> {
    let mut members = Vec::new();
    for endpoint in endpoints {
        members.push(intact_keys(endpoint).await?);
    }
    let is_missing = |key: &&String| members.iter().any(|keys| !keys.contains(key.as_bytes()));
    Ok(acknowledged.iter().filter(is_missing).cloned().collect())
}

/// Reads all keys of the writers from one member. Returns those with the right value.
async fn intact_keys(endpoint: &str) -> Result<HashSet<Bytes>, Failure> {
    let endpoint = [endpoint.to_owned()];
    let mut page =
        RangeRequest { key: "w".into(), range_end: "x".into(), limit: PAGE_KEYS, ..RangeRequest::default() };
    let (mut keys, mut answered) = (HashSet::new(), Instant::now());
    loop {
        let found: RangeResponse =
            match grpc::call(&endpoint, SETTLE_TIMEOUT, "/etcdserverpb.KV/Range", &page).await {
                Ok(found) => found,
                Err(error) if answered.elapsed() > SETTLE_TIMEOUT => {
                    return Err(Failure::Unreachable(error.to_string()));
                }
                Err(_) => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
        answered = Instant::now();
        let intact = found.kvs.iter().filter(|pair| pair.value == value_of(&pair.key));
        // Copied, because a key would keep its whole response in memory.
        keys.extend(intact.map(|pair| Bytes::copy_from_slice(&pair.key)));
        match found.kvs.last() {
            Some(last) if found.more => page.key = [&last.key[..], &[0]].concat().into(),
            _ => return Ok(keys),
        }
    }
}

/// Returns the value of a key: the key, repeated to a length that its last digit selects.
fn value_of(key: &[u8]) -> Bytes {
    let digit = key.last().map_or(0, |digit| usize::from(*digit));
    key.iter().copied().cycle().take(VALUE_BYTES[digit % VALUE_BYTES.len()]).collect()
}

/// Writes new keys one after the other, and records those that were acknowledged.
async fn write(number: usize, shared: Rc<Shared>) {
    for count in (0_usize..).take_while(|_| !shared.is_stopped.get()) {
        let key = format!("w{number}/{count:08}");
        let put =
            PutRequest { key: key.clone().into(), value: value_of(key.as_bytes()), ..PutRequest::default() };
        // Each write goes to the next member, so that every member acknowledges writes.
        let endpoint = &shared.endpoints[(number + count) % shared.endpoints.len()..][..1];
        let answer: Result<PutResponse, _> =
            grpc::call(endpoint, CALL_TIMEOUT, "/etcdserverpb.KV/Put", &put).await;
        if answer.is_ok() {
            shared.acknowledged.borrow_mut().push(key);
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
}

/// Overwrites one key, and compacts the history. Ignores errors, which the faults cause.
async fn make_garbage(shared: Rc<Shared>) {
    let put = PutRequest {
        key: "garbage".into(),
        value: vec![b'g'; GARBAGE_BYTES].into(),
        ..PutRequest::default()
    };
    for count in (1_u64..).take_while(|_| !shared.is_stopped.get()) {
        let answer = grpc::call(&shared.endpoints, CALL_TIMEOUT, "/etcdserverpb.KV/Put", &put).await;
        if let Ok(PutResponse { header: Some(header), .. }) = answer
            && count % COMPACT_EVERY == 0
        {
            let compact = CompactionRequest { revision: header.revision, physical: false };
            let _: Result<CompactionResponse, _> =
                grpc::call(&shared.endpoints, CALL_TIMEOUT, "/etcdserverpb.KV/Compact", &compact).await;
        }
        tokio::time::sleep(GARBAGE_EVERY).await;
    }
}

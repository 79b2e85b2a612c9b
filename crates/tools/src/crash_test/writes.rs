//! The load of a crash test, and the check of its result.
//!
//! The load reaches every kind of file that a member writes. Values are both in the tree and in value files.
//! Overwritten values and compactions of the history let the members collect garbage.

use super::SETTLE_TIMEOUT;
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_client::failure::{Done, Failure};
use synod_client::grpc;
use synod_etcd::LARGE_VALUE_BYTES_MIN;
use synod_etcd::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use synod_etcd::proto::mvccpb::KeyValue;
use tokio::task::{JoinHandle, spawn_local};

/// Number of clients that write at the same time.
const WRITERS: usize = 4;
/// Time limit of a write. After it the outcome is unknown.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two writes of a client.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// Lengths of the values of new keys, in bytes.
const VALUE_BYTES: [usize; 5] = [5, LARGE_VALUE_BYTES_MIN - 1, LARGE_VALUE_BYTES_MIN, 20, 700];
/// The key that is overwritten. It is in the range of the writers' keys.
const OVERWRITTEN: &str = "w-overwritten";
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
    acknowledged: RefCell<Acknowledged>,
}

/// The writes that the cluster has acknowledged.
#[derive(Clone, Default)]
pub struct Acknowledged {
    /// Keys that were written once.
    pub keys: Vec<String>,
    /// Revision of the latest write of [`OVERWRITTEN`]; 0 before the first.
    overwritten: i64,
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

    /// Returns the writes that were acknowledged so far.
    pub fn acknowledged(&self) -> Acknowledged {
        self.shared.acknowledged.borrow().clone()
    }

    /// Stops the clients, and returns their acknowledged writes.
    pub async fn stop(self) -> Acknowledged {
        self.shared.is_stopped.set(true);
        for task in self.tasks {
            task.await.expect("a client does not panic");
        }
        self.shared.acknowledged.take()
    }
}

/// Returns the keys for which some member lacks an acknowledged write, or has a value that nobody wrote.
pub async fn missing(endpoints: &[String], acknowledged: &Acknowledged) -> Result<Vec<String>, Failure> {
    let mut missing = BTreeSet::new();
    for endpoint in endpoints {
        missing.extend(differences(&read_all(endpoint).await?, acknowledged));
    }
    Ok(missing.into_iter().collect())
}

/// Fails if a write is missing, or if there was none to lose.
pub fn verdict(acknowledged: &Acknowledged, missing: &[String]) -> Done {
    match missing.first() {
        Some(first) => Err(Failure::No(format!(
            "{} acknowledged writes are missing. The first is {first}.",
            missing.len()
        ))),
        None if acknowledged.keys.is_empty() => Err(Failure::Unreachable(
            "No write was acknowledged, so nothing was tested. Read the output of the members.".into(),
        )),
        None => Ok(()),
    }
}

/// Compares the pairs of one member, in order of their keys, with the acknowledged writes.
fn differences(pairs: &[KeyValue], acknowledged: &Acknowledged) -> Vec<String> {
    let revision = |key: &str| {
        let place = pairs.binary_search_by(|pair| pair.key[..].cmp(key.as_bytes()));
        place.map_or(0, |place| pairs[place].mod_revision)
    };
    let lost = acknowledged.keys.iter().filter(|key| revision(key) == 0).cloned();
    let stale = (revision(OVERWRITTEN) < acknowledged.overwritten).then(|| OVERWRITTEN.to_owned());
    let wrong = pairs.iter().filter(|pair| pair.value != value_of(&pair.key));
    lost.chain(stale).chain(wrong.map(|pair| String::from_utf8_lossy(&pair.key).into_owned())).collect()
}

/// Reads all pairs of the writers from one member.
async fn read_all(endpoint: &str) -> Result<Vec<KeyValue>, Failure> {
    let endpoint = [endpoint.to_owned()];
    let mut page =
        RangeRequest { key: "w".into(), range_end: "x".into(), limit: PAGE_KEYS, ..RangeRequest::default() };
    let (mut pairs, mut answered) = (Vec::new(), Instant::now());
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
        pairs.extend(found.kvs);
        match pairs.last() {
            Some(last) if found.more => page.key = [&last.key[..], &[0]].concat().into(),
            _ => return Ok(pairs),
        }
    }
}

/// Returns the value of a key: the key, repeated to a length that its last digit selects.
fn value_of(key: &[u8]) -> Bytes {
    let len = match key.last() {
        Some(digit) if digit.is_ascii_digit() => VALUE_BYTES[usize::from(*digit) % VALUE_BYTES.len()],
        _ => GARBAGE_BYTES,
    };
    key.iter().copied().cycle().take(len).collect()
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
            shared.acknowledged.borrow_mut().keys.push(key);
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
}

/// Overwrites one key, and compacts the history. Ignores errors, which the faults cause.
async fn make_garbage(shared: Rc<Shared>) {
    let value = value_of(OVERWRITTEN.as_bytes());
    let put = PutRequest { key: OVERWRITTEN.into(), value, ..PutRequest::default() };
    for count in (1_u64..).take_while(|_| !shared.is_stopped.get()) {
        let answer = grpc::call(&shared.endpoints, CALL_TIMEOUT, "/etcdserverpb.KV/Put", &put).await;
        if let Ok(PutResponse { header: Some(header), .. }) = answer {
            shared.acknowledged.borrow_mut().overwritten = header.revision;
            if count % COMPACT_EVERY == 0 {
                let compact = CompactionRequest { revision: header.revision, physical: false };
                let _: Result<CompactionResponse, _> =
                    grpc::call(&shared.endpoints, CALL_TIMEOUT, "/etcdserverpb.KV/Compact", &compact).await;
            }
        }
        tokio::time::sleep(GARBAGE_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_an_acknowledged_write_does_not_pass() {
        let one = Acknowledged { keys: vec!["w0/1".into()], overwritten: 0 };
        assert!(verdict(&one, &[]).is_ok());
        assert!(matches!(verdict(&one, &one.keys), Err(Failure::No(_))));
        assert!(matches!(verdict(&Acknowledged::default(), &[]), Err(Failure::Unreachable(_))));
    }

    #[test]
    fn lost_stale_and_wrong_values_are_found() {
        let pair = |key: &'static str, mod_revision| KeyValue {
            key: key.into(),
            value: value_of(key.as_bytes()),
            mod_revision,
            ..KeyValue::default()
        };
        let acknowledged = Acknowledged { keys: vec!["w0/1".into(), "w0/2".into()], overwritten: 7 };
        let mut pairs = vec![pair(OVERWRITTEN, 7), pair("w0/1", 2), pair("w0/2", 3), pair("w0/3", 4)];
        assert!(differences(&pairs, &acknowledged).is_empty());
        pairs[0].mod_revision = 6;
        pairs[3].value = "other".into();
        pairs.remove(1);
        assert_eq!(differences(&pairs, &acknowledged), ["w0/1", OVERWRITTEN, "w0/3"]);
    }
}

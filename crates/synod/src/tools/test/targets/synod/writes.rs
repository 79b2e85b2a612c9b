//! Writes beside the workload, and the check that each member has all that were acknowledged.
//!
//! The load reaches every kind of file that a member writes. Values are both in the tree and in value files.
//! Overwritten values and compactions of the history let the members collect garbage.

use crate::common::grpc;
use crate::tools::test::cluster::{CALL_TIMEOUT, Node, Problem, SETTLE_TIMEOUT};
use crate::tools::test::wait::retry_for;
use crate::tools::test::workload::etcd::Session;
use crate::tools::test::workload::{Endpoint, Route};
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::LARGE_VALUE_BYTES_MIN;
use synod_etcd::proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use synod_etcd::proto::mvccpb::KeyValue;
use tokio::task::JoinSet;

/// Pause between two writes of a client.
const WRITE_EVERY: Duration = Duration::from_millis(20);
/// Lengths of the values of new keys, in bytes.
const VALUE_BYTES: [usize; 5] = [5, LARGE_VALUE_BYTES_MIN - 1, LARGE_VALUE_BYTES_MIN, 20, 700];
/// The key that is overwritten. It is in the range of the writers' keys.
const OVERWRITTEN: &str = "w-overwritten";
/// Length of the value that is overwritten, in bytes. Most of a value file thus becomes garbage.
const GARBAGE_BYTES: usize = 4000;
/// Interval between two overwrites.
const GARBAGE_EVERY: Duration = Duration::from_millis(20);
/// Number of keys that the check reads in one request.
const PAGE_KEYS: i64 = 2000;

/// Clients that write until they are dropped.
pub struct Writers {
    acknowledged: Rc<RefCell<Acknowledged>>,
    _tasks: JoinSet<()>,
}

/// The writes that the cluster has acknowledged.
#[derive(Clone, Default)]
pub struct Acknowledged {
    /// Keys that were written once.
    keys: Vec<String>,
    /// Revision of the latest write of [`OVERWRITTEN`]; 0 before the first.
    overwritten: i64,
}

impl Writers {
    /// Starts a client for each member, and one that makes garbage.
    pub fn start(endpoints: &[Endpoint]) -> Writers {
        let acknowledged = Rc::default();
        let mut tasks = JoinSet::new();
        let session = |endpoints| Session::new(Route::new(endpoints, 0, CALL_TIMEOUT));
        for (number, endpoint) in endpoints.chunks(1).enumerate() {
            tasks.spawn_local(write(number, session(endpoint), Rc::clone(&acknowledged)));
        }
        tasks.spawn_local(make_garbage(session(endpoints), Rc::clone(&acknowledged)));
        Writers { acknowledged, _tasks: tasks }
    }

    /// Returns the writes that were acknowledged so far.
    pub fn acknowledged(&self) -> Acknowledged {
        self.acknowledged.borrow().clone()
    }
}

impl Acknowledged {
    /// Describes a successful check.
    ///
    /// # Errors
    /// There was no write to lose.
    pub fn summary(&self) -> Result<String, Problem> {
        match self.keys.len() {
            0 => Err(Problem::Inconclusive("no write was acknowledged. Read the logs in the report".into())),
            count => Ok(format!("every member has all of {count} additional acknowledged writes")),
        }
    }
}

/// Compares a member's data with the acknowledged writes.
///
/// # Errors
/// The member cannot be read, lacks a write, or has a value that nobody wrote.
pub async fn check(Node { name, client, .. }: &Node, acknowledged: &Acknowledged) -> Result<(), Problem> {
    let pairs = read_all(&client.to_string()).await;
    let pairs = pairs.map_err(|error| Problem::Inconclusive(format!("{name} cannot be read: {error}")))?;
    match &differences(&pairs, acknowledged)[..] {
        [] => Ok(()),
        all => Err(Problem::Violation(format!(
            "{name} lacks {} acknowledged writes, such as {}",
            all.len(),
            all[0]
        ))),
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
async fn read_all(endpoint: &str) -> Result<Vec<KeyValue>, grpc::CallError> {
    let endpoint = [endpoint.to_owned()];
    let mut page =
        RangeRequest { key: "w".into(), range_end: "x".into(), limit: PAGE_KEYS, ..RangeRequest::default() };
    let mut pairs = Vec::new();
    loop {
        let read = async || grpc::call(&endpoint, SETTLE_TIMEOUT, "/etcdserverpb.KV/Range", &page).await;
        let found: RangeResponse = retry_for(SETTLE_TIMEOUT, read).await?;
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
async fn write(number: usize, mut session: Session, acknowledged: Rc<RefCell<Acknowledged>>) {
    for count in 0..u64::MAX {
        let key = format!("w{number}/{count:08}");
        let put =
            PutRequest { key: key.clone().into(), value: value_of(key.as_bytes()), ..PutRequest::default() };
        let answer: Result<PutResponse, _> = session.call("/etcdserverpb.KV/Put", &put).await;
        if answer.is_ok() {
            acknowledged.borrow_mut().keys.push(key);
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
}

/// Overwrites one key. Ignores errors, which the faults cause.
async fn make_garbage(mut session: Session, acknowledged: Rc<RefCell<Acknowledged>>) {
    let value = value_of(OVERWRITTEN.as_bytes());
    let put = PutRequest { key: OVERWRITTEN.into(), value, ..PutRequest::default() };
    loop {
        let answer = session.call("/etcdserverpb.KV/Put", &put).await;
        if let Ok(PutResponse { header: Some(header), .. }) = answer {
            acknowledged.borrow_mut().overwritten = header.revision;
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
        assert!(one.summary().is_ok());
        assert!(matches!(Acknowledged::default().summary(), Err(Problem::Inconclusive(_))));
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

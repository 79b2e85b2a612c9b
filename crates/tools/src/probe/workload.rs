//! Workloads of a probe: their operations, and the requests that these send to etcd.
//!
//! No value is written twice, so that each read identifies the write that it saw.

use super::Probe;
use super::log::Log;
use super::session::{Lost, Session};
use bytes::Bytes;
use clap::ValueEnum;
use serde_json::{Map, Value, json};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_check::history::{Call, Header, History, Operation, Outcome, Reply};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response;
use synod_etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use synod_protocols::rng::Rng;

mod append;
mod bank;
mod lease;
mod lock;
mod watch;

/// Number of keys of the workloads `kv`, `watch` and `lease`, without the locks.
const KEYS: u64 = 8;

/// Operations of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// One key: read, write, compare-and-set
    Register,
    /// Eight keys: get, put, delete, compare-and-set
    Kv,
    /// Transactions that append to lists and read them
    Append,
    /// Transfers between accounts, and reads of all balances
    Bank,
    /// A lock with fencing tokens, and a resource that it guards
    Lock,
    /// Writes of eight keys, and watches of all of them
    Watch,
    /// Locks with leases, which clients renew, release or abandon, and watches
    Lease,
}

impl Workload {
    /// Name of the workload on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Register => "register",
            Workload::Kv => "kv",
            Workload::Append => "append",
            Workload::Bank => "bank",
            Workload::Lock => "lock",
            Workload::Watch => "watch",
            Workload::Lease => "lease",
        }
    }

    /// Returns the reason if a history lacks the changes that the workload tests. Reads of an empty store
    /// satisfy every model.
    pub fn untested(self, history: &History) -> Option<String> {
        let (name, ops): (&str, &[&str]) = match self {
            Workload::Register | Workload::Kv | Workload::Watch => ("write", &["write", "put", "cas"]),
            Workload::Append => ("append", &["txn"]),
            Workload::Bank => ("transfer", &["transfer"]),
            Workload::Lock | Workload::Lease => ("acquisition of a lock", &["acquire"]),
        };
        let is_change = |Operation { call, outcome, .. }: &Operation| {
            let steps = call.more.get("ops").and_then(Value::as_array).filter(|_| self == Workload::Append);
            ops.contains(&&*call.op)
                && steps.is_none_or(|steps| steps.iter().any(|step| step[0] == "append"))
                && matches!(outcome, Outcome::Ok(reply) if reply.value != Some(Value::Bool(false)))
        };
        let is_tested = history.operations.iter().any(is_change);
        (!is_tested).then(|| format!("no {name} succeeded. Check the cluster, or use a longer --for"))
    }
}

/// State that all clients of a run share.
pub struct Shared {
    workload: Workload,
    prefix: String,
    exclusive: bool,
    /// Revision of the cluster before the first operation. 0 if the workload does not need it.
    revision: i64,
    /// Latest value written. Values are counted up.
    latest: Cell<u64>,
    lists: append::Lists,
}

impl Shared {
    /// Creates the state of a run whose keys all begin with `prefix`.
    pub fn new(options: &Probe, prefix: String, header: &Header) -> Shared {
        let (workload, exclusive) = (options.workload, options.exclusive);
        let revision = header.more.get("revision").and_then(Value::as_i64).unwrap_or_default();
        let lists = append::Lists::default();
        Shared { workload, prefix, exclusive, revision, latest: Cell::new(0), lists }
    }

    fn fresh(&self) -> u64 {
        self.latest.set(self.latest.get() + 1);
        self.latest.get()
    }

    /// Deletes the keys of the run. They remain if no member answers within `timeout`.
    pub async fn clean_up(&self, session: &mut Session, timeout: Duration) {
        let all = DeleteRangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            ..DeleteRangeRequest::default()
        };
        let _ =
            insist(timeout, async || session.all(vec![Request::RequestDeleteRange(all.clone())]).await).await;
    }
}

/// Writes the initial data and returns the header of the history. Fails if no member answers in time.
pub async fn prepare(
    options: &Probe,
    prefix: &str,
    seed: u64,
    session: &mut Session,
    timeout: Duration,
) -> Result<Header, String> {
    let object = match options.workload {
        Workload::Register => "register",
        Workload::Kv if options.exclusive => "etcd",
        Workload::Kv => "kv",
        Workload::Append => "list-append",
        Workload::Bank => "bank",
        Workload::Lock => "lock",
        Workload::Watch | Workload::Lease => "watch",
    };
    let mut header = Header::new(object);
    header.source = Some(format!("synod probe {}", options.at.endpoints.join(",")));
    header.about = Some(format!("{} clients, {:?}, seed {seed}", options.clients, options.span));
    let initial: Vec<(String, String)> = match options.workload {
        Workload::Bank => bank::initial(&mut header),
        Workload::Lock => lock::initial(&mut header),
        Workload::Register | Workload::Kv | Workload::Append | Workload::Watch | Workload::Lease => {
            Vec::new()
        }
    };
    // Repeating this request is harmless: it writes only if the first key does not exist.
    let absent = compare(&key(prefix, initial.first().map_or("", |(name, _)| name)), Is::Absent);
    let puts = initial.into_iter().map(|(name, value)| put(&key(prefix, &name), value)).map(operation);
    let request = TxnRequest { compare: vec![absent], success: puts.collect(), failure: Vec::new() };
    let answer = insist(timeout, async || session.txn(request.clone()).await).await;
    let answer = answer.map_err(|lost| format!("No member answered: {}.", lost.words))?;
    if ["etcd", "watch"].contains(&object) {
        header.more.insert("revision".into(), revision(&answer).into());
    }
    Ok(header)
}

/// Repeats a request until it succeeds or the time is up. Then returns the last error.
async fn insist<T>(timeout: Duration, mut attempt: impl AsyncFnMut() -> Result<T, Lost>) -> Result<T, Lost> {
    let until = Instant::now() + timeout;
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(lost) if Instant::now() >= until => return Err(lost),
            Err(_) => tokio::time::sleep(super::BACKOFF).await,
        }
    }
}

/// A client with at most one request in progress.
pub struct Client {
    name: String,
    session: Session,
    rng: Rng,
    shared: Rc<Shared>,
    log: Rc<RefCell<Log>>,
    /// Last value seen of each key; a compare-and-set expects it.
    seen: Map<String, Value>,
    lock: lock::Held,
    leased: lease::Leased,
    watch: watch::Watch,
}

impl Client {
    /// Creates the client with this number.
    pub fn new(
        number: usize,
        session: Session,
        rng: Rng,
        shared: Rc<Shared>,
        log: Rc<RefCell<Log>>,
    ) -> Client {
        let watch = watch::Watch::after(shared.revision);
        Client {
            name: format!("c{number}"),
            session,
            rng,
            shared,
            log,
            seen: Map::new(),
            lock: lock::Held::default(),
            leased: lease::Leased::default(),
            watch,
        }
    }

    /// Runs one operation. Returns true if it succeeded.
    pub async fn step(&mut self) -> bool {
        match self.shared.workload {
            Workload::Register => self.single("register").await,
            Workload::Kv => {
                let name = format!("k{}", self.rng.below(KEYS));
                self.single(&name).await
            }
            Workload::Append => self.append().await,
            Workload::Bank => self.bank().await,
            Workload::Lock => self.lock().await,
            Workload::Watch => self.watch().await,
            Workload::Lease => self.lease().await,
        }
    }

    /// Reads all data of the workload, and repeats each read until it succeeds. Returns false if one has not
    /// succeeded after `timeout`.
    pub async fn read_all(mut self, timeout: Duration) -> bool {
        let reads: Vec<String> = match self.shared.workload {
            Workload::Register => vec!["register".into()],
            Workload::Kv => (0..KEYS).map(|number| format!("k{number}")).collect(),
            Workload::Append => self.shared.lists.names(),
            Workload::Bank | Workload::Lock => vec![String::new()],
            Workload::Watch | Workload::Lease => {
                return self.watch_to_the_end(Instant::now() + timeout).await;
            }
        };
        for name in reads {
            let until = Instant::now() + timeout;
            while !self.read_once(&name).await {
                if Instant::now() >= until {
                    return false;
                }
                tokio::time::sleep(super::BACKOFF).await;
            }
        }
        true
    }

    /// Tries one final read. Returns true if it succeeded.
    async fn read_once(&mut self, name: &str) -> bool {
        match self.shared.workload {
            Workload::Append => self.transact(&[append::Micro::Read(name.to_owned())]).await,
            Workload::Bank => self.balances().await,
            // The answer shows a lock that lost its holder, and a token that went back.
            Workload::Lock => self.acquire().await,
            _ => self.read(name).await,
        }
    }

    /// Runs the requests of an operation and records its start and its outcome. Returns the reply if it
    /// succeeded.
    async fn record(
        &mut self,
        call: Call,
        work: impl AsyncFnOnce(&mut Session) -> Result<Reply, Lost>,
    ) -> Option<Reply> {
        let ticket = self.log.borrow_mut().invoke(&self.name, self.session.endpoint(), call);
        let outcome = match work(&mut self.session).await {
            Ok(reply) => Outcome::Ok(reply),
            Err(Lost { certain: true, words }) => Outcome::fail(&words),
            Err(Lost { certain: false, words }) => Outcome::unknown(&words),
        };
        let reply = match &outcome {
            Outcome::Ok(reply) => Some(reply.clone()),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        self.log.borrow_mut().complete(ticket, outcome);
        reply
    }

    fn key(&self, name: &str) -> String {
        key(&self.shared.prefix, name)
    }

    /// Returns a call on one key. Operations on a register do not name the key.
    fn call(&self, name: &str, of_register: &str, of_store: &str) -> Call {
        match self.shared.workload {
            Workload::Register => Call::new(of_register),
            _ => Call { key: Some(name.into()), ..Call::new(of_store) },
        }
    }

    /// Runs a random operation on one key.
    async fn single(&mut self, name: &str) -> bool {
        let deletes = self.shared.workload == Workload::Kv;
        match self.rng.below(100) {
            0..10 if deletes && self.shared.exclusive => self.range().await,
            10..20 if deletes && self.shared.exclusive => self.pair(name).await,
            0..45 => self.read(name).await,
            45..75 => self.write(name).await,
            75..80 if deletes => self.delete(name).await,
            _ => self.cas(name).await,
        }
    }

    async fn read(&mut self, name: &str) -> bool {
        let (key, exclusive) = (self.key(name), self.shared.exclusive);
        let call = self.call(name, "read", "get");
        let reply = self
            .record(call, async |session| {
                let answer: RangeResponse =
                    session.call("/etcdserverpb.KV/Range", &one(&key)).await.map_err(Lost::read)?;
                let mut reply = Reply::value(answer.kvs.first().map_or(Value::Null, |kv| decoded(&kv.value)));
                if exclusive {
                    reply.more.insert("revision".into(), answer.header.unwrap_or_default().revision.into());
                    if let Some(kv) = answer.kvs.first() {
                        reply.more.extend(versions(kv));
                    }
                }
                Ok(reply)
            })
            .await;
        match reply.and_then(|reply| reply.value) {
            Some(value) => {
                self.seen.insert(name.to_owned(), value);
                true
            }
            None => false,
        }
    }

    /// Reads the range of all keys except the last. A history can record this only with revisions, which
    /// order it.
    async fn range(&mut self) -> bool {
        let (first, end) = ("k0".to_owned(), format!("k{}", KEYS - 1));
        let prefix = self.shared.prefix.clone();
        let mut call = Call { key: Some(first.as_str().into()), ..Call::new("range") };
        call.more.insert("end".into(), end.clone().into());
        let reply = self.record(call, async |session| {
            let range_end = key(&prefix, &end).into();
            let request = RangeRequest { range_end, ..one(&key(&prefix, &first)) };
            let answer: RangeResponse =
                session.call("/etcdserverpb.KV/Range", &request).await.map_err(Lost::read)?;
            let items = answer.kvs.iter().map(|kv| {
                let mut item = versions(kv);
                let name = String::from_utf8_lossy(&kv.key);
                item.insert("key".into(), name.strip_prefix(&prefix).unwrap_or(&name).into());
                item.insert("value".into(), decoded(&kv.value));
                Value::Object(item)
            });
            let mut reply = Reply::value(items.collect::<Vec<Value>>());
            reply.more.insert("revision".into(), answer.header.unwrap_or_default().revision.into());
            Ok(reply)
        });
        reply.await.is_some()
    }

    /// Runs a transaction on two keys. If the first key still has the value last seen, it writes both,
    /// otherwise it reads both. A history can record this only with revisions, which order it.
    async fn pair(&mut self, first: &str) -> bool {
        let second = format!("k{}", self.rng.below(KEYS));
        if second == first {
            return self.read(first).await;
        }
        let values = [self.shared.fresh(), self.shared.fresh()];
        let names = [first, second.as_str()];
        let expect = self.seen.get(first).cloned().unwrap_or(Value::Null);
        let (is, compared) = match expect.is_null() {
            true => (Is::Absent, json!([first, "create", "=", 0])),
            false => (Is::Value(expect.to_string()), json!([first, "value", "=", expect])),
        };
        let puts: Value = names.iter().zip(values).map(|(name, value)| json!(["put", name, value])).collect();
        let gets: Value = names.iter().map(|name| json!(["get", name])).collect();
        let mut call = Call::new("txn");
        let fields = [("compare", json!([compared])), ("then", puts), ("else", gets)];
        call.more.extend(fields.map(|(name, value)| (name.to_owned(), value)));
        let keys = names.map(|name| self.key(name));
        let reply = self.record(call, async |session| {
            let puts = keys.iter().zip(values).map(|(key, value)| operation(put(key, value.to_string())));
            let gets = keys.iter().map(|key| operation(Request::RequestRange(one(key))));
            let request = TxnRequest {
                compare: vec![compare(&keys[0], is)],
                success: puts.collect(),
                failure: gets.collect(),
            };
            let answer = session.txn(request).await?;
            let results = responses(&answer).map(|response| match response {
                Response::ResponseRange(range) => range.kvs.first().map_or(Value::Null, |kv| {
                    let mut found = versions(kv);
                    found.insert("value".into(), decoded(&kv.value));
                    Value::Object(found)
                }),
                _ => Value::Null,
            });
            let mut reply = Reply::value(answer.succeeded);
            reply.more.insert("results".into(), results.collect());
            Ok(at_revision(reply, &answer, true))
        });
        reply.await.is_some()
    }

    async fn write(&mut self, name: &str) -> bool {
        let (key, value, exclusive) = (self.key(name), self.shared.fresh(), self.shared.exclusive);
        let call = Call { value: Some(value.into()), ..self.call(name, "write", "put") };
        let reply = self.record(call, async |session| {
            let answer = session.all(vec![put(&key, value.to_string())]).await?;
            Ok(at_revision(Reply::none(), &answer, exclusive))
        });
        reply.await.is_some()
    }

    async fn delete(&mut self, name: &str) -> bool {
        let (key, exclusive) = (self.key(name), self.shared.exclusive);
        let reply = self.record(self.call(name, "", "delete"), async |session| {
            let request = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
            let answer = session.all(vec![Request::RequestDeleteRange(request)]).await?;
            let deleted = matches!(responses(&answer).next(),
                Some(Response::ResponseDeleteRange(deleted)) if deleted.deleted > 0);
            Ok(at_revision(Reply::value(deleted), &answer, exclusive))
        });
        reply.await.is_some()
    }

    async fn cas(&mut self, name: &str) -> bool {
        let (key, value, exclusive) = (self.key(name), self.shared.fresh(), self.shared.exclusive);
        let expect = self.seen.get(name).cloned().unwrap_or(Value::Null);
        let call =
            Call { expect: Some(expect.clone()), value: Some(value.into()), ..self.call(name, "cas", "cas") };
        let reply = self
            .record(call, async |session| {
                let is = if expect.is_null() { Is::Absent } else { Is::Value(expect.to_string()) };
                let (compare, put) = (vec![compare(&key, is)], operation(put(&key, value.to_string())));
                let request = TxnRequest { compare, success: vec![put], failure: Vec::new() };
                let answer = session.txn(request).await?;
                Ok(at_revision(Reply::value(answer.succeeded), &answer, exclusive))
            })
            .await;
        if reply.as_ref().is_some_and(|reply| reply.value == Some(Value::Bool(true))) {
            self.seen.insert(name.to_owned(), value.into());
        }
        reply.is_some()
    }
}

/// Condition on a key.
enum Is {
    Absent,
    Value(String),
    /// The value is smaller than this, compared byte by byte.
    Below(String),
    /// The key was last changed at this revision; 0 if it does not exist.
    Changed(i64),
}

fn compare(key: &str, is: Is) -> Compare {
    let (target, result, union) = match is {
        Is::Absent => (CompareTarget::Create, CompareResult::Equal, TargetUnion::CreateRevision(0)),
        Is::Value(value) => (CompareTarget::Value, CompareResult::Equal, TargetUnion::Value(value.into())),
        Is::Below(value) => (CompareTarget::Value, CompareResult::Less, TargetUnion::Value(value.into())),
        Is::Changed(at) => (CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(at)),
    };
    Compare {
        key: key.to_owned().into(),
        target: target.into(),
        result: result.into(),
        target_union: Some(union),
        ..Compare::default()
    }
}

fn key(prefix: &str, name: &str) -> String {
    format!("{prefix}{name}")
}

fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn put(key: &str, value: String) -> Request {
    Request::RequestPut(PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..PutRequest::default()
    })
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn responses(answer: &TxnResponse) -> impl Iterator<Item = &Response> {
    answer.responses.iter().filter_map(|response| response.response.as_ref())
}

fn revision(answer: &TxnResponse) -> i64 {
    answer.header.as_ref().map_or(0, |header| header.revision)
}

fn at_revision(mut reply: Reply, answer: &TxnResponse, exclusive: bool) -> Reply {
    if exclusive {
        reply.more.insert("revision".into(), revision(answer).into());
    }
    reply
}

fn versions(kv: &synod_etcd::proto::mvccpb::KeyValue) -> Map<String, Value> {
    let versions = json!({"create": kv.create_revision, "mod": kv.mod_revision, "version": kv.version});
    versions.as_object().cloned().unwrap_or_default()
}

/// Decodes a stored value. Bytes that are not JSON were not written by a probe, and become text.
fn decoded(bytes: &Bytes) -> Value {
    serde_json::from_slice(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_check::history::{Nanos, Recorder};

    #[test]
    fn a_run_without_a_successful_change_tests_nothing() {
        let txn = |step: Value| {
            let mut call = Call::new("txn");
            call.more.insert("ops".into(), json!([step]));
            call
        };
        let done = || Outcome::Ok(Reply::none());
        for (workload, call, outcome, is_tested) in [
            (Workload::Kv, Call::put("k", 1), done(), true),
            (Workload::Kv, Call::put("k", 1), Outcome::unknown("timeout"), false),
            (Workload::Kv, Call::get("k"), done(), false),
            (Workload::Append, txn(json!(["append", "l", 1])), done(), true),
            (Workload::Append, txn(json!(["r", "l", null])), done(), false),
            (Workload::Lease, Call::new("write"), done(), false),
            (Workload::Lock, Call::new("acquire"), Outcome::Ok(Reply::value(false)), false),
        ] {
            let mut recorder = Recorder::new(Header::new(""));
            let handle = recorder.invoke(Nanos(0), "c0", call);
            recorder.complete(Nanos(1), handle, outcome);
            let history = recorder.finish();
            assert_eq!(workload.untested(&history).is_none(), is_tested, "{:?}", history.operations);
        }
    }
}

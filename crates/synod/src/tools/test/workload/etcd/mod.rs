//! Workloads for etcd's v3 API, which etcd and Synod serve.

mod lease;
mod lock;
mod served_lock;
mod session;
mod store;
mod watch;

use super::generated::Mix;
use super::{Actor, KEYS, RequestError, Route, Shared, Workload, decoded};
use crate::tools::test::wait::{Boxed, eventually};
use serde_json::Value;
pub use session::Session;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response;
use synod_etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use synod_protocols::rng::Rng;

/// Time in seconds that a request or the end of a lease may take. A renewal can wait for a whole fault.
const GRACE_S: u64 = 10;

/// Adapts a history with leases to longer faults. TCP's backoff can delay a renewal for twice their duration.
pub fn extend_grace(header: &mut Header, fault_duration: Duration) {
    if let Some(grace) = header.more.get_mut("grace") {
        *grace = (GRACE_S + 2 * fault_duration.as_secs()).into();
    }
}

pub fn workloads() -> Vec<Workload> {
    let own = [
        ("watch", Kind::Watch, "write"),
        ("progress", Kind::Progress, "write"),
        ("lease", Kind::Lease, "acquire"),
        ("lock", Kind::Lock, "acquire"),
        ("served-lock", Kind::ServedLock, "acquire"),
    ];
    let own = own.map(|(name, kind, change)| {
        let (object, model) = match kind {
            Kind::Lock | Kind::ServedLock => ("lock", Consistency::Linearizable),
            Kind::Watch | Kind::Progress | Kind::Lease => ("watch", Consistency::Coordination),
        };
        let client = move |actor, route| Box::new(Client::new(kind, actor, route)) as Box<dyn super::Client>;
        Workload { name, object, model, changes: vec![change.into()], client: Box::new(client) }
    });
    let generated = [Mix::Register, Mix::Kv, Mix::Revisions, Mix::Append, Mix::Bank].map(|mix| {
        mix.workload(move |route, shared| {
            Box::new(store::Store { mix, session: Session::new(route), prefix: shared.prefix.clone() })
        })
    });
    own.into_iter().chain(generated).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Watch,
    Progress,
    Lease,
    Lock,
    ServedLock,
}

/// A client of watches, leases or locks.
struct Client {
    kind: Kind,
    name: String,
    session: Session,
    rng: Rng,
    shared: Rc<Shared>,
    lock: lock::Held,
    attempt: served_lock::Attempt,
    leased: lease::Leased,
    watch: watch::Watch,
}

impl super::Client for Client {
    fn route(&mut self) -> &mut Route {
        &mut self.session.route
    }

    fn disconnect(&mut self) {
        self.session.disconnect();
        self.watch.close();
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        if self.kind == Kind::Lease {
            header.more.insert("grace".into(), GRACE_S.into());
        }
        let initial = if header.object == "lock" { lock::initial(header) } else { Vec::new() };
        Box::pin(prepare(&mut self.session, &self.shared.prefix, initial, header))
    }

    fn step(&mut self) -> Boxed<'_, bool> {
        match self.kind {
            Kind::Watch | Kind::Progress => Box::pin(self.watch()),
            Kind::Lease => Box::pin(self.lease()),
            Kind::Lock => Box::pin(self.lock()),
            Kind::ServedLock => Box::pin(self.served_lock()),
        }
    }

    fn finish(&mut self, timeout: Duration) -> Boxed<'_, bool> {
        Box::pin(async move {
            match self.kind {
                Kind::Watch | Kind::Progress | Kind::Lease => {
                    self.watch_to_the_end(Instant::now() + timeout).await
                }
                // The answer shows a lock that lost its holder, and a token that went back.
                Kind::Lock => eventually(timeout, async || self.acquire().await).await,
                Kind::ServedLock => eventually(timeout, async || self.pass_served_lock().await).await,
            }
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(clean_up(&mut self.session, &self.shared.prefix))
    }
}

impl Client {
    fn new(kind: Kind, Actor { name, rng, shared }: Actor, route: Route) -> Client {
        let revision = shared.log.borrow().so_far().header.more.get("revision").and_then(Value::as_i64);
        Client {
            kind,
            name,
            session: Session::new(route),
            rng,
            shared,
            lock: lock::Held::default(),
            attempt: served_lock::Attempt::default(),
            leased: lease::Leased::default(),
            watch: watch::Watch::after(revision.unwrap_or_default(), kind == Kind::Progress),
        }
    }

    /// Runs and records the requests of an operation. Returns the reply if it succeeded.
    async fn record(
        &mut self,
        call: Call,
        work: impl AsyncFnOnce(&mut Session) -> Result<Reply, RequestError>,
    ) -> Option<Reply> {
        let node = self.session.route.node().name.clone();
        self.shared.record(&self.name, &node, call, work(&mut self.session)).await
    }

    fn key(&self, name: &str) -> String {
        key(&self.shared.prefix, name)
    }
}

/// Writes the initial pairs, and notes the revision in the header if its object has revisions.
async fn prepare(
    session: &mut Session,
    prefix: &str,
    initial: Vec<(String, String)>,
    header: &mut Header,
) -> Result<(), RequestError> {
    // Repeating this request is harmless: it writes only if the first key does not exist.
    let absent = compare(&key(prefix, initial.first().map_or("", |(name, _)| name)), Condition::Absent);
    let puts = initial.into_iter().map(|(name, value)| put(&key(prefix, &name), value)).map(operation);
    let request = TxnRequest { compare: vec![absent], success: puts.collect(), failure: Vec::new() };
    let answer = session.txn(request).await?;
    if ["etcd", "watch"].contains(&header.object.as_str()) {
        header.more.insert("revision".into(), revision(&answer).into());
    }
    Ok(())
}

async fn clean_up(session: &mut Session, prefix: &str) -> Result<(), RequestError> {
    let key = prefix.to_owned().into();
    let range_end = prefix_end(prefix.as_bytes());
    let all = DeleteRangeRequest { key, range_end, prev_kv: false };
    session.all(vec![Request::RequestDeleteRange(all)]).await.map(drop)
}

/// Condition on a key.
enum Condition {
    Absent,
    Value(String),
    /// The value is smaller than this, compared byte by byte.
    Below(String),
    /// The key was last changed at this revision; 0 if it does not exist.
    Changed(i64),
}

fn compare(key: &str, is: Condition) -> Compare {
    let (target, result, union) = match is {
        Condition::Absent => (CompareTarget::Create, CompareResult::Equal, TargetUnion::CreateRevision(0)),
        Condition::Value(value) => {
            (CompareTarget::Value, CompareResult::Equal, TargetUnion::Value(value.into()))
        }
        Condition::Below(value) => {
            (CompareTarget::Value, CompareResult::Less, TargetUnion::Value(value.into()))
        }
        Condition::Changed(at) => (CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(at)),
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

fn delete(key: &str) -> Request {
    let key = key.to_owned().into();
    Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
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

fn at_revision(mut reply: Reply, revision: i64) -> Reply {
    reply.more.insert("revision".into(), revision.into());
    reply
}

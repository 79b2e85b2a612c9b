//! The requests of attackers and of modest clients, and the data that they use.

use super::super::consul::request as consul_request;
use super::super::zookeeper::frames;
use super::super::{http, setup};
use crate::cluster::{Cluster, Output, etcd_call};
use bytes::Bytes;
use prost::Message as _;
use serde_json::json;
use std::time::Duration;
use synod_consul::api::{Blocking, Operation, Read, Write};
use synod_consul::{Command, Content, Index, Op, Query, Verb};
use synod_etcd::proto::authpb::{Permission, Scope, permission};
use synod_etcd::proto::etcdserverpb::request_op::Request as TxnOp;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::*;
use synod_etcd::proto::health::HealthCheckRequest;
use synod_etcd::service::{self, Rpc};
use synod_keyspaces::Model;
use synod_protocols::commit::KeyOp;
use synod_service::member::{self, Caller, Message, Response, TaskId, consul, etcd, zookeeper};
use synod_zookeeper::protocol::{
    ANY_VERSION, Acl, ConnectRequest, Create, ErrorCode, Id, ReplyHeader, Request as ZkOp,
};

/// The user of the modest clients, and the key that they write.
pub(super) const MODEST: &str = "modest";
pub(super) const PASSWORD: &str = "password";
/// The users that attack. No client of another workload writes a key with the first name.
pub(super) const GREEDY: [&str; 2] = ["greedy", "hungry"];
/// The user who must overtake a backlog.
pub(super) const OVERTAKER: &str = "overtaker";
/// The user of the large client. Its work must not count for one of the others.
pub(super) const BULK: &str = "bulk";
/// The key of a value that needs room, and its size in bytes.
const LARGE: &str = "large";
const LARGE_BYTES: usize = 40_000;
const KEYSPACE: &str = "shared";
/// The lease of the modest clients, and its TTL in seconds.
const LEASE: i64 = 1;
const LEASE_TTL: i64 = 3;
/// Number of keys that stay. There are too many runs of tombstones between them to remember all.
const LIVE_KEYS: usize = 198;
/// Number of deleted keys after each of them.
const DELETED_PER_KEY: usize = 39;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    // These change nothing.
    Get,
    Delete,
    Probe,
    List,
    Gets,
    Upload,
    Watch,
    /// A connection without a request.
    Silence,
    ConsulGets,
    ConsulWait,

    Login,
    Put,
    PutAndGets,
    /// A write that counts the keys in a range, most of which are deleted.
    Counts,
    /// A write that compares those keys.
    Comparisons,
    Grant,
    Renew,
    ConsulWrite,
    HttpScans,
    HttpWrite,
    /// A saga whose steps scan at the same time.
    Saga,
    ZooKeeperGets,
    ZooKeeperSets,
    ZooKeeperWatch,
}

/// A request, with the frames that follow on its stream.
pub(super) struct Call {
    request: member::Request,
    frames: Vec<Bytes>,
    /// Size on the wire, if it is large.
    bytes: u64,
}

impl Kind {
    /// Returns a request. That of an attacker repeats its operations.
    pub(super) fn call(self, user: &str, is_modest: bool) -> Call {
        let by_role = |modest, greedy| if is_modest { modest } else { greedy };
        let times = by_role(1, 16);
        let name = if is_modest { MODEST } else { GREEDY[0] };
        let key = Bytes::from(name);
        let value = Bytes::from(vec![0; by_role(8, LARGE_BYTES)]);
        let path = format!("/{name}");
        let gets = vec![TxnOp::RequestRange(range(LARGE, "")); by_role(1, 100)];
        let consul_gets = vec![Op::Key { key: LARGE.into(), verb: Verb::Get }; times];
        let scans = vec![KeyOp::Scan { prefix: LARGE.into(), after: String::new(), limit: 10 }; times.min(4)];

        match self {
            Kind::Get => unary("KV/Range", &RangeRequest { serializable: true, ..range(name, "") }),
            Kind::Delete => unary("KV/DeleteRange", &deletion(GREEDY[1].into(), String::new())),
            Kind::Probe => etcd_call("/grpc.health.v1.Health/Check", &HealthCheckRequest::default()).into(),
            Kind::List if is_modest => unary("KV/Range", &range("aged/", "aged0")),
            Kind::List => unary("KV/Range", &range("\0", "\0")),
            Kind::Gets => unary("KV/Txn", &txn(gets)),
            // Unknown fields make it large.
            Kind::Upload => Call { bytes: by_role(600_000, 1_500_000) as u64, ..Kind::Get.call(user, true) },
            Kind::Watch if is_modest => watch([WatchCreateRequest { key, ..Default::default() }]),
            Kind::Watch => {
                let RangeRequest { key, range_end, .. } = range("\0", "\0");
                watch([from_the_beginning(key, range_end)])
            }
            Kind::Silence => unreachable!("it has no request"),
            Kind::ConsulGets => consul_read(Query::Txn(consul_gets), None),
            Kind::ConsulWait => {
                let wait = Duration::from_millis(by_role(50, 60_000) as u64);
                consul_read(Query::Key("unchanged".into()), Some(Blocking { seen: Index(u64::MAX), wait }))
            }

            Kind::Login => {
                let password = if is_modest { PASSWORD } else { "a guess" }.to_owned();
                unary("Auth/Authenticate", &AuthenticateRequest { name: user.to_owned(), password })
            }
            Kind::Put => unary("KV/Txn", &txn([put(key, value)])),
            Kind::PutAndGets => unary("KV/Txn", &txn(gets.into_iter().chain([put(key, Bytes::new())]))),
            Kind::Counts => {
                let count = TxnOp::RequestRange(RangeRequest { count_only: true, ..range("aged/", "aged0") });
                let counts = vec![TxnOp::RequestTxn(txn(vec![count; 60])); 8];
                unary("KV/Txn", &txn(counts.into_iter().chain([put(key, Bytes::new())])))
            }
            Kind::Comparisons => {
                let RangeRequest { key: first, range_end, .. } = range("aged/", "aged0");
                let exists = Compare { key: first, range_end, result: 1, ..Compare::default() };
                let nested = TxnOp::RequestTxn(TxnRequest { compare: vec![exists; 60], ..txn([]) });
                unary("KV/Txn", &txn(vec![nested; 8].into_iter().chain([put(key, Bytes::new())])))
            }
            Kind::Grant => {
                unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: by_role(1, 900) as i64, id: 0 })
            }
            Kind::Renew => unary("Lease/LeaseKeepAlive", &LeaseKeepAliveRequest { id: LEASE }),
            Kind::ConsulWrite => consul_write(key, value, consul_gets),
            Kind::HttpScans => transaction(scans),
            Kind::HttpWrite => transaction([scans, vec![keyspace_put(name, value.len())]].concat()),
            Kind::Saga => saga(times),
            Kind::ZooKeeperGets => {
                let get = ZkOp::GetData { path: format!("/{LARGE}"), watch: false };
                session(vec![get; times].into_iter().chain([ZkOp::Close]))
            }
            Kind::ZooKeeperSets => {
                let set = ZkOp::SetData { path, data: None, version: ANY_VERSION };
                session([ZkOp::Multi(vec![set; by_role(1, 500)]), ZkOp::Close])
            }
            Kind::ZooKeeperWatch => session([ZkOp::AddWatch { path, mode: 0 }]),
        }
    }
}

impl Call {
    /// Sends the request on the caller's connection.
    pub(super) fn send(mut self, cluster: &mut Cluster<'_>, member: u8, caller: Caller) -> TaskId {
        if let member::Request::ZooKeeper(zookeeper::Request::Connect { subject }) = &mut self.request {
            *subject = caller.certificate.as_ref().map(|user| format!("CN={user}"));
        }
        let call = cluster.call_on(member, caller, self.request, self.bytes);
        if !self.frames.is_empty() {
            cluster.send_message(call, Message::Frames(self.frames));
        }
        call
    }

    /// Lets the request reach the member at once, because a batch takes none that needs a leader.
    pub(super) fn alone(mut self) -> Call {
        if let member::Request::Etcd(request) = &mut self.request {
            request.needs_leader = true;
        }
        self
    }

    fn new(request: member::Request) -> Call {
        Call { request, frames: Vec::new(), bytes: 0 }
    }
}

impl From<etcd::Request> for Call {
    fn from(request: etcd::Request) -> Call {
        let bytes = request.message.as_ref().map_or(0, Bytes::len) as u64;
        Call { bytes, ..Call::new(member::Request::Etcd(request)) }
    }
}

/// True if a call has ended with a success.
pub(super) fn is_success(output: &Output) -> bool {
    let Output::End(Ok(response)) = output else { return false };
    match response {
        Response::Etcd(etcd::Response::Message(service::Response::KeepAlive(renewal), _)) => renewal.ttl > 0,
        Response::Etcd(response) => matches!(response, etcd::Response::Message(..)),
        Response::Consul(consul::Response::Read(answer, ..)) => answer.result.is_ok(),
        Response::Consul(consul::Response::Written(result)) => result.is_ok(),
        Response::Http(response) => matches!(response, member::http::Response::Success(_)),
        Response::ZooKeeper(zookeeper::Response::Closed(why)) => synod_zookeeper::service::is_ordinary(why),
        _ => false,
    }
}

/// True if a response of ZooKeeper has an error. The handshake and events have no positive xid.
pub(super) fn has_error(part: &Response) -> bool {
    let Response::ZooKeeper(zookeeper::Response::Frames { bytes, .. }) = part else { return false };
    let mut replies = frames(bytes).filter_map(|frame| ReplyHeader::decode(frame).ok());
    replies.any(|(header, _)| header.xid > 0 && header.error != ErrorCode::OK)
}

/// Returns the requests that create the data of all APIs, the users, and the lease.
pub(super) fn preparation(has_users: bool) -> Vec<Call> {
    let large = Bytes::from(vec![0; LARGE_BYTES]);
    let mut calls = vec![unary("KV/Txn", &txn([put(LARGE.into(), large.clone())]))];
    for first in (0..LIVE_KEYS).step_by(3) {
        let keys = (first..first + 3).flat_map(|live| (0..=DELETED_PER_KEY).map(move |at| (live, at)));
        let value = |at| large.slice(..if at == 0 { 500 } else { 0 });
        let puts = keys.map(|(live, at)| put(format!("aged/{live:03}/{at}").into(), value(at)));
        calls.push(unary("KV/Txn", &txn(puts)));
    }
    for first in (0..LIVE_KEYS).step_by(99) {
        let delete = |live| deletion(format!("aged/{live:03}/1"), format!("aged/{live:03}0"));
        calls.push(unary("KV/Txn", &txn((first..first + 99).map(delete).map(TxnOp::RequestDeleteRange))));
    }

    // Each event of a node carries its ACL.
    let reader = |number| Acl { permissions: Acl::READ, id: Id::new("digest", &format!("{number:0140}:x")) };
    let acl = Acl::open().into_iter().chain((0..100).map(reader)).collect();
    let node = |name, data| Create::new(&format!("/{name}"), data, Create::PERSISTENT);
    let nodes = [
        node(LARGE, large.clone()),
        node(MODEST, Bytes::new()),
        Create { acl, ..node(GREEDY[0], Bytes::new()) },
    ];
    calls.extend([
        session(nodes.map(ZkOp::Create).into_iter().chain([ZkOp::Close])),
        consul_write(LARGE.into(), large.clone(), Vec::new()),
        http_call(&setup::create(KEYSPACE, Model::Linearizable)),
        transaction(vec![keyspace_put(LARGE, LARGE_BYTES)]),
    ]);
    if has_users {
        calls.extend(users());
    }
    calls.push(unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: LEASE_TTL, id: LEASE }));
    calls
}

/// Returns the calls of the large client, each with the number of values that it must return.
pub(super) fn large_job(batches: usize) -> Vec<(Call, usize)> {
    const BATCH_KEYS: usize = 12;
    let value = Bytes::from(vec![0; LARGE_BYTES]);
    let keys = Vec::from_iter((0..batches * BATCH_KEYS).map(|at| Bytes::from(format!("bulk/{at}"))));
    let all = range("bulk/", "bulk0");

    let write =
        |keys: &[Bytes]| unary("KV/Txn", &txn(keys.iter().map(|key| put(key.clone(), value.clone()))));
    let mut calls = Vec::from_iter(keys.chunks(BATCH_KEYS).map(|keys| (write(keys), 0)));
    let single = keys.iter().map(|key| from_the_beginning(key.clone(), Bytes::new()));
    calls.extend([
        (unary("KV/Range", &all), keys.len()),
        (unary("KV/DeleteRange", &deletion("bulk/".into(), "bulk0".into())), 0),
        // Two watchers get each value twice: from its put, and from its deletion.
        (watch(single.chain([from_the_beginning(all.key, all.range_end)])), 4 * keys.len()),
    ]);
    calls
}

fn users() -> Vec<Call> {
    // A role with this name admits its users to ZooKeeper's port.
    let shared = "zookeeper";
    let mut calls = Vec::from_iter(
        [shared, synod_auth::ROOT]
            .map(|name| unary("Auth/RoleAdd", &AuthRoleAddRequest { name: name.into() })),
    );
    for scope in [Scope::Store, Scope::Keyspace, Scope::ConsulKeys, Scope::Transactions, Scope::Sagas] {
        let all = Bytes::from(if scope.has_keys() { "\0" } else { "" });
        let perm = Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: all.clone(),
            range_end: all,
            scope: scope.into(),
            name: if scope == Scope::Keyspace { KEYSPACE.into() } else { String::new() },
        });
        let grant = AuthRoleGrantPermissionRequest { name: shared.into(), perm };
        calls.push(unary("Auth/RoleGrantPermission", &grant));
    }
    for user in [MODEST, OVERTAKER, BULK, synod_auth::ROOT].into_iter().chain(GREEDY) {
        let add = AuthUserAddRequest { name: user.into(), password: PASSWORD.into(), ..Default::default() };
        let role = if user == synod_auth::ROOT { user } else { shared };
        let grant = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        calls.extend([unary("Auth/UserAdd", &add), unary("Auth/UserGrantRole", &grant)]);
    }
    calls.push(unary("Auth/AuthEnable", &AuthEnableRequest {}));
    calls
}

fn unary(method: &str, message: &impl prost::Message) -> Call {
    etcd_call(&format!("/etcdserverpb.{method}"), message).into()
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

fn put(key: Bytes, value: Bytes) -> TxnOp {
    TxnOp::RequestPut(PutRequest { key, value, ..PutRequest::default() })
}

fn deletion(key: String, end: String) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), ..DeleteRangeRequest::default() }
}

fn txn(operations: impl IntoIterator<Item = TxnOp>) -> TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn from_the_beginning(key: Bytes, range_end: Bytes) -> WatchCreateRequest {
    WatchCreateRequest { key, range_end, start_revision: 1, prev_kv: true, ..Default::default() }
}

fn watch(watchers: impl IntoIterator<Item = WatchCreateRequest>) -> Call {
    let rpc = Rpc::of("/etcdserverpb.Watch/Watch").expect("the method exists");
    let request = |create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let frames = watchers.into_iter().map(|create| request(create).encode_to_vec().into()).collect();
    Call { frames, ..etcd::Request::new(rpc, None).into() }
}

fn consul_read(query: Query, blocking: Option<Blocking>) -> Call {
    Call::new(consul_request(Operation::Read(Read { query, is_stale: false, blocking })))
}

fn consul_write(key: Bytes, value: Bytes, mut ops: Vec<Op>) -> Call {
    let bytes = value.len() as u64;
    ops.push(Op::Key { key, verb: Verb::Set { content: Content { value, flags: 0 } } });
    let write = Write { command: Command::Txn { ops }, returns_reads: true };
    Call { bytes, ..Call::new(consul_request(Operation::Write(write))) }
}

fn keyspace_put(key: &str, bytes: usize) -> KeyOp {
    KeyOp::Put { key: key.into(), value: Some("x".repeat(bytes).into()), ttl: None }
}

fn transaction(work: Vec<KeyOp>) -> Call {
    http_call(&http::Request::run(&http::transaction([(KEYSPACE, work)], 5_000)))
}

fn saga(steps: usize) -> Call {
    let work = json!({"ops": vec![json!({"scan": {"prefix": LARGE}}); 4]});
    let step = |number| {
        json!({
            "name": format!("s{number}"), "service": KEYSPACE, "after": [],
            "action": work, "compensation": work,
        })
    };
    let body = json!({"name": "scans", "steps": Vec::from_iter((0..steps).map(step))});
    http_call(&http::Request::post("/v1/sagas", &body))
}

fn http_call(request: &http::Request) -> Call {
    Call::new(member::Request::Http(Box::new(request.decoded())))
}

/// Opens a session of ZooKeeper, and pipelines requests.
fn session(requests: impl IntoIterator<Item = ZkOp>) -> Call {
    let mut bytes = Vec::new();
    ConnectRequest { timeout_ms: 600_000, ..ConnectRequest::default() }.encode(&mut bytes);
    requests.into_iter().zip(1..).for_each(|(request, xid)| request.encode(xid, &mut bytes));
    let request = member::Request::ZooKeeper(zookeeper::Request::Connect { subject: None });
    Call { request, frames: frames(&bytes).collect(), bytes: bytes.len() as u64 }
}

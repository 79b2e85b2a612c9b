//! The cost of each access path, on the real state engine.
//!
//! The work of a request may grow with what it returns or changes, but only logarithmically with everything
//! else. And no read makes the member's thread wait for the disk. `docs/reference/costs.md` lists the
//! exceptions.
//!
//! The tests here count the engine's pairs and the allocations. [`super::instructions`] counts all work of
//! the same paths, but takes longer.

mod accounts;
mod unfinished;
mod weak;

use super::client::Client;
use super::client::etcd::{put, range, txn, watcher};
use super::cluster::Cluster;
use super::host::Host;
use crate::KEY_PREFIXES;
use crate::member::Config;
use crate::member::consul::Response;
use core::net::Ipv4Addr;
use serde_json::{Value, json};
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use synod_consul::Query;
use synod_engine::simulated::{SimFiles, SimScheduler};
use synod_engine::{FileMap, StateOptions};
use synod_etcd::proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
use synod_etcd::proto::etcdserverpb::{self as pb, request_op};
use synod_etcd::proto::v3lockpb::LockRequest;
use synod_protocols::Rng;
use synod_replica::StateMachine;
use synod_replica::map::AnyMap;
use synod_zookeeper::protocol::{ANY_VERSION, Acl, Create, CreateForm, Id, Request};

/// Name of the variable that selects the cases whose "model, dimension" contains its value.
pub(super) const FILTER: &str = "SYNOD_COSTS";
/// Size of a dimension in the small state. In the large one it is a hundred times as much.
const FEW: usize = 20;
/// Divisor of the size of a dimension whose limit is a few hundred, such as the number of keyspaces.
const BOUNDED_DIVISOR: usize = 10;
/// Counts that are too small to compare, such as the entries of one block.
const SLACK: Cost = Cost { pairs: 50, allocations: 200 };

/// The dimensions with which a path may grow. Each has its line in `docs/reference/costs.md`.
const EXCEPTIONS: [(&str, &str); 3] = [
    ("prepared transactions", IDLE.0),
    ("other keyspaces", IDLE.0),
    ("permissions for Consul", "registration"),
];

/// Adds this many of something. The result must live for as long as they should.
type Dimension = (&'static str, fn(&Client, usize) -> Box<dyn Any>);
/// Makes requests whose results are the same in every state.
type Path = (&'static str, fn(&Client));

/// The background work of a second without requests.
const IDLE: Path = ("idle second", |client| client.pass(Duration::from_secs(1)));

pub(super) struct Model {
    pub(super) name: &'static str,
    start: fn(StateOptions) -> Client,
    /// Creates what the paths need. Each model has a key `a`, three keys below `l`, and a queue `q`.
    prepare: fn(&Client),
    dimensions: &'static [Dimension],
    reads: &'static [Path],
    writes: &'static [Path],
}

#[derive(Clone, Copy, Debug)]
struct Cost {
    /// Number of pairs that the engine has visited.
    pairs: u64,
    allocations: u64,
}

/// The models whose data is in the state engine.
const MODELS: [Model; 5] = [ETCD, ZOOKEEPER, CONSUL, KEYSPACES, LOCKS];

pub(super) fn all_models() -> impl Iterator<Item = Model> {
    MODELS.into_iter().chain([accounts::ACCOUNTS, weak::CAUSAL, weak::EVENTUAL])
}

impl Model {
    /// Returns the dimensions that [`FILTER`] selects.
    pub(super) fn dimensions(&self) -> impl Iterator<Item = &'static str> {
        let filter = std::env::var(FILTER).unwrap_or_default();
        let names = self.dimensions.iter().map(|(name, _)| *name);
        names.filter(move |name| format!("{}, {name}", self.name).contains(&filter))
    }

    /// Returns the paths that must not grow with a dimension.
    pub(super) fn paths(&self, dimension: &str) -> impl Iterator<Item = &Path> {
        let is_exception = move |path: &str| EXCEPTIONS.iter().any(|it| it.0 == dimension && it.1 == path);
        self.reads.iter().chain(self.writes).filter(move |(path, _)| !is_exception(path))
    }

    /// Returns the clients of two states that differ in a dimension, each with what keeps it that large.
    pub(super) fn small_and_large(&self, dimension: &str, small: usize) -> [(Client, Box<dyn Any>); 2] {
        let (_, grow) = self.dimensions.iter().find(|(name, _)| *name == dimension).expect("it has that one");
        [small, 100 * FEW].map(|size| {
            let client = (self.start)(StateOptions::default());
            (self.prepare)(&client);
            let kept = grow(&client, size);
            store_all(&client);
            (client, kept)
        })
    }
}

#[test]
fn a_hundred_times_as_much_of_anything_else_at_most_doubles_the_cost_of_a_request() {
    let mut excesses = Vec::new();
    for model in all_models() {
        for dimension in model.dimensions() {
            let states = model.small_and_large(dimension, FEW);
            for (path, use_it) in model.paths(dimension) {
                let [small, large] = states.each_ref().map(|(client, _)| cost_of(client, *use_it));
                if large.pairs > 2 * small.pairs + SLACK.pairs
                    || large.allocations > 2 * small.allocations + SLACK.allocations
                {
                    excesses.push(format!("{}, {path}, {dimension}: {small:?}, then {large:?}", model.name));
                }
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}");
}

#[test]
fn a_dns_query_costs_no_more_after_many_registrations() {
    let client = on_engine(StateOptions::default());
    let [few, many] = [0..FEW, FEW..50 * FEW].map(|nodes| {
        nodes.for_each(|i| register(&client, &format!("m{i}"), "db"));
        client.pass(Duration::from_secs(1));
        allocation_counter::measure(|| drop(client.resolve(Query::Health("db".into())))).count_total
    });
    assert!(many <= few, "{few} allocations, then {many}");
}

#[test]
fn no_read_makes_the_member_wait_for_the_disk() {
    for model in MODELS {
        let mut disk_reads = 0;
        for (path, read) in model.reads {
            let client = on_engine(StateOptions { cache_bytes: 0, ..StateOptions::default() });
            (model.prepare)(&client);
            store_all(&client);
            let files = Arc::clone(&client.host().files);
            files.drop_caches();
            let before = (files.disk_reads(), client.host().waits);
            read(&client);
            assert_eq!(client.host().waits, before.1, "{}, {path}", model.name);
            disk_reads += files.disk_reads() - before.0;
        }
        assert!(disk_reads > 0, "{}: everything was cached", model.name);
    }
}

#[test]
fn neither_does_a_read_of_hundreds_of_scattered_keys() {
    for (name, prepare, read) in SCATTERED {
        let client = on_engine(StateOptions { cache_bytes: 0, ..StateOptions::default() });
        prepare(&client);
        store_all(&client);
        let files = Arc::clone(&client.host().files);
        files.drop_caches();
        let before = (files.disk_reads(), client.host().waits);
        read(&client);
        assert_eq!(client.host().waits, before.1, "{name}");
        assert!(files.disk_reads() > before.0, "{name}: everything was cached");
    }
}

#[test]
fn fetching_the_key_of_a_write_notices_a_miss_and_does_not_wait() {
    let client = on_engine(StateOptions { cache_bytes: 0, ..StateOptions::default() });
    // More than the engine remembers of its latest writes.
    let keys = Vec::from_iter((0..200).map(|number| format!("k{number}")));
    keys.iter().for_each(|key| client.put(key, "1").unwrap());
    store_all(&client);
    let files = Arc::clone(&client.host().files);
    files.drop_caches();
    let misses = |key: &String| {
        let command = synod_etcd::Command::Put(put(key, "2")).encode();
        client.host().cluster.replica(0).machine().prefetch(command)
    };

    let before = files.disk_reads();
    assert!(keys.iter().any(misses));
    assert_eq!(files.disk_reads(), before);
    keys.iter().for_each(|key| assert_eq!(client.get(key), Ok(Some("1".to_owned()))));
    assert!(!keys.iter().any(misses));
}

fn on_engine(options: StateOptions) -> Client {
    let files = Arc::new(SimFiles::default());
    let scheduler = Arc::new(SimScheduler::new(Rng::new(1), Duration::ZERO));
    let map = FileMap::open(files.clone(), scheduler, KEY_PREFIXES, options, 1).expect("the files are empty");
    let mut host = Host::on(Cluster::on("raft", vec![AnyMap::new(map)]), allow_many_keyspaces);
    host.files = files;
    Client::of(host)
}

fn allow_many_keyspaces(config: &mut Config) {
    config.http.keyspaces_max = synod_keyspaces::KEYSPACES_MAX;
    config.http.participants_max = synod_keyspaces::KEYSPACES_MAX;
}

/// Returns `None` if the state is in memory.
fn with_engine<T>(client: &Client, use_it: impl FnOnce(&mut FileMap) -> T) -> Option<T> {
    let mut map = client.host().cluster.replica(0).machine().map().clone();
    map.engine_mut().downcast_mut().map(use_it)
}

fn store_all(client: &Client) {
    with_engine(client, FileMap::store_all).transpose().expect("the disk does not fail");
}

/// Returns the cost of the third use of a path, because that of deleted keys may be amortised. The first use
/// may only fill the caches.
fn cost_of(client: &Client, path: fn(&Client)) -> Cost {
    path(client);
    path(client);
    let pairs = || with_engine(client, |map| map.work_done().pairs).unwrap_or(0);
    let before = pairs();
    let allocations = allocation_counter::measure(|| path(client)).count_total;
    Cost { pairs: pairs() - before, allocations }
}

fn repeat(count: usize, step: impl FnMut(usize)) -> Box<dyn Any> {
    (0..count).for_each(step);
    Box::new(())
}

/// Number of keys in a scattered read. It needs more fetches than a read gets, unless they are combined.
const MANY: usize = 120;

/// The name of a read, its preparation, and the read.
type Scattered = (&'static str, fn(&Client), fn(&Client));

const SCATTERED: [Scattered; 7] = [
    (
        "etcd's transaction",
        |client| scattered().for_each(|key| client.put(&key, &long("v")).expect("it succeeds")),
        |client| {
            let gets = scattered().map(|key| RequestRange(range(&key, "")));
            client.send("KV/Txn", &txn(gets)).expect("it succeeds");
        },
    ),
    (
        "list of leases",
        |client| {
            for key in scattered() {
                let lease = client.grant(600);
                execute(client, [RequestPut(pb::PutRequest { lease, ..put(&long(&key), "") })]);
            }
        },
        |client| _ = http(client, "GET /v1/store/leases", ""),
    ),
    (
        "ZooKeeper's multiRead",
        |client| {
            _ = in_session(
                client,
                scattered()
                    .map(|key| Create::new(&format!("/{key}"), long("v").into(), Create::PERSISTENT))
                    .map(Request::Create),
            )
        },
        |client| {
            let gets = scattered().map(|key| Request::GetData { path: format!("/{key}"), watch: false });
            in_session(client, [Request::MultiRead(gets.collect())]);
        },
    ),
    (
        "Consul's transaction",
        |client| scattered().for_each(|key| consul(client, &format!("PUT /v1/kv/{key}"), json!(long("v")))),
        |client| {
            let gets = scattered().map(|key| json!({"KV": {"Verb": "get", "Key": key}}));
            consul(client, "PUT /v1/txn", gets.collect());
        },
    ),
    ("snapshot of a keyspace", fill_keyspace, |client| {
        read_snapshot(client, |key| json!({"get": {"key": key}}))
    }),
    ("conditions of a keyspace", fill_keyspace, |client| {
        read_snapshot(client, |key| json!({"expect": {"key": key, "value": long("v")}}))
    }),
    (
        "list of sagas",
        |client| {
            client.create("s", "linearizable");
            for key in scattered() {
                let ops = json!({"ops": [{"put": {"key": key, "value": long("v")}}]});
                let step = json!({"name": "put", "service": "s", "action": ops, "compensation": ops});
                http(client, "POST /v1/sagas", &json!({"name": key, "steps": [step]}).to_string());
            }
        },
        |client| _ = http(client, "GET /v1/sagas", ""),
    ),
];

fn scattered() -> impl Iterator<Item = String> {
    (0..MANY).map(|number| format!("k{number}"))
}

/// Returns a text that fills a block of the engine.
fn long(beginning: &str) -> String {
    format!("{beginning:-<8000}")
}

fn fill_keyspace(client: &Client) {
    client.create("s", "linearizable");
    scattered().for_each(|key| _ = client.write("s", &key, &long("v")));
}

fn read_snapshot(client: &Client, op: fn(String) -> Value) {
    let body = json!({"branches": [{"participant": "s", "work": Value::from_iter(scattered().map(op))}]});
    assert_eq!(http(client, "POST /v1/transactions", &body.to_string())["decision"], "commit");
}

const KEYS: [&str; 5] = ["a", "l/1", "l/2", "l/3", "q/last"];

const ETCD: Model = Model {
    name: "etcd",
    start: on_engine,
    prepare: |client| {
        KEYS.iter().for_each(|key| client.put(key, &"v".repeat(200)).expect("it succeeds"));
        client.send("Lease/LeaseGrant", &pb::LeaseGrantRequest { id: 7, ttl: 600 }).expect("it succeeds");
        client.send("KV/Put", &pb::PutRequest { lease: 7, ..put("leased", "") }).expect("it succeeds");
    },
    dimensions: &[
        ("other keys", |client, count| {
            repeat(count, |i| execute(client, [RequestPut(put(&format!("k{i}"), ""))]))
        }),
        ("old versions", |client, count| repeat(count, |_| execute(client, [RequestPut(put("l/2", ""))]))),
        ("deleted keys", |client, count| {
            repeat(count, |i| {
                execute(client, [RequestPut(put(&format!("q/{i}"), ""))]);
                execute(client, [deletion(&format!("q/{i}"), "")]);
            })
        }),
        ("watchers", |client, count| {
            let stream = client.open_watch();
            for i in 0..count {
                stream.create(pb::WatchCreateRequest {
                    range_end: format!("0{i}z").into(),
                    ..watcher(&format!("0{i}"))
                });
            }
            Box::new(stream)
        }),
        ("watch streams", |client, count| {
            Box::new(Vec::from_iter((0..count).map(|i| {
                let stream = client.on_host(&format!("10.0.{}.{}", i / 200, i % 200)).open_watch();
                stream.create(watcher("idle"));
                stream
            })))
        }),
        ("waiters for locks", |client, count| {
            let request = |i| LockRequest { name: format!("k{}", i / 2).into(), lease: client.grant(600) };
            Box::new(Vec::from_iter((0..count).map(|i| client.begin_call("v3lockpb.Lock/Lock", &request(i)))))
        }),
        ("keys of another lease", |client, count| {
            let lease = client.grant(600);
            repeat(count, |i| {
                execute(client, [RequestPut(pb::PutRequest { lease, ..put(&format!("k{i}"), "") })])
            })
        }),
        ("leases", |client, count| {
            repeat(count, |i| {
                let lease = client.grant(600);
                execute(client, [RequestPut(pb::PutRequest { lease, ..put(&format!("k{i}"), "") })]);
            })
        }),
    ],
    reads: &[
        ("get", |client| assert!(client.get("a").is_ok_and(|value| value.is_some()))),
        ("list", |client| assert_eq!(list(client, range("l/", "l0")), 3)),
        ("list of the past", |client| {
            assert_eq!(list(client, pb::RangeRequest { revision: 5, ..range("l/", "l0") }), 3)
        }),
        ("head of a queue", |client| {
            assert_eq!(list(client, pb::RangeRequest { limit: 1, ..range("q/", "q0") }), 1)
        }),
        ("transaction", |client| {
            execute(client, [RequestRange(range("a", "")), RequestRange(range("l/", "l0"))])
        }),
        ("keys of a lease", |client| {
            let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
            client.send("Lease/LeaseTimeToLive", &request).expect("it succeeds");
        }),
        ("resumed watch of all keys", |client| {
            let start_revision = client.host().cluster.models(0).store.revision().0 - 2;
            let stream = client.open_watch();
            stream.create(pb::WatchCreateRequest { range_end: "\0".into(), start_revision, ..watcher("\0") });
            assert_eq!(stream.next().events.len(), 3);
        }),
        ("resumed watch of an idle key", |client| {
            let stream = client.open_watch();
            stream.create(pb::WatchCreateRequest { start_revision: 3, ..watcher("a") });
            assert!(stream.0.is_silent());
        }),
    ],
    writes: &[
        ("put", |client| client.put("l/2", "").expect("it succeeds")),
        ("deletion of a range", |client| {
            execute(client, [RequestPut(put("q/0", ""))]);
            execute(client, [deletion("q/", "q/a")]);
        }),
        ("lease", |client| {
            let id = client.grant(600);
            execute(client, [RequestPut(pb::PutRequest { lease: id, ..put("b", "") })]);
            client.send("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id }).expect("it succeeds");
        }),
        IDLE,
    ],
};

fn execute<const N: usize>(client: &Client, operations: [request_op::Request; N]) {
    client.send("KV/Txn", &txn(operations)).expect("it succeeds");
}

fn deletion(key: &str, end: &str) -> request_op::Request {
    let pb::RangeRequest { key, range_end, .. } = range(key, end);
    RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn list(client: &Client, request: pb::RangeRequest) -> usize {
    client.call::<pb::RangeResponse>("KV/Range", &request).expect("it succeeds").kvs.len()
}

const ZOOKEEPER: Model = Model {
    name: "ZooKeeper",
    start: on_engine,
    prepare: |client| {
        _ = in_session(client, ["l", "q"].iter().chain(&KEYS).map(|path| create(path, Create::PERSISTENT)))
    },
    dimensions: &[
        ("other nodes", |client, count| {
            in_session(client, (0..count).map(|i| create(&format!("k{i}"), Create::PERSISTENT)))
        }),
        ("deleted nodes", |client, count| {
            let paths = (0..count).map(|i| format!("q/{i}"));
            in_session(client, paths.flat_map(|path| [create(&path, Create::PERSISTENT), delete(&path)]))
        }),
        ("watches", |client, count| {
            in_session(
                client,
                (0..count).map(|i| Request::AddWatch { path: format!("/k{i}"), mode: i as i32 % 2 }),
            )
        }),
        ("ephemeral nodes", |client, count| {
            in_session(client, (0..count).map(|i| create(&format!("k{i}"), Create::EPHEMERAL)))
        }),
        ("sessions", |client, count| repeat(count, |_| drop(client.zookeeper()))),
        ("connections", |client, count| Box::new(Vec::from_iter((0..count).map(|_| client.zookeeper())))),
        ("ACLs of other nodes", |client, count| {
            let node = |i| Create::new(&format!("/k{i}"), "".into(), Create::PERSISTENT);
            in_session(client, (0..count).map(|i| Request::Create(Create { acl: acl_for(i..=i), ..node(i) })))
        }),
        ("ACL entries of the used nodes", |client, count| {
            let acl = acl_for(1..=count / BOUNDED_DIVISOR);
            let set =
                |path: &str| Request::SetAcl { path: path.into(), acl: acl.clone(), version: ANY_VERSION };
            in_session(client, ["/", "/a", "/l", "/q"].map(set))
        }),
        ("nodes with a TTL", |client, count| {
            let node = |i| Create::new(&format!("/k{i}"), "".into(), Create::TTL);
            let form = CreateForm::Ttl(600_000);
            in_session(client, (0..count).map(|i| Request::Create(Create { form, ..node(i) })))
        }),
        ("containers", |client, count| {
            let node = |i| Create::new(&format!("/k{i}"), "".into(), Create::CONTAINER);
            in_session(
                client,
                (0..count).map(|i| Request::Create(Create { form: CreateForm::Container, ..node(i) })),
            )
        }),
    ],
    reads: &[
        ("data", |client| _ = in_session(client, [Request::GetData { path: "/a".into(), watch: true }])),
        ("children", |client| _ = in_session(client, [children("l")])),
        ("head of a queue", |client| _ = in_session(client, [children("q")])),
        ("count", |client| _ = in_session(client, [Request::CountDescendants { path: "/l".into() }])),
    ],
    writes: &[
        ("queue", |client| _ = in_session(client, [create("q/new", Create::PERSISTENT), delete("q/new")])),
        ("session", |client| _ = in_session(client, [create("l/own", Create::EPHEMERAL), Request::Close])),
        ("child of the root", |client| {
            _ = in_session(client, [create("b", Create::PERSISTENT), delete("b")])
        }),
        IDLE,
    ],
};

fn in_session(client: &Client, requests: impl IntoIterator<Item = Request>) -> Box<dyn Any> {
    let mut session = client.zookeeper();
    requests.into_iter().for_each(|request| session.succeed(request));
    Box::new(session)
}

fn create(path: &str, flags: i32) -> Request {
    Request::Create(Create::new(&format!("/{path}"), vec![7; 2_000].into(), flags))
}

/// Returns an ACL with some users, of which only the last entry admits the tests.
fn acl_for(users: impl Iterator<Item = usize>) -> Vec<Acl> {
    let entry = |user| Acl { permissions: Acl::ALL, id: Id::new("sasl", &format!("u{user}")) };
    users.map(entry).chain(Acl::open()).collect()
}

fn delete(path: &str) -> Request {
    Request::Delete { path: format!("/{path}"), version: ANY_VERSION }
}

fn children(path: &str) -> Request {
    Request::GetChildren { path: format!("/{path}"), watch: false, with_stat: true }
}

const CONSUL: Model = Model {
    name: "Consul",
    start: on_engine,
    prepare: |client| {
        KEYS.iter().for_each(|key| consul(client, &format!("PUT /v1/kv/{key}"), json!(1)));
        register(client, "n1", "web");
    },
    dimensions: &[
        ("other keys", |client, count| {
            repeat(count, |i| consul(client, &format!("PUT /v1/kv/k{i}"), json!(1)))
        }),
        ("deleted keys", |client, count| {
            repeat(count, |i| {
                consul(client, &format!("PUT /v1/kv/q/{i}"), json!(1));
                consul(client, &format!("DELETE /v1/kv/q/{i}"), Value::Null);
            })
        }),
        ("blocking queries", |client, count| {
            let begin = |i| client.begin_consul(&format!("GET /v1/kv/k{i}/?recurse&index=999999"), "");
            Box::new(Vec::from_iter((0..count).map(begin)))
        }),
        ("sessions", |client, count| {
            repeat(count, |_| consul(client, "PUT /v1/session/create", json!({"Checks": []})))
        }),
        ("other services", |client, count| {
            repeat(count, |i| register(client, &format!("m{i}"), &format!("s{i}")))
        }),
        ("other services of the node", |client, count| {
            repeat(count, |i| register(client, "n1", &format!("s{i}")))
        }),
        ("instances of the registered service", |client, count| {
            repeat(count, |i| register(client, &format!("m{i}"), "db"))
        }),
        ("checks", |client, count| {
            repeat(count, |i| {
                let check = json!({"Name": "up", "Status": "passing"});
                let body = json!({"Node": format!("m{i}"), "Address": "::1", "Check": check});
                consul(client, "PUT /v1/catalog/register", body);
            })
        }),
        ("timers of checks", |client, count| {
            register(client, "n1", "s");
            repeat(count, |i| {
                let check =
                    json!({"Name": format!("c{i}"), "ServiceID": "s", "TTL": "1h", "Status": "passing"});
                consul(client, "PUT /v1/agent/check/register", check);
            })
        }),
        ("sessions with a TTL", |client, count| {
            repeat(count, |_| consul(client, "PUT /v1/session/create", json!({"Checks": [], "TTL": "1h"})))
        }),
        ("keys in a lock-delay", |client, count| {
            repeat(count, |i| {
                let session = session_with_delay(client, "60s");
                consul(client, &format!("PUT /v1/kv/k{i}?acquire={session}"), json!(1));
                consul(client, &format!("PUT /v1/session/destroy/{session}"), Value::Null);
            })
        }),
        ("held locks", |client, count| {
            let session = create_session(client);
            repeat(count, |i| consul(client, &format!("PUT /v1/kv/k{i}?acquire={session}"), json!(1)))
        }),
    ],
    reads: &[
        ("get", |client| consul(client, "GET /v1/kv/a", Value::Null)),
        ("list", |client| consul(client, "GET /v1/kv/l/?recurse", Value::Null)),
        ("head of a queue", |client| consul(client, "GET /v1/kv/q/?keys", Value::Null)),
        ("health of a service", |client| consul(client, "GET /v1/health/service/web", Value::Null)),
    ],
    writes: &[
        ("put", |client| {
            let value = client.host().random();
            consul(client, "PUT /v1/kv/l/2", json!(value));
        }),
        ("deletion of a tree", |client| {
            consul(client, "PUT /v1/kv/d/1", json!(1));
            consul(client, "DELETE /v1/kv/d/?recurse", Value::Null);
        }),
        ("registration", |client| {
            register(client, "n2", "db");
            consul(client, "PUT /v1/catalog/deregister", json!({"Node": "n2"}));
        }),
        ("DNS query after a change", |client| {
            let address = Ipv4Addr::from_bits(client.host().random() as u32);
            let body = json!({"Node": "n3", "Address": address, "Service": {"Service": "db"}});
            consul(client, "PUT /v1/catalog/register", body);
            let Response::Records(Ok(found)) = client.resolve(Query::Health("db".into())) else { panic!() };
            // A search would visit all instances. The latest change is last.
            assert_eq!(found.ipv4.last(), Some(&address.into()));
        }),
        ("session with a lock", |client| {
            let session = create_session(client);
            consul(client, &format!("PUT /v1/kv/b?acquire={session}"), json!(1));
            consul(client, &format!("PUT /v1/session/destroy/{session}"), Value::Null);
        }),
        IDLE,
    ],
};

fn consul(client: &Client, line: &str, body: Value) {
    let reply = client.consul(line, if body.is_null() { String::new() } else { body.to_string() });
    assert!(reply.as_ref().is_ok_and(|reply| reply.status == 200), "{line}: {reply:?}");
}

fn create_session(client: &Client) -> String {
    session_with_delay(client, "0s")
}

fn session_with_delay(client: &Client, delay: &str) -> String {
    let reply =
        client.consul("PUT /v1/session/create", json!({"Checks": [], "LockDelay": delay}).to_string());
    let session: Value = serde_json::from_slice(&reply.expect("a reply").body).expect("a session");
    session["ID"].as_str().expect("an id").to_owned()
}

fn register(client: &Client, node: &str, service: &str) {
    let body = json!({"Node": node, "Address": "::1", "Service": {"Service": service}});
    consul(client, "PUT /v1/catalog/register", body);
}

const KEYSPACES: Model = Model {
    name: "keyspaces",
    start: on_engine,
    prepare: |client| {
        client.create("s", "linearizable");
        KEYS.iter().for_each(|key| _ = write(client, key));
    },
    dimensions: &[
        ("other keys", |client, count| repeat(count, |i| _ = write(client, &format!("k{i}")))),
        ("old versions", |client, count| repeat(count, |_| _ = write(client, "l/2"))),
        ("deleted keys", |client, count| {
            repeat(count, |i| {
                write(client, &format!("q/{i}"));
                http(client, &format!("DELETE /v1/keyspaces/s/keys/q%2F{i}"), "");
            })
        }),
        ("finished transactions", |client, count| repeat(count, |_| transact(client))),
        ("finished sagas", |client, count| repeat(count, |_| run_saga(client))),
        ("keys with a TTL", |client, count| {
            let body = r#"{"value": "v", "ttl-ms": 3600000}"#;
            repeat(count, |i| _ = http(client, &format!("PUT /v1/keyspaces/s/keys/k{i}"), body))
        }),
        ("idempotency keys", |client, count| {
            repeat(count, |i| transact(&client.with_header("idempotency-key", &format!("k{i}"))))
        }),
        ("orders", |client, count| {
            repeat(count, |i| {
                let branch = json!({"participant": "s", "work": [{"put": {"key": "b", "value": "v"}}]});
                let order = json!({"branches": [branch], "order": {"id": format!("o{i}")}});
                http(client, "POST /v1/transactions", &order.to_string());
            })
        }),
        ("other keyspaces", unfinished::keyspaces),
        ("participants", unfinished::participants),
        ("prepared transactions", unfinished::prepared_transactions),
        ("waiting sagas", unfinished::waiting_sagas),
        ("waiting reads", unfinished::waiting_reads),
    ],
    reads: &[
        ("get", |client| _ = http(client, "GET /v1/keyspaces/s/keys/a", "")),
        ("list", |client| _ = http(client, "GET /v1/keyspaces/s/keys?prefix=l/", "")),
        ("head of a queue", |client| _ = http(client, "GET /v1/keyspaces/s/keys?prefix=q/&limit=1", "")),
    ],
    writes: &[
        ("put", |client| _ = write(client, "l/2")),
        // With several groups, every read is of this kind.
        ("head of a queue at an earlier version", |client| {
            let version = write(client, "a");
            write(client, "q/last");
            http(client, &format!("GET /v1/keyspaces/s/keys?prefix=q/&limit=1&at={version}"), "");
        }),
        ("transaction", transact),
        ("saga", run_saga),
        IDLE,
    ],
};

fn transact(client: &Client) {
    let branch = json!({"participant": "s", "work": [{"put": {"key": "b", "value": "v"}}]});
    http(client, "POST /v1/transactions", &json!({"branches": [branch]}).to_string());
}

fn run_saga(client: &Client) {
    let ops = json!({"ops": [{"put": {"key": "b", "value": "v"}}]});
    let step = json!({"name": "put", "service": "s", "action": ops, "compensation": ops});
    http(client, "POST /v1/sagas", &json!({"name": "put", "steps": [step]}).to_string());
}

/// Changes a key of the keyspace, and returns the new version.
fn write(client: &Client, key: &str) -> String {
    let value = client.host().random().to_string();
    client.write("s", &key.replace('/', "%2F"), &value).text("version").to_owned()
}

fn http(client: &Client, line: &str, body: &str) -> Value {
    let answer = client.http(line, body);
    assert!((200..300).contains(&answer.status), "{line}: {answer:?}");
    answer.json
}

const LOCKS: Model = Model {
    name: "locks",
    start: on_engine,
    prepare: |client| _ = claim(client, "a"),
    dimensions: &[
        ("other locks", |client, count| repeat(count, |i| _ = claim(client, &format!("k{i}")))),
        ("waiters for another lock", |client, count| {
            repeat(count, |_| _ = http(client, "POST /v1/locks/k/claims", r#"{"queue": true}"#))
        }),
        ("shared holders of another lock", |client, count| {
            let claim = r#"{"mode": "shared"}"#;
            repeat(count / BOUNDED_DIVISOR, |_| _ = http(client, "POST /v1/locks/k/claims", claim))
        }),
        ("waiting reads", |client, count| {
            let version = client.show("/v1/locks/a").text("version").to_owned();
            let begin = |i| client.begin_http(&format!("GET /v1/locks/k{i}?since={version}&wait=1m"), "");
            Box::new(Vec::from_iter((0..count).map(begin)))
        }),
        ("released claims", |client, count| repeat(count, |_| claim_and_release(client))),
    ],
    reads: &[
        ("holder", |client| _ = http(client, "GET /v1/locks/a", "")),
        ("first of the list", |client| _ = http(client, "GET /v1/locks?limit=1", "")),
    ],
    writes: &[("claim and release", claim_and_release), IDLE],
};

fn claim(client: &Client, lock: &str) -> Value {
    http(client, &format!("POST /v1/locks/{lock}/claims"), "{}")["claim"].take()
}

fn claim_and_release(client: &Client) {
    let claim = claim(client, "q");
    http(client, &format!("DELETE /v1/locks/q/claims/{}", claim.as_str().expect("an id")), "");
}

//! Clusters on this machine, and a small client for them.

#![allow(dead_code, unused_macros, unreachable_pub, reason = "each test file uses its part")]

pub mod certificates;
pub mod joining;
pub mod keyspaces;
pub mod log;
pub mod processes;
pub mod streams;

pub use synod_http_client::grpc::frame as framed;

use crate::client::{exchange, page};
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb as pb;
use synod_http_client::grpc::{Connection, Limits, frame_encoded};
use synod_server::{Config, Error, MemberAddress, Server, local_addresses};
use tokio::io::{AsyncRead, AsyncWrite};

/// Generates a test of each function for every protocol. The function receives the protocol's name.
macro_rules! on_every_protocol {
    ($($test:ident;)*) => {
        $(mod $test {
            #[test]
            fn raft() {
                super::$test("raft");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn multi_paxos() {
                super::$test("multi-paxos");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn zab() {
                super::$test("zab");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn viewstamped() {
                super::$test("viewstamped");
            }
        })*
    };
}

/// Timeout of every step. It is long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout of one request. It is longer than a member's own timeout, so that the member reports the reason.
pub const CALL: Duration = Duration::from_secs(30);

/// Number of the last log messages that a failed test prints.
const LINES_SHOWN: usize = 40;

/// Configurations of `count` members on free ports, with their data below `root`.
pub fn configs(root: &std::path::Path, count: usize) -> Vec<Config> {
    let addresses = local_addresses(2 * count).expect("free ports");
    let members: Vec<MemberAddress> = (0..count)
        .map(|i| MemberAddress {
            name: format!("n{}", i + 1),
            peers: addresses[2 * i].to_string(),
            clients: Some(addresses[2 * i + 1].to_string()),
        })
        .collect();
    members
        .iter()
        .map(|member| Config {
            name: member.name.clone(),
            members: members.clone(),
            data_dir: root.join(&member.name),
            segment_size: 1 << 20,
            fault_injection: true,
            workers: workers(),
            // Short, because many tests wait for elections.
            election_timeout: Duration::from_millis(400),
            // On a busy machine the leader may change at any time. Requests wait for the next one.
            request_timeout: Duration::from_secs(10),
            ..Config::default()
        })
        .collect()
}

/// Returns the number of workers from `SYNOD_WORKERS`, so that the tests can run with and without them.
pub fn workers() -> Option<usize> {
    std::env::var("SYNOD_WORKERS").ok().map(|count| count.parse().expect("SYNOD_WORKERS is a number"))
}

/// A cluster in this process.
pub struct Cluster {
    pub directory: tempfile::TempDir,
    pub configs: Vec<Config>,
    pub servers: Vec<Option<Server>>,
    pub lines: Arc<Mutex<Vec<String>>>,
}

impl Cluster {
    pub fn start(count: usize) -> Cluster {
        Cluster::of("raft", count)
    }

    /// Starts a cluster with this protocol.
    pub fn of(protocol: &str, count: usize) -> Cluster {
        Cluster::with(count, |config| config.protocol = protocol.to_owned())
    }

    /// Starts a cluster whose leader stays the same on a busy machine, too.
    pub fn steady(count: usize) -> Cluster {
        Cluster::with(count, |config| config.election_timeout = Duration::from_secs(2))
    }

    /// Starts a cluster with this protocol. Its requests fail early without a quorum.
    pub fn with_short_timeout(protocol: &str, count: usize) -> Cluster {
        Cluster::with(count, |config| {
            (config.protocol, config.request_timeout) = (protocol.to_owned(), Duration::from_secs(3));
        })
    }

    /// Starts a cluster after a change to the configuration of each member.
    pub fn with(count: usize, change: impl Fn(&mut Config)) -> Cluster {
        let mut cluster = Cluster::stopped(count);
        cluster.configs.iter_mut().for_each(change);
        (0..count).for_each(|i| cluster.up(i));
        cluster
    }

    /// Waits until all members agree on a leader. Also returns their endpoints.
    pub fn with_endpoints(self) -> (Cluster, Vec<String>) {
        self.leader();
        let endpoints = (0..self.configs.len()).map(|i| self.endpoint(i)).collect();
        (self, endpoints)
    }

    /// Creates a cluster without starting its members.
    pub fn stopped(count: usize) -> Cluster {
        let directory = tempfile::tempdir().expect("a directory");
        let configs = configs(directory.path(), count);
        let servers = configs.iter().map(|_| None).collect();
        Cluster { directory, configs, servers, lines: Arc::default() }
    }

    pub fn up(&mut self, i: usize) {
        self.try_up(i).expect("the member starts");
    }

    pub fn try_up(&mut self, i: usize) -> Result<(), Error> {
        let server = once_ports_are_free(|| {
            log::logging_to(&self.lines, &self.configs[i].name, || Server::start(self.configs[i].clone()))
        });
        self.servers[i] = Some(server?);
        Ok(())
    }

    pub fn down(&mut self, i: usize) {
        self.servers[i].take().expect("it runs").stop().expect("it stops in order");
    }

    pub fn endpoint(&self, i: usize) -> String {
        self.configs[i].client_address().to_owned()
    }

    pub fn has_logged(&self, text: &str) -> bool {
        self.lines.lock().expect("no test panics here").iter().any(|line| line.contains(text))
    }

    /// Waits until the running members agree on a leader that is one of them. Returns its index.
    pub fn leader(&self) -> usize {
        let running: Vec<usize> = (0..self.servers.len()).filter(|i| self.servers[*i].is_some()).collect();
        let name = until("a leader is known", || {
            let names: Vec<String> = running.iter().filter_map(|i| leader_name(&self.endpoint(*i))).collect();
            let first = names.first()?.clone();
            let alive = running.iter().any(|i| self.configs[*i].name == first);
            (names.len() == running.len() && names.iter().all(|name| *name == first) && alive)
                .then_some(first)
        });
        self.configs.iter().position(|config| config.name == name).expect("a member")
    }
}

impl Drop for Cluster {
    /// Prints the members' log messages if the test has failed.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        if let Ok(lines) = self.lines.lock() {
            lines[lines.len().saturating_sub(LINES_SHOWN)..].iter().for_each(|line| eprintln!("{line}"));
        }
        for (config, server) in self.configs.iter().zip(&mut self.servers) {
            if let Some(Err(error)) = server.take_if(|server| !server.is_running()).map(Server::stop) {
                eprintln!("{} has stopped: {error}", config.name);
            }
        }
    }
}

pub fn leader_name(endpoint: &str) -> Option<String> {
    let (_, body) = page(endpoint, "/status")?;
    let status: serde_json::Value = serde_json::from_str(&body).ok()?;
    status["leader"].as_str().map(str::to_owned)
}

/// Repeats `ask` until it returns a value.
pub fn until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(begun.elapsed() < TIMEOUT, "waited {TIMEOUT:?}, but not so: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Starts a member whose ports may have been in use until now.
///
/// Another test may be starting a process at this moment. Until that process executes its program, it holds
/// copies of this process's sockets, including the old listeners of a member that has stopped.
pub fn once_ports_are_free<T>(mut start: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    until("nobody listens at the member's addresses", || match start() {
        Err(Error::Listen { .. }) => None,
        started => Some(started),
    })
}

pub fn post_fault(endpoint: &str, body: &str) -> (u16, String) {
    let answer = exchange(endpoint, "POST", "/fault", &[], body).expect("an answer");
    (answer.status, answer.text)
}

/// A gRPC status other than success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: u32,
    pub message: String,
}

pub type Answer<T> = Result<T, Status>;

/// Makes a unary call on a new connection.
pub fn call<Request: Message, Response: Message + Default>(
    endpoint: &str,
    method: &str,
    request: &Request,
    wait: Duration,
) -> Answer<Response> {
    let message = raw_call(endpoint, method, framed(request), wait)?;
    Ok(Response::decode(message).expect("a response"))
}

/// Makes a call whose response has several messages.
pub fn stream<Request: Message, Response: Message + Default>(
    endpoint: &str,
    method: &str,
    request: &Request,
    wait: Duration,
) -> Answer<Vec<Response>> {
    let mut rest = whole_response(endpoint, method, framed(request), wait)?;
    let mut messages = Vec::new();
    while !rest.is_empty() {
        rest.advance(1);
        let len = rest.get_u32() as usize;
        messages.push(Response::decode(rest.split_to(len)).expect("a response"));
    }
    Ok(messages)
}

/// Makes a call with a raw body. Returns the response's message, or the status.
pub fn raw_call(endpoint: &str, method: &str, body: Bytes, wait: Duration) -> Answer<Bytes> {
    whole_response(endpoint, method, body, wait).map(|response| response.slice(5..))
}

/// Makes a call with a raw body. Returns the response's messages with their prefixes, or the status.
fn whole_response(endpoint: &str, method: &str, body: Bytes, wait: Duration) -> Answer<Bytes> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let unreachable = |why: String| Status { code: 14, message: format!("unreachable: {why}") };
    let address: SocketAddr = endpoint.parse().expect("an address");
    runtime.block_on(async {
        match tokio::time::timeout(wait, call_once(address, method, body, wait)).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(unreachable(error.to_string())),
            Err(_) => Err(Status { code: 4, message: "the client's time is up".into() }),
        }
    })
}

async fn call_once(
    address: SocketAddr,
    method: &str,
    body: Bytes,
    wait: Duration,
) -> Result<Answer<Bytes>, Box<dyn std::error::Error>> {
    call_on(tokio::net::TcpStream::connect(address).await?, method, body, wait).await
}

/// Connects to a member, for tests that misuse HTTP/2.
pub async fn connected(endpoint: &str) -> h2::client::SendRequest<Bytes> {
    let stream = tokio::net::TcpStream::connect(endpoint).await.expect("the member listens");
    let (client, connection) = h2::client::handshake(stream).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    client
}

/// Makes a call with a raw body on a new connection. Returns the response's messages with their prefixes.
pub async fn call_on(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    method: &str,
    body: Bytes,
    wait: Duration,
) -> Result<Answer<Bytes>, Box<dyn std::error::Error>> {
    let answer = call_with_metadata(stream, method, &[], body, wait).await?;
    Ok(answer.map(|(_, messages)| messages))
}

/// Same as [`call_on`], with metadata in the request and in the response.
pub async fn call_with_metadata(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    method: &str,
    metadata: &[(&str, &str)],
    body: Bytes,
    wait: Duration,
) -> Result<Answer<(http::HeaderMap, Bytes)>, Box<dyn std::error::Error>> {
    let limits = Limits { message_max: usize::MAX, ..Limits::default() };
    let mut connection = Connection::new(stream, "http://localhost".into(), limits).await?;
    let timeout = format!("{}m", wait.as_millis());
    for (name, value) in [("grpc-timeout", timeout.as_str())].iter().chain(metadata) {
        connection.metadata.append(name.parse::<http::HeaderName>()?, value.parse()?);
    }
    let (_, mut answers) = connection.send(method, [body], true).await?;
    let mut received = BytesMut::new();
    while let Some(message) = answers.next_encoded().await? {
        received.extend_from_slice(&frame_encoded(&message));
    }
    let trailers = answers.headers().clone();
    let text =
        |name: &str| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    match text("grpc-status").parse()? {
        0 => Ok(Ok((trailers, received.freeze()))),
        code => Ok(Err(Status { code, message: text("grpc-message") })),
    }
}

pub fn put(endpoint: &str, key: &str, value: &str) -> Answer<pb::PutResponse> {
    let request =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    call(endpoint, "/etcdserverpb.KV/Put", &request, CALL)
}

/// Repeats a put until it succeeds. During elections it may be refused.
pub fn put_surely(endpoint: &str, key: &str, value: &str) {
    until("a put is accepted", || put(endpoint, key, value).ok());
}

/// Removes a member. Repeats the request until it succeeds, because an answer may be lost with the leader.
pub fn remove_surely(endpoint: &str, id: u64) {
    let request = pb::MemberRemoveRequest { id, force: false };
    until("the member is removed", || {
        let removed: Answer<pb::MemberRemoveResponse> =
            call(endpoint, "/etcdserverpb.Cluster/MemberRemove", &request, CALL);
        match removed {
            Ok(_) => Some(()),
            Err(refused) => (refused.message == "etcdserver: member not found").then_some(()),
        }
    });
}

pub fn range(endpoint: &str, request: &pb::RangeRequest) -> Answer<pb::RangeResponse> {
    call(endpoint, "/etcdserverpb.KV/Range", request, CALL)
}

pub fn get(endpoint: &str, key: &str) -> Answer<Option<String>> {
    let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let response = range(endpoint, &request)?;
    Ok(response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
}

pub fn get_surely(endpoint: &str, key: &str) -> Option<String> {
    until("a get is answered", || get(endpoint, key).ok())
}

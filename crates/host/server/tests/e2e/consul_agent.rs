//! `synod agent` with real members.

use crate::client::{ask, exchange};
use crate::common::*;
use crate::consul::{address, dig, open_ports, surely};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use synod_server::Config;
use synod_server::agent::{self, AgentConfig, Stop};
use tempfile::TempDir;
use tokio::sync::oneshot;

/// The agent of the node `app`. Dropping it stops it.
pub(crate) struct Agent {
    /// Its ports, in the form that the helpers for members take.
    pub ports: Config,
    thread: JoinHandle<()>,
    stop: oneshot::Sender<Stop>,
    pub config: AgentConfig,
    directory: Arc<TempDir>,
}

impl Agent {
    pub(crate) fn start(cluster: &Cluster, change: impl FnOnce(&mut AgentConfig)) -> Agent {
        let members = cluster.configs.iter().map(|member| address(member).to_owned()).collect();
        let agent = Agent::start_with(members, change);
        surely(&agent.ports, "GET", "status/leader", &Value::Null);
        agent
    }

    fn start_with(members: Vec<String>, change: impl FnOnce(&mut AgentConfig)) -> Agent {
        let mut ports = Config::default();
        open_ports(&mut ports);
        let directory = Arc::new(tempfile::tempdir().expect("a directory"));
        let mut config = AgentConfig {
            members,
            data_dir: directory.path().join("agent"),
            node: "app".to_owned(),
            listen: address(&ports).to_owned(),
            dns_listen: ports.listen_dns.clone().expect("an open port"),
            ..AgentConfig::default()
        };
        change(&mut config);
        Agent::run(ports, config, directory)
    }

    fn run(ports: Config, config: AgentConfig, directory: Arc<TempDir>) -> Agent {
        let (stop, stopped) = oneshot::channel();
        let own = config.clone();
        let kept = Arc::clone(&directory);
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            let stop = async { stopped.await.unwrap_or(Stop::Restart) };
            runtime.block_on(agent::run(own, stop)).expect("the agent runs");
            drop(kept);
        });
        Agent { ports, thread, stop, config, directory }
    }

    /// Stops the agent, and starts it again with its file after `meanwhile`.
    fn restart(self, stop: Stop, meanwhile: impl FnOnce()) -> Agent {
        let agent = self.begin_restart(stop, meanwhile);
        surely(&agent.ports, "GET", "agent/self", &Value::Null);
        agent
    }

    /// Same as [`Agent::restart`], without a request that would need a login.
    pub(crate) fn begin_restart(self, stop: Stop, meanwhile: impl FnOnce()) -> Agent {
        self.stop.send(stop).expect("it runs");
        self.thread.join().expect("it ends");
        meanwhile();
        Agent::run(self.ports, self.config, self.directory)
    }

    fn put(&self, target: &str, body: Value) -> Value {
        serde_json::from_str(&surely(&self.ports, "PUT", target, &body).text).unwrap_or_default()
    }

    fn await_dns(&self, code: ResponseCode) {
        until("DNS", || (dig(&self.ports, "db.service.consul.", RecordType::A).0 == code).then_some(()));
    }
}

#[test]
fn a_service_a_session_and_a_blocking_query_outlast_each_member() {
    let mut cluster = Cluster::with(3, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("agent/service/register", json!({"Name": "db"}));
    let id = agent.put("session/create", json!({"TTL": "1h", "Checks": []}))["ID"].take();
    let ports = agent.ports.clone();
    agent.put("kv/k", json!(1));
    let seen = surely(&ports, "GET", "kv/k", &Value::Null);
    let blocking = format!("kv/k?raw&index={}", seen.header("x-consul-index").expect("an index"));
    let waiting = std::thread::spawn(move || surely(&ports, "GET", &blocking, &Value::Null).text);

    for member in 0..3 {
        cluster.down(member);
        let renewed = agent.put(&format!("session/renew/{}", id.as_str().expect("an id")), Value::Null);
        assert_eq!(renewed[0]["Node"], "app");
        agent.await_dns(ResponseCode::NoError);
        cluster.up(member);
    }
    agent.put("kv/k", json!(2));
    assert_eq!(waiting.join().expect("an answer"), "2");
}

#[test]
fn a_restarted_agent_runs_the_checks_that_were_registered_before() {
    let cluster = Cluster::with(1, open_ports);
    let mut application = Cluster::start(1);
    let agent = Agent::start(&cluster, |_| {});
    let check = json!({"GRPC": application.endpoint(0), "Interval": "1s", "Timeout": "1m"});
    agent.put("agent/service/register", json!({"Name": "db", "Check": check}));
    agent.await_dns(ResponseCode::NoError);

    let agent = agent.restart(Stop::Restart, || application.down(0));
    agent.await_dns(ResponseCode::NXDomain);
    application.up(0);
    agent.await_dns(ResponseCode::NoError);
}

#[test]
fn a_renamed_agent_refuses_its_old_directory_and_a_new_one_beside_it() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("agent/service/register", json!({"Name": "db"}));
    let renamed = AgentConfig { node: "renamed".to_owned(), ..agent.config.clone() };
    let beside = AgentConfig {
        data_dir: renamed.data_dir.with_extension("renamed"),
        former_data_dirs: vec![renamed.data_dir.clone()],
        ..renamed.clone()
    };

    let agent = agent.restart(Stop::Leave, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        for config in [renamed, beside] {
            let refused = runtime.block_on(agent::run(config, async { Stop::Restart })).expect_err("refused");
            assert!(refused.to_string().contains("--node app"), "{refused}");
        }
    });
    agent.await_dns(ResponseCode::NoError);
}

#[test]
fn a_restart_keeps_the_sessions_and_leaving_keeps_only_the_registrations() {
    let cluster = Cluster::with(1, open_ports);
    let count = |path| surely(&cluster.configs[0], "GET", path, &Value::Null).json().as_array().map(Vec::len);
    let counts = || ["session/list", "catalog/service/db"].map(count);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("agent/service/register", json!({"Name": "db"}));
    agent.put("session/create", json!({"Checks": []}));
    agent.await_dns(ResponseCode::NoError);

    let agent = agent.restart(Stop::Restart, || assert_eq!(counts(), [Some(1); 2]));
    let agent = agent.restart(Stop::Leave, || assert_eq!(counts(), [Some(0); 2]));
    agent.await_dns(ResponseCode::NoError);
}

#[test]
fn an_agent_remembers_the_members_that_it_has_learned() {
    let mut cluster = Cluster::with(3, open_ports);
    let agent = Agent::start(&cluster, |config| config.members.truncate(1));
    until("the addresses in the file", || {
        let content = std::fs::read(agent.config.data_dir.join("AGENT")).ok()?;
        cluster.configs.iter().all(|it| String::from_utf8_lossy(&content).contains(address(it))).then_some(())
    });
    let agent = agent.restart(Stop::Restart, || cluster.down(0));
    agent.put("agent/service/register", json!({"Name": "db"}));
    agent.await_dns(ResponseCode::NoError);
}

#[test]
fn a_registration_without_a_quorum_outlasts_a_restart_and_is_published_later() {
    let mut cluster = Cluster::with(3, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    cluster.down(0);
    cluster.down(1);
    let local = address(&agent.ports);
    assert_eq!(ask(local, "PUT", "/v1/agent/service/register", &[], r#"{"Name": "db"}"#).status, 200);

    let agent = agent.restart(Stop::Restart, || {});
    assert_eq!(ask(address(&agent.ports), "GET", "/v1/agent/service/db", &[], "").status, 200);
    cluster.up(0);
    agent.await_dns(ResponseCode::NoError);
}

#[test]
fn an_agent_that_cannot_write_its_file_restarts_with_its_services() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("agent/service/register", json!({"Name": "db"}));
    let obstacle = agent.config.data_dir.join("AGENT.new");
    let agent = agent.restart(Stop::Restart, || std::fs::create_dir(&obstacle).expect("it is free"));
    agent.await_dns(ResponseCode::NoError);
    std::fs::remove_dir(obstacle).expect("it is empty");
}

#[test]
fn a_token_that_is_too_large_for_a_member_registers_nothing() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    let token = "x".repeat(49_000);
    let headers = [("x-consul-token", token.as_str())];
    let answer =
        ask(address(&agent.ports), "PUT", "/v1/agent/service/register", &headers, r#"{"Name": "db"}"#);
    assert_eq!(answer.status, 403);
}

#[test]
fn leaving_stops_the_agent_and_not_its_member() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("agent/service/register", json!({"Name": "db"}));
    agent.put("agent/leave", Value::Null);
    agent.thread.join().expect("it ends");
    assert_eq!(surely(&cluster.configs[0], "GET", "catalog/service/db", &Value::Null).json(), json!([]));
}

#[test]
fn an_agent_refuses_other_web_sites() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    assert_eq!(
        ask(address(&agent.ports), "PUT", "/v1/kv/k", &[("origin", "http://evil.example")], "").status,
        403
    );
}

#[test]
fn an_agent_without_members_fails_requests_in_a_way_that_clients_retry() {
    let mut cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    cluster.down(0);
    assert_eq!(exchange(address(&agent.ports), "GET", "/v1/kv/k", &[], "").map(|it| it.status), Some(500));
    agent.await_dns(ResponseCode::ServFail);
}

#[test]
fn a_client_that_sends_far_too_much_still_gets_the_reason() {
    let cluster = Cluster::with(1, open_ports);
    let agent = Agent::start(&cluster, |_| {});
    agent.put("kv/k", json!(1));
    for ports in [&cluster.configs[0], &agent.ports] {
        let answer = ask(address(ports), "PUT", "/v1/txn", &[], &" ".repeat(12 << 20));
        assert!(answer.status == 413 && answer.text.contains("too large"), "{}", answer.text);
    }
}

#[test]
fn a_slow_heartbeat_stays_open_so_that_its_login_can_finish() {
    let member = TcpListener::bind("127.0.0.1:0").expect("a port");
    let members = vec![member.local_addr().expect("an address").to_string()];
    let _agent = Agent::start_with(members, |_| {});
    let [mut first, _second, _third] = [(); 3].map(|()| member.accept().expect("a heartbeat").0);
    first.set_nonblocking(true).expect("a socket");
    assert_eq!(first.read_to_end(&mut Vec::new()).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}

#[test]
fn an_agent_buffers_a_large_response_only_after_it_has_closed_a_client_that_reads_none() {
    let member = TcpListener::bind("127.0.0.1:0").expect("a port");
    let agent = Agent::start_with(vec![member.local_addr().expect("an address").to_string()], |_| {});
    // A larger response is forwarded as it arrives.
    let large = vec![0; 16 << 20];
    let mut clients = Vec::new();
    let is_buffered = |_| {
        let mut client = until("the agent", || TcpStream::connect(address(&agent.ports)).ok());
        client.write_all(b"PUT /v1/txn HTTP/1.1\r\nhost: localhost\r\n\r\n").expect("sent");
        clients.push(client);

        let is_relayed = |socket: &TcpStream| {
            let head = BufReader::new(socket).lines().map_while(Result::ok).take_while(|it| !it.is_empty());
            head.collect::<String>().contains("/v1/txn")
        };
        let mut socket = member.incoming().map_while(Result::ok).find(is_relayed).expect("a request");
        write!(socket, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", large.len())
            .and_then(|()| socket.write_all(&large))
            .is_ok()
    };
    assert!((0..6).all(is_buffered));

    let bytes = large.len() as u64;
    let received = |client| std::io::copy(&mut std::io::Read::take(client, bytes), &mut std::io::sink());
    assert!(clients.into_iter().any(|client| received(client).unwrap_or(0) < bytes));
}

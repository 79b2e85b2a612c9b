//! The ports for ZooKeeper's clients. `.ci/nightly` runs the tests of kazoo and of the Java client.

use crate::support::{Demo, TIMEOUT, exchange};
use crate::zookeeper_tools::{create, login, ok, try_session};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use synod::common::runtime::block_on;
use synod::common::zookeeper::{Reply, Session};
use synod_server::tls::{Client, ClientFiles, Protocol, Security, dial};
use synod_server::{Config, Server, ZooKeeperConfig, local_addresses};
use synod_zookeeper::protocol::*;

/// Sends bytes on a new connection. Returns all that arrives until the member closes it.
fn raw(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).expect("the member listens");
    let mut text = String::new();
    stream.write_all(bytes).and_then(|()| stream.read_to_string(&mut text)).expect("an answer");
    text
}

pub(crate) fn get(path: &str) -> Request {
    Request::GetData { path: path.into(), watch: false }
}

/// Runs requests on a new connection of a session. Repeats them until all have a reply.
fn resume(
    demo: &Demo,
    address: &str,
    session: &ConnectRequest,
    requests: &[Request],
) -> (Vec<Reply>, Vec<Event>) {
    demo.eventually("all replies", || {
        block_on(async {
            let mut session =
                Session::connect(address, TIMEOUT, session).await.ok()?.expect("it has not ended");
            Some((session.pipeline(requests).await.ok()?, session.take_events()))
        })
    })
}

#[test]
fn a_session_keeps_its_order_nodes_and_watches_when_the_leader_is_killed() {
    let demo = Demo::start("zookeeper");
    let addresses: Vec<&str> = demo.zookeeper.split(',').collect();
    let leads = |address: &&str| raw(address, b"srvr").contains("Mode: leader");
    let leader = demo.eventually("a leader", || addresses.iter().position(leads));
    let other = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let session = block_on(try_session(addresses[leader])).expect("a session").handshake();
    resume(&demo, addresses[leader], &session, &[create("/e", Create::EPHEMERAL)]);
    demo.act("kill", &format!("n{}", leader + 1));

    for garbage in [&[0, 0x10, 0, 0][..], &[0, 0, 0, 1, 9]] {
        assert_eq!(raw(addresses[other], garbage), "");
    }
    let set = |round: u8| Request::SetData {
        path: "/e".into(),
        data: Some(vec![round; 2_000].into()),
        version: -1,
    };
    let watches = SetWatches { zxid: session.last_zxid, exist: vec!["/e".into()], ..Default::default() };
    // There are more requests and replies than a connection may queue.
    let requests =
        [vec![Request::SetWatches(watches), set(1)], vec![get("/e"); 1_500], vec![set(2)]].concat();
    let (replies, events) = resume(&demo, addresses[other], &session, &requests);
    assert_eq!(events, [Event { kind: EventKind::Created, path: "/e".into() }]);
    for reply in &replies[2..1_502] {
        let Ok(Response::Data(Some(data), stat)) = reply else { panic!("{reply:?}") };
        assert_eq!((data[0], stat.ephemeral_owner), (1, session.session));
    }
    let endpoint = demo.endpoints.split(',').nth(other).expect("three");
    let metrics = exchange(endpoint, &http::Method::GET, "/metrics", &[], "").expect("metrics");
    assert!(String::from_utf8_lossy(&metrics.body).contains("synod_zookeeper_ephemerals 1\n"));

    demo.act("kill", &format!("n{}", third + 1));
    demo.eventually("no service", || raw(addresses[other], b"srvr").contains("not currently").then_some(()));
    assert!(block_on(Session::connect(addresses[other], TIMEOUT, &session)).is_err());
}

/// A single member with both ports, whose sessions and requests outlast a busy machine.
struct Single {
    folder: tempfile::TempDir,
    /// Addresses without and with TLS, for Synod's own API, and for peers.
    addresses: Vec<String>,
}

impl Single {
    fn new() -> Single {
        let addresses = local_addresses(4).expect("ports").iter().map(ToString::to_string).collect();
        let single = Single { folder: tempfile::tempdir().expect("a directory"), addresses };
        single.run("cert --host 127.0.0.1");
        std::fs::write(single.folder.path().join("password"), "secret").expect("written");
        single
    }

    fn start(&self, data_dir: &str) -> Server {
        let file = |name| Some(self.folder.path().join("certs").join(name));
        let hour = Duration::from_secs(3_600);
        let config = Config {
            members: vec![
                format!("n1={},{}", self.addresses[3], self.addresses[2]).parse().expect("a member"),
            ],
            listen_client_urls: vec![format!("http://{}", self.addresses[2]).parse().expect("a URL")],
            data_dir: self.folder.path().join(data_dir),
            election_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(60),
            workers: std::env::var("SYNOD_WORKERS").ok().map(|count| count.parse().expect("a number")),
            client_transport_security: Security {
                cert_file: file("member.pem"),
                key_file: file("member.key"),
                trusted_ca_file: file("ca.pem"),
                ..Security::default()
            },
            listen_zookeeper: Some(self.addresses[0].clone()),
            listen_zookeeper_tls: Some(self.addresses[1].clone()),
            zookeeper: ZooKeeperConfig {
                session_timeout_min: hour,
                session_timeout_max: hour,
                ..ZooKeeperConfig::default()
            },
            ..Config::default()
        };
        Server::start(config).expect("it starts")
    }

    fn run(&self, arguments: &str) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(arguments.split(' ')).current_dir(self.folder.path());
        command.envs([("SYNOD_ENDPOINTS", &*self.addresses[2]), ("SYNOD_USER", "root:secret")]);
        if !arguments.starts_with("cert") && !arguments.contains("restore") {
            command.arg("--timeout=60s");
        }
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    async fn session(&self) -> Session {
        try_session(&self.addresses[0]).await.expect("a session")
    }
}

pub(crate) async fn secure_session(folder: &Path, address: &str) -> Session {
    let [ca, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| folder.join("certs").join(name));
    let files =
        ClientFiles { trusted_ca: Some(ca), identity: Some((certificate, key)), skip_verification: false };
    let stream =
        dial(address, Some(&Client::new(&files).expect("files")), Protocol::Http1).await.expect("TLS");
    Session::over(stream, TIMEOUT, &ConnectRequest::default()).await.expect("a reply").expect("a session")
}

#[test]
fn authentication_admits_only_users_with_the_role() {
    let single = Single::new();
    let _server = single.start("data");
    block_on(async {
        let mut anonymous = single.session().await;
        let mut secure = secure_session(single.folder.path(), &single.addresses[1]).await;
        let acl = vec![Acl { permissions: Acl::ALL, id: Id::new("x509", "CN=client") }];
        ok(&mut secure, Request::Create(Create { acl, ..Create::new("/own", "".into(), 0) })).await;
        single.run("role create zookeeper");
        for user in ["root --role root", "client --role zookeeper", "other"] {
            single.run(&format!("user create {user} --password-file password"));
        }
        single.run("auth enable");
        assert!(anonymous.call(get("/")).await.is_err());
        assert!(raw(&single.addresses[0], b"cons").contains("authentication is enabled"));
        ok(&mut secure, get("/own")).await;
        let auth = |credential: &'static str| Request::Auth {
            scheme: "synod".into(),
            credential: credential.into(),
        };
        for (first, expected) in [
            (Request::Ping, [false, false]),
            (auth("root:wrong"), [false, false]),
            (login("other"), [false, false]),
            (login("client"), [true, false]),
            (auth("root:secret"), [true, true]),
        ] {
            let requests = [first, get("/"), get("/own")];
            let replies = single.session().await.pipeline(&requests).await.expect("replies");
            assert_eq!([replies[1].is_ok(), replies[2].is_ok()], expected, "{requests:?}");
        }
        single.run("role delete zookeeper");
        assert!(secure.call(get("/own")).await.is_err());
    });
}

#[test]
fn a_restore_keeps_the_nodes_and_repeats_no_zxid_version_or_sequence_number() {
    let single = Single::new();
    let server = single.start("data");
    let set = |version| Request::SetData { path: "/kept".into(), data: None, version };
    block_on(async {
        let mut old = single.session().await;
        ok(&mut old, create("/kept", 0)).await;
        let Response::Data(kept, saved) = ok(&mut old, get("/kept")).await else { panic!("no data") };
        single.run("snapshot save a.snapshot");
        old.pipeline(&vec![create("/lost", Create::SEQUENTIAL); 100]).await.expect("replies");
        ok(&mut old, set(0)).await;
        server.stop().expect("it stops");
        let peers = &single.addresses[3];
        single.run(&format!("snapshot restore a.snapshot --data-dir new --member n1={peers}"));

        let _server = single.start("new");
        let mut new = single.session().await;
        let Response::Data(data, stat) = ok(&mut new, get("/kept")).await else { panic!("no data") };
        assert_eq!((data, stat.mzxid), (kept, saved.mzxid));
        assert!(new.zxid() > old.zxid() && stat.version > 1, "{stat:?}");
        let created = ok(&mut new, create("/lost", Create::SEQUENTIAL)).await;
        assert!(matches!(&created, Response::Created(path, _) if **path > *"/lost0000000100"), "{created:?}");
        let resumed = Session::connect(&single.addresses[0], TIMEOUT, &old.handshake()).await;
        assert!(resumed.expect("a reply").is_none());
    });
}

#[test]
fn an_operator_ends_a_session_with_its_nodes() {
    let single = Single::new();
    let _server = single.start("data");
    let stuck = block_on(async {
        let mut session = single.session().await;
        assert!(session.pipeline(&[create("/e", Create::EPHEMERAL)]).await.expect("a reply")[0].is_ok());
        session.handshake()
    });
    let path = format!("/v1/zookeeper/sessions/{}", stuck.session);
    let end = || exchange(&single.addresses[2], &http::Method::DELETE, &path, &[], "").expect("an answer");
    assert_eq!([end().status.as_u16(), end().status.as_u16()], [200, 404]);
    block_on(async {
        assert!(Session::connect(&single.addresses[0], TIMEOUT, &stuck).await.expect("a reply").is_none());
        let replies = single.session().await.pipeline(&[get("/e")]).await.expect("a reply");
        assert_eq!(replies, [Err(ErrorCode::NO_NODE)]);
    });
}

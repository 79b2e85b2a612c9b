//! Errors: each is reported in one line and leaves the data unchanged.

use crate::common::*;
use bytes::Bytes;
use std::io::{Seek, SeekFrom, Write};
use std::net::{TcpListener, TcpStream};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Config, Error, PROTOCOLS, Server, Start};

fn alone() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.leader();
    put_surely(&cluster.endpoint(0), "a", "1");
    cluster
}

fn refusal(config: Config) -> Error {
    let error = once_ports_are_free(|| Server::start(config.clone())).expect_err("it must not start");
    assert!(!error.to_string().contains('\n'), "one line: {error}");
    error
}

#[test]
fn the_directory_of_an_embedded_replica_is_neither_recovered_nor_verified() {
    let mut cluster = alone();
    cluster.down(0);
    let from = &cluster.configs[0].data_dir;
    let to = cluster.directory.path().join("recovered");
    let (_, mut identity) = synod_storage::hold(from).expect("a data directory");
    identity.charter.name.insert_str(0, synod_storage::EMBEDDED_PREFIX);
    synod_storage::write_identity(from, &identity).expect("written");
    assert!(!synod_storage::is_embedded(from), "it has the state of a server");

    // Before its first snapshot, a replica has only a log.
    std::fs::remove_dir_all(from.join("state")).expect("removed");
    let recovered = synod_server::recover(from, &to, None, |_| true).map(drop);
    for result in [recovered, synod_server::verify_directory(from, &mut |_, _| {}).map(drop)] {
        assert!(
            matches!(&result, Err(Error::Directory { why, .. }) if why.contains("embedded")),
            "{result:?}"
        );
    }
    assert!(!to.exists());
}

#[test]
fn foreign_or_lost_data_directories_are_refused() {
    let mut cluster = alone();
    cluster.down(0);
    let config = cluster.configs[0].clone();
    let output = refusal(Config { cluster: "other".into(), ..config.clone() });
    assert!(
        output
            .to_string()
            .contains("belongs to cluster synod, but this member is configured as cluster other"),
        "{output}"
    );
    assert!(matches!(output, Error::Storage(synod_storage::DirectoryError::Foreign { .. })));
    let mut renamed = config.clone();
    renamed.name = "n2".into();
    renamed.members[0].name = "n2".into();
    let output = refusal(renamed);
    assert!(
        output.to_string().contains("belongs to member n1, but this member is configured as member n2"),
        "{output}"
    );
    let identity = config.data_dir.join("IDENTITY");
    let text = std::fs::read_to_string(&identity).expect("read");
    std::fs::write(&identity, text.replace("synod-data 16", "synod-data 2")).expect("written");
    let output = refusal(config.clone());
    assert!(
        output.to_string().contains("has format 2, but this version of Synod reads format 16"),
        "{output}"
    );
    std::fs::write(&identity, text).expect("written");

    let key = config.data_dir.join("KEY");
    let text = std::fs::read_to_string(&key).expect("read");
    std::fs::write(&key, "1".repeat(64)).expect("written");
    let output = refusal(config.clone());
    assert!(output.to_string().contains("its file KEY belongs to another data directory"), "{output}");
    std::fs::write(&key, text).expect("written");

    std::fs::rename(config.data_dir.join("log"), cluster.directory.path().join("log-aside")).expect("moved");
    let output = refusal(config.clone());
    assert!(output.to_string().contains("its disk was lost"), "{output}");
    let output = refusal(Config {
        start: Start::Existing,
        data_dir: cluster.directory.path().join("fresh"),
        ..config.clone()
    });
    assert!(output.to_string().contains("its disk was lost"), "{output}");
    std::fs::remove_dir_all(config.data_dir.join("log")).expect("removed");
    std::fs::rename(cluster.directory.path().join("log-aside"), config.data_dir.join("log")).expect("moved");
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("1".into()));
}

#[test]
fn a_damaged_value_stops_the_member_with_advice_that_works() {
    let mut cluster = alone();
    let value = "v".repeat(500);
    put_surely(&cluster.endpoint(0), "large", &value);
    cluster.down(0);
    let state = cluster.configs[0].data_dir.join("state");
    let mut files = std::fs::read_dir(&state).expect("a list").flatten().map(|entry| entry.path());
    let file = files.find(|file| file.extension().is_some_and(|kind| kind == "values"));
    let file = file.expect("a value file");
    cluster.up(0);
    overwrite(&file, 9, b"x");
    let server = cluster.servers[0].take().expect("it runs");
    until("the member stops", || {
        assert!(get(&cluster.endpoint(0), "large").is_err(), "a damaged value is not served");
        (!server.is_running()).then_some(())
    });
    let output = server.wait().expect_err("it has failed").to_string();
    assert!(
        output.contains("wrong checksum") && output.contains("move the directory `state` away"),
        "{output}"
    );
    std::fs::rename(&state, cluster.directory.path().join("state-aside")).expect("moved");
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "large"), Some(value));
}

#[test]
fn start_errors_name_the_directory_or_port() {
    let cluster = alone();
    let config = cluster.configs[0].clone();
    let elsewhere = Config {
        listen_clients: Some("127.0.0.1:0".into()),
        listen_peers: Some("127.0.0.1:0".into()),
        ..config.clone()
    };
    let output = refusal(elsewhere.clone());
    assert!(output.to_string().contains(&format!("is in use by process {}", std::process::id())), "{output}");
    let file = cluster.directory.path().join("file");
    std::fs::write(&file, "x").expect("written");
    let output = refusal(Config { data_dir: file, ..elsewhere.clone() });
    assert!(output.to_string().contains("choose another directory with data-dir"), "{output}");
    let taken = Config { data_dir: cluster.directory.path().join("other"), ..config };
    let output = Server::start(taken).expect_err("it must not start");
    assert!(output.to_string().contains("the port is in use"), "{output}");
    assert!(matches!(output, Error::Listen { .. }));
    let output = refusal(Config { protocol: "gossip".into(), ..elsewhere });
    assert!(matches!(output, Error::Config(_)));
    assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("1".into()));
}

/// Returns the end of the log's content: the position after its last byte that is not zero.
fn written_end(path: &std::path::Path) -> u64 {
    let bytes = std::fs::read(path).expect("the segment");
    bytes.iter().rposition(|byte| *byte != 0).expect("something is written") as u64 + 1
}

fn overwrite(path: &std::path::Path, at: u64, bytes: &[u8]) {
    let mut file = std::fs::OpenOptions::new().write(true).open(path).expect("the segment");
    file.seek(SeekFrom::Start(at)).expect("sought");
    file.write_all(bytes).expect("written");
}

#[test]
fn a_torn_write_is_recovered_and_damaged_records_make_the_member_abstain() {
    let mut cluster = alone();
    for i in 0..50 {
        put_surely(&cluster.endpoint(0), &format!("k{i}"), "value");
    }
    cluster.down(0);
    let segment = cluster.configs[0].data_dir.join("log/00000001.log");
    let end = written_end(&segment);
    // A torn write: bytes after the last synced record that look like an unfinished write.
    overwrite(&segment, end, &[0xA5; 100]);
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "k49"), Some("value".into()));
    put_surely(&cluster.endpoint(0), "later", "too");
    cluster.down(0);
    overwrite(&segment, end / 2, &[0x5A; 400]);
    // As after a crash, only the log has the writes.
    std::fs::remove_dir_all(cluster.configs[0].data_dir.join("state")).expect("removed");
    // The lost records may have been acknowledged. The member reports the damage and does not vote.
    cluster.up(0);
    until("it says so", || cluster.has_logged("the log is damaged in segment 1").then_some(()));
    std::thread::sleep(cluster.configs[0].election_timeout * 5);
    assert_eq!(leader_name(&cluster.endpoint(0)), None);
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let cluster = alone();
    let config = &cluster.configs[0];
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let garbage: Vec<Vec<u8>> = vec![
        vec![0xFF; 100],
        vec![0; 100],
        b"P".to_vec(),
        b"PRI * HTTP/1.1\r\n\r\n".to_vec(),
        [preface.clone(), vec![0xFF; 100]].concat(),
        [preface, vec![0, 0, 0, 0xFF, 0, 0, 0, 0, 0]].concat(),
        b"GET / HTTP/1.1\r\n".iter().copied().chain(std::iter::repeat_n(b'a', 100_000)).collect(),
        b"SYNODP\0\x01".iter().copied().chain([0xFF; 64]).collect(),
        b"SYNODP\0\x7F".iter().copied().chain([0; 64]).collect(),
    ];
    let mut open = Vec::new();
    for address in [config.client_address(), config.peer_address()] {
        for bytes in &garbage {
            let mut stream = TcpStream::connect(address).expect("connects");
            // Ignore write errors: the member may close the connection early.
            let _ = stream.write_all(bytes);
            open.push(stream);
        }
    }
    assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("1".into()));
    until("the reason is logged", || cluster.has_logged("refused a connection from 127.0.0.1").then_some(()));
    drop(open);
    assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("1".into()));
}

/// Connects to a port many times, and says nothing.
fn be_silent(address: &str) -> Vec<TcpStream> {
    (0..70).map(|_| TcpStream::connect(address).expect("connects")).collect()
}

#[test]
fn silent_connections_keep_no_peer_out() {
    let cluster = alone();
    let address = cluster.configs[0].peer_address();
    let silent = be_silent(address);
    TcpStream::connect(address).expect("connects").write_all(&[0xFF; 100]).expect("sent");
    let refused = "refused a connection from 127.0.0.1: it does not use this version";
    until("the last connection was answered", || cluster.has_logged(refused).then_some(()));
    drop(silent);
}

#[test]
fn silent_connections_do_not_delay_the_bootstrap() {
    let mut cluster = Cluster::stopped(3);
    cluster.up(0);
    let silent = be_silent(cluster.configs[0].peer_address());
    cluster.up(1);
    cluster.up(2);
    cluster.leader();
    drop(silent);
}

#[test]
fn a_member_refuses_the_data_of_another_protocol() {
    for protocol in PROTOCOLS {
        let mut cluster = Cluster::of(protocol, 1);
        put_surely(&cluster.endpoint(0), "a", protocol);
        cluster.down(0);
        for other in PROTOCOLS.iter().filter(|other| *other != protocol) {
            let config = Config { protocol: (*other).to_owned(), ..cluster.configs[0].clone() };
            let output = refusal(config).to_string();
            let why =
                format!("belongs to protocol {protocol}, but this member is configured as protocol {other}");
            assert!(output.contains(&why), "{output}");
        }
        cluster.up(0);
        assert_eq!(get_surely(&cluster.endpoint(0), "a").as_deref(), Some(*protocol));
    }
}

/// Starts two members, of which `change` configures the second differently. Checks what each of them reports.
fn members_that_disagree(change: impl FnOnce(&mut Config), said_by_each: [&str; 2]) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster {
        configs: configs(directory.path(), 2),
        servers: vec![None, None],
        lines: Default::default(),
        directory,
    };
    change(&mut cluster.configs[1]);
    cluster.up(0);
    cluster.up(1);
    until("both have said it", || {
        let output = |name: &str, why: &str| {
            cluster.has_logged(&format!("{name}: waits for all initial members: {why}"))
        };
        (output("n1", said_by_each[0]) && output("n2", said_by_each[1])).then_some(())
    });
}

#[test]
fn members_with_different_configurations_refuse_each_other() {
    let output = [
        "this cluster is called \"other\", but n1 is configured for \"synod\"",
        "this cluster is called \"synod\", but n2 is configured for \"other\"",
    ];
    members_that_disagree(|config| config.cluster = "other".into(), output);
    // Viewstamped Replication is left out, because it needs more than two members for a cluster.
    for other in ["multi-paxos", "zab"] {
        let output = [(other, "n1", "raft"), ("raft", "n2", other)].map(|(here, name, there)| {
            format!("this cluster uses the protocol {here}, but {name} is configured for {there}")
        });
        members_that_disagree(|config| config.protocol = other.to_owned(), [&output[0], &output[1]]);
    }
}

#[test]
fn invalid_requests_are_refused_with_etcds_messages() {
    let cluster = alone();
    let endpoint = cluster.endpoint(0);
    let refused = put(&endpoint, "", "x").expect_err("no key");
    assert_eq!((refused.code, refused.message.as_str()), (3, "etcdserver: key is not provided"));
    let refused = put(&endpoint, "a", &"x".repeat(1536 << 10)).expect_err("too large");
    assert_eq!((refused.code, refused.message.as_str()), (3, "etcdserver: request is too large"));
    let refused = put(&endpoint, "a", &"x".repeat(3 << 20)).expect_err("far too large");
    assert_eq!(refused.code, 8);
    assert!(refused.message.contains("received message larger than max"), "{refused:?}");
    let op = |i: usize| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key: format!("k{i}").into(),
            ..Default::default()
        })),
    };
    let txn = pb::TxnRequest { success: (0..129).map(op).collect(), ..Default::default() };
    let refused =
        call::<_, pb::TxnResponse>(&endpoint, "/etcdserverpb.KV/Txn", &txn, TIMEOUT).expect_err("too many");
    assert_eq!(
        (refused.code, refused.message.as_str()),
        (3, "etcdserver: too many operations in txn request")
    );
    let raw = |method: &str, body: &'static [u8]| {
        raw_call(&endpoint, method, Bytes::from_static(body), TIMEOUT).expect_err("refused")
    };
    assert_eq!(raw("/etcdserverpb.KV/Put", b"\0\0\0\0\x02\xFF\xFF").code, 3);
    assert_eq!(raw("/etcdserverpb.KV/Put", b"\x01\0\0\0\0").code, 12, "compressed");
    assert_eq!(raw("/etcdserverpb.KV/Put", b"\0\0\0\0\x09abc").code, 13, "cut short");
    assert_eq!(raw("/etcdserverpb.KV/Put", b"\0\0\0\0\0more").code, 13, "too much");
    assert_eq!(raw("/v3lockpb.Lock/Lock", b"\0\0\0\0\x02\xFF\xFF").code, 3);
    let refused = raw("/etcdserverpb.Maintenance/Upgrade", b"\0\0\0\0\0");
    assert_eq!(refused.code, 12);
    let expected = "/etcdserverpb.Maintenance/Upgrade is not supported by this version of Synod";
    assert!(refused.message.contains(expected), "{refused:?}");
    assert_eq!(raw("/no.Such/Method", b"").code, 12);
    assert_eq!(get_surely(&endpoint, "a"), Some("1".into()), "nothing was harmed");
}

#[test]
fn faults_cannot_be_injected_unless_configured() {
    let mut cluster = alone();
    cluster.down(0);
    cluster.configs[0].fault_injection = false;
    cluster.up(0);
    let (code, text) = post_fault(&cluster.endpoint(0), "{\"block\":[]}");
    assert_eq!(code, 404);
    assert!(text.contains("fault injection is disabled"), "{text}");
}

#[test]
fn ports_are_free_again_after_a_stop() {
    let mut cluster = alone();
    cluster.down(0);
    let address = cluster.configs[0].peer_address();
    // A process that another test starts may hold a copy of the listener for a moment.
    until("nobody listens any more", || TcpListener::bind(address).ok());
}

#[test]
#[cfg(target_os = "linux")]
fn a_call_that_arrives_during_a_stop_keeps_no_file_open() {
    let mut cluster = alone();
    let endpoint = cluster.endpoint(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::scope(|scope| {
        runtime.block_on(async {
            let mut client = connected(&endpoint).await;
            let mut open = async |method: &str| {
                std::future::poll_fn(|cx| client.poll_ready(cx)).await.expect("connected");
                let request = http::Request::post(format!("http://{endpoint}/etcdserverpb.{method}"));
                let request = request.header("content-type", "application/grpc").body(()).expect("valid");
                client.send_request(request, false).expect("sent")
            };
            let (response, mut put) = open("KV/Put").await;
            let (watch, _requests) = open("Watch/Watch").await;
            let mut watch = watch.await.expect("headers").into_body();
            let cluster = &mut cluster;
            scope.spawn(move || cluster.down(0));
            // The end of the watch shows that the stop has begun. The connection may close at any time now.
            let _ = watch.trailers().await;
            let request = pb::PutRequest { key: "late".into(), ..Default::default() };
            let _ = put.send_data(synod_http_client::grpc::frame(&request), true);
            let _ = response.await;
        });
    });
    let directory = cluster.configs[0].data_dir.canonicalize().expect("it exists");
    until("all files are closed", || {
        let descriptors = std::fs::read_dir("/proc/self/fd").expect("Linux").flatten();
        let mut files = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
        files.all(|file| !file.starts_with(&directory)).then_some(())
    });
}

#[test]
fn unfinished_requests_on_one_connection_are_bounded() {
    // Flow control holds back all but the beginning of each request, so only very many exceed the share.
    let cluster = Cluster::with(1, |config| config.memory = 256 << 20);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let refused = runtime.block_on(async {
        let mut client = connected(&endpoint).await;
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..1_500 {
            client = client.ready().await.expect("takes more");
            let head = http::Request::post(format!("http://{endpoint}/etcdserverpb.KV/Put"))
                .header("content-type", "application/grpc")
                .body(())
                .expect("a request");
            let (response, mut body) = client.send_request(head, false).expect("sent");
            // The message has 64 KiB, and its last byte is missing.
            let len = 64_u32 << 10;
            let mut bytes = vec![0; 4 + len as usize];
            bytes[1..5].copy_from_slice(&len.to_be_bytes());
            body.send_data(bytes.into(), false).expect("queued");
            calls.spawn(async move {
                // Dropping the body would reset the call.
                let _body = body;
                let response = tokio::time::timeout(TIMEOUT, response).await.ok()?.ok()?;
                response.headers().get("grpc-status").map(|status| status.to_str().expect("text").to_owned())
            });
        }
        let first = tokio::time::timeout(TIMEOUT, async {
            while let Some(call) = calls.join_next().await {
                if let Ok(Some(status)) = call {
                    return Some(status);
                }
            }
            None
        });
        first.await.expect("in time")
    });
    assert_eq!(refused.as_deref(), Some("8"), "they are more than one connection may keep");
    assert_eq!(get_surely(&endpoint, "a"), Some("1".into()));
}

//! `synod import zookeeper` from a real ZooKeeper.

use super::{Server, assert_empty, create, login, ok};
use crate::support::TIMEOUT;
use synod::common::runtime::block_on;
use synod::common::zookeeper::Session;
use synod_zookeeper::digest_id;
use synod_zookeeper::protocol::{ANY_VERSION, Acl, ConnectRequest, Create, ErrorCode, Id, Request, Response};
use tokio::net::{TcpListener, TcpStream};

fn import(target: &Server, source: &str) -> (i32, String) {
    target.run(&format!("import zookeeper --timeout 60s {source}"))
}

fn set_data(path: &str, bytes: Option<usize>) -> Request {
    Request::SetData {
        path: path.into(),
        data: bytes.map(|bytes| vec![0xff; bytes].into()),
        version: ANY_VERSION,
    }
}

/// Gives `ann` all permissions, and the others these.
fn restrict(path: &str, permissions: i32) -> Request {
    let owner = Acl { permissions: Acl::ALL, id: digest_id(b"ann:secret") };
    let acl = vec![owner, Acl { permissions, id: Id::new("world", "anyone") }];
    Request::SetAcl { path: path.into(), acl, version: ANY_VERSION }
}

async fn as_ann(server: &Server, requests: impl IntoIterator<Item = Request>) -> Session {
    let mut session = server.session().await;
    for request in [login("ann")].into_iter().chain(requests) {
        ok(&mut session, request).await;
    }
    session
}

#[test]
fn an_import_keeps_data_stats_acls_and_counters() {
    let source = Server::zookeeper();
    let target = Server::synod();
    let paths = ["/a", "/a/null", "/a/large", "/a/ü b", "/a-b", "/zookeeper2", "/queue"];
    let changes = [
        Request::Multi(vec![create("/queue/n", Create::SEQUENTIAL); 1_200]),
        Request::Delete { path: "/queue/n0000001199".into(), version: 0 },
        create("/queue/n", Create::EPHEMERAL_SEQUENTIAL),
        set_data("/a/null", None),
        set_data("/a/large", Some(1_048_000)),
        set_data("/", Some(3)),
        restrict("/a", 0),
    ];
    block_on(async {
        assert_empty(&target).await;
        let mut old = as_ann(&source, paths.map(|path| create(path, 0)).into_iter().chain(changes)).await;
        let arguments = format!("{} --digest-user ann --password-env PASSWORD", source.address);
        let (code, output) = import(&target, &arguments);
        assert!(code == 0 && output.contains("1207 nodes") && output.contains("left out: 1."), "{output}");

        // A client that knows the source's last zxid is admitted, but not with its old session.
        ok(&mut old, Request::Sync { path: "/".into() }).await;
        assert!(
            Session::connect(&target.address, TIMEOUT, &old.handshake()).await.expect("a reply").is_none()
        );
        let handshake = ConnectRequest { last_zxid: old.zxid(), ..ConnectRequest::default() };
        let mut new =
            Session::connect(&target.address, TIMEOUT, &handshake).await.expect("a reply").expect("new");
        ok(&mut new, login("ann")).await;
        let reads = paths[..6].iter().chain(&["/", "/queue/n0000000700"]).flat_map(|path| {
            [
                Request::GetData { path: (*path).into(), watch: false },
                Request::GetAcl { path: (*path).into() },
            ]
        });
        for request in reads.chain(["/queue/n", "/n"].map(|path| create(path, Create::SEQUENTIAL))) {
            assert_eq!(ok(&mut new, request.clone()).await, ok(&mut old, request).await);
        }
        assert!(new.zxid() > old.zxid());

        let (code, output) = import(&target, &arguments);
        assert!(code == 1 && output.contains("nodes already"), "{output}");
        ok(&mut as_ann(&target, []).await, set_data("/a/null", None)).await;
    });
}

#[test]
fn an_unreadable_or_changing_source_is_not_imported() {
    let source = Server::zookeeper();
    let target = Server::synod();
    let assert_refused = |(code, output): (i32, String), why: &str| {
        assert!(code == 1 && output.contains(why) && output.contains("Nothing was imported"), "{output}");
        block_on(assert_empty(&target));
    };
    block_on(as_ann(&source, [create("/a", 0), create("/a/b", 0)]));
    for (permissions, why) in [(0, "/a/b at the source: not authorised"), (Acl::READ, "are hidden")] {
        block_on(as_ann(&source, [restrict("/a/b", permissions)]));
        assert_refused(import(&target, &source.address), why);
    }
    block_on(as_ann(&source, [restrict("/a/b", Acl::ALL)]));
    let delete = Request::Delete { path: "/a/b".into(), version: ANY_VERSION };
    for (change, why) in
        [(set_data("/a/b", None), "(/a/b)"), (restrict("/a", Acl::ALL), "(an ACL)"), (delete, "(/a)")]
    {
        let address = changing_before_the_last_pass(source.address.clone(), change);
        assert_refused(import(&target, &address), why);
    }
    assert_eq!(import(&target, &source.address).0, 0);
}

#[test]
fn a_subtree_is_imported_while_other_applications_use_both_sides() {
    let source = Server::synod();
    let target = Server::synod();
    block_on(async {
        let mut running = as_ann(&target, [create("/running", Create::EPHEMERAL)]).await;
        let mut kafka =
            as_ann(&source, ["/kafka", "/kafka/topic", "/other"].map(|path| create(path, 0))).await;
        let acl = vec![Acl { permissions: Acl::ALL, id: Id::new("sasl", "kafka") }];
        ok(&mut kafka, Request::SetAcl { path: "/kafka/topic".into(), acl, version: ANY_VERSION }).await;
        for server in [&source, &target] {
            assert_eq!(server.run("user create kafka --sasl --password-env PASSWORD --timeout 60s").0, 0);
        }

        assert_eq!(import(&target, &format!("{}/kafka", source.address)).0, 1);
        let address = changing_before_the_last_pass(source.address.clone(), create("/kafka2", 0));
        let (code, output) =
            import(&target, &format!("{address}/kafka --sasl-user kafka --password-env PASSWORD"));
        assert!(code == 0 && output.contains("2 nodes"), "{output}");

        let list = Request::GetChildren { path: "/".into(), watch: false, with_stat: false };
        let names = ["kafka", "running", "zookeeper"].map(String::from).to_vec();
        assert_eq!(ok(&mut running, list).await, Response::Children(names, None));
        let write = set_data("/kafka/topic", None);
        assert_eq!(running.call(write.clone()).await.expect("a reply"), Err(ErrorCode::NO_AUTH));
        assert!(running.log_in("kafka", "secret").await.expect("a reply"));
        ok(&mut running, write).await;
    });
}

/// Starts a proxy that changes the source before the third connection. Returns its address.
fn changing_before_the_last_pass(source: String, change: Request) -> String {
    let (sender, address) = std::sync::mpsc::channel();
    let proxy = async move || {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        sender.send(listener.local_addr()?.to_string()).expect("the test waits");
        for change in [None, None, Some(change)] {
            let (mut near, _) = listener.accept().await?;
            if let Some(change) = change {
                ok(&mut Session::open(&source, TIMEOUT).await?, change).await;
            }
            // Ignore the error: either side may reset the connection at its end.
            let _ = tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(&source).await?).await;
        }
        std::io::Result::Ok(())
    };
    std::thread::spawn(move || block_on(proxy()));
    address.recv().expect("the proxy listens")
}

//! ZooKeeper's tree and clients.

use super::{Cluster, MARKUP, PASSWORD, api, assert_unharmed, count, go, press, shows, submit};
use crate::zookeeper_tools::{create, try_session};
use synod::common::runtime::block_on;
use synod::common::zookeeper::Session;
use synod_testkit::browser::Browser;
use synod_zookeeper::protocol::{Create, Request};

/// Creates nodes below `/app`. Returns the session that owns one of them.
pub(super) async fn add_nodes(cluster: &Cluster) -> Session {
    let mut nodes = vec![create("/app", 0), create(&format!("/app/{MARKUP}"), 0)];
    nodes.extend(vec![create("/app/job-", Create::SEQUENTIAL); 100]);
    let login = Request::Auth { scheme: "digest".into(), credential: format!("root:{PASSWORD}").into() };
    let requests = [login, Request::Multi(nodes), create("/app/worker-", Create::EPHEMERAL_SEQUENTIAL)];
    // An election closes the connection.
    for _ in 0..10 {
        let mut session = try_session(&cluster.zookeeper).await.expect("a session");
        if session.pipeline(&requests).await.is_ok() {
            return session;
        }
    }
    panic!("the member closes every connection");
}

#[test]
fn only_an_administrator_sees_the_tree_and_its_clients() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "zookeeper");
    shows(&mut page, ".empty", "No sessions");
    for (tab, text) in [("sessions", "/app/worker-"), ("connections", "127.0.0.1:")] {
        let session = block_on(add_nodes(&cluster));
        go(&mut page, &format!("zookeeper?show={tab}"));
        shows(&mut page, "td", &session.handshake().session.to_string());
        shows(&mut page, "td", text);
    }
    go(&mut page, "keys?space=:zookeeper&prefix=/app/&key=/app");
    shows(&mut page, ".tree", MARKUP);
    shows(&mut page, ".panel", "read, write, create, delete, admin");
    assert_eq!(count(&mut page, ".tree li"), 50);
    press(&mut page, "", "Next page");
    shows(&mut page, ".tree li:first-child", "job-0000000050");
    go(&mut page, "keys?space=:zookeeper&prefix=/app/job-000000002");
    shows(&mut page, "#view", "10 entries on this page");
    assert_unharmed(&mut page);

    let mut page = cluster.open(&browser, 0, "reader");
    go(&mut page, "zookeeper");
    shows(&mut page, ".empty", "for administrators");
    assert_eq!(api(&mut page, "get('/v1/zookeeper/nodes')"), 403);
}

#[test]
fn ending_a_session_deletes_its_ephemeral_nodes() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    let session = block_on(add_nodes(&cluster));

    go(&mut page, &format!("zookeeper?id={}", session.handshake().session));
    press(&mut page, "", "End session");
    assert_eq!(submit(&mut page, &[]), "");
    shows(&mut page, ".empty", "This session has ended");
    go(&mut page, "keys?space=:zookeeper&prefix=/app/worker");
    shows(&mut page, ".empty", "No keys");
}

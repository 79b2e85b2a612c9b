//! Limits that differ from the defaults.

use crate::member::*;
use synod_replica::ClientError;
use synod_zookeeper::protocol::*;
use synod_zookeeper::service::{Config, Progress};
use synod_zookeeper::{Limit, Limits};

fn member(limits: Limits) -> Member {
    Member::with(Config { limits, ..Config::default() })
}

#[test]
fn a_session_with_more_nodes_than_one_expiry_takes_ends_alone() {
    let mut member = member(Limits { ephemeral_bytes_max: u64::MAX, ..Limits::default() });
    let id = member.connect();
    let _ = member.connect();
    let node = create(&format!("/{}", "e".repeat(60_000)), Create::EPHEMERAL_SEQUENTIAL);
    member.run(id, &[Request::Multi(vec![node; 280])]);
    assert_eq!(member.tree.node_count(), 284);
    member.expire(true);
    assert_eq!((member.tree.node_count(), member.tree.sessions().len()), (4, 1));
}

#[test]
fn a_list_and_a_multi_report_their_limits_once() {
    let mut member = member(Limits { result_bytes_max: 10, ..Limits::default() });
    let id = member.connect();
    let check = Request::Check { path: "/zookeeper/config".into(), version: -1 };
    let replies = member.run(id, &[Request::Multi(vec![check; 3]), list("/")]);
    assert_eq!(replies, ["failed".to_owned(), ErrorCode::MARSHALLING.to_string()]);
    assert_eq!(member.refused, [Limit::MultiSize, Limit::ReplySize]);
}

#[test]
fn a_connection_that_a_limit_closes_reports_it_once() {
    let mut member = Member::with(Config { unsent_bytes_max: 100, ..Config::default() });
    let slow = member.connect();
    let writer = member.connect();
    member.run(slow, &[watch_all()]);
    member.run(writer, &vec![set("/", ""); 20]);
    member.send(writer, &[set("/", "")]);
    member.fail(ClientError::DiskFull);
    member.turn();
    assert_eq!((member.closed.len(), member.refused), (2, vec![Limit::Events, Limit::Disk]));
}

/// Returns a member whose root has an ACL of 250 KiB.
fn member_with_large_acl() -> Member {
    let mut member = member(Limits { acl_bytes_max: 256 << 10, ..Limits::default() });
    let id = member.connect();
    let mut acl = Acl::open();
    acl.push(Acl { permissions: Acl::READ, id: Id::new("x509", &"=".repeat(250 << 10)) });
    assert_eq!(member.run(id, &[Request::SetAcl { path: "/".into(), acl, version: ANY_VERSION }]), ["ok"]);
    member
}

#[test]
fn pipelined_writes_with_a_large_acl_close_no_connection() {
    let mut member = member_with_large_acl();
    let id = member.connect();
    assert_eq!(member.run(id, &vec![set("/", ""); 600]).len(), 600);
    assert!(member.closed.is_empty());
}

#[test]
fn multis_with_a_large_acl_close_no_connection() {
    let mut member = member_with_large_acl();
    let writers = [(); 3].map(|()| member.connect());
    let watcher = member.connect();
    member.run(watcher, &[watch_all()]);
    writers.iter().for_each(|id| member.send(*id, &[Request::Multi(vec![set("/", ""); 250])]));
    member.answer_all();
    assert_eq!(member.run(watcher, &[]).len(), 750);
    assert!(member.closed.is_empty());
}

#[test]
fn too_many_different_acls_in_one_turn_close_only_the_watchers_of_their_nodes() {
    let mut member = member(Limits { acl_bytes_max: 256 << 10, ..Limits::default() });
    let [owner, watcher, other] = [(); 3].map(|()| member.connect());
    for number in 0..600 {
        let mut node = Create::new("/e", bytes::Bytes::new(), Create::EPHEMERAL_SEQUENTIAL);
        let name = format!("{number}{}", "=".repeat(250 << 10));
        node.acl.push(Acl { permissions: Acl::READ, id: Id::new("x509", &name) });
        member.run(owner, &[Request::Create(node)]);
    }
    member.run(watcher, &[watch_all()]);
    member.run(other, &[Request::Exists { path: "/other".into(), watch: true }]);
    member.run(owner, &[Request::Close]);
    assert!(member.closed.contains_key(&watcher) && !member.closed.contains_key(&other));
}

#[test]
fn the_end_of_a_session_below_a_large_acl_closes_no_watcher() {
    let mut member = member_with_large_acl();
    let owner = member.connect();
    let watcher = member.connect();
    member.run(owner, &vec![create("/e", Create::EPHEMERAL_SEQUENTIAL); 600]);
    assert_eq!(member.run(watcher, &[watch_all()]), ["ok"]);
    member.run(owner, &[Request::Close]);
    assert_eq!(member.tree.node_count(), 4);
    assert!(!member.closed.contains_key(&watcher));
}

#[test]
fn a_list_between_writes_does_not_enter_the_log() {
    let mut member = Member::new();
    let id = member.connect();
    member.send(id, &[create("/a", 0), list("/"), create("/b", 0)]);
    member.answer_all();
    assert!(member.tree.node("/b").unwrap().is_none());
    assert_eq!(member.run(id, &[]), ["/a", "a,zookeeper", "/b"]);
}

#[test]
fn a_long_list_yields_and_has_the_changes_between_its_parts() {
    // The second number of changes overflows the journal.
    for count in [1, 450] {
        let mut member = Member::new();
        let reader = member.connect();
        let writer = member.connect();
        let path = |number: usize| format!("/p/{number:04}{}", "x".repeat(10_000));
        member.run(writer, &[create("/p", 0)]);
        member.run(writer, &[Request::Multi((1..=50).map(|number| create(&path(number), 0)).collect())]);
        let mut changes = vec![create(&path(0), 0), delete(&path(2)), delete(&path(50))];
        changes.extend((0..count).map(|number| create(&path(100 + number), 0)));
        member.send(writer, &[Request::Multi(changes)]);

        member.service.on_frame(
            member.conditions.now,
            reader,
            frame(|out| list("/p").encode(opcode::GET_CHILDREN, out)),
        );
        for _ in 0..3 {
            let progress =
                member.service.serve(reader, &member.tree, member.conditions, true, &mut Vec::new());
            assert!(matches!(progress, Ok(Progress::Runnable)));
        }
        assert!(member.service.connection(reader).long_read_bytes() > Some(400_000));
        member.answer_all();

        let numbers = [0, 1].into_iter().chain(3..50).chain(100..100 + count);
        let names = Vec::from_iter(numbers.map(|number| path(number).split_off(3)));
        assert!(member.run(reader, &[Request::Ping])[0] == names.join(","));
    }
}

#[test]
fn a_multi_read_cannot_repeat_a_list_or_a_value_without_end() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create(&format!("/{}", "x".repeat(60_000)), 0)]);
    member.run(id, &[set("/", &"x".repeat(60_000))]);
    for read in [list("/"), get("/")] {
        let replies = member.run(id, &[Request::MultiRead(vec![read; 100])]);
        assert_eq!(replies, [ErrorCode::MARSHALLING.to_string()]);
    }
}

#[test]
fn a_client_with_many_connections_leaves_watches_to_others() {
    let mut member = Member::with(Config { watch_bytes_max: 4_000, ..Config::default() });
    let mut can_watch = |client| {
        let id = member.connect();
        member.service.set_client(id, client);
        member.run(id, &[watch_all()]) == ["ok"]
    };
    assert_eq!((0..30).filter(|_| can_watch("greedy")).count(), 14);
    assert!(can_watch("modest"));
}

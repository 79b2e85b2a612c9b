//! Kinds of nodes, and multis.

use crate::member::*;
use std::ops::ControlFlow;
use synod_replica::WallTime;
use synod_replica::map::OrderedMap;
use synod_replica::model::DataModel;
use synod_zookeeper::protocol::*;

fn pairs(member: &Member) -> usize {
    let mut count = 0;
    let mut visit = |_: &_, _: &_| {
        count += 1;
        ControlFlow::Continue(())
    };
    member.map.scan(&[0], None, &mut visit).expect("memory does not fail");
    count
}

#[test]
fn a_failed_multi_changes_nothing() {
    let mut member = Member::new();
    let id = member.connect();
    let numbered = create("/", Create::EPHEMERAL_SEQUENTIAL);
    let multi = Request::Multi(vec![numbered.clone(), delete("/no")]);
    let seen = member.run(id, &[watch_all(), list("/"), multi, numbered, list("/")]);
    assert_eq!(seen[2..], ["failed", "Created /0000000000", "/0000000000", "0000000000,zookeeper"]);
}

#[test]
fn nodes_that_were_replaced_or_have_ended_leave_nothing_in_the_map() {
    let mut member = Member::new();
    let id = member.connect();
    let before = pairs(&member);
    let owner = member.connect();
    let large = "x".repeat(1_000);
    let ttl = create_as(CreateForm::Ttl(5), "/a", Create::TTL);
    let ephemeral = create("/a", Create::EPHEMERAL);
    member.run(owner, &[ttl, set("/a", &large), Request::Multi(vec![delete("/a"), ephemeral])]);
    member.run(id, &[Request::Multi(vec![delete("/a"), create("/a", 0), set("/a", &large)])]);
    member.run(owner, &[create("/a/e", Create::EPHEMERAL), set("/a/e", &large), list("/a"), Request::Close]);
    assert_eq!(member.run(id, &[get("/a"), list("/a"), delete("/a")]), [&large, "", "ok"]);
    assert_eq!((pairs(&member), member.tree.node_count()), (before, 4));
}

#[test]
fn a_container_ends_only_after_its_last_child() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create_as(CreateForm::Container, "/c", Create::CONTAINER)]);
    member.expire(false);
    member.run(id, &[create("/c/a", 0), delete("/c/a")]);
    let late = member.expiry(false);
    member.run(id, &[create("/c/e", Create::EPHEMERAL)]);
    member.apply(late);
    member.tree.reload().expect("a readable state");
    member.expire(true);
    assert!(member.has("/c") && !member.has("/c/e"));
    member.expire(false);
    assert!(!member.has("/c"));
}

#[test]
fn a_write_restarts_a_ttl_and_a_long_one_is_counted_in_parts_whatever_the_clock_shows() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(
        id,
        &[("/short", 500), ("/long", 3_600_000)]
            .map(|(path, ms)| create_as(CreateForm::Ttl(ms), path, Create::TTL)),
    );
    let late = member.expiry(false);
    member.run(id, &[set("/short", "")]);
    member.apply(late);
    assert!(member.has("/short"));
    member.context.time = WallTime(1 << 42);
    member.expire(false);
    member.run(id, &[set("/long", "")]);
    for stays in [true, true, true, true, true, false] {
        member.expire(false);
        assert_eq!((member.has("/short"), member.has("/long")), (false, stays));
    }
}

#[test]
fn a_large_subtree_is_counted_in_parts() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &["/a", "/a/b", "/ab", "/ab/c"].map(|path| create(path, 0)));
    member.run(id, &[Request::Multi(vec![create("/a/b/", Create::SEQUENTIAL); 5_000])]);
    member.pauses = 0;
    assert_eq!(
        member.run(id, &[Request::CountDescendants { path: "/a".into() }, get("//a")]),
        ["5001", "no node"]
    );
    assert_eq!(member.pauses, 2);
}

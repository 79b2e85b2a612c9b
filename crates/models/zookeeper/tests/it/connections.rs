//! Order, renewals and limits of a connection.

use crate::member::*;
use synod_replica::ClientError;
use synod_replica::model::DataModel;
use synod_zookeeper::protocol::*;
use synod_zookeeper::service::*;

#[test]
fn pipelined_requests_and_events_keep_their_order() {
    let mut member = Member::new();
    let id = member.connect();
    member.send(id, &[watch_all(), set("/", "1"), delete("/no"), set("/", "2"), get("/"), set("/", "3")]);
    assert_eq!(member.submitted.len(), 1, "consecutive writes are one command");
    assert_eq!(member.run(id, &[]), ["ok", "Data /", "ok", "no node", "Data /", "ok", "2", "Data /", "ok"]);
}

#[test]
fn a_write_without_room_is_repeated_and_an_unknown_outcome_closes_the_connection() {
    for (error, expected) in [(ClientError::Busy, &["/a", "/a/b"][..]), (ClientError::Timeout, &[])] {
        let mut member = Member::new();
        let id = member.connect();
        member.send(id, &[create("/a", 0)]);
        member.fail(error);
        member.send(id, &[create("/a/b", 0)]);
        member.wait_ms(100);
        assert_eq!(member.run(id, &[]), expected);
        assert_eq!(member.closed.contains_key(&id), expected.is_empty());
    }
}

#[test]
fn a_moved_session_ignores_late_writes_and_an_earlier_expiry() {
    let mut member = Member::new();
    let old = member.connect();
    member.send(old, &[create("/late", 0)]);
    let late = std::mem::take(&mut member.submitted);
    let expiry = member.expiry(true);
    let (new, _) = member.resume(member.session(), Zxid(0));
    assert!(member.closed.contains_key(&old));
    member.submitted = late;
    member.settle();
    member.apply(expiry);
    assert_eq!(member.run(new, &[get("/late")]), ["no node"]);
}

#[test]
fn sync_waits_for_a_quorum() {
    let mut member = Member::new();
    let id = member.connect();
    member.send(id, &[Request::Sync { path: "/".into() }, get("/no")]);
    assert!(member.read(id).is_empty() && member.submitted[0].1 == ReplicaRequest::Barrier);
    assert_eq!(member.run(id, &[]), ["ok", "no node"]);
}

#[test]
fn a_member_that_cannot_renew_falls_silent_and_then_closes() {
    let mut member = Member::new();
    let id = member.connect();
    for expected in [1, 0] {
        member.wait_ms(1_500);
        member.send(id, &[Request::Ping]);
        assert_eq!((member.read(id).len(), member.submitted.len()), (expected, 1));
    }
    member.wait_ms(5_000);
    assert!(member.closed.contains_key(&id));
}

#[test]
fn the_last_request_before_a_disconnect_renews_the_session() {
    let mut member = Member::new();
    let id = member.connect();
    member.send(id, &[get("/")]);
    assert!(member.submitted.is_empty());
    member.remove(id, "the client has left");
    member.turn();
    assert_eq!(member.submitted[0].1, ReplicaRequest::Renew(member.session()));
}

#[test]
fn a_close_just_before_a_disconnect_ends_the_session() {
    let mut member = Member::new();
    let id = member.connect();
    member.service.on_frame(member.conditions.now, id, frame(|out| Request::Close.encode(1, out)));
    member.remove(id, "the client has left");
    member.settle();
    assert_eq!(member.tree.sessions().len(), 0);
}

#[test]
fn a_snapshot_and_a_long_election_close_connections() {
    let faults: [fn(&mut Member); 2] =
        [|member| member.tree.reload().expect("a readable state"), |member| member.wait_ms(1_700)];
    // A stall does not put the events in doubt, so the applied write still gets its reply.
    for (fault, replies) in faults.into_iter().zip([0, 1]) {
        let mut member = Member::new();
        member.conditions.stalled_since = Some(member.conditions.now);
        let id = member.connect();
        member.wait_ms(1_000);
        member.send(id, &[set("/", "1"), get("/")]);
        member.answer_all();
        assert!(member.closed.is_empty());
        fault(&mut member);
        assert!(member.run(id, &[]).len() == replies && member.closed.contains_key(&id));
    }
}

#[test]
fn requests_wait_for_a_client_that_does_not_read() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[set("/", &"x".repeat(100_000))]);
    member.send(id, &vec![get("/"); 2_000]);
    assert!(!member.service.connection(id).wants_frames());
    assert_eq!((member.read(id).len(), member.run(id, &[]).len()), (3, 3));
}

#[test]
fn watches_have_a_limit_and_end_with_their_connection() {
    let mut member = Member::with(Config { watch_bytes_max: 1_000, ..Config::default() });
    let exists = |path: &str| Request::Exists { path: path.into(), watch: true };
    for _ in 0..10 {
        let id = member.connect();
        assert_eq!(member.run(id, &[exists("/a"), exists("/b")]), ["no node", "quota exceeded"]);
        assert_eq!(
            member.run(id, &[create("/a", 0), delete("/a"), exists("/b")]),
            ["Created /a", "/a", "ok", "no node"]
        );
        member.run(id, &[Request::SetWatches(SetWatches { exist: vec!["/c".into()], ..Default::default() })]);
        assert!(member.closed.contains_key(&id) && member.service.watched_paths() == 0);
    }
}

#[test]
fn a_restored_cluster_continues_no_session_and_accepts_no_client_that_is_ahead() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create("/e", Create::EPHEMERAL)]);
    assert_eq!(member.resume(SessionId(0), Zxid(500)).1, None);
    member.tree.skip_to(Zxid(1_000));
    let old = member.session();
    assert!(member.resume(SessionId(0), Zxid(500)).1 > Some(old) && member.has("/e"));
    assert_eq!(member.resume(old, Zxid(500)).1, Some(SessionId(0)));
    assert!(!member.has("/e"), "its client can create it again");
}

#[test]
fn a_long_pipeline_of_reads_takes_several_steps() {
    let mut member = Member::new();
    let id = member.connect();
    member.pauses = 0;
    assert_eq!(member.run(id, &vec![get("/"); 1_000]).len(), 1_000);
    assert!((3..9).contains(&member.pauses));
}

#[test]
fn only_large_replies_wait_while_the_member_has_no_room() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[set("/", &"x".repeat(900_000))]);
    member.has_room = false;
    assert_eq!(member.run(id, &[create("/a", 0), get("/a"), get("/"), get("/a")]), ["/a", ""]);
    for _ in 0..10 {
        member.service.connection(id).on_heard();
        member.wait_ms(2_000);
        member.settle();
    }
    assert!(member.read(id).is_empty());
    member.has_room = true;
    assert_eq!(member.run(id, &[])[0].len(), 900_000);
    assert!(member.closed.is_empty());
}

#[test]
fn reads_between_writes_share_their_command_and_watch_only_later_changes() {
    let mut member = Member::new();
    let id = member.connect();
    let watch = Request::GetData { path: "/".into(), watch: true };
    member.send(id, &[set("/", "1"), watch, set("/", "2"), get("/"), Request::Ping, set("/", "3"), get("/")]);
    member.answer_all();
    member.turn();
    assert_eq!(member.read(id), ["ok", "1", "Data /", "ok", "2", "ok", "ok", "3"]);
}

#[test]
fn a_connection_that_waits_for_its_turn_gets_each_event_once_and_in_order() {
    for was_watching in [false, true] {
        let mut member = Member::new();
        let [id, other] = [(); 2].map(|()| member.connect());
        let watch = || Request::GetData { path: "/a".into(), watch: true };
        member.run(other, &[create("/a", 0)]);
        member.run(id, &Vec::from_iter(was_watching.then(watch)));
        member.send(id, &[set("/", "1"), watch(), set("/", "2")]);
        member.waiting.push(id);
        member.settle();
        member.run(other, &[set("/a", "x"), set("/a", "y")]);

        member.waiting.clear();
        assert_eq!(member.run(id, &[]), ["ok", "", "ok", "Data /a"]);
        member.run(other, &[set("/a", "z")]);
        assert!(member.run(id, &[]).is_empty() && member.service.watched_paths() == 0);
    }
}

#[test]
fn a_read_in_a_command_does_not_watch_the_changes_before_it() {
    let mut member = Member::new();
    let [id, other] = [(); 2].map(|()| member.connect());
    member.send(other, &[create("/a", 0)]);
    member.send(id, &[set("/", "1"), Request::Exists { path: "/a".into(), watch: true }, set("/", "2")]);
    assert_eq!(member.run(id, &[]), ["ok"; 3]);
    member.run(other, &[delete("/a")]);
    assert_eq!(member.run(id, &[]), ["Deleted /a"]);
}

#[test]
fn large_reads_between_writes_do_not_multiply_the_log() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create("/large", 0), set("/large", &"x".repeat(70_000))]);
    let requests = [set("/", &"w".repeat(1_000)), get("/large")];
    member.send(id, &Vec::from_iter(requests.into_iter().cycle().take(100)));
    let mut replies = 0;
    let mut logged = 0;
    while let Some((_, ReplicaRequest::Propose(command))) = member.submitted.front() {
        logged += command.len();
        member.answer_all();
        member.turn();
        replies += member.read(id).len();
    }
    assert_eq!((replies, member.tree.node("/").unwrap().unwrap().stat.version), (100, 50));
    assert!(logged < 3 * 50_000, "{logged}");
}

#[test]
fn a_stall_that_is_short_for_its_session_closes_no_connection() {
    let mut member = Member::new();
    let id = member.connect();
    member.wait_ms(1_000);
    member.conditions.stalled_since = Some(member.conditions.now);
    member.send(id, &[Request::Sync { path: "/".into() }, set("/", "1")]);
    member.wait_ms(2_200);
    assert_eq!(member.submitted.len(), 2, "the sync and a renewal");
    (0..2).for_each(|_| member.fail(ClientError::Timeout));
    member.turn();
    member.conditions.stalled_since = None;
    member.wait_ms(100);
    assert_eq!(member.run(id, &[]), ["ok", "ok"]);
    member.wait_ms(6_000);
    assert!(member.closed.is_empty());
}

#[test]
fn too_many_events_in_one_turn_close_only_the_connections_that_get_most() {
    let mut member = Member::with(Config { event_bytes_max: 20_000, ..Config::default() });
    let modest = member.connect();
    let greedy = [(); 20].map(|()| member.connect());
    member.run(modest, &[Request::Exists { path: "/last".into(), watch: true }]);
    greedy.iter().for_each(|id| drop(member.run(*id, &[watch_all()])));
    (0..50).for_each(|_| drop(member.run(modest, &[set("/", "1")])));
    assert!(member.closed.is_empty(), "the limit is for one turn");

    let before = member.service.stats().events;
    let replies = member.run(modest, &[vec![set("/", "2"); 500], vec![create("/last", 0)]].concat());
    assert_eq!(replies[500..], ["Created /last", "/last"]);
    assert!(member.closed.keys().eq(&greedy));
    assert!(member.service.stats().events - before < 1_000);
}

#[test]
fn kerberos_reconfig_and_quotas_are_refused() {
    for (request, error, closes) in [
        (Request::Sasl { token: "a ticket".into() }, ErrorCode::AUTH_FAILED, true),
        (Request::Unsupported(opcode::RECONFIG), ErrorCode::RECONFIG_DISABLED, false),
        (create("/zookeeper/quota/app", 0), ErrorCode::UNIMPLEMENTED, false),
    ] {
        let mut member = Member::new();
        let id = member.connect();
        assert_eq!(member.run(id, &[request]), [error.to_string()]);
        assert_eq!(member.closed.contains_key(&id), closes);
    }
}

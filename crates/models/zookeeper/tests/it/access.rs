//! ACLs, and the cluster's users.

use crate::member::*;
use synod_zookeeper::digest_id;
use synod_zookeeper::protocol::*;
use synod_zookeeper::service::*;

const DENIED: &str = "not authorised";

fn protect(path: &str, entries: &[(i32, &str, &str)]) -> Request {
    let acl =
        entries.iter().map(|&(permissions, scheme, name)| Acl { permissions, id: Id::new(scheme, name) });
    Request::SetAcl { path: path.into(), acl: acl.collect(), version: ANY_VERSION }
}

#[test]
fn only_readers_get_events_and_only_administrators_see_digests() {
    let mut member = Member::with(Config { super_user: Some(digest_id(b"super:s")), ..Config::default() });
    let owner = member.connect();
    let other = member.connect();
    member.run(other, &[watch_all()]);
    member.run(owner, &[login("u:p"), protect("/", &[(Acl::ALL, "auth", "")]), set("/", "secret")]);
    let exists = Request::Exists { path: "/".into(), watch: true };
    let acl = Request::GetAcl { path: "/".into() };
    let attempts =
        [login("u:wrong"), get("/"), exists, list("/"), acl.clone(), set("/", ""), create("/a", 0)];
    assert_eq!(member.run(other, &attempts)[1..], [DENIED; 6]);
    member.run(
        owner,
        &[protect("/", &[(Acl::ALL, "auth", ""), (Acl::READ, "ip", "10.0.0.0/8")]), set("/", "")],
    );
    let seen = member.run(other, &[acl.clone(), login("super:s"), acl]);
    assert_eq!(seen, ["Data /", "u:x", "ok", &digest_id(b"u:p").name]);
}

fn is_in_log(member: &Member, credential: &str) -> bool {
    let digest = digest_id(credential.as_bytes()).name;
    member.log.iter().any(|command| String::from_utf8_lossy(command).contains(&digest))
}

#[test]
fn a_digest_reaches_the_log_only_if_an_acl_names_it() {
    let mut member = Member::new();
    let [owner, other] = [(); 2].map(|()| member.connect());
    assert_eq!(member.run(owner, &[login("u:p"), create("/a", 0), set("/a", "1")]), ["ok", "/a", "ok"]);
    assert!(!is_in_log(&member, "u:p"));

    member.run(owner, &[protect("/a", &[(Acl::ALL, "auth", "")])]);
    assert_eq!(member.run(other, &[login("u:other"), set("/a", "2"), set("/", "")]), ["ok", DENIED, "ok"]);
    assert!(is_in_log(&member, "u:p") && !is_in_log(&member, "u:other"));
}

#[test]
fn pipelined_writes_keep_their_order_when_one_needs_a_withheld_digest() {
    let writes = [create("/a/b", 0), Request::Multi(vec![create("/a/b", 0)])];
    for (version, first) in [3, 4].into_iter().flat_map(|version| writes.clone().map(|it| (version, it))) {
        let mut member = Member::new();
        member.conditions.version = version;
        let [owner, writer] = [(); 2].map(|()| member.connect());
        member.run(writer, &[login("u:p"), login("v:unused"), create("/a", 0)]);
        // The ACL changes while the writes are on their way.
        member.send(owner, &[protect("/a", &[(Acl::ALL, "digest", &digest_id(b"u:p").name)])]);
        let seen = member.run(writer, &[first, create("/a/b/c", 0), set("/a", "1"), get("/a")]);
        assert_eq!(seen[1..], ["/a/b/c", "ok", "1"]);
        assert!(!is_in_log(&member, "v:unused"));
    }
}

#[test]
fn an_anonymous_client_can_do_nothing_and_loses_its_session() {
    let mut member = Member::new();
    member.conditions.users_revision = Some(1);
    let id = member.connect();
    assert_eq!(member.run(id, &[get("/"), watch_all(), create("/a", 0)]), [DENIED; 3]);
    for _ in 0..10 {
        member.wait_ms(3_000);
        member.run(id, &[Request::Ping]);
    }
    assert_eq!(member.tree.sessions().len(), 0);
    let id = member.connect();
    member.run(id, &[Request::Close, create("/a", 0)]);
    assert!(!member.has("/a"));
}

#[test]
fn the_operator_can_admit_anonymous_clients() {
    let mut member = Member::with(Config { allows_anonymous: true, ..Config::default() });
    let id = member.connect();
    member.conditions.users_revision = Some(1);
    assert_eq!(member.run(id, &[login("u:p"), create("/a", 0)]), ["ok", "/a"]);
}

#[test]
fn after_a_change_of_users_nothing_passes_before_a_new_check() {
    for (access, expected) in [(Access::User, &["Data /", "Created /a", "/a"][..]), (Access::Denied, &[])] {
        let mut member = Member::new();
        member.conditions.users_revision = Some(1);
        let [id, other] = [(); 2].map(|()| {
            let id = member.connect();
            assert!(member.run(id, &[login("u:p"), watch_all()]).is_empty());
            member.service.connection(id).on_verified(Access::User, Some(1));
            assert_eq!(member.run(id, &[]), ["ok", "ok"]);
            id
        });
        member.send(id, &[create("/a", 0)]);
        member.conditions.users_revision = Some(2);
        member.settle();
        member.service.connection(other).on_verified(Access::User, Some(2));
        member.run(other, &[set("/", "1")]);
        member.service.connection(id).on_verified(access, Some(2));
        assert_eq!(member.run(id, &[]), expected);
        assert_eq!(member.has("/a"), access == Access::User);
    }
}

#[test]
fn a_client_that_has_lost_its_access_loses_its_locks_although_it_has_watches() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create("/lock", Create::EPHEMERAL)]);
    member.conditions.users_revision = Some(1);
    member.settle();
    let (id, _) = member.resume(member.session(), Zxid(0));
    assert_eq!(member.run(id, &[Request::SetWatches(SetWatches::default())]), [DENIED]);
    for _ in 0..10 {
        member.wait_ms(3_000);
        member.run(id, &[Request::Ping]);
    }
    assert!(!member.has("/lock"));
}

#[test]
fn only_a_session_that_has_had_a_login_outlasts_a_connection_without_one() {
    for logs_in in [false, true] {
        let mut member = Member::new();
        member.conditions.users_revision = Some(1);
        let first = member.connect();
        if logs_in {
            member.run(first, &[login("u:p")]);
            member.service.connection(first).on_verified(Access::User, Some(1));
            member.settle();
        }
        let (second, _) = member.resume(member.session(), Zxid(0));
        member.remove(second, "the client has left");
        member.settle();
        assert_eq!(member.tree.sessions().len(), usize::from(logs_in));
    }
}

#[test]
fn a_login_after_refused_watches_closes_the_connection() {
    let mut member = Member::new();
    member.conditions.users_revision = Some(1);
    let id = member.connect();
    member.run(id, &[Request::SetWatches(SetWatches::default()), login("u:p")]);
    member.service.connection(id).on_verified(Access::User, Some(1));
    member.settle();
    assert!(member.closed.contains_key(&id) && member.tree.sessions().len() == 1);
}

#[test]
fn one_read_cannot_repeat_the_check_of_a_large_acl_without_limit() {
    let mut member = Member::new();
    let id = member.connect();
    let subject = "=".repeat(16_000);
    member.run(id, &[protect("/", &[(Acl::ALL, "x509", subject.as_str()), (Acl::ALL, "world", "anyone")])]);
    let watches = SetWatches { exist: vec!["/".to_owned(); 2], ..SetWatches::default() };
    assert_eq!(member.run(id, &[Request::SetWatches(watches)]), ["Created /", "Created /", "ok"]);
    let reads = Request::MultiRead(vec![get("/"); 5_000]);
    assert_eq!(member.run(id, &[reads]), [ErrorCode::MARSHALLING.to_string()]);
}

#[test]
fn a_request_is_decoded_only_after_the_login() {
    for operation in [opcode::MULTI, opcode::MULTI_READ, opcode::SET_WATCHES] {
        for users_revision in [Some(1), None] {
            let mut member = Member::new();
            member.conditions.users_revision = users_revision;
            let id = member.connect();
            // The frame ends after its opcode, which only a decoder notices.
            let replies = member.run(id, &[Request::Unsupported(operation)]);
            assert_eq!(replies == [DENIED], users_revision.is_some());
            assert_eq!(member.closed.contains_key(&id), users_revision.is_none());
        }
    }
}

#[test]
fn the_acls_that_one_request_checks_for_its_watches_are_limited() {
    let mut config = Config::default();
    config.limits.result_bytes_max = 20_000;
    let mut member = Member::with(config);
    let id = member.connect();
    for path in ["/a", "/b"] {
        member.run(id, &[create(path, 0), protect(path, &[(Acl::ALL, "x509", &"=".repeat(16_000))])]);
    }
    let watches = SetWatches { data: vec!["/a".into(), "/b".into()], ..SetWatches::default() };
    member.run(id, &[Request::SetWatches(watches)]);
    assert_eq!(member.refused, [synod_zookeeper::Limit::MultiSize]);
}

#[test]
fn a_refusal_of_sasl_has_a_null_token() {
    let mut member = Member::new();
    let id = member.connect();
    member.send(id, &[Request::Sasl { token: "a ticket".into() }]);
    let (header, body) = ReplyHeader::decode(member.frames(id).remove(0)).expect("a reply");
    assert_eq!(header.error, ErrorCode::AUTH_FAILED);
    assert_eq!(Response::decode(opcode::SASL, body), Ok(Response::Sasl(None)));
}

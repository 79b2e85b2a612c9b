//! Consistency levels and sessions, at a member that is cut off and with invalid tokens.

use super::client::Client;
use super::client::etcd::{put, range, txn};
use super::host::Host;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::request_op::Request::RequestRange;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::session::WAIT;
use synod_replica::ClusterId;

const KEY: &str = "/v1/keyspaces/s/keys/k";

/// Returns a client of the leader, and the session's token after a write of `old` to the keyspace `s`.
fn with_keyspace(host: Host, model: &str) -> (Client, String) {
    let leader = Client::of(host);
    leader.create("s", model);
    let token = leader.write("s", "k", "old").text("session").to_owned();
    (leader, token)
}

#[test]
fn a_session_never_reads_older_values_on_a_partitioned_member() {
    let (leader, first) = with_keyspace(Host::new(3), "sequential");
    let away = leader.at_next();
    away.in_session(&first).read("s", "k");
    away.isolate();
    let second = leader.in_session(&first).write("s", "k", "new").text("session").to_owned();

    // By design, a read without a session may be stale, and so may one whose session has seen nothing newer.
    assert_eq!([away.read("s", "k"), away.in_session(&first).read("s", "k")], ["old"; 2]);
    // The session that wrote gets an error instead of a stale value, unless it asks for eventual consistency.
    let writer = away.in_session(&second);
    let begun = away.now();
    assert_eq!((writer.show(KEY).error(), away.now().since(begun)), ((503, "behind"), WAIT));
    let eventual = writer.show(&format!("{KEY}?consistency=eventual"));
    assert_eq!((eventual.text("value"), eventual.text("session")), ("old", second.as_str()));

    let waiting = writer.begin_http(&format!("GET {KEY}"), "");
    away.heal();
    assert_eq!(waiting().text("value"), "new");
}

#[test]
fn a_partitioned_member_refuses_linearizable_reads_and_writes() {
    let (away, _) = with_keyspace(Host::new(3), "linearizable");
    away.isolate();
    let leader = away.at_leader();
    assert_eq!(leader.write("s", "k", "new").status, 200);
    for answer in [away.show(KEY), away.write("s", "k", "lost")] {
        assert!([(503, "no-leader"), (504, "unknown-outcome")].contains(&answer.error()), "{answer:?}");
    }
    // A request may choose a weaker level, and then gets its weaker guarantee.
    assert_eq!([away.read("s", "k?consistency=sequential"), leader.read("s", "k")], ["old", "new"]);
}

#[test]
fn without_a_quorum_only_a_serializable_list_of_the_members_is_answered() {
    let client = Client::of(Host::new(2));
    client.at_next().crash();
    let list = |linearizable| -> Result<pb::MemberListResponse, Refusal> {
        client.call("Cluster/MemberList", &pb::MemberListRequest { linearizable })
    };
    assert_eq!(list(true).expect_err("it may be stale").code, Code::Unavailable);
    assert_eq!(list(false).expect("a local read").members.len(), 2);
}

#[test]
fn invalid_session_tokens_are_refused_with_a_reason() {
    let (client, token) = with_keyspace(Host::new(1), "sequential");
    let (_, foreign) = with_keyspace(Host::with(1, |config| config.cluster = ClusterId(2)), "sequential");
    client.create("other", "sequential");
    let altered = |place: usize| {
        let other = if token.as_bytes()[place] == b'A' { "B" } else { "A" };
        [&token[..place], other, &token[place + 1..]].concat()
    };

    for (space, token, status, code) in [
        ("s", "nonsense", 400, "session-malformed"),
        ("s", "?", 400, "session-malformed"),
        ("s", &token[..token.len() - 8], 400, "session-"),
        ("s", &altered(token.len() - 4), 400, "session-forged"),
        ("s", &foreign, 400, "session-other-cluster"),
        ("other", &token, 400, "session-other-keyspace"),
        ("s", &"A".repeat(30_000), 413, "session-too-long"),
        ("s", "new", 200, ""),
        ("s", &token, 200, ""),
    ] {
        let client = client.in_session(token);
        for answer in [client.show(&format!("/v1/keyspaces/{space}/keys/k")), client.write(space, "k", "2")] {
            assert!(answer.status == status && answer.error().1.starts_with(code), "{token}: {answer:?}");
        }
    }
    for place in 0..token.len() {
        let answer = client.in_session(&altered(place)).show(KEY);
        assert!(answer.status == 400 && answer.error().1.starts_with("session-"), "{place}: {answer:?}");
    }
}

#[test]
fn serializable_reads_of_the_etcd_store_are_sequential_only_within_a_session() {
    let write = |client: &Client, value| {
        client.begin_call("KV/Put", &put("k", value)).message_and_token::<()>().expect("written").1
    };
    let local = pb::RangeRequest { serializable: true, ..range("k", "") };
    let begin_read = |client: &Client| client.begin_call("KV/Range", &local);
    let read =
        |client: &Client| -> Result<(pb::RangeResponse, _), _> { begin_read(client).message_and_token() };

    let leader = Client::of(Host::new(3));
    let away = leader.at_next();
    assert_eq!(write(&leader, "old"), None);
    // No keyspace exists yet: the secret that seals tokens is created with the first session.
    let first = write(&leader.in_session("new"), "old").expect("a token");
    let (old, token) = read(&away.in_session(&first)).unwrap();
    assert_eq!(old.kvs[0].value, "old");
    away.isolate();
    let second = write(&leader.in_session(&token.expect("a token")), "new").expect("a token");

    assert_eq!(read(&away).unwrap().0.kvs, old.kvs);
    let begun = away.now();
    let behind = read(&away.in_session(&second)).expect_err("the session has seen more");
    assert_eq!((behind.code, away.now().since(begun)), (Code::Unavailable, WAIT));
    assert!(behind.message.contains("has seen the log up to"), "{behind:?}");

    let (new, third) = read(&leader.in_session(&second)).unwrap();
    assert_eq!(new.kvs[0].value, "new");
    let reader = away.in_session(&third.expect("a token"));
    assert_eq!(
        reader.send("KV/Txn", &txn([RequestRange(local.clone())])).unwrap_err().code,
        Code::Unavailable
    );

    // A waiting read is answered as soon as its member has caught up.
    let waiting = begin_read(&reader);
    let begun = away.now();
    away.heal();
    assert_eq!(waiting.message::<pb::RangeResponse>().unwrap().kvs, new.kvs);
    assert!(away.now().since(begun) < WAIT / 2);
}

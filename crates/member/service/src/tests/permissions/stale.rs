//! Permissions at a member that does not know the current users and roles.

use super::*;

/// Returns two clients of `root`: at the leader, and at a member that has missed the start of authentication.
fn split() -> (Client, Client) {
    let root = Client::of(Host::new(3)).add_user("root");
    root.create("bank", "linearizable");
    let outdated = root.at_next();
    outdated.isolate();
    root.put("a", "1").unwrap();
    root.change("AuthEnable", &());
    (root, outdated)
}

#[test]
fn a_member_that_missed_auth_enable_changes_and_reveals_nothing() {
    let (root, outdated) = split();
    assert_eq!(root.write("bank", "k", "secret").status, 200);
    let nobody = outdated.nobody();
    let requests = ["GET /v1/keyspaces/bank/keys/k", "DELETE /v1/keyspaces/bank?force=true"]
        .map(|line| nobody.begin_http(line, ""));
    let calls = [
        nobody.begin_call("KV/Compact", &pb::CompactionRequest { revision: 1, physical: false }),
        nobody.begin_call("Lease/LeaseGrant", &pb::LeaseGrantRequest { id: 0, ttl: 60 }),
        nobody.begin_call("Maintenance/Snapshot", &()),
    ];
    assert!(calls.iter().all(|call| call.is_silent()));

    outdated.heal();
    assert_eq!(requests.map(|response| response().status), [401; 2]);
    assert_eq!(calls.map(|call| call.message::<()>()), [const { Err(Refusal::USER_EMPTY) }; 3]);
}

#[test]
fn an_outdated_member_does_not_tell_a_user_that_it_has_no_name() {
    let (_, outdated) = split();
    let put = outdated.begin_call("KV/Put", &put("a", "2"));
    assert!(put.is_silent());
    outdated.heal();
    assert_ne!(put.message::<()>(), Err(Refusal::USER_EMPTY));
}

#[test]
fn a_member_that_missed_a_grant_catches_up_before_it_refuses() {
    let root = Client::root(Host::new(3));
    let ann = root.add_user("ann").at_next();
    ann.isolate();
    root.permit("ann", &[keys("", "a", Write)]);
    let put = ann.begin_call("KV/Put", &put("a", "1"));
    ann.heal();
    assert_eq!(put.message(), Ok(()));
}

#[test]
fn a_watch_stream_accepts_a_token_once_its_member_has_caught_up() {
    let (root, outdated) = split();
    let outdated = root.log_in("root").at(outdated.member);
    let watch = outdated.open_watch();
    // The response shows that the stream no longer waits for the token's entry.
    watch.create(watcher("b"));

    outdated.heal();
    assert_eq!(outdated.put("a", "2"), Ok(()));
    assert_eq!(watch.create(watcher("a")).cancel_reason, "");
}

#[test]
fn a_watch_that_an_outdated_member_has_permitted_receives_nothing_later() {
    let (root, outdated) = split();
    let watch = outdated.nobody().watch("a");
    root.put("a", "2").unwrap();
    outdated.heal();

    // The member may apply the first put before the later entries. That change was not protected.
    let mut response = watch.next();
    if !response.canceled {
        assert!(response.events.iter().filter_map(|event| event.kv.as_ref()).all(|kv| kv.value == "1"));
        response = watch.next();
    }
    assert!(response.cancel_reason.contains("user name is empty"), "{response:?}");
}

//! A revocation ends the open streams that it affects, and no others.

use super::*;
use crate::tests::client::etcd::Watch;

/// Returns the id of the watcher that the next response cancels.
fn cancelled(watch: &Watch) -> i64 {
    let response = watch.next();
    assert!(response.canceled && !response.cancel_reason.is_empty(), "{response:?}");
    response.watch_id
}

#[test]
fn a_watcher_ends_with_its_permission_and_its_stream_with_the_login() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "a", Read), keys("", "b", Read)]);
    let watch = ann.watch("b");
    // More watchers than one step checks.
    assert!((0..300).all(|_| !watch.create(watcher("a")).canceled));

    let Permission { key, range_end, .. } = keys("", "a", Read);
    let revoke =
        pb::AuthRoleRevokePermissionRequest { role: "ann".into(), key, range_end, ..Default::default() };
    root.change("RoleRevokePermission", &revoke);
    root.put("a", "secret").unwrap();
    root.put("b", "public").unwrap();
    assert!((1..=300).all(|id| cancelled(&watch) == id));
    assert_eq!(watch.next_value(), "public");

    root.change_password("ann", "ann");
    cancelled(&watch);
    assert!(watch.0.message::<()>().is_err());

    let watch = ann.watch("b");
    root.change("UserDelete", &pb::AuthUserDeleteRequest { name: "ann".into() });
    cancelled(&watch);
    assert!(watch.0.message::<()>().is_err());
}

#[test]
fn enabling_authentication_ends_only_the_streams_without_a_login() {
    let root = Client::of(Host::new(1)).add_user("root");
    let [anonymous, known] = [&root.nobody(), &root].map(|client| client.watch("a"));
    root.change("AuthEnable", &());
    root.put("a", "1").unwrap();
    cancelled(&anonymous);
    assert_eq!(known.next_value(), "1");

    root.change("AuthDisable", &());
    root.put("a", "2").unwrap();
    assert_eq!(known.next_value(), "2");
}

#[test]
fn a_revocation_ends_observers_and_waiting_candidates() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "e/", Readwrite)]);
    root.put("e/1", "leader").unwrap();
    let campaign = election::CampaignRequest { name: "e".into(), ..Default::default() };
    let observer =
        ann.begin_call("v3electionpb.Election/Observe", &election::LeaderRequest { name: "e".into() });
    let candidate = ann.begin_call("v3electionpb.Election/Campaign", &campaign);
    assert_eq!(observer.message(), Ok(()));
    assert!(observer.is_silent() && candidate.is_silent());

    root.permit("ann", &[]);
    for call in [observer, candidate] {
        assert_eq!(call.message::<()>(), Err(Refusal::PERMISSION_DENIED));
    }
}

#[test]
fn a_revocation_ends_the_wait_for_a_lock() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "l/", Readwrite)]);
    let form = json!({"queue": true, "ttl-ms": 600_000});
    let [_, waiting] = [&root, &ann].map(|user| user.http("POST /v1/locks/l/claims", &form));
    let renew = format!("POST /v1/locks/l/claims/{}/renew?wait-ms=30000", waiting.text("claim"));
    let renewal = ann.begin_http(&renew, "");

    root.permit("ann", &[]);
    assert_eq!(renewal().status, 403);
}

#[test]
fn a_revocation_ends_the_wait_for_the_value_of_a_lock() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "l/", Readwrite)]);
    let version = ann.show("/v1/locks/l").text("version").to_owned();
    let reader = ann.begin_http(&format!("GET /v1/locks/l?since={version}"), "");

    root.permit("ann", &[]);
    root.http("POST /v1/locks/l/claims", json!({"value": "secret"}));
    assert_eq!(reader().status, 403);
}

#[test]
fn a_logout_ends_its_token_and_its_streams_on_all_members_and_no_other_login() {
    let root = Client::root(Host::new(3));
    let [first, second] = [(); 2].map(|()| root.log_in("root"));
    let [ended, kept, by_password] = [&first, &second, &root].map(|client| client.at_next().watch("a"));

    assert_eq!(first.at_next().http("POST /v1/logout", "").json, json!({"had-token": true}));
    for member in 0..3 {
        assert_eq!(first.at(member).write("default", "k", "v").status, 401);
        assert_eq!(first.at(member).put("a", "forbidden").err(), Some(Refusal::INVALID_TOKEN));
        assert_eq!(second.at(member).write("default", "k", "v").status, 200);
    }
    root.log_in("root").put("a", "1").unwrap();
    cancelled(&ended);
    assert_eq!([kept.next_value(), by_password.next_value()], ["1", "1"]);
}

#[test]
fn a_token_stays_ended_after_any_number_of_later_logouts() {
    let root = single();
    let tokens = Vec::from_iter((0..40).map(|_| {
        let token = root.log_in("root");
        assert_eq!(token.status("POST /v1/logout", ""), 200);
        token
    }));
    assert!(tokens.iter().all(|token| token.show("/v1/keyspaces").status == 401));
    assert_eq!(root.log_in("root").show("/v1/keyspaces").status, 200);
}

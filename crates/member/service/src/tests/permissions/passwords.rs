//! Changes of one's own password, and old passwords that stay valid for a while.

use super::*;
use crate::Models;
use crate::tests::cluster::Cluster;
use std::time::Duration;
use synod_auth::basic_authorization;
use synod_etcd::Code;
use synod_replica::Versions;
use synod_replica::map::{AnyMap, MemoryState};

const MINUTE: Duration = Duration::from_secs(60);

fn request(name: &str, password: &str, keep_old_seconds: u64) -> pb::AuthUserChangePasswordRequest {
    pb::AuthUserChangePasswordRequest {
        name: name.into(),
        password: password.into(),
        keep_old_seconds,
        ..Default::default()
    }
}

fn change(client: &Client, request: &pb::AuthUserChangePasswordRequest) -> Result<(), Code> {
    client.send("Auth/UserChangePassword", request).map_err(|refusal| refusal.code)
}

/// True if `ann` can log in with a password.
fn admits(client: &Client, password: &str) -> bool {
    client.authorized(&basic_authorization("ann", password)).status("GET /v1/keyspaces", "") == 200
}

#[test]
fn users_change_their_own_password_and_no_other() {
    let root = single();
    let ann = root.add_user("ann");
    assert_eq!(change(&ann, &request("root", "new", 0)), Err(Code::PermissionDenied));
    assert_eq!(change(&ann, &request("ann", "", 0)), Err(Code::InvalidArgument));
    let with_sasl =
        pb::AuthUserChangePasswordRequest { sasl_secret: vec![1; 16].into(), ..request("ann", "new", 0) };
    assert_eq!(change(&ann, &with_sasl), Err(Code::PermissionDenied));

    assert_eq!(change(&ann, &request("ann", "new", 0)), Ok(()));
    assert_eq!(["ann", "new"].map(|password| admits(&root, password)), [false, true]);
}

#[test]
fn only_a_new_token_changes_its_users_password() {
    let root = single();
    root.add_user("ann");
    let earlier = root.log_in("ann");
    root.pass(MINUTE);
    root.pass(Duration::from_secs(2));
    assert_eq!(change(&earlier, &request("ann", "new", 0)), Err(Code::PermissionDenied));
    assert_eq!(change(&root.log_in("ann"), &request("ann", "new", 0)), Ok(()));
}

#[test]
fn an_old_password_ends_on_time_with_its_tokens_and_streams_under_another_leader() {
    let root = Client::root(Host::new(3));
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "a", Read)]);
    let watch = ann.watch("a");
    let earlier = root.log_in("ann");
    assert_eq!(change(&ann, &request("ann", "new", 60)), Ok(()));
    let tokens = [earlier, root.log_in("ann"), root.authorized(&root.authenticate("ann", "new").unwrap())];
    let statuses = || tokens.each_ref().map(|client| client.status("GET /v1/keyspaces", ""));
    root.transfer_leadership();

    root.pass(Duration::from_secs(50));
    root.put("a", "1").unwrap();
    assert_eq!(watch.next_value(), "1");
    assert_eq!(
        ["ann", "new", "wrong"].map(|password| admits(&root.at_next(), password)),
        [true, true, false]
    );
    assert_eq!(statuses(), [200; 3]);

    root.pass(Duration::from_secs(12));
    assert!(watch.next().canceled);
    assert_eq!(["ann", "new"].map(|password| admits(&root.at_next(), password)), [false, true]);
    assert_eq!(statuses(), [401, 401, 200]);
}

#[test]
fn an_isolated_member_refuses_an_expired_password() {
    let root = Client::root(Host::new(3));
    root.add_user("ann");
    assert_eq!(change(&root, &request("ann", "new", 5)), Ok(()));
    let status = || root.authorized(&basic_authorization("ann", "ann")).status("GET /status", "");
    root.isolate();
    assert_eq!(status(), 200);
    root.pass(Duration::from_secs(7));
    assert_eq!(status(), 401);
}

#[test]
fn an_old_password_is_neither_prolonged_nor_displaced_but_can_be_ended() {
    let root = single();
    let ann = root.add_user("ann");
    assert_eq!(change(&root, &request("ann", "new", u64::MAX)), Err(Code::InvalidArgument));
    assert_eq!(change(&root, &request("ann", "new", 60)), Ok(()));
    for old in [&ann, &root.log_in("ann")] {
        assert_eq!(change(old, &request("ann", "ann", 0)), Err(Code::PermissionDenied));
    }
    assert_eq!(change(&root, &request("ann", "new", 60)), Err(Code::InvalidArgument));
    assert!(admits(&root, "ann"));

    assert_eq!(change(&root, &request("ann", "new", 0)), Ok(()));
    assert!(!admits(&root, "ann"));
}

#[test]
fn a_ticket_ends_with_the_password_that_got_it() {
    let root = single();
    let ann = root.add_user("ann");
    let earlier = ann.ticket();
    assert_eq!(change(&root, &request("ann", "new", 5)), Ok(()));
    let tickets = [earlier, ann.ticket(), root.authorized(&basic_authorization("ann", "new")).ticket()];
    let are_valid = || tickets.each_ref().map(|ticket| root.accepts_ticket(ticket));
    assert_eq!(are_valid(), [true; 3]);
    root.pass(Duration::from_secs(7));
    assert_eq!(are_valid(), [false, false, true]);
}

#[test]
fn another_cluster_with_the_same_hashes_cannot_issue_tickets() {
    let [root, other] = [single(), single()];
    // Otherwise both would draw the same secret.
    other.host().random();
    let tickets = [&root, &other].map(|root| root.add_user("ann").ticket());
    assert_eq!(tickets.map(|ticket| root.accepts_ticket(&ticket)), [true, false]);
}

#[test]
fn old_passwords_and_the_permission_for_backups_need_a_finalized_upgrade() {
    let maps = vec![AnyMap::new(MemoryState::default())];
    let root = Client::root(Host::on(Cluster::<Models>::with_version("raft", maps, Versions::FIRST), |_| {}));
    root.add_user("ann");
    let grant =
        pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm: Some(named(Scope::Backups, "")) };
    assert!(root.send("Auth/RoleGrantPermission", &grant).is_err());
    assert!(change(&root, &request("ann", "new", 5)).is_err());
    assert!(admits(&root, "ann") && !admits(&root, "new"));
}

//! Users, roles and permissions. The expected answers are those of etcd 3.5.30.

use crate::support::{delete_op, put, put_op, range, range_op, txn, txn_op};
use bytes::Bytes;
use synod_auth::AuthError;
use synod_etcd::auth::{Auth, ROOT, check_command};
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::proto::authpb::{Permission, Scope};
use synod_etcd::proto::etcdserverpb::auth_change::Change;
use synod_etcd::proto::etcdserverpb::*;
use synod_etcd::proto::synodpb::LeaseExpire;
use synod_etcd::{
    Command, Refusal, Store, change_entry, checked_entry, checked_lease_entry, entry_content, prefix_end,
};
use synod_replica::map::MemoryMap;

type Memory = Store<MemoryMap>;

fn apply(store: &mut Memory, entry: Bytes) -> Result<(), Refusal> {
    store.apply_entry(entry).map(drop).map_err(|error| error.refusal().expect("memory does not fail").clone())
}

/// Applies a change that was checked at the current revision.
fn change(store: &mut Memory, change: Change) -> Result<(), Refusal> {
    let revision = store.auth().revision();
    apply(store, checked_entry(revision, &change_entry(change)))
}

fn add_user(name: &str) -> Change {
    Change::UserAdd(AuthUserAddRequest { name: name.into(), password: "hash".into(), ..Default::default() })
}

fn give_role(user: &str, role: &str) -> Change {
    Change::UserGrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn add_role(name: &str) -> Change {
    Change::RoleAdd(AuthRoleAddRequest { name: name.into() })
}

fn permit(role: &str, access: Type, key: &'static str, range_end: &'static str) -> Change {
    let perm = Permission {
        perm_type: access as i32,
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    Change::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) })
}

/// Creates a store with the users `root` and `u`, who has the role `r`, and checks permissions.
fn enabled(permissions: &[(Type, &'static str, &'static str)]) -> Memory {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    for each in [add_user(ROOT), give_role(ROOT, ROOT), add_user("u"), add_role("r"), give_role("u", "r")] {
        change(&mut store, each).unwrap();
    }
    for (access, key, range_end) in permissions {
        change(&mut store, permit("r", *access, key, range_end)).unwrap();
    }
    change(&mut store, Change::Enable(AuthEnableRequest {})).unwrap();
    store
}

#[test]
fn permissions_can_be_enabled_only_with_a_root_user() {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    let enable = || Change::Enable(AuthEnableRequest {});
    assert_eq!(change(&mut store, enable()), Err(Refusal::ROOT_USER_MISSING));
    change(&mut store, add_user(ROOT)).unwrap();
    assert_eq!(change(&mut store, enable()), Err(Refusal::ROOT_ROLE_MISSING));
    change(&mut store, give_role(ROOT, ROOT)).unwrap();
    change(&mut store, enable()).unwrap();
    assert!(store.auth().is_enabled());
    let delete = Change::UserDelete(AuthUserDeleteRequest { name: ROOT.into() });
    assert_eq!(change(&mut store, delete.clone()), Err(Refusal::INVALID_AUTH_CHANGE));
    let revoke = AuthUserRevokeRoleRequest { name: ROOT.into(), role: ROOT.into() };
    assert_eq!(change(&mut store, Change::UserRevokeRole(revoke)), Err(Refusal::INVALID_AUTH_CHANGE));
    change(&mut store, Change::Disable(AuthDisableRequest {})).unwrap();
    change(&mut store, delete).unwrap();
}

#[test]
fn a_request_permitted_before_permissions_were_enabled_is_refused_afterwards() {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    change(&mut store, add_user(ROOT)).unwrap();
    change(&mut store, give_role(ROOT, ROOT)).unwrap();
    let checked = store.auth().checked();
    let revision = store.auth().revision();
    assert!(store.auth().still_permits(checked));
    change(&mut store, Change::Enable(AuthEnableRequest {})).unwrap();
    assert_eq!(store.auth().revision(), revision, "as in etcd");
    assert!(!store.auth().still_permits(checked));
    assert!(store.auth().still_permits(store.auth().checked()));
    // A change that a member permitted before it knew.
    assert_eq!(apply(&mut store, change_entry(add_user("u"))), Err(Refusal::USER_EMPTY));
}

#[test]
fn impossible_changes_are_refused_with_the_texts_of_etcd() {
    let mut store = enabled(&[]);
    let no_permission = AuthRoleGrantPermissionRequest { name: "r".into(), perm: None };
    let not_granted = AuthRoleRevokePermissionRequest { role: "r".into(), ..Default::default() };
    let not_given = AuthUserRevokeRoleRequest { name: "u".into(), role: "x".into() };
    let revision = store.auth().revision();
    for (wrong, expected) in [
        (add_user(""), Refusal::USER_EMPTY),
        (add_user("u"), Refusal::USER_EXISTS),
        (add_role(""), Refusal::ROLE_EMPTY),
        (add_role("r"), Refusal::ROLE_EXISTS),
        (give_role("x", "r"), Refusal::USER_NOT_FOUND),
        (give_role("u", "x"), Refusal::ROLE_NOT_FOUND),
        (Change::UserRevokeRole(not_given), Refusal::ROLE_NOT_GRANTED),
        (permit("x", Type::Read, "a", ""), Refusal::ROLE_NOT_FOUND),
        (Change::RoleGrantPermission(no_permission), Refusal::PERMISSION_NOT_GIVEN),
        (Change::RoleRevokePermission(not_granted), Refusal::PERMISSION_NOT_GRANTED),
        (Change::UserDelete(AuthUserDeleteRequest { name: "x".into() }), Refusal::USER_NOT_FOUND),
        (Change::RoleDelete(AuthRoleDeleteRequest { role: "x".into() }), Refusal::ROLE_NOT_FOUND),
    ] {
        assert_eq!(change(&mut store, wrong), Err(expected));
    }
    assert_eq!(store.auth().revision(), revision, "nothing has changed");
}

#[test]
fn ranges_need_permissions_that_cover_them_together() {
    use Type::{Read, Readwrite, Write};
    let permissions =
        [(Read, "b", "d"), (Readwrite, "d", "f"), (Write, "f", "g"), (Read, "x", "\0"), (Read, "k", "")];
    let store = enabled(&permissions);
    let can_read = |key: &str, end: &str| store.auth().check_read(Some("u"), key.as_bytes(), end.as_bytes());
    for (key, end) in [("b", ""), ("c", "e"), ("b", "f"), ("k", ""), ("k", "k\0"), ("x", "\0"), ("z", "")] {
        assert_eq!(can_read(key, end), Ok(()), "{key} {end:?}");
    }
    let denied =
        [("a", ""), ("a", "c"), ("b", "g"), ("f", ""), ("b", "\0"), ("k", "l"), ("a", "\0"), ("h", "g")];
    for (key, end) in denied {
        assert_eq!(can_read(key, end), Err(AuthError::PermissionDenied), "{key} {end:?}");
    }
    assert_eq!(store.auth().check_write(Some("u"), b"d", b"g"), Ok(()));
    assert_eq!(store.auth().check_write(Some("u"), b"c", b""), Err(AuthError::PermissionDenied));
    assert_eq!(store.auth().check_write(Some(ROOT), b"a", b"\0"), Ok(()));
    assert_eq!(store.auth().check_read(None, b"b", b""), Err(AuthError::UserEmpty));
}

#[test]
fn all_operations_of_a_transaction_are_checked() {
    let store = enabled(&[(Type::Readwrite, "a", ""), (Type::Write, "w", "")]);
    let check = |txn: TxnRequest| check_command(store.auth(), Some("u"), &Command::Txn(txn));
    assert_eq!(check(txn(vec![], vec![put_op("a", "1"), put_op("w", "1")], vec![range_op("a", "")])), Ok(()));
    let compare = Compare { key: "w".into(), ..Default::default() };
    let nested = txn_op(txn(vec![], vec![put_op("b", "1")], vec![]));
    for wrong in [
        txn(vec![compare], vec![], vec![]),
        txn(vec![], vec![range_op("w", "")], vec![]),
        txn(vec![], vec![], vec![delete_op("a", "c")]),
        txn(vec![], vec![nested], vec![]),
    ] {
        assert_eq!(check(wrong), Err(AuthError::PermissionDenied));
    }
    let reads = PutRequest { prev_kv: true, ..put("w", "1") };
    let refused = check_command(store.auth(), Some("u"), &Command::Put(reads));
    assert_eq!(refused, Err(AuthError::PermissionDenied), "the previous value is a read");
}

#[test]
fn a_command_is_refused_if_users_or_roles_have_changed_since_its_check() {
    let mut store = enabled(&[]);
    let command = Command::Put(put("a", "1")).encode();
    assert_eq!(apply(&mut store, command.clone()), Err(Refusal::USER_EMPTY), "it was never checked");
    let before = store.auth().revision();
    apply(&mut store, checked_entry(before, &command)).unwrap();
    change(&mut store, add_role("other")).unwrap();
    assert_eq!(apply(&mut store, checked_entry(before, &command)), Err(Refusal::AUTH_CHANGED));
    assert_eq!(entry_content(checked_entry(7, &command)), command);
    change(&mut store, Change::Disable(AuthDisableRequest {})).unwrap();
    apply(&mut store, command).unwrap();
    assert_eq!(store.range(&range("a", "")).unwrap().kvs[0].version, 2);
}

#[test]
fn a_lease_needs_permissions_for_all_its_keys_and_expires_without_a_user() {
    let mut store = enabled(&[(Type::Write, "a", "")]);
    let revision = store.auth().revision();
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9 });
    assert_eq!(apply(&mut store, grant.encode()), Err(Refusal::USER_EMPTY), "it was never checked");
    apply(&mut store, checked_entry(revision, &grant.encode())).unwrap();
    let put_in_txn = RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest { lease: 7, ..put("a", "1") })),
    };
    let nested =
        Command::Txn(txn(vec![], vec![], vec![txn_op(txn(vec![], vec![put_in_txn], vec![]))])).encode();
    let put_of = |key| Command::Put(PutRequest { lease: 7, ..put(key, "1") }).encode();
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }).encode();
    for (user, command, expected) in [
        (Some("u"), put_of("a"), Ok(())),
        (Some("u"), put_of("a"), Ok(())),
        (Some("u"), nested.clone(), Ok(())),
        (Some(ROOT), put_of("b"), Ok(())),
        (Some("u"), nested.clone(), Err(Refusal::PERMISSION_DENIED)),
        (Some("u"), put_of("a"), Err(Refusal::PERMISSION_DENIED)),
        (Some("u"), revoke.clone(), Err(Refusal::PERMISSION_DENIED)),
        (None, revoke.clone(), Err(Refusal::USER_EMPTY)),
    ] {
        let entry = checked_lease_entry(revision, user, &command);
        assert_eq!(entry_content(entry.clone()), command);
        assert_eq!(apply(&mut store, entry), expected, "{user:?}");
    }
    assert_eq!(apply(&mut store, revoke), Err(Refusal::USER_EMPTY), "it was never checked");
    let expire = LeaseExpire { ids: vec![7], grants: vec![1], ..LeaseExpire::default() };
    apply(&mut store, Command::LeaseExpire(expire).encode()).unwrap();
    assert!(store.leases().is_empty());
}

#[test]
fn tokens_end_with_their_password_and_when_permissions_are_disabled() {
    let mut store = enabled(&[]);
    let now = |store: &Memory| store.auth().revision();
    let accepts = |store: &Memory, revision| store.auth().accepts_token("u", revision);
    let first = now(&store);
    change(&mut store, add_role("other")).unwrap();
    assert!(accepts(&store, first) && !store.auth().accepts_token("x", first));
    let password =
        AuthUserChangePasswordRequest { name: "u".into(), password: "new".into(), ..Default::default() };
    change(&mut store, Change::UserChangePassword(password)).unwrap();
    let second = now(&store);
    assert!(!accepts(&store, first) && accepts(&store, second));
    change(&mut store, Change::Disable(AuthDisableRequest {})).unwrap();
    assert!(!accepts(&store, second));
    change(&mut store, Change::Enable(AuthEnableRequest {})).unwrap();
    assert!(!accepts(&store, second) && accepts(&store, now(&store)));
}

#[test]
fn users_and_roles_are_stored_in_the_map() {
    let mut store = enabled(&[(Type::Read, "a", "c")]);
    change(&mut store, add_role("gone")).unwrap();
    change(&mut store, give_role("u", "gone")).unwrap();
    change(&mut store, Change::RoleDelete(AuthRoleDeleteRequest { role: "gone".into() })).unwrap();
    store.commit().unwrap();
    let before: Auth = store.auth().clone();
    let again = Store::open(store.into_map()).unwrap();
    assert!(*again.auth() == before);
    assert_eq!(again.auth().users(), [ROOT, "u"]);
    assert_eq!(again.auth().roles(), ["r"]);
    assert_eq!(again.auth().user("u").unwrap().roles, ["r"]);
    assert!(!format!("{before:?}").contains("hash"), "hashes of passwords are not in logs");
}

#[test]
fn the_quota_refuses_only_changes_that_add_memory() {
    let quota = |total_bytes_max| synod_etcd::auth::AuthLimits { total_bytes_max, ..Default::default() };
    let mut store = enabled(&[]);
    for each in [add_user("v"), add_role("s"), give_role("v", "s"), permit("s", Type::Readwrite, "a", "b")] {
        let before = store.auth().memory_bytes();
        let added = store.auth().check_room(&each.clone().into(), 0, quota(u64::MAX)).unwrap();
        assert_eq!(store.auth().check_room(&each.clone().into(), 0, quota(before + added)), Ok(added));
        assert!(
            store.auth().check_room(&each.clone().into(), 1, quota(before + added)).is_err(),
            "pending changes count"
        );
        change(&mut store, each.clone()).unwrap();
        assert_eq!(store.auth().memory_bytes(), before + added);
        assert_eq!(store.auth().check_room(&each.clone().into(), 0, quota(0)), Ok(0), "it exists now");
    }
    let delete = Change::UserDelete(AuthUserDeleteRequest { name: "v".into() });
    for restriction in [permit("s", Type::Read, "a", "b"), delete] {
        assert_eq!(store.auth().check_room(&restriction.into(), 0, quota(0)), Ok(0));
    }
}

#[test]
fn a_permission_does_not_keep_the_buffer_of_its_entry() {
    let mut store = enabled(&[]);
    let entry = checked_entry(store.auth().revision(), &change_entry(permit("r", Type::Read, "a", "b")));
    apply(&mut store, entry.clone()).unwrap();
    assert!(entry.is_unique());
}

#[test]
fn listing_the_leases_needs_read_access_to_all_their_keys() {
    let mut store = enabled(&[(Type::Read, "b", "d")]);
    let revision = store.auth().revision();
    for (id, key, is_permitted) in [(1, "c", true), (2, "b", true), (3, "d", false)] {
        let grant = LeaseGrantRequest { id, ttl: 9 };
        let put = PutRequest { lease: id, ..put(key, "1") };
        for command in [Command::LeaseGrant(grant), Command::Put(put)] {
            apply(&mut store, checked_entry(revision, &command.encode())).unwrap();
        }
        assert_eq!(store.check_keys_of_all_leases(Some("u")).is_ok(), is_permitted, "{key}");
    }
    assert!(store.check_keys_of_all_leases(Some(ROOT)).is_ok());
}

fn scoped(scope: Scope, name: &str, prefix: Option<&'static str>, access: Type) -> Change {
    let (key, range_end) =
        prefix.map(|prefix| (prefix.into(), prefix_end(prefix.as_bytes()))).unwrap_or_default();
    let perm =
        Permission { perm_type: access as i32, key, range_end, scope: scope as i32, name: name.into() };
    Change::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) })
}

#[test]
fn a_permission_counts_only_in_its_scope_and_for_its_name() {
    let mut store = enabled(&[(Type::Readwrite, "s", "")]);
    change(&mut store, scoped(Scope::Keyspace, "bank", Some("a/"), Type::Read)).unwrap();
    change(&mut store, scoped(Scope::Keyspace, "bank", Some("a/w"), Type::Write)).unwrap();
    change(&mut store, scoped(Scope::Participant, "ledger", None, Type::Read)).unwrap();
    let auth = store.auth();
    let u = Some("u");
    let may = |name, key: &str, access| auth.check_keyspace(u, name, (key.as_bytes(), b""), access).is_ok();
    assert!(may("bank", "a/1", Type::Read) && may("bank", "a/w", Type::Readwrite));
    assert!(!may("bank", "a/1", Type::Readwrite) && !may("bank", "a0", Type::Read));
    assert!(!may("other", "a/1", Type::Read) && !may("bank", "s", Type::Read) && !may("", "s", Type::Read));
    assert!(auth.check_read(u, b"a/1", b"").is_err());
    assert!(auth.check_named(u, Scope::Participant, "ledger").is_ok());
    assert!(auth.check_named(u, Scope::Participant, "bank").is_err());
    assert!(auth.check_scope(u, Scope::Transactions, None).is_err());
    assert_eq!(auth.role("r").unwrap().key_permission.len(), 1, "etcd sees only this list");
}

#[test]
fn a_permission_whose_restriction_would_be_ignored_is_refused() {
    let mut store = enabled(&[]);
    for wrong in [
        scoped(Scope::Participant, "far", Some("a/"), Type::Read),
        scoped(Scope::Events, "bank", None, Type::Read),
        scoped(Scope::Store, "bank", Some("a/"), Type::Read),
        scoped(Scope::Keyspace, "", Some("a/"), Type::Read),
    ] {
        assert!(change(&mut store, wrong.clone()).is_err(), "{wrong:?}");
    }
}

#[test]
fn the_end_of_a_prefix_is_the_next_string_of_its_length_or_shorter() {
    let ends = [&b"user/"[..], b"a\xFF", b"\xFF\xFF", b""].map(prefix_end);
    assert_eq!(ends, [&b"user0"[..], b"b", b"\0", b"\0"]);
}

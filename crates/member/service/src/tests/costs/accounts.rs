//! Users, roles and permissions. The paths are those of the user `app`, which may use the prefix `l/`.

use super::*;
use crate::tests::client::users::{keys, scoped};
use synod_auth::PermissionType::Readwrite;
use synod_auth::{Scope, basic_authorization};
use synod_etcd::proto::authpb::Permission;

pub(super) const ACCOUNTS: Model = Model {
    name: "accounts",
    start: on_engine,
    prepare: |client| {
        KEYS.iter().for_each(|key| client.put(key, "v").expect("it succeeds"));
        client.add_user("root");
        client.add_user("other");
        client.add_user("app");
        let own = keys("", "l/", Readwrite);
        let in_consul = Permission { scope: Scope::ConsulKeys.into(), ..own.clone() };
        let service = Permission { key: "web".into(), ..scoped(Scope::ConsulCatalog, "service", Readwrite) };
        client.permit("app", &[own, in_consul, service]);
        consul(client, "PUT /v1/kv/l/1", json!(1));
        register(client, "n1", "web");
        client.change("AuthEnable", &());
    },
    dimensions: &[
        ("other users", |client, count| repeat(count, |i| add_user(&root(client), &format!("u{i}")))),
        ("other roles", |client, count| repeat(count, |i| add_role(&root(client), &format!("r{i}")))),
        ("permissions of another role", |client, count| {
            add_role(&root(client), "r");
            repeat(count, |i| grant(&root(client), "r", i))
        }),
        ("permissions of the user's role", |client, count| repeat(count, |i| grant(&root(client), "app", i))),
        ("roles of the user", |client, count| {
            let root = root(client);
            repeat(count, |i| {
                let role = format!("r{i}");
                add_role(&root, &role);
                grant(&root, &role, i);
                root.change("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: "app".into(), role });
            })
        }),
        ("logouts", |client, count| {
            repeat(count / BOUNDED_DIVISOR, |_| _ = http(&client.log_in("app"), "POST /v1/logout", ""))
        }),
        ("permissions for Consul", |client, count| {
            repeat(count / 2, |i| {
                let name = format!("s{i}").into();
                let service = Permission { key: name, ..scoped(Scope::ConsulCatalog, "service", Readwrite) };
                let keys = Permission { scope: Scope::ConsulKeys.into(), ..permission(i) };
                for perm in [service, keys].map(Some) {
                    let request = pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm };
                    root(client).change("RoleGrantPermission", &request);
                }
            })
        }),
        ("logins", |client, count| repeat(count, |_| _ = client.log_in("other").get("l/1"))),
    ],
    reads: &[
        ("get", |client| assert!(app(client).get("l/1").is_ok())),
        ("denied get", |client| assert!(app(client).get("a").is_err())),
        ("list", |client| assert_eq!(list(&app(client), range("l/", "l0")), 3)),
        ("list of Consul's keys", |client| consul(&app(client), "GET /v1/kv/?recurse", Value::Null)),
        ("list of services", |client| consul(&app(client), "GET /v1/catalog/services", Value::Null)),
        ("watch", |client| _ = app(client).watch("l/1")),
    ],
    writes: &[
        ("transaction", |client| {
            execute(&app(client), ["l/1", "l/2", "l/3"].map(|key| RequestPut(put(key, ""))))
        }),
        ("put in Consul", |client| consul(&app(client), "PUT /v1/kv/l/1", json!(1))),
        ("registration", |client| {
            let port = client.host().random() as u16;
            let body =
                json!({"Node": "n1", "SkipNodeUpdate": true, "Service": {"Service": "web", "Port": port}});
            consul(&app(client), "PUT /v1/catalog/register", body);
        }),
        ("login", |client| assert!(client.log_in("app").get("l/1").is_ok())),
        ("new user", |client| {
            add_user(&root(client), "new");
            root(client).change("UserDelete", &pb::AuthUserDeleteRequest { name: "new".into() });
        }),
        ("new permission", |client| {
            let Permission { key, range_end, .. } = permission(0);
            let role = "other".to_owned();
            grant(&root(client), &role, 0);
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end, ..Default::default() };
            root(client).change("RoleRevokePermission", &request);
        }),
        IDLE,
    ],
};

fn root(client: &Client) -> Client {
    client.authorized(&basic_authorization("root", "root"))
}

fn app(client: &Client) -> Client {
    client.authorized(&basic_authorization("app", "app"))
}

fn add_user(root: &Client, name: &str) {
    let request = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
    root.change("UserAdd", &request);
}

fn add_role(root: &Client, name: &str) {
    root.change("RoleAdd", &pb::AuthRoleAddRequest { name: name.into() });
}

fn grant(root: &Client, role: &str, number: usize) {
    let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission(number)) };
    root.change("RoleGrantPermission", &request);
}

/// Returns a permission for a prefix that sorts before those of the paths.
fn permission(number: usize) -> Permission {
    Permission {
        key: format!("{number}/").into(),
        range_end: format!("{number}0").into(),
        ..keys("", "", Readwrite)
    }
}

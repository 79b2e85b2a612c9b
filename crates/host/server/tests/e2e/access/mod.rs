//! Permissions, as far as front ends, links and files take part, and the audit log.

mod audit;
mod clusters;
mod consul;
mod groups;
mod joining;
mod keyspaces;
mod new_member;
mod parsing;
mod revocation;
mod strangers;
mod table;

use crate::client::{self, ask};
use crate::common::*;
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use std::time::Duration;
use synod_etcd::prefix_end;
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::proto::authpb::{Permission, Scope};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::basic_authorization;

/// A client of one member. The password of each user is its name.
#[derive(Clone)]
struct As {
    endpoint: String,
    authorization: Option<String>,
}

impl As {
    /// Creates the user `root`, and returns its client. Authentication is not enabled yet.
    fn root(endpoint: &str) -> As {
        let root = As { endpoint: endpoint.to_owned(), authorization: None }.user("root");
        root.add_user("root");
        root
    }

    /// Same as [`As::root`], and enables authentication.
    fn enabled(endpoint: &str) -> As {
        let root = As::root(endpoint);
        root.change("AuthEnable", &pb::AuthEnableRequest {});
        root
    }

    fn nobody(&self) -> As {
        As { authorization: None, ..self.clone() }
    }

    fn user(&self, name: &str) -> As {
        As { authorization: Some(basic_authorization(name, name)), ..self.clone() }
    }

    fn at(&self, endpoint: &str) -> As {
        As { endpoint: endpoint.to_owned(), ..self.clone() }
    }

    fn headers(&self) -> Vec<(&str, &str)> {
        self.authorization.iter().map(|value| ("authorization", value.as_str())).collect()
    }

    /// Makes a gRPC call. Returns its messages with their prefixes.
    fn grpc(&self, method: &str, request: Bytes, wait: Duration) -> Answer<Bytes> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(&self.endpoint).await.expect("the member listens");
            let answer = call_with_metadata(stream, method, &self.headers(), request, wait).await;
            answer.expect("an answer").map(|(_, messages)| messages)
        })
    }

    /// Sends an HTTP request. Repeats it while nothing was done for lack of a leader.
    fn http(&self, method: &str, target: &str, body: &Value) -> client::Answer {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        until(target, || {
            let answer = ask(&self.endpoint, method, target, &self.headers(), &body);
            (![429, 503].contains(&answer.status)).then_some(answer)
        })
    }

    fn status(&self, method: &str, target: &str, body: &Value) -> u16 {
        self.http(method, target, body).status
    }

    fn change(&self, method: &str, request: &impl Message) {
        self.grpc(&format!("/etcdserverpb.Auth/{method}"), framed(request), CALL).expect(method);
    }

    /// Adds a user with a role of the same name, and returns its client.
    fn add_user(&self, name: &str) -> As {
        self.change(
            "UserAdd",
            &pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() },
        );
        self.add_role(name);
        self.user(name)
    }

    fn add_role(&self, name: &str) {
        self.change("RoleAdd", &pb::AuthRoleAddRequest { name: name.into() });
        self.change("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() });
    }

    /// Replaces the permissions of a user's role.
    fn set(&self, name: &str, permissions: &[Permission]) {
        self.change("RoleDelete", &pb::AuthRoleDeleteRequest { role: name.into() });
        self.add_role(name);
        for permission in permissions {
            let grant =
                pb::AuthRoleGrantPermissionRequest { name: name.into(), perm: Some(permission.clone()) };
            self.change("RoleGrantPermission", &grant);
        }
    }

    fn create(&self, keyspace: &str, model: &str) {
        assert_eq!(self.status("PUT", &format!("/v1/keyspaces/{keyspace}"), &json!({"model": model})), 201);
    }

    fn put(&self, keyspace: &str, key: &str, value: &str) -> u16 {
        self.status("PUT", &format!("/v1/keyspaces/{keyspace}/keys/{key}"), &json!({"value": value}))
    }

    fn get(&self, target: &str) -> client::Answer {
        self.http("GET", target, &Value::Null)
    }
}

fn scoped(scope: Scope, name: &str, access: Type) -> Permission {
    Permission { scope: scope.into(), name: name.into(), perm_type: access.into(), ..Default::default() }
}

fn named(scope: Scope, name: &str) -> Permission {
    scoped(scope, name, Type::Readwrite)
}

/// Returns the permission to speak for a coordinator at a keyspace.
fn coordinator(keyspace: &str, id: u64) -> Permission {
    Permission { key: format!("{id:x}").into(), ..named(Scope::Coordinator, keyspace) }
}

/// Returns a permission for a prefix of a keyspace, or of the etcd store if `keyspace` is empty.
fn keys(keyspace: &str, prefix: &'static str, access: Type) -> Permission {
    let scope = if keyspace.is_empty() { Scope::Store } else { Scope::Keyspace };
    Permission {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..scoped(scope, keyspace, access)
    }
}

/// Starts one member, and returns its client for `root` with authentication enabled.
fn single() -> (Cluster, As) {
    let (cluster, endpoints) = Cluster::start(1).with_endpoints();
    (cluster, As::enabled(&endpoints[0]))
}

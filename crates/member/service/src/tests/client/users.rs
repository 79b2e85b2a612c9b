//! Users and their permissions. The password of each user is its name.

use super::Client;
use crate::tests::host::Host;
use prost::Message;
use synod_auth::{PermissionType, Scope, basic_authorization};
use synod_etcd::proto::authpb::Permission;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::{Refusal, prefix_end};

impl Client {
    /// Creates the user `root`, enables authentication, and returns that user's client at the leader.
    pub(crate) fn root(host: Host) -> Client {
        let root = Client::of(host).add_user("root");
        root.change("AuthEnable", &());
        root
    }

    /// Adds a user with a role of the same name, and returns its client.
    pub(crate) fn add_user(&self, name: &str) -> Client {
        let user = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
        self.change("UserAdd", &user);
        self.add_role(name);
        self.authorized(&basic_authorization(name, name))
    }

    /// Replaces the permissions of a user's role.
    pub(crate) fn permit(&self, name: &str, permissions: &[Permission]) {
        self.change("RoleDelete", &pb::AuthRoleDeleteRequest { role: name.into() });
        self.add_role(name);
        for permission in permissions {
            let perm = Some(permission.clone());
            self.change(
                "RoleGrantPermission",
                &pb::AuthRoleGrantPermissionRequest { name: name.into(), perm },
            );
        }
    }

    pub(crate) fn change_password(&self, name: &str, password: &str) {
        let request = pb::AuthUserChangePasswordRequest {
            name: name.into(),
            password: password.into(),
            ..Default::default()
        };
        self.change("UserChangePassword", &request);
    }

    /// Returns a token.
    pub(crate) fn authenticate(&self, name: &str, password: &str) -> Result<String, Refusal> {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        self.call("Auth/Authenticate", &request).map(|response: pb::AuthenticateResponse| response.token)
    }

    /// Returns a client with a token of a user.
    pub(crate) fn log_in(&self, name: &str) -> Client {
        self.authorized(&self.authenticate(name, name).expect("a token"))
    }

    /// Calls a method of the service `Auth`, which must succeed.
    #[track_caller]
    pub(crate) fn change(&self, method: &str, request: &impl Message) {
        self.send(&format!("Auth/{method}"), request).expect(method);
    }

    fn add_role(&self, name: &str) {
        self.change("RoleAdd", &pb::AuthRoleAddRequest { name: name.into() });
        self.change("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() });
    }
}

pub(crate) fn scoped(scope: Scope, name: &str, access: PermissionType) -> Permission {
    Permission { scope: scope.into(), name: name.into(), perm_type: access.into(), ..Default::default() }
}

/// Returns a permission for a prefix of a keyspace, or of the etcd store if `keyspace` is empty.
pub(crate) fn keys(keyspace: &str, prefix: &'static str, access: PermissionType) -> Permission {
    let scope = if keyspace.is_empty() { Scope::Store } else { Scope::Keyspace };
    Permission {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..scoped(scope, keyspace, access)
    }
}

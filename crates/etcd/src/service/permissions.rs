//! The permission that each gRPC call and HTTP route needs.
//!
//! Both APIs look a request up in [`PERMISSIONS`] before they dispatch it, and refuse it if it has no entry.
//! etcd's JSON API makes gRPC calls, so it needs no entries of its own. For etcd's calls, the permissions are
//! those of its newest patch releases. `docs/security.md` explains them to users.

use crate::Refusal;
use crate::auth::Auth;
use crate::proto::authpb::Scope;
use crate::proto::authpb::permission::Type;
use Access::{Admin, AdminOrOwn, Any, Keys, Open, Read, User, Write};
use Scope::{ConsulCatalog, ConsulKeys, ConsulSessions};
use Scope::{Coordinator, Events, Keyspace, Participant, Sagas, Transactions};

/// The permission of a call or route, while authentication is enabled. The role `root` has all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No login.
    Open,
    /// Any user, also one without roles.
    User,
    /// The role `root`. The request is written to the audit log.
    Admin,
    /// Any user for its own user and roles, and for the list of alarms. Otherwise [`Access::Admin`].
    AdminOrOwn,
    /// Permissions for the keys of the etcd store that the request names, and for those of its leases.
    Keys,
    /// A permission to read in a scope. The handler also checks the keys and participants of the request.
    Read(Scope),
    /// Same as [`Access::Read`], for writing.
    Write(Scope),
    /// Same as [`Access::Read`], for a permission of any type.
    Any(Scope),
}

/// All gRPC calls by their path, and all HTTP routes by their method and their path in the OpenAPI document.
/// The endpoints of Consul's API begin with `Consul`.
pub const PERMISSIONS: &[(&str, Access)] = &[
    ("/etcdserverpb.KV/Put", Keys),
    ("/etcdserverpb.KV/Range", Keys),
    ("/etcdserverpb.KV/Txn", Keys),
    ("/etcdserverpb.KV/DeleteRange", Keys),
    ("/etcdserverpb.KV/RangeStream", Keys),
    ("/etcdserverpb.KV/Compact", Admin),
    ("/etcdserverpb.Watch/Watch", Keys),
    ("/etcdserverpb.Lease/LeaseGrant", User),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Keys),
    ("/etcdserverpb.Lease/LeaseRevoke", Keys),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Keys),
    ("/etcdserverpb.Lease/LeaseLeases", Keys),
    ("/v3lockpb.Lock/Lock", Keys),
    ("/v3lockpb.Lock/Unlock", Keys),
    ("/v3electionpb.Election/Campaign", Keys),
    ("/v3electionpb.Election/Proclaim", Keys),
    ("/v3electionpb.Election/Leader", Keys),
    ("/v3electionpb.Election/Observe", Keys),
    ("/v3electionpb.Election/Resign", Keys),
    ("/etcdserverpb.Cluster/MemberList", User),
    ("/etcdserverpb.Cluster/MemberAdd", Admin),
    ("/etcdserverpb.Cluster/MemberRemove", Admin),
    ("/etcdserverpb.Cluster/MemberPromote", Admin),
    ("/etcdserverpb.Cluster/MemberUpdate", Admin),
    ("/etcdserverpb.Maintenance/Status", User),
    ("/etcdserverpb.Maintenance/Alarm", AdminOrOwn),
    ("/etcdserverpb.Maintenance/Defragment", Admin),
    ("/etcdserverpb.Maintenance/Hash", Admin),
    ("/etcdserverpb.Maintenance/HashKV", Admin),
    ("/etcdserverpb.Maintenance/Snapshot", Admin),
    ("/etcdserverpb.Maintenance/MoveLeader", Admin),
    ("/etcdserverpb.Maintenance/Downgrade", Admin),
    ("/grpc.health.v1.Health/Check", Open),
    ("/grpc.health.v1.Health/Watch", Open),
    ("/etcdserverpb.Auth/Authenticate", Open),
    ("/etcdserverpb.Auth/AuthStatus", Admin),
    ("/etcdserverpb.Auth/AuthEnable", Admin),
    ("/etcdserverpb.Auth/AuthDisable", Admin),
    ("/etcdserverpb.Auth/UserAdd", Admin),
    ("/etcdserverpb.Auth/UserGet", AdminOrOwn),
    ("/etcdserverpb.Auth/UserList", Admin),
    ("/etcdserverpb.Auth/UserDelete", Admin),
    ("/etcdserverpb.Auth/UserChangePassword", Admin),
    ("/etcdserverpb.Auth/UserGrantRole", Admin),
    ("/etcdserverpb.Auth/UserRevokeRole", Admin),
    ("/etcdserverpb.Auth/RoleAdd", Admin),
    ("/etcdserverpb.Auth/RoleGet", AdminOrOwn),
    ("/etcdserverpb.Auth/RoleList", Admin),
    ("/etcdserverpb.Auth/RoleDelete", Admin),
    ("/etcdserverpb.Auth/RoleGrantPermission", Admin),
    ("/etcdserverpb.Auth/RoleRevokePermission", Admin),
    ("GET /health", Open),
    ("GET /livez", Open),
    ("GET /livez/{check}", Open),
    ("GET /readyz", Open),
    ("GET /readyz/{check}", Open),
    ("GET /version", Open),
    ("GET /metrics", Open),
    ("GET /openapi.json", Open),
    ("GET /status", User),
    ("GET /events", Any(Events)),
    ("POST /fault", Admin),
    ("POST /verify", Admin),
    ("GET /cluster", User),
    ("GET /elections", User),
    ("GET /history", User),
    ("GET /v1/store/keys", Keys),
    ("GET /v1/store/sizes", Keys),
    ("GET /v1/store/leases", Keys),
    ("GET /v1/store/locks", Keys),
    ("GET /v1/keyspaces", User),
    ("GET /v1/keyspaces/{keyspace}", User),
    ("PUT /v1/keyspaces/{keyspace}", Admin),
    ("DELETE /v1/keyspaces/{keyspace}", Admin),
    ("GET /v1/keyspaces/{keyspace}/keys", Read(Keyspace)),
    ("GET /v1/keyspaces/{keyspace}/keys/{key}", Read(Keyspace)),
    ("PUT /v1/keyspaces/{keyspace}/keys/{key}", Write(Keyspace)),
    ("DELETE /v1/keyspaces/{keyspace}/keys/{key}", Write(Keyspace)),
    ("POST /v1/keyspaces/{keyspace}/batch", Write(Keyspace)),
    ("GET /v1/groups", Admin),
    ("POST /v1/groups", Admin),
    ("DELETE /v1/groups/{group}", Admin),
    ("POST /v1/groups/{group}/keep", Admin),
    ("POST /v1/ranges", Admin),
    ("PUT /v1/balancer", Admin),
    ("GET /v1/zookeeper/nodes", Admin),
    ("GET /v1/zookeeper/sessions", Admin),
    ("DELETE /v1/zookeeper/sessions/{session}", Admin),
    ("GET /v1/zookeeper/connections", Admin),
    ("POST /v1/zookeeper/import", Admin),
    ("POST /v1/zookeeper/export", Admin),
    ("GET /v1/locks", Keys),
    ("GET /v1/locks/{lock}", Keys),
    ("POST /v1/locks/{lock}/claims", Keys),
    ("GET /v1/locks/{lock}/claims/{claim}", Keys),
    ("DELETE /v1/locks/{lock}/claims/{claim}", Keys),
    ("POST /v1/locks/{lock}/claims/{claim}/renew", Keys),
    ("GET /v1/sequencers/{sequencer}", Keys),
    ("GET /v1/participants", Admin),
    ("GET /v1/participants/{participant}", Admin),
    ("PUT /v1/participants/{participant}", Admin),
    ("DELETE /v1/participants/{participant}", Admin),
    ("POST /v1/participant/messages", Any(Coordinator)),
    ("POST /v1/transactions", Write(Transactions)),
    ("GET /v1/transactions", Read(Transactions)),
    ("GET /v1/transactions/{id}", Read(Transactions)),
    ("POST /v1/transactions/{id}/resolve", Admin),
    ("POST /v1/sagas", Write(Sagas)),
    ("GET /v1/sagas", Any(Sagas)),
    ("GET /v1/sagas/{id}", Any(Sagas)),
    ("POST /v1/sagas/{id}/cancel", Write(Sagas)),
    ("POST /v1/sagas/{id}/resume", Write(Sagas)),
    ("POST /v1/sagas/{id}/steps/{step}/resume", Write(Sagas)),
    ("POST /v1/sagas/{id}/steps/{step}/resolve", Admin),
    ("POST /v1/saga-results", Any(Participant)),
    // The keys of a request, and the operations of a transaction, are checked too.
    ("Consul PUT /v1/kv/", Write(ConsulKeys)),
    ("Consul GET /v1/kv/", Read(ConsulKeys)),
    ("Consul DELETE /v1/kv/", Write(ConsulKeys)),
    ("Consul PUT /v1/txn", User),
    ("Consul GET /v1/synod/locks", Read(ConsulKeys)),
    ("Consul PUT /v1/session/create", Write(ConsulSessions)),
    ("Consul PUT /v1/session/destroy/", Write(ConsulSessions)),
    ("Consul PUT /v1/session/renew/", Write(ConsulSessions)),
    ("Consul GET /v1/session/info/", Read(ConsulSessions)),
    ("Consul GET /v1/session/list", Read(ConsulSessions)),
    ("Consul GET /v1/session/node/", Read(ConsulSessions)),
    ("Consul PUT /v1/catalog/register", Write(ConsulCatalog)),
    ("Consul PUT /v1/catalog/deregister", Write(ConsulCatalog)),
    ("Consul GET /v1/catalog/datacenters", User),
    ("Consul GET /v1/catalog/nodes", Read(ConsulCatalog)),
    ("Consul GET /v1/catalog/node/", Read(ConsulCatalog)),
    ("Consul GET /v1/catalog/node-services/", Read(ConsulCatalog)),
    ("Consul GET /v1/catalog/services", Read(ConsulCatalog)),
    ("Consul GET /v1/catalog/service/", Read(ConsulCatalog)),
    ("Consul GET /v1/catalog/connect/", Read(ConsulCatalog)),
    ("Consul GET /v1/health/connect/", Read(ConsulCatalog)),
    ("Consul GET /v1/health/service/", Read(ConsulCatalog)),
    ("Consul GET /v1/health/checks/", Read(ConsulCatalog)),
    ("Consul GET /v1/health/node/", Read(ConsulCatalog)),
    ("Consul GET /v1/health/state/", Read(ConsulCatalog)),
    ("Consul GET /v1/status/leader", Open),
    ("Consul GET /v1/status/peers", User),
    ("Consul GET /v1/agent/self", User),
    ("Consul GET /v1/agent/members", Read(ConsulCatalog)),
    ("Consul GET /v1/agent/services", Read(ConsulCatalog)),
    ("Consul GET /v1/agent/service/", Read(ConsulCatalog)),
    ("Consul GET /v1/agent/checks", Read(ConsulCatalog)),
    ("Consul PUT /v1/agent/service/register", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/service/deregister/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/service/maintenance/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/maintenance", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/register", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/deregister/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/pass/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/warn/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/fail/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/check/update/", Write(ConsulCatalog)),
    ("Consul PUT /v1/agent/force-leave/", Admin),
    ("Consul PUT /v1/agent/reload", Admin),
    ("Consul PUT /v1/agent/leave", Admin),
    ("Consul DNS", Read(ConsulCatalog)),
];

/// An entry of [`PERMISSIONS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// Path of a gRPC call, or method and path of an HTTP route.
    pub name: &'static str,
    /// The permission that it needs.
    pub access: Access,
}

impl Route {
    /// Returns the entry with this name.
    pub fn find(name: &str) -> Option<Route> {
        PERMISSIONS.iter().find(|(known, _)| *known == name).map(|&(name, access)| Route { name, access })
    }
}

impl Access {
    /// Checks the part of the permission that does not depend on the content of the request.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check(self, auth: &Auth, user: Option<&str>) -> Result<(), Refusal> {
        match self {
            Open => Ok(()),
            User | AdminOrOwn | Keys => auth.check_user(user),
            Admin => auth.check_admin(user),
            Read(scope) => auth.check_scope(user, scope, Some(Type::Read)),
            Write(scope) => auth.check_scope(user, scope, Some(Type::Write)),
            Any(scope) => auth.check_scope(user, scope, None),
        }
    }
}

//! The permission that each gRPC call needs.
//!
//! A member looks a call up in [`PERMISSIONS`] before it dispatches it, and refuses it if it has no entry.
//! etcd's JSON API makes gRPC calls, so it needs no entries of its own. For etcd's calls, the permissions are
//! those of its newest patch releases, except that a backup and a change of one's own password need no
//! administrator. `docs/reference/permissions.md` explains them to users.

use Access::{Admin, AdminOrOwn, Any, Keys, Open, User};
use synod_auth::{Access, Route, Scope};

/// All gRPC calls by their path.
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
    ("/etcdserverpb.Maintenance/Snapshot", Any(Scope::Backups)),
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
    ("/etcdserverpb.Auth/UserChangePassword", AdminOrOwn),
    ("/etcdserverpb.Auth/UserGrantRole", Admin),
    ("/etcdserverpb.Auth/UserRevokeRole", Admin),
    ("/etcdserverpb.Auth/RoleAdd", Admin),
    ("/etcdserverpb.Auth/RoleGet", AdminOrOwn),
    ("/etcdserverpb.Auth/RoleList", Admin),
    ("/etcdserverpb.Auth/RoleDelete", Admin),
    ("/etcdserverpb.Auth/RoleGrantPermission", Admin),
    ("/etcdserverpb.Auth/RoleRevokePermission", Admin),
];

/// Returns the entry of [`PERMISSIONS`] with this name.
pub fn find_route(name: &str) -> Option<Route> {
    PERMISSIONS.iter().find(|(known, _)| *known == name).map(|&(name, access)| Route { name, access })
}

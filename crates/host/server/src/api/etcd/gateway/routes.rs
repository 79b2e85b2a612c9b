//! Paths of the JSON API, each with its gRPC method.

use litemap::LiteMap;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::sync::LazyLock;
use synod_etcd::proto::SCHEMA;

/// Paths below `/v3/`, as in etcd 3.6. A path without a method in the schema does not exist.
const ROUTES: &[(&str, &str)] = &[
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/disable", "etcdserverpb.Auth/AuthDisable"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    ("auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    ("auth/role/get", "etcdserverpb.Auth/RoleGet"),
    ("auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/list", "etcdserverpb.Auth/RoleList"),
    ("auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/user/add", "etcdserverpb.Auth/UserAdd"),
    ("auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    ("auth/user/get", "etcdserverpb.Auth/UserGet"),
    ("auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/list", "etcdserverpb.Auth/UserList"),
    ("auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/resign", "v3electionpb.Election/Resign"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("watch", "etcdserverpb.Watch/Watch"),
];

/// Methods by their paths below `/v3/`.
static METHODS: LazyLock<LiteMap<&'static str, MethodDescriptor>> = LazyLock::new(|| {
    let schema = DescriptorPool::decode(SCHEMA).expect("the schema was compiled with this program");
    let route = |(path, method): &(&'static str, &str)| {
        let (service, name) = method.split_once('/')?;
        let service = schema.get_service_by_name(service)?;
        let method = service.methods().find(|method| method.name() == name)?;
        Some((*path, method))
    };
    ROUTES.iter().filter_map(route).collect()
});

/// Returns the part of a path below `/v3/`. `/v3beta/` is the name of older versions of etcd.
fn below(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// Returns the gRPC method of a path.
pub(crate) fn method(path: &str) -> Option<&'static MethodDescriptor> {
    METHODS.get(below(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_ordered_and_unique() {
        assert!(ROUTES.is_sorted_by(|(one, _), (next, _)| one < next));
    }

    #[test]
    fn every_method_of_the_schema_has_a_path() {
        let schema = DescriptorPool::decode(SCHEMA).expect("a schema");
        let without =
            ["etcdserverpb.KV/RangeStream", "grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"];
        for method in schema.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            let name = format!("{}/{}", method.parent_service().full_name(), method.name());
            let has_path = ROUTES.iter().any(|(_, known)| *known == name);
            assert_ne!(has_path, without.contains(&name.as_str()), "{name}");
        }
        assert_eq!(method("/v3beta/kv/range").map(MethodDescriptor::name), Some("Range"));
        assert!(method("/v3/kv").is_none() && method("/v2/kv/range").is_none());
    }
}

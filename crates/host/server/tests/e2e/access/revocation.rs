//! A revocation ends the responses that the host and the front end are sending.

use super::*;
use crate::common::streams::Stream;

/// gRPC's status `PermissionDenied`.
const DENIED: &str = "7";

#[test]
fn a_revocation_ends_ranges_and_snapshots_that_are_being_sent() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    root.change("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "root".into() });
    for key in 0..5 {
        let put = pb::PutRequest {
            key: format!("a{key}").into(),
            value: "v".repeat(1 << 20).into(),
            ..Default::default()
        };
        until("the put succeeds", || root.grpc("/etcdserverpb.KV/Put", framed(&put), CALL).ok());
    }
    let open = |user: &As, method, request| {
        let login = user.authorization.as_deref().expect("a user");
        Stream::begin(&user.endpoint, method, &[("authorization", login)], Some(request))
    };
    let range = pb::RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let mut snapshot = open(&ann, "/etcdserverpb.Maintenance/Snapshot", framed(&()));
    let [mut revoked, mut other] =
        [&ann, &root].map(|user| open(user, "/etcdserverpb.KV/RangeStream", framed(&range)));

    root.change("UserRevokeRole", &pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "root".into() });
    assert_eq!([snapshot.status(), revoked.status(), other.status()], [DENIED, DENIED, "0"]);
}

//! A member that was added, and has not applied the log yet.

use super::*;
use crate::client::page;

#[test]
fn a_new_member_serves_nobody_before_it_knows_the_users() {
    let (mut cluster, endpoints) = Cluster::steady(1).with_endpoints();
    put_surely(&endpoints[0], "secret", "1");
    crate::weak::add_stopped(&mut cluster);
    let root = As::enabled(&endpoints[0]);
    until("its link is cut", || {
        (root.status("POST", "/fault", &json!({"block": ["n4"]})) == 200).then_some(())
    });
    cluster.up(1);
    let endpoint = cluster.endpoint(1);
    let stale = pb::RangeRequest { key: "secret".into(), serializable: true, ..Default::default() };
    until("it has started", || {
        page(&endpoint, "/readyz").filter(|(_, why)| why.contains("has not caught up"))
    });
    assert_eq!(page(&endpoint, "/v1/keyspaces").expect("an answer").0, 503);
    assert!(range(&endpoint, &stale).is_err());

    assert_eq!(root.status("POST", "/fault", &json!({"unblock": ["n4"]})), 200);
    until("it is ready", || page(&endpoint, "/readyz").filter(|(status, _)| *status == 200));
    assert_eq!(range(&endpoint, &stale).expect_err("refused").message, "etcdserver: user name is empty");
}

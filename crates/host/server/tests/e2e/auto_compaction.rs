//! Automatic compaction of the etcd store.

use crate::common::*;
use synod_etcd::proto::etcdserverpb::{RangeRequest, StatusRequest, StatusResponse};

#[test]
fn old_history_is_compacted_and_current_values_remain() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].auto_compaction_retention = "1s".to_owned();
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    put_surely(&endpoint, "a", "2");
    let old = RangeRequest { key: "a".into(), revision: 2, ..RangeRequest::default() };
    let refused = until("the old value is compacted", || range(&endpoint, &old).err());
    assert_eq!(refused.message, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(get_surely(&endpoint, "a"), Some("2".to_owned()));
}

#[test]
fn an_idle_member_frees_the_space_of_compacted_history() {
    let mut cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    // More versions than one step of the sweep removes.
    for _ in 0..600 {
        put_surely(&endpoint, "a", &"x".repeat(10_000));
    }
    cluster.down(0);
    cluster.configs[0].auto_compaction_retention = "1s".to_owned();
    cluster.up(0);
    until("the values are removed", || {
        let status: StatusResponse =
            call(&endpoint, "/etcdserverpb.Maintenance/Status", &StatusRequest {}, CALL).ok()?;
        (status.db_size_in_use < 500_000).then_some(())
    });
    assert_eq!(get_surely(&endpoint, "a"), Some("x".repeat(10_000)));
}

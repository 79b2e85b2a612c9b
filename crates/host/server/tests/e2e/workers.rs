//! Members whose connections run on worker threads. With `SYNOD_WORKERS=3`, all other tests use them too.

use crate::common::streams::Watch;
use crate::common::*;
use crate::limits::figure;
use crate::referrals::{half_closed, open_zookeeper};

#[test]
fn clients_on_different_workers_share_one_member() {
    let (mut cluster, endpoints) = Cluster::with(1, |config| {
        config.workers = Some(3);
        open_zookeeper(config);
    })
    .with_endpoints();
    let endpoint = &endpoints[0];

    // A new connection goes to the worker with the fewest.
    let mut watches: Vec<Watch> = (0..6).map(|_| Watch::prefix(endpoint, "k", 0)).collect();
    put_surely(endpoint, "k", "v");
    for watch in &mut watches {
        assert_eq!(watch.values(1)[0].1, "v");
    }
    assert!(figure(endpoint, "synod_client_connections") >= 6);
    until("all replies arrive", || (half_closed(&cluster.configs[0], 20) == 21).then_some(()));

    watches.truncate(3);
    until("the other watchers end", || {
        (figure(endpoint, "etcd_debugging_mvcc_watcher_total") == 3).then_some(())
    });

    // The workers end with their member, although clients are still connected.
    cluster.down(0);
    cluster.up(0);
    assert_eq!(get_surely(endpoint, "k").as_deref(), Some("v"));
}

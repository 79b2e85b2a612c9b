//! The random runs of both levels.

use super::random::{Totals, drive};
use super::subject::{Causal, Content, Eventual, Kind, Request, WeakReplica, Write};
use super::world::World;
use crate::driver::Driver;
use crate::driver::simulated::each_seed;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::types::NodeId;

fn runs<P: WeakReplica>() {
    let mut total = Totals::default();
    let is_whole = each_seed(200, |seed| drive::<P>(seed, &mut total));
    println!("{}: {total:?}", P::NAME);
    assert!(!is_whole || total.writes > 10_000 && total.crashes > 300 && total.changes > 50, "{total:?}");
}

/// Truncates the log of a member, and restarts all members at once. So no other member can warn this one
/// before it writes.
fn lose_synced_updates<P: WeakReplica>() {
    let mut world: World<P> = World::new(3, |_| {});
    let write = |world: &mut World<P>, id: u64, key: &str, value: &str| {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let value = Bytes::copy_from_slice(value.as_bytes());
        let writes = vec![Write::Put { key, value }];
        world.ask(NodeId(id), |ticket| Request::Write { ticket, token: None, writes });
    };
    (0..5).for_each(|i| write(&mut world, 3, &format!("old{i}"), "value"));
    world.pass(Duration::from_secs(1));
    (1..=3).for_each(|id| world.crash(NodeId(id), 0));
    let disk = &mut world.network.machine(NodeId(3)).host.disk;
    disk.truncate(disk.len() - 3);
    (1..=3).for_each(|id| world.start(NodeId(id)));
    (0..4).for_each(|i| write(&mut world, 3, &format!("new{i}"), "value"));
    world.pass(Duration::from_secs(10));
    world.check_rest();
    for id in (1..=3).map(NodeId) {
        for key in (0..5).map(|i| format!("old{i}")).chain((0..4).map(|i| format!("new{i}"))) {
            let found = world.content(id, Kind::Register, &key);
            assert!(matches!(found, Some(Content::Value(Some(_)))), "{}: {id} lacks {key}", P::NAME);
        }
    }
}

#[test]
fn a_replica_that_lost_data_never_reuses_an_update_id() {
    lose_synced_updates::<Causal>();
    lose_synced_updates::<Eventual>();
}

#[test]
fn causal_replicas_keep_every_promise() {
    runs::<Causal>();
}

#[test]
fn eventual_replicas_keep_every_promise() {
    runs::<Eventual>();
}

#[test]
fn a_run_is_a_pure_function_of_its_seed() {
    let totals = || {
        let mut total = Totals::default();
        drive::<Causal>(7, &mut total);
        format!("{total:?}")
    };
    assert_eq!(totals(), totals());
}

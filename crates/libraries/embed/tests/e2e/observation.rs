//! Subscriptions, the applied index and metrics.

use crate::common::{Cluster, execute, say, until, verified};
use std::time::Duration;
use synod_embed::{Event, Index, Protocol, RequestError, Role};

#[test]
fn a_subscriber_gets_the_commands_of_all_members_once_and_in_order() {
    let mut cluster = Cluster::start(Protocol::Raft, 3);
    let handle = cluster.handle(0);
    let word = "word".to_owned();
    let mut subscription = handle.subscribe();
    let mut expected = Vec::new();
    let mut last = Index(0);
    for i in 0..3 {
        let id = until("there is an id", || handle.request_id().wait().ok());
        for _ in 0..2 {
            last = Index(until("it is said", || cluster.handle(i).propose_once(id, &word).wait().ok()).1);
            assert!(cluster.handle(i).applied_index() >= last);
        }
        expected.push(Event::Applied { index: last, id: Some(id), command: word.clone() });
    }
    until("it is applied", || handle.wait_for_index(last).wait().ok());
    assert_eq!(handle.read_local(word).wait(), Ok(3));
    cluster.down(0);
    assert_eq!(std::iter::from_fn(|| subscription.wait()).collect::<Vec<_>>(), expected);
    assert_eq!(handle.subscribe().wait(), None);
}

#[test]
fn a_slow_subscriber_is_told_how_many_commands_it_has_missed() {
    let cluster = <Cluster>::with(1, |config| config.subscription_capacity = 4);
    let handle = cluster.handle(0);
    let mut subscription = handle.subscribe();
    (0..10).for_each(|number| _ = say(&handle, &number.to_string()));
    assert_eq!(subscription.wait(), Some(Event::Lagged { missed: 6 }));
    assert!(matches!(subscription.wait(), Some(Event::Applied { command, .. }) if command == "6"));
}

#[test]
fn a_subscriber_is_told_that_a_snapshot_has_replaced_the_state() {
    let mut cluster = Cluster::start(Protocol::Raft, 3);
    cluster.leader();
    cluster.down(2);
    cluster.truncate_logs(0);
    // Nobody sends the snapshot before the subscription exists.
    (0..2).for_each(|i| cluster.down(i));
    cluster.up(2);
    let mut subscription = cluster.handle(2).subscribe();
    (0..2).for_each(|i| cluster.up(i));
    say(&cluster.handle(2), "word");
    cluster.down(2);
    assert_eq!(subscription.wait(), Some(Event::Restored));
}

#[test]
fn waiting_for_an_index_that_does_not_come_times_out() {
    let cluster = <Cluster>::with(1, |config| config.request_timeout = Duration::from_millis(400));
    assert_eq!(cluster.handle(0).wait_for_index(Index(1_000)).wait(), Err(RequestError::TimedOut));
}

#[test]
fn metrics_follow_commands_and_snapshots() {
    let cluster = Cluster::start(Protocol::Raft, 1);
    let handle = cluster.handle(0);
    verified(&handle, Index(0));
    let index = Index(execute(&handle, &"word".to_owned()).1);
    let metrics = handle.metrics().wait().expect("it runs");
    assert_eq!([metrics.last_index, metrics.committed_index, metrics.applied_index], [index; 3]);
    assert_eq!(
        (metrics.status.role, metrics.requests_remembered, metrics.snapshot_bytes),
        (Role::Leader, 1, 0)
    );
    cluster.truncate_logs(0);
    let later = handle.metrics().wait().expect("it runs");
    assert!(later.compacted_index > index && later.snapshot_bytes > 100_000, "{later:?}");
    assert!(later.log_syncs > metrics.log_syncs && later.log_bytes_written > 1 << 19, "{later:?}");
}

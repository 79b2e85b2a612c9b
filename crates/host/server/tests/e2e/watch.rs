//! Watches of real clusters.

use crate::common::streams::{Stream, Watch};
use crate::common::*;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::mvccpb::event::EventType;

on_every_protocol! {
    a_watcher_misses_and_repeats_nothing_when_the_leader_changes_and_after_it_reconnects;
}

fn a_watcher_misses_and_repeats_nothing_when_the_leader_changes_and_after_it_reconnects(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 3);
    let leader = cluster.leader();
    let others: Vec<String> = (0..3).filter(|i| *i != leader).map(|i| cluster.endpoint(i)).collect();
    put_surely(&others[0], "ready", "yes");
    let mut watch = Watch::prefix(&others[0], "k", 0);
    let mut written = 0;
    let mut write = |endpoint: &str, count: i32| {
        for _ in 0..count {
            // A put that was refused may have succeeded, so its value may appear twice.
            put_surely(endpoint, &format!("k{}", written % 3), &written.to_string());
            written += 1;
        }
    };
    write(&others[1], 10);
    cluster.down(leader);
    write(&others[1], 10);
    cluster.up(leader);
    write(&cluster.endpoint(leader), 10);
    let mut seen = watch.values(15);
    let next = seen.last().expect("15 values").0 + 1;
    drop(watch);
    let mut watch = Watch::prefix(&cluster.endpoint(leader), "k", next);
    while seen.last().is_none_or(|(_, value)| value != "29") {
        seen.extend(watch.values(1));
    }
    assert!(seen.is_sorted_by(|a, b| a.0 < b.0), "{seen:?}");
    let mut values: Vec<i32> = seen.iter().map(|(_, value)| value.parse().expect("a number")).collect();
    values.dedup();
    assert_eq!(values, (0..30).collect::<Vec<_>>());
}

#[test]
fn clients_that_need_a_leader_leave_a_member_without_one() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let open = |needs_leader: bool| {
        Stream::open_with(&endpoint, "/etcdserverpb.Watch/Watch", &[("hasleader", &needs_leader.to_string())])
    };
    let mut leaves = Watch(open(true));
    let mut stays = Watch(open(false));
    leaves.create(watch("a"));
    stays.create(watch("a"));
    cluster.down(1);
    cluster.down(2);
    assert_eq!(leaves.0.status(), "14");
    assert_eq!(open(true).status(), "14", "at once");
    assert!(stays.0.next_within::<pb::WatchResponse>(Duration::from_millis(100)).is_none());
    cluster.up(1);
    put_surely(&endpoint, "a", "1");
    assert_eq!(stays.values(1)[0].1, "1");
}

fn watch(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..Default::default() }
}

#[test]
fn one_stream_has_many_watchers_which_end_one_by_one() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let mut stream = Watch::open(&endpoint);
    assert_eq!(stream.create(watch("a")).watch_id, 0);
    assert_eq!(stream.create(watch("b")).watch_id, 1);
    assert_eq!(stream.create(pb::WatchCreateRequest { watch_id: 7, ..watch("a") }).watch_id, 7);
    let refused = stream.create(pb::WatchCreateRequest { watch_id: 7, ..watch("a") });
    assert!(refused.canceled && refused.cancel_reason.contains("duplicate watch ID"), "{refused:?}");
    let refused = stream.create(pb::WatchCreateRequest { range_end: "A".into(), ..watch("a") });
    assert!(refused.canceled && refused.cancel_reason.contains("range is empty"), "{refused:?}");
    put_surely(&endpoint, "a", "2");
    let mut told: Vec<i64> = (0..2).map(|_| stream.0.next::<pb::WatchResponse>().watch_id).collect();
    told.sort_unstable();
    assert_eq!(told, [0, 7]);
    stream.request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
    let ended: pb::WatchResponse = stream.0.next();
    assert_eq!((ended.watch_id, ended.canceled), (0, true));
    put_surely(&endpoint, "a", "3");
    assert_eq!(stream.0.next::<pb::WatchResponse>().watch_id, 7);
    assert!(stream.0.next_within::<pb::WatchResponse>(Duration::from_millis(100)).is_none());
}

#[test]
fn a_watcher_of_compacted_history_is_cancelled_with_the_revision() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    for value in ["1", "2", "3"] {
        put_surely(&endpoint, "a", value);
    }
    let compaction = pb::CompactionRequest { revision: 4, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, TIMEOUT).expect("compacted");
    let mut stream = Watch::open(&endpoint);
    stream.create(pb::WatchCreateRequest { start_revision: 2, ..watch("a") });
    let ended: pb::WatchResponse = stream.0.next();
    assert_eq!((ended.canceled, ended.compact_revision, ended.events.len()), (true, 4, 0));
    stream.create(pb::WatchCreateRequest { start_revision: 4, ..watch("a") });
    assert_eq!(stream.values(1), [(4, "3".to_owned())]);
}

#[test]
fn previous_values_and_progress_are_sent_on_request() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let mut stream = Watch::open(&endpoint);
    stream.create(pb::WatchCreateRequest { prev_kv: true, ..watch("a") });
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let _: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, TIMEOUT).expect("deleted");
    put_surely(&endpoint, "b", "1");
    stream.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let deleted: pb::WatchResponse = stream.0.next();
    let event = &deleted.events[0];
    assert_eq!(event.r#type(), EventType::Delete);
    assert_eq!(event.prev_kv.as_ref().map(|kv| &kv.value[..]), Some(&b"1"[..]));
    let progress: pb::WatchResponse = stream.0.next();
    let revision = progress.header.expect("a header").revision;
    assert_eq!((progress.watch_id, progress.events.len(), revision), (-1, 0, 4));
}

#[test]
fn no_progress_is_reported_before_the_start_of_a_watcher() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let mut stream = Watch::open(&endpoint);
    stream.create(pb::WatchCreateRequest { start_revision: 4, ..watch("a") });
    stream.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    ["2", "3"].iter().for_each(|value| put_surely(&endpoint, "b", value));
    let progress: pb::WatchResponse = stream.0.next();
    assert!(progress.header.expect("a header").revision >= 3, "a client resumes after this revision");
}

//! Large clients of etcd's watches get everything, and a limit refuses only what exceeds it.

use super::client::Client;
use super::client::etcd::{Watch, put, txn, watcher};
use super::host::Host;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::request_op::Request::RequestPut;
use synod_etcd::proto::etcdserverpb::watch_create_request::FilterType;

const KEYS: usize = 40;

/// Writes keys and deletes them in one revision, which is large for this member. Returns that revision.
fn deletion() -> (Client, i64) {
    let client = Client::of(Host::with(1, |config| config.etcd.part_entries = 16));
    let puts = (0..KEYS).map(|number| RequestPut(put(&format!("k{number:02}"), "value")));
    client.send("KV/Txn", &txn(puts)).unwrap();
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted: pb::DeleteRangeResponse = client.call("KV/DeleteRange", &delete).unwrap();
    client.put("k-later", "later").unwrap();
    (client, deleted.header.unwrap().revision)
}

fn watch(client: &Client, start_revision: i64, change: fn(&mut pb::WatchCreateRequest)) -> Watch {
    let mut request =
        pb::WatchCreateRequest { range_end: "l".into(), start_revision, prev_kv: true, ..watcher("k") };
    change(&mut request);
    let watch = client.open_watch();
    watch.create(request);
    watch
}

fn previous_values(response: &pb::WatchResponse) -> usize {
    response.events.iter().filter(|it| it.prev_kv.as_ref().is_some_and(|kv| kv.value == "value")).count()
}

#[test]
fn a_large_revision_arrives_as_one_message_even_if_it_is_compacted_meanwhile() {
    let (client, revision) = deletion();
    let watch = watch(&client, revision, |_| ());
    client.pass(Duration::from_millis(10));
    client.send("KV/Compact", &pb::CompactionRequest { revision: revision + 1, physical: true }).unwrap();
    client.pass(Duration::from_secs(5));

    let response = watch.next();
    assert_eq!((previous_values(&response), response.header.unwrap().revision), (KEYS, revision));
    assert_eq!(watch.next_value(), "later");
}

#[test]
fn only_the_last_fragment_of_a_large_revision_lacks_the_mark() {
    let (client, revision) = deletion();
    let watch = watch(&client, revision, |request| request.fragment = true);
    let mut values = 0;
    while values < KEYS {
        let part = watch.next();
        values += previous_values(&part);
        assert!(part.events.len() < KEYS && part.fragment == (values < KEYS), "{part:?}");
    }
    assert_eq!(watch.next_value(), "later");
}

#[test]
fn a_watcher_passes_a_large_revision_that_it_filters_out() {
    let (client, revision) = deletion();
    let watch = watch(&client, revision, |request| request.filters = vec![FilterType::Nodelete.into()]);
    assert_eq!(watch.next_value(), "later");
}

#[test]
fn a_watcher_without_memory_is_refused_and_the_others_of_its_stream_continue() {
    let client = Client::of(Host::new(1));
    let watch = client.watch("a");
    client.host().environment.has_room_for_watcher = false;
    let refused = watch.create(watcher("b"));
    assert!(refused.canceled && refused.cancel_reason.contains("`memory`"), "{refused:?}");

    client.put("a", "1").unwrap();
    assert_eq!(watch.next_value(), "1");
}

#[test]
fn a_watcher_catches_up_with_room_for_only_one_read_of_the_history() {
    let client = Client::of(Host::new(1));
    client.put("k", "old").unwrap();
    client.host().environment.room_bytes = 5 << 20;
    assert_eq!(watch(&client, 1, |_| ()).next_value(), "old");
}

#[test]
fn watches_that_reach_the_deadline_of_their_client_are_no_failures() {
    const SECOND: Duration = Duration::from_secs(1);
    let client = Client::of(Host::with(1, |config| config.diagnosis_interval = Some(SECOND)));
    for _ in 0..80 {
        let deadline = client.now() + SECOND;
        client.host().caller.deadline = Some(deadline);
        let watch = client.watch("a");
        assert_eq!(watch.0.message::<()>(), Err(synod_etcd::Refusal::DEADLINE_EXCEEDED));
    }
    let host = client.host();
    let services = host.members[0].services();
    assert!(services.health.diagnosis().findings.iter().all(|it| it.code != "requests-failing"));
    assert_eq!(services.etcd.stats.timed_out, 0);
}

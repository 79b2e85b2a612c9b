//! The memory that all causal and eventual keyspaces share.

use super::client::Client;
use super::client::http::Answer;
use super::host::Host;
use std::time::Duration;

/// Room for nine values of [`write`].
const ROOM_BYTES: usize = 100_000;
const SECOND: Duration = Duration::from_secs(1);

fn start(members: usize) -> Client {
    let host = Host::with(members, |config| {
        config.weak.room_bytes = ROOM_BYTES;
        config.weak.segment_bytes = 64 << 10;
    });
    let client = Client::of(host.with_weak_files());
    client.create("c", "causal");
    client.create("e", "eventual");
    client.pass(SECOND);
    client
}

fn write(client: &Client, keyspace: &str, key: &str) -> Answer {
    client.write(keyspace, key, &"v".repeat(10_000))
}

/// Writes new keys to both keyspaces in turn until one is refused, and returns their number.
fn fill(client: &Client, prefix: &str) -> usize {
    let is_written = |i: &usize| write(client, ["c", "e"][i % 2], &format!("{prefix}{i}")).status == 200;
    (0..100).take_while(is_written).count()
}

#[test]
fn a_write_beyond_the_room_of_all_keyspaces_is_refused_until_any_of_them_frees_some() {
    let client = start(1);
    assert_eq!(fill(&client, "k"), 9);

    let refused = write(&client, "c", "new");
    assert_eq!(refused.error(), (507, "keyspace-full"));
    assert!(refused.message().contains("`memory`"), "{refused:?}");
    assert_eq!(write(&client, "c", "k0").status, 200);

    assert_eq!(client.status("DELETE /v1/keyspaces/e/keys/k1", ""), 200);
    assert_eq!(write(&client, "c", "new").status, 200);
}

#[test]
fn only_the_majority_may_fill_the_room() {
    let client = start(3);
    client.host().link_weak(0, 1);
    client.pass(SECOND);
    assert_eq!([fill(&client.at(0), "a"), fill(&client.at(2), "b")], [9, 3]);

    client.host().link_weak(0, 2);
    client.pass(SECOND);
    assert!(client.at(0).read("c", "b0").is_string() && client.at(2).read("c", "a0").is_string());
}

#[test]
fn a_new_keyspace_takes_its_buffers_from_the_others() {
    let client = start(2);
    let buffered_bytes = || {
        let host = client.host();
        let replicas = host.members[client.member].services().weak.host().replicas();
        replicas.map(|replica| replica.stats().buffered_bytes as usize).sum::<usize>()
    };
    let overwrite = |keyspace: &str| (0..30).for_each(|_| _ = client.write(keyspace, "k", "v"));
    overwrite("c");
    overwrite("e");
    for name in ["f", "g", "h", "i"] {
        client.create(name, "causal");
        overwrite(name);
        assert!((ROOM_BYTES / 8..=ROOM_BYTES / 4).contains(&buffered_bytes()), "{}", buffered_bytes());
    }
}

//! Request ids, and commands that must not reach the log.

use crate::common::{Cluster, count, execute, say, until};
use serde::{Deserialize, Serialize};
use synod_embed::{Index, Protocol, RESPONSE_BYTES_REMEMBERED_MAX, RequestError, StateMachine};

on_every_protocol! {
    a_retry_gets_the_first_response_at_any_member_after_snapshots_and_restarts;
}

fn a_retry_gets_the_first_response_at_any_member_after_snapshots_and_restarts(protocol: Protocol) {
    let mut cluster = Cluster::start(protocol, 3);
    cluster.leader();
    cluster.down(2);
    let id = until("there is an id", || cluster.handle(0).request_id().wait().ok());
    let retry = |cluster: &Cluster, i: usize| {
        until("it is answered", || cluster.handle(i).propose_once(id, &"word".to_owned()).wait().ok())
    };
    let first = retry(&cluster, 0);
    assert_eq!((first.0, say(&cluster.handle(0), "word")), (1, 2));
    assert_eq!(retry(&cluster, 1), first);

    cluster.truncate_logs(0);
    cluster.up(2);
    assert_eq!(retry(&cluster, 2), first);
    assert!(cluster.log().contains("fetched the state from"), "{}", cluster.log());

    (0..3).for_each(|i| cluster.down(i));
    (0..3).for_each(|i| cluster.up(i));
    for i in 0..3 {
        assert_eq!((retry(&cluster, i), count(&cluster.handle(i), "word")), (first, 2));
    }
}

/// Counts its commands, and responds with a text of the requested length.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Filler(u64);

/// A length. Its encoding of 0 is faulty.
#[derive(Debug, Serialize, Deserialize)]
struct Length {
    #[serde(skip_serializing_if = "is_zero")]
    length: u64,
}

fn is_zero(length: &u64) -> bool {
    *length == 0
}

impl StateMachine for Filler {
    type Command = Length;
    type Response = String;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: Index, Length { length }: Length) -> String {
        self.0 += 1;
        "x".repeat(length as usize)
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

#[test]
fn a_command_whose_response_was_dropped_is_not_applied_again() {
    let cluster = Cluster::<Filler>::with(1, |_| {});
    let handle = cluster.handle(cluster.leader());
    let id = handle.request_id().wait().expect("an id");
    assert_eq!(handle.propose_once(id, &Length { length: 1 }).wait().as_deref(), Ok("x"));
    execute(&handle, &Length { length: RESPONSE_BYTES_REMEMBERED_MAX as u64 });
    let error = handle.propose_once(id, &Length { length: 1 }).wait().expect_err("it is forgotten");
    assert!(matches!(error, RequestError::ResponseEncoding(_)) && !error.is_surely_not_done(), "{error}");
    assert_eq!(execute(&handle, &Length { length: 2 }), "xx");
    assert_eq!(handle.read(()).wait(), Ok(3));
}

#[test]
fn a_command_that_cannot_be_decoded_does_not_reach_the_log() {
    let cluster = Cluster::<Filler>::with(1, |_| {});
    let handle = cluster.handle(cluster.leader());
    assert!(matches!(handle.propose(&Length { length: 0 }).wait(), Err(RequestError::CommandEncoding(_))));
    assert_eq!(execute(&handle, &Length { length: 1 }), "x");
}

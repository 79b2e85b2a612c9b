//! Each operation of etcd's locks has its own checks, and a candidate that gives up leaves no key.

use super::*;
use crate::tests::client::Call;
use std::time::Duration;
use synod_protocols::Time;

fn begin_lock(client: &Client, lease: i64) -> Call {
    client.begin_call("v3lockpb.Lock/Lock", &lock::LockRequest { name: "l".into(), lease })
}

/// Returns the number of keys in the queue of the lock, once all members are idle.
fn queue_length(root: &Client) -> i64 {
    root.pass(Duration::from_secs(2));
    root.call::<pb::RangeResponse>("KV/Range", &range("l/", "l0")).expect("root may read").count
}

#[test]
fn a_candidate_that_may_not_read_the_queue_is_denied_and_leaves_it() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "l/", Write)]);
    assert_eq!(begin_lock(&ann, 0).message::<()>(), Err(Refusal::PERMISSION_DENIED));
    assert_eq!(queue_length(&root), 0);
}

#[test]
fn a_candidate_at_a_member_that_missed_its_permission_gets_the_lock() {
    let root = Client::root(Host::new(3));
    let ann = root.add_user("ann").at_next();
    let lease = ann.grant(600);
    ann.isolate();
    root.permit("ann", &[keys("", "l/", Readwrite)]);
    let candidate = begin_lock(&ann, lease);
    ann.heal();
    assert_eq!(candidate.message(), Ok(()));
}

#[test]
fn a_candidate_that_is_cancelled_during_its_first_write_leaves_the_queue() {
    let root = Client::root(Host::new(3));
    let follower = root.at_next();
    let lease = follower.grant(600);
    let revision =
        || root.call::<pb::RangeResponse>("KV/Range", &range("a", "")).unwrap().header.unwrap().revision;
    let before = revision();

    follower.isolate();
    drop(begin_lock(&follower, lease));
    follower.pass(Duration::ZERO);
    follower.heal();
    root.until("the key was created and deleted", || revision() == before + 2);
    assert_eq!(queue_length(&root), 0);
}

#[test]
fn a_cancelled_candidate_leaves_the_queue_after_a_change_of_the_users() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "l/", Readwrite)]);
    assert_eq!(begin_lock(&root, 0).message(), Ok(()));
    let candidate = begin_lock(&ann, 0);
    root.add_user("bob");
    assert!(candidate.is_silent());
    assert_eq!(queue_length(&root), 2);

    drop(candidate);
    assert_eq!(queue_length(&root), 1);
}

#[test]
fn a_revoked_candidate_deletes_nothing_and_its_call_ends() {
    let root = single();
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "l/", Readwrite)]);
    assert_eq!(begin_lock(&root, 0).message(), Ok(()));
    let candidate = begin_lock(&ann, 0);
    assert!(candidate.is_silent());

    root.permit("ann", &[]);
    assert_eq!(candidate.message::<()>(), Err(Refusal::PERMISSION_DENIED));
    assert_eq!(queue_length(&root), 2);
    root.pass(Duration::ZERO);
    assert_ne!(root.host().members[0].deadline(), Some(Time::ZERO), "the call is still polled");
}

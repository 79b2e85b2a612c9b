//! Small requests that share a call keep their own permissions and results.

use super::client::Client;
use super::client::etcd::{put, range};
use super::client::users::keys;
use super::host::Host;
use crate::member::etcd::{Outcome, Response};
use synod_auth::PermissionType::Readwrite;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::{Refusal, service};

/// The outcome of a request that needs a call of its own.
const ALONE: &str = "alone";

/// Returns the revision of each put, and the value of each read.
fn describe(outcomes: Vec<Outcome>) -> Vec<String> {
    let describe = |outcome| match outcome {
        Outcome::Alone(..) => ALONE.to_owned(),
        Outcome::Ended(Ok(Response::Message(service::Response::Command(mut put), _))) => {
            put.header_mut().revision.to_string()
        }
        Outcome::Ended(Ok(Response::Message(service::Response::Range(range), _))) => {
            range.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value)).collect()
        }
        Outcome::Ended(Ok(Response::Refused(refusal))) => refusal.to_string(),
        Outcome::Ended(Ok(other)) => panic!("{other:?}"),
        Outcome::Ended(Err(rejection)) => Refusal::from(rejection).to_string(),
    };
    outcomes.into_iter().map(describe).collect()
}

fn read(client: &Client, keys: &[&str]) -> Vec<String> {
    describe(client.begin_batch("KV/Range", &Vec::from_iter(keys.iter().map(|key| range(key, ""))))())
}

#[test]
fn each_write_has_its_own_revision_and_a_refused_one_does_not_affect_the_others() {
    let client = Client::of(Host::new(3)).at_next();
    let puts = [put("a", "1"), pb::PutRequest { lease: 7, ..put("b", "2") }, put("a", "3"), put("c", "4")];

    let outcomes = describe(client.begin_batch("KV/Put", &puts)());
    assert_eq!(outcomes, ["2", &Refusal::LEASE_NOT_FOUND.to_string(), "3", "4"]);
    assert_eq!(read(&client, &["a", "b", "c"]), ["3", "", "4"]);
}

#[test]
fn a_batch_neither_reads_nor_writes_a_key_without_permission() {
    let root = Client::root(Host::new(3));
    let ann = root.add_user("ann");
    root.permit("ann", &[keys("", "ann/", Readwrite)]);
    root.put("secret", "1").unwrap();

    let puts = [put("secret", "2"), put("ann/a", "3")];
    assert_eq!(describe(ann.begin_batch("KV/Put", &puts)()), [ALONE, "3"]);
    assert_eq!(read(&ann, &["secret", "ann/a"]), [ALONE, "3"]);
    assert_eq!(read(&root, &["secret"]), ["1"]);
    assert_eq!(read(&root.nobody(), &["secret", "ann/a"]), [(); 2].map(|()| Refusal::USER_EMPTY.to_string()));
}

#[test]
fn reads_at_a_lagging_member_see_the_latest_write_and_the_latest_permissions() {
    let root = Client::root(Host::new(3));
    root.add_user("ann");
    root.permit("ann", &[keys("", "a", Readwrite), keys("", "b", Readwrite)]);
    let ann = root.log_in("ann").at_next();
    ann.put("a", "old").unwrap();
    ann.isolate();
    root.permit("ann", &[keys("", "a", Readwrite)]);
    root.put("a", "new").unwrap();
    root.put("b", "secret").unwrap();

    let gets = [range("a", ""), range("b", "")];
    let outcomes = ann.begin_batch("KV/Range", &gets);
    ann.heal();
    assert_eq!(describe(outcomes()), ["new", ALONE]);
}

#[test]
fn writes_that_a_lagging_member_has_permitted_are_not_applied_after_a_revocation() {
    let root = Client::root(Host::new(3));
    root.add_user("ann");
    root.permit("ann", &[keys("", "a", Readwrite)]);
    let ann = root.log_in("ann").at_next();
    ann.put("a", "old").unwrap();
    ann.isolate();
    root.permit("ann", &[]);

    let puts = [put("a", "1"), put("a", "2")];
    let outcomes = ann.begin_batch("KV/Put", &puts);
    ann.heal();
    assert_eq!(describe(outcomes()), [ALONE; 2]);
    assert_eq!(read(&root, &["a"]), ["old"]);
}

#[test]
fn a_read_of_a_large_value_or_without_memory_needs_its_own_call() {
    let client = Client::of(Host::new(1));
    let medium = "m".repeat(1_000);
    for (key, value) in [("small", "s"), ("medium", &medium), ("large", &"l".repeat(100_000))] {
        client.put(key, value).unwrap();
    }

    assert_eq!(read(&client, &["large", "medium", "small"]), [ALONE, &medium, "s"]);
    client.host().environment.room_bytes = 500;
    assert_eq!(read(&client, &["medium", "small"]), [ALONE, "s"]);
}

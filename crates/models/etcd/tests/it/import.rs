//! Histories that are imported from another store.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::{Random, each_seed, range};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Command, KEY_BYTES_MAX, Limits, Revision, Store, validate};
use synod_replica::map::MemoryMap;

type Keys = BTreeMap<Bytes, KeyValue>;

fn keys(store: &Store<MemoryMap>) -> Keys {
    let all = store.range(&range("\0", "\0")).unwrap();
    all.kvs.into_iter().map(|pair| (pair.key.clone(), pair)).collect()
}

/// Imports the changes of the last revision.
fn import(store: &mut Store<MemoryMap>, revision: Revision, before: &Keys, now: &Keys) {
    let mut sub = 0;
    for key in before.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
        match now.get(key) {
            Some(pair) if pair.mod_revision == revision.0 => store.import_put(revision, sub, pair).unwrap(),
            Some(_) => continue,
            None => store.import_deletion(revision, sub, key).unwrap(),
        }
        sub += 1;
    }
    if sub == 0 {
        // A transaction has created a key and deleted it.
        store.import_deletion(revision, sub, &"gone".into()).unwrap();
    }
}

#[test]
fn an_imported_history_answers_like_the_original() {
    each_seed(60, |seed| {
        let mut random = Random(seed);
        let mut original = Store::open(MemoryMap::new()).unwrap();
        let mut copy = Store::open(MemoryMap::new()).unwrap();
        let mut before = Keys::new();
        for _ in 0..150 {
            let command = random.command(original.revision().0);
            if validate(&command, &Limits::default()).is_ok() {
                let revision = original.revision();
                let _ = original.apply(&command);
                if original.revision() > revision {
                    let now = keys(&original);
                    import(&mut copy, original.revision(), &before, &now);
                    before = now;
                }
            }
            if random.one_in(10) {
                copy.commit().unwrap();
            }
        }
        let compacted = original.compacted_revision();
        copy.finish_import((compacted.0 >= 0).then_some(compacted)).unwrap();
        assert_eq!(copy.revision(), original.revision());
        assert_eq!(copy.compacted_revision(), compacted);
        assert_eq!(copy.key_count(), original.key_count());
        for _ in 0..200 {
            let range = random.range(original.revision().0);
            assert_eq!(copy.range(&range), original.range(&range), "{range:?}");
            let command = random.command(original.revision().0);
            if random.one_in(5) && validate(&command, &Limits::default()).is_ok() {
                assert_eq!(copy.apply(&command), original.apply(&command), "{command:?}");
                copy.commit().unwrap();
            }
        }
    });
}

#[test]
fn imported_keys_belong_to_their_last_lease() {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    store.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })).unwrap();
    for (revision, key, lease) in [(2, "a", 7), (3, "b", 7), (4, "c", 7), (5, "b", 0)] {
        let key = Bytes::from(key);
        let version = 1;
        let put = KeyValue {
            key,
            create_revision: 2,
            mod_revision: revision,
            version,
            lease,
            ..KeyValue::default()
        };
        store.import_put(Revision(revision), 0, &put).unwrap();
    }
    store.import_deletion(Revision(6), 0, &"c".into()).unwrap();
    assert_eq!(store.lease_keys(7).unwrap(), [Bytes::from("a")]);
    store.apply(&Command::LeaseRevoke(LeaseRevokeRequest { id: 7 })).unwrap();
    assert_eq!((store.key_count(), store.revision()), (1, Revision(7)));
}

#[test]
fn the_revision_of_a_compaction_counts_if_no_change_is_left() {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    store.finish_import(Some(Revision(9))).unwrap();
    assert_eq!((store.revision(), store.compacted_revision()), (Revision(9), Revision(9)));
}

#[test]
fn contradictory_and_oversized_keys_are_refused() {
    let intact =
        KeyValue { key: "k".into(), create_revision: 2, mod_revision: 3, version: 2, ..KeyValue::default() };
    let wrong = [
        KeyValue { mod_revision: 4, ..intact.clone() },
        KeyValue { create_revision: 4, ..intact.clone() },
        KeyValue { create_revision: -1, ..intact.clone() },
        KeyValue { version: 0, ..intact.clone() },
        KeyValue { key: vec![b'k'; KEY_BYTES_MAX + 1].into(), ..intact.clone() },
        KeyValue { key: Bytes::new(), ..intact.clone() },
    ];
    let mut store = Store::open(MemoryMap::new()).unwrap();
    for pair in wrong {
        let error = store.import_put(Revision(3), 0, &pair).expect_err("it is wrong");
        assert!(error.refusal().is_some(), "{error:?}");
    }
    assert_eq!(store.key_count(), 0);
    store.import_put(Revision(3), 0, &intact).unwrap();
    assert_eq!(keys(&store)["k".as_bytes()], intact);
}

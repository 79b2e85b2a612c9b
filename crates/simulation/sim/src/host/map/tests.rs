use super::*;
use crate::script::StateFault;
use synod_engine::Scale;

fn small_map(seed: u64) -> SimMap {
    let options = StateOptions { cache_bytes: 0, scale: Scale { halvings: 15 }, ..StateOptions::default() };
    let map = SimMap::with_options(options, Rng::new(seed));
    map.open().expect("opens");
    map
}

fn put(map: &mut SimMap, key: impl Into<Bytes>, value: &'static str) {
    let mut batch = WriteBatch::default();
    batch.put(key.into(), Bytes::from(value));
    map.commit(batch).expect("nothing is damaged");
}

#[test]
fn the_digest_depends_only_on_the_present_pairs() {
    let mut one = small_map(1);
    let mut other = small_map(2);
    put(&mut one, "a", "1");
    put(&mut one, "y", "2");
    put(&mut other, "y", "3");
    put(&mut other, "y", "2");
    assert_ne!(one.digest(), other.digest());
    put(&mut other, "a", "1");
    assert_eq!(one.digest(), other.digest());
}

#[test]
fn a_crash_keeps_the_persisted_commits_and_may_lose_later_ones() {
    let survivors = (0..50).map(|seed| {
        let mut map = small_map(seed);
        put(&mut map, "a", "1");
        map.persist(Ticket(1)).expect("nothing is damaged");
        put(&mut map, "b", "2");
        map.crash(&mut Rng::new(seed), 50);
        map.open().expect("opens");
        assert_eq!(map.get(b"a").expect("reads"), Some("1".into()), "seed {seed}");
        let has_survived = map.get(b"b").expect("reads").is_some();
        assert_eq!(map.take_mismatch(), None, "seed {seed}");
        has_survived
    });
    assert!((1..50).contains(&survivors.filter(|has_survived| *has_survived).count()));
}

#[test]
fn a_pair_that_the_model_lacks_is_a_mismatch() {
    let map = small_map(1);
    let mut batch = WriteBatch::default();
    batch.put("a".into(), "1".into());
    map.engine().commit(batch).expect("commits");
    map.scan(b"", None, &mut |_, _| ControlFlow::Continue(())).expect("scans");
    assert!(map.take_mismatch().is_some());
}

#[test]
fn damage_is_common_only_if_no_copy_can_read_a_range() {
    let damaged = |seed| {
        let mut map = small_map(1);
        (0..300).for_each(|number| put(&mut map, format!("k{number:03}"), "a value of some length"));
        map.persist(Ticket(1)).expect("nothing is damaged");
        assert!(map.inject(StateFault::Damage, 0, &mut Rng::new(seed)));
        // A checker notices the quarantine.
        map.set_observed(true);
        map.on_quarantined();
        map.set_observed(false);
        map
    };
    let common = |one, other| SimMap::have_common_damage(&[&damaged(one), &damaged(other)]);
    assert!((1..10).any(|seed| common(seed, seed)));
    assert!((1..10).any(|seed| common(seed, seed) && common(seed + 1, seed + 1) && !common(seed, seed + 1)));
}

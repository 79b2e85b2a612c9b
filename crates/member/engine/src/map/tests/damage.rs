//! Damage to the files, compared with a model.

use super::*;
use crate::verify;
use synod_replica::StagingStep;

const KEYS: u64 = 150;
const SECTOR_BYTES: usize = 512;

type Model = BTreeMap<Bytes, Bytes>;
type Contents = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, Debug)]
enum Fault {
    FlippedBit,
    Missing,
    Truncated,
    Extended,
    Zeroed,
    MisplacedSector,
    Swapped,
    /// The file of another member, with the same name and the same layout.
    Foreign,
    /// An earlier file of the same kind.
    Stale,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Table,
    Values,
    OneRoot,
    BothRoots,
}

/// A state with a level, unmerged runs, and value files with removed values.
struct Fixture {
    model: Model,
    files: Contents,
    /// The files after the first flush.
    earlier: Contents,
}

#[test]
fn every_fault_in_every_kind_of_file_is_detected_and_repaired() {
    use Fault::*;
    let faults = [FlippedBit, Missing, Truncated, Extended, Zeroed, MisplacedSector, Swapped, Foreign, Stale];
    let number = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().expect("a number"));
    for seed in (number("SYNOD_SEED")..).take(number("SYNOD_SEEDS") as usize) {
        let fixtures = [1, 2].map(|member| Fixture::new(seed, member));
        let mut rng = Rng::new(seed);
        for target in [Target::Table, Target::Values, Target::OneRoot, Target::BothRoots] {
            for (fault, is_running) in faults.into_iter().flat_map(|fault| [(fault, false), (fault, true)]) {
                println!(
                    "{fault:?} {target:?}, running: {is_running}. Replay: SYNOD_SEED={seed} cargo test -p \
                     synod-engine every_fault"
                );
                run(&fixtures, fault, target, is_running, &mut rng);
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_any_byte_is_detected() {
    let directory = Dir::default();
    let path = &directory;
    store(&mut open(path), &[("c0001", Some("small")), ("w0001", Some("large"))]);
    let model = Model::from([("c0001".into(), "small".into()), ("w0001".into(), "large".into())]);
    for (name, intact) in path.contents() {
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            path.alter(&name, Some(bytes));
            assert_eq!(problems(path).len(), 1, "byte {at} of {name:?}");
            // A start would replace the root.
            if name.contains('.') {
                compare(&open(path), &model);
            }
            path.alter(&name, Some(intact.clone()));
        }
    }
}

#[test]
fn only_the_keys_of_a_damaged_block_are_unreadable() {
    let directory = Dir::default();
    let model: Model = (0..KEYS).map(|number| (key('c', number), vec![7; 1024].into())).collect();
    let mut map = open(&directory);
    install(&mut map, &model);
    flip_in_first_table(&directory, 50_000);
    let lost: Vec<u64> = (0..KEYS).filter(|number| map.get(&key('c', *number)).is_err()).collect();
    assert_eq!(lost.len(), 4);
    let (before, result) = scan(&map, b"");
    assert_eq!((before.len() as u64, result.is_err()), (lost[0], true));
    assert_eq!(keys(&map, &format!("c{:04}", lost[3] + 1), None, 999).len() as u64, KEYS - lost[3] - 1);
}

#[test]
fn a_scan_visits_the_pairs_of_other_runs_up_to_a_missing_table() {
    let directory = Dir::default();
    let path = &directory;
    store(&mut open(path), &[("a", Some("1")), ("m", Some("old")), ("z", Some("2"))]);
    store(&mut open(path), &[("m", Some("new"))]);
    path.alter(&files(path, ".table")[1], None);
    let map = open(path);
    let (before, result) = scan(&map, b"");
    assert_eq!((before, result.is_err()), (vec![("a".into(), "1".into())], true));
    assert_eq!([keys(&map, "a", Some("m"), 9), keys(&map, "n", None, 9)], [["a"], ["z"]]);
}

#[test]
fn a_stale_root_is_detected_although_all_its_files_exist() {
    let directory = Dir::default();
    let path = &directory;
    store(&mut open(path), &[("a", Some("old"))]);
    let stale = path.contents();
    store(&mut open(path), &[("a", Some("new"))]);
    restore(path, &stale);
    assert!(open(path).get(b"a").expect_err("damaged").to_string().contains("it is older than"));
    assert_eq!(files(path, ".table").len(), 2);
}

#[test]
fn a_crash_between_the_copies_of_the_root_is_no_damage() {
    for replaced in root::COPIES {
        let directory = Dir::default();
        let path = &directory;
        store(&mut open(path), &[("a", Some("old"))]);
        let mut old = path.contents();
        store(&mut open(path), &[("a", Some("new"))]);
        path.alter(&files(path, "stamp")[0], None);
        old.remove(replaced);
        restore(path, &old);
        assert_eq!(problems(path), [""; 0]);
        assert_eq!(open(path).get(b"a").expect("reads"), Some("new".into()));
    }
}

#[test]
fn a_merge_does_not_copy_damage() {
    let directory = Dir::default();
    let mut map = open(&directory);
    scrub(&mut map);
    store(&mut map, &[("a", Some("1"))]);
    flip_in_first_table(&directory, 5);
    (0..2 * RUNS_MAX).for_each(|_| store(&mut map, &[("b", Some("2"))]));
    assert!(map.is_damaged() && map.get(b"a").is_err());
    assert_eq!(map.merges().completed, 0);
}

#[test]
fn a_deleted_state_takes_commits_until_its_buffer_is_full_and_can_be_replaced() {
    let directory = Dir::default();
    let path = directory;
    let mut map = open(&path);
    scrub(&mut map);
    path.wipe();
    let mut writes = WriteBatch::default();
    writes.put("k".into(), vec![0; 100_000].into());
    let error = (0..99).find_map(|_| map.commit(writes.clone()).err()).expect("the buffer is full");
    assert!(error.is_damage() && map.is_damaged() && map.room_bytes() == 0);
    map.check().expect("damage does not stop the member");
    install(&mut map, &Model::new());
    store(&mut map, &[("a", Some("1"))]);
    drop(map);
    assert_eq!(keys(&open(&path), "", None, 9), ["a"]);
}

#[test]
fn a_repair_whose_root_cannot_be_written_leaves_no_files() {
    let directory = Dir::default();
    let mut map = open_without_root(&directory);
    for _ in 0..3 {
        stage_one_pair(&mut map);
        directory.set_faults(SimFaults { is_full: true, ..SimFaults::default() });
        map.install(WriteBatch::default()).expect_err("the draft cannot be written");
        directory.set_faults(SimFaults::default());
    }
    until(&mut map, "only the old table is left", |_| files(&directory, ".table").len() == 1);
}

#[test]
fn a_start_removes_the_files_of_an_interrupted_repair_and_keeps_the_old_ones() {
    let directory = Dir::default();
    let path = &directory;
    let mut map = open_without_root(&directory);
    let old = files(path, ".table");
    for _ in 0..3 {
        stage_one_pair(&mut map);
        let killed = path.contents();
        drop(map);
        restore(path, &killed);
        map = open(path);
        until(&mut map, "only the old table is left", |_| files(path, ".table") == old);
    }
    install(&mut map, &Model::from([("b".into(), "2".into())]));
    assert!(files(path, "repair").is_empty() && problems(path).is_empty());
}

#[test]
fn a_staged_state_without_one_of_its_files_is_not_installed() {
    let directory = Dir::default();
    let mut map = open(&directory);
    map.stage(true, vec![("a".into(), "1".into())]).expect("stages");
    until(&mut map, "it is stored", |map| map.poll_staging(StagingStep::Install).expect("polls"));
    directory.alter(&files(&directory, ".table")[0], None);
    assert!(map.install(WriteBatch::default()).is_err() && map.is_damaged());
    install(&mut map, &Model::from([("b".into(), "2".into())]));
    assert_eq!((map.damage(), keys(&map, "", None, 9)), (None, vec!["b".into()]));
}

#[test]
fn scrubbing_keeps_its_rate_and_repeats() {
    let directory = Dir::default();
    install(&mut open(&directory), &Model::from([("w".into(), vec![1; 500_000].into())]));
    let options = StateOptions {
        scrub_bytes_per_second: 2_000_000,
        scrub_interval: Duration::ZERO,
        ..Default::default()
    };
    let (mut map, _) = open_with(&directory, options);
    until(&mut map, "two passes are complete", |map| map.scrub_status().passes >= 2);
    assert!(map.tree().now() >= Duration::from_millis(500) && map.scrub_status().bytes_total > 1_000_000);
    assert_eq!(map.damage(), None);
}

fn run(fixtures: &[Fixture; 2], fault: Fault, target: Target, is_running: bool, rng: &mut Rng) {
    let directory = Dir::default();
    let path = &directory;
    let model = &fixtures[0].model;
    restore(path, &fixtures[0].files);
    let mut running = is_running.then(|| open(path));
    running.iter_mut().for_each(scrub);
    let mut victims = match target {
        Target::Table => files(path, ".table"),
        Target::Values => files(path, ".values").split_off(1),
        Target::OneRoot | Target::BothRoots => files(path, "root"),
    };
    if target != Target::BothRoots {
        victims = vec![victims.remove(rng.below(victims.len() as u64) as usize)];
    }
    victims.iter().for_each(|victim| inject(fault, path, victim, fixtures, rng));
    let damaged = path.contents();
    let found = problems(path).concat();
    assert!(victims.iter().all(|victim| found.contains(victim)), "{found}");

    let mut map = running.unwrap_or_else(|| open(path));
    compare(&map, model);
    scrub(&mut map);
    let has_root = target == Target::OneRoot || (target == Target::BothRoots && is_running);
    if has_root && !matches!(fault, Fault::Swapped) {
        assert_eq!((map.damage(), map.healed_roots()), (None, victims.len() as u64));
        return assert_eq!(problems(path), [""; 0]);
    }
    assert!(map.damage().expect("it is detected").contains("state/"));
    store(&mut map, &[("a", Some("only in memory"))]);
    assert!(path.contents() == damaged, "files have changed");

    let view = map.view();
    path.alter("unknown", Some(Vec::new()));
    install(&mut map, model);
    let _ = view.scan(b"", None, &mut |_, _| ControlFlow::Continue(()));
    compare(&map, model);
    assert_eq!(map.damage(), None);
    drop((view, map));
    assert_eq!(problems(path), [""; 0]);
    assert_eq!(files(path, "").len(), 5, "two roots, a stamp, a table and a value file");
}

fn inject(fault: Fault, dir: &Dir, name: &str, [own, other]: &[Fixture; 2], rng: &mut Rng) {
    let contents = dir.contents();
    let mut bytes = contents[name].clone();
    let kind_of = |name: &str| name.split_once('.').map(|(_, kind)| kind.to_owned());
    let at = rng.below(bytes.len() as u64) as usize;
    match fault {
        Fault::Missing => return dir.alter(name, None),
        Fault::FlippedBit => bytes[at] ^= 1 << rng.below(8),
        Fault::Truncated => bytes.truncate(at),
        Fault::Extended => bytes.extend_from_within(at..),
        Fault::Zeroed => bytes.fill(0),
        Fault::MisplacedSector => {
            let len = SECTOR_BYTES.min(bytes.len() / 2);
            let to = at.clamp(len, bytes.len() - len);
            bytes.copy_within(..len, to);
        }
        Fault::Swapped => {
            let is_intact = |file: &String| own.files.get(file) == contents.get(file);
            let mut others =
                files(dir, &kind_of(name).unwrap_or("table".into())).into_iter().filter(|file| file != name);
            let partner = others.find(is_intact).expect("another file");
            dir.alter(&partner, Some(mem::replace(&mut bytes, contents[&partner].clone())));
        }
        Fault::Foreign => bytes.clone_from(&other.files[name]),
        Fault::Stale => {
            let earlier = own.earlier.iter().find(|(file, _)| kind_of(file) == kind_of(name));
            bytes.clone_from(earlier.expect("a file of this kind").1);
        }
    }
    dir.alter(name, Some(bytes));
}

/// Checks that each read is either correct or fails with recorded damage.
fn compare(map: &FileMap, model: &Model) {
    let check = |error: StateError| assert!(error.is_damage() && map.is_damaged(), "{error}");
    for key in (0..4 * KEYS).flat_map(|number| [key('c', number), key('w', number)]) {
        map.get(&key).map_or_else(check, |value| assert_eq!(value.as_ref(), model.get(&key), "{key:?}"));
    }
    for from in model.keys().step_by(KEYS as usize).chain([&Bytes::new()]) {
        let (found, result) = scan(map, from);
        let expected: Vec<_> = model.clone().split_off(from).into_iter().collect();
        assert!(expected.starts_with(&found), "a scan from {from:?} has wrong pairs");
        result.map_or_else(check, |()| assert_eq!(found.len(), expected.len()));
    }
}

impl Fixture {
    /// The states of all members have the same keys and lengths, and different values.
    fn new(seed: u64, member: u8) -> Fixture {
        let directory = Dir::default();
        let mut model = Model::new();
        let mut earlier = Contents::new();
        let mut rng = Rng::new(seed);
        for round in 0..4 {
            let mut map = open(&directory);
            let mut writes = WriteBatch::default();
            for number in round * KEYS..(round + 1) * KEYS {
                let value = Bytes::from(format!("{member}.{number} ").repeat(rng.below(40) as usize));
                writes.set(key('c', rng.below(2 * KEYS)), rng.chance(3, 4).then(|| value.clone()));
                writes.put(key('w', number), value);
                if rng.chance(1, 20) {
                    writes.remove(key('w', rng.below(number + 1)));
                }
            }
            for (key, value) in writes.clone().into_writes() {
                model.remove(&key);
                model.extend(value.map(|value| (key, value)));
            }
            map.commit(writes).expect("commits");
            map.store_all().expect("stores");
            match round {
                0 => earlier = directory.contents(),
                1 => merge_all(&map),
                _ => {}
            }
        }
        Fixture { model, files: directory.contents(), earlier }
    }
}

fn open(path: &Dir) -> FileMap {
    let options = StateOptions { cache_bytes: 1 << 20, buffer_bytes: 1 << 20, ..StateOptions::default() };
    open_with(path, options).0
}

/// Opens a state with one table, which has lost both copies of its root.
fn open_without_root(path: &Dir) -> FileMap {
    store(&mut open(path), &[("a", Some("1"))]);
    files(path, "root-").iter().for_each(|root| path.alter(root, None));
    open(path)
}

fn stage_one_pair(map: &mut FileMap) {
    map.stage(true, vec![("b".into(), "2".into())]).expect("stages");
    until(map, "it is stored", |map| map.poll_staging(StagingStep::Install).expect("polls"));
}

fn key(prefix: char, number: u64) -> Bytes {
    format!("{prefix}{number:04}").into()
}

fn scan(map: &FileMap, from: &[u8]) -> (Vec<(Bytes, Bytes)>, Result<(), StateError>) {
    let mut pairs = Vec::new();
    let result = map.scan(from, None, &mut |key, value| {
        pairs.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    });
    (pairs, result)
}

fn scrub(map: &mut FileMap) {
    let passes = map.scrub_now();
    until(map, "the pass is complete", |map| map.scrub_status().passes >= passes);
}

fn install(map: &mut FileMap, model: &Model) {
    map.stage(true, model.clone().into_iter().collect()).expect("stages");
    until(map, "it is stored", |map| map.poll_staging(StagingStep::Install).expect("polls"));
    map.install(WriteBatch::default()).expect("installs");
}

fn problems(dir: &Dir) -> Vec<String> {
    verify(&**dir, &mut |done, total| assert!(done <= total)).expect("verifies").problems
}

fn flip_in_first_table(dir: &Dir, at: usize) {
    let name = files(dir, ".table").remove(0);
    let mut bytes = dir.contents()[&name].clone();
    bytes[at] ^= 1;
    dir.alter(&name, Some(bytes));
}

fn restore(dir: &Dir, contents: &Contents) {
    contents.iter().for_each(|(name, bytes)| dir.alter(name, Some(bytes.clone())));
}

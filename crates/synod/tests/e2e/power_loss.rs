//! Power loss of a whole cluster, with the real files of its members.
//!
//! A killed process loses nothing that it has written, so crash tests cannot find a missing sync. And the
//! simulator has neither files nor the state engine. This test follows ALICE (Pillai et al., OSDI 2014):
//!
//! 1. Three members run under `strace` while clients write, to the etcd store and to a causal keyspace.
//! 2. The trace is replayed in a [model](Files) of the file system, until just before the end of a sync.
//! 3. The model loses power. Members start on the files that are left.
//! 4. Each must report no damage, and have all writes that were acknowledged by then.
//!
//! The next round continues from such a point, after a power loss or after all processes were killed. Killed
//! processes leave writes that look durable and are not. One member misses some rounds, and needs a snapshot.

mod cluster;

use cluster::{Acknowledged, Cluster, MEMBERS};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use synod_power_loss::{Event, Files, STRACE_OPTIONS, parse};
use synod_protocols::Rng;

/// `SYNOD_SEED=<first> SYNOD_SEEDS=<count>` selects longer runs. A seed does not determine the order of the
/// members' threads, so a failed run keeps its files.
#[test]
fn members_keep_acknowledged_writes_after_a_power_loss() {
    synod_testkit::require("strace");
    let probe = Command::new("strace").args(STRACE_OPTIONS).arg("true").output().expect("strace starts");
    assert!(probe.status.success(), "strace cannot trace: {}", String::from_utf8_lossy(&probe.stderr));

    let setting = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let first = setting("SYNOD_SEED").unwrap_or(0);
    let seeds = setting("SYNOD_SEEDS");
    let (rounds, losses) = if seeds.is_some() { (8, 6) } else { (3, 2) };
    for seed in first..first + seeds.unwrap_or(1) {
        eprintln!("replay: SYNOD_SEED={seed} SYNOD_SEEDS=1 cargo test --workspace --test e2e power_loss");
        run(seed, rounds, losses);
    }
}

/// Runs a cluster for some rounds, and checks `losses` power losses in each.
fn run(seed: u64, rounds: usize, losses: usize) {
    let protocols = synod_server::PROTOCOLS;
    let cluster = Cluster::new(protocols[seed as usize % protocols.len()]);
    let mut rng = Rng::new(seed);
    let mut files = Files::new(&cluster.root(), &std::env::current_dir().expect("a working directory"));
    let mut known = Vec::new();
    for round in 0..rounds {
        eprintln!("round {round}");
        // All members must be there until the cluster is bootstrapped.
        let absent = (round % 3 == 1 && !known.is_empty()).then(|| rng.below(MEMBERS as u64) as usize);
        files.write_to(&cluster.root()).expect("written");
        let mut running = cluster.start(absent, true);
        let mut acknowledged = running.check(&known);
        let ready_at = running.trace_len();
        acknowledged.extend(running.write(&mut rng));
        let calls = parse(running.stop().as_bytes(), &cluster.root()).expect("a valid trace");
        let at = |count: usize| {
            let mut files = files.clone();
            calls[..count].iter().for_each(|call| files.apply(call));
            let end = calls.get(count).map_or(u64::MAX, |call| call.position);
            let before = acknowledged.iter().filter(|(position, _)| *position < end).map(|(_, write)| write);
            (files, known.iter().chain(before).cloned().collect::<Vec<Acknowledged>>())
        };
        at(calls.len()).0.verify(&[]).expect("the model has followed all calls");

        let syncs = syncs_by_kind(&calls, &cluster.root(), ready_at);
        for _ in 0..losses {
            let (mut files, known) = at(choose(&syncs, "power loss", &mut rng));
            lose_power(&mut files, &mut rng);
            files.write_to(&cluster.root()).expect("written");
            files.write_to(&cluster.crashed()).expect("written");
            let mut running = cluster.start(None, false);
            running.check(&known);
            running.stop();
        }
        let is_kill = rng.chance(2, 3);
        // The absent member must lag after this round.
        let syncs = syncs.into_iter().filter(|((has_load, _), _)| *has_load || absent.is_none()).collect();
        (files, known) = at(choose(&syncs, if is_kill { "kill" } else { "power loss" }, &mut rng));
        if is_kill {
            files.kill()
        } else {
            lose_power(&mut files, &mut rng)
        }
        files.write_to(&cluster.crashed()).expect("written");
    }
}

/// Keeps none, half or most of the changes that are not durable.
fn lose_power(files: &mut Files, rng: &mut Rng) {
    let kept_of_eight = [0, 4, 7][rng.below(3) as usize];
    files.lose_power(&mut || rng.chance(kept_of_eight, 8));
}

/// Numbers of the calls that end a sync. The key is true if clients were writing, and has the kind of file.
type Syncs = BTreeMap<(bool, String), Vec<usize>>;

fn syncs_by_kind(calls: &[Event], root: &Path, ready_at: u64) -> Syncs {
    let kind = |path: &Path| {
        let path = path.to_string_lossy();
        path.split(".tmp").next().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "")
    };
    let mut syncs = Syncs::new();
    for (number, call) in calls.iter().enumerate() {
        if let Some(path) = call.synced_path().and_then(|path| path.strip_prefix(root).ok()) {
            syncs.entry((call.position > ready_at, kind(path))).or_default().push(number);
        }
    }
    syncs
}

/// Chooses a kind first, because most syncs are those of the log. Most kinds are those of a start, so two of
/// three choices are only among the others.
fn choose(syncs: &Syncs, fault: &str, rng: &mut Rng) -> usize {
    let needs_load = rng.chance(2, 3);
    let kinds: Vec<_> = syncs.iter().filter(|((has_load, _), _)| *has_load || !needs_load).collect();
    let (kind, numbers) = kinds[rng.below(kinds.len() as u64) as usize];
    let number = numbers[rng.below(numbers.len() as u64) as usize];
    eprintln!("{fault} before call {number}, which ends a sync: {kind:?}");
    number
}

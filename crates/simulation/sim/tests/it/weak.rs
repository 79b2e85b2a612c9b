//! The differences between the four consistency levels, and the weak keyspaces in the service.

use crate::effort::{either, reach, seeds};
use crate::swarm::{situations_of, with_api};
use std::path::Path;
use std::time::Duration;
use synod_check::history::History;
use synod_check::judge::{Object, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_sim::weak::{CapScenario, Level, cap, judged, separate};
use synod_sim::{Api, Script, Span};

#[test]
fn random_faults_violate_no_guarantee_of_weak_keyspaces() {
    let common = vec!["weak keyspace dropped", "backup of weak keyspaces restored"];
    with_api(Api::Weak, Span::secs(10), seeds(2, 60), &either(common, situations_of(Api::Weak)));
}

/// Dropping a keyspace rewrites the file KEYSPACES. The long segments of the log still have room for that
/// entry.
#[test]
fn members_keep_running_if_a_weak_keyspace_is_dropped_on_a_full_disk() {
    let text = "synod-script 1\nnodes 3\nfor 6s\napi weak\nsettle 20s\nat 2s disk all full\nat 5s recover";
    let script: Script = text.parse().expect("it parses");
    let expected = ["weak keyspace dropped", "weak write refused on a full disk"];
    reach(0..2, &expected, |seed| Script { seed, ..script.clone() });
}

/// The log of a dropped keyspace is gone, but the full disk has kept it in the file KEYSPACES. After the
/// crash, the registry has the keyspace again until the member has applied its entries.
#[test]
fn a_keyspace_that_was_dropped_on_a_full_disk_is_not_called_damaged_after_a_crash() {
    let text = "synod-script 1\nnodes 3\nfor 8s\napi weak\nsettle 20s\nat 2s disk all full\n\
                at 5s crash all\nat 6s recover";
    let script: Script = text.parse().expect("it parses");
    reach(0..4, &["weak keyspace dropped"], |seed| Script { seed, ..script.clone() });
}

/// The found histories are stored as examples. `SYNOD_BLESS=1` writes the missing ones.
#[test]
fn each_level_has_a_history_that_the_next_stronger_one_has_not() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/histories");
    for level in [Level::Sequential, Level::Causal, Level::Eventual] {
        let found = separate(level, 0..300).expect("such a history");
        let stronger = found.stronger;
        let left = found.history.operations.len();
        println!(
            "{level} and not {stronger}: after {} seeds, {left} of {} operations",
            found.tried, found.operations
        );
        assert!((2..=10).contains(&left), "{level}: {left} operations are not few");
        assert_eq!(between(&found.history, level, stronger), (true, false));
        let path = folder.join(format!("{level}-and-not-{stronger}.jsonl"));
        if std::env::var_os("SYNOD_BLESS").is_some() {
            let mut history = found.history.clone();
            history.header.about =
                Some(format!("{level} and not {stronger}: made small from a simulated run"));
            std::fs::create_dir_all(&folder).expect("a folder");
            history.write(std::fs::File::create(&path).expect("a file")).expect("written");
        }
        let file = std::fs::File::open(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let kept = History::read(std::io::BufReader::new(file), Default::default()).expect("a history");
        assert_eq!(between(&kept, level, stronger), (true, false), "{}", path.display());
    }
}

/// Checks a history at a level and at the next stronger one.
fn between(history: &History, level: Level, stronger: Level) -> (bool, bool) {
    let is = |level: Level| {
        let limits = Limits { threads_max: 1, ..Limits::default() };
        let judgement = judge_excerpt(history, Some(Object::Kv), Some(judged(level)), &limits, &mut || false);
        let answer = &judgement.expect("a history").findings[0].answer;
        assert!(answer.is_yes() || answer.is_no(), "{level} was not decided");
        answer.is_yes()
    };
    (is(level), is(stronger))
}

#[test]
fn a_partition_stops_only_operations_that_need_a_quorum() {
    let what = CapScenario::default();
    let [linearizable, sequential, causal, eventual] = Level::ALL.map(|level| cap(level, &what));
    for all in [&linearizable, &sequential, &causal, &eventual] {
        println!("{all:?}");
        assert!(all.violations.is_empty(), "{:?}", all.violations);
        assert!(all.convergence_ms.is_some() && all.calm.refused == 0 && all.calm.asked > 100, "{all:?}");
        assert!(all.majority.asked > 50 && all.minority.asked > 5, "{all:?}");
    }
    // An isolated member cannot write, and does not know if its value is the latest.
    assert_eq!(linearizable.minority.refused, linearizable.minority.asked);
    assert_eq!((linearizable.calm.stale, linearizable.majority.stale), (0, 0));
    // It can answer sequential reads from its own past.
    assert!(sequential.minority.reads > 0 && sequential.minority.refused > 0);
    assert!(sequential.minority.stale > 0);
    // The weaker levels refuse nothing, and both sides return values that the other side has replaced.
    for weak in [&causal, &eventual] {
        assert_eq!((weak.minority.refused, weak.majority.refused), (0, 0), "{weak:?}");
        assert!(weak.minority.stale > 0 && weak.majority.stale > 0, "{weak:?}");
    }
}

/// A forwarded read takes up to twelve delays. Timeouts must allow for that.
#[test]
fn slow_messages_alone_refuse_nothing() {
    for millis in [1, 20, 40, 60] {
        let what = CapScenario { delay: Duration::from_millis(millis), ..CapScenario::default() };
        for level in [Level::Linearizable, Level::Sequential] {
            let cap = cap(level, &what);
            assert_eq!(
                (cap.calm.refused, cap.majority.stale * u64::from(level == Level::Linearizable)),
                (0, 0),
                "{cap:?}"
            );
            assert!(cap.calm.asked > 60 && cap.violations.is_empty(), "{cap:?}");
        }
    }
}

//! The four consistency levels in the simulator: campaigns under every fault, judged by the checker, and the
//! differences between the levels.

use std::path::Path;
use std::time::Duration;
use synod_check::history::History;
use synod_check::judge::{Object, judge};
use synod_check::linearizable::Limits;
use synod_sim::weak::{
    CapScenario, Cell, FAULTS, Level, Matrix, SITUATIONS, Scenario, cap, judged, run, separate,
};
use synod_sim::{Fault, Faults, Lines, NoTrace, Situations, Trace};

/// Runs the matrix of these levels and all faults. `SYNOD_SEEDS=200 cargo test --workspace --test it weak`
/// runs more seeds. Every promise must be kept, every fault must occur, and each run must answer a minimum
/// number of requests.
fn all_kept(levels: &[Level], seeds: u64, answered_min: u64) {
    let seeds = std::env::var("SYNOD_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(seeds);
    let mut borne = Faults::rows(&FAULTS);
    borne.retain(|fault| *fault != Faults::Only(Fault::MajorityLies));
    let matrix = Matrix { levels: levels.to_vec(), faults: borne.clone(), seeds, threads: 1 };
    let pairs = borne.into_iter().flat_map(|fault| levels.iter().map(move |level| (*level, fault)));
    for (cell, (own, under)) in matrix.run(&|_, _| {}).iter().zip(pairs) {
        let Cell { level, fault, runs, faults, answered, broken, example, .. } = cell;
        let seed = example.as_ref().map_or(0, |(seed, _)| *seed);
        let again = format!("replay: {}", Matrix::scenario(own, under, seed).command());
        assert_eq!(*broken, 0, "{level} under {fault}: {example:?}\n{again}");
        let is_served = !matches!(fault.as_str(), "members-change" | "log-cut") || !own.is_on_log();
        assert_eq!(*runs, if is_served { seeds } else { 0 }, "{level} under {fault}");
        assert_eq!(
            *faults > 0,
            is_served && fault != "none",
            "{level} under {fault}: {faults} faults\n{again}"
        );
        // A member with a damaged disk is replaced: one member is removed, and another one is added.
        let is_replaced = !own.is_on_log() && matches!(fault.as_str(), "rot" | "lost-disk");
        assert!(!is_replaced || *faults > 2 * runs, "{level} under {fault}: nobody was replaced");
        assert!(*answered >= runs * answered_min, "{level} under {fault}: {answered} answered\n{again}");
    }
}

#[test]
fn a_scenario_is_a_pure_function_of_its_seed() {
    for level in Level::ALL {
        let scenario = Scenario::new(level, 3, 7, Faults::All);
        let one = run(&scenario, &mut NoTrace);
        let other = run(&scenario, &mut NoTrace);
        assert_eq!((one.history, one.messages), (other.history, other.messages));
    }
}

/// Runs registers, siblings, counters and sets, with two seeds each.
#[test]
fn causal_members_keep_every_promise_under_every_fault() {
    all_kept(&[Level::Causal], 8, 25);
}

#[test]
fn eventual_members_keep_every_promise_under_every_fault() {
    all_kept(&[Level::Eventual], 8, 25);
}

#[test]
fn changes_of_members_reach_every_situation() {
    let faults = vec![Faults::Only(Fault::Churn), Faults::Only(Fault::Wipe)];
    let matrix = Matrix { levels: vec![Level::Eventual], faults, seeds: 60, threads: 1 };
    let mut situations = Situations::default();
    for cell in matrix.run(&|_, _| {}) {
        assert!(cell.as_expected, "{cell:?}");
        situations.add(&cell.situations);
    }
    assert_eq!(situations.missing(SITUATIONS), [], "\n{situations}");
}

/// A simulator that detects no violation would pass the other tests, so this one expects violations.
#[test]
fn disks_that_lose_synced_data_cause_violations() {
    let faults = vec![Faults::Only(Fault::MajorityLies)];
    let matrix = Matrix { levels: vec![Level::Eventual], faults, seeds: 24, threads: 1 };
    let cells = matrix.run(&|_, _| {});
    assert!(cells[0].broken > 0 && cells[0].as_expected, "{}", matrix.markdown(&cells));
}

#[test]
fn the_strong_levels_keep_every_promise_under_every_fault() {
    all_kept(&[Level::Linearizable, Level::Sequential], 4, 10);
}

/// A run with a trace is the same as one without, and the trace contains all operations.
#[test]
fn a_trace_does_not_change_the_run_and_has_all_operations() {
    let scenario = Scenario::new(Level::Causal, 3, 7, Faults::All);
    let mut trace = Trace::new();
    let mut text = Lines::default();
    let blind = run(&scenario, &mut NoTrace);
    let seen = run(&scenario, &mut trace);
    assert_eq!(blind.history, seen.history);
    let header = seen.header(&trace);
    assert_eq!((&header["synod-trace"], &header["events"]), (&1.into(), &trace.len().into()));
    let lines: Vec<serde_json::Value> =
        trace.lines().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let count = |key: &str, value: &str| lines.iter().filter(|line| line[key] == value).count() as u64;
    let copies = lines.iter().filter(|line| line.get("copy_of").is_some()).count() as u64;
    assert_eq!(count("k", "send") - copies, seen.messages);
    assert_eq!(count("phase", "ok"), seen.answered);
    assert_eq!(count("phase", "invoke"), seen.answered + seen.refused + seen.unanswered);
    assert!(count("what", "crash") > 0 && count("what", "cut") > 0 && count("k", "record") > 0);
    assert!(lines.windows(2).all(|pair| pair[0]["t"].as_u64() <= pair[1]["t"].as_u64()));
    run(&scenario, &mut text);
    assert_eq!(text.0.lines().count(), lines.len());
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
        let judgement = judge(history, Some(Object::Kv), Some(judged(level)), &limits, &mut || false);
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

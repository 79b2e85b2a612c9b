//! Finds small histories that satisfy one consistency level but not the next stronger one.

use super::world::run;
use super::{Level, Scenario};
use std::ops::Range;
use std::time::Duration;
use synod_check::history::{History, Outcome};
use synod_check::judge::{Consistency, Object, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_protocols::log::Timing;

/// A history that separates two consistency levels.
#[derive(Clone, Debug)]
pub struct Separation {
    /// Level that the history satisfies.
    pub level: Level,
    /// Level that the history violates.
    pub stronger: Level,
    /// Seed of the run that produced the history.
    pub seed: u64,
    /// Number of seeds tried.
    pub tried: u64,
    /// Number of operations in the run that produced the history.
    pub operations: usize,
    /// The reduced history.
    pub history: History,
}

/// Returns the consistency model that represents a level in this comparison.
pub fn judged(level: Level) -> Consistency {
    match level {
        Level::Linearizable => Consistency::Linearizable,
        Level::Sequential => Consistency::Sequential,
        Level::Causal => Consistency::CausalConvergence,
        Level::Eventual => Consistency::Eventual,
    }
}

/// Searches fault-free runs of `level` for a history that violates the next stronger level. Removes
/// operations as long as that remains true.
///
/// Returns `None` for the strongest level, and if no seed produces such a history.
pub fn separate(level: Level, seeds: Range<u64>) -> Option<Separation> {
    let place = Level::ALL.iter().position(|other| *other == level)?;
    let stronger = *Level::ALL.get(place.checked_sub(1)?)?;
    for (tried, seed) in (1..).zip(seeds) {
        let begin = Duration::from_millis(if level.is_on_log() { 1_000 } else { 500 });
        let scenario = Scenario {
            level,
            members: 3,
            seed,
            sessions: 4,
            keys: 2,
            roams: true,
            give_up: Duration::from_secs(3),
            think: Duration::from_millis(40),
            begin,
            span: begin + Duration::from_millis(600),
            latency: (Duration::from_millis(1), Duration::from_millis(20)),
            sync: Duration::from_millis(2),
            timing: Timing::default(),
        };
        let history = run(&scenario, Vec::new()).history;
        if lies_between(&history, level, stronger) {
            let operations = history.operations.len();
            let history = smaller(history, level, stronger);
            return Some(Separation { level, stronger, seed, tried, operations, history });
        }
    }
    None
}

/// Removes operations one by one, until no further one can be removed.
fn smaller(mut history: History, level: Level, stronger: Level) -> History {
    history.notes.clear();
    history.operations.retain(|operation| !matches!(operation.outcome, Outcome::Fail { .. }));
    loop {
        let before = history.operations.len();
        for place in (0..before).rev() {
            let mut candidate = history.clone();
            candidate.operations.remove(place);
            if lies_between(&candidate, level, stronger) {
                history = candidate;
            }
        }
        if history.operations.len() == before {
            return history;
        }
    }
}

fn lies_between(history: &History, level: Level, stronger: Level) -> bool {
    let is = |model: Level| {
        let limits = Limits { configurations_max: 200_000, threads_max: 1, ..Limits::default() };
        let judgement = judge_excerpt(history, Some(Object::Kv), Some(judged(model)), &limits, &mut || false);
        judgement
            .ok()
            .and_then(|judgement| judgement.findings.into_iter().next().map(|finding| finding.answer))
    };
    is(stronger).is_some_and(|answer| answer.is_no()) && is(level).is_some_and(|answer| answer.is_yes())
}

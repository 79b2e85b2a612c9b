//! The guarantees of the consistency levels, for histories of registers.

use synod_check::history::History;
use synod_check::judge::{Consistency, Object, judge};
use synod_check::linearizable::Limits;
use synod_keyspaces::Model;

/// Limit of the search for a valid order of a history.
const CONFIGURATIONS_MAX: u64 = 300_000;

/// Describes the consistency models of a level that a history violates.
pub(crate) fn violations(history: &History, level: Model) -> Vec<String> {
    let limits = Limits { configurations_max: CONFIGURATIONS_MAX, threads_max: 1, ..Limits::default() };
    let violation = |model: &Consistency| {
        let why = match judge(history, Some(Object::Kv), Some(*model), &limits, &mut || false) {
            Ok(judgement) => {
                judgement.findings.into_iter().next().filter(|it| it.answer.is_no())?.explanation
            }
            Err(error) => error.to_string(),
        };
        Some(format!("the sessions' history is not {model}: {why}"))
    };
    models(level).iter().filter_map(violation).collect()
}

fn models(level: Model) -> &'static [Consistency] {
    use Consistency::*;
    match level {
        Model::Linearizable => &[Linearizable],
        Model::Sequential => &[Sequential],
        Model::Causal => {
            &[CausalConvergence, ReadYourWrites, MonotonicReads, MonotonicWrites, WritesFollowReads, Eventual]
        }
        Model::Eventual => &[Eventual],
    }
}

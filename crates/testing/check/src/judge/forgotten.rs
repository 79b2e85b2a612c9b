//! Finds a register that has lost everything, without a search for a sequential order.

use rustc_hash::{FxHashMap, FxHashSet};
use serde_json::Value;

use crate::answer::Reason;
use crate::answer::explain::{at, client};
use crate::history::{History, Operation, Outcome};

/// Finds a session that reads the initial value of a key after its own write, although nobody writes that
/// value.
pub(super) fn find(history: &History) -> Option<Reason> {
    let initial = &history.header.initial;
    let may_restore = |operation: &&Operation| {
        let call = &operation.call;
        let may_spell_it = &*call.op == "append" && initial.as_str().is_some_and(|text| !text.is_empty());
        !matches!(operation.outcome, Outcome::Fail { .. })
            && !matches!(&*call.op, "get" | "read")
            && (may_spell_it || call.value.as_ref().unwrap_or(&Value::Null) == initial)
    };
    let restored: FxHashSet<&str> = history.operations.iter().filter(may_restore).map(key).collect();

    let mut writes = FxHashMap::default();
    for (index, operation) in history.operations.iter().enumerate() {
        let own = (operation.session.as_ref().unwrap_or(&operation.client), key(operation));
        match (&*operation.call.op, &operation.outcome) {
            ("put" | "write", Outcome::Ok(_)) => _ = writes.insert(own, index),
            ("get" | "read", _)
                if operation.answer() == Some(initial) && !restored.contains(key(operation)) =>
            {
                let has_returned = |write: &&usize| {
                    history.operations[**write]
                        .returned
                        .is_some_and(|end| end.order < operation.invoked.order)
                };
                if let Some(write) = writes.get(&own).filter(has_returned) {
                    let seen = at(key(operation), initial);
                    let words =
                        format!("{} read {seen} after it had replaced that value.", client(operation));
                    return Some(Reason::named("stale read", &[*write, index], &words));
                }
            }
            _ => {}
        }
    }
    None
}

fn key(operation: &Operation) -> &str {
    operation.call.key.as_deref().unwrap_or_default()
}

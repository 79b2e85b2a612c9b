//! Verdicts on the histories of a live cluster.

use super::operations::KeyspaceHistory;
use crate::verdicts::{Clock, Refused, judged, judged_text, judgement};
use serde_json::{Value, json};
use synod_check::judge::Consistency;
use synod_check::report;

/// An empty history.
const NOTHING_YET: &[u8] = b"{\"synod-history\":1,\"object\":\"kv\"}\n";

/// Checks a history file that is still being written: an incomplete last line is ignored.
///
/// # Errors
/// As [`judged_text`].
pub(super) fn judged_growing(text: &[u8], clock: Clock) -> Result<Value, Refused> {
    let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    judged_text(if whole == 0 { NOTHING_YET } else { &text[..whole] }, clock)
}

/// Checks the history of a live keyspace, and whether the keyspace keeps its consistency model. Reads at a
/// weaker level are ignored for the latter.
///
/// # Errors
/// A message for the page if the checker does not support an operation.
pub(super) fn judged_keyspace(kept: &KeyspaceHistory, clock: Clock) -> Result<Value, Refused> {
    let mut view = judged(&kept.history, clock)?;
    let own = || view["judgement"]["models"].as_array()?.iter().find(|model| model["model"] == *kept.model);
    let verdict = match kept.weaker.is_empty() {
        true => own().map_or(Value::Null, |model| model["verdict"].clone()),
        false => {
            let mut history = kept.history.clone();
            let mut index = 0..;
            history
                .operations
                .retain(|_| index.next().is_none_or(|index| kept.weaker.binary_search(&index).is_err()));
            let judgement = judgement(&history, Consistency::named(&kept.model), clock)?;
            report::json(&history, &judgement)["models"][0]["verdict"].clone()
        }
    };
    view["keyspace"] = json!({
        "name": kept.name, "model": kept.model, "version": kept.version, "anew": kept.restart_reason,
        "blind": kept.is_blind, "verdict": verdict, "weaker": kept.weaker.len(),
    });
    Ok(view)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_file_without_a_complete_line_is_an_empty_history() {
        for text in [&b""[..], b"{\"synod-hist"] {
            let view = judged_growing(text, || Duration::ZERO).expect("a history");
            assert_eq!(view["operations"], json!([]));
        }
    }
}

//! Explains a linearizability violation as text with a diagram.

use super::linearizable::Contradiction;
use crate::answer::anomaly::{self, Family, Rules};
use crate::answer::elements;
use crate::answer::explain::{client, cut, key_name, picture, request};
use crate::history::History;

/// Completes a contradiction with the name of its anomaly and an explanation. `words` describe the
/// contradiction if the model has found it.
pub(super) fn explain(history: &History, no: &mut Contradiction, words: Option<String>) {
    let rules = Rules { sessions: true, real_time: true, family: Family::Serial };
    let found =
        || anomaly::find(history, &no.operations, rules).or_else(|| elements::find(history, &no.operations));
    let is_cut_short = !no.minimal && words.is_none();
    let (anomaly, words) = match words {
        Some(words) => {
            (no.anomaly, Some(no.anomaly.map(|name| anomaly::sentence(name, &words)).unwrap_or(words)))
        }
        None => found().map_or((None, None), |found| (Some(found.name), Some(found.words))),
    };
    let is_told = words.is_some();
    let mut text = words.unwrap_or_else(|| unnamed(no));
    text.push_str("\n\n");
    picture(&mut text, history, &no.operations, Some(no.blocked));
    if !is_told && no.prefix.is_some() {
        let blocked = &history.operations[no.blocked.0];
        text.push_str(&format!(
            "\nBefore `{}` of {} returned, the possible states were: {}.\n",
            request(blocked),
            client(blocked),
            cut(&no.states.join(", or "))
        ));
    }
    if is_cut_short {
        text.push_str("\nA smaller contradiction may exist: the limit for the search was reached.\n");
    }
    (no.anomaly, no.explanation) = (anomaly, text);
}

/// Describes a contradiction that has no name.
fn unnamed(no: &Contradiction) -> String {
    let place = no.part.as_deref().filter(|key| !key.is_empty()).map(|key| format!(" on {}", key_name(key)));
    let place = place.unwrap_or_default();
    match no.operations.len() {
        1 => format!("Nothing that was requested{place} explains this answer."),
        count => format!("No order of these {count} operations{place} explains their answers."),
    }
}

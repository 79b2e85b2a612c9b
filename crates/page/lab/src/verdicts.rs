//! Histories on the page: the operations to draw, and the checker's verdicts.

use http::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Cursor, ErrorKind, Read};
use std::time::Duration;
use synod_check::answer::Answer;
use synod_check::history::{History, Moment, Nanos, Operation, Outcome};
use synod_check::judge::{Consistency, Judgement, judge, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::{ReadLimits, import, report, unpacked};

/// Maximum size of an uploaded history in bytes, before and after decompression. A larger one is refused.
pub const HISTORY_BYTES_MAX: usize = 16 << 20;

/// Maximum number of operations drawn. For a longer history, only the operations of contradictions and their
/// neighbours are drawn.
pub const OPERATIONS_DRAWN_MAX: usize = 240;

/// Number of neighbours drawn on each side of an operation in a contradiction.
const BESIDE: usize = 12;
/// Maximum number of notes (faults) drawn.
const NOTES_MAX: usize = 200;
/// Largest whole number up to which JavaScript's numbers are exact.
const EXACT_MAX: u64 = 1 << 53;
/// Time limit for checking all models of a history. Models not decided by then are unknown.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Monotonic clock: the time since a fixed moment. WebAssembly has no clock, so the page passes one in.
pub type Clock = fn() -> Duration;

/// Status and message of a request that was refused.
pub(crate) type Refused = (StatusCode, String);

/// Checks a file, which may be compressed. If it was recorded from a system, it satisfies only the models
/// that it has tested, as in `synod check`. The page's examples are no tests, but illustrate definitions.
///
/// # Errors
/// A message for the page if the file is too large, damaged or invalid.
pub(crate) fn judged_file(file: &[u8], is_recorded: bool, clock: Clock) -> Result<Value, Refused> {
    let too_large = || {
        let limit = HISTORY_BYTES_MAX >> 20;
        let why = format!(
            "the history is larger than {limit} MiB, the limit of this page. Check it in a terminal with \
             `synod check FILE`"
        );
        (StatusCode::PAYLOAD_TOO_LARGE, why)
    };
    if file.len() > HISTORY_BYTES_MAX {
        return Err(too_large());
    }

    let mut text = Vec::new();
    let content = unpacked(Box::new(Cursor::new(file.to_vec())), HISTORY_BYTES_MAX as u64);
    match content.and_then(|mut content| content.read_to_end(&mut text)) {
        Ok(_) => judged_import(&text, is_recorded, clock),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(too_large()),
        Err(error) => Err((StatusCode::BAD_REQUEST, format!("the compressed data is damaged ({error})"))),
    }
}

/// Parses a history in any supported format and checks it.
///
/// # Errors
/// A message for the page: the invalid line and what was expected, or that the history is too long.
#[cfg(any(test, feature = "server"))]
pub(crate) fn judged_text(text: &[u8], clock: Clock) -> Result<Value, Refused> {
    judged_import(text, false, clock)
}

fn judged_import(text: &[u8], is_recorded: bool, clock: Clock) -> Result<Value, Refused> {
    let bad = |error: synod_check::Error| (StatusCode::BAD_REQUEST, error.to_string());
    let (history, format) = import::any(text, ReadLimits::default()).map_err(bad)?;
    let end = clock() + TIMEOUT;
    let judge = if is_recorded { judge } else { judge_excerpt };
    let judgement = judge(&history, None, None, &Limits::default(), &mut || clock() > end).map_err(bad)?;

    let mut view = view(&history, &judgement);
    view["format"] = format!("{format:?}").to_lowercase().into();
    Ok(view)
}

/// Checks a history against all models of its object.
///
/// # Errors
/// A message for the page if the object does not support an operation.
pub(crate) fn judged(history: &History, clock: Clock) -> Result<Value, Refused> {
    Ok(view(history, &judgement(history, None, clock)?))
}

/// Checks a history against one model, or against all models of its object.
///
/// # Errors
/// As [`judged`].
pub(crate) fn judgement(
    history: &History,
    model: Option<Consistency>,
    clock: Clock,
) -> Result<Judgement, Refused> {
    let end = clock() + TIMEOUT;
    judge_excerpt(history, None, model, &Limits::default(), &mut || clock() > end)
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

/// Returns the time of the last answer among the operations that contradict linearizability, if any do.
///
/// # Errors
/// As [`judged`].
pub(crate) fn contradicted_at(history: &History, clock: Clock) -> Result<Option<u64>, Refused> {
    let findings = judgement(history, Some(Consistency::Linearizable), clock)?.findings;
    let Some(Answer::No(reason)) = findings.first().map(|finding| &finding.answer) else { return Ok(None) };
    let ends = reason.operations.iter().filter_map(|index| history.operations[index.0].returned?.time);
    Ok(ends.map(|Nanos(time)| time).max())
}

/// Truncates a history at a time. Operations that return later are pending.
pub(crate) fn until(history: &History, t: u64) -> History {
    let by_then = |moment: &Moment| moment.time.is_none_or(|Nanos(time)| time <= t);
    let mut cut = history.clone();
    cut.operations.retain(|operation| by_then(&operation.invoked));
    for operation in &mut cut.operations {
        if operation.returned.as_ref().is_some_and(|returned| !by_then(returned)) {
            operation.returned = None;
            operation.outcome = Outcome::Unknown { error: None };
        }
    }
    cut.notes.retain(|note| by_then(&note.moment));
    cut
}

fn view(history: &History, judgement: &Judgement) -> Value {
    let places = Places::of(history);
    let drawn = drawn(history, judgement);
    let operations: Vec<Value> =
        drawn.iter().map(|index| operation(&history.operations[*index], &places)).collect();
    let notes: Vec<Value> = (history.notes.iter().take(NOTES_MAX))
        .map(|note| json!({ "t": places.at(&note.moment), "text": note.text, "node": note.node.as_deref() }))
        .collect();
    json!({
        "header": {
            "object": judgement.object.name(),
            "initial": history.header.initial,
            "about": history.header.about,
            "more": history.header.more,
        },
        "timed": places.timed(),
        "whole": operations.len() == history.operations.len(),
        "operations": operations,
        "notes": notes,
        "judgement": report::json(history, judgement),
    })
}

fn operation(operation: &Operation, places: &Places) -> Value {
    let (outcome, answer, error) = match &operation.outcome {
        Outcome::Ok(reply) => ("ok", json!(reply.value), &None),
        Outcome::Fail { error } => ("fail", Value::Null, error),
        Outcome::Unknown { error } => ("unknown", Value::Null, error),
    };
    let reply = match &operation.outcome {
        Outcome::Ok(reply) => json!(reply.more),
        _ => json!({}),
    };
    json!({
        "id": operation.id,
        "client": *operation.client,
        "node": operation.node.as_deref(),
        "session": operation.session.as_deref(),
        "op": *operation.call.op,
        "key": operation.call.key.as_deref(),
        "value": operation.call.value,
        "expect": operation.call.expect,
        "more": operation.call.more,
        "start": places.at(&operation.invoked),
        "end": operation.returned.as_ref().map(|returned| places.at(returned)),
        "outcome": outcome,
        "answered": matches!(&operation.outcome, Outcome::Ok(reply) if reply.value.is_some()),
        "answer": answer,
        "reply": reply,
        "error": error,
    })
}

/// Selects the operations to draw: all, or those of the contradictions with their neighbours.
fn drawn(history: &History, judgement: &Judgement) -> Vec<usize> {
    let count = history.operations.len();
    if count <= OPERATIONS_DRAWN_MAX {
        return (0..count).collect();
    }
    let reasons = judgement.findings.iter().filter_map(|finding| match &finding.answer {
        Answer::No(reason) => Some(reason.operations.iter().map(|index| index.0)),
        _ => None,
    });
    let mut chosen = BTreeSet::new();
    for index in reasons.flatten().take(OPERATIONS_DRAWN_MAX) {
        chosen.insert(index);
    }
    if chosen.is_empty() {
        return (0..OPERATIONS_DRAWN_MAX).collect();
    }
    for index in chosen.clone() {
        for beside in index.saturating_sub(BESIDE)..(index + BESIDE + 1).min(count) {
            if chosen.len() < OPERATIONS_DRAWN_MAX {
                chosen.insert(beside);
            }
        }
    }
    chosen.into_iter().collect()
}

/// Position of each event on the time axis.
///
/// It is the event's time, increased by a nanosecond where events share one, because their order is
/// authoritative. If the history has no times, it is the event's number. Times that the page could not tell
/// apart, such as nanoseconds since 1970, count from the first event.
struct Places {
    at: Vec<u64>,
    timed: bool,
}

impl Places {
    fn of(history: &History) -> Places {
        let operations = history.operations.iter();
        let moments =
            operations.flat_map(|operation| [Some(operation.invoked), operation.returned]).flatten();
        let mut moments: Vec<Moment> = moments.chain(history.notes.iter().map(|note| note.moment)).collect();
        moments.sort_by_key(|moment| moment.order);
        let timed = moments.iter().all(|moment| moment.time.is_some());
        let size = moments.last().map_or(0, |moment| moment.order as usize + 1);
        let mut at = vec![0; size];
        let times = || moments.iter().filter_map(|moment| moment.time).map(|Nanos(time)| time);
        let origin = times().min().filter(|_| times().any(|time| time > EXACT_MAX / 2)).unwrap_or(0);
        let mut next = 0;
        for moment in &moments {
            let wanted = if timed { moment.time.map_or(0, |time| time.0 - origin) } else { moment.order };
            let place = wanted.max(next);
            at[moment.order as usize] = place;
            next = place.saturating_add(1);
        }
        Places { at, timed }
    }

    fn at(&self, moment: &Moment) -> u64 {
        self.at[moment.order as usize]
    }

    fn timed(&self) -> bool {
        self.timed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALE: &str = r#"{"synod-history":1,"object":"kv"}
{"event":"invoke","id":0,"client":"a","time":0,"op":"put","key":"x","value":"1"}
{"event":"ok","id":0,"time":10}
{"event":"invoke","id":1,"client":"b","time":20,"op":"get","key":"x"}
{"event":"ok","id":1,"time":30,"value":null}
"#;

    /// A clock that never reaches the time limit.
    fn still() -> Duration {
        Duration::ZERO
    }

    fn verdict(view: &Value, model: &str) -> Value {
        let models = view["judgement"]["models"].as_array().expect("models");
        let found = models.iter().find(|found| found["model"] == model);
        found.map_or(Value::Null, |found| found["verdict"].clone())
    }

    #[test]
    fn a_stale_read_is_sequential_and_not_linearizable() {
        let view = judged_text(STALE.as_bytes(), still).expect("a history");
        assert_eq!(verdict(&view, "linearizable"), "no");
        assert_eq!(verdict(&view, "sequential"), "yes");
        assert_eq!(view["operations"][1]["start"], 20);
        assert_eq!(view["operations"][1]["answered"], true);
        assert_eq!(view["operations"][0]["answered"], false);
        assert_eq!(view["whole"], true);
    }

    #[test]
    fn an_answer_that_comes_later_is_not_known_yet() {
        let history = History::read(STALE.as_bytes(), ReadLimits::default()).expect("a history");
        let view = judged(&until(&history, 25), still).expect("judged");
        assert_eq!(verdict(&view, "linearizable"), "yes");
        assert_eq!(view["operations"][1]["outcome"], "unknown");
        assert_eq!(view["operations"][1]["end"], Value::Null);
        assert_eq!(until(&history, 5).operations.len(), 1);
    }

    #[test]
    fn events_of_one_moment_keep_their_order() {
        let text = STALE.replace("\"time\":20", "\"time\":10");
        let view = judged_text(text.as_bytes(), still).expect("a history");
        assert_eq!(view["operations"][0]["end"], 10);
        assert_eq!(view["operations"][1]["start"], 11);
    }

    #[test]
    fn nanoseconds_since_1970_count_from_the_first_event() {
        let text =
            STALE.replace("\"time\":0", "\"time\":00").replace("\"time\":", "\"time\":17000000000000000");
        let view = judged_text(text.as_bytes(), still).expect("a history");
        assert_eq!(
            (&view["operations"][0]["end"], &view["operations"][1]["start"]),
            (&json!(10), &json!(20))
        );
    }

    #[test]
    fn a_long_history_is_drawn_where_it_breaks() {
        let mut text = String::from("{\"synod-history\":1,\"object\":\"kv\"}\n");
        for id in 0..2_000_u64 {
            let start = id * 10;
            let end = id * 10 + 5;
            let what = if id % 2 == 0 {
                format!("\"op\":\"put\",\"key\":\"x\",\"value\":{id}")
            } else {
                "\"op\":\"get\",\"key\":\"x\"".into()
            };
            let seen = if id == 1_001 { 4 } else { id - id % 2 };
            let value = if id % 2 == 0 { String::new() } else { format!(",\"value\":{seen}") };
            text +=
                &format!("{{\"event\":\"invoke\",\"id\":{id},\"client\":\"a\",\"time\":{start},{what}}}\n");
            text += &format!("{{\"event\":\"ok\",\"id\":{id},\"time\":{end}{value}}}\n");
        }
        let view = judged_text(text.as_bytes(), still).expect("a history");
        assert_eq!(view["whole"], false);
        let drawn = view["operations"].as_array().expect("operations");
        assert!(drawn.len() <= OPERATIONS_DRAWN_MAX);
        assert!(drawn.iter().any(|operation| operation["id"] == 1_001));
    }

    #[test]
    fn invalid_histories_are_refused_with_the_line() {
        let (status, why) = judged_text(b"hello", still).expect_err("no history");
        assert_eq!(status, StatusCode::BAD_REQUEST);
        assert!(why.starts_with("line 1: "), "{why}");
    }
}

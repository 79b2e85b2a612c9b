//! Reports of a judgement: text, JSON, JUnit and HTML.

use std::fmt::Write;

use serde_json::{Value, json};

pub mod picture;

pub use crate::answer::explain::counted;
use crate::answer::{Answer, Link};
use crate::history::{History, OperationIndex};
use crate::judge::{Finding, Judgement};

/// Maximum length of a witness order in the JSON report; longer ones are omitted.
const ORDER_MAX: usize = 100_000;

/// Formats a judgement as text.
pub fn text(judgement: &Judgement) -> String {
    let Judgement { object, operations, events, .. } = judgement;
    let operations = counted(*operations as u64, "operation");
    let events = counted(*events as u64, "event");
    let mut text = format!("{operations} on {}, from {events}\n", object.noun());
    let width = judgement.findings.iter().map(|finding| finding.model.name().len()).max().unwrap_or(0);
    for finding in &judgement.findings {
        let (mark, words) = match &finding.answer {
            Answer::Yes(proof) => ("yes", proof.words.as_str()),
            Answer::No(reason) => match finding.follows_from {
                Some(weaker) => ("no", weaker.name()),
                None => ("no", reason.words.as_str()),
            },
            Answer::Unknown(why) => ("unknown", why.as_str()),
        };
        let since = match (&finding.answer, finding.follows_from) {
            (Answer::No(_), Some(_)) => "it is not ",
            _ => "",
        };
        writeln!(text, "  {:width$}  {mark:7}  {since}{words}", finding.model.name()).expect("memory");
    }
    writeln!(text, "\n{}", judgement.coverage).expect("memory");
    for remark in &judgement.remarks {
        writeln!(text, "{remark}").expect("memory");
    }
    let strongest = judgement.strongest();
    if !strongest.is_empty() {
        let names: Vec<&str> = strongest.iter().map(|model| model.name()).collect();
        writeln!(text, "Strongest that hold: {}.", names.join(", ")).expect("memory");
    }
    if let Some(anomalies) = &judgement.anomalies {
        writeln!(text, "\n{anomalies}").expect("memory");
    }
    if let Some(failed) = judgement.explained() {
        writeln!(text, "\nWhy it is not {}:\n{}", failed.model, failed.explanation).expect("memory");
    }
    text
}

/// Converts a judgement to JSON. Operations are identified by their `id` in the history.
pub fn json(history: &History, judgement: &Judgement) -> Value {
    let ids = |operations: &[OperationIndex]| -> Value {
        operations.iter().map(|index| Value::from(history.operations[index.0].id)).collect()
    };
    let finding = |finding: &Finding| {
        let mut value = json!({"model": finding.model.name()});
        if let Some(other) = finding.follows_from {
            value["follows-from"] = other.name().into();
        }
        match &finding.answer {
            Answer::Yes(proof) => {
                value["verdict"] = "yes".into();
                value["words"] = proof.words.as_str().into();
                if let Some(order) = proof.order.as_ref().filter(|order| order.len() <= ORDER_MAX) {
                    value["order"] = ids(order);
                }
            }
            Answer::No(reason) => {
                value["verdict"] = "no".into();
                value["words"] = reason.words.as_str().into();
                value["anomaly"] = reason.anomaly.into();
                value["operations"] = ids(&reason.operations);
                let line = |index: &OperationIndex| history.operations[index.0].invoked.line.map(u64::from);
                value["lines"] = reason.operations.iter().map(line).collect();
                value["minimal"] = reason.minimal.into();
                let id = |index: OperationIndex| history.operations[index.0].id;
                let link = |link: &Link| {
                    json!({
                        "from": id(link.from),
                        "to": id(link.to),
                        "dependency": link.dependency.name(),
                        "why": link.why,
                    })
                };
                value["because"] = reason.links.iter().map(link).collect();
                value["explanation"] = finding.explanation.as_str().into();
            }
            Answer::Unknown(why) => {
                value["verdict"] = "unknown".into();
                value["words"] = why.as_str().into();
            }
        }
        value
    };
    let strongest: Vec<&str> = judgement.strongest().iter().map(|model| model.name()).collect();
    let anomalies = judgement.anomalies.as_ref().map(|found| {
        let mut value = json!({"model": found.model.name(), "complete": found.is_complete});
        found.kinds.iter().for_each(|(name, count)| value["kinds"][*name] = (*count).into());
        value
    });
    json!({
        "required": judgement.required.name(),
        "anomalies": anomalies.unwrap_or_default(),
        "object": judgement.object.name(),
        "operations": judgement.operations,
        "succeeded": judgement.succeeded,
        "exercised": {
            "reads": judgement.coverage.reads,
            "writes": judgement.coverage.writes,
            "keys-written": judgement.coverage.keys_written,
            "keys-unread": judgement.coverage.keys_unread,
        },
        "remarks": judgement.remarks,
        "events": judgement.events,
        "strongest": strongest,
        "models": judgement.findings.iter().map(finding).collect::<Vec<Value>>(),
    })
}

/// Formats a judgement as a JUnit report with one test case per required model. An undecided model is an
/// error.
///
/// If `required` is empty, every model is a test case, and violated or undecided ones count as skipped.
pub fn junit(judgement: &Judgement, name: &str, required: &[crate::judge::Consistency]) -> String {
    let mut cases = String::new();
    let mut count = 0;
    let mut failures = 0;
    let mut errors = 0;
    let mut skipped = 0;
    let all = judgement.findings.iter().map(|finding| (finding.model, finding));
    let asked = required.iter().filter_map(|model| Some((*model, judgement.of(*model)?)));
    let cases_of: Vec<_> = if required.is_empty() { all.collect() } else { asked.collect() };
    for (model, finding) in cases_of {
        count += 1;
        let inside = match &finding.answer {
            Answer::Yes(_) => String::new(),
            Answer::No(reason) if !required.is_empty() => {
                failures += 1;
                format!(
                    "<failure message=\"{}\">{}</failure>",
                    escaped(&reason.words),
                    escaped(&finding.explanation)
                )
            }
            Answer::No(reason) => {
                skipped += 1;
                format!("<skipped message=\"does not hold: {}\"/>", escaped(&reason.words))
            }
            Answer::Unknown(why) if !required.is_empty() => {
                errors += 1;
                format!("<error message=\"unknown: {}\"/>", escaped(why))
            }
            Answer::Unknown(why) => {
                skipped += 1;
                format!("<skipped message=\"unknown: {}\"/>", escaped(why))
            }
        };
        writeln!(
            cases,
            "  <testcase classname=\"{}\" name=\"{}\">{inside}</testcase>",
            escaped(name),
            model.name()
        )
        .expect("memory");
    }
    suite(name, [count, failures, errors, skipped], &cases)
}

/// Formats a JUnit report with one error, for a check that ended before it had a judgement.
pub fn junit_undecided(name: &str, why: &str) -> String {
    let class = escaped(name);
    let error = format!("<error message=\"unknown: {}\"/>", escaped(why));
    suite(
        name,
        [1, 0, 1, 0],
        &format!("  <testcase classname=\"{class}\" name=\"check\">{error}</testcase>\n"),
    )
}

fn suite(name: &str, [count, failures, errors, skipped]: [u32; 4], cases: &str) -> String {
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{}\" tests=\"{count}\" failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\">\n{cases}</testsuite>\n",
        escaped(name)
    )
}

/// Escapes a text for XML and HTML.
pub fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            '\n' | '\t' => escaped.push(character),
            // XML does not allow other control characters.
            _ if character.is_control() => escaped.push('\u{fffd}'),
            _ => escaped.push(character),
        }
    }
    escaped
}

//! A judgement as a self-contained HTML file of bounded size.
//!
//! The operations of the contradiction are drawn as a timeline: lanes for each client, one bar per operation,
//! and faults as vertical lines. Only the order of events matters, so time is not to scale. A cycle of
//! transactions is drawn as a list with arrows. Labels never overlap: each gets the room that it needs.

use super::escaped;
use crate::answer::explain::{LISTED_MAX, answer, counted, cut, in_full, request, returned};
use crate::answer::{Answer, Reason};
use crate::history::{History, Operation, OperationIndex};
use crate::judge::Judgement;

/// Maximum number of operations drawn.
const DRAWN_MAX: usize = 40;
/// Maximum number of notes drawn.
const NOTES_MAX: usize = 12;
/// Maximum length of a cycle that is drawn.
const CYCLE_MAX: usize = 12;
/// Width of a character in the labels in pixels, rounded up.
const CHARACTER_WIDTH: f64 = 7.5;
/// Height of a line of text in pixels.
const LINE_HEIGHT: f64 = 16.0;
/// Minimum width of a drawing in pixels. Narrower drawings would be magnified.
const WIDTH_MIN: f64 = 900.0;

/// Maximum length of a sentence in characters.
const SENTENCE_CHARS_MAX: usize = 1_000;

/// Maximum size of the list of operations, and of the list of reasons, in bytes. Then [`MORE`] ends it.
const LIST_BYTES_MAX: usize = 50_000;
const MORE: &str = "<li>The rest is too long for this page. The text report has it.\n";

const STYLE: &str = "\
:root{--back:#fbfaf7;--text:#22262b;--faint:#8a8f98;--line:#d8d5cd;--bar:#c9d7ea;--bad:#c2410c;--badback:#fbe3d3;--good:#15803d}
@media(prefers-color-scheme:dark){:root{--back:#15181c;--text:#e6e4de;--faint:#858b95;--line:#33383f;--bar:#2d4059;--bad:#fb923c;--badback:#4a2a14;--good:#4ade80}}
body{background:var(--back);color:var(--text);font:15px/1.5 system-ui,sans-serif;max-width:70rem;margin:2rem auto;padding:0 1rem}
table{border-collapse:collapse}td{padding:.15rem .8rem .15rem 0;vertical-align:top}
.yes{color:var(--good)}.no{color:var(--bad)}.unknown{color:var(--faint)}
svg{display:block;width:100%;height:auto;margin:1rem 0}svg text{fill:var(--text);font:12px system-ui,sans-serif}
.faint text,text.faint{fill:var(--faint)}.lane{stroke:var(--line)}.note{stroke:var(--faint);stroke-dasharray:3 3}
.bar{fill:var(--bar);stroke:var(--faint)}.own .bar{fill:var(--badback);stroke:var(--bad)}.open .bar{stroke-dasharray:4 3}
.arrow{stroke:var(--bad);fill:none}.head{fill:var(--bad)}li{margin:.2rem 0}
code{font-size:.92em;overflow-wrap:anywhere}";

/// Formats a judgement as an HTML page of bounded size.
///
/// ```
/// use synod_check::{history::*, judge::judge, linearizable::Limits, picture};
/// let history = Recorder::new(Header::new("kv")).finish();
/// let judgement = judge(&history, None, None, &Limits::default(), &mut || false)?;
/// assert!(picture::html(&history, &judgement, "empty").starts_with("<!doctype html>"));
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn html(history: &History, judgement: &Judgement, title: &str) -> String {
    page(title, &evidence(history, judgement))
}

/// Puts HTML into a page that has a heading and the styles of [`evidence`].
pub fn page(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\n<title>{0}</title>\n<style>{STYLE}</style>\n<h1>{0}</h1>\n{body}</html>\n",
        escaped(&cut(title))
    )
}

/// Formats the verdicts and the explanation of a judgement as HTML for a [`page`].
pub fn evidence(history: &History, judgement: &Judgement) -> String {
    let mut page = format!(
        "<p>{} on {}.</p>\n<table>\n",
        counted(judgement.operations as u64, "operation"),
        judgement.object.noun()
    );
    for finding in &judgement.findings {
        let (class, words) = match &finding.answer {
            Answer::Yes(proof) => ("yes", proof.words.as_str()),
            Answer::No(reason) => ("no", reason.words.as_str()),
            Answer::Unknown(why) => ("unknown", why.as_str()),
        };
        let model = finding.model.name();
        add(&mut page, format!("<tr><td>{model}<td class=\"{class}\">{class}<td>{}\n", sentence(words)));
    }
    page.push_str("</table>\n");
    if let Some(anomalies) = &judgement.anomalies {
        add(&mut page, format!("<p>{}</p>\n", escaped(&anomalies.to_string())));
    }
    if let Some(finding) = judgement.explained()
        && let Answer::No(reason) = &finding.answer
    {
        add(
            &mut page,
            format!("<h2>Why it is not {}</h2>\n<p>{}</p>\n", finding.model, sentence(&reason.words)),
        );
        if is_cycle(reason) {
            page.push_str(&cycle(history, reason));
        }
        page.push_str(&timeline(history, &reason.operations));
        page.push_str(&listed(history, &reason.operations));
        if !reason.is_told() {
            page.push_str(&because(history, reason));
        }
    }
    page
}

/// Escapes a sentence and shortens it to [`SENTENCE_CHARS_MAX`] characters.
fn sentence(words: &str) -> String {
    match words.char_indices().nth(SENTENCE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", escaped(&words[..end])),
        None => escaped(words),
    }
}

fn add(page: &mut String, text: String) {
    page.push_str(&text);
}

fn label(operation: &Operation) -> String {
    match answer(operation) {
        answer if answer.is_empty() || answer == "ok" => request(operation),
        answer => format!("{} {answer}", request(operation)),
    }
}

/// Estimated width of a label in pixels.
fn width_of(label: &str) -> f64 {
    label.chars().count() as f64 * CHARACTER_WIDTH
}

/// Lists operations in full, with their lines.
fn listed(history: &History, operations: &[OperationIndex]) -> String {
    let mut list = String::from("<ul>\n");
    for index in operations {
        let item = format!("<li><code>{}</code>\n", escaped(&in_full(&history.operations[index.0])));
        if list.len() + item.len() > LIST_BYTES_MAX {
            list.push_str(MORE);
            break;
        }
        list.push_str(&item);
    }
    list + "</ul>\n"
}

fn because(history: &History, reason: &Reason) -> String {
    let mut list = String::from("<ol>\n");
    for link in reason.links.iter().take(LISTED_MAX) {
        if list.len() > LIST_BYTES_MAX {
            list.push_str(MORE);
            break;
        }
        let name = |index: OperationIndex| {
            let operation = &history.operations[index.0];
            format!("<code>{}</code> of {}", escaped(&label(operation)), escaped(&cut(&operation.client)))
        };
        add(
            &mut list,
            format!("<li>{} before {}: {}.\n", name(link.from), name(link.to), sentence(&link.why)),
        );
    }
    list.push_str("</ol>\n");
    if reason.links.is_empty() { String::new() } else { list }
}

fn is_cycle(reason: &Reason) -> bool {
    let follows = reason.links.windows(2).all(|pair| pair[0].to == pair[1].from);
    let closes = reason.links.first().map(|link| link.from) == reason.links.last().map(|link| link.to);
    follows && closes && (2..=CYCLE_MAX).contains(&reason.links.len())
}

/// Draws the transactions of a cycle below each other, with an arrow from each to the next.
fn cycle(history: &History, reason: &Reason) -> String {
    let left = 90.0;
    let step = 44.0;
    let y = |at: usize| 30.0 + step * at as f64;
    let labels: Vec<String> = reason
        .links
        .iter()
        .map(|link| &history.operations[link.from.0])
        .map(|operation| format!("{}: {}", cut(&operation.client), label(operation)))
        .collect();
    let widest = labels.iter().map(|label| width_of(label)).fold(0.0, f64::max);
    let width = (left + 20.0 + widest).max(WIDTH_MIN);
    let height = y(labels.len());
    let mut svg = format!(
        "<svg viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\" aria-label=\"the cycle\"><defs><marker id=\"h\" viewBox=\"0 0 8 8\" refX=\"7\" refY=\"4\" markerWidth=\"8\" markerHeight=\"8\" orient=\"auto\"><path class=\"head\" d=\"M0 0L8 4L0 8z\"/></marker></defs>\n"
    );
    for (at, (label, link)) in labels.iter().zip(&reason.links).enumerate() {
        let from = y(at);
        let is_last = at + 1 == labels.len();
        let dependency = link.dependency.name();
        // The last arrow leads back to the first transaction, on the left of the others.
        let (path, x) = match is_last {
            false => (format!("M{left} {}V{}", from + 10.0, from + step - 12.0), left + 8.0),
            true => (format!("M{} {from}H{}V{}H{}", left - 10.0, left - 50.0, y(0), left - 12.0), 4.0),
        };
        add(
            &mut svg,
            format!(
                "<path class=\"arrow\" marker-end=\"url(#h)\" d=\"{path}\"/><text class=\"faint\" x=\"{x}\" y=\"{}\">{} {dependency}</text>\n<g class=\"own\"><circle class=\"bar\" cx=\"{left}\" cy=\"{from}\" r=\"9\"/></g><text x=\"{}\" y=\"{}\">{}</text>\n",
                from + 24.0,
                at + 1,
                left + 16.0,
                from + 4.0,
                escaped(label)
            ),
        );
    }
    svg.push_str("</svg>\n");
    svg
}

/// A horizontal lane, which is free from a position in pixels.
struct Lane<'a> {
    client: &'a str,
    free_from: f64,
}

fn timeline(history: &History, own: &[OperationIndex]) -> String {
    // The latest ones, because the violation becomes visible at the end.
    let mut drawn: Vec<OperationIndex> = own.iter().rev().take(DRAWN_MAX).copied().collect();
    drawn.sort_unstable();
    if drawn.is_empty() {
        return String::new();
    }
    let operation = |index: &OperationIndex| &history.operations[index.0];
    let mut events: Vec<u64> = drawn.iter().map(|index| operation(index).invoked.order).collect();
    events.extend(drawn.iter().filter_map(|index| returned(operation(index))));
    let first = events.iter().min().copied().unwrap_or(0);
    let last = events.iter().max().copied().unwrap_or(0);
    let notes = history.notes.iter().filter(|note| (first..=last).contains(&note.moment.order));
    let notes: Vec<_> = notes.take(NOTES_MAX).collect();
    events.extend(notes.iter().map(|note| note.moment.order));
    events.sort_unstable();
    events.dedup();
    let clients = drawn.iter().map(|index| width_of(&cut(&operation(index).client)));
    let left = clients.fold(100.0, f64::max) + 10.0;
    let step = (1060.0 / events.len() as f64).clamp(14.0, 110.0);
    let x = |event: u64| left + step * events.partition_point(|other| *other < event) as f64;
    let mut width = left + step * (events.len() as f64 + 0.6);

    // An operation uses the first lane of its client in which neither its bar nor its label overlaps another.
    let mut lanes: Vec<Lane<'_>> = Vec::new();
    let mut lane_of: Vec<usize> = Vec::new();
    for index in &drawn {
        let client = &*operation(index).client;
        let from = x(operation(index).invoked.order);
        let label_end = from + 4.0 + width_of(&label(operation(index)));
        width = width.max(label_end);
        let bar_end = returned(operation(index)).map_or(f64::INFINITY, &x);
        let is_free = |lane: &Lane<'_>| lane.client == client && lane.free_from < from;
        let lane = lanes.iter().position(is_free).unwrap_or(lanes.len());
        if lane == lanes.len() {
            lanes.push(Lane { client, free_from: 0.0 });
        }
        lanes[lane].free_from = bar_end.max(label_end);
        lane_of.push(lane);
    }
    // Notes are above the lanes, in as many rows as their texts need.
    let mut rows: Vec<f64> = Vec::new();
    let mut placed: Vec<(usize, f64, String)> = Vec::new();
    for note in notes {
        let node = note.node.as_deref().map_or(String::new(), |node| format!(" {node}"));
        let at = x(note.moment.order);
        let words = cut(&format!("{}{node}", note.text));
        let row = rows.iter().position(|free_from| *free_from < at).unwrap_or(rows.len());
        if row == rows.len() {
            rows.push(0.0);
        }
        rows[row] = at + 3.0 + width_of(&words);
        width = width.max(rows[row]);
        placed.push((row, at, words));
    }
    let top = 20.0 + LINE_HEIGHT * rows.len() as f64;
    let lane_height = 46.0;
    let width = width.max(WIDTH_MIN);
    let height = top + lane_height * lanes.len() as f64;
    let mut svg =
        format!("<svg viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\" aria-label=\"timeline\">\n");
    for (number, lane) in lanes.iter().enumerate() {
        let y = top + 10.0 + lane_height * number as f64;
        add(
            &mut svg,
            format!(
                "<path class=\"lane\" d=\"M{left:.0} {y}H{width:.0}\"/><text x=\"4\" y=\"{:.0}\">{}</text>\n",
                y + 4.0,
                escaped(&cut(lane.client))
            ),
        );
    }
    for (row, at, words) in &placed {
        let y = 12.0 + LINE_HEIGHT * *row as f64;
        add(
            &mut svg,
            format!(
                "<path class=\"note\" d=\"M{at:.0} {:.0}V{height:.0}\"/><text class=\"faint\" x=\"{:.0}\" y=\"{y:.0}\">{}</text>\n",
                y + 2.0,
                at + 3.0,
                escaped(words)
            ),
        );
    }
    for (index, lane) in drawn.iter().zip(&lane_of) {
        let y = top + lane_height * *lane as f64;
        let from = x(operation(index).invoked.order);
        let to = returned(operation(index)).map_or(width, &x);
        let class = if returned(operation(index)).is_some() { "own" } else { "own open" };
        add(
            &mut svg,
            format!(
                "<g class=\"{class}\"><rect class=\"bar\" x=\"{from:.0}\" y=\"{y:.0}\" width=\"{:.0}\" height=\"20\" rx=\"4\"/><text x=\"{:.0}\" y=\"{:.0}\">{}</text></g>\n",
                (to - from).max(6.0),
                from + 4.0,
                y + 34.0,
                escaped(&label(operation(index)))
            ),
        );
    }
    svg.push_str("</svg>\n");
    svg
}

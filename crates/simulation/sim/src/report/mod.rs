//! Results of runs: events, traces, stories, outcomes, and reduced failing scripts.

pub(crate) mod event;
pub(crate) mod outcome;
pub(crate) mod shrink;
pub(crate) mod situations;
pub(crate) mod story;
pub(crate) mod trace;

use serde::Serializer;
use std::fmt::Display;

/// Serializes a value as its text.
pub(crate) fn as_text<T: Display, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// Returns a percentile of values in ascending order. 0 is the minimum and 100 the maximum. Returns `None` if
/// there are no values.
pub(crate) fn percentile<T: Copy>(ascending: &[T], percent: usize) -> Option<T> {
    let place = (ascending.len() * percent).div_ceil(100).max(1) - 1;
    ascending.get(place).copied()
}

/// Formats a Markdown table with a row for each fault. `cells` are sorted by row, then by column.
pub(crate) fn fault_table(columns: &[String], faults: &[impl Display], cells: &[String]) -> String {
    let mut out = format!("| fault | {} |\n|---{}|\n", columns.join(" | "), "|---".repeat(columns.len()));
    for (fault, row) in faults.iter().zip(cells.chunks(columns.len().max(1))) {
        out += &format!("| {fault} | {} |\n", row.join(" | "));
    }
    out
}

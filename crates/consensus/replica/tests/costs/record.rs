//! Stats in a text file: a line with the names of the columns, and a line for each measurement.

use std::fmt::Write;
use std::path::Path;

/// Difference that rounding to two digits after the point can cause.
const ROUNDING: f64 = 0.01;

/// Measured figures.
pub(crate) struct Record {
    columns: String,
    rows: Vec<(String, Vec<f64>)>,
}

impl Record {
    pub(crate) fn new(columns: &[&str]) -> Record {
        Record { columns: columns.join(" "), rows: Vec::new() }
    }

    /// Adds a measurement. Its name has two words: the protocol, and the number of outstanding puts.
    pub(crate) fn add(&mut self, name: String, figures: Vec<f64>) {
        self.rows.push((name, figures));
    }

    fn text(&self) -> String {
        let mut text = format!("protocol outstanding {}\n", self.columns);
        for (name, figures) in &self.rows {
            text.push_str(name);
            for figure in figures {
                let _ = write!(text, " {figure:.2}");
            }
            text.push('\n');
        }
        text
    }

    /// Compares the figures with those in a file of this folder. With `SYNOD_BLESS=1`, writes them to the
    /// file instead. `tolerance` is a fraction, and `command` writes the file.
    pub(crate) fn compare(&self, file: &str, tolerance: f64, command: &str) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/costs").join(file);
        if std::env::var_os("SYNOD_BLESS").is_some() {
            std::fs::write(&path, self.text()).expect("the figures are written");
            return;
        }
        let last = std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("{}: {error}. Write the figures: {command}", path.display()));
        let differences = differences(&last, &self.text(), tolerance);
        assert!(
            differences.is_empty(),
            "costs of a put have changed:\n{}\nIf that is on purpose, write the new figures: {command}",
            differences.join("\n")
        );
    }
}

/// Returns a line for each figure of `now` that differs from `last` by more than the tolerance.
fn differences(last: &str, now: &str, tolerance: f64) -> Vec<String> {
    let mut last = last.lines();
    let mut now = now.lines();
    let columns = now.next().unwrap_or_default();
    if last.next() != Some(columns) || last.clone().count() != now.clone().count() {
        return vec!["the file has other columns or rows".to_owned()];
    }
    let mut found = Vec::new();
    for (last, now) in last.zip(now) {
        let name = now.split(' ').take(2).collect::<Vec<_>>().join(" ");
        let cells = columns.split(' ').zip(last.split(' ').zip(now.split(' ')));
        for (column, (last, now)) in cells {
            let is_close = match (last.parse::<f64>(), now.parse::<f64>()) {
                (Ok(last), Ok(now)) => (now - last).abs() <= last * tolerance + ROUNDING,
                _ => last == now,
            };
            if !is_close {
                found.push(format!("{name}: {column} was {last}, and is {now}"));
            }
        }
    }
    found
}

#[test]
fn a_figure_beyond_the_tolerance_is_named() {
    let last = "protocol outstanding steps bytes\nraft 1 10.00 1000.00\nzab 1 10.00 1000.00\n";
    let now = "protocol outstanding steps bytes\nraft 1 10.40 1000.00\nzab 1 10.00 940.00\n";
    assert_eq!(differences(last, now, 0.05), ["zab 1: bytes was 1000.00, and is 940.00"]);
    assert_eq!(differences(last, last, 0.0), [""; 0]);
    assert_eq!(differences("protocol outstanding steps\n", now, 0.05).len(), 1);
}

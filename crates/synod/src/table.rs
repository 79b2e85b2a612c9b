//! Aligned tables, for all commands.

use crate::out;
use std::ops::Range;
use unicode_width::UnicodeWidthStr;

/// Returns a row from cells of any types that can be displayed.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($cell.to_string()),*] };
}

/// Prints the rows below a header. Prints nothing without rows.
pub fn print<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    let lines = Vec::from_iter([header.map(String::from)].into_iter().chain(rows).map(Vec::from));
    if lines.len() > 1 {
        print!("{}", format(lines));
    }
}

/// Formats a line for each row, with each column as wide as its longest cell.
pub fn format(rows: impl IntoIterator<Item = Vec<String>>) -> String {
    format_with_numbers(rows, 0..0)
}

/// Same as [`format()`], with the columns in `numbers` aligned to the right.
///
/// The last cell of a short row is a remark, which runs across the other columns.
pub fn format_with_numbers(rows: impl IntoIterator<Item = Vec<String>>, numbers: Range<usize>) -> String {
    let inline = |row: Vec<String>| Vec::from_iter(row.iter().map(|cell| out::inline(cell).into_owned()));
    let rows = Vec::from_iter(rows.into_iter().map(inline));

    let mut widths = vec![0; rows.iter().map(Vec::len).max().unwrap_or(0)];
    for row in &rows {
        let aligned = if row.len() < widths.len() { row.len().saturating_sub(1) } else { row.len() };
        for (width, cell) in widths.iter_mut().zip(&row[..aligned]) {
            *width = cell.width().max(*width);
        }
    }

    let pad = |(column, cell): (usize, &String)| {
        let padding = " ".repeat(widths[column].saturating_sub(cell.width()));
        if numbers.contains(&column) { padding + cell } else { format!("{cell}{padding}") }
    };
    let line = |row: &Vec<String>| Vec::from_iter(row.iter().enumerate().map(pad)).join("  ");
    rows.iter().map(|row| format!("{}\n", line(row).trim_end_matches(' '))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_as_a_terminal_shows_them() {
        let rows = [row!["name", "n", "state"], row!["東京都", 100, "up"], row!["ü", "a long remark"]];
        let expected = "name      n  state\n東京都  100  up\nü       a long remark\n";
        assert_eq!(format_with_numbers(rows, 1..2), expected);
    }
}

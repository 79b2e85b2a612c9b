//! Tables in the output of `list` commands.

/// Prints the rows below a header, with each column as wide as its longest cell. Prints nothing without rows.
pub fn print<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    let lines: Vec<[String; N]> = [header.map(String::from)].into_iter().chain(rows).collect();
    if lines.len() == 1 {
        return;
    }

    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    for line in &lines {
        let pad = |(cell, width): (&String, usize)| cell.clone() + &" ".repeat(width - cell.chars().count());
        let cells: Vec<String> = line.iter().zip(widths).map(pad).collect();
        println!("{}", cells.join("  ").trim_end());
    }
}

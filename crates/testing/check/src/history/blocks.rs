//! Parses the event lines of a history in blocks.
//!
//! Parsing a short line in canonical form takes less time than its hand-over between threads. From the first
//! other line of a block on, its lines are parsed on several threads if there are many.

use std::io::{BufRead, Read};

use super::format::{Event, ReadLimits};
use super::{Nanos, canonical};
use crate::{Error, parallel};

/// Number of bytes read at a time, to which the rest of the last line is added.
const BLOCK_BYTES: u64 = 1 << 20;

/// Maximum length in bytes of a line that is not worth a thread.
const SHORT_LINE_BYTES: u64 = 1 << 10;

/// A line as an event with its time, or the problem with the line.
type Parsed<'a> = Result<(Option<Nanos>, Event<'a>), String>;

/// Receives the number of a line and its event.
type Take<'t> = dyn FnMut(u64, Parsed<'_>) -> Result<(), Error> + 't;

/// Calls `take` with each event line and its number, in order, until the end or the first error. `number` is
/// the number of the last line read before.
pub(super) fn each_event(
    mut input: impl BufRead,
    mut number: u64,
    limits: ReadLimits,
    take: &mut Take<'_>,
) -> Result<(), Error> {
    let mut block = Vec::new();
    loop {
        block.clear();
        input.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)?;
        if block.last().is_some_and(|last| *last != b'\n') {
            let line_max = limits.line_bytes_max.saturating_add(2);
            input.by_ref().take(line_max).read_until(b'\n', &mut block)?;
        }
        if block.is_empty() {
            return Ok(());
        }
        let parsed = each_canonical(&block, &mut number, limits, take)?;
        let lines = lines(&block[parsed..])?;
        let first = number + 1;
        for parsed in parallel::map(&lines, |at, line| parse(line, first + at as u64, limits)) {
            number += 1;
            if let Some(parsed) = parsed? {
                take(number, parsed)?;
            }
        }
    }
}

/// Calls `take` for each line up to the first one that is long or not in canonical form. Returns the length
/// of these lines in bytes.
fn each_canonical(
    block: &[u8],
    number: &mut u64,
    limits: ReadLimits,
    take: &mut Take<'_>,
) -> Result<usize, Error> {
    let Ok(block) = std::str::from_utf8(block) else { return Ok(0) };
    let line_max = limits.line_bytes_max.min(SHORT_LINE_BYTES);
    let mut length = 0;
    for line in block.split_inclusive('\n') {
        let text = line.strip_suffix('\n').filter(|text| text.len() as u64 <= line_max);
        let Some(event) = text.and_then(canonical::parse) else { break };
        *number += 1;
        length += line.len();
        take(*number, Ok(event))?;
    }
    Ok(length)
}

/// Splits a block into lines with their line ends.
fn lines(mut block: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut lines = Vec::new();
    while !block.is_empty() {
        let start = block;
        let length = block.skip_until(b'\n')?;
        lines.push(&start[..length]);
    }
    Ok(lines)
}

/// Parses a line. `None` if it is blank; the error is a limit that it exceeds.
fn parse(line: &[u8], number: u64, limits: ReadLimits) -> Result<Option<Parsed<'_>>, Error> {
    let (line, ended) = line.strip_suffix(b"\n").map_or((line, false), |line| (line, true));
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.len() as u64 > limits.line_bytes_max {
        let value = limits.line_bytes_max;
        return Err(Error::TooLarge { line: number, limit: "line_bytes_max", value });
    }
    let text = std::str::from_utf8(line).map_err(|error| Error::Malformed {
        line: number,
        problem: format!("this is not UTF-8 text: {error}"),
    })?;
    if text.trim().is_empty() {
        return Ok(None);
    }
    Ok(Some(Event::parse(text, ended)))
}

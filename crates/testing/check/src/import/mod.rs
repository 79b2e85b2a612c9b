//! Importers for the history formats of other tools.
//!
//! [`any`] detects the format. Errors name the invalid line and what was expected there. Importers must not
//! panic on any input.

mod dbcop;
mod edn;
mod jepsen;
mod jepsen_log;
mod kafka;
mod operations;
mod order;
mod plume;
mod sessions;

pub use dbcop::dbcop;
pub use jepsen::jepsen_edn;
pub use jepsen_log::jepsen_log;
pub use plume::plume;

use std::io::{BufRead, Cursor, Read};

use crate::Error;
use crate::history::History;
use crate::history::format::{BYTE_ORDER_MARK, ReadLimits};
use operations::Reading;

/// Number of bytes read to detect the format.
const SNIFF_BYTES: u64 = 256 << 10;

/// A supported file format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Synod's JSON lines; see `docs/reference/history-format.md`.
    Synod,
    /// `history.edn` of Jepsen and Maelstrom, the same in JSON, and Porcupine's key-value logs.
    Edn,
    /// Jepsen's text log and `history.txt`.
    JepsenLog,
    /// `r(key,value,session,txn)`, the format of Plume, PolySI and IsoVista.
    Plume,
    /// dbcop's JSON.
    Dbcop,
}

/// Detects the format from the start of a file. `None` if the format is not supported.
///
/// ```
/// use synod_check::import::{Format, detect};
/// assert_eq!(detect(b"; a comment\n{:process 0, :type :invoke, :f :read, :value nil}"), Some(Format::Edn));
/// assert_eq!(detect(b"w(1,2,0,0)\n"), Some(Format::Plume));
/// assert_eq!(detect(b"hello"), None);
/// ```
pub fn detect(start: &[u8]) -> Option<Format> {
    let text = String::from_utf8_lossy(start);
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines().find(|line| !line.starts_with([';', '#']) || line.starts_with("#jepsen"))?;
    let compact: String = text.chars().filter(|c| !c.is_whitespace()).take(4096).collect();
    if !first.starts_with(['{', '[', '(', '#']) && lines().any(jepsen_log::is_operation) {
        return Some(Format::JepsenLog);
    }
    if first.starts_with("r(") || first.starts_with("w(") {
        return Some(Format::Plume);
    }
    if compact.starts_with("{\"") {
        let has = |field: &str| compact.contains(field);
        return Some(
            match (
                has("\"synod-history\"") || has("\"event\":"),
                has("\"type\":") && (has("\"process\":") || has("\"value\":")),
            ) {
                (true, _) => Format::Synod,
                (_, true) => Format::Edn,
                _ => Format::Dbcop,
            },
        );
    }
    if first.starts_with(['{', '[', '(', '#']) {
        let is_dbcop = compact.starts_with("[[") && compact.contains("{\"events\":[");
        return Some(if is_dbcop || compact.starts_with("[[{\"") { Format::Dbcop } else { Format::Edn });
    }
    None
}

/// True if the text begins with an array of the lines of Synod's format.
fn is_array_of_lines(start: &[u8]) -> bool {
    let text = String::from_utf8_lossy(start);
    let items = text.trim_start_matches(BYTE_ORDER_MARK).trim_start().strip_prefix('[');
    let first = items.and_then(|items| items.split('}').next());
    first.is_some_and(|first| first.contains("\"synod-history\""))
}

/// Describes content that must be converted before it can be read. `None` if it need not.
fn needs_conversion(start: &[u8]) -> Option<&'static str> {
    match start {
        // UTF-16 with its byte-order mark, or with an ASCII character at the start.
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=0x7f, 0, 1..=0x7f, 0, ..]
        | [0, 1..=0x7f, 0, 1..=0x7f, ..] => {
            Some("this text is in UTF-16; convert it to UTF-8, for instance with `iconv -f UTF-16 -t UTF-8`")
        }
        [0x1f, 0x8b, ..] => Some("this is compressed with gzip; decompress it first"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("this is compressed with zstd; decompress it first"),
        _ if is_array_of_lines(start) => Some(
            "this is a JSON array, but a history has one object on each line; convert it with `jq -c '.[]'`",
        ),
        _ if !start.contains(&b'\n') && start.trim_ascii().contains(&b'\r') => {
            Some("its lines end with CR alone; convert them to LF, for instance with `tr '\\r' '\\n'`")
        }
        _ => None,
    }
}

/// Reads a history in any supported format; returns it with the detected format.
///
/// # Errors
///
/// If the format is not supported, a line is invalid or a limit is exceeded. The error has the line number
/// and what was expected.
///
/// ```
/// # use synod_check::{import, ReadLimits};
/// let (history, format) = import::any("w(1,2,0,0)\nr(1,2,1,0)\n".as_bytes(), ReadLimits::default())?;
/// assert_eq!((history.operations.len(), format), (2, import::Format::Plume));
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn any(mut input: impl BufRead, limits: ReadLimits) -> Result<(History, Format), Error> {
    detect_and_read(&mut input, limits, Reading::Interpreted)
}

/// Reads a history like [`any`], for a user's model. Jepsen's events may have any `:f`, and their `:value`
/// becomes the value of the call or of the answer as it is. Every `:fail` means that there was no effect.
///
/// # Errors
///
/// As [`any`].
pub fn verbatim(mut input: impl BufRead, limits: ReadLimits) -> Result<(History, Format), Error> {
    detect_and_read(&mut input, limits, Reading::Verbatim)
}

/// Not generic, so that the parsers are compiled and optimised with this crate.
fn detect_and_read(
    input: &mut dyn BufRead,
    limits: ReadLimits,
    reading: Reading,
) -> Result<(History, Format), Error> {
    let mut start = Vec::new();
    (&mut *input).take(SNIFF_BYTES).read_to_end(&mut start)?;
    if let Some(problem) = needs_conversion(&start) {
        return Err(Error::Malformed { line: 1, problem: problem.into() });
    }
    let format = detect(&start);
    let input = Cursor::new(start).chain(input);
    let history = match format {
        Some(Format::Synod) => History::read(input, limits),
        Some(Format::Edn) => jepsen::read(input, limits, reading),
        Some(Format::JepsenLog) => jepsen_log::read(input, limits, reading),
        Some(Format::Plume) => plume(input, limits),
        Some(Format::Dbcop) => dbcop(input, limits),
        None => Err(Error::Malformed {
            line: 1,
            problem: "the format is unknown; expected Synod's JSON lines (with a header such as \
                {\"synod-history\":1,\"object\":\"kv\"}), Jepsen's history.edn or text log, lines such as \
                r(key,value,session,txn), or dbcop's JSON"
                .into(),
        }),
    };
    Ok((history?, format.expect("an unknown format is an error")))
}

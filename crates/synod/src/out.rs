//! All output of the commands. The macros here shadow the standard library's.
//!
//! Keys, values and names come from applications, so their control characters must never reach a terminal,
//! which would execute them. They are [escaped](escape) there, and always on standard error. A pipe or a file
//! on standard output gets the exact bytes. The macros cannot tell a user's line break from the command's
//! own, so text that must stay in its line passes through [`inline`] or [`row`].
//!
//! A closed pipe, as in `synod sim cap | head`, is ignored: the command runs to its end, and its exit status
//! tells the result. Any other failure of standard output fails the command.

use std::borrow::Cow;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::{LazyLock, OnceLock};

/// Prints to standard output with [`write()`].
macro_rules! print {
    ($($arg:tt)*) => { $crate::out::write(format!($($arg)*).as_bytes()) };
}

/// Prints a line to standard output with [`write()`].
macro_rules! println {
    () => { print!("\n") };
    ($($arg:tt)*) => { print!("{}\n", format_args!($($arg)*)) };
}

/// Prints to standard error with [`write_error`].
macro_rules! eprint {
    ($($arg:tt)*) => { $crate::out::write_error(&format!($($arg)*)) };
}

/// Prints a line to standard error with [`write_error`].
macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($arg:tt)*) => { eprint!("{}\n", format_args!($($arg)*)) };
}

/// The control characters that only lay out text.
const LAYOUT: &[char] = &['\n', '\t'];

static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// True if standard output is a terminal.
pub fn is_terminal() -> bool {
    *IS_TERMINAL
}

/// Writes to standard output.
pub fn write(bytes: &[u8]) {
    let escaped = is_terminal().then(|| escape(bytes, LAYOUT));
    let mut output = io::stdout().lock();
    let written = output.write_all(escaped.as_ref().map_or(bytes, String::as_bytes));
    if let Err(error) = written.and_then(|()| output.flush())
        && error.kind() != ErrorKind::BrokenPipe
    {
        FAILURE.get_or_init(|| error);
    }
}

/// Writes to standard error. It has only messages for people, which often end up in a log.
pub fn write_error(text: &str) {
    let _ = io::stderr().write_all(escape(text.as_bytes(), LAYOUT).as_bytes());
}

/// Returns the reason why some of the standard output is lost, if it is.
pub fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}

/// Prints the parts as one line. On a terminal, they cannot forge another one.
pub fn row(parts: &[&[u8]]) {
    let line = parts.concat();
    match is_terminal() {
        true => println!("{}", escape(&line, &[])),
        false => write(&[&line[..], b"\n"].concat()),
    }
}

/// Returns a user's text for a part of a line. On a terminal, it cannot forge another line.
pub fn inline(text: &str) -> Cow<'_, str> {
    if is_terminal() { escape(text.as_bytes(), &[]).into() } else { text.into() }
}

/// Escapes bytes that are not UTF-8, and all characters that control a terminal, apart from those in `kept`.
///
/// JSON keeps its meaning, because the characters that it does not escape itself get its own notation.
pub fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if kept.contains(&character) => text.push(character),
                ..' ' => text.extend((character as u8).escape_ascii().map(char::from)),
                // The other controls, the separators of lines, and the characters that reorder text.
                '\x7f'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    text += &format!("\\u{:04x}", u32::from(character));
                }
                _ => text.push(character),
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_controls_and_invalid_bytes_are_escaped() {
        let bytes = ["Zürich\x1b]0;\x07\r\n\t\u{9b}\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(escape(&bytes, &[]), r"Zürich\x1b]0;\x07\r\n\t\u009b\u202e\xff");
        assert_eq!(escape(b"a\r\n\tb", LAYOUT), "a\\r\n\tb");
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let text = String::from_iter('\0'..'\u{2100}');
        let json = escape(serde_json::to_string(&text).expect("JSON").as_bytes(), LAYOUT);
        assert!(!json.contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), text);
    }
}

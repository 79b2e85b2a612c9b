//! Questions to the person at the terminal.

use crate::common::failure::{Done, Failure};
use std::io::{IsTerminal, stderr, stdin};

/// True if somebody can see and answer a question.
pub fn can_ask() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Asks a question whose default answer is no.
///
/// # Errors
/// The answer is not yes.
pub fn confirm(question: &str) -> Done {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let _ = stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::No("Nothing was changed.".into())),
    }
}

//! `synod completions` and `synod man`: shell completions and manual pages, generated from the command line's
//! definition.

use crate::common::failure::{Done, Failure};
use clap::{Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;

pub const COMPLETIONS_EXAMPLE: &str = "\
Examples:
  # bash, for this session; for all sessions, add the line to ~/.bashrc
  source <(synod completions bash)
  # fish
  mkdir -p ~/.config/fish/completions
  synod completions fish > ~/.config/fish/completions/synod.fish";

pub const MAN_EXAMPLE: &str = "\
Example:
  synod man man1

Then `man ./man1/synod.1` shows the first page.";

/// Options of `synod completions`.
#[derive(Args, Debug)]
pub struct Completions {
    /// Shell for which to print the script
    #[arg(value_enum)]
    pub shell: Shell,
}

/// Options of `synod man`.
#[derive(Args, Debug)]
pub struct Man {
    /// Directory for the pages, one for each command; created if it does not exist
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}

/// Prints the completions of `command` for a shell.
pub fn completions(options: &Completions, mut command: Command) -> Done {
    let mut script = Vec::new();
    clap_complete::generate(options.shell, &mut command, "synod", &mut script);
    // Ignore errors: a reader that has closed the pipe needs no more.
    crate::out::write(&script);
    Ok(())
}

/// Writes the manual pages of `command` and its subcommands.
pub fn man(options: &Man, command: Command) -> Done {
    let directory = &options.directory;
    let written =
        std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| Failure::Usage(format!("Cannot write to {}: {error}.", directory.display())))
}

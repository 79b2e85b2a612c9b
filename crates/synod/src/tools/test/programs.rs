//! External programs: finding them, running them, and wrapping one in another.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

/// Directories of administrators' tools, which the `PATH` of other users often lacks.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/sbin", "/sbin"];

/// Finds a program in `PATH`, or else in additional directories.
pub fn find(name: &Path, additional: Vec<PathBuf>) -> Option<PathBuf> {
    let directories: Vec<PathBuf> = match name.components().count() {
        1 => env::split_paths(&env::var_os("PATH").unwrap_or_default()).chain(additional).collect(),
        _ => vec![PathBuf::new()],
    };
    let file = directories.iter().map(|directory| directory.join(name)).find(|file| file.is_file())?;
    std::path::absolute(file).ok()
}

/// A Linux tool that a fault needs.
#[derive(Clone, Copy)]
pub struct Tool {
    name: &'static str,
    package: &'static str,
}

pub const IP: Tool = Tool { name: "ip", package: "iproute2" };
pub const MOUNT: Tool = Tool { name: "mount", package: "mount" };
pub const NFT: Tool = Tool { name: "nft", package: "nftables" };
pub const NSENTER: Tool = Tool { name: "nsenter", package: "util-linux" };
pub const STRACE: Tool = Tool { name: "strace", package: "strace" };
pub const UNSHARE: Tool = Tool { name: "unshare", package: "util-linux" };

impl Tool {
    /// # Errors
    /// The tool is not installed. The message names its package.
    pub fn path(self) -> io::Result<PathBuf> {
        let Tool { name, package } = self;
        if !cfg!(target_os = "linux") {
            return Err(io::Error::other(format!("`{name}` exists only on Linux. Run the test there")));
        }
        find(name.as_ref(), SYSTEM_DIRECTORIES.map(PathBuf::from).into())
            .ok_or_else(|| io::Error::other(format!("`{name}` is missing. Install the package {package}")))
    }

    /// # Errors
    /// As [`Tool::path`].
    pub fn command(self, arguments: &[&str]) -> io::Result<Command> {
        let mut command = Command::new(self.path()?);
        command.args(arguments);
        Ok(command)
    }
}

/// Appends a command to one that runs it, such as `env`. Keeps its variables and its working directory.
pub fn wrap(mut wrapper: Command, inner: &Command) -> Command {
    wrapper.arg(inner.get_program()).args(inner.get_args());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    if let Some(directory) = inner.get_current_dir() {
        wrapper.current_dir(directory);
    }
    wrapper
}

/// Runs a short command, and returns its output.
///
/// # Errors
/// It cannot be started, or fails. The message is then the first line of its standard error.
pub async fn output(command: Command) -> io::Result<String> {
    let output =
        tokio::process::Command::from(command).stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(errors.lines().next().map_or(output.status.to_string(), str::to_owned)))
}

//! A temporary directory for secret data, such as a decrypted backup.

use crate::helper;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// Argument of the process that removes the directory after the end of its parent.
const CLEANER: &str = "--internal-cleaner";
/// Beginning of the directory's name.
const PREFIX: &str = "synod-private-";

/// A directory that only this user can read, and that does not outlast this process.
///
/// A signal runs no destructor. So a helper in another process group removes the directory when its pipe from
/// this process closes. The program must call [`maybe_run_helper`](crate::maybe_run_helper) at its start.
#[derive(Debug)]
pub struct PrivateDirectory {
    directory: TempDir,
    cleaner: Child,
}

impl PrivateDirectory {
    /// Creates it in the system's temporary directory.
    ///
    /// # Errors
    /// That is not writable, or the helper cannot be started.
    pub fn create() -> io::Result<PrivateDirectory> {
        let directory =
            tempfile::Builder::new().prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir()?;
        let mut command = helper::command(CLEANER)?;
        command.arg(directory.path()).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut private = PrivateDirectory { cleaner: command.spawn()?, directory };
        private.cleaner.stdout.take().expect("it is a pipe").read_exact(&mut [0])?;
        Ok(private)
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        // This closes the pipe. If the helper has failed, dropping the `TempDir` removes the directory.
        let _ = self.cleaner.wait();
    }
}

/// Does the work of the helper with this role, if it is that of a private directory.
pub(crate) fn maybe_help(role: &OsStr) -> Option<io::Result<()>> {
    let is_private =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    let path = std::env::args_os().nth(2).filter(|path| role == CLEANER && is_private(path.as_ref()))?;
    Some(helper::report_ready().and_then(|()| {
        io::copy(&mut io::stdin(), &mut io::sink())?;
        fs::remove_dir_all(path)
    }))
}

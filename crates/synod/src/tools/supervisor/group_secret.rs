//! The secret of the further groups that a demo or a test starts.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Returns the secret in a file. Writes a random one if it has none, which only this user can read.
pub fn read_or_create(path: &Path) -> io::Result<String> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    if file.metadata()?.len() == 0 {
        file.write_all(synod_server::new_token()?.0.as_bytes())?;
    }
    fs::read_to_string(path)
}

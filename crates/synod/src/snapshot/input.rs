//! Backups as the input of a command: files or standard input, encrypted or not.

use super::{STREAM, failure, scratch};
use crate::common::failure::Failure;
use clap::Args;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Option of the commands that read a backup.
#[derive(Args, Debug)]
pub struct Decryption {
    /// File with the secret key for an encrypted backup, from `age-keygen`
    #[arg(long, value_name = "FILE", env = "SYNOD_IDENTITY")]
    pub identity: Option<PathBuf>,
}

impl Decryption {
    /// Calls `read` with an unencrypted snapshot. For standard input or an encrypted file, that is a
    /// temporary file in a private directory.
    pub fn with_plain<T>(
        &self,
        file: &Path,
        read: impl FnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if file != Path::new(STREAM) {
            return self.maybe_decrypt(file, read);
        }
        let (_directory, path) = scratch()?;
        let copied = File::create(&path).and_then(|mut copy| io::copy(&mut io::stdin().lock(), &mut copy));
        copied.map_err(|error| {
            Failure::Storage(format!("Cannot copy the input to {}: {error}.", path.display()))
        })?;
        self.maybe_decrypt(&path, read)
    }

    fn maybe_decrypt<T>(
        &self,
        file: &Path,
        read: impl FnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if !synod_server::is_encrypted(file) {
            return read(file);
        }
        let identity = self.identity.as_ref().ok_or_else(|| {
            Failure::Usage(
                "The backup is encrypted. Name the file with its secret key: --identity FILE.".into(),
            )
        })?;
        let keys = synod_text_file::read(identity)
            .map_err(|error| Failure::Usage(format!("Cannot read {}: {error}.", identity.display())))?;

        let (_directory, plain) = scratch()?;
        synod_server::decrypt_snapshot(file, &keys, &plain).map_err(failure)?;
        read(&plain)
    }
}

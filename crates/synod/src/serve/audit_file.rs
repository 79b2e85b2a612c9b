//! The file of the audit log, which follows its name when logrotate renames or deletes it.

use super::background::Background;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

/// The destination of audit records.
pub enum AuditFile {
    Regular {
        path: PathBuf,
        file: File,
    },
    /// Standard output, a pipe or a device. Unlike a file, it may block for long.
    Stream(Background),
}

impl AuditFile {
    /// Opens a file for appending, or standard output for `-`.
    pub fn open(path: &str) -> io::Result<AuditFile> {
        if path == "-" {
            return Ok(AuditFile::Stream(Background::start(io::stdout())));
        }
        let file = options().open(path)?;
        Ok(match file.metadata()?.is_file() {
            true => AuditFile::Regular { path: path.into(), file },
            false => AuditFile::Stream(Background::start(file)),
        })
    }

    /// Opens the file again if its name no longer refers to it. After an error, the old one stays in use.
    pub fn follow_name(&mut self) -> io::Result<()> {
        let AuditFile::Regular { path, file } = self else { return Ok(()) };
        let open = file.metadata()?;
        if !fs::metadata(&path).is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            *file = options().open(path)?;
        }
        Ok(())
    }

    pub fn append(&mut self, line: String) -> io::Result<()> {
        match self {
            AuditFile::Regular { file, .. } => file.write_all(line.as_bytes()),
            AuditFile::Stream(output) => output.send(line.into_bytes()),
        }
    }

    /// Waits until everything is written, at most for a short time.
    pub fn finish(&self) {
        if let AuditFile::Stream(output) = self {
            output.finish();
        }
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600);
    options
}

//! Encrypted backups: a snapshot inside a file of the format [age](https://age-encryption.org/v1).
//!
//! The writer has only public keys, yet must verify what reached the disk. So it adds a recipient of its own,
//! whose identity exists only in memory, reads the file back with it, and drops it. The header's MAC covers
//! the keys for the other recipients, so that finds their damage too.

use super::restore::{SnapshotInfo, verify_snapshot};
use crate::config::{Identity, Recipients};
use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, IdentityFile};
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;
use synod_runtime::Error;

/// Beginning of every encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// A backup that is being written.
pub struct BackupWriter<'a> {
    path: &'a Path,
    output: Output,
}

enum Output {
    Plain(File),
    Encrypted(StreamWriter<File>, Identity),
}

impl<'a> BackupWriter<'a> {
    /// Creates a new file that only its owner can read.
    ///
    /// # Errors
    /// The file exists already, or cannot be written.
    pub fn create(path: &'a Path, recipients: &Recipients) -> io::Result<BackupWriter<'a>> {
        let file = create_private(path)?;
        if recipients.is_empty() {
            return Ok(BackupWriter { path, output: Output::Plain(file) });
        }
        let (encryptor, own) = recipients.encryptor()?;
        Ok(BackupWriter { path, output: Output::Encrypted(encryptor.wrap_output(file)?, own) })
    }

    /// Syncs the file, and [verifies](verify_snapshot) it. An encrypted one is first decrypted to the new
    /// file `scratch`, in a private directory that the caller removes.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if it is not an intact snapshot. Other errors if a file cannot be written.
    pub fn finish(self, scratch: &Path) -> Result<SnapshotInfo, Error> {
        match self.output {
            Output::Plain(file) => thread::scope(|scope| {
                let syncing = scope.spawn(|| file.sync_all());
                let verified = verify_snapshot(self.path);
                syncing.join().unwrap_or_else(|panic| resume_unwind(panic)).map_err(unwritable(self.path))?;
                verified
            }),
            Output::Encrypted(stream, own) => {
                stream.finish().and_then(|file| file.sync_all()).map_err(unwritable(self.path))?;
                decrypt(self.path, &[own], scratch)?;
                verify_snapshot(scratch)
            }
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match &mut self.output {
            Output::Plain(file) => file,
            Output::Encrypted(stream, _) => stream,
        }
    }
}

impl Write for BackupWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}

/// True if a file can be read, and is encrypted.
pub fn is_encrypted(file: &Path) -> bool {
    let mut first = [0; MAGIC.len()];
    // Reading a pipe would consume its beginning.
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut first)).is_ok()
        && first == MAGIC
}

/// Decrypts a backup to the new file `to`. `identities` is the text of a file from `age-keygen`.
///
/// # Errors
/// [`Error::Config`] if that text has no key, and [`Error::Snapshot`] if the backup is damaged or is for
/// other keys. Other errors if `to` cannot be written.
pub fn decrypt_snapshot(file: &Path, identities: &str, to: &Path) -> Result<(), Error> {
    let parsed =
        IdentityFile::from_buffer(identities.as_bytes()).ok().and_then(|it| it.into_identities().ok());
    let identities = parsed.filter(|all| !all.is_empty()).ok_or_else(|| {
        let why = "identity: use a file from `age-keygen`, with a line AGE-SECRET-KEY-... and no passphrase";
        Error::Config(vec![why.to_owned()])
    })?;
    decrypt(file, &identities, to)
}

fn decrypt(file: &Path, identities: &[Identity], to: &Path) -> Result<(), Error> {
    let bad = |why: String| Error::Snapshot { path: file.to_owned(), why };
    let damaged = |why: String| bad(format!("is damaged ({why}): use another copy"));
    let input = File::open(file).map_err(|error| bad(format!("cannot be opened: {error}")))?;
    let identities = identities.iter().map(|identity| &**identity as &dyn age::Identity);
    let opened = Decryptor::new_buffered(BufReader::new(input)).and_then(|it| it.decrypt(identities));
    let mut plain = opened.map_err(|error| match error {
        DecryptError::NoMatchingKeys => bad("is encrypted to other keys: use another identity".to_owned()),
        _ => damaged("its header cannot be decrypted".to_owned()),
    })?;

    // `io::copy` would not tell a damaged input from a full disk.
    let mut output = create_private(to).map_err(unwritable(to))?;
    let mut buffer = vec![0; 64 << 10];
    loop {
        match plain.read(&mut buffer).map_err(|error| damaged(error.to_string()))? {
            0 => return Ok(()),
            length => output.write_all(&buffer[..length]).map_err(unwritable(to))?,
        }
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().create_new(true).write(true).mode(0o600).open(path)
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Directory {
        path: synod_runtime::draft::parent(path).to_owned(),
        why: format!("a backup cannot be written there ({error}): check its permissions and its free space"),
    }
}

#[cfg(test)]
mod tests {
    #![expect(deprecated, reason = "X25519 is the kind of key that `age-keygen` creates by default")]

    use super::*;
    use age::secrecy::ExposeSecret;
    use age::{pq, x25519};
    use std::fs;

    const INTACT: &[u8] = include_bytes!("../../tests/e2e/etcd/synod.snapshot");

    /// Returns the public and the secret text of a new key.
    fn classic() -> (String, String) {
        let identity = x25519::Identity::generate();
        (identity.to_public().to_string(), identity.to_string().expose_secret().to_owned())
    }

    fn post_quantum() -> (String, String) {
        let identity = pq::Identity::generate();
        (identity.to_public().to_string(), identity.to_string().expose_secret().to_owned())
    }

    fn encrypted(keys: &[String], on_written: impl Fn(&Path)) -> Result<Vec<u8>, Error> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("backup");
        let mut writer = BackupWriter::create(&path, &Recipients::parse(keys).expect("keys")).expect("new");
        writer.write_all(INTACT).expect("written");
        on_written(&path);
        writer.finish(&directory.path().join("plain"))?;
        assert!(is_encrypted(&path));
        Ok(fs::read(path).expect("a file"))
    }

    fn decrypted(bytes: &[u8], identity: &str) -> Result<Vec<u8>, Error> {
        let directory = tempfile::tempdir().expect("a directory");
        let [from, to] = ["backup", "plain"].map(|name| directory.path().join(name));
        fs::write(&from, bytes).expect("written");
        decrypt_snapshot(&from, identity, &to).map(|()| fs::read(to).expect("a file"))
    }

    #[test]
    fn each_recipient_can_decrypt_a_backup_and_nobody_else() {
        for new_key in [classic, post_quantum] {
            let [first, second, other] = [(); 3].map(|()| new_key());
            let bytes = encrypted(&[first.0, second.0], |_| {}).expect("verified");
            assert_eq!(decrypted(&bytes, &first.1).expect("a recipient"), INTACT);
            assert_eq!(decrypted(&bytes, &second.1).expect("a recipient"), INTACT);
            assert!(matches!(decrypted(&bytes, &other.1), Err(Error::Snapshot { .. })));
            assert!(matches!(decrypted(&bytes, &other.0), Err(Error::Config(_))));
            assert!(matches!(decrypted(&bytes[..bytes.len() - 1], &first.1), Err(Error::Snapshot { .. })));
        }
    }

    #[test]
    fn the_writer_detects_damage_to_the_key_of_another_recipient() {
        let damage = |path: &Path| {
            let mut bytes = fs::read(path).expect("a file");
            let at = "age-encryption.org/v1\n-> X25519 ".len();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            fs::write(path, bytes).expect("written");
        };
        assert!(matches!(encrypted(&[classic().0], damage), Err(Error::Snapshot { .. })));
    }

    #[test]
    fn secret_keys_and_mixed_kinds_are_no_recipients() {
        assert!(Recipients::parse(&[classic().1]).is_err());
        assert!(Recipients::parse(&[classic().0, post_quantum().0]).is_err());
    }
}

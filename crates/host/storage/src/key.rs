//! Key pairs of data directories, and signatures that authenticate members.

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use synod_replica::identity::Digits;

/// Length of a signature, in bytes.
pub const SIGNATURE_BYTES: usize = 64;
/// Prefix of all signed data (domain separation): a signature is not valid in another protocol.
const CONTEXT: &[u8] = b"synod peer 4\0";

/// Returns random bytes from the operating system.
///
/// # Errors
/// Fails if the operating system's generator is unavailable.
pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

/// Key pair of a data directory. The private key never leaves the directory.
pub struct DirectoryKey(SigningKey);

impl std::fmt::Debug for DirectoryKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DirectoryKey({})", self.public())
    }
}

impl DirectoryKey {
    /// Reads the key file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or does not contain a key.
    pub fn read(path: &Path) -> io::Result<Option<DirectoryKey>> {
        match fs::read_to_string(path) {
            Ok(text) => match Digits::parse(text.trim_end()) {
                Some(secret) => Ok(Some(DirectoryKey(SigningKey::from_bytes(&secret.0)))),
                None => {
                    Err(io::Error::new(io::ErrorKind::InvalidData, "it does not hold 64 hexadecimal digits"))
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Generates a key and writes it to a file that only its owner can read. The caller syncs the directory.
    ///
    /// # Errors
    /// Fails if there are no random numbers, or if the file cannot be written.
    pub fn create(path: &Path) -> io::Result<DirectoryKey> {
        let key = DirectoryKey(SigningKey::from_bytes(&random()?));
        key.write(path).map(|()| key)
    }

    /// Writes the key to a file that only its owner can read. The caller syncs the directory.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let temporary = path.with_extension("new");
        // Left over from an interrupted start.
        let _ = fs::remove_file(&temporary);
        let mut file: File = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        writeln!(file, "{}", Digits(self.0.to_bytes()))?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    }

    /// Returns the public key.
    pub fn public(&self) -> Digits {
        Digits(self.0.verifying_key().to_bytes())
    }

    /// Signs a list of byte strings.
    pub fn sign(&self, parts: &[&[u8]]) -> [u8; SIGNATURE_BYTES] {
        self.0.sign(&message(parts)).to_bytes()
    }
}

/// True if `signature` is the key owner's signature of `parts`.
pub fn verify(key: &Digits, parts: &[&[u8]], signature: &[u8]) -> bool {
    let Ok(signature) = Signature::from_slice(signature) else { return false };
    VerifyingKey::from_bytes(&key.0).is_ok_and(|key| key.verify_strict(&message(parts), &signature).is_ok())
}

/// Encodes the parts, each with its length as a prefix, so that different lists never encode to the same
/// bytes.
fn message(parts: &[&[u8]]) -> Vec<u8> {
    let mut message = CONTEXT.to_vec();
    for part in parts {
        message.extend_from_slice(&(part.len() as u64).to_le_bytes());
        message.extend_from_slice(part);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_key_creates_valid_signatures() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("KEY");
        assert!(DirectoryKey::read(&path).expect("no file is no error").is_none());
        let key = DirectoryKey::create(&path).expect("written");
        let again = DirectoryKey::read(&path).expect("readable").expect("there is one");
        assert_eq!(key.public(), again.public());
        let signature = again.sign(&[b"ab", b"c"]);
        assert!(verify(&key.public(), &[b"ab", b"c"], &signature));
        assert!(!verify(&key.public(), &[b"a", b"bc"], &signature));
        let other = DirectoryKey::create(&dir.path().join("OTHER")).expect("written");
        assert!(!verify(&other.public(), &[b"ab", b"c"], &signature));
        assert!(!verify(&key.public(), &[b"ab", b"c"], &signature[1..]));
        fs::write(&path, "garbage").expect("written");
        assert!(DirectoryKey::read(&path).is_err());
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_may_read_a_key() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("KEY");
        DirectoryKey::create(&path).expect("written");
        let mode = fs::metadata(&path).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }
}

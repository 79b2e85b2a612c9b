//! The public keys for encrypted backups.

#![expect(deprecated, reason = "X25519 is the kind of key that `age-keygen` creates by default")]

use age::{Encryptor, pq, x25519};
use std::io;
use std::panic::catch_unwind;

/// The secret key that opens a backup.
pub(crate) type Identity = Box<dyn age::Identity + Send + Sync>;

/// The public keys to which backups are encrypted. Without any, they are not encrypted.
#[derive(Clone, Debug, Default)]
pub struct Recipients {
    classic: Vec<x25519::Recipient>,
    post_quantum: Vec<pq::Recipient>,
}

impl Recipients {
    /// Parses keys as `age-keygen` prints them.
    ///
    /// # Errors
    /// The reason and the remedy. It omits the text, which may be a secret key.
    pub fn parse(texts: &[String]) -> Result<Recipients, &'static str> {
        let mut all = Recipients::default();
        for text in texts {
            match (text.parse(), text.parse()) {
                (Ok(key), _) => all.classic.push(key),
                (_, Ok(key)) => all.post_quantum.push(key),
                _ => return Err("this is not a public key: use the one that `age-keygen` prints, age1..."),
            }
        }
        if !all.classic.is_empty() && !all.post_quantum.is_empty() {
            return Err("a post-quantum key (age1pq1...) cannot be combined with another kind: remove one");
        }
        // The library panics at a key of low order, such as all zeros, which must not stop a running member.
        if !all.classic.is_empty() && catch_unwind(|| all.encryptor().map(drop)).is_err() {
            return Err("this key has no secret key: use one that `age-keygen` prints");
        }
        Ok(all)
    }

    /// True if backups are not encrypted.
    pub fn is_empty(&self) -> bool {
        self.classic.is_empty() && self.post_quantum.is_empty()
    }

    /// Returns an encryptor for these recipients and a new one, and the identity of that one.
    pub(crate) fn encryptor(&self) -> io::Result<(Encryptor, Identity)> {
        let mut all = self.clone();
        let own: Identity = if self.post_quantum.is_empty() {
            let own = x25519::Identity::generate();
            all.classic.push(own.to_public());
            Box::new(own)
        } else {
            let own = pq::Identity::generate();
            all.post_quantum.push(own.to_public());
            Box::new(own)
        };
        let classic = all.classic.iter().map(|key| key as &dyn age::Recipient);
        let post_quantum = all.post_quantum.iter().map(|key| key as &dyn age::Recipient);
        Ok((Encryptor::with_recipients(classic.chain(post_quantum)).map_err(io::Error::other)?, own))
    }
}

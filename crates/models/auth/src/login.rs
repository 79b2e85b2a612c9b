//! The user of a request: the proof that its client shows, and the result of the verification.

use crate::{Auth, AuthError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of passwords that a member remembers. It forgets all of them at this number.
const KNOWN_MAX: usize = 100_000;

/// A client's claim to be a user. `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub enum Proof {
    /// The text of a [`Token`](crate::Token).
    Token(String),
    /// A member verifies a password alone, so this works without a quorum.
    Password {
        /// Name of the user.
        user: String,
        /// The password.
        password: Password,
    },
    /// The ticket with which an agent publishes a service. No other request accepts it.
    Ticket(String),
    /// The member that forwards the request has verified the proof. It ends like a token.
    Verified(Verified),
}

/// A password in plain text. `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

/// The verified identity of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Login {
    /// The request has no proof.
    #[default]
    Anonymous,
    /// Common name of the client's certificate.
    Certificate(String),
    /// A token. `None` if it is forged or has expired.
    Token(Option<Verified>),
    /// A name and a password. `None` unless they were found to match.
    Password(Option<Verified>),
}

/// A user whose password was verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// Name of the user.
    pub user: String,
    /// Revision of users and roles at the verification. For an old password, the one before it was replaced.
    pub revision: u64,
    /// The number that tells a token from the user's others. `None` for a password.
    pub stamp: Option<u64>,
}

synod_protocols::wire_format!(struct Verified { user, revision, stamp });

impl Login {
    /// Returns the user whose proof was accepted, even if it has ended since.
    pub fn name(&self) -> Option<&str> {
        match self {
            Login::Anonymous => None,
            Login::Certificate(name) => Some(name),
            Login::Token(verified) | Login::Password(verified) => verified.as_ref().map(|it| &*it.user),
        }
    }

    /// Returns the user, or `None` for a request without one.
    ///
    /// # Errors
    /// The proof is invalid, or has ended: see [`Auth::accepts_token`] and [`Auth::has_logged_out`].
    pub fn user(&self, auth: &Auth) -> Result<Option<&str>, AuthError> {
        match self {
            Login::Anonymous => Ok(None),
            Login::Certificate(name) => Ok(Some(name)),
            Login::Token(Some(verified)) | Login::Password(Some(verified))
                if auth.accepts_token(&verified.user, verified.revision)
                    && !auth.has_logged_out(verified) =>
            {
                Ok(Some(&verified.user))
            }
            Login::Token(_) => Err(AuthError::InvalidToken),
            // A client can be given its password before authentication is enabled.
            Login::Password(_) if !auth.is_enabled() => Ok(None),
            Login::Password(_) => Err(AuthError::AuthFailed),
        }
    }
}

impl Proof {
    /// Parses the header `Authorization`: a token, with or without the scheme `Bearer`, or the scheme `Basic`
    /// of RFC 7617. Malformed text becomes a token, which is refused.
    pub fn parse(text: &str) -> Proof {
        let (scheme, rest) = text.split_once(' ').unwrap_or_default();
        let password = || {
            let pair = String::from_utf8(STANDARD.decode(rest).ok()?).ok()?;
            let (user, password) = pair.split_once(':')?;
            Some(Proof::Password { user: user.to_owned(), password: Password(password.to_owned()) })
        };
        let password = scheme.eq_ignore_ascii_case("basic").then(password).flatten();
        let token = if scheme.eq_ignore_ascii_case("bearer") { rest } else { text };
        password.unwrap_or_else(|| Proof::Token(token.to_owned()))
    }
}

/// Returns the value of the header `Authorization` for a name and password, in the scheme `Basic`.
pub fn basic_authorization(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// A digest of the last right password for each stored hash, so that only its first use needs a slow hash.
#[derive(Default)]
pub struct KnownPasswords(BTreeMap<String, [u8; 32]>);

impl KnownPasswords {
    /// True if the password was found to match this hash.
    pub fn contains(&self, password: &Password, hash: &str) -> bool {
        self.0.get(hash) == Some(&digest(password, hash))
    }

    /// Remembers that the password matches this hash.
    pub fn insert(&mut self, password: &Password, hash: &str) {
        if self.0.len() >= KNOWN_MAX {
            self.0.clear();
        }
        self.0.insert(hash.to_owned(), digest(password, hash));
    }
}

fn digest(password: &Password, hash: &str) -> [u8; 32] {
    Sha256::new().chain_update(hash).chain_update(&password.0).finalize().into()
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof(..)")
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemes_are_recognised_and_malformed_passwords_become_invalid_tokens() {
        let parsed = |text: &str| match Proof::parse(text) {
            Proof::Token(token) => format!("token {token}"),
            Proof::Password { user, password } => format!("{user} with {}", password.0),
            Proof::Ticket(_) | Proof::Verified(_) => panic!("no client can claim that"),
        };
        assert_eq!(parsed(&basic_authorization("ann", "a:b")), "ann with a:b");
        assert_eq!(parsed("basic YW5uOg=="), "ann with ");
        assert_eq!([parsed("Bearer abc.1"), parsed("abc.1")], ["token abc.1", "token abc.1"]);
        assert_eq!([parsed("Basic %"), parsed("Basic YW5u")], ["token Basic %", "token Basic YW5u"]);
    }
}

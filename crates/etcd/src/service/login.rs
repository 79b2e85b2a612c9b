//! The user of a request. The host verifies tokens, passwords and certificates.

use crate::Refusal;
use crate::auth::Auth;

/// Proof of a request's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// The request has no proof.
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
    /// Revision of users and roles at the verification.
    pub revision: u64,
}

impl Login {
    /// Returns the user, or `None` for a request without one.
    ///
    /// # Errors
    /// The proof is invalid, or has ended: see [`Auth::accepts_token`].
    pub fn user(&self, auth: &Auth) -> Result<Option<&str>, Refusal> {
        match self {
            Login::Anonymous => Ok(None),
            Login::Certificate(name) => Ok(Some(name)),
            Login::Token(Some(verified)) | Login::Password(Some(verified))
                if auth.accepts_token(&verified.user, verified.revision) =>
            {
                Ok(Some(&verified.user))
            }
            Login::Token(_) => Err(Refusal::INVALID_TOKEN),
            // A client can be given its password before authentication is enabled.
            Login::Password(_) if !auth.is_enabled() => Ok(None),
            Login::Password(_) => Err(Refusal::AUTH_FAILED),
        }
    }
}

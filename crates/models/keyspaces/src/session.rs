//! Sessions for sequential reads: tokens that record how much of the log a client has seen.
//!
//! A token contains the log index that the last member had applied. A client passes it to the next member,
//! which answers from its own state once it has applied at least that index. Reads are then *sequential*: a
//! session never goes back in time and always sees its own writes, without asking another member. Tokens are
//! sealed like those of causal keyspaces, see [`token`].

use crate::{KeyspaceId, Registry};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use std::fmt;
use std::time::Duration;
use synod_protocols::log::Index;
use synod_protocols::weak::token::{self, Format, TOKEN_BYTES_MAX};
use synod_protocols::weak::{self, Secret, TokenError};
use synod_replica::ClusterId;

/// Maximum time to wait until this member has caught up with a session. The same as for causal keyspaces.
pub const WAIT: Duration = Duration::from_secs(2);

/// Reason why a session's token cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionError {
    /// The token exceeds the maximum length.
    TooLong,
    /// The token is invalid, or belongs to another cluster or keyspace.
    Token(TokenError),
    /// This member has not applied what the session has seen at another member.
    Behind {
        /// Last index that this member has applied.
        applied: Index,
        /// Index that the session has seen.
        wanted: Index,
    },
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionError::TooLong => {
                write!(f, "the session token is too long to be valid: begin a new session")
            }
            SessionError::Token(error) => write!(f, "{error}"),
            SessionError::Behind { applied, wanted } => write!(
                f,
                "the session has seen the log up to entry {wanted}, but this member has applied it only up \
                 to {applied}: try again, or use another member"
            ),
        }
    }
}

impl std::error::Error for SessionError {}

/// Encodes a token as text.
pub fn to_text(token: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(token)
}

/// Decodes a token from its text.
///
/// # Errors
/// Fails if the text is malformed or too long.
pub fn from_text(text: &str) -> Result<Bytes, SessionError> {
    if text.len() > TOKEN_BYTES_MAX.div_ceil(3) * 4 {
        return Err(SessionError::TooLong);
    }
    let bytes = URL_SAFE_NO_PAD.decode(text);
    bytes.map(Bytes::from).map_err(|_| SessionError::Token(TokenError::Malformed))
}

/// Seals and verifies the tokens of a cluster.
#[derive(Clone, Copy)]
pub struct Seal {
    /// The key.
    pub secret: Secret,
    /// The cluster.
    pub cluster: weak::ClusterId,
}

impl Seal {
    /// Returns the seal for all tokens of a cluster. `None` until a keyspace or a session has created a
    /// secret.
    pub fn of(registry: &Registry, cluster: ClusterId) -> Option<Seal> {
        Some(Seal { secret: Secret(registry.secret()?.0), cluster: weak::ClusterId(cluster.0) })
    }

    /// Creates the token of a session that has seen the log up to `index`.
    pub fn log_token(&self, space: KeyspaceId, index: Index) -> String {
        let Seal { secret, cluster } = *self;
        to_text(&token::seal_as(Format::Index, secret, cluster, weak::KeyspaceId(space.0), &index.0))
    }

    /// Verifies a token and returns the log index that its session has seen.
    ///
    /// # Errors
    /// The token is invalid, or belongs to another cluster or keyspace.
    pub fn open_log_token(&self, space: KeyspaceId, text: &str) -> Result<Index, SessionError> {
        let Seal { secret, cluster } = *self;
        let space = weak::KeyspaceId(space.0);
        let opened = token::open_as(Format::Index, &from_text(text)?, secret, cluster, space);
        opened.map(Index).map_err(SessionError::Token)
    }
}

/// The session of a request.
#[derive(Clone, Copy)]
pub struct Session {
    /// The keyspace.
    pub space: KeyspaceId,
    /// Log index that the session has seen.
    pub seen: Index,
    /// Seal for its next token.
    pub seal: Seal,
}

impl Session {
    /// Continues the session of a token, or begins a new one.
    ///
    /// # Errors
    /// See [`Seal::open_log_token`].
    pub fn open(seal: Seal, space: KeyspaceId, token: Option<&str>) -> Result<Session, SessionError> {
        let seen = token.map_or(Ok(Index::ZERO), |text| seal.open_log_token(space, text))?;
        Ok(Session { space, seen, seal })
    }

    /// Returns the session's token after a response that reflects the log up to `index`.
    pub fn token(&self, index: Index) -> String {
        self.seal.log_token(self.space, index.max(self.seen))
    }
}

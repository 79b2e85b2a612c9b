//! Sessions for sequential reads: tokens that record how much of the log a client has seen.
//!
//! A token contains the log index that the last member had applied. A client passes it to the next member,
//! which answers from its own state once it has applied at least that index. Reads are then *sequential*: a
//! session never goes back in time and always sees its own writes, without asking another member. Tokens are
//! sealed like those of causal keyspaces, see [`token`].

use super::Member;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;
use synod_keyspaces::KeyspaceId;
use synod_protocols::log::Index;
use synod_protocols::weak::token::{self, Format, TOKEN_BYTES_MAX};
use synod_protocols::weak::{self, ClusterId, Secret, TokenError};
use synod_runtime::runtime::NotReached;

/// Value that requests a new session, instead of a token.
pub(crate) const NEW: &str = "new";
/// Keyspace id of the etcd store in tokens. No other keyspace has it.
pub(crate) const ETCD_STORE: KeyspaceId = KeyspaceId(0);
/// Maximum time to wait until this member has caught up with a session. The same as for causal keyspaces.
pub(crate) const WAIT: Duration = Duration::from_secs(2);

/// Reason why a session's token cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SessionError {
    /// The token exceeds the maximum length.
    TooLong,
    /// The token is invalid, or belongs to another cluster or keyspace.
    Token(TokenError),
    /// This member has not applied what the session has seen at another member.
    Behind { applied: Index, wanted: Index },
    /// Too many sessions are waiting.
    Busy,
}

impl SessionError {
    /// Returns the error code for programs.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            SessionError::TooLong => "session-too-long",
            SessionError::Token(TokenError::Malformed) => "session-malformed",
            SessionError::Token(TokenError::OtherCluster(_)) => "session-other-cluster",
            SessionError::Token(TokenError::OtherKeyspace(_)) => "session-other-keyspace",
            SessionError::Token(TokenError::Forged) => "session-forged",
            SessionError::Behind { .. } => "behind",
            SessionError::Busy => "busy",
        }
    }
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
            SessionError::Busy => {
                write!(f, "too many sessions are waiting for this member to catch up: try again later")
            }
        }
    }
}

/// Encodes a token as text.
pub(crate) fn to_text(token: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(token)
}

/// Decodes a token from its text.
///
/// # Errors
/// Fails if the text is malformed or too long.
pub(crate) fn from_text(text: &str) -> Result<Bytes, SessionError> {
    if text.len() > TOKEN_BYTES_MAX.div_ceil(3) * 4 {
        return Err(SessionError::TooLong);
    }
    let bytes = URL_SAFE_NO_PAD.decode(text);
    bytes.map(Bytes::from).map_err(|_| SessionError::Token(TokenError::Malformed))
}

/// Generates a random secret for sealing tokens.
pub(crate) fn draw_secret() -> io::Result<synod_keyspaces::Secret> {
    let mut bytes = [[0; 8]; 2];
    let mut source = File::open("/dev/urandom")?;
    bytes.iter_mut().try_for_each(|word| source.read_exact(word))?;
    Ok(synod_keyspaces::Secret(bytes.map(u64::from_le_bytes)))
}

/// Seals and verifies the tokens of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Seal {
    pub secret: Secret,
    pub cluster: ClusterId,
}

impl Seal {
    /// Creates the token of a session that has seen the log up to `index`.
    pub(crate) fn log_token(&self, space: KeyspaceId, index: Index) -> String {
        let Seal { secret, cluster } = *self;
        to_text(&token::seal_as(Format::Index, secret, cluster, weak::KeyspaceId(space.0), &index.0))
    }

    /// Verifies a token and returns the log index that its session has seen.
    pub(crate) fn open_log_token(&self, space: KeyspaceId, text: &str) -> Result<Index, SessionError> {
        let Seal { secret, cluster } = *self;
        let opened =
            token::open_as(Format::Index, &from_text(text)?, secret, cluster, weak::KeyspaceId(space.0));
        opened.map(Index).map_err(SessionError::Token)
    }
}

/// A session of the etcd store: the log index that it has seen, and the seal for its next token.
#[derive(Clone, Copy)]
pub(crate) struct Session {
    pub(crate) seen: Index,
    pub(crate) seal: Seal,
}

impl Session {
    /// Returns the session's token after a response that reflects the log up to `index`.
    pub(crate) fn token(&self, index: Index) -> String {
        self.seal.log_token(ETCD_STORE, index.max(self.seen))
    }
}

/// Returns the seal for all tokens of this cluster. `None` until the first session has created a secret.
pub(crate) fn seal(member: &Member) -> Option<Seal> {
    let secret = member.state().registry().secret()?;
    Some(Seal { secret: Secret(secret.0), cluster: ClusterId(member.config.cluster_id().0) })
}

/// Returns the seal that verifies a client's token. A cluster without a secret has not issued any token,
/// so the token is refused as forged.
pub(crate) fn seal_of_shown(member: &Member) -> Result<Seal, SessionError> {
    seal(member).ok_or(SessionError::Token(TokenError::Forged))
}

/// Waits until this member has applied the log up to `wanted`, at most for `span`.
pub(crate) async fn catch_up(member: &Member, wanted: Index, span: Duration) -> Result<(), SessionError> {
    member.wait_for_index(wanted, span).await.map_err(|why| match why {
        NotReached::Busy => SessionError::Busy,
        NotReached::Late => SessionError::Behind { applied: member.applied_index(), wanted },
    })
}

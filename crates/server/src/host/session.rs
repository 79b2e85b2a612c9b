//! A member's part of sessions: its secret, and waits. [`synod_keyspaces::session`] has the tokens.

pub(crate) use synod_keyspaces::session::{Seal, Session, SessionError, WAIT, from_text, to_text};

use super::Member;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;
use synod_keyspaces::{KeyspaceId, Secret};
use synod_protocols::log::Index;
use synod_protocols::weak::TokenError;
use synod_runtime::runtime::NotReached;

/// Value that requests a new session, instead of a token.
pub(crate) const NEW: &str = "new";
/// Keyspace id of the etcd store in tokens. No other keyspace has it.
pub(crate) const ETCD_STORE: KeyspaceId = KeyspaceId(0);

/// Generates a random secret for sealing tokens.
pub(crate) fn draw_secret() -> io::Result<Secret> {
    let mut bytes = [[0; 8]; 2];
    let mut source = File::open("/dev/urandom")?;
    bytes.iter_mut().try_for_each(|word| source.read_exact(word))?;
    Ok(Secret(bytes.map(u64::from_le_bytes)))
}

/// Returns the seal for all tokens of this cluster. `None` until the first session has created a secret.
pub(crate) fn seal(member: &Member) -> Option<Seal> {
    Seal::of(member.state().registry(), member.config.cluster_id())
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

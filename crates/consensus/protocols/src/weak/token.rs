//! Session tokens: a client's causal context, which the client itself carries from member to member.
//!
//! A session sends the token of its last answer with its next request. It then has the four session
//! guarantees of Terry et al., *Session Guarantees for Weakly Consistent Replicated Data* (PDIS 1994), on
//! every member. A member whose context does not include the token's has not caught up, and lets the request
//! wait. So reads include everything that the session has read and written before, and its writes come after
//! that for everybody.
//!
//! A token is sealed with SipHash-2-4 (Aumasson and Bernstein, 2012) under a secret of the cluster. Otherwise
//! a client could invent a context that no member will ever have, and make every member wait for it. The
//! contents of a token are not secret, and anybody who has a token may use it. The seal has 64 bits: to guess
//! one takes 2⁶³ requests on average.

use super::dots::CausalContext;
use super::{ClusterId, KeyspaceId};
use crate::wire::{Reader, Wire, put_varint};
use bytes::Bytes;
use core::fmt;
use siphasher::sip::SipHasher24;

/// Maximum length of a token in bytes. A longer one is refused.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Type of a token's contents; its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A causal context.
    Context = 1,
    /// The applied index of a replicated log.
    Index = 2,
}

impl Format {
    const ALL: [Format; 2] = [Format::Context, Format::Index];
}

/// Key that seals the tokens of a cluster. Only its members know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Secret(pub [u64; 2]);

/// Reason for a refused token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TokenError {
    /// The bytes are not a token, or have an unknown format.
    Malformed,
    /// The token belongs to this other cluster.
    OtherCluster(ClusterId),
    /// The token belongs to this other keyspace.
    OtherKeyspace(KeyspaceId),
    /// The seal is invalid: the token was forged or altered, or the cluster's secret has changed.
    Forged,
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenError::Malformed => write!(f, "this is not a session token: begin a new session"),
            TokenError::OtherCluster(id) => {
                write!(f, "the session token belongs to cluster {:x}: begin a new session", id.0)
            }
            TokenError::OtherKeyspace(id) => {
                write!(f, "the session token belongs to keyspace {}: begin a new session for this one", id.0)
            }
            TokenError::Forged => {
                write!(
                    f,
                    "the session token was altered, or its cluster has a new secret: begin a new session"
                )
            }
        }
    }
}

/// Creates a token with a causal context.
pub fn seal(secret: Secret, cluster: ClusterId, keyspace: KeyspaceId, seen: &CausalContext) -> Bytes {
    seal_as(Format::Context, secret, cluster, keyspace, seen)
}

/// Creates a token with other contents.
pub fn seal_as<T: Wire>(
    format: Format,
    secret: Secret,
    cluster: ClusterId,
    keyspace: KeyspaceId,
    content: &T,
) -> Bytes {
    let mut out = alloc::vec![format as u8];
    put_varint(&mut out, cluster.0);
    put_varint(&mut out, keyspace.0);
    content.encode(&mut out);
    let seal = siphash_2_4(secret.0, &out);
    out.extend_from_slice(&seal.to_le_bytes());
    out.into()
}

/// Returns the causal context in a token.
///
/// # Errors
/// [`TokenError`] unless the token is valid for this cluster and keyspace.
pub fn open(
    token: &Bytes,
    secret: Secret,
    cluster: ClusterId,
    keyspace: KeyspaceId,
) -> Result<CausalContext, TokenError> {
    open_as(Format::Context, token, secret, cluster, keyspace)
}

/// Returns the contents of a token created by [`seal_as`] with the same format.
///
/// # Errors
/// [`TokenError`] unless the token is valid for this format, cluster and keyspace.
pub fn open_as<T: Wire>(
    format: Format,
    token: &Bytes,
    secret: Secret,
    cluster: ClusterId,
    keyspace: KeyspaceId,
) -> Result<T, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::Malformed);
    }
    let (content, seal) = token.split_last_chunk::<8>().ok_or(TokenError::Malformed)?;
    let mut reader = Reader::new(token.slice(..content.len()));
    let mut read = || {
        let tag = reader.byte("format").ok()?;
        let of_format = Format::ALL.into_iter().find(|known| *known as u8 == tag)?;
        let of_cluster = ClusterId(reader.varint("cluster").ok()?);
        let of_keyspace = KeyspaceId(reader.varint("keyspace").ok()?);
        // Skip the contents of other formats: such a token belongs to another keyspace.
        let held = (of_format == format).then(|| T::from_bytes(reader.clone().into_rest()).ok());
        let held = held.map_or(Some(None), |held| held.map(Some))?;
        Some((of_cluster, of_keyspace, held))
    };
    let (of_cluster, of_keyspace, held) = read().ok_or(TokenError::Malformed)?;
    // Checked before the seal, because this error is more helpful. The seal of another cluster cannot match
    // either.
    if of_cluster != cluster {
        return Err(TokenError::OtherCluster(of_cluster));
    }
    if siphash_2_4(secret.0, content) != u64::from_le_bytes(*seal) {
        return Err(TokenError::Forged);
    }
    match of_keyspace == keyspace {
        true => held.ok_or(TokenError::Malformed),
        false => Err(TokenError::OtherKeyspace(of_keyspace)),
    }
}

fn siphash_2_4([first, second]: [u64; 2], data: &[u8]) -> u64 {
    SipHasher24::new_with_keys(first, second).hash(data)
}

#[cfg(test)]
mod tests {
    use super::super::dots::{Dot, Origin};
    use super::*;
    use crate::types::{Incarnation, NodeId};
    use alloc::vec::Vec;

    const SECRET: Secret = Secret([0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908]);
    const HERE: (ClusterId, KeyspaceId) = (ClusterId(7), KeyspaceId(2));

    #[test]
    fn the_hash_is_that_of_the_paper() {
        // Appendix A of the paper: key 00 to 0f, input 00 to 0e.
        let data: Vec<u8> = (0..15).collect();
        assert_eq!(siphash_2_4(SECRET.0, &data), 0xa129_ca61_49be_45e5);
    }

    #[test]
    fn only_tokens_of_this_cluster_and_keyspace_are_opened() {
        let mut seen = CausalContext::new();
        seen.insert(Dot { origin: Origin { node: NodeId(1), since: Incarnation(1) }, count: 1 });
        let token = seal(SECRET, HERE.0, HERE.1, &seen);
        assert_eq!(open(&token, SECRET, HERE.0, HERE.1), Ok(seen));
        let elsewhere = ClusterId(8);
        assert_eq!(open(&token, SECRET, elsewhere, HERE.1), Err(TokenError::OtherCluster(HERE.0)));
        assert_eq!(open(&token, SECRET, HERE.0, KeyspaceId(3)), Err(TokenError::OtherKeyspace(HERE.1)));
        assert_eq!(open(&token, Secret([1, 2]), HERE.0, HERE.1), Err(TokenError::Forged));
        for place in 0..token.len() {
            let mut altered = token.to_vec();
            altered[place] ^= 1;
            assert!(open(&altered.into(), SECRET, HERE.0, HERE.1).is_err(), "byte {place}");
            assert!(open(&token.slice(..place), SECRET, HERE.0, HERE.1).is_err(), "{place} bytes");
        }
    }

    #[test]
    fn a_token_of_another_format_is_of_another_keyspace() {
        let token = seal_as(Format::Index, SECRET, HERE.0, HERE.1, &42u64);
        assert_eq!(open_as(Format::Index, &token, SECRET, HERE.0, HERE.1), Ok(42u64));
        assert_eq!(open(&token, SECRET, HERE.0, KeyspaceId(3)), Err(TokenError::OtherKeyspace(HERE.1)));
        assert_eq!(open(&token, SECRET, HERE.0, HERE.1), Err(TokenError::Malformed));
        let unknown = Bytes::from([&[3], &token[1..]].concat());
        assert_eq!(open(&unknown, SECRET, HERE.0, HERE.1), Err(TokenError::Malformed));
    }
}

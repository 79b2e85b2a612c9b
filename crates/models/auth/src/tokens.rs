//! Tokens of authenticated users.
//!
//! A token contains the group that has issued it, the user's name, the revision of users and roles, and the
//! time of its creation. That group signs it. So the members of all groups accept it, without a log entry for
//! each token. As in etcd, a token expires if a member has not seen it for a while.
//!
//! The text ends with a point and an index of the issuer's log. A member of that group that has not applied
//! the log that far waits, because it may not know the key or the user yet.

use crate::Verified;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Time};

/// Time for which a token is valid after its creation, and after each use at the same member. As in etcd.
const TTL: Duration = Duration::from_secs(300);
/// Maximum number of tokens whose last use a member remembers. More expire [`TTL`] after their creation.
const USED_MAX: usize = 100_000;
/// Maximum length of a token's text. Longer ones are invalid.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Number of the low bits of a token's stamp that are its time of creation, in seconds since 1970.
const TIME_BITS: u32 = 40;
/// Prefix of a signed key. It differs from that of tokens, so that neither can pass for the other.
const SUCCESSOR_CONTEXT: &[u8] = b"synod group successor 1\0";
/// Prefix of a signed ticket.
const TICKET_CONTEXT: &[u8] = b"synod agent ticket 2\0";
/// Prefix of a signed token.
const CONTEXT: &[u8] = b"synod auth token 1\0";

/// A group's Ed25519 key pair. It is derived from the secret in the group's own log, and only the public key
/// leaves the group. So groups share no secret, and nothing must be replaced when one is removed.
pub struct Issuer(SigningKey);

impl Issuer {
    /// Derives the pair. A restored cluster has another id, and so another key.
    pub fn new(secret: [u64; 2], cluster: u64) -> Issuer {
        let words = [secret[0], secret[1], cluster].map(u64::to_le_bytes);
        let seed = Sha256::new().chain_update(b"synod group key 1\0").chain_update(words.concat()).finalize();
        Issuer(SigningKey::from_bytes(&seed.into()))
    }

    /// Returns the public key.
    pub fn public(&self) -> [u8; 32] {
        self.0.verifying_key().to_bytes()
    }

    /// Returns the private key, for TLS between groups.
    pub fn seed(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Signs the public key that replaces this one after a recovery.
    pub fn sign_successor(&self, successor: [u8; 32]) -> [u8; 64] {
        self.0.sign(&[SUCCESSOR_CONTEXT, &successor].concat()).to_bytes()
    }

    /// True if `signature` is the result of [`Issuer::sign_successor`] for the public key `old`.
    pub fn has_signed_successor(old: [u8; 32], successor: [u8; 32], signature: &[u8]) -> bool {
        signature.try_into().is_ok_and(|it| is_signed(old, &[SUCCESSOR_CONTEXT, &successor].concat(), it))
    }

    /// Signs the content of an agent's ticket.
    pub fn sign_ticket(&self, content: &[u8]) -> [u8; 64] {
        self.0.sign(&[TICKET_CONTEXT, content].concat()).to_bytes()
    }

    /// True if `signature` is the result of [`Issuer::sign_ticket`] for the public key `key`.
    pub fn has_signed_ticket(key: [u8; 32], content: &[u8], signature: &[u8; 64]) -> bool {
        is_signed(key, &[TICKET_CONTEXT, content].concat(), signature)
    }

    /// Returns the text of a new token. `id` names this group, `wall` is the time since 1970, and `applied`
    /// is the last log index that this member has applied. `nonce` tells the tokens of one second apart, so
    /// that a logout ends only one. It must be 0 in cluster version 3.
    pub fn issue(&self, id: NodeId, user: &Verified, wall: Duration, nonce: u64, applied: Index) -> String {
        let stamp = (nonce << TIME_BITS) | wall.as_secs();
        let mut bytes = [id.0, user.revision, stamp].map(u64::to_be_bytes).concat();
        bytes.extend_from_slice(user.user.as_bytes());
        bytes.extend(self.0.sign(&[CONTEXT, &bytes].concat()).to_bytes());
        format!("{}.{}", URL_SAFE_NO_PAD.encode(bytes), applied.0)
    }
}

impl Verified {
    /// Returns the time since 1970 at which its token was created. `None` for a password.
    pub fn token_created(&self) -> Option<Duration> {
        self.stamp.map(|stamp| Duration::from_secs(stamp % (1 << TIME_BITS)))
    }
}

/// A client's token whose signature is not verified yet.
pub struct Token {
    /// The group that it names.
    pub issuer: NodeId,
    /// Index of that group's log at its creation.
    pub index: Option<Index>,
    user: Verified,
    /// Seconds since 1970 at its creation.
    created: u64,
    /// Content and signature. The index is not signed: with it, a client could present one token as many.
    bytes: Vec<u8>,
}

impl Token {
    /// Returns `None` if the text is malformed.
    pub fn parse(text: &str) -> Option<Token> {
        let (signed, index) = text.rsplit_once('.').filter(|_| text.len() <= TEXT_BYTES_MAX)?;
        let bytes = URL_SAFE_NO_PAD.decode(signed).ok()?;
        let (issuer, rest) = bytes.split_last_chunk::<64>()?.0.split_first_chunk()?;
        let (revision, rest) = rest.split_first_chunk()?;
        let (stamp, user) = rest.split_first_chunk()?;
        let [issuer, revision, stamp] = [*issuer, *revision, *stamp].map(u64::from_be_bytes);
        let user = Verified { user: String::from_utf8(user.to_vec()).ok()?, revision, stamp: Some(stamp) };
        let created = stamp % (1 << TIME_BITS);
        Some(Token { issuer: NodeId(issuer), index: index.parse().ok().map(Index), user, created, bytes })
    }
}

/// Tokens that this member has verified, with their issuer's key and their last use.
#[derive(Default)]
pub struct UsedTokens(BTreeMap<([u8; 32], Vec<u8>), Time>);

impl UsedTokens {
    /// Returns the content of a token that was signed with `key` and has not expired. Remembers its use.
    /// `wall` is the time since 1970.
    pub fn open(&mut self, key: [u8; 32], shown: Token, now: Time, wall: Duration) -> Option<Verified> {
        let entry = (key, shown.bytes);
        let is_recent = |last: &Time| now.since(*last) <= TTL;
        if let Some(last) = self.0.get_mut(&entry).filter(|last| is_recent(last)) {
            *last = now;
            return Some(shown.user);
        }
        // The clock of the member that created the token may be ahead, but must not make it last for years.
        let is_new = wall.as_secs().abs_diff(shown.created) <= TTL.as_secs();
        let (content, signature) = entry.1.split_last_chunk()?;
        if !is_new || !is_signed(key, &[CONTEXT, content].concat(), signature) {
            return None;
        }
        if self.0.len() >= USED_MAX {
            self.0.retain(|_, last| is_recent(last));
        }
        if self.0.len() < USED_MAX {
            self.0.insert(entry, now);
        }
        Some(shown.user)
    }
}

fn is_signed(key: [u8; 32], content: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(&key)
        .is_ok_and(|key| key.verify_strict(content, &Signature::from_bytes(signature)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issuer() -> Issuer {
        Issuer::new([1, 2], 3)
    }

    fn issue() -> (Verified, String) {
        let user = Verified { user: "ann".to_owned(), revision: 7, stamp: Some((3 << TIME_BITS) | 1_000) };
        let text = issuer().issue(NodeId(5), &user, Duration::from_secs(1_000), 3, Index(9));
        (user, text)
    }

    fn open(used: &mut UsedTokens, issuer: Issuer, text: &str, seconds: u64) -> Option<Verified> {
        let now = Time::from_millis(seconds * 1_000);
        used.open(issuer.public(), Token::parse(text)?, now, Duration::from_secs(seconds))
    }

    #[test]
    fn only_tokens_with_the_signature_of_their_issuer_are_opened() {
        let (token, text) = issue();
        let used = &mut UsedTokens::default();
        assert_eq!(open(used, issuer(), &text, 1_000), Some(token));
        assert_eq!(Token::parse(&text).map(|it| (it.issuer, it.index)), Some((NodeId(5), Some(Index(9)))));
        for other in [Issuer::new([1, 3], 3), Issuer::new([1, 2], 4)] {
            assert_eq!(open(used, other, &text, 1_000), None);
        }
        let mut bytes = URL_SAFE_NO_PAD.decode(text.strip_suffix(".9").expect("the index")).expect("base64");
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            assert_eq!(
                open(used, issuer(), &format!("{}.9", URL_SAFE_NO_PAD.encode(&bytes)), 1_000),
                None,
                "{at}"
            );
            bytes[at] ^= 1;
        }
        for text in ["", "bad", "bad.1", &"A".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(open(used, issuer(), text, 1_000), None);
        }
    }

    #[test]
    fn a_token_with_another_log_index_is_the_same_token() {
        let (_, text) = issue();
        let used = &mut UsedTokens::default();
        for text in [text.clone(), format!("{text}0"), text.replace(".9", ".0009")] {
            assert!(open(used, issuer(), &text, 1_000).is_some(), "{text}");
        }
        assert_eq!(used.0.len(), 1);
    }

    #[test]
    fn a_token_from_a_clock_far_ahead_is_refused() {
        let (_, text) = issue();
        assert!(open(&mut UsedTokens::default(), issuer(), &text, 900).is_some());
        assert!(open(&mut UsedTokens::default(), issuer(), &text, 600).is_none());
    }

    #[test]
    fn a_token_expires_unless_it_is_used() {
        let (_, text) = issue();
        let used = &mut UsedTokens::default();
        let mut opened = |seconds| open(used, issuer(), &text, seconds).is_some();
        assert!(opened(1_000) && opened(1_250) && opened(1_500) && opened(1_800));
        assert!(!opened(2_101));
        assert_eq!(open(&mut UsedTokens::default(), issuer(), &text, 1_301), None, "another member");
    }
}

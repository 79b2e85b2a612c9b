//! Tokens of authenticated users.
//!
//! A token contains the group that has issued it, the user's name, the revision of users and roles, and the
//! time of its creation. That group signs it. So the members of all groups accept it, without a log entry for
//! each token. As in etcd, a token expires if a member has not seen it for a while.
//!
//! The text ends with a point and an index of the issuer's log. A member of that group that has not applied
//! the log that far waits, because it may not know the key or the user yet.

use crate::host::keyring::{Keyring, is_signed};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::collections::HashMap;
use std::time::Duration;
use synod_keyspaces::GroupKey;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Time};

/// Time for which a token is valid after its creation, and after each use at the same member. As in etcd.
const TTL: Duration = Duration::from_secs(300);
/// Maximum number of tokens whose last use a member remembers. More expire [`TTL`] after their creation.
const USED_MAX: usize = 100_000;
/// Maximum length of a token's text. Longer ones are invalid.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Prefix of all signed data.
const CONTEXT: &[u8] = b"synod auth token 1\0";

/// Content of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) user: String,
    /// Revision of users and roles at the token's creation.
    pub(super) revision: u64,
    /// Seconds since 1970 at the token's creation.
    created: u64,
}

impl Token {
    pub(super) fn new(user: String, revision: u64) -> Token {
        Token { user, revision, created: 0 }
    }

    /// Sets the time since 1970 at the creation. Only a token that is signed needs one.
    pub(super) fn created_at(self, wall: Duration) -> Token {
        Token { created: wall.as_secs(), ..self }
    }

    /// Returns the text for the client. `issuer` is the coordinator of this group, and `applied` the last log
    /// index that this member has applied.
    pub(super) fn signed(&self, keyring: &Keyring, issuer: NodeId, applied: Index) -> String {
        let mut bytes = [issuer.0, self.revision, self.created].map(u64::to_be_bytes).concat();
        bytes.extend_from_slice(self.user.as_bytes());
        bytes.extend(keyring.sign(&[CONTEXT, &bytes].concat()));
        format!("{}.{}", URL_SAFE_NO_PAD.encode(bytes), applied.0)
    }
}

/// A client's token whose signature is not verified yet.
pub(super) struct Unverified {
    pub(super) issuer: NodeId,
    pub(super) index: Option<Index>,
    token: Token,
    /// Content and signature. The index is not signed: with it, a client could present one token as many.
    bytes: Vec<u8>,
}

impl Unverified {
    pub(super) fn parse(text: &str) -> Option<Unverified> {
        let (signed, index) = text.rsplit_once('.').filter(|_| text.len() <= TEXT_BYTES_MAX)?;
        let bytes = URL_SAFE_NO_PAD.decode(signed).ok()?;
        let (issuer, rest) = bytes.split_last_chunk::<64>()?.0.split_first_chunk()?;
        let (revision, rest) = rest.split_first_chunk()?;
        let (created, user) = rest.split_first_chunk()?;
        let [issuer, revision, created] = [*issuer, *revision, *created].map(u64::from_be_bytes);
        let token = Token { user: String::from_utf8(user.to_vec()).ok()?, revision, created };
        Some(Unverified { issuer: NodeId(issuer), index: index.parse().ok().map(Index), token, bytes })
    }
}

/// Tokens that this member has verified, with their issuer's key and their last use.
#[derive(Default)]
pub(super) struct Used(HashMap<(GroupKey, Vec<u8>), Time>);

impl Used {
    /// Returns the content of a token that was signed with `key` and has not expired. Remembers its use.
    /// `wall` is the time since 1970.
    pub(super) fn open(
        &mut self,
        key: GroupKey,
        shown: Unverified,
        now: Time,
        wall: Duration,
    ) -> Option<Token> {
        let token = shown.token;
        let entry = (key, shown.bytes);
        let is_recent = |last: &Time| now.since(*last) <= TTL;
        if let Some(last) = self.0.get_mut(&entry).filter(|last| is_recent(last)) {
            *last = now;
            return Some(token);
        }
        // The clock of the member that created the token may be ahead, but must not make it last for years.
        let is_new = wall.as_secs().abs_diff(token.created) <= TTL.as_secs();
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
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::session::Seal;
    use synod_protocols::weak::{ClusterId, Secret};

    const SEAL: Seal = Seal { secret: Secret([1, 2]), cluster: ClusterId(3) };

    fn issue() -> (Token, String) {
        let token = Token { user: "ann".to_owned(), revision: 7, created: 1_000 };
        let text = token.signed(&Keyring::new(SEAL), NodeId(5), Index(9));
        (token, text)
    }

    fn open(used: &mut Used, seal: Seal, text: &str, seconds: u64) -> Option<Token> {
        let now = Time::from_millis(seconds * 1_000);
        used.open(Keyring::new(seal).public(), Unverified::parse(text)?, now, Duration::from_secs(seconds))
    }

    #[test]
    fn only_tokens_with_the_signature_of_their_issuer_are_opened() {
        let (token, text) = issue();
        let used = &mut Used::default();
        assert_eq!(open(used, SEAL, &text, 1_000), Some(token));
        assert_eq!(
            Unverified::parse(&text).map(|it| (it.issuer, it.index)),
            Some((NodeId(5), Some(Index(9))))
        );
        for other in [Seal { secret: Secret([1, 3]), ..SEAL }, Seal { cluster: ClusterId(4), ..SEAL }] {
            assert_eq!(open(used, other, &text, 1_000), None);
        }
        let mut bytes = URL_SAFE_NO_PAD.decode(text.strip_suffix(".9").expect("the index")).expect("base64");
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            assert_eq!(
                open(used, SEAL, &format!("{}.9", URL_SAFE_NO_PAD.encode(&bytes)), 1_000),
                None,
                "{at}"
            );
            bytes[at] ^= 1;
        }
        for text in ["", "bad", "bad.1", &"A".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(open(used, SEAL, text, 1_000), None);
        }
    }

    #[test]
    fn a_token_with_another_log_index_is_the_same_token() {
        let (_, text) = issue();
        let used = &mut Used::default();
        for text in [text.clone(), format!("{text}0"), text.replace(".9", ".0009")] {
            assert!(open(used, SEAL, &text, 1_000).is_some(), "{text}");
        }
        assert_eq!(used.0.len(), 1);
    }

    #[test]
    fn a_token_from_a_clock_far_ahead_is_refused() {
        let (_, text) = issue();
        assert!(open(&mut Used::default(), SEAL, &text, 900).is_some());
        assert!(open(&mut Used::default(), SEAL, &text, 600).is_none());
    }

    #[test]
    fn a_token_expires_unless_it_is_used() {
        let (_, text) = issue();
        let used = &mut Used::default();
        let mut opened = |seconds| open(used, SEAL, &text, seconds).is_some();
        assert!(opened(1_000) && opened(1_250) && opened(1_500) && opened(1_800));
        assert!(!opened(2_101));
        assert_eq!(open(&mut Used::default(), SEAL, &text, 1_301), None, "another member");
    }
}

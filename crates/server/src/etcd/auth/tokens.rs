//! Tokens of authenticated users.
//!
//! A token contains the user's name, the revision of users and roles, and the time of its creation. It is
//! sealed with HMAC-SHA256 under the cluster's secret. So all members accept it, without a log entry for each
//! token. As in etcd, a token expires if a member has not seen it for a while.
//!
//! The text ends with a point and a log index. A member that has not applied the log that far waits, because
//! it may not know the secret or the user yet.

use crate::etcd::session::Seal;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_protocols::Time;
use synod_protocols::log::Index;

/// Time for which a token is valid after its creation, and after each use at the same member. As in etcd.
const TTL: Duration = Duration::from_secs(300);
/// Maximum number of tokens whose last use a member remembers. More expire [`TTL`] after their creation.
const USED_MAX: usize = 100_000;
/// Maximum length of a token's text. Longer ones are invalid.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Length of the seal at the end of a token.
const SEAL_BYTES: usize = 32;
/// Prefix of all sealed data: the secret also seals other tokens.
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
        Token { user, revision, created: seconds_now() }
    }

    /// Returns the text for the client. `applied` is the last log index that this member has applied.
    pub(super) fn sealed(&self, seal: &Seal, applied: Index) -> String {
        let mut bytes = self.revision.to_be_bytes().to_vec();
        bytes.extend_from_slice(&self.created.to_be_bytes());
        bytes.extend_from_slice(self.user.as_bytes());
        let mac: [u8; SEAL_BYTES] = mac(seal, &bytes).finalize().into_bytes().into();
        bytes.extend_from_slice(&mac);
        format!("{}.{}", URL_SAFE_NO_PAD.encode(bytes), applied.0)
    }

    /// Opens a client's token. Returns `None` if it was not sealed by this cluster.
    fn open(seal: &Seal, text: &str) -> Option<Token> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text.rsplit_once('.')?.0).ok()?;
        let (content, tag) = bytes.split_at_checked(bytes.len().checked_sub(SEAL_BYTES)?)?;
        mac(seal, content).verify_slice(tag).ok()?;
        let (revision, rest) = content.split_first_chunk()?;
        let (created, user) = rest.split_first_chunk()?;
        Some(Token {
            user: String::from_utf8(user.to_vec()).ok()?,
            revision: u64::from_be_bytes(*revision),
            created: u64::from_be_bytes(*created),
        })
    }
}

/// Returns the log index at the end of a token's text.
pub(super) fn index(text: &str) -> Option<Index> {
    text.rsplit_once('.')?.1.parse().ok().map(Index)
}

fn mac(seal: &Seal, content: &[u8]) -> Hmac<Sha256> {
    let secret: Vec<u8> = seal.secret.0.iter().flat_map(|word| word.to_le_bytes()).collect();
    let mut mac = Hmac::<Sha256>::new_from_slice(&secret).expect("a secret may have any length");
    mac.update(CONTEXT);
    mac.update(&seal.cluster.0.to_le_bytes());
    mac.update(content);
    mac
}

fn seconds_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Tokens that this member has seen, with their last use. They are kept without the log index, which is not
/// sealed: a client could otherwise present one token as many.
#[derive(Default)]
pub(super) struct Used(HashMap<String, Time>);

impl Used {
    /// Returns the content of a token that has not expired, and remembers its use.
    pub(super) fn open(&mut self, seal: &Seal, text: &str, now: Time) -> Option<Token> {
        self.open_at(seal, text, now, seconds_now())
    }

    fn open_at(&mut self, seal: &Seal, text: &str, now: Time, seconds: u64) -> Option<Token> {
        let token = Token::open(seal, text)?;
        let (sealed, _) = text.rsplit_once('.')?;
        let is_recent = |last: &Time| now.since(*last) <= TTL;
        // The clock of the member that created the token may be ahead.
        let is_new = seconds.saturating_sub(token.created) <= TTL.as_secs();
        if !is_new && !self.0.get(sealed).is_some_and(is_recent) {
            return None;
        }
        if let Some(last) = self.0.get_mut(sealed) {
            *last = now;
            return Some(token);
        }
        if self.0.len() >= USED_MAX {
            self.0.retain(|_, last| is_recent(last));
        }
        if self.0.len() < USED_MAX {
            self.0.insert(sealed.to_owned(), now);
        }
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::weak::{ClusterId, Secret};

    const SEAL: Seal = Seal { secret: Secret([1, 2]), cluster: ClusterId(3) };

    #[test]
    fn only_sealed_tokens_of_this_cluster_are_opened() {
        let token = Token::new("ann".to_owned(), 7);
        let text = token.sealed(&SEAL, Index(9));
        assert_eq!((Token::open(&SEAL, &text), index(&text)), (Some(token), Some(Index(9))));
        for other in [Seal { secret: Secret([1, 3]), ..SEAL }, Seal { cluster: ClusterId(4), ..SEAL }] {
            assert_eq!(Token::open(&other, &text), None);
        }
        let sealed = text.strip_suffix(".9").expect("the index");
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).expect("base64");
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            assert_eq!(
                Token::open(&SEAL, &format!("{}.9", URL_SAFE_NO_PAD.encode(&bytes))),
                None,
                "byte {at}"
            );
            bytes[at] ^= 1;
        }
        for text in ["", "bad", "bad.1", &"A".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(Token::open(&SEAL, text), None);
        }
    }

    #[test]
    fn a_token_with_another_log_index_is_the_same_token() {
        let text = Token { user: "ann".to_owned(), revision: 7, created: 1_000 }.sealed(&SEAL, Index(9));
        let mut used = Used::default();
        for text in [text.clone(), format!("{text}0"), text.replace(".9", ".0009")] {
            assert!(used.open_at(&SEAL, &text, Time::from_millis(0), 1_000).is_some(), "{text}");
        }
        assert_eq!(used.0.len(), 1);
    }

    #[test]
    fn a_token_expires_unless_it_is_used() {
        let token = Token { user: "ann".to_owned(), revision: 7, created: 1_000 };
        let text = token.sealed(&SEAL, Index(9));
        let mut used = Used::default();
        let mut opened =
            |seconds: u64| used.open_at(&SEAL, &text, Time::from_millis(seconds * 1000), seconds).is_some();
        assert!(opened(1_000) && opened(1_250) && opened(1_500) && opened(1_800));
        assert!(!opened(2_101));
        assert_eq!(
            Used::default().open_at(&SEAL, &text, Time::from_millis(0), 1_301),
            None,
            "another member"
        );
    }
}

//! A group's key pair, which signs the tokens of users and authenticates links to other groups.
//!
//! The pair is derived from the secret in the group's own log, and only the public key leaves the group. So
//! groups share no secret, and nothing must be replaced when one is removed.

use super::Member;
use super::session::{self, Seal};
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};
use std::rc::Rc;
use synod_keyspaces::GroupKey;

/// The refusal of a sender that is not known.
pub(crate) const FOREIGN: &str = "the message is not from this member's cluster: start the members of a new \
                                  group with --group-secret-file and empty directories";

pub(crate) struct Keyring {
    source: Seal,
    private: SigningKey,
}

impl Keyring {
    /// Returns the keys of a member's group, once its state has a secret.
    pub(crate) fn of(member: &Member) -> Result<Rc<Keyring>, &'static str> {
        let source = session::seal(member).ok_or("this member has not caught up yet: try again")?;
        let kept = &mut member.service_mut().groups.keyring;
        kept.take_if(|old| (old.source.secret.0, old.source.cluster) != (source.secret.0, source.cluster));
        Ok(Rc::clone(kept.get_or_insert_with(|| Rc::new(Keyring::new(source)))))
    }

    /// A restored cluster has another id, and so another key: old groups cannot join it with their data.
    pub(super) fn new(source: Seal) -> Keyring {
        let words = [source.secret.0[0], source.secret.0[1], source.cluster.0].map(u64::to_le_bytes);
        let seed = Sha256::new().chain_update(b"synod group key 1\0").chain_update(words.concat()).finalize();
        Keyring { source, private: SigningKey::from_bytes(&seed.into()) }
    }

    pub(crate) fn public(&self) -> GroupKey {
        GroupKey(self.private.verifying_key().to_bytes())
    }

    pub(super) fn sign(&self, content: &[u8]) -> [u8; 64] {
        self.private.sign(content).to_bytes()
    }

    /// Returns the private key, for TLS.
    pub(crate) fn seed(&self) -> [u8; 32] {
        self.private.to_bytes()
    }
}

/// True if the group with this key has signed the content.
pub(super) fn is_signed(key: GroupKey, content: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(&key.0)
        .is_ok_and(|key| key.verify_strict(content, &Signature::from_bytes(signature)).is_ok())
}

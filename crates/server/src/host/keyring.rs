//! A group's key pair, which signs the tokens of users and seals messages to other groups.
//!
//! The pair is derived from the secret in the group's own log, and only the public key leaves the group. So
//! groups share no secret, and nothing must be replaced when one is removed.
//!
//! A signature for each message would cost too much. Two groups compute a common key with X25519, and use
//! HMAC-SHA256. Thormarker, *On using the same key pair for Ed25519 and an X25519 based KEM*, 2021, analyses
//! both uses of one pair.

use super::Member;
use super::session::{self, Seal};
use bytes::Bytes;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use synod_keyspaces::GroupKey;

/// Version of all messages between groups, and their first byte. Another version is refused.
const FORMAT: u8 = 1;

/// Maximum number of common keys that a member remembers. It forgets all of them at this number.
const COMMON_KEYS_MAX: usize = 256;

/// The refusal of a sender that is not known, or whose message was changed.
pub(crate) const FOREIGN: &str = "the message is not from this member's cluster: start the members of a new \
                                  group with --group-secret-file and empty directories";

pub(crate) struct Keyring {
    source: Seal,
    private: SigningKey,
    common: RefCell<BTreeMap<GroupKey, Hmac<Sha256>>>,
}

/// A message whose tag is not verified yet.
pub(crate) struct Sealed {
    pub(crate) sender: GroupKey,
    pub(crate) tag: [u8; 32],
    pub(crate) content: Bytes,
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
        Keyring { source, private: SigningKey::from_bytes(&seed.into()), common: RefCell::default() }
    }

    pub(crate) fn public(&self) -> GroupKey {
        GroupKey(self.private.verifying_key().to_bytes())
    }

    pub(super) fn sign(&self, content: &[u8]) -> [u8; 64] {
        self.private.sign(content).to_bytes()
    }

    /// Seals a message for one group. It is valid only in this `context`, such as the tag of a request.
    pub(crate) fn seal(&self, to: GroupKey, context: &[u8], content: Bytes) -> Result<Sealed, &'static str> {
        let sender = self.public();
        let mac = self.mac(to, sender, context, &content).ok_or(FOREIGN)?;
        Ok(Sealed { sender, tag: mac.finalize().into_bytes().into(), content })
    }

    /// Checks that the sender of a message has sealed it for this group. It may still be a stranger.
    pub(crate) fn verify(&self, sealed: &Sealed, context: &[u8]) -> Result<(), &'static str> {
        let mac = self.mac(sealed.sender, sealed.sender, context, &sealed.content);
        mac.and_then(|mac| mac.verify_slice(&sealed.tag).ok()).ok_or(FOREIGN)
    }

    fn mac(&self, other: GroupKey, sender: GroupKey, context: &[u8], content: &[u8]) -> Option<Hmac<Sha256>> {
        let mut mac = self.common_key(other)?;
        for part in [&[FORMAT, context.len() as u8][..], &sender.0, context, content] {
            mac.update(part);
        }
        Some(mac)
    }

    fn common_key(&self, other: GroupKey) -> Option<Hmac<Sha256>> {
        let mut common = self.common.borrow_mut();
        if let Some(known) = common.get(&other) {
            return Some(known.clone());
        }
        let point = VerifyingKey::from_bytes(&other.0).ok().filter(|key| !key.is_weak())?.to_montgomery();
        let product = point.mul_clamped(self.private.to_scalar_bytes()).to_bytes();
        let key = Sha256::digest([product, self.public().min(other).0, self.public().max(other).0].concat());
        if common.len() >= COMMON_KEYS_MAX {
            common.clear();
        }
        Some(common.entry(other).or_insert(Hmac::new_from_slice(&key).ok()?).clone())
    }
}

/// True if the group with this key has signed the content.
pub(super) fn is_signed(key: GroupKey, content: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(&key.0)
        .is_ok_and(|key| key.verify_strict(content, &Signature::from_bytes(signature)).is_ok())
}

impl Sealed {
    pub(crate) fn parse(body: &Bytes) -> Result<Sealed, String> {
        let (format, rest) = body.split_first().ok_or(FOREIGN)?;
        if *format != FORMAT {
            return Err(format!(
                "a message between groups has the format {format} instead of {FORMAT}: run the same release \
                 of Synod in all groups"
            ));
        }
        let (sender, rest) = rest.split_first_chunk().ok_or(FOREIGN)?;
        let (tag, content) = rest.split_first_chunk().ok_or(FOREIGN)?;
        Ok(Sealed { sender: GroupKey(*sender), tag: *tag, content: body.slice_ref(content) })
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        [&[FORMAT][..], &self.sender.0, &self.tag, &self.content].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::weak::{ClusterId, Secret};

    #[test]
    fn a_seal_is_valid_for_one_sender_recipient_context_and_content() {
        let [a, b, c] =
            [1, 2, 3].map(|id| Keyring::new(Seal { secret: Secret([1, 2]), cluster: ClusterId(id) }));
        let seal = |from: &Keyring| from.seal(b.public(), b"x", "text".into()).expect("a valid key");
        let accepts = |body: Bytes| Sealed::parse(&body).is_ok_and(|sealed| b.verify(&sealed, b"x").is_ok());
        assert!(accepts(seal(&a).to_bytes()));
        assert!(!accepts(Sealed { sender: a.public(), ..seal(&c) }.to_bytes()), "forged by a third group");
        assert!(a.verify(&Sealed { sender: b.public(), ..seal(&a) }, b"x").is_err(), "reflected");
        assert!(c.verify(&seal(&a), b"x").is_err() && b.verify(&seal(&a), b"y").is_err());
        for at in 0..seal(&a).to_bytes().len() {
            let mut body = seal(&a).to_bytes().to_vec();
            body[at] ^= 1;
            assert!(!accepts(body.into()), "byte {at}");
        }
    }
}

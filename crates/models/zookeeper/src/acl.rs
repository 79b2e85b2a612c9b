//! Access control lists, and the identities that they name.

use crate::protocol::{Acl, ErrorCode, Id};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use core::net::IpAddr;
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;
use synod_protocols::wire::{DecodeError, Reader};
use synod_protocols::{Wire, wire_format};

/// Approximate size of an entry without its name, in bytes.
const ENTRY_BYTES: usize = 12;

/// Scheme of an identity that matches nothing, and stands for the digests that a command lacks. It needs
/// cluster version 4.
pub(crate) const WITHHELD: &str = "withheld";

/// The identities of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// Its address, the subject of its certificate, its digests, and its user of SASL.
    pub ids: Vec<Id>,
    /// True if no ACL applies to it.
    pub is_super: bool,
}

wire_format!(struct Caller { ids, is_super });

/// An encoded ACL. The open one, which most nodes have, is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredAcl {
    bytes: Bytes,
}

wire_format!(struct StoredAcl { bytes });

/// Returns the identity for the credential `user:password`.
pub fn digest_id(credential: &[u8]) -> Id {
    let user = String::from_utf8_lossy(credential.split(|byte| *byte == b':').next().unwrap_or_default());
    Id::new("digest", &format!("{user}:{}", STANDARD.encode(Sha1::digest(credential))))
}

impl StoredAcl {
    /// Encodes a list. As in ZooKeeper, an empty one is open.
    pub(crate) fn new(entries: Vec<Acl>) -> StoredAcl {
        match &entries[..] {
            [] => StoredAcl::default(),
            [Acl { permissions: Acl::ALL, id }] if is_anyone(id) => StoredAcl::default(),
            _ => StoredAcl { bytes: entries.to_bytes() },
        }
    }

    /// Returns the entries. An unreadable list has none, so it permits nothing.
    pub(crate) fn entries(&self) -> Vec<Acl> {
        if self.bytes.is_empty() {
            Acl::open()
        } else {
            Wire::from_bytes(self.bytes.clone()).unwrap_or_default()
        }
    }

    /// True if an entry with one of the `permissions` has a scheme and a name that `matches`. Every request
    /// needs this, so it copies nothing.
    fn grants(&self, permissions: i32, matches: impl Fn(&[u8], &[u8]) -> bool) -> Result<bool, DecodeError> {
        let mut input = Reader::new(self.bytes.clone());
        for _ in 0..input.varint("list")? {
            let granted = i32::from_be_bytes(input.array("permissions")?);
            let scheme = input.bytes("scheme")?;
            let name = input.bytes("name")?;
            if granted & permissions != 0 && matches(&scheme, &name) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the digests to which it grants one of the `permissions`.
    pub(crate) fn digests(&self, permissions: i32) -> Vec<Id> {
        let granting = self.entries().into_iter().filter(|entry| entry.permissions & permissions != 0);
        granting.map(|entry| entry.id).filter(|id| id.scheme == "digest").collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

impl Caller {
    /// True if its connection has more digests than these.
    pub(crate) fn withholds_digests(&self) -> bool {
        self.ids.iter().any(|id| id.scheme == WITHHELD)
    }

    /// True if the list grants one of the `permissions`.
    pub(crate) fn may(&self, permissions: i32, acl: &StoredAcl) -> bool {
        let is_granted = || acl.grants(permissions, |scheme, name| self.is(scheme, name)).unwrap_or(false);
        acl.bytes.is_empty() || self.is_super || is_granted()
    }

    pub(crate) fn require(&self, permissions: i32, acl: &StoredAcl) -> Result<(), ErrorCode> {
        if self.may(permissions, acl) { Ok(()) } else { Err(ErrorCode::NO_AUTH) }
    }

    /// Validates the list of a request. Removes duplicates, and replaces `auth` by the proven identities.
    /// Returns `None` if the result is larger than `bytes_max`.
    pub(crate) fn resolve(&self, requested: &[Acl], bytes_max: u64) -> Result<Option<StoredAcl>, ErrorCode> {
        let mut entries = Vec::new();
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        for Acl { permissions, id } in requested.iter().filter(|entry| seen.insert(*entry)) {
            let ids: Vec<&Id> = match id.scheme.as_str() {
                "auth" => self.ids.iter().filter(|own| own.scheme != "ip").collect(),
                _ => is_valid(id).then_some(id).into_iter().collect(),
            };
            bytes += ids.iter().map(|id| entry_bytes(id)).sum::<u64>();
            if ids.is_empty() {
                return Err(ErrorCode::INVALID_ACL);
            } else if bytes > bytes_max {
                return Ok(None);
            }
            entries.extend(ids.into_iter().map(|id| Acl { permissions: *permissions, id: id.clone() }));
        }
        if entries.is_empty() { Err(ErrorCode::INVALID_ACL) } else { Ok(Some(StoredAcl::new(entries))) }
    }

    /// Returns a list for `getACL`. Only an administrator of the node sees the hashes of passwords.
    pub(crate) fn view(&self, acl: &StoredAcl) -> Vec<Acl> {
        let mut entries = acl.entries();
        if !self.may(Acl::ADMIN, acl) {
            for Acl { id, .. } in entries.iter_mut().filter(|entry| entry.id.scheme == "digest") {
                id.name = format!("{}:x", user(id));
            }
        }
        entries
    }

    /// Returns the identities without the hashes of passwords.
    pub(crate) fn names(&self) -> Vec<Id> {
        self.ids.iter().map(|id| Id::new(&id.scheme, user(id))).collect()
    }

    fn is(&self, scheme: &[u8], name: &[u8]) -> bool {
        let mut own = self.ids.iter().filter(|own| own.scheme.as_bytes() == scheme);
        match (scheme, name) {
            (b"world", b"anyone") => true,
            (b"ip", _) => {
                str::from_utf8(name).is_ok_and(|network| own.any(|own| is_in_network(&own.name, network)))
            }
            _ => own.any(|own| own.name.as_bytes() == name),
        }
    }
}

/// Returns the size with which an entry counts against the limit of its ACL, in bytes.
pub(crate) fn entry_bytes(id: &Id) -> u64 {
    (ENTRY_BYTES + id.name.len()) as u64
}

fn user(id: &Id) -> &str {
    id.name.split_once(':').filter(|_| id.scheme == "digest").map_or(&id.name, |(user, _)| user)
}

fn is_anyone(id: &Id) -> bool {
    id.scheme == "world" && id.name == "anyone"
}

fn is_valid(id: &Id) -> bool {
    match id.scheme.as_str() {
        "digest" => id.name.trim_end_matches(':').split(':').count() == 2,
        "ip" => parse_network(&id.name).is_some(),
        "sasl" => !id.name.is_empty(),
        "x509" => id.name.contains('='),
        _ => is_anyone(id),
    }
}

/// Parses `address` or `address/bits`. Returns the address, and the number of its last bits that may differ.
fn parse_network(text: &str) -> Option<(IpAddr, u32)> {
    let Some((address, bits)) = text.split_once('/') else { return Some((text.parse().ok()?, 0)) };
    let address: IpAddr = address.parse().ok()?;
    let width = if address.is_ipv4() { u32::BITS } else { u128::BITS };
    Some((address, width.checked_sub(bits.parse().ok()?)?))
}

fn is_in_network(address: &str, network: &str) -> bool {
    let (difference, free) = match (address.parse(), parse_network(network)) {
        (Ok(IpAddr::V4(own)), Some((IpAddr::V4(base), free))) => {
            (u128::from(own.to_bits() ^ base.to_bits()), free)
        }
        (Ok(IpAddr::V6(own)), Some((IpAddr::V6(base), free))) => (own.to_bits() ^ base.to_bits(), free),
        _ => return false,
    };
    difference.checked_shr(free).unwrap_or(0) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_matches_only_networks_of_its_family_that_contain_it() {
        for network in ["10.1.2.3", "10.1.2.2/31", "10.0.0.0/8", "0.0.0.0/0"] {
            assert!(is_in_network("10.1.2.3", network), "{network}");
        }
        for network in ["10.1.2.2", "10.1.2.0/31", "10.1.2.3/33", "::/0", "10.1.2.3/", ""] {
            assert!(!is_in_network("10.1.2.3", network), "{network}");
        }
        assert!(is_in_network("fd00::1", "::/0") && !is_in_network("fd00::1", "fe00::/8"));
    }

    #[test]
    fn a_digest_equals_that_of_zookeeper() {
        assert_eq!(digest_id(b"u:p").name, "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=");
    }
}

//! Protection of a cluster from its founding until it is a group of another one.
//!
//! Without users, every client is an administrator. One who adds a member to an empty cluster would later get
//! the group's key, and so be root in all groups. Three rules prevent that:
//!
//! 1. Only a cluster that was *founded* as a further group joins. The mark is a suffix of its name, because
//!    the name never changes, and all members must agree on it. An option alone could be missing at one
//!    member, or at an earlier start.
//! 2. Its members refuse clients until they have applied a layout that contains their group. The first
//!    group's users precede that layout in their log.
//! 3. Both sides prove that they know the [`GroupSecret`]. A proof covers both public keys, so it is useless
//!    to an eavesdropper, and to a third cluster in between.

use super::{Access, Member, Route, integrity};
use crate::config::Config;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::path::Path;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::{GroupId, GroupKey};
use synod_runtime::Error;
use synod_runtime::tls::{SECRET_BYTES_MIN, read_secret};
use synod_storage::DirectoryError;

const NAME_SUFFIX: &str = ".further-group";

/// The calls and routes that need a user elsewhere, and that a waiting member serves. They change nothing.
const MONITORING: [&str; 4] =
    ["/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/MemberList", "GET /status", "GET /cluster"];

const WAITING: &str = "this member serves no clients until its group is added, so nothing was \
                       done: run `synod group add` at the first group";

/// The secret with which the members of a new group have started.
#[derive(Clone)]
pub struct GroupSecret(String);

/// The statement of a proof, with the keys of the first group and of the new one.
#[derive(Clone, Copy)]
pub(crate) enum Claim {
    Invites(GroupKey, GroupKey),
    Accepts(GroupKey, GroupKey),
}

impl GroupSecret {
    /// Reads a secret from a file. White space at its ends is ignored.
    ///
    /// # Errors
    /// The file cannot be read, is too short, or is not text.
    pub fn read(path: &Path) -> Result<GroupSecret, String> {
        let text = String::from_utf8(read_secret(path).map_err(|why| why.to_string())?);
        text.map(GroupSecret)
            .map_err(|_| format!("{} is not text: use the output of `openssl rand -hex 32`", path.display()))
    }

    /// Returns the text, for the request that adds the group.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub(crate) fn parse(text: &str) -> Result<GroupSecret, &'static str> {
        match text.trim_ascii() {
            text if text.len() >= SECRET_BYTES_MIN => Ok(GroupSecret(text.to_owned())),
            _ => Err("the secret is too short: send the content of the new members' group-secret-file"),
        }
    }

    pub(crate) fn prove(&self, claim: Claim) -> Bytes {
        Bytes::copy_from_slice(&self.mac(claim).finalize().into_bytes())
    }

    pub(crate) fn is_proven(&self, claim: Claim, proof: &[u8]) -> bool {
        self.mac(claim).verify_slice(proof).is_ok()
    }

    fn mac(&self, claim: Claim) -> Hmac<Sha256> {
        let (context, first, new) = match claim {
            Claim::Invites(first, new) => (b"synod group invites 1\0", first, new),
            Claim::Accepts(first, new) => (b"synod group accepts 1\0", first, new),
        };
        let mac = Hmac::<Sha256>::new_from_slice(self.0.as_bytes()).expect("keys have any length");
        mac.chain_update(context).chain_update(first.0).chain_update(new.0)
    }
}

/// Reads the secret of a starting member, if it has one, and marks its cluster as a further group.
pub(crate) fn prepare(config: &mut Config) -> Result<Option<GroupSecret>, String> {
    if config.group_secret_file.is_some() && !config.cluster.ends_with(NAME_SUFFIX) {
        config.cluster.push_str(NAME_SUFFIX);
    }
    if config.cluster.ends_with(NAME_SUFFIX) {
        // The backups of the first group cover all others.
        config.backup_dir = None;
    }
    let Some(path) = &config.group_secret_file else { return Ok(None) };
    GroupSecret::read(path).map(Some).map_err(|why| format!("group-secret-file: {why}"))
}

/// Names the option in the refusal of a directory that was founded with another setting of it.
pub(crate) fn explain(mut error: Error) -> Error {
    if let Error::Storage(DirectoryError::Foreign { what, .. }) = &mut error
        && what.matches(NAME_SUFFIX).count() == 1
    {
        what.push_str(" (the suffix comes from --group-secret-file)");
    }
    error
}

/// True if the cluster was bootstrapped as a further group.
pub(crate) fn is_further_group(config: &Config) -> bool {
    config.cluster.ends_with(NAME_SUFFIX)
}

/// True if this member belongs to a further group, and does not know yet that it was added.
pub(crate) fn is_waiting(member: &Member) -> bool {
    is_further_group(&member.config)
        && member.state().keyspaces().membership().is_none_or(|it| it.own == GroupId(0))
}

/// Refuses all but monitoring while this member [waits](is_waiting).
pub(crate) fn admit(member: &Member, route: Route) -> Result<(), Refusal> {
    let is_served = !is_waiting(member) || route.access == Access::Open || MONITORING.contains(&route.name);
    if is_served { Ok(()) } else { Err(refusal(member)) }
}

/// Returns the refusal of a member that [waits](is_waiting). One under repair may only have lost its layout.
pub(crate) fn refusal(member: &Member) -> Refusal {
    if member.is_state_trusted() {
        Refusal::new(Code::Unavailable, WAITING)
    } else {
        integrity::refusal(member)
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Accepts, Invites};
    use super::*;

    #[test]
    fn a_proof_is_valid_for_one_secret_direction_and_pair_of_keys() {
        let [secret, other] = ["a", "b"].map(|it| GroupSecret::parse(&it.repeat(32)).expect("long enough"));
        let [first, new, third] = [1, 2, 3].map(|byte| GroupKey([byte; 32]));
        let claim = Invites(first, new);
        let proof = secret.prove(Invites(first, new));
        assert!(secret.is_proven(claim, &proof));
        assert!(!other.is_proven(claim, &proof) && !secret.is_proven(claim, &[]));
        for forged in [Accepts(first, new), Invites(third, new), Invites(first, third)] {
            assert!(!secret.is_proven(forged, &proof));
        }
        assert!(GroupSecret::parse(&" ".repeat(32)).is_err());
    }
}

//! Adding a group, and its protection from its bootstrap until then.
//!
//! Without users, every client is an administrator. One who adds a member to an empty cluster would later get
//! the group's key, and so be root in all groups. Three rules prevent that:
//!
//! 1. Only a cluster that was *bootstrapped* as a further group joins.
//! 2. Its members refuse clients until they have applied a layout that contains their group. The first
//!    group's users precede that layout in their log.
//! 3. Both sides prove that they know the [`GroupSecret`]. A proof covers both public keys, so it is useless
//!    to a third cluster in between.

use super::LayoutTicket;
use super::link::{LinkError, LinkRequest, LinkResponse, Rpc};
use super::{UsersCopy, endpoints, layout, own_key};
use crate::member::standing::is_waiting;
use crate::member::{Context, Ticket, requests, session};
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::fmt;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::{Change, GroupCommand, GroupId, GroupKey, Layout, Secret};
use synod_protocols::NodeId;
use synod_replica::ClientError;
use synod_replica::clock::TOLERANCE;

/// Minimum length of a secret, in bytes. A shorter one is refused, because a proof allows offline guessing.
const SECRET_BYTES_MIN: usize = 32;

/// The secret with which the members of a new group have started.
#[derive(Clone)]
pub struct GroupSecret(String);

/// The error of [`GroupSecret::parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the secret is too short: send the content of the new members' group-secret-file")]
pub struct ShortSecret;

/// Reason why a group was not added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the group was not added: {0}")]
pub struct AddError(pub LinkError);

/// The statement of a proof, with the keys of the first group and of the new one.
#[derive(Clone, Copy)]
enum Claim {
    Invites(GroupKey, GroupKey),
    Accepts(GroupKey, GroupKey),
}

impl GroupSecret {
    /// Creates a secret. White space at its ends is ignored.
    ///
    /// # Errors
    /// The text has fewer than 32 bytes.
    pub fn parse(text: &str) -> Result<GroupSecret, ShortSecret> {
        let text = text.trim_ascii();
        if text.len() < SECRET_BYTES_MIN { Err(ShortSecret) } else { Ok(GroupSecret(text.to_owned())) }
    }

    /// Returns the text, for the request that adds the group.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    fn prove(&self, claim: Claim) -> Bytes {
        Bytes::copy_from_slice(&self.mac(claim).finalize().into_bytes())
    }

    fn is_proven(&self, claim: Claim, proof: &[u8]) -> bool {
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

impl fmt::Debug for GroupSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupSecret")
    }
}

/// True if a stranger may try to prove the secret.
pub(super) fn expects_invitation(cx: &Context<'_>) -> bool {
    is_waiting(cx) && cx.config.groups.secret.is_some() && layout(cx).is_none()
}

/// The first group's side: lets a waiting cluster join, gives it the users, and adds it to the layout.
pub(in crate::member) struct AddGroup {
    members: Vec<String>,
    clock_error: Duration,
    secret: Option<GroupSecret>,
    /// Position of the member that is being invited.
    position: usize,
    /// True if that member has accepted once, which has replaced its key.
    has_new_key: bool,
    ticket: Option<Ticket>,
    change: Option<LayoutTicket>,
    stage: Stage,
}

enum Stage {
    Preparing,
    Identifying(Rpc),
    Inviting(GroupKey, Rpc),
    CopyingUsers(Joined, Rpc),
    Adding(NodeId, Change),
}

/// A cluster that has accepted the invitation.
#[derive(Clone)]
struct Joined {
    coordinator: NodeId,
    key: GroupKey,
    endpoints: Vec<String>,
}

impl AddGroup {
    /// `members` are endpoints of the new group. A group that the layout has already needs no secret.
    pub(in crate::member) fn new(
        members: Vec<String>,
        clock_error: Duration,
        secret: Option<GroupSecret>,
    ) -> AddGroup {
        AddGroup {
            members,
            clock_error,
            secret,
            position: 0,
            has_new_key: false,
            ticket: None,
            change: None,
            stage: Stage::Preparing,
        }
    }

    /// Returns the id of the group. The outer error is that of this group's log.
    pub(in crate::member) fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Result<GroupId, AddError>, ClientError>> {
        loop {
            match ready!(self.attempt(cx)) {
                Err(LinkError::Replica(error)) => return Poll::Ready(Err(error)),
                Err(_) if self.position + 1 < self.members.len() => {
                    self.position += 1;
                    self.has_new_key = false;
                    self.stage = Stage::Preparing;
                }
                result => return Poll::Ready(Ok(result.map_err(AddError))),
            }
        }
    }

    /// Adds the group through one of its members.
    fn attempt(&mut self, cx: &mut Context<'_>) -> Poll<Result<GroupId, LinkError>> {
        loop {
            self.stage = match &self.stage {
                Stage::Preparing => {
                    ready!(session::ensure_seal(cx, &mut self.ticket))?;
                    Stage::Identifying(self.send(cx, None, LinkRequest::Identify)?)
                }
                Stage::Identifying(rpc) => match ready!(rpc.poll(cx))? {
                    LinkResponse::Identity { key } => self.invite(cx, key)?,
                    _ => return Poll::Ready(Err(LinkError::Unexpected)),
                },
                Stage::Inviting(key, rpc) => {
                    let response = ready!(rpc.poll(cx))?;
                    let joined = self.verify(cx, *key, response)?;
                    self.on_joined(cx, joined)?
                }
                Stage::CopyingUsers(joined, rpc) => match ready!(rpc.poll(cx))? {
                    LinkResponse::Copied => self.add(cx, joined.clone())?,
                    _ => return Poll::Ready(Err(LinkError::Unexpected)),
                },
                Stage::Adding(coordinator, change) => {
                    ready!(apply(cx, &mut self.change, GroupCommand::Change { change: change.clone() }))?;
                    let group = layout(cx).and_then(|layout| layout.group_of(*coordinator));
                    return Poll::Ready(group.map(|group| group.id).ok_or(LinkError::Unexpected));
                }
            };
        }
    }

    fn invite(&self, cx: &mut Context<'_>, key: GroupKey) -> Result<Stage, LinkError> {
        let proof = if is_known(cx, key) {
            Bytes::new()
        } else {
            // A cluster joins for good, so there must be room before it does.
            layout(cx).map_or(Ok(()), Layout::check_room)?;
            let missing =
                LinkError::Refused("a new group needs its secret: set --secret-file, or send `secret`");
            self.secret.as_ref().ok_or(missing)?.prove(Claim::Invites(own_key(cx)?, key))
        };
        let request = LinkRequest::Join { invitation: self.invitation(cx)?, proof };
        Ok(Stage::Inviting(key, self.send(cx, Some(key), request)?))
    }

    fn verify(
        &self,
        cx: &mut Context<'_>,
        key: GroupKey,
        response: LinkResponse,
    ) -> Result<Joined, LinkError> {
        let LinkResponse::Joined { coordinator, endpoints, proof } = response else {
            return Err(LinkError::Unexpected);
        };
        let claim = Claim::Accepts(own_key(cx)?, key);
        if !is_known(cx, key) && !self.secret.as_ref().is_some_and(|it| it.is_proven(claim, &proof)) {
            let why = "it has not proven that it knows the secret: check the address and the secret";
            return Err(LinkError::Refused(why));
        }
        let endpoints = if endpoints.is_empty() { self.members.clone() } else { endpoints };
        Ok(Joined { coordinator, key, endpoints })
    }

    fn on_joined(&mut self, cx: &mut Context<'_>, joined: Joined) -> Result<Stage, LinkError> {
        // A second invitation changes nothing, and proves that the group has the new key.
        if !self.has_new_key {
            self.has_new_key = true;
            return Ok(Stage::Preparing);
        }
        // A known group is refused if it was removed. Otherwise it copies the users itself.
        if is_known(cx, joined.key) || layout(cx).is_some_and(|it| it.group_of(joined.coordinator).is_some())
        {
            return self.add(cx, joined);
        }
        let request = LinkRequest::CopyUsers { copy: UsersCopy::of(cx.state().users()) };
        let rpc = self.send(cx, Some(joined.key), request)?;
        Ok(Stage::CopyingUsers(joined, rpc))
    }

    fn add(&self, cx: &mut Context<'_>, joined: Joined) -> Result<Stage, LinkError> {
        let Joined { coordinator, key, endpoints } = joined;
        Ok(Stage::Adding(
            coordinator,
            Change::Add { invitation: self.invitation(cx)?, coordinator, key, endpoints },
        ))
    }

    /// Returns the layout with which a new group joins.
    fn invitation(&self, cx: &mut Context<'_>) -> Result<Box<Layout>, LinkError> {
        let endpoints = endpoints(cx);
        if endpoints.is_empty() {
            let why = "the members' addresses for clients are unknown: add them to each `--member`";
            return Err(LinkError::Refused(why));
        }
        let first = Layout::new(coordinator_of(cx.config.cluster), endpoints, self.clock_error, own_key(cx)?);
        // If a wrong clock has moved the versions ahead, commit wait must not wait for them.
        let lead = Duration::from_micros(cx.state().keyspaces().version().0).saturating_sub(cx.wall_time());
        Ok(Box::new(Layout { lead_us: if lead > TOLERANCE { lead.as_micros() as u64 } else { 0 }, ..first }))
    }

    fn send(
        &self,
        cx: &mut Context<'_>,
        key: Option<GroupKey>,
        request: LinkRequest,
    ) -> Result<Rpc, LinkError> {
        let endpoint =
            self.members.get(self.position).ok_or(LinkError::Refused("name one of its members"))?;
        Ok(Rpc::send(cx, endpoint, key, request, cx.config.groups.join_timeout))
    }
}

/// The new group's side: an invitation whose sender has proven the secret, or is a known group.
pub(super) struct Acceptance {
    command: GroupCommand,
    proof: Bytes,
    has_caught_up: bool,
    ticket: Option<Ticket>,
    change: Option<LayoutTicket>,
}

impl Acceptance {
    pub(super) fn new(
        cx: &mut Context<'_>,
        sender: GroupKey,
        invitation: &Layout,
        proof: &[u8],
    ) -> Result<Acceptance, LinkError> {
        let own = own_key(cx)?;
        let secret = cx.config.groups.secret.as_ref();
        if !is_known(cx, sender) && !secret.is_some_and(|it| it.is_proven(Claim::Invites(sender, own), proof))
        {
            let why = "the secret differs from that of the new members: use their group-secret-file";
            return Err(LinkError::Refused(why));
        }
        if invitation.group(GroupId::FIRST).is_none_or(|first| first.key != sender) {
            return Err(LinkError::Stranger);
        }

        let command = GroupCommand::Join {
            coordinator: coordinator_of(cx.config.cluster),
            invitation: Box::new(invitation.clone()),
            secret: Secret([cx.env.random(), cx.env.random()]),
        };
        let proof = secret.map(|it| it.prove(Claim::Accepts(sender, own))).unwrap_or_default();
        Ok(Acceptance { command, proof, has_caught_up: false, ticket: None, change: None })
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<LinkResponse, LinkError>> {
        if !self.has_caught_up {
            ready!(cx.barrier(&mut self.ticket))?;
            self.has_caught_up = true;
            // Only a restore can have given it any.
            if layout(cx).is_none() && cx.state().has_first_group_data() {
                let why = "these members have keys or users: start new ones, with empty directories";
                return Poll::Ready(Err(LinkError::Refused(why)));
            }
        }

        ready!(apply(cx, &mut self.change, self.command.clone()))?;
        let coordinator = coordinator_of(cx.config.cluster);
        Poll::Ready(Ok(LinkResponse::Joined {
            coordinator,
            endpoints: endpoints(cx),
            proof: self.proof.clone(),
        }))
    }
}

fn is_known(cx: &Context<'_>, key: GroupKey) -> bool {
    layout(cx).is_some_and(|layout| layout.group_with(key).is_some())
}

fn apply(
    cx: &mut Context<'_>,
    ticket: &mut Option<LayoutTicket>,
    command: GroupCommand,
) -> Poll<Result<(), LinkError>> {
    Poll::Ready(ready!(cx.request(ticket, || requests::groups(command)))?.map_err(LinkError::Layout))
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

//! The messages on links between groups. Repeating a request is always harmless.

use super::{UsersCopy, own_key};
use crate::member::{Context, Effect, EffectTicket, logins};
use bytes::Bytes;
use std::fmt;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::{
    ChangedKeys, Evidence, ExportError, ExportPart, ExportRequest, GroupId, GroupKey, Layout, RangeQuery,
    Slice, Succession, Ttls, Version, Watched,
};
use synod_protocols::commit::one_line;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Time, wire_format};
use synod_replica::ClientError;
use synod_replica::clock::ClockReading;

/// A host's request about links. Clients cannot make these.
#[derive(Clone, Debug)]
pub enum Request {
    /// Asks for the keys with which to accept a link.
    Keys,
    /// Asks for the [`Response::Sender`] with this key, before the host reads a large request from it.
    Sender(GroupKey),
    /// Serves a request that has arrived on a link. The response is [`Response::Message`].
    Message {
        /// The key that the other side has proven. It may be that of a stranger.
        sender: GroupKey,
        /// The key that this side has proven, if any.
        recipient: Option<GroupKey>,
        /// The [version](synod_replica::versions) of the sender's group.
        version: u8,
        /// The request.
        request: LinkRequest,
    },
    /// Reads a part of a backup from a member of a group.
    Export {
        /// The group.
        group: GroupId,
        /// Number of earlier failures, which selects the member.
        failures: usize,
        /// The part.
        request: ExportRequest,
    },
}

/// A response to a [`Request`] of the same name.
#[derive(Clone, Debug)]
pub enum Response {
    /// This group's key pair, unless it has none yet.
    Keys(Option<(GroupKey, PrivateKey)>),
    /// The number of keyspaces that the sender's requests can concern, or `None` for a stranger.
    Sender(Option<usize>),
    /// The response to send on the link.
    Message(LinkResponse),
    /// The part, or the reason why the member has not sent it.
    Export(Result<Result<ExportPart, ExportError>, LinkError>),
}

/// The private Ed25519 key of a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PrivateKey(pub [u8; 32]);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

/// The two ends of a link for forwarded requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkRoute {
    /// Client URL of the other member.
    pub endpoint: String,
    /// This group's public key.
    pub sender: GroupKey,
    /// Its private key.
    pub private: PrivateKey,
    /// The key that the other member must prove.
    pub recipient: GroupKey,
}

/// A request that the host sends on a link. The member abandons it after a timeout.
#[derive(Clone, Debug)]
pub struct LinkCall {
    /// Client URL of the other member.
    pub endpoint: String,
    /// This group's public key.
    pub sender: GroupKey,
    /// Its private key.
    pub private: PrivateKey,
    /// The key that the other member must prove. With `None`, anybody may respond.
    pub recipient: Option<GroupKey>,
    /// This group's [version](synod_replica::versions), whose formats the request may use.
    pub version: u8,
    /// The request.
    pub request: LinkRequest,
}

/// A request to a member of any group.
#[derive(Clone, Debug)]
pub enum LinkRequest {
    /// Passes envelopes to a leader.
    Deliver {
        /// Coordinator of its group.
        to: NodeId,
        /// The encoded envelopes.
        envelopes: Vec<Bytes>,
    },
    /// Reads a range from the member's applied state.
    Read {
        /// The keys.
        query: RangeQuery,
    },
    /// Waits for changes of keys. The member responds after a few seconds in any case.
    Changes {
        /// The log index of its last response; `None` to learn one.
        after: Option<Index>,
    },
    /// Checks if keys may have changed since the versions that their clients have read.
    HasChanged {
        /// The log index that the member must have applied.
        applied: Index,
        /// The keys.
        watched: Vec<Watched>,
    },
    /// Asks to fence the old members of the sender's group, which was recovered.
    Announce {
        /// Proof that the sender's key replaces theirs.
        succession: Succession,
        /// Client URLs of the recovered group.
        endpoints: Vec<String>,
    },
    /// Reads the evidence for the sender's recovery.
    Evidence,
    /// Reads the wall clock.
    Clock,
    /// Reads the findings about the member's group.
    Health,
    /// Reads the first group's users.
    Users {
        /// The version that the sender has.
        known: u64,
    },
    /// Invites a new group.
    Join {
        /// A layout with only the first group. It contains nothing secret.
        invitation: Box<Layout>,
        /// Proof of the group's secret. A group that knows the sender needs none.
        proof: Bytes,
    },
    /// Reads a part of a backup.
    Export {
        /// The part.
        request: ExportRequest,
    },
    /// Gives the users to a group that has joined, and is not added yet.
    CopyUsers {
        /// The first group's users.
        copy: UsersCopy,
    },
    /// Asks for the key of a cluster that is about to join.
    Identify,
    /// Checks that all members of the group support a [version](synod_replica::versions).
    Supports {
        /// The version.
        version: u64,
    },
}

wire_format!(enum LinkRequest {
    1 => Deliver { to, envelopes },
    2 => Clock,
    20 => Health,
    3 => Users { known },
    4 => Join { invitation, proof },
    5 => Export { request },
    6 => CopyUsers { copy },
    7 => Identify,
    30 => Read { query },
    31 => Changes { after },
    32 => HasChanged { applied, watched },
    40 => Supports { version },
    100 => Announce { succession, endpoints },
    101 => Evidence,
});

/// The response to a [`LinkRequest`].
#[derive(Clone, Debug)]
pub enum LinkResponse {
    /// The leader has the envelopes.
    Delivered,
    /// The member has dropped the envelopes.
    NotLeader {
        /// Client URLs of its group's members. The sender's layout may lack the leader's.
        endpoints: Vec<String>,
    },
    /// The findings about the member's group.
    Health {
        /// They are JSON, so that later releases can add fields.
        json: Bytes,
    },
    /// The old members of the sender's group are fenced.
    Announced {
        /// The keys of this group, if it was ever recovered.
        own: Option<Succession>,
    },
    /// The evidence for a recovery.
    Evidence {
        /// The layout and the transactions.
        evidence: Evidence,
        /// The users, or their copy.
        users: UsersCopy,
        /// The latest possible time, if the member's clock is checked.
        time: Option<Version>,
    },
    /// The sender's group was recovered without the sender.
    Fenced,
    /// The request has failed.
    Refused {
        /// The reason, for the operator.
        why: String,
    },
    /// Pairs of a range.
    Read {
        /// `None` if the member does not have the range.
        slice: Option<Slice>,
        /// True if it knows a leader.
        has_leader: bool,
    },
    /// Pairs of a range, of which some have a time to live. It needs cluster version 4.
    ReadWithTtls {
        /// The pairs.
        slice: Slice,
        /// Their times to live.
        ttls: Ttls,
        /// True if the member knows a leader.
        has_leader: bool,
    },
    /// The keys that have changed.
    Changes {
        /// The log index up to which they are complete.
        applied: Index,
        /// The keys.
        changed: ChangedKeys,
    },
    /// The result of a check.
    HasChanged {
        /// True for the keys that may have changed, in the order of the request.
        answers: Vec<bool>,
    },
    /// The member's time and status.
    Clock {
        /// Its wall clock.
        reading: ClockReading,
        /// Version of its users.
        users: u64,
        /// True if it knows a leader.
        has_leader: bool,
    },
    /// The first group's users.
    Users {
        /// `None` unless they are newer than the sender's.
        copy: Option<UsersCopy>,
    },
    /// The group has accepted the invitation.
    Joined {
        /// Its coordinator.
        coordinator: NodeId,
        /// Client URLs of its members.
        endpoints: Vec<String>,
        /// Proof that it knows the secret.
        proof: Bytes,
    },
    /// A part of a backup.
    Export {
        /// The part, or the reason why it cannot be read.
        part: Result<ExportPart, ExportError>,
    },
    /// The key that the member claims. The next link makes it prove that.
    Identity {
        /// The public key.
        key: GroupKey,
    },
    /// The group's log has the users.
    Copied,
    /// All members of the group support the version.
    Supported {
        /// The newest version that any of them supports.
        newest: u64,
    },
}

wire_format!(enum LinkResponse {
    1 => Delivered,
    2 => NotLeader { endpoints },
    20 => Health { json },
    3 => Refused { why },
    4 => Clock { reading, users, has_leader },
    5 => Users { copy },
    6 => Joined { coordinator, endpoints, proof },
    7 => Export { part },
    8 => Identity { key },
    9 => Copied,
    30 => Read { slice, has_leader },
    33 => ReadWithTtls { slice, ttls, has_leader },
    31 => Changes { applied, changed },
    32 => HasChanged { answers },
    40 => Supported { newest },
    100 => Announced { own },
    101 => Evidence { evidence, users, time },
    102 => Fenced,
});

/// Reason why a request between groups has failed, at either end. The message is for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The link has failed, or the other member has refused the request.
    #[error("{endpoint}: {why}")]
    Remote {
        /// The other member.
        endpoint: String,
        /// The reason.
        why: String,
    },
    /// The request is not permitted or not possible.
    #[error("{0}")]
    Refused(&'static str),
    /// The sender is not in the layout, or may not make this request.
    #[error(
        "the message is not from this member's cluster: start the members of a new group with \
         --group-secret-file and empty directories"
    )]
    Stranger,
    /// The sender is no longer a part of the cluster.
    #[error("{0} was removed from the cluster: use a member of another group")]
    Removed(GroupId),
    /// The state lacks the group's key, or has another one than the link.
    #[error("the member has not caught up yet: try again")]
    NoKey,
    /// A member or the log has given a response of the wrong kind.
    #[error("a response does not match its request: run the same release of Synod in all groups")]
    Unexpected,
    /// A member runs a release that is too old.
    #[error("{member} does not support format version {version}: upgrade it")]
    Outdated {
        /// Name of the member.
        member: String,
        /// The version.
        version: u8,
    },
    /// The member with this name may run a release that is too old.
    #[error("{0} is not connected, so its release is unknown: start it, or remove it")]
    UnknownRelease(String),
    /// The log has refused a change.
    #[error(transparent)]
    Layout(#[from] synod_keyspaces::LayoutError),
    /// The replica has failed a request.
    #[error("its group has no quorum, or is overloaded ({0:?}): try again")]
    Replica(ClientError),
}

impl From<ClientError> for LinkError {
    fn from(error: ClientError) -> LinkError {
        LinkError::Replica(error)
    }
}

/// A [`LinkCall`] that waits for its response.
pub(in crate::member) struct Rpc {
    endpoint: String,
    /// `None` if this member has no key, so that nothing was sent.
    ticket: Option<EffectTicket<Result<LinkResponse, String>>>,
    deadline: Time,
}

impl Rpc {
    pub(in crate::member) fn send(
        cx: &mut Context<'_>,
        endpoint: &str,
        recipient: Option<GroupKey>,
        request: LinkRequest,
        timeout: Duration,
    ) -> Rpc {
        let version = cx.replica.version();
        let ticket = key_pair(cx).map(|(sender, private)| {
            let call =
                LinkCall { endpoint: endpoint.to_owned(), sender, private, recipient, version, request };
            cx.start(|ticket| Effect::Link(call, ticket))
        });
        Rpc { endpoint: endpoint.to_owned(), ticket, deadline: cx.now + timeout }
    }

    pub(in crate::member) fn poll(&self, cx: &mut Context<'_>) -> Poll<Result<LinkResponse, LinkError>> {
        let ticket = self.ticket.ok_or(LinkError::NoKey)?;
        let why = match cx.completion(ticket) {
            Poll::Ready(Ok(LinkResponse::Refused { why }) | Err(why)) => one_line(&why),
            Poll::Ready(Ok(response)) => return Poll::Ready(Ok(response)),
            Poll::Pending => {
                ready!(cx.until(self.deadline));
                cx.abandon(ticket);
                "it has not responded in time".to_owned()
            }
        };
        Poll::Ready(Err(LinkError::Remote { endpoint: self.endpoint.clone(), why }))
    }
}

pub(super) fn key_pair(cx: &mut Context<'_>) -> Option<(GroupKey, PrivateKey)> {
    Some((own_key(cx).ok()?, PrivateKey(logins::issuer(cx)?.seed())))
}

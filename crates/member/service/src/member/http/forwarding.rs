//! Forwarding, which lets every member serve every request.
//!
//! A request makes up to three [hops](Hop): to the member that the header `Synod-Member` names, to the first
//! group, and to the leader. It makes them in this order and each at most once, so it cannot loop. A member
//! that cannot serve it declines it instead, and the sender tries again with what it knows by then.
//!
//! The first member verifies the login, and forwards only the result. The last one checks the permissions
//! again, and reports the request in its audit log and its statistics.
//!
//! A host delivers a request at most once, reports a lost link, and cancels the call at the other member if
//! the effect is abandoned. Forwarding has no timeout, because the member that executes the request has one.

use super::error::unavailable;
use super::{ApiError, Headers, HostCall, Request, Response};
use crate::member::groups::LinkRoute;
use crate::member::{self, Caller, Context, Effect, EffectTicket, Rejection};
use bytes::Bytes;
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_auth::{Login, Proof, Verified};
use synod_keyspaces::GroupKey;
use synod_protocols::{NodeId, Time};

/// The member to which a request is forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A member of this group.
    Member(NodeId),
    /// A member of the first group.
    FirstGroup(LinkRoute),
}

/// A request on its way to another member. It has no password or token of the user.
#[derive(Clone, Serialize, Deserialize)]
pub struct Forwarded {
    /// Address of the client.
    pub address: Option<SocketAddr>,
    identity: Identity,
    hop: Hop,
    waited: Duration,
    method: String,
    target: String,
    headers: Headers,
    #[serde(skip)]
    body: Bytes,
}

/// Reason why a forwarded request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardError {
    /// It was not sent, or the other member has declined it.
    NotExecuted,
    /// It may or may not be executed.
    Lost,
}

/// The way by which a request has reached this member.
#[derive(Clone, Copy, Default)]
pub(super) struct Origin {
    /// Its last hop, or `None` if it comes from a client.
    pub hop: Option<Hop>,
    /// The key that the sender has proven, if it belongs to another group.
    pub group: Option<GroupKey>,
    /// Time that it has spent at other members.
    pub waited: Duration,
}

/// A reason to forward a request. Later variants come later on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Hop {
    Named,
    FirstGroup,
    Leader,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Identity {
    Anonymous,
    Certificate(String),
    /// Like a token, it is refused if the password has changed since this revision of the users.
    User {
        user: String,
        revision: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp: Option<u64>,
    },
}

impl Forwarded {
    /// Encodes the request as a line of JSON, followed by its body.
    pub fn encode(&self) -> Bytes {
        let head = serde_json::to_vec(self).expect("all keys are strings");
        [&head[..], b"\n", &self.body].concat().into()
    }

    /// Reverses [`Forwarded::encode`]. Returns `None` for a malformed message.
    pub fn decode(message: &Bytes) -> Option<Forwarded> {
        let end = message.iter().position(|byte| *byte == b'\n')?;
        let head = serde_json::from_slice(&message[..end]).ok()?;
        Some(Forwarded { body: message.slice(end + 1..), ..head })
    }

    /// Returns the client, without a connection.
    pub fn caller(&self) -> Caller {
        let anonymous = Caller { address: self.address, ..Caller::default() };
        match self.identity.clone() {
            Identity::Anonymous => anonymous,
            Identity::Certificate(name) => {
                Caller { last_user: Some(name.as_str().into()), certificate: Some(name.into()), ..anonymous }
            }
            Identity::User { user, revision, stamp } => Caller {
                last_user: Some(user.as_str().into()),
                proof: Some(Proof::Verified(Verified { user, revision, stamp })),
                ..anonymous
            },
        }
    }

    /// Decodes the request. The sender has checked the login, so that includes even a large body. `group` is
    /// the key that the sender has proven, if it belongs to another group.
    ///
    /// # Errors
    /// The sender runs a release with other routes.
    pub fn into_request(self, group: Option<GroupKey>, json_values_max: usize) -> Result<Request, ApiError> {
        let mut request = Request::parse(&self.method, &self.target, self.headers, self.body)?;
        request.origin = Origin { hop: Some(self.hop), group, waited: self.waited };
        Ok(request.decode(json_values_max))
    }
}

/// Omits the headers and the body, which can contain secrets.
impl std::fmt::Debug for Forwarded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, self.target)
    }
}

impl Request {
    /// Converts the end of a forwarded call to the result for its sender.
    ///
    /// # Errors
    /// This member declines the request.
    pub fn conclude(&self, end: Result<member::Response, Rejection>) -> Result<Response, ForwardError> {
        match end
            .map_or_else(|why| Response::Failure(ApiError::rejected(why, self)), member::Response::into_http)
        {
            Response::Failure(error) if self.is_declined(&error) => Err(ForwardError::NotExecuted),
            response => Ok(response),
        }
    }

    /// True if the sender of a forwarded request should try another member after this error.
    pub(super) fn is_declined(&self, error: &ApiError) -> bool {
        use ErrorCode::{Damaged, NoLeader, NotStarted, Stopping};
        match self.origin.hop {
            None | Some(Hop::Named) => false,
            Some(Hop::FirstGroup) => matches!(error.code, NoLeader | Stopping | Damaged | NotStarted),
            Some(Hop::Leader) => matches!(error.code, NoLeader | Stopping),
        }
    }
}

impl Hop {
    /// Returns the error for a request that has had no effect, because this hop has failed.
    pub(super) fn unavailable(self) -> ApiError {
        match self {
            Hop::Named => unavailable(
                ErrorCode::MemberUnreachable,
                "this member has no connection to the one in Synod-Member, so nothing was done: try again",
            ),
            Hop::FirstGroup => unavailable(
                ErrorCode::GroupUnavailable,
                "group 1 serves this request, but cannot be reached or has no leader, so nothing was done: \
                 try again later",
            ),
            Hop::Leader => unavailable(
                ErrorCode::NoLeader,
                "this member cannot reach a leader, so nothing was done: try again, or use another member",
            ),
        }
    }
}

/// A request that waits for the response of another member.
pub(super) struct Forwarding {
    pub hop: Hop,
    ticket: EffectTicket<Result<Response, ForwardError>>,
    /// The destination, if it was chosen because it leads.
    leader: Option<NodeId>,
    /// End of the wait, once that member no longer leads.
    deadline: Option<Time>,
}

impl Forwarding {
    pub(super) fn start(cx: &mut Context<'_>, request: &Request, hop: Hop, to: Destination) -> Forwarding {
        assert!(request.origin.hop < Some(hop), "a request makes each hop once");
        let identity = match cx.login().clone() {
            Login::Token(Some(it)) | Login::Password(Some(it)) => {
                Identity::User { user: it.user, revision: it.revision, stamp: it.stamp }
            }
            Login::Certificate(name) => Identity::Certificate(name),
            Login::Anonymous | Login::Token(None) | Login::Password(None) => Identity::Anonymous,
        };
        let forwarded = Forwarded {
            address: cx.caller().address,
            identity,
            hop,
            waited: request.origin.waited + cx.now.since(cx.task.record.arrived),
            method: request.route.method.to_owned(),
            target: request.target.clone(),
            headers: Headers { member: None, ..request.headers.clone() },
            body: request.raw_body.clone(),
        };
        let ticket =
            cx.start(|ticket| Effect::Http(Box::new(HostCall::Forward(to, Box::new(forwarded), ticket))));
        Forwarding {
            hop,
            ticket,
            leader: cx.conditions.leader.filter(|_| hop == Hop::Leader),
            deadline: None,
        }
    }

    /// Waits for the response. After a change of the leader, a read gives up at once, because it can be sent
    /// again. A change waits briefly, because the old leader may still report its outcome.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        request: &Request,
    ) -> Poll<Result<Response, ForwardError>> {
        match cx.completion(self.ticket) {
            Poll::Ready(result) => return Poll::Ready(result),
            Poll::Pending if self.leader.is_none() => return Poll::Pending,
            Poll::Pending => cx.wake_on_leader_change(),
        }
        if cx.conditions.leader == self.leader {
            self.deadline = None;
            return Poll::Pending;
        }

        let grace = if request.route.is_read() { Duration::ZERO } else { cx.config.election_timeout / 2 };
        let deadline = *self.deadline.get_or_insert(cx.now + grace);
        ready!(cx.until(deadline));
        cx.abandon(self.ticket);
        Poll::Ready(Err(ForwardError::Lost))
    }
}

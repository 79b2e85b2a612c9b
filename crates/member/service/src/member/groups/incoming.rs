//! The accepting side of links. The sender's key takes the place of a login.

use super::LayoutTicket;
use super::export::{FetchPart, PartReader};
use super::joining::{self, Acceptance};
use super::link::{LinkError, LinkRequest, LinkResponse, Request, Response, key_pair};
use super::{layout, own_key, read_clock, reads, recovery, users};
use crate::member::standing::{GroupRejection, is_further, suspension};
use crate::member::watches::feed;
use crate::member::{self, Call, CatchUp, Context, Needs, Policy, Rejection, Ticket, session, upgrade};
use bytes::Bytes;
use std::task::{Poll, ready};
use synod_auth::{Access, Route};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::transactions::groups::Envelope;
use synod_keyspaces::{Group, GroupId, GroupKey, GroupState};
use synod_protocols::{NodeId, Time, Wire};

const ROUTE: Route = Route { name: "link between groups", access: Access::Open };

pub(in crate::member) fn call_for(request: Request) -> Box<dyn Call> {
    Box::new(HostCall { request, incoming: Incoming::default(), fetch: FetchPart::default() })
}

struct HostCall {
    request: Request,
    incoming: Incoming,
    fetch: FetchPart,
}

impl Call for HostCall {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { needs: Needs::State, catch_up: CatchUp::Never, ..Policy::read(ROUTE) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let response = match &self.request {
            Request::Keys => Response::Keys(key_pair(cx)),
            Request::Sender(key) => {
                let layout = layout(cx).filter(|it| it.live_groups().any(|group| group.key == *key));
                Response::Sender(layout.map(|it| it.keyspaces.len()))
            }
            Request::Message { sender, recipient, version, request } => {
                let result = ready!(self.incoming.poll(cx, *sender, *recipient, *version, request));
                Response::Message(result.unwrap_or_else(|why| LinkResponse::Refused { why: why.to_string() }))
            }
            Request::Export { group, failures, request } => {
                Response::Export(ready!(self.fetch.poll(cx, *group, *failures, request)))
            }
        };
        Poll::Ready(Ok(member::Response::Link(response)))
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        feed::end_changes(cx);
        Poll::Ready(())
    }
}

/// Progress of a request from another member.
#[derive(Default)]
struct Incoming {
    ticket: Option<Ticket>,
    fence: Option<LayoutTicket>,
    acceptance: Option<Acceptance>,
    following: upgrade::Following,
    deadline: Option<Time>,
    /// Present once the state is fresh enough for a part of a backup.
    export: Option<PartReader>,
}

impl Incoming {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        sender: GroupKey,
        recipient: Option<GroupKey>,
        version: u8,
        request: &LinkRequest,
    ) -> Poll<Result<LinkResponse, LinkError>> {
        // Joining changes both the key and the layout, so the checks below apply only before it.
        if let Some(acceptance) = &mut self.acceptance {
            ready!(self.following.poll(cx, version))?;
            return acceptance.poll(cx);
        }

        // The diagnosis must reach a group that cannot follow.
        let needs_version = !matches!(request, LinkRequest::Health);
        if needs_version && version > cx.replica.newest_version() {
            return Poll::Ready(Err(LinkError::Outdated { member: "it".to_owned(), version }));
        }
        if cx.services.groups.is_cut_off {
            return Poll::Ready(Err(LinkError::Refused("a fault has cut this member off")));
        }
        let is_for_recovery = matches!(
            request,
            LinkRequest::Announce { .. } | LinkRequest::Evidence | LinkRequest::Clock | LinkRequest::Health
        );
        match suspension(cx) {
            Some(GroupRejection::Fenced) => return Poll::Ready(Err(LinkError::Refused("it is fenced"))),
            Some(_) if !is_for_recovery => {
                return Poll::Ready(Err(LinkError::Refused("its group is being recovered")));
            }
            _ => {}
        }
        if let LinkRequest::Announce { succession, endpoints } = request {
            return recovery::on_announcement(cx, &mut self.fence, sender, succession, endpoints);
        }

        let group = layout(cx).and_then(|it| it.group_with(sender)).cloned();
        if group.is_none()
            && cx.state().keyspaces().recovery().is_retired_key(sender)
            && recipient == Some(own_key(cx)?)
        {
            return Poll::Ready(Ok(LinkResponse::Fenced));
        }
        if group.is_none() && !joining::expects_invitation(cx) {
            return Poll::Ready(Err(LinkError::Stranger));
        }
        if !matches!(request, LinkRequest::Identify) && recipient != Some(own_key(cx)?) {
            return Poll::Ready(Err(LinkError::NoKey));
        }

        if needs_version && group.as_ref().is_some_and(|it| it.state != GroupState::Removed) {
            ready!(self.following.poll(cx, version))?;
        }

        Poll::Ready(match (request, group) {
            (LinkRequest::Deliver { to, envelopes }, Some(group)) => Ok(deliver(cx, &group, *to, envelopes)),
            (_, Some(group)) if group.state == GroupState::Removed => Err(LinkError::Removed(group.id)),
            (LinkRequest::Evidence, Some(group)) => {
                ready!(cx.barrier(&mut self.ticket))?;
                recovery::read_evidence(cx, &group)
            }
            (LinkRequest::Identify, _) => {
                ready!(session::ensure_seal(cx, &mut self.ticket))?;
                Ok(LinkResponse::Identity { key: own_key(cx)? })
            }
            (LinkRequest::Join { invitation, proof }, _) => {
                let acceptance = self.acceptance.insert(Acceptance::new(cx, sender, invitation, proof)?);
                upgrade::check_members(cx, version)?;
                ready!(self.following.poll(cx, version))?;
                ready!(acceptance.poll(cx))
            }
            (LinkRequest::Supports { version }, Some(_)) => {
                ready!(cx.barrier(&mut self.ticket))?;
                upgrade::check_members(cx, u8::try_from(*version).unwrap_or(u8::MAX))?;
                Ok(LinkResponse::Supported { newest: upgrade::newest_in_group(cx).into() })
            }
            (LinkRequest::Read { query }, Some(_)) => ready!(reads::serve(cx, query)),
            (LinkRequest::Changes { after }, Some(_)) => {
                ready!(feed::serve_changes(cx, *after, &mut self.deadline))
            }
            (LinkRequest::HasChanged { applied, watched }, Some(_)) => {
                ready!(feed::serve_check(cx, (*applied, watched), &mut self.deadline))
            }
            (LinkRequest::Clock, Some(_)) => Ok(LinkResponse::Clock {
                reading: read_clock(cx),
                users: cx.state().users().version(),
                has_leader: cx.conditions.leader.is_some(),
            }),
            (LinkRequest::Health, Some(_)) => {
                Ok(LinkResponse::Health { json: cx.services.groups.health.clone() })
            }
            (LinkRequest::Users { known }, Some(_)) if !is_further(cx) => {
                Ok(LinkResponse::Users { copy: ready!(users::read_newer(cx, &mut self.ticket, *known)) })
            }
            (LinkRequest::CopyUsers { copy }, Some(group))
                if group.id == GroupId::FIRST && is_further(cx) =>
            {
                ready!(copy.store(cx, &mut self.ticket)).map(|()| LinkResponse::Copied)
            }
            (LinkRequest::Export { request }, Some(_)) => {
                if request.must_be_fresh() && self.export.is_none() {
                    ready!(cx.barrier(&mut self.ticket))?;
                }
                ready!(self.export.get_or_insert_default().poll(cx, request))
                    .map(|part| LinkResponse::Export { part })
            }
            _ => Err(LinkError::Stranger),
        })
    }
}

fn deliver(cx: &mut Context<'_>, sender: &Group, to: NodeId, envelopes: &[Bytes]) -> LinkResponse {
    if to != coordinator_of(cx.config.cluster) || !cx.conditions.is_leader {
        return LinkResponse::NotLeader { endpoints: super::endpoints(cx) };
    }
    for envelope in envelopes.iter().cloned().flat_map(Envelope::from_bytes) {
        if layout(cx).is_some_and(|layout| envelope.may_come_from(sender, layout)) {
            cx.services.transactions.tell(cx.tasks, Input::Envelope(envelope));
        }
    }
    LinkResponse::Delivered
}

//! Eventual reads of keyspaces with ranges. Any member of a range's owner answers from its applied state, so
//! these reads need no leader, log entry or clock in any group.

use super::layout;
use super::link::{LinkError, LinkRequest, LinkResponse, Rpc};
use crate::member::{Context, TaskId};
use std::collections::BTreeMap;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::transactions::HostError;
use synod_keyspaces::transactions::groups::Trouble;
use synod_keyspaces::{Group, GroupId, Pager, RangeQuery, Slice, Ttls};
use synod_protocols::Time;
use synod_protocols::commit::Found;
use synod_replica::Versions;
use synod_replica::model::ModelError;

/// Maximum number of reads in progress at one other group, because each needs a link. Others wait their turn.
const CALLS_MAX: usize = 8;
/// Pause after a member has turned out not to have a range, which happens at the end of a move.
const PAUSE: Duration = Duration::from_millis(20);

/// The reads that use or wait for a link. Each group has its own queue, so one that hangs delays no other.
#[derive(Default)]
pub(super) struct Readers {
    queues: BTreeMap<(GroupId, u64), TaskId>,
    places: BTreeMap<TaskId, (GroupId, u64)>,
    arrivals: u64,
    /// Position of the endpoint to ask first, in each group.
    preferred: BTreeMap<GroupId, usize>,
}

/// An eventual read in progress. Its call must end with [`leave_readers`].
pub(in crate::member) struct EventualRead {
    pager: Pager,
    deadline: Time,
    paused_until: Time,
    /// The request in progress, with its group and the position of its endpoint.
    asked: Option<(Rpc, Group, usize)>,
    /// Number of members that have failed to respond about the current range.
    failures: usize,
}

impl EventualRead {
    pub(in crate::member) fn new(cx: &Context<'_>, pager: Pager) -> EventualRead {
        let deadline = cx.now + cx.config.request_timeout;
        EventualRead { pager, deadline, paused_until: cx.now, asked: None, failures: 0 }
    }

    pub(in crate::member) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Found, Ttls), HostError>> {
        let found = loop {
            let (slice, ttls) = match ready!(self.next_slice(cx)) {
                Ok(slice) => slice,
                Err(error) => break self.pager.skip_rest().ok_or(error)?,
            };
            self.failures = 0;
            if let Some(found) = self.pager.on_slice(slice, ttls) {
                break found;
            }
        };
        Poll::Ready(Ok((found, self.pager.take_ttls())))
    }

    fn next_slice(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Slice, Ttls), HostError>> {
        loop {
            if let Some(slice) = ready!(self.poll_response(cx))? {
                return Poll::Ready(Ok(slice));
            }
            ready!(cx.until(self.paused_until));
            if let Some(slice) = ready!(read_locally(cx, self.pager.query()))? {
                return Poll::Ready(Ok(slice));
            }

            let owner = layout(cx).and_then(|it| it.group(self.pager.owner(it))).cloned();
            let owner = owner.ok_or(HostError::GroupUnavailable(GroupId::FIRST))?;
            if cx.until(self.deadline).is_ready() || owner.endpoints.is_empty() {
                return Poll::Ready(Err(HostError::GroupUnavailable(owner.id)));
            }
            ready!(take_turn(cx, owner.id));
            self.ask(cx, owner);
        }
    }

    /// The first round skips members that hang. The second one leaves time for large values.
    fn ask(&mut self, cx: &mut Context<'_>, owner: Group) {
        let members = owner.endpoints.len();
        let preferred =
            cx.services.groups.readers.preferred.entry(owner.id).or_insert(cx.config.id.0 as usize);
        let position = *preferred % members;
        let left = self.deadline.since(cx.now);
        let timeout = if self.failures < members { left.min(cx.config.groups.call_timeout) } else { left };
        let request = LinkRequest::Read { query: self.pager.query().clone() };
        let rpc = Rpc::send(cx, &owner.endpoints[position], Some(owner.key), request, timeout);
        self.asked = Some((rpc, owner, position));
    }

    /// Waits for the request in progress. Returns `None` if a new one is needed.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<(Slice, Ttls)>, HostError>> {
        let Some((rpc, owner, position)) = &self.asked else { return Poll::Ready(Ok(None)) };
        let response = ready!(rpc.poll(cx));
        leave_readers(cx);
        // A member without a leader may stay behind for ever, so the next read tries another one.
        if !matches!(
            response,
            Ok(LinkResponse::Read { slice: Some(_), has_leader: true }
                | LinkResponse::ReadWithTtls { has_leader: true, .. })
        ) {
            cx.services.groups.readers.preferred.insert(owner.id, position + 1);
        }

        let result = match response {
            Ok(LinkResponse::Read { slice: None, .. }) => {
                self.paused_until = cx.now + PAUSE;
                Ok(None)
            }
            Ok(LinkResponse::Read { slice: Some(slice), .. }) => Ok(Some((slice, Ttls::new()))),
            Ok(LinkResponse::ReadWithTtls { slice, ttls, .. }) => Ok(Some((slice, ttls))),
            _ if self.failures >= 2 * owner.endpoints.len() => {
                Err(HostError::GroupDown(owner.id, Trouble::Unreachable))
            }
            _ => {
                self.failures += 1;
                Ok(None)
            }
        };
        self.asked = None;
        Poll::Ready(result)
    }
}

impl Readers {
    fn admitted(&self, group: GroupId) -> impl Iterator<Item = TaskId> {
        self.queues.range((group, 0)..=(group, u64::MAX)).take(CALLS_MAX).map(|(_, call)| *call)
    }
}

/// Passes the running call's turn on, if it has or awaits one.
pub(in crate::member) fn leave_readers(cx: &mut Context<'_>) {
    let call = cx.id();
    let readers = &mut cx.services.groups.readers;
    if let Some(place) = readers.places.remove(&call) {
        readers.queues.remove(&place);
        if let Some(next) = readers.admitted(place.0).nth(CALLS_MAX - 1) {
            cx.tasks.wake(next);
        }
    }
}

/// Serves the read of another group's member.
pub(super) fn serve(cx: &mut Context<'_>, query: &RangeQuery) -> Poll<Result<LinkResponse, LinkError>> {
    let read = ready!(read_locally(cx, query)).map_err(|error| {
        cx.on_state_error("a range", error);
        LinkError::Refused("the member cannot read its state")
    })?;
    let has_leader = cx.conditions.leader.is_some();
    Poll::Ready(Ok(match read {
        // No group is finalized before the members of all groups run the new release.
        Some((slice, ttls)) if !ttls.is_empty() && cx.replica.version() >= Versions::SECOND => {
            LinkResponse::ReadWithTtls { slice, ttls, has_leader }
        }
        read => LinkResponse::Read { slice: read.map(|(slice, _)| slice), has_leader },
    }))
}

fn take_turn(cx: &mut Context<'_>, group: GroupId) -> Poll<()> {
    let call = cx.id();
    if cx.services.groups.readers.places.get(&call).is_none_or(|(queued, _)| *queued != group) {
        leave_readers(cx);
        let readers = &mut cx.services.groups.readers;
        readers.arrivals += 1;
        readers.places.insert(call, (group, readers.arrivals));
        readers.queues.insert((group, readers.arrivals), call);
    }
    if cx.services.groups.readers.admitted(group).any(|it| it == call) {
        Poll::Ready(())
    } else {
        Poll::Pending
    }
}

fn read_locally(cx: &mut Context<'_>, query: &RangeQuery) -> Poll<Result<Option<(Slice, Ttls)>, ModelError>> {
    cx.without_waiting(|cx| {
        let state = cx.state().keyspaces();
        Ok(state.read_range(query, state.version())?.map(|visible| visible.found))
    })
}

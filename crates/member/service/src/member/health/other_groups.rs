//! The findings of the other groups.
//!
//! A member asks one member of each group. It moves on to the next if that one does not respond, or has no
//! quorum, because it may be the only one that is cut off.

use super::diagnosis::GroupHealth;
use super::findings::GROUP_UNREACHABLE;
use crate::member::Context;
use crate::member::groups::{LinkError, LinkRequest, LinkResponse, Rpc};
use std::collections::BTreeMap;
use std::task::Poll;
use synod_api::diagnosis::Finding;
use synod_keyspaces::{Group, GroupId};

/// Minimum number of consecutive failures after which a group counts as unavailable.
const FAILURES_MIN: usize = 3;
/// Factor of the timeout of calls between groups. A new link takes several round trips.
const TIMEOUT_FACTOR: u32 = 2;

#[derive(Default)]
pub(super) struct OtherGroups(BTreeMap<GroupId, OtherGroup>);

#[derive(Default)]
struct OtherGroup {
    rpc: Option<Rpc>,
    endpoints: usize,
    /// Selects the endpoint.
    position: usize,
    /// Number of requests since the last response, and since the last one from a member with a quorum.
    unanswered: usize,
    unavailable: usize,
    findings: Vec<Finding>,
}

impl OtherGroups {
    pub(super) fn begin_round(&mut self, cx: &mut Context<'_>) {
        let division = cx.state().keyspaces().division().filter(|it| cx.is_trusted() && it.is_live());
        let others =
            division.into_iter().flat_map(|it| it.layout.live_groups().filter(|group| group.id != it.own));
        let groups: Vec<Group> = others.filter(|group| !group.endpoints.is_empty()).cloned().collect();
        self.0.retain(|id, other| other.rpc.is_some() || groups.iter().any(|group| group.id == *id));

        for group in groups {
            let other = self.0.entry(group.id).or_default();
            other.endpoints = group.endpoints.len();
            if other.rpc.is_none() {
                let endpoint = &group.endpoints[(other.position + cx.config.id.0 as usize) % other.endpoints];
                let timeout = cx.config.groups.call_timeout * TIMEOUT_FACTOR;
                other.rpc = Some(Rpc::send(cx, endpoint, Some(group.key), LinkRequest::Health, timeout));
            }
        }
    }

    /// Takes the responses that have arrived.
    pub(super) fn collect(&mut self, cx: &mut Context<'_>) {
        for (id, other) in &mut self.0 {
            if let Some(Poll::Ready(result)) = other.rpc.as_ref().map(|rpc| rpc.poll(cx)) {
                other.rpc = None;
                other.on_result(*id, result.and_then(decode));
            }
        }
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.0.values().flat_map(|other| &other.findings)
    }
}

impl OtherGroup {
    fn on_result(&mut self, id: GroupId, result: Result<GroupHealth, LinkError>) {
        let is_available = result.as_ref().is_ok_and(|health| !health.is_unavailable);
        self.position += usize::from(!is_available);
        self.unavailable = if is_available { 0 } else { self.unavailable + 1 };
        self.unanswered = if result.is_ok() { 0 } else { self.unanswered + 1 };

        let all = self.endpoints.max(FAILURES_MIN);
        match result {
            Ok(health) if is_available || self.unavailable >= all => self.findings = health.findings,
            Err(why) if self.unanswered >= all => {
                let evidence = format!("None of its {} members responds ({why}).", self.endpoints);
                self.findings = vec![GROUP_UNREACHABLE.finding(id, "", &evidence)];
            }
            _ => {}
        }
    }
}

fn decode(response: LinkResponse) -> Result<GroupHealth, LinkError> {
    if matches!(response, LinkResponse::Fenced) {
        return Err(LinkError::Refused("they have fenced this member"));
    }
    let LinkResponse::Health { json } = response else { return Err(LinkError::Unexpected) };
    serde_json::from_slice(&json).map_err(|_| LinkError::Unexpected)
}

#[cfg(test)]
mod tests {
    use super::super::findings::NO_QUORUM;
    use super::*;

    /// Returns the codes of each round for three members. Each is dead (`None`), or says if it has a quorum.
    fn rounds(members: [Option<bool>; 3]) -> [String; 6] {
        let mut other = OtherGroup { endpoints: 3, ..OtherGroup::default() };
        let health = |has_quorum: bool| GroupHealth {
            findings: Vec::from_iter((!has_quorum).then(|| NO_QUORUM.finding(GroupId(2), "", ""))),
            is_unavailable: !has_quorum,
            spare_voters: 0,
        };
        std::array::from_fn(|_| {
            other.on_result(GroupId(2), members[other.position % 3].map(health).ok_or(LinkError::NoKey));
            other.findings.iter().map(|it| it.code.as_str()).collect()
        })
    }

    #[test]
    fn a_group_is_unavailable_only_if_none_of_its_members_has_a_quorum() {
        assert_eq!(rounds([Some(false), None, Some(true)]), [""; 6]);
        assert_eq!(rounds([Some(false), None, None])[3..], [NO_QUORUM.code; 3]);
        assert_eq!(rounds([None; 3])[2..], [GROUP_UNREACHABLE.code; 4]);
    }
}

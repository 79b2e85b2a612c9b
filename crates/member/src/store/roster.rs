//! Updates the members of weak keyspaces when the cluster's membership changes.
//!
//! A weak keyspace's roster needs no consensus: any member could change it. Here only the leader does so, and
//! only based on the committed membership. A removal is permanent, so it must not depend on stale or
//! uncommitted data. The leader
//!
//! 1. reads the rosters, the current membership and its last log index;
//! 2. confirms that it is still the leader, with a linearizable read; and
//! 3. waits until that index is committed in the same term, with the same membership.
//!
//! The membership is then committed and at least as new as the rosters. A roster's member that is not in the
//! membership was removed, because member ids are never reused. A member that is in no roster is added.

use super::{Core, Member};
use crate::base::spawn_local;
use crate::member::Event;
use crate::member::weak::NOBODY;
use std::rc::Rc;
use std::time::Duration;
use synod_node::spaces::{Query, SpaceId};
use synod_protocols::log::{Epoch, Index, Role};
use synod_protocols::weak::{Request, Roster};
use synod_protocols::{NodeId, Time};
use tokio::time::sleep;

/// Interval between two comparisons of the cluster's members with those of each weak keyspace.
const EVERY: Duration = Duration::from_millis(500);
/// Maximum time to wait until the last entry is committed.
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);

/// Schedule of the comparisons.
#[derive(Debug, Default)]
pub(crate) struct Check {
    next: Time,
    is_under_way: bool,
}

/// The cluster's membership and all rosters at one moment.
struct Seen {
    epoch: Epoch,
    last: Index,
    members: Vec<NodeId>,
    rosters: Vec<(SpaceId, Roster)>,
}

fn differs(roster: &Roster, members: &[NodeId]) -> bool {
    let is_new = |id: &NodeId| !roster.members.contains(id) && !roster.removed.contains(id);
    members.iter().any(is_new) || !roster.members.iter().all(|id| members.contains(id))
}

fn members(core: &Core) -> Vec<NodeId> {
    core.node.process().members().iter().map(|member| member.id).collect()
}

/// Reads the membership and the rosters if this member is the leader.
fn look(core: &Core) -> Option<Seen> {
    let log = core.node.log_status();
    (log.role == Role::Leader).then(|| Seen {
        epoch: log.epoch,
        last: log.last,
        members: members(core),
        rosters: core.weak.rosters(),
    })
}

/// Compares the rosters with the membership every [`EVERY`], and starts an update if they differ.
pub(crate) fn keep(member: &Rc<Member>, core: &mut Core, now: Time) {
    {
        let check = &mut member.calls.borrow_mut().check;
        if check.is_under_way || now < check.next || core.weak.is_empty() {
            return;
        }
        check.next = now + EVERY;
    }
    let Some(seen) = look(core) else { return };
    if seen.rosters.iter().any(|(_, roster)| differs(roster, &seen.members)) {
        member.calls.borrow_mut().check.is_under_way = true;
        let member = Rc::clone(member);
        spawn_local(async move {
            mend(&member, seen).await;
            member.calls.borrow_mut().check.is_under_way = false;
        });
    }
}

async fn mend(member: &Member, seen: Seen) {
    if member.ask(synod_node::Request::Read(Query::Reached)).await.is_err() {
        return;
    }
    let mut waited = Duration::ZERO;
    loop {
        match is_committed(&member.core.borrow(), &seen) {
            Some(true) => break,
            Some(false) if waited < TIMEOUT => {}
            Some(false) | None => return,
        }
        sleep(PAUSE).await;
        waited += PAUSE;
    }
    for (space, request) in changes(&seen) {
        member.tell(Event::Weak { space, request });
    }
}

/// True if the membership in `seen` is committed. `None` if it has changed since, or if this member is no
/// longer the leader of that term.
fn is_committed(core: &Core, seen: &Seen) -> Option<bool> {
    let log = core.node.log_status();
    let holds = log.role == Role::Leader && log.epoch == seen.epoch && members(core) == seen.members;
    holds.then_some(log.committed >= seen.last)
}

fn changes(seen: &Seen) -> Vec<(SpaceId, Request)> {
    let mut changes = Vec::new();
    for (space, roster) in &seen.rosters {
        for id in seen.members.iter().copied() {
            if !roster.members.contains(&id) && !roster.removed.contains(&id) {
                changes.push((*space, Request::AddMember { ticket: NOBODY, member: id }));
            }
        }
        for id in roster.members.iter().copied().filter(|id| !seen.members.contains(id)) {
            changes.push((*space, Request::RemoveMember { ticket: NOBODY, member: id }));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_follows_the_members_and_never_readmits_a_removed_one() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let (members, removed) = (ids(&[1, 2, 3]).into_iter().collect(), ids(&[4]).into_iter().collect());
        let roster = Roster { members, removed };
        let seen = Seen {
            epoch: Epoch(1),
            last: Index(9),
            members: ids(&[1, 3, 4, 5]),
            rosters: vec![(SpaceId(7), roster.clone())],
        };
        assert!(differs(&roster, &seen.members) && !differs(&roster, &ids(&[1, 2, 3])));
        assert!(!differs(&roster, &ids(&[1, 2, 3, 4])), "a number of one who was removed");
        let expected = [
            (SpaceId(7), Request::AddMember { ticket: NOBODY, member: NodeId(5) }),
            (SpaceId(7), Request::RemoveMember { ticket: NOBODY, member: NodeId(2) }),
        ];
        assert_eq!(changes(&seen), expected);
    }
}

//! Decisions about the replicas of a weak keyspace when the cluster's members change.
//!
//! # Rosters
//!
//! Every complete replica follows the membership that its own member has applied ([`roster_changes`]). That
//! membership is committed and ids are never reused, so a member that lags only acts late. No particular
//! member is needed: the leader's own replica may be joining or damaged.
//!
//! # Removals
//!
//! A quorum of the log says nothing about these keyspaces: a new member votes before it has their data, and a
//! write is acknowledged by one member. So a removal needs other complete replicas that have everything that
//! the leaving member is known to have ([`keepers`]). It also needs a current report of the leaving member.

use litemap::LiteMap;
use synod_protocols::log::{MemberIds, Ticket};
use synod_protocols::weak::{CausalContext, Message, Replica, ReplicaStatus, Request, Roster};
use synod_protocols::{NodeId, Time};

/// The last digest of each peer, with the time of its arrival. Replicas send one in every round of gossip.
#[derive(Debug, Default)]
pub(super) struct Digests(LiteMap<NodeId, (Time, Report)>);

impl Digests {
    /// Keeps a peer's message if it is a digest.
    pub(super) fn on_message(&mut self, now: Time, from: NodeId, message: &Message) {
        if let Message::Digest { seen, is_complete, .. } = message {
            self.0.insert(from, (now, Report { is_complete: *is_complete, seen: seen.clone() }));
        }
    }

    /// Forgets the members that have left.
    pub(super) fn retain(&mut self, committed: &MemberIds) {
        self.0.retain(|id, _| *id > committed.highest || committed.present.contains(id));
    }

    /// Returns the last report of each peer, of any age.
    pub(super) fn latest(&self) -> impl Iterator<Item = &Report> {
        self.0.values().map(|(_, report)| report)
    }

    /// True if a digest of each of these peers has arrived since `since`.
    pub(super) fn has_all(&self, mut peers: impl Iterator<Item = NodeId>, since: Time) -> bool {
        peers.all(|peer| self.0.get(&peer).is_some_and(|(at, _)| *at >= since))
    }

    /// Returns the updates that `member` is known to have. `replica` is that of this member, `own`.
    pub(super) fn known(&self, own: NodeId, replica: &Replica, member: NodeId) -> CausalContext {
        match member == own {
            true => replica.seen().clone(),
            false => self.0.get(&member).map(|(_, report)| report.seen.clone()).unwrap_or_default(),
        }
    }

    /// Returns the reports that have arrived since `since`, and that of this member's own replica.
    pub(super) fn reports(&self, own: NodeId, replica: &Replica, since: Time) -> Vec<(NodeId, Report)> {
        let current = self.0.iter().filter(|(_, (at, _))| *at >= since);
        let mut reports: Vec<_> = current.map(|(id, (_, report))| (*id, report.clone())).collect();
        // A damaged replica does not report to others either. `synod recover` can still use a part of its
        // data.
        if *replica.status() != ReplicaStatus::Damaged {
            reports.push((own, Report { is_complete: replica.is_complete(), seen: replica.seen().clone() }));
        }
        reports
    }
}

/// State of a replica, as it has reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// True if the replica is [complete](synod_protocols::weak::Replica::is_complete).
    pub(super) is_complete: bool,
    /// Updates that the replica has.
    pub(super) seen: CausalContext,
}

/// Data that a removal would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// No other member reports a complete replica.
    LastReplica,
    /// The other complete replicas lack this number of updates.
    Updates(u64),
}

/// Returns the requests that bring a roster up to a committed membership.
///
/// A removed member stays in the roster while `is_connected` returns true. Until then, the others still
/// accept the last updates that it has acknowledged.
pub(super) fn roster_changes(
    roster: &Roster,
    committed: &MemberIds,
    is_connected: impl Fn(NodeId) -> bool,
    ticket: Ticket,
) -> Vec<Request> {
    let is_new = |id: &&NodeId| !roster.members.contains(id) && !roster.removed.contains(id);
    // A higher id comes from a member whose log is ahead of this one's.
    let has_left =
        |id: &&NodeId| **id <= committed.highest && !committed.present.contains(id) && !is_connected(**id);
    let added = committed.present.iter().filter(is_new).map(|id| Request::AddMember { ticket, member: *id });
    let removed =
        roster.members.iter().filter(has_left).map(|id| Request::RemoveMember { ticket, member: *id });
    added.chain(removed).collect()
}

/// Returns the members that keep a keyspace's data if `leaving` is removed.
///
/// `reports` are the current ones of the cluster's members; those that do not answer have none. `known`
/// contains the updates that `leaving` has reported. The result is empty only if there is no complete
/// replica to lose.
///
/// # Errors
/// The data that the removal would lose.
pub(super) fn keepers(
    leaving: NodeId,
    known: &CausalContext,
    reports: &[(NodeId, Report)],
) -> Result<Vec<NodeId>, Loss> {
    let mut keepers = Vec::new();
    let mut kept = CausalContext::new();
    for (id, report) in reports.iter().filter(|(id, report)| *id != leaving && report.is_complete) {
        keepers.push(*id);
        kept.join(&report.seen);
    }
    if keepers.is_empty() {
        let is_joining = reports.iter().any(|(id, report)| *id == leaving && !report.is_complete);
        return if is_joining { Ok(keepers) } else { Err(Loss::LastReplica) };
    }
    match known.count_missing_in(&kept) {
        0 => Ok(keepers),
        missing => Err(Loss::Updates(missing)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::Incarnation;
    use synod_protocols::weak::{Dot, Origin};

    const TICKET: Ticket = Ticket(0);

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn seen(counts: &[u64]) -> CausalContext {
        let mut seen = CausalContext::new();
        let origin = Origin { node: NodeId(1), since: Incarnation(1) };
        counts.iter().for_each(|count| seen.insert(Dot { origin, count: *count }));
        seen
    }

    fn report(id: u64, is_complete: bool, counts: &[u64]) -> (NodeId, Report) {
        (NodeId(id), Report { is_complete, seen: seen(counts) })
    }

    #[test]
    fn a_roster_follows_the_members_and_never_readmits_a_removed_one() {
        let roster = Roster { removed: [NodeId(4)].into(), ..Roster::of(ids(&[1, 2, 3])) };
        let committed = MemberIds { present: ids(&[1, 3, 4, 5]), highest: NodeId(5) };
        let expected = [
            Request::AddMember { ticket: TICKET, member: NodeId(5) },
            Request::RemoveMember { ticket: TICKET, member: NodeId(2) },
        ];
        assert_eq!(roster_changes(&roster, &committed, |_| false, TICKET), expected);
    }

    #[test]
    fn a_member_that_lags_does_not_remove_a_newer_one() {
        let roster = Roster::of(ids(&[1, 2, 3]));
        let changes = |highest| {
            let committed = MemberIds { present: ids(&[1, 2]), highest: NodeId(highest) };
            roster_changes(&roster, &committed, |_| false, TICKET)
        };
        assert_eq!(changes(2), []);
        assert_eq!(changes(3), [Request::RemoveMember { ticket: TICKET, member: NodeId(3) }]);
    }

    #[test]
    fn a_removed_member_stays_in_the_roster_while_it_is_connected() {
        let committed = MemberIds { present: ids(&[1]), highest: NodeId(2) };
        assert_eq!(roster_changes(&Roster::of(ids(&[1, 2])), &committed, |_| true, TICKET), []);
    }

    #[test]
    fn joining_and_silent_replicas_keep_nothing() {
        let joining = report(2, false, &[1]);
        for reports in [vec![], vec![joining.clone()], vec![report(1, true, &[1]), joining]] {
            assert_eq!(keepers(NodeId(1), &seen(&[]), &reports), Err(Loss::LastReplica));
        }
    }

    #[test]
    fn a_joining_member_can_be_removed_without_a_complete_replica() {
        assert_eq!(keepers(NodeId(2), &seen(&[]), &[report(2, false, &[])]), Ok(vec![]));
    }

    #[test]
    fn the_complete_replicas_together_must_have_all_updates_of_the_leaving_one() {
        let reports = [report(2, true, &[1]), report(3, true, &[2]), report(4, false, &[3])];
        assert_eq!(keepers(NodeId(1), &seen(&[1, 2]), &reports), Ok(ids(&[2, 3])));
        assert_eq!(keepers(NodeId(1), &seen(&[1, 2, 3]), &reports), Err(Loss::Updates(1)));
    }
}

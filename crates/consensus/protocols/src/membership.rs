//! Membership: configurations, quorums, and the configuration in effect.
//!
//! All decisions that need a quorum are made here. In a joint configuration a quorum is a majority of the old
//! voters *and* a majority of the new ones (Ongaro's dissertation, section 4.3; Shraer et al., USENIX
//! ATC'12). A configuration takes effect as soon as it is in the log, committed or not. If its entry is
//! removed from the log, the previous configuration takes effect again.

use crate::log::{ChangeRefusal, Index, Member, MemberIds, MemberPart, MembershipChange, SnapshotPoint};
use crate::types::NodeId;
use crate::wire::{DecodeError, Wire};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The members of a cluster. Each membership entry in the log, and each snapshot point, contains a complete
/// configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// Members in ascending order of ids, without duplicates.
    members: Vec<Member>,
    /// Highest id that any member ever had.
    highest: NodeId,
}

/// Old or new voters of a joint configuration. In a simple configuration both are equal.
#[derive(Clone, Copy)]
enum Half {
    Old,
    New,
}

/// Maximum number of voters for which the quorum value is found by sorting. Above it, which is rare, each
/// voter is compared with all others.
const VOTERS_SORTED_MAX: usize = 9;

impl Configuration {
    /// Creates the configuration of the initial members.
    pub fn initial(members: &[NodeId]) -> Configuration {
        let mut ids = members.to_vec();
        ids.sort_unstable();
        ids.dedup();
        let highest = ids.last().copied().unwrap_or_default();
        let voter = |id| Member { id, part: MemberPart::Voter, context: Bytes::new() };
        Configuration { members: ids.into_iter().map(voter).collect(), highest }
    }

    /// Configuration of a member that joins and does not know the members yet. It has no quorum and excludes
    /// nobody.
    pub fn unknown() -> Configuration {
        Configuration { members: Vec::new(), highest: NodeId(0) }
    }

    /// False for [`Configuration::unknown`].
    pub fn is_known(&self) -> bool {
        !self.members.is_empty()
    }

    /// Members in ascending order of ids.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Highest id that any member ever had.
    pub fn highest(&self) -> NodeId {
        self.highest
    }

    /// Returns the voting status of a member.
    pub fn part(&self, id: NodeId) -> Option<MemberPart> {
        // Ids are mostly consecutive from 1, so that the id usually gives the index.
        let usual = usize::try_from(id.0.wrapping_sub(1)).ok().and_then(|at| self.members.get(at));
        if let Some(member) = usual.filter(|member| member.id == id) {
            return Some(member.part);
        }
        let found = self.members.binary_search_by_key(&id, |member| member.id).ok()?;
        Some(self.members[found].part)
    }

    /// True if the member votes, among the old voters or the new ones.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.part(id).is_some_and(|part| !matches!(part, MemberPart::Learner { .. }))
    }

    /// True if a quorum needs two majorities.
    pub fn is_joint(&self) -> bool {
        self.members.iter().any(|member| matches!(member.part, MemberPart::Leaving | MemberPart::Entering))
    }

    /// True if this configuration contains `leader`, and needs no further step: it is not joint, and no
    /// learner waits for promotion.
    #[inline]
    pub fn is_final_with(&self, leader: NodeId) -> bool {
        let stays = |part| matches!(part, MemberPart::Voter | MemberPart::Learner { promote: false });
        self.members.iter().all(|member| stays(member.part)) && self.part(leader).is_some()
    }

    /// Learners to promote to voters when they have caught up.
    pub fn to_promote(&self) -> impl Iterator<Item = NodeId> {
        let wanted = |member: &&Member| member.part == MemberPart::Learner { promote: true };
        self.members.iter().filter(wanted).map(|member| member.id)
    }

    /// Voters after the current change, if there is one.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.half(Half::New)
    }

    fn half(&self, half: Half) -> impl Iterator<Item = NodeId> + Clone {
        let counts = move |member: &&Member| match member.part {
            MemberPart::Voter => true,
            MemberPart::Leaving => matches!(half, Half::Old),
            MemberPart::Entering => matches!(half, Half::New),
            MemberPart::Learner { .. } => false,
        };
        self.members.iter().filter(counts).map(|member| member.id)
    }

    /// Returns the largest value that a quorum has reached. `None` for a member is below any value. Does not
    /// allocate.
    #[inline]
    pub fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> Option<T>) -> Option<T> {
        if let [a, b, c] = &self.members[..]
            && [a, b, c].iter().all(|member| member.part == MemberPart::Voter)
        {
            // The usual cluster needs only the median of three values.
            let a = value(a.id);
            let b = value(b.id);
            let c = value(c.id);
            return a.min(b).max(a.max(b).min(c));
        }
        self.reached_in_both(value)
    }

    #[inline(never)]
    fn reached_in_both<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> Option<T>) -> Option<T> {
        let new = self.reached_in(Half::New, &value)?;
        if self.is_joint() { self.reached_in(Half::Old, &value).map(|old| old.min(new)) } else { Some(new) }
    }

    /// The result is the value at the middle of the descending order, where a majority is complete.
    fn reached_in<T: Ord + Copy>(&self, half: Half, value: &impl Fn(NodeId) -> Option<T>) -> Option<T> {
        let mut values = [None; VOTERS_SORTED_MAX];
        let mut count = 0;
        for id in self.half(half) {
            if count == VOTERS_SORTED_MAX {
                return self.reached_by_many(half, value);
            }
            let own = value(id);
            let mut place = count;
            while place > 0 && values[place - 1] < own {
                values[place] = values[place - 1];
                place -= 1;
            }
            values[place] = own;
            count += 1;
        }
        values[count / 2]
    }

    /// Like `reached_in`, by comparing each voter's value with all others.
    fn reached_by_many<T: Ord + Copy>(&self, half: Half, value: &impl Fn(NodeId) -> Option<T>) -> Option<T> {
        let voters = self.half(half);
        let majority = voters.clone().count() / 2 + 1;
        let at_least = |least: &Option<T>| voters.clone().filter(|id| value(*id) >= *least).count();
        let values = voters.clone().map(value);
        values.filter(|least| at_least(least) >= majority).max().flatten()
    }

    /// True if the members that satisfy `holds` are a quorum.
    pub fn has_quorum(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        self.is_majority(Half::New, &holds) && (!self.is_joint() || self.is_majority(Half::Old, &holds))
    }

    fn is_majority(&self, half: Half, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let mut voters = 0;
        let mut count = 0;
        for id in self.half(half) {
            voters += 1;
            count += usize::from(holds(id));
        }
        count * 2 > voters
    }
}

/// Derived configurations.
impl Configuration {
    /// Adds a learner, whose id must be above all earlier ones.
    fn with_learner(&self, id: NodeId, context: Bytes, promote: bool) -> Configuration {
        assert!(id > self.highest, "ids are never used twice");
        let mut next = self.clone();
        next.members.push(Member { id, part: MemberPart::Learner { promote }, context });
        next.highest = id;
        next
    }

    /// Removes a learner.
    fn without(&self, id: NodeId) -> Configuration {
        let mut next = self.clone();
        next.members.retain(|member| member.id != id);
        next
    }

    /// Keeps only this member, as a voter. This is not a membership change, but the start of a new cluster.
    pub fn alone(&self, id: NodeId, context: Bytes) -> Configuration {
        let members = vec![Member { id, part: MemberPart::Voter, context }];
        Configuration { members, highest: self.highest.max(id) }
    }

    /// Returns the ids of the members.
    pub fn ids(&self) -> MemberIds {
        MemberIds { present: self.members.iter().map(|member| member.id).collect(), highest: self.highest }
    }

    /// Replaces the context of a member.
    fn with_context(&self, id: NodeId, context: &Bytes) -> Configuration {
        let mut next = self.clone();
        let updated = next.members.iter_mut().filter(|member| member.id == id);
        updated.for_each(|member| member.context = context.clone());
        next
    }

    /// Returns the joint configuration for a change to exactly these voters. Each must be a member.
    fn joint(&self, voters: &[NodeId]) -> Configuration {
        assert!(!self.is_joint(), "one change at a time");
        let mut next = self.clone();
        for member in &mut next.members {
            member.part = match (member.part, voters.contains(&member.id)) {
                (MemberPart::Voter, false) => MemberPart::Leaving,
                (MemberPart::Learner { .. }, true) => MemberPart::Entering,
                (part, _) => part,
            };
        }
        next
    }

    /// Returns the configuration that follows a joint one.
    pub fn settled(&self) -> Configuration {
        let mut next = self.clone();
        next.members.retain(|member| member.part != MemberPart::Leaving);
        for member in &mut next.members {
            if member.part == MemberPart::Entering {
                member.part = MemberPart::Voter;
            }
        }
        next
    }
}

/// Decision on a requested membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Append this configuration.
    Append(Configuration),
    /// Nothing to do: the configuration already matches.
    Nothing,
    /// Refuse the change.
    Refuse(ChangeRefusal),
}

/// A leader's knowledge about its peers, for the decision on a membership change.
pub trait Peers {
    /// True if the peer has answered recently.
    fn is_reachable(&self, id: NodeId) -> bool;

    /// True if the learner has all entries that it needs to vote at once.
    fn is_caught_up(&self, id: NodeId) -> bool;
}

impl Configuration {
    /// Returns the first step of a membership change: a configuration with one learner more or less, or the
    /// joint configuration for a change of voters.
    ///
    /// The result has at most `members_max` members, learners included.
    pub fn plan(&self, change: MembershipChange, members_max: usize, peers: &dyn Peers) -> Plan {
        let refuse = Plan::Refuse;
        match change {
            MembershipChange::Add { id, context, promote } => {
                if self.part(id).is_some() {
                    return refuse(ChangeRefusal::AlreadyMember(id));
                }
                if id <= self.highest {
                    return refuse(ChangeRefusal::IdUsed { highest: self.highest });
                }
                if self.members.len() >= members_max {
                    return refuse(ChangeRefusal::Size);
                }
                Plan::Append(self.with_learner(id, context, promote))
            }
            MembershipChange::Promote(id) => match self.part(id) {
                None => refuse(ChangeRefusal::Unknown(id)),
                Some(MemberPart::Learner { .. }) => {
                    self.plan_voters(self.voters().chain([id]).collect(), peers)
                }
                Some(_) => refuse(ChangeRefusal::AlreadyMember(id)),
            },
            MembershipChange::Remove(id) => match self.part(id) {
                None => refuse(ChangeRefusal::Unknown(id)),
                Some(MemberPart::Learner { .. }) => Plan::Append(self.without(id)),
                Some(_) => self.plan_voters(self.voters().filter(|voter| *voter != id).collect(), peers),
            },
            MembershipChange::Replace(voters) => self.plan_voters(voters, peers),
            MembershipChange::Update { id, before, context } => {
                match self.members.iter().find(|member| member.id == id) {
                    None => refuse(ChangeRefusal::Unknown(id)),
                    Some(member) if member.context == context => Plan::Nothing,
                    Some(member) if member.context != before => refuse(ChangeRefusal::Changed(id)),
                    Some(_) => Plan::Append(self.with_context(id, &context)),
                }
            }
        }
    }

    /// Returns the first step of a change to exactly these voters. Each must be a member.
    pub fn plan_voters(&self, mut voters: Vec<NodeId>, peers: &dyn Peers) -> Plan {
        voters.sort_unstable();
        voters.dedup();
        if voters.is_empty() {
            return Plan::Refuse(ChangeRefusal::Size);
        }
        for id in &voters {
            match self.part(*id) {
                None => return Plan::Refuse(ChangeRefusal::Unknown(*id)),
                Some(MemberPart::Learner { .. }) if !peers.is_caught_up(*id) => {
                    return Plan::Refuse(ChangeRefusal::NotCaughtUp(*id));
                }
                Some(_) => {}
            }
        }
        let joint = self.joint(&voters);
        if !joint.is_joint() {
            return Plan::Nothing;
        }
        if !joint.settled().has_quorum(|id| peers.is_reachable(id)) {
            return Plan::Refuse(ChangeRefusal::WouldLoseQuorum);
        }
        Plan::Append(joint)
    }
}

crate::wire_format!(struct Configuration { highest, members }, check = Configuration::validate);

impl Configuration {
    fn validate(&self) -> Result<(), DecodeError> {
        let mut before = NodeId(0);
        for member in &self.members {
            if member.id <= before || member.id > self.highest {
                return Err(DecodeError::Invalid { what: "member id", value: member.id.0 });
            }
            before = member.id;
        }
        match [Half::Old, Half::New].iter().all(|half| self.half(*half).next().is_some()) {
            true => Ok(()),
            false => Err(DecodeError::Invalid { what: "number of voters", value: 0 }),
        }
    }
}

/// The configurations in a log: the last committed one and all later ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership {
    /// Each configuration with the position of its entry, in ascending order; never empty.
    history: Vec<(Index, Configuration)>,
}

impl Membership {
    /// Creates the membership of a log that begins after `index` with `configuration` in effect.
    pub fn after(index: Index, configuration: Configuration) -> Membership {
        Membership { history: vec![(index, configuration)] }
    }

    /// Creates the membership from a snapshot point, or from the initial members if the point has none.
    pub fn of(point: &SnapshotPoint, founders: &[NodeId]) -> Membership {
        match Configuration::from_bytes(point.membership.clone()) {
            Ok(configuration) => Membership::after(point.index, configuration),
            Err(_) => Membership::after(Index::ZERO, Configuration::initial(founders)),
        }
    }

    /// Encodes a configuration with `member` as the only member. See
    /// [`ReplicatedLog::alone`](crate::log::ReplicatedLog::alone).
    pub fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        Membership::of(point, founders).current().alone(member, context).to_bytes()
    }

    /// Configuration in effect.
    pub fn current(&self) -> &Configuration {
        &self.history[self.history.len() - 1].1
    }

    /// Position of the configuration in effect.
    pub fn current_index(&self) -> Index {
        self.history[self.history.len() - 1].0
    }

    /// Last configuration known to be committed.
    pub fn committed(&self) -> &Configuration {
        &self.history[0].1
    }

    /// True if the configuration in effect is known to be committed.
    pub fn is_committed(&self) -> bool {
        self.history.len() == 1
    }

    /// True if the committed configuration or a later one contains this member.
    pub fn lists(&self, id: NodeId) -> bool {
        self.history.iter().any(|(_, configuration)| configuration.part(id).is_some())
    }

    /// True if the member votes in the committed configuration or a later one, and so may campaign.
    ///
    /// A server that the last configuration in its log removes may be the only one left with that entry.
    /// Until the entry is committed no other server might be electable, so it still campaigns (Ongaro's
    /// dissertation, section 4.2.2).
    pub fn may_lead(&self, id: NodeId) -> bool {
        self.history.iter().any(|(_, configuration)| configuration.is_voter(id))
    }

    /// Members of the committed configuration and all later ones, in ascending order.
    pub fn everybody(&self) -> Vec<NodeId> {
        let listed = self.history.iter().flat_map(|(_, configuration)| configuration.members());
        let mut ids: Vec<_> = listed.map(|member| member.id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// True if the member is known to have been removed permanently.
    ///
    /// A member that is missing from the configuration in effect is not excluded, for two reasons: that
    /// configuration may be reverted, and a leader that is being removed leads until the change is committed.
    /// An id above all known ones is not excluded either: the member may have been added since. A server
    /// accepts leaders and grants votes independently of its own configuration (Ongaro's dissertation,
    /// section 4.2.2).
    pub fn excludes(&self, id: NodeId) -> bool {
        id == NodeId(0) || id <= self.committed().highest() && !self.lists(id)
    }

    /// Adds the configuration of the entry at `index`, which takes effect at once.
    pub fn push(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.current_index(), "configurations follow each other in the log");
        self.history.push((index, configuration));
    }

    /// Reverts the configurations from `from` on. Returns true if there were any.
    pub fn truncate(&mut self, from: Index) -> bool {
        let before = self.history.len();
        self.history.retain(|(index, _)| *index < from);
        assert!(!self.history.is_empty(), "a committed configuration is never taken back");
        self.history.len() < before
    }

    /// Records that the log is committed up to `commit`. Returns true if another configuration is now the
    /// last committed one.
    #[inline]
    pub fn commit_to(&mut self, commit: Index) -> bool {
        if self.is_committed() {
            return false;
        }
        let superseded = self.history.iter().skip(1).take_while(|(index, _)| *index <= commit).count();
        self.history.drain(..superseded);
        superseded > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Returns a function from members to values, for the members from 1 on.
    fn values(values: &[u64]) -> impl Fn(NodeId) -> Option<u64> {
        |id| values.get(id.0 as usize - 1).copied()
    }

    #[test]
    fn a_quorum_reaches_the_median() {
        let five = Configuration::initial(&ids(&[5, 1, 2, 3, 4, 1]));
        assert_eq!(five.reached(values(&[7, 1, 9, 3, 3])), Some(3));
        let four = Configuration::initial(&ids(&[1, 2, 3, 4]));
        assert_eq!(four.reached(values(&[1, 2, 3, 4])), Some(2));
        let one = Configuration::initial(&ids(&[1]));
        assert_eq!(one.reached(values(&[8])), Some(8));
    }

    #[test]
    fn both_ways_to_find_what_a_quorum_reached_agree() {
        let mut rng = crate::rng::Rng::new(7);
        for round in 0..2000 {
            let count = 1 + rng.below(VOTERS_SORTED_MAX as u64 + 3);
            let config = Configuration::initial(&(1..=count).map(NodeId).collect::<Vec<_>>());
            let values: Vec<_> = (0..count).map(|_| (!rng.chance(1, 4)).then(|| rng.below(6))).collect();
            let value = |id: NodeId| values[id.0 as usize - 1];
            let slow = config.reached_by_many(Half::New, &value);
            assert_eq!(config.reached(value), slow, "round {round}: {values:?}");
        }
    }

    #[test]
    fn too_few_values_reach_nothing() {
        let three = Configuration::initial(&ids(&[1, 2, 3]));
        assert_eq!(three.reached(values(&[8])), None);
        assert_eq!(Configuration::unknown().reached(values(&[8])), None);
        assert!(!Configuration::unknown().has_quorum(|_| true));
    }

    #[test]
    fn a_joint_quorum_needs_both_majorities() {
        let mut joint = Configuration::initial(&ids(&[1, 2, 3]));
        for id in ids(&[4, 5, 6]) {
            joint = joint.with_learner(id, Bytes::new(), false);
        }
        let joint = joint.joint(&ids(&[3, 4, 5]));
        assert!(joint.is_joint());
        assert_eq!(joint.reached(values(&[9, 9, 9, 0, 0, 9])), Some(0));
        assert_eq!(joint.reached(values(&[0, 9, 9, 0, 9, 0])), Some(9));
        assert_eq!(joint.reached(values(&[7, 7, 0, 5, 5, 0])), Some(5));
        let settled = joint.settled();
        assert_eq!(settled.voters().collect::<Vec<_>>(), ids(&[3, 4, 5]));
        assert_eq!(settled.part(NodeId(6)), Some(MemberPart::Learner { promote: false }));
        assert_eq!((settled.part(NodeId(1)), settled.highest()), (None, NodeId(6)));
    }

    #[test]
    fn an_update_changes_the_context_and_no_quorum() {
        struct Nobody;
        impl Peers for Nobody {
            fn is_reachable(&self, _: NodeId) -> bool {
                false
            }
            fn is_caught_up(&self, _: NodeId) -> bool {
                false
            }
        }
        let three = Configuration::initial(&ids(&[1, 2, 3]));
        let update = |id| {
            let before = Bytes::new();
            let context = Bytes::from_static(b"host");
            MembershipChange::Update { id: NodeId(id), before, context }
        };
        let Plan::Append(next) = three.plan(update(2), 9, &Nobody) else { panic!("it is a change") };
        assert_eq!(next.members()[1].context, "host");
        assert_eq!(next.voters().collect::<Vec<_>>(), three.voters().collect::<Vec<_>>());
        assert_eq!(next.plan(update(2), 9, &Nobody), Plan::Nothing);
        assert_eq!(next.plan(update(4), 9, &Nobody), Plan::Refuse(ChangeRefusal::Unknown(NodeId(4))));
        let late = MembershipChange::Update { id: NodeId(2), before: Bytes::new(), context: Bytes::new() };
        assert_eq!(next.plan(late, 9, &Nobody), Plan::Refuse(ChangeRefusal::Changed(NodeId(2))));
    }

    #[test]
    fn configurations_have_one_encoding() {
        let three = Configuration::initial(&ids(&[1, 2, 3]));
        let four = three.with_learner(NodeId(7), Bytes::from_static(b"host"), true);
        let joint = four.joint(&ids(&[1, 2, 7]));
        let bytes = [7, 4, 1, 1, 0, 2, 1, 0, 3, 2, 0, 7, 3, 4, b'h', b'o', b's', b't'];
        assert_eq!(joint.to_bytes(), &bytes[..]);
        assert_eq!(Configuration::from_bytes(joint.to_bytes()), Ok(joint));
        for wrong in [&[3, 0][..], &[3, 1, 1, 4, 0], &[1, 1, 2, 1, 0], &[3, 2, 2, 1, 0, 1, 1, 0]] {
            assert!(Configuration::from_bytes(Bytes::copy_from_slice(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn only_what_is_committed_excludes() {
        let three = Configuration::initial(&ids(&[1, 2, 3]));
        let mut membership = Membership::after(Index(0), three.clone());
        membership.push(Index(4), three.joint(&ids(&[1, 2])));
        membership.push(Index(5), three.joint(&ids(&[1, 2])).settled());
        assert!(!membership.excludes(NodeId(3)) && !membership.excludes(NodeId(4)));
        membership.commit_to(Index(4));
        assert!(!membership.excludes(NodeId(3)));
        membership.commit_to(Index(5));
        assert!(membership.excludes(NodeId(3)) && !membership.excludes(NodeId(4)));
    }
}

//! The machines of a script, and the replicated logs that they belong to.
//!
//! The members of one log are a *group*. Groups count from 0 here: first those of the cluster, and then the
//! remote cluster. Machines are numbered in that order too, followed by those that join later.

use super::{Action, Member, OperatorChange, Script};
use std::ops::Range;

/// Maximum number of initial members of each group but the first.
const OTHER_MEMBERS_MAX: u8 = 3;

impl Script {
    /// Returns the members that join later, in order of time.
    pub fn joining(&self) -> impl Iterator<Item = Member> {
        self.additions().map(|(member, _)| member)
    }

    /// Returns the number of all members, including those that join later.
    pub fn size(&self) -> u8 {
        self.joining().fold(self.initial_size(), |size, member| size.max(member.0))
    }

    /// Returns all members, including those that join later.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        (1..=self.size()).map(Member)
    }

    /// Returns the number of replicated logs.
    pub(crate) fn logs(&self) -> u8 {
        self.groups + u8::from(self.has_remote_cluster)
    }

    /// Returns the number of machines that exist from the start.
    pub(crate) fn initial_size(&self) -> u8 {
        self.founders(self.logs() - 1).end
    }

    /// Returns the indexes of a group's initial members.
    pub(crate) fn founders(&self, group: u8) -> Range<u8> {
        let each = self.nodes.min(OTHER_MEMBERS_MAX);
        let end = self.nodes + group * each;
        if group == 0 { 0..end } else { end - each..end }
    }

    /// Returns the group of the machine with this index.
    pub(crate) fn group_of(&self, index: u8) -> u8 {
        let added = || self.additions().find(|(member, _)| member.0 == index + 1).map(|(_, group)| group);
        (0..self.logs()).find(|group| self.founders(*group).contains(&index)).or_else(added).unwrap_or(0)
    }

    pub(super) fn additions(&self) -> impl Iterator<Item = (Member, u8)> {
        self.actions.iter().filter_map(|timed| match timed.action {
            Action::Operator(OperatorChange::Add { member, group, .. }) => Some((member, group)),
            _ => None,
        })
    }
}

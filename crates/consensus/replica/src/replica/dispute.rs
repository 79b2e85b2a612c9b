//! Detection of a second cluster that a member has bootstrapped because its data directory was missing.
//!
//! A blank directory asks only the members that its configuration names, see [`bootstrap`](crate::bootstrap).
//! If those are all founders of a cluster that has grown since, they bootstrap an empty cluster, unless a
//! later member calls them at that moment. Such a call is just as much evidence when it comes later.
//!
//! The blank directory has no key with which to recognise its former peers. So the host must check that the
//! caller is entitled to be a peer at all, and that its statements are current.

use super::Replica;
use crate::identity::{Admission, Identity, MemberRecord};
use crate::interface::ClusterId;
use crate::machine::StateMachine;
use synod_protocols::log::Index;

/// A member of some cluster that has called this member's peer address.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// Id of its cluster.
    pub cluster: ClusterId,
    /// Name of its cluster.
    pub cluster_name: &'a str,
    /// Its own name.
    pub name: &'a str,
    /// Its record of the member that it wants to reach.
    pub expected: &'a MemberRecord,
}

impl<S: StateMachine> Replica<S> {
    /// True if the caller shows that this member has bootstrapped its cluster by mistake, so that it must
    /// stop. `identity` is that of this member.
    ///
    /// That is never so for a cluster that was restored or recovered, or to which an operator has added a
    /// member. Those exist on purpose, and the caller is then a leftover of their predecessor.
    pub fn is_disputed_by(&self, identity: &Identity, caller: Caller<'_>) -> bool {
        let charter = &identity.charter;
        let began_blank = self.state.log_start.installed == Index::ZERO;
        let has_grown = charter.founders.iter().all(|(id, _)| *id < self.applied_members().highest);
        // A member cannot run in both clusters, so this one may be a founder's directory from before.
        let is_founder = charter.founders.iter().any(|(_, founder)| founder.name == caller.name);
        let is_namesake = caller.cluster != charter.cluster && caller.cluster_name == charter.name;

        // A member that was only announced has never run at this address.
        let expected = caller.expected;
        let has_run_here = matches!(expected.admission, Admission::Key(_))
            && identity.record().is_some_and(|own| own.name == expected.name && own.peers == expected.peers);

        began_blank && !has_grown && !is_founder && is_namesake && has_run_here
    }
}

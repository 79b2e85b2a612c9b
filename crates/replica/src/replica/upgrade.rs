//! Upgrades: the leader raises the cluster's version once all members support a newer one.

use super::Replica;
use super::requests::Proposal;
use crate::interface::Outbox;
use crate::machine::StateMachine;
use crate::versions::raise;
use synod_protocols::Time;

impl<S: StateMachine> Replica<S> {
    /// Proposes the newest version that all members support, if it is newer than the cluster's. A member
    /// counts once it was connected since this replica started. The proposal is repeated until it is applied,
    /// which does no harm.
    pub(super) fn raise_version(&mut self, now: Time, out: &mut Outbox<S>) {
        let newest = self.config.limits.versions.newest;
        let current = self.state.metadata.version;
        if newest <= current || self.proposals.raise_again_at > now {
            return;
        }
        let members = self.process.members();
        let peers = members.iter().filter(|member| member.id != self.config.id);
        let supported = peers.map(|peer| self.introductions.newest_version(peer.id).unwrap_or(current));
        let common = supported.min().unwrap_or(newest).min(newest);
        if common > current {
            self.proposals.raise_again_at = now + self.clients.resend_after;
            self.propose_now(now, Proposal::default(), vec![raise(common)], out);
        }
    }
}

//! Automatic compaction on all members.

use super::situations;
use crate::worlds::cluster::World;
use crate::worlds::cluster::identity::UNAWAITED;
use synod_protocols::log::Role;
use synod_replica::{Input, Request};

impl World<'_> {
    /// Lets each running member observe its revision, and proposes the compactions that follow.
    pub(super) fn compact_automatically(&mut self) {
        for index in 0..self.members.len() {
            let member = &self.members[index];
            let Some(node) = member.trusted().filter(|_| !member.state.paused) else { continue };
            let Some(compaction) = &mut self.services.host.members[index].compaction else { continue };
            let now = member.state.clock.at(self.run.now);
            let is_leader = node.log_status().role == Role::Leader;
            if let Some(entry) = compaction.observe(now, node.machine().store(), is_leader) {
                self.run.reach(situations::AUTO_COMPACTED);
                self.feed(index as u8, Input::Client { ticket: UNAWAITED, request: Request::Command(entry) });
            }
        }
    }
}

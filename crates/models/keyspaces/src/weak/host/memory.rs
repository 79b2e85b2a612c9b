//! Division of one amount of memory among all keyspaces, so that their number does not multiply the limits.
//!
//! Objects and the backlog of the disk go to whichever keyspace needs them. The buffers of updates are
//! divided equally, because a replica without one would need a repair after every delayed message.
//!
//! The updates of other members cannot be refused, so the sides of a partition must not each fill the room. A
//! member that reaches a majority may use all of it. The clients of any other one may add only the room
//! divided by the number of members, and so may those of a member that is still catching up.

use super::{Hosted, WeakHost};
use crate::KeyspaceId;
use crate::weak::Share;
use synod_protocols::Time;
use synod_protocols::log::MemberIds;
use synod_protocols::weak::Limits;

/// Ratio of the room for objects to the buffers of updates.
const BUFFERS_DIVISOR: usize = 4;
/// Ratio of the room for objects to the records that wait for the disk.
const BACKLOG_DIVISOR: usize = 2;

impl WeakHost {
    /// Begins or ends the time in which this member may not know what a majority has written.
    pub(super) fn update_allowance(&mut self, members: &MemberIds) {
        let count = members.present.len().max(1);
        let reached = members.present.iter().filter(|id| **id == self.id || self.links.contains_key(*id));
        let is_catching_up = self.hosted.values().any(|hosted| hosted.state().is_pulling());
        if 2 * reached.count() > count && !is_catching_up {
            self.allowance_bytes = None;
        } else {
            self.allowance_bytes.get_or_insert(self.config.room_bytes / count);
        }
    }

    /// Tells a replica how much memory the others have left for it.
    pub(super) fn share_memory(&mut self, now: Time, space: KeyspaceId) {
        let Some(own) = self.hosted.get(&space) else { return };
        let others = || self.hosted.values().filter(|hosted| hosted.space.id != space);
        let left_bytes = self.config.room_bytes.saturating_sub(others().map(Hosted::object_bytes).sum());
        let allowed_bytes = own.object_bytes().saturating_add(self.allowance_bytes.unwrap_or(usize::MAX));
        let backlog_bytes = others().map(Hosted::backlog_bytes).sum();
        let share = Share {
            room_bytes: left_bytes.min(allowed_bytes),
            buffer_bytes_max: self.buffer_bytes_max(self.hosted.len()),
            backlog_bytes_max: (self.config.room_bytes / BACKLOG_DIVISOR).saturating_sub(backlog_bytes),
        };
        self.hosted.get_mut(&space).expect("it was just found").set_share(now, share);
    }

    /// Returns the size of each keyspace's buffers of updates.
    pub(super) fn buffer_bytes_max(&self, keyspaces: usize) -> usize {
        (self.config.room_bytes / BUFFERS_DIVISOR / keyspaces).min(Limits::default().buffer_bytes_max)
    }
}

//! Applied changes on their way to the service.

use crate::acl::StoredAcl;
use crate::protocol::{Event, SessionId, Zxid};

/// Maximum memory of the changes between two turns of the service, in bytes. With more, all count as lost.
pub(super) const CHANGE_BYTES_MAX: usize = 128 << 20;

/// A change of one node.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) zxid: Zxid,
    pub(crate) event: Event,
    /// ACL of the node at that time.
    pub(crate) acl: StoredAcl,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Changes in the order of their zxids.
    pub(crate) nodes: Vec<Change>,
    /// Sessions that have moved or ended.
    pub(crate) sessions: Vec<SessionId>,
    /// Roots of imported subtrees, whose nodes have appeared without events.
    pub(crate) imported: Vec<String>,
    /// True if the lists are incomplete, as after a snapshot.
    pub(crate) are_lost: bool,
    bytes: usize,
}

impl Change {
    /// Returns its memory in bytes, which exceeds the size of its event.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Change>() + self.event.path.len() + self.acl.bytes()
    }
}

impl Changes {
    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.nodes.push(change);
        if self.bytes > CHANGE_BYTES_MAX {
            self.lose();
        }
    }

    pub(super) fn lose(&mut self) {
        *self = Changes { are_lost: true, ..Changes::default() };
    }
}

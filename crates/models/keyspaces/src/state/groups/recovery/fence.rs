//! Fencing of a recovered group's old members, which may still run or come back.
//!
//! Links accept only the keys in the layout. Each group puts the new key into its own copy, and into every
//! layout that it installs later, so fencing needs no first group.

use super::Recovery;
use crate::state::{GroupId, GroupKey, Keyspaces, Layout, LayoutError, Membership};
use bytes::Bytes;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, wire_format};
use synod_replica::model::ModelError;

/// A former key of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// The public key.
    pub key: GroupKey,
    /// Its signature of the next key.
    pub signature: Bytes,
}

wire_format!(struct Predecessor { key, signature });

/// The chain of a recovered group's keys. Another group that knows any of them can verify the current one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The group's coordinator, which a recovery does not change.
    pub coordinator: NodeId,
    /// The former keys, oldest first.
    pub predecessors: Vec<Predecessor>,
    /// The current key.
    pub key: GroupKey,
}

wire_format!(struct Succession { coordinator, predecessors, key });

/// The replacement of a group's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    coordinator: NodeId,
    retired: Vec<GroupKey>,
    key: GroupKey,
    /// Empty if they are unknown. The old ones are kept then.
    endpoints: Vec<String>,
}

wire_format!(struct Fence { coordinator, retired, key, endpoints });

impl Succession {
    /// Maximum number of former keys. Members with an older one are refused without being told why.
    pub const PREDECESSORS_MAX: usize = 16;

    /// Returns the fence against the former keys. `endpoints` are those of the recovered group, if known.
    pub fn fence(&self, endpoints: Vec<String>) -> Fence {
        let retired = self.predecessors.iter().map(|it| it.key).collect();
        Fence { coordinator: self.coordinator, retired, key: self.key, endpoints }
    }

    pub(super) fn after(
        earlier: Option<Succession>,
        coordinator: NodeId,
        old: Predecessor,
        key: GroupKey,
    ) -> Succession {
        let mut predecessors = earlier.map(|it| it.predecessors).unwrap_or_default();
        if predecessors.len() >= Succession::PREDECESSORS_MAX {
            predecessors.remove(0);
        }
        predecessors.push(old);
        Succession { coordinator, predecessors, key }
    }
}

impl Recovery {
    /// True if a recovery has replaced this key.
    pub fn is_retired_key(&self, key: GroupKey) -> bool {
        self.fences.iter().any(|fence| fence.retired.contains(&key))
    }

    /// True if this group has fenced the predecessors of this key.
    pub fn has_fenced_for(&self, key: GroupKey) -> bool {
        self.fences.iter().any(|fence| fence.key == key)
    }

    /// True if the state has exactly this fence, so that it needs no log entry.
    pub fn has_fence(&self, fence: &Fence) -> bool {
        self.fences.contains(fence)
    }

    /// Replaces the retired keys in a layout.
    pub(in crate::state) fn apply_fences(&self, layout: &mut Layout) {
        for fence in &self.fences {
            fence.apply(layout, |key| fence.retired.contains(key));
        }
    }

    /// True if a layout may come from the fenced members of the first group.
    pub(crate) fn is_fenced_layout(&self, layout: &Layout) -> bool {
        layout.group(GroupId::FIRST).is_some_and(|first| self.is_retired_key(first.key))
    }

    pub(super) fn set_fence(&mut self, fence: Fence) {
        self.fences.retain(|old| old.coordinator != fence.coordinator);
        self.fences.push(fence);
    }
}

impl Fence {
    fn apply(&self, layout: &mut Layout, replaces: impl Fn(&GroupKey) -> bool) {
        let group = layout.groups.iter_mut().find(|it| it.coordinator == self.coordinator);
        if let Some(group) = group.filter(|it| replaces(&it.key)) {
            group.key = self.key;
            if !self.endpoints.is_empty() {
                group.endpoints.clone_from(&self.endpoints);
            }
        }
    }
}

impl Keyspaces {
    pub(super) fn fence(
        &mut self,
        index: Index,
        Membership { coordinator, own, mut layout }: Membership,
        fence: Fence,
    ) -> Result<Result<(), LayoutError>, ModelError> {
        let earlier = self.recovery.fences.iter().find(|it| it.coordinator == fence.coordinator);
        let group = layout.group_of(fence.coordinator);
        let known = group.map(|it| it.key).or(earlier.map(|it| it.key));
        if known.is_some_and(|key| key != fence.key && !fence.retired.contains(&key)) {
            return Ok(Err(LayoutError::RecoveredTwice));
        }
        let id = group.map(|it| it.id);
        fence.apply(&mut layout, |_| true);
        self.recovery.set_fence(fence);

        // The coordinator may have a yes vote that the survivor lacks. It must not commit after the evidence.
        self.restart_coordinator(index, Vec::new())?;
        // A suspended first group may have an outdated layout, which must not get a newer version.
        if own == GroupId::FIRST && self.recovery.pending.is_none() {
            // The survivor may lack the freeze, the chunks or the closing that its group has reported.
            layout.moving.take_if(|moving| [Some(moving.from), Some(moving.to)].contains(&id));
            layout.closing = None;
            layout = self.next_layout(layout);
        }
        self.install(coordinator, layout).map(Ok)
    }
}

//! The layout of a cluster: its groups, the owner of each range, and the move in progress.
//!
//! Only the first group changes the layout. All others have copies, which may be old.

use super::LayoutError;
use crate::state::{Keyspace, KeyspaceId, Version};
use std::fmt;
use std::time::Duration;
use synod_protocols::commit::{Bounds, KeyOp};
use synod_protocols::{NodeId, wire_format};

/// Maximum number of groups. A further one is refused.
pub const GROUPS_MAX: usize = 16;

/// Maximum number of groups, including removed ones. Their ids are never reused.
pub(crate) const GROUP_IDS_MAX: usize = 128;

/// Number of ranges from which on splits are refused. The layout must fit into one log entry.
pub const RANGES_MAX: usize = 512;

/// Maximum length of the first key of a range, in bytes. A split at a longer key is refused.
pub const BOUNDARY_BYTES_MAX: usize = 256;

/// Maximum declared error of the clocks. Each request takes twice as long.
pub const CLOCK_ERROR_MAX: Duration = Duration::from_millis(500);

/// Maximum number of backups in progress. A further one is refused.
pub(super) const HOLDS_MAX: usize = 32;

/// Marks the id of a keyspace in another group. The ids of coordinators are lower.
const REMOTE: u64 = 1 << 63;

/// Number of bits of a keyspace's id.
const KEYSPACE_BITS: u32 = 40;

/// Number of a group, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The group that has the layout, and all data outside of linearizable keyspaces.
    pub const FIRST: GroupId = GroupId(1);

    /// Returns the id under which other groups' coordinators know a keyspace in this group.
    pub(crate) fn participant(self, space: KeyspaceId) -> NodeId {
        NodeId(REMOTE | self.0 << KEYSPACE_BITS | space.0)
    }

    /// Returns the group and the keyspace that a participant stands for, or `None` for all other ids.
    pub fn of_participant(id: NodeId) -> Option<(GroupId, KeyspaceId)> {
        let rest = id.0.checked_sub(REMOTE)?;
        Some((GroupId(rest >> KEYSPACE_BITS), KeyspaceId(rest % (1 << KEYSPACE_BITS))))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}", self.0)
    }
}

wire_format!(struct GroupId(_));

/// A group's public key, by which the others verify its messages and the tokens of its users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupKey(pub [u8; 32]);

wire_format!(struct GroupKey(_));

/// Members with one replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its number.
    pub id: GroupId,
    /// Id of its transaction coordinator, which is random.
    pub coordinator: NodeId,
    /// Its public key.
    pub key: GroupKey,
    /// Client URLs of its members.
    pub endpoints: Vec<String>,
    /// Progress of its removal.
    pub state: GroupState,
}

wire_format!(struct Group { id, coordinator, key, endpoints, state });

/// Progress of a group's removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group accepts ranges.
    Active,
    /// Its ranges are moving to other groups.
    Draining,
    /// It has no range, and no group waits for one of its commits. Its members may stop.
    Removed,
}

wire_format!(enum GroupState { 0 => Active, 1 => Draining, 2 => Removed });

/// An interval of the keys of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The keyspace.
    pub space: KeyspaceId,
    /// First key; empty at the beginning of the keyspace.
    pub start: String,
    /// First key after the interval; `None` at the end of the keyspace.
    pub end: Option<String>,
}

wire_format!(struct Span { space, start, end });

impl Span {
    pub(crate) fn whole(space: KeyspaceId) -> Span {
        Span { space, start: String::new(), end: None }
    }

    /// True if the key is in the interval.
    pub fn contains(&self, space: KeyspaceId, key: &[u8]) -> bool {
        self.space == space
            && self.start.as_bytes() <= key
            && self.end.as_ref().is_none_or(|end| key < end.as_bytes())
    }

    /// True if the interval has the key, or a key with this prefix.
    pub(crate) fn meets(&self, space: KeyspaceId, key: &str, is_prefix: bool) -> bool {
        self.contains(space, key.as_bytes())
            || is_prefix && self.space == space && self.start.starts_with(key)
    }
}

/// An interval with its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The keys.
    pub span: Span,
    /// The owner.
    pub group: GroupId,
    /// Oldest version that its earlier owners have passed on.
    pub since: Version,
}

wire_format!(struct Range { span, group, since });

/// The move of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// Version of the layout in which it began.
    pub id: Version,
    /// The keys.
    pub span: Span,
    /// The source.
    pub from: GroupId,
    /// The target.
    pub to: GroupId,
}

wire_format!(struct Move { id, span, from, to });

/// A backup in progress. It delays the expiry of versions, the removal of groups and the drop of keyspaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    id: u64,
    /// Oldest version that the backup may read.
    pub(crate) from: Version,
    /// Version of the layout with its last renewal.
    pub(crate) renewed: Version,
}

wire_format!(struct Hold { id, from, renewed });

/// A keyspace that accepts no work, because it is about to be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closing {
    /// Version of the layout in which it was closed.
    pub id: Version,
    /// The keyspace.
    pub space: KeyspaceId,
    /// True if any group has one of its keys. `None` until all owners have reported.
    pub has_keys: Option<bool>,
}

wire_format!(struct Closing { id, space, has_keys });

/// The groups of a cluster, and their ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Clock of the first group at the last change. It orders the layouts.
    pub version: Version,
    /// Version of the last change of an owner.
    pub placement: Version,
    /// Declared error of all wall clocks, in microseconds.
    pub clock_error_us: u64,
    /// Time that all members add to their clocks to get versions, in microseconds. It is 0 unless wrong
    /// clocks have moved the versions ahead.
    pub lead_us: u64,
    /// True if the balancer evens out the sizes. It drains groups in any case.
    pub is_balancing: bool,
    /// All groups that ever were added, by id.
    pub groups: Vec<Group>,
    /// The linearizable keyspaces.
    pub keyspaces: Vec<Keyspace>,
    /// Their ranges, in order. They cover each key once.
    pub ranges: Vec<Range>,
    /// The move in progress.
    pub moving: Option<Move>,
    /// The drop in progress.
    pub closing: Option<Closing>,
    /// The backups in progress. Each group removes lapsed ones from its own copy.
    pub holds: Vec<Hold>,
}

wire_format!(struct Layout {
    version, placement, clock_error_us, lead_us, is_balancing, groups, keyspaces, ranges, moving,
    closing, holds
});

/// A change of the layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a group that has joined. A repetition only updates its endpoints.
    Add {
        /// The layout with which it has joined, from [`Layout::new`].
        invitation: Box<Layout>,
        /// Id of its coordinator.
        coordinator: NodeId,
        /// Its public key.
        key: GroupKey,
        /// Client URLs of its members.
        endpoints: Vec<String>,
    },
    /// Begins the removal of a group.
    Drain {
        /// The group.
        group: GroupId,
    },
    /// Completes the removal of a group, after reports that none of its commits is unfinished.
    Remove {
        /// The group.
        group: GroupId,
        /// The placement for which these reports hold.
        placement: Version,
    },
    /// Updates the endpoints of a group.
    Locate {
        /// The group.
        group: GroupId,
        /// Client URLs of its members.
        endpoints: Vec<String>,
    },
    /// Lets a range begin at a key.
    Split {
        /// The keyspace.
        space: KeyspaceId,
        /// The key.
        key: String,
    },
    /// Joins the range that begins at a key with the one before it.
    Merge {
        /// The keyspace.
        space: KeyspaceId,
        /// The key.
        key: String,
    },
    /// Begins to move the range that contains a key. Moving it to its source cancels its current move.
    Move {
        /// The keyspace.
        space: KeyspaceId,
        /// The key.
        key: String,
        /// The target.
        to: GroupId,
    },
    /// Commits a move whose target has all data.
    Finish {
        /// The move.
        id: Version,
        /// Oldest version that the source still had at the end.
        since: Version,
    },
    /// Aborts a move, or opens a closed keyspace.
    Cancel {
        /// The move or the drop.
        id: Version,
    },
    /// Turns the balancer on or off.
    Balance {
        /// True to turn it on.
        is_on: bool,
    },
    /// Cancels the removal of a group.
    Keep {
        /// The group.
        group: GroupId,
    },
    /// Adds or renews a [`Hold`].
    Hold {
        /// Random number of the backup.
        id: u64,
        /// Oldest version that it may read.
        from: Version,
        /// All clocks are raised to this version.
        floor: Version,
    },
    /// Removes a [`Hold`].
    Release {
        /// Random number of the backup.
        id: u64,
    },
    /// Closes a keyspace, and aborts a move of its keys.
    Close {
        /// The keyspace.
        space: KeyspaceId,
    },
    /// Records that all owners have closed a keyspace.
    Closed {
        /// The drop.
        id: Version,
        /// True if one of them has keys.
        has_keys: bool,
    },
    /// Raises [`Layout::lead_us`].
    Lead {
        /// Lowest new value.
        lead_us: u64,
    },
}

wire_format!(enum Change {
    1 => Add { invitation, coordinator, key, endpoints },
    2 => Drain { group },
    3 => Remove { group, placement },
    4 => Locate { group, endpoints },
    5 => Split { space, key },
    6 => Merge { space, key },
    7 => Move { space, key, to },
    8 => Finish { id, since },
    9 => Cancel { id },
    10 => Balance { is_on },
    11 => Keep { group },
    12 => Hold { id, from, floor },
    13 => Release { id },
    14 => Close { space },
    15 => Closed { id, has_keys },
    16 => Lead { lead_us },
});

impl Layout {
    /// Creates a layout that has only the first group, with this coordinator, endpoints and key.
    pub fn new(coordinator: NodeId, endpoints: Vec<String>, clock_error: Duration, key: GroupKey) -> Layout {
        Layout {
            version: Version(0),
            placement: Version(0),
            clock_error_us: clock_error.min(CLOCK_ERROR_MAX).as_micros() as u64,
            lead_us: 0,
            is_balancing: true,
            groups: vec![Group {
                id: GroupId::FIRST,
                coordinator,
                key,
                endpoints,
                state: GroupState::Active,
            }],
            keyspaces: Vec::new(),
            ranges: Vec::new(),
            moving: None,
            closing: None,
            holds: Vec::new(),
        }
    }

    /// Returns a group, also a removed one.
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// Returns the group with this coordinator, also a removed one.
    pub fn group_of(&self, coordinator: NodeId) -> Option<&Group> {
        self.groups.iter().find(|group| group.coordinator == coordinator)
    }

    /// Returns the group with this key, also a removed one.
    pub fn group_with(&self, key: GroupKey) -> Option<&Group> {
        self.groups.iter().find(|group| group.key == key)
    }

    /// Returns the groups that are not removed.
    pub fn live_groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(|group| group.state != GroupState::Removed)
    }

    /// Returns the owner of a key. The first group owns all keyspaces that have no ranges.
    pub fn owner(&self, space: KeyspaceId, key: &[u8]) -> GroupId {
        self.place(space, key).map_or(GroupId::FIRST, |place| self.ranges[place].group)
    }

    /// Returns the groups that have a range, in order.
    pub fn owners(&self) -> impl Iterator<Item = GroupId> {
        self.live_groups().map(|group| group.id).filter(|id| self.ranges.iter().any(|it| it.group == *id))
    }

    pub(crate) fn owners_of(&self, space: KeyspaceId) -> impl Iterator<Item = GroupId> {
        self.owners().filter(move |id| self.ranges.iter().any(|it| (it.group, it.span.space) == (*id, space)))
    }

    pub(super) fn range(&self, space: KeyspaceId, key: &str) -> Option<&Range> {
        self.place(space, key.as_bytes()).map(|place| &self.ranges[place])
    }

    pub(super) fn hold(&self, id: u64) -> Option<&Hold> {
        self.holds.iter().find(|hold| hold.id == id)
    }

    /// True if a backup may still need the receipts of a group that has no range any more.
    pub fn holds_groups(&self) -> bool {
        self.holds.iter().any(|hold| hold.from < self.placement)
    }

    /// Returns the ranges that an operation uses.
    pub(crate) fn ranges_of(&self, space: KeyspaceId, op: &KeyOp) -> &[Range] {
        let rest = &self.ranges[self.place(space, op.key().as_bytes()).unwrap_or(self.ranges.len())..];
        let met = &rest[..rest.partition_point(|range| range.span.meets(space, op.key(), op.is_prefix()))];
        let KeyOp::Unchanged { bounds: Bounds { after, last }, .. } = op else { return met };

        let is_before = |range: &Range| range.span.end.as_ref().is_some_and(|end| end <= after);
        let met = &met[met.partition_point(is_before)..];
        &met[..met.partition_point(|range| last.as_ref().is_none_or(|last| range.span.start <= *last))]
    }

    /// True if the first group has all of a keyspace, and none of it is moving.
    pub(crate) fn is_gathered(&self, space: KeyspaceId) -> bool {
        self.ranges.iter().all(|range| range.span.space != space || range.group == GroupId::FIRST)
            && self.moving.as_ref().is_none_or(|moving| moving.span.space != space)
    }

    /// Replaces the keyspaces. A new one is one range of the first group.
    pub(super) fn set_keyspaces(&mut self, keyspaces: Vec<Keyspace>) {
        self.ranges.retain(|range| keyspaces.iter().any(|space| space.id == range.span.space));
        for space in &keyspaces {
            if let Err(place) = self.ranges.binary_search_by_key(&space.id, |range| range.span.space) {
                let range = Range { span: Span::whole(space.id), group: GroupId::FIRST, since: Version(0) };
                self.ranges.insert(place, range);
            }
        }
        self.closing.take_if(|closing| keyspaces.iter().all(|space| space.id != closing.space));
        self.keyspaces = keyspaces;
    }

    /// Makes a change, after `version` was raised.
    pub(crate) fn change(&mut self, change: Change) -> Result<(), LayoutError> {
        match change {
            Change::Add { invitation, coordinator, key, endpoints } => {
                self.add(&invitation, coordinator, key, endpoints)?
            }
            Change::Drain { group: GroupId::FIRST } => {
                return Err(LayoutError::FirstGroup);
            }
            Change::Drain { group } => {
                self.live_mut(group)?.state = GroupState::Draining;
                self.moving.take_if(|moving| moving.to == group);
            }
            Change::Keep { group } => {
                let old = std::mem::replace(&mut self.live_mut(group)?.state, GroupState::Active);
                self.moving.take_if(|moving| moving.from == group && old == GroupState::Draining);
            }
            Change::Remove { group, placement } if placement == self.placement && self.is_drained(group) => {
                self.live_mut(group)?.state = GroupState::Removed
            }
            Change::Remove { group, .. } => return Err(LayoutError::NotDrained(group)),
            Change::Locate { group, endpoints } => self.live_mut(group)?.endpoints = endpoints,
            Change::Split { space, key } => self.split(space, key)?,
            Change::Merge { space, key } => self.merge(space, &key)?,
            Change::Move { space, key, to } => self.begin_move(space, &key, to)?,
            Change::Finish { id, since } => {
                let Move { span, to, .. } = self.end_move(id)?;
                let place = self.settled_range(span.space, &span.start)?;
                let since = since.max(self.ranges[place].since);
                (self.ranges[place], self.placement) = (Range { span, group: to, since }, self.version);
            }
            Change::Cancel { id } if self.closing.is_some_and(|it| it.id == id) => self.closing = None,
            Change::Cancel { id } => _ = self.end_move(id)?,
            Change::Lead { lead_us } => self.lead_us = self.lead_us.max(lead_us),
            Change::Balance { is_on } => self.is_balancing = is_on,
            Change::Hold { id, from, .. } => {
                self.holds.retain(|hold| hold.id != id);
                if self.holds.len() >= HOLDS_MAX {
                    return Err(LayoutError::TooManyBackups);
                }
                self.holds.push(Hold { id, from, renewed: self.version });
            }
            Change::Release { id } => self.holds.retain(|hold| hold.id != id),
            Change::Close { space } => {
                self.moving.take_if(|moving| moving.span.space == space);
                self.closing = Some(Closing { id: self.version, space, has_keys: None });
            }
            Change::Closed { id, has_keys } => {
                let closing = self.closing.as_mut().filter(|it| it.id == id);
                closing.ok_or(LayoutError::Reopened)?.has_keys = Some(has_keys);
            }
        }
        Ok(())
    }

    /// True if a group is being removed, has no range, and is not needed by a backup.
    pub(crate) fn is_drained(&self, id: GroupId) -> bool {
        self.group(id).is_some_and(|group| group.state == GroupState::Draining)
            && self.ranges.iter().all(|range| range.group != id)
            && !self.holds_groups()
    }

    /// Checks that there is room for a further group.
    ///
    /// # Errors
    /// [`LayoutError::TooManyGroups`].
    pub fn check_room(&self) -> Result<(), LayoutError> {
        match self.live_groups().count() < GROUPS_MAX && self.groups.len() < GROUP_IDS_MAX {
            true => Ok(()),
            false => Err(LayoutError::TooManyGroups),
        }
    }

    fn add(
        &mut self,
        invitation: &Layout,
        coordinator: NodeId,
        key: GroupKey,
        endpoints: Vec<String>,
    ) -> Result<(), LayoutError> {
        if let Some(known) = self.group_of(coordinator).or(self.group_with(key)) {
            if known.state == GroupState::Removed || (known.coordinator, known.key) != (coordinator, key) {
                return Err(LayoutError::Reused(known.id));
            }
            return self.change(Change::Locate { group: known.id, endpoints });
        }
        self.check_room()?;
        if self.live_groups().count() == 1 {
            self.clock_error_us = invitation.clock_error_us;
            self.lead_us = invitation.lead_us;
        }
        let id = GroupId(self.groups.len() as u64 + 1);
        self.groups.push(Group { id, coordinator, key, endpoints, state: GroupState::Active });
        Ok(())
    }

    fn split(&mut self, space: KeyspaceId, key: String) -> Result<(), LayoutError> {
        let place = self.settled_range(space, &key)?;
        if self.ranges[place].span.start == key {
            return Ok(());
        }
        if key.len() > BOUNDARY_BYTES_MAX {
            return Err(LayoutError::BoundaryTooLong);
        }
        if self.ranges.len() >= RANGES_MAX {
            return Err(LayoutError::TooManyRanges);
        }
        let mut second = self.ranges[place].clone();
        (self.ranges[place].span.end, second.span.start) = (Some(key.clone()), key);
        self.ranges.insert(place + 1, second);
        Ok(())
    }

    fn merge(&mut self, space: KeyspaceId, key: &str) -> Result<(), LayoutError> {
        let place = self.settled_range(space, key)?;
        if key.is_empty() || self.ranges[place].span.start != key {
            return Err(LayoutError::NoBoundary);
        }
        let before = self.settled_range(space, &self.ranges[place - 1].span.start)?;
        let second = self.ranges.remove(place);
        let first = &mut self.ranges[before];
        if first.group != second.group {
            return Err(LayoutError::DifferentOwners(first.group, second.group));
        }
        (first.span.end, first.since) = (second.span.end, first.since.max(second.since));
        Ok(())
    }

    fn begin_move(&mut self, space: KeyspaceId, key: &str, to: GroupId) -> Result<(), LayoutError> {
        match &self.moving {
            Some(same) if same.to == to && same.span.contains(space, key.as_bytes()) => return Ok(()),
            Some(back) if back.from == to && back.span.contains(space, key.as_bytes()) => {}
            Some(_) => return Err(LayoutError::OtherMove),
            None if self.closing.is_some_and(|closing| closing.space == space) => {
                return Err(LayoutError::Closing);
            }
            None => {}
        }
        if self.live_mut(to)?.state != GroupState::Active {
            return Err(LayoutError::Draining(to));
        }
        self.moving = None;
        let Range { span, group: from, .. } = self.ranges[self.settled_range(space, key)?].clone();
        self.moving = (from != to).then_some(Move { id: self.version, span, from, to });
        Ok(())
    }

    fn end_move(&mut self, id: Version) -> Result<Move, LayoutError> {
        self.moving.take_if(|moving| moving.id == id).ok_or(LayoutError::MoveEnded)
    }

    fn live_mut(&mut self, id: GroupId) -> Result<&mut Group, LayoutError> {
        let found = self.groups.iter_mut().find(|it| it.id == id && it.state != GroupState::Removed);
        found.ok_or(LayoutError::UnknownGroup(id))
    }

    /// Returns the index of the range with a key, unless that range is moving.
    fn settled_range(&self, space: KeyspaceId, key: &str) -> Result<usize, LayoutError> {
        if self.moving.as_ref().is_some_and(|moving| moving.span.contains(space, key.as_bytes())) {
            return Err(LayoutError::Moving);
        }
        self.place(space, key.as_bytes()).ok_or(LayoutError::NoRanges)
    }

    fn place(&self, space: KeyspaceId, key: &[u8]) -> Option<usize> {
        let after =
            self.ranges.partition_point(|it| (it.span.space, it.span.start.as_bytes()) <= (space, key));
        after.checked_sub(1).filter(|place| self.ranges[*place].span.space == space)
    }
}

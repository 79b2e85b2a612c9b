//! Messages between replicas, and their durable records.

use super::Limits;
use super::clock::Stamp;
use super::dots::{CausalContext, Dot, Origin};
use super::object::{Cell, Delta, Name};
use super::roster::Roster;
use super::store::Changes;
use crate::contract::Describe;
use crate::types::NodeId;
use crate::wire::{DecodeError, Output, Reader, Wire, put_list};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Estimated memory of an update without its parts, in bytes.
const UPDATE_BYTES: usize = 256;
/// Estimated memory of a change without its key and value, in bytes.
const DELTA_BYTES: usize = 192;
/// Memory of a dot, in bytes.
const DOT_BYTES: usize = 24;
/// Estimated memory of an origin in a context without gaps, in bytes. Each start of a member can add one.
const ORIGIN_BYTES: usize = 128;

/// An update: the changes of one request, which become visible together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Update {
    /// Unique id.
    pub dot: Dot,
    /// Time at which the update was accepted.
    pub stamp: Stamp,
    /// Updates on which this one depends, without some indirect ones; empty at the eventual level.
    pub after: CausalContext,
    /// Its changes, one for each object.
    pub deltas: Vec<Delta>,
}

impl Update {
    /// Approximate size in bytes, which counts against limits.
    pub fn len(&self) -> usize {
        let value = |delta: &Delta| match &delta.value {
            Some(super::object::Value::Bytes { bytes }) => bytes.len(),
            _ => 8,
        };
        self.deltas.iter().map(|delta| 32 + delta.object.key.len() + value(delta)).sum()
    }

    /// True if it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.deltas.is_empty()
    }

    /// Estimated memory in bytes. It is the same on all platforms.
    pub(super) fn memory_bytes(&self) -> usize {
        let deltas: usize =
            self.deltas.iter().map(|delta| DELTA_BYTES + DOT_BYTES * delta.covers.len()).sum();
        UPDATE_BYTES + ORIGIN_BYTES * self.after.origins().count() + deltas + self.len()
    }
}

/// Updates that are kept for other members, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct UpdateLog {
    updates: VecDeque<Update>,
    memory_bytes: usize,
}

impl UpdateLog {
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Update> {
        self.updates.iter()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// True if the log stays within its limits with this update. An empty log has room for any.
    pub(super) fn has_room(&self, update: &Update, limits: &Limits) -> bool {
        let fits = self.memory_bytes + update.memory_bytes() <= limits.buffer_bytes_max;
        self.updates.is_empty() || (fits && self.updates.len() < limits.log_max)
    }

    pub(super) fn push(&mut self, update: Update) {
        self.memory_bytes += update.memory_bytes();
        self.updates.push_back(update);
    }

    /// Adds an update, and then [trims](UpdateLog::trim) the log.
    pub(super) fn keep(&mut self, update: Update, limits: &Limits, floor: &mut CausalContext) {
        self.push(update);
        self.trim(limits, |dot| floor.insert(dot));
    }

    /// Drops the oldest updates until the log is within its limits, or has only one.
    pub(super) fn trim(&mut self, limits: &Limits, mut on_dropped: impl FnMut(Dot)) {
        while self.updates.len() > 1
            && (self.updates.len() > limits.log_max || self.memory_bytes > limits.buffer_bytes_max)
        {
            on_dropped(self.pop().expect("the log is not empty").dot);
        }
    }

    /// Removes the oldest update.
    pub(super) fn pop(&mut self) -> Option<Update> {
        self.updates.pop_front().inspect(|update| self.memory_bytes -= update.memory_bytes())
    }
}

/// A message between replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Updates of any origin.
    Updates {
        /// The updates, in the order in which the sender applied them.
        updates: Vec<Update>,
    },
    /// State of the sender, sent to all members in every round of gossip.
    Digest {
        /// Membership, as known to the sender.
        roster: Roster,
        /// Context of all updates that the sender has seen.
        seen: CausalContext,
        /// Updates that the sender can only provide as merged objects.
        floor: CausalContext,
        /// Digest of the sender's store.
        root: u64,
        /// The sender's clock.
        clock: Stamp,
        /// True if the sender requests missing updates.
        is_asking: bool,
        /// True if the sender is [complete](super::Replica::is_complete).
        is_complete: bool,
    },
    /// Requests all objects in the leaves that differ from the sender's.
    Pull {
        /// Number of the request.
        round: u64,
        /// Digests of all leaves.
        leaves: Vec<u64>,
    },
    /// A part of the answer to [`Message::Pull`]. All parts describe one state, and are merged together.
    Part {
        /// The part.
        answer: Answer,
    },
}

/// Objects with their cells.
pub type Objects = Vec<(Name, Vec<(Dot, Cell)>)>;

/// Data of a replica, from which another cluster can continue the keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// Highest id of a current or former member that the replica knows.
    pub highest: NodeId,
    /// Context of all updates that the replica has seen.
    pub seen: CausalContext,
    /// The replica's clock.
    pub clock: Stamp,
    /// All objects.
    pub objects: Objects,
}

/// A part of an answer to [`Message::Pull`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Number of the request.
    pub round: u64,
    /// Number of the part, from 0.
    pub part: u64,
    /// Total number of parts.
    pub parts: u64,
    /// Context of the sender when it created the answer.
    pub seen: CausalContext,
    /// Digest of the sender's store at that time.
    pub root: u64,
    /// The sender's clock.
    pub clock: Stamp,
    /// Leaves that differ.
    pub leaves: Vec<u64>,
    /// Objects in the leaves that differ. The next part may have further cells of the last one.
    pub objects: Objects,
    /// Cells of missing updates that are already replaced. Only the first part has them.
    pub covered: Vec<(Dot, Name)>,
}

/// Durable record of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// First start of the replica on a blank disk.
    Began {
        /// Origin of the first incarnation's updates. Later incarnations have their own.
        origin: Origin,
        /// True if it joins an existing keyspace, and must catch up before it accepts writes.
        is_joining: bool,
    },
    /// The membership has changed.
    Members {
        /// Current and former members.
        roster: Roster,
    },
    /// A joining replica has caught up.
    CaughtUp,
    /// An update was applied.
    Shown {
        /// The update.
        update: Update,
    },
    /// The state of another replica was merged.
    Merged {
        /// Context after the merge.
        seen: CausalContext,
        /// Clock after the merge.
        clock: Stamp,
        /// Changes of the merge.
        changes: Changes,
    },
    /// Checkpoint: replaces all earlier records.
    Everything {
        /// Origin of the incarnation that wrote the checkpoint.
        origin: Origin,
        /// True if the replica must still catch up.
        is_joining: bool,
        /// Current and former members.
        roster: Roster,
        /// Context of all updates that the replica has seen.
        seen: CausalContext,
        /// The clock.
        clock: Stamp,
        /// All objects.
        objects: Objects,
        /// Cells of missing updates that are already replaced.
        covered: Vec<(Dot, Name)>,
        /// Updates that some member may lack.
        log: Vec<Update>,
    },
}

impl Wire for Roster {
    fn encode(&self, out: &mut Output) {
        for ids in [&self.members, &self.removed] {
            let ids: Vec<_> = ids.iter().copied().collect();
            put_list(out, &ids, |id, out| id.encode(out));
        }
    }

    fn decode(input: &mut Reader) -> Result<Roster, DecodeError> {
        let members: Vec<_> = Wire::decode(input)?;
        let removed: Vec<_> = Wire::decode(input)?;
        Ok(Roster { members: members.into_iter().collect(), removed: removed.into_iter().collect() })
    }
}

crate::wire_format!(struct Update { dot, stamp, after, deltas });
crate::wire_format!(struct Answer { round, part, parts, seen, root, clock, leaves, objects, covered });
crate::wire_format!(struct Contents { highest, seen, clock, objects });
crate::wire_format!(struct Changes { gone, new, covered });
crate::wire_format!(enum Message {
    1 => Updates { updates },
    2 => Digest { roster, seen, floor, root, clock, is_asking, is_complete },
    3 => Pull { round, leaves },
    4 => Part { answer },
});
crate::wire_format!(enum Record {
    1 => Began { origin, is_joining },
    2 => Members { roster },
    3 => CaughtUp,
    4 => Shown { update },
    5 => Merged { seen, clock, changes },
    6 => Everything { origin, is_joining, roster, seen, clock, objects, covered, log },
});

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Updates { .. } => "Updates",
            Message::Digest { .. } => "Digest",
            Message::Pull { .. } => "Pull",
            Message::Part { .. } => "Part",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Updates { updates } => described(updates),
            Message::Digest { seen, is_asking: false, .. } => format!("seen {seen}"),
            Message::Digest { seen, .. } => format!("seen {seen}, asks for the rest"),
            Message::Pull { round, .. } => format!("round {}", *round as u32),
            Message::Part { answer: Answer { round, part, parts, leaves, objects, .. } } => {
                let part = part + 1;
                let objects = objects.len();
                let leaves = leaves.len();
                format!(
                    "round {}, part {part} of {parts}, {objects} objects of {leaves} leaves",
                    *round as u32
                )
            }
        }
    }
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Began { .. } => "Began",
            Record::Members { .. } => "Members",
            Record::CaughtUp => "CaughtUp",
            Record::Shown { .. } => "Shown",
            Record::Merged { .. } => "Merged",
            Record::Everything { .. } => "Everything",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Began { origin, is_joining: false } => format!("{origin}"),
            Record::Began { origin, is_joining: true } => format!("{origin}, joins"),
            Record::Members { roster } => format!("{roster}"),
            Record::CaughtUp => String::new(),
            Record::Shown { update } => format!("{} after {}", update.dot, update.after),
            Record::Merged { seen, changes, .. } => {
                format!("seen {seen}, {} cells new, {} gone", changes.new.len(), changes.gone.len())
            }
            Record::Everything { seen, objects, .. } => format!("seen {seen}, {} objects", objects.len()),
        }
    }
}

fn described(updates: &[Update]) -> String {
    match updates {
        [only] => format!("{}", only.dot),
        [first, .., last] => format!("{} updates, {} to {}", updates.len(), first.dot, last.dot),
        [] => String::from("none"),
    }
}

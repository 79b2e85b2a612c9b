//! Durable records of a member, and their encoding.

use crate::contract::Describe;
use crate::log::{Entries, Epoch, Index};
use crate::types::NodeId;
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// Id of a proposal: its epoch, and its position among the proposals of all epochs.
///
/// In the paper the counter restarts with every epoch. Here it continues, and is the entry's position in the
/// log. Order and uniqueness are the same, gaps are visible, and the counter cannot overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Zxid {
    /// Epoch of the leader that proposed the entry.
    pub epoch: Epoch,
    /// Position in the log.
    pub counter: Index,
}

impl Zxid {
    /// Zxid before the first proposal.
    pub const ZERO: Zxid = Zxid { epoch: Epoch(0), counter: Index::ZERO };

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch.0);
        put_varint(out, self.counter.0);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Zxid, DecodeError> {
        Ok(Zxid { epoch: Epoch(input.varint("epoch")?), counter: Index(input.varint("counter")?) })
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch.0, self.counter)
    }
}

/// Durable state other than the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct Epochs {
    /// acceptedEpoch: epoch of the last acknowledged LEADERINFO (NEWEPOCH in the paper). The member follows
    /// no leader of an older epoch.
    pub accepted: Epoch,
    /// Leader that sent this LEADERINFO. ZooKeeper does not store it, and so cannot repeat a lost ACKEPOCH.
    pub accepted_from: Option<NodeId>,
    /// currentEpoch: epoch of the last acknowledged NEWLEADER. Histories are compared by it first.
    pub current: Epoch,
    /// True if the disk was created for a joining member. With the id of a founder it then counts in no
    /// quorum, because that founder may have made promises that this disk does not contain.
    pub joined: bool,
    /// True if entries are lost. The member counts in no quorum before it has received them again.
    pub repairing: bool,
    /// True if a promise may be lost. The member takes no part any more.
    pub uncertain: bool,
}

/// A Zab record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Replaces acceptedEpoch, currentEpoch and the flags.
    Epochs(Epochs),
    /// Replaces the history from `first` on.
    Entries {
        /// Position of the first entry; at least 1.
        first: Index,
        /// The entries; at least one.
        entries: Entries,
    },
    /// Voids all recorded entries. Either a snapshot has replaced them, or some were lost and all are
    /// received again.
    Truncated {
        /// Last position that the host's state covers.
        after: Index,
    },
}

impl Wire for Record {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Epochs(epochs) => {
                out.push(1);
                put_varint(out, epochs.accepted.0);
                put_node(epochs.accepted_from, out);
                put_varint(out, epochs.current.0);
                let Epochs { joined, repairing, uncertain, .. } = epochs;
                out.push(u8::from(*joined) | u8::from(*repairing) << 1 | u8::from(*uncertain) << 2);
            }
            Record::Entries { first, entries } => {
                out.push(2);
                put_varint(out, first.0);
                entries.encode(out);
            }
            Record::Truncated { after } => {
                out.push(3);
                put_varint(out, after.0);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("record kind")? {
            1 => {
                let accepted = Epoch(input.varint("accepted epoch")?);
                let accepted_from = node(input)?;
                let current = Epoch(input.varint("current epoch")?);
                let marks = input.byte("marks")?;
                if marks > 7 {
                    return Err(DecodeError::Invalid { what: "marks", value: u64::from(marks) });
                }
                let [joined, repairing, uncertain] = [1, 2, 4].map(|mark| marks & mark > 0);
                Ok(Record::Epochs(Epochs { accepted, accepted_from, current, joined, repairing, uncertain }))
            }
            2 => {
                let first = Index(input.varint("first index")?);
                let entries = Entries::decode(input)?;
                if first == Index::ZERO || first.0.checked_add(entries.len() as u64).is_none() {
                    return Err(DecodeError::Invalid { what: "first index", value: first.0 });
                }
                if entries.is_empty() {
                    return Err(DecodeError::Invalid { what: "number of entries", value: 0 });
                }
                Ok(Record::Entries { first, entries })
            }
            3 => Ok(Record::Truncated { after: Index(input.varint("last index")?) }),
            kind => Err(DecodeError::Invalid { what: "record kind", value: u64::from(kind) }),
        }
    }
}

/// Encodes `None` as 0, which is never a member.
pub(super) fn put_node(id: Option<NodeId>, out: &mut Vec<u8>) {
    put_varint(out, id.map_or(0, |id| id.0));
}

pub(super) fn node(input: &mut Reader) -> Result<Option<NodeId>, DecodeError> {
    Ok(Some(input.varint("member")?).filter(|id| *id != 0).map(NodeId))
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Epochs(_) => "Epochs",
            Record::Entries { .. } => "Entries",
            Record::Truncated { .. } => "Truncated",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Epochs(Epochs { accepted, accepted_from, current, repairing, uncertain, .. }) => {
                let from = accepted_from.map_or(String::new(), |id| format!(" of {id}"));
                let repairing = if *repairing { ", entries are lost" } else { "" };
                let uncertain = if *uncertain { ", perhaps more" } else { "" };
                format!(
                    "accepted epoch {}{from}, current epoch {}{repairing}{uncertain}",
                    accepted.0, current.0
                )
            }
            Record::Entries { first, entries } => {
                let last = Index(first.0 + (entries.len() as u64).saturating_sub(1));
                let epoch = entries.last().map_or(0, |entry| entry.epoch.0);
                if *first == last {
                    format!("entry {first} of epoch {epoch}")
                } else {
                    format!("entries {first} to {last}, the last of epoch {epoch}")
                }
            }
            Record::Truncated { after } => format!("nothing after {after}"),
        }
    }
}

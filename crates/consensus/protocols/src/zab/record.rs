//! Durable records of a member, and their encoding.

use crate::contract::Describe;
use crate::log::{Entries, Epoch, Index};
use crate::types::NodeId;
use crate::wire::{DecodeError, Reader, Wire};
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
}

crate::wire_format!(struct Zxid { epoch, counter });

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

crate::wire_format!(enum Record {
    1 => Epochs(epochs),
    2 => Entries { first, entries },
    3 => Truncated { after },
}, check = Record::validate);

impl Record {
    fn validate(&self) -> Result<(), DecodeError> {
        match self {
            Record::Entries { first, entries } => entries.validate_at(*first),
            Record::Epochs(_) | Record::Truncated { .. } => Ok(()),
        }
    }
}

/// No leader is encoded as 0, which is never a member. The three flags share one byte.
impl Wire for Epochs {
    fn encode(&self, out: &mut Vec<u8>) {
        self.accepted.encode(out);
        self.accepted_from.unwrap_or(NodeId(0)).encode(out);
        self.current.encode(out);
        out.push(u8::from(self.joined) | u8::from(self.repairing) << 1 | u8::from(self.uncertain) << 2);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let accepted = Epoch::decode(input)?;
        let accepted_from = Some(NodeId::decode(input)?).filter(|id| id.0 != 0);
        let current = Epoch::decode(input)?;
        let marks = input.byte("marks")?;
        if marks > 7 {
            return Err(DecodeError::Invalid { what: "marks", value: u64::from(marks) });
        }
        let [joined, repairing, uncertain] = [1, 2, 4].map(|mark| marks & mark > 0);
        Ok(Epochs { accepted, accepted_from, current, joined, repairing, uncertain })
    }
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

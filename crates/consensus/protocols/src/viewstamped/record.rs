//! Durable records of a replica: its views and its log.

use super::OpNumber;
use crate::contract::Describe;
use crate::epoch_log::EpochLog;
use crate::log::{Entries, Entry, Epoch, Index};
use crate::wire::{DecodeError, Reader, Wire};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// Number of an epoch: a period with one group of replicas (section 7). The founders' epoch is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EpochNumber(pub u64);

impl EpochNumber {
    /// Maximum epoch. Larger values are rejected.
    pub const MAX: EpochNumber = VIEW_MAX.epoch_number();
}

/// Number of a view: a period with one primary, which the number determines (section 4).
///
/// It consists of an epoch-number and the number of the view in that epoch, which is below [`VIEWS`]. All
/// views of an epoch come before those of the next. View 0 of an epoch is the time before its first view
/// change, and has no primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ViewNumber(pub u64);

crate::wire_format!(struct ViewNumber(_));

/// Number of views in an epoch. With a view change every 200 ms they last for 6,000 years.
pub const VIEWS: u64 = 1_000_000_000_000;

/// Maximum view-number. Larger values are rejected: honest replicas would need centuries to reach them.
/// Arithmetic on smaller ones cannot overflow.
pub const VIEW_MAX: ViewNumber = ViewNumber(u64::MAX >> 1);

impl ViewNumber {
    /// Creates the number of a view in an epoch; `number` must be below [`VIEWS`].
    pub const fn of(epoch: EpochNumber, number: u64) -> ViewNumber {
        ViewNumber(epoch.0 * VIEWS + number)
    }

    /// Epoch of the view.
    pub const fn epoch_number(self) -> EpochNumber {
        EpochNumber(self.0 / VIEWS)
    }

    /// Number of the view within its epoch.
    pub const fn number(self) -> u64 {
        self.0 % VIEWS
    }

    /// True for view 0 of any epoch after the first.
    pub(super) const fn is_before_first(self) -> bool {
        self.number() == 0 && self.0 > 0
    }

    /// View 0 of the same epoch.
    pub(super) const fn before_first(self) -> ViewNumber {
        ViewNumber::of(self.epoch_number(), 0)
    }

    /// Returns the view-number as an [`Epoch`].
    pub const fn epoch(self) -> Epoch {
        Epoch(self.0)
    }
}

impl fmt::Display for ViewNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.epoch_number() {
            EpochNumber(0) => write!(f, "{}", self.number()),
            EpochNumber(epoch) => write!(f, "{epoch}.{}", self.number()),
        }
    }
}

impl From<Epoch> for ViewNumber {
    fn from(epoch: Epoch) -> ViewNumber {
        ViewNumber(epoch.0)
    }
}

/// Returns the view in which an entry got its op-number.
pub(super) fn view_of(entry: &Entry) -> ViewNumber {
    entry.epoch.into()
}

/// The log in memory.
pub(super) type Log = EpochLog<ViewNumber>;

/// Durable state other than the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct Views {
    /// The view-number. The replica does nothing for lower views any more.
    pub view: ViewNumber,
    /// Last view in which the replica's status was normal (v′ in a DoViewChange).
    pub last_normal: ViewNumber,
    /// True if the status is recovering: the replica lost entries and has not received them again yet.
    pub recovering: bool,
    /// True if the replica joined an existing cluster.
    pub joined: bool,
    /// True if a promise may be lost. The replica takes no part any more. The flag is stored, because later
    /// records of the views would otherwise pass for certain.
    pub uncertain: bool,
    /// Op-number up to which the log was known to be committed when the current configuration took effect. It
    /// is stored so that the configuration is still in effect after a crash.
    pub begun: OpNumber,
}

/// A record of Viewstamped Replication.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Replaces the views and flags.
    Views(Views),
    /// Starts an empty log after this position. Earlier entries do not belong to the log.
    Restart {
        /// Position before the first entry.
        op: OpNumber,
        /// View of the entry at `op`.
        view: ViewNumber,
    },
    /// Replaces the log from `first` on.
    Entries {
        /// Position of the first entry; at least 1.
        first: OpNumber,
        /// View of the entry before the first one. Recovery compares it with its log: if the log holds that
        /// entry in that view, the new entries follow it. Otherwise a snapshot has replaced the log, and the
        /// new entries follow the snapshot.
        after_view: ViewNumber,
        /// The entries; at least one.
        entries: Entries,
    },
}

crate::wire_format!(enum Record {
    1 => Views(views),
    2 => Entries { first, after_view, entries },
    3 => Restart { op, view },
}, check = Record::validate);

impl Record {
    fn validate(&self) -> Result<(), DecodeError> {
        match self {
            Record::Views(views) if views.last_normal > views.view => {
                Err(DecodeError::Invalid { what: "last normal view", value: views.last_normal.0 })
            }
            Record::Entries { first, entries, .. } => entries.validate_at(*first),
            Record::Views(_) | Record::Restart { .. } => Ok(()),
        }
    }
}

/// The three flags share one byte.
impl Wire for Views {
    fn encode(&self, out: &mut Vec<u8>) {
        self.view.encode(out);
        self.last_normal.encode(out);
        out.push(u8::from(self.recovering) | u8::from(self.joined) << 1 | u8::from(self.uncertain) << 2);
        self.begun.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let view = ViewNumber::decode(input)?;
        let last_normal = ViewNumber::decode(input)?;
        let flags = input.byte("flags")?;
        if flags > 7 {
            return Err(DecodeError::Invalid { what: "flags", value: u64::from(flags) });
        }
        let [recovering, joined, uncertain] = [1, 2, 4].map(|flag| flags & flag > 0);
        Ok(Views { view, last_normal, recovering, joined, uncertain, begun: Index::decode(input)? })
    }
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Views(_) => "Views",
            Record::Restart { .. } => "Restart",
            Record::Entries { .. } => "Entries",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Views(Views { view, last_normal, recovering, joined, uncertain, begun }) => {
                let recovering = if *recovering { ", recovering" } else { "" };
                let joined = if *joined { ", joined" } else { "" };
                let uncertain = if *uncertain { ", perhaps more" } else { "" };
                let begun =
                    if *begun > Index::ZERO { format!(", members known at {begun}") } else { String::new() };
                format!("view {view}, last normal {last_normal}{uncertain}{recovering}{joined}{begun}")
            }
            Record::Restart { op, view } => format!("the log begins after {op}@{view}"),
            Record::Entries { first, entries, .. } => {
                let last = Index(first.0 + (entries.len() as u64).saturating_sub(1));
                let view = entries.last().map_or(ViewNumber(0), view_of);
                if *first == last {
                    format!("entry {first} of view {view}")
                } else {
                    format!("entries {first} to {last}, the last of view {view}")
                }
            }
        }
    }
}

//! Durable records of a server, and their encoding.
//!
//! ```text
//!   1 │ term │ vote, or 0                    hard state
//!   3 │ term │ vote │ flags                  the same, with 1 joined, 2 repairing, 4 uncertain
//!   5 │ first │ previous term │ entries      replaces the log from `first` on
//!   2 │ first │ entries                      the same, without a previous term
//!   4 │ index │ term                         snapshot: the log is empty after it
//! ```

use crate::contract::Describe;
use crate::epoch_log::EpochLog;
use crate::log::{Entries, Entry, Epoch, Index};
use crate::types::NodeId;
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// A term: a period with at most one leader (section 3.3). Term 0 is before the first election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

crate::wire_format!(struct Term(_));

impl Term {
    /// Returns the next term.
    pub const fn next(self) -> Term {
        Term(self.0 + 1)
    }

    /// Returns the term as an [`Epoch`].
    pub const fn epoch(self) -> Epoch {
        Epoch(self.0)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl From<Epoch> for Term {
    fn from(epoch: Epoch) -> Term {
        Term(epoch.0)
    }
}

/// Returns the term of the leader that first appended an entry.
pub(super) fn term_of(entry: &Entry) -> Term {
    entry.epoch.into()
}

/// The log in memory.
pub(super) type Log = EpochLog<Term>;

/// Durable state other than the log (figure 3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct HardState {
    /// Latest term that the server has seen.
    pub term: Term,
    /// Server that received this server's vote in the latest term.
    pub voted_for: Option<NodeId>,
    /// True if the server joined an existing cluster. It then ignores the initial members in its
    /// configuration, and votes only if its log contains it as a member.
    pub joined: bool,
    /// True while the log is being repaired after the disk lost entries. The server does not vote.
    pub repairing: bool,
    /// True if the disk may have lost a later vote or term. The server takes no part.
    pub uncertain: bool,
}

/// A Raft record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Replaces the hard state.
    HardState(HardState),
    /// Replaces the log from `first` on.
    Entries {
        /// Position of the first entry; at least 1.
        first: Index,
        /// Term of the entry before it. 0 if there is none, or if the record does not say.
        after_term: Term,
        /// The entries; at least one.
        entries: Entries,
    },
    /// Empties the log. The host's state covers everything up to `index`, and earlier records are obsolete.
    Snapshot {
        /// Last entry that the state covers.
        index: Index,
        /// Term of the entry at `index`.
        term: Term,
    },
}

impl Wire for Record {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::HardState(hard) => {
                // Usually no flag is set, and the flags need no byte.
                let flags =
                    u8::from(hard.joined) | u8::from(hard.repairing) << 1 | u8::from(hard.uncertain) << 2;
                out.push(if flags == 0 { 1 } else { 3 });
                put_varint(out, hard.term.0);
                // Member ids are never zero.
                put_varint(out, hard.voted_for.map_or(0, |id| id.0));
                if flags != 0 {
                    out.push(flags);
                }
            }
            Record::Entries { first, after_term, entries } => {
                out.push(if after_term.0 == 0 { 2 } else { 5 });
                put_varint(out, first.0);
                if after_term.0 > 0 {
                    put_varint(out, after_term.0);
                }
                entries.encode(out);
            }
            Record::Snapshot { index, term } => {
                out.push(4);
                put_varint(out, index.0);
                put_varint(out, term.0);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("record kind")? {
            kind @ (1 | 3) => {
                let term = Term(input.varint("term")?);
                let voted_for = match input.varint("vote")? {
                    0 => None,
                    id => Some(NodeId(id)),
                };
                let flags = if kind == 1 { 0 } else { input.byte("flags")? };
                if kind == 3 && !(1..=7).contains(&flags) {
                    return Err(DecodeError::Invalid { what: "flags", value: u64::from(flags) });
                }
                let joined = flags & 1 != 0;
                let repairing = flags & 2 != 0;
                let uncertain = flags & 4 != 0;
                Ok(Record::HardState(HardState { term, voted_for, joined, repairing, uncertain }))
            }
            kind @ (2 | 5) => {
                let first = Index(input.varint("first index")?);
                let after_term = Term(if kind == 2 { 0 } else { input.varint("previous term")? });
                if kind == 5 && after_term.0 == 0 {
                    return Err(DecodeError::Invalid { what: "previous term", value: 0 });
                }
                let entries = Entries::decode(input)?;
                entries.validate_at(first)?;
                Ok(Record::Entries { first, after_term, entries })
            }
            4 => Ok(Record::Snapshot {
                index: Index(input.varint("index")?),
                term: Term(input.varint("term")?),
            }),
            kind => Err(DecodeError::Invalid { what: "record kind", value: u64::from(kind) }),
        }
    }
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::HardState(_) => "HardState",
            Record::Entries { .. } => "Entries",
            Record::Snapshot { .. } => "Snapshot",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::HardState(hard) => {
                let vote = hard.voted_for.map_or("no vote".to_string(), |id| format!("voted for {id}"));
                let joined = if hard.joined { ", joined" } else { "" };
                let repairing = if hard.repairing { ", under repair" } else { "" };
                let uncertain = if hard.uncertain { ", uncertain" } else { "" };
                format!("term {}, {vote}{joined}{repairing}{uncertain}", hard.term)
            }
            Record::Snapshot { index, term } => format!("nothing after {index}@{term}"),
            Record::Entries { first, entries, .. } => {
                let last = Index(first.0 + (entries.len() as u64).saturating_sub(1));
                let term = entries.last().map_or(Term(0), term_of);
                if *first == last {
                    format!("entry {first} of term {term}")
                } else {
                    format!("entries {first} to {last}, the last of term {term}")
                }
            }
        }
    }
}

//! Values, the durable records of an acceptor, and their encoding.
//!
//! ```text
//!   1 │ ballot                               promised
//!   3 │ ballot │ flags                       the same, with 1 joined, 2 repairing, 4 uncertain
//!   2 │ first slot │ chosen slot │ values    accepted: replaces the log from the first slot on
//!   4 │ slot                                 restarted: the slots in earlier records are void
//!   5 │ slot                                 a snapshot covers the slots up to there
//! ```

use crate::ballot::Ballot;
use crate::contract::Describe;
use crate::log::{Entries, Entry, Index, Payload};
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// A value that can be chosen at a slot.
///
/// Its epoch is its *origin*: the ballot under which it was first proposed for its slot. That stays the same
/// when a later proposer proposes the value again, so that all members report the same epoch.
pub type Value = Entry;

/// Values of consecutive slots.
pub type Values = Entries;

/// A value that an acceptor has accepted, with its ballot. (The term is from van Renesse and Altinbuken. The
/// slot follows from the position.)
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pvalue {
    /// Highest ballot under which the acceptor accepted it.
    pub ballot: Ballot,
    /// The value.
    pub value: Value,
}

/// Promise of an acceptor, and flags about its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct HardState {
    /// Promised ballot. Lower ones are refused.
    pub ballot: Ballot,
    /// True if the disk was created for a joining member. It then knows only the configurations in its log.
    /// With the id of a founder it promises nothing, because that founder may have made promises that this
    /// disk does not contain.
    pub joined: bool,
    /// True if accepted values are lost. The acceptor promises nothing before it has received them again.
    pub repairing: bool,
    /// True if a promise may be lost. The acceptor takes no part any more.
    pub uncertain: bool,
}

/// Durable record of an acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Replaces the promise.
    Promised(HardState),
    /// Replaces the log from `first` on.
    Accepted {
        /// Slot of the first value; at least 1.
        first: Index,
        /// Ballot under which `values` are accepted.
        ballot: Ballot,
        /// The values; at least one.
        values: Values,
        /// Values at the slots after them, which were accepted under other ballots. They are repeated,
        /// because an acceptor never drops a value that it has accepted.
        kept: Vec<Pvalue>,
        /// Last slot known to be chosen with the value in this log; at most the last of `values`.
        chosen: Index,
    },
    /// Voids all earlier records of slots, because some of them were lost. The host's state covers the slots
    /// up to `after`; later ones are received again.
    Restarted {
        /// Slot before the first one in the log.
        after: Index,
    },
    /// Marks that a snapshot has replaced the slots up to `upto`. Their values in earlier records may not be
    /// the chosen ones, so the log is incomplete without a state that covers them. Later slots stay.
    Snapshot {
        /// Last slot that the host's state covers.
        upto: Index,
    },
}

impl Wire for Record {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Promised(HardState { ballot, joined, repairing, uncertain }) => {
                let marks = u8::from(*joined) | u8::from(*repairing) << 1 | u8::from(*uncertain) << 2;
                out.push(if marks == 0 { 1 } else { 3 });
                ballot.encode(out);
                if marks > 0 {
                    out.push(marks);
                }
            }
            Record::Restarted { after } => {
                out.push(4);
                put_varint(out, after.0);
            }
            Record::Snapshot { upto } => {
                out.push(5);
                put_varint(out, upto.0);
            }
            Record::Accepted { first, ballot, values, kept, chosen } => {
                out.push(2);
                put_varint(out, first.0);
                put_varint(out, chosen.0);
                put_varint(out, (values.len() + kept.len()) as u64);
                values.iter().for_each(|value| encode_pvalue(*ballot, value, out));
                kept.iter().for_each(|pvalue| pvalue.encode(out));
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("record kind")? {
            1 => Ok(Record::Promised(HardState { ballot: Ballot::decode(input)?, ..HardState::default() })),
            3 => {
                let ballot = Ballot::decode(input)?;
                let marks = input.byte("marks")?;
                if !(1..8).contains(&marks) {
                    return Err(DecodeError::Invalid { what: "marks", value: u64::from(marks) });
                }
                let [joined, repairing, uncertain] = [1, 2, 4].map(|mark| marks & mark > 0);
                Ok(Record::Promised(HardState { ballot, joined, repairing, uncertain }))
            }
            4 => Ok(Record::Restarted { after: Index(input.varint("last slot")?) }),
            5 => Ok(Record::Snapshot { upto: Index(input.varint("last slot")?) }),
            2 => {
                let first = Index(input.varint("first slot")?);
                let chosen = Index(input.varint("chosen")?);
                let mut pvalues = Vec::<Pvalue>::decode(input)?;
                if first == Index::ZERO || first.0.checked_add(pvalues.len() as u64).is_none() {
                    return Err(DecodeError::Invalid { what: "first slot", value: first.0 });
                }
                let Some(ballot) = pvalues.first().map(|pvalue| pvalue.ballot) else {
                    return Err(DecodeError::Invalid { what: "number of values", value: 0 });
                };
                let count = pvalues.iter().take_while(|pvalue| pvalue.ballot == ballot).count();
                if chosen.0 >= first.0 + count as u64 {
                    return Err(DecodeError::Invalid { what: "chosen", value: chosen.0 });
                }
                let kept = pvalues.split_off(count);
                Ok(Record::Accepted { first, ballot, values: values_of(pvalues), kept, chosen })
            }
            kind => Err(DecodeError::Invalid { what: "record kind", value: u64::from(kind) }),
        }
    }
}

/// Drops the ballots of accepted values.
pub(super) fn values_of(pvalues: Vec<Pvalue>) -> Values {
    pvalues.into_iter().map(|pvalue| pvalue.value).collect()
}

impl Wire for Pvalue {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_pvalue(self.ballot, &self.value, out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Pvalue { ballot: Ballot::decode(input)?, value: decode_value(input)? })
    }
}

fn encode_pvalue(ballot: Ballot, value: &Value, out: &mut Vec<u8>) {
    ballot.encode(out);
    encode_value(value, out);
}

pub(super) fn encode_value(value: &Value, out: &mut Vec<u8>) {
    Ballot::from(value.epoch).encode(out);
    value.payload.encode(out);
}

pub(super) fn decode_value(input: &mut Reader) -> Result<Value, DecodeError> {
    Ok(Value { epoch: Ballot::decode(input)?.epoch(), payload: Payload::decode(input)? })
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Promised(_) => "Promised",
            Record::Accepted { .. } => "Accepted",
            Record::Restarted { .. } => "Restarted",
            Record::Snapshot { .. } => "Snapshot",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Promised(hard) => {
                let joined = if hard.joined { ", joined" } else { "" };
                let repairing = if hard.repairing { ", values are lost" } else { "" };
                let uncertain = if hard.uncertain { ", perhaps more" } else { "" };
                format!("ballot {}{joined}{repairing}{uncertain}", hard.ballot)
            }
            Record::Restarted { after } => format!("nothing after {after}"),
            Record::Snapshot { upto } => format!("covers up to {upto}"),
            Record::Accepted { first, ballot, values, kept, chosen } => {
                let last = Index(first.0 + (values.len() + kept.len()) as u64).previous();
                format!("slots {first} to {last} from ballot {ballot}, chosen {chosen}")
            }
        }
    }
}

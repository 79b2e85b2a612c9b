//! Messages between members, named as in the Paxos papers, and their encoding.

use super::record::{Pvalue, Values, decode_pvalues, decode_value, encode_pvalues, encode_value};
use crate::ballot::Ballot;
use crate::contract::Describe;
use crate::log::Index;
use crate::wire::{DecodeError, Reader, Wire, put_list, put_varint};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// A message of Multi-Paxos.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Asks whether the receiver would promise a ballot. The acceptor's state does not change.
    Probe {
        /// Ballot that the sender would prepare.
        ballot: Ballot,
        /// The sender's α. An acceptor with another α does not answer.
        alpha: u64,
    },
    /// Answer to [`Message::Probe`]: the acceptor would promise the ballot.
    Willing {
        /// Ballot of the request.
        ballot: Ballot,
    },
    /// Phase 1a, for all slots that are not chosen, at once. Repeated with the same ballot, it requests
    /// further accepted values.
    Prepare {
        /// The proposer's new ballot.
        ballot: Ballot,
        /// First slot whose accepted values the proposer needs.
        from: Index,
        /// True if the current leader asked the proposer to take over.
        transfer: bool,
        /// The proposer's α. An acceptor with another α does not answer.
        alpha: u64,
    },
    /// Phase 1b.
    Promise(Promise),
    /// Phase 2a for consecutive slots, the latest chosen slot, or a heartbeat.
    Accept(Accept),
    /// Phase 2b. To itself: the accepted values are durable.
    Accepted(Accepted),
    /// Answer to a ballot that is too low.
    Preempted {
        /// Ballot that the acceptor has promised.
        promised: Ballot,
    },
    /// Message of a leader whose log no longer has the values that the receiver needs. Its state covers them.
    Compacted {
        /// The leader's ballot.
        ballot: Ballot,
        /// Slot before the first one in the leader's log.
        base: Index,
    },
    /// Asks the receiver to prepare a ballot and lead, for a leadership transfer.
    TakeOver {
        /// The leader's ballot.
        ballot: Ballot,
    },
    /// Requests the read index for a follower's reads.
    ReadIndex {
        /// Number of the follower's batch of reads. It begins at a random number in every incarnation, so
        /// that an answer for an earlier incarnation does not match.
        batch: u64,
    },
    /// Answer to [`Message::ReadIndex`].
    ReadIndexReply {
        /// Number of the batch.
        batch: u64,
        /// The read index; `None` if the sender does not lead.
        index: Option<Index>,
    },
    /// Asks the leader for the last slot with a value, from a member that lost accepted values.
    RequestLogEnd {
        /// Number of this incarnation's request, so that an answer to an earlier incarnation is ignored.
        nonce: u64,
    },
    /// The leader's answer to [`Message::RequestLogEnd`].
    LogEnd {
        /// Number of the request.
        nonce: u64,
        /// The leader's ballot.
        ballot: Ballot,
        /// Last slot for which the leader had a value.
        last: Index,
    },
}

/// Phase 1b: promises to ignore lower ballots, and reports the values accepted under them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The promised ballot.
    pub ballot: Ballot,
    /// First slot of the request.
    pub first: Index,
    /// Values accepted from `first` on, without gaps, as many as fit into one message.
    pub pvalues: Vec<Pvalue>,
    /// Last slot with an accepted value.
    pub last: Index,
    /// Last slot known to be chosen with the acceptor's value. All earlier ones are chosen as well.
    pub chosen: Index,
    /// Slot before the first one in the acceptor's log. Only its state covers earlier slots.
    pub base: Index,
}

/// Phase 2a: asks the receiver to accept values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Accept {
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// Slot of the first value.
    pub first: Index,
    /// Last slot that the proposer knows to be chosen.
    pub chosen: Index,
    /// Latest round in which the proposer confirms its ballot for reads. The answer returns it.
    pub read_round: u64,
    /// True if an acceptor without gaps before `first` must answer. False if the message only announces the
    /// chosen slot.
    pub reply: bool,
    /// Values of consecutive slots from `first` on; empty in a heartbeat.
    pub values: Values,
}

/// Phase 2b: the slots that the acceptor has stored durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Accepted {
    /// The promised ballot.
    pub ballot: Ballot,
    /// Last slot up to which all were accepted under this ballot, or are known to be chosen.
    pub upto: Index,
    /// Round of the request.
    pub read_round: u64,
    /// True if there was a gap before the message's first slot, so that the acceptor accepted none of its
    /// values.
    pub gap: bool,
    /// True if the acceptor has never accepted a value after `upto`, under any ballot. This is equivalent to
    /// a complete promise.
    pub clear: bool,
}

impl Wire for Message {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Message::Probe { ballot, alpha } => {
                put_ballot(1, *ballot, out);
                put_varint(out, *alpha);
            }
            Message::Willing { ballot } => put_ballot(2, *ballot, out),
            Message::Prepare { ballot, from, transfer, alpha } => {
                put_ballot(3, *ballot, out);
                put_varint(out, from.0);
                out.push(u8::from(*transfer));
                put_varint(out, *alpha);
            }
            Message::Promise(promise) => {
                put_ballot(4, promise.ballot, out);
                for slot in [promise.first, promise.last, promise.chosen, promise.base] {
                    put_varint(out, slot.0);
                }
                encode_pvalues(&promise.pvalues, out);
            }
            Message::Accept(accept) => {
                put_ballot(5, accept.ballot, out);
                for number in [accept.first.0, accept.chosen.0, accept.read_round] {
                    put_varint(out, number);
                }
                out.push(u8::from(accept.reply));
                put_list(out, &accept.values, encode_value);
            }
            Message::Accepted(accepted) => {
                put_ballot(6, accepted.ballot, out);
                put_varint(out, accepted.upto.0);
                put_varint(out, accepted.read_round);
                out.push(u8::from(accepted.gap));
                out.push(u8::from(accepted.clear));
            }
            Message::Preempted { promised } => put_ballot(7, *promised, out),
            Message::Compacted { ballot, base } => {
                put_ballot(8, *ballot, out);
                put_varint(out, base.0);
            }
            Message::TakeOver { ballot } => put_ballot(9, *ballot, out),
            Message::ReadIndex { batch } => {
                out.push(10);
                put_varint(out, *batch);
            }
            Message::ReadIndexReply { batch, index } => {
                out.push(11);
                put_varint(out, *batch);
                out.push(u8::from(index.is_some()));
                if let Some(index) = index {
                    put_varint(out, index.0);
                }
            }
            Message::RequestLogEnd { nonce } => {
                out.push(12);
                put_varint(out, *nonce);
            }
            Message::LogEnd { nonce, ballot, last } => {
                put_ballot(13, *ballot, out);
                put_varint(out, *nonce);
                put_varint(out, last.0);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.byte("message kind")? {
            1 => Message::Probe { ballot: Ballot::decode(input)?, alpha: input.varint("alpha")? },
            2 => Message::Willing { ballot: Ballot::decode(input)? },
            3 => Message::Prepare {
                ballot: Ballot::decode(input)?,
                from: slot(input)?,
                transfer: input.flag("transfer")?,
                alpha: input.varint("alpha")?,
            },
            4 => {
                let ballot = Ballot::decode(input)?;
                let [first, last, chosen, base] = [slot(input)?, slot(input)?, slot(input)?, slot(input)?];
                let pvalues = decode_pvalues(input)?;
                Message::Promise(Promise { ballot, first, pvalues, last, chosen, base })
            }
            5 => Message::Accept(Accept {
                ballot: Ballot::decode(input)?,
                first: slot(input)?,
                chosen: slot(input)?,
                read_round: input.varint("read round")?,
                reply: input.flag("reply")?,
                values: Values::decode_with(input, "values", decode_value)?,
            }),
            6 => Message::Accepted(Accepted {
                ballot: Ballot::decode(input)?,
                upto: slot(input)?,
                read_round: input.varint("read round")?,
                gap: input.flag("gap")?,
                clear: input.flag("clear")?,
            }),
            7 => Message::Preempted { promised: Ballot::decode(input)? },
            8 => Message::Compacted { ballot: Ballot::decode(input)?, base: slot(input)? },
            9 => Message::TakeOver { ballot: Ballot::decode(input)? },
            10 => Message::ReadIndex { batch: input.varint("batch")? },
            11 => Message::ReadIndexReply {
                batch: input.varint("batch")?,
                index: if input.flag("read index present")? { Some(slot(input)?) } else { None },
            },
            12 => Message::RequestLogEnd { nonce: input.varint("nonce")? },
            13 => Message::LogEnd {
                ballot: Ballot::decode(input)?,
                nonce: input.varint("nonce")?,
                last: slot(input)?,
            },
            kind => return Err(DecodeError::Invalid { what: "message kind", value: u64::from(kind) }),
        })
    }
}

fn put_ballot(kind: u8, ballot: Ballot, out: &mut Vec<u8>) {
    out.push(kind);
    ballot.encode(out);
}

/// Maximum slot number. Larger values are rejected, so that arithmetic on slots cannot overflow.
const SLOT_MAX: u64 = u64::MAX >> 2;

fn slot(input: &mut Reader) -> Result<Index, DecodeError> {
    match input.varint("slot")? {
        slot if slot <= SLOT_MAX => Ok(Index(slot)),
        value => Err(DecodeError::Invalid { what: "slot", value }),
    }
}

impl Message {
    /// True if the message's ballots and slots are within their limits and consistent.
    pub(super) fn is_plausible(&self) -> bool {
        let fits = |slot: Index| slot.0 <= SLOT_MAX;
        match self {
            Message::Probe { ballot, .. } | Message::Willing { ballot } | Message::TakeOver { ballot } => {
                ballot.is_plausible()
            }
            Message::Prepare { ballot, from, .. } => {
                ballot.is_plausible() && fits(*from) && *from > Index::ZERO
            }
            Message::Promise(promise) => promise.is_plausible(),
            Message::Accept(accept) => {
                let end = accept.first.0.saturating_add(accept.values.len() as u64);
                accept.ballot.is_plausible()
                    && accept.first > Index::ZERO
                    && fits(Index(end))
                    && fits(accept.chosen)
                    && accept.values.outline().iter().all(|value| value.epoch <= accept.ballot.epoch())
            }
            Message::Accepted(accepted) => accepted.ballot.is_plausible() && fits(accepted.upto),
            Message::Preempted { promised } => promised.is_plausible(),
            Message::Compacted { ballot, base } => ballot.is_plausible() && fits(*base),
            Message::ReadIndex { .. } | Message::RequestLogEnd { .. } => true,
            Message::LogEnd { ballot, last, .. } => ballot.is_plausible() && fits(*last),
            Message::ReadIndexReply { index, .. } => index.is_none_or(fits),
        }
    }
}

impl Promise {
    fn is_plausible(&self) -> bool {
        let end = self.first.0.saturating_add(self.pvalues.len() as u64);
        self.ballot.is_plausible()
            && self.last.0 <= SLOT_MAX
            && self.first > Index::ZERO
            && (self.pvalues.is_empty() || end <= self.last.0 + 1)
            && self.base <= self.chosen
            && self.chosen <= self.last
            && self.pvalues.iter().all(|pvalue| {
                Ballot::from(pvalue.value.epoch) <= pvalue.ballot && pvalue.ballot <= self.ballot
            })
    }
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Probe { .. } => "Probe",
            Message::Willing { .. } => "Willing",
            Message::Prepare { .. } => "Prepare",
            Message::Promise(_) => "Promise",
            Message::Accept(_) => "Accept",
            Message::Accepted(_) => "Accepted",
            Message::Preempted { .. } => "Preempted",
            Message::Compacted { .. } => "Compacted",
            Message::TakeOver { .. } => "TakeOver",
            Message::ReadIndex { .. } => "ReadIndex",
            Message::ReadIndexReply { .. } => "ReadIndexReply",
            Message::RequestLogEnd { .. } => "RequestLogEnd",
            Message::LogEnd { .. } => "LogEnd",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Probe { ballot, .. } | Message::Willing { ballot } | Message::TakeOver { ballot } => {
                format!("ballot {ballot}")
            }
            Message::Prepare { ballot, from, transfer, .. } => {
                let why = if *transfer { ", asked by the leader" } else { "" };
                format!("ballot {ballot}, from {from}{why}")
            }
            Message::Promise(promise) => format!(
                "ballot {}, {} from {} on, last {}, chosen {}",
                promise.ballot,
                count(promise.pvalues.len()),
                promise.first,
                promise.last,
                promise.chosen
            ),
            Message::Accept(accept) => format!(
                "ballot {}, {} from {} on, chosen {}, read round {}",
                accept.ballot,
                count(accept.values.len()),
                accept.first,
                accept.chosen,
                accept.read_round
            ),
            Message::Accepted(accepted) => {
                let gap = if accepted.gap { ", there was a gap" } else { "" };
                let more = if accepted.clear { "" } else { ", more under others" };
                format!("ballot {}, up to {}{gap}{more}", accepted.ballot, accepted.upto)
            }
            Message::Preempted { promised } => format!("promised {promised}"),
            Message::Compacted { ballot, base } => format!("ballot {ballot}, the log begins after {base}"),
            Message::RequestLogEnd { nonce } => format!("number {}", nonce & 0xFFFF),
            Message::LogEnd { nonce, ballot, last } => {
                format!("number {}, ballot {ballot}, up to {last}", nonce & 0xFFFF)
            }
            Message::ReadIndex { batch } => format!("batch {}", batch & 0xFFFF),
            Message::ReadIndexReply { batch, index: Some(index) } => {
                format!("batch {}, index {index}", batch & 0xFFFF)
            }
            Message::ReadIndexReply { batch, index: None } => format!("batch {}, refused", batch & 0xFFFF),
        }
    }
}

fn count(values: usize) -> String {
    match values {
        0 => "no values".to_string(),
        1 => "1 value".to_string(),
        n => format!("{n} values"),
    }
}

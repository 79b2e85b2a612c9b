//! Messages between members, named as in the Paxos papers, and their encoding.

use super::record::{Pvalue, Values, decode_value, encode_value};
use crate::ballot::Ballot;
use crate::contract::Describe;
use crate::log::Index;
use crate::wire::{DecodeError, Reader, Wire, put_list};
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

crate::wire_format!(enum Message {
    1 => Probe { ballot, alpha },
    2 => Willing { ballot },
    3 => Prepare { ballot, from, transfer, alpha },
    4 => Promise(promise),
    5 => Accept(accept),
    6 => Accepted(accepted),
    7 => Preempted { promised },
    8 => Compacted { ballot, base },
    9 => TakeOver { ballot },
    10 => ReadIndex { batch },
    11 => ReadIndexReply { batch, index },
    12 => RequestLogEnd { nonce },
    13 => LogEnd { ballot, nonce, last },
});
crate::wire_format!(struct Promise { ballot, first, last, chosen, base, pvalues });
crate::wire_format!(struct Accepted { ballot, upto, read_round, gap, clear });

/// Values have their own encoding, in which the epoch is a ballot.
impl Wire for Accept {
    fn encode(&self, out: &mut Vec<u8>) {
        self.ballot.encode(out);
        self.first.encode(out);
        self.chosen.encode(out);
        self.read_round.encode(out);
        self.reply.encode(out);
        put_list(out, &self.values, encode_value);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Accept {
            ballot: Ballot::decode(input)?,
            first: Index::decode(input)?,
            chosen: Index::decode(input)?,
            read_round: input.varint("read round")?,
            reply: input.flag("reply")?,
            values: Values::decode_with(input, "values", decode_value)?,
        })
    }
}

/// Maximum slot number. Messages with larger ones are ignored, so that arithmetic on slots cannot overflow.
const SLOT_MAX: u64 = u64::MAX >> 2;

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
            && (1..=SLOT_MAX).contains(&self.first.0)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    #[test]
    fn a_promise_without_values_must_begin_at_a_possible_slot() {
        let promise = |first| Promise {
            ballot: Ballot { round: 1, id: NodeId(1) },
            first: Index(first),
            pvalues: Vec::new(),
            last: Index::ZERO,
            chosen: Index::ZERO,
            base: Index::ZERO,
        };
        assert!(promise(1).is_plausible() && promise(SLOT_MAX).is_plausible());
        assert!(!promise(0).is_plausible() && !promise(SLOT_MAX + 1).is_plausible());
    }
}

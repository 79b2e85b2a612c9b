//! Messages between servers, named as in the dissertation, and their encoding.

use super::record::Term;
use crate::contract::Describe;
use crate::log::{Entries, Index};
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// A Raft message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Asks whether the receiver would grant a vote (section 9.6). The voter's state does not change.
    RequestPreVote(RequestVote),
    /// Answer to [`Message::RequestPreVote`].
    PreVote {
        /// The requested term if granted; otherwise the voter's own term, so that the candidate can adopt it.
        term: Term,
        /// True if the voter would grant the vote.
        granted: bool,
    },
    /// Requests a vote (section 3.4).
    RequestVote(RequestVote),
    /// Answer to [`Message::RequestVote`].
    Vote {
        /// The voter's term.
        term: Term,
        /// True if the vote is granted.
        granted: bool,
    },
    /// Entries, a commit index, or a heartbeat (section 3.5).
    AppendEntries(AppendEntries),
    /// Answer to [`Message::AppendEntries`].
    AppendEntriesReply(AppendEntriesReply),
    /// Requests the read index for a follower's reads (section 6.4).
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
    /// To itself: the log entries up to `index` are durable.
    Stored {
        /// Number of truncations of the log in this incarnation when the entries were appended.
        truncations: u64,
        /// Last durable entry.
        index: Index,
    },
    /// Offers a snapshot, because the leader's log no longer has the entries that the receiver needs. The
    /// hosts transfer the snapshot itself (chapter 5). The answer is an [`AppendEntriesReply`].
    InstallSnapshot(InstallSnapshot),
    /// Asks the receiver to campaign at once, for a leadership transfer (section 3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// Asks the leader for the end of its log, from a server whose disk lost entries.
    RequestLogEnd {
        /// Number of this incarnation's request, so that an answer to an earlier incarnation is ignored.
        nonce: u64,
    },
    /// Answer to [`Message::RequestLogEnd`].
    LogEnd {
        /// Number of the request.
        nonce: u64,
        /// The leader's term.
        term: Term,
        /// Last entry in the leader's log.
        last: Index,
    },
    /// Answer to [`Message::RequestPreVote`] from a voter that refuses only because its own log is ahead. Not
    /// part of the dissertation; see `fetch`.
    LogAhead {
        /// The voter's term.
        term: Term,
        /// Last entry in the voter's log.
        last_index: Index,
        /// Term of the last entry in the voter's log.
        last_term: Term,
    },
    /// Answer to [`Message::LogAhead`].
    FetchLog(FetchLog),
    /// Answer to [`Message::FetchLog`]. It is rare, and in a box so that other messages are smaller.
    FetchedLog(Box<FetchedLog>),
}

/// Request of a pre-candidate for the entries after a position in the voter's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FetchLog {
    /// A position that the voter's log may also hold.
    pub index: Index,
    /// Term of the entry at `index`.
    pub term: Term,
}

/// A part of a voter's log. Unlike a leader's entries, these are not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FetchedLog {
    /// The voter's term.
    pub term: Term,
    /// Position before the entries. It is the requested one, an earlier one at which the logs may agree, or
    /// `base`.
    pub prev_index: Index,
    /// Term of the entry at `prev_index`.
    pub prev_term: Term,
    /// Position before the first entry in the voter's log. Its host has a snapshot up to there.
    pub base: Index,
    /// Last entry in the voter's log.
    pub last_index: Index,
    /// Term of the entry at `last_index`.
    pub last_term: Term,
    /// The voter's commit index.
    pub commit: Index,
    /// As many entries as fit into one message.
    pub entries: Entries,
}

/// Arguments of RequestVote and RequestPreVote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestVote {
    /// Term of the campaign.
    pub term: Term,
    /// Last entry in the candidate's log.
    pub last_index: Index,
    /// Term of the entry at `last_index`.
    pub last_term: Term,
    /// True if the current leader asked the candidate to campaign. Voters then do not stick to that
    /// leader (section 4.2.3).
    pub transfer: bool,
}

/// A leader's offer of a snapshot. It also serves as a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct InstallSnapshot {
    /// The leader's term.
    pub term: Term,
    /// Minimum index that the snapshot covers.
    pub index: Index,
    /// Term of the entry at `index`.
    pub index_term: Term,
    /// Latest round in which the leader confirms its leadership for reads. The answer returns it.
    pub round: u64,
}

/// Arguments of AppendEntries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendEntries {
    /// The leader's term.
    pub term: Term,
    /// Position before the entries.
    pub prev_index: Index,
    /// Term of the entry at `prev_index`.
    pub prev_term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// Latest round in which the leader confirms its leadership for reads. The answer returns it.
    pub round: u64,
    /// True if a follower whose log matches must answer. False if the message only carries a commit index.
    pub reply: bool,
    /// Entries directly after `prev_index`; empty in a heartbeat.
    pub entries: Entries,
}

/// Results of AppendEntries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AppendEntriesReply {
    /// The follower's term.
    pub term: Term,
    /// Round of the request.
    pub round: u64,
    /// Result of the consistency check.
    pub outcome: Outcome,
}

/// Result of the follower's consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The follower has durably stored the leader's log up to `index`.
    Matched {
        /// Last entry of the message, or its `prev_index`.
        index: Index,
    },
    /// The follower's log has no entry with term `prev_term` at `prev_index`.
    Rejected {
        /// Position in the request.
        prev_index: Index,
        /// The follower's last earlier entry whose term is at most `prev_term`. The logs cannot match after
        /// it. (The optimisation at the end of section 3.5.)
        hint_index: Index,
        /// Term of the entry at `hint_index`.
        hint_term: Term,
    },
    /// The request is from an older term than the follower's.
    Stale,
    /// The follower has heard the leader, but acknowledges nothing: it is fetching a snapshot, or its disk is
    /// busy.
    Fetching,
}

impl Wire for Message {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Message::RequestPreVote(request) => request.encode(1, out),
            Message::PreVote { term, granted } => put_vote(2, *term, *granted, out),
            Message::RequestVote(request) => request.encode(3, out),
            Message::Vote { term, granted } => put_vote(4, *term, *granted, out),
            Message::AppendEntries(append) => {
                out.push(5);
                for number in
                    [append.term.0, append.prev_index.0, append.prev_term.0, append.commit.0, append.round]
                {
                    put_varint(out, number);
                }
                out.push(u8::from(append.reply));
                append.entries.encode(out);
            }
            Message::AppendEntriesReply(reply) => reply.encode(out),
            Message::ReadIndex { batch } => {
                out.push(7);
                put_varint(out, *batch);
            }
            Message::ReadIndexReply { batch, index } => {
                out.push(8);
                put_varint(out, *batch);
                out.push(u8::from(index.is_some()));
                if let Some(index) = index {
                    put_varint(out, index.0);
                }
            }
            Message::Stored { truncations, index } => {
                out.push(9);
                put_varint(out, *truncations);
                put_varint(out, index.0);
            }
            Message::InstallSnapshot(offer) => {
                out.push(10);
                for number in [offer.term.0, offer.index.0, offer.index_term.0, offer.round] {
                    put_varint(out, number);
                }
            }
            Message::TimeoutNow { term } => {
                out.push(11);
                put_varint(out, term.0);
            }
            Message::RequestLogEnd { nonce } => {
                out.push(12);
                put_varint(out, *nonce);
            }
            Message::LogEnd { nonce, term, last } => {
                out.push(13);
                for number in [*nonce, term.0, last.0] {
                    put_varint(out, number);
                }
            }
            Message::LogAhead { term, last_index, last_term } => {
                out.push(14);
                for number in [term.0, last_index.0, last_term.0] {
                    put_varint(out, number);
                }
            }
            Message::FetchLog(fetch) => {
                out.push(15);
                put_varint(out, fetch.index.0);
                put_varint(out, fetch.term.0);
            }
            Message::FetchedLog(fetched) => {
                out.push(16);
                let FetchedLog { term, prev_index, prev_term, base, last_index, last_term, commit, entries } =
                    &**fetched;
                for number in [term.0, prev_index.0, prev_term.0, base.0, last_index.0, last_term.0, commit.0]
                {
                    put_varint(out, number);
                }
                entries.encode(out);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.byte("message kind")? {
            1 => Message::RequestPreVote(RequestVote::decode(input)?),
            2 => Message::PreVote { term: term(input)?, granted: input.flag("granted")? },
            3 => Message::RequestVote(RequestVote::decode(input)?),
            4 => Message::Vote { term: term(input)?, granted: input.flag("granted")? },
            5 => Message::AppendEntries(AppendEntries {
                term: term(input)?,
                prev_index: index(input)?,
                prev_term: term(input)?,
                commit: index(input)?,
                round: input.varint("round")?,
                reply: input.flag("reply")?,
                entries: Entries::decode(input)?,
            }),
            6 => Message::AppendEntriesReply(AppendEntriesReply::decode(input)?),
            7 => Message::ReadIndex { batch: input.varint("batch")? },
            8 => Message::ReadIndexReply {
                batch: input.varint("batch")?,
                index: if input.flag("read index present")? { Some(index(input)?) } else { None },
            },
            9 => Message::Stored { truncations: input.varint("truncations")?, index: index(input)? },
            10 => Message::InstallSnapshot(InstallSnapshot {
                term: term(input)?,
                index: index(input)?,
                index_term: term(input)?,
                round: input.varint("round")?,
            }),
            11 => Message::TimeoutNow { term: term(input)? },
            12 => Message::RequestLogEnd { nonce: input.varint("nonce")? },
            13 => Message::LogEnd { nonce: input.varint("nonce")?, term: term(input)?, last: index(input)? },
            14 => {
                Message::LogAhead { term: term(input)?, last_index: index(input)?, last_term: term(input)? }
            }
            15 => Message::FetchLog(FetchLog { index: index(input)?, term: term(input)? }),
            16 => Message::FetchedLog(Box::new(FetchedLog {
                term: term(input)?,
                prev_index: index(input)?,
                prev_term: term(input)?,
                base: index(input)?,
                last_index: index(input)?,
                last_term: term(input)?,
                commit: index(input)?,
                entries: Entries::decode(input)?,
            })),
            kind => return Err(DecodeError::Invalid { what: "message kind", value: u64::from(kind) }),
        })
    }
}

impl RequestVote {
    fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        out.push(kind);
        for number in [self.term.0, self.last_index.0, self.last_term.0] {
            put_varint(out, number);
        }
        out.push(u8::from(self.transfer));
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(RequestVote {
            term: term(input)?,
            last_index: index(input)?,
            last_term: term(input)?,
            transfer: input.flag("transfer")?,
        })
    }
}

impl AppendEntriesReply {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(6);
        put_varint(out, self.term.0);
        put_varint(out, self.round);
        match self.outcome {
            Outcome::Matched { index } => {
                out.push(1);
                put_varint(out, index.0);
            }
            Outcome::Rejected { prev_index, hint_index, hint_term } => {
                out.push(2);
                for number in [prev_index.0, hint_index.0, hint_term.0] {
                    put_varint(out, number);
                }
            }
            Outcome::Stale => out.push(3),
            Outcome::Fetching => out.push(4),
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(AppendEntriesReply {
            term: term(input)?,
            round: input.varint("round")?,
            outcome: match input.byte("outcome")? {
                1 => Outcome::Matched { index: index(input)? },
                2 => Outcome::Rejected {
                    prev_index: index(input)?,
                    hint_index: index(input)?,
                    hint_term: term(input)?,
                },
                3 => Outcome::Stale,
                4 => Outcome::Fetching,
                other => return Err(DecodeError::Invalid { what: "outcome", value: u64::from(other) }),
            },
        })
    }
}

fn put_vote(kind: u8, term: Term, granted: bool, out: &mut Vec<u8>) {
    out.push(kind);
    put_varint(out, term.0);
    out.push(u8::from(granted));
}

fn term(input: &mut Reader) -> Result<Term, DecodeError> {
    input.varint("term").map(Term)
}

fn index(input: &mut Reader) -> Result<Index, DecodeError> {
    input.varint("index").map(Index)
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::RequestPreVote(_) => "RequestPreVote",
            Message::PreVote { .. } => "PreVote",
            Message::RequestVote(_) => "RequestVote",
            Message::Vote { .. } => "Vote",
            Message::AppendEntries(_) => "AppendEntries",
            Message::AppendEntriesReply(_) => "AppendEntriesReply",
            Message::ReadIndex { .. } => "ReadIndex",
            Message::ReadIndexReply { .. } => "ReadIndexReply",
            Message::Stored { .. } => "Stored",
            Message::InstallSnapshot(_) => "InstallSnapshot",
            Message::TimeoutNow { .. } => "TimeoutNow",
            Message::RequestLogEnd { .. } => "RequestLogEnd",
            Message::LogEnd { .. } => "LogEnd",
            Message::LogAhead { .. } => "LogAhead",
            Message::FetchLog(_) => "FetchLog",
            Message::FetchedLog(_) => "FetchedLog",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::RequestPreVote(request) | Message::RequestVote(request) => {
                let transfer = if request.transfer { ", asked to lead" } else { "" };
                let RequestVote { term, last_index, last_term, .. } = request;
                format!("term {term}, log ends {last_index}@{last_term}{transfer}")
            }
            Message::PreVote { term, granted } | Message::Vote { term, granted } => {
                format!("term {term}, {}", if *granted { "granted" } else { "refused" })
            }
            Message::AppendEntries(append) => append.detail(),
            Message::AppendEntriesReply(reply) => match reply.outcome {
                Outcome::Matched { index } => format!("term {}, matched up to {index}", reply.term),
                Outcome::Rejected { prev_index, hint_index, hint_term } => {
                    format!(
                        "term {}, rejected after {prev_index}, try after {hint_index}@{hint_term}",
                        reply.term
                    )
                }
                Outcome::Stale => format!("term {}, stale", reply.term),
                Outcome::Fetching => format!("term {}, fetching a snapshot", reply.term),
            },
            Message::ReadIndex { batch } => format!("batch {}", batch & 0xFFFF),
            Message::ReadIndexReply { batch, index: Some(index) } => {
                format!("batch {}, index {index}", batch & 0xFFFF)
            }
            Message::ReadIndexReply { batch, index: None } => format!("batch {}, refused", batch & 0xFFFF),
            Message::Stored { truncations, index } => format!("up to {index}, after {truncations} cuts"),
            Message::InstallSnapshot(InstallSnapshot { term, index, index_term, round }) => {
                format!("term {term}, up to {index}@{index_term}, round {round}")
            }
            Message::TimeoutNow { term } => format!("term {term}"),
            Message::RequestLogEnd { nonce } => format!("question {}", nonce & 0xFFFF),
            Message::LogEnd { nonce, term, last } => {
                format!("question {}, term {term}, log ends {last}", nonce & 0xFFFF)
            }
            Message::LogAhead { term, last_index, last_term } => {
                format!("term {term}, refused, log ends {last_index}@{last_term}")
            }
            Message::FetchLog(FetchLog { index, term }) => format!("after {index}@{term}"),
            Message::FetchedLog(fetched) => {
                let FetchedLog { term, prev_index, prev_term, entries, last_index, last_term, .. } =
                    &**fetched;
                let count = entries.len();
                format!(
                    "term {term}, after {prev_index}@{prev_term}, {count} entries, log ends {last_index}@{last_term}"
                )
            }
        }
    }
}

impl AppendEntries {
    fn detail(&self) -> String {
        let what = match self.entries.len() {
            0 => "no entries".to_string(),
            1 => "1 entry".to_string(),
            n => format!("{n} entries"),
        };
        format!(
            "term {}, after {}@{}, {what}, commit {}, round {}",
            self.term, self.prev_index, self.prev_term, self.commit, self.round
        )
    }
}

//! Messages between servers, named as in the dissertation, and their encoding.

use super::record::Term;
use crate::contract::Describe;
use crate::log::{Entries, Index};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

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

crate::wire_format!(enum Message {
    1 => RequestPreVote(request),
    2 => PreVote { term, granted },
    3 => RequestVote(request),
    4 => Vote { term, granted },
    5 => AppendEntries(append),
    6 => AppendEntriesReply(reply),
    7 => ReadIndex { batch },
    8 => ReadIndexReply { batch, index },
    9 => Stored { truncations, index },
    10 => InstallSnapshot(offer),
    11 => TimeoutNow { term },
    12 => RequestLogEnd { nonce },
    13 => LogEnd { nonce, term, last },
    14 => LogAhead { term, last_index, last_term },
    15 => FetchLog(fetch),
    16 => FetchedLog(fetched),
});
crate::wire_format!(struct RequestVote { term, last_index, last_term, transfer });
crate::wire_format!(struct AppendEntries { term, prev_index, prev_term, commit, round, reply, entries });
crate::wire_format!(struct AppendEntriesReply { term, round, outcome });
crate::wire_format!(enum Outcome {
    1 => Matched { index },
    2 => Rejected { prev_index, hint_index, hint_term },
    3 => Stale,
    4 => Fetching,
});
crate::wire_format!(struct InstallSnapshot { term, index, index_term, round });
crate::wire_format!(struct FetchLog { index, term });
crate::wire_format!(struct FetchedLog {
    term, prev_index, prev_term, base, last_index, last_term, commit, entries,
});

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

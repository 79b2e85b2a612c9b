//! Messages and durable records of three-phase commit.

use super::resource::Refusal;
use super::{Decision, TxnId};
use crate::ballot::Ballot;
use crate::contract::Describe;
use crate::types::NodeId;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// A message between sites.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Phase 1: asks for a vote.
    CanCommit {
        /// The transaction.
        txn: TxnId,
        /// All sites of the transaction.
        sites: Vec<NodeId>,
        /// The work.
        work: Bytes,
    },
    /// Yes vote: the site can commit, and waits.
    Yes {
        /// The transaction.
        txn: TxnId,
        /// Data that the work read.
        answer: Bytes,
    },
    /// No vote: the site has undone its work.
    No {
        /// The transaction.
        txn: TxnId,
        /// Reason.
        why: Refusal,
    },
    /// Phase 2: all have voted yes.
    PreCommit {
        /// The transaction.
        txn: TxnId,
        /// Ballot of the coordinator; zero for the first one.
        ballot: Ballot,
    },
    /// Answer to `PreCommit`.
    PreCommitted {
        /// The transaction.
        txn: TxnId,
        /// Ballot of the request.
        ballot: Ballot,
    },
    /// Phase 3: the decision.
    Decide {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
    },
    /// A backup coordinator asks for the site's state.
    StateAsk {
        /// The transaction.
        txn: TxnId,
        /// Ballot of the backup coordinator.
        ballot: Ballot,
    },
    /// Answer to `StateAsk`.
    State {
        /// The transaction.
        txn: TxnId,
        /// Ballot of the request.
        ballot: Ballot,
        /// The state.
        state: State,
        /// True if the site has not restarted since its vote.
        is_living: bool,
    },
}

crate::wire_format!(enum Message {
    1 => CanCommit { txn, sites, work },
    2 => Yes { txn, answer },
    3 => No { txn, why },
    4 => PreCommit { txn, ballot },
    5 => PreCommitted { txn, ballot },
    6 => Decide { txn, decision },
    7 => StateAsk { txn, ballot },
    8 => State { txn, ballot, state, is_living },
});

/// State of a transaction on a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// The site has voted yes.
    Waiting,
    /// The site knows that all have voted yes.
    PreCommitted,
    /// The site has committed.
    Committed,
    /// The site has aborted, or has never voted and never will.
    Aborted,
}

crate::wire_format!(enum State { 1 => Waiting, 2 => PreCommitted, 3 => Committed, 4 => Aborted });

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::CanCommit { .. } => "CanCommit",
            Message::Yes { .. } => "Yes",
            Message::No { .. } => "No",
            Message::PreCommit { .. } => "PreCommit",
            Message::PreCommitted { .. } => "PreCommitted",
            Message::Decide { decision: Decision::Commit, .. } => "Commit",
            Message::Decide { decision: Decision::Abort, .. } => "Abort",
            Message::StateAsk { .. } => "StateAsk",
            Message::State { .. } => "State",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::CanCommit { txn, sites, .. } => format!("{txn}, sites {sites:?}"),
            Message::No { txn, why } => format!("{txn}: {}", why.detail()),
            Message::Yes { txn, .. } | Message::Decide { txn, .. } => format!("{txn}"),
            Message::PreCommit { txn, ballot }
            | Message::PreCommitted { txn, ballot }
            | Message::StateAsk { txn, ballot } => format!("{txn}, ballot {ballot}"),
            Message::State { txn, ballot, state, .. } => format!("{txn}, ballot {ballot}, {state:?}"),
        }
    }
}

/// Durable record of a site.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// A new epoch begins, so that transaction ids are unique.
    Epoch {
        /// Number of the epoch, one above the last.
        epoch: u64,
    },
    /// The site has voted yes.
    Prepared {
        /// The transaction.
        txn: TxnId,
        /// All sites of the transaction.
        sites: Vec<NodeId>,
        /// The work.
        work: Bytes,
    },
    /// The site knows that all have voted yes.
    PreCommitted {
        /// The transaction.
        txn: TxnId,
    },
    /// The transaction has ended here.
    Ended {
        /// The transaction.
        txn: TxnId,
        /// The outcome.
        decision: Decision,
    },
}

crate::wire_format!(enum Record {
    1 => Epoch { epoch },
    2 => Prepared { txn, sites, work },
    3 => PreCommitted { txn },
    4 => Ended { txn, decision },
});

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Epoch { .. } => "Epoch",
            Record::Prepared { .. } => "Prepared",
            Record::PreCommitted { .. } => "PreCommitted",
            Record::Ended { decision: Decision::Commit, .. } => "Committed",
            Record::Ended { decision: Decision::Abort, .. } => "Aborted",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Epoch { epoch } => format!("{epoch}"),
            Record::Prepared { txn, .. } | Record::PreCommitted { txn } | Record::Ended { txn, .. } => {
                format!("{txn}")
            }
        }
    }
}

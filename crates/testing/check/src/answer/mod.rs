//! The verdict for one consistency model, with its evidence.

use crate::history::OperationIndex;

pub(crate) mod anomaly;
pub(crate) mod elements;
pub(crate) mod explain;

/// Verdict for one model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The history satisfies the model.
    Yes(Proof),
    /// The history violates the model.
    No(Reason),
    /// Undecided: the limit that stopped the check, and what was proved before that.
    Unknown(String),
}

/// Evidence that a model holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// An order of the operations that can be replayed. `None` if the model needs no single order.
    pub order: Option<Vec<OperationIndex>>,
    /// The argument as text.
    pub words: String,
}

/// Evidence that a model is violated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    /// The operations that contradict the model.
    pub operations: Vec<OperationIndex>,
    /// True if no operation can be left out of the contradiction.
    pub minimal: bool,
    /// Ordering constraints between the operations. If they form a cycle, each link starts where the previous
    /// one ends.
    pub links: Vec<Link>,
    /// The contradiction in one or two sentences.
    pub words: String,
    /// Name of the anomaly in the literature, such as `lost update`. `None` if it has no name.
    ///
    /// A name that begins with `G` is a class of dependency cycles (Adya 1999), such as `G2-item`. Then
    /// `links` has the cycle.
    pub anomaly: Option<&'static str>,
}

impl Reason {
    /// Creates the evidence of an anomaly that needs all of these operations. The name precedes the words.
    pub(crate) fn named(name: &'static str, operations: &[usize], words: &str) -> Reason {
        let mut operations: Vec<OperationIndex> = operations.iter().copied().map(OperationIndex).collect();
        operations.sort_unstable();
        operations.dedup();
        let words = anomaly::sentence(name, words);
        Reason { operations, minimal: true, links: Vec::new(), words, anomaly: Some(name) }
    }

    /// True if `words` explain everything, so that reports need not list `links`.
    pub(crate) fn is_told(&self) -> bool {
        self.anomaly.is_some_and(|name| !name.starts_with('G') && name != anomaly::FRACTURED_READ)
    }
}

/// An ordering constraint: `from` must come before `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The earlier operation.
    pub from: OperationIndex,
    /// The later one.
    pub to: OperationIndex,
    /// Kind of the constraint.
    pub dependency: Dependency,
    /// Reason for the constraint, as text.
    pub why: String,
}

/// Kind of an ordering constraint between two transactions (Adya 1999).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The second replaced a version that the first wrote (ww).
    WriteWrite,
    /// The second read a version that the first wrote (wr).
    WriteRead,
    /// The second replaced a version that the first read (rw, anti-dependency).
    ReadWrite,
    /// Both belong to one session.
    Session,
    /// The first returned before the second was invoked.
    RealTime,
    /// The constraint follows from those of other transactions.
    Inferred,
}

impl Dependency {
    /// Returns the usual abbreviation, such as `rw`.
    pub fn name(self) -> &'static str {
        match self {
            Dependency::WriteWrite => "ww",
            Dependency::WriteRead => "wr",
            Dependency::ReadWrite => "rw",
            Dependency::Session => "session",
            Dependency::RealTime => "real-time",
            Dependency::Inferred => "inferred",
        }
    }
}

impl Answer {
    /// True if the model holds.
    pub fn is_yes(&self) -> bool {
        matches!(self, Answer::Yes(_))
    }

    /// True if the model is violated.
    pub fn is_no(&self) -> bool {
        matches!(self, Answer::No(_))
    }

    pub(crate) fn yes(words: impl Into<String>) -> Answer {
        Answer::Yes(Proof { order: None, words: words.into() })
    }

    pub(crate) fn ordered(order: Vec<OperationIndex>, words: impl Into<String>) -> Answer {
        Answer::Yes(Proof { order: Some(order), words: words.into() })
    }
}

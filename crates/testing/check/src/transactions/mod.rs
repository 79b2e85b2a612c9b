//! Isolation levels, causal consistency and session guarantees, for transactions and single operations.
//!
//! The checks use the reads-from relation ([`observed`]), or the order of appends ([`append`]).

mod acyclic;
pub(crate) mod ambiguous;
pub(crate) mod append;
pub(crate) mod causal;
mod graph;
pub(crate) mod guarantees;
mod infer;
pub(crate) mod minimise;
pub(crate) mod observed;
pub(crate) mod parallel_snapshot;
mod polygraph;
mod reach;
pub(crate) mod reductions;
pub(crate) mod serial;
#[cfg(test)]
mod tests;
pub(crate) mod weak;

/// An isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Level {
    pub(crate) real_time: bool,
    pub(crate) sessions: bool,
    pub(crate) kind: Isolation,
}

/// Kind of isolation. Each one follows those that it implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    CursorStability,
    MonotonicAtomicView,
    ReadAtomic,
    ParallelSnapshot,
    Prefix,
    Snapshot,
    Serializable,
}

impl Isolation {
    /// Describes a history that has this isolation.
    fn words(self) -> &'static str {
        match self {
            Isolation::ReadUncommitted => "the reads show no cycle of writes",
            Isolation::ReadCommitted => "neither dirty writes nor dirty reads",
            Isolation::MonotonicAtomicView => "after one write of a transaction, readers see all its writes",
            Isolation::ReadAtomic => "readers see all writes of a transaction, or none",
            Isolation::CursorStability => "nobody writes a key between another's read and write of it",
            Isolation::ParallelSnapshot => {
                "each snapshot includes its causes, and all earlier writers of its keys"
            }
            Isolation::Prefix => "each transaction reads a prefix of one order of all commits",
            Isolation::Snapshot => "no cycle without two adjacent anti-dependencies",
            Isolation::Serializable => "the dependencies have no cycle",
        }
    }
}

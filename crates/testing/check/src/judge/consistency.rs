//! The consistency models: their names, and the implications between them.

use std::fmt;

use crate::answer::anomaly::{Family, Rules};
use crate::delivery::Guarantee;
use crate::transactions::{Isolation, Level};
use Consistency::*;

/// A consistency model. `docs/reference/consistency-models.md` defines each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Consistency {
    Linearizable,
    Sequential,
    CausalConvergence,
    CausalMemory,
    Causal,
    ReadYourWrites,
    MonotonicReads,
    MonotonicWrites,
    WritesFollowReads,
    Eventual,
    StrictSerializable,
    StrongSessionSerializable,
    Serializable,
    RepeatableRead,
    StrongSnapshotIsolation,
    StrongSessionSnapshotIsolation,
    SnapshotIsolation,
    ReadAtomic,
    MonotonicAtomicView,
    StrongReadCommitted,
    StrongSessionReadCommitted,
    ReadCommitted,
    StrongReadUncommitted,
    StrongSessionReadUncommitted,
    ReadUncommitted,
    UpdateSerializable,
    ForwardConsistentView,
    ConsistentView,
    CursorStability,
    MonotonicView,
    MonotonicSnapshotRead,
    ParallelSnapshotIsolation,
    Prefix,
    CausalCerone,
    UpdateAtomic,
    Conservation,
    Coordination,
    Uniqueness,
    Echo,
    Ordered,
    ExactlyOnce,
    AtLeastOnce,
}

/// Each model with its name, and the models that it implies directly.
const MODELS: &[(Consistency, &str, &[Consistency])] = &[
    (Linearizable, "linearizable", &[Sequential, Eventual]),
    (Sequential, "sequential", &[CausalConvergence, CausalMemory]),
    (CausalConvergence, "causal-convergence", &[Causal]),
    (CausalMemory, "causal-memory", &[Causal, ReadYourWrites, MonotonicReads]),
    (Causal, "causal", &[MonotonicWrites, WritesFollowReads]),
    (ReadYourWrites, "read-your-writes", &[]),
    (MonotonicReads, "monotonic-reads", &[]),
    (MonotonicWrites, "monotonic-writes", &[]),
    (WritesFollowReads, "writes-follow-reads", &[]),
    (Eventual, "eventual", &[]),
    (StrictSerializable, "strict-serializable", &[StrongSessionSerializable, StrongSnapshotIsolation]),
    (
        StrongSessionSerializable,
        "strong-session-serializable",
        &[Serializable, StrongSessionSnapshotIsolation],
    ),
    (Serializable, "serializable", &[SnapshotIsolation, RepeatableRead, UpdateSerializable]),
    (RepeatableRead, "repeatable-read", &[CursorStability, MonotonicAtomicView]),
    (
        StrongSnapshotIsolation,
        "strong-snapshot-isolation",
        &[StrongSessionSnapshotIsolation, StrongReadCommitted],
    ),
    (
        StrongSessionSnapshotIsolation,
        "strong-session-snapshot-isolation",
        &[SnapshotIsolation, CausalConvergence, StrongSessionReadCommitted],
    ),
    (
        SnapshotIsolation,
        "snapshot-isolation",
        &[ParallelSnapshotIsolation, Prefix, ForwardConsistentView, MonotonicSnapshotRead],
    ),
    (ReadAtomic, "read-atomic", &[MonotonicAtomicView]),
    (MonotonicAtomicView, "monotonic-atomic-view", &[ReadCommitted]),
    (StrongReadCommitted, "strong-read-committed", &[StrongSessionReadCommitted, StrongReadUncommitted]),
    (
        StrongSessionReadCommitted,
        "strong-session-read-committed",
        &[ReadCommitted, StrongSessionReadUncommitted],
    ),
    (ReadCommitted, "read-committed", &[ReadUncommitted]),
    (StrongReadUncommitted, "strong-read-uncommitted", &[StrongSessionReadUncommitted]),
    (StrongSessionReadUncommitted, "strong-session-read-uncommitted", &[ReadUncommitted]),
    (ReadUncommitted, "read-uncommitted", &[]),
    (UpdateSerializable, "update-serializable", &[ForwardConsistentView]),
    (ForwardConsistentView, "forward-consistent-view", &[ConsistentView]),
    (ConsistentView, "consistent-view", &[CursorStability, MonotonicView, ReadAtomic]),
    (CursorStability, "cursor-stability", &[ReadCommitted]),
    (MonotonicView, "monotonic-view", &[ReadCommitted]),
    (MonotonicSnapshotRead, "monotonic-snapshot-read", &[ReadCommitted]),
    (ParallelSnapshotIsolation, "parallel-snapshot-isolation", &[CausalCerone, UpdateAtomic]),
    (Prefix, "prefix", &[CausalCerone]),
    (CausalCerone, "causal-cerone", &[ReadAtomic]),
    (UpdateAtomic, "update-atomic", &[ReadAtomic, CursorStability]),
    (Conservation, "conservation", &[]),
    (Coordination, "coordination", &[]),
    (Uniqueness, "uniqueness", &[]),
    (Echo, "echo", &[]),
    (Ordered, "ordered", &[ExactlyOnce]),
    (ExactlyOnce, "exactly-once", &[AtLeastOnce]),
    (AtLeastOnce, "at-least-once", &[]),
];

/// Further names, from Elle and from Adya (1999).
const ALIASES: &[(&str, Consistency)] = &[
    ("strong-serializable", StrictSerializable),
    ("conflict-serializable", Serializable),
    ("view-serializable", Serializable),
    ("1SR", Serializable),
    ("session-serializable", StrongSessionSerializable),
    ("ROLA", UpdateAtomic),
    ("PL-1", ReadUncommitted),
    ("PL-2", ReadCommitted),
    ("PL-2L", MonotonicView),
    ("PL-2+", ConsistentView),
    ("PL-2.99", RepeatableRead),
    ("PL-3", Serializable),
    ("PL-3U", UpdateSerializable),
    ("PL-CS", CursorStability),
    ("PL-FCV", ForwardConsistentView),
    ("PL-MSR", MonotonicSnapshotRead),
    ("PL-SI", SnapshotIsolation),
    ("PL-SS", StrictSerializable),
    ("strong-PL-1", StrongReadUncommitted),
    ("strong-PL-2", StrongReadCommitted),
    ("strong-session-PL-1", StrongSessionReadUncommitted),
    ("strong-session-PL-2", StrongSessionReadCommitted),
];

impl Consistency {
    /// Isolation levels that have an algorithm, but are not checked by default.
    pub(super) const ON_REQUEST: [Consistency; 3] = [ParallelSnapshotIsolation, Prefix, CursorStability];

    /// Returns the model with this name. Elle's other names, such as `PL-2`, are accepted too.
    pub fn named(name: &str) -> Option<Consistency> {
        let mut all = MODELS.iter().map(|(model, name, _)| (*name, *model)).chain(ALIASES.iter().copied());
        all.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, model)| model)
    }

    /// Returns the name, such as `strict-serializable`.
    pub fn name(self) -> &'static str {
        MODELS.iter().find(|(model, ..)| *model == self).map_or("", |(_, name, _)| name)
    }

    /// Returns the names of all models.
    pub fn names() -> impl Iterator<Item = &'static str> {
        MODELS.iter().map(|(_, name, _)| *name)
    }

    /// True if this model implies `other` or is the same.
    pub fn is_at_least(self, other: Consistency) -> bool {
        let mut implied = MODELS.iter().filter(|(model, ..)| *model == self).flat_map(|(.., weaker)| *weaker);
        self == other || implied.any(|weaker| weaker.is_at_least(other))
    }

    /// True if the model depends on the times of operations.
    pub(super) fn needs_time(self) -> bool {
        self == Eventual || self.delivery().is_some() || self.level().is_some_and(|level| level.real_time)
    }

    /// Returns the guarantee if this is a model of queues and logs.
    pub(super) fn delivery(self) -> Option<Guarantee> {
        match self {
            Ordered => Some(Guarantee::Ordered),
            ExactlyOnce => Some(Guarantee::ExactlyOnce),
            AtLeastOnce => Some(Guarantee::AtLeastOnce),
            _ => None,
        }
    }

    /// True for an isolation level without an algorithm. Stronger and weaker levels decide it.
    pub(super) fn is_indirect(self) -> bool {
        self.level().is_none() && self.is_at_least(ReadUncommitted)
    }

    /// Returns the isolation level that decides this model for transactions.
    pub(super) fn level(self) -> Option<Level> {
        let (kind, sessions, real_time) = match self {
            Linearizable | StrictSerializable => (Isolation::Serializable, true, true),
            Sequential | StrongSessionSerializable => (Isolation::Serializable, true, false),
            // The two differ only in reads by predicate, which histories do not have.
            Serializable | RepeatableRead => (Isolation::Serializable, false, false),
            StrongSnapshotIsolation => (Isolation::Snapshot, true, true),
            StrongSessionSnapshotIsolation => (Isolation::Snapshot, true, false),
            SnapshotIsolation => (Isolation::Snapshot, false, false),
            ParallelSnapshotIsolation => (Isolation::ParallelSnapshot, false, false),
            Prefix => (Isolation::Prefix, false, false),
            CursorStability => (Isolation::CursorStability, false, false),
            ReadAtomic => (Isolation::ReadAtomic, false, false),
            MonotonicAtomicView => (Isolation::MonotonicAtomicView, false, false),
            StrongReadCommitted => (Isolation::ReadCommitted, true, true),
            StrongSessionReadCommitted => (Isolation::ReadCommitted, true, false),
            ReadCommitted => (Isolation::ReadCommitted, false, false),
            StrongReadUncommitted => (Isolation::ReadUncommitted, true, true),
            StrongSessionReadUncommitted => (Isolation::ReadUncommitted, true, false),
            ReadUncommitted => (Isolation::ReadUncommitted, false, false),
            _ => return None,
        };
        Some(Level { real_time, sessions, kind })
    }

    /// Returns the rules that select the anomalies which this model forbids.
    pub(super) fn rules(self) -> Option<Rules> {
        let level = self.level();
        let family = match self {
            CausalConvergence | CausalMemory | Causal => Family::Causal,
            ReadYourWrites => Family::OwnWrites,
            MonotonicReads => Family::OwnReads,
            _ => match level?.kind {
                Isolation::Serializable => Family::Serial,
                Isolation::Snapshot => Family::Snapshot,
                Isolation::Prefix => Family::Prefix,
                Isolation::ParallelSnapshot => Family::ParallelSnapshot,
                Isolation::ReadAtomic => Family::Causal,
                Isolation::CursorStability => Family::Cursor,
                Isolation::MonotonicAtomicView | Isolation::ReadCommitted => Family::Committed,
                Isolation::ReadUncommitted => Family::Uncommitted,
            },
        };
        Some(Rules {
            sessions: level.is_none_or(|level| level.sessions),
            real_time: self.needs_time(),
            family,
        })
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

//! Situations that long campaigns of a cluster must reach.

use crate::report::situations::{Situation, situations};
use crate::script::swarm::Fault;

situations! {
    /// Situations of the log and its storage.
    REPLICATION {
        LEADER_CHANGED_IN_REQUEST = "leader changed with a request in flight",
        REQUEST_TIMED_OUT = "request timed out",
        LOG_COMPACTED = "log segment removed",
        LOG_READ_BACK = "entries read back from disk",
        SNAPSHOT_INSTALLED = "snapshot installed",
        UNSYNCED_WRITE_LOST = "crash lost an unsynced write",
        WRITE_TORN = "crash tore a write",
        DAMAGED_LOG_OPENED = "member started with a damaged log",
        START_REFUSED = "start refused",
    }
    /// Situations of the state engine, and of the time that work takes.
    ENGINE {
        TABLES_MERGED = "tables merged",
        STATE_WRITE_LOST = "crash lost an unsynced change of the state's files",
        MEMTABLES_FULL = "commit waited for a flush",
        STATE_FAILED = "member stopped because it could not store its state",
        MEMBER_BUSY = "work delayed a member",
    }
    /// Situations of a cluster that is short of space.
    SHORTAGE {
        REFUSED_FOR_SPACE = "alarm refused a write",
        RESERVE_SPENT = "small writes used up their allowance",
    }
    /// Situations of the logs of causal and eventual keyspaces.
    WEAK_LOGS {
        WEAK_WRITE_LOST = "crash lost an unsynced write of a weak keyspace",
    }
    /// Situations of the multi-version store.
    MVCC {
        RANGE_LIMITED = "range was cut at its limit",
        RANGE_DELETED = "deletion removed several keys",
        COMPARISON_FAILED = "transaction took its failure branch",
        KEYS_WRITTEN_TOGETHER = "transaction wrote several keys",
        LOCAL_READ_STALE = "local read was stale",
        OLD_LARGE_VALUE_READ = "replaced large value was read",
        COMPACTED_REVISION_READ = "oldest remaining revision was read",
        READ_COMPACTED = "compaction refused a read",
        LEASE_KEYS_REVOKED = "revocation deleted keys",
        BATCH_SHARED = "small requests shared a batch",
        PUT_WITHOUT_LEASE = "put came after the revocation of its lease",
    }
    /// Situations of restores and recoveries.
    DRILLS {
        RESTORED_WITH_LOSS = "restored cluster lacked later revisions",
        RESTORED_AFTER_COMPACTION = "compacted history was restored",
        RECOVERED_WITH_LOSS = "recovered cluster lacked committed entries",
        RECOVERED_UNCOMMITTED = "recovery applied entries beyond the commit index",
        SECOND_CLUSTER_STOPPED = "former peer stopped a member that had booted on a blank disk",
    }
    /// Situations of members in a cluster of several groups.
    IN_GROUPS {
        GROUP_MEMBER_REPLACED = "member of a group replaced",
        GROUP_LOST_DATA_PROVED = "member of a group refused for lost data",
        GROUP_STATE_REPAIRED = "member of a group repaired its state",
        DEAD_GROUP_FOUND = "diagnosis found a dead group",
    }
    /// Situations with a disk that fails for a long time.
    AILING_DISKS {
        HUNG_DISK_FOUND = "member with a hung disk was not ready",
        HUNG_DISK_RECOVERED = "hung disk recovered",
        SLOW_LEADER_HANDED_OVER = "leader with a slow disk handed over",
    }
    /// Situations under the fault `members-change`.
    MEMBERSHIP {
        MEMBER_ADDED = "member added",
        MEMBER_REMOVED = "member removed",
        LEARNER_PROMOTED = "learner promoted",
        LEADERSHIP_TRANSFERRED = "leadership transferred",
    }
    /// Situations under the fault `member-replaced`.
    REPLACEMENT {
        MEMBER_REPLACED = "member replaced",
    }
    /// Situations under the faults that give a member outdated files.
    OUTDATED_FILES {
        LOST_DATA_PROVED = "peer proved that a member lost data",
    }
    /// Situations under the fault `disk-full`.
    SPACE {
        DISK_FULL = "disk full",
    }
    /// Situations under the fault `damaged-state`.
    DAMAGE {
        DAMAGE_FOUND = "member found damage in its state",
        DAMAGE_FOUND_BY_JOB = "background job found damage",
        REPAIRED_FROM_PEER = "state repaired with a snapshot",
        REPAIRED_FROM_RANGES = "state repaired from damaged copies",
    }
    /// Situations under the fault `diverged-state`.
    DIVERGENCE {
        DIVERGENCE_FOUND = "comparison found a diverged state",
    }
    /// Situations under the fault `log-cut`.
    TRUNCATION {
        LOST_END_DETECTED = "member detected that its log lost its end",
        RECOVERED_DAMAGED = "damaged log was recovered",
    }
    /// Situations of a member whose memory or connections have run out.
    CONNECTIONS {
        SLOW_READER_CLOSED = "stalled reader's connection closed",
        SLOW_SENDER_CLOSED = "stalled sender's connection closed",
        SURPLUS_CLOSED = "connection closed for a new one",
    }
}

impl super::Cluster<'_> {
    pub(super) fn reach_in_groups(&mut self, situation: Situation) {
        if self.run.script.groups > 1 {
            self.run.reach(situation);
        }
    }
}

/// Returns the situations that a long campaign with only this fault must reach.
pub(crate) fn of_fault(fault: Fault) -> Vec<Situation> {
    match fault {
        Fault::Churn => MEMBERSHIP.to_vec(),
        Fault::Replaced => REPLACEMENT.to_vec(),
        Fault::OldCopy | Fault::Twin => OUTDATED_FILES.to_vec(),
        Fault::Full => SPACE.to_vec(),
        Fault::CutLog => [OUTDATED_FILES, TRUNCATION].concat(),
        Fault::DamagedState => DAMAGE.to_vec(),
        Fault::DivergedState => DIVERGENCE.to_vec(),
        _ => Vec::new(),
    }
}

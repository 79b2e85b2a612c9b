//! Situations of the etcd service that a campaign with all kinds of faults must reach.

use crate::report::situations::situations;

situations! {
    /// Situations of watches, locks, elections, long reads and users.
    ALL {
        WATCHER_READ_HISTORY = "watcher read from the history",
        WATCH_COMPACTED = "watch cancelled by a compaction",
        WATCH_FRAGMENTED = "watch response sent in fragments",
        WATCH_PROGRESS = "progress of a watch reported",
        LOCK_HANDED_OVER = "lock handed over to a waiting candidate",
        LOCK_EXPIRED = "lock handed over after a lease expired",
        CANDIDATE_LEFT = "candidate left its queue",
        CANDIDATE_EXPIRED = "lease of a waiting candidate expired",
        CANDIDATE_RESUMED = "candidate kept its place in a repeated call",
        LEADER_OBSERVED = "leader of an election observed",
        SENT_IN_PARTS = "range sent in parts",
        REVISION_IN_PIECES = "revision sent to a watcher in pieces",
        LIST_CONTINUED = "next page of a list requested",
        READ_BESIDE_COMPACTION = "revision compacted during a long read",
        READ_BESIDE_WRITES = "keys changed during a long read",
        HASHES_COMPARED = "hashes of two members compared",
        AUTO_COMPACTED = "history compacted automatically",
        STALE_PERMISSIONS_REFUSED = "command refused by the log after permissions changed",
        REQUEST_DENIED = "request denied after a revocation",
        WATCH_REVOKED = "watcher cancelled after a revocation",
    }
}

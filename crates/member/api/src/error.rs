//! Error responses.

use serde::{Deserialize, Serialize};

/// Body of every error response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ErrorResponse {
    /// The error.
    pub error: ErrorDetail,
}

/// An error of the API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ErrorDetail {
    /// Error code for programs.
    pub code: ErrorCode,
    /// Message for people: what was wrong, and what to do.
    pub message: String,
    /// True if the request had no effect, and may succeed later or at another member.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub temporary: bool,
    /// True if the refusal also holds for earlier attempts of the same request, whose responses were lost.
    /// Others do not, such as that of a revoked login.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub conclusive: bool,
}

impl ErrorDetail {
    /// Creates an error with the properties of its code, so that clients need no list of codes.
    pub fn new(code: ErrorCode, message: String) -> ErrorDetail {
        use ErrorCode::*;
        let temporary = matches!(
            code,
            Behind
                | Busy
                | Damaged
                | DiskFull
                | GroupUnavailable
                | Joining
                | MemberUnreachable
                | NoLeader
                | NotStarted
                | Stopping
                | WrongClock
        );
        let conclusive = matches!(
            code,
            ClaimUnknown
                | IdempotencyKeyReused
                | IdempotencyNotHere
                | KeyspaceExists
                | LockDelay
                | LockHeld
                | Locked
                | OrderReused
                | Precondition
                | SequencerStale
        );
        ErrorDetail { code, message, temporary, conclusive }
    }
}

names!(
    /// Code of an error, or of the reason why a transaction has aborted. Released codes never change.
    pub enum ErrorCode {
        /// The address of a participant is invalid.
        Address = "address",
        /// `after` is not the field `next` of an earlier response.
        After = "after",
        /// The work is not all at keyspaces of this cluster, so it cannot be one log entry.
        Apart = "apart",
        /// `at` is not a version, or the request cannot read an earlier version.
        At = "at",
        /// This member did not catch up with the session or with a quorum in time. Nothing was done.
        Behind = "behind",
        /// Too many requests or transactions are pending. Nothing was done.
        Busy = "busy",
        /// The participant cannot be reached, or does not support what is required.
        CannotTakePart = "cannot-take-part",
        /// Abort: a key has changed since the version of a condition `unchanged`.
        Changed = "changed",
        /// The claim on the lock has expired, was released, or never existed.
        ClaimUnknown = "claim-unknown",
        /// Abort: other transactions were using the same keys.
        Conflict = "conflict",
        /// The consistency level is stronger than the keyspace's model.
        ConsistencyTooStrong = "consistency-too-strong",
        /// The consistency level is unknown.
        ConsistencyUnknown = "consistency-unknown",
        /// `context` is not the field `context` of an earlier read.
        Context = "context",
        /// The data on this member's disk are damaged.
        Damaged = "damaged",
        /// Abort: a database or a service has refused its work because of its data.
        Declined = "declined",
        /// The cluster is short of space. Nothing was done, so try again later.
        DiskFull = "disk-full",
        /// A batch can change only one element of each set.
        Elements = "elements",
        /// The request contains nothing to do.
        Empty = "empty",
        /// Abort: a participant cannot execute its work until the work or the participant's setup is fixed.
        Failed = "failed",
        /// `force` is neither true nor false.
        Force = "force",
        /// Requests from this web page, or for this host name, are refused.
        ForeignOrigin = "foreign-origin",
        /// Another group did not serve the request in time. Nothing was done.
        GroupUnavailable = "group-unavailable",
        /// The header Idempotency-Key is invalid.
        IdempotencyKey = "idempotency-key",
        /// The Idempotency-Key was used for another request. Nothing was done.
        IdempotencyKeyReused = "idempotency-key-reused",
        /// Only linearizable and sequential keyspaces support an Idempotency-Key.
        IdempotencyNotHere = "idempotency-not-here",
        /// Only linearizable and sequential keyspaces support conditions.
        IfNotHere = "if-not-here",
        /// The step of an import cannot be applied. Nothing was done.
        ImportRefused = "import-refused",
        /// The read timed out while it waited for a prepared transaction.
        InDoubt = "in-doubt",
        /// This member is still joining the keyspace and refuses writes.
        Joining = "joining",
        /// The key is invalid in a linearizable or sequential keyspace.
        Key = "key",
        /// The key is empty.
        KeyEmpty = "key-empty",
        /// A keyspace with this name and another model exists.
        KeyspaceExists = "keyspace-exists",
        /// The write would exceed the quota of a causal or eventual keyspace.
        KeyspaceFull = "keyspace-full",
        /// The keyspace contains keys, and `force` is not set.
        KeyspaceHoldsKeys = "keyspace-holds-keys",
        /// The keyspace takes part in an open transaction.
        KeyspaceInTransaction = "keyspace-in-transaction",
        /// There is no keyspace with this name.
        KeyspaceUnknown = "keyspace-unknown",
        /// The keyspace does not support this kind, or the kind does not support this operation.
        KindNotHere = "kind-not-here",
        /// The kind is unknown.
        KindUnknown = "kind-unknown",
        /// The groups and ranges do not allow the change.
        Layout = "layout",
        /// The limit is out of range.
        Limit = "limit",
        /// A holder of the lock has failed, and its lock-delay has not ended.
        LockDelay = "lock-delay",
        /// The lock is held in a conflicting mode, or others wait for it.
        LockHeld = "lock-held",
        /// The request timed out while a transaction had locked the key. Nothing was done.
        Locked = "locked",
        /// The request cannot be parsed.
        Malformed = "malformed",
        /// The header Synod-Member names no member.
        MemberUnknown = "member-unknown",
        /// There is no connection to the member in Synod-Member. Nothing was done.
        MemberUnreachable = "member-unreachable",
        /// The path exists, but does not support this method.
        MethodNotAllowed = "method-not-allowed",
        /// The name is invalid.
        Name = "name",
        /// Another participant already has this name.
        NameTaken = "name-taken",
        /// No leader is known, or it cannot be reached. Nothing was done.
        NoLeader = "no-leader",
        /// Abort: the value of a key is not a number, so nothing can be added to it.
        NoNumber = "no-number",
        /// Eventual keyspaces do not support sessions.
        NoSessions = "no-sessions",
        /// The path does not exist.
        NoSuchPath = "no-such-path",
        /// The transaction is not in doubt at this participant, so it cannot be resolved manually.
        NotInDoubt = "not-in-doubt",
        /// The keyspace is neither linearizable nor sequential.
        NotOnTheLog = "not-on-the-log",
        /// The step is not in a state that the intervention applies to.
        NotPaused = "not-paused",
        /// The member, the keyspace or the coordinator has not started yet.
        NotStarted = "not-started",
        /// The operation on a key is invalid.
        Operation = "operation",
        /// The order is invalid.
        Order = "order",
        /// An order with this id exists, but it has another fingerprint or is of another kind.
        OrderReused = "order-reused",
        /// This user has no order with this id.
        OrderUnknown = "order-unknown",
        /// The messages are for another cluster, or for another process in this cluster.
        OtherCluster = "other-cluster",
        /// Abort: a participant has already given the transaction up.
        Over = "over",
        /// Abort: a sum would be less than `at-least`.
        Overdraft = "overdraft",
        /// Abort: a sum does not fit into 64 bits.
        Overflow = "overflow",
        /// The query contains an unknown parameter.
        ParameterUnknown = "parameter-unknown",
        /// The participant takes part in an open transaction or saga.
        ParticipantInTransaction = "participant-in-transaction",
        /// There is no participant with this name.
        ParticipantUnknown = "participant-unknown",
        /// The user lacks a permission. Nothing was done.
        PermissionDenied = "permission-denied",
        /// The plan of the saga is invalid.
        Plan = "plan",
        /// The value does not match `if`. Nothing was written.
        Precondition = "precondition",
        /// The cluster refused the request.
        Refused = "refused",
        /// The saga has ended, and its outcome is no longer stored.
        SagaExpired = "saga-expired",
        /// There is no such saga or step.
        SagaUnknown = "saga-unknown",
        /// The text is not a sequencer.
        Sequencer = "sequencer",
        /// This request cannot depend on a sequencer. Nothing was done.
        SequencerNotHere = "sequencer-not-here",
        /// The claim of the sequencer no longer holds its lock. Nothing was done.
        SequencerStale = "sequencer-stale",
        /// The session token was changed, or this cluster did not create it.
        SessionForged = "session-forged",
        /// The session token is invalid.
        SessionMalformed = "session-malformed",
        /// The session token belongs to another cluster.
        SessionOtherCluster = "session-other-cluster",
        /// The session token belongs to another keyspace.
        SessionOtherKeyspace = "session-other-keyspace",
        /// The session token is too long to be valid.
        SessionTooLong = "session-too-long",
        /// No client of ZooKeeper has a session with this id.
        SessionUnknown = "session-unknown",
        /// `since` is not a version, or the request cannot wait for a change.
        Since = "since",
        /// This member is stopping. Nothing was done.
        Stopping = "stopping",
        /// This member cannot read its state.
        Storage = "storage",
        /// The timeout is zero. As the reason for an abort: there was no decision in time.
        Timeout = "timeout",
        /// This member accepts only TLS connections: use `https`.
        TlsRequired = "tls-required",
        /// The request is too large.
        TooLarge = "too-large",
        /// The saga has ended, or can no longer be compensated.
        TooLate = "too-late",
        /// The maximum number already exists.
        TooMany = "too-many",
        /// Abort: the work reads too much data.
        TooMuch = "too-much",
        /// The version is no longer stored, or is not one of this cluster.
        TooOld = "too-old",
        /// There is no open transaction with this id.
        TransactionUnknown = "transaction-unknown",
        /// The time to live is out of range, or the keyspace does not support one.
        Ttl = "ttl",
        /// The request names a key or participant twice.
        Twice = "twice",
        /// The request has no login, or a wrong one. Nothing was done.
        Unauthenticated = "unauthenticated",
        /// Abort: a participant cannot execute work now.
        Unavailable = "unavailable",
        /// Abort: a value does not match the condition `expect`.
        Unexpected = "unexpected",
        /// Abort: the key of an operation `add` does not exist.
        Unknown = "unknown",
        /// The request timed out, or only a part of it was done. It may or may not take effect.
        UnknownOutcome = "unknown-outcome",
        /// This member's clock has jumped, or too few members confirm it. Nothing was done.
        WrongClock = "wrong-clock",
        /// The participant does not support this kind of work.
        WrongWork = "wrong-work",
        /// A code of a later release.
        #[serde(other)]
        Other = "other",
    }
);

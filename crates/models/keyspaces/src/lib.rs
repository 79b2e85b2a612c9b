//! Keyspaces with four consistency levels, and transactions and sagas across them, without I/O.
//!
//! - [`Keyspaces`] is the [data model](synod_replica::model) on the replicated log. It holds the
//!   [`Registry`], the versions of linearizable and sequential keyspaces, the timers of their keys,
//!   outcomes, orders, sagas, and the journals of the processes.
//! - [`processes`] runs transaction participants, the coordinator and the saga orchestrator on that log.
//! - [`transactions`] serves the clients of these processes. In a cluster with several groups, it also
//!   routes requests and moves ranges: see [`Layout`].
//! - [`reads`], [`writes`] and [`session`] serve the clients of linearizable and sequential keyspaces.
//! - [`weak`] runs one member's replica of a causal or eventual keyspace, on a log of its own.

mod limits;
pub mod processes;
pub mod reads;
pub mod session;
mod state;
pub mod text;
pub mod transactions;
pub mod weak;
pub mod writes;

pub use limits::Limit;
pub use state::{
    Affected, Evidence, Fence, Orphan, PendingRecovery, Predecessor, Reconciliation, Recovery,
    RecoveryCommand, RecoveryReport, Succession, WrittenKey,
};
pub use state::{
    BOUNDARY_BYTES_MAX, CLOCK_ERROR_MAX, Change, Chunk, Cursor, GROUPS_MAX, Group, GroupCommand, GroupId,
    GroupKey, GroupState, Layout, Membership, Move, RANGES_MAX, Range, Span, Timing, Transfer,
};
pub use state::{
    Branches, CONTACT_ENDPOINT_BYTES_MAX, CONTACT_ENDPOINTS_MAX, CONTACTS_MAX, Command, Contact,
    DESCRIPTION_BYTES_MAX, Done, EXTERNAL_PARTICIPANTS_MAX, Entry, Executed, ExternalParticipant, History,
    IdempotencyKey, Journal, KEYSPACES_MAX, Keyspace, KeyspaceId, Keyspaces, KeyspacesView, LIST_BYTES_MAX,
    Label, Model, MustRun, NAME_BYTES_MAX, Once, Outcome, ProcessId, ReadCheck, Receipt, Refusal, Registry,
    Resolution, Response, Retention, Route, Secret, Step, TAG, UnknownModel, Verdict, Version, Visible,
};
pub use state::{ChangedKeys, DEFAULT_NAME, Order, StoredReceipt, TrialPairs, Watched, without_credentials};
pub use state::{
    Closing, Elapsed, Export, ExportError, ExportPart, ExportRequest, ExportStep, HOLD_TIME, Hold,
};
pub use state::{Collection, Gaps, LayoutError, Pager, RangeQuery, ReceiptBatch, Slice, Ttls};
pub use state::{Entries, SagaStart};
pub use state::{Prune, Pruned, SagaOrder, Usage};
pub use transactions::limits::{KEY_BYTES_MAX, Limits};

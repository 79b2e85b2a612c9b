//! A PostgreSQL database as a participant of two-phase commit: all decisions, without I/O.
//!
//! The [`Adapter`] turns a message into a [`Plan`]: a sequence of [`Operation`]s, each of which depends on
//! the results of the earlier ones. `synod-postgres` executes them as SQL, and the simulator on a model.
//!
//! # Protocol
//!
//! A yes vote is based on PostgreSQL's `PREPARE TRANSACTION`. A prepared transaction keeps its locks,
//! survives a crash of the server, and ends with `COMMIT PREPARED` or `ROLLBACK PREPARED`. The adapter adds
//! what PostgreSQL lacks:
//!
//! 1. *Outcomes.* A prepared transaction leaves no trace when it ends: "not found" can mean committed or
//!    rolled back. Therefore the transaction writes a **mark**, which exists if and only if it has committed.
//!    If there is neither a prepared transaction nor a mark, nothing is acknowledged, and [`Adapter::lost`]
//!    reports it. Manual resolutions are recorded too, as **notes**.
//! 2. *Idempotency.* The mark's key is the transaction's id, and it is written first. A repeated or
//!    concurrent attempt conflicts with it. A late `Prepare` therefore finds that the transaction is over.
//! 3. *Fencing.* The coordinator's latest incarnation is stored in the database as a **fence**, with its
//!    floor. Marks below the floor are deleted.
//! 4. *Timeouts.* Work may run until its transaction's deadline. If another transaction holds a lock, the
//!    vote is no after a short wait, which resolves deadlocks between databases. The coordinator then tries
//!    again.
//!
//! # Lost connections
//!
//! Before `PREPARE TRANSACTION` is sent, nothing is promised: PostgreSQL rolls back when the connection is
//! lost. If there is no response to `PREPARE TRANSACTION`, the adapter queries the transaction's state. While
//! it finds nothing, it sends no answer, because the old session may still be working. The host lists
//! abandoned prepared transactions. The coordinator decides them, and presumes abort if it has forgotten
//! them.
//!
//! # Failovers
//!
//! A primary writes first, and then waits for its synchronous standby. If that wait is cancelled, it reports
//! success with a warning. The write also becomes visible if the session is terminated or the primary
//! restarts, and a prepared transaction is visible even during the wait. So neither a success nor a query
//! proves that a standby has the write (`SyncRepWaitForLSN` in PostgreSQL's `syncrep.c`).
//!
//! A yes vote, an acknowledgement and an outcome are therefore based on one of two things: a write whose wait
//! was not cancelled, or [`Operation::Confirm`]. That reads the state and then commits a write of its own on
//! the same connection. The standby receives the log in order, so it then has everything that was read.
//!
//! Two things need no such proof. A no vote only makes the coordinator abort. A rollback that a failover
//! undoes leaves a prepared transaction, which the coordinator aborts again.
//!
//! # Fencing
//!
//! The fence is checked before the work, which is sufficient for votes. A yes vote sent just after a newer
//! incarnation appeared is like a delayed vote from before, which the protocol tolerates. One-phase commit
//! has no vote, so it locks the fence's row until the commit.
//!
//! # Isolation
//!
//! Transactions are serializable within each database. Across databases, this holds for writes, and for reads
//! with `FOR SHARE` or `FOR UPDATE`, because their locks are held until the decision. Plain reads in two
//! databases may see different moments.
//!
//! # Limitations
//!
//! The work must come with `Prepare` or `OnePhase`, as a member always sends it. The adapter answers the
//! questions of other participants, but asks only the coordinator. Standbys need synchronous replication.

mod adapter;
mod failure;
mod operation;

pub use adapter::{Adapter, Continuation, Damage, Plan, Step};
pub use failure::{Failure, LOCK_NOT_AVAILABLE, UNDEFINED_OBJECT, UNIQUE_VIOLATION};
pub use operation::{Executed, Mark, Operation, Response, TxnState};

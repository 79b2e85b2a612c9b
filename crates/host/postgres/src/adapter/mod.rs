//! A PostgreSQL database as a participant of two-phase commit.
//!
//! # Protocol
//!
//! A yes vote is based on PostgreSQL's `PREPARE TRANSACTION`. A prepared transaction keeps its locks,
//! survives a crash of the server, and ends with `COMMIT PREPARED` or `ROLLBACK PREPARED`. The adapter adds
//! what PostgreSQL lacks:
//!
//! 1. *Outcomes.* A prepared transaction leaves no trace when it ends: "not found" can mean committed or
//!    rolled back. Therefore the transaction writes a **mark**, which exists if and only if it has committed.
//!    If there is neither a prepared transaction nor a mark, nothing is acknowledged, and [`Postgres::lost`]
//!    reports it. Manual resolutions are recorded too (`resolution`).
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
//! it finds nothing, it sends no answer, because the old session may still be working. Abandoned prepared
//! transactions are listed by [`Postgres::in_doubt`]. The coordinator decides them, and presumes abort if it
//! has forgotten them.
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
//! Not supported: waiting for locks beyond the timeout. A failover must not lose prepared transactions, so
//! standbys need synchronous replication.

mod ending;
mod marks;
mod register;
mod resolution;
mod session;
mod turn;
mod voting;
mod work;

pub use register::{InvalidUrl, RegistrationError};
pub use session::LoadTls;

use crate::database::{Damage, InDoubt, Timing};
use bytes::Bytes;
use marks::{Name, TxnState};
use session::{Failure, Session, Sessions};
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use synod_protocols::commit::{Decision, Message, Peer, Refusal, Stamp, TxnId, Vote};
use synod_protocols::{Describe, NodeId};
use tokio_postgres::error::SqlState;
use turn::{Progress, Turn};

/// Maximum number of transactions with work before phase 1. Each uses a session. More are refused as busy.
const OPEN_MAX: usize = 8;
/// Maximum number of remembered promises, and of remembered read-only votes. More are refused as busy.
const REMEMBERED_MAX: usize = 65_536;
/// Maximum number of remembered acknowledged commits, needed to detect outdated answers. Such an answer
/// arrives long before so many further commits.
const ACKNOWLEDGED_MAX: usize = 16_384;
/// Number of transactions by which the floor must advance before old marks are deleted.
const FORGET_EVERY: u64 = 256;

/// The result of a call that waits for the database. It is boxed, so that the call is compiled in this crate,
/// and not again in each caller.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The adapter for a PostgreSQL database.
pub struct Postgres {
    participant: NodeId,
    url: String,
    /// Random id of this adapter instance. Work before phase 1 belongs to one instance, and is lost with it.
    incarnation: u64,
    sessions: Sessions,
    timing: Timing,
    memory: Arc<Mutex<Memory>>,
    /// Held while old marks are deleted.
    forgetting: tokio::sync::Mutex<()>,
}

/// State that the adapter can lose: it can be queried again, or a new instance does not need it.
#[derive(Default)]
struct Memory {
    /// Transactions with a message in progress.
    busy: HashMap<TxnId, Progress>,
    /// Transactions with work before phase 1.
    open: HashMap<TxnId, Open>,
    promises: HashMap<TxnId, Promise>,
    read_only: HashSet<TxnId>,
    lost: Vec<TxnId>,
    /// Latest acknowledged commits. Their coordinator may have forgotten them.
    acknowledged: VecDeque<TxnId>,
    /// Heuristic damage that is not reported yet.
    news: Vec<Damage>,
    trouble: Option<String>,
}

impl Memory {
    fn acknowledge(&mut self, txn: TxnId) {
        self.lost.retain(|lost| *lost != txn);
        self.acknowledged.push_back(txn);
        if self.acknowledged.len() > ACKNOWLEDGED_MAX {
            self.acknowledged.pop_front();
        }
    }

    fn forget_below(&mut self, floor: TxnId) {
        let is_kept = |txn: &TxnId| txn.coordinator != floor.coordinator || *txn >= floor;
        self.read_only.retain(is_kept);
        // An interrupted `Prepare` needs its promise to know that it must roll back.
        self.promises.retain(|txn, _| is_kept(txn) || self.busy.contains_key(txn));
    }
}

struct Open {
    session: Session,
    answers: Vec<Bytes>,
    since: Instant,
}

/// A promise, created before `PREPARE TRANSACTION` is sent.
struct Promise {
    answer: Bytes,
    peers: Vec<Peer>,
}

/// A message from the coordinator that must pass the fence.
#[derive(Clone, Copy)]
struct CoordinatorRequest {
    stamp: Stamp,
    txn: TxnId,
    name: Name,
}

/// Result of the fence check.
enum Admission {
    Yes(TxnState),
    /// There is a later incarnation of the coordinator.
    Fenced(u64),
    /// The transaction is over and its mark was deleted. Only notes are left.
    BelowFloor(TxnState),
}

type Answer = Result<Option<Message>, Failure>;

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Postgres").field("participant", &self.participant).field("url", &self.url).finish()
    }
}

/// Public interface.
impl Postgres {
    /// Handles a message, and returns the answers for `from`. Returns nothing if the outcome is unknown, or
    /// if another message about the same transaction is in progress. The sender repeats the message.
    /// An abort is not repeated, so it interrupts work in progress. `timeout` limits the message's work.
    ///
    /// Requires a tokio runtime with I/O and time. Safe to cancel at any time.
    pub fn handle(&self, from: NodeId, message: Message, timeout: Duration) -> Reply<'_, Vec<Message>> {
        let deadline = Instant::now() + timeout;
        Box::pin(async move {
            let Some(txn) = subject(&message) else { return Vec::new() };
            let Some(name) = Name::of(txn, self.participant) else { return Vec::new() };
            let Some(turn) = Turn::take(self, txn) else {
                if let Message::Decide { stamp, decision: Decision::Abort, .. } = message {
                    self.interrupt(CoordinatorRequest { stamp, txn, name });
                }
                return Vec::new();
            };
            let answer = match message {
                Message::Work { stamp, sequence, work, .. } => {
                    let work =
                        self.on_work(CoordinatorRequest { stamp, txn, name }, sequence, &work, deadline);
                    self.unless_aborted(&turn, work).await
                }
                Message::Prepare { stamp, peers, incarnation, work, .. } => {
                    let work = self.on_prepare(
                        CoordinatorRequest { stamp, txn, name },
                        peers,
                        incarnation,
                        work,
                        deadline,
                    );
                    self.unless_aborted(&turn, work).await
                }
                Message::OnePhase { stamp, incarnation, work, .. } => {
                    self.on_one_phase(CoordinatorRequest { stamp, txn, name }, incarnation, work, deadline)
                        .await
                }
                Message::Decide { stamp, decision, .. } => {
                    self.on_decide(CoordinatorRequest { stamp, txn, name }, decision).await
                }
                Message::Ask { incarnation, .. } => {
                    self.unless_aborted(&turn, self.on_ask(txn, name, incarnation)).await
                }
                Message::Tell { decision, .. } => self.on_tell(from, txn, name, decision).await,
                _ => Ok(None),
            };
            let mut memory = self.memory();
            match answer {
                Ok(answer) => {
                    memory.trouble = None;
                    answer.into_iter().collect()
                }
                Err(failure) => {
                    memory.trouble = Some(words(failure));
                    Vec::new()
                }
            }
        })
    }

    /// Lists the transactions that this participant has prepared in the database, through any adapter. For
    /// each, ask the coordinator ([`Message::Ask`]) and pass its answer to [`Postgres::handle`]. There is no
    /// answer while the coordinator is still waiting for votes.
    ///
    /// # Errors
    /// A message for the user, if the database cannot be queried.
    pub fn in_doubt(&self) -> Reply<'_, Result<Vec<InDoubt>, crate::QueryError>> {
        Box::pin(async move {
            let found = async {
                let session = self.sessions.to_decide().await?;
                let rows = session.within(session.client().query(PREPARED, &[])).await?;
                self.sessions.give_back(session);
                Ok(rows)
            };
            let rows = found.await.map_err(words).map_err(crate::QueryError)?;
            let in_doubt = |row: tokio_postgres::Row| {
                let txn = Name::parse(row.try_get(0).ok()?, self.participant)?;
                let seconds: f64 = row.try_get(1).ok()?;
                let age = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or_default();
                Some(InDoubt { txn, age, locks: row.try_get(2).ok()? })
            };
            let found: Vec<InDoubt> = rows.into_iter().filter_map(in_doubt).collect();
            Ok(found)
        })
    }

    /// Returns the error of the last message, if it failed.
    pub fn trouble(&self) -> Option<String> {
        self.memory().trouble.clone()
    }

    /// Returns the database's URL without the password.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the id of this adapter instance, which messages about work before phase 1 must contain.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fences and floors.
impl Postgres {
    /// Checks a message against the fence, which is raised if necessary. Also returns the transaction's
    /// state.
    async fn admit(&self, order: CoordinatorRequest) -> Result<Admission, Failure> {
        let admission = self.check_fence(order).await?;
        let due = |floor: TxnId| TxnId { number: floor.number.saturating_add(FORGET_EVERY), ..floor };
        if let Admission::Yes(TxnState { fence: Some(fence), .. }) = admission
            && fence.epoch == order.stamp.epoch
            && due(fence.floor) <= order.stamp.floor
            && let Ok(_alone) = self.forgetting.try_lock()
        {
            self.forget_marks(order).await?;
            return self.check_fence(order).await;
        }
        Ok(admission)
    }

    /// Raises the stored floor, which deletes old marks.
    ///
    /// That waits for all one-phase commits, and they may wait for a prepared transaction. So decisions never
    /// do it, and it takes only one of their sessions.
    async fn forget_marks(&self, order: CoordinatorRequest) -> Result<(), Failure> {
        let end = Instant::now() + self.timing.answer;
        loop {
            match self.raise(order).await {
                Err(failure) if failure.is(&SqlState::LOCK_NOT_AVAILABLE) && Instant::now() < end => {}
                result => return result.map(drop),
            }
        }
    }

    async fn raise(
        &self,
        CoordinatorRequest { stamp, txn, name }: CoordinatorRequest,
    ) -> Result<Stamp, Failure> {
        let mut session = self.sessions.to_decide_unless(self.interruption(txn)).await?;
        let fence = marks::raise(&mut session, stamp, name).await?;
        self.sessions.give_back(session);
        self.memory().forget_below(fence.floor);
        Ok(fence)
    }

    /// Same as [`Postgres::admit`], but raises the fence only for a new incarnation.
    async fn check_fence(&self, order: CoordinatorRequest) -> Result<Admission, Failure> {
        let CoordinatorRequest { stamp, txn, name } = order;
        if stamp.floor.coordinator != txn.coordinator {
            return Err(Failure::invalid("the message contains the floor of another coordinator"));
        }
        let state = self.look_up(txn, name).await?;
        let fence = match state.fence {
            Some(fence) if fence.epoch >= stamp.epoch => fence,
            _ => self.raise(order).await?,
        };
        Ok(if fence.epoch > stamp.epoch {
            Admission::Fenced(fence.epoch)
        } else if txn < fence.floor.max(stamp.floor) {
            Admission::BelowFloor(state)
        } else {
            Admission::Yes(state)
        })
    }

    /// Creates the answer to a message that was not admitted. Votes no only if nothing can have been
    /// promised.
    fn not_admitted(&self, txn: TxnId, admission: Result<Admission, Failure>, may_vote_no: bool) -> Answer {
        match admission {
            Ok(Admission::Fenced(epoch)) => {
                self.memory().open.remove(&txn);
                Ok(Some(Message::Fenced { coordinator: txn.coordinator, epoch }))
            }
            Ok(_) => Ok(None),
            Err(failure @ (Failure::Unreachable(_) | Failure::Busy | Failure::Refused { .. }))
                if may_vote_no =>
            {
                Ok(Some(no(txn, failure.refusal())))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Queries a transaction's state. Tries twice, because an idle connection may have been lost.
    async fn look_up(&self, txn: TxnId, name: Name) -> Result<TxnState, Failure> {
        for _ in 0..2 {
            let mut session = self.sessions.to_decide_unless(self.interruption(txn)).await?;
            match marks::look_up(&mut session, txn, name).await {
                Ok(state) => {
                    self.sessions.give_back(session);
                    return Ok(state);
                }
                Err(Failure::Lost(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        Err(Failure::Unreachable("cannot connect to PostgreSQL: connections close immediately".into()))
    }
}

/// Lists prepared transactions with their age and locked tables. A prepared transaction's locks belong to the
/// holder of its transaction id that has no process. Plain reads and predicate locks are omitted, because
/// they block nobody.
const PREPARED: &str = "\
SELECT p.gid, extract(epoch FROM now() - p.prepared)::float8, array(
  SELECT DISTINCT l.relation::regclass::text FROM pg_locks holder
  JOIN pg_locks l ON l.virtualtransaction = holder.virtualtransaction AND l.pid IS NULL
  JOIN pg_class c ON c.oid = l.relation
  WHERE holder.transactionid = p.transaction AND holder.granted AND holder.pid IS NULL AND l.locktype = 'relation'
    AND l.mode NOT IN ('AccessShareLock', 'SIReadLock') AND c.relkind IN ('r', 'p')
    AND c.relname NOT IN ('synod_transactions', 'synod_coordinators', 'synod_heuristics')
  ORDER BY 1)
FROM pg_prepared_xacts p WHERE p.database = current_database() AND p.gid LIKE 'synod/%' ORDER BY p.prepared";

const BEGIN: &str = "BEGIN ISOLATION LEVEL SERIALIZABLE READ WRITE";

fn no(txn: TxnId, why: Refusal) -> Message {
    Message::Vote { txn, vote: Vote::No { why } }
}

fn words(failure: Failure) -> String {
    match failure {
        Failure::Busy => "too many transactions are in progress at this database: try again".into(),
        failure => failure.refusal().detail(),
    }
}

/// Returns the transaction of a message to a participant. `None` for other messages.
fn subject(message: &Message) -> Option<TxnId> {
    match message {
        Message::Work { txn, stamp, .. }
        | Message::Prepare { txn, stamp, .. }
        | Message::OnePhase { txn, stamp, .. } => (stamp.epoch == txn.epoch).then_some(*txn),
        Message::Decide { txn, .. } | Message::Ask { txn, .. } | Message::Tell { txn, .. } => Some(*txn),
        _ => None,
    }
}

fn new_incarnation() -> u64 {
    RandomState::new().build_hasher().finish() | 1
}

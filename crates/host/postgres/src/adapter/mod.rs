//! The host of [`synod_database::Adapter`] for a real server. That makes all decisions, and its crate has the
//! safety argument.

mod marks;
mod owners;
mod pool;
mod register;
mod session;
mod syntax;
mod turn;
mod url;
mod work;

pub use pool::{LoadTls, Verification};
pub use register::RegistrationError;
pub use url::InvalidUrl;

use crate::database::{InDoubt, QueryError, Timing};
use marks::Name;
use pool::{Login, Sessions};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use synod_database::{Adapter, Damage, Failure};
use synod_protocols::NodeId;
use synod_protocols::commit::{CannotResolve, Decision, HeuristicDecision, Message, TxnId};
use tokio::sync::Notify;
use turn::Turn;

/// The result of a call that waits for the database. It is boxed, so that the call is compiled in this crate,
/// and not again in each caller.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The adapter for a PostgreSQL database.
pub struct Postgres {
    participant: NodeId,
    url: String,
    sessions: Sessions,
    /// Logins of earlier registrations, which may own prepared transactions.
    former_logins: Vec<Login>,
    timing: Timing,
    shared: Arc<Shared>,
    /// Held while old marks are deleted.
    forgetting: tokio::sync::Mutex<()>,
}

/// State that outlasts a change of the URL.
#[derive(Default)]
struct Shared {
    adapter: Mutex<Adapter>,
    /// Notified when an abort may have interrupted a turn.
    aborts: Notify,
    trouble: Mutex<Option<String>>,
    /// User of the latest registration, after there was more than one.
    user: Mutex<Option<String>>,
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Postgres").field("participant", &self.participant).field("url", &self.url).finish()
    }
}

impl Postgres {
    /// Handles a message, and returns the answers for its sender. Returns nothing if the outcome is unknown,
    /// or if another message about the same transaction is in progress. The sender repeats the message. An
    /// abort is not repeated, so it interrupts work in progress. `timeout` limits the message's work.
    ///
    /// Requires a tokio runtime with I/O and time. Safe to cancel at any time.
    pub fn handle(&self, message: Message, timeout: Duration) -> Reply<'_, Vec<Message>> {
        let deadline = Instant::now() + timeout;
        Box::pin(async move {
            let Some(txn) = message.txn() else { return Vec::new() };
            let Some(name) = Name::of(txn, self.participant) else { return Vec::new() };
            let is_abort = matches!(message, Message::Decide { decision: Decision::Abort, .. });
            let Some(plan) = self.adapter().handle(message) else {
                if is_abort {
                    self.shared.aborts.notify_waiters();
                }
                return Vec::new();
            };

            let answer = Turn::new(self, txn, name, deadline).follow(plan).await;
            *lock(&self.shared.trouble) = answer.as_ref().err().map(Failure::to_string);
            answer.ok().flatten().into_iter().collect()
        })
    }

    /// Lists the transactions that this participant has prepared in the database, through any adapter. For
    /// each, ask the coordinator ([`Message::Ask`]) and pass its answer to [`Postgres::handle`]. There is no
    /// answer while the coordinator is still waiting for votes.
    ///
    /// # Errors
    /// A message for the user, if the database cannot be queried.
    pub fn in_doubt(&self) -> Reply<'_, Result<Vec<InDoubt>, QueryError>> {
        Box::pin(async move {
            let found = async {
                let session = self.sessions.to_decide().await?;
                let rows = session.within(session.client().query(PREPARED, &[])).await?;
                self.sessions.give_back(session);
                Ok(rows)
            };
            let rows = found.await.map_err(query_error)?;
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

    /// Resolves a prepared transaction manually. This breaks atomicity if the coordinator decides
    /// differently. Returns [`CannotResolve`] if the transaction is not in doubt.
    ///
    /// # Errors
    /// A message for the user, if the outcome is unknown or the note could not be written.
    pub fn resolve(
        &self,
        txn: TxnId,
        decision: Decision,
    ) -> Reply<'_, Result<Result<(), CannotResolve>, QueryError>> {
        Box::pin(async move {
            let Some(name) = Name::of(txn, self.participant) else { return Ok(Err(CannotResolve::Unknown)) };
            let busy = || QueryError(format!("{txn} is being processed: try again"));
            let plan = self.adapter().resolve(txn, decision).ok_or_else(busy)?;
            Turn::new(self, txn, name, Instant::now()).follow(plan).await.map_err(query_error)
        })
    }

    /// Lists manual resolutions that the coordinator has not confirmed, at most 1,000, the oldest first. They
    /// may come from any adapter of this participant. For each one without damage, ask the coordinator
    /// ([`Message::Ask`]) and pass its answer to [`Postgres::handle`].
    ///
    /// # Errors
    /// A message for the user, if the database cannot be queried.
    pub fn heuristics(&self) -> Reply<'_, Result<Vec<HeuristicDecision>, QueryError>> {
        Box::pin(async move {
            let found = async {
                let session = self.sessions.to_decide().await?;
                let notes = marks::notes(&session, self.participant).await?;
                self.sessions.give_back(session);
                Ok(notes)
            };
            found.await.map_err(query_error)
        })
    }

    /// Returns [`Adapter::lost`].
    pub fn lost(&self) -> Vec<TxnId> {
        self.adapter().lost().to_vec()
    }

    /// Returns [`Adapter::take_news`].
    pub fn take_news(&self) -> Vec<Damage> {
        self.adapter().take_news()
    }

    /// Returns the error of the last message, if it failed.
    pub fn trouble(&self) -> Option<String> {
        lock(&self.shared.trouble).clone()
    }

    /// Returns the database's URL without the password.
    pub fn url(&self) -> &str {
        &self.url
    }

    fn adapter(&self) -> MutexGuard<'_, Adapter> {
        lock(&self.shared.adapter)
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

fn query_error(failure: Failure) -> QueryError {
    QueryError(failure.to_string())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

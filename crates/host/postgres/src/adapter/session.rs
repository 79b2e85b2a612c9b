//! Connection pool for PostgreSQL, with timeouts and error classification.

use super::work::ANSWER_BYTES_MAX;
use super::{BEGIN, Timing};
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use synod_protocols::commit::{Refusal, one_line};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::ToSql;
use tokio_postgres::{CancelToken, Client, Config, Error, NoTls, Row, Socket, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Maximum number of sessions for work. Further requests wait until their deadline, and are then refused as
/// busy.
const WORKING_MAX: usize = 16;
/// Maximum number of sessions for queries and decisions. They are separate, so that a decision that releases
/// locks never waits for work that needs those locks.
const DECIDING_MAX: usize = 8;
/// Maximum number of prepared statements per session. When it is reached, all are dropped.
const STATEMENTS_MAX: usize = 64;

/// Time by which a statement may run past the deadline of its transaction. It saves a round trip per
/// statement.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);

/// Undoes what a client's statements can do to a session. Prepared statements stay.
const RESET: &str = "RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; SELECT pg_advisory_unlock_all()";

/// Returns the TLS configuration for a connection, or the reason why there is none.
pub type LoadTls = fn() -> Result<rustls::ClientConfig, Box<dyn std::error::Error + Send + Sync>>;

/// Reason why an operation failed. After `Lost` the outcome is unknown; after all others it had no effect.
#[derive(Debug)]
pub(super) enum Failure {
    /// PostgreSQL has refused the operation.
    Refused { code: SqlState, why: String },
    /// The client's work has failed, as opposed to one of the adapter's own statements.
    Work(Refusal),
    /// All sessions are in use.
    Busy,
    /// The connection could not be opened.
    Unreachable(String),
    /// There was no response: **the operation may have been executed**.
    Lost(String),
}

impl Failure {
    /// Classifies an error of the client library.
    pub(super) fn of(error: &Error) -> Failure {
        let Some(db_error) = error.as_db_error() else { return Failure::Lost(one_line(&error.to_string())) };
        // The server has closed the session. The operation may already have been executed.
        let is_over = db_error.parsed_severity() != Some(Severity::Error);
        let code = db_error.code().clone();
        let why = one_line(&format!("PostgreSQL says: {}{}", db_error.message(), advice(&code)));
        if is_over { Failure::Lost(why) } else { Failure::Refused { code, why } }
    }

    /// Creates the failure of work that is invalid, whatever the data.
    pub(super) fn invalid(why: impl Into<String>) -> Failure {
        Failure::Work(Refusal::Failed { why: why.into() })
    }

    pub(super) fn is(&self, expected: &SqlState) -> bool {
        matches!(self, Failure::Refused { code, .. } if code == expected)
    }

    /// Returns the reason for a no vote. The caller must ensure that nothing can have been promised.
    pub(super) fn refusal(&self) -> Refusal {
        match self {
            Failure::Busy => Refusal::Busy,
            Failure::Refused { code, why } => classify(code, why.clone()),
            Failure::Work(refusal) => refusal.clone(),
            Failure::Unreachable(why) | Failure::Lost(why) => Refusal::Unavailable { why: why.clone() },
        }
    }
}

/// Classifies an error by its code (appendix A of PostgreSQL's manual). An order stores `Declined` as its
/// outcome, so only errors that are known to be about the data get it.
fn classify(code: &SqlState, why: String) -> Refusal {
    match (code.code().get(..2).unwrap_or_default(), code.code()) {
        // A constraint, a view's check option, a number out of range, or `RAISE EXCEPTION`.
        ("23" | "44", _) | (_, "22003" | "P0001") => Refusal::Declined { why },
        // A serialization failure, a deadlock, or a lock that is not available.
        ("40", _) | (_, "55P03" | "55006") => Refusal::Conflict { why },
        // Connections, resources, cancellations and timeouts, I/O, or a standby that is read-only.
        ("08" | "53" | "57" | "58", _) | (_, "25006") => Refusal::Unavailable { why },
        _ => Refusal::Failed { why },
    }
}

/// Returns advice for errors that the work itself did not cause.
fn advice(code: &SqlState) -> &'static str {
    if *code == SqlState::LOCK_NOT_AVAILABLE {
        " (another transaction holds the lock: try again)"
    } else if *code == SqlState::T_R_SERIALIZATION_FAILURE || *code == SqlState::T_R_DEADLOCK_DETECTED {
        " (a concurrent transaction was faster: try again)"
    } else if *code == SqlState::QUERY_CANCELED {
        " (the statement took too long, or was cancelled)"
    } else if *code == SqlState::OUT_OF_MEMORY {
        " (if prepared transactions are the reason, raise max_prepared_transactions)"
    } else {
        ""
    }
}

/// A connection to PostgreSQL.
pub(super) struct Session {
    client: Client,
    own: LiteMap<&'static str, Statement>,
    statements: LiteMap<String, Prepared>,
    /// True if a client's statements have run since the last reset. They can change settings and take locks.
    pub(super) has_worked: bool,
    timing: Timing,
    /// Deadline of the open transaction, if it has one.
    deadline: Option<Instant>,
    /// Time at which its statement timeout was set.
    limited_at: Instant,
    driver: JoinHandle<()>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// A prepared statement.
#[derive(Clone)]
pub(super) struct Prepared {
    pub(super) statement: Statement,
    /// True if the statement returns rows, each as one JSON column.
    pub(super) gives_rows: bool,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Close the socket now, even if the server does not respond. The server rolls back an open
        // transaction.
        self.driver.abort();
    }
}

impl Session {
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Begins a transaction whose statements may run until the deadline.
    async fn begin(&mut self, deadline: Instant) -> Result<(), Failure> {
        let limit = self.limit(deadline)?;
        self.execute(&format!("{BEGIN}; {limit}")).await?;
        self.deadline = Some(deadline);
        Ok(())
    }

    /// Shortens the timeout of the next statement to the time that the earlier ones have left.
    pub(super) async fn renew_limit(&mut self) -> Result<(), Failure> {
        match self.deadline {
            Some(deadline) if self.limited_at.elapsed() > DEADLINE_SLACK => {
                let limit = self.limit(deadline)?;
                self.execute(&limit).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the statement that sets the statement timeout.
    fn limit(&mut self, deadline: Instant) -> Result<String, Failure> {
        self.limited_at = Instant::now();
        match deadline.saturating_duration_since(self.limited_at).as_millis() {
            // To PostgreSQL, zero means no timeout.
            0 => Err(Failure::Work(Refusal::Unavailable { why: "the work took too long".into() })),
            left => Ok(format!("SET LOCAL statement_timeout = {left}")),
        }
    }

    /// Waits for a response, with a timeout that begins at the transaction's deadline if there is one.
    pub(super) async fn within<T>(
        &self,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let timeout = left.unwrap_or_default() + self.timing.answer;
        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => answer.map_err(|error| Failure::of(&error)),
            Err(_) => Err(Failure::Lost(format!("no response within {timeout:?}"))),
        }
    }

    /// Executes statements without parameters and results.
    pub(super) async fn execute(&self, statements: &str) -> Result<(), Failure> {
        self.within(self.client.batch_execute(statements)).await
    }

    /// Executes one of the adapter's own statements, which is prepared on first use. Returns the first row,
    /// if any.
    pub(super) async fn ask(
        &mut self,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Option<Row>, Failure> {
        let statement = match self.own.get(sql) {
            Some(statement) => statement.clone(),
            None => {
                let statement = self.within(self.client.prepare(sql)).await?;
                self.own.insert(sql, statement.clone());
                statement
            }
        };
        self.within(self.client.query_opt(&statement, parameters)).await
    }

    /// Prepares a client's statement. Rows are returned as JSON, so that all types are handled in the same
    /// way.
    pub(super) async fn prepare(&mut self, sql: &str) -> Result<Prepared, Failure> {
        if let Some(prepared) = self.statements.get(sql) {
            return Ok(prepared.clone());
        }
        let mut statement = self.within(self.client.prepare(sql)).await?;
        let gives_rows = !statement.columns().is_empty();
        if gives_rows {
            let mut names = BTreeSet::new();
            if let Some(column) = statement.columns().iter().find(|column| !names.insert(column.name())) {
                let why = format!("two columns have the name {:?}: rename one with AS", column.name());
                return Err(Failure::invalid(why));
            }
            // A row that is too large is cut before it is sent, and then refused.
            let sql = sql.trim_end().trim_end_matches(';');
            let most = ANSWER_BYTES_MAX + 1;
            let as_json =
                format!("WITH given AS ({sql}\n) SELECT left(row_to_json(given.*)::text, {most}) FROM given");
            statement = self.within(self.client.prepare(&as_json)).await?;
        }
        if self.statements.len() >= STATEMENTS_MAX {
            self.statements.clear();
        }
        let prepared = Prepared { statement, gives_rows };
        self.statements.insert(sql.to_owned(), prepared.clone());
        Ok(prepared)
    }
}

/// All sessions of an adapter.
pub(super) struct Sessions {
    config: Config,
    timing: Timing,
    pub(super) tls: LoadTls,
    idle: Mutex<Vec<Session>>,
    working: Arc<Semaphore>,
    deciding: Arc<Semaphore>,
}

impl Sessions {
    pub(super) fn new(mut config: Config, timing: Timing) -> Sessions {
        config.application_name("synod").connect_timeout(timing.statement).tcp_user_timeout(timing.answer);
        Sessions {
            config,
            timing,
            tls: || Err("the URL requires TLS, but the adapter has none: call `Postgres::with_tls`".into()),
            idle: Mutex::default(),
            working: Arc::new(Semaphore::new(WORKING_MAX)),
            deciding: Arc::new(Semaphore::new(DECIDING_MAX)),
        }
    }

    /// Returns a session with an open transaction for work. Leaves the queue when `give_up` completes.
    pub(super) async fn to_work_unless(
        &self,
        deadline: Instant,
        give_up: impl Future<Output = ()>,
    ) -> Result<Session, Failure> {
        let mut session = self.take(permit(&self.working, deadline, give_up).await?).await?;
        session.begin(deadline).await?;
        Ok(session)
    }

    /// Returns a session for queries and decisions.
    pub(super) async fn to_decide(&self) -> Result<Session, Failure> {
        self.to_decide_unless(std::future::pending()).await
    }

    /// Same as [`Sessions::to_decide`], but leaves the queue when `give_up` completes.
    pub(super) async fn to_decide_unless(
        &self,
        give_up: impl Future<Output = ()>,
    ) -> Result<Session, Failure> {
        let deadline = Instant::now() + self.timing.statement;
        self.take(permit(&self.deciding, deadline, give_up).await?).await
    }

    async fn take(&self, permit: OwnedSemaphorePermit) -> Result<Session, Failure> {
        loop {
            let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            match idle {
                Some(mut session) if !session.client.is_closed() => {
                    if std::mem::take(&mut session.has_worked) {
                        let reset = format!("{RESET}; {}", self.settings());
                        if session.execute(&reset).await.is_err() {
                            continue;
                        }
                    }
                    session._permit = Some(permit);
                    return Ok(session);
                }
                Some(_) => {}
                None => break,
            }
        }
        let mut session = self.connect().await?;
        session._permit = Some(permit);
        Ok(session)
    }

    /// Returns a session to the pool. It must not have an open transaction.
    pub(super) fn give_back(&self, mut session: Session) {
        session._permit = None;
        session.deadline = None;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(session);
    }

    /// Asks PostgreSQL to cancel a session's statement. If that fails, the statement ends at its timeout.
    pub(super) async fn cancel(&self, token: CancelToken) {
        let cancelled = async {
            match self.config.get_ssl_mode() {
                SslMode::Require => token.cancel_query(MakeRustlsConnect::new((self.tls)().ok()?)).await.ok(),
                _ => token.cancel_query(NoTls).await.ok(),
            }
        };
        let _ = tokio::time::timeout(self.timing.answer, cancelled).await;
    }

    /// Returns the statements that configure a session.
    fn settings(&self) -> String {
        let timing = self.timing;
        // An acknowledged commit must be durable, even if the database's default is asynchronous.
        format!(
            "SET lock_timeout = {}; SET statement_timeout = {}; \
             SET idle_in_transaction_session_timeout = {}; \
             SELECT set_config('synchronous_commit', 'on', false) \
             WHERE current_setting('synchronous_commit') IN ('off', 'local')",
            timing.lock.as_millis(),
            timing.statement.as_millis(),
            timing.open.as_millis(),
        )
    }

    async fn connect(&self) -> Result<Session, Failure> {
        let (client, driver) = match self.config.get_ssl_mode() {
            SslMode::Require => {
                let tls = (self.tls)().map_err(|error| Failure::Unreachable(error.to_string()))?;
                self.connect_with(MakeRustlsConnect::new(tls)).await?
            }
            // Other modes do not protect from an attacker, who could turn TLS off.
            _ => self.connect_with(NoTls).await?,
        };
        let timing = self.timing;
        let session = Session {
            client,
            own: LiteMap::new(),
            statements: LiteMap::new(),
            has_worked: false,
            timing,
            deadline: None,
            limited_at: Instant::now(),
            driver,
            _permit: None,
        };
        match session.execute(&self.settings()).await {
            Ok(()) => Ok(session),
            Err(failure) => Err(Failure::Unreachable(super::words(failure))),
        }
    }

    /// Connects, and drives the connection on a task of its own.
    async fn connect_with<T>(&self, tls: T) -> Result<(Client, JoinHandle<()>), Failure>
    where
        T: MakeTlsConnect<Socket>,
        T::Stream: Send + 'static,
    {
        let unreachable = |error: Error| match Failure::of(&error) {
            Failure::Refused { why, .. } => Failure::Unreachable(why),
            _ => {
                Failure::Unreachable(one_line(&format!("cannot connect to PostgreSQL: {}", cause_of(&error))))
            }
        };
        let connected = tokio::time::timeout(self.timing.answer, self.config.connect(tls)).await;
        let no_answer = |_| Failure::Unreachable("cannot connect to PostgreSQL: no response".into());
        let (client, connection) = connected.map_err(no_answer)?.map_err(unreachable)?;
        let driver = tokio::spawn(async move {
            // Ignore the result: the next user of the session gets the error.
            let _ = connection.await;
        });
        Ok((client, driver))
    }
}

async fn permit(
    kind: &Arc<Semaphore>,
    deadline: Instant,
    give_up: impl Future<Output = ()>,
) -> Result<OwnedSemaphorePermit, Failure> {
    tokio::select! {
        biased;
        _ = tokio::time::timeout_at(deadline.into(), give_up) => Err(Failure::Busy),
        permit = Arc::clone(kind).acquire_owned() => permit.map_err(|_| Failure::Busy),
    }
}

/// Returns the innermost cause of an error, which is the most specific.
fn cause_of(error: &Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(below) = cause.source() {
        cause = below;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::Describe;

    #[test]
    fn only_errors_about_the_data_decline_a_transaction() {
        for (code, expected) in [
            (SqlState::CHECK_VIOLATION, "declined"),
            (SqlState::UNIQUE_VIOLATION, "declined"),
            (SqlState::RAISE_EXCEPTION, "declined"),
            (SqlState::T_R_SERIALIZATION_FAILURE, "conflict"),
            (SqlState::T_R_DEADLOCK_DETECTED, "conflict"),
            (SqlState::LOCK_NOT_AVAILABLE, "conflict"),
            (SqlState::QUERY_CANCELED, "unavailable"),
            (SqlState::CONNECTION_FAILURE, "unavailable"),
            (SqlState::DISK_FULL, "unavailable"),
            (SqlState::TOO_MANY_CONNECTIONS, "unavailable"),
            (SqlState::OUT_OF_MEMORY, "unavailable"),
            (SqlState::READ_ONLY_SQL_TRANSACTION, "unavailable"),
            (SqlState::INSUFFICIENT_PRIVILEGE, "failed"),
            (SqlState::UNDEFINED_TABLE, "failed"),
            (SqlState::SYNTAX_ERROR, "failed"),
            (SqlState::DATA_CORRUPTED, "failed"),
            (SqlState::from_code("ZZ999"), "failed"),
        ] {
            assert_eq!(classify(&code, String::new()).name(), expected, "{code:?}");
        }
    }
}

//! A connection to PostgreSQL, with timeouts and the classification of its errors.

use super::{BEGIN, Timing};
use litemap::LiteMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use synod_database::Failure;
use synod_protocols::commit::{Refusal, one_line};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::ToSql;
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Error, NoTls, Row, Socket, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Time by which a statement may run past the deadline of its transaction. It saves a round trip per
/// statement.
const DEADLINE_SLACK: Duration = Duration::from_millis(100);

/// A connection to PostgreSQL.
pub(super) struct Session {
    client: Client,
    /// The adapter's own prepared statements.
    own: LiteMap<&'static str, Statement>,
    /// True if a client's statements have run since the last reset. They can change settings and take locks.
    pub(super) has_worked: bool,
    pub(super) is_reusable: bool,
    has_cancelled_wait: Arc<AtomicBool>,
    timing: Timing,
    /// Deadline of the open transaction, if it has one.
    deadline: Option<Instant>,
    /// Time at which its statement timeout was set.
    limited_at: Instant,
    driver: JoinHandle<()>,
    tls: Option<MakeRustlsConnect>,
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Close the socket now, even if the server does not respond. The server rolls back an open
        // transaction.
        self.driver.abort();
    }
}

impl Session {
    /// Connects, and drives the connection on a task of its own.
    pub(super) async fn open(
        config: &Config,
        tls: Option<MakeRustlsConnect>,
        timing: Timing,
    ) -> Result<Session, Error> {
        let has_cancelled_wait = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_cancelled_wait);
        let (client, driver) = match tls.clone() {
            Some(tls) => config.connect(tls).await.map(|(client, link)| (client, drive(link, flag)))?,
            None => config.connect(NoTls).await.map(|(client, link)| (client, drive(link, flag)))?,
        };
        Ok(Session {
            client,
            own: LiteMap::new(),
            has_worked: false,
            is_reusable: true,
            has_cancelled_wait,
            timing,
            deadline: None,
            limited_at: Instant::now(),
            driver,
            tls,
            permit: None,
        })
    }

    /// Applies the adapter's settings.
    pub(super) async fn configure(&self) -> Result<(), Failure> {
        self.execute(&self.settings()).await
    }

    /// Returns the statements that undo a client's changes of the role and the settings.
    pub(super) fn restoration(&self) -> String {
        format!("RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; {}", self.settings())
    }

    /// Undoes what a client's statements can do to a session, if any have run.
    pub(super) async fn maybe_reset(&mut self) -> Result<(), Failure> {
        if std::mem::take(&mut self.has_worked) {
            self.execute(&format!("{}; SELECT pg_advisory_unlock_all()", self.restoration())).await?;
        }
        Ok(())
    }

    /// Forgets what belongs to the session's last user.
    pub(super) fn release(&mut self) {
        self.permit = None;
        self.deadline = None;
        self.take_cancelled_wait();
    }

    /// True if PostgreSQL has stopped waiting for its synchronous standby since the last call.
    pub(super) fn take_cancelled_wait(&self) -> bool {
        self.has_cancelled_wait.swap(false, Ordering::SeqCst)
    }

    /// Closes the session, and asks PostgreSQL to cancel its statement. Otherwise the server's process would
    /// keep its locks until the statement's timeout, and wait for a missing standby without any.
    pub(super) fn cancel(mut self) {
        let token = self.client.cancel_token();
        let tls = self.tls.take();
        tokio::spawn(tokio::time::timeout(self.timing.answer, async move {
            match tls {
                Some(tls) => token.cancel_query(tls).await,
                None => token.cancel_query(NoTls).await,
            }
        }));
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Begins a transaction whose statements may run until the deadline.
    pub(super) async fn begin(&mut self, deadline: Instant) -> Result<(), Failure> {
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
            Ok(answer) => answer.map_err(|error| failure_of(&error)),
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

    /// Returns the statements that configure a session. A commit must wait for the disk and the standby, and
    /// the warning about a cancelled wait must arrive, whatever the database's defaults are or become.
    fn settings(&self) -> String {
        let timing = self.timing;
        format!(
            "SET lock_timeout = {}; SET statement_timeout = {}; \
             SET idle_in_transaction_session_timeout = {}; SET client_min_messages = warning; \
             SELECT set_config('synchronous_commit', CASE current_setting('synchronous_commit') \
             WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false)",
            timing.lock.as_millis(),
            timing.statement.as_millis(),
            timing.open.as_millis(),
        )
    }
}

/// Classifies an error of the client library.
pub(super) fn failure_of(error: &Error) -> Failure {
    let Some(db_error) = error.as_db_error() else { return Failure::Lost(one_line(&error.to_string())) };
    // The server has closed the session. The operation may already have been executed.
    let is_over = db_error.parsed_severity() != Some(Severity::Error);
    let code = db_error.code();
    let why = one_line(&format!("PostgreSQL says: {}{}", db_error.message(), advice(code)));
    if is_over { Failure::Lost(why) } else { Failure::Refused { code: code.code().to_owned(), why } }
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

/// Polls a connection. A notice is seen before the response that follows it reaches the client.
fn drive<T>(mut connection: Connection<Socket, T>, has_cancelled_wait: Arc<AtomicBool>) -> JoinHandle<()>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    tokio::spawn(async move {
        // Ignore an error: the next user of the session gets one too.
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if matches!(message, AsyncMessage::Notice(notice) if is_cancelled_wait(&notice)) {
                has_cancelled_wait.store(true, Ordering::SeqCst);
            }
        }
    })
}

/// True for the warning that a commit may not have reached the standby. It has no code of its own and its
/// text is translated, so its source identifies it. A warning without a source counts too.
fn is_cancelled_wait(notice: &DbError) -> bool {
    notice.parsed_severity() == Some(Severity::Warning)
        && notice.file().is_none_or(|file| file == "syncrep.c")
}

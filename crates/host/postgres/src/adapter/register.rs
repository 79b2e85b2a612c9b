//! Registration of a database: checks if it can take part, and recommends changes if not.

use super::marks::{self, Name, TABLES};
use super::pool::{LoadTls, Sessions};
use super::session::{Session, failure_of};
use super::url::{self, InvalidUrl};
use super::{BEGIN, Postgres, Reply, Timing, lock};
use std::fmt;
use std::sync::Arc;
use synod_database::{Failure, UNDEFINED_OBJECT, UNIQUE_VIOLATION};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, TxnId};
use tokio_postgres::error::SqlState;

/// Maximum number of former logins that an adapter keeps. The oldest is forgotten.
const FORMER_LOGINS_MAX: usize = 4;
/// Oldest supported PostgreSQL version, as in `server_version_num`.
const VERSION_MIN: i32 = 130_000;
/// Oldest supported PostgreSQL version, as text.
const VERSION_MIN_NAME: &str = "13";

/// Reason why a database cannot take part, with a recommendation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationError {
    /// The server cannot be reached, or refuses the login.
    Reach(String),
    /// The PostgreSQL version is too old.
    Version {
        /// Version of the server.
        found: String,
    },
    /// The server is a standby.
    Standby,
    /// Prepared transactions are disabled or not durable. Contains the required configuration.
    Prepare(String),
    /// The user lacks a privilege.
    Permission(String),
}

impl fmt::Display for RegistrationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RegistrationError::Reach(why) => f.write_str(why),
            RegistrationError::Version { found } => {
                write!(f, "the server runs PostgreSQL {found}: use version {VERSION_MIN_NAME} or newer")
            }
            RegistrationError::Standby => {
                f.write_str("the server is a standby and refuses writes: use its primary")
            }
            RegistrationError::Prepare(what) => {
                write!(f, "the database does not support durable prepared transactions: {what}")
            }
            RegistrationError::Permission(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for RegistrationError {}

impl Postgres {
    /// Creates an adapter for the database at `url`, for the participant with this id. Does not connect yet.
    ///
    /// After [`Postgres::with_tls`], connections use TLS if the server offers it. If the URL's `sslmode`
    /// requires TLS, the server's certificate is verified.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub fn new(url: &str, participant: NodeId, timing: Timing) -> Result<Postgres, InvalidUrl> {
        let hosts = url::parse(url)?;
        Ok(Postgres {
            participant,
            url: url::without_password(&hosts),
            sessions: Sessions::new(hosts, timing),
            former_logins: Vec::new(),
            timing,
            shared: Arc::default(),
            forgetting: Default::default(),
        })
    }

    /// Sets the source of the TLS configuration. It is called for each new connection with TLS.
    #[must_use]
    pub fn with_tls(mut self, load: LoadTls) -> Postgres {
        self.sessions.tls = Some(load);
        self
    }

    /// Continues the work of an adapter for the same database, after a change of its URL. Otherwise a
    /// late answer about a commit that `old` has acknowledged would count as heuristic damage.
    pub fn continue_from(&mut self, old: &Postgres) {
        self.shared = Arc::clone(&old.shared);

        let user = self.sessions.login().user;
        *lock(&self.shared.user) = Some(user.clone());
        let logins = std::iter::once(old.sessions.login()).chain(old.former_logins.iter().cloned());
        self.former_logins.extend(logins.filter(|login| login.user != user));
        self.former_logins.truncate(FORMER_LOGINS_MAX);
    }

    /// Returns a text that identifies the database at any address, also on a standby that has taken over.
    ///
    /// # Errors
    /// [`RegistrationError::Reach`].
    pub fn identity(&self) -> Reply<'_, Result<String, RegistrationError>> {
        Box::pin(async move {
            let cannot = |failure: Failure| RegistrationError::Reach(failure.to_string());
            let session = self.sessions.to_decide().await.map_err(cannot)?;
            let sql = "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database \
                       WHERE datname = current_database()";
            let row = session.within(session.client().query_one(sql, &[])).await.map_err(cannot)?;
            self.sessions.give_back(session);
            row.try_get(0).map_err(|error| cannot(failure_of(&error)))
        })
    }

    /// Checks if the database can take part, creates missing tables, and tests a prepared transaction. Can be
    /// repeated.
    ///
    /// # Errors
    /// Returns [`RegistrationError`] with the reason and a recommendation.
    pub fn register(&self) -> Reply<'_, Result<(), RegistrationError>> {
        Box::pin(async move {
            let mut session = self
                .sessions
                .to_decide()
                .await
                .map_err(|failure| RegistrationError::Reach(failure.to_string()))?;
            check_server(&session).await?;
            make_tables(&session).await?;
            self.try_a_promise(&mut session).await?;
            self.await_other_owners(&session).await?;
            self.sessions.give_back(session);
            Ok(())
        })
    }

    async fn try_a_promise(&self, session: &mut Session) -> Result<(), RegistrationError> {
        // This id is never used by a coordinator, because epochs start at 1. An earlier test may have left it
        // prepared after a crash.
        let probe = TxnId { coordinator: NodeId(0), epoch: 0, number: 0 };
        let too_large = || RegistrationError::Reach("the participant's id is too large".into());
        let name = Name::of(probe, self.participant).ok_or_else(too_large)?;
        let tried = async {
            match self.end_prepared(session, name, Decision::Abort).await {
                Err(failure) if !failure.is(UNDEFINED_OBJECT) => return Err(failure),
                _ => {}
            }
            session.execute(BEGIN).await?;
            marks::mark_commit(session, name).await?;
            session.execute(&format!("PREPARE TRANSACTION '{}'", name.gid())).await?;
            self.end_prepared(session, name, Decision::Abort).await?;
            marks::look_up(session, probe, name).await
        };
        tried.await.map(drop).map_err(|failure| match failure {
            failure if failure.is(SqlState::INSUFFICIENT_PRIVILEGE.code()) => {
                RegistrationError::Permission(format!(
                    "{failure}. Grant this user SELECT, INSERT, UPDATE and DELETE on synod_transactions, \
                     synod_coordinators and synod_heuristics"
                ))
            }
            failure => RegistrationError::Prepare(failure.to_string()),
        })
    }
}

async fn check_server(session: &Session) -> Result<(), RegistrationError> {
    let sql = "SELECT current_setting('server_version_num')::int, current_setting('server_version'), pg_is_in_recovery(), \
               current_setting('max_prepared_transactions')::int, current_setting('fsync')::bool";
    let row = session.within(session.client().query_one(sql, &[])).await;
    let row = row.map_err(|failure| RegistrationError::Reach(failure.to_string()))?;
    let read = |error: tokio_postgres::Error| RegistrationError::Reach(failure_of(&error).to_string());
    let number: i32 = row.try_get(0).map_err(read)?;
    let found: String = row.try_get(1).map_err(read)?;
    if number < VERSION_MIN {
        return Err(RegistrationError::Version { found });
    }
    if row.try_get(2).map_err(read)? {
        return Err(RegistrationError::Standby);
    }
    if row.try_get::<_, i32>(3).map_err(read)? == 0 {
        return Err(RegistrationError::Prepare(
            "max_prepared_transactions is 0. Run ALTER SYSTEM SET max_prepared_transactions = 64 as a \
             superuser, then restart the server"
                .into(),
        ));
    }
    if !row.try_get::<_, bool>(4).map_err(read)? {
        return Err(RegistrationError::Prepare(
            "fsync is off, so a crash can lose prepared transactions. Run ALTER SYSTEM SET fsync = on as a \
             superuser, then SELECT pg_reload_conf()"
                .into(),
        ));
    }
    Ok(())
}

async fn make_tables(session: &Session) -> Result<(), RegistrationError> {
    let sql = "SELECT to_regclass('synod_transactions') IS NOT NULL AND to_regclass('synod_coordinators') IS NOT NULL \
               AND to_regclass('synod_heuristics') IS NOT NULL";
    let row = session.within(session.client().query_one(sql, &[])).await;
    let are_there = row.and_then(|row| row.try_get::<_, bool>(0).map_err(|error| failure_of(&error)));
    if are_there.map_err(|failure| RegistrationError::Reach(failure.to_string()))? {
        return Ok(());
    }
    match session.execute(TABLES).await {
        Ok(()) => Ok(()),
        // Another session has created them concurrently.
        Err(failure) if failure.is(UNIQUE_VIOLATION) || failure.is(SqlState::DUPLICATE_TABLE.code()) => {
            Ok(())
        }
        Err(failure) => Err(RegistrationError::Permission(format!(
            "{failure}. Allow this user to create tables, or create them as another user: {TABLES}"
        ))),
    }
}

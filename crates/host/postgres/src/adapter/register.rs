//! Registration of a database: checks if it can take part, and recommends changes if not.

use super::marks::{self, Name, TABLES};
use super::session::{Failure, LoadTls, Session, Sessions};
use super::{BEGIN, Postgres, Reply, Timing, new_incarnation, words};
use std::fmt;
use std::sync::Arc;
use synod_protocols::NodeId;
use synod_protocols::commit::TxnId;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;

/// Oldest supported PostgreSQL version, as in `server_version_num`.
const VERSION_MIN: i32 = 130_000;
/// Oldest supported PostgreSQL version, as text.
const VERSION_MIN_NAME: &str = "13";

/// An invalid database URL. Does not contain the URL, which may include a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidUrl(&'static str);

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: write postgres://USER:PASSWORD@HOST:PORT/DATABASE", self.0)
    }
}

impl std::error::Error for InvalidUrl {}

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
    /// The connection uses TLS if the URL has `sslmode=require` or `sslmode=verify-full`. Both need
    /// [`Postgres::with_tls`], and verify the server's certificate.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub fn new(url: &str, participant: NodeId, timing: Timing) -> Result<Postgres, InvalidUrl> {
        if !url.starts_with("postgres://") && !url.starts_with("postgresql://") {
            return Err(InvalidUrl("this is not the URL of a PostgreSQL database"));
        }
        let config: Config = with_known_mode(url).parse().map_err(|_| InvalidUrl("the URL is invalid"))?;
        if config.get_hosts().len() != 1 || config.get_user().is_none() || config.get_dbname().is_none() {
            return Err(InvalidUrl("the URL must contain one host, a user and a database"));
        }
        Ok(Postgres {
            participant,
            url: without_password(&config),
            incarnation: new_incarnation(),
            sessions: Sessions::new(config, timing),
            timing,
            memory: Arc::default(),
            forgetting: Default::default(),
        })
    }

    /// Sets the source of the TLS configuration. It is called for each new connection with TLS.
    #[must_use]
    pub fn with_tls(mut self, load: LoadTls) -> Postgres {
        self.sessions.tls = load;
        self
    }

    /// Continues the work of an adapter for the same database, after a change of its URL. Otherwise a
    /// late answer about a commit that `old` has acknowledged would count as heuristic damage.
    pub fn continue_from(&mut self, old: &Postgres) {
        (self.incarnation, self.memory) = (old.incarnation, Arc::clone(&old.memory));
    }

    /// Returns a text that identifies the database at any address, also on a standby that has taken over.
    ///
    /// # Errors
    /// [`RegistrationError::Reach`].
    pub fn identity(&self) -> Reply<'_, Result<String, RegistrationError>> {
        Box::pin(async move {
            let cannot = |failure| RegistrationError::Reach(words(failure));
            let session = self.sessions.to_decide().await.map_err(cannot)?;
            let sql = "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database \
                       WHERE datname = current_database()";
            let row = session.within(session.client().query_one(sql, &[])).await.map_err(cannot)?;
            self.sessions.give_back(session);
            row.try_get(0).map_err(|error| cannot(Failure::of(&error)))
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
                .map_err(|failure| RegistrationError::Reach(words(failure)))?;
            check_server(&session).await?;
            make_tables(&session).await?;
            self.try_a_promise(&mut session).await?;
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
        let roll_back = format!("ROLLBACK PREPARED '{}'", name.gid());
        let tried = async {
            match session.execute(&roll_back).await {
                Err(failure) if !failure.is(&SqlState::UNDEFINED_OBJECT) => return Err(failure),
                _ => {}
            }
            session.execute(BEGIN).await?;
            marks::mark_commit(session, name).await?;
            session.execute(&format!("PREPARE TRANSACTION '{}'", name.gid())).await?;
            session.execute(&roll_back).await?;
            marks::look_up(session, probe, name).await
        };
        tried.await.map(drop).map_err(|failure| match failure {
            failure if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                RegistrationError::Permission(format!(
                    "{}. Grant this user SELECT, INSERT, UPDATE and DELETE on synod_transactions, \
                 synod_coordinators and synod_heuristics",
                    words(failure)
                ))
            }
            failure => RegistrationError::Prepare(words(failure)),
        })
    }
}

async fn check_server(session: &Session) -> Result<(), RegistrationError> {
    let sql = "SELECT current_setting('server_version_num')::int, current_setting('server_version'), pg_is_in_recovery(), \
               current_setting('max_prepared_transactions')::int, current_setting('fsync')::bool";
    let row = session.within(session.client().query_one(sql, &[])).await;
    let row = row.map_err(|failure| RegistrationError::Reach(words(failure)))?;
    let read = |error: tokio_postgres::Error| RegistrationError::Reach(words(Failure::of(&error)));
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
    let are_there = row.and_then(|row| row.try_get::<_, bool>(0).map_err(|error| Failure::of(&error)));
    if are_there.map_err(|failure| RegistrationError::Reach(words(failure)))? {
        return Ok(());
    }
    match session.execute(TABLES).await {
        Ok(()) => Ok(()),
        // Another session has created them concurrently.
        Err(failure) if failure.is(&SqlState::UNIQUE_VIOLATION) || failure.is(&SqlState::DUPLICATE_TABLE) => {
            Ok(())
        }
        Err(failure) => Err(RegistrationError::Permission(format!(
            "{}. Allow this user to create tables, or create them as another user: {TABLES}",
            words(failure)
        ))),
    }
}

fn without_password(config: &Config) -> String {
    let host = match config.get_hosts().first() {
        Some(Host::Tcp(name)) => name.clone(),
        #[cfg(unix)]
        Some(Host::Unix(path)) => path.display().to_string(),
        None => String::new(),
    };
    let port = config.get_ports().first().copied().unwrap_or(5432);
    let user = config.get_user().unwrap_or_default();
    let database = config.get_dbname().unwrap_or_default();
    let mode = if config.get_ssl_mode() == SslMode::Require { "?sslmode=require" } else { "" };
    format!("postgres://{user}@{host}:{port}/{database}{mode}")
}

/// Replaces `verify-full` by `require`, the client library's only name for a mandatory TLS connection.
fn with_known_mode(url: &str) -> String {
    match url.rsplit_once('?') {
        Some((place, options)) => {
            format!("{place}?{}", options.replacen("sslmode=verify-full", "sslmode=require", 1))
        }
        None => url.to_owned(),
    }
}

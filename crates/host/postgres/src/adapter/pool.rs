//! The pool of sessions, and how a connection is made.

use super::Timing;
use super::session::{Session, failure_of};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use synod_database::Failure;
use synod_protocols::commit::one_line;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Maximum number of sessions for work. Further requests wait until their deadline, and are then refused as
/// busy.
const WORKING_MAX: usize = 16;
/// Maximum number of sessions for queries and decisions. They are separate, so that a decision that releases
/// locks never waits for work that needs those locks.
const DECIDING_MAX: usize = 8;

/// Returns the TLS configuration for a connection, or the reason why there is none.
pub type LoadTls = fn(Verification) -> Result<rustls::ClientConfig, Box<dyn std::error::Error + Send + Sync>>;

/// Check of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// Its authority and its name must be right, because the URL requires TLS.
    Full,
    /// Any certificate is accepted, as in libpq, because the alternative is a connection without TLS.
    None,
}

/// A user with its password.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) user: String,
    password: Vec<u8>,
}

/// All sessions of an adapter.
pub(super) struct Sessions {
    hosts: Vec<Config>,
    /// Position of the host that has accepted the last connection.
    primary: AtomicUsize,
    timing: Timing,
    pub(super) tls: Option<LoadTls>,
    idle: Mutex<Vec<Session>>,
    working: Arc<Semaphore>,
    deciding: Arc<Semaphore>,
}

impl Sessions {
    pub(super) fn new(mut hosts: Vec<Config>, timing: Timing) -> Sessions {
        for config in &mut hosts {
            config
                .application_name("synod")
                .connect_timeout(timing.statement)
                .tcp_user_timeout(timing.answer);
        }
        Sessions {
            hosts,
            primary: AtomicUsize::new(0),
            timing,
            tls: None,
            idle: Mutex::default(),
            working: Arc::new(Semaphore::new(WORKING_MAX)),
            deciding: Arc::new(Semaphore::new(DECIDING_MAX)),
        }
    }

    pub(super) fn login(&self) -> Login {
        let config = &self.hosts[0];
        Login {
            user: config.get_user().unwrap_or_default().to_owned(),
            password: config.get_password().unwrap_or_default().to_vec(),
        }
    }

    /// Returns a session for work. Leaves the queue when `give_up` completes.
    pub(super) async fn to_work_unless(
        &self,
        deadline: Instant,
        give_up: impl Future<Output = ()>,
    ) -> Result<Session, Failure> {
        self.take(permit(&self.working, deadline, give_up).await?).await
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

    /// Replaces a session by one of another user, which never enters the pool.
    pub(super) async fn log_in_again(&self, session: &mut Session, login: &Login) -> Result<(), Failure> {
        let mut other = self.connect(Some(login)).await?;
        other.permit = session.permit.take();
        other.is_reusable = false;
        *session = other;
        Ok(())
    }

    /// Returns a session to the pool. It must not have an open transaction.
    pub(super) fn give_back(&self, mut session: Session) {
        if session.is_reusable {
            session.release();
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(session);
        }
    }

    async fn take(&self, permit: OwnedSemaphorePermit) -> Result<Session, Failure> {
        let mut session = loop {
            let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(mut session) = idle else { break self.connect(None).await? };
            if !session.client().is_closed() && session.maybe_reset().await.is_ok() {
                break session;
            }
        };
        session.permit = Some(permit);
        Ok(session)
    }

    /// Connects to the first host that accepts, beginning with the one that has accepted last.
    async fn connect(&self, login: Option<&Login>) -> Result<Session, Failure> {
        let first = self.primary.load(Ordering::Relaxed);
        let mut reasons = Vec::new();
        for position in (first..self.hosts.len()).chain(0..first) {
            let mut config = self.hosts[position].clone();
            if let Some(Login { user, password }) = login {
                config.user(user).password(password);
            }
            match tokio::time::timeout(self.timing.answer, self.connect_to(&config)).await {
                Ok(Ok(session)) => {
                    self.primary.store(position, Ordering::Relaxed);
                    return Ok(session);
                }
                Ok(Err(why)) => reasons.push(why),
                Err(_) => reasons.push("cannot connect to PostgreSQL: no response".to_owned()),
            }
        }
        Err(Failure::Unreachable(one_line(&reasons.join("; "))))
    }

    async fn connect_to(&self, config: &Config) -> Result<Session, String> {
        let mode = config.get_ssl_mode();
        let tls = match (mode, self.tls) {
            (SslMode::Require, None) => return Err("the URL requires TLS: call `Postgres::with_tls`".into()),
            (SslMode::Require, Some(load)) => Some(load(Verification::Full)),
            (SslMode::Disable, _) | (_, None) => None,
            (_, Some(load)) => Some(load(Verification::None)),
        };
        let tls = tls.transpose().map_err(|error| error.to_string())?.map(|mut tls| {
            if config.get_ssl_negotiation() == SslNegotiation::Direct {
                tls.alpn_protocols = vec![b"postgresql".to_vec()];
            }
            MakeRustlsConnect::new(tls)
        });

        let is_optional = tls.is_some() && mode != SslMode::Require;
        let opened = match Session::open(config, tls, self.timing).await {
            Err(error) if is_optional && may_be_due_to_tls(&error) => {
                Session::open(config, None, self.timing).await
            }
            opened => opened,
        };
        let session = opened.map_err(|error| match failure_of(&error) {
            Failure::Refused { why, .. } => why,
            _ if mode == SslMode::Require && is_about_tls(&error) => format!(
                "cannot connect to PostgreSQL: {} (the URL's `sslmode` or `sslrootcert` requires TLS, with a \
                 certificate for this host from a CA of the system or of `trusted-ca-file`)",
                cause_of(&error)
            ),
            _ => format!("cannot connect to PostgreSQL: {}", cause_of(&error)),
        })?;
        session.configure().await.map_err(|failure| failure.to_string())?;
        Ok(session)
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

/// True if the handshake has failed, or if `pg_hba.conf` may allow only connections without TLS. After any
/// other error, another attempt would only expose the password.
fn may_be_due_to_tls(error: &Error) -> bool {
    is_about_tls(error) || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

/// The client library tells its kinds of errors apart only by their texts.
fn is_about_tls(error: &Error) -> bool {
    error.as_db_error().is_none() && error.to_string().contains("TLS")
}

/// Returns the innermost cause of an error, which is the most specific.
fn cause_of(error: &Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(below) = cause.source() {
        cause = below;
    }
    cause.to_string()
}

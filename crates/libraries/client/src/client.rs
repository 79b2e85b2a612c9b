//! Calls with failover, redirects and retries.

use crate::pool::{Endpoint, Pool};
use crate::request::Effect;
use crate::{Config, EndpointFailure, Error, Login, Request, Result};
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use synod_api::error::{ErrorCode, ErrorDetail, ErrorResponse};
use synod_api::header;
use synod_http_client::http1::{Answer, NoAnswer};
use tokio::time::{Instant, sleep_until, timeout_at};

/// Time after which a silent member is given up for the next one. Members time out after five seconds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Number of times that the pause between two members doubles. It stays short to find a new leader soon.
const FAILOVER_DOUBLINGS: u32 = 4;
/// Longest timeout. A longer one is shortened to this, so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Number of redirects in a row after which the next endpoint is tried.
const REDIRECTS_MAX: u32 = 3;
/// Size above which a response counts as lost, in bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A client of a cluster. Clones share their connections. Calls need a `tokio` runtime.
///
/// If the future of a change is dropped, its outcome is unknown.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    login: Option<Login>,
    pub(crate) timeout: Duration,
    sequencer: Option<String>,
}

/// Outcome of one attempt.
#[derive(Debug)]
enum Attempt {
    Done(Bytes),
    Refused(u16, ErrorDetail),
    Redirected(Endpoint),
    NotDone(String),
    Unknown(String),
}

impl Client {
    /// Creates a client. The first call connects.
    ///
    /// # Errors
    /// [`Error::Invalid`] if an endpoint or a certificate cannot be used.
    pub fn new(config: Config) -> Result<Client> {
        Ok(Client {
            pool: Arc::new(Pool::new(&config)?),
            login: config.login,
            timeout: config.timeout,
            sequencer: None,
        })
    }

    /// Returns a clone with another time limit for each call.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout, ..self.clone() }
    }

    /// Returns a clone whose writes, transactions and sagas take effect only while a lock is held. See
    /// [`Lock::sequencer`](crate::Lock::sequencer).
    #[must_use]
    pub fn with_sequencer(&self, sequencer: &str) -> Client {
        Client { sequencer: Some(sequencer.to_owned()), ..self.clone() }
    }

    /// Returns the address of the member that gets the next request.
    pub fn endpoint(&self) -> String {
        self.pool.target().to_string()
    }

    /// Sends a request to any route of the HTTP API, and decodes the response.
    ///
    /// # Errors
    /// [`Error::Refused`], [`Error::Unavailable`] or [`Error::OutcomeUnknown`].
    pub async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.call_until(request, after(self.timeout)).await
    }

    pub(crate) async fn call_until<T: DeserializeOwned>(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<T> {
        let body = self.send(request, deadline).await?;
        serde_json::from_slice(if body.is_empty() { b"null" } else { &body }).map_err(|why| {
            Error::OutcomeUnknown(format!(
                "the response is invalid ({why}): use the cluster's release of Synod"
            ))
        })
    }

    async fn send(&self, request: &Request, deadline: Instant) -> Result<Bytes> {
        let headers = self.headers(request)?;
        let mut target = self.pool.target();
        let mut tried: Vec<EndpointFailure> = Vec::new();
        let mut unknown = None;
        let mut failures = 0;
        let mut redirects = 0;

        while Instant::now() < deadline {
            let why = match self.attempt(&target, request, &headers, deadline).await {
                Attempt::Done(body) => return Ok(body),
                Attempt::Refused(status, ErrorDetail { code, message, conclusive, .. }) => {
                    return Err(match unknown.filter(|_| !conclusive) {
                        Some(why) => Error::OutcomeUnknown(format!("{why}; then: {message}")),
                        None => Error::Refused { status, code: code.to_string(), message },
                    });
                }
                Attempt::Redirected(leader) if redirects < REDIRECTS_MAX => {
                    redirects += 1;
                    self.pool.redirect(&leader);
                    target = leader;
                    continue;
                }
                Attempt::Redirected(leader) => format!("it redirects to {leader}, which does not lead"),
                Attempt::Unknown(why) if request.effect != Effect::None => {
                    // The deadline may have cut off the retry of a slow refusal.
                    let earlier =
                        tried.last().map(|last| format!("; before that, {}: {}", last.endpoint, last.why));
                    unknown = Some(format!("{why}{}", earlier.unwrap_or_default()));
                    why
                }
                Attempt::NotDone(why) | Attempt::Unknown(why) => why,
            };

            let endpoint = target.to_string();
            match tried.iter_mut().find(|failure| failure.endpoint == endpoint) {
                // The last attempt ends with the deadline, which does not say why the earlier ones failed.
                Some(_) if Instant::now() >= deadline => {}
                Some(failure) => failure.why = why,
                None => tried.push(EndpointFailure { endpoint, why }),
            }
            target = self.pool.after(&target);
            if unknown.is_some() && request.effect == Effect::EachTime {
                break;
            }
            redirects = 0;
            failures += 1;
            back_off(failures.min(FAILOVER_DOUBLINGS), deadline).await;
        }
        Err(unknown.map_or(Error::Unavailable(tried), Error::OutcomeUnknown))
    }

    fn headers<'a>(&'a self, request: &'a Request) -> Result<Vec<(&'a str, &'a str)>> {
        let mut headers: Vec<_> =
            request.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        headers.extend(self.login.as_ref().map(|login| ("authorization", login.authorization.as_str())));
        if request.effect != Effect::None {
            headers.extend(self.sequencer.as_deref().map(|sequencer| (header::SEQUENCER, sequencer)));
        }
        match headers.iter().find(|(_, value)| HeaderValue::from_str(value).is_err()) {
            Some((name, _)) => {
                Err(Error::Invalid(format!("the header {name} is invalid: remove its control characters")))
            }
            None => Ok(headers),
        }
    }

    async fn attempt(
        &self,
        to: &Endpoint,
        request: &Request,
        headers: &[(&str, &str)],
        deadline: Instant,
    ) -> Attempt {
        let connection = match timeout_at(deadline.min(after(CONNECT_TIMEOUT)), self.pool.connect(to)).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return Attempt::NotDone(error.to_string()),
            Err(_) => return Attempt::NotDone("no connection before the timeout".into()),
        };

        let Request { method, path, body, wait, .. } = request;
        let sent = synod_http_client::http1::Request { method, path, headers, body };
        let deadline = deadline.min(after(wait.saturating_add(ATTEMPT_TIMEOUT)));
        match timeout_at(deadline, connection.ask(&sent, RESPONSE_BYTES_MAX)).await {
            Ok(Ok((answer, connection))) => {
                self.pool.keep(to, connection);
                classify(to, answer)
            }
            Ok(Err(NoAnswer::NotSent(why))) => Attempt::NotDone(why),
            Ok(Err(NoAnswer::Lost(why))) => Attempt::Unknown(why),
            Err(_) => Attempt::Unknown(format!("no answer from {to} before the timeout")),
        }
    }
}

/// Returns the deadline of a timeout that begins now.
pub(crate) fn after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(TIMEOUT_MAX)
}

/// Sleeps for a random time that doubles with each failure.
pub(crate) async fn back_off(failures: u32, deadline: Instant) {
    let longest = Duration::from_millis(5 << failures.min(10)).min(PAUSE_MAX);
    let percent = 50 + getrandom::u32().unwrap_or(0) % 50;
    sleep_until(deadline.min(after(longest * percent / 100))).await;
}

fn classify(from: &Endpoint, answer: Answer) -> Attempt {
    let status = answer.status;
    if status.is_success() {
        return Attempt::Done(answer.body);
    }
    if status == StatusCode::TEMPORARY_REDIRECT {
        return match answer.header("location").and_then(Endpoint::parse) {
            // The next request would show the login to the network.
            Some(leader) if from.is_secure && !leader.is_secure => {
                Attempt::NotDone(format!("it redirects to {leader}, which is not encrypted"))
            }
            Some(leader) => Attempt::Redirected(leader),
            None => Attempt::NotDone("it is not the leader, and does not know the leader".into()),
        };
    }

    let error = match serde_json::from_slice(&answer.body) {
        Ok(ErrorResponse { error }) => error,
        Err(_) if answer.body.is_empty() => ErrorDetail::new(ErrorCode::Other, status.to_string()),
        Err(_) => ErrorDetail::new(
            ErrorCode::Other,
            format!("{:.1000}", String::from_utf8_lossy(&answer.body).trim()),
        ),
    };
    if error.temporary {
        Attempt::NotDone(error.message)
    } else if status.is_client_error() || status == StatusCode::INSUFFICIENT_STORAGE {
        Attempt::Refused(status.as_u16(), error)
    } else {
        Attempt::Unknown(error.message)
    }
}

#[cfg(test)]
mod tests;

//! Calls with failover and retries.

use crate::pool::{Endpoint, Pool};
use crate::request::Effect;
use crate::{Config, EndpointFailure, Error, Login, Request, Result};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use serde::de::DeserializeOwned;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use synod_api::error::{ErrorCode, ErrorDetail, ErrorResponse};
use synod_api::header;
use synod_http_client::http1::{Answer, NoAnswer};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Time after which a silent member is given up for the next one. Members time out after five seconds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Number of times that the pause between two members doubles. It stays short to find a new leader soon.
const FAILOVER_DOUBLINGS: u32 = 4;
/// Longest time before its deadline in which a refused change is no longer retried.
const RETRY_MARGIN_MAX: Duration = Duration::from_secs(1);
/// Longest timeout. A longer one is shortened to this, so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Longest interval between two checks that a slow member is alive, and the timeout of such a check.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Shortest such interval, for clients with a very short timeout.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Size above which a response counts as lost, in bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A client of a cluster. Clones share their connections, and work in any thread and any `tokio` runtime.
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

    /// Returns a clone for changes that cannot depend on a lock.
    pub(crate) fn without_sequencer(&self) -> Client {
        Client { sequencer: None, ..self.clone() }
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
        self.call_again(request, deadline, &mut None).await
    }

    /// Sends a change that may be the same as an earlier one. `lost` describes the latest attempt of either
    /// whose response was lost. While there is one, only a conclusive refusal says that nothing was applied.
    pub(crate) async fn call_again<T: DeserializeOwned>(
        &self,
        request: &Request,
        deadline: Instant,
        lost: &mut Option<String>,
    ) -> Result<T> {
        let body = self.send(request, deadline, lost).await?;
        serde_json::from_slice(if body.is_empty() { b"null" } else { &body }).map_err(|why| {
            Error::OutcomeUnknown(format!(
                "the response is invalid ({why}): use the cluster's release of Synod"
            ))
        })
    }

    async fn send(&self, request: &Request, deadline: Instant, lost: &mut Option<String>) -> Result<Bytes> {
        let headers = self.headers(request)?;
        let mut target = self.pool.target();
        let mut tried: Vec<EndpointFailure> = Vec::new();
        let mut failures = 0;
        let margin = (deadline.saturating_duration_since(Instant::now()) / 10).min(RETRY_MARGIN_MAX);

        while Instant::now() < deadline {
            let why = match self.attempt(target, request, &headers, deadline).await {
                Attempt::Done(body) => return Ok(body),
                Attempt::Refused(_, ErrorDetail { code: ErrorCode::OrderReused, message, .. }) => {
                    return Err(Error::OrderReused(message));
                }
                Attempt::Refused(status, ErrorDetail { code, message, conclusive, .. }) => {
                    return Err(match lost.as_ref().filter(|_| !conclusive) {
                        Some(why) => Error::OutcomeUnknown(format!("{why}; then: {message}")),
                        None => Error::Refused { status, code, message },
                    });
                }
                Attempt::Unknown(why) if request.effect != Effect::None => {
                    // The deadline may have cut off the retry of a slow refusal.
                    let earlier =
                        tried.last().map(|last| format!("; before that, {}: {}", last.endpoint, last.why));
                    *lost = Some(format!("{why}{}", earlier.unwrap_or_default()));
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
            target = self.pool.after(target);
            if lost.is_some() && request.effect == Effect::EachTime {
                break;
            }
            failures += 1;
            back_off(failures.min(FAILOVER_DOUBLINGS), deadline).await;
            // If the deadline cut off a retry, a change that has certainly failed would end as unknown.
            if request.effect != Effect::None && lost.is_none() && after(margin) >= deadline {
                break;
            }
        }
        Err(lost.clone().map_or(Error::Unavailable(tried), Error::OutcomeUnknown))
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

        let body = &request.encode(deadline.saturating_duration_since(Instant::now()));
        let sent =
            synod_http_client::http1::Request { method: &request.method, path: &request.path, headers, body };
        let deadline = match request.has_timeout {
            true => deadline,
            false => deadline.min(after(request.wait.saturating_add(ATTEMPT_TIMEOUT))),
        };
        let answered = tokio::select! {
            biased;
            answered = timeout_at(deadline, connection.ask(&sent, RESPONSE_BYTES_MAX)) => answered,
            () = self.until_frozen(to, request) => {
                return Attempt::Unknown(format!("{to} has stopped responding"));
            }
        };
        match answered {
            Ok(Ok((answer, connection))) => {
                self.pool.keep(to, connection);
                classify(answer)
            }
            Ok(Err(NoAnswer::NotSent(why))) => Attempt::NotDone(why),
            Ok(Err(NoAnswer::Lost(why))) => Attempt::Unknown(why),
            Err(_) => Attempt::Unknown(format!("no answer from {to} before the timeout")),
        }
    }

    /// Waits until a member with a slow request does not even answer a health check, provided that another
    /// one could take the request. So a slow transaction or a long poll gets all of its time, and a frozen
    /// member only a part of it.
    async fn until_frozen(&self, member: &Endpoint, request: &Request) {
        let interval = (self.timeout / 4).clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX);
        sleep(interval).await;
        if request.effect == Effect::EachTime || !self.pool.can_fail_over().await {
            return pending().await;
        }
        while timeout_at(after(interval), self.probe(member)).await.is_ok() {
            sleep(interval).await;
        }
    }

    /// Returns when the member has reacted in any way. One that stops refuses connections, but still finishes
    /// its requests.
    async fn probe(&self, member: &Endpoint) {
        let Ok(connection) = self.pool.connect(member).await else { return };
        let body = &Bytes::new();
        let request =
            synod_http_client::http1::Request { method: &Method::GET, path: "/livez", headers: &[], body };
        if let Ok((_, connection)) = connection.ask(&request, RESPONSE_BYTES_MAX).await {
            self.pool.keep(member, connection);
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

fn classify(answer: Answer) -> Attempt {
    let status = answer.status;
    if status.is_success() {
        return Attempt::Done(answer.body);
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

//! The library `synod-client`, with a command's options and error messages.

use super::http::{HttpClient, is_secure};
use super::tls;
use crate::common::arguments::{Cluster, Login};
use crate::common::failure::Failure;
use crate::common::runtime::block_on;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use synod_api::to_json;
use synod_client::Config;

pub use synod_client::{Client, EndpointFailure, Error, ErrorCode, Request, new_key, segment};

/// Pause between the attempts of [`insist`].
const AGAIN: Duration = Duration::from_millis(50);

/// Creates a client with the endpoints, the user and the timeout of a command.
///
/// # Errors
/// As [`client_at`].
pub fn client(cluster: &Cluster) -> Result<Client, Error> {
    client_at(cluster.endpoints(), &cluster.login, cluster.timeout)
}

/// Creates a client with the TLS options of this command. The first call connects.
///
/// # Errors
/// [`Error::Invalid`] if an endpoint is invalid, or if the user's password is missing.
pub fn client_at(endpoints: &[String], login: &Login, timeout: Duration) -> Result<Client, Error> {
    let user = login.name_and_password().map_err(|error| Error::Invalid(error.to_string()))?;
    let mut config = Config::new(endpoints);
    config.login = user.map(|(name, password)| synod_client::Login::new(name, password));
    config.timeout = timeout;
    if endpoints.iter().any(|endpoint| is_secure(endpoint)) {
        config.tls = tls::files();
    }
    Client::new(config)
}

/// Creates a client without a user, for members that this command has started.
///
/// # Panics
/// If an endpoint is invalid.
pub fn local_client(endpoints: &[String], timeout: Duration) -> Client {
    client_at(endpoints, &Login::default(), timeout).expect("the command has chosen the endpoints")
}

/// Creates a client of a member, with the TLS options of this command.
pub fn client_of(endpoint: &str) -> HttpClient {
    match is_secure(endpoint) {
        true => HttpClient::new(endpoint).with_tls(tls::client()),
        false => HttpClient::new(endpoint),
    }
}

/// Creates a request for which one member gets the whole timeout, because administrative requests can take
/// long. The body `()` stands for none.
pub fn request(method: Method, path: &str, body: &impl Serialize) -> Request {
    let request = Request::new(method, path).wait(Duration::MAX);
    let body = to_json(body);
    if body.is_null() { request } else { request.json(&body) }
}

/// Sends one request of a command, without a body. `path` is, for example, `/v1/sagas`.
///
/// # Errors
/// See [`Error`], which tells if the request may have been applied.
pub fn call<T: DeserializeOwned>(cluster: &Cluster, method: Method, path: &str) -> Result<T, Error> {
    send(cluster, method, path, &())
}

/// Sends one request of a command.
///
/// # Errors
/// See [`Error`], which tells if the request may have been applied.
pub fn send<T: DeserializeOwned>(
    cluster: &Cluster,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Error> {
    block_on(client(cluster)?.call(&request(method, path, body)))
}

/// Sends a change with an idempotency key, so that it takes effect at most once although it is retried.
///
/// # Errors
/// See [`Error`], which tells if the request may have been applied.
pub async fn call_once<T: DeserializeOwned>(client: &Client, request: Request) -> Result<T, Error> {
    client.call(&request.idempotency_key(&new_key())).await
}

/// Repeats an idempotent request until it succeeds, is refused with a status from 400 to 499, or the time is
/// up.
///
/// # Errors
/// The error of the last attempt.
pub async fn insist<T>(
    until: Instant,
    mut attempt: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    loop {
        match attempt().await {
            Err(error) if !is_final(&error) && Instant::now() < until => tokio::time::sleep(AGAIN).await,
            result => return result,
        }
    }
}

/// Prints a body as one line, for the option `--json`.
pub fn print_json(body: &impl Serialize) {
    println!("{}", to_json(body));
}

/// Returns the message of an error, with advice for the command line.
pub fn describe(error: &Error) -> String {
    match error {
        Error::OutcomeUnknown(why) => super::unknown_message(why),
        Error::Unavailable(tried) => {
            super::unreachable_message(tried.iter().map(|failure| (&failure.endpoint, &failure.why)))
        }
        other => other.to_string(),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let text = describe(&error);
        if is_final(&error) { Failure::No(text) } else { Failure::Unreachable(text) }
    }
}

/// True if the request itself is at fault, so that a retry cannot succeed.
fn is_final(error: &Error) -> bool {
    matches!(error, Error::Refused { status: 400..=499, .. } | Error::Invalid(_) | Error::OrderReused(_))
}

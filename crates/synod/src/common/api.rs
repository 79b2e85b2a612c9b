//! The library `synod-client`, with a command's options and error messages.

use super::http::{HttpClient, is_secure};
use super::tls;
use crate::common::arguments::{self, Cluster};
use crate::common::failure::Failure;
use crate::common::runtime::block_on;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::{Duration, Instant};
use synod_api::to_json;
use synod_client::api::header;
use synod_client::{Client, Config, Error, Login, Request};

pub use synod_client::{new_key, segment};

/// Pause between the attempts of [`insist`].
const AGAIN: Duration = Duration::from_millis(50);

/// Error of a call.
#[derive(Debug)]
pub enum CallError {
    /// A member answered with an error. If the status is 400 to 499, the request had no effect.
    Refused {
        /// HTTP status code.
        status: u16,
        /// Error code for programs; empty if the answer had none.
        code: String,
        /// Error message: what happened and what to do.
        message: String,
    },
    /// No member accepted the request in time, so it had no effect. Lists each endpoint with its error.
    Unreachable(Vec<(String, String)>),
    /// The request was sent, and it is unknown whether it was or will be carried out.
    Unknown(String),
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallError::Refused { message, .. } => f.write_str(message),
            CallError::Unknown(why) => super::write_unknown(f, why),
            CallError::Unreachable(tried) => super::write_unreachable(f, tried),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        let text = error.to_string();
        match error {
            CallError::Refused { status: 400..=499, .. } => Failure::No(text),
            _ => Failure::Unreachable(text),
        }
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> CallError {
        match error {
            Error::Refused { status, code, message } => CallError::Refused { status, code, message },
            Error::Unavailable(tried) => CallError::Unreachable(
                tried.into_iter().map(|failure| (failure.endpoint, failure.why)).collect(),
            ),
            Error::OutcomeUnknown(why) => CallError::Unknown(why),
            other => CallError::Refused { status: 400, code: String::new(), message: other.to_string() },
        }
    }
}

/// A client's session with a cluster.
pub struct Session {
    /// The client, or the reason why the options are invalid, which every call reports.
    client: Result<Client, String>,
    login: Option<Login>,
    /// Address of the member that receives the next call.
    target: String,
    timeout: Duration,
    /// Session token of the store. It is sent with every call.
    token: Option<String>,
    /// Sequencer on which all calls depend.
    sequencer: Option<String>,
}

impl Session {
    /// Creates a session; the first call connects. `number` selects the first member, so that clients are
    /// spread over the members. `timeout` limits each call.
    pub fn new(endpoints: &[String], number: usize, timeout: Duration) -> Session {
        let mut rotated = endpoints.to_vec();
        rotated.rotate_left(number % endpoints.len().max(1));
        Session::with_login(&rotated, None, timeout)
    }

    /// Creates a session with the endpoints, the timeout and the user of a command.
    ///
    /// # Errors
    /// The user's password is missing.
    pub fn of(cluster: &Cluster) -> Result<Session, CallError> {
        Session::for_user(&cluster.login, cluster.endpoints(), cluster.timeout)
    }

    /// Creates a session whose requests are made by the user of `login`, if it has one.
    ///
    /// # Errors
    /// The user's password is missing.
    pub fn for_user(
        login: &arguments::Login,
        endpoints: &[String],
        timeout: Duration,
    ) -> Result<Session, CallError> {
        let user = login.name_and_password().map_err(|error| Error::Invalid(error.to_string()))?;
        let login = user.map(|(name, password)| Login::new(name, password));
        Ok(Session::with_login(endpoints, login, timeout))
    }

    /// Creates a session with the same user and timeout, for one member.
    pub fn at(&self, endpoint: &str) -> Session {
        Session::with_login(&[endpoint.to_owned()], self.login.clone(), self.timeout)
    }

    fn with_login(endpoints: &[String], login: Option<Login>, timeout: Duration) -> Session {
        let mut config = Config::new(endpoints);
        config.login = login.clone();
        if endpoints.iter().any(|endpoint| is_secure(endpoint)) {
            config.tls = tls::files();
        }
        let client = Client::new(config).map_err(|why| why.to_string());
        let target = client.as_ref().map(Client::endpoint).unwrap_or_default();
        Session { client, login, target, timeout, token: None, sequencer: None }
    }

    /// Sets the session token for all later calls.
    pub fn show(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Sets the sequencer on which all later calls depend.
    pub fn set_sequencer(&mut self, sequencer: Option<String>) {
        self.sequencer = sequencer;
    }

    /// Sets the timeout of all later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Address of the member that receives the next call.
    pub fn target(&self) -> &str {
        &self.target
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn read(&mut self, path: &str) -> Result<Value, CallError> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a request and retries it until it is answered or the timeout expires. After an unknown outcome,
    /// only GET requests are retried.
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CallError> {
        self.exchange(Request::new(method, path), body).await
    }

    /// Sends a change with an idempotency key, and retries it after unknown outcomes too. It takes effect at
    /// most once. See [`new_key`].
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn call_once(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        key: &str,
    ) -> Result<Value, CallError> {
        match self.exchange(Request::new(method, path).idempotency_key(key), body).await {
            Err(CallError::Unknown(why)) => {
                Err(CallError::Unknown(format!("{why}; the idempotency key was {key}")))
            }
            result => result,
        }
    }

    async fn exchange(&mut self, request: Request, body: Option<&Value>) -> Result<Value, CallError> {
        let client = self.client.clone().map_err(Error::Invalid)?.with_timeout(self.timeout);
        // One member gets the whole timeout, because administrative requests can take long.
        let mut request = request
            .wait(self.timeout)
            .header(header::SESSION, self.token.as_deref())
            .header(header::SEQUENCER, self.sequencer.as_deref());
        if let Some(body) = body {
            request = request.json(body);
        }
        let result = client.call(&request).await;
        self.target = client.endpoint();
        Ok(result?)
    }
}

/// Creates a client of a member, with the TLS options of this command.
pub fn client_of(endpoint: &str) -> HttpClient {
    match is_secure(endpoint) {
        true => HttpClient::new(endpoint).with_tls(tls::client()),
        false => HttpClient::new(endpoint),
    }
}

/// Requests with the bodies of [`synod_api`]. The body `()` stands for none.
impl Session {
    /// Same as [`Session::read`], with a typed response.
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, CallError> {
        decode(self.read(path).await?)
    }

    /// Same as [`Session::call`], with typed bodies.
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn send<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CallError> {
        decode(self.call(method, path, encode(body).as_ref()).await?)
    }

    /// Same as [`Session::call_once`], with typed bodies.
    ///
    /// # Errors
    /// See [`CallError`], which tells if the request may have been applied.
    pub async fn send_once<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: &impl Serialize,
        key: &str,
    ) -> Result<T, CallError> {
        decode(self.call_once(method, path, encode(body).as_ref(), key).await?)
    }
}

fn encode(body: &impl Serialize) -> Option<Value> {
    Some(to_json(body)).filter(|body| !body.is_null())
}

fn decode<T: DeserializeOwned>(response: Value) -> Result<T, CallError> {
    serde_json::from_value(response).map_err(|error| {
        CallError::Unknown(format!("the response is invalid ({error}): use the cluster's release of `synod`"))
    })
}

/// Sends one request of a command, without a body. `path` is, for example, `/v1/sagas`.
///
/// # Errors
/// See [`CallError`], which tells if the request may have been applied.
pub fn call<T: DeserializeOwned>(cluster: &Cluster, method: Method, path: &str) -> Result<T, CallError> {
    send(cluster, method, path, &())
}

/// Sends one request of a command.
///
/// # Errors
/// See [`CallError`], which tells if the request may have been applied.
pub fn send<T: DeserializeOwned>(
    cluster: &Cluster,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<T, CallError> {
    block_on(Session::of(cluster)?.send(method, path, body))
}

/// Prints a body as one line, for the option `--json`.
pub fn print_json(body: &impl Serialize) {
    println!("{}", to_json(body));
}

/// Repeats an idempotent request until it succeeds, is refused with a status from 400 to 499, or the time is
/// up.
///
/// # Errors
/// The error of the last attempt.
pub async fn insist<T>(
    until: Instant,
    mut attempt: impl AsyncFnMut() -> Result<T, CallError>,
) -> Result<T, CallError> {
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(CallError::Refused { status, code, message }) if (400..500).contains(&status) => {
                return Err(CallError::Refused { status, code, message });
            }
            Err(error) if Instant::now() >= until => return Err(error),
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    }
}

//! Connections to the members, and the host of a [`Relay`].

use super::{AgentConfig, AgentError, Shared};
use crate::net::Account;
use std::future::pending;
use std::time::Duration;
use synod_consul::agent::{Contact, Failure, Relay, RelayKind, Timing};
use synod_consul::api::relayed;
use synod_http_client::http1::{Answer, Connection, NoAnswer, Pieces, Pool, Request};
use synod_runtime::tls::{Client, Protocol, dial};
use synod_service::member::sharing::Resource;
use tokio::time::timeout;

/// Maximum size of a response to the agent itself, in bytes. A larger one fails its request.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Maximum size of a response to an application that is read whole, in bytes, so that another member can be
/// asked if it breaks off. A larger one is forwarded as it arrives.
const WHOLE_BYTES_MAX: usize = 16 << 20;
/// Size of a response above which its connection is closed, in bytes, because it would keep a large buffer.
const REUSE_BYTES_MAX: usize = 64 << 10;
/// Maximum duration of a relayed request, which exceeds that of the longest blocking query.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(660);

/// The connections to the members. A member is named by its address, with `https://` for TLS.
pub(super) struct Members {
    tls: Option<Client>,
    idle: Pool<Route>,
}

/// A member's response.
pub(super) struct Relayed {
    pub answer: Answer,
    /// The body, if it is too large for the answer. Only requests with a payer get such responses.
    pub pieces: Option<Pieces>,
}

#[derive(PartialEq)]
struct Route {
    member: String,
    /// A member charges a connection to its last user, so heartbeats and each token have their own.
    credentials: Vec<String>,
}

/// Returns the configured members, in the form of their names.
pub(super) fn seeds(config: &AgentConfig) -> Result<Vec<String>, AgentError> {
    let seed = |url: &String| {
        let seed = url.trim_end_matches('/').trim_start_matches("http://");
        let has_port = seed.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let is_valid = has_port && !authority(seed).contains('/');
        if is_valid { Ok(seed.to_owned()) } else { Err(AgentError::Member(url.clone())) }
    };
    if config.members.is_empty() {
        Err(AgentError::Member(String::new()))
    } else {
        config.members.iter().map(seed).collect()
    }
}

/// Returns the host and the port of a member.
pub(super) fn authority(member: &str) -> &str {
    member.strip_prefix("https://").unwrap_or(member)
}

impl Members {
    pub(super) fn new(config: &AgentConfig) -> Result<Members, AgentError> {
        let has_tls = config.members.iter().any(|member| member.starts_with("https://"));
        Ok(Members { tls: has_tls.then(|| Client::new(&config.tls)).transpose()?, idle: Pool::default() })
    }

    pub(super) fn close_unused(&self) {
        self.idle.close_expired();
    }

    /// Closes the idle connections to a member that has failed. The next one goes to another address of its
    /// name, if that has several.
    pub(super) fn close(&self, member: &str) {
        self.idle.close(|route| route.member == member);
    }

    /// Sends a request at most once. The response stays unread until `payer` has memory for it. Heartbeats
    /// and DNS have none, so that they never wait for applications.
    pub(super) async fn send(
        &self,
        member: &str,
        request: &Request<'_>,
        payer: Option<&Account>,
    ) -> Result<Relayed, NoAnswer> {
        if let Some(connection) = self.idle.take(&Route::of(member, request)) {
            match self.send_on(member, connection, request, payer).await {
                Err(NoAnswer::NotSent(_)) => {}
                result => return result,
            }
        }
        let address = authority(member);
        let tls = match &self.tls {
            _ if address == member => None,
            Some(tls) => Some(tls),
            None => return Err(NoAnswer::NotSent("it needs TLS, which --join does not use".to_owned())),
        };
        let dialled = timeout(Timing::REMOTE.timeout, dial(address, tls, Protocol::Http1)).await;
        let stream = dialled
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|why| NoAnswer::NotSent(why.to_string()))?;
        self.send_on(member, Connection::new(stream, address).await?, request, payer).await
    }

    async fn send_on(
        &self,
        member: &str,
        connection: Connection,
        request: &Request<'_>,
        payer: Option<&Account>,
    ) -> Result<Relayed, NoAnswer> {
        // If the member's machine has restarted, each other connection would lose a request too.
        let (response, connection) =
            exchange(connection, request, payer).await.inspect_err(|_| self.close(member))?;
        if response.answer.status == relayed::UNAVAILABLE {
            self.close(member);
        } else if let Some(connection) = connection.filter(|_| response.answer.body.len() <= REUSE_BYTES_MAX)
        {
            self.idle.keep(Route::of(member, request), connection);
        }
        Ok(response)
    }
}

/// Sends a request to one member after another, until one serves it.
pub(super) async fn relay(
    shared: &Shared,
    kind: RelayKind,
    request: &Request<'_>,
    payer: Option<&Account>,
) -> Result<Relayed, NoAnswer> {
    let contact = || Contact::clone(&shared.contact.borrow());
    let silence = || NoAnswer::Lost("the member does not respond".to_owned());
    let attempts = async {
        let mut relay = Relay::new(shared.now(), kind, Timing::REMOTE, &contact());
        loop {
            let result = tokio::select! {
                biased;
                result = shared.members.send(relay.member(), request, payer) => result,
                () = deadline_of(shared, &relay) => Err(silence()),
            };
            let failure = match &result {
                Ok(Relayed { answer, .. }) if answer.status != relayed::UNAVAILABLE => return result,
                Ok(_) | Err(NoAnswer::NotSent(_)) => Failure::NotExecuted,
                Err(NoAnswer::Lost(_)) => Failure::Unknown,
            };
            if !relay.retry(shared.now(), failure, &contact()) {
                return result;
            }
        }
    };
    timeout(REQUEST_TIMEOUT, attempts).await.unwrap_or_else(|_| Err(silence()))
}

async fn exchange(
    connection: Connection,
    request: &Request<'_>,
    payer: Option<&Account>,
) -> Result<(Relayed, Option<Connection>), NoAnswer> {
    let arriving = connection.begin(request).await?;
    let bytes = arriving.bytes().unwrap_or(usize::MAX);
    if payer.is_some() && bytes > WHOLE_BYTES_MAX {
        let (answer, pieces) = arriving.into_pieces();
        return Ok((Relayed { answer, pieces: Some(pieces) }, None));
    }

    // The HTTP server counts the response once it is complete.
    let _charge = match payer {
        Some(payer) => Some(payer.reserve(Resource::Responses, bytes).await),
        None => None,
    };
    let (answer, connection) = arriving.finish(RESPONSE_BYTES_MAX).await?;
    Ok((Relayed { answer, pieces: None }, Some(connection)))
}

async fn deadline_of(shared: &Shared, relay: &Relay) {
    let mut contact = shared.contact.subscribe();
    loop {
        let deadline = relay.deadline(&contact.borrow_and_update());
        let expiry = async {
            match deadline {
                Some(time) => shared.sleep_until(time).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = expiry => return,
            _ = contact.changed() => {}
        }
    }
}

impl Route {
    fn of(member: &str, request: &Request<'_>) -> Route {
        let credentials = request.headers.iter().map(|(_, value)| (*value).to_owned()).collect();
        Route { member: member.to_owned(), credentials }
    }
}

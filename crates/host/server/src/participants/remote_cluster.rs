//! Two-phase commit between Synod clusters: the transport over HTTP.
//!
//! The participant is a keyspace of the other cluster, which runs the same code as a local one. Messages are
//! posted in an [`Envelope`] to `/v1/participant/messages` of any endpoint. Its member forwards them to the
//! leader.
//!
//! Answers arrive in the HTTP response, in an envelope for the opposite direction. Later answers are posted
//! to one of the endpoints in `reply`. A participant stores these endpoints durably with its promise, because
//! it must find its coordinator when in doubt. The protocol tolerates lost, repeated and late messages.

mod discovery;

pub(crate) use discovery::find_keyspace;

use super::client::Client;
use super::{
    BadUrl, Base, Credentials, ENDPOINTS_MAX, ENVELOPE_BYTES_MAX, Envelope, MESSAGES_MAX, MESSAGES_PATH,
    PeerError,
};
use bytes::Bytes;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use synod_http_client::http1::Answer;
use synod_protocols::commit::{Message, one_line};

/// Maximum factor by which the timeout grows while no endpoint answers in time.
const SLOWDOWN_MAX: u32 = 8;

/// HTTP client for messages to one participant or coordinator in another cluster.
#[derive(Debug)]
pub struct ClusterPeer {
    endpoints: Vec<Base>,
    /// Index of the endpoint that answered last.
    latest: AtomicUsize,
    header: Envelope,
    timeout: Duration,
    /// Current factor of the timeout.
    slowdown: AtomicU32,
    client: Client,
}

impl ClusterPeer {
    /// Creates a client for a cluster with these endpoints. `header` is the template for all envelopes; its
    /// messages are ignored. If an endpoint does not answer within `timeout`, the next one is tried.
    ///
    /// # Errors
    /// Fails if there are no endpoints, too many, or an invalid `http` URL.
    pub fn new(endpoints: &[String], header: Envelope, timeout: Duration) -> Result<ClusterPeer, BadUrl> {
        if endpoints.is_empty() || endpoints.len() > ENDPOINTS_MAX {
            return Err(BadUrl(format!("wrong number of endpoints: use 1 to {ENDPOINTS_MAX} for a cluster")));
        }
        let endpoints = endpoints.iter().map(|url| Base::parse(url)).collect::<Result<_, _>>()?;
        let latest = AtomicUsize::new(0);
        let client = Client::default();
        Ok(ClusterPeer { endpoints, latest, header, timeout, slowdown: AtomicU32::new(1), client })
    }

    /// Sets the credentials for the other cluster.
    pub fn with_credentials(self, credentials: Credentials) -> ClusterPeer {
        ClusterPeer { client: Client::new(credentials), ..self }
    }

    /// Sends messages, and returns the answers in the responses. Many messages are split into several
    /// envelopes.
    ///
    /// Requires a tokio runtime with I/O and time. Safe to cancel at any time.
    ///
    /// # Errors
    /// Returns [`PeerError`] for the first envelope that fails. Later ones are not sent.
    pub async fn send(&self, messages: Vec<Message>) -> Result<Vec<Message>, PeerError> {
        let mut answers = Vec::new();
        for messages in messages.chunks(MESSAGES_MAX) {
            let envelope = Envelope { messages: messages.to_vec(), ..self.header.clone() };
            let body = envelope.encode();
            if body.len() <= ENVELOPE_BYTES_MAX {
                answers.extend(self.post(&body).await?);
                continue;
            }
            for message in envelope.messages {
                let body = Envelope { messages: vec![message], ..self.header.clone() }.encode();
                if body.len() > ENVELOPE_BYTES_MAX {
                    return Err(PeerError::Refused(format!(
                        "a message has more than {ENVELOPE_BYTES_MAX} bytes"
                    )));
                }
                answers.extend(self.post(&body).await?);
            }
        }
        Ok(answers)
    }

    /// Tries all endpoints, starting with the one that answered last.
    async fn post(&self, body: &Bytes) -> Result<Vec<Message>, PeerError> {
        let first = self.latest.load(Ordering::Relaxed);
        let mut silence = String::new();
        for offset in 0..self.endpoints.len() {
            let place = (first + offset) % self.endpoints.len();
            match self.post_to(&self.endpoints[place], body).await {
                Ok(answers) => {
                    self.latest.store(place, Ordering::Relaxed);
                    return Ok(answers);
                }
                Err(PeerError::NoAnswer(reason)) => silence = reason,
                Err(refused) => return Err(refused),
            }
        }
        Err(PeerError::NoAnswer(silence))
    }

    async fn post_to(&self, base: &Base, body: &Bytes) -> Result<Vec<Message>, PeerError> {
        let answer = self.exchange(base, body).await.map_err(PeerError::NoAnswer)?;
        let status = answer.status;
        if status.is_success() {
            return self.open(&answer.body);
        }
        let why = one_line(&format!("{base} answered {status}: {}", String::from_utf8_lossy(&answer.body)));
        Err(match status.as_u16() {
            400 | 401 | 403 | 404 | 409 | 413 => PeerError::Refused(why),
            _ => PeerError::NoAnswer(why),
        })
    }

    /// Sends one request. A short timeout finds a frozen member quickly, but would never let a slow cluster
    /// answer, however long the client waits. So it doubles when it expires, until a request is fast again.
    async fn exchange(&self, base: &Base, body: &Bytes) -> Result<Answer, String> {
        let slowdown = self.slowdown.load(Ordering::Relaxed);
        let timeout = self.timeout * slowdown;
        let began = Instant::now();
        let answer = self.client.post(base, MESSAGES_PATH, &[], body, (timeout, ENVELOPE_BYTES_MAX)).await;
        if began.elapsed() >= timeout {
            self.slowdown.store(SLOWDOWN_MAX.min(2 * slowdown), Ordering::Relaxed);
        } else if answer.is_ok() && began.elapsed() < self.timeout {
            self.slowdown.store(1, Ordering::Relaxed);
        }
        answer
    }

    /// Decodes a response, and checks that it belongs to this coordinator and participant.
    fn open(&self, body: &Bytes) -> Result<Vec<Message>, PeerError> {
        let envelope = Envelope::decode(body).map_err(|why| PeerError::NoAnswer(why.to_string()))?;
        let Envelope { coordinator, participant, .. } = &self.header;
        if (envelope.coordinator, envelope.participant) != (*coordinator, *participant) {
            return Err(PeerError::NoAnswer("its response is for another coordinator or participant".into()));
        }
        Ok(envelope.messages)
    }
}

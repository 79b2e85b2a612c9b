//! Two-phase commit between Synod clusters: the messages, and their transport over HTTP.
//!
//! The participant is a keyspace of the other cluster, which runs the same code as a local one. Messages are
//! posted in an [`Envelope`] to `/v1/participant/messages` of any endpoint. Its member redirects to the
//! leader. A redirect is followed only to another of the known endpoints.
//!
//! Answers arrive in the HTTP response, in an envelope for the opposite direction. Later answers are posted
//! to one of the endpoints in `reply`. A participant stores these endpoints durably with its promise, because
//! it must find its coordinator when in doubt. The protocol tolerates lost, repeated and late messages.

mod discovery;

pub(crate) use discovery::find_keyspace;

use super::client::{BadUrl, Base, Client, Credentials};
use super::{from_base64, to_base64};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::Message;
use synod_protocols::commit::one_line;
use synod_protocols::wire::Wire;

/// HTTP path for envelopes.
pub const MESSAGES_PATH: &str = "/v1/participant/messages";
/// Maximum number of messages in an envelope. More are split into several envelopes.
pub const MESSAGES_MAX: usize = 64;
/// Maximum size of an encoded envelope, in bytes. A larger message is refused.
pub const ENVELOPE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of endpoints of a cluster.
pub const ENDPOINTS_MAX: usize = 16;
/// Maximum length of a keyspace's name, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// Maximum length of an invalid id in an error message, in characters.
const NUMBER_SHOWN_MAX: usize = 24;
/// Maximum length of a reply token, in bytes.
const TOKEN_BYTES_MAX: usize = 256;
/// Maximum number of redirects followed for one request.
const REDIRECTS_MAX: usize = 3;

/// Receiver of an envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum To {
    /// The participant: a keyspace of the receiving cluster.
    Keyspace(RemoteKeyspace),
    /// The coordinator. Answers to a coordinator's request have this value too.
    Coordinator,
}

/// Identifies a keyspace of another cluster. The ids detect a different cluster at the same address, and a
/// different keyspace with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteKeyspace {
    /// Id of the cluster's coordinator, which identifies the cluster.
    pub cluster: NodeId,
    /// Id of the keyspace in its cluster.
    pub id: NodeId,
    /// Name of the keyspace in its cluster.
    pub name: String,
}

/// Messages between a coordinator and a participant in different clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Id of the coordinator.
    pub coordinator: NodeId,
    /// Id of the participant in the coordinator's cluster, which is also used in its answers.
    pub participant: NodeId,
    /// Receiver of the messages.
    pub to: To,
    /// Endpoints of the sender's cluster, for late answers and for questions about transactions in doubt.
    pub reply: Vec<String>,
    /// Value of the header `Authorization` for requests to `reply`. Empty in messages for the coordinator.
    pub reply_token: String,
    /// The messages, at most [`MESSAGES_MAX`].
    pub messages: Vec<Message>,
}

/// An invalid envelope, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadEnvelope(String);

impl fmt::Display for BadEnvelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid envelope: {}", self.0)
    }
}

impl std::error::Error for BadEnvelope {}

impl fmt::Display for RemoteKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keyspace {} of cluster {}", self.id.0, self.cluster.0)
    }
}

/// JSON form of an envelope. Ids are strings, because many JSON parsers store numbers as floating point.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    coordinator: String,
    participant: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keyspace: Option<WrittenKeyspace>,
    #[serde(default)]
    reply: Vec<String>,
    #[serde(default, rename = "reply-token", skip_serializing_if = "String::is_empty")]
    reply_token: String,
    messages: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenKeyspace {
    cluster: String,
    id: String,
    name: String,
}

impl Envelope {
    /// Encodes the envelope as JSON.
    pub fn encode(&self) -> Bytes {
        let keyspace = match &self.to {
            To::Keyspace(there) => Some(WrittenKeyspace {
                cluster: there.cluster.0.to_string(),
                id: there.id.0.to_string(),
                name: there.name.clone(),
            }),
            To::Coordinator => None,
        };
        let written = Written {
            coordinator: self.coordinator.0.to_string(),
            participant: self.participant.0.to_string(),
            keyspace,
            reply: self.reply.clone(),
            reply_token: self.reply_token.clone(),
            messages: self.messages.iter().map(|message| to_base64(&message.to_bytes())).collect(),
        };
        // Cannot fail: the struct contains only strings, lists and options.
        Bytes::from(serde_json::to_vec(&written).unwrap_or_default())
    }

    /// Decodes the JSON from [`Envelope::encode`].
    ///
    /// # Errors
    /// The reason why the envelope is invalid, as a message for its sender.
    pub fn decode(json: &[u8]) -> Result<Envelope, BadEnvelope> {
        let bad = |why: String| BadEnvelope(why);
        if json.len() > ENVELOPE_BYTES_MAX {
            return Err(bad(format!("it has more than {ENVELOPE_BYTES_MAX} bytes")));
        }
        let written: Written = serde_json::from_slice(json).map_err(|error| bad(error.to_string()))?;
        let node = |text: &str| match text.parse() {
            Ok(0) | Err(_) => {
                let text: String = text.chars().take(NUMBER_SHOWN_MAX).collect();
                Err(bad(format!("{text:?} is not the id of a coordinator or participant")))
            }
            Ok(number) => Ok(NodeId(number)),
        };
        let name_bytes = written.keyspace.as_ref().map_or(0, |keyspace| keyspace.name.len());
        if name_bytes > NAME_BYTES_MAX
            || written.reply.len() > ENDPOINTS_MAX
            || written.messages.len() > MESSAGES_MAX
        {
            return Err(bad(format!(
                "it exceeds the limit of {MESSAGES_MAX} messages, {ENDPOINTS_MAX} endpoints or \
                 {NAME_BYTES_MAX} bytes for a name"
            )));
        }
        for endpoint in &written.reply {
            let base =
                Base::parse(endpoint).map_err(|why| bad(format!("the endpoint {endpoint:?}: {why}")))?;
            if base != base.origin() {
                return Err(bad(format!("the endpoint {endpoint:?} has a path")));
            }
        }
        let token = &written.reply_token;
        if token.len() > TOKEN_BYTES_MAX || !token.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
        {
            return Err(bad(format!("the reply token is not ASCII text of at most {TOKEN_BYTES_MAX} bytes")));
        }
        let message = |text: &String| {
            let bytes = from_base64(text).ok_or_else(|| bad("a message is not base64".into()))?;
            Message::from_bytes(bytes).map_err(|error| bad(format!("a message is invalid: {error}")))
        };
        let to = match written.keyspace {
            Some(WrittenKeyspace { cluster, id, name }) => {
                To::Keyspace(RemoteKeyspace { cluster: node(&cluster)?, id: node(&id)?, name })
            }
            None => To::Coordinator,
        };
        Ok(Envelope {
            coordinator: node(&written.coordinator)?,
            participant: node(&written.participant)?,
            to,
            reply: written.reply,
            reply_token: written.reply_token,
            messages: written.messages.iter().map(message).collect::<Result<_, _>>()?,
        })
    }
}

/// Reason why another cluster did not answer. It may have received the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// No endpoint has answered. The request can be repeated.
    NoAnswer(String),
    /// The cluster has refused the messages, for example because the keyspace does not exist.
    Refused(String),
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerError::NoAnswer(why) => write!(f, "the other cluster does not answer: {why}"),
            PeerError::Refused(why) => write!(f, "the other cluster refused the messages: {why}"),
        }
    }
}

impl std::error::Error for PeerError {}

/// Result of a request to one endpoint.
enum Posted {
    Answered(Vec<Message>),
    /// The leader has this address, which is not among the endpoints.
    Redirected(String),
}

/// HTTP client for messages to one participant or coordinator in another cluster.
#[derive(Debug)]
pub struct ClusterPeer {
    endpoints: Vec<Base>,
    /// Index of the endpoint that answered last.
    latest: AtomicUsize,
    header: Envelope,
    timeout: Duration,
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
            return Err(BadUrl::new(format!(
                "wrong number of endpoints: use 1 to {ENDPOINTS_MAX} for a cluster"
            )));
        }
        let endpoints = endpoints.iter().map(|url| Base::parse(url)).collect::<Result<_, _>>()?;
        let latest = AtomicUsize::new(0);
        let client = Client::default();
        Ok(ClusterPeer { endpoints, latest, header, timeout, client })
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
        let mut silent = None;
        let mut unknown = String::new();
        for place in 0..self.endpoints.len() {
            match self.post_to((first + place) % self.endpoints.len(), body).await {
                Ok(Posted::Answered(answers)) => return Ok(answers),
                Ok(Posted::Redirected(to)) => unknown = to,
                Err(PeerError::NoAnswer(reason)) => silent = Some(reason),
                Err(refused) => return Err(refused),
            }
        }
        Err(silent.map_or_else(
            || {
                PeerError::Refused(format!(
                    "its leader is at {unknown}, which is not registered: register the participant again, \
                     with the endpoints of all its members"
                ))
            },
            PeerError::NoAnswer,
        ))
    }

    /// Sends an envelope to the endpoint at `place`, and follows redirects to other known endpoints.
    async fn post_to(&self, mut place: usize, body: &Bytes) -> Result<Posted, PeerError> {
        for _ in 0..=REDIRECTS_MAX {
            let base = &self.endpoints[place];
            let bounds = (self.timeout, ENVELOPE_BYTES_MAX);
            let answer = self.client.post(base, MESSAGES_PATH, &[], body, bounds).await;
            let answer = answer.map_err(PeerError::NoAnswer)?;
            let status = answer.status;
            if status.is_redirection() {
                let location = Base::parse(answer.header("location").unwrap_or_default());
                let location =
                    location.map_err(|why| PeerError::NoAnswer(format!("{base} redirects: {why}")))?;
                match self.endpoints.iter().position(|known| known.is_same_origin(&location)) {
                    Some(known) => place = known,
                    None => return Ok(Posted::Redirected(location.origin().to_string())),
                }
                continue;
            }
            if status.is_success() {
                let answers = self.open(&answer.body)?;
                self.latest.store(place, Ordering::Relaxed);
                return Ok(Posted::Answered(answers));
            }
            let said =
                one_line(&format!("{base} answered {status}: {}", String::from_utf8_lossy(&answer.body)));
            return Err(match status.as_u16() {
                400 | 401 | 403 | 404 | 409 | 413 => PeerError::Refused(said),
                _ => PeerError::NoAnswer(said),
            });
        }
        Err(PeerError::NoAnswer(format!("its members redirected more than {REDIRECTS_MAX} times")))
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

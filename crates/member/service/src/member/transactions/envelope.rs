//! Messages of two-phase commit between clusters, and their validation.

use super::Base;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use std::fmt;
use synod_api::participants::{CommitMessages, ReceivingKeyspace};
use synod_protocols::commit::Message;
use synod_protocols::{NodeId, Wire};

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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid envelope: {0}")]
pub struct BadEnvelope(String);

impl From<&Envelope> for CommitMessages {
    fn from(envelope: &Envelope) -> CommitMessages {
        let keyspace = match &envelope.to {
            To::Keyspace(RemoteKeyspace { cluster, id, name }) => Some(ReceivingKeyspace {
                cluster: cluster.0.to_string(),
                id: id.0.to_string(),
                name: name.clone(),
            }),
            To::Coordinator => None,
        };
        CommitMessages {
            coordinator: envelope.coordinator.0.to_string(),
            participant: envelope.participant.0.to_string(),
            keyspace,
            reply: envelope.reply.clone(),
            reply_token: envelope.reply_token.clone(),
            messages: envelope.messages.iter().map(|message| STANDARD.encode(message.to_bytes())).collect(),
        }
    }
}

impl Envelope {
    /// Encodes the envelope as JSON.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(&CommitMessages::from(self)).expect("it has only strings and lists").into()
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
        let written: CommitMessages = serde_json::from_slice(json).map_err(|error| bad(error.to_string()))?;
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
            let bytes = STANDARD.decode(text).map_err(|_| bad("a message is not base64".into()))?;
            Message::from_bytes(bytes.into()).map_err(|error| bad(format!("a message is invalid: {error}")))
        };
        let to = match written.keyspace {
            Some(ReceivingKeyspace { cluster, id, name }) => {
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

impl fmt::Display for RemoteKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keyspace {} of cluster {}", self.id.0, self.cluster.0)
    }
}

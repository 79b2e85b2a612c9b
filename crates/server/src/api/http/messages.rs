//! Two-phase commit between clusters: messages from the coordinator of one to a keyspace of another, and
//! back.

use super::keyspaces::{change, find, reached, require_room};
use super::level::bad_request;
#[cfg(test)]
use super::openapi::{answer as said, body, elsewhere, operation};
use super::{Answer, Call, access, keys};
use crate::host::Member;
use crate::net::http1::{ApiError, respond};
use crate::participants::{Description, Envelope, RemoteKeyspace, To};
use crate::transactions;
use http::StatusCode;
#[cfg(test)]
use serde_json::{Value, json};
use synod_keyspaces::processes::{COORDINATOR_MIN, coordinator_of};
use synod_keyspaces::transactions::{HostError, admitted, check_op};
use synod_keyspaces::{Command, Contact, KeyspaceId, Limit};
use synod_protocols::commit::{Decision, KeyOp, Message, one_line};
use synod_protocols::{NodeId, Wire};

/// Delivers the messages of a coordinator or a participant in another cluster.
pub(super) async fn deliver(call: &Call) -> Answer {
    let transactions = &call.transactions;
    let member = call.member();
    let Envelope { coordinator, participant, to, reply, reply_token, messages } =
        Envelope::decode(&call.body).map_err(|why| ApiError::malformed(why.to_string()))?;
    let admit = |message| admitted(coordinator, to == To::Coordinator, message);
    let messages = messages.into_iter().map(admit).collect::<Option<Vec<_>>>();
    let messages = messages.ok_or_else(|| {
        ApiError::malformed(
            "a message belongs to another coordinator, or its kind does not fit its receiver".to_owned(),
        )
    })?;
    let ops = messages.iter().map(checked_work).collect::<Result<Vec<_>, _>>()?.concat();
    match &to {
        To::Keyspace(there) => {
            permit_coordinator(call, &there.name, coordinator).await?;
            access::permit_ops(call, &there.name, &ops).await?;
        }
        To::Coordinator if access::replying_participant(call) == Some(participant) => {}
        To::Coordinator => {
            let needed = || "the reply token that this cluster has sent to the participant".to_owned();
            access::permit(call, &needed, &|auth, user| auth.check_admin(user)).await?;
        }
    }
    let own = coordinator_of(member.config.cluster_id());
    let respond_with = |messages| {
        let reply = transactions::endpoints(member);
        let answer = Envelope {
            coordinator,
            participant,
            to: To::Coordinator,
            reply,
            reply_token: String::new(),
            messages,
        };
        let text = String::from_utf8_lossy(&answer.encode()).into_owned();
        Ok(respond(StatusCode::OK, "application/json", text))
    };
    let ends = match &to {
        To::Keyspace(there)
            if there.cluster == own && are_commits(&messages) && is_deleted(member, there).await? =>
        {
            // A keyspace cannot be deleted while it is in doubt, so only its acknowledgement was lost.
            let txns = messages.iter().filter_map(Message::txn);
            return respond_with(txns.map(|txn| Message::Ack { txn }).collect());
        }
        To::Keyspace(there) => {
            let space = keyspace(member, own, coordinator, there).await?;
            keys::tell_changed_otherwise(member, &there.name);
            let user = call.client.credentials.name().unwrap_or_default();
            let contact = Contact { participant, endpoints: reply, reply_token, user };
            know(member, space, coordinator, contact, &messages).await?;
            (coordinator, NodeId(space.0))
        }
        To::Coordinator => {
            if coordinator != own {
                return Err(other_cluster("this cluster's coordinator has another id"));
            }
            check_is_remote(member, participant)?;
            (participant, own)
        }
    };
    respond_with(transactions.exchange(ends, messages).await)
}

/// Checks that the user may speak for this coordinator. Another user could fence it, or forge its decisions.
async fn permit_coordinator(call: &Call, keyspace: &str, coordinator: NodeId) -> Result<(), ApiError> {
    let cluster = format!("{:x}", coordinator.0);
    let needed = || format!("the permission `coordinator {} --for-cluster {cluster}`", one_line(keyspace));
    access::permit(call, &needed, &|auth, user| auth.check_coordinator(user, keyspace, &cluster)).await
}

/// Returns the operations of a message. Checks their keys, as the other cluster should have done. The
/// keyspace refuses work that cannot be decoded.
fn checked_work(message: &Message) -> Result<Vec<KeyOp>, ApiError> {
    let (Message::Work { work, .. }
    | Message::Prepare { work: Some(work), .. }
    | Message::OnePhase { work: Some(work), .. }) = message
    else {
        return Ok(Vec::new());
    };
    let ops = Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default();
    ops.iter().try_for_each(check_op).map_err(|error| bad_request(error.code, error.why))?;
    Ok(ops)
}

fn are_commits(messages: &[Message]) -> bool {
    let is_commit = |message: &Message| matches!(message, Message::Decide { decision: Decision::Commit, .. });
    !messages.is_empty() && messages.iter().all(is_commit)
}

/// True if a keyspace that took part in a transaction no longer exists. Ids are never used again.
async fn is_deleted(member: &Member, there: &RemoteKeyspace) -> Result<bool, ApiError> {
    let id = KeyspaceId(there.id.0);
    let exists = || member.state().registry().keyspaces().any(|space| space.id == id);
    if !exists() {
        // This member may be behind.
        reached(member).await?;
    }
    Ok(!exists())
}

fn other_cluster(why: &str) -> ApiError {
    let why = format!(
        "{why}: the messages are for another cluster. Register that cluster with its own \
        endpoints"
    );
    ApiError::new(StatusCode::CONFLICT, "other-cluster", why)
}

/// Finds the participating keyspace, and checks that it is the one that was registered.
async fn keyspace(
    member: &Member,
    own: NodeId,
    coordinator: NodeId,
    there: &RemoteKeyspace,
) -> Result<KeyspaceId, ApiError> {
    if there.cluster != own {
        return Err(other_cluster("this is not the registered cluster"));
    }
    if coordinator == own || coordinator.0 < COORDINATOR_MIN {
        return Err(other_cluster("the coordinator's id is already used in this cluster"));
    }
    let space = find(member, &there.name).await?;
    if space.id.0 != there.id.0 {
        let why = format!(
            "the keyspace `{}` was deleted and created again after its registration: register it again",
            space.name
        );
        return Err(ApiError::new(StatusCode::NOT_FOUND, "keyspace-unknown", why));
    }
    if !space.model.is_on_log() {
        let why = format!(
            "the keyspace `{}` is {} and cannot take part in transactions: use a linearizable or \
                sequential keyspace",
            space.name, space.model
        );
        return Err(bad_request("not-on-the-log", why));
    }
    Ok(space.id)
}

/// Stores the coordinator's endpoints durably, before the keyspace promises anything to it.
async fn know(
    member: &Member,
    space: KeyspaceId,
    coordinator: NodeId,
    contact: Contact,
    messages: &[Message],
) -> Result<(), ApiError> {
    if messages.iter().all(|message| matches!(message, Message::Decide { .. })) {
        return Ok(());
    }
    let known = member.state().keyspaces().contact(space, coordinator);
    let known = known.map_err(|error| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "storage",
            format!("the state cannot be read: {error}"),
        )
    })?;
    if known.is_none() {
        let count = member.state().keyspaces().count_contacts(space).map_err(HostError::from)?;
        let text = "other clusters have used this keyspace: use another one";
        require_room(Limit::Participants, count, member.config.http_api.participants_max, text)?;
    }
    if known.as_ref() != Some(&contact) {
        change(member, Command::Contact { space, coordinator, contact }).await?;
    }
    Ok(())
}

/// Checks that the sender of a message to the coordinator is not a local participant.
fn check_is_remote(member: &Member, participant: NodeId) -> Result<(), ApiError> {
    let state = member.state();
    let registry = state.registry();
    let is_cluster = |description: &[u8]| {
        Description::parse(description).is_ok_and(|description| description.remote_keyspace().is_some())
    };
    let is_keyspace = registry.keyspaces().any(|space| space.id.0 == participant.0);
    let mut outside = registry.external_participants().filter(|outside| outside.id.0 == participant.0);
    // A participant that was unregistered may still have transactions in doubt, and gets an answer.
    if is_keyspace || outside.any(|outside| !is_cluster(&outside.description)) {
        return Err(other_cluster("the participant's id is already used in this cluster"));
    }
    Ok(())
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let number = |description: &str| json!({"type": "string", "minLength": 1, "description": description});
    let messages = json!({
        "type": "array", "maxItems": crate::participants::MESSAGES_MAX, "items": {"type": "string"},
        "description": "Messages of two-phase commit in Synod's binary format, as base64."
    });
    let reply = json!({
        "type": "array", "maxItems": crate::participants::ENDPOINTS_MAX, "items": {"type": "string"},
        "description": "Client endpoints of the sender's cluster. A keyspace stores them with its promises."
    });
    let envelope = |keyspace: bool| {
        let mut schema = json!({
            "type": "object", "additionalProperties": false,
            "required": ["coordinator", "participant", "messages"],
            "properties": {
                "coordinator": number("Id of the coordinator."),
                "participant": number("Id of the participant in the coordinator's cluster."),
                "reply": reply,
                "messages": messages
            }
        });
        if keyspace {
            schema["properties"]["reply-token"] = json!({
                "type": "string",
                "description": "Value of the header Authorization for messages to the sender's coordinator."
            });
            schema["properties"]["keyspace"] = json!({
                "type": "object", "required": ["cluster", "id", "name"], "additionalProperties": false,
                "description": "The participant that receives the messages. If omitted, the coordinator \
                    receives them.",
                "properties": {
                    "cluster": number("Id of the coordinator of the participant's cluster."),
                    "id": number("Id of the keyspace in its cluster."),
                    "name": {"type": "string"}
                }
            });
        }
        schema
    };
    let mut post = body(
        operation(
            "Exchange messages of two-phase commit between clusters",
            "For the members of other clusters, not for applications. Only the leader accepts messages; \
             other members redirect to it.",
            [],
            [
                said(200, "Response messages. Later ones are posted to the sender.", envelope(false)),
                elsewhere(),
            ],
        ),
        envelope(true),
        json!({
            "coordinator": "9223372036854775807", "participant": "12",
            "keyspace": {"cluster": "1", "id": "7", "name": "bank2"},
            "reply": ["http://127.0.0.1:23791"],
            "messages": []
        }),
    );
    // The example is addressed to another cluster, so it fails.
    post["x-example-status"] = 409.into();
    json!({"/v1/participant/messages": {"post": post}})
}

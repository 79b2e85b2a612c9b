//! Registration of external participants.

use super::access::REPLY_SCHEME;
use super::keyspaces::{change, is_forced, no_randomness, reached, require_room};
use super::level::bad_request;
#[cfg(test)]
use super::openapi::{answer as said, body, operation, path_parameter, query_parameter};
use super::{Answer, Call, space};
use crate::host::Member;
use crate::net::http1::{ApiError, Content, json_response};
use crate::participants::{Description, Found, RemoteKeyspace, database, find_keyspace};
use crate::transactions::Transactions;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::transactions::TransactionStatus;
use synod_keyspaces::{Command, Done, ExternalParticipant, Limit, NAME_BYTES_MAX};
use synod_protocols::NodeId;
use synod_runtime::keys::new_token;

/// Timeout of a request for another cluster's identity.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the external participants.
pub(super) async fn list(call: &Call) -> Answer {
    let member = call.member();
    reached(member).await?;
    let state = member.state();
    let all: Vec<Value> = state.registry().external_participants().map(shown).collect();
    Ok(json_response(StatusCode::OK, &json!({"participants": all})))
}

/// Shows an external participant.
pub(super) async fn show(call: &Call) -> Answer {
    let member = call.member();
    let name = call.parameter("participant");
    reached(member).await?;
    let outside = known(member, name).ok_or_else(|| unknown(name))?;
    Ok(json_response(StatusCode::OK, &shown(&outside)))
}

/// Registers an external participant, or changes its description.
pub(super) async fn put(call: &Call) -> Answer {
    let name = call.parameter("participant");
    register(&call.transactions, call, name).await
}

/// Removes an external participant.
pub(super) async fn delete(call: &Call) -> Answer {
    let member = call.member();
    let name = call.parameter("participant");
    let outside = known(member, name).ok_or_else(|| unknown(name))?;
    check_is_free(&call.transactions, &outside, is_forced(call)?, "").await?;
    change(member, Command::Unregister { name: outside.name.clone() }).await?;
    Ok(json_response(StatusCode::OK, &shown(&outside)))
}

async fn register(
    transactions: &Transactions,
    call: &Call,
    name: &str,
) -> Result<Response<Content>, ApiError> {
    let member = &transactions.member;
    let mut description = Description::parse(&call.body).map_err(ApiError::malformed)?;
    description.check().map_err(|why| bad_request("address", why))?;
    let before = known(member, name);
    if before.is_none() {
        space::require(call)?;
        let count = member.state().registry().external_participants().count();
        let text = "participants are registered: remove one first";
        require_room(Limit::Participants, count, member.config.http_api.participants_max, text)?;
    }
    look(member, name, &mut description).await?;
    let id = NodeId(before.as_ref().map_or(0, |before| before.id.0));
    let mut adapter = None;
    if let Description::Postgres { url, member_certificate, identity } = &mut description {
        let found =
            adapter.insert(database(url, id, *member_certificate).map_err(|why| cannot(why.to_string()))?);
        *identity = found.identity().await.map_err(|why| cannot(why.to_string()))?;
    }
    let same = before.as_ref().and_then(|before| Description::parse(&before.description).ok());
    let same = same.filter(|old| old.is_same_place(&description));
    if let Description::Cluster { reply_token, .. } = &mut description {
        // A keyspace in doubt has the earlier token.
        let earlier = same.as_ref().and_then(Description::reply_token).map(str::to_owned);
        *reply_token = earlier.map_or_else(new_reply_token, Ok)?;
    }
    let written = description.written();
    // Open transactions and sagas may need new credentials or a new address to end.
    if let Some(before) = &before
        && same.is_none()
    {
        let advice = ". To change only its address or credentials, register the same database or keyspace, \
            or keep `two-phase` for a service";
        check_is_free(transactions, before, false, advice).await?;
    }
    if let Some(adapter) = adapter {
        adapter.register().await.map_err(|why| cannot(why.to_string()))?;
    }
    let command = Command::Register { name: name.to_owned(), description: written.into() };
    match change(member, command).await? {
        Done::ExternalParticipant(outside) => {
            let status = if before.is_some() { StatusCode::OK } else { StatusCode::CREATED };
            Ok(json_response(status, &shown(&outside)))
        }
        _ => unreachable!("a registration is answered by what was registered"),
    }
}

fn new_reply_token() -> Result<String, ApiError> {
    new_token().map(|(token, _)| format!("{REPLY_SCHEME}{token}")).map_err(no_randomness)
}

fn cannot(why: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "cannot-take-part", why)
}

/// Identifies the keyspace and its cluster, and checks that it can take part.
async fn look(member: &Member, name: &str, description: &mut Description) -> Result<(), ApiError> {
    let credentials = description.credentials();
    let Description::Cluster { endpoints, keyspace, found, .. } = description else { return Ok(()) };
    let there = find_keyspace(endpoints, keyspace, credentials, LOOK_TIMEOUT).await.map_err(cannot)?;
    if there.cluster == coordinator_of(member.config.cluster_id()) {
        let why = "the keyspace belongs to this cluster: use its name in transactions, without registration";
        return Err(cannot(why.into()));
    }
    let seen = Found::of(&there);
    if found.as_ref().is_some_and(|said| *said != seen) {
        return Err(cannot(format!(
            "`found` does not match the keyspace at these endpoints, {there}: correct the endpoints, or omit \
             `found`"
        )));
    }
    // One participant with two names would have to prepare the same transaction twice.
    let state = member.state();
    let mut others = state.registry().external_participants().filter(|other| other.name != name);
    let is_same = |other: &ExternalParticipant| {
        let other = Description::parse(&other.description);
        other.is_ok_and(|other| other.remote_keyspace().is_some_and(|(known, _)| is_one(&known, &there)))
    };
    if let Some(other) = others.find(|other| is_same(other)) {
        return Err(cannot(format!(
            "this keyspace is already registered as `{}`: use that name",
            other.name
        )));
    }
    *found = Some(seen);
    Ok(())
}

fn is_one(left: &RemoteKeyspace, right: &RemoteKeyspace) -> bool {
    (left.cluster, left.id) == (right.cluster, right.id)
}

/// Checks that a participant has no open transactions or sagas. Otherwise it must not be removed, because it
/// would never learn their outcome. With `force`, a participant that cannot be asked counts as free.
/// `advice` is appended to a refusal.
async fn check_is_free(
    transactions: &Transactions,
    outside: &ExternalParticipant,
    force: bool,
    advice: &str,
) -> Result<(), ApiError> {
    let conflict =
        |why: String| Err(ApiError::new(StatusCode::CONFLICT, "participant-in-transaction", why + advice));
    let mut seen = transactions.list().await?.transactions.into_iter().filter(TransactionStatus::is_open);
    if let Some(open) = seen.find(|open| open.participants.contains(&outside.name)) {
        return conflict(format!(
            "{} takes part in the transaction {}: wait until it has \
            ended",
            outside.name, open.txn
        ));
    }
    let stats = transactions.stats(true).await?;
    if let Some((name, load)) =
        stats.services.iter().find(|(name, load)| *name == outside.name && load.sagas > 0)
    {
        return conflict(format!(
            "{name} takes part in {} unfinished sagas: wait until they have ended, or cancel them. \
             `synod saga list --state open --service {name}` shows them",
            load.sagas
        ));
    }
    let id = NodeId(outside.id.0);
    let own = coordinator_of(transactions.member.config.cluster_id());
    let prepared = match Description::parse(&outside.description) {
        Ok(Description::Postgres { url, member_certificate, .. }) => {
            let Ok(adapter) = database(&url, id, member_certificate) else { return Ok(()) };
            let in_doubt = adapter.in_doubt().await.map_err(|why| why.to_string());
            in_doubt.map(|all| all.into_iter().map(|one| one.txn).collect())
        }
        Ok(description @ Description::Http { two_phase: true, .. }) => {
            let Ok(service) = description.service("") else { return Ok(()) };
            service.prepared(own, id).await.map_err(|why| why.to_string())
        }
        _ => return Ok(()),
    };
    match prepared {
        Ok(in_doubt) if in_doubt.is_empty() => Ok(()),
        Ok(in_doubt) => {
            let txn = in_doubt[0];
            conflict(format!(
                "{txn} is prepared at {}: wait until its coordinator has ended it",
                outside.name
            ))
        }
        Err(_) if force => Ok(()),
        Err(why) => conflict(format!(
            "it is unknown if {} has prepared transactions: {why}. If its address or its credentials have \
             changed, register it again. If it is lost for good, remove it with force",
            outside.name
        )),
    }
}

fn known(member: &Member, name: &str) -> Option<ExternalParticipant> {
    let state = member.state();
    state.registry().external_participants().find(|outside| outside.name == name).cloned()
}

fn unknown(name: &str) -> ApiError {
    let name: String = name.chars().take(NAME_BYTES_MAX).collect();
    let why = format!("there is no registered participant `{name}`: GET /v1/participants lists them");
    ApiError::new(StatusCode::NOT_FOUND, "participant-unknown", why)
}

fn shown(outside: &ExternalParticipant) -> Value {
    let mut shown = match Description::parse(&outside.description) {
        Ok(description) => description.shown(),
        Err(_) => json!({"kind": "unknown", "url": ""}),
    };
    shown["name"] = outside.name.as_str().into();
    shown["id"] = outside.id.0.into();
    shown
}

#[cfg(test)]
fn endpoints() -> Value {
    json!({
        "type": "array", "items": {"type": "string"}, "minItems": 1,
        "maxItems": crate::participants::ENDPOINTS_MAX,
        "description": "For a cluster: its client endpoints, such as http://127.0.0.1:2579. Registration adds \
            those of its other members. Messages are sent to no other address."
    })
}

#[cfg(test)]
fn keyspace() -> Value {
    json!({"type": "string", "description": "For a cluster: name of a linearizable or sequential keyspace."})
}

#[cfg(test)]
fn user() -> Value {
    json!({"type": "string", "description": "For a cluster with authentication: a user of that cluster."})
}

#[cfg(test)]
fn member_certificate() -> Value {
    json!({
        "type": "boolean", "default": false,
        "description": "True if the participant gets the member's certificate when it asks for one."
    })
}

#[cfg(test)]
fn two_phase() -> Value {
    json!({
        "type": "boolean", "default": false,
        "description": "For a service: true if it has POST /prepare, /commit and /abort, and GET /prepared."
    })
}

#[cfg(test)]
fn found() -> Value {
    json!({
        "type": "object", "required": ["cluster", "id"], "additionalProperties": false,
        "description": "For a cluster: ids of its coordinator and of the keyspace, as found at registration. \
            Optional in requests. If given, registration fails unless they match.",
        "properties": {"cluster": {"type": "string"}, "id": {"type": "string"}}
    })
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let participant = || {
        path_parameter(
            "participant",
            "Name of the participant. It must differ from the \
        names of all keyspaces.",
            "shop",
        )
    };
    let schema = || json!({"$ref": "#/components/schemas/Participant"});
    json!({
        "/v1/participants": {
            "get": operation("List registered participants", "Passwords are omitted.", [], [
                said(200, "All participants, sorted by name.", json!({
                    "type": "object", "required": ["participants"], "additionalProperties": false,
                    "properties": {"participants": {"type": "array", "items": schema()}}
                })),
            ]),
        },
        "/v1/participants/{participant}": {
            "put": body(operation(
                "Register a participant",
                "Participants of transactions are PostgreSQL databases, and linearizable or sequential \
                 keyspaces of other Synod clusters. HTTP services take part in sagas, and with `two-phase` \
                 in transactions. Addresses and credentials can change at any time. Registration \
                 tests if a database supports prepared transactions, and creates the tables \
                 `synod_transactions`, `synod_coordinators` and `synod_by_hand` in it. Only the leader \
                 accepts this request; other members redirect to it.",
                [participant()],
                [
                    said(201, "The participant was registered.", schema()),
                    said(200, "The participant already existed and was updated.", schema()),
                ],
            ), json!({
                "type": "object", "required": ["kind"], "additionalProperties": false,
                "properties": {
                    "kind": {"type": "string", "enum": ["postgres", "cluster", "http"]},
                    "url": {
                        "type": "string",
                        "description": "Address and user of a database, or the address of a service. \
                            Responses omit the password."
                    },
                    "endpoints": endpoints(), "keyspace": keyspace(), "found": found(), "user": user(),
                    "password": {"type": "string", "description": "Password of `user`. Responses omit it."},
                    "member-certificate": member_certificate(), "two-phase": two_phase(),
                    "headers": {
                        "type": "object", "additionalProperties": {"type": "string"},
                        "description": "For a service: headers of every request. Responses omit their values."
                    },
                    "certificate": {
                        "type": "string",
                        "description": "For a service: a client certificate in PEM format. Responses omit it."
                    },
                    "private-key": {"type": "string", "description": "Its key. Responses omit it."}
                }
            }), json!({"kind": "http", "url": "http://127.0.0.1:8080"})),
            "get": operation(
                "Show a participant", "", [participant()], [said(200, "The participant.", schema())],
            ),
            "delete": operation(
                "Remove a participant",
                "Refused while the participant takes part in a transaction.",
                [
                    participant(),
                    query_parameter(
                        "force",
                        "Also removes an unreachable database. Aborted transactions may stay prepared in it.",
                        json!({"type": "boolean"}),
                        json!(true),
                    ),
                ],
                [said(200, "The participant was removed.", schema())],
            ),
        },
    })
}

/// Schemas that the OpenAPI document refers to.
#[cfg(test)]
pub(super) fn schemas() -> Value {
    json!({
        "Participant": {
            "type": "object", "required": ["name", "id", "kind"], "additionalProperties": false,
            "properties": {
                "name": {"type": "string"},
                "id": {
                    "type": "integer", "minimum": 1,
                    "description": "Never reused for another participant or keyspace."
                },
                "kind": {"type": "string", "enum": ["postgres", "cluster", "http", "unknown"]},
                "url": {
                    "type": "string",
                    "description": "Address of a database or service, without the password."
                },
                "endpoints": endpoints(), "keyspace": keyspace(), "found": found(), "user": user(),
                "member-certificate": member_certificate(), "two-phase": two_phase(),
                "header-names": {"type": "array", "items": {"type": "string"}},
                "has-certificate": {"type": "boolean"}
            }
        }
    })
}

//! Listing, creating and dropping keyspaces.

use super::level::bad_request;
#[cfg(test)]
use super::openapi::{answer as said, body, operation, path_parameter, query_parameter};
use super::{Answer, Call, space};
use crate::host::Member;
use crate::host::session::draw_secret;
use crate::net::http1::{ApiError, Content, json_response};
use http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::{Command, Done, Keyspace, Limit, Model, NAME_BYTES_MAX, Refusal};
use synod_protocols::NodeId;
use synod_replica::{Outcome, Request};
use synod_service::Query;
use tokio::time::{Instant, sleep};

/// Time in which all groups must close a keyspace, or send more of its receipts. Otherwise it is not dropped.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Interval at which a drop checks if they have.
const CLOSE_POLL: Duration = Duration::from_millis(10);

/// Body of a request to create a keyspace.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Create {
    model: String,
}

/// Lists the keyspaces.
pub(super) async fn list(call: &Call) -> Answer {
    let member = call.member();
    reached(member).await?;
    let state = member.state();
    let spaces: Vec<Value> = state.registry().keyspaces().map(shown).collect();
    Ok(json_response(StatusCode::OK, &json!({"keyspaces": spaces})))
}

/// Shows a keyspace.
pub(super) async fn show(call: &Call) -> Answer {
    let member = call.member();
    let name = call.parameter("keyspace");
    let mut answer = shown(&find(member, name).await?);
    let members = member.members();
    let names: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    answer["members"] = names.into();
    Ok(json_response(StatusCode::OK, &answer))
}

/// Creates a keyspace, unless it exists.
pub(super) async fn create(call: &Call) -> Answer {
    space::require(call)?;
    let member = call.member();
    let name = call.parameter("keyspace");
    let create: Create = call.json(r#"{"model":"causal"}"#)?;
    let model =
        create.model.parse::<Model>().map_err(|why| bad_request("consistency-unknown", why.to_string()))?;
    let was_there = known(member, name).is_ok();
    if !was_there {
        let count = member.state().registry().keyspaces().count();
        require_room(
            Limit::Keyspaces,
            count,
            member.config.http_api.keyspaces_max,
            "keyspaces exist: delete one first",
        )?;
    }
    let space = make(member, name, model).await?;
    let status = if was_there { StatusCode::OK } else { StatusCode::CREATED };
    Ok(json_response(status, &shown(&space)))
}

/// Drops a keyspace.
pub(super) async fn delete(call: &Call) -> Answer {
    let member = call.member();
    let name = call.parameter("keyspace");
    drop_keyspace(member, call, name).await
}

async fn drop_keyspace(member: &Rc<Member>, call: &Call, name: &str) -> Result<Response<Content>, ApiError> {
    let force = is_forced(call)?;
    let space = find(member, name).await?;
    // The content of a weak keyspace is not in the log, so each member can check only what it has seen.
    if !force && !space.model.is_on_log() && super::keys::weak_holds_keys(member, &space)? {
        return Err(refusal(Refusal::HoldsKeys(space.name)));
    }
    let mut deadline = Instant::now() + CLOSE_WAIT;
    let is_closing = || member.state().keyspaces().must_delay_drop(space.id, force);
    let collection = || member.state().keyspaces().transfer().collection.clone();
    loop {
        match apply(member, Command::Drop { name: name.to_owned(), force }).await? {
            Ok(Done::Keyspace(space)) => return Ok(json_response(StatusCode::OK, &shown(&space))),
            Ok(_) => unreachable!("a drop is answered by what was dropped"),
            Err(Refusal::Closing(..)) if Instant::now() < deadline => {}
            Err(why) => return Err(refusal(why)),
        }
        while is_closing() && Instant::now() < deadline {
            let before = collection();
            sleep(CLOSE_POLL).await;
            if before.is_some() && collection() != before {
                deadline = Instant::now() + CLOSE_WAIT;
            }
        }
    }
}

/// Returns the query parameter `force`.
pub(super) fn is_forced(call: &Call) -> Result<bool, ApiError> {
    match call.query("force") {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(bad_request("force", format!("`force` is `{other}`: use true or false"))),
    }
}

fn shown(space: &Keyspace) -> Value {
    let may_ask: Vec<String> = Model::ALL
        .into_iter()
        .filter(|level| space.model.is_at_least(*level))
        .map(|level| level.to_string())
        .collect();
    json!({"name": space.name, "id": space.id.0, "model": space.model.to_string(), "levels": may_ask})
}

/// Finds a keyspace by name. If it is unknown here, first catches up with the log, because this member may be
/// behind.
pub(super) async fn find(member: &Member, name: &str) -> Result<Keyspace, ApiError> {
    if let Ok(space) = known(member, name) {
        return Ok(space);
    }
    reached(member).await?;
    known(member, name)
}

/// Ensures that this member knows these keyspaces and participants. If one is unknown, waits until this
/// member has applied everything acknowledged so far.
/// Even the leader can be behind. It applies an entry only after its own disk has stored it, and two other
/// members may have been faster.
pub(super) async fn acquainted<'a>(
    member: &Member,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), ApiError> {
    let are_known = {
        let state = member.state();
        let registry = state.registry();
        let is_outside = |name: &str| registry.external_participants().any(|outside| outside.name == name);
        names.all(|name| registry.keyspace(name).is_some() || is_outside(name))
    };
    if are_known { Ok(()) } else { reached(member).await }
}

/// Returns a keyspace by name, as currently known to this member.
pub(super) fn known(member: &Member, name: &str) -> Result<Keyspace, ApiError> {
    let state = member.state();
    state.registry().keyspace(name).cloned().ok_or_else(|| unknown(name))
}

/// Creates the error for an unknown keyspace.
pub(super) fn unknown(name: &str) -> ApiError {
    refusal(Refusal::Unknown(name.chars().take(NAME_BYTES_MAX).collect()))
}

/// Waits until this member has applied everything that was acknowledged before the call.
pub(super) async fn reached(member: &Member) -> Result<(), ApiError> {
    member.request(Request::Read(Query::Reached)).await?;
    Ok(())
}

async fn make(member: &Member, name: &str, model: Model) -> Result<Keyspace, ApiError> {
    // The check of permissions has waited for a leader, so this member has its connections.
    let founders = founders(member);
    let secret = draw_secret().map_err(no_randomness)?;
    let command = Command::Create { name: name.to_owned(), model, founders, secret };
    match change(member, command).await? {
        Done::Keyspace(space) => Ok(space),
        _ => unreachable!("a new keyspace is answered by itself"),
    }
}

/// Returns this member and the connected ones. A founder's empty replica counts as complete. So a member that
/// is down must not be one: it catches up like a new member when it returns.
fn founders(member: &Member) -> Vec<NodeId> {
    let is_connected = |id: &NodeId| member.links().get(id).is_some_and(|link| link.connection.is_some());
    let members = member.members().into_iter().map(|member| member.id);
    members.filter(|id| *id == member.id || is_connected(id)).collect()
}

/// Refuses to add to `count` things if `max` are allowed. The message is their number, followed by `text`.
pub(super) fn require_room(limit: Limit, count: usize, max: usize, text: &str) -> Result<(), ApiError> {
    if count < max {
        return Ok(());
    }
    let why = format!("the maximum is {max}, and {count} {text}");
    Err(ApiError::new(StatusCode::CONFLICT, "too-many", why).at(limit.name()))
}

pub(super) fn no_randomness(error: std::io::Error) -> ApiError {
    let why = format!("the operating system did not provide random numbers ({error}): try again");
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "no-randomness", why)
}

/// Applies a change of the registry on all members.
pub(super) async fn change(member: &Member, command: Command) -> Result<Done, ApiError> {
    apply(member, command).await?.map_err(refusal)
}

async fn apply(member: &Member, command: Command) -> Result<Result<Done, Refusal>, ApiError> {
    match member.request(Request::Command(command.to_log())).await? {
        Outcome::Applied {
            response: synod_service::Response::Keyspaces(synod_keyspaces::Response::Registry(done)),
            ..
        } => Ok(done),
        _ => unreachable!("a command about keyspaces is answered in kind"),
    }
}

pub(super) fn refusal(refusal: Refusal) -> ApiError {
    let (status, code) = match &refusal {
        Refusal::Name(_) => (StatusCode::BAD_REQUEST, "name"),
        Refusal::OtherModel(..) => (StatusCode::CONFLICT, "keyspace-exists"),
        Refusal::Taken(_) => (StatusCode::CONFLICT, "name-taken"),
        Refusal::Unknown(_) => (StatusCode::NOT_FOUND, "keyspace-unknown"),
        Refusal::Full(_) => (StatusCode::CONFLICT, "too-many"),
        Refusal::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too-large"),
        Refusal::HoldsKeys(_) => (StatusCode::CONFLICT, "keyspace-holds-keys"),
        Refusal::InTransaction(_) => (StatusCode::CONFLICT, "keyspace-in-transaction"),
        Refusal::InCommit(_) => (StatusCode::CONFLICT, "participant-in-transaction"),
        Refusal::Spread(_) | Refusal::OtherGroup => (StatusCode::CONFLICT, "layout"),
        Refusal::Closing(..) => (StatusCode::SERVICE_UNAVAILABLE, "group-unavailable"),
        Refusal::InBackup(_) => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
        Refusal::Endpoints => (StatusCode::BAD_REQUEST, "address"),
        Refusal::Coordinators => (StatusCode::CONFLICT, "too-many"),
        Refusal::Malformed => (StatusCode::BAD_REQUEST, "malformed"),
    };
    let is_limit = matches!(refusal, Refusal::Full(_) | Refusal::TooLong(_) | Refusal::Coordinators);
    ApiError::new(status, code, refusal.to_string()).maybe_at(is_limit.then(|| Limit::Fixed.name()))
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let keyspace = || path_parameter("keyspace", "Name of the keyspace.", "feed");
    let schema = || json!({"$ref": "#/components/schemas/Keyspace"});
    let models = Model::ALL.map(|model| model.to_string());
    json!({
        "/v1/keyspaces": {
            "get": operation("List keyspaces", "Includes every keyspace whose creation was \
                acknowledged before the request.", [], [
                said(200, "All keyspaces, sorted by name.", json!({
                    "type": "object", "required": ["keyspaces"], "additionalProperties": false,
                    "properties": {"keyspaces": {"type": "array", "items": schema()}}
                })),
            ]),
        },
        "/v1/keyspaces/{keyspace}": {
            "put": body(operation(
                "Create a keyspace",
                "Can be repeated: the same request then returns 200. The model of a keyspace cannot be \
                 changed.",
                [keyspace()],
                [
                    said(201, "The keyspace was created.", schema()),
                    said(200, "The keyspace already exists with this model.", schema()),
                ],
            ), json!({
                "type": "object", "required": ["model"], "additionalProperties": false,
                "properties": {"model": {"type": "string", "enum": models}}
            }), json!({"model": "causal"})),
            "get": operation("Show a keyspace", "", [keyspace()], [said(200, "The keyspace.", schema())]),
            "delete": operation(
                "Delete a keyspace",
                "Refused if the keyspace contains keys, unless `force` is set, and if it takes part in a \
                 transaction. For a causal or eventual keyspace, only the keys that this member has seen are \
                 checked.",
                [
                    keyspace(),
                    query_parameter(
                        "force",
                        "Deletes the keyspace with all of its keys.",
                        json!({"type": "boolean"}),
                        json!(true),
                    ),
                ],
                [said(200, "The keyspace was deleted.", schema())],
            ),
        },
    })
}

/// Schemas that the OpenAPI document refers to.
#[cfg(test)]
pub(super) fn schemas() -> Value {
    let models = Model::ALL.map(|model| model.to_string());
    json!({
        "Keyspace": {
            "type": "object", "required": ["name", "id", "model", "levels"], "additionalProperties": false,
            "properties": {
                "name": {"type": "string", "pattern": "^[a-z][a-z0-9_-]{0,63}$"},
                "id": {"type": "integer", "minimum": 1, "description": "Never reused for another keyspace."},
                "model": {
                    "type": "string", "enum": models,
                    "description": "Consistency model of the keyspace."
                },
                "levels": {
                    "type": "array", "items": {"type": "string", "enum": models},
                    "description": "Consistency levels that requests may ask for: the model and all weaker \
                        ones."
                },
                "members": {
                    "type": "array", "items": {"type": "string"},
                    "description": "Members that replicate the keyspace."
                }
            }
        }
    })
}

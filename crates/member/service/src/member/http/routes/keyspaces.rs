//! Listing, creating and dropping keyspaces.

use super::prelude::*;
use std::time::Duration;
use synod_api::keyspaces::{self as api, CreateKeyspace, KeyspaceList};
use synod_keyspaces::{Command, Keyspace, Limit, Model, NAME_BYTES_MAX, Refusal, Secret};
use synod_protocols::{NodeId, Time};

/// Time that a removal waits for transactions to end, and for all groups to close a keyspace or to send more
/// of its receipts.
pub(super) const REMOVAL_WAIT: Duration = Duration::from_secs(3);
/// Interval at which it checks if they have.
pub(super) const REMOVAL_POLL: Duration = Duration::from_millis(10);

pub(super) const KEYSPACE: Parameter = Parameter::path("keyspace", "Name of the keyspace.", "feed");
pub(super) const FORCE: Parameter = Parameter::query("force", "Deletes the keyspace with all of its keys.")
    .format(Format::Boolean)
    .example("true");

routes!(
    /// List keyspaces
    ///
    /// Includes every keyspace whose creation was acknowledged before the request.
    #[route("GET /v1/keyspaces", Access::User, linearizable)]
    fn list(cx: &mut Context<'_, '_>) -> Handled<KeyspaceList> {
        done(KeyspaceList { keyspaces: cx.state().registry().keyspaces().map(describe).collect() })
    }

    /// Show a keyspace
    #[route("GET /v1/keyspaces/{keyspace}", Access::User, parameters(&[KEYSPACE]))]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Keyspace> {
        let space = find(cx, &cx.segment(&KEYSPACE))?;
        let members = cx.replica.process().members().iter().map(|member| member.id.to_string()).collect();
        done(api::Keyspace { members, ..describe(&space) })
    }

    /// Create a keyspace
    ///
    /// The request is safe to retry. The model of a keyspace cannot be changed.
    #[route(
        "PUT /v1/keyspaces/{keyspace}",
        Access::Admin,
        any_member,
        parameters(&[KEYSPACE]),
        example(r#"{"model":"causal"}"#),
        status(StatusCode::CREATED),
        responds(200, "The keyspace already exists with this model.")
    )]
    fn create(cx: &mut Context<'_, '_>, body: &CreateKeyspace) -> Handled<api::Keyspace> {
        let name = cx.segment(&KEYSPACE).into_owned();
        let model = parse_model(&body.model)?;
        if cx.state().registry().keyspace(&name).is_some() {
            cx.attempt.status = Some(StatusCode::OK);
        } else {
            let count = cx.state().registry().keyspaces().count();
            require_room(
                Limit::Keyspaces,
                count,
                cx.config.http.keyspaces_max,
                "keyspaces exist: delete one first",
            )?;
        }

        let secret = Secret([cx.env.random(), cx.env.random()]);
        let command = Command::Create { name, model, founders: initial_replicas(cx), secret };
        cx.ask_replica(requests::keyspace(&command)).map(|_, result| Ok(describe(&result?)))
    }

    /// Delete a keyspace
    ///
    /// Refused if the keyspace contains keys, unless `force` is set, and if it takes part in a transaction.
    /// For a causal or eventual keyspace, only the keys that this member has seen are checked. The keyspace
    /// `default` cannot be deleted.
    #[route("DELETE /v1/keyspaces/{keyspace}", Access::Admin, any_member, parameters(&[KEYSPACE, FORCE]))]
    fn delete(cx: &mut Context<'_, '_>) -> Handled<api::Keyspace> {
        let force = is_forced(cx)?;
        let space = find(cx, &cx.segment(&KEYSPACE))?;
        let deadline = cx.now + REMOVAL_WAIT;
        if !force && !space.model.is_on_log() && super::keys::weak::holds_keys(cx, &space)? {
            return Err(Refusal::HoldsKeys(space.name).into());
        }
        drop_keyspace(cx, space, force, deadline)
    }
);

/// Finds a keyspace by name. It counts as unknown only after this member has caught up.
pub(super) fn find(cx: &Context<'_, '_>, name: &str) -> Result<Keyspace, Halt> {
    if let Some(space) = cx.state().registry().keyspace(name) {
        return Ok(space.clone());
    }
    cx.require_fresh_state()?;
    Err(unknown(name).into())
}

/// Creates the error for an unknown keyspace.
pub(super) fn unknown(name: &str) -> ApiError {
    ApiError::from(Refusal::Unknown(name.chars().take(NAME_BYTES_MAX).collect()))
}

/// Returns the query parameter `force`.
pub(super) fn is_forced(cx: &Context<'_, '_>) -> Result<bool, ApiError> {
    match cx.query(&FORCE) {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(bad_request(ErrorCode::Force, format!("`force` is `{other}`: use true or false"))),
    }
}

/// Refuses to add to `count` things if `max` are allowed. The message is their number, followed by `text`.
pub(super) fn require_room(limit: Limit, count: usize, max: usize, text: &str) -> Result<(), ApiError> {
    if count < max {
        return Ok(());
    }
    let why = format!("the maximum is {max}, and {count} {text}");
    Err(ApiError::new(StatusCode::CONFLICT, ErrorCode::TooMany, why).at(limit.name()))
}

pub(super) fn parse_model(name: &str) -> Result<Model, ApiError> {
    name.parse::<Model>().map_err(|why| bad_request(ErrorCode::ConsistencyUnknown, why.to_string()))
}

/// Drops a keyspace. With several groups, the first command only begins to close it.
///
/// A client learns of a commit before the participants acknowledge it, so even a transaction that has
/// returned can delay the drop.
fn drop_keyspace(
    cx: &mut Context<'_, '_>,
    space: Keyspace,
    force: bool,
    mut deadline: Time,
) -> Handled<api::Keyspace> {
    let command = Command::Drop { name: space.name, force };
    let mut proposal = Some(cx.ask_replica(requests::keyspace(&command)));
    let mut collection = None;
    Ok(Wait::new(move |cx| {
        loop {
            if let Some(pending) = &mut proposal {
                match ready!(pending.poll(cx))? {
                    Err(Refusal::Closing(..) | Refusal::InTransaction(_)) if cx.now < deadline => {
                        proposal = None;
                    }
                    result => return Poll::Ready(Ok(describe(&result?))),
                }
            }

            let state = cx.state().keyspaces();
            let before = std::mem::replace(&mut collection, state.transfer().collection.clone());
            if before.is_some() && before != collection {
                deadline = cx.now + REMOVAL_WAIT;
            }
            let must_wait = state.must_delay_drop(space.id, force) || state.is_in_transaction(space.id)?;
            if must_wait && cx.now < deadline {
                return cx.poll_again_after(REMOVAL_POLL);
            }
            proposal = Some(cx.ask_replica(requests::keyspace(&command)));
        }
    }))
}

/// Returns this member and the connected ones, whose empty replicas count as complete. A member that is down
/// must not be among them, so that it catches up like a new member when it returns.
fn initial_replicas(cx: &Context<'_, '_>) -> Vec<NodeId> {
    let members = cx.replica.process().members().into_iter().map(|member| member.id);
    members.filter(|id| *id == cx.config.id || cx.env.is_connected(*id)).collect()
}

fn describe(space: &Keyspace) -> api::Keyspace {
    api::Keyspace {
        name: space.name.clone(),
        id: space.id.0,
        model: in_api(space.model),
        levels: Model::ALL.into_iter().filter(|level| space.model.is_at_least(*level)).map(in_api).collect(),
        members: Vec::new(),
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let (status, code) = match &refusal {
            Refusal::Name(_) => (StatusCode::BAD_REQUEST, ErrorCode::Name),
            Refusal::OtherModel(..) => (StatusCode::CONFLICT, ErrorCode::KeyspaceExists),
            Refusal::Taken(_) => (StatusCode::CONFLICT, ErrorCode::NameTaken),
            Refusal::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::KeyspaceUnknown),
            Refusal::Full(_) => (StatusCode::CONFLICT, ErrorCode::TooMany),
            Refusal::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge),
            Refusal::Permanent => (StatusCode::CONFLICT, ErrorCode::Refused),
            Refusal::HoldsKeys(_) => (StatusCode::CONFLICT, ErrorCode::KeyspaceHoldsKeys),
            Refusal::InTransaction(_) => (StatusCode::CONFLICT, ErrorCode::KeyspaceInTransaction),
            Refusal::InCommit(_) => (StatusCode::CONFLICT, ErrorCode::ParticipantInTransaction),
            Refusal::Spread(_) | Refusal::OtherGroup => (StatusCode::CONFLICT, ErrorCode::Layout),
            Refusal::Closing(..) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::GroupUnavailable),
            Refusal::InBackup(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Busy),
            Refusal::Endpoints => (StatusCode::BAD_REQUEST, ErrorCode::Address),
            Refusal::Coordinators => (StatusCode::CONFLICT, ErrorCode::TooMany),
            Refusal::Malformed => (StatusCode::BAD_REQUEST, ErrorCode::Malformed),
        };
        let is_limit = matches!(refusal, Refusal::Full(_) | Refusal::TooLong(_) | Refusal::Coordinators);
        ApiError::new(status, code, refusal.to_string()).maybe_at(is_limit.then(|| Limit::Fixed.name()))
    }
}

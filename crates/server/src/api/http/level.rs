//! Consistency level and session of a request.

use super::Call;
use crate::host::Member;
use crate::host::session::{self, NEW, Session, SessionError};
use crate::net::http1::{ApiError, Content, json_response};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use serde_json::Value;
use synod_keyspaces::{Keyspace, Model};

/// Header with the session token, in requests and responses.
pub(super) const SESSION: HeaderName = HeaderName::from_static("synod-session");
/// Header with the consistency level, as an alternative to the query parameter.
pub(super) const CONSISTENCY: HeaderName = HeaderName::from_static("synod-consistency");

/// Returns the requested consistency level. The default is the keyspace's own level.
pub(super) fn asked(call: &Call, space: &Keyspace) -> Result<Model, ApiError> {
    let query = call.query("consistency");
    let header = call.header(CONSISTENCY.as_str());
    if let (Some(query), Some(header)) = (query, header)
        && query != header
    {
        return Err(ApiError::malformed(format!(
            "the query asks for `{query}`, but the header Synod-Consistency for `{header}`: use only one of \
             them"
        )));
    }
    let Some(name) = query.or(header) else { return Ok(space.model) };
    let level = name.parse::<Model>().map_err(|why| bad_request("consistency-unknown", why.to_string()))?;
    if !space.model.is_at_least(level) {
        let keyspace = &space.name;
        let model = space.model;
        return Err(bad_request(
            "consistency-too-strong",
            format!(
                "the keyspace `{keyspace}` is {model} and does not support {level} reads: ask for {model} or \
                 a weaker level, or use a {level} keyspace"
            ),
        ));
    }
    Ok(level)
}

pub(super) fn bad_request(code: &'static str, why: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, code, why)
}

/// Returns the session token of a request, if any. `new` counts as no token, because every response has one.
pub(super) fn shown(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let Some(value) = headers.get(SESSION) else { return Ok(None) };
    let malformed = SessionError::Token(synod_protocols::weak::TokenError::Malformed);
    let text = value.to_str().map_err(|_| ApiError::from(malformed))?;
    Ok(Some(text).filter(|text| *text != NEW))
}

/// Returns the session of a request to a keyspace on the log.
pub(super) fn session_on_log(member: &Member, call: &Call, space: &Keyspace) -> Result<Session, ApiError> {
    let seal = session::seal(member).expect("the first keyspace creates the secret");
    let token = shown(&call.headers)?;
    match Session::open(seal, space.id, token) {
        // The token may be from another group, which only served linearizable reads.
        Err(_) if space.model == Model::Linearizable && member.state().keyspaces().membership().is_some() => {
            Ok(Session::open(seal, space.id, None)?)
        }
        opened => Ok(opened?),
    }
}

/// Creates a response with the session's next token, both in the header and in the body.
pub(super) fn in_session(mut answer: Value, token: Option<String>) -> Response<Content> {
    let header = token.as_ref().and_then(|token| HeaderValue::from_str(token).ok());
    if let Some(token) = token {
        answer["session"] = token.into();
    }
    let mut response = json_response(StatusCode::OK, &answer);
    if let Some(header) = header {
        response.headers_mut().insert(SESSION, header);
    }
    response
}

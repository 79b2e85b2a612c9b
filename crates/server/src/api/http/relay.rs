//! Requests between the HTTP APIs of members, on their own links.
//!
//! With the header `Synod-Member`, a client lets this member pass its request to another one. A web page
//! needs that: it may connect only to its own origin, so it cannot follow a redirect to the leader. This
//! member verifies the login, and passes on its result without the password or token. The other member
//! checks the permissions.

use super::level::{CONSISTENCY, SESSION};
use super::{Answer, Call, Connection, access, cluster, elections, routes};
use crate::host::{Identity, Member};
use crate::net::Caller;
use crate::net::http1::{ApiError, Content, LimitReached};
use crate::transactions::Transactions;
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_keyspaces::Limit;
use synod_protocols::NodeId;
use synod_runtime::runtime::{PEER_CALL_BYTES_MAX, PeerCallError};
use synod_runtime::task::spawn_local;

/// Header with the name or id of the member that executes a request, or `leader`.
pub(super) const HEADER: &str = "synod-member";
pub(super) const LEADER: &str = "leader";
/// Time in which a member must send a report. It counts as unreachable otherwise.
const REPORT_WAIT: Duration = Duration::from_millis(1_500);

type Headers = Vec<(String, String)>;

/// First line of a request to another member. The body of an HTTP request follows it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    Status,
    Elections,
    Http { method: String, target: String, headers: Headers, identity: Identity },
}

/// Answers the requests of other members, for as long as this one runs.
pub(super) async fn serve(transactions: Transactions) {
    let mut calls = transactions.member.accept_peer_calls();
    while let Some(call) = calls.recv().await {
        // A later release may ask other questions. They time out.
        let Some((question, body)) = decode(&call.request) else { continue };
        let transactions = transactions.clone();
        spawn_local(async move {
            let response = respond(&transactions, question, body).await;
            transactions.member.respond_to_peer(&call, &response);
        });
    }
}

/// Asks another member for a report.
pub(super) async fn report<T: DeserializeOwned>(
    member: &Member,
    peer: NodeId,
    question: &Question,
) -> Result<T, PeerCallError> {
    let response = member.call_peer(peer, &encode(question, &[]), REPORT_WAIT).await?;
    decode(&response).map(|(report, _)| report).ok_or(PeerCallError::Timeout)
}

/// Passes a request on, if it names another member. Returns `None` if this member executes it.
pub(super) async fn maybe_pass_on(call: &Call) -> Option<Answer> {
    let member = call.member();
    let name = call.header(HEADER)?;
    let needed = || access::described(crate::host::Access::User);
    if let Err(refusal) = access::permit(call, &needed, &|auth, user| auth.check_user(user)).await {
        return Some(Err(refusal));
    }
    // Without a leader, the route says what is possible.
    match find(member, name).transpose()? {
        Ok(peer) if peer == member.id => None,
        Ok(peer) => Some(pass_on(call, peer).await),
        Err(unknown) => Some(Err(unknown)),
    }
}

/// Returns the member of this group that a value of [`HEADER`] names, or `None` for an unknown leader.
pub(super) fn find(member: &Member, name: &str) -> Result<Option<NodeId>, ApiError> {
    let members = member.member_infos();
    let by_id = members.iter().find(|info| info.id.0.to_string() == name);
    match by_id.or(members.iter().find(|info| info.name == name)) {
        _ if name == LEADER => Ok(member.log_status().leader),
        Some(info) => Ok(Some(info.id)),
        None => {
            let why = "the header Synod-Member names no member: send an id, a name or `leader`";
            Err(ApiError::new(StatusCode::NOT_FOUND, "member-unknown", why))
        }
    }
}

async fn pass_on(call: &Call, peer: NodeId) -> Answer {
    let member = call.member();
    let name = call.member().name_of(peer);
    let question = Question::Http {
        method: call.method.to_string(),
        target: call.target.clone(),
        headers: selected(
            &call.headers,
            &[CONSISTENCY.as_str(), SESSION.as_str(), "idempotency-key", "synod-sequencer", "traceparent"],
        ),
        identity: call.client.credentials.identity(),
    };
    let request = encode(&question, &call.body);
    if request.len() > PEER_CALL_BYTES_MAX {
        let why = format!("the request is too large to be passed on: send it to {name} directly");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why).at(Limit::Fixed.name()));
    }
    let response = member.call_peer(peer, &request, member.config.request_timeout + REPORT_WAIT).await;
    response.and_then(|response| response_of(&response).ok_or(PeerCallError::Timeout)).map_err(|error| {
        match error {
            PeerCallError::Unreachable => {
                let why = format!("this member has no connection to {name}, so nothing was done: try again");
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "member-unreachable", why)
            }
            PeerCallError::Busy => busy().at(Limit::Fixed.name()),
            PeerCallError::Timeout => unknown_outcome(&format!("{name} has not responded in time")),
        }
    })
}

async fn respond(transactions: &Transactions, question: Question, body: Bytes) -> Vec<u8> {
    let member = &transactions.member;
    let (method, target, headers, identity) = match question {
        Question::Status => return encode(&cluster::report(member), &[]),
        Question::Elections => return encode(&elections::report(member), &[]),
        Question::Http { method, target, headers, identity } => (method, target, headers, identity),
    };
    // Until then, the state may lack the users.
    if !member.has_applied_admission() {
        let why = "the member is new or has restarted, and has not caught up yet: try again";
        return encode_response(
            &ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not-started", why).response(),
        );
    }
    let clients = Arc::clone(&member.service().clients);
    let address = identity.address;
    let admitted = clients.admit(address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip()));
    let Some(admitted) = admitted else { return encode_response(&busy().response()) };
    let Ok(_in_progress) = admitted.client().begin().inspect_err(|why| admitted.client().note(why)) else {
        return encode_response(&busy().response());
    };
    let caller = Caller::at(address, admitted.client());
    let request = Request::builder().method(method.as_str()).uri(target).extension(identity);
    let request = request.extension(Connection::new(Rc::new((transactions.clone(), caller))));
    let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    let response = match request.body(Body::from(body)) {
        Ok(request) => routes::dispatch(request).await,
        Err(error) => ApiError::malformed(error.to_string()).response(),
    };
    if let Some(LimitReached { option, message }) = response.extensions().get() {
        admitted.client().note_limit(option, message);
    }
    encode_response(&response)
}

fn encode_response(response: &Response<Content>) -> Vec<u8> {
    let Content::Whole(body) = response.body() else {
        let why = "a stream cannot be passed on: omit the header Synod-Member";
        return encode_response(&ApiError::malformed(why).response());
    };
    let headers =
        selected(response.headers(), &["content-type", "location", "www-authenticate", SESSION.as_str()]);
    let encoded = encode(&(response.status().as_u16(), headers), body.as_deref().unwrap_or_default());
    match encoded.len() > PEER_CALL_BYTES_MAX {
        true => encode_response(&unknown_outcome("the response is too large to be passed on").response()),
        false => encoded,
    }
}

fn response_of(message: &Bytes) -> Option<Response<Content>> {
    let ((status, headers), body): ((u16, Headers), _) = decode(message)?;
    let response =
        headers.into_iter().fold(Response::builder(), |response, (name, value)| response.header(name, value));
    response.status(status).body(Content::Whole(Some(body))).ok()
}

fn selected(headers: &HeaderMap, names: &[&str]) -> Headers {
    let headers = headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    headers
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
        .collect()
}

fn encode(head: &impl Serialize, body: &[u8]) -> Vec<u8> {
    [&serde_json::to_vec(head).expect("all keys are strings")[..], b"\n", body].concat()
}

fn decode<T: DeserializeOwned>(message: &Bytes) -> Option<(T, Bytes)> {
    let end = message.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&message[..end]).ok()?, message.slice(end + 1..)))
}

fn busy() -> ApiError {
    let why = "too many requests wait for the other member, so nothing was done: try again later";
    ApiError::new(StatusCode::TOO_MANY_REQUESTS, "busy", why)
}

fn unknown_outcome(why: &str) -> ApiError {
    let why = format!("{why}: a change may or may not take effect. Read before you repeat it");
    ApiError::new(StatusCode::GATEWAY_TIMEOUT, "unknown-outcome", why)
}

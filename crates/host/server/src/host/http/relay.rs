//! Requests between the HTTP APIs of members, on their own links.
//!
//! With the header `Synod-Member`, a client lets this member forward its request to another one. This member
//! verifies the login, and forwards its result without the password or token. The other member checks the
//! permissions.

use super::{elections, status, top};
use crate::host::{Runtime, handle, services};
use crate::net::Caller;
use bytes::Bytes;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_auth::{Login, Proof, Verified};
use synod_keyspaces::Limit;
use synod_protocols::NodeId;
use synod_runtime::runtime::{PEER_CALL_BYTES_MAX, PeerCallError};
use synod_runtime::task::spawn_connection;
use synod_service::member::http::{ApiError, Encoded, Forwarded, Headers, Request, Response};
use synod_service::member::{self, Output};

/// Time in which a member must send a report. It counts as unreachable otherwise.
const REPORT_WAIT: Duration = Duration::from_millis(1_500);

/// First line of a request to another member. The body of an HTTP request follows it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::host) enum PeerRequest {
    Health,
    Top,
    Status,
    Elections,
    Http(Box<Head>),
}

#[derive(Serialize, Deserialize)]
pub(in crate::host) struct Head {
    method: String,
    target: String,
    headers: Headers,
    address: Option<SocketAddr>,
    identity: Identity,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Identity {
    Anonymous,
    Certificate(String),
    /// Like a token, it is refused if the password has changed since this revision of the users.
    User {
        user: String,
        revision: u64,
    },
}

/// Responds to other members, for as long as this one runs.
pub(super) async fn serve(member: Rc<Runtime>) {
    let mut calls = member.accept_peer_calls();
    while let Some(call) = calls.recv().await {
        // A later release may have other requests. They time out.
        let Some((request, body)) = decode(&call.request) else { continue };
        let member = Rc::clone(&member);
        spawn_connection(async move {
            let response = match request {
                PeerRequest::Health => encode(services(&member).health.report(), &[]),
                PeerRequest::Top => encode(&top::report(&member), &[]),
                PeerRequest::Status => encode(&status::report(&member), &[]),
                PeerRequest::Elections => encode(&elections::report(&member), &[]),
                PeerRequest::Http(head) => {
                    encode_response(execute(&member, *head, body).await.unwrap_or_else(Response::Failure))
                }
            };
            member.respond_to_peer(&call, &response);
        });
    }
}

/// Asks another member for a report.
pub(in crate::host) async fn report<T: DeserializeOwned>(
    member: &Runtime,
    peer: NodeId,
    request: &PeerRequest,
) -> Result<T, PeerCallError> {
    let response = member.call_peer(peer, &encode(request, &[]), REPORT_WAIT).await?;
    decode(&response).map(|(report, _)| report).ok_or(PeerCallError::Timeout)
}

/// Lets another member execute a request.
pub(super) async fn forward(member: &Runtime, peer: NodeId, request: Forwarded) -> Response {
    let Forwarded { method, target, headers, body, address, login } = request;
    let identity = match login {
        Login::Token(Some(it)) | Login::Password(Some(it)) => {
            Identity::User { user: it.user, revision: it.revision }
        }
        Login::Certificate(name) => Identity::Certificate(name),
        Login::Anonymous | Login::Token(None) | Login::Password(None) => Identity::Anonymous,
    };
    let head = Head { method: method.to_owned(), target, headers, address, identity };
    let request = encode(&PeerRequest::Http(Box::new(head)), &body);
    let name = member.name_of(peer);
    if request.len() > PEER_CALL_BYTES_MAX {
        let why = format!("the request is too large to be passed on: send it to {name} directly");
        return Response::Failure(
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why).at(Limit::Fixed.name()),
        );
    }

    let response = member.call_peer(peer, &request, member.config.request_timeout + REPORT_WAIT).await;
    Response::Failure(match response.map(|message| decode_response(&message)) {
        Ok(Some(response)) => return Response::Encoded(response),
        Ok(None) | Err(PeerCallError::Timeout) => {
            ApiError::unknown_outcome(&format!("{name} has not responded in time"))
        }
        Err(PeerCallError::Busy) => busy().at(Limit::Fixed.name()),
        Err(PeerCallError::Unreachable) => {
            let why = format!("this member has no connection to {name}, so nothing was done: try again");
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::MemberUnreachable, why)
        }
    })
}

/// Executes a forwarded request within the limits of its client. The sender has checked the login, so even a
/// large body is decoded at once.
async fn execute(member: &Runtime, head: Head, body: Bytes) -> Result<Response, ApiError> {
    let handle = handle(member);
    let ip = head.address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
    let admitted = handle.clients().admit(ip).ok_or_else(busy)?;
    let connection = admitted.client();
    connection.memory.trust();
    let _in_progress =
        connection.begin(connection.memory.charge(member::sharing::Pool::Requests, body.len()));

    let mut caller = Caller::at(head.address, connection).with(None);
    match head.identity {
        Identity::Anonymous => {}
        Identity::Certificate(name) => caller.certificate = Some(name.into()),
        Identity::User { user, revision } => {
            caller.proof = Some(Proof::Verified(Verified { user, revision }))
        }
    }
    let mut request =
        Request::parse(&head.method, &head.target, head.headers, body)?.decode(member.config.json_values_max);
    request.is_forwarded = true;

    let call = handle.open(caller, member::Request::Http(Box::new(request.clone())));
    let Output::End(result) = call.next().await else {
        return Err(ApiError::malformed("a stream cannot be passed on: omit the header Synod-Member"));
    };
    let response = Response::of(result.map_err(|rejection| ApiError::rejected(rejection, &request))?);
    if let Response::Failure(ApiError { limit: Some(limit), message, .. }) = &response {
        connection.note_limit(limit, message);
    }
    Ok(response)
}

fn encode_response(response: Response) -> Vec<u8> {
    let Encoded { status, headers, body } = response.encode();
    let message = encode(&(status.as_u16(), headers), &body);
    if message.len() > PEER_CALL_BYTES_MAX {
        return encode_response(Response::Failure(ApiError::unknown_outcome(
            "the response is too large to be passed on",
        )));
    }
    message
}

fn decode_response(message: &Bytes) -> Option<Encoded> {
    let ((status, headers), body) = decode(message)?;
    Some(Encoded { status: StatusCode::from_u16(status).ok()?, headers, body })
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
    ApiError::new(StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy, why)
}

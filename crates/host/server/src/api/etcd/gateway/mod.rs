//! etcd's JSON API: gRPC calls as HTTP requests, below `/v3`.
//!
//! As in etcd, the gateway is a gRPC client of its own member, here over a connection in memory. Permissions,
//! limits and errors are therefore those of gRPC. A new gRPC call needs only a line in `routes.rs`.

mod call;
mod range;
pub(crate) mod routes;
pub(crate) mod schema;
mod watch;

use crate::handle::Handle;
use crate::net::grpc::add_reason;
use crate::net::http1::{ApiError, Content, body_bytes_max, respond, text};
use crate::net::{Caller, ClientConnection, Upload, convert_elsewhere, out_of_memory};
use axum::body::Body;
use call::Responses;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use serde_json::json;
use std::sync::Arc;
use synod_etcd::{Code, Refusal};
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;
use tokio::sync::mpsc;
use watch::Joiner;

/// Maximum number of lines of a streamed response that wait for the client. The gRPC call waits when it is
/// reached.
const LINES_MAX: usize = 16;
/// Maximum size of a message that is converted on the connection's own thread, in bytes.
const AT_ONCE_BYTES: usize = 256 << 10;

/// Responds to a request below `/v3`.
pub(crate) async fn answer(handle: &Handle, caller: &Caller, request: Request<Body>) -> Response<Content> {
    let Some(method) = routes::method(request.uri().path()) else {
        return text(StatusCode::NOT_FOUND, "Not Found");
    };
    if request.method() != Method::POST {
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
        return response;
    }
    forward(handle, caller, method, request).await.unwrap_or_else(|refusal| {
        // The gRPC call has counted its own refusals. They have no limit here.
        caller.connection.note(&refusal);
        refused(&refusal)
    })
}

/// Makes the gRPC call of a request.
async fn forward(
    handle: &Handle,
    caller: &Caller,
    method: &'static prost_reflect::MethodDescriptor,
    request: Request<Body>,
) -> Result<Response<Content>, Refusal> {
    let (head, incoming) = request.into_parts();
    let config = handle.config();
    let upload = Upload::begin(incoming, &caller.connection, body_bytes_max(config), config.response_timeout);
    let mut upload = upload.await.map_err(unreadable)?;
    if upload.is_large()
        && let Err(refusal) = call::admit_large(handle, caller, method, &head.headers).await
    {
        upload.discard().await;
        return Err(refusal);
    }
    let body = upload.finish().await.map_err(unreadable)?;

    let values_max = handle.config().json_values_max;
    let mut requests = convert(body.len(), move || schema::requests(&body, method, values_max)).await?;
    if let Some(streamed) = range::streamed_method(method, &requests) {
        let responses = Responses::to(handle, caller, &streamed, &head.headers, requests).await?;
        return range::join(handle, responses, method, &caller.connection).await;
    }
    let joiner = Joiner::of(method, &mut requests);
    let mut responses = Responses::to(handle, caller, method, &head.headers, requests).await?;
    if method.is_server_streaming() {
        return Ok(stream(handle, (responses, joiner), method, &caller.connection).await);
    }
    let message = responses.next().await?.unwrap_or_default();
    let json = convert(message.len(), move || schema::response(message, method)).await?;
    Ok(respond(StatusCode::OK, "application/json", json))
}

/// Runs the conversion of a message with this size in bytes.
async fn convert<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    if bytes <= AT_ONCE_BYTES {
        return convert();
    }
    convert_elsewhere(bytes, convert).await
}

/// Converts the error of a body.
fn unreadable(error: ApiError) -> Refusal {
    match error.limit {
        Some(option) if option == Limit::RequestSize.name() => Refusal::REQUEST_TOO_LARGE,
        Some(option) if option == Limit::Memory.name() => out_of_memory("requests"),
        Some(_) => Limit::AnswerTimeout.refusal(Code::DeadlineExceeded, "the request did not arrive in time"),
        None => Refusal::new(Code::InvalidArgument, error.message),
    }
}

/// Responds with an error. The fields have etcd's order, because some clients compare the text.
fn refused(refusal: &Refusal) -> Response<Content> {
    let message = json!(refusal.text_and_reason().0);
    let number = refusal.code.number();
    let text = format!(r#"{{"error":{message},"message":{message},"code":{number}}}"#);
    let mut response = respond(http_status(refusal.code), "application/json", text);
    add_reason(response.headers_mut(), refusal);
    response
}

/// Responds with one line for each message of a call.
async fn stream(
    handle: &Handle,
    mut responses: (Responses, Option<Joiner>),
    method: &'static prost_reflect::MethodDescriptor,
    client: &Arc<ClientConnection>,
) -> Response<Content> {
    // As in etcd, the call's first message determines the status.
    let first = next_line(&mut responses, method).await;
    let status = first.as_ref().err().map_or(StatusCode::OK, |refusal| http_status(refusal.code));
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let memory = client.memory.clone();
    handle.executor().spawn(client, async move {
        let forward = async {
            let mut next = first;
            loop {
                let (line, is_last) = match next {
                    Ok(Some(line)) => (line, false),
                    Ok(None) => return,
                    Err(refusal) => (last_line(&refusal), true),
                };
                if sender.send(memory.unread(Resource::Responses, line.into())).await.is_err() || is_last {
                    return;
                }
                next = next_line(&mut responses, method).await;
            }
        };
        tokio::select! {
            () = sender.closed() => {}
            () = forward => {}
        }
    });
    let mut response = Response::new(Content::stream(receiver));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

async fn next_line(
    (responses, joiner): &mut (Responses, Option<Joiner>),
    method: &'static prost_reflect::MethodDescriptor,
) -> Result<Option<String>, Refusal> {
    if let Some(joiner) = joiner {
        return joiner.next(responses, method).await;
    }
    let Some(message) = responses.next().await? else { return Ok(None) };
    convert(message.len(), move || {
        let result = schema::response(message, method)?;
        Ok(Some(format!("{{\"result\":{result}}}\n")))
    })
    .await
}

/// Returns the last line of a response whose call has failed. It has the fields of etcd 3.5 and 3.6.
fn last_line(refusal: &Refusal) -> String {
    let status = http_status(refusal.code);
    let message = json!(refusal.text_and_reason().0);
    let reason = json!(status.canonical_reason());
    let codes =
        format!(r#""code":{0},"grpc_code":{0},"http_code":{1}"#, refusal.code.number(), status.as_u16());
    format!("{{\"error\":{{{codes},\"message\":{message},\"http_status\":{reason}}}}}\n")
}

/// Returns the HTTP status for a gRPC code, as in etcd.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

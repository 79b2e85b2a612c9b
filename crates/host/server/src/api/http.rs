//! The front end of Synod's own HTTP API. [`synod_service::member::http`] has the routes.

pub(crate) mod forwarded;

use crate::handle::{Call, Handle};
use crate::net::http1::{self, Content};
use crate::net::{Caller, Upload};
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::header::AUTHORIZATION;
use http::request::Parts;
use send_wrapper::SendWrapper;
use std::convert::Infallible;
use synod_auth::{Access, Proof};
use synod_service::member::http::{ApiError, Headers, Request, Response};
use synod_service::member::{self, Output};

/// Responds to a request.
pub(crate) async fn answer(
    handle: &Handle,
    caller: &Caller,
    request: http::Request<Body>,
) -> http::Response<Content> {
    let config = handle.config();
    let (head, body) = request.into_parts();
    let respond = async {
        let mut upload =
            Upload::begin(body, &caller.connection, http1::body_bytes_max(config), config.response_timeout)
                .await?;
        let result = exchange(handle, caller, head, &mut upload).await;
        upload.discard().await;
        result
    };
    respond.await.unwrap_or_else(|error| http1::error(&error))
}

async fn exchange(
    handle: &Handle,
    caller: &Caller,
    head: Parts,
    upload: &mut Upload,
) -> Result<http::Response<Content>, ApiError> {
    let config = handle.config();
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    let mut request =
        Request::parse(head.method.as_str(), target, Headers::parse(&head.headers)?, Bytes::new())?;
    if !upload.is_large() {
        request.raw_body = upload.finish().await?;
        request = request.decode(config.json_values_max);
    }

    let proof = head.headers.get(AUTHORIZATION).map(|value| Proof::parse(value.to_str().unwrap_or_default()));
    loop {
        let call = handle.open(caller.with(proof.clone()), member::Request::Http(Box::new(request.clone())));
        match call.next().await {
            Output::Part(first) => {
                return Ok(http1::response(first.into_http().encode()).map(|_| rest(call)));
            }
            Output::End(Err(rejection)) => return Err(ApiError::rejected(rejection, &request)),
            Output::End(Ok(response)) => match response.into_http() {
                Response::BodyNeeded => {
                    if request.route.access != Access::Open {
                        caller.connection.memory.trust();
                    }
                    request.raw_body = upload.finish().await?;
                    request = request.decode(config.json_values_max);
                }
                Response::Failure(error) => return Err(error),
                response => return Ok(http1::response(response.encode())),
            },
        }
    }
}

/// Returns the body of a stream, whose first part has only the headers.
fn rest(call: Call) -> Content {
    let parts = stream::unfold(call, |call| async {
        let Output::Part(part) = call.next().await else { return None };
        Some((Ok::<_, Infallible>(part.into_http().encode().body), call))
    });
    // The body never leaves this thread, but `axum` requires `Send`.
    Content::Stream(Body::from_stream(SendWrapper::new(parts)))
}

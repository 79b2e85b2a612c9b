//! Responses, and their encoding, which runs on the threads of the front end.

use super::ApiError;
use super::context::Context;
use super::wait::Halt;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use std::any::Any;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;
use synod_api::header;

/// The response to a [`Request`](super::Request).
#[derive(Clone, Debug)]
pub enum Response {
    /// A body of [`synod_api`].
    Success(Success),
    /// An error.
    Failure(ApiError),
    /// Text, a part of a stream, or the response of another member.
    Encoded(Encoded),
    /// The client is permitted, so the front end [decodes](super::Request::decode) the request and sends it
    /// again.
    BodyNeeded,
}

/// A successful response.
#[derive(Clone, Debug)]
pub struct Success {
    /// HTTP status.
    pub status: StatusCode,
    /// Session token for the client's next request.
    pub session: Option<String>,
    body: Arc<dyn Body>,
}

/// A response as bytes.
#[derive(Clone, Debug)]
pub struct Encoded {
    /// HTTP status.
    pub status: StatusCode,
    /// Names and values of the headers.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Creates a successful response.
    pub fn json(status: StatusCode, body: impl Serialize + Debug + Send + Sync + 'static) -> Response {
        Response::Success(Success { status, session: None, body: Arc::new(body) })
    }

    /// Creates a response with plain text.
    pub fn text(status: StatusCode, text: &str) -> Response {
        Response::Encoded(Encoded::new(status, "text/plain; charset=utf-8", format!("{text}\n")))
    }

    pub(super) fn status(&self) -> Option<StatusCode> {
        match self {
            Response::Success(success) => Some(success.status),
            Response::Failure(error) => Some(error.status),
            Response::Encoded(encoded) => Some(encoded.status),
            Response::BodyNeeded => None,
        }
    }

    /// Encodes the response.
    ///
    /// # Panics
    /// For [`Response::BodyNeeded`], which is not for the client.
    pub fn encode(self) -> Encoded {
        match self {
            Response::Success(Success { status, session, body }) => {
                Encoded::new(status, "application/json", body.to_json()).with(header::SESSION, session)
            }
            Response::Failure(error) => error.encode(),
            Response::Encoded(encoded) => encoded,
            Response::BodyNeeded => unreachable!("the front end has decoded the body"),
        }
    }
}

impl Success {
    /// Returns the body, if it has this type.
    pub fn body_as<T: 'static>(&self) -> Option<&T> {
        (&*self.body as &dyn Any).downcast_ref()
    }
}

impl Encoded {
    /// Creates a response whose only header is its content type.
    pub fn new(status: StatusCode, content_type: &str, body: impl Into<Bytes>) -> Encoded {
        Encoded {
            status,
            headers: vec![("content-type".to_owned(), content_type.to_owned())],
            body: body.into(),
        }
    }

    /// Adds a header, if it has a value.
    pub(super) fn with(mut self, name: &str, value: Option<String>) -> Encoded {
        self.headers.extend(value.map(|value| (name.to_owned(), value)));
        self
    }
}

trait Body: Any + Debug + Send + Sync {
    fn to_json(&self) -> String;
}

impl<T: Serialize + Any + Debug + Send + Sync> Body for T {
    fn to_json(&self) -> String {
        // This sorts the fields, so their order does not depend on the declarations.
        synod_api::to_json(self).to_string()
    }
}

/// A type that a handler can return.
pub(super) trait IntoResponse {
    /// The type that describes the body.
    #[cfg(feature = "openapi")]
    type Json;

    fn into_response(cx: &mut Context<'_, '_>, result: Self) -> Result<Response, Halt>;
}

impl<T: Serialize + Debug + Send + Sync + 'static> IntoResponse for T {
    #[cfg(feature = "openapi")]
    type Json = T;

    fn into_response(cx: &mut Context<'_, '_>, body: T) -> Result<Response, Halt> {
        let status = cx.attempt.status.unwrap_or(cx.request.route.status);
        Ok(Response::Success(Success { status, session: cx.attempt.session.take(), body: Arc::new(body) }))
    }
}

/// A complete response, usually from the host, whose body is documented as `T`.
pub(super) struct Complete<T>(Response, PhantomData<T>);

impl<T> From<Response> for Complete<T> {
    fn from(response: Response) -> Self {
        Complete(response, PhantomData)
    }
}

impl<T> IntoResponse for Complete<T> {
    #[cfg(feature = "openapi")]
    type Json = T;

    fn into_response(_: &mut Context<'_, '_>, complete: Self) -> Result<Response, Halt> {
        Ok(complete.0)
    }
}

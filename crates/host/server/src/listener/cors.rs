//! CORS: responses to web pages from origins that `allow-origin` lists.

use crate::net::http1::Content;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_METHOD, HeaderMap,
    HeaderName, HeaderValue, VARY,
};
use http::{Method, Request, Response, StatusCode};
use synod_api::header::{CONSISTENCY, MEMBER, SESSION};

const METHODS: HeaderValue = HeaderValue::from_static("GET, PUT, POST, DELETE");
/// Time for which browsers cache a preflight response, in seconds.
const PREFLIGHT_AGE: HeaderValue = HeaderValue::from_static("600");
/// Header that Chromium sends when a public web page requests a private address.
const REQUEST_PRIVATE_NETWORK: &str = "access-control-request-private-network";
const ALLOW_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-allow-private-network");

/// True for a CORS preflight request.
pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Creates the response to a preflight request from an allowed origin.
pub(super) fn preflight<B>(request: &Request<B>, origin: HeaderValue) -> Response<Content> {
    let mut response = Response::new(Content::Whole(None));
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    let allowed = format!(
        "authorization, content-type, idempotency-key, synod-sequencer, traceparent, x-consul-token, \
         {CONSISTENCY}, {SESSION}, {MEMBER}"
    );
    headers.extend(HeaderValue::from_str(&allowed).ok().map(|value| (ACCESS_CONTROL_ALLOW_HEADERS, value)));
    headers.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_AGE);
    if request.headers().contains_key(REQUEST_PRIVATE_NETWORK) {
        headers.insert(ALLOW_PRIVATE_NETWORK, HeaderValue::from_static("true"));
    }
    allow(headers, origin);
    response
}

/// Adds the headers that let a page from an allowed origin read the response.
pub(super) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(SESSION));
    if headers.contains_key("x-consul-index") {
        let names = "x-consul-index, x-consul-knownleader, x-consul-lastcontact";
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(names));
    }
    headers.append(VARY, HeaderValue::from_static("origin"));
}

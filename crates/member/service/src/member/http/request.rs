//! Requests, and their decoding. This code needs no state, so it runs on the threads of the front end.

use super::error::bad_request;
use super::forwarding::Origin;
use super::route::{Decoded, Format, IDEMPOTENCY_KEY, Location, Parameter};
use super::{ApiError, Route};
use crate::member::Limit;
use crate::member::transactions::{Envelope, REPLY_SCHEME};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use synod_api::error::ErrorCode;
use synod_api::transactions::TransactionRequest;
use synod_api::{check_numbers, count_json_values, header};
use synod_keyspaces::IdempotencyKey;

/// Maximum length of an idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// Length of the stored digests, in bytes.
const DIGEST_BYTES: usize = 16;

/// A request for a known route.
#[derive(Clone)]
pub struct Request {
    /// The route.
    pub route: &'static Route,
    /// Path and query as received.
    pub target: String,
    /// The headers that the API knows.
    pub headers: Headers,
    pub(super) origin: Origin,
    path: Vec<(&'static str, Bytes)>,
    query: Vec<(String, Bytes)>,
    /// The body as received. A front end may set it until it [decodes](Request::decode) the request.
    pub raw_body: Bytes,
    body: Option<Decoded>,
    /// Digest of the route and the content, if the request has an idempotency key.
    fingerprint: Bytes,
}

/// Values of the headers in [`synod_api::header`]. Serializing omits those that are not forwarded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Headers {
    /// Consistency level.
    pub consistency: Option<String>,
    /// Session token.
    pub session: Option<String>,
    /// Idempotency key. Each character stands for one byte.
    pub idempotency_key: Option<String>,
    /// Sequencer on which a change depends.
    pub sequencer: Option<String>,
    /// W3C Trace Context.
    pub traceparent: Option<String>,
    /// Member that executes the request.
    #[serde(skip)]
    pub member: Option<String>,
    /// `Authorization` of a keyspace in another cluster that replies to this cluster's coordinator.
    pub reply_token: Option<String>,
}

impl Headers {
    /// Selects the headers of the API.
    ///
    /// # Errors
    /// There are several sequencers or idempotency keys.
    pub fn parse(all: &HeaderMap) -> Result<Headers, ApiError> {
        let is_repeated = |name| all.get_all(name).iter().count() > 1;
        if is_repeated(header::SEQUENCER) {
            return Err(bad_request(ErrorCode::Sequencer, "the request has several sequencers: send one"));
        }
        if is_repeated(header::IDEMPOTENCY_KEY) {
            return Err(invalid_key());
        }

        let text = |name| all.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let latin1 = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        Ok(Headers {
            consistency: text(header::CONSISTENCY),
            session: text(header::SESSION),
            idempotency_key: all.get(header::IDEMPOTENCY_KEY).map(latin1),
            sequencer: text(header::SEQUENCER),
            traceparent: text(header::TRACEPARENT),
            member: text(header::MEMBER),
            reply_token: text("authorization").filter(|value| value.starts_with(REPLY_SCHEME)),
        })
    }
}

impl Request {
    /// Finds the route of a request, and decodes its path and query. [`Request::decode`] does the rest.
    ///
    /// # Errors
    /// The path, the method or a parameter is unknown, or `target` is not percent-encoded.
    pub fn parse(method: &str, target: &str, headers: Headers, body: Bytes) -> Result<Request, ApiError> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let route = find(method, path)?;
        let mut parameters = Vec::new();
        for (pattern, segment) in route.path.split('/').zip(path.split('/')) {
            if let Some(name) = pattern.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
                parameters.push((name, percent_decode(segment, false)?));
            }
        }

        Ok(Request {
            route,
            target: target.to_owned(),
            headers,
            origin: Origin::default(),
            path: parameters,
            query: parse_query(route, query)?,
            raw_body: body,
            body: None,
            fingerprint: Bytes::new(),
        })
    }

    /// Decodes the body. An error is kept for the response, because a missing permission precedes it.
    ///
    /// JSON can take a hundred times its size in memory. So a front end first sends a large request without
    /// its body, and the member responds with [`BodyNeeded`](super::Response::BodyNeeded) if it is
    /// permitted.
    #[must_use]
    pub fn decode(mut self, json_values_max: usize) -> Request {
        let format = &self.route.body;
        let counted = if format.is_internal { Ok(()) } else { check_json(&self.raw_body, json_values_max) };
        let body = counted.and_then(|()| match format.decode {
            Some(decode) if format.is_optional && self.raw_body.is_empty() => decode(self.route, b"{}"),
            Some(decode) => decode(self.route, &self.raw_body),
            None => Ok(Arc::new(())),
        });

        if body.is_ok() && self.headers.idempotency_key.is_some() && self.route.has(&IDEMPOTENCY_KEY) {
            self.fingerprint = self.compute_fingerprint();
        }
        Request { body: Some(body), ..self }
    }

    /// True if the request changes nothing, so that it can be repeated.
    pub fn is_read(&self) -> bool {
        self.route.is_read()
    }

    /// Returns the result of [`Request::decode`], if that was called.
    pub(super) fn decoded(&self) -> Option<&Decoded> {
        self.body.as_ref()
    }

    /// Returns the decoded body.
    pub(super) fn body<T: 'static>(&self) -> Result<&T, ApiError> {
        let body = self.decoded().and_then(|body| body.as_ref().ok()?.downcast_ref());
        body.ok_or_else(|| ApiError::malformed("the body is invalid"))
    }

    /// Returns all values of a path or query parameter.
    pub(super) fn values(&self, parameter: &Parameter) -> impl Iterator<Item = &Bytes> + use<'_> {
        let Parameter { name, location, .. } = *parameter;
        let path = self.path.iter().filter(move |(own, _)| location == Location::Path && *own == name);
        let query = self.query.iter().filter(move |(own, _)| location == Location::Query && own == name);
        path.map(|(_, value)| value).chain(query.map(|(_, value)| value))
    }

    /// Returns a parameter, which is empty if it is missing.
    pub(super) fn bytes(&self, parameter: &Parameter) -> Bytes {
        self.values(parameter).next().cloned().unwrap_or_default()
    }

    /// Returns a part of the path as text.
    pub(super) fn segment(&self, parameter: &Parameter) -> Cow<'_, str> {
        self.values(parameter).next().map(|bytes| String::from_utf8_lossy(bytes)).unwrap_or_default()
    }

    /// Returns a query parameter as text.
    pub(super) fn query(&self, parameter: &Parameter) -> Option<&str> {
        std::str::from_utf8(self.values(parameter).next()?).ok()
    }

    /// Returns the idempotency key, if there is one. Each user has their own keys.
    ///
    /// # Errors
    /// If the key is empty or too long.
    pub fn idempotency_key(&self, user: &str) -> Result<Option<IdempotencyKey>, ApiError> {
        let Some(key) = &self.headers.idempotency_key else { return Ok(None) };
        if !(1..=KEY_BYTES_MAX).contains(&key.chars().count()) {
            return Err(invalid_key());
        }
        Ok(Some(IdempotencyKey::new(digest([user.as_bytes(), key.as_bytes()]), self.fingerprint.clone())))
    }

    /// Returns the header `traceparent` of W3C Trace Context, or nothing if it is missing or invalid.
    pub(super) fn traceparent(&self) -> &str {
        let is_hex = |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let is_valid =
            |value: &&str| value.split('-').map(str::len).eq([2, 32, 16, 2]) && value.split('-').all(is_hex);
        self.headers.traceparent.as_deref().filter(is_valid).unwrap_or_default()
    }

    /// Two requests are the same if they have the same method, path and JSON. The order of fields, white
    /// space and a transaction's timeout do not matter.
    fn compute_fingerprint(&self) -> Bytes {
        let mut body: Value = serde_json::from_slice(&self.raw_body).unwrap_or_default();
        body.as_object_mut().and_then(|fields| fields.remove("timeout-ms"));
        body.sort_all_objects();
        let body = body.to_string();
        let parameters = self.path.iter().map(|(_, bytes)| &bytes[..]);
        digest([self.route.name.as_bytes(), body.as_bytes()].into_iter().chain(parameters))
    }
}

/// Omits the headers and the body, which can contain secrets.
/// Descriptions for statistics.
impl Request {
    /// Returns the keyspace or participant, and the first key, prefix or lock, as far as there are any.
    pub(in crate::member) fn first_key(&self) -> (Option<&[u8]>, &[u8]) {
        let body = self.body.as_ref().and_then(|body| body.as_ref().ok());
        if let Some(branch) = body.and_then(|it| it.downcast_ref::<TransactionRequest>()?.branches.first()) {
            return (Some(branch.participant.as_bytes()), b"");
        }
        let key = ["key", "prefix", "lock"].into_iter().find_map(|name| self.parameter(name));
        (self.parameter("keyspace"), key.unwrap_or_default())
    }

    pub(in crate::member) fn is_long_poll(&self) -> bool {
        ["wait", "wait-ms", "since"].into_iter().any(|name| self.parameter(name).is_some())
            || self.route.name.ends_with("{keyspace}/changes")
    }

    /// Returns the size of the target and the body, in bytes.
    pub(in crate::member) fn size(&self) -> usize {
        self.target.len() + self.raw_body.len()
    }

    fn parameter(&self, name: &str) -> Option<&[u8]> {
        let in_path = self.path.iter().find(|(own, _)| *own == name).map(|(_, value)| &value[..]);
        in_path.or_else(|| self.query.iter().find(|(own, _)| own == name).map(|(_, value)| &value[..]))
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.route.method, self.target)
    }
}

/// A type that a handler can take as its body.
pub(super) trait FromBody: Sized + Send + Sync + 'static {
    /// The type that describes the JSON.
    #[cfg(feature = "openapi")]
    type Json;

    fn from_body(route: &Route, body: &[u8]) -> Result<Self, ApiError>;
}

impl<T: DeserializeOwned + Send + Sync + 'static> FromBody for T {
    #[cfg(feature = "openapi")]
    type Json = T;

    fn from_body(route: &Route, body: &[u8]) -> Result<T, ApiError> {
        if !route.body.has_secrets {
            check_numbers(body).map_err(|why| ApiError::malformed(why.to_string()))?;
        }
        serde_json::from_slice(body).map_err(|error| invalid_body(route, &error))
    }
}

impl FromBody for Envelope {
    #[cfg(feature = "openapi")]
    type Json = synod_api::participants::CommitMessages;

    fn from_body(_: &Route, body: &[u8]) -> Result<Envelope, ApiError> {
        Envelope::decode(body).map_err(|why| ApiError::malformed(why.to_string()))
    }
}

pub(super) fn decode<T: FromBody>(route: &Route, body: &[u8]) -> Decoded {
    Ok(Arc::new(T::from_body(route, body)?))
}

/// Refuses JSON with more than `values_max` values before it is parsed, because each value may take some
/// hundred bytes of memory.
///
/// # Errors
/// The response for the client.
pub fn check_json(body: &[u8], values_max: usize) -> Result<(), ApiError> {
    if body.len() <= values_max || count_json_values(body) <= values_max {
        return Ok(());
    }
    let why = format!("the body has more than {values_max} JSON values: split it, or raise json-values-max");
    Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why).at(Limit::JsonValues.name()))
}

fn find(method: &str, path: &str) -> Result<&'static Route, ApiError> {
    let candidates = || Route::all().iter().filter(|route| matches_path(route.path, path));
    if let Some(route) = candidates().find(|route| route.method == method) {
        return Ok(route);
    }

    let pattern = candidates().next().ok_or_else(|| no_such_path(method, path))?.path;
    let mut methods: Vec<&str> = candidates().map(|route| route.method).collect();
    methods.sort_unstable();
    let methods = methods.join(", ");
    let why = format!("{method} is not supported for {pattern}: use {methods}");
    Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, ErrorCode::MethodNotAllowed, why)
        .with_header("allow", methods))
}

fn matches_path(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let is_prefix = pattern.split('/').all(|expected| match segments.next() {
        // The handler explains an empty key better than an unknown path would.
        Some(segment) if expected.starts_with('{') => !segment.is_empty() || expected == "{key}",
        segment => segment == Some(expected),
    });
    is_prefix && segments.next().is_none()
}

fn parse_query(route: &Route, query: &str) -> Result<Vec<(String, Bytes)>, ApiError> {
    let declared = || route.parameters.iter().filter(|parameter| parameter.location == Location::Query);
    let mut pairs = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = String::from_utf8_lossy(&percent_decode(name, true)?).into_owned();
        let value = percent_decode(value, true)?;
        match declared().find(|parameter| parameter.name == name) {
            Some(known) if known.format != Format::Bytes && std::str::from_utf8(&value).is_err() => {
                return Err(ApiError::malformed(format!("the parameter `{name}` is not UTF-8: send text")));
            }
            Some(_) => pairs.push((name, value)),
            // Monitoring tools may add parameters of their own.
            None if !route.uses_state() => {}
            None => {
                let advice = match &Vec::from_iter(declared().map(|parameter| parameter.name))[..] {
                    [] => "this path has no parameters".to_owned(),
                    names => format!("use one of: {}", names.join(", ")),
                };
                let why = format!("the parameter `{}` is unknown: {advice}", shorten(&name));
                return Err(bad_request(ErrorCode::ParameterUnknown, why));
            }
        }
    }
    Ok(pairs)
}

/// Decodes percent-encoded text. In a query, a plus sign is a space.
fn percent_decode(part: &str, is_query: bool) -> Result<Bytes, ApiError> {
    let wrong = || {
        let part: String = part.chars().take(200).collect();
        ApiError::malformed(format!(
            "`{part}` is not percent-encoded: write each special byte as % and two hexadecimal digits"
        ))
    };
    let mut bytes = Vec::with_capacity(part.len());
    let mut rest = part.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'%' => {
                let mut digit =
                    || rest.next().and_then(|byte| char::from(byte).to_digit(16)).ok_or_else(wrong);
                bytes.push((digit()? * 16 + digit()?) as u8);
            }
            b'+' if is_query => bytes.push(b' '),
            _ => bytes.push(byte),
        }
    }
    Ok(bytes.into())
}

pub(super) fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    Bytes::copy_from_slice(&digest.finalize()[..DIGEST_BYTES])
}

fn invalid_body(route: &Route, error: &serde_json::Error) -> ApiError {
    let detail = if route.body.has_secrets { String::new() } else { format!(" ({error})") };
    let syntax = route.body.syntax.unwrap_or(route.body.example);
    ApiError::malformed(format!("the body is invalid{detail}: send {syntax}"))
}

fn invalid_key() -> ApiError {
    let why = format!("the Idempotency-Key is invalid: send it once, with 1 to {KEY_BYTES_MAX} bytes");
    bad_request(ErrorCode::IdempotencyKey, why)
}

/// Creates the error for an unknown path.
fn no_such_path(method: &str, target: &str) -> ApiError {
    let hint = match target.contains("/keys/") {
        true => " Write a slash within a key as %2F.",
        false => " The etcd v3 API uses gRPC at the same address: etcdctl --endpoints=HOST:PORT get KEY",
    };
    let why = format!("{method} {} does not exist: see /openapi.json for all paths.{hint}", shorten(target));
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NoSuchPath, why)
}

fn shorten(text: &str) -> String {
    text.chars().take(200).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_checked_against_the_declarations() {
        for (method, target, code) in [
            ("GET", "/health?_=17", None),
            ("PUT", "/v1/keyspaces/feed/keys/%FF?consistency=causal", None),
            ("GET", "/v1/keyspaces/feed/keys?prefix=%FF&limit=3", None),
            ("GET", "/v1/keyspaces/feed/keys?kind=%FF", Some("malformed")),
            ("GET", "/v1/keyspaces/feed/keys/%F", Some("malformed")),
            ("GET", "/v1/keyspaces/", Some("no-such-path")),
            ("GET", "/v1/keyspaces/feed/keys/a/b", Some("no-such-path")),
            ("POST", "/v1/keyspaces", Some("method-not-allowed")),
            ("GET", "/v1/keyspaces/feed/keys?limits=3", Some("parameter-unknown")),
            ("GET", "/v1/keyspaces/feed?keyspace=other", Some("parameter-unknown")),
        ] {
            let parsed = Request::parse(method, target, Headers::default(), Bytes::new());
            assert_eq!(parsed.err().map(|error| error.code.name()), code, "{method} {target}");
        }
    }

    #[test]
    fn every_route_is_reached_by_its_example() {
        for route in Route::all() {
            let path = route.parameters.iter().fold(route.path.to_owned(), |path, parameter| {
                path.replace(&format!("{{{}}}", parameter.name), parameter.example.unwrap_or_default())
            });
            assert!(!path.contains('{'), "{route:?} does not declare a part of its path");

            let request = Request::parse(route.method, &path, Headers::default(), route.body.example.into());
            let request = request.expect("a known route").decode(usize::MAX);
            assert!(std::ptr::eq(request.route, route), "{:?} hides {route:?}", request.route);
            assert!(request.decoded().is_some_and(Result::is_ok), "{route:?}: {:?}", request.decoded());
        }
    }
}

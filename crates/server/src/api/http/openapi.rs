//! The OpenAPI 3.1 document at `/openapi.json`.
//!
//! Every request is checked against it, so no path, method or parameter is undocumented.
//!
//! A test assembles it from the descriptions in each area's file. After a change of a description,
//! this command writes the document:
//!
//! ```text
//! SYNOD_BLESS=1 cargo test --workspace --lib openapi
//! ```

#[cfg(test)]
mod description;

use crate::host::Route;
use crate::net::http1::ApiError;
use bytes::Bytes;
#[cfg(test)]
pub(super) use description::{
    answer, body, elsewhere, finds_nothing, level_parameters, list_of, object_with, operation, page,
    path_parameter, query_parameter, with_session,
};
use http::header::{ALLOW, HeaderValue};
use http::{Method, StatusCode};
use serde_json::Value;
use std::sync::LazyLock;

/// The document, without the version.
const WRITTEN: &str = include_str!("../../../schema/openapi.json");

/// The document, as text and as a table for checking requests. Created once.
struct Document {
    text: String,
    paths: Vec<Path>,
}

/// A path of the document.
struct Path {
    /// The path with its parameters, such as `/v1/sagas/{id}`.
    pattern: String,
    operations: Vec<Operation>,
}

struct Operation {
    method: Method,
    route: Route,
    /// Names of the query parameters.
    parameters: Vec<String>,
}

static DOCUMENT: LazyLock<Document> = LazyLock::new(|| {
    let mut document: Value = serde_json::from_str(WRITTEN).expect("a test has written the document");
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    let paths = document["paths"].as_object().into_iter().flatten();
    Document { text: document.to_string(), paths: paths.map(|(path, item)| Path::of(path, item)).collect() }
});

/// Returns the document as JSON text.
pub(super) fn text() -> &'static str {
    &DOCUMENT.text
}

/// Checks a request's method and query parameters against the document. `pattern` is the path of its route.
/// Returns the route, with its permission.
pub(super) fn check(method: &Method, pattern: &str, query: &[(String, Bytes)]) -> Result<Route, ApiError> {
    let operation = operations(pattern).iter().find(|operation| operation.method == *method);
    let operation = operation.ok_or_else(|| method_not_allowed(method, pattern))?;
    // Monitoring tools may add parameters to the paths outside of `/v1`.
    if !pattern.starts_with("/v1/") {
        return Ok(operation.route);
    }
    for (name, value) in query {
        if !operation.parameters.contains(name) {
            let there_is = match operation.parameters.as_slice() {
                [] => "this path has no parameters".to_owned(),
                names => format!("use one of: {}", names.join(", ")),
            };
            let why = format!("the parameter `{}` is unknown: {there_is}", shorten(name));
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "parameter-unknown", why));
        }
        // A key prefix can contain any bytes, like a key.
        if name != "prefix" && name != "start-after" && std::str::from_utf8(value).is_err() {
            return Err(ApiError::malformed(format!("the parameter `{name}` is not UTF-8: send text")));
        }
    }
    Ok(operation.route)
}

fn operations(pattern: &str) -> &'static [Operation] {
    DOCUMENT.paths.iter().find(|path| path.pattern == pattern).map_or(&[], |path| &path.operations)
}

/// Creates the error for a method that the document does not have for this path.
pub(super) fn method_not_allowed(method: &Method, pattern: &str) -> ApiError {
    let methods: Vec<&str> = operations(pattern).iter().map(|operation| operation.method.as_str()).collect();
    if methods.is_empty() {
        return no_such_path(method, pattern);
    }
    let methods = methods.join(", ");
    let why = format!("{method} is not supported for {pattern}: use {methods}");
    let error = ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", why);
    match HeaderValue::from_str(&methods) {
        Ok(methods) => error.with_header(ALLOW, methods),
        Err(_) => error,
    }
}

/// Creates the error for an unknown path.
pub(super) fn no_such_path(method: &Method, target: &str) -> ApiError {
    let hint = match target.contains("/keys/") {
        true => " Write a slash within a key as %2F.",
        false => " The etcd v3 API uses gRPC at the same address: etcdctl --endpoints=HOST:PORT get KEY",
    };
    let why = format!("{method} {} does not exist: see /openapi.json for all paths.{hint}", shorten(target));
    ApiError::new(StatusCode::NOT_FOUND, "no-such-path", why)
}

fn shorten(text: &str) -> String {
    text.chars().take(200).flat_map(char::escape_debug).collect()
}

impl Path {
    fn of(path: &str, item: &Value) -> Path {
        let operation = |(method, operation): (&String, &Value)| {
            let method = Method::from_bytes(method.to_ascii_uppercase().as_bytes()).ok()?;
            // An operation without a permission is not served.
            let route = synod_etcd::service::find_route(&format!("{method} {path}"))?;
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let parameters = parameters.filter(|parameter| parameter["in"] == "query");
            let parameters = parameters.filter_map(|parameter| Some(parameter["name"].as_str()?.to_owned()));
            Some(Operation { method, route, parameters: parameters.collect() })
        };
        let operations = item.as_object().into_iter().flatten().filter_map(operation).collect();
        Path { pattern: path.to_owned(), operations }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path as FilePath;

    #[test]
    fn the_document_matches_the_descriptions() {
        let described = description::document();
        if std::env::var_os("SYNOD_BLESS").is_some() {
            let path = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("schema/openapi.json");
            std::fs::write(path, format!("{described:#}\n")).expect("the document is written");
            return;
        }
        assert!(
            serde_json::from_str::<Value>(WRITTEN).is_ok_and(|written| written == described),
            "schema/openapi.json does not match the descriptions. Run this command, and commit the result: \
             SYNOD_BLESS=1 cargo test --workspace --lib openapi"
        );
    }

    #[test]
    fn an_operation_without_a_permission_is_not_served() {
        let item = serde_json::json!({"get": {}, "put": {}});
        assert!(Path::of("/v1/new", &item).operations.is_empty());
        assert_eq!(Path::of("/status", &item).operations.len(), 1);
    }

    fn checked(method: Method, target: &str) -> Result<(), String> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: Vec<_> = query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), Bytes::from(value.to_owned())))
            .collect();
        check(&method, path, &query).map(drop).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn requests_are_checked_against_the_document() {
        for (method, target) in [
            (Method::GET, "/health?_=17"),
            (Method::GET, "/v1/keyspaces"),
            (Method::PUT, "/v1/keyspaces/{keyspace}/keys/{key}?consistency=causal"),
            (Method::GET, "/v1/keyspaces/{keyspace}/keys?prefix=a&limit=3"),
        ] {
            assert_eq!(checked(method, target), Ok(()), "{target}");
        }
        for (method, target, said) in [
            (Method::GET, "/", "no-such-path"),
            (Method::GET, "/v1/keyspaces/feed/keys/a/b", "as %2F"),
            (Method::POST, "/v1/keyspaces", "use GET"),
            (Method::GET, "/v1/keyspaces?limit=3", "has no parameters"),
            (Method::GET, "/v1/keyspaces/{keyspace}/keys?limits=3", "use one of: prefix"),
        ] {
            let answer = checked(method, target);
            assert!(answer.as_ref().is_err_and(|why| why.contains(said)), "{target}: {answer:?}");
        }
    }
}

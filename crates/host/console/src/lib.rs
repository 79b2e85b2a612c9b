//! The console of a cluster: a web page that every member serves at `/ui/`.
//!
//! The page is a client of the public API, with the login of its user. So its files contain no data, and
//! need no login. `docs/how-to/monitoring.md` introduces the console, and this crate's README says how to add
//! one. [`origin`] keeps the pages of other sites away from the same ports.

pub mod origin;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

/// Name, content type and text of each file.
const FILES: &[(&str, &str, &str)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// Keys, values and error texts are hostile. With trusted types and no policy for them, the browser refuses
/// to parse any string as markup.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-cache"),
];

/// The server of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// A member, which also serves the API.
    Member,
    /// The demo, which passes requests to its members, and injects faults.
    Demo,
}

/// Returns the routes below `/ui`. Redirects are relative, so a proxy may add a prefix to all paths.
pub fn router(host: Host) -> Router {
    let named = move |Path(name): Path<String>| async move {
        file(if host == Host::Demo && name == "host.js" { "demo.js" } else { &name })
    };
    Router::new()
        .route("/ui", get(async || Redirect::temporary("ui/")))
        .route("/ui/", get(async || file("index.html")))
        .route("/ui/{*name}", get(named))
}

fn file(name: &str) -> Response {
    match FILES.iter().find(|(known, ..)| *known == name) {
        Some((_, kind, text)) => (HEADERS, [("content-type", *kind)], *text).into_response(),
        None => (StatusCode::NOT_FOUND, HEADERS, "The console has no such file: open /ui/\n").into_response(),
    }
}

//! HTTP/1.1 connections, and the choice between the APIs that share them.

use super::cors;
use crate::api;
use crate::config::HTTP_HEADER_BYTES_MAX;
use crate::handle::Handle;
use crate::net::http1::{self, ApiError, Content};
use crate::net::{Caller, policy};
use axum::Router;
use axum::body::Body;
use axum::response::Redirect;
use axum::routing::get;
use http::header::{HeaderValue, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_runtime::tls::Stream;
use tower_service::Service;

/// Time within which the headers of the next request must arrive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for Consul's clients. They send heartbeats on idle connections, and do not repeat a lost one.
const CONSUL_IDLE_TIMEOUT: Duration = Duration::from_secs(900);

static CONSOLE: LazyLock<Router> = LazyLock::new(|| {
    synod_console::router(synod_console::Host::Member).route("/", get(async || Redirect::temporary("ui/")))
});

/// The users of a port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Clients,
    /// They get only metrics and health checks, because the port may lack the protection of the others.
    Monitoring,
    /// They get only Consul's API.
    Consul,
}

/// Serves a client connection until it closes.
pub(super) async fn serve(handle: &Handle, stream: Stream, caller: Caller, audience: Audience) {
    let config = handle.config();
    // Strangers may reach a port for monitoring. Their bodies must not use up the memory of the clients.
    let reads_bodies = audience != Audience::Monitoring;
    let bounds = http1::Bounds {
        header_bytes_max: HTTP_HEADER_BYTES_MAX,
        response_timeout: config.response_timeout,
        idle_timeout: if audience == Audience::Consul { CONSUL_IDLE_TIMEOUT } else { IDLE_TIMEOUT },
        is_agent: false,
    };

    http1::serve(stream, &caller.connection, &policy(config), bounds, async |request, page| {
        if let Some(page) = page.clone().filter(|_| cors::is_preflight(&request)) {
            return cors::preflight(&request, page);
        }
        let is_from_script = request.headers().contains_key("x-requested-with");
        let request = request.map(|body| if reads_bodies { body } else { Body::empty() });
        let mut response = Box::pin(dispatch(handle, &caller, audience, request)).await;

        // Responses contain hostile keys and values, and have the origin of the console.
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // For the scheme `Basic`, a browser would show a login dialog of its own.
        if is_from_script && let Some(challenge) = response.headers_mut().get_mut(WWW_AUTHENTICATE) {
            *challenge = HeaderValue::from_static("Bearer");
        }
        if let Some(page) = page {
            cors::allow(response.headers_mut(), page);
        }
        response
    })
    .await;
}

/// Responds to a client before the member has started, with the reason `waits`. A gRPC client sees a closed
/// connection, and tries another member.
pub(super) async fn reject(stream: Stream, waits: String) {
    let service = service_fn(|request: Request<Incoming>| {
        let answer = match request.uri().path() {
            path if path.split('/').nth(1) == Some("livez") => http1::text(StatusCode::OK, "ok"),
            _ => http1::error(&ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::NotStarted,
                waits.clone(),
            )),
        };
        async { Ok::<_, Infallible>(answer) }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
}

async fn dispatch(
    handle: &Handle,
    caller: &Caller,
    audience: Audience,
    mut request: Request<Body>,
) -> Response<Content> {
    let path = request.uri().path();
    match (audience, path.split('/').nth(1).unwrap_or_default()) {
        (Audience::Monitoring, "metrics" | "health" | "livez" | "readyz") => {
            request.headers_mut().remove(synod_api::header::MEMBER);
            api::http::answer(handle, caller, request).await
        }
        (Audience::Monitoring, _) => {
            let why = "this port serves only /metrics, /health, /livez and /readyz: use the port for clients";
            http1::text(StatusCode::NOT_FOUND, why)
        }
        // The console reads Consul's data on its own port.
        _ if request.method() == Method::GET && path.starts_with("/consul/v1/") => {
            api::consul::answer(handle, caller, "/consul", request).await
        }
        (Audience::Consul, _) => api::consul::answer(handle, caller, "", request).await,
        // Older versions of etcd have the second name.
        (Audience::Clients, "v3" | "v3beta") => api::etcd::gateway::answer(handle, caller, request).await,
        (Audience::Clients, area) if request.method().is_safe() && (area == "ui" || path == "/") => {
            let Ok(response) = CONSOLE.clone().call(request).await;
            Content::from_router(response).await
        }
        (Audience::Clients, _) => api::http::answer(handle, caller, request).await,
    }
}

//! The routes of the HTTP API.
//!
//! A new route needs a line in [`router`], a description in its area's `paths()`, and an entry in the table
//! of permissions. It is not served without all three.

use super::{
    Answer, Call, Connection, cluster, elections, fault, groups, handle, health, history, integrity, keys,
    keyspaces, locks, messages, metrics, observe, openapi, participants, sagas, store, transactions,
    zookeeper,
};
use crate::net::http1::{Content, json_response, respond};
use axum::body::Body;
use axum::response::Redirect;
use axum::routing::{MethodFilter, any, get, on};
use axum::{Extension, Router};
use http::{Method, Request, Response, StatusCode, Uri};
use send_wrapper::SendWrapper;
use serde_json::json;
use std::sync::LazyLock;
use synod_service::member::etcd::{MINOR_VERSION, VERSION};
use tower_service::Service;

static ROUTER: LazyLock<Router> = LazyLock::new(router);

/// Passes a request to its handler. It must have its [`Connection`] as an extension.
pub(super) async fn dispatch(request: Request<Body>) -> Response<Content> {
    let Ok(response) = ROUTER.clone().call(request).await;
    Content::from_router(response).await
}

fn router() -> Router {
    let Routes(router) = Routes(Router::new())
        .add("GET /health", async |call| Ok(health::health(call.member(), call)))
        .add("GET /livez", health::livez)
        .add("GET /livez/{check}", health::livez)
        .add("GET /readyz", health::readyz)
        .add("GET /readyz/{check}", health::readyz)
        .add("GET /version", version)
        .add("GET /metrics", metrics)
        .add("GET /openapi.json", document)
        .add("GET /status", async |call| Ok(json_response(StatusCode::OK, &observe::status(call.member()))))
        .add("GET /events", async |call| Ok(observe::events(call)))
        .add("POST /fault", async |call| Ok(fault::fault(call.member(), &call.body).await))
        .add("POST /verify", integrity::verify)
        .add("GET /cluster", cluster::show)
        .add("GET /elections", elections::list)
        .add("GET /history", history::show)
        .add("GET /v1/store/keys", store::keys)
        .add("GET /v1/store/sizes", store::sizes)
        .add("GET /v1/store/leases", store::leases)
        .add("GET /v1/store/locks", store::locks)
        .add("GET /v1/keyspaces", keyspaces::list)
        .add("GET /v1/keyspaces/{keyspace}", keyspaces::show)
        .add("PUT /v1/keyspaces/{keyspace}", keyspaces::create)
        .add("DELETE /v1/keyspaces/{keyspace}", keyspaces::delete)
        .add("GET /v1/keyspaces/{keyspace}/keys", keys::list)
        .add("GET /v1/keyspaces/{keyspace}/keys/{key}", keys::get)
        .add("PUT /v1/keyspaces/{keyspace}/keys/{key}", keys::put)
        .add("DELETE /v1/keyspaces/{keyspace}/keys/{key}", keys::delete)
        .add("POST /v1/keyspaces/{keyspace}/batch", keys::batch)
        .add("GET /v1/groups", groups::show)
        .add("POST /v1/groups", groups::add)
        .add("DELETE /v1/groups/{group}", groups::remove)
        .add("POST /v1/groups/{group}/keep", groups::keep)
        .add("POST /v1/ranges", groups::change_range)
        .add("PUT /v1/balancer", groups::set_balancer)
        .add("GET /v1/zookeeper/nodes", zookeeper::nodes)
        .add("GET /v1/zookeeper/sessions", zookeeper::sessions)
        .add("DELETE /v1/zookeeper/sessions/{session}", zookeeper::end_session)
        .add("GET /v1/zookeeper/connections", zookeeper::connections)
        .add("POST /v1/zookeeper/import", zookeeper::import)
        .add("POST /v1/zookeeper/export", zookeeper::export)
        .add("GET /v1/locks", locks::list)
        .add("GET /v1/locks/{lock}", locks::show)
        .add("POST /v1/locks/{lock}/claims", locks::claim)
        .add("GET /v1/locks/{lock}/claims/{claim}", locks::show_claim)
        .add("DELETE /v1/locks/{lock}/claims/{claim}", locks::release)
        .add("POST /v1/locks/{lock}/claims/{claim}/renew", locks::renew)
        .add("GET /v1/sequencers/{sequencer}", locks::check)
        .add("GET /v1/participants", participants::list)
        .add("GET /v1/participants/{participant}", participants::show)
        .add("PUT /v1/participants/{participant}", participants::put)
        .add("DELETE /v1/participants/{participant}", participants::delete)
        .add("POST /v1/participant/messages", messages::deliver)
        .add("POST /v1/transactions", transactions::execute)
        .add("GET /v1/transactions", transactions::list)
        .add("GET /v1/transactions/{id}", transactions::show)
        .add("POST /v1/transactions/{id}/resolve", transactions::resolve_manually)
        .add("POST /v1/sagas", sagas::begin)
        .add("GET /v1/sagas", sagas::list)
        .add("GET /v1/sagas/{id}", sagas::show)
        .add("POST /v1/sagas/{id}/cancel", sagas::cancel)
        .add("POST /v1/sagas/{id}/resume", sagas::resume_restored)
        .add("POST /v1/sagas/{id}/steps/{step}/resume", sagas::resume)
        .add("POST /v1/sagas/{id}/steps/{step}/resolve", sagas::resolve)
        .add("POST /v1/saga-results", sagas::report);
    let etcd = any(|Extension(connection): Extension<Connection>, request: Request<Body>| {
        SendWrapper::new(async move {
            let (transactions, caller) = &**connection;
            crate::api::etcd::gateway::answer(&crate::host::handle(&transactions.member), caller, request)
                .await
        })
    });
    router
        .merge(synod_console::router(synod_console::Host::Member))
        .route("/", get(async || Redirect::temporary("ui/")))
        .route("/v3/{*method}", etcd.clone())
        // The name in older versions of etcd.
        .route("/v3beta/{*method}", etcd)
        .method_not_allowed_fallback(async |method: Method, path: axum::extract::MatchedPath| {
            openapi::method_not_allowed(&method, path.as_str()).response()
        })
        .fallback(async |method: Method, uri: Uri| openapi::no_such_path(&method, uri.path()).response())
}

/// A router whose handlers run after the checks of [`handle`].
struct Routes(Router);

impl Routes {
    /// Adds a route. `name` is its method and its path, as in the table of permissions.
    fn add<H>(self, name: &'static str, handler: H) -> Routes
    where
        H: AsyncFn(&Call) -> Answer + Copy + Send + Sync + 'static,
    {
        let (method, path) = name.split_once(' ').expect("a method and a path");
        let method = method.parse::<Method>().ok().and_then(|method| MethodFilter::try_from(method).ok());
        let route = on(
            method.expect("a known method"),
            move |Extension(connection): Extension<Connection>, request: Request<Body>| {
                SendWrapper::new(async move { handle(&connection, path, request, handler).await })
            },
        );
        let router = match path.strip_suffix("{key}") {
            // Parameters are never empty. A handler explains that better than an unknown path does.
            Some(without_key) => self.0.route(without_key, route.clone()),
            None => self.0,
        };
        Routes(router.route(path, route))
    }
}

async fn version(_: &Call) -> Answer {
    let synod = env!("CARGO_PKG_VERSION");
    let versions = json!({
        "etcdserver": VERSION, "etcdcluster": MINOR_VERSION, "storage": MINOR_VERSION, "synod": synod,
    });
    Ok(json_response(StatusCode::OK, &versions))
}

async fn metrics(call: &Call) -> Answer {
    // Only the leader has any.
    let work = call.transactions.stats(false).await.unwrap_or_default();
    let reports = call.transactions.known_reports().await;
    Ok(respond(StatusCode::OK, "text/plain; version=0.0.4", metrics::text(call.member(), &work, &reports)))
}

async fn document(_: &Call) -> Answer {
    Ok(respond(StatusCode::OK, "application/json", openapi::text().to_owned()))
}

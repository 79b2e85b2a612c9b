//! HTTP server of the laboratory: the page's files, simulation runs, and the live cluster.

mod live;
mod live_verdicts;
mod member;
mod operations;
mod running;

pub use live::{
    ActionError, LIVE_BYTES_MAX, LIVE_EVENTS_MAX, LIVE_LAG_MAX, LiveAction, LiveCluster, LiveDescription,
    LiveHistory, LiveNode, LiveVerb,
};
pub use operations::OPERATIONS_KEPT_MAX;

use crate::api::{Answer, Api, NO_LIVE};
use crate::assets;
use crate::verdicts::{HISTORY_BYTES_MAX, Refused};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use futures_util::stream::{self, Stream};
use live::{LiveFeed, gap};
use running::Running;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use synod_console::origin::Policy;
use tokio::net::TcpListener;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Semaphore, broadcast};

/// Maximum size of a script in bytes.
pub const SCRIPT_BYTES_MAX: usize = 64 << 10;

/// Maximum number of concurrent simulations; further ones wait.
pub const RUNS_AT_ONCE_MAX: usize = 2;

/// Interval of keep-alive messages on an idle live stream.
const LIVE_KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The page may only load from this server.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

/// Configuration of a laboratory server.
pub struct Lab {
    addr: SocketAddr,
    live: Option<Arc<dyn LiveCluster>>,
}

/// Reason why the laboratory cannot start or continue.
#[derive(Debug)]
pub enum LabError {
    /// The address is not a loopback address.
    NotLoopback(SocketAddr),
    /// The address is in use or not permitted.
    Bind(SocketAddr, std::io::Error),
    /// The listening socket failed.
    Serve(std::io::Error),
}

impl std::fmt::Display for LabError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LabError::NotLoopback(addr) => write!(
                f,
                "the laboratory has no login, so it listens only on loopback addresses, not on {addr}: use \
                 127.0.0.1, and a tunnel for access from other machines"
            ),
            LabError::Bind(addr, error) if error.kind() == std::io::ErrorKind::AddrInUse => write!(
                f,
                "port {} is used by another program: choose another one, or 0 for any free port",
                addr.port()
            ),
            LabError::Bind(addr, error) => write!(f, "cannot listen on {addr}: {error}"),
            LabError::Serve(error) => write!(f, "the laboratory's socket failed: {error}"),
        }
    }
}

impl std::error::Error for LabError {}

impl Lab {
    /// Creates a configuration for simulated clusters. `addr` must be a loopback address; port 0 selects any
    /// free port.
    pub fn new(addr: SocketAddr) -> Lab {
        Lab { addr, live: None }
    }

    /// Adds a live cluster.
    #[must_use]
    pub fn with_live(mut self, cluster: Arc<dyn LiveCluster>) -> Lab {
        self.live = Some(cluster);
        self
    }

    /// Binds the address, so that the caller can print it before the server starts.
    ///
    /// # Errors
    /// [`LabError`] if the address is not loopback, in use, or not permitted.
    pub async fn bind(self) -> Result<BoundLab, LabError> {
        if !self.addr.ip().is_loopback() {
            return Err(LabError::NotLoopback(self.addr));
        }
        let refused = |error| LabError::Bind(self.addr, error);
        let listener = TcpListener::bind(self.addr).await.map_err(refused)?;
        let addr = listener.local_addr().map_err(refused)?;
        let mut api = Api::new(clock);
        api.is_live = self.live.is_some();
        let shared = Arc::new(Shared {
            api,
            turns: Semaphore::new(RUNS_AT_ONCE_MAX),
            running: Running::default(),
            live: self.live.map(|cluster| {
                let feed = LiveFeed::start(&cluster);
                (cluster, feed)
            }),
        });
        Ok(BoundLab { listener, addr, router: router(shared) })
    }
}

// The next two functions are not `async`. The body of an `async` function is compiled in every crate that
// awaits it, and with it all that it calls.

fn router(shared: Arc<Shared>) -> Router {
    let console = shared.live.as_ref().map(|_| synod_console::router(synod_console::Host::Demo));
    Router::new()
        .route("/api/{*name}", any(ask))
        .route("/api/run", any(run))
        .route("/api/run/progress", post(progress))
        // The page sends one byte too many of a larger file, and the API explains the limit.
        .route("/api/history", any(ask).layer(DefaultBodyLimit::max(HISTORY_BYTES_MAX + 1)))
        .route("/api/history/live", get(live_history))
        .route("/api/history/live/keyspaces", get(live_keyspaces))
        .route("/api/live", get(live))
        .route("/api/live/act", post(act))
        .route("/api/live/members", get(members))
        .route(
            "/api/live/members/{name}/{*path}",
            any(ask_member).layer(DefaultBodyLimit::max(member::MESSAGE_BYTES_MAX)),
        )
        .route("/", get(|| async { file("") }))
        .route("/{*name}", get(|Path(name): Path<String>| async move { file(&name) }))
        .layer(DefaultBodyLimit::max(SCRIPT_BYTES_MAX))
        .with_state(shared)
        .merge(console.unwrap_or_default())
        .layer(middleware::from_fn(guard))
}

fn accept_requests(listener: TcpListener, router: Router) -> impl Future<Output = std::io::Result<()>> {
    axum::serve(listener, router).into_future()
}

/// A laboratory server that is bound to its address but not yet running.
pub struct BoundLab {
    listener: TcpListener,
    addr: SocketAddr,
    router: Router,
}

impl BoundLab {
    /// Returns the address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the URL of the page.
    pub fn url(&self) -> String {
        format!("http://{}/", self.addr)
    }

    /// Runs the server until `stop` completes. Open live streams are closed then.
    ///
    /// # Errors
    /// [`LabError::Serve`] if the listening socket fails.
    pub async fn serve(self, stop: impl Future<Output = ()> + Send + 'static) -> Result<(), LabError> {
        tokio::select! {
            outcome = accept_requests(self.listener, self.router) => outcome.map_err(LabError::Serve),
            () = stop => Ok(()),
        }
    }
}

/// Time since the first call.
fn clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

struct Shared {
    api: Api,
    turns: Semaphore,
    running: Running,
    live: Option<(Arc<dyn LiveCluster>, Arc<LiveFeed>)>,
}

type App = State<Arc<Shared>>;

/// Middleware that rejects requests from other machines and sites, and sets the security headers.
async fn guard(request: Request, next: Next) -> Response {
    let mut response = match Policy::default().check_local(&request) {
        Ok(_) => next.run(request).await,
        Err(refused) => refuse(StatusCode::FORBIDDEN, refused.to_string()),
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn refuse(status: StatusCode, why: impl Into<String>) -> Response {
    Answer::refusal((status, why.into())).into_response()
}

fn file(name: &str) -> Response {
    let Some(asset) = assets::find(name) else {
        return refuse(StatusCode::NOT_FOUND, format!("there is no file \"{name}\""));
    };
    match asset.bytes() {
        Ok(bytes) => ([(header::CONTENT_TYPE, asset.kind)], bytes).into_response(),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, format!("{name}: {error}")),
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        (self.status, [(header::CONTENT_TYPE, self.kind)], self.body).into_response()
    }
}

/// Answers a request that needs no live cluster.
async fn ask(State(shared): App, method: Method, uri: Uri, body: Bytes) -> Response {
    answer(shared, method, uri, body, |_| ControlFlow::Continue(())).await
}

/// Runs a simulation, if not too many run already. It is cancelled when the client leaves.
async fn run(State(shared): App, method: Method, uri: Uri, body: Bytes) -> Response {
    // Two requests for the same script usually cause one simulation, because the second waits here and then
    // finds the run in the cache.
    let _turn = shared.turns.acquire().await;
    let waiting = shared.running.begin(body.clone());
    let run = waiting.run();
    answer(Arc::clone(&shared), method, uri, body, move |percent| run.observe(percent)).await
}

async fn answer(
    shared: Arc<Shared>,
    method: Method,
    uri: Uri,
    body: Bytes,
    observer: impl Fn(u32) -> ControlFlow<()> + Send + 'static,
) -> Response {
    apart(move || {
        Ok(shared.api.answer(&method, uri.path(), uri.query().unwrap_or_default(), &body, &observer))
    })
    .await
}

/// Returns the progress of a script's simulation in percent, or null if it is not running.
async fn progress(State(shared): App, script: Bytes) -> Response {
    json_response(json!(shared.running.percent(&script)))
}

/// Lists the live cluster's keyspaces that have recorded operations.
async fn live_keyspaces(State(shared): App) -> Response {
    let Some((cluster, feed)) = &shared.live else { return no_live() };
    let keyspaces = feed.operations().list();
    let clients = cluster.history().is_some();
    json_response(json!({"keyspaces": keyspaces, "clients": clients}))
}

/// Selects a history of the live cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HistoryQuery {
    /// Name of a keyspace. If missing, the history of the clients started by the page.
    keyspace: Option<String>,
    /// Version that the page already has; it is not checked again.
    seen: Option<u64>,
}

/// Checks a history of the live cluster up to now.
async fn live_history(State(shared): App, Query(query): Query<HistoryQuery>) -> Response {
    let Some((cluster, feed)) = shared.live.clone() else { return no_live() };
    if let Some(name) = query.keyspace {
        let Some(kept) = feed.operations().kept(&name) else {
            // Not an error: the page waits for the first operation.
            return json_response(json!({"none": true}));
        };
        if query.seen == Some(kept.version) {
            return json_response(json!({"same": true}));
        }
        return apart(move || live_verdicts::judged_keyspace(&kept, clock).map(json_response)).await;
    }
    apart(move || {
        let none = "this cluster has no operations yet: start clients on its page";
        let history = cluster.history().ok_or((StatusCode::NOT_FOUND, none.to_owned()))?;
        let mut view = live_verdicts::judged_growing(&history.text, clock)?;
        view["growing"] = history.growing.into();
        Ok(json_response(view))
    })
    .await
}

/// Runs CPU-bound work outside the event loop.
async fn apart<T: IntoResponse + Send + 'static>(
    work: impl FnOnce() -> Result<T, Refused> + Send + 'static,
) -> Response {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(answer)) => answer.into_response(),
        Ok(Err(refused)) => Answer::refusal(refused).into_response(),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn json_response(body: Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

fn no_live() -> Response {
    refuse(StatusCode::NOT_FOUND, NO_LIVE)
}

async fn live(State(shared): App) -> Response {
    let Some((cluster, feed)) = &shared.live else { return no_live() };
    let (backlog, onward) = feed.join();
    let stream = live_stream(Some(describe(&**cluster)), backlog.into(), onward, Arc::clone(cluster));
    Sse::new(stream).keep_alive(KeepAlive::new().interval(LIVE_KEEP_ALIVE)).into_response()
}

/// Stream of the cluster's description, its buffered events, and new events. After a gap the description is
/// sent again, because the missed events may include the start or end of a process.
fn live_stream(
    hello: Option<Event>,
    backlog: VecDeque<Arc<str>>,
    onward: broadcast::Receiver<Arc<str>>,
    cluster: Arc<dyn LiveCluster>,
) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold((hello, backlog, onward, cluster), |(hello, mut backlog, mut onward, cluster)| async {
        if let Some(hello) = hello {
            return Some((Ok(hello), (None, backlog, onward, cluster)));
        }
        if let Some(event) = backlog.pop_front() {
            return Some((Ok(Event::default().data(&*event)), (None, backlog, onward, cluster)));
        }
        match onward.recv().await {
            Ok(event) => Some((Ok(Event::default().data(&*event)), (None, backlog, onward, cluster))),
            Err(RecvError::Lagged(missed)) => {
                let hello = Some(describe(&*cluster));
                let event = Event::default().data(&*gap(missed));
                Some((Ok(event), (hello, backlog, onward, cluster)))
            }
            Err(RecvError::Closed) => None,
        }
    })
}

fn describe(cluster: &dyn LiveCluster) -> Event {
    Event::default().event("hello").data(json!(cluster.describe()).to_string())
}

async fn act(State(shared): App, body: Bytes) -> Response {
    let Some((cluster, _)) = &shared.live else { return no_live() };
    let action: LiveAction = match serde_json::from_slice(&body) {
        Ok(action) => action,
        Err(error) => {
            return refuse(StatusCode::BAD_REQUEST, format!("invalid action: {error}"));
        }
    };
    if !cluster.describe().actions.contains(&action.verb) {
        return refuse(
            StatusCode::CONFLICT,
            "this cluster was started without fault injection, so it does not support this action",
        );
    }
    match cluster.act(&action) {
        Ok(()) => json_response(json!({ "done": true })),
        Err(ActionError(why)) => refuse(StatusCode::CONFLICT, why),
    }
}

/// Lists the processes of the live cluster, and the cut links.
async fn members(State(shared): App) -> Response {
    let Some((cluster, feed)) = &shared.live else { return no_live() };
    json_response(json!({"nodes": cluster.describe().nodes, "cuts": feed.cuts()}))
}

/// Forwards a request to a member of the live cluster.
async fn ask_member(
    State(shared): App,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let Some((cluster, _)) = &shared.live else { return no_live() };
    // An extractor would decode the path.
    let target = uri.path_and_query().and_then(|target| target.as_str().strip_prefix("/api/live/members/"));
    let (name, path) = target.and_then(|target| target.split_once('/')).unwrap_or_default();
    let Some(node) = cluster.describe().nodes.into_iter().find(|node| node.name == name) else {
        return refuse(StatusCode::NOT_FOUND, format!("there is no member {name}"));
    };
    let answer = member::forward(&node, (&method, &format!("/{path}")), &headers, &body).await;
    answer.unwrap_or_else(|why| refuse(StatusCode::BAD_GATEWAY, format!("no answer from {name}: {why}")))
}

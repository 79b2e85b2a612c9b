//! Executes the admitted requests of the HTTP API that need files, links or counters.

mod elections;
mod events;
mod fault;
mod forwarding;
mod history;
mod metrics;
pub(super) mod reports;
mod status;
mod top;

use super::{Completer, Runtime, health};
use http::StatusCode;
use serde_json::Value;
use std::rc::Rc;
use std::sync::LazyLock;
use synod_api::monitoring::Versions;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::member::EffectTicket;
use synod_service::member::etcd::{MINOR_VERSION, VERSION};
use synod_service::member::http::{Encoded, HealthFacts, HostCall, HostRoute, Response};

/// The OpenAPI document that `synod-codegen` has written, with the version of this release.
static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let mut document: Value = include_str!("../../../schema/openapi.json").parse().expect("it is generated");
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    document.to_string()
});

#[derive(Default)]
pub(super) struct HttpState {
    pub history: history::Recorder,
    subscriptions: events::Subscriptions,
    channels: forwarding::Channels,
}

/// Starts the background tasks.
pub(super) fn spawn_tasks(member: &Rc<Runtime>) {
    spawn_local(history::record(Rc::clone(member)));
    spawn_local(reports::serve(Rc::clone(member)));
}

/// Begins a call. Those that change subscriptions or emit events are executed at once, to keep their order.
pub(super) fn start(member: &Rc<Runtime>, call: HostCall, done: Completer) {
    let member = Rc::clone(member);
    match call {
        HostCall::Respond(route, ticket) => respond(member, route, ticket, done),
        HostCall::Health(ticket) => done.complete(ticket, health_facts(&member)),
        HostCall::Forward(to, request, ticket) => {
            done.spawn(ticket, async move { forwarding::send(&member, to, &request).await })
        }

        HostCall::Subscribe(call, ticket) => done.complete(ticket, events::subscribe(&member, call)),
        HostCall::NextEvents(call, ticket) => {
            done.spawn(ticket, async move { events::next(&member, call).await })
        }
        HostCall::Unsubscribe(call) => events::unsubscribe(&member, call),
        HostCall::OperationBegins(call, request) => events::begin(&member, call, &request),
        HostCall::OperationEnds(call, response) => events::end(&member, call, response),
        HostCall::HistoryGap(space) => member.events().hole(clock::now(), Some(space.0), "transactions"),
    }
}

fn respond(member: Rc<Runtime>, route: HostRoute, ticket: EffectTicket<Response>, done: Completer) {
    let response = match route {
        HostRoute::Version => Response::json(StatusCode::OK, versions()),
        HostRoute::Document => {
            Response::Encoded(Encoded::new(StatusCode::OK, "application/json", DOCUMENT.as_str()))
        }
        HostRoute::Status => Response::json(StatusCode::OK, status::status(&member)),
        HostRoute::History { since_ms } => Response::json(StatusCode::OK, history::since(&member, since_ms)),
        HostRoute::Verify => Response::json(StatusCode::ACCEPTED, status::verify(&member)),
        HostRoute::Metrics { work, reports } => {
            let text = metrics::text(&member, &work, &reports);
            Response::Encoded(Encoded::new(StatusCode::OK, "text/plain; version=0.0.4", text))
        }

        HostRoute::Cluster { login, keyspaces } => {
            return done.spawn(ticket, async move { status::cluster(&member, login, keyspaces).await });
        }
        HostRoute::Elections => return done.spawn(ticket, async move { elections::list(&member).await }),
        HostRoute::Top => return done.spawn(ticket, async move { top::collect(&member).await }),
        HostRoute::Inject(faults) => {
            return done.spawn(ticket, async move { fault::inject(&member, &faults).await });
        }
    };
    done.complete(ticket, response);
}

fn versions() -> Versions {
    Versions {
        etcdserver: VERSION.to_owned(),
        etcdcluster: MINOR_VERSION.to_owned(),
        storage: MINOR_VERSION.to_owned(),
        synod: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

fn health_facts(member: &Runtime) -> HealthFacts {
    HealthFacts {
        readiness: health::health(member),
        problem: health::problem(member),
        stall: health::stall(member),
    }
}

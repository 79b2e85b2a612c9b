//! Status, metrics, events and faults. The host has the counters, links and files for them.

use super::prelude::*;
use crate::member::http::response::Complete;
use crate::member::http::{Encoded, HostCall, HostRoute, Response};
use crate::member::{self, Needs};
use bytes::Bytes;
use serde_json::{Map, Value};
use synod_api::activity::Top;
use synod_api::diagnosis::Diagnosis;
use synod_api::monitoring::{
    Checks, Cluster, ElectionList, Faults, FaultsInjected, History, KeyspaceName, Login, Permission, Status,
    Versions,
};

const SINCE: Parameter = Parameter::query("since", "Lists only samples with a later `time-ms`.")
    .format(Format::Integer)
    .example("0");

routes!(
    /// Show the versions of the etcd API and of Synod
    #[route("GET /version", Access::Open, needs(Needs::Monitoring))]
    fn version(cx: &mut Context<'_, '_>) -> Handled<Complete<Versions>> {
        cx.delegate(HostRoute::Version)
    }

    /// Show this document
    #[route("GET /openapi.json", Access::Open, needs(Needs::Monitoring))]
    fn document(cx: &mut Context<'_, '_>) -> Handled<Complete<Map<String, Value>>> {
        cx.delegate(HostRoute::Document)
    }

    /// Show metrics in the Prometheus text format
    #[route("GET /metrics", Access::Open, needs(Needs::Monitoring), content_type("text/plain"))]
    fn metrics(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        // Only the leader has these, and it needs no quorum for them.
        let mut work = cx.coordinate(requests::stats(false)).map(|_, work| Ok(work.unwrap_or_default()))?;
        let mut reports = None;
        let mut metrics = None;
        Ok(Wait::new(move |cx| {
            let work = ready!(work.result(cx))?;
            let reports =
                ready!(reports.get_or_insert_with(|| cx.coordinate(requests::reports())).result(cx))?;
            let route =
                || HostRoute::Metrics { work: work.clone(), reports: reports.clone().unwrap_or_default() };
            begun(&mut metrics, || cx.delegate(route()))?.poll(cx)
        }))
    }

    /// Show the member's status
    #[route("GET /status", Access::User, needs(Needs::Monitoring))]
    fn status(cx: &mut Context<'_, '_>) -> Handled<Complete<Status>> {
        cx.delegate(HostRoute::Status)
    }

    /// Show the status of all members, and the user's permissions
    ///
    /// This member asks the others. It needs no quorum.
    #[route("GET /cluster", Access::User, needs(Needs::Monitoring))]
    fn cluster(cx: &mut Context<'_, '_>) -> Handled<Complete<Cluster>> {
        let keyspaces = cx.state().registry().keyspaces();
        let keyspaces =
            keyspaces.map(|it| KeyspaceName { name: it.name.clone(), model: in_api(it.model) }).collect();
        cx.delegate(HostRoute::Cluster { login: login(cx), keyspaces })
    }

    /// Show the problems of all groups, with evidence and remedies
    ///
    /// It needs no quorum. Each member renews its diagnosis every second.
    #[route("GET /diagnosis", Access::User, needs(Needs::Monitoring))]
    fn diagnosis(cx: &mut Context<'_, '_>) -> Handled<Diagnosis> {
        done(cx.services.health.diagnosis().clone())
    }

    /// Show the busiest clients and keys, and recent slow requests
    ///
    /// This member asks the others of its group. It needs no quorum.
    #[route("GET /top", Access::Admin)]
    fn top(cx: &mut Context<'_, '_>) -> Handled<Complete<Top>> {
        cx.delegate(HostRoute::Top)
    }

    /// List the recent elections, with their causes and messages
    #[route("GET /elections", Access::User)]
    fn elections(cx: &mut Context<'_, '_>) -> Handled<Complete<ElectionList>> {
        cx.delegate(HostRoute::Elections)
    }

    /// Show this member's requests, latency, syncs, CPU, memory and size for the last hour
    #[route("GET /history", Access::User, parameters(&[SINCE]))]
    fn history(cx: &mut Context<'_, '_>) -> Handled<Complete<History>> {
        let invalid = |_| ApiError::malformed("`since` is invalid: send the `time-ms` of a sample");
        let since_ms = cx.query(&SINCE).unwrap_or("0").parse().map_err(invalid)?;
        cx.delegate(HostRoute::History { since_ms })
    }

    /// Watch events of this member
    ///
    /// An endless stream of Server-Sent Events, in the format of the simulator's traces.
    #[route(
        "GET /events",
        Access::Any(Scope::Events),
        content_type("text/event-stream"),
        responds(503, "Too many clients watch the events.")
    )]
    fn events(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        let id = cx.id();
        cx.services.http.observers.insert(id);
        let mut subscription = cx.ask_host(|ticket| HostCall::Subscribe(id, ticket));
        let mut stream = stream_events()?;
        Ok(Wait::new(move |cx| match ready!(subscription.result(cx))? {
            Ok(()) => stream.poll(cx),
            Err(refusal) => Poll::Ready(Ok(refusal.clone().into())),
        }))
    }

    /// Check all files of this member, and compare the members' states
    ///
    /// The checks run in the background, and damage is repaired. They have ended when the fields of
    /// `integrity` in `/status` have reached the values of the response, and `agrees` is true.
    #[route("POST /verify", Access::Admin, status(StatusCode::ACCEPTED))]
    fn verify(cx: &mut Context<'_, '_>) -> Handled<Complete<Checks>> {
        cx.delegate(HostRoute::Verify)
    }

    /// Inject faults: cut or delay links, change the clock, or flip a bit
    ///
    /// For tests. The status is 404 unless the member was started with --fault-injection, and 409 if no bit
    /// could be flipped. These errors, and those about peers and delays, are plain text.
    #[route(
        "POST /fault",
        Access::Admin,
        example(r#"{"block":[],"delay":{},"clock-ahead-ms":0}"#),
        syntax(r#"{"block":["n2"],"block-in":[],"block-out":[],"unblock":["n3"],"delay":{"n2":"50ms"}}"#)
    )]
    fn fault(cx: &mut Context<'_, '_>, faults: &Faults) -> Handled<Complete<FaultsInjected>> {
        cx.delegate(HostRoute::Inject(faults.clone()))
    }
);

/// Events pass through the call, so admission ends the stream before a revoked user gets another one.
fn stream_events() -> Handled<Complete<String>> {
    // The first part has no events, and only opens the stream.
    let mut next = done(Some(Bytes::new()))?;
    Ok(Wait::new(move |cx| {
        loop {
            ready!(cx.credit());
            let Some(events) = ready!(next.poll(cx))? else {
                return Poll::Ready(Ok(event_stream(Bytes::new()).into()));
            };
            cx.send(member::Response::Http(event_stream(events)));
            let id = cx.id();
            next = cx.ask_host(|ticket| HostCall::NextEvents(id, ticket));
        }
    }))
}

fn event_stream(events: Bytes) -> Response {
    let part = Encoded::new(StatusCode::OK, "text/event-stream", events);
    Response::Encoded(part.with("cache-control", Some("no-store".to_owned())))
}

fn login(cx: &Context<'_, '_>) -> Login {
    let auth = cx.state().users();
    let roles =
        auth.user(cx.user()).into_iter().flat_map(|user| &user.roles).filter_map(|role| auth.role(role));
    let granted = roles.flat_map(|role| role.key_permission.iter().chain(&role.scoped_permission));
    let permissions = granted.map(|it| Permission {
        scope: it.scope().word().to_owned(),
        name: it.name.clone(),
        key: it.key.clone().into(),
        range_end: it.range_end.clone().into(),
        access: it.perm_type().as_str_name().to_lowercase(),
    });
    Login {
        required: auth.is_enabled(),
        user: cx.user().to_owned(),
        administrator: auth.check_admin(Some(cx.user())).is_ok(),
        permissions: permissions.collect(),
    }
}

//! Health checks `/livez`, `/readyz` and `/health`, with the same parameters and responses as in etcd.

use super::prelude::*;
use crate::member::http::response::Complete;
use crate::member::http::{HealthFacts, HostCall, Response};
use crate::member::{Needs, members};
use synod_api::monitoring::Health;
use synod_replica::Readiness;

const CHECK: Parameter = Parameter::path("check", "Name of the check.", "serializable_read");
const VERBOSE: Parameter =
    Parameter::query("verbose", "Lists the checks even if all of them succeed.").example("");
const EXCLUDE: Parameter =
    Parameter::query("exclude", "Name of a check or an alarm that does not count. It can be repeated.");
const SERIALIZABLE: Parameter =
    Parameter::query("serializable", "With `true`, checks only if this member can read its own state.")
        .example("true");

/// Name of a check, and a function that returns true if the member passes it.
type Check = (&'static str, fn(Readiness) -> bool);

/// Checks of `/readyz`, without those of the state and the keyspaces. The names are etcd's if etcd has the
/// same check.
const CHECKS: [Check; 4] = [
    ("data_corruption", reads_locally),
    ("disk_space", |found| found != Readiness::DiskFull),
    ("serializable_read", reads_locally),
    ("linearizable_read", |found| matches!(found, Readiness::Ready | Readiness::DiskFull)),
];

routes!(
    /// Check if the process is running
    ///
    /// Succeeds whenever the member responds, because a restart does not fix what the other checks find.
    #[route(
        "GET /livez",
        Access::Open,
        needs(Needs::Monitoring),
        parameters(&[VERBOSE, EXCLUDE]),
        content_type("text/plain")
    )]
    fn livez(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        // etcd's only check of liveness has this name.
        let name = if cx.segment(&CHECK) == "serializable_read" { "serializable_read" } else { "process" };
        done(report(cx, vec![(name, None)]).into())
    }

    /// Run one check of liveness
    #[route(
        "GET /livez/{check}",
        Access::Open,
        needs(Needs::Monitoring),
        parameters(&[CHECK, VERBOSE]),
        content_type("text/plain"),
        responds(404, "There is no such check.")
    )]
    fn check_liveness(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        livez(cx)
    }

    /// Check if the member can serve clients
    ///
    /// Fails if data is damaged, the disk is full, the state cannot be stored, no leader is known, the member
    /// does not complete its pending work or is still catching up, or it lacks the data of a keyspace. An
    /// alarm about disk space does not count, because a load balancer would then block the deletions that
    /// free space.
    #[route(
        "GET /readyz",
        Access::Open,
        needs(Needs::Monitoring),
        parameters(&[VERBOSE, EXCLUDE]),
        content_type("text/plain"),
        responds(503, "The member cannot serve clients. One line per check.")
    )]
    fn readyz(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        cx.ask_host(HostCall::Health).map(|cx, facts| {
            let found = cx.replica.readiness();
            let mut checks = Vec::from(
                CHECKS.map(|(name, succeeds)| (name, (!succeeds(found)).then(|| found.to_string()))),
            );
            if let Some((_, failure)) = checks.iter_mut().find(|(name, _)| *name == "linearizable_read") {
                let suspension = cx.kernel.standing.suspension(cx.state()).map(|why| why.to_string());
                *failure = suspension.or(cx.kernel.progress.describe_stall()).or(failure.take());
            }
            checks.push(("state_storage", facts.stall));
            checks.push(("keyspaces", cx.services.weak.host().missing_data()));
            // Only on request, because a learner serves clients.
            if !cx.segment(&CHECK).is_empty() {
                checks.push(("non_learner", is_learner(cx).then(|| "this member does not vote".to_owned())));
            }
            Ok(report(cx, checks).into())
        })
    }

    /// Run one check of readiness
    #[route(
        "GET /readyz/{check}",
        Access::Open,
        needs(Needs::Monitoring),
        parameters(&[CHECK, VERBOSE]),
        content_type("text/plain"),
        responds(404, "There is no such check."),
        responds(503, "The check fails.")
    )]
    fn check_readiness(cx: &mut Context<'_, '_>) -> Handled<Complete<String>> {
        readyz(cx)
    }

    /// Check if the member can serve clients, as JSON
    ///
    /// Unlike `/readyz`, it also fails during an alarm about disk space.
    #[route(
        "GET /health",
        Access::Open,
        needs(Needs::Monitoring),
        parameters(&[SERIALIZABLE, EXCLUDE]),
        responds(503, "The member cannot serve clients. The reason is in the header `synod-reason`.")
    )]
    fn health(cx: &mut Context<'_, '_>) -> Handled<Complete<Health>> {
        cx.ask_host(HostCall::Health).map(|cx, facts| {
            let problem = problem(cx, facts);
            let status = if problem.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            let response = Response::json(status, Health { health: problem.is_none().to_string() });
            Ok(Response::Encoded(response.encode().with("synod-reason", problem)).into())
        })
    }
);

fn problem(cx: &Context<'_, '_>, facts: HealthFacts) -> Option<String> {
    let is_local = cx.query(&SERIALIZABLE) == Some("true");
    let is_excluded = match facts.readiness {
        Readiness::DiskFull => excludes(cx, "NOSPACE"),
        Readiness::Corrupt => excludes(cx, "CORRUPT"),
        _ => false,
    };
    match is_excluded {
        _ if is_local && (is_excluded || reads_locally(facts.readiness)) => None,
        // An alarm hides these problems.
        true if cx.conditions.leader.is_none() => Some(Readiness::NoLeader.to_string()),
        true => {
            cx.kernel.progress.describe_stall().or(facts.stall).or(cx.services.weak.host().missing_data())
        }
        false => facts.problem,
    }
}

fn reads_locally(found: Readiness) -> bool {
    !matches!(
        found,
        Readiness::Abstaining | Readiness::LogBlocked | Readiness::Repairing { .. } | Readiness::Corrupt
    )
}

/// Reports one line per check, with the reason of a failure. If all succeed, the lines are included only with
/// `?verbose`. The path may select one check, and `?exclude` omits some.
fn report(cx: &Context<'_, '_>, mut checks: Vec<(&str, Option<String>)>) -> Response {
    let only = &*cx.segment(&CHECK);
    let names = Vec::from_iter(checks.iter().map(|(name, _)| *name));
    if !only.is_empty() && !names.contains(&only) {
        return Response::text(
            StatusCode::NOT_FOUND,
            &format!("there is no such check: use {}", names.join(", ")),
        );
    }
    checks.retain(|(name, _)| (only.is_empty() || only == *name) && !excludes(cx, name));
    let line = |(name, failure): &(&str, Option<String>)| match failure {
        None => format!("[+]{name} ok\n"),
        Some(why) => format!("[-]{name} failed: {why}\n"),
    };
    let lines: String = checks.iter().map(line).collect();
    if checks.iter().any(|(_, failure)| failure.is_some()) {
        return Response::text(StatusCode::SERVICE_UNAVAILABLE, lines.trim_end());
    }
    let is_verbose = cx.query(&VERBOSE).is_some();
    Response::text(StatusCode::OK, &if is_verbose { format!("{lines}ok") } else { "ok".to_owned() })
}

fn excludes(cx: &Context<'_, '_>, name: &str) -> bool {
    cx.request.values(&EXCLUDE).any(|value| value == name)
}

fn is_learner(cx: &Context<'_, '_>) -> bool {
    let members = cx.replica.process().members();
    members.iter().any(|it| it.id == cx.config.id && members::is_learner(it.part))
}

//! The effects of the member's diagnosis, and its lines in the log.

use super::http::reports::{self, PeerRequest};
use super::{Completer, Runtime, integrity};
use std::rc::Rc;
use synod_api::activity::{Client, SlowRequest};
use synod_api::diagnosis::{Finding, Severity};
use synod_runtime::metrics::Histogram;
use synod_service::member::health::{Effect, HostFacts, Total};

pub(super) fn start(member: &Rc<Runtime>, effect: Effect, done: Completer) {
    let member = Rc::clone(member);
    match effect {
        Effect::Inspect(ticket) => done.complete(ticket, inspect(&member)),
        Effect::AskPeer(peer, ticket) => {
            done.spawn(ticket, async move { reports::report(&member, peer, &PeerRequest::Health).await.ok() })
        }
    }
}

pub(super) fn log_finding(finding: &Finding, is_raised: bool) {
    let Finding { code, severity, group, title, evidence, remedy, .. } = finding;
    match (severity, is_raised) {
        (Severity::Info, false) => {}
        (Severity::Info, true) => tracing::info!("{title} ({code}, group {group}). {evidence}"),
        (_, false) => tracing::info!("resolved: {title} ({code}, group {group})"),
        (_, true) => tracing::warn!("{title} ({code}, group {group}). {evidence} {remedy}"),
    }
}

pub(super) fn log_slow_request(request: &SlowRequest, omitted: u64) {
    let SlowRequest {
        client, operation, key, failed, total_ms, queue_ms, disk_ms, quorum_ms, apply_ms, ..
    } = request;
    let Client { user, address, api } = client;
    tracing::warn!(
        "slow request: address={address} user=\"{user}\" api={api} operation=\"{operation}\" key=\"{key}\" \
         failed={failed} total={total_ms}ms queue={queue_ms}ms disk={disk_ms}ms quorum={quorum_ms}ms \
         apply={apply_ms}ms omitted={omitted}"
    );
}

fn inspect(member: &Runtime) -> HostFacts {
    let total =
        |times: &Histogram| Total { count: times.buckets().map(|(_, it)| it).sum(), time: times.sum() };
    let (state_repairs, log_repairs) = integrity::repairs(member);
    HostFacts {
        shortage: member.service().clients.memory.with(|ledger| ledger.shortage().cloned()),
        syncs: total(&member.counters.disk_times),
        writes: total(&member.counters.command_times),
        lags: total(&member.counters.lags),
        leaders: member.counters.leader_changes.get(),
        repairs: state_repairs + log_repairs,
        is_repairing: integrity::log_scrub(member).is_repairing,
        exposure: member.service().exposure.borrow().clone(),
        certificates: member.service().http.history.certificates.clone(),
    }
}

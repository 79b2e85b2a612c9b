//! The host of the agent's [`Runner`]: it sends heartbeats and runs checks.

use super::Shared;
use crate::probes::Prober;
use futures_util::future::abortable;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::Method;
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;
use synod_consul::agent::{
    Acknowledgement, Heartbeat, HeartbeatResult, ProbeRequest, ProbeResult, Runner, Work,
};
use synod_consul::api::relayed;
use synod_http_client::http1::Request;
use synod_protocols::Wire;
use tokio::time::timeout;

/// Time after which a heartbeat is cancelled. It stays open after the runner has turned to the next one,
/// because a busy member may still be checking the password, and would have to begin again each time.
const CANCEL_AFTER: Duration = Duration::from_secs(30);

/// Runs the agent for ever.
pub(super) async fn run(shared: &Shared, mut runner: Runner) {
    let mut sending = FuturesUnordered::new();
    let mut awaited = None;
    let mut probes = FuturesUnordered::new();
    let mut cancellations = BTreeMap::new();
    let mut log = Log::default();
    loop {
        for work in runner.poll(shared.now()) {
            match work {
                Work::Send { id, member, heartbeat } => {
                    if awaited.replace(id).is_some() {
                        log.record(shared, Some("no response in time".to_owned()));
                    }
                    log.member = member;
                    shared.members.close_unused();
                    let sent = send(shared, member, heartbeat).map(move |end| (id, end));
                    sending.push(timeout(CANCEL_AFTER, sent));
                }
                Work::Probe(run, request) => {
                    let (probing, handle) =
                        abortable(probe(shared, request).map(move |result| (run, result)));
                    probes.push(probing);
                    cancellations.insert(run, handle);
                }
                Work::Cancel(run) => {
                    if let Some(handle) = cancellations.remove(&run) {
                        handle.abort();
                    }
                }
            }
        }
        shared.contact.send_if_modified(|contact| mem::replace(contact, runner.contact()) != *contact);

        tokio::select! {
            biased;
            Some(finished) = sending.next() => {
                if let Ok((id, (result, problem))) = finished
                    && awaited == Some(id)
                {
                    awaited = None;
                    log.record(shared, problem);
                    runner.on_heartbeat(shared.now(), id, result);
                }
            }
            Some(finished) = probes.next() => {
                if let Ok((run, result)) = finished {
                    cancellations.remove(&run);
                    runner.on_probe(shared.now(), run, result);
                }
            }
            () = shared.checks_changed.notified() => runner.hurry(),
            () = shared.sleep_until(runner.deadline()) => {}
        }
    }
}

/// Returns the end of a heartbeat, with any problem for the log.
async fn send(shared: &Shared, member: usize, heartbeat: Heartbeat) -> (HeartbeatResult, Option<String>) {
    let request = Request {
        method: &Method::PUT,
        path: relayed::HEARTBEAT,
        headers: &shared.own_headers(),
        body: &heartbeat.to_bytes(),
    };
    let answer = match shared.members.get(member).send(&request, None).await {
        Ok(answer) => answer,
        Err(why) => return (HeartbeatResult::Failed, Some(why.to_string())),
    };
    if answer.status.is_success()
        && let Ok(acknowledgement) = Acknowledgement::from_bytes(answer.body.clone())
    {
        return (HeartbeatResult::Acknowledged(acknowledgement), None);
    }

    let text = String::from_utf8_lossy(&answer.body);
    let (result, problem) = match answer.status.as_u16() {
        relayed::CONFLICT => (HeartbeatResult::Refused, text.into_owned()),
        403 => {
            (HeartbeatResult::Refused, format!("{text}. SYNOD_USER must name a user who may write this node"))
        }
        200 | 404 | 405 => {
            (HeartbeatResult::Failed, "this is not a member's Consul port: correct --join".to_owned())
        }
        _ => (HeartbeatResult::Failed, text.into_owned()),
    };
    (result, Some(problem))
}

async fn probe(shared: &Shared, request: ProbeRequest) -> ProbeResult {
    Prober { lookups: &shared.lookups, networks: &shared.networks, option: "--check-networks", request }
        .run()
        .await
}

/// Logs the results of heartbeats when they change.
#[derive(Default)]
struct Log {
    /// Receiver of the current heartbeat.
    member: usize,
    /// The last problem with each member that has been tried.
    problems: BTreeMap<usize, Option<String>>,
}

impl Log {
    fn record(&mut self, shared: &Shared, problem: Option<String>) {
        if self.problems.get(&self.member) == Some(&problem) {
            return;
        }
        let address = &shared.members.get(self.member).address;
        match &problem {
            Some(why) => tracing::warn!("the heartbeat to {address} has failed: {why}"),
            None => tracing::info!("the node is in the catalog, through the member at {address}"),
        }
        self.problems.insert(self.member, problem);
    }
}

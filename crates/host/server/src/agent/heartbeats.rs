//! The host of the agent's runner: it sends heartbeats and publications, and runs checks.

use super::Shared;
use crate::probes::Prober;
use futures_util::future::abortable;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::Method;
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;
use synod_consul::Publication;
use synod_consul::agent::{
    Heartbeat, HeartbeatResult, ProbeRequest, ProbeResult, PublicationResult, Subject, Token, Work,
};
use synod_consul::api::relayed;
use synod_http_client::http1::Request;
use synod_protocols::Wire;
use tokio::time::{sleep, timeout};

/// Time after which a message is cancelled. It stays open after the runner has turned to the next one,
/// because a busy member may still be checking the password, and would have to begin again each time.
const CANCEL_AFTER: Duration = Duration::from_secs(30);
/// Pause after the file could not be written.
const SAVE_PAUSE: Duration = Duration::from_secs(30);

/// Runs the agent for ever.
pub(super) async fn run(shared: &Shared) {
    let mut heartbeats = FuturesUnordered::new();
    let mut publications = FuturesUnordered::new();
    let mut probes = FuturesUnordered::new();
    let mut cancellations = BTreeMap::new();
    let mut log = Log::default();
    loop {
        let due = shared.runner.borrow_mut().poll(shared.now());
        for work in due {
            match work {
                Work::Send { id, member, heartbeat } => {
                    shared.members.close_unused();
                    heartbeats.push(async move {
                        let sent = timeout(CANCEL_AFTER, send(shared, &member, heartbeat)).await;
                        (
                            id,
                            sent.unwrap_or((HeartbeatResult::Failed, Some("no response".to_owned()))),
                            member,
                        )
                    });
                }
                Work::Publish { id, member, token, publication, subjects } => {
                    let published = publish(shared, member, token, publication, subjects);
                    publications.push(timeout(CANCEL_AFTER, published.map(move |result| (id, result))));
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
        let current = shared.runner.borrow().contact();
        shared.contact.send_if_modified(|contact| mem::replace(contact, current) != *contact);
        shared.progress.notify_waiters();

        let deadline = shared.runner.borrow().deadline();
        tokio::select! {
            biased;
            Some((id, (result, problem), member)) = heartbeats.next() => {
                log.record(shared, member, problem);
                shared.runner.borrow_mut().on_heartbeat(shared.now(), id, result);
            }
            Some(finished) = publications.next() => {
                if let Ok((id, result)) = finished {
                    shared.runner.borrow_mut().on_publication(shared.now(), id, result);
                }
            }
            Some(finished) = probes.next() => {
                if let Ok((run, result)) = finished {
                    cancellations.remove(&run);
                    shared.runner.borrow_mut().on_probe(shared.now(), run, result);
                }
            }
            () = shared.input.notified() => {}
            () = shared.sleep_until(deadline) => {}
        }
    }
}

/// Saves the changes that no client waits for, such as new members, for ever.
pub(super) async fn keep_saving(shared: &Shared) {
    loop {
        shared.progress.notified().await;
        if let Err(why) = shared.store.save(&shared.runner).await {
            tracing::warn!("{why}");
            sleep(SAVE_PAUSE).await;
        }
    }
}

/// Returns the end of a heartbeat, with any problem for the log.
async fn send(shared: &Shared, member: &str, heartbeat: Heartbeat) -> (HeartbeatResult, Option<String>) {
    let request = Request {
        method: &Method::PUT,
        path: relayed::HEARTBEAT,
        headers: &shared.own_headers(),
        body: &heartbeat.to_bytes(),
    };
    let answer = match shared.members.send(member, &request, None).await {
        Ok(response) => response.answer,
        Err(why) => return (HeartbeatResult::Failed, Some(why.to_string())),
    };
    let result = relayed::heartbeat_result(answer.status.as_u16(), answer.body.clone());
    if matches!(result, HeartbeatResult::Acknowledged(_)) {
        return (result, None);
    }

    let text = String::from_utf8_lossy(&answer.body);
    let problem = match answer.status.as_u16() {
        403 => format!("{text}. SYNOD_USER must name a user who may write this node"),
        200 | 404 | 405 => "this is not a member's Consul port: correct --join".to_owned(),
        _ => text.into_owned(),
    };
    if matches!(result, HeartbeatResult::Failed) {
        shared.members.close(member);
    }
    (result, Some(problem))
}

async fn publish(
    shared: &Shared,
    member: String,
    token: Token,
    publication: Publication,
    subjects: Vec<Subject>,
) -> PublicationResult {
    let request = Request {
        method: &Method::PUT,
        path: &format!("{}{}", relayed::PREFIX, relayed::PUBLISH),
        headers: &shared.headers_for(&token),
        body: &publication.to_bytes(),
    };
    let Ok(answer) = shared.members.send(&member, &request, None).await.map(|it| it.answer) else {
        return PublicationResult::Failed;
    };
    let result = relayed::publication_result(answer.status.as_u16(), &answer.body);
    // Several subjects are tried again one by one.
    if let ([subject], PublicationResult::Denied | PublicationResult::Refused) = (&subjects[..], result) {
        tracing::warn!("cannot publish {subject}: {}", String::from_utf8_lossy(&answer.body));
    }
    result
}

async fn probe(shared: &Shared, request: ProbeRequest) -> ProbeResult {
    Prober { lookups: &shared.lookups, networks: &shared.networks, option: "--check-networks", request }
        .run()
        .await
}

/// Logs the results of heartbeats when they change.
#[derive(Default)]
struct Log {
    /// The last problem with each member that has been tried.
    problems: BTreeMap<String, Option<String>>,
}

impl Log {
    fn record(&mut self, shared: &Shared, member: String, problem: Option<String>) {
        if self.problems.get(&member) == Some(&problem) {
            return;
        }
        match &problem {
            Some(why) => tracing::warn!("the heartbeat to {member} has failed: {why}"),
            None => tracing::info!("the member at {member} accepts the heartbeats"),
        }
        self.problems.retain(|known, _| shared.contact.borrow().members.contains(known));
        self.problems.insert(member, problem);
    }
}

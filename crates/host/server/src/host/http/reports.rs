//! Reports that members request from each other, on their own links.

use super::{elections, status, top};
use crate::host::{Runtime, services};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_runtime::runtime::PeerCallError;

/// Time in which a member must send a report. It counts as unreachable otherwise.
const REPORT_WAIT: Duration = Duration::from_millis(1_500);

/// A request for a report.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::host) enum PeerRequest {
    Health,
    Top,
    Status,
    Elections,
}

/// Responds to other members, for as long as this one runs.
pub(super) async fn serve(member: Rc<Runtime>) {
    let mut calls = member.accept_peer_calls();
    while let Some(call) = calls.recv().await {
        // A later release may have other requests. They time out.
        let Ok(request) = serde_json::from_slice(&call.request) else { continue };
        let response = match request {
            PeerRequest::Health => encode(services(&member).health.report()),
            PeerRequest::Top => encode(&top::report(&member)),
            PeerRequest::Status => encode(&status::report(&member)),
            PeerRequest::Elections => encode(&elections::report(&member)),
        };
        member.respond_to_peer(&call, &response);
    }
}

/// Asks another member for a report.
pub(in crate::host) async fn report<T: DeserializeOwned>(
    member: &Runtime,
    peer: NodeId,
    request: &PeerRequest,
) -> Result<T, PeerCallError> {
    let response = member.call_peer(peer, &encode(request), REPORT_WAIT).await?;
    serde_json::from_slice(&response).map_err(|_| PeerCallError::Timeout)
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("all keys are strings")
}

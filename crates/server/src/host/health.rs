//! gRPC's standard health checks.
//!
//! As in etcd, a member without a leader still serves, because it answers local reads. A member under repair
//! does not, so clients that follow the status avoid it.

use super::Member;
use crate::net::grpc::{Disconnected, Messages};
use bytes::Bytes;
use std::time::Duration;
use synod_etcd::proto::health::health_check_response::ServingStatus;
use synod_etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};
use synod_etcd::service::decode;
use synod_etcd::{Code, Refusal};
use tokio::time::timeout;

/// Pause between two checks for a client that follows the status.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// Sends the status. If the client `follows` it, also sends each change.
pub(super) async fn serve(
    member: &Member,
    request: Bytes,
    follows: bool,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    let is_known = decode::<HealthCheckRequest>(request)?.service.is_empty();
    let mut sent = None;
    while !member.is_stopping() {
        let status = match is_known {
            true if member.is_state_trusted() => ServingStatus::Serving,
            true => ServingStatus::NotServing,
            false if follows => ServingStatus::ServiceUnknown,
            false => return Err(Some(Refusal::new(Code::NotFound, "unknown service"))),
        };
        if sent.replace(status) != Some(status) {
            responses
                .send(&HealthCheckResponse { status: status.into() })
                .await
                .map_err(|Disconnected| None)?;
        }
        if !follows {
            return Ok(());
        }
        if timeout(CHECK_PAUSE, responses.disconnected()).await.is_ok() {
            return Err(None);
        }
    }
    Err(Some(Refusal::STOPPED))
}

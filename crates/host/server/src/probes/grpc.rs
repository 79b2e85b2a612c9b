//! Checks with gRPC's health checking protocol.

use super::{Attempt, Prober};
use synod_consul::{Status, TlsProbe};
use synod_etcd::proto::health::health_check_response::ServingStatus;
use synod_etcd::proto::health::{HealthCheckRequest, HealthCheckResponse};
use synod_http_client::grpc::{Connection, Limits};
use synod_runtime::tls::Protocol;

/// A valid response has two bytes. One beyond these limits makes the check critical.
const LIMITS: Limits = Limits { stream_window: 1 << 16, connection_window: 1 << 16, message_max: 1 << 10 };

pub(super) async fn attempt(prober: &Prober<'_>, tls: Option<&TlsProbe>) -> Attempt<(Status, String)> {
    let target = &prober.request.target;
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    let stream = prober.connect(address, tls, Protocol::Http2).await?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let connection = Connection::new(stream, format!("{scheme}://{address}"), LIMITS).await?;

    let request = HealthCheckRequest { service: service.to_owned() };
    let response =
        connection.call::<_, HealthCheckResponse>("/grpc.health.v1.Health/Check", &request).await?;
    Ok(match response.map(|response| response.status()) {
        Ok(ServingStatus::Serving) => (Status::Passing, format!("gRPC check {target}: success")),
        Ok(status) => (Status::Critical, format!("gRPC check {target}: {}", status.as_str_name())),
        Err((code, text)) => (Status::Critical, format!("gRPC check {target}: error {code}: {text}")),
    })
}

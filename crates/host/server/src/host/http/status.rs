//! The status of this member and of the cluster.

use super::history;
use super::reports::{self, PeerRequest};
use crate::engine::InFiles;
use crate::host::{Runtime, health, integrity, services};
use futures_util::future::join_all;
use http::StatusCode;
use synod_api::monitoring::{
    BackupStatus, Certificate, Checks, Cluster, ClusterMember, DiskStatus, Integrity, KeyspaceName, Login,
    MemberName, MemberReport, MissingReport, Peer, Status,
};
use synod_replica::Readiness;
use synod_runtime::runtime::{MemberInfo, PeerCallError, role_name};
use synod_service::member::health::CertificateFile;
use synod_service::member::http::Response;

pub(super) fn status(member: &Runtime) -> Status {
    let state = member.state();
    let status = member.status();
    let problem = health::problem(member);
    let store = state.store();
    let peers = member
        .links()
        .iter()
        .map(|(peer, link)| {
            let fault = link.fault();
            let value = Peer {
                connected: link.connection.is_some(),
                incarnation: link.connection.as_ref().map_or(0, |c| c.introduction.start.incarnation.0),
                format_version_max: link.connection.as_ref().map(|c| c.introduction.versions.newest.into()),
                messages_sent: link.messages_sent,
                bytes_sent: link.bytes_sent(),
                bytes_received: link.bytes_received,
                block_in: fault.block_in,
                block_out: fault.block_out,
                delay_ms: fault.delay.as_millis() as u64,
            };
            (member.name_of(*peer), value)
        })
        .collect();

    Status {
        cluster: member.config.cluster.clone(),
        cluster_id: format!("{:x}", member.config.cluster_id().0),
        endpoints: endpoints(member),
        name: member.config.name.clone(),
        id: member.id.0,
        protocol: member.protocol.to_owned(),
        incarnation: status.incarnation.0,
        format_version: status.version.into(),
        role: role_name(status.log.role).to_owned(),
        ready: problem.is_none(),
        readiness: problem.unwrap_or_else(|| Readiness::Ready.to_string()),
        term: status.log.epoch.0,
        leader: status.log.leader.map(|leader| member.name_of(leader)),
        last: status.log.last.0,
        durable: status.log.durable.0,
        committed: status.log.committed.0,
        applied: status.applied.0,
        revision: store.revision().0,
        compacted_revision: store.compacted_revision().0,
        keys: store.key_count(),
        requests_waiting: member.service().waiting(),
        log_syncs: status.syncs,
        log_bytes_written: status.bytes_written,
        steps: status.steps,
        turns: member.counters.turns.get(),
        inputs: member.counters.inputs.get(),
        turn_us_max: member.counters.turn_micros_max.get(),
        disk_us: member.counters.disk_micros.get(),
        disk_us_max: member.counters.disk_micros_max.get(),
        elections_started: member.counters.elections.get(),
        leader_changes: member.counters.leader_changes.get(),
        client_connections: member.service().clients.connections(),
        fault_injection: member.config.fault_injection,
        integrity: integrity(member),
        peers,
        keyspaces: super::metrics::weak::status(member),
    }
}

/// Returns this member's status, with its resources.
pub(super) fn report(member: &Runtime) -> MemberReport {
    let space = crate::host::kernel(member).space.disk.measured.space;
    let backups = services(member).maintenance.backups;
    let recorded = &member.service().http.history;
    MemberReport {
        status: status(member),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        leader_id: member.log_status().leader.map(|leader| leader.0),
        alarms: history::alarms(member),
        certificates: recorded.certificates.iter().map(certificate).collect(),
        backup: BackupStatus {
            last_ms: backups
                .last_success
                .max(services(member).etcd.last_snapshot_sent)
                .map(|time| time.as_millis() as u64),
            failing: backups.last_failure > backups.last_success,
        },
        disk: DiskStatus {
            state_bytes: recorded.state_bytes,
            quota_bytes: member.config.quota_backend_bytes,
            free_bytes: space.free,
            reserve_bytes: space.limit(member.config.disk_reserve),
        },
    }
}

/// Collects the reports of all members that this one reaches.
pub(super) async fn cluster(member: &Runtime, login: Login, keyspaces: Vec<KeyspaceName>) -> Response {
    let members = join_all(member.member_infos().into_iter().map(|info| describe(member, info))).await;
    let cluster = Cluster {
        cluster: member.config.cluster.clone(),
        protocol: member.protocol.to_owned(),
        time_ms: history::wall_micros() / 1_000,
        view_of: MemberName { id: member.id.0, name: member.config.name.clone() },
        login,
        keyspaces,
        members,
        diagnosis: services(member).health.diagnosis().clone(),
    };
    Response::json(StatusCode::OK, cluster)
}

/// Begins all integrity checks, and returns the values that their counters have at the end.
pub(super) fn verify(member: &Runtime) -> Checks {
    let state_passes = member.state().files().scrub_now();
    member.request_comparison();
    let log_passes = member.scrub_now();
    Checks { state_passes, log_passes, compared: member.comparison().index.next().0 }
}

async fn describe(member: &Runtime, info: MemberInfo) -> ClusterMember {
    let status = match info.id == member.id {
        true => Ok(report(member)),
        false => reports::report(member, info.id, &PeerRequest::Status).await,
    };
    ClusterMember {
        id: info.id.0,
        name: member.name_of(info.id),
        part: info.part.name().to_owned(),
        started: info.started,
        peers: info.peers.unwrap_or_default(),
        clients: info.clients.unwrap_or_default(),
        missing: status.as_ref().err().map(|error| match error {
            PeerCallError::Unreachable => MissingReport::NoConnection,
            PeerCallError::Timeout => MissingReport::NoResponse,
            PeerCallError::Busy => MissingReport::Busy,
        }),
        status: status.ok(),
    }
}

fn endpoints(member: &Runtime) -> Vec<String> {
    let addresses = member.member_infos().into_iter().filter_map(|info| info.clients);
    addresses.map(|address| format!("{}://{address}", member.config.client_scheme())).collect()
}

fn certificate(file: &CertificateFile) -> Certificate {
    Certificate { option: file.option.to_owned(), expires_ms: file.expiry().map(|it| it.as_millis() as u64) }
}

fn integrity(member: &Runtime) -> Integrity {
    let state = member.state().files().scrub_status();
    let log = crate::host::integrity::log_scrub(member);
    let repair = member.repair_status();
    let comparison = member.comparison();
    let (state_repairs, log_repairs) = integrity::repairs(member);
    // The replica notices damage only in its next turn.
    let is_damaged = member.state().files().is_damaged();
    let readiness = member.readiness();
    Integrity {
        repairing: repair.is_running || log.is_repairing || is_damaged,
        blocked: readiness.is_repair_blocked() || readiness == Readiness::Abstaining,
        repairs: state_repairs + log_repairs,
        cause: repair.cause,
        checks: Checks { state_passes: state.passes, log_passes: log.passes, compared: comparison.index.0 },
        pass_bytes: state.pass_bytes + log.pass_bytes,
        pass_bytes_done: state.pass_bytes_done + log.pass_bytes_done,
        has_digest: comparison.digest_of(member.id).is_some(),
        agrees: comparison.majority().is_some_and(|digest| comparison.digest_of(member.id) == Some(digest)),
        corrupt: comparison.is_corrupt,
    }
}

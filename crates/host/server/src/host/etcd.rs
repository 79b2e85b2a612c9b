//! The effects of etcd's calls.

use super::health::{disk_bytes, health, is_learning, problem, quota_bytes};
use super::{Completer, Runtime, defragment, integrity, snapshot};
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::{DowngradeInfo, ResponseHeader, StatusResponse};
use synod_etcd::service::Response as Message;
use synod_replica::Readiness;
use synod_service::member::etcd::{Effect, MINOR_VERSION, Response, VERSION};

pub(super) fn start(member: &Rc<Runtime>, effect: Effect, done: Completer) {
    let member = Rc::clone(member);
    match effect {
        Effect::Status(header, ticket) => {
            done.complete(ticket, Message::Status(Box::new(status(&member, header))).into())
        }
        Effect::Defragment(ticket) => done.spawn(ticket, async move {
            let result = defragment::run(&member).await;
            // etcd sends no header.
            result.map_or_else(Response::Refused, |()| Message::Defragment(Default::default()).into())
        }),
        Effect::Snapshot { is_stale, without_groups, ticket } => {
            let sink = done.sink();
            done.spawn_to_end(ticket, async move {
                let result = snapshot::send(&member, sink, is_stale, &without_groups).await;
                result.map_or_else(Response::Refused, |()| Response::Ended)
            });
        }
    }
}

fn status(member: &Runtime, header: ResponseHeader) -> StatusResponse {
    let status = member.status();
    let (size, in_use) = disk_bytes(member);
    let errors = match health(member) {
        Readiness::NoLeader => vec!["etcdserver: no leader".to_owned()],
        _ => problem(member).into_iter().collect(),
    };
    let (state_repairs, log_repairs) = integrity::repairs(member);
    StatusResponse {
        header: Some(header),
        version: VERSION.to_owned(),
        db_size: i64::try_from(size).unwrap_or(i64::MAX),
        leader: status.log.leader.unwrap_or_default().0,
        raft_index: status.log.committed.0,
        raft_term: status.log.epoch.0,
        raft_applied_index: status.applied.0,
        errors,
        db_size_in_use: i64::try_from(in_use).unwrap_or(i64::MAX),
        is_learner: is_learning(member),
        storage_version: MINOR_VERSION.to_owned(),
        db_size_quota: i64::try_from(quota_bytes(member, size).unwrap_or(0)).unwrap_or(i64::MAX),
        downgrade_info: Some(DowngradeInfo::default()),
        cluster: member.config.cluster.clone(),
        protocol: member.protocol.to_owned(),
        repairs: state_repairs + log_repairs,
        repair_cause: member.repair_status().cause.unwrap_or_default(),
    }
}

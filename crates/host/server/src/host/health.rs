//! The member's health and size, for status and metrics.

use super::{Runtime, services};
use crate::engine::InFiles;
use synod_replica::Readiness;
use synod_service::member::members::is_learner;

/// Returns the ability of the member to serve clients, including the alarms about disk space.
pub(crate) fn health(member: &Runtime) -> Readiness {
    match member.readiness() {
        Readiness::Ready if is_out_of_space(member) => Readiness::DiskFull,
        readiness => readiness,
    }
}

/// Returns the reason why the member cannot serve all requests of clients, if there is one.
pub(crate) fn problem(member: &Runtime) -> Option<String> {
    if let Some(why) = crate::host::kernel(member).standing.suspension(&member.state()) {
        return Some(why.to_string());
    }
    if let Some(why) = crate::host::kernel(member)
        .progress
        .describe_stall()
        .filter(|_| member.readiness() == Readiness::Ready)
    {
        return Some(why);
    }
    let has_lasting_alarm = !member.state().lasting_alarms().is_empty();
    match health(member) {
        Readiness::Ready => stall(member).or_else(|| super::weak(member).missing_data()),
        Readiness::DiskFull if has_lasting_alarm => {
            let text = "the alarm NOSPACE is raised: delete keys, and run `synod space compact` and \
                        `synod space disarm`";
            Some(text.to_owned())
        }
        why => Some(why.to_string()),
    }
}

/// Returns the size of the state on disk in bytes, and how many of them hold data.
pub(crate) fn disk_bytes(member: &Runtime) -> (u64, u64) {
    let size = synod_storage::allocated(&member.config.data_dir.join("state"));
    let in_use = member.state().files().stored_bytes();
    // Until the first table is stored, all data are in the journal.
    (size, if in_use == 0 { size } else { in_use.min(size) })
}

/// Returns the size of the state above which writes are refused, given its `size` now. Without a quota, the
/// disk decides. `None` until the disk has been measured.
pub(crate) fn quota_bytes(member: &Runtime, size: u64) -> Option<u64> {
    let space = crate::host::kernel(member).space.disk.measured.space;
    match member.config.quota_backend_bytes {
        0 => (space.total > 0)
            .then(|| size + space.free.saturating_sub(space.limit(member.config.disk_reserve))),
        quota => Some(quota),
    }
}

/// True if this member does not vote.
pub(crate) fn is_learning(member: &Runtime) -> bool {
    let members = member.members();
    members.iter().any(|found| found.id == member.id && is_learner(found.part))
}

/// Returns the reason why the state is not being stored, if there is one.
pub(crate) fn stall(member: &Runtime) -> Option<String> {
    services(member).maintenance.stall()
}

/// True if the cluster refuses additional data.
pub(crate) fn is_out_of_space(member: &Runtime) -> bool {
    crate::host::kernel(member).space.limit().is_some()
}

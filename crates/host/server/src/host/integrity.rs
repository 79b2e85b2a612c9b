//! Repairs of the state, and the alarm `CORRUPT`.

use super::Runtime;
use crate::engine::InFiles;
use synod_etcd::Refusal;
use synod_replica::{ClientError, LogScrub, Readiness};

/// Returns the refusal of a call while the state is not trusted.
pub(super) fn refusal(member: &Runtime) -> Refusal {
    if member.readiness() == Readiness::Corrupt { Refusal::CORRUPT } else { ClientError::Damaged.into() }
}

/// True if the alarm `CORRUPT` is raised, for the cluster or for this member.
pub(crate) fn has_alarm(member: &Runtime) -> bool {
    member.comparison().is_corrupt || member.readiness().is_repair_blocked()
}

/// Returns the number of repairs since the start: of the state, and of all other files.
pub(crate) fn repairs(member: &Runtime) -> (u64, u64) {
    (member.repair_status().completed + member.state().files().healed_roots(), log_scrub(member).repairs)
}

/// Returns the progress of scrubbing and repair, for all files except the state.
pub(crate) fn log_scrub(member: &Runtime) -> LogScrub {
    super::weak(member).log_scrub(member.log_scrub())
}

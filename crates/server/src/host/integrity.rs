//! Keeps clients from a state that is under repair, or whose cluster has the alarm `CORRUPT`.
//!
//! Such a state may be empty or old, and would then permit everything. So the member refuses all requests,
//! except those that monitor it. These need the users that it had before the damage.

use super::{Core, Member};
use crate::engine::InFiles;
use synod_etcd::Refusal;
use synod_protocols::log::Role;
use synod_replica::{ClientError, Readiness};

/// Trust in the state, as of the last turn.
#[derive(Default)]
pub(super) struct Trust {
    is_trusted: bool,
    /// [`Auth::checked`](synod_etcd::auth::Auth::checked) of the last trusted state, if there was one.
    users: Option<Option<u64>>,
}

/// Follows the trust at the end of a turn. Transactions and sagas run only on a trusted state.
pub(super) fn follow(member: &Member, core: &Core) {
    let is_trusted = core.is_state_trusted();
    let mut service = member.service_mut();
    if is_trusted {
        service.trust.users = Some(core.state().store().auth().checked());
    }
    if std::mem::replace(&mut service.trust.is_trusted, is_trusted) != is_trusted {
        service.leads(is_trusted && core.status().log.role == Role::Leader);
    }
}

/// True if the state's users and roles may decide about a request that monitors the member.
pub(super) fn knows_users(member: &Member) -> bool {
    member.is_state_trusted()
        || member.readiness() == Readiness::Corrupt
        || member.service().trust.users == Some(member.state().store().auth().checked())
}

/// Returns the refusal of a call while the state is not trusted.
pub(super) fn refusal(member: &Member) -> Refusal {
    if member.readiness() == Readiness::Corrupt { Refusal::CORRUPT } else { ClientError::Damaged.into() }
}

/// True if the alarm `CORRUPT` is raised, for the cluster or for this member.
pub(crate) fn has_alarm(member: &Member) -> bool {
    member.comparison().is_corrupt || member.readiness().is_repair_blocked()
}

/// Returns the number of repairs since the start: of the state, and of all other files.
pub(crate) fn repairs(member: &Member) -> (u64, u64) {
    (member.repair_status().completed + member.state().files().healed_roots(), member.log_scrub().repairs)
}

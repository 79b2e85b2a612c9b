//! The requirements that a request declares, and the reasons for which a member rejects it.

use super::{Cost, Limit};
use synod_auth::{AuthError, Route};
use synod_replica::disk_space::Growth;
use synod_replica::{ClientError, Readiness};

/// Requirements of a request. [`Policy::read`] and [`Policy::write`] have the strict defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Name and permission of the request.
    pub route: Route,
    /// The data that it uses.
    pub needs: Needs,
    /// Times at which its permissions are checked.
    pub check: Check,
    /// Handling of users and roles that may be stale.
    pub catch_up: CatchUp,
    /// The space that it needs.
    pub growth: Growth,
    /// The work and the memory of its first step.
    pub cost: Cost,
    /// True if the audit log gets every result, and not only refused access.
    pub is_audited: bool,
    /// Subject for the audit log, without secrets. It may be empty.
    pub target: String,
}

impl Policy {
    /// Returns the policy of a request that changes nothing.
    pub fn read(route: Route) -> Policy {
        Policy {
            route,
            needs: Needs::FirstGroup,
            check: Check::Continuously,
            catch_up: CatchUp::TryBeforeDenial,
            growth: Growth::None,
            cost: Cost::default(),
            is_audited: route.access == synod_auth::Access::Admin,
            target: String::new(),
        }
    }

    /// Returns the policy of a request that adds data.
    pub fn write(route: Route) -> Policy {
        Policy { check: Check::Once, catch_up: CatchUp::Always, growth: Growth::Data, ..Policy::read(route) }
    }
}

/// The data that a request uses. Each variant includes the requirements of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Needs {
    /// It only reports about the member, so it is served in quarantine, and before the group has joined.
    Monitoring,
    /// It uses or controls the process but not the state, so it is served in quarantine.
    Process,
    /// It uses the state of any group.
    State,
    /// It uses data that only the first group has.
    FirstGroup,
}

/// Times at which the permissions of a request are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Before it begins. This is for changes, because a later denial would claim that nothing was done.
    Once,
    /// Also before it continues with other users or roles, so its permissions are as new as its data.
    Continuously,
    /// For each message, by the service, because the protocol has logins or denials inside of a stream.
    PerMessage,
}

/// Handling of a member's users and roles, which may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// The last known ones decide.
    Never,
    /// Before a denial, the member tries briefly to catch up. The request needs no quorum.
    TryBeforeDenial,
    /// Before a denial, the member must catch up.
    BeforeDenial,
    /// The member must catch up in any case. This is for changes that the log does not check again.
    Always,
}

/// A limit that refuses additional data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceLimit {
    /// Too few members have free disk space.
    DiskReserve,
    /// The state has exceeded its quota, or a client has raised the alarm.
    Quota,
    /// The state's index has exceeded its memory.
    IndexQuota,
}

impl SpaceLimit {
    /// Returns the name of the option that sets the limit.
    pub fn name(self) -> &'static str {
        let limit = match self {
            SpaceLimit::DiskReserve => Limit::DiskReserve,
            SpaceLimit::Quota => Limit::Quota,
            SpaceLimit::IndexQuota => Limit::StateIndexQuota,
        };
        limit.name()
    }
}

/// Reason why a call has no response, in any API. Each front end translates it for its protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The login is invalid, or lacks a permission.
    #[error(transparent)]
    Access(#[from] AuthError),
    /// The password has waited too long for its hash.
    #[error("too many logins are waiting: try again later")]
    TooManyLogins,
    /// The state may not have the users yet.
    #[error("this member is new or has restarted, and has not caught up yet ({0})")]
    NotStarted(Readiness),
    /// This member's state is in quarantine, or its log receives no more entries.
    #[error("this member's data is damaged, so nothing was done: use another member")]
    Damaged,
    /// The alarm `CORRUPT` is raised.
    #[error("the members' states differ, so nothing was done: see `synod status`")]
    Corrupt,
    /// This member's group cannot serve the request.
    #[error(transparent)]
    Group(#[from] super::standing::GroupRejection),
    /// The cluster is out of space.
    #[error("the cluster has reached {}, so nothing was done: delete data or free some space", .0.name())]
    NoSpace(SpaceLimit),
    /// The member could not learn the newest users and roles.
    #[error("this member cannot reach a quorum, so nothing was done: try again, or use another member")]
    Behind(ClientError),
    /// The replica has failed a request of the call.
    #[error("{}", synod_etcd::Refusal::from(*.0))]
    Replica(ClientError),
    /// A quarantine has begun during a change.
    #[error("this member has found damage in its data: the change may or may not take effect")]
    Interrupted,
    /// The client's deadline has passed.
    #[error("the deadline has passed: a change may or may not take effect")]
    Deadline,
    /// The member stops.
    #[error("this member is stopping: a change may or may not take effect")]
    Stopped,
}

impl Rejection {
    /// True if a change may still take effect. After all other rejections, nothing was done.
    pub fn is_outcome_unknown(&self) -> bool {
        use Rejection::{Deadline, Interrupted, Replica, Stopped};
        matches!(self, Replica(ClientError::Timeout) | Interrupted | Deadline | Stopped)
    }
}

impl From<ClientError> for Rejection {
    fn from(error: ClientError) -> Rejection {
        Rejection::Replica(error)
    }
}

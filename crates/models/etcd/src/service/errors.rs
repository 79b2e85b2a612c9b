//! Errors of the service, with the texts and codes of etcd. Its clients compare them.

use crate::{Code, Limit, Refusal};
use synod_protocols::log::ChangeRefusal;
use synod_replica::ClientError;
use synod_replica::map::MapError;

/// Error of a member's store.
pub type StoreError = crate::Error<MapError>;

impl Refusal {
    /// The member stops. The request may take effect. Clients retry with another member.
    pub const STOPPED: Self = Self::fixed(Code::Unavailable, "etcdserver: server stopped");
    /// The replica got no answer in time. The request may take effect.
    pub const TIMEOUT: Self = Self::fixed(Code::Unavailable, "etcdserver: request timed out");
    /// The client's own deadline has passed. The request may take effect.
    pub const DEADLINE_EXCEEDED: Self = Self::fixed(Code::DeadlineExceeded, "context deadline exceeded");
    /// The member knows no leader.
    pub const NO_LEADER: Self = Self::fixed(Code::Unavailable, "etcdserver: no leader");
    /// Too many requests are waiting.
    pub const BUSY: Self =
        Self::fixed(Code::ResourceExhausted, "etcdserver: too many requests").at(Limit::Overload);
    /// The disks are too full for the command.
    pub const NO_SPACE: Self =
        Self::fixed(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
            .at(Limit::DiskReserve);
    /// The alarm `CORRUPT` is raised.
    pub const CORRUPT: Self = Self::fixed(Code::DataLoss, "etcdserver: corrupt cluster");
    /// The key of a candidate for a lock or an election was deleted while it waited.
    pub const SESSION_EXPIRED: Self = Self::fixed(Code::Unknown, "mutex: session is expired");
    /// The client has left.
    pub const CANCELLED: Self = Self::fixed(Code::Cancelled, "context canceled");

    /// True if too many requests or logins are waiting.
    pub fn is_busy(&self) -> bool {
        self.message.starts_with(&*Self::BUSY.message)
    }

    /// True if a request was refused for lack of a permission.
    pub fn is_denial(&self) -> bool {
        [Self::PERMISSION_DENIED, Self::USER_EMPTY, Self::USER_NOT_FOUND].contains(self)
    }

    /// True if a request was refused for lack of a permission, or for a wrong token or password.
    pub fn is_about_access(&self) -> bool {
        self.is_denial() || [Self::INVALID_TOKEN, Self::AUTH_FAILED].contains(self)
    }
}

impl From<ClientError> for Refusal {
    fn from(error: ClientError) -> Refusal {
        match error {
            ClientError::NoLeader => Refusal::NO_LEADER,
            ClientError::Busy => Refusal::exhausted(
                Limit::Overload,
                "etcdserver: too many requests\nthis member is under overload, so nothing was done: try \
                 again later",
            ),
            ClientError::DiskFull => Refusal::NO_SPACE,
            // Clients retry with another member.
            ClientError::Damaged => Self::fixed(
                Code::Unavailable,
                "etcdserver: this member's data is damaged: use another member. `synod status` shows if this \
                 one repairs itself, or what to do",
            ),
            ClientError::TooLarge => Refusal::REQUEST_TOO_LARGE,
            ClientError::Timeout => Refusal::TIMEOUT,
            ClientError::Unsupported => Self::fixed(
                Code::Unimplemented,
                "the consensus protocol of this cluster does not support this request",
            ),
            ClientError::UnknownCommand => Self::fixed(
                Code::Unimplemented,
                "the cluster does not support this request, so nothing was done: check `synod status` for a \
                 pending upgrade",
            ),
            ClientError::Change(why) => why.into(),
        }
    }
}

impl From<ChangeRefusal> for Refusal {
    fn from(why: ChangeRefusal) -> Refusal {
        let (code, text) = match why {
            ChangeRefusal::InProgress | ChangeRefusal::Size => {
                return Refusal::new(Code::FailedPrecondition, why.to_string());
            }
            ChangeRefusal::NotYet | ChangeRefusal::Changed(_) => {
                return Refusal::new(Code::Unavailable, why.to_string());
            }
            ChangeRefusal::Unknown(_) => (Code::NotFound, "etcdserver: member not found"),
            ChangeRefusal::AlreadyMember(_) => {
                (Code::FailedPrecondition, "etcdserver: can only promote a learner member")
            }
            ChangeRefusal::IdUsed { .. } => (Code::FailedPrecondition, "etcdserver: member ID already exist"),
            ChangeRefusal::NotCaughtUp(_) => (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            ChangeRefusal::WouldLoseQuorum => (
                Code::FailedPrecondition,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            ChangeRefusal::CannotLead(_) => (Code::FailedPrecondition, "etcdserver: bad leader transferee"),
        };
        Refusal::new(code, format!("{text}\n{why}"))
    }
}

/// Converts the error of a check that has read the keys of leases.
pub(super) fn unreadable(error: StoreError) -> Refusal {
    match error {
        crate::Error::Refused(refusal) => refusal,
        error => {
            Refusal::new(Code::Unavailable, format!("cannot read the state ({error}): use another member"))
        }
    }
}

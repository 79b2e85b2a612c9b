//! Decoded requests: their classes, their validation, and the permissions that they need.

use super::errors::unreadable;
use super::long_read::{Framing, LongRead};
use super::{Access, Freshness, Login, Response, audit};
use crate::auth::{Auth, check_command, check_txn};
use crate::kv::Query;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::{
    AlarmRequest, AuthRoleGetRequest, AuthUserGetRequest, AuthenticateRequest, HashKvRequest,
    LeaseGrantRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, RangeRequest, TxnRequest, request_op,
};
use crate::validate::validate_read_txn;
use crate::{Command, CommandKind, Limits, Refusal, Revision, Store, validate, validate_range};
use bytes::Bytes;
use synod_auth::Scope;
use synod_replica::model::SharedMap;

/// A call that the host executes once it is permitted, because it needs files, links or secrets.
#[derive(Clone, Debug, PartialEq)]
pub enum HostCall {
    /// A call about the members.
    Members(MembersCall),
    /// Status of this member.
    Status,
    /// Lists, raises or disarms alarms.
    Alarm(AlarmRequest),
    /// Merges the files of the state.
    Defragment,
    /// Sends a backup.
    Snapshot {
        /// True if the member has no quorum, and so may lack acknowledged writes.
        is_stale: bool,
        /// The groups that a partial backup leaves out.
        without_groups: Vec<u64>,
    },
    /// Creates a token.
    Authenticate(AuthenticateRequest),
}

/// A call about the members of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum MembersCall {
    /// Lists the members.
    List {
        /// True if the list must have all changes that were acknowledged before.
        linearizable: bool,
    },
    /// Adds a member.
    Add(MemberAddRequest),
    /// Removes a member.
    Remove(MemberRemoveRequest),
    /// Promotes a learner.
    Promote(MemberPromoteRequest),
    /// Changes a member's peer address.
    Update(MemberUpdateRequest),
    /// Transfers the leadership.
    MoveLeader(MoveLeaderRequest),
}

/// A request that is one operation.
pub struct Decoded {
    /// The operation.
    pub body: Body,
    /// Present if the operation is not the client's own, but is made for a lock or an election.
    pub conversion: Option<Conversion>,
}

/// A small request that a front end has decoded and validated, so that the member's thread need not.
#[derive(Debug)]
pub struct Prepared {
    /// The operation.
    pub body: Body,
    /// The [encoding](Command::encode) of its command, if it has one.
    pub command: Option<Bytes>,
}

/// Converts the response to an operation for the client. Returns `None` for that of another operation.
pub type Conversion = fn(Response) -> Option<Result<Response, Refusal>>;

/// Content of one operation.
#[derive(Debug)]
pub enum Body {
    /// A command for the log.
    Command(Command),
    /// A grant, whose id and time to live may still have to be chosen.
    Grant(LeaseGrantRequest),
    /// A read that is executed at once.
    Query(Query, Freshness),
    /// A transaction without writes.
    ReadTxn(TxnRequest, Freshness),
    /// A read in parts.
    LongRead(LongRead),
    /// The renewal of the lease with this id.
    Renew(i64),
    /// A read of a lease's time.
    TimeToLive(LeaseTimeToLiveRequest),
    /// A read of users and roles.
    Users(UsersQuery),
    /// A change of users and roles.
    ChangeUsers(Box<Change>),
    /// A call that is not about the store.
    Host(Box<HostCall>),
    /// A request that is refused, after the permission of its method was checked.
    Malformed(Refusal),
    /// A request that is not decoded yet, or a proposed command whose memory was released.
    Absent,
}

/// A read of users and roles.
#[derive(Clone, Debug)]
pub enum UsersQuery {
    /// Tells if authentication is enabled.
    Status,
    /// Lists the users.
    Users,
    /// Lists the roles.
    Roles,
    /// Shows a user.
    User(AuthUserGetRequest),
    /// Shows a role.
    Role(AuthRoleGetRequest),
}

impl From<Body> for Decoded {
    fn from(body: Body) -> Decoded {
        Decoded { body, conversion: None }
    }
}

impl Body {
    /// Classifies a range. A store with few keys may still have millions of deleted ones, so only a single
    /// key is read at once.
    pub(super) fn range(range: RangeRequest) -> Body {
        let freshness = freshness(range.serializable);
        match range.range_end.is_empty() {
            true => Body::Query(Query::Range(range), freshness),
            false => Body::LongRead(LongRead::Range(range, Framing::OneMessage)),
        }
    }

    pub(super) fn range_stream(range: RangeRequest) -> Body {
        Body::LongRead(LongRead::Range(range, Framing::Stream))
    }

    pub(super) fn hash(HashKvRequest { revision }: HashKvRequest) -> Body {
        Body::LongRead(LongRead::Hash(Revision(revision)))
    }

    /// Decodes a command. A transaction without writes is a read, and needs no log entry.
    pub(super) fn of_command(kind: CommandKind, message: Bytes) -> Result<Body, Refusal> {
        let command = Command::decode_request(kind, message)?;
        let is_read_only = command.is_read_only();
        Ok(match command {
            Command::Txn(txn) if is_read_only => {
                let freshness = freshness(is_serializable(&txn));
                Body::ReadTxn(txn, freshness)
            }
            command => Body::Command(command),
        })
    }

    /// True if this member responds from its own state, without a quorum.
    pub fn is_local_read(&self) -> bool {
        match self {
            Body::Query(_, freshness) | Body::ReadTxn(_, freshness) => *freshness == Freshness::Local,
            Body::LongRead(LongRead::Range(range, _)) => range.serializable,
            _ => self.is_monitoring(),
        }
    }

    /// True if the operation changes no data, so that it can be refused at any time.
    pub fn is_read(&self) -> bool {
        match self {
            Body::Host(call) => matches!(**call, HostCall::Snapshot { .. }) || self.is_monitoring(),
            Body::Query(..)
            | Body::ReadTxn(..)
            | Body::LongRead(_)
            | Body::Users(_)
            | Body::Renew(_)
            | Body::TimeToLive(_) => true,
            _ => false,
        }
    }

    /// True if it reports about the member or the cluster. Only such calls are served during a repair.
    pub fn is_monitoring(&self) -> bool {
        let Body::Host(call) = self else { return false };
        matches!(**call, HostCall::Status | HostCall::Members(MembersCall::List { linearizable: false }))
            || self.lists_alarms()
    }

    /// True if it belongs in the audit log. `access` is that of its method.
    pub fn is_administrative(&self, access: Access) -> bool {
        match access {
            Access::Admin | Access::Any(Scope::Backups) => true,
            Access::AdminOrOwn => {
                matches!(self, Body::Host(_) | Body::ChangeUsers(_)) && !self.lists_alarms()
            }
            _ => false,
        }
    }

    /// True if it may delete a range of keys, which the audit log records.
    pub fn deletes_range(&self) -> bool {
        matches!(self, Body::Command(command) if !audit::deleted_ranges(command).is_empty())
    }

    /// Describes its subject for the audit log, without secrets. Empty for other operations on keys.
    pub fn audit_target(&self) -> String {
        audit::target(self)
    }

    fn lists_alarms(&self) -> bool {
        let Body::Host(call) = self else { return false };
        matches!(&**call, HostCall::Alarm(alarm) if alarm.action == AlarmAction::Get as i32)
    }

    /// True if permissions are checked again after this member has caught up: by the log, or before the
    /// response to a read. Otherwise the member catches up first.
    pub fn is_checked_later(&self) -> bool {
        match self {
            // The log accepts a compaction without a user, because members compact by themselves.
            Body::Command(Command::Compact(_)) => false,
            Body::Host(call) => match &**call {
                HostCall::Snapshot { .. } => false,
                // A transfer of the leadership must also work if the leader is too slow to catch up.
                HostCall::Members(call) => {
                    matches!(call, MembersCall::List { linearizable: false } | MembersCall::MoveLeader(_))
                }
                _ => true,
            },
            _ => true,
        }
    }

    /// Checks that the request is valid, and that its user may make it according to this member's state.
    /// Without `limits`, it was [validated](Prepared) before.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn authorize(
        &self,
        access: Access,
        login: &Login,
        store: &Store<SharedMap>,
        limits: Option<&Limits>,
    ) -> Result<(), Refusal> {
        let validate = || limits.map_or(Ok(()), |limits| self.validate(limits));
        let auth = store.auth();
        // As in etcd, only calls that would need more than a login refuse a token from before `auth disable`.
        let needs_only_login = access == Access::User || matches!(self, Body::Renew(_) | Body::TimeToLive(_));
        if access == Access::Open || needs_only_login && !auth.is_enabled() {
            return validate();
        }
        let user = login.user(auth)?;
        access.check(auth, user)?;
        if access == Access::AdminOrOwn && !self.is_own(auth, user) {
            auth.check_admin(user)?;
        }
        validate()?;
        if access == Access::Keys && auth.is_enabled() { self.check_keys(store, user) } else { Ok(()) }
    }

    /// Replaces a transaction that exceeds the limits by its refusal.
    pub(super) fn without_invalid_txn(self, limits: &Limits) -> Body {
        match &self {
            Body::Command(Command::Txn(_)) | Body::ReadTxn(_, _) => {
                self.validate(limits).map_or_else(Body::Malformed, |()| self)
            }
            _ => self,
        }
    }

    pub(super) fn validate(&self, limits: &Limits) -> Result<(), Refusal> {
        match self {
            Body::Command(command) => validate(command, limits),
            Body::Query(Query::Range(range), _) | Body::LongRead(LongRead::Range(range, _)) => {
                validate_range(range, limits)
            }
            Body::ReadTxn(txn, _) => validate_read_txn(txn, limits),
            Body::Malformed(refusal) => Err(refusal.clone()),
            _ => Ok(()),
        }
    }

    fn check_keys(&self, store: &Store<SharedMap>, user: Option<&str>) -> Result<(), Refusal> {
        let auth = store.auth();
        match self {
            Body::Command(command) => Ok(check_command(auth, user, command)?),
            Body::Query(Query::Range(range), _) | Body::LongRead(LongRead::Range(range, _)) => {
                Ok(auth.check_read(user, &range.key, &range.range_end)?)
            }
            Body::ReadTxn(txn, _) => Ok(check_txn(auth, user, txn)?),
            Body::Query(Query::Leases, _) => store.check_keys_of_all_leases(user).map_err(unreadable),
            Body::Renew(lease) => store.check_lease_keys(user, *lease).map_err(unreadable),
            // A new lease has no keys. The keys of a time to live are checked when they have been read.
            Body::Grant(_) | Body::TimeToLive(_) => Ok(()),
            _ => Ok(auth.check_admin(user)?),
        }
    }

    /// True if the request concerns only its own user or password, one of that user's roles, or the alarms.
    fn is_own(&self, auth: &Auth, user: Option<&str>) -> bool {
        match self {
            Body::Users(UsersQuery::User(asked)) => user == Some(&asked.name),
            Body::Users(UsersQuery::Role(asked)) => {
                user.and_then(|user| auth.user(user)).is_some_and(|user| user.roles.contains(&asked.role))
            }
            Body::ChangeUsers(change) => {
                matches!(&**change, Change::UserChangePassword(change) if user == Some(&change.name))
            }
            _ => self.lists_alarms(),
        }
    }
}

fn freshness(is_serializable: bool) -> Freshness {
    if is_serializable { Freshness::Local } else { Freshness::Linearizable }
}

/// True if all reads of a read-only transaction are serializable, which means that they may be stale.
fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        Some(request_op::Request::RequestTxn(nested)) => is_serializable(nested),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_with_too_many_operations_is_not_kept() {
        let kept = |operations: usize| {
            let body =
                Body::of_command(CommandKind::Txn, b"\x12\x05\x0a\x03\x0a\x01k".repeat(operations).into());
            body.expect("ranges of one key").without_invalid_txn(&Limits::default())
        };
        assert!(matches!(kept(2), Body::ReadTxn(..)));
        assert!(matches!(kept(100_000), Body::Malformed(_)));
    }
}

//! The gRPC methods of the API, each with its decoder.

use super::recipes;
use super::request::{Body, Decoded, HostCall, MembersCall, Prepared, UsersQuery};
use super::{Freshness, Route, SMALL_MESSAGE_BYTES_MAX, ServiceConfig, txn_size};
use crate::kv::Query;
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::{LeaseKeepAliveRequest, MemberListRequest, SnapshotRequest};
use crate::{Code, CommandKind, Limits, Refusal};
use bytes::Bytes;
use prost::Message;

/// Decodes and classifies the request of one method.
type Decoder = fn(Bytes) -> Result<Decoded, Refusal>;

/// Maximum number of comparisons and operations in a transaction that a front end decodes.
const PREPARED_OPS_MAX: u64 = 16;

const NO_DOWNGRADE: Refusal = Refusal::fixed(
    Code::FailedPrecondition,
    "this is Synod, whose data cannot be downgraded to a version of etcd: to return to etcd, save a snapshot \
     and restore it with etcdutl",
);

/// A supported gRPC method.
#[derive(Clone, Copy, Debug)]
pub struct Rpc {
    /// The method's entry in the table of permissions.
    pub route: Route,
    /// The method's pattern of messages.
    pub kind: RpcKind,
    decoder: Decoder,
}

/// Pattern of messages of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcKind {
    /// One call that ends within the request timeout, or a long read. Only a long read may
    /// have several responses.
    Unary,
    /// One call with several requests to the replica. It may wait for any time, and may have
    /// several responses.
    Waiting,
    /// One call for each message. The responses have the order of the requests.
    Pipelined,
    /// A [`WatchStream`](super::WatchStream).
    Watch,
    /// A health check, which the host answers: once, or after each change.
    Health {
        /// True for a response after each change.
        follows: bool,
    },
}

impl Rpc {
    /// Returns the method with this gRPC path.
    ///
    /// # Errors
    /// The method is not supported. That includes any method without an entry in the table of permissions.
    pub fn of(path: &str) -> Result<Rpc, Refusal> {
        let found = || {
            let route = super::find_route(path)?;
            let (service, method) = path.strip_prefix('/')?.split_once('/')?;
            let (kind, decoder) = match service {
                "etcdserverpb.KV" => (RpcKind::Unary, key_value(method)?),
                "etcdserverpb.Lease" => lease(method)?,
                "etcdserverpb.Watch" => (RpcKind::Watch, not_an_operation as Decoder),
                "etcdserverpb.Cluster" | "etcdserverpb.Maintenance" => (RpcKind::Unary, cluster(method)?),
                "grpc.health.v1.Health" => {
                    (RpcKind::Health { follows: method == "Watch" }, not_an_operation as Decoder)
                }
                "etcdserverpb.Auth" => (RpcKind::Unary, users(method)?),
                "v3lockpb.Lock" | "v3electionpb.Election" => (RpcKind::Waiting, recipe(method)?),
                _ => return None,
            };
            Some(Rpc { route, kind, decoder })
        };
        found().ok_or_else(|| {
            let path: String = path.chars().take(200).collect();
            Refusal::new(Code::Unimplemented, format!("{path} is not supported by this version of Synod"))
        })
    }

    /// Decodes and classifies a request. A malformed one is refused only after its login was checked.
    pub fn decode(self, message: Bytes, config: &ServiceConfig) -> Decoded {
        let decoded = self.try_decode(message, config).unwrap_or_else(|why| Body::Malformed(why).into());
        // A decoded transaction is much larger than its message, and a call may wait.
        Decoded { body: decoded.body.without_invalid_txn(&config.limits), ..decoded }
    }

    /// Decodes, validates and encodes a request about keys, on any thread. Returns `None` if it is invalid,
    /// or if it would take much memory while it waits for admission. The member then decodes it itself.
    pub fn prepare(self, message: &Bytes, limits: &Limits) -> Option<Prepared> {
        let method = self.route.name.strip_prefix("/etcdserverpb.KV/")?;
        if message.len() > SMALL_MESSAGE_BYTES_MAX {
            return None;
        }
        if method == "Txn" {
            txn_size::check(message, limits, PREPARED_OPS_MAX).ok()?;
        }
        let Decoded { body, .. } = (self.decoder)(message.clone()).ok()?;
        body.validate(limits).ok()?;
        let command = if let Body::Command(command) = &body { Some(command.encode()) } else { None };
        Some(Prepared { body, command })
    }

    /// Refuses a message that would need too much memory.
    fn try_decode(self, message: Bytes, config: &ServiceConfig) -> Result<Decoded, Refusal> {
        if message.len() > SMALL_MESSAGE_BYTES_MAX && self.route.name == "/etcdserverpb.KV/Txn" {
            txn_size::check(&message, &config.limits, config.command_limits.txn_cost_max)?;
        }
        (self.decoder)(message)
    }
}

/// Decodes a client's message.
///
/// # Errors
/// The message is malformed.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Refusal> {
    M::decode(message)
        .map_err(|error| Refusal::new(Code::InvalidArgument, format!("the request is malformed: {error}")))
}

fn key_value(method: &str) -> Option<Decoder> {
    Some(match method {
        "Range" => |message| Ok(Body::range(decode(message)?).into()),
        "RangeStream" => |message| Ok(Body::range_stream(decode(message)?).into()),
        "Put" => |message| command(CommandKind::Put, message),
        "DeleteRange" => |message| command(CommandKind::DeleteRange, message),
        "Txn" => |message| command(CommandKind::Txn, message),
        "Compact" => |message| command(CommandKind::Compact, message),
        _ => return None,
    })
}

fn lease(method: &str) -> Option<(RpcKind, Decoder)> {
    Some(match method {
        "LeaseGrant" => (RpcKind::Unary, |message| Ok(Body::Grant(decode(message)?).into())),
        "LeaseRevoke" => (RpcKind::Unary, |message| command(CommandKind::LeaseRevoke, message)),
        "LeaseLeases" => (RpcKind::Unary, |_| Ok(Body::Query(Query::Leases, Freshness::Linearizable).into())),
        "LeaseTimeToLive" => (RpcKind::Waiting, |message| Ok(Body::TimeToLive(decode(message)?).into())),
        "LeaseKeepAlive" => (RpcKind::Pipelined, |message| {
            Ok(Body::Renew(decode::<LeaseKeepAliveRequest>(message)?.id).into())
        }),
        _ => return None,
    })
}

fn cluster(method: &str) -> Option<Decoder> {
    Some(match method {
        "MemberList" => |message| {
            members(MembersCall::List { linearizable: decode::<MemberListRequest>(message)?.linearizable })
        },
        "MemberAdd" => |message| members(MembersCall::Add(decode(message)?)),
        "MemberRemove" => |message| members(MembersCall::Remove(decode(message)?)),
        "MemberPromote" => |message| members(MembersCall::Promote(decode(message)?)),
        "MemberUpdate" => |message| members(MembersCall::Update(decode(message)?)),
        "MoveLeader" => |message| members(MembersCall::MoveLeader(decode(message)?)),
        "Status" => |_| host(HostCall::Status),
        "Alarm" => |message| host(HostCall::Alarm(decode(message)?)),
        "Defragment" => |_| host(HostCall::Defragment),
        "Snapshot" => |message| {
            let SnapshotRequest { without_groups } = decode(message)?;
            host(HostCall::Snapshot { is_stale: false, without_groups })
        },
        "Downgrade" => |_| Err(NO_DOWNGRADE),
        // The messages of Hash have the first fields of those of HashKV.
        "Hash" | "HashKV" => |message| Ok(Body::hash(decode(message)?).into()),
        _ => return None,
    })
}

fn users(method: &str) -> Option<Decoder> {
    Some(match method {
        "Authenticate" => |message| host(HostCall::Authenticate(decode(message)?)),
        "AuthStatus" => |_| look_up(UsersQuery::Status),
        "UserList" => |_| look_up(UsersQuery::Users),
        "RoleList" => |_| look_up(UsersQuery::Roles),
        "UserGet" => |message| look_up(UsersQuery::User(decode(message)?)),
        "RoleGet" => |message| look_up(UsersQuery::Role(decode(message)?)),
        "AuthEnable" => |message| change(Change::Enable(decode(message)?)),
        "AuthDisable" => |message| change(Change::Disable(decode(message)?)),
        "UserAdd" => |message| change(Change::UserAdd(decode(message)?)),
        "UserDelete" => |message| change(Change::UserDelete(decode(message)?)),
        "UserChangePassword" => |message| change(Change::UserChangePassword(decode(message)?)),
        "UserGrantRole" => |message| change(Change::UserGrantRole(decode(message)?)),
        "UserRevokeRole" => |message| change(Change::UserRevokeRole(decode(message)?)),
        "RoleAdd" => |message| change(Change::RoleAdd(decode(message)?)),
        "RoleDelete" => |message| change(Change::RoleDelete(decode(message)?)),
        "RoleGrantPermission" => |message| change(Change::RoleGrantPermission(decode(message)?)),
        "RoleRevokePermission" => |message| change(Change::RoleRevokePermission(decode(message)?)),
        _ => return None,
    })
}

fn recipe(method: &str) -> Option<Decoder> {
    Some(match method {
        "Lock" | "Campaign" | "Observe" => not_an_operation,
        "Unlock" => |message| Ok(recipes::unlock(decode(message)?)),
        "Proclaim" => |message| recipes::proclaim(decode(message)?),
        "Resign" => |message| recipes::resign(decode(message)?),
        "Leader" => |message| Ok(recipes::leader(&decode(message)?)),
        _ => return None,
    })
}

fn command(kind: CommandKind, message: Bytes) -> Result<Decoded, Refusal> {
    Body::of_command(kind, message).map(Decoded::from)
}

fn host(call: HostCall) -> Result<Decoded, Refusal> {
    Ok(Body::Host(Box::new(call)).into())
}

fn members(call: MembersCall) -> Result<Decoded, Refusal> {
    host(HostCall::Members(call))
}

fn look_up(query: UsersQuery) -> Result<Decoded, Refusal> {
    Ok(Body::Users(query).into())
}

fn change(change: Change) -> Result<Decoded, Refusal> {
    Ok(Body::ChangeUsers(Box::new(change)).into())
}

fn not_an_operation(_: Bytes) -> Result<Decoded, Refusal> {
    Err(Refusal::new(Code::Internal, "this method is not a single operation"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::PERMISSIONS;

    #[test]
    fn every_call_with_a_permission_has_a_method() {
        for (path, _) in PERMISSIONS.iter().filter(|(name, _)| name.starts_with('/')) {
            assert!(Rpc::of(path).is_ok(), "{path}");
        }
    }

    #[test]
    fn unsupported_methods_are_named() {
        for path in ["/etcdserverpb.Maintenance/Upgrade", "/nonsense", "GET /health"] {
            let refusal = Rpc::of(path).expect_err("not offered");
            assert_eq!(refusal.code, Code::Unimplemented);
            assert!(refusal.message.starts_with(&format!("{path} is not supported")), "{refusal}");
        }
    }
}

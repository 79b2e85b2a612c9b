//! Subjects of calls, for the audit log. They omit passwords and the digests of tokens.

use super::request::{Body, HostCall, MembersCall};
use crate::proto::authpb::Scope;
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, TxnResponse};
use crate::{Command, Response};
use bytes::Bytes;

/// Maximum length of a key in an audit message, in bytes. Longer keys are truncated.
const KEY_BYTES_MAX: usize = 100;
/// Maximum number of a transaction's ranges in an audit message. Further ones are omitted.
const RANGES_MAX: usize = 4;

pub(super) fn target(body: &Body) -> String {
    match body {
        Body::Command(Command::Compact(compaction)) => format!("revision {}", compaction.revision),
        Body::Command(command) => {
            let ranges = deleted_ranges(command).into_iter().take(RANGES_MAX);
            Vec::from_iter(ranges.map(|range| keys(&range.key, &range.range_end))).join(", ")
        }
        Body::ChangeUsers(change) => of_users(change),
        Body::Host(call) => match &**call {
            HostCall::Members(call) => of_members(call),
            HostCall::Authenticate(login) => format!("user {}", login.name),
            HostCall::Alarm(request) => {
                let action = request.action().as_str_name();
                let alarm = request.alarm().as_str_name();
                format!("{action} {alarm} of member {}", request.member_id)
            }
            HostCall::Status | HostCall::Defragment | HostCall::Snapshot { .. } => String::new(),
        },
        _ => String::new(),
    }
}

/// Returns the ranges that a command may delete, without single keys.
pub(super) fn deleted_ranges(command: &Command) -> Vec<&DeleteRangeRequest> {
    match command {
        Command::DeleteRange(range) if !range.range_end.is_empty() => vec![range],
        Command::Txn(txn) => deleted_in(txn),
        _ => Vec::new(),
    }
}

fn deleted_in(txn: &TxnRequest) -> Vec<&DeleteRangeRequest> {
    let ranges = txn.success.iter().chain(&txn.failure).flat_map(|op| match &op.request {
        Some(Request::RequestDeleteRange(range)) if !range.range_end.is_empty() => vec![range],
        Some(Request::RequestTxn(nested)) => deleted_in(nested),
        _ => Vec::new(),
    });
    ranges.collect()
}

impl Response {
    /// Returns the number of deleted keys, for a deletion or a transaction.
    pub fn deleted_keys(&self) -> Option<u64> {
        match self {
            Response::DeleteRange(deletion) => Some(deletion.deleted.unsigned_abs()),
            Response::Txn(txn) => Some(deleted_by(txn)),
            _ => None,
        }
    }
}

fn deleted_by(txn: &TxnResponse) -> u64 {
    let counts = txn.responses.iter().map(|op| match &op.response {
        Some(OpResponse::ResponseDeleteRange(deletion)) => deletion.deleted.unsigned_abs(),
        Some(OpResponse::ResponseTxn(nested)) => deleted_by(nested),
        _ => 0,
    });
    counts.sum()
}

fn of_members(call: &MembersCall) -> String {
    match call {
        MembersCall::List { .. } => String::new(),
        MembersCall::Add(add) => format!("{} at {}", add.name, add.peer_urls.join(", ")),
        MembersCall::Remove(remove) if remove.force => format!("member {}, forced", remove.id),
        MembersCall::Remove(remove) => format!("member {}", remove.id),
        MembersCall::Promote(promote) => format!("member {}", promote.id),
        MembersCall::Update(update) => format!("member {} at {}", update.id, update.peer_urls.join(", ")),
        MembersCall::MoveLeader(transfer) => format!("member {}", transfer.target_id),
    }
}

fn of_users(change: &Change) -> String {
    match change {
        Change::Enable(_) | Change::Disable(_) => "permissions".to_owned(),
        Change::UserAdd(add) => with_password(&add.name, &add.sasl_secret),
        Change::UserDelete(delete) => format!("user {}", delete.name),
        Change::UserChangePassword(change) if change.keep_old_seconds > 0 => {
            let user = with_password(&change.name, &change.sasl_secret);
            format!("{user}, keeping the old password for {} s", change.keep_old_seconds)
        }
        Change::UserChangePassword(change) => with_password(&change.name, &change.sasl_secret),
        Change::UserGrantRole(grant) => format!("role {} to user {}", grant.role, grant.user),
        Change::UserRevokeRole(revoke) => format!("role {} from user {}", revoke.role, revoke.name),
        Change::RoleAdd(add) => format!("role {}", add.name),
        Change::RoleDelete(delete) => format!("role {}", delete.role),
        Change::RoleGrantPermission(grant) => {
            let granted = grant.perm.clone().unwrap_or_default();
            let subject = subject(granted.scope(), &granted.name, keys(&granted.key, &granted.range_end));
            format!("{} of {subject} for role {}", granted.perm_type().as_str_name(), grant.name)
        }
        Change::RoleRevokePermission(revoked) => {
            let subject = subject(revoked.scope(), &revoked.name, keys(&revoked.key, &revoked.range_end));
            format!("{subject} from role {}", revoked.role)
        }
    }
}

fn with_password(user: &str, sasl_secret: &[u8]) -> String {
    format!("user {user}{}", if sasl_secret.is_empty() { "" } else { ", with SASL" })
}

/// Describes the subject of a permission.
fn subject(scope: Scope, name: &str, keys: String) -> String {
    match scope {
        Scope::Store => keys,
        _ => format!("{} {name} {keys}", scope.word()).trim_end().to_owned(),
    }
}

/// Describes a range of keys as in a request of the etcd API.
fn keys(first: &Bytes, end: &Bytes) -> String {
    let shown = |key: &Bytes| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string();
    if end.is_empty() { shown(first) } else { format!("{} to {}", shown(first), shown(end)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::authpb::Permission;
    use crate::proto::authpb::permission::Type;
    use crate::proto::etcdserverpb::{
        AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
        AuthUserChangePasswordRequest, MemberAddRequest,
    };

    #[test]
    fn changes_of_the_members_are_described_without_tokens() {
        let request = MemberAddRequest {
            name: "n4".into(),
            peer_urls: vec!["http://a:1".into()],
            token_digest: vec![7; 32].into(),
            ..Default::default()
        };
        assert_eq!(of_members(&MembersCall::Add(request)), "n4 at http://a:1");
    }

    #[test]
    fn changes_of_users_and_roles_are_described_without_passwords() {
        let name = || "ann".to_owned();
        let password = || "hunter2".to_owned();
        let add = AuthUserAddRequest { name: name(), password: password(), ..Default::default() };
        assert_eq!(of_users(&Change::UserAdd(add)), "user ann");
        let change =
            AuthUserChangePasswordRequest { name: name(), password: password(), ..Default::default() };
        assert_eq!(of_users(&Change::UserChangePassword(change)), "user ann");
        let mut permission = Permission { key: "a\n".into(), range_end: "b".into(), ..Default::default() };
        permission.set_perm_type(Type::Readwrite);
        let granted = |permission: Permission| {
            let grant = AuthRoleGrantPermissionRequest { name: "ops".into(), perm: Some(permission) };
            of_users(&Change::RoleGrantPermission(grant))
        };
        assert_eq!(granted(permission.clone()), "READWRITE of a\\n to b for role ops");
        let scoped = Permission { scope: Scope::Keyspace.into(), name: "bank".into(), ..permission };
        assert_eq!(granted(scoped), "READWRITE of keyspace bank a\\n to b for role ops");
        let long = AuthRoleRevokePermissionRequest {
            role: "ops".into(),
            key: vec![b'k'; 1_000].into(),
            ..Default::default()
        };
        let target = of_users(&Change::RoleRevokePermission(long));
        assert!(target.len() < 200 && target.ends_with("from role ops"), "{target}");
    }
}

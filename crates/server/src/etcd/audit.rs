//! Audit messages: administrative requests and refused ones, each with its client and its result.

use super::auth::{ChangeCall, Credentials, is_access_refusal};
use super::calls::ResponseKind;
use super::{Client, Member};
use crate::audit::{AUDIT_PERIOD, Audit, AuditKind};
use bytes::Bytes;
use prost::Message;
use std::rc::Rc;
use synod_etcd::Refusal;
use synod_etcd::proto::authpb::Scope;
use synod_etcd::proto::etcdserverpb::{
    AlarmRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    CompactionRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest,
};
use synod_protocols::commit::one_line;
use tokio::time::sleep;

/// Maximum length of a key in an audit message, in bytes.
const KEY_BYTES_MAX: usize = 100;

/// A request in progress. It is reported if it is administrative, or if access is refused. An administrative
/// request that is dropped before its end is reported too, because it may take effect.
pub(crate) struct Audited {
    credentials: Credentials,
    route: &'static str,
    target: String,
    /// True for an administrative request that is not reported yet.
    is_due: bool,
}

impl Audited {
    /// Begins to follow a request. `route` is its name in the table of permissions.
    pub(crate) fn begin(client: &Client, route: &'static str, is_admin: bool, target: String) -> Audited {
        Audited { credentials: client.credentials.clone(), route, target, is_due: is_admin }
    }

    /// Ends a request that was permitted, with the error that the client received, if any.
    pub(crate) fn end(mut self, error: Option<&str>) {
        if self.is_due {
            self.report(error.map_or(AuditKind::Done, |_| AuditKind::Failed), error);
        }
    }

    /// Ends a request whose access was refused.
    pub(crate) fn refuse(mut self, error: &str) {
        let attempt = self.credentials.attempted_name().map(|name| format!("{error} (login as {name})"));
        self.report(AuditKind::Refused, Some(attempt.as_deref().unwrap_or(error)));
    }

    /// Ends a request that was redirected. The member that executes it reports it.
    pub(crate) fn redirect(mut self) {
        self.is_due = false;
    }

    /// Ends a gRPC call.
    pub(super) fn end_call(self, refusal: Option<&Refusal>) {
        match refusal {
            Some(refusal) if is_access_refusal(refusal) => self.refuse(&refusal.message),
            _ => self.end(refusal.map(|refusal| &*refusal.message)),
        }
    }

    fn report(&mut self, kind: AuditKind, error: Option<&str>) {
        self.is_due = false;
        let audit = Audit {
            client: self.credentials.address().map_or_else(|| "unknown".to_owned(), |at| at.to_string()),
            user: self.credentials.name().map(|user| one_line(&user)),
            // A gRPC call is named without its service.
            action: self
                .route
                .strip_prefix('/')
                .and_then(|path| path.rsplit('/').next())
                .unwrap_or(self.route),
            target: one_line(&self.target),
            error: error.map(one_line),
        };
        audit.report(kind);
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        if self.is_due {
            self.report(
                AuditKind::Failed,
                Some("the request ended without a response: its outcome is unknown"),
            );
        }
    }
}

/// Reports the refusal of a streamed call, if it is about access.
pub(super) fn refused(client: &Client, route: &'static str, refusal: &Refusal) {
    Audited::begin(client, route, false, String::new()).end_call(Some(refusal));
}

/// Renews the budget of audit messages after each period, and reports how many were omitted.
pub(crate) async fn renew_budget(member: Rc<Member>) {
    while !member.is_stopping() {
        sleep(AUDIT_PERIOD).await;
        Audit::renew_budget();
    }
}

pub(super) fn of_login(message: &Bytes) -> String {
    format!("user {}", read::<AuthenticateRequest>(message).name)
}

pub(super) fn of_compaction(message: &Bytes) -> String {
    format!("revision {}", read::<CompactionRequest>(message).revision)
}

pub(super) fn of_alarm(message: &Bytes) -> String {
    let request: AlarmRequest = read(message);
    format!(
        "{} {} of {}",
        request.action().as_str_name(),
        request.alarm().as_str_name(),
        id(request.member_id)
    )
}

/// Describes a call that changes the members. Omits the digests of tokens.
pub(super) fn of_members(asked: ResponseKind, message: &Bytes) -> String {
    match asked {
        ResponseKind::Data | ResponseKind::MemberList => String::new(),
        ResponseKind::MemberAdd => {
            let MemberAddRequest { name, peer_urls, .. } = read(message);
            format!("{name} at {}", peer_urls.join(", "))
        }
        ResponseKind::MemberRemove => {
            let request: MemberRemoveRequest = read(message);
            id(request.id) + if request.force { ", forced" } else { "" }
        }
        ResponseKind::MemberPromote => id(read::<MemberPromoteRequest>(message).id),
        ResponseKind::MemberUpdate => {
            let MemberUpdateRequest { id, peer_urls, .. } = read(message);
            format!("member {id} at {}", peer_urls.join(", "))
        }
        ResponseKind::MoveLeader => id(read::<MoveLeaderRequest>(message).target_id),
    }
}

/// Describes a call that changes users or roles. Omits passwords.
pub(super) fn of_users(call: ChangeCall, message: &Bytes) -> String {
    let user = |name: String| format!("user {name}");
    let role = |name: String| format!("role {name}");
    match call {
        ChangeCall::Enable | ChangeCall::Disable => "permissions".to_owned(),
        ChangeCall::UserAdd => user(read::<AuthUserAddRequest>(message).name),
        ChangeCall::UserDelete => user(read::<AuthUserDeleteRequest>(message).name),
        ChangeCall::UserChangePassword => user(read::<AuthUserChangePasswordRequest>(message).name),
        ChangeCall::UserGrantRole => {
            let AuthUserGrantRoleRequest { user, role } = read(message);
            format!("role {role} to user {user}")
        }
        ChangeCall::UserRevokeRole => {
            let AuthUserRevokeRoleRequest { name, role } = read(message);
            format!("role {role} from user {name}")
        }
        ChangeCall::RoleAdd => role(read::<AuthRoleAddRequest>(message).name),
        ChangeCall::RoleDelete => role(read::<AuthRoleDeleteRequest>(message).role),
        ChangeCall::RoleGrantPermission => {
            let AuthRoleGrantPermissionRequest { name, perm } = read(message);
            let granted = perm.unwrap_or_default();
            let subject = subject(granted.scope(), &granted.name, keys(&granted.key, &granted.range_end));
            format!("{} of {subject} for role {name}", granted.perm_type().as_str_name())
        }
        ChangeCall::RoleRevokePermission => {
            let revoked: AuthRoleRevokePermissionRequest = read(message);
            let subject = subject(revoked.scope(), &revoked.name, keys(&revoked.key, &revoked.range_end));
            format!("{subject} from role {}", revoked.role)
        }
    }
}

/// Describes the subject of a permission.
fn subject(scope: Scope, name: &str, keys: String) -> String {
    match scope {
        Scope::Store => keys,
        _ => format!("{} {name} {keys}", scope.word()).trim_end().to_owned(),
    }
}

/// Describes a range of keys as in a request of the etcd API. Truncates long keys.
fn keys(first: &Bytes, end: &Bytes) -> String {
    let shown = |key: &Bytes| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string();
    if end.is_empty() { shown(first) } else { format!("{} to {}", shown(first), shown(end)) }
}

fn id(id: u64) -> String {
    format!("member {id}")
}

/// Decodes a request. A malformed one is refused later, and has no target.
fn read<M: Message + Default>(message: &Bytes) -> M {
    M::decode(message.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_etcd::proto::authpb::Permission;
    use synod_etcd::proto::authpb::permission::Type;

    #[test]
    fn changes_of_the_members_are_described_without_tokens() {
        let request = MemberAddRequest {
            name: "n4".into(),
            peer_urls: vec!["http://a:1".into()],
            token_digest: vec![7; 32].into(),
            ..Default::default()
        };
        assert_eq!(of_members(ResponseKind::MemberAdd, &request.encode_to_vec().into()), "n4 at http://a:1");
        assert_eq!(of_members(ResponseKind::MemberRemove, &Bytes::from_static(b"\x08\x03")), "member 3");
        assert_eq!(of_members(ResponseKind::MoveLeader, &Bytes::from_static(b"\xFF")), "member 0");
    }

    #[test]
    fn changes_of_users_and_roles_are_described_without_passwords() {
        let add = AuthUserAddRequest { name: "ann".into(), password: "hunter2".into(), ..Default::default() };
        assert_eq!(of_users(ChangeCall::UserAdd, &add.encode_to_vec().into()), "user ann");
        let change = AuthUserChangePasswordRequest {
            name: "ann".into(),
            password: "hunter2".into(),
            ..Default::default()
        };
        assert_eq!(of_users(ChangeCall::UserChangePassword, &change.encode_to_vec().into()), "user ann");
        let mut permission = Permission { key: "a\n".into(), range_end: "b".into(), ..Default::default() };
        permission.set_perm_type(Type::Readwrite);
        let granted = |permission: Permission| {
            let grant = AuthRoleGrantPermissionRequest { name: "ops".into(), perm: Some(permission) };
            of_users(ChangeCall::RoleGrantPermission, &grant.encode_to_vec().into())
        };
        assert_eq!(granted(permission.clone()), "READWRITE of a\\n to b for role ops");
        let scoped = Permission { scope: Scope::Keyspace.into(), name: "bank".into(), ..permission };
        assert_eq!(granted(scoped), "READWRITE of keyspace bank a\\n to b for role ops");
        let long = AuthRoleRevokePermissionRequest {
            role: "ops".into(),
            key: vec![b'k'; 1_000].into(),
            ..Default::default()
        };
        let target = of_users(ChangeCall::RoleRevokePermission, &long.encode_to_vec().into());
        assert!(target.len() < 200 && target.ends_with("from role ops"), "{target}");
    }
}

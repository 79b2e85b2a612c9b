//! Audit messages: each request to change members, users or roles, with its client and its result.

use super::Member;
use super::auth::{self, ChangeCall, Credentials};
use super::calls::ResponseKind;
use crate::base::Audit;
use crate::transport::grpc::Responder;
use bytes::Bytes;
use prost::Message;
use std::net::SocketAddr;
use std::rc::Rc;
use synod_protocols::commit::one_line;
use synod_store::proto::authpb::Permission;
use synod_store::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, MemberAddRequest,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest,
};

/// Maximum length of a key in an audit message, in bytes.
const KEY_BYTES_MAX: usize = 100;

/// Name and target of an administrative call.
pub(super) type Described = (&'static str, String);

/// Reports the result of an administrative call when its response is sent.
pub(super) fn report(
    member: &Rc<Member>,
    client: Option<SocketAddr>,
    credentials: &Credentials,
    (action, target): Described,
    responder: Responder,
) -> Responder {
    let client = client.map_or_else(|| "unknown".to_owned(), |client| client.to_string());
    // A call with an invalid token is refused, and has no user.
    let user = auth::user(member, credentials).ok().flatten().map(|user| one_line(&user));
    // The member holds the responder until the call has ended.
    let member = Rc::downgrade(member);
    responder.on_end(move |refusal| {
        let error = refusal.map(|refusal| one_line(&refusal.message));
        if let Some(member) = member.upgrade() {
            member.audit(&Audit { client, user, action, target, error });
        }
    })
}

/// Describes a call that changes the members. Omits the digests of tokens.
pub(super) fn of_members(asked: ResponseKind, message: &Bytes) -> Option<Described> {
    let (action, target) = match asked {
        ResponseKind::Data | ResponseKind::MemberList => return None,
        ResponseKind::MemberAdd => {
            let MemberAddRequest { name, peer_urls, .. } = read(message);
            ("MemberAdd", format!("{name} at {}", peer_urls.join(", ")))
        }
        ResponseKind::MemberRemove => {
            let request: MemberRemoveRequest = read(message);
            ("MemberRemove", id(request.id) + if request.force { ", forced" } else { "" })
        }
        ResponseKind::MemberPromote => ("MemberPromote", id(read::<MemberPromoteRequest>(message).id)),
        ResponseKind::MemberUpdate => {
            let MemberUpdateRequest { id, peer_urls, .. } = read(message);
            ("MemberUpdate", format!("member {id} at {}", peer_urls.join(", ")))
        }
        ResponseKind::MoveLeader => ("MoveLeader", id(read::<MoveLeaderRequest>(message).target_id)),
    };
    Some((action, one_line(&target)))
}

/// Describes a call that changes users or roles. Omits passwords.
pub(super) fn of_users(call: ChangeCall, message: &Bytes) -> Described {
    let user = |name: String| format!("user {name}");
    let role = |name: String| format!("role {name}");
    let (action, target) = match call {
        ChangeCall::Enable => ("AuthEnable", "permissions".to_owned()),
        ChangeCall::Disable => ("AuthDisable", "permissions".to_owned()),
        ChangeCall::UserAdd => ("UserAdd", user(read::<AuthUserAddRequest>(message).name)),
        ChangeCall::UserDelete => ("UserDelete", user(read::<AuthUserDeleteRequest>(message).name)),
        ChangeCall::UserChangePassword => {
            ("UserChangePassword", user(read::<AuthUserChangePasswordRequest>(message).name))
        }
        ChangeCall::UserGrantRole => {
            let AuthUserGrantRoleRequest { user, role } = read(message);
            ("UserGrantRole", format!("role {role} to user {user}"))
        }
        ChangeCall::UserRevokeRole => {
            let AuthUserRevokeRoleRequest { name, role } = read(message);
            ("UserRevokeRole", format!("role {role} from user {name}"))
        }
        ChangeCall::RoleAdd => ("RoleAdd", role(read::<AuthRoleAddRequest>(message).name)),
        ChangeCall::RoleDelete => ("RoleDelete", role(read::<AuthRoleDeleteRequest>(message).role)),
        ChangeCall::RoleGrantPermission => {
            let AuthRoleGrantPermissionRequest { name, perm } = read(message);
            let permission = perm.unwrap_or_default();
            let access = permission.perm_type().as_str_name();
            let Permission { key, range_end, .. } = &permission;
            ("RoleGrantPermission", format!("{access} of {} for role {name}", keys(key, range_end)))
        }
        ChangeCall::RoleRevokePermission => {
            let AuthRoleRevokePermissionRequest { role, key, range_end } = read(message);
            ("RoleRevokePermission", format!("{} from role {role}", keys(&key, &range_end)))
        }
    };
    (action, one_line(&target))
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
    use synod_store::proto::authpb::permission::Type;

    #[test]
    fn changes_of_the_members_are_described_and_reads_are_not() {
        let request = MemberAddRequest {
            name: "n4\nforged line".into(),
            peer_urls: vec!["http://a:1".into()],
            token_digest: vec![7; 32].into(),
            ..Default::default()
        };
        let described_add = of_members(ResponseKind::MemberAdd, &request.encode_to_vec().into());
        assert_eq!(described_add, Some(("MemberAdd", "n4 forged line at http://a:1".to_owned())));
        let remove = MemberRemoveRequest { id: 3, force: false }.encode_to_vec();
        assert_eq!(
            of_members(ResponseKind::MemberRemove, &remove.into()),
            Some(("MemberRemove", "member 3".to_owned()))
        );
        assert_eq!(of_members(ResponseKind::MemberList, &Bytes::new()), None);
        assert!(of_members(ResponseKind::MemberUpdate, &Bytes::from_static(b"\xFF")).is_some());
    }

    #[test]
    fn changes_of_users_and_roles_are_described_without_passwords() {
        let add = AuthUserAddRequest { name: "ann".into(), password: "hunter2".into(), ..Default::default() };
        let described = of_users(ChangeCall::UserAdd, &add.encode_to_vec().into());
        assert_eq!(described, ("UserAdd", "user ann".to_owned()));
        let change = AuthUserChangePasswordRequest {
            name: "ann".into(),
            password: "hunter2".into(),
            ..Default::default()
        };
        let described = of_users(ChangeCall::UserChangePassword, &change.encode_to_vec().into());
        assert_eq!(described, ("UserChangePassword", "user ann".to_owned()));
        let mut permission = Permission { key: "a\n".into(), range_end: "b".into(), ..Default::default() };
        permission.set_perm_type(Type::Readwrite);
        let grant = AuthRoleGrantPermissionRequest { name: "ops".into(), perm: Some(permission) };
        let described = of_users(ChangeCall::RoleGrantPermission, &grant.encode_to_vec().into());
        assert_eq!(described, ("RoleGrantPermission", "READWRITE of a\\n to b for role ops".to_owned()));
        let long = AuthRoleRevokePermissionRequest {
            role: "ops".into(),
            key: vec![b'k'; 1_000].into(),
            range_end: Bytes::new(),
        };
        let (_, target) = of_users(ChangeCall::RoleRevokePermission, &long.encode_to_vec().into());
        assert!(target.len() < 200 && target.ends_with("from role ops"), "{target}");
    }
}

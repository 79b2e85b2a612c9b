//! Users, and an administrator who changes their permissions at random.
//!
//! Each user has a role of its own, with or without a permission for one range of keys. The model here knows
//! only what the administrator has sent and received. The promises:
//!
//! - No request succeeds that was forbidden from its beginning to its end.
//! - No request is denied that was permitted for all of that time.
//! - No watcher receives a change from after a revocation, whenever it was created.
//! - A member that has applied a revocation cancels the user's watcher, even if its keys do not change.

use super::Etcd;
use super::ledger::revision_of;
use super::revisions_of;
use super::{Caller, Output, ensure, root, situations};
use crate::cluster::Cluster;
use crate::script::Script;
use bytes::Bytes;
use synod_etcd::Refusal;
use synod_etcd::auth::ROOT;
use synod_etcd::proto::authpb::Permission;
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserAddRequest, AuthUserGrantRoleRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use synod_protocols::Rng;

/// The range of keys that the permissions are about.
const FIRST: Bytes = Bytes::from_static(b"secret/");
const END: Bytes = Bytes::from_static(b"secret0");
/// Number of calls that create a user: its name, its role, and the grant of that role.
const CALLS_PER_USER: usize = 3;

#[derive(Debug)]
pub(super) struct Users {
    users: Vec<User>,
    /// Number of calls that have succeeded of those that create the users and `root`, and enable permissions.
    prepared: usize,
    /// The user whose permission is being changed, and true for a grant.
    changing: Option<(usize, bool)>,
    /// Number of values that were written.
    values: u64,
}

#[derive(Clone, Copy, Debug)]
struct User {
    access: Access,
    /// Virtual time at which the last request began.
    began: u64,
    is_watching: bool,
    /// True from the creation of its watcher until the cancellation.
    has_watcher: bool,
}

/// The administrator's knowledge about a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// A change is in progress or has an unknown outcome. A later change that succeeds ends that: the log
    /// refuses changes that were permitted before it.
    Unknown,
    /// Permitted since a virtual time.
    Permitted(u64),
    /// Forbidden since a virtual time. Later revisions than this one were written after the revocation.
    Forbidden(u64, i64),
}

impl Users {
    pub(super) fn new(script: &Script) -> Users {
        let user = User { access: Access::Unknown, began: 0, is_watching: false, has_watcher: false };
        Users { users: vec![user; script.users.into()], prepared: 0, changing: None, values: 0 }
    }

    fn is_prepared(&self) -> bool {
        self.prepared > CALLS_PER_USER * (self.users.len() + 1)
    }

    fn new_put(&mut self) -> PutRequest {
        self.values += 1;
        let key = format!("secret/{}", self.values % 5);
        let value = format!("secret{}", self.values);
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }
}

/// Returns the name of a user, and of its role.
fn name_of(user: usize) -> String {
    format!("user{user}")
}

impl Etcd {
    pub(super) fn act_as_admin(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let Some(index) = cluster.any_member(0, rng) else { return };
        let at = (index, Caller::Admin);
        if self.is_busy(Caller::Admin) {
            return;
        }
        let users = &mut self.users;
        if !users.is_prepared() {
            return self.prepare_users(cluster, at);
        }
        if rng.chance(1, 2) {
            let put = users.new_put();
            return self.call(cluster, at, "/etcdserverpb.KV/Put", &put, root());
        }
        let user = rng.below(users.users.len() as u64) as usize;
        // A revocation is refused if there is no permission, and then proves nothing.
        let grants = !matches!(users.users[user].access, Access::Permitted(_));
        (users.users[user].access, users.changing) = (Access::Unknown, Some((user, grants)));
        if grants {
            let permission = Permission { key: FIRST, range_end: END, ..Permission::default() };
            let perm = Some(Permission { perm_type: Type::Readwrite.into(), ..permission });
            let grant = AuthRoleGrantPermissionRequest { name: name_of(user), perm };
            self.call(cluster, at, "/etcdserverpb.Auth/RoleGrantPermission", &grant, root());
        } else {
            let role = name_of(user);
            let key = FIRST;
            let range_end = END;
            let revoke = AuthRoleRevokePermissionRequest { role, key, range_end, ..Default::default() };
            self.call(cluster, at, "/etcdserverpb.Auth/RoleRevokePermission", &revoke, root());
        }
    }

    /// Makes the next of the calls that create all users, and enable permissions.
    fn prepare_users(&mut self, cluster: &mut Cluster<'_>, at: (u8, Caller)) {
        let Users { users, prepared, .. } = &self.users;
        let user = prepared / CALLS_PER_USER;
        let step = prepared % CALLS_PER_USER;
        let name = if user < users.len() { name_of(user) } else { ROOT.to_owned() };
        match step {
            _ if user > users.len() => {
                self.call(cluster, at, "/etcdserverpb.Auth/AuthEnable", &AuthEnableRequest {}, root())
            }
            0 => {
                let add = AuthUserAddRequest { name, password: "password".into(), ..Default::default() };
                self.call(cluster, at, "/etcdserverpb.Auth/UserAdd", &add, root());
            }
            1 => self.call(cluster, at, "/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name }, root()),
            _ => {
                let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name };
                self.call(cluster, at, "/etcdserverpb.Auth/UserGrantRole", &grant, root());
            }
        }
    }

    pub(super) fn on_admin_output(&mut self, cluster: &mut Cluster<'_>, output: Output) {
        let now = cluster.run.now;
        let revision = self.ledger().revision();
        let users = &mut self.users;
        let (changing, Output::Done(result)) = (users.changing.take(), output) else { return };
        match (changing, result) {
            (Some((user, true)), Ok(_)) => users.users[user].access = Access::Permitted(now),
            (Some((user, false)), Ok(_)) => users.users[user].access = Access::Forbidden(now, revision),
            (None, result) if !users.is_prepared() => {
                // An earlier attempt may have succeeded.
                let exists = |refusal| [Refusal::USER_EXISTS, Refusal::ROLE_EXISTS].contains(&refusal);
                users.prepared += usize::from(result.err().is_none_or(exists));
                if users.is_prepared() {
                    users.users.iter_mut().for_each(|user| user.access = Access::Forbidden(now, revision));
                }
            }
            _ => {}
        }
    }

    pub(super) fn act_as_user(&mut self, cluster: &mut Cluster<'_>, client: u16, rng: &mut Rng) {
        let caller = Caller::User(client);
        let login = crate::cluster::caller(&name_of(client.into()));
        self.check_idle_watcher(cluster, client);
        let is_busy = self.is_busy(caller);
        let user = &mut self.users.users[usize::from(client)];
        if is_busy {
            if user.is_watching && rng.chance(1, 4) {
                self.leave(cluster, caller, 0);
            }
            return;
        }
        let choice = rng.below(7);
        (user.began, user.is_watching) = (cluster.run.now, choice == 0);
        user.has_watcher = false;
        let Some(at) = cluster.any_member(0, rng).map(|index| (index, caller)) else { return };
        let put = self.users.new_put();
        let get = RangeRequest { key: put.key.clone(), ..RangeRequest::default() };
        let txn = |request| TxnRequest {
            success: vec![RequestOp { request: Some(request) }],
            ..Default::default()
        };
        match choice {
            0 => {
                self.open_watch(cluster, at, login);
                let create =
                    WatchCreateRequest { key: FIRST, range_end: END, ..WatchCreateRequest::default() };
                self.send_watch(
                    cluster,
                    caller,
                    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) },
                );
            }
            1 => self.call(cluster, at, "/etcdserverpb.KV/Put", &put, login),
            2 => self.call(cluster, at, "/etcdserverpb.KV/Range", &get, login),
            3 => self.call(
                cluster,
                at,
                "/etcdserverpb.KV/Range",
                &RangeRequest { key: FIRST, range_end: END, ..get },
                login,
            ),
            4 => self.call(
                cluster,
                at,
                "/etcdserverpb.KV/Txn",
                &txn(request_op::Request::RequestRange(get)),
                login,
            ),
            5 => self.call(
                cluster,
                at,
                "/etcdserverpb.KV/Txn",
                &txn(request_op::Request::RequestPut(put)),
                login,
            ),
            _ => {
                let delete = DeleteRangeRequest { key: put.key, ..DeleteRangeRequest::default() };
                self.call(cluster, at, "/etcdserverpb.KV/DeleteRange", &delete, login);
            }
        }
    }

    fn check_idle_watcher(&mut self, cluster: &mut Cluster<'_>, client: u16) {
        if let User { access: Access::Forbidden(_, revision), has_watcher: true, .. } =
            self.users.users[usize::from(client)]
            && let Some(index) = self.idle_at(cluster, Caller::User(client))
        {
            let checked = ensure(revisions_of(cluster, index).0 <= revision, || {
                format!("n{} keeps a watcher of {} after its revocation", index + 1, name_of(client.into()))
            });
            cluster.require("permissions", checked);
        }
    }

    pub(super) fn on_user_output(&mut self, cluster: &mut Cluster<'_>, client: u16, output: Output) {
        let User { access, began, .. } = self.users.users[usize::from(client)];
        let (is_denied, has_succeeded) = match (&output, access) {
            (Output::Done(result), _) => (*result == Err(Refusal::PERMISSION_DENIED), result.is_ok()),
            (Output::Watched(response), access) => {
                self.users.users[usize::from(client)].has_watcher = !response.canceled;
                let is_denied = response.cancel_reason.contains(&*Refusal::PERMISSION_DENIED.message);
                if is_denied && !response.created {
                    // The member's own users and roles have decided, which may be stale.
                    return cluster.run.reach(situations::WATCH_REVOKED);
                }
                let last = response.events.last().map_or(0, revision_of);
                (is_denied, matches!(access, Access::Forbidden(_, revision) if last > revision))
            }
            (Output::Sent(_) | Output::Lost, _) => return,
        };
        let name = name_of(client.into());
        let checked = match access {
            _ if has_succeeded && matches!(output, Output::Watched(_)) => {
                Err(format!("a watcher of {name} received a change from after its revocation"))
            }
            Access::Forbidden(since, _) if since < began => {
                if is_denied {
                    cluster.run.reach(situations::REQUEST_DENIED);
                }
                ensure(!has_succeeded, || {
                    format!("a request of {name} succeeded after its permission was revoked")
                })
            }
            Access::Permitted(since) if since < began => ensure(!is_denied, || {
                format!("a request of {name} was denied after its permission was granted")
            }),
            _ => Ok(()),
        };
        cluster.require("permissions", checked);
    }
}

//! Changes to users and roles. The checks and their order are those of etcd.

use bytes::Bytes;
use prost::Message;

use super::memory::{NAME_BYTES_MAX, check_name_size};
use super::{Auth, ROLES, ROOT, USERS, has_role, stored_key};
use crate::layout::AUTH;
use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{Permission, Role, Settings, User};
use crate::proto::etcdserverpb::auth_change::Change;
use crate::refusal::{Code, Refusal};

/// Pairs to write to the map. `None` removes a pair.
pub(crate) type Writes = Vec<(Bytes, Option<Bytes>)>;

impl Auth {
    /// Applies a change, and returns what to store.
    pub(crate) fn change(&mut self, change: Change) -> Result<Writes, Refusal> {
        let mut writes = Writes::new();
        let has_changed = match change {
            Change::Enable(_) => {
                if !self.is_enabled() {
                    let root = self.users.get(ROOT).ok_or(Refusal::ROOT_USER_MISSING)?;
                    if !has_role(root, ROOT) {
                        return Err(Refusal::ROOT_ROLE_MISSING);
                    }
                    (self.settings.enabled, self.settings.since) = (true, self.revision());
                    writes.push(self.stored_settings());
                }
                // As in etcd, this is not a new revision.
                false
            }
            Change::Disable(_) => std::mem::take(&mut self.settings.enabled),
            Change::UserAdd(_) | Change::UserDelete(_) | Change::UserChangePassword(_) => {
                self.change_user(change, &mut writes)?;
                true
            }
            Change::UserGrantRole(grant) => {
                if grant.role != ROOT && self.users.contains_key(&grant.user) {
                    self.roles.get(&grant.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
                }
                let user = self.users.get_mut(&grant.user).ok_or(Refusal::USER_NOT_FOUND)?;
                match user.roles.binary_search(&grant.role) {
                    Ok(_) => false,
                    Err(at) => {
                        user.roles.insert(at, grant.role);
                        writes.push(stored(USERS, &grant.user, user));
                        true
                    }
                }
            }
            Change::UserRevokeRole(revoke) => {
                if self.is_enabled() && revoke.name == ROOT && revoke.role == ROOT {
                    return Err(Refusal::INVALID_AUTH_CHANGE);
                }
                let user = self.users.get_mut(&revoke.name).ok_or(Refusal::USER_NOT_FOUND)?;
                let at = user.roles.binary_search(&revoke.role).map_err(|_| Refusal::ROLE_NOT_GRANTED)?;
                user.roles.remove(at);
                user.roles.shrink_to_fit();
                writes.push(stored(USERS, &revoke.name, user));
                true
            }
            Change::RoleAdd(_) | Change::RoleDelete(_) => {
                self.change_role(change, &mut writes)?;
                true
            }
            Change::RoleGrantPermission(grant) => {
                let role = self.roles.get_mut(&grant.name).ok_or(Refusal::ROLE_NOT_FOUND)?;
                grant_permission(role, grant.perm.ok_or(Refusal::PERMISSION_NOT_GIVEN)?)?;
                writes.push(stored(ROLES, &grant.name, role));
                true
            }
            Change::RoleRevokePermission(revoke) => {
                let role = self.roles.get_mut(&revoke.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
                let key = revoke.key;
                let range_end = revoke.range_end;
                let scope = revoke.scope;
                let name = revoke.name;
                revoke_permission(role, &Permission { key, range_end, scope, name, perm_type: 0 })?;
                writes.push(stored(ROLES, &revoke.role, role));
                true
            }
        };
        if has_changed {
            self.settings.revision = self.revision() + 1;
            writes.push(self.stored_settings());
        }
        Ok(writes)
    }

    /// Returns a number that rises with every change. Unlike the revision, it includes the enabling.
    pub fn version(&self) -> u64 {
        self.revision().saturating_mul(2).saturating_add(self.is_enabled().into())
    }

    pub(crate) fn encode(&self) -> Bytes {
        synod_protocols::Wire::to_bytes(&self.pairs())
    }

    /// Takes over the output of [`Auth::encode`] if that is newer, and returns what to store.
    pub(crate) fn replace(&mut self, encoded: Bytes) -> Result<Writes, Refusal> {
        let mut new = Auth::default();
        let pairs = <Writes as synod_protocols::Wire>::from_bytes(encoded).ok();
        pairs
            .and_then(|all| all.iter().try_for_each(|(key, value)| new.take_stored(key, value.as_ref()?)))
            .ok_or_else(|| Refusal::new(Code::InvalidArgument, "the copy of the users cannot be decoded"))?;
        if new.version() <= self.version() {
            return Ok(Writes::new());
        }
        let removals = std::mem::replace(self, new).pairs().into_iter().map(|(key, _)| (key, None));
        Ok(removals.chain(self.pairs()).collect())
    }

    fn pairs(&self) -> Writes {
        let users = self.users.iter().map(|(name, user)| stored(USERS, name, user));
        let roles = self.roles.iter().map(|(name, role)| stored(ROLES, name, role));
        users.chain(roles).chain([self.stored_settings()]).collect()
    }

    /// Takes over the users and roles of etcd, and returns what to store.
    pub(crate) fn import(
        &mut self,
        (users, roles): (Vec<User>, Vec<Role>),
        enabled: bool,
        revision: u64,
    ) -> Result<Writes, Refusal> {
        // Only a forged revision could overflow later.
        self.settings = Settings { enabled, revision: revision.min(u64::MAX / 2), since: 0 };
        let mut writes = vec![self.stored_settings()];
        for Role { name, key_permission, .. } in roles {
            let text = imported_name(&name, Refusal::ROLE_EMPTY)?;
            let mut role = Role { name, ..Role::default() };
            for mut permission in key_permission {
                // etcd can have several permissions for one range, which add up.
                let same = role.key_permission.iter().find(|has| has.has_same_subject(&permission));
                if same.is_some_and(|has| has.perm_type != permission.perm_type) {
                    permission.perm_type = Type::Readwrite.into();
                }
                grant_permission(&mut role, permission)?;
            }
            writes.push(stored(ROLES, &text, &role));
            self.roles.insert(text, role);
        }
        for mut user in users {
            let name = imported_name(&user.name, Refusal::USER_EMPTY)?;
            user.roles.sort();
            user.roles.dedup();
            user.since = 0;
            writes.push(stored(USERS, &name, &user));
            self.users.insert(name, user);
        }
        Ok(writes)
    }

    /// Adds or deletes a user, or changes its password.
    fn change_user(&mut self, change: Change, writes: &mut Writes) -> Result<(), Refusal> {
        let since = self.revision() + 1;
        match change {
            Change::UserAdd(add) => {
                check_name(&add.name, Refusal::USER_EMPTY)?;
                if self.users.contains_key(&add.name) {
                    return Err(Refusal::USER_EXISTS);
                }
                let user = User {
                    name: add.name.clone().into(),
                    password: add.password.into(),
                    roles: Vec::new(),
                    options: Some(add.options.unwrap_or_default()),
                    since,
                };
                writes.push(stored(USERS, &add.name, &user));
                self.users.insert(add.name, user);
            }
            Change::UserDelete(delete) => {
                if self.is_enabled() && delete.name == ROOT {
                    return Err(Refusal::INVALID_AUTH_CHANGE);
                }
                self.users.remove(&delete.name).ok_or(Refusal::USER_NOT_FOUND)?;
                writes.push((stored_key(USERS, &delete.name), None));
            }
            Change::UserChangePassword(change) => {
                let user = self.users.get_mut(&change.name).ok_or(Refusal::USER_NOT_FOUND)?;
                (user.password, user.since) = (change.password.into(), since);
                writes.push(stored(USERS, &change.name, user));
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds or deletes a role.
    fn change_role(&mut self, change: Change, writes: &mut Writes) -> Result<(), Refusal> {
        match change {
            Change::RoleAdd(add) => {
                check_name(&add.name, Refusal::ROLE_EMPTY)?;
                if self.roles.contains_key(&add.name) {
                    return Err(Refusal::ROLE_EXISTS);
                }
                let role = Role { name: add.name.clone().into(), ..Role::default() };
                writes.push(stored(ROLES, &add.name, &role));
                self.roles.insert(add.name, role);
            }
            Change::RoleDelete(delete) => {
                if self.is_enabled() && delete.role == ROOT {
                    return Err(Refusal::INVALID_AUTH_CHANGE);
                }
                self.roles.remove(&delete.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
                writes.push((stored_key(ROLES, &delete.role), None));
                for (name, user) in &mut self.users {
                    if let Ok(at) = user.roles.binary_search(&delete.role) {
                        user.roles.remove(at);
                        user.roles.shrink_to_fit();
                        writes.push(stored(USERS, name, user));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn stored_settings(&self) -> (Bytes, Option<Bytes>) {
        (Bytes::from_static(&[AUTH]), Some(self.settings.encode_to_vec().into()))
    }
}

/// Adds a permission to a role, or changes the type of the one with the same range.
fn grant_permission(role: &mut Role, permission: Permission) -> Result<(), Refusal> {
    permission.validate()?;
    let permissions = role.list_of(&permission);
    if let Some(has) = permissions.iter_mut().find(|has| has.has_same_subject(&permission)) {
        has.perm_type = permission.perm_type;
        return Ok(());
    }
    let at = permissions.partition_point(|has| {
        (has.scope, &has.name, &has.key) <= (permission.scope, &permission.name, &permission.key)
    });
    permissions.insert(at, permission);
    Ok(())
}

fn revoke_permission(role: &mut Role, permission: &Permission) -> Result<(), Refusal> {
    let permissions = role.list_of(permission);
    let at = permissions.iter().position(|has| has.has_same_subject(permission));
    permissions.remove(at.ok_or(Refusal::PERMISSION_NOT_GRANTED)?);
    permissions.shrink_to_fit();
    Ok(())
}

fn stored(kind: u8, name: &str, record: &impl Message) -> (Bytes, Option<Bytes>) {
    (stored_key(kind, name), Some(record.encode_to_vec().into()))
}

fn imported_name(name: &[u8], empty: Refusal) -> Result<String, Refusal> {
    let name = std::str::from_utf8(name)
        .map_err(|_| Refusal::new(Code::InvalidArgument, "the name of a user or role is not UTF-8"))?;
    check_name(name, empty).map(|()| name.to_owned())
}

fn check_name(name: &str, empty: Refusal) -> Result<(), Refusal> {
    if name.is_empty() { Err(empty) } else { check_name_size(name, NAME_BYTES_MAX) }
}

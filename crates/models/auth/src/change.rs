//! Changes to users and roles. The checks and their order are those of etcd.

use super::{Auth, LOGOUTS, ROLES, ROOT, SASL_SECRET_BYTES, USERS, has_role, stored_key};
use crate::proto::permission::Type;
use crate::proto::{Permission, Role, Scope, Settings, User, UserAddOptions};
use crate::{AUTH, AuthError, AuthLimit};
use bytes::Bytes;
use prost::Message;
use synod_replica::Versions;

/// Highest value of [`AuthLimits::name_bytes_max`](crate::AuthLimits). A name must fit into a token, and
/// that into a header.
pub const NAME_BYTES_MAX: usize = 1024;

/// Pairs to write to the map. `None` removes a pair.
pub type Writes = Vec<(Bytes, Option<Bytes>)>;

/// A change to users and roles. `user` and `role` are names, and `hash` is that of a password.
#[derive(Clone, PartialEq)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Change {
    Enable,
    Disable,
    AddUser { user: String, hash: String, sasl_secret: Bytes, options: UserAddOptions },
    DeleteUser { user: String },
    ChangePassword { user: String, hash: String, sasl_secret: Bytes, keep_old_until: u64 },
    GrantRole { user: String, role: String },
    RevokeRole { user: String, role: String },
    AddRole { role: String },
    DeleteRole { role: String },
    GrantPermission { role: String, permission: Option<Permission> },
    RevokePermission { role: String, permission: Permission },
}

impl Auth {
    /// Applies a change at a [cluster version](Versions), and returns what to store.
    ///
    /// # Errors
    /// The reason why nothing was changed.
    pub fn change(&mut self, change: Change, version: u8) -> Result<Writes, AuthError> {
        self.counting(change, |auth, change| auth.apply(change, version))
    }

    fn apply(&mut self, change: Change, version: u8) -> Result<Writes, AuthError> {
        let mut writes = match change {
            // As in etcd, this is not a new revision.
            Change::Enable => return self.enable(),
            Change::Disable if !self.is_enabled() => return Ok(Writes::new()),
            Change::Disable => {
                self.settings.enabled = false;
                Writes::new()
            }
            Change::AddUser { user, hash, sasl_secret, options } => {
                self.add_user(user, hash, &sasl_secret, options, version)?
            }
            Change::DeleteUser { user } => {
                self.protect_root(user == ROOT)?;
                self.users.remove(&user).ok_or(AuthError::UserNotFound)?;
                let logouts = self.logouts.remove(&user).map(|_| (stored_key(LOGOUTS, &user), None));
                [(stored_key(USERS, &user), None)].into_iter().chain(logouts).collect()
            }
            Change::ChangePassword { user: name, hash, sasl_secret, keep_old_until } => {
                self.change_password(&name, hash, &sasl_secret, keep_old_until)?
            }
            Change::GrantRole { user: name, role } => {
                let user = self.users.get_mut(&name).ok_or(AuthError::UserNotFound)?;
                if role != ROOT && !self.roles.contains_key(&role) {
                    return Err(AuthError::RoleNotFound);
                }
                let Err(at) = user.roles.binary_search(&role) else { return Ok(Writes::new()) };
                user.roles.insert(at, role);
                vec![stored(USERS, &name, user)]
            }
            Change::RevokeRole { user: name, role } => {
                self.protect_root(name == ROOT && role == ROOT)?;
                let user = self.users.get_mut(&name).ok_or(AuthError::UserNotFound)?;
                revoke_role(user, &role)?;
                vec![stored(USERS, &name, user)]
            }
            Change::AddRole { role } => self.add_role(role)?,
            Change::DeleteRole { role } => self.delete_role(&role)?,
            Change::GrantPermission { role: name, permission } => {
                let role = self.roles.get_mut(&name).ok_or(AuthError::RoleNotFound)?;
                let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
                check_version(&permission, version)?;
                grant_permission(role, permission)?;
                vec![stored(ROLES, &name, role)]
            }
            Change::RevokePermission { role: name, permission } => {
                let role = self.roles.get_mut(&name).ok_or(AuthError::RoleNotFound)?;
                revoke_permission(role, &permission)?;
                vec![stored(ROLES, &name, role)]
            }
        };
        self.settings.revision = self.revision() + 1;
        writes.push(self.stored_settings());
        Ok(writes)
    }

    /// Returns a number that rises with every change. Unlike the revision, it includes the enabling.
    pub fn version(&self) -> u64 {
        self.revision().saturating_mul(2).saturating_add(self.is_enabled().into())
    }

    /// Encodes all users and roles, for another group.
    pub fn encode(&self) -> Bytes {
        synod_protocols::Wire::to_bytes(&self.pairs())
    }

    /// Takes over the output of [`Auth::encode`] if that is newer, and returns what to store. `version` is
    /// this group's.
    ///
    /// # Errors
    /// The copy is malformed.
    pub fn replace(&mut self, encoded: Bytes, version: u8) -> Result<Writes, AuthError> {
        let mut new = Auth::default();
        let pairs = <Writes as synod_protocols::Wire>::from_bytes(encoded).ok();
        pairs
            .and_then(|all| all.iter().try_for_each(|(key, value)| new.take_stored(key, value.as_ref()?)))
            .ok_or_else(|| AuthError::Invalid("the copy of the users cannot be decoded".to_owned()))?;
        if new.version() <= self.version() {
            return Ok(Writes::new());
        }
        // Members of the first release would drop these fields. Only the first group needs the first two.
        new.users.values_mut().for_each(|user| user.created = 0);
        new.settings.inherited_keys.clear();
        if version < Versions::SECOND {
            new.users.values_mut().for_each(|user| user.old_passwords.clear());
        }
        new.recount();
        let removals = std::mem::replace(self, new).pairs().into_iter().map(|(key, _)| (key, None));
        Ok(removals.chain(self.pairs()).collect())
    }

    fn pairs(&self) -> Writes {
        let users = self.users.iter().map(|(name, user)| stored(USERS, name, user));
        let roles = self.roles.iter().map(|(name, role)| stored(ROLES, name, role));
        let logouts = self
            .logouts
            .iter()
            .map(|(name, ended)| (stored_key(LOGOUTS, name), Some(synod_protocols::Wire::to_bytes(ended))));
        users.chain(roles).chain(logouts).chain([self.stored_settings()]).collect()
    }

    /// Takes over the users and roles of etcd, and returns what to store.
    ///
    /// # Errors
    /// A name or a permission is invalid.
    pub fn import(
        &mut self,
        users: Vec<User>,
        roles: Vec<Role>,
        enabled: bool,
        revision: u64,
    ) -> Result<Writes, AuthError> {
        // Only a forged revision could overflow later.
        self.settings = Settings { enabled, revision: revision.min(u64::MAX / 2), ..Settings::default() };
        self.cache = Default::default();
        let mut writes = vec![self.stored_settings()];
        for Role { name, key_permission, .. } in roles {
            let text = imported_name(&name, AuthError::RoleEmpty)?;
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
            let name = imported_name(&user.name, AuthError::UserEmpty)?;
            user.roles.sort();
            user.roles.dedup();
            user.since = 0;
            user.created = 0;
            user.old_passwords.clear();
            // etcd does not update it with the password.
            user.sasl_secret.clear();
            writes.push(stored(USERS, &name, &user));
            self.users.insert(name, user);
        }
        self.recount();
        Ok(writes)
    }

    fn enable(&mut self) -> Result<Writes, AuthError> {
        if self.is_enabled() {
            return Ok(Writes::new());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserMissing)?;
        if !has_role(root, ROOT) {
            return Err(AuthError::RootRoleMissing);
        }
        self.settings.enabled = true;
        self.settings.since = self.revision();
        Ok(vec![self.stored_settings()])
    }

    fn add_user(
        &mut self,
        name: String,
        hash: String,
        sasl_secret: &[u8],
        options: UserAddOptions,
        version: u8,
    ) -> Result<Writes, AuthError> {
        check_name(&name, AuthError::UserEmpty)?;
        if self.users.contains_key(&name) {
            return Err(AuthError::UserExists);
        }
        let user = User {
            name: name.clone().into(),
            password: hash.into(),
            sasl_secret: valid_secret(sasl_secret)?,
            roles: Vec::new(),
            options: Some(options),
            since: self.revision() + 1,
            created: if version < Versions::SECOND { 0 } else { self.revision() + 1 },
            old_passwords: Vec::new(),
        };
        let writes = vec![stored(USERS, &name, &user)];
        self.users.insert(name, user);
        Ok(writes)
    }

    fn add_role(&mut self, name: String) -> Result<Writes, AuthError> {
        check_name(&name, AuthError::RoleEmpty)?;
        if self.roles.contains_key(&name) {
            return Err(AuthError::RoleExists);
        }
        let role = Role { name: name.clone().into(), ..Role::default() };
        let writes = vec![stored(ROLES, &name, &role)];
        self.roles.insert(name, role);
        Ok(writes)
    }

    fn delete_role(&mut self, role: &str) -> Result<Writes, AuthError> {
        self.protect_root(role == ROOT)?;
        self.roles.remove(role).ok_or(AuthError::RoleNotFound)?;
        let mut writes = vec![(stored_key(ROLES, role), None)];
        for (name, user) in &mut self.users {
            if revoke_role(user, role).is_ok() {
                writes.push(stored(USERS, name, user));
            }
        }
        Ok(writes)
    }

    /// Refuses a change that would lock the administrator out.
    fn protect_root(&self, removes_root: bool) -> Result<(), AuthError> {
        if removes_root && self.is_enabled() { Err(AuthError::InvalidAuthChange) } else { Ok(()) }
    }

    pub(super) fn stored_settings(&self) -> (Bytes, Option<Bytes>) {
        (Bytes::from_static(&[AUTH]), Some(self.settings.encode_to_vec().into()))
    }
}

/// Refuses a scope that members of an earlier release would refuse as unknown.
fn check_version(permission: &Permission, version: u8) -> Result<(), AuthError> {
    if version < Versions::SECOND && matches!(permission.scope(), Scope::Approval | Scope::Backups) {
        let word = permission.scope().word();
        return Err(AuthError::Invalid(format!(
            "the permission `{word}` needs a finalized upgrade: run `synod upgrade finalize`"
        )));
    }
    Ok(())
}

/// Adds a permission to a role, or changes the type of the one with the same range.
fn grant_permission(role: &mut Role, permission: Permission) -> Result<(), AuthError> {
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

/// Copies a secret, which would otherwise keep its whole log entry in memory.
pub(super) fn valid_secret(secret: &[u8]) -> Result<Bytes, AuthError> {
    match secret.len() {
        0 | SASL_SECRET_BYTES => Ok(Bytes::copy_from_slice(secret)),
        _ => Err(AuthError::Invalid(format!("sasl_secret must have {SASL_SECRET_BYTES} bytes"))),
    }
}

fn revoke_role(user: &mut User, role: &str) -> Result<(), AuthError> {
    let at = user.roles.iter().position(|has| has == role).ok_or(AuthError::RoleNotGranted)?;
    user.roles.remove(at);
    user.roles.shrink_to_fit();
    Ok(())
}

fn revoke_permission(role: &mut Role, permission: &Permission) -> Result<(), AuthError> {
    let permissions = role.list_of(permission);
    let at = permissions.iter().position(|has| has.has_same_subject(permission));
    permissions.remove(at.ok_or(AuthError::PermissionNotGranted)?);
    permissions.shrink_to_fit();
    Ok(())
}

pub(super) fn stored(kind: u8, name: &str, record: &impl Message) -> (Bytes, Option<Bytes>) {
    (stored_key(kind, name), Some(record.encode_to_vec().into()))
}

fn imported_name(name: &[u8], empty: AuthError) -> Result<String, AuthError> {
    let name = std::str::from_utf8(name)
        .map_err(|_| AuthError::Invalid("the name of a user or role is not UTF-8".to_owned()))?;
    check_name(name, empty).map(|()| name.to_owned())
}

fn check_name(name: &str, empty: AuthError) -> Result<(), AuthError> {
    if name.is_empty() { Err(empty) } else { check_name_size(name, NAME_BYTES_MAX) }
}

pub(super) fn check_name_size(name: &str, bytes_max: usize) -> Result<(), AuthError> {
    if name.len() <= bytes_max {
        return Ok(());
    }
    let text = format!("the name has {} bytes: use at most auth-name-size-max ({bytes_max})", name.len());
    Err(AuthError::Limit(AuthLimit::NameSize, text))
}

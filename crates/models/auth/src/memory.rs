//! Limits of the memory of users and roles.
//!
//! A member checks them before it proposes a change. Replicas apply every committed change, so their quotas
//! may differ.

use super::{Auth, has_role};
use crate::AuthError;
use crate::change::{NAME_BYTES_MAX, check_name_size};
use crate::proto::{Permission, Role, User};
use crate::{AuthLimit, Change};

/// Estimated memory of a user or role without its name and grants, in bytes. It includes a password's hash.
const RECORD_BYTES: u64 = 512;
/// Estimated memory of a permission without its keys, or of a user's role without its name, in bytes.
const GRANT_BYTES: u64 = 192;

/// Limits of users and roles, in bytes. They refuse only changes that add something.
#[derive(Clone, Copy, Debug)]
pub struct AuthLimits {
    /// Maximum estimated memory of all of them. Default 64 MiB.
    pub total_bytes_max: u64,
    /// Maximum estimated memory of one. It is one pair of the map, which each grant writes again. A member
    /// that catches up must receive it in one message. Default 4 MiB.
    pub record_bytes_max: u64,
    /// Maximum length of a name. Default: [`NAME_BYTES_MAX`].
    pub name_bytes_max: usize,
}

/// The records that a change may touch.
enum Records {
    User(String),
    Role(String),
    All,
}

impl Default for AuthLimits {
    fn default() -> Self {
        Self { total_bytes_max: 64 << 20, record_bytes_max: 4 << 20, name_bytes_max: NAME_BYTES_MAX }
    }
}

impl Auth {
    /// Estimated memory of all users, roles and permissions, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn recount(&mut self) {
        self.bytes = self.bytes_of(&Records::All);
    }

    /// Applies a change, and counts what it has added or removed.
    pub(super) fn counting<T>(&mut self, change: Change, apply: impl FnOnce(&mut Auth, Change) -> T) -> T {
        let records = match &change {
            Change::AddUser { user, .. }
            | Change::DeleteUser { user }
            | Change::ChangePassword { user, .. }
            | Change::GrantRole { user, .. }
            | Change::RevokeRole { user, .. } => Records::User(user.clone()),
            Change::AddRole { role }
            | Change::GrantPermission { role, .. }
            | Change::RevokePermission { role, .. } => Records::Role(role.clone()),
            Change::DeleteRole { .. } | Change::Enable | Change::Disable => Records::All,
        };
        let others = self.bytes - self.bytes_of(&records);
        let result = apply(self, change);
        self.bytes = others + self.bytes_of(&records);
        result
    }

    fn bytes_of(&self, records: &Records) -> u64 {
        match records {
            Records::User(name) => self.user(name).map_or(0, user_bytes),
            Records::Role(name) => self.role(name).map_or(0, role_bytes),
            Records::All => {
                self.users.values().map(user_bytes).chain(self.roles.values().map(role_bytes)).sum()
            }
        }
    }

    /// Returns the estimated memory that a change adds. `pending` is that of the changes which are not
    /// applied yet. All sizes are in bytes.
    ///
    /// # Errors
    /// A refusal if the change adds memory beyond a limit.
    pub fn check_room(&self, change: &Change, pending: u64, limits: AuthLimits) -> Result<u64, AuthError> {
        let Some(added) = self.added_bytes(change) else { return Ok(0) };
        let AuthLimits { total_bytes_max: quota, record_bytes_max, name_bytes_max } = limits;
        let record = match change {
            Change::AddUser { user: name, .. } | Change::AddRole { role: name } => {
                check_name_size(name, name_bytes_max)?;
                None
            }
            Change::GrantRole { user, .. } => Some(self.user(user).map_or(0, user_bytes)),
            Change::GrantPermission { role, .. } => Some(self.role(role).map_or(0, role_bytes)),
            _ => None,
        };
        if record.is_some_and(|bytes| bytes + pending + added > record_bytes_max) {
            let text = format!(
                "the user or role, with the changes in progress, would exceed auth-record-size-max \
                 ({record_bytes_max} bytes): grant one at a time, or divide the grants"
            );
            return Err(AuthError::Limit(AuthLimit::RecordSize, text));
        }
        if self.memory_bytes() + pending + added > quota {
            let text = format!(
                "users and roles would exceed auth-quota ({quota} bytes): delete unused ones, or raise it"
            );
            return Err(AuthError::Limit(AuthLimit::Quota, text));
        }
        Ok(added)
    }

    /// Returns `None` if the change adds nothing. A missing user or role may exist when it is applied.
    fn added_bytes(&self, change: &Change) -> Option<u64> {
        match change {
            Change::AddUser { user, .. } => self.user(user).is_none().then(|| record_bytes(user.len())),
            Change::AddRole { role } => self.role(role).is_none().then(|| record_bytes(role.len())),
            Change::GrantRole { user, role } => {
                let exists = self.user(user).is_some_and(|user| has_role(user, role));
                (!exists).then(|| GRANT_BYTES + role.len() as u64)
            }
            Change::GrantPermission { role, permission } => {
                let new = permission.as_ref()?;
                let mut old = self.role(role).into_iter().flat_map(Role::permissions);
                let exists = old.any(|old| old.has_same_subject(new));
                (!exists).then(|| permission_bytes(new))
            }
            _ => None,
        }
    }
}

/// A name is in its record, and is also the record's key.
fn record_bytes(name_len: usize) -> u64 {
    RECORD_BYTES + 2 * name_len as u64
}

fn user_bytes(user: &User) -> u64 {
    record_bytes(user.name.len()) + user.roles.iter().map(|role| GRANT_BYTES + role.len() as u64).sum::<u64>()
}

fn role_bytes(role: &Role) -> u64 {
    record_bytes(role.name.len()) + role.permissions().map(permission_bytes).sum::<u64>()
}

fn permission_bytes(permission: &Permission) -> u64 {
    GRANT_BYTES + (permission.name.len() + permission.key.len() + permission.range_end.len()) as u64
}

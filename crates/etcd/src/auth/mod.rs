//! Users, roles and permissions, with the semantics of etcd. Permissions in further
//! [scopes](crate::proto::authpb::Scope) cover the other parts of Synod.
//!
//! All replicas have them. A member checks a client's request against its own copy before it proposes the
//! request. The log entry has the revision of that copy, see [`checked_entry`](crate::checked_entry). If
//! users or roles have changed since then, all replicas refuse the entry, and the client tries again. So no
//! request takes effect after its permission was revoked.
//!
//! The store knows passwords only as hashes, and does not compute or verify them.

mod access;
mod change;
mod memory;
mod refusals;
mod scope;

pub use memory::{AuthLimits, NAME_BYTES_MAX};

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use crate::layout::AUTH;
use crate::proto::authpb::{Role, Settings, User};
use crate::refusal::Error;
use synod_replica::map::OrderedMap;

/// Name of the user that must exist before permissions can be enabled, and of the role with all permissions.
pub const ROOT: &str = "root";

/// Second byte of the map key of a user. Its name follows.
const USERS: u8 = b'u';
/// Second byte of the map key of a role. Its name follows.
const ROLES: u8 = b'r';

/// All users, roles and permissions.
#[derive(Clone, Default, PartialEq)]
pub struct Auth {
    settings: Settings,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

impl Auth {
    /// Reads users and roles from the map.
    pub(crate) fn load<M: OrderedMap>(map: &M) -> Result<Self, Error<M::Error>> {
        let mut auth = Self::default();
        let mut is_valid = true;
        map.scan(&[AUTH], Some(&[AUTH + 1]), &mut |key, value| {
            is_valid = auth.take_stored(key, value).is_some();
            if is_valid { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .map_err(Error::Map)?;
        match is_valid {
            true => Ok(auth),
            false => Err(Error::Corrupt { table: "users and roles", what: "an invalid record" }),
        }
    }

    /// Decoding a slice copies the fields. Otherwise each would keep its whole block in memory.
    fn take_stored(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key {
            [AUTH] => self.settings = Settings::decode(value).ok()?,
            [AUTH, USERS, name @ ..] => {
                self.users.insert(String::from_utf8(name.to_vec()).ok()?, User::decode(value).ok()?);
            }
            [AUTH, ROLES, name @ ..] => {
                self.roles.insert(String::from_utf8(name.to_vec()).ok()?, Role::decode(value).ok()?);
            }
            _ => return None,
        }
        Some(())
    }

    /// True if permissions are checked.
    pub fn is_enabled(&self) -> bool {
        self.settings.enabled
    }

    /// Number of changes to users and roles, and one.
    pub fn revision(&self) -> u64 {
        self.settings.revision.max(1)
    }

    /// Returns what a request that is permitted now has to remember: the revision, or `None` if permissions
    /// are not checked.
    pub fn checked(&self) -> Option<u64> {
        self.is_enabled().then(|| self.revision())
    }

    /// True if a request is still permitted. `checked` is the result of [`Auth::checked`] when it was
    /// permitted.
    ///
    /// The revision alone does not suffice: it stays the same when permissions are enabled.
    pub fn still_permits(&self, checked: Option<u64>) -> bool {
        !self.is_enabled() || checked == Some(self.revision())
    }

    /// Returns a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the names of all users, in order.
    pub fn users(&self) -> Vec<String> {
        self.users.keys().cloned().collect()
    }

    /// Returns a role. The role [`ROOT`] may not exist, although users can have it.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// Returns the names of all roles, in order.
    pub fn roles(&self) -> Vec<String> {
        self.roles.keys().cloned().collect()
    }

    /// True if a token of this user from this revision is still valid. Tokens end when permissions are
    /// disabled, and when the user is deleted or gets a new password.
    pub fn accepts_token(&self, user: &str, revision: u64) -> bool {
        self.is_enabled()
            && revision >= self.settings.since
            && self.users.get(user).is_some_and(|user| revision >= user.since)
    }
}

/// Without names and hashes.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("enabled", &self.is_enabled())
            .field("revision", &self.revision())
            .field("users", &self.users.len())
            .field("roles", &self.roles.len())
            .finish()
    }
}

/// Returns the map key of a user or role.
fn stored_key(kind: u8, name: &str) -> Bytes {
    [&[AUTH, kind][..], name.as_bytes()].concat().into()
}

fn has_role(user: &User, role: &str) -> bool {
    user.roles.iter().any(|has| has == role)
}

//! Users, roles, permissions and tokens for all APIs, without I/O.
//!
//! The RBAC model is etcd's. Permissions in additional [scopes](Scope) cover the other parts of Synod. Every
//! replica has an [`Auth`], which changes only through the log. Each API declares the [`Route`]s of its
//! requests, and a member turns a client's [`Proof`] into a [`Login`] before it checks them.
//!
//! Passwords are stored as bcrypt hashes. The host computes and verifies them, because that is slow.

mod access;
mod backup;
mod catalog;
mod change;
mod error;
mod grants;
mod login;
mod logouts;
mod memory;
mod passwords;
mod route;
mod scope;
mod tokens;

/// Users, roles and permissions as protobuf messages, generated from `proto/permissions.proto`.
#[allow(clippy::all, reason = "generated")]
pub mod proto {
    include!("../proto/generated/authpb.rs");
}

use crate::proto::{Role, Settings, User};
pub use backup::without_credentials;
use bytes::Bytes;
pub use catalog::{ConsulReads, NameKind, Names};
pub use change::{Change, NAME_BYTES_MAX, Writes};
pub use error::{AuthError, AuthLimit};
pub use login::{KnownPasswords, Login, Password, Proof, Verified, basic_authorization};
use logouts::Logouts;
pub use memory::AuthLimits;
pub use passwords::Credential;
use prost::Message;
pub use proto::Scope;
pub use proto::permission::Type as PermissionType;
pub use route::{Access, Route};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;
use synod_protocols::Wire;
use synod_replica::map::OrderedMap;
use synod_replica::model::ModelError;
pub use tokens::{Issuer, Token, UsedTokens};

/// Name of the user that must exist before permissions can be enabled, and of the role with all permissions.
pub const ROOT: &str = "root";

/// Length of a secret for SASL, which is an MD5 hash.
pub const SASL_SECRET_BYTES: usize = 16;

/// First byte of all map keys.
pub const AUTH: u8 = b'u';
/// Second byte of the map key of a user. Its name follows.
const USERS: u8 = b'u';
/// Second byte of the map key of a role. Its name follows.
const ROLES: u8 = b'r';
/// Second byte of the map key of a user's ended tokens. The user's name follows.
const LOGOUTS: u8 = b'l';

/// All users, roles and permissions.
#[derive(Clone, Default, PartialEq)]
pub struct Auth {
    settings: Settings,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    logouts: BTreeMap<String, Logouts>,
    /// See [`Auth::memory_bytes`].
    bytes: u64,
    cache: grants::Cache,
}

impl Auth {
    /// Reads users and roles from the map.
    ///
    /// # Errors
    /// The map fails, or has an invalid record.
    pub fn load<M: OrderedMap>(map: &M) -> Result<Self, ModelError<M::Error>> {
        let mut auth = Self::default();
        let mut is_valid = true;
        map.scan(&[AUTH], Some(&[AUTH + 1]), &mut |key, value| {
            is_valid = auth.take_stored(key, value).is_some();
            if is_valid { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .map_err(ModelError::Map)?;
        auth.recount();
        match is_valid {
            true => Ok(auth),
            false => Err(ModelError::Corrupt { table: "users and roles", what: "an invalid record" }),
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
            [AUTH, LOGOUTS, name @ ..] => {
                let logouts = Logouts::from_bytes(Bytes::copy_from_slice(value)).ok()?;
                self.logouts.insert(String::from_utf8(name.to_vec()).ok()?, logouts);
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

    /// Returns the hash of a user's password. A user who was added without a password has none, even if one
    /// was set later.
    pub fn password_hash(&self, name: &str) -> Option<&str> {
        let user = self.user(name).filter(|user| !user.options.is_some_and(|options| options.no_password))?;
        str::from_utf8(&user.password).ok().filter(|hash| !hash.is_empty())
    }

    /// Returns a user's secret for ZooKeeper's SASL, if that is enabled for the user.
    pub fn sasl_secret(&self, name: &str) -> Option<[u8; SASL_SECRET_BYTES]> {
        self.password_hash(name)?;
        self.user(name)?.sasl_secret[..].try_into().ok()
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
    /// disabled, and when the user is deleted or their password is no longer valid.
    pub fn accepts_token(&self, user: &str, revision: u64) -> bool {
        self.is_enabled()
            && revision >= self.settings.since
            && self.users.get(user).is_some_and(|user| revision >= user.valid_since())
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
    user.roles.binary_search_by(|has| has.as_str().cmp(role)).is_ok()
}

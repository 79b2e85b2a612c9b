//! Subjects of permissions. etcd has only one: a range of keys in its store.

use crate::proto::{Permission, Role, Scope};
use crate::{AuthError, NameKind};

/// Maximum length of the name of a permission's keyspace, participant or step, in bytes.
const NAME_BYTES_MAX: usize = 64;

impl Scope {
    /// Name on the command line and in messages.
    pub fn word(self) -> &'static str {
        match self {
            Scope::Store => "store",
            Scope::Keyspace => "keyspace",
            Scope::Transactions => "transactions",
            Scope::Sagas => "sagas",
            Scope::Approval => "approval",
            Scope::Participant => "participant",
            Scope::Events => "events",
            Scope::Coordinator => "coordinator",
            Scope::MemberCertificate => "member-certificate",
            Scope::Backups => "backups",
            Scope::ConsulKeys => "consul-keys",
            Scope::ConsulSessions => "consul-sessions",
            Scope::ConsulCatalog => "consul-catalog",
        }
    }

    /// True if a permission has a range of keys.
    pub fn has_keys(self) -> bool {
        matches!(self, Scope::Store | Scope::Keyspace | Scope::ConsulKeys)
    }

    /// True if a permission distinguishes reading from writing.
    pub fn has_types(self) -> bool {
        self.has_keys()
            || matches!(
                self,
                Scope::Transactions | Scope::Sagas | Scope::ConsulSessions | Scope::ConsulCatalog
            )
    }

    fn has_name(self) -> bool {
        matches!(self, Scope::Keyspace | Scope::Participant | Scope::Coordinator | Scope::Approval)
    }
}

impl Role {
    /// Returns the permissions in all scopes.
    pub(super) fn permissions(&self) -> impl Iterator<Item = &Permission> {
        self.key_permission.iter().chain(&self.scoped_permission)
    }

    /// Returns the list to which a permission belongs.
    pub(super) fn list_of(&mut self, permission: &Permission) -> &mut Vec<Permission> {
        match permission.scope == Scope::Store as i32 {
            true => &mut self.key_permission,
            false => &mut self.scoped_permission,
        }
    }
}

impl Permission {
    /// True if both permissions differ at most in their type.
    pub(super) fn has_same_subject(&self, other: &Permission) -> bool {
        (self.scope, &self.name, &self.key, &self.range_end)
            == (other.scope, &other.name, &other.key, &other.range_end)
    }

    /// Checks that name and keys fit the scope. An ignored restriction would grant more than was meant.
    pub(super) fn validate(&self) -> Result<(), AuthError> {
        let why = match Scope::try_from(self.scope) {
            Err(_) => format!("the scope {} is unknown: upgrade the members", self.scope),
            Ok(Scope::ConsulCatalog) if self.names_fit_catalog() => return Ok(()),
            Ok(Scope::ConsulCatalog) => {
                "to limit the permission `consul-catalog`, write `service` or `node`, \
                and then --only or --prefix with a name in lower case"
                    .into()
            }
            Ok(scope) if scope.has_name() && !(1..=NAME_BYTES_MAX).contains(&self.name.len()) => {
                format!("the permission `{}` needs a name of 1 to {NAME_BYTES_MAX} bytes", scope.word())
            }
            Ok(scope) if !scope.has_name() && !self.name.is_empty() => {
                format!("the permission `{}` has no name: omit it", scope.word())
            }
            Ok(Scope::Coordinator) if self.key.is_empty() || !self.range_end.is_empty() => {
                "the permission `coordinator` needs the id of the other cluster, and no keys".into()
            }
            Ok(Scope::Coordinator) => return Ok(()),
            Ok(scope) if !scope.has_keys() && self.key.len() + self.range_end.len() > 0 => {
                format!("the permission `{}` cannot be limited to keys: omit them", scope.word())
            }
            Ok(_) => return Ok(()),
        };
        Err(AuthError::Invalid(why))
    }

    fn names_fit_catalog(&self) -> bool {
        if self.key.is_empty() && self.range_end.is_empty() {
            return self.name.is_empty();
        }
        [NameKind::Service, NameKind::Node].iter().any(|kind| kind.word() == self.name)
            && !self.key.iter().any(u8::is_ascii_uppercase)
    }
}

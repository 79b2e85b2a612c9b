//! The user of a command. `permits.rs` explains why the log needs it.

use crate::records::Service;
use synod_auth::{Auth, NameKind, Names, PermissionType};
use synod_protocols::wire_format;

/// The user who has sent a command. The default is the cluster itself, which may do everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// Name of the user. Empty while authentication is disabled.
    pub user: String,
    /// The names that it may write. `None` for an administrator.
    pub grants: Option<Grants>,
}

wire_format!(struct Author { user, grants });

/// The part of the catalog that a user may read, or may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// Services, with their checks.
    pub services: Names,
    /// Nodes, with their own checks.
    pub nodes: Names,
}

wire_format!(struct Grants { services, nodes });

impl Grants {
    pub(crate) fn of(users: &Auth, user: &str, access: PermissionType) -> Grants {
        let names = |kind| users.catalog_names(user, kind, access);
        Grants { services: names(NameKind::Service), nodes: names(NameKind::Node) }
    }

    /// True if these grants for reading cover a service with its checks, or else the node with its own.
    pub(crate) fn can_read(&self, node: &str, service: Option<&Service>) -> bool {
        self.nodes.contains(node) || service.is_some_and(|service| self.services.contains(&service.name))
    }
}

/// A user's permissions for the catalog. The default permits everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// The names that it may read. `None` for all.
    pub reads: Option<Grants>,
    /// The names that it may write. `None` for an administrator.
    pub writes: Option<Grants>,
}

wire_format!(struct Permissions { reads, writes });

impl Permissions {
    /// Returns the permissions of a user.
    pub fn of(users: &Auth, user: Option<&str>) -> Permissions {
        let grants = |access| Grants::of(users, user.unwrap_or_default(), access);
        Permissions {
            reads: users.check_whole_catalog(user).is_err().then(|| grants(PermissionType::Read)),
            writes: users.check_admin(user).is_err().then(|| grants(PermissionType::Write)),
        }
    }
}

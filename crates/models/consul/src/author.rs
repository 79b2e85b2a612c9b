//! The user of a command. `permits.rs` explains why the log needs it.

use synod_auth::Names;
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

/// The part of the catalog that a user may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// Services, with their checks.
    pub services: Names,
    /// Nodes, with their own checks.
    pub nodes: Names,
}

wire_format!(struct Grants { services, nodes });

//! Permissions for the names in Consul's catalog, and for lists of its keys.
//!
//! A permission with the name `service` or `node` covers a range of such names. One without a name permits
//! reading the whole catalog, and writing only the service that has the user's own name.

use crate::access::Span;
use crate::grants::Grants;
use crate::proto::Scope;
use crate::proto::permission::Type;
use crate::{Auth, AuthError};
use bytes::Bytes;
use std::sync::Arc;
use synod_protocols::wire_format;

/// A kind of name in Consul's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    /// The name of a service.
    Service,
    /// The name of a node.
    Node,
}

impl NameKind {
    /// Returns the name of its permissions.
    pub fn word(self) -> &'static str {
        match self {
            NameKind::Service => "service",
            NameKind::Node => "node",
        }
    }
}

/// A set of keys, as ranges in the form of etcd's requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ranges(Vec<(Bytes, Bytes)>);

wire_format!(struct Ranges(_));

impl Ranges {
    fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(first, end)| Span::new(first, end).contains(key))
    }
}

/// A user's permissions to read parts of Consul's data, as they were at one moment. A copy takes constant
/// time, and a check logarithmic time.
#[derive(Clone, Debug, Default)]
pub struct ConsulReads(Arc<Grants>);

impl ConsulReads {
    /// True if the user may read a key.
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.0.covers((Scope::ConsulKeys, ""), Span::new(key, &[]), Type::Read)
    }

    /// True if the user may read any key of a range.
    pub fn has_keys(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.0.overlaps((Scope::ConsulKeys, ""), Span::new(key, range_end), Type::Read)
    }

    /// True if a permission names this service or node.
    pub fn has_name(&self, kind: NameKind, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.0.covers((Scope::ConsulCatalog, kind.word()), Span::new(name.as_bytes(), &[]), Type::Read)
    }
}

/// Equal values permit the same. Others may do so too.
impl PartialEq for ConsulReads {
    fn eq(&self, other: &ConsulReads) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ConsulReads {}

/// A set of names, which ignores case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The names in lower case.
    ranges: Ranges,
}

wire_format!(struct Names { ranges });

impl Names {
    /// Returns the set with one name.
    pub fn only(name: &str) -> Names {
        Names { ranges: Ranges(vec![(name.to_ascii_lowercase().into(), Bytes::new())]) }
    }

    /// True if the set contains a name.
    pub fn contains(&self, name: &str) -> bool {
        self.ranges.contains(name.to_ascii_lowercase().as_bytes())
    }
}

impl Auth {
    /// Checks if a user may read all of Consul's catalog.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_whole_catalog(&self, user: Option<&str>) -> Result<(), AuthError> {
        self.check_with(user, |user| self.grants_of(user).has((Scope::ConsulCatalog, ""), Some(Type::Read)))
    }

    /// Checks if a user may read or write a service or a node.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_catalog_name(
        &self,
        user: Option<&str>,
        kind: NameKind,
        name: &str,
        access: Type,
    ) -> Result<(), AuthError> {
        if access == Type::Read && self.check_whole_catalog(user).is_ok() {
            return Ok(());
        }
        let name = name.to_ascii_lowercase();
        self.check_with(user, |user| {
            let grants = self.grants_of(user);
            let is_own = kind == NameKind::Service && user.name.eq_ignore_ascii_case(name.as_bytes());
            grants.covers((Scope::ConsulCatalog, kind.word()), Span::new(name.as_bytes(), &[]), access)
                || is_own && grants.has((Scope::ConsulCatalog, ""), Some(access))
        })
    }

    /// Returns the services or nodes that a user's permissions name. An administrator needs none.
    pub fn catalog_names(&self, user: &str, kind: NameKind, access: Type) -> Names {
        let Some(grants) = self.users.get(user).map(|user| self.grants_of(user)) else {
            return Names::default();
        };
        let mut ranges = grants.listed((Scope::ConsulCatalog, kind.word()), access);
        if kind == NameKind::Service && grants.has((Scope::ConsulCatalog, ""), Some(access)) {
            ranges.extend(Names::only(user).ranges.0);
        }
        Names { ranges: Ranges(ranges) }
    }

    /// Returns the parts of Consul's data that a user's permissions let it read. An administrator needs none.
    pub fn consul_reads(&self, user: &str) -> ConsulReads {
        self.users.get(user).map(|user| ConsulReads(self.grants_of(user))).unwrap_or_default()
    }
}

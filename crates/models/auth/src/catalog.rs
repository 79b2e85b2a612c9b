//! Permissions for the names in Consul's catalog, and for lists of its keys.
//!
//! A permission with the name `service` or `node` covers a range of such names. One without a name permits
//! reading the whole catalog, and writing only the service that has the user's own name.

use crate::access::{Span, grants, is_about};
use crate::proto::Scope;
use crate::proto::permission::Type;
use crate::{Auth, AuthError};
use bytes::Bytes;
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
pub struct Ranges(Vec<(Bytes, Bytes)>);

wire_format!(struct Ranges(_));

impl Ranges {
    /// True if the set contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(first, end)| Span::new(first, end).contains(key))
    }

    /// True if the set contains any key of a range.
    pub fn overlaps(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.contains(key) || self.0.iter().any(|(first, _)| Span::new(key, range_end).contains(first))
    }
}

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
        let mut ranges = Vec::new();
        let permissions = self.users.get(user).into_iter().flat_map(|user| self.permissions(user));
        for permission in permissions.filter(|has| grants(has, access)) {
            if is_about(permission, (Scope::ConsulCatalog, kind.word())) {
                ranges.push((permission.key.clone(), permission.range_end.clone()));
            } else if is_about(permission, (Scope::ConsulCatalog, "")) && kind == NameKind::Service {
                ranges.extend(Names::only(user).ranges.0);
            }
        }
        Names { ranges: Ranges(ranges) }
    }

    /// Returns the keys of Consul that a user's permissions let it read. An administrator needs none.
    pub fn readable_consul_keys(&self, user: &str) -> Ranges {
        let permissions = self.users.get(user).into_iter().flat_map(|user| self.permissions(user));
        let readable =
            permissions.filter(|has| is_about(has, (Scope::ConsulKeys, "")) && grants(has, Type::Read));
        Ranges(readable.map(|has| (has.key.clone(), has.range_end.clone())).collect())
    }
}

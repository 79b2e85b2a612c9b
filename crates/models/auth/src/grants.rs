//! The permissions of all roles of a user, merged so that a check does not depend on their number.

use crate::Auth;
use crate::access::{Span, Subject, grants};
use crate::proto::permission::Type;
use crate::proto::{Permission, Scope, User};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Size of the cache above which it is emptied, in bytes. It always has room for the user in question.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Estimated memory of a range or a name in the cache besides its text, in bytes.
const ENTRY_BYTES: usize = 96;
const TYPES: [Type; 3] = [Type::Read, Type::Write, Type::Readwrite];

/// The ranges of each scope, name and type of access. They are sorted, and do not touch each other.
#[derive(Debug, Default)]
pub(crate) struct Grants(BTreeMap<i32, BTreeMap<String, [Vec<Range>; TYPES.len()]>>);

#[derive(Debug)]
struct Range {
    begin: Box<[u8]>,
    /// Exclusive end, if there is one.
    end: Option<Box<[u8]>>,
}

/// The grants of recent users. It is no part of the state, so all caches are equal, and a copy is empty.
#[derive(Default)]
pub(crate) struct Cache(RefCell<Cached>);

#[derive(Default)]
struct Cached {
    /// The [version](Auth::version) to which the grants belong.
    version: u64,
    bytes: usize,
    by_user: BTreeMap<Box<[u8]>, Arc<Grants>>,
    /// Users with the same roles share their grants.
    by_roles: BTreeMap<Vec<String>, Arc<Grants>>,
}

impl Auth {
    pub(crate) fn grants_of(&self, user: &User) -> Arc<Grants> {
        let cached = &mut *self.cache.0.borrow_mut();
        if let Some(grants) = cached.by_user.get(&user.name[..]).filter(|_| cached.version == self.version())
        {
            return Arc::clone(grants);
        }
        if cached.version != self.version() || cached.bytes > CACHE_BYTES_MAX {
            *cached = Cached { version: self.version(), ..Cached::default() };
        }

        let grants = cached.by_roles.entry(user.roles.clone()).or_insert_with(|| {
            let ranges =
                self.permissions(user).map(|has| TYPES.len() * (has.key.len() + has.range_end.len()));
            let texts = ranges.chain(user.roles.iter().map(String::len));
            cached.bytes += texts.map(|bytes| ENTRY_BYTES + bytes).sum::<usize>();
            Arc::new(Grants::new(self.permissions(user).collect()))
        });
        cached.bytes += ENTRY_BYTES + user.name.len();
        cached.by_user.insert(user.name[..].into(), Arc::clone(grants));
        Arc::clone(grants)
    }
}

impl Grants {
    fn new(mut permissions: Vec<&Permission>) -> Grants {
        let mut all = Grants::default();
        permissions.sort_by_key(|has| &has.key);
        for has in permissions {
            let by_type = all.0.entry(has.scope).or_default().entry(has.name.clone()).or_default();
            for access in TYPES.into_iter().filter(|access| grants(has, *access)) {
                add(&mut by_type[access as usize], Span::new(&has.key, &has.range_end));
            }
        }
        all
    }

    /// True if there is a permission in a scope. With `access`, it must include that type.
    pub(crate) fn has_scope(&self, scope: Scope, access: Option<Type>) -> bool {
        let mut subjects = self.0.get(&(scope as i32)).into_iter().flat_map(BTreeMap::values);
        subjects.any(|by_type| access.is_none_or(|access| !by_type[access as usize].is_empty()))
    }

    /// True if there is a permission for a subject. With `access`, it must include that type.
    pub(crate) fn has(&self, subject: Subject<'_>, access: Option<Type>) -> bool {
        self.of(subject).is_some_and(|by_type| access.is_none_or(|it| !by_type[it as usize].is_empty()))
    }

    /// True if the permissions cover a range together.
    pub(crate) fn covers(&self, subject: Subject<'_>, Span { begin, end }: Span<'_>, access: Type) -> bool {
        // A range without keys needs a permission for its beginning.
        self.reach(subject, begin, access)
            .is_none_or(|covered| covered > begin && end.is_some_and(|end| *covered >= *end))
    }

    /// Returns the first key from `begin` on that the permissions do not cover, if any.
    pub(crate) fn reach<'a>(
        &'a self,
        subject: Subject<'_>,
        begin: &'a [u8],
        access: Type,
    ) -> Option<&'a [u8]> {
        let ranges = self.ranges(subject, access);
        match ranges[..ranges.partition_point(|range| *range.begin <= *begin)].last() {
            Some(range) => range.end.as_deref().map(|end| end.max(begin)),
            None => Some(begin),
        }
    }

    /// True if the permissions cover any key of a range.
    pub(crate) fn overlaps(&self, subject: Subject<'_>, span: Span<'_>, access: Type) -> bool {
        let ranges = self.ranges(subject, access);
        let next = ranges.get(ranges.partition_point(|range| *range.begin < *span.begin));
        self.reach(subject, span.begin, access) != Some(span.begin)
            || next.is_some_and(|range| span.contains(&range.begin))
    }

    /// Returns the covered ranges, in the form of etcd's requests.
    pub(crate) fn listed(&self, subject: Subject<'_>, access: Type) -> Vec<(Bytes, Bytes)> {
        let encode = |Range { begin, end }: &Range| {
            let range_end = match end.as_deref() {
                None => &[0][..],
                Some(end) if end.strip_suffix(&[0]) == Some(begin) => &[],
                Some(end) => end,
            };
            (Bytes::copy_from_slice(begin), Bytes::copy_from_slice(range_end))
        };
        self.ranges(subject, access).iter().map(encode).collect()
    }

    fn ranges(&self, subject: Subject<'_>, access: Type) -> &[Range] {
        self.of(subject).map_or(&[], |by_type| &by_type[access as usize])
    }

    fn of(&self, (scope, name): Subject<'_>) -> Option<&[Vec<Range>; TYPES.len()]> {
        self.0.get(&(scope as i32))?.get(name)
    }
}

/// Adds a range that begins at or after all others.
fn add(ranges: &mut Vec<Range>, Span { begin, end }: Span<'_>) {
    let end = end.map(Box::from);
    match ranges.last_mut() {
        Some(last) if last.end.as_deref().is_none_or(|last_end| begin <= last_end) => {
            last.end = last.end.take().zip(end).map(|(one, other)| one.max(other));
        }
        _ => ranges.push(Range { begin: begin.into(), end }),
    }
}

impl Clone for Cache {
    fn clone(&self) -> Cache {
        Cache::default()
    }
}

impl PartialEq for Cache {
    fn eq(&self, _: &Cache) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::Rng;

    #[test]
    fn merged_ranges_reach_exactly_as_far_as_the_permissions_of_each_key() {
        let mut rng = Rng::new(1);
        for _ in 0..2_000 {
            let mut permission = || Permission {
                key: vec![rng.between(1, 9) as u8].into(),
                range_end: Bytes::from_iter((0..rng.below(5).min(1)).map(|_| rng.below(10) as u8)),
                perm_type: rng.below(3) as i32,
                ..Permission::default()
            };
            let permissions = [(); 5].map(|()| permission());
            let merged = Grants::new(permissions.iter().collect());
            let keys = Vec::from_iter((0..12).flat_map(|byte| [vec![byte], vec![byte, 0]]));
            for (access, at) in TYPES.into_iter().flat_map(|it| (0..keys.len()).map(move |at| (it, at))) {
                let is_granted = |key: &[u8]| {
                    let covers = |has: &Permission| Span::new(&has.key, &has.range_end).contains(key);
                    permissions.iter().any(|has| grants(has, access) && covers(has))
                };
                let expected = keys[at..].iter().map(Vec::as_slice).find(|key| !is_granted(key));
                assert_eq!(merged.reach((Scope::Store, ""), &keys[at], access), expected, "{permissions:?}");

                let listed = merged.listed((Scope::Store, ""), access);
                let is_listed = listed.iter().any(|(key, end)| Span::new(key, end).contains(&keys[at]));
                assert_eq!(is_listed, is_granted(&keys[at]), "{permissions:?}");
                if keys[at..].iter().take_while(|key| key[0] < 7).any(|key| is_granted(key)) {
                    assert!(merged.overlaps((Scope::Store, ""), Span::new(&keys[at], &[7]), access));
                }
            }
        }
    }
}

//! The watches of all connections of a member.

use super::ConnectionId;
use crate::limits::Limit;
use crate::path;
use crate::protocol::{Event, EventKind};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Kinds of watches, as bits. A connection may have several on one path.
pub(super) type Kinds = u8;

pub(super) const DATA: Kinds = 1;
pub(super) const CHILDREN: Kinds = 2;
pub(super) const PERSISTENT: Kinds = 4;
pub(super) const RECURSIVE: Kinds = 8;
pub(super) const ANY: Kinds = DATA | CHILDREN | PERSISTENT | RECURSIVE;

/// Approximate memory of a watch besides its path, in bytes.
const WATCH_BYTES: usize = 200;
/// Fraction of the memory for watches that one connection may have.
const CONNECTION_SHARE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// Watchers of each path, for each bit of [`Kinds`]. So a change visits only the watches that it fires.
    by_kind: [BTreeMap<Rc<str>, BTreeSet<ConnectionId>>; 4],
    by_connection: BTreeMap<ConnectionId, Owned>,
    /// Memory of each client that has watches, in bytes.
    by_client: BTreeMap<Rc<str>, usize>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Owned {
    client: Rc<str>,
    paths: BTreeMap<Rc<str>, Kinds>,
    bytes: usize,
}

impl Watches {
    /// Counts a connection's watches for another client.
    pub(super) fn set_client(&mut self, id: ConnectionId, client: &str) {
        let owned = self.by_connection.entry(id).or_default();
        refund(&mut self.by_client, &owned.client, owned.bytes);
        owned.client = client.into();
        if owned.bytes > 0 {
            *self.by_client.entry(client.into()).or_default() += owned.bytes;
        }
    }

    /// Adds a watch of one kind, unless it exists. A client may use three quarters of what the others have
    /// left, so a newcomer always finds room.
    pub(super) fn add(
        &mut self,
        id: ConnectionId,
        path: &str,
        kind: Kinds,
        bytes_max: usize,
    ) -> Result<(), Limit> {
        if self.has(id, path, kind) {
            return Ok(());
        }
        let owned = self.by_connection.entry(id).or_default();
        let bytes = WATCH_BYTES + path.len();
        let of_client = self.by_client.get(&owned.client).copied().unwrap_or(0);
        let for_client = bytes_max.saturating_sub(self.bytes - of_client) / 4 * 3;
        if of_client + bytes > for_client || owned.bytes + bytes > bytes_max / CONNECTION_SHARE {
            return Err(Limit::Watches);
        }
        self.by_client.insert(Rc::clone(&owned.client), of_client + bytes);
        self.bytes += bytes;
        owned.bytes += bytes;
        let watchers = self.by_kind[kind.ilog2() as usize].entry(path.into());
        *owned.paths.entry(Rc::clone(watchers.key())).or_default() |= kind;
        watchers.or_default().insert(id);
        Ok(())
    }

    pub(super) fn has(&self, id: ConnectionId, path: &str, kinds: Kinds) -> bool {
        self.by_connection
            .get(&id)
            .and_then(|owned| owned.paths.get(path))
            .is_some_and(|has| has & kinds != 0)
    }

    pub(super) fn remove(&mut self, id: ConnectionId, path: &str, kinds: Kinds) {
        let Some(owned) = self.by_connection.get_mut(&id) else { return };
        let Some(has) = owned.paths.get_mut(path) else { return };
        let removed = *has & kinds;
        *has &= !kinds;
        if *has == 0 {
            owned.paths.remove(path);
        }
        let bytes = bits(removed).count() * (WATCH_BYTES + path.len());
        owned.bytes -= bytes;
        refund(&mut self.by_client, &owned.client, bytes);
        self.remove_watcher(id, path, removed);
    }

    pub(super) fn remove_all(&mut self, id: ConnectionId) {
        let Some(owned) = self.by_connection.remove(&id) else { return };
        refund(&mut self.by_client, &owned.client, owned.bytes);
        for (path, kinds) in owned.paths {
            self.remove_watcher(id, &path, kinds);
        }
    }

    /// Returns each connection that watches this change once, and removes the watches that fire only once.
    pub(super) fn trigger(&mut self, Event { kind, path }: &Event) -> Vec<ConnectionId> {
        let once = fired_once_by(*kind);
        let mut ids: Vec<ConnectionId> = self.watchers(path, once).collect();
        ids.iter().for_each(|id| self.remove(*id, path, once));
        ids.extend(self.watchers(path, PERSISTENT));
        if *kind != EventKind::Children {
            for ancestor in std::iter::successors(Some(path.as_str()), |path| path::parent(path)) {
                ids.extend(self.watchers(ancestor, RECURSIVE));
            }
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Removes a connection's watches that fire only once, for this change. Returns true if it had any.
    pub(super) fn trigger_one(&mut self, id: ConnectionId, Event { kind, path }: &Event) -> bool {
        let has_any = self.has(id, path, fired_once_by(*kind));
        self.remove(id, path, fired_once_by(*kind));
        has_any
    }

    /// Returns the connections that watch any node of a subtree.
    pub(super) fn of_subtree(&self, root: &str) -> BTreeSet<ConnectionId> {
        let ancestors = std::iter::successors(path::parent(root), |path| path::parent(path));
        let mut ids: BTreeSet<_> = ancestors.flat_map(|path| self.watchers(path, RECURSIVE)).collect();
        for paths in &self.by_kind {
            let near = paths.range(Rc::<str>::from(root)..).take_while(|(path, _)| path.starts_with(root));
            ids.extend(near.filter(|(path, _)| path::is_within(path, root)).flat_map(|(_, ids)| ids));
        }
        ids
    }

    /// Returns the number of paths that a connection watches.
    pub(super) fn count_of(&self, id: ConnectionId) -> usize {
        self.by_connection.get(&id).map_or(0, |owned| owned.paths.len())
    }

    /// Returns the number of watched paths. A path counts once for each kind.
    pub(super) fn paths(&self) -> usize {
        self.by_kind.iter().map(BTreeMap::len).sum()
    }

    fn watchers(&self, path: &str, kinds: Kinds) -> impl Iterator<Item = ConnectionId> {
        bits(kinds).filter_map(move |bit| self.by_kind[bit].get(path)).flatten().copied()
    }

    fn remove_watcher(&mut self, id: ConnectionId, path: &str, kinds: Kinds) {
        for bit in bits(kinds) {
            self.bytes -= WATCH_BYTES + path.len();
            if self.by_kind[bit].get_mut(path).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.by_kind[bit].remove(path);
            }
        }
    }
}

fn fired_once_by(kind: EventKind) -> Kinds {
    match kind {
        EventKind::Created | EventKind::Data => DATA,
        EventKind::Deleted => DATA | CHILDREN,
        EventKind::Children => CHILDREN,
    }
}

fn refund(by_client: &mut BTreeMap<Rc<str>, usize>, client: &str, bytes: usize) {
    let Some(held) = by_client.get_mut(client) else { return };
    *held -= bytes;
    if *held == 0 {
        by_client.remove(client);
    }
}

fn bits(kinds: Kinds) -> impl Iterator<Item = usize> {
    (0..ANY.count_ones() as usize).filter(move |bit| kinds & (1 << bit) != 0)
}

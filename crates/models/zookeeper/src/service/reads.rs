//! Requests that the member answers from its own state.

use super::watches::{ANY, CHILDREN, DATA, Kinds, PERSISTENT, RECURSIVE};
use super::{ConnectionId, Turn};
use crate::limits::Limit;
use crate::path;
use crate::protocol::{Acl, ErrorCode, Event, EventKind, Request, Response, SessionId, SetWatches, opcode};
use crate::tree::{Failure, LIST_PART_BYTES, LongList, Lookups, separate};
use std::collections::BTreeMap;

/// Maximum memory of the results of a `multiRead`, in bytes. It is atomic, so it cannot yield.
const MULTI_READ_BYTES_MAX: u64 = 4 << 20;

/// A connection during a read.
pub(super) struct Reader<'a, 'b> {
    pub(super) id: ConnectionId,
    pub(super) session: SessionId,
    pub(super) lookups: Lookups<'a>,
    pub(super) turn: &'a mut Turn<'b>,
    /// Events that precede the reply.
    pub(super) missed: Vec<Event>,
}

/// Progress of a [`Request::CountDescendants`].
#[derive(Clone, Debug, Default)]
pub(super) struct Count {
    nodes: u64,
    after: Vec<u8>,
}

impl Reader<'_, '_> {
    pub(super) fn execute(&mut self, request: &Request) -> Result<Response, Failure> {
        let tree = self.turn.tree;
        Ok(match request {
            _ if opcode::is_lookup(request.opcode()) => {
                let result = self.lookups.execute(request, self.turn.config.limits.result_bytes_max);
                return with_watch(self.id, request, result, self.turn);
            }
            Request::MultiRead(operations) => self.multi_read(operations)?,
            Request::GetEphemerals { prefix } => {
                let mut paths = tree.ephemerals(self.session)?;
                paths.retain(|path| prefix.trim().is_empty() || path.starts_with(prefix));
                Response::Ephemerals(paths)
            }
            Request::SetWatches(watches) => self.set_watches(watches).map(|()| Response::Empty)?,
            Request::AddWatch { path, mode } => {
                self.watch(path, kinds_numbered(&[PERSISTENT, RECURSIVE], 0, *mode)?)?;
                Response::WatchAdded
            }
            Request::CheckWatches { path, kind } | Request::RemoveWatches { path, kind } => {
                let kinds = kinds_numbered(&[CHILDREN, DATA, ANY, PERSISTENT, RECURSIVE], 1, *kind)?;
                if !self.turn.watches.has(self.id, path, kinds) {
                    return Err(ErrorCode::NO_WATCHER.into());
                } else if matches!(request, Request::RemoveWatches { .. }) {
                    self.turn.watches.remove(self.id, path, kinds);
                }
                Response::Empty
            }
            Request::WhoAmI => Response::Identities(self.lookups.caller.names()),
            Request::Unsupported(opcode::RECONFIG) => return Err(ErrorCode::RECONFIG_DISABLED.into()),
            _ => return Err(ErrorCode::UNIMPLEMENTED.into()),
        })
    }

    /// Counts a part of the nodes below `path`. Returns the response after the last part. Like ZooKeeper's, a
    /// long count may see a part of the changes during it.
    pub(super) fn count(&mut self, path: &str, count: &mut Count) -> Result<Option<Response>, Failure> {
        let tree = self.turn.tree;
        let node = self.lookups.permitted(Acl::READ, path)?;
        let total = if path == path::ROOT {
            tree.node_count().saturating_sub(1)
        } else {
            let (nodes, next) = tree.count_part(path, &count.after)?;
            count.nodes += nodes;
            if let Some(next) = next {
                count.after = next;
                return Ok(None);
            }
            node.children + count.nodes
        };
        Ok(Some(Response::Count(i32::try_from(total).unwrap_or(i32::MAX))))
    }

    /// Lists children, without setting a watch. Returns `None` if that needs a further part. `list` is `None`
    /// in the first step, which keeps nothing, because the host has not provided memory yet.
    pub(super) fn list(
        &mut self,
        path: &str,
        with_stat: bool,
        list: Option<&mut LongList>,
    ) -> Result<Option<Response>, Failure> {
        let tree = self.turn.tree;
        let bytes_max = self.turn.config.limits.result_bytes_max;
        let node = self.lookups.permitted(Acl::READ, path)?;
        // Another connection may have put a long list into the cache meanwhile.
        let at_once_bytes = if list.is_some() { 0 } else { bytes_max.min(LIST_PART_BYTES as u64) };
        let names = match (tree.children(path, &node, at_once_bytes), list) {
            (Err(Failure::Limit(_)), Some(list)) => tree.children_part(path, &node, bytes_max, list)?,
            (Err(Failure::Limit(_)), None) if at_once_bytes < bytes_max => None,
            (names, _) => Some(names?),
        };
        Ok(names.map(|names| Response::Children(names, with_stat.then(|| node.stat()))))
    }

    fn multi_read(&mut self, operations: &[Request]) -> Result<Response, Failure> {
        let mut results = Vec::new();
        let mut bytes = 0;
        let bytes_max = self.turn.config.limits.result_bytes_max.min(MULTI_READ_BYTES_MAX);
        self.turn.tree.map().read_each(operations, |operation| {
            // As in ZooKeeper, these reads set no watches.
            let result = separate(self.lookups.execute(operation, bytes_max))?;
            bytes += result.as_ref().map_or(0, Response::bytes);
            let is_large = (bytes + self.lookups.acl_bytes) as u64 > self.turn.config.limits.result_bytes_max;
            if is_large || bytes as u64 > bytes_max || result == Err(ErrorCode::MARSHALLING) {
                return Err(Failure::from(Limit::ReplySize));
            }
            results.push(result);
            Ok(())
        })?;
        Ok(Response::Multi(results))
    }

    fn set_watches(&mut self, set: &SetWatches) -> Result<(), Failure> {
        use EventKind::{Children, Created, Data, Deleted};
        // No watch is set before all nodes are read, because the request may have to run again.
        let mut unfired = Vec::new();
        let mut unread = Ok(());
        for (paths, awaited) in [(&set.data, Data), (&set.exist, Created), (&set.children, Children)] {
            // One frame could otherwise have a large ACL checked 200,000 times.
            let mut known: BTreeMap<&str, Option<EventKind>> = BTreeMap::new();
            for path in paths {
                if let Some(missed) = known.get(path.as_str()).copied() {
                    self.missed.extend(missed.map(|kind| Event { kind, path: path.clone() }));
                    continue;
                }
                // The other reads continue, so that all uncached nodes are fetched together.
                let Ok(node) = self.turn.tree.record(path).map_err(|error| unread = Err(error)) else {
                    continue;
                };
                self.lookups.acl_bytes += node.as_ref().map_or(0, |node| node.acl.bytes());
                if self.lookups.acl_bytes as u64 > self.turn.config.limits.result_bytes_max {
                    return Err(Limit::MultiSize.into());
                }
                let missed = match (node, awaited) {
                    (None, Created) => None,
                    (None, _) => Some(Deleted),
                    (Some(node), _) if !self.lookups.caller.may(Acl::READ, &node.acl) => None,
                    (Some(node), _) if node.imported > set.zxid => Some(awaited),
                    (Some(node), Data) => (node.mzxid > set.zxid).then_some(Data),
                    (Some(node), Children) => (node.pzxid > set.zxid).then_some(Children),
                    (Some(_), _) => Some(Created),
                };
                known.insert(path.as_str(), missed);
                self.missed.extend(missed.map(|kind| Event { kind, path: path.clone() }));
                unfired.extend(
                    missed.is_none().then_some((path, if awaited == Children { CHILDREN } else { DATA })),
                );
            }
        }
        unread?;

        unfired.into_iter().try_for_each(|(path, kind)| self.watch(path, kind))?;
        set.persistent.iter().try_for_each(|path| self.watch(path, PERSISTENT))?;
        Ok(set.recursive.iter().try_for_each(|path| self.watch(path, RECURSIVE))?)
    }

    fn watch(&mut self, path: &str, kind: Kinds) -> Result<(), Limit> {
        self.turn.watches.add(self.id, path, kind, self.turn.config.watch_bytes_max)
    }
}

/// Sets the watch of a lookup with this result, if it asks for one. Returns the reply.
pub(super) fn with_watch(
    id: ConnectionId,
    request: &Request,
    result: Result<Response, Failure>,
    turn: &mut Turn<'_>,
) -> Result<Response, Failure> {
    let (path, kind) = match (request, &result) {
        (Request::Exists { path, watch: true }, Ok(_) | Err(Failure::Refused(ErrorCode::NO_NODE)))
        | (Request::GetData { path, watch: true }, Ok(_)) => (path, DATA),
        (Request::GetChildren { path, watch: true, .. }, Ok(_)) => (path, CHILDREN),
        _ => return result,
    };
    turn.watches.add(id, path, kind, turn.config.watch_bytes_max)?;
    result
}

/// Returns the item with a request's `number`, in a list that begins with the number `first`.
fn kinds_numbered(list: &[Kinds], first: i32, number: i32) -> Result<Kinds, ErrorCode> {
    (first..).zip(list).find(|(own, _)| *own == number).map(|(_, kinds)| *kinds).ok_or(ErrorCode::MARSHALLING)
}

//! Requests that read one node. The service runs them on its own state, and the log between pipelined writes.

use super::{Failure, Record, Tree, separate};
use crate::acl::Caller;
use crate::protocol::{Acl, ErrorCode, Request, Response};
use synod_replica::model::ModelError;

/// Size that a child counts besides its name, in bytes. It decides where a command ends, so it must not
/// depend on the platform.
const NAME_BYTES: usize = 24;

/// The reads of one client, which count their work.
pub(crate) struct Lookups<'a> {
    tree: &'a Tree,
    pub(crate) caller: &'a Caller,
    /// Size of the ACLs that were checked, in bytes.
    pub(crate) acl_bytes: usize,
}

impl Tree {
    pub(crate) fn lookups<'a>(&'a self, caller: &'a Caller) -> Lookups<'a> {
        Lookups { tree: self, caller, acl_bytes: 0 }
    }
}

impl Lookups<'_> {
    /// Executes a [lookup](crate::protocol::opcode::is_lookup), without setting its watch.
    pub(crate) fn execute(&mut self, request: &Request, list_bytes_max: u64) -> Result<Response, Failure> {
        Ok(match request {
            Request::Exists { path, .. } if path.contains('\0') => {
                return Err(ErrorCode::BAD_ARGUMENTS.into());
            }
            Request::Exists { path, .. } => Response::Stat(self.permitted(Acl::READ, path)?.stat()),
            Request::GetData { path, .. } => {
                let node = self.permitted(Acl::READ, path)?;
                Response::Data(self.tree.data(path, &node)?, node.stat())
            }
            Request::GetChildren { path, with_stat, .. } => {
                let node = self.permitted(Acl::READ, path)?;
                let names = self.tree.children(path, &node, list_bytes_max)?;
                Response::Children(names, with_stat.then(|| node.stat()))
            }
            Request::GetAcl { path } => {
                let node = self.permitted(Acl::READ | Acl::ADMIN, path)?;
                Response::Acl(self.caller.view(&node.acl), node.stat())
            }
            Request::Sync { path } => Response::Synced(path.clone()),
            Request::Ping => Response::Empty,
            _ => return Err(ErrorCode::UNIMPLEMENTED.into()),
        })
    }

    /// Executes a lookup and deducts its size from `room`. Returns `None` if it does not fit.
    ///
    /// All members decide alike, whatever they have cached: a list that exceeds its limit does not fit
    /// either.
    pub(crate) fn execute_within(
        mut self,
        request: &Request,
        room: &mut usize,
    ) -> Result<Option<Result<Response, ErrorCode>>, ModelError> {
        let bytes_min = match request {
            Request::GetData { path, .. } => {
                self.tree.record(path)?.map(|node| node.stat().data_length as u64)
            }
            Request::GetChildren { path, .. } => {
                self.tree.record(path)?.map(|node| node.children.saturating_mul(NAME_BYTES as u64))
            }
            _ => None,
        };
        if bytes_min.is_some_and(|bytes| bytes > *room as u64) {
            return Ok(None);
        }
        let result = match self.execute(request, *room as u64) {
            Err(Failure::Limit(_)) => return Ok(None),
            result => separate(result)?,
        };

        let bytes = self.acl_bytes
            + match &result {
                Ok(Response::Data(Some(data), _)) => data.len(),
                Ok(Response::Children(names, _)) => names.iter().map(|name| NAME_BYTES + name.len()).sum(),
                _ => 0,
            };
        let Some(left) = room.checked_sub(bytes) else { return Ok(None) };
        *room = left;
        Ok(Some(result))
    }

    pub(crate) fn permitted(&mut self, permissions: i32, path: &str) -> Result<Record, Failure> {
        let node = self.tree.record(path)?.ok_or(ErrorCode::NO_NODE)?;
        self.acl_bytes += node.acl.bytes();
        self.caller.require(permissions, &node.acl)?;
        Ok(node)
    }
}

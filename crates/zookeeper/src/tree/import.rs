//! The copy of another server's tree, with its versions, counters, ACLs and zxids.

use super::Tree;
use super::draft::Draft;
use super::layout::ImportPhase::{Aborted, Finished, Running};
use super::layout::Record;
use crate::acl::StoredAcl;
use crate::command::{ImportError, ImportStep, Node};
use crate::path;
use crate::protocol::{SessionId, Zxid};
use synod_replica::model::{Context, ModelError};

/// Highest zxid of a source. A higher one is refused, so that zxids cannot overflow.
const ZXID_MAX: Zxid = Zxid(1 << 62);

type Imported = Result<Result<(), ImportError>, ModelError>;

impl Tree {
    /// True between the beginning and the end of an import. Clients are refused meanwhile.
    pub fn is_importing(&self) -> bool {
        matches!(self.meta.import, Some((_, Running)))
    }

    pub(super) fn import(&mut self, context: &Context, id: u64, step: ImportStep) -> Imported {
        let has_nodes = !self.is_importing() && self.meta.node_count > path::BUILT_IN.len() as u64;
        let phase = self.meta.import.filter(|(latest, _)| *latest == id).map(|(_, phase)| phase);
        let next = match (step, phase) {
            (ImportStep::Begin { .. } | ImportStep::Nodes { .. }, _) if context.cluster.exceeds_quota => {
                return Ok(Err(ImportError::NoSpace));
            }
            (ImportStep::Begin { .. }, None) if has_nodes => return Ok(Err(ImportError::NotEmpty)),
            (ImportStep::Begin { zxid }, None) if zxid > ZXID_MAX => {
                return Ok(Err(ImportError::ZxidTooHigh(zxid)));
            }
            (ImportStep::Begin { zxid }, None) => {
                self.meta.zxid = self.meta.zxid.max(zxid);
                self.discard_nodes().map(|()| Running)?
            }
            (ImportStep::Begin { .. }, Some(Running)) => Running,
            (ImportStep::Nodes { nodes }, Some(Running)) => return self.add_nodes(context, nodes),
            (ImportStep::Finish, Some(Running | Finished)) => Finished,
            (ImportStep::Abort, Some(Running)) => self.discard_nodes().map(|()| Aborted)?,
            (ImportStep::Abort, Some(Aborted)) => Aborted,
            _ => return Ok(Err(ImportError::NotRunning)),
        };
        self.meta.import = Some((id, next));
        Ok(Ok(()))
    }

    /// Begins an empty tree. The old one has only built-in and imported nodes, so no ephemerals or timers.
    fn discard_nodes(&mut self) -> Result<(), ModelError> {
        self.table.discard(&self.meta.key(&[]))?;
        (self.meta.generation, self.meta.node_count) = (self.meta.generation + 1, 0);
        self.forget_nodes();
        self.maybe_initialise();
        // The watches of an earlier session would miss nodes whose zxids are below those that it has seen.
        self.skip_to(self.zxid());
        Ok(())
    }

    fn add_nodes(&mut self, context: &Context, nodes: Vec<Node>) -> Imported {
        let mut draft = Draft::new(self, context);
        let mut zxid = self.zxid();
        for node in nodes {
            zxid = zxid.max(node.stat.czxid).max(node.stat.mzxid).max(node.stat.pzxid);
            if let Err(why) = add_node(&mut draft, &node)? {
                return Ok(Err(ImportError::Node(node.path, why)));
            }
        }
        if zxid > ZXID_MAX {
            return Ok(Err(ImportError::ZxidTooHigh(zxid)));
        }
        for (path, edit) in draft.finish().nodes {
            self.store_node(&path, edit);
        }
        self.meta.zxid = zxid;
        Ok(Ok(()))
    }
}

fn add_node(
    draft: &mut Draft<'_>,
    Node { path, data, acl, stat }: &Node,
) -> Result<Result<(), &'static str>, ModelError> {
    if !path::is_valid(path) {
        return Ok(Err("its path is invalid or too long"));
    } else if stat.ephemeral_owner != SessionId::default() {
        return Ok(Err("it is ephemeral"));
    }
    let before = draft.get(path)?;
    if let Some(parent_path) = path::parent(path).filter(|_| before.is_none()) {
        let Some(parent) = draft.get(parent_path)? else { return Ok(Err("its parent is missing")) };
        let changed = Record { children: parent.children + 1, ..parent.clone() };
        draft.set(parent_path, Some(parent), Some(changed));
    }
    let record = Record {
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        pzxid: stat.pzxid,
        ctime: stat.ctime,
        mtime: stat.mtime,
        version: stat.version.into(),
        aversion: stat.aversion.into(),
        // The visible cversion is twice the number of creations, minus the children.
        created: u64::from(stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2),
        children: before.as_ref().map_or(0, |before| before.children),
        acl: StoredAcl::new(acl.clone()),
        data: data.clone().into(),
        ..Record::default()
    };
    draft.set(path, before, Some(record));
    Ok(Ok(()))
}

//! The copy of a subtree from another server, with its versions, counters, ACLs and zxids.
//!
//! Nodes are stored in their final places, but are hidden from clients, who keep using the rest of the tree.
//! The subtree's root waits outside. So the last step, which adds it to its parent, is a small and atomic
//! change however large the subtree is.

use super::Tree;
use super::draft::{Draft, Edit};
use super::layout::{self, IMPORT, Record};
use crate::acl::StoredAcl;
use crate::command::ImportProgress::{self, Done, More};
use crate::command::{ImportError, ImportStep, Node};
use crate::path;
use crate::protocol::{SessionId, Zxid};
use std::collections::BTreeSet;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::{Context, ModelError};

/// Highest zxid of a source. A higher one is refused, so that zxids cannot overflow.
const ZXID_MAX: Zxid = Zxid(1 << 62);
/// Maximum number of nodes that are read back or removed at a time.
const PAGE_NODES_MAX: usize = 500;
/// Size at which such a page ends, in bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;

type Imported<T = ImportProgress> = Result<Result<T, ImportError>, ModelError>;

/// The latest import.
#[derive(Debug, Default)]
pub(super) struct Import {
    id: u64,
    phase: Phase,
    root: String,
    root_node: Option<Record>,
    /// Number of stored nodes below the root.
    pub(super) hidden_nodes: u64,
    /// Highest zxid in the nodes.
    zxid: Zxid,
    /// Path of the last removed node, so that the next page need not pass all tombstones.
    last_removed: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    Running,
    Removing,
    Finished,
    #[default]
    Aborted,
}

wire_format!(struct Import { id, phase, root, root_node, hidden_nodes, zxid, last_removed });
wire_format!(enum Phase { 0 => Running, 1 => Removing, 2 => Finished, 3 => Aborted });

impl Import {
    /// True if clients can neither see nor create this node.
    pub(super) fn hides(&self, path: &str) -> bool {
        self.is_active() && path::is_within(path, &self.root) && !path::BUILT_IN.contains(&path)
    }

    fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Removing)
    }
}

impl Tree {
    /// True while the whole tree is being imported. Clients are refused meanwhile.
    pub fn is_importing(&self) -> bool {
        self.import.is_active() && self.import.root == path::ROOT
    }

    /// Returns a page of the unfinished import's nodes. `after` is the last path of the previous page.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn imported_after(&self, after: Option<&str>) -> Result<Vec<Node>, ModelError> {
        let records = match after {
            None => {
                self.import.root_node.iter().map(|root| (self.import.root.clone(), root.clone())).collect()
            }
            Some(path) if self.import.is_active() && path::is_valid(path) => self.hidden_after(after)?,
            Some(_) => Vec::new(),
        };
        records.into_iter().map(|(path, record)| self.to_node(path, &record)).collect()
    }

    pub(super) fn import(&mut self, context: &Context, id: u64, step: ImportStep) -> Imported {
        let result = match (step, (self.import.id == id).then_some(self.import.phase)) {
            (ImportStep::Begin { root }, None) => self.begin(id, root)?,
            (ImportStep::Nodes { nodes }, Some(Phase::Running)) => self.add_nodes(nodes)?,
            (ImportStep::Finish { zxid }, Some(Phase::Running)) => self.finish(context, zxid)?,
            (ImportStep::Abort, Some(Phase::Running | Phase::Removing)) => Ok(self.remove_page()?),
            (ImportStep::Begin { .. }, Some(Phase::Running))
            | (ImportStep::Finish { .. }, Some(Phase::Finished))
            | (ImportStep::Abort, Some(Phase::Aborted)) => Ok(Done),
            _ => Err(ImportError::NotRunning),
        };
        if result.is_ok() {
            self.table.put(IMPORT, self.import.to_bytes());
        }
        Ok(result)
    }

    fn begin(&mut self, id: u64, root: String) -> Imported {
        self.maybe_initialise();
        if let Err(error) = self.parent_for(&root)? {
            return Ok(Err(error));
        }
        if self.import.is_active() && self.remove_page()? == More {
            return Ok(Ok(More));
        }
        self.import = Import { id, phase: Phase::Running, root, ..Import::default() };
        Ok(Ok(Done))
    }

    /// Checks that there is a place for a subtree, and returns its parent. The whole tree has none.
    fn parent_for(&self, root: &str) -> Imported<Option<Record>> {
        let why = match self.record(path::parent(root).unwrap_or_default())? {
            _ if root == path::ROOT && self.has_client_data() => return Ok(Err(ImportError::NotEmpty)),
            _ if root == path::ROOT => return Ok(Ok(None)),
            _ if !path::is_valid(root) || path::is_within(root, path::SYSTEM) => {
                "its path is invalid or reserved"
            }
            _ if self.record(root)?.is_some() => {
                "it exists in the cluster. Delete it there, unless it is in use"
            }
            Some(parent) if parent.owner().is_none() => return Ok(Ok(Some(parent))),
            _ => "its parent is missing in the cluster. Create that as a persistent node",
        };
        Ok(Err(ImportError::Node(root.to_owned(), why)))
    }

    fn add_nodes(&mut self, nodes: Vec<Node>) -> Imported {
        let zxids = nodes.iter().flat_map(|Node { stat, .. }| [stat.czxid, stat.mzxid, stat.pzxid]);
        let zxid = zxids.fold(self.import.zxid, Zxid::max);
        let mut earlier = BTreeSet::new();
        for node in &nodes {
            if let Some(why) = self.objection_to(node, &earlier)? {
                return Ok(Err(ImportError::Node(node.path.clone(), why)));
            }
            earlier.insert(node.path.as_str());
        }

        self.import.zxid = zxid;
        nodes.into_iter().try_for_each(|node| self.add_node(node))?;
        Ok(Ok(Done))
    }

    /// Returns the reason why a node cannot be added after the `earlier` ones of its step.
    fn objection_to(
        &self,
        node: &Node,
        earlier: &BTreeSet<&str>,
    ) -> Result<Option<&'static str>, ModelError> {
        let path = &node.path;
        let parent = path::parent(path).unwrap_or_default();
        Ok(if !path::is_valid(path) {
            Some("its path is invalid or too long")
        } else if !path::is_within(path, &self.import.root) || path::is_within(path, path::SYSTEM) {
            Some("it is outside of the subtree")
        } else if node.stat.ephemeral_owner != SessionId::default() {
            Some("it is ephemeral")
        } else if *path != self.import.root && !earlier.contains(parent) && self.hidden(parent)?.is_none() {
            Some("its parent is missing")
        } else {
            None
        })
    }

    fn add_node(&mut self, Node { path, data, acl, stat }: Node) -> Result<(), ModelError> {
        // The step may be a retry.
        if self.hidden(&path)?.is_some() {
            return Ok(());
        }
        if let Some(parent_path) = path::parent(&path).filter(|_| path != self.import.root) {
            let parent = self.hidden(parent_path)?.expect("the step was validated");
            let changed = Record { children: parent.children + 1, ..parent.clone() };
            self.store_hidden(parent_path, Some(parent), changed);
            self.import.hidden_nodes += 1;
        }
        let record = Record {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            imported: self.zxid(),
            ctime: stat.ctime,
            mtime: stat.mtime,
            version: stat.version.into(),
            aversion: stat.aversion.into(),
            // The visible cversion is twice the number of creations, minus the children.
            created: u64::from(stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2),
            acl: StoredAcl::new(acl),
            data: data.into(),
            ..Record::default()
        };
        self.store_hidden(&path, None, record);
        Ok(())
    }

    fn finish(&mut self, context: &Context, zxid: Zxid) -> Imported {
        let path = self.import.root.clone();
        let zxid = zxid.max(self.import.zxid);
        let (root, parent) = match (self.import.root_node.clone(), self.parent_for(&path)?) {
            _ if zxid > ZXID_MAX => return Ok(Err(ImportError::ZxidTooHigh(zxid))),
            (_, Err(error)) => return Ok(Err(error)),
            (None, _) => return Ok(Err(ImportError::Node(path, "it was not sent"))),
            (Some(root), Ok(parent)) => (root, parent),
        };

        self.import = Import { id: self.import.id, phase: Phase::Finished, ..Import::default() };
        self.meta.zxid = self.meta.zxid.max(zxid);
        let mut draft = Draft::new(self, context);
        if let Some((parent_path, parent)) = path::parent(&path).zip(parent) {
            draft.insert(&path, root, parent_path, parent);
        } else {
            // This root replaces one that clients may watch, and inherits its child `/zookeeper`.
            let root = Record { children: root.children + 1, imported: Zxid(self.zxid().0 + 1), ..root };
            draft.set(&path, self.record(&path)?, Some(root));
        }
        self.store(draft.finish());
        if let Some(changes) = &mut self.changes {
            changes.imported.push(path);
        }
        Ok(Ok(Done))
    }

    fn remove_page(&mut self) -> Result<ImportProgress, ModelError> {
        self.import.phase = Phase::Removing;
        self.import.root_node = None;
        let page = self.hidden_after(self.import.last_removed.as_deref())?;
        if page.is_empty() {
            self.import = Import { id: self.import.id, phase: Phase::Aborted, ..Import::default() };
            return Ok(Done);
        }
        for (path, record) in page {
            self.store_node(&path, Edit { before: Some(record), after: None });
            self.import.hidden_nodes = self.import.hidden_nodes.saturating_sub(1);
            self.import.last_removed = Some(path);
        }
        Ok(More)
    }

    fn hidden(&self, path: &str) -> Result<Option<Record>, ModelError> {
        if path == self.import.root { Ok(self.import.root_node.clone()) } else { self.stored_record(path) }
    }

    fn store_hidden(&mut self, path: &str, before: Option<Record>, after: Record) {
        if path == self.import.root {
            self.import.root_node = Some(after);
        } else {
            self.store_node(path, Edit { before, after: Some(after) });
        }
    }

    /// Returns a page of the nodes below the import's root.
    fn hidden_after(&self, after: Option<&str>) -> Result<Vec<(String, Record)>, ModelError> {
        let after = after.map(layout::node_key).unwrap_or_default();
        // The root's children and their descendants are two ranges of keys.
        let ranges = match self.import.root.as_str() {
            path::ROOT => vec![path::ROOT.to_owned()],
            root => vec![format!("{root}\0"), format!("{root}/")],
        };

        let mut page = Vec::new();
        let mut bytes = 0;
        for range in ranges {
            let prefix = layout::nodes_prefix(&range);
            if !page.is_empty() || after > prefix && !after.starts_with(&prefix) {
                continue;
            }
            self.scan(&prefix, &after, &mut |key, value| {
                let path = layout::path_of(&[&range, layout::text(key)?].concat());
                if self.import.hides(&path) {
                    let record: Record = layout::decode(value.clone())?;
                    bytes += path.len() + record.acl.bytes() + record.stat().data_length as usize;
                    page.push((path, record));
                }
                Ok(page.len() < PAGE_NODES_MAX && bytes < PAGE_BYTES_MAX)
            })?;
        }
        Ok(page)
    }
}

//! An operator who imports a subtree again and again, while the clients watch, read and delete its nodes.
//!
//! Some imports are aborted or abandoned. Each has its own data, so a node that is left over is recognised.

use super::ledger::State;
use super::{Checked, Cluster, IMPORT_FINISHED, IMPORT_REMOVED, ensure};
use crate::engine::Run;
use crate::workloads::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use synod_api::zookeeper::ImportRequest;
use synod_protocols::{Rng, Wire};
use synod_zookeeper::protocol::{Acl, Stat, Zxid};
use synod_zookeeper::{Applied, ImportProgress, ImportStep, Node, is_within};

pub(super) const ROOT: &str = "/m";
/// The root, and the children of which each import has one.
pub(super) const PATHS: [&str; 3] = [ROOT, "/m/x", "/m/y"];
/// Maximum number of zxids by which the source is ahead.
const LEAD_MAX: u64 = 20;

pub(super) struct Importer {
    rng: Rng,
    id: u64,
    /// The remaining steps, the next one last. It is sent until the log has it, so there are duplicates.
    steps: Vec<ImportStep>,
}

impl Importer {
    pub(super) fn new(rng: Rng) -> Importer {
        Importer { rng, id: 0, steps: Vec::new() }
    }

    /// Sends the next step. `zxid` is the last one of the cluster.
    pub(super) fn act(&mut self, cluster: &mut Cluster<'_>, zxid: Zxid) {
        if self.steps.is_empty() && self.rng.chance(1, 4) {
            self.id += 1;
            self.steps.extend(match self.rng.below(4) {
                0 => None,
                1 => Some(ImportStep::Abort),
                _ => Some(ImportStep::Finish { zxid: Zxid(zxid.0 + self.rng.below(LEAD_MAX) as i64) }),
            });
            self.steps.push(ImportStep::Nodes { nodes: source(self.id) });
            self.steps.push(ImportStep::Begin { root: ROOT.into() });
        }
        if let Some(step) = self.steps.last()
            && let Some(member) = cluster.any_member(0, &mut self.rng)
        {
            let body = ImportRequest { id: self.id, step: STANDARD.encode(step.to_bytes()) };
            Request::post("/v1/zookeeper/import", &body).send(cluster, member);
        }
    }

    pub(super) fn on_applied(&mut self, run: &mut Run<'_>, id: u64, step: &ImportStep, applied: &Applied) {
        match applied {
            Applied::Import(Ok(ImportProgress::More)) => run.reach(IMPORT_REMOVED),
            _ if id != self.id || self.steps.last() != Some(step) => {}
            Applied::Import(Ok(ImportProgress::Done)) => _ = self.steps.pop(),
            Applied::Import(Err(_)) => self.steps.clear(),
            _ => {}
        }
    }
}

/// Checks a change: the subtree gains nodes only when the import `finished` ends, and then equals its source.
pub(super) fn check(run: &mut Run<'_>, finished: Option<u64>, before: &State, after: &State) -> Checked {
    let mut subtree = after.values().map(|node| &**node).filter(|node| is_within(&node.path, ROOT));
    let Some(id) = finished else {
        let is_known = subtree.all(|node| node.path == ROOT || before.contains_key(node.path.as_str()));
        return ensure(is_known, "imports", || "a node of an unfinished import is visible".to_owned());
    };
    run.reach(IMPORT_FINISHED);
    ensure(!before.contains_key(ROOT), "imports", || format!("import {id} has replaced a client's node"))?;
    ensure(subtree.eq(&source(id)), "imports", || format!("import {id} differs from its source"))
}

fn source(id: u64) -> Vec<Node> {
    let node = |path: &str, children| Node {
        path: path.to_owned(),
        data: Some(id.to_le_bytes().to_vec().into()),
        acl: Acl::open(),
        stat: Stat {
            version: 7,
            cversion: 4 + children,
            num_children: children,
            data_length: 8,
            ..Stat::default()
        },
    };
    vec![node(ROOT, 1), node(PATHS[1 + id as usize % 2], 0)]
}

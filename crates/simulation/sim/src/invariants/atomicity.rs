//! Checks atomic commit: all machines decide the same, and no bank applies a transaction twice.

use litemap::LiteMap;
use synod_protocols::NodeId;
use synod_protocols::commit::Decision;

/// All decisions so far, by the names of their transactions.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Decisions {
    decided: LiteMap<String, Decision>,
    applied: LiteMap<(NodeId, String), Decision>,
}

impl Decisions {
    /// True if no transaction is decided.
    pub(crate) fn is_empty(&self) -> bool {
        self.decided.is_empty()
    }

    /// True if some machine has decided this transaction.
    pub(crate) fn is_decided(&self, name: &str) -> bool {
        self.decided.contains_key(name)
    }

    /// Checks a decision that a machine has made or applied.
    pub(crate) fn on_decided(&mut self, id: NodeId, name: &str, decision: Decision) -> Result<(), String> {
        match *self.decided.entry(name.to_owned()).or_insert(decision) {
            first if first == decision => Ok(()),
            // The laboratory page looks for "another said".
            first => Err(format!("{name}: {id} said {decision}, but another said {first}")),
        }
    }

    /// Checks that a bank has not committed this transaction before.
    pub(crate) fn on_applied(&mut self, id: NodeId, name: &str, decision: Decision) -> Result<(), String> {
        match self.applied.insert((id, name.to_owned()), decision) {
            Some(Decision::Commit) => Err(format!("{id} applies {name} twice")),
            _ => Ok(()),
        }
    }
}

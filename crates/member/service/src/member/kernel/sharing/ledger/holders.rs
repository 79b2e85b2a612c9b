//! The clients and hosts above the connections, with the amounts that each of them holds.

use super::Amounts;
use crate::member::sharing::{Client, Host};
use std::collections::BTreeMap;
use std::mem;

pub(super) const KNOWN: usize = 0;
pub(super) const STRANGERS: usize = 1;

/// A connection refers to its holders by position, because each request changes their amounts several times.
pub(super) struct Holders {
    pub nodes: Vec<Holder>,
    unused: Vec<usize>,
    pub positions: BTreeMap<HolderName, usize>,
}

/// The position of a holder's parent, and its name there.
pub(super) type HolderName = (usize, Client);

#[derive(Default)]
pub(super) struct Holder {
    name: HolderName,
    connections: usize,
    pub held: Amounts,
}

impl Holders {
    pub(super) fn new() -> Holders {
        let nodes = vec![Holder::default(), Holder::default()];
        Holders { nodes, unused: Vec::new(), positions: BTreeMap::new() }
    }

    /// Returns the path for a connection, which must leave it later.
    pub(super) fn enter(&mut self, is_stranger: bool, client: Client, host: Host) -> [usize; 3] {
        let all = if is_stranger { STRANGERS } else { KNOWN };
        let client = self.child((all, client));
        [all, client, self.child((client, Client::Address(host)))]
    }

    pub(super) fn leave(&mut self, [_, path @ ..]: [usize; 3]) {
        for at in path {
            self.nodes[at].connections -= 1;
            if self.nodes[at].connections == 0 {
                self.positions.remove(&mem::take(&mut self.nodes[at]).name);
                self.unused.push(at);
            }
        }
    }

    fn child(&mut self, name: HolderName) -> usize {
        let at = *self.positions.entry(name).or_insert_with_key(|name| {
            let at = self.unused.pop().unwrap_or(self.nodes.len());
            self.nodes.resize_with(self.nodes.len().max(at + 1), Holder::default);
            self.nodes[at].name = name.clone();
            at
        });
        self.nodes[at].connections += 1;
        at
    }
}

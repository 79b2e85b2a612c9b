//! Reachability between all nodes of an acyclic graph.
//!
//! Each node has a row with a bit for every node, which takes quadratic memory. But a node that reaches one
//! transaction of a session also reaches the later ones. So if there are few sessions, a row has only the
//! first node that is reached in each.

use super::graph::Graph;

/// Number of nodes between two calls of the stop callback.
const STOP_INTERVAL: usize = 1 << 10;

/// The form of the rows.
pub(super) struct Layout {
    /// Chain of each node. An edge leads from each node to the next higher one of its chain.
    chains: Vec<u32>,
    /// True if a row has a bit for each node, and false if it has a word for each chain.
    has_bits: bool,
    /// Number of words in a row.
    width: usize,
}

impl Layout {
    /// Chooses the smaller form for nodes in `count` chains.
    pub(super) fn new(chains: Vec<u32>, count: usize) -> Layout {
        let words = chains.len().div_ceil(u32::BITS as usize);
        Layout { chains, has_bits: words < count, width: words.min(count) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.width.saturating_mul(self.chains.len()).saturating_mul(size_of::<u32>())
    }

    /// Returns the place of a node in a row, and its word. The words of a chain descend, so that 0 is no
    /// node.
    fn word(&self, node: u32) -> (usize, u32) {
        match self.has_bits {
            true => ((node / u32::BITS) as usize, 1 << (node % u32::BITS)),
            false => (self.chains[node as usize] as usize, !node),
        }
    }

    fn contains(&self, row: &[u32], node: u32) -> bool {
        let (place, word) = self.word(node);
        if self.has_bits { row[place] & word != 0 } else { row[place] >= word }
    }

    fn unite(&self, row: &mut [u32], other: &[u32]) {
        let pairs = row.iter_mut().zip(other);
        match self.has_bits {
            true => pairs.for_each(|(own, other)| *own |= other),
            false => pairs.for_each(|(own, other)| *own = (*own).max(*other)),
        }
    }
}

pub(super) struct Reach<'a> {
    layout: &'a Layout,
    rows: Vec<u32>,
}

impl<'a> Reach<'a> {
    /// `order` must be a topological order of the graph. `None` if it was stopped.
    pub(super) fn of(
        layout: &'a Layout,
        graph: &Graph,
        order: &[u32],
        stop: &mut dyn FnMut() -> bool,
    ) -> Option<Reach<'a>> {
        let mut reach = Reach { layout, rows: vec![0; layout.width * order.len()] };
        let mut places = vec![0u32; order.len()];
        (0..).zip(order).for_each(|(at, node)| places[*node as usize] = at);
        let mut row = vec![0; layout.width];
        let mut targets: Vec<u32> = Vec::new();
        for (done, node) in order.iter().rev().enumerate() {
            if done.is_multiple_of(STOP_INTERVAL) && stop() {
                return None;
            }
            row.fill(0);
            targets.clear();
            targets.extend(graph.next(*node));
            // The nearest first: they often lead to the others, and then these add nothing.
            targets.sort_unstable_by_key(|next| places[*next as usize]);
            for next in &targets {
                if !layout.contains(&row, *next) {
                    let (place, word) = layout.word(*next);
                    layout.unite(&mut row[place..=place], &[word]);
                    layout.unite(&mut row, reach.row(*next));
                }
            }
            reach.rows[*node as usize * layout.width..][..layout.width].copy_from_slice(&row);
        }
        Some(reach)
    }

    /// True if there is a path.
    pub(super) fn has(&self, from: u32, to: u32) -> bool {
        self.layout.contains(self.row(from), to)
    }

    /// True if an edge would close a cycle.
    pub(super) fn closes(&self, from: u32, to: u32) -> bool {
        from == to || self.has(to, from)
    }

    fn row(&self, node: u32) -> &[u32] {
        &self.rows[node as usize * self.layout.width..][..self.layout.width]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_have_the_paths_of_the_graph() {
        const NODES: u32 = 100;
        let sessions = (0..NODES - 3).map(|node| (node, node + 3));
        let reads = (0..NODES - 20).step_by(7).map(|node| (node, node + 1 + node % 19));
        let graph = Graph::new(NODES as usize, sessions.chain(reads));
        let order = graph.sorted_by_number().expect("all edges ascend");
        for count in [3, 100] {
            let layout = Layout::new((0..NODES).map(|node| node % 3).collect(), count);
            assert_eq!(layout.has_bits, count == 100);
            let reach = Reach::of(&layout, &graph, &order, &mut || false).expect("it is not stopped");
            for (from, to) in (0..NODES * NODES).map(|pair| (pair / NODES, pair % NODES)) {
                assert_eq!(reach.has(from, to), from != to && graph.through(from, to).is_some());
            }
        }
    }
}

//! A solver for constraints of this form: one of two sets of edges must be added to a directed graph, and the
//! graph must not have a cycle.
//!
//! It is a SAT solver with clause learning (Moskewicz et al., "Chaff", DAC 2001). Its theory is acyclicity,
//! as in MonoSAT (Bayless et al., AAAI 2015): a cycle becomes a clause, which forbids its choices together.
//!
//! The graph keeps a topological order while edges are added (Pearce and Kelly, JEA 2006). Removing edges
//! does not invalidate it.
//!
//! Most constraints are never decided: it is enough that the order agrees with one of their sides. Only if it
//! agrees with neither, the solver chooses the side that changes the order least. So a good initial order
//! needs few choices, and hardly any conflicts.
//!
//! A *literal* is one of the two sides of a constraint: `2 * constraint + side`.

use crate::search::limits::{OUT_OF_MEMORY, STOPPED};
use rustc_hash::FxHashSet;

/// Literal of edges that are always in the graph.
const FIXED: u32 = u32::MAX;
/// Value of a constraint without a choice.
const OPEN: u8 = 2;
/// Reason of a choice that no clause forced.
const CHOSEN: u32 = u32::MAX;
/// Number of visited constraints and edges between two calls of the stop callback.
const STOP_INTERVAL: u64 = 1 << 14;
/// Number of conflicts before the first restart. It grows by half each time.
const RESTART_AFTER: u64 = 128;

/// Edges of both sides of each constraint.
pub(super) struct Constraints {
    edges: Vec<(u32, u32)>,
    /// Start of the edges of each literal, and the end of the last.
    starts: Vec<usize>,
}

impl Constraints {
    pub(super) fn new() -> Constraints {
        Constraints { edges: Vec::new(), starts: vec![0] }
    }

    /// Adds one side of a constraint.
    pub(super) fn push(&mut self, edges: impl Iterator<Item = (u32, u32)>) {
        self.edges.extend(edges);
        self.starts.push(self.edges.len());
    }

    fn count(&self) -> usize {
        (self.starts.len() - 1) / 2
    }

    fn of(&self, literal: u32) -> &[(u32, u32)] {
        &self.edges[self.starts[literal as usize]..self.starts[literal as usize + 1]]
    }

    pub(super) fn bytes(&self) -> usize {
        self.edges.len() * size_of::<(u32, u32)>() + self.starts.len() * size_of::<usize>()
    }
}

/// Result of [`solve`].
pub(super) enum Solved {
    /// A topological order of all nodes, with one side of each constraint.
    Order(Vec<u32>),
    /// Every choice leads to a cycle. These are the edges of the cycles, each with the number of its
    /// constraint, or `None` for a fixed edge.
    Impossible(Vec<(u32, u32, Option<u32>)>),
    /// A limit was reached.
    Spent(&'static str),
}

/// Chooses one side of each constraint. `order` is a topological order of the graph of the `fixed` edges.
pub(super) fn solve(
    order: &[u32],
    fixed: impl Iterator<Item = (u32, u32)>,
    constraints: &Constraints,
    bytes_max: usize,
    stop: &mut dyn FnMut() -> bool,
) -> Solved {
    let mut solver = Solver::new(Ordered::new(order, fixed), constraints);
    let mut conflicts = 0;
    let mut restart_after = RESTART_AFTER;
    let mut next_stop = STOP_INTERVAL;
    loop {
        let visited = solver.visited + solver.graph.visited;
        if visited >= next_stop {
            next_stop = visited + STOP_INTERVAL;
            if stop() {
                return Solved::Spent(STOPPED);
            }
        }
        if solver.bytes > bytes_max {
            return Solved::Spent(OUT_OF_MEMORY);
        }
        if let Some(clause) = solver.propagate() {
            if solver.levels.is_empty() {
                let constraint = |literal: u32| (literal != FIXED).then_some(literal / 2);
                let edges = solver.graph.cycles.iter().map(|(from, to, by)| (*from, *to, constraint(*by)));
                return Solved::Impossible(edges.collect());
            }
            solver.learn(clause);
            conflicts += 1;
            if conflicts == restart_after {
                (conflicts, restart_after) = (0, restart_after + restart_after / 2);
                solver.retreat(0);
            }
        } else if !solver.choose() {
            return Solved::Order(solver.graph.order());
        }
    }
}

/// A graph with a topological order.
struct Ordered {
    position: Vec<u32>,
    next: Vec<Vec<(u32, u32)>>,
    previous: Vec<Vec<u32>>,
    /// Added edges, without the fixed ones.
    added: Vec<(u32, u32)>,
    /// Nodes reached by the current search have the current round.
    seen: Vec<u32>,
    round: u32,
    /// Node and literal from which the current search reached a node.
    came_from: Vec<(u32, u32)>,
    /// Edges of all cycles that were found, with their literals.
    cycles: FxHashSet<(u32, u32, u32)>,
    /// Number of edges that searches have visited.
    visited: u64,
}

impl Ordered {
    fn new(order: &[u32], fixed: impl Iterator<Item = (u32, u32)>) -> Ordered {
        let count = order.len();
        let mut position = vec![0; count];
        (0..).zip(order).for_each(|(at, node)| position[*node as usize] = at);
        let mut next = vec![Vec::new(); count];
        let mut previous = vec![Vec::new(); count];
        for (from, to) in fixed {
            next[from as usize].push((to, FIXED));
            previous[to as usize].push(from);
        }
        let seen = vec![0; count];
        let came_from = vec![(0, 0); count];
        Ordered {
            position,
            next,
            previous,
            added: Vec::new(),
            seen,
            round: 0,
            came_from,
            cycles: FxHashSet::default(),
            visited: 0,
        }
    }

    fn order(&self) -> Vec<u32> {
        let mut order = vec![0; self.position.len()];
        (0..).zip(&self.position).for_each(|(node, at)| order[*at as usize] = node);
        order
    }

    /// Returns the number of positions by which the order disagrees with these edges. 0 if it agrees.
    fn distance(&self, edges: &[(u32, u32)]) -> u64 {
        let position = |node: u32| u64::from(self.position[node as usize]);
        edges.iter().map(|(from, to)| (position(*from) + 1).saturating_sub(position(*to))).sum()
    }

    /// Adds an edge. The error has the literals of the cycle that it would close.
    fn add(&mut self, from: u32, to: u32, literal: u32) -> Result<(), Vec<u32>> {
        if from == to {
            self.cycles.insert((from, to, literal));
            return Err(vec![literal]);
        }
        if self.position[from as usize] > self.position[to as usize] {
            let after = self.reached(from, to, literal)?;
            self.move_behind(from, to, after);
        }
        self.next[from as usize].push((to, literal));
        self.previous[to as usize].push(from);
        self.added.push((from, to));
        Ok(())
    }

    /// Returns the nodes after `to` whose position is before that of `from`.
    fn reached(&mut self, from: u32, to: u32, literal: u32) -> Result<Vec<u32>, Vec<u32>> {
        self.round += 1;
        self.seen[to as usize] = self.round;
        let last = self.position[from as usize];
        let mut reached = vec![to];
        let mut at = 0;
        while at < reached.len() {
            let node = reached[at];
            at += 1;
            self.visited += self.next[node as usize].len() as u64;
            for (next, by) in self.next[node as usize].iter().copied() {
                if next == from {
                    return Err(self.cycle(to, node, vec![(from, to, literal), (node, from, by)]));
                }
                if self.position[next as usize] < last && self.seen[next as usize] != self.round {
                    self.seen[next as usize] = self.round;
                    self.came_from[next as usize] = (node, by);
                    reached.push(next);
                }
            }
        }
        Ok(reached)
    }

    /// Returns the literals of a cycle. `edges` are those that do not belong to the path by which a search
    /// reached `node` from `start`.
    fn cycle(&mut self, start: u32, mut node: u32, mut edges: Vec<(u32, u32, u32)>) -> Vec<u32> {
        while node != start {
            let (before, by) = self.came_from[node as usize];
            edges.push((before, node, by));
            node = before;
        }
        let mut literals: Vec<u32> = edges.iter().map(|edge| edge.2).filter(|by| *by != FIXED).collect();
        literals.sort_unstable();
        literals.dedup();
        self.cycles.extend(edges);
        literals
    }

    /// Moves `to` and the nodes `after` it behind `from` and the nodes before that, using the same positions.
    fn move_behind(&mut self, from: u32, to: u32, mut after: Vec<u32>) {
        self.round += 1;
        self.seen[from as usize] = self.round;
        let first = self.position[to as usize];
        let mut moved = vec![from];
        let mut at = 0;
        while at < moved.len() {
            let node = moved[at];
            at += 1;
            self.visited += self.previous[node as usize].len() as u64;
            for previous in &self.previous[node as usize] {
                if self.position[*previous as usize] > first && self.seen[*previous as usize] != self.round {
                    self.seen[*previous as usize] = self.round;
                    moved.push(*previous);
                }
            }
        }
        let position = |node: &u32| self.position[*node as usize];
        moved.sort_unstable_by_key(position);
        after.sort_unstable_by_key(position);
        moved.append(&mut after);
        let mut positions: Vec<u32> = moved.iter().map(|node| self.position[*node as usize]).collect();
        positions.sort_unstable();
        for (node, position) in moved.iter().zip(positions) {
            self.position[*node as usize] = position;
        }
    }

    /// Removes the latest edges until this number is left.
    fn remove(&mut self, left: usize) {
        while self.added.len() > left {
            let Some((from, to)) = self.added.pop() else { return };
            self.next[from as usize].pop();
            self.previous[to as usize].pop();
        }
    }
}

struct Solver<'a> {
    constraints: &'a Constraints,
    graph: Ordered,
    /// Chosen side of each constraint, or [`OPEN`].
    value: Vec<u8>,
    level: Vec<u32>,
    /// Clause that forced the choice, or [`CHOSEN`].
    reason: Vec<u32>,
    /// Chosen literals in order.
    trail: Vec<u32>,
    /// Length of the trail before each decision.
    levels: Vec<usize>,
    /// Number of added edges before those of each literal on the trail, as far as they were added.
    edges_before: Vec<usize>,
    clauses: Vec<Vec<u32>>,
    /// Clauses that watch each literal. The first two literals of a clause are watched.
    watches: Vec<Vec<u32>>,
    /// Latest conflict in which each constraint was seen.
    seen: Vec<u64>,
    conflicts: u64,
    /// Constraint at which the next choice starts to look.
    cursor: usize,
    /// Number of constraints that choices have visited.
    visited: u64,
    bytes: usize,
}

impl<'a> Solver<'a> {
    fn new(graph: Ordered, constraints: &'a Constraints) -> Solver<'a> {
        let count = constraints.count();
        Solver {
            constraints,
            graph,
            value: vec![OPEN; count],
            level: vec![0; count],
            reason: vec![CHOSEN; count],
            trail: Vec::new(),
            levels: Vec::new(),
            edges_before: Vec::new(),
            clauses: Vec::new(),
            watches: vec![Vec::new(); count * 2],
            seen: vec![0; count],
            conflicts: 0,
            cursor: 0,
            visited: 0,
            bytes: constraints.bytes() * 2,
        }
    }

    fn is_true(&self, literal: u32) -> bool {
        u32::from(self.value[literal as usize / 2]) == literal % 2
    }

    fn is_false(&self, literal: u32) -> bool {
        self.is_true(literal ^ 1)
    }

    fn set(&mut self, literal: u32, reason: u32) {
        let constraint = literal as usize / 2;
        self.value[constraint] = (literal % 2) as u8;
        self.level[constraint] = self.levels.len() as u32;
        self.reason[constraint] = reason;
        self.trail.push(literal);
    }

    /// Decides the next open constraint that has no side with which the order agrees. False if there is none.
    fn choose(&mut self) -> bool {
        let count = self.value.len();
        for constraint in (self.cursor..count).chain(0..self.cursor) {
            self.visited += 1;
            if self.value[constraint] != OPEN {
                continue;
            }
            let first = constraint as u32 * 2;
            let distance = self.graph.distance(self.constraints.of(first));
            if distance == 0 {
                continue;
            }
            let other = self.graph.distance(self.constraints.of(first + 1));
            if other == 0 {
                continue;
            }
            self.cursor = constraint;
            self.levels.push(self.trail.len());
            self.set(if distance <= other { first } else { first + 1 }, CHOSEN);
            return true;
        }
        false
    }

    /// Adds the edges of all new choices, and follows the clauses. Returns a clause of false literals if
    /// there is a conflict.
    fn propagate(&mut self) -> Option<Vec<u32>> {
        while let Some(literal) = self.trail.get(self.edges_before.len()).copied() {
            self.edges_before.push(self.graph.added.len());
            for (from, to) in self.constraints.of(literal) {
                if let Err(cycle) = self.graph.add(*from, *to, literal) {
                    return Some(cycle.into_iter().map(|literal| literal ^ 1).collect());
                }
            }
            if let Some(clause) = self.follow(literal ^ 1) {
                return Some(self.clauses[clause as usize].clone());
            }
        }
        None
    }

    /// Visits the clauses that watch a literal which became false. Returns a clause without a true or open
    /// literal.
    fn follow(&mut self, literal: u32) -> Option<u32> {
        let watching = std::mem::take(&mut self.watches[literal as usize]);
        let mut kept = Vec::with_capacity(watching.len());
        let mut conflict = None;
        for index in watching {
            if conflict.is_some() {
                kept.push(index);
                continue;
            }
            let clause = &mut self.clauses[index as usize];
            if clause[0] == literal {
                clause.swap(0, 1);
            }
            let value = &self.value;
            let is_false = |other: &u32| u32::from(value[*other as usize / 2]) == (other ^ 1) % 2;
            let first = clause[0];
            let other = match u32::from(value[first as usize / 2]) == first % 2 {
                true => None,
                false => (2..clause.len()).find(|at| !is_false(&clause[*at])),
            };
            if let Some(at) = other {
                clause.swap(1, at);
                let watched = clause[1];
                self.watches[watched as usize].push(index);
                continue;
            }
            kept.push(index);
            if self.is_false(first) {
                conflict = Some(index);
            } else if !self.is_true(first) {
                self.set(first, index);
            }
        }
        self.watches[literal as usize] = kept;
        conflict
    }

    /// Learns a clause from a conflict, and retreats to where it forces a choice (first unique implication
    /// point).
    fn learn(&mut self, mut clause: Vec<u32>) {
        let current = self.levels.len() as u32;
        self.conflicts += 1;
        let mut learned = vec![0];
        let mut open = 0;
        let mut at = self.trail.len();
        let last = loop {
            for literal in &clause {
                let constraint = *literal as usize / 2;
                if self.level[constraint] == 0 || self.seen[constraint] == self.conflicts {
                    continue;
                }
                self.seen[constraint] = self.conflicts;
                if self.level[constraint] == current {
                    open += 1;
                } else {
                    learned.push(*literal);
                }
            }
            let literal = loop {
                at -= 1;
                if self.seen[self.trail[at] as usize / 2] == self.conflicts {
                    break self.trail[at];
                }
            };
            open -= 1;
            if open == 0 {
                break literal;
            }
            clause.clone_from(&self.clauses[self.reason[literal as usize / 2] as usize]);
        };
        learned[0] = last ^ 1;
        let level = |literal: &u32| self.level[*literal as usize / 2];
        let Some(second) = (1..learned.len()).max_by_key(|at| level(&learned[*at])) else {
            self.retreat(0);
            self.set(learned[0], CHOSEN);
            return;
        };
        learned.swap(1, second);
        let back = level(&learned[1]);
        self.retreat(back as usize);
        let index = self.clauses.len() as u32;
        self.watches[learned[0] as usize].push(index);
        self.watches[learned[1] as usize].push(index);
        self.set(learned[0], index);
        self.bytes += learned.len() * 4 + 48;
        self.clauses.push(learned);
    }

    /// Takes back all choices above a level.
    fn retreat(&mut self, level: usize) {
        let Some(length) = self.levels.get(level).copied() else { return };
        self.levels.truncate(level);
        for literal in self.trail.drain(length..) {
            self.value[literal as usize / 2] = OPEN;
        }
        if let Some(edges) = self.edges_before.get(length).copied() {
            self.graph.remove(edges);
            self.edges_before.truncate(length);
        }
    }
}

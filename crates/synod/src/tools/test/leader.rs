//! The leader, according to the nodes themselves.
//!
//! A deposed leader may keep its claim for as long as it is cut off, so the leader is the node whose claim
//! began last.

use std::time::Duration;

/// The moment at which a node was first seen as the leader, in the time of the history.
pub struct LeaderChange {
    pub at: Duration,
    pub node: String,
}

/// Nodes that claim to be the leader, with the newest claim last.
#[derive(Default)]
pub struct Claims(Vec<usize>);

impl Claims {
    pub fn observe(&mut self, node: usize, is_leader: bool) {
        if !is_leader {
            self.0.retain(|other| *other != node);
        } else if !self.0.contains(&node) {
            self.0.push(node);
        }
    }

    pub fn newest(&self) -> Option<usize> {
        self.0.last().copied()
    }

    /// Returns the leader if no other node claims to be one.
    pub fn undisputed(&self) -> Option<usize> {
        self.newest().filter(|_| self.0.len() == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_leader_that_repeats_its_claim_is_not_the_leader() {
        let mut claims = Claims::default();
        [0, 1, 0].into_iter().for_each(|node| claims.observe(node, true));
        assert_eq!(claims.newest(), Some(1));
        assert_eq!(claims.undisputed(), None);
        claims.observe(0, false);
        assert_eq!(claims.undisputed(), Some(1));
    }
}

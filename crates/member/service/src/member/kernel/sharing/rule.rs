//! The rule by which holders share an amount that cannot be taken back, such as memory or leases.
//!
//! A holder may use three quarters of what its siblings have left, so something always stays free for a
//! newcomer, and equally greedy holders converge on equal parts (Choudhury and Hahne, "Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches"). The holders below it share its part in the same way.

/// True if a holder may take `wanted` more of `capacity`.
///
/// `levels` has the amount that everybody holds, and then that of each narrower holder, such as a user, one
/// of its hosts, and one connection of that host. So each number includes the next.
pub fn has_room(capacity: u64, levels: &[u64], wanted: u64) -> bool {
    let mut limit = capacity;
    let mut held = levels.first().copied().unwrap_or(0);
    for &own in levels.iter().skip(1) {
        let left = limit.saturating_sub(held.saturating_sub(own));
        limit = left - left / 4;
        held = own;
        // A holder without anything has no members to leave room for.
        if held == 0 {
            break;
        }
    }
    held.saturating_add(wanted) <= limit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each connection take as much as it can of 256, in turns. Returns the amount of each client.
    fn fill(connections: &[usize]) -> Vec<u64> {
        let mut held: Vec<Vec<u64>> = connections.iter().map(|count| vec![0; *count]).collect();
        for turn in 0..1_000 {
            for (client, count) in connections.iter().enumerate() {
                let levels =
                    [held.iter().flatten().sum(), held[client].iter().sum(), held[client][turn % count]];
                held[client][turn % count] += u64::from(has_room(256, &levels, 1));
            }
        }
        held.iter().map(|client| client.iter().sum()).collect()
    }

    #[test]
    fn greedy_clients_get_equal_parts_and_leave_room() {
        assert_eq!(fill(&[1]), [144]);
        assert_eq!(fill(&[300]), [192]);
        assert_eq!(fill(&[100, 200, 300]), [77; 3]);
    }

    #[test]
    fn a_large_amount_leaves_room_for_smaller_ones() {
        let mut total = 0;
        while has_room(1_000, &[total, 0], 100) {
            total += 100;
        }
        assert!(has_room(1_000, &[total, 0], 75));
    }
}

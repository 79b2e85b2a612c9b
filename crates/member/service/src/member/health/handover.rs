//! Leadership transfer away from a slow disk.
//!
//! Followers can commit entries without the leader's disk. But the leader runs transactions, sagas and
//! leases, and applies an entry only after its own sync. The protocols replace a leader whose disk hangs,
//! and this module one whose disk is merely slow.
//!
//! The leader compares itself with its followers in each round, so a problem that all disks share causes no
//! transfer. If the leader's load is what slows a disk down, each new leader becomes slow in turn. So a
//! member that has given up the leadership is not chosen again for a long time.

use std::time::Duration;
use synod_protocols::NodeId;

/// Factor by which the leader's syncs must be slower than those of a majority.
const SLOWER_MIN: u32 = 4;
/// Number of consecutive rounds in which they must be. Rounds without a sync are skipped.
const SLOW_ROUNDS_MIN: u32 = 10;
/// Number of rounds between two attempts. A transfer pauses the writes, even if it fails.
const RETRY_ROUNDS: u32 = 60;
/// Number of rounds after an attempt in which this member is not offered as a transferee.
const REST_ROUNDS: u32 = 3_600;

/// A voting follower that is ready.
#[derive(Clone, Copy)]
pub(super) struct Follower {
    pub id: NodeId,
    pub sync: Duration,
    pub may_lead: bool,
}

/// The measurements of one round at the leader.
pub(super) struct Disks {
    /// Mean duration of the leader's syncs, if it had any.
    pub sync: Option<Duration>,
    /// Duration below which a sync is never worth a transfer.
    pub slow_sync: Duration,
    pub followers: Vec<Follower>,
    pub majority: usize,
}

#[derive(Default)]
pub(super) struct Handover {
    slow_rounds: u32,
    rounds_since_attempt: Option<u32>,
}

impl Handover {
    /// True if this member has recently tried to give up the leadership.
    pub(super) fn is_resting(&self) -> bool {
        self.rounds_since_attempt.is_some()
    }

    /// Returns the member that should lead instead of this one. `disks` is `None` unless this one leads.
    pub(super) fn on_round(&mut self, disks: Option<Disks>) -> Option<NodeId> {
        self.rounds_since_attempt = self.rounds_since_attempt.map(|it| it + 1).filter(|it| *it < REST_ROUNDS);
        let Some(Disks { sync, slow_sync, mut followers, majority }) = disks else {
            self.slow_rounds = 0;
            return None;
        };

        let sync = sync?;
        followers.retain(|follower| follower.sync <= sync / SLOWER_MIN);
        let is_slow = sync >= slow_sync && followers.len() >= majority;
        self.slow_rounds = if is_slow { self.slow_rounds.saturating_add(1) } else { 0 };
        if self.slow_rounds < SLOW_ROUNDS_MIN || self.rounds_since_attempt.is_some_and(|it| it < RETRY_ROUNDS)
        {
            return None;
        }

        let transferee = followers.iter().filter(|it| it.may_lead).min_by_key(|it| it.sync)?;
        self.rounds_since_attempt = Some(0);
        Some(transferee.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rounds and the transferees of all transfers among three members, of which the first leads.
    /// `sync_ms` takes the round, a member, and the leader.
    fn transfers(sync_ms: impl Fn(u32, usize, usize) -> u64) -> Vec<(u32, usize)> {
        let mut members: [Handover; 3] = Default::default();
        let mut transfers = Vec::new();
        for round in 1..1_000 {
            let leader = transfers.last().map_or(0, |(_, to)| *to);
            let sync = |member| Duration::from_millis(sync_ms(round, member, leader));
            let mut followers = Vec::new();
            for (at, member) in members.iter_mut().enumerate().filter(|(at, _)| *at != leader) {
                member.on_round(None);
                followers.push(Follower {
                    id: NodeId(at as u64),
                    sync: sync(at),
                    may_lead: !member.is_resting(),
                });
            }
            let disks = Disks {
                sync: Some(sync(leader)),
                slow_sync: Duration::from_millis(50),
                followers,
                majority: 2,
            };
            transfers.extend(members[leader].on_round(Some(disks)).map(|to| (round, to.0 as usize)));
        }
        transfers
    }

    #[test]
    fn a_slow_leader_hands_over_to_the_fastest_follower() {
        assert_eq!(transfers(|_, member, _| [200, 5, 2][member]), [(10, 2)]);
    }

    #[test]
    fn a_leader_stays_unless_a_transfer_would_help() {
        for disks in [[200, 200, 200], [200, 2, 100], [20, 1, 1]] {
            assert!(transfers(|_, member, _| disks[member]).is_empty(), "{disks:?}");
        }
        assert!(transfers(|round, member, _| if member == 0 && round % 10 > 0 { 500 } else { 2 }).is_empty());
    }

    #[test]
    fn the_leadership_does_not_circle_if_every_leader_becomes_slow() {
        assert_eq!(transfers(|_, member, leader| if member == leader { 200 } else { 2 }), [(10, 1), (20, 2)]);
    }
}

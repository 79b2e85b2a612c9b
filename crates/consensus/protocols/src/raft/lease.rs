//! Reads under a leader lease (dissertation, section 6.4.1). They are off by default, because they need
//! clocks that run at nearly the same rate. Nothing else in Raft does.
//!
//! A voter that hears from a leader promises not to vote for another within an election timeout. Consider the
//! time at which the leader *sent* a message that a quorum answered. Until an election timeout after it no
//! other leader can be elected, and this leader's commit index is current. The lease is shorter than the
//! election timeout by the maximum clock drift.
//!
//! Everything that grants a vote keeps the promise:
//!
//! - A higher term does not end it, nor does a lost connection to the leader.
//! - A restarted voter waits for an election timeout, because it forgot its promises.
//! - A leader that steps down keeps the promise that it gave itself.
//!
//! Only a vote in a leadership transfer breaks the promise. A leader that ever started a transfer therefore
//! uses no leases for the rest of its term, because its request may be answered late.

use super::{Raft, State};
use crate::types::Time;
use alloc::collections::VecDeque;
use core::time::Duration;

/// Maximum number of unanswered rounds whose start is remembered. Beyond it a leader starts no new ones, so
/// its lease may end a little early.
const ROUNDS_MAX: usize = 64;

/// State of a leader's lease.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LeaseState {
    /// Start times of the rounds that a quorum has not answered yet.
    pub(super) rounds: VecDeque<(u64, Time)>,
    /// End of the lease.
    pub(super) until: Time,
    /// True if there are no more leases in this term.
    pub(super) void: bool,
}

impl Raft {
    /// Starts a lease round with the next round of messages.
    pub(super) fn begin_lease_round(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        if self.config.lease.is_none() || leader.lease.rounds.len() >= ROUNDS_MAX {
            return;
        }
        // Uses a new round number, so that answers to earlier messages do not count.
        let round = leader.reads.advance();
        leader.lease.rounds.push_back((round, self.now));
    }

    /// Extends the lease if a quorum has answered a newer round.
    pub(super) fn maybe_renew_lease(&mut self) {
        let (Some(lease), State::Leader(leader)) = (self.config.lease, &self.state) else { return };
        let answered = self.reached(leader.reads.latest(), |peer| peer.round);
        let (Some(answered), State::Leader(leader)) = (answered, &mut self.state) else { return };
        if leader.lease.void {
            return;
        }
        let mut sent = None;
        while let Some((round, began)) = leader.lease.rounds.front().copied()
            && round <= answered
        {
            sent = Some(began);
            leader.lease.rounds.pop_front();
        }
        let Some(sent) = sent else { return };
        let election = self.config.timing.election;
        let drift = u128::from(lease.drift_ppm.min(1_000_000));
        let length = election.as_nanos() * (1_000_000 - drift) / 1_000_000;
        let length = Duration::from_nanos(u64::try_from(length).unwrap_or(u64::MAX));
        leader.lease.until = leader.lease.until.max(sent + length);
        // The leader itself is part of the quorum, and gives the same promise.
        self.stickiness.promised_until = self.stickiness.promised_until.max(sent + election);
    }

    /// Disables leases for the rest of this term.
    pub(super) fn void_lease(&mut self) {
        if let State::Leader(leader) = &mut self.state {
            leader.lease.void = true;
        }
    }

    /// Returns the end of the lease, if there is one.
    ///
    /// A leader has none before it has committed an entry of its own term, because it does not know yet what
    /// its predecessors committed.
    pub(super) fn leased_until(&self) -> Option<Time> {
        let State::Leader(leader) = &self.state else { return None };
        let holds = !leader.lease.void && self.now < leader.lease.until;
        (holds && self.own_term_committed()).then_some(leader.lease.until)
    }
}

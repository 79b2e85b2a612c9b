//! Reads under a leader lease (section 6.3). They are off by default, because they need clocks that run at
//! nearly the same rate. Nothing else here does.
//!
//! A replica that hears from a primary promises not to follow another into another view within an election
//! timeout. Consider the time at which the primary *sent* a message that a quorum answered. Until an election
//! timeout after it no later view can be started, nobody else can end the epoch, and this primary's
//! commit-number is current. The lease is shorter than the election timeout by the maximum clock drift.
//!
//! The promise holds in these cases:
//!
//! - A lost connection to the primary does not end it, nor does a view that was entered since.
//! - A restarted replica waits for an election timeout, because it forgot its promises.
//! - A replica that asks for a view change itself has heard from no primary for that long.
//!
//! A view change that a primary requests breaks the promise for the replicas in that primary's view. So a
//! primary that ever requested one uses no leases for the rest of its view, because the request may arrive
//! late. A primary that ends its epoch has left its view before it announces this.

use super::{Status, Viewstamped};
use crate::types::Time;
use alloc::collections::VecDeque;
use core::time::Duration;

/// Maximum number of unanswered rounds whose start is remembered. Beyond it a primary starts no new ones, so
/// its lease may end a little early.
const ROUNDS_MAX: usize = 64;

/// State of a primary's lease.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LeaseState {
    /// Start times of the rounds that a quorum has not answered yet.
    pub(super) rounds: VecDeque<(u64, Time)>,
    /// End of the lease.
    pub(super) until: Time,
    /// True if there are no more leases in this view.
    pub(super) void: bool,
}

impl Viewstamped {
    /// Starts a lease round with the next round of messages.
    pub(super) fn begin_lease_round(&mut self) {
        let Status::Primary(primary) = &mut self.status else { return };
        if self.config.lease.is_none() || primary.lease.rounds.len() >= ROUNDS_MAX {
            return;
        }
        // Uses a new round number, so that answers to earlier messages do not count.
        let round = primary.reads.advance();
        primary.lease.rounds.push_back((round, self.now));
    }

    /// Extends the lease if a quorum has answered a newer round.
    pub(super) fn maybe_renew_lease(&mut self) {
        let (Some(lease), Status::Primary(primary)) = (self.config.lease, &self.status) else { return };
        let answered = self.reached(&self.epochs.current, primary.reads.latest(), |peer| peer.round);
        let (Some(answered), Status::Primary(primary)) = (answered, &mut self.status) else { return };
        if primary.lease.void {
            return;
        }
        let mut sent = None;
        while let Some((round, began)) = primary.lease.rounds.front().copied()
            && round <= answered
        {
            sent = Some(began);
            primary.lease.rounds.pop_front();
        }
        let Some(sent) = sent else { return };
        let drift = u128::from(lease.drift_ppm.min(1_000_000));
        let length = self.config.timing.election.as_nanos() * (1_000_000 - drift) / 1_000_000;
        let length = Duration::from_nanos(u64::try_from(length).unwrap_or(u64::MAX));
        primary.lease.until = primary.lease.until.max(sent + length);
    }

    /// Disables leases for the rest of this view.
    pub(super) fn void_lease(&mut self) {
        if let Status::Primary(primary) = &mut self.status {
            primary.lease.void = true;
        }
    }

    /// Returns the end of the lease, if there is one.
    ///
    /// A primary has none before the initial log of its view is committed, because it does not know yet what
    /// its predecessors committed.
    pub(super) fn leased_until(&self) -> Option<Time> {
        let Status::Primary(primary) = &self.status else { return None };
        let holds = !primary.lease.void && self.now < primary.lease.until;
        (holds && self.is_established()).then_some(primary.lease.until)
    }

    /// True if this replica has an active promise not to follow another primary.
    pub(super) fn is_promised(&self) -> bool {
        self.config.lease.is_some() && self.now < self.stickiness.promised_until
    }
}

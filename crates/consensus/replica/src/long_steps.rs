//! Detection of long steps, during which a member runs but cannot send or answer heartbeats.
//!
//! While the member applies a committed entry, an election would not help, because the next leader has to
//! apply it too. So the host sends [`PeerMessage::Busy`] from another thread. Any other work, such as the
//! requests of its clients, is this member's own problem, and must not keep the others from replacing it.
//!
//! After a long step of either kind, the host passes [`Input::Resumed`](crate::Input::Resumed) to the
//! replica, which must not take its own delay for the silence of peers and of the holders of leases.
//!
//! A member that hangs must still be replaced. So a step counts only while the process uses CPU time,
//! and only up to a limit. A wrong decision delays or causes an election, and never affects safety.

use crate::peer::PeerMessage;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_protocols::{NodeId, Time};

/// Number of checks in an election timeout. The first message leaves within three of them.
const CHECKS_PER_ELECTION: u32 = 8;
/// Number of election timeouts after which a step counts as an infinite loop, and is no longer announced.
const ELECTIONS_MAX: u32 = 60;
/// Minimum share of one core that a busy process has used during the step, as a divisor.
const PROCESSOR_SHARE_DIVISOR: u32 = 20;

/// Observes the turns of a host's event loop. A turn passes inputs to the replica, and flushes it.
#[derive(Debug)]
pub struct LongSteps {
    election: Duration,
    turn: Turn,
}

/// A flag that a replica sets while it applies or stores committed entries. Clones share it between threads.
#[derive(Clone, Debug, Default)]
pub struct Applying(Arc<AtomicBool>);

/// The latest turn.
#[derive(Debug, Default)]
struct Turn {
    begun: Time,
    leader: Option<NodeId>,
    /// Time of the first check since it began, with the CPU time until then.
    first_check: Option<(Time, Duration)>,
    /// Time of the last check that has found a long step.
    noticed: Option<Time>,
}

impl LongSteps {
    /// Creates the detector for a member with this election timeout.
    pub fn new(election: Duration) -> LongSteps {
        LongSteps { election, turn: Turn::default() }
    }

    /// Interval between checks. An idle host must also begin a turn at least this often.
    pub fn interval(&self) -> Duration {
        self.election / CHECKS_PER_ELECTION
    }

    /// Records that a turn begins. After a long step, returns the time for which the member was busy.
    ///
    /// One interval is subtracted from that time. So a leader without a quorum steps down even if
    /// all its steps are long.
    pub fn begin_turn(&mut self, now: Time, leader: Option<NodeId>) -> Option<Duration> {
        let last = std::mem::replace(&mut self.turn, Turn { begun: now, leader, ..Turn::default() });
        Some(last.noticed?.since(last.begun).saturating_sub(self.interval()))
    }

    /// Returns the message for all peers if the member is [applying](Applying) entries in a long step. `used`
    /// is the total CPU time of the process.
    pub fn check(&mut self, now: Time, used: Duration, is_applying: bool) -> Option<PeerMessage> {
        let leader = self.turn.leader?;
        let (first, used_then) = *self.turn.first_check.get_or_insert((now, used));
        let is_long =
            (self.interval() * 2..self.election * ELECTIONS_MAX).contains(&now.since(self.turn.begun));
        let works = used.saturating_sub(used_then) > now.since(first) / PROCESSOR_SHARE_DIVISOR;
        if !is_long || !works {
            return None;
        }
        self.turn.noticed = Some(now);
        is_applying.then_some(PeerMessage::Busy { leader })
    }
}

impl Applying {
    /// Returns the flag.
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, is_applying: bool) {
        self.0.store(is_applying, Ordering::Relaxed);
    }
}

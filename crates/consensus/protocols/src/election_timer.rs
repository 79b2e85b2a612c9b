//! Election timer: the time that a member waits for a leader before it campaigns.

use crate::types::Time;
use core::time::Duration;

/// A member's election timer. Each protocol decides how long to wait and what restarts the timer.
#[derive(Clone, Copy, Debug)]
pub struct ElectionTimer {
    /// Length of the current wait. The protocol chooses a new random length after each wait.
    pub wait: Duration,
    /// End of the current wait.
    pub deadline: Time,
}

impl ElectionTimer {
    /// Restarts the wait now.
    pub fn restart(&mut self, now: Time) {
        self.deadline = now + self.wait;
    }

    /// Ends the wait at `at`, unless it ends earlier.
    pub fn hasten(&mut self, at: Time) {
        self.deadline = self.deadline.min(at);
    }
}

//! Elapsed time that survives restarts, so that deadlines pass even if no incarnation lasts for long.
//!
//! The clock is the sum of the times that all incarnations have measured on their monotonic clocks. While a
//! deadline counts, the orchestrator records the clock at each *tick*. A step that sees a tick records once
//! at which reading its deadline began. So short steps cost nothing, and the cost of a tick does not grow
//! with the number of waiting steps.
//!
//! The time from the last recorded tick to the next start is lost. Therefore a deadline can pass late, but
//! never early, whatever the wall clocks say.

use super::message::SagaRecord;
use crate::types::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Clock {
    /// Last recorded reading.
    recorded: Duration,
    /// Time of that reading, or of the start of this incarnation.
    recorded_at: Time,
    /// Time of the next tick, while a deadline counts.
    pub(super) tick_at: Option<Time>,
}

impl Clock {
    pub(super) fn new(recorded: Duration, now: Time) -> Clock {
        Clock { recorded, recorded_at: now, tick_at: None }
    }

    pub(super) fn read(&self, now: Time) -> Duration {
        self.recorded + now.since(self.recorded_at)
    }

    /// Returns the record of the last tick, if there was one.
    pub(super) fn record(&self) -> Option<SagaRecord> {
        (!self.recorded.is_zero()).then_some(SagaRecord::Tick { clock_ms: self.recorded.as_millis() as u64 })
    }
}

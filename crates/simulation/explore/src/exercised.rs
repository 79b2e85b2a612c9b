//! The part of the bounds that a search has really used, so that a verdict claims no more.

use crate::model::{Bounds, REQUESTS_MAX};

/// The requests and the kinds of faults that have had an effect in some step, with one bit for each.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Exercised(u32);

impl Exercised {
    pub(crate) const TIMEOUT: Exercised = Exercised(1 << REQUESTS_MAX);
    pub(crate) const PAUSE: Exercised = Exercised(2 << REQUESTS_MAX);
    pub(crate) const DUPLICATE: Exercised = Exercised(4 << REQUESTS_MAX);
    pub(crate) const STALL: Exercised = Exercised(8 << REQUESTS_MAX);
    pub(crate) const CRASH: Exercised = Exercised(16 << REQUESTS_MAX);
    pub(crate) const RESTART: Exercised = Exercised(32 << REQUESTS_MAX);
    pub(crate) const PARTITION: Exercised = Exercised(64 << REQUESTS_MAX);
    pub(crate) const ELECTION: Exercised = Exercised(128 << REQUESTS_MAX);

    /// Returns the bit of the request with this index in [`Bounds::requests`].
    pub(crate) fn request(index: u8) -> Exercised {
        Exercised(1 << index)
    }

    pub(crate) fn add(&mut self, other: Exercised, has_occurred: bool) {
        self.0 |= other.0 * u32::from(has_occurred);
    }

    /// Returns the bounds without the requests and faults that had no effect.
    pub(crate) fn of(self, bounds: &Bounds) -> Bounds {
        let has = |other: Exercised| self.0 & other.0 != 0;
        let kept = |kind, bound| if has(kind) { bound } else { 0 };
        let requests = (0..).zip(&bounds.requests).filter(|(index, _)| has(Exercised::request(*index)));
        Bounds {
            requests: requests.map(|(_, word)| word.clone()).collect(),
            timeouts: kept(Exercised::TIMEOUT, bounds.timeouts),
            pauses: kept(Exercised::PAUSE, bounds.pauses),
            duplicates: kept(Exercised::DUPLICATE, bounds.duplicates),
            stalls: kept(Exercised::STALL, bounds.stalls),
            crashes: kept(Exercised::CRASH, bounds.crashes),
            restarts: kept(Exercised::RESTART, bounds.restarts),
            partitions: kept(Exercised::PARTITION, bounds.partitions),
            elections: bounds.elections.map(|bound| kept(Exercised::ELECTION, bound)),
        }
    }
}

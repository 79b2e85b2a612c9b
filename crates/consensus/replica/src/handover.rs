//! Handover of the leases' time in a leadership transfer.
//!
//! Without it, each transfer would renew all leases, and abandoned ones would outlive a rolling restart. The
//! old leader sends the remaining times when its term has ended, so no renewal of it follows. They are only a
//! hint: if they are lost, the new leader counts the full time to live.
//!
//! An unplanned change of leader has no handover, because clients may have been unable to renew for long.

use crate::expiry::Expiry;
use crate::leases::{LeaseHandover, LeaseTerm, Leases, RemainingTime};
use crate::types::ModelId;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::Epoch;

/// Maximum number of leases in one message.
const MESSAGE_LEASES_MAX: usize = 8_192;
/// Maximum number of messages that wait, in each direction. Further leases get their full time to live.
const MESSAGES_MAX: usize = 128;

/// A member's handovers in both directions.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    /// Time until which the end of this member's term counts as planned.
    planned_until: Time,
    /// Messages that wait until the next leader is known.
    unsent: Vec<LeaseHandover>,
    /// Messages that wait until this member's term has begun, each with the time of its arrival.
    received: Vec<(Time, LeaseHandover)>,
}

impl Handovers {
    /// Notes a leadership transfer that has failed if it is not complete at `deadline`.
    pub(crate) fn plan(&mut self, deadline: Time) {
        self.planned_until = deadline;
    }

    /// Keeps the remaining times of a model's leases, if a transfer has ended `term`.
    pub(crate) fn maybe_prepare(
        &mut self,
        now: Time,
        term: LeaseTerm,
        (model, known): (ModelId, &mut Leases),
        expiry: &Expiry,
    ) {
        if now >= self.planned_until {
            return;
        }
        // `expiry` has not followed these changes, so it may have the time of an earlier grant.
        let changed: BTreeSet<i64> = known.take_changed().into_iter().collect();
        let millis = |left: Duration| left.as_nanos().div_ceil(1_000_000) as u64;
        let remaining = expiry.remaining(now).filter(|(id, _)| !changed.contains(id));
        let leases: Vec<_> = remaining
            .filter_map(|(id, left)| {
                Some(RemainingTime { id, grant: known.grant(id)?, left_ms: millis(left) })
            })
            .collect();
        let parts = leases.chunks(MESSAGE_LEASES_MAX).take(MESSAGES_MAX - self.unsent.len());
        self.unsent.extend(parts.map(|leases| LeaseHandover { model, term, leases: leases.to_vec() }));
    }

    /// Drops the prepared messages, because this member may renew leases again.
    pub(crate) fn discard_unsent(&mut self) {
        self.unsent.clear();
    }

    /// Returns the messages for the leader of `epoch`. Their term is earlier, so it cannot resume.
    pub(crate) fn take_unsent(&mut self, Epoch(epoch): Epoch) -> impl Iterator<Item = LeaseHandover> {
        self.unsent.extract_if(.., move |handover| handover.term.epoch < epoch)
    }

    pub(crate) fn receive(&mut self, now: Time, handover: LeaseHandover) {
        if self.received.len() < MESSAGES_MAX && handover.leases.len() <= MESSAGE_LEASES_MAX {
            self.received.push((now, handover));
        }
    }

    /// Drops the messages of a failed transfer, and those that were received more than `timeout` ago.
    pub(crate) fn expire(&mut self, now: Time, timeout: Duration) {
        if now >= self.planned_until {
            self.discard_unsent();
        }
        self.received.retain(|(at, _)| now.since(*at) < timeout);
    }

    /// Passes the remaining times of the term `predecessor` to `expiry`. Each lease keeps at least `grace`,
    /// for a renewal that the transfer has delayed.
    pub(crate) fn inherit(
        &mut self,
        now: Time,
        predecessor: LeaseTerm,
        (model, known): (ModelId, &Leases),
        expiry: &mut Expiry,
        grace: Duration,
    ) {
        let received =
            self.received.extract_if(.., |(_, from)| (from.model, from.term) == (model, predecessor));
        for RemainingTime { id, grant, left_ms } in received.flat_map(|(_, handover)| handover.leases) {
            if known.grant(id) == Some(grant) {
                expiry.inherit(id, now + Duration::from_millis(left_ms).max(grace));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TTL: Duration = Duration::from_secs(100);
    const MODEL: ModelId = ModelId(0);
    const TERM: LeaseTerm = LeaseTerm { epoch: 1, incarnation: 1 };

    /// Returns the seconds that lease 7 has left after a transfer at the age of `age` seconds. `meanwhile`
    /// runs at the new leader before the message arrives.
    fn left_after(age: u32, predecessor: LeaseTerm, meanwhile: fn(Time, &mut Leases, &mut Expiry)) -> u64 {
        let mut known = Leases::default();
        let mut old = Handovers::default();
        let mut new = Handovers::default();
        known.insert(7, TTL);
        known.take_changed();
        let counted = Expiry::begin(Time(0), known.iter());
        let now = Time(0) + SECOND * age;
        old.plan(Time(0) + 2 * TTL);
        old.maybe_prepare(now, TERM, (MODEL, &mut known), &counted);
        assert_eq!(old.take_unsent(Epoch(1)).count(), 0, "the term could resume");
        let mut expiry = Expiry::begin(now, known.iter());
        meanwhile(now, &mut known, &mut expiry);
        old.take_unsent(Epoch(3)).for_each(|handover| new.receive(now, handover));
        new.inherit(now, predecessor, (MODEL, &known), &mut expiry, 2 * SECOND);
        expiry.time(now, 7).expect("it has not ended").left.as_secs()
    }

    #[test]
    fn a_lease_keeps_its_age_but_has_time_for_a_renewal() {
        assert_eq!([30, 100].map(|age| left_after(age, TERM, |_, _, _| {})), [70, 2]);
    }

    #[test]
    fn a_late_message_does_not_undo_a_renewal() {
        assert_eq!(left_after(30, TERM, |now, _, expiry| _ = expiry.renew(now, 7)), 100);
    }

    #[test]
    fn a_message_is_ignored_if_another_term_has_followed_its_own() {
        assert_eq!(left_after(30, LeaseTerm { epoch: 2, ..TERM }, |_, _, _| {}), 100);
    }

    #[test]
    fn a_new_grant_does_not_get_the_age_of_an_earlier_one() {
        let grant_again = |_, known: &mut Leases, _: &mut Expiry| {
            known.remove(7);
            known.insert(7, TTL);
        };
        assert_eq!(left_after(30, TERM, grant_again), 100);
    }

    #[test]
    fn an_unplanned_change_of_leader_hands_nothing_over() {
        assert_eq!(left_after(201, TERM, |_, _, _| {}), 100);
    }
}

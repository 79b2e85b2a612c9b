//! The properties that all locks have, judged from their holders after each command of the log.
//!
//! - Holders never conflict, and lose a lock only by a release or a failure.
//! - Generations grow, also across a restore with a bump.
//! - Nobody acquires a lock during a lock-delay, measured in lease time.
//! - In a calm cluster, every lock changes hands.

use crate::engine::Run;
use crate::report::situations::situations;
use crate::script::units::{SECOND, Span};
use crate::workloads::etcd::leases::SETTLE_ELECTIONS;
use std::collections::BTreeMap;
use synod_replica::leases::LeaseTerm;
use synod_replica::model::Table;
use synod_replica::model::locks::{Generation, Mode, Owner, last_generation};

situations! {
    /// Situations of both kinds of locks.
    ALL {
        ACQUIRED_AFTER_DELAY = "lock acquired after a lock-delay",
        DELAY_ACROSS_LEADERS = "lock-delay outlasted a leader",
        HELD_ACROSS_LEADERS = "lock held across a change of leader",
        STALE_REFUSED = "write of an earlier holder refused",
        FENCED_WRITE = "write of a holder accepted",
        GENERATIONS_SKIPPED = "generations raised by a restore",
    }
}

/// Time in which a calm cluster gives each lock to a new holder, apart from elections, in nanoseconds.
const TURNOVER: u64 = 10 * SECOND;

/// A holder, with the mode that it has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) owner: Owner,
    pub(super) mode: Mode,
    pub(super) generation: Generation,
    /// Its lock-delay in nanoseconds.
    pub(super) delay: u64,
}

/// A legitimate reason why a holder has lost a lock.
pub(super) enum Departure {
    Released,
    Failed,
}

#[derive(Default)]
pub(super) struct Holders {
    locks: BTreeMap<&'static str, Observed>,
    term: LeaseTerm,
}

#[derive(Default)]
struct Observed {
    holders: Vec<Holder>,
    generation: Generation,
    /// End of the lock-delays since the last acquisition, in lease time.
    delayed_until: Option<u64>,
    acquired_at: u64,
}

impl Holders {
    pub(super) fn of(&self, lock: &str) -> &[Holder] {
        self.locks.get(lock).map_or(&[], |lock| &lock.holders)
    }

    /// Checks the holders of a lock after a command.
    pub(super) fn observe(
        &mut self,
        run: &mut Run<'_>,
        name: &'static str,
        holders: Vec<Holder>,
        departure: impl Fn(Owner) -> Option<Departure>,
    ) -> Result<(), String> {
        let lock = self.locks.entry(name).or_default();
        let before = std::mem::replace(&mut lock.holders, holders.clone());
        if holders.len() > 1 && holders.iter().any(|holder| holder.mode == Mode::Exclusive) {
            return Err(format!("the holders of {name} conflict: {holders:?}"));
        }
        for left in before.iter().filter(|holder| !holders.contains(holder)) {
            let why = departure(left.owner).ok_or_else(|| format!("{name} was taken from {left:?}"))?;
            if matches!(why, Departure::Failed) && left.delay > 0 {
                let until = run.lease_now() + left.delay;
                lock.delayed_until = lock.delayed_until.max(Some(until));
            }
        }
        let was_free = !before.iter().any(|holder| holders.contains(holder));
        let lowest = Generation(lock.generation.0 + u64::from(was_free));
        for new in holders.iter().filter(|holder| !before.contains(holder)) {
            if new.generation < lowest {
                return Err(format!("{name} had {:?} before {new:?}", lock.generation));
            }
            (lock.generation, lock.acquired_at) = (new.generation, run.now);
            match lock.delayed_until.take().map(|until| until.saturating_sub(run.lease_now())) {
                Some(0) => run.reach(ACQUIRED_AFTER_DELAY),
                Some(left) => return Err(format!("{name} was acquired {} too early", Span(left))),
                None => {}
            }
        }
        Ok(())
    }

    /// Counts the locks that a new leader has taken over.
    pub(super) fn observe_term(&mut self, run: &mut Run<'_>, term: LeaseTerm) {
        if [term, LeaseTerm::default()].contains(&std::mem::replace(&mut self.term, term)) {
            return;
        }
        for lock in self.locks.values() {
            if lock.delayed_until > Some(run.lease_now()) {
                run.reach(DELAY_ACROSS_LEADERS);
            } else if !lock.holders.is_empty() {
                run.reach(HELD_ACROSS_LEADERS);
            }
        }
    }

    /// Checks the table of a cluster that was restored or recovered with a bump.
    pub(super) fn check_successor(&self, run: &mut Run<'_>, table: &Table) -> Result<(), String> {
        let last = last_generation(table).map_err(|error| error.to_string())?;
        let Some(used) = self.locks.values().map(|lock| lock.generation).max() else { return Ok(()) };
        run.reach(GENERATIONS_SKIPPED);
        if last < used { Err(format!("a new cluster continues at {last:?}, below {used:?}")) } else { Ok(()) }
    }

    pub(super) fn check_progress(&self, run: &Run<'_>, calm_since: u64) -> Result<(), String> {
        let allowed = TURNOVER + SETTLE_ELECTIONS * run.script.election.0;
        match self.locks.iter().find(|(_, lock)| lock.acquired_at.max(calm_since) + allowed < run.now) {
            Some((name, lock)) => Err(format!("nobody has acquired {name} since {}", Span(lock.acquired_at))),
            None => Ok(()),
        }
    }
}

/// Checks that a write on condition of a lock is accepted exactly if its client holds that lock.
pub(super) fn check_fenced(run: &mut Run<'_>, is_holder: bool, is_accepted: bool) -> Result<(), String> {
    run.reach(if is_accepted { FENCED_WRITE } else { STALE_REFUSED });
    match (is_holder, is_accepted) {
        (false, true) => Err("the write of an earlier holder was accepted".to_owned()),
        (true, false) => Err("the write of a holder was refused".to_owned()),
        _ => Ok(()),
    }
}

//! Crashes, damage and aging of a simulated state.

use super::{SimMap, SimView, Storage};
use crate::script::StateFault;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_engine::StateError;
use synod_engine::simulated::SimFaults;
use synod_protocols::Rng;
use synod_replica::map::{OrderedMap, StateMap, WriteBatch};
use synod_service::KEY_PREFIXES;

/// Key of the pair that makes a state diverge. It belongs to the etcd store, which never reads it.
const STRAY_KEY: &[u8] = b"b";
/// Key of such a pair beside the metadata, which comparisons cover and the running checksum does not.
const MISWRITTEN_KEY: &[u8] = b"#r?";
pub(super) const DIVERGENT_KEYS: [&[u8]; 2] = [STRAY_KEY, MISWRITTEN_KEY];

/// Maximum number of operations on files that precede a crash. A flush needs about 20.
const CRASH_OPERATIONS_MAX: u64 = 40;
/// Maximum number of steps of the jobs that precede a crash.
const CRASH_STEPS_MAX: u64 = 4;
/// Maximum number of syncs that precede a failing one. That covers all syncs of a flush.
const SYNCS_BEFORE_FAILURE_MAX: u64 = 7;

/// Effects of a crash on a state.
#[derive(Clone, Copy, Default)]
pub(crate) struct StateCrash {
    /// True if the disk has lost a change that was not synced.
    pub(crate) has_lost_unsynced: bool,
    /// True if it may have lost one that was.
    pub(crate) has_lied: bool,
}

impl SimMap {
    /// Simulates a power loss. Each unsynced change survives with a probability of `kept_percent`.
    ///
    /// Steps are atomic in virtual time. So that the power can fail inside one, the jobs may first continue
    /// for a few operations on their files, followed by a flush.
    pub(crate) fn crash(&self, rng: &mut Rng, kept_percent: u64) -> StateCrash {
        let storage = &mut *self.0.borrow_mut();
        let operations = if rng.chance(1, 3) { 0 } else { rng.below(CRASH_OPERATIONS_MAX) };
        let faults = storage.files.faults();
        storage.files.set_faults(SimFaults { operations_left: Some(operations), ..faults });
        if let Some(engine) = &storage.engine {
            for _ in 0..rng.below(CRASH_STEPS_MAX + 1) {
                engine.scheduler.run_next(Duration::MAX);
            }
            storage.note_stored();
        }
        storage.engine = None;
        storage.is_scheduled = false;
        storage.is_observed = false;

        let has_lied = storage.files.has_lied();
        storage.may_be_empty |= has_lied;
        let has_lost_unsynced = storage.files.crash(rng, if has_lied { 0 } else { kept_percent });
        StateCrash { has_lost_unsynced, has_lied }
    }

    /// Injects a fault. Returns false if there is nothing to damage.
    pub(crate) fn inject(&self, fault: StateFault, member: u8, rng: &mut Rng) -> bool {
        let storage = &mut *self.0.borrow_mut();
        match fault {
            StateFault::Damage => storage.flip_bit(rng),
            StateFault::Loss => {
                storage.files.wipe();
                storage.may_be_empty = true;
                true
            }
            StateFault::Divergence => storage.diverge(STRAY_KEY, member),
            StateFault::Miswrite => storage.diverge(MISWRITTEN_KEY, member),
            StateFault::FailedSync => {
                let syncs_left = storage.engine.as_ref().map(|_| rng.below(SYNCS_BEFORE_FAILURE_MAX + 1));
                storage.files.set_faults(SimFaults { syncs_left, ..storage.files.faults() });
                syncs_left.is_some()
            }
        }
    }

    /// True if the engine has been unable to write, so that its member must stop.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.borrow().engine.as_ref().is_some_and(|engine| engine.map.check().is_err())
    }

    /// Fills an empty state with `keys` deleted keys, each with two old values, among the data models' keys.
    pub(crate) fn age(&self, keys: u64, rng: &mut Rng) -> Result<(), StateError> {
        let prefixes = [KEY_PREFIXES.cached, b"KL", &[KEY_PREFIXES.large]].concat();
        let mut key = |_| {
            let prefix = prefixes[rng.below(prefixes.len() as u64) as usize];
            Bytes::from_iter([prefix].into_iter().chain((0..6).map(|_| rng.between(0x20, 0x7e) as u8)))
        };
        let keys = Vec::from_iter((0..keys).map(&mut key));

        let storage = &mut *self.0.borrow_mut();
        storage.open(Duration::ZERO)?;
        for value in [Some("oldest"), Some("old"), None] {
            let mut writes = WriteBatch::default();
            keys.iter().for_each(|key| _ = writes.set(key.clone(), value.map(Bytes::from)));
            storage.commit(writes)?;
            storage.engine_mut().map.store_all()?;
        }
        storage.engine = None;
        Ok(())
    }

    /// True if the state has diverged, or needs a damaged file.
    pub(crate) fn needs_repair(&self) -> bool {
        let storage = self.0.borrow();
        let Some(engine) = &storage.engine else { return false };
        engine.map.is_damaged()
            || engine.map.names().iter().any(|name| storage.files.is_altered(name))
            || DIVERGENT_KEYS.iter().any(|key| storage.model.pairs.contains_key(*key))
    }

    /// Records the state at the start of a repair, which may then revert and reapply commits.
    pub(crate) fn on_quarantined(&self) {
        let storage = &mut *self.0.borrow_mut();
        let files = storage.engine().map.view();
        storage.engine_mut().quarantined = Some(storage.view(Some(files)));
    }

    /// True if the states at the start of their repairs cannot be combined into a complete one: after some
    /// key, none of them can read its next pair.
    pub(crate) fn have_common_damage(copies: &[&SimMap]) -> bool {
        let copies = Vec::from_iter(copies.iter().map(|copy| copy.0.borrow()));
        let views = Vec::from_iter(copies.iter().filter_map(|copy| copy.engine().quarantined.as_ref()));
        let keys = views.iter().flat_map(|view| view.pairs.keys());
        let mut starts = keys.map(|key| [key, &[0][..]].concat()).chain([Vec::new()]);
        starts.any(|from| views.iter().all(|view| !view.can_continue(&from)))
    }
}

impl Storage {
    /// Flips a bit in a file that the state needs. Each byte is equally likely.
    fn flip_bit(&self, rng: &mut Rng) -> bool {
        let contents = self.files.contents();
        let total: usize = contents.values().map(Vec::len).sum();
        let mut at = rng.below(total.max(1) as u64) as usize;
        for (name, mut bytes) in contents {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << rng.below(8);
                self.files.alter(&name, Some(bytes));
                return true;
            }
            at -= bytes.len();
        }
        false
    }

    /// Stores a pair that no other member has, with valid checksums.
    fn diverge(&mut self, key: &'static [u8], member: u8) -> bool {
        let was_down = self.engine.is_none();
        if self.open(Duration::ZERO).is_err() {
            return false;
        }
        // The fault takes no time, even on a slow disk. The host then sets the speed again.
        self.engine().scheduler.set_speed(Duration::ZERO, Duration::ZERO);
        let mut writes = WriteBatch::default();
        writes.put(Bytes::from_static(key), vec![member].into());
        let is_stored = !self.engine().map.is_damaged()
            && self.commit(writes).and_then(|()| self.engine_mut().map.store_all()).is_ok();
        self.engine.take_if(|_| was_down);
        is_stored
    }
}

impl SimView {
    /// True if a view has a readable pair at or after `from`, or its end, before any damage.
    fn can_continue(&self, from: &[u8]) -> bool {
        let files = self.files.as_ref().expect("it is a view of the engine");
        let mut stop_at_pair = |_: &Bytes, value: Option<&Bytes>| match value {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        };
        files.scan_with_removed(from, None, &mut stop_at_pair).is_ok()
    }
}

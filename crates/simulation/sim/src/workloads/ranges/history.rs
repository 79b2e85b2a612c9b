//! The replay of all transactions in the order of their versions, on one copy of the data.

use super::Violation;
use super::requests::{COUNTERS, KEYSPACES, Ops};
use crate::workloads::http::Ended;
use std::collections::BTreeMap;
use synod_keyspaces::Version;
use synod_protocols::Wire;
use synod_protocols::commit::{Changes, Footprint, Found, KeyOp, Values, execute};

/// A transaction that has committed, or has found that a condition on values does not hold.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) ops: Ops,
    pub(super) ended: Ended,
    pub(super) version: Version,
    /// The version that must have passed before its answer. For the plain read of one key, the replay lowers
    /// it to that key's last change.
    pub(super) revealed: Version,
    /// True times of its first request and its answer. `None` for a read of an earlier version.
    pub(super) interval: Option<(Version, Version)>,
    /// True time at which its sequencer became stale, if that was before its answer.
    pub(super) lock_lost: Option<Version>,
}

impl Observed {
    pub(super) fn writes(&self) -> bool {
        self.ended.abort.is_none() && self.ops.values().flatten().any(KeyOp::writes)
    }

    fn conflicts(&self, other: &Observed) -> bool {
        let footprints =
            |(name, ops): (_, &Vec<_>)| Some((Footprint::of(ops), Footprint::of(other.ops.get(name)?)));
        self.ops.iter().filter_map(footprints).any(|(own, other)| own.conflict(&other).is_some())
    }

    /// Returns the keyspace and the operation of a plain read, which has no transaction id.
    fn plain_read(&self) -> Option<(&'static str, &KeyOp)> {
        let is_plain = self.ended.txn.is_empty() && self.interval.is_some();
        self.ops.first_key_value().filter(|_| is_plain).map(|(name, ops)| (*name, &ops[0]))
    }

    fn place(&self) -> (Version, bool) {
        (self.version, !self.writes())
    }
}

pub(super) fn check_serial_order(history: &mut [Observed]) -> Result<(), Violation> {
    history.sort_by_key(Observed::place);
    let first: Values = COUNTERS.iter().map(|key| ((*key).into(), "0".into())).collect();
    let mut data: BTreeMap<_, (Values, BTreeMap<String, Version>)> =
        KEYSPACES.map(|name| (name, (first.clone(), BTreeMap::new()))).into();
    for observed in history {
        if let Some((name, KeyOp::Get { key })) = observed.plain_read() {
            observed.revealed = data[name].1.get(key).copied().unwrap_or_default();
        }
        let Observed { ops, ended, version, .. } = &*observed;
        let wrong = |what: String| Err(("versions are a serial order", format!("{what}: {observed:?}")));
        if ended.abort.is_some() {
            if ops.iter().all(|(name, ops)| execute(ops, &data[name].0, &mut Changes::new()).is_ok()) {
                return wrong("all conditions hold".into());
            }
            continue;
        }
        for (name, ops) in ops {
            let (values, changed) = data.get_mut(name).expect("it is listed");
            let has_changed = |op: &KeyOp| {
                let KeyOp::Unchanged { since, .. } = op else { return false };
                changed.iter().any(|(key, at)| at.0 > *since && op.covers(key))
            };
            let mut changes = Changes::new();
            let found = ended.answers.iter().find(|(it, _)| it == name).map_or(&[][..], |(_, found)| found);
            let expected =
                execute(ops, values, &mut changes).ok().and_then(|it| Vec::<Found>::from_bytes(it).ok());
            if !expected.is_some_and(|it| it == found || is_full_page(observed, found, &it))
                || ops.iter().any(has_changed)
            {
                return wrong(format!("{name} is {values:?}"));
            }
            for (key, new) in changes {
                let old = match new.clone() {
                    Some(new) => values.insert(key.clone(), new),
                    None => values.remove(&key),
                };
                changed.extend((old != new).then_some((key, *version)));
            }
        }
    }
    Ok(())
}

/// True for a correct and full page that announces another one. It does so if the next range is unavailable.
fn is_full_page(observed: &Observed, found: &[Found], expected: &[Found]) -> bool {
    let Some((_, KeyOp::Scan { limit, .. })) = observed.plain_read() else { return false };
    let [Found::Pairs { pairs, .. }] = expected else { return false };
    pairs.len() as u64 == *limit && found == [Found::Pairs { pairs: pairs.clone(), more: true }]
}

/// Checks that no transaction precedes one that had ended before it began.
pub(super) fn check_real_time(history: &[Observed]) -> Result<(), Violation> {
    let timed = || history.iter().filter_map(|it| Some((it, it.interval?)));
    for (first, (_, answered)) in timed() {
        if let Some((second, _)) = timed()
            .find(|(it, (asked, _))| answered < *asked && it.place() < (first.revealed, !first.writes()))
        {
            return Err(("versions follow real time", format!("{second:?} began after {first:?}")));
        }
    }
    Ok(())
}

/// Checks that each version lies between its request and its answer, and before the loss of its lock.
pub(super) fn check_true_time(history: &[Observed]) -> Result<(), Violation> {
    let is_outside = |it: &&Observed| {
        it.interval.is_some_and(|(from, to)| {
            it.version < from || it.revealed > it.lock_lost.filter(|_| it.writes()).unwrap_or(to)
        })
    };
    history.iter().find(is_outside).map_or(Ok(()), |it| Err(("versions are true times", format!("{it:?}"))))
}

/// Checks that a write with a sequencer precedes all that began after its lock was lost. With wrong clocks,
/// that holds only for conflicting writes.
pub(super) fn check_fencing(history: &[Observed], has_wrong_clocks: bool) -> Result<(), Violation> {
    for (old, lost) in history.iter().filter(|it| it.writes()).filter_map(|it| Some((it, it.lock_lost?))) {
        let counts = |it: &&Observed| !has_wrong_clocks || it.writes() && it.conflicts(old);
        let later = history.iter().filter(|it| it.interval.is_some_and(|(asked, _)| lost < asked));
        if let Some(next) = later.filter(|it| it.place() <= old.place()).find(counts) {
            return Err(("an old holder does not write after the next", format!("{old:?} follows {next:?}")));
        }
    }
    Ok(())
}

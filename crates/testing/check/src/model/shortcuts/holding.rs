//! Finds two clients that held a mutex at the same time, in O(n log n).
//!
//! After an `acquire` has returned, its client certainly holds the mutex until it invokes the next `release`.
//! Releases that may take effect later count as the next one, too: those of unknown outcome, and those that
//! were still open when the `acquire` was invoked. Two certain holds that overlap are a contradiction. If
//! there is none, the search decides.

use std::collections::HashMap;

use crate::answer::explain::client_name;
use crate::model::{Entry, Lock, LockAnswer, LockOp, NEVER, Shortcut};

/// Looks for overlapping holds of a lock that does not expire.
pub(crate) fn decide(entries: &[Entry<Lock>]) -> Shortcut {
    let releases = releases(entries);
    let mut holds: Vec<Hold> = Vec::new();
    for (index, entry) in (0..).zip(entries) {
        let LockOp::Acquire(_, owner) = &entry.op else { continue };
        if !matches!(entry.answer, Some(LockAnswer::Done | LockAnswer::Token(_))) {
            continue;
        }
        let until = releases.get(owner.as_str()).map_or(NEVER, |own| {
            let later = own.partition_point(|(returned, _)| *returned < entry.invoke);
            own.get(later).map_or(NEVER, |(_, invoke)| *invoke)
        });
        if entry.ret < until {
            holds.push(Hold { from: entry.ret, until, index });
        }
    }
    holds.sort_unstable();
    let Some(pair) = holds.windows(2).find(|pair| pair[1].from < pair[0].until) else {
        return Shortcut::None;
    };
    let owner = |index: u32| match &entries[index as usize].op {
        LockOp::Acquire(_, owner) => client_name(owner),
        LockOp::Release(..) | LockOp::Use(..) => String::new(),
    };
    let first = pair[0].index;
    let second = pair[1].index;
    let words = match owner(first) == owner(second) {
        true => format!("Mutex: {} acquired the lock twice without releasing it.", owner(first)),
        false => format!("Mutex: {} acquired the lock while {} held it.", owner(second), owner(first)),
    };
    Shortcut::Few(vec![first.min(second), first.max(second)], words)
}

/// An interval in which a client certainly held the lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Hold {
    from: u64,
    until: u64,
    /// The operation that acquired it.
    index: u32,
}

/// Releases that one client may have made, ordered by their return. Each has the earliest invocation among
/// itself and all later ones.
type Releases = Vec<(u64, u64)>;

fn releases(entries: &[Entry<Lock>]) -> HashMap<&str, Releases> {
    let mut of_owner: HashMap<&str, Releases> = HashMap::new();
    for entry in entries {
        if let LockOp::Release(_, owner) = &entry.op
            && entry.answer != Some(LockAnswer::Refused)
        {
            of_owner.entry(owner).or_default().push((entry.ret, entry.invoke));
        }
    }
    for own in of_owner.values_mut() {
        own.sort_unstable();
        let mut earliest = NEVER;
        for (_, invoke) in own.iter_mut().rev() {
            earliest = earliest.min(*invoke);
            *invoke = earliest;
        }
    }
    of_owner
}

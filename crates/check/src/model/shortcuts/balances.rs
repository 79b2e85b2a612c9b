//! Finds an order of a bank's operations from the differences between consecutive reads.
//!
//! Each subset of the transfers with unknown outcome gives other balances, and the general search tries all
//! of them at every dead end. But a read shows which accounts have changed, and few transfers touch each.
//!
//! The algorithm is greedy, so it may miss an order; the general search then decides. An order that it
//! returns is correct, because [`Prefix::append`] checks each operation against real time and the model.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::bank::{Balances, Bank, BankAnswer, BankOp};
use crate::model::{Entry, Model, NEVER};

/// Maximum number of transfers that may or may not precede a read. With more, the algorithm gives up.
const CANDIDATES_MAX: usize = 256;
/// Maximum number of subsets that are tried for one read. After them, the algorithm gives up.
const ATTEMPTS_MAX: u32 = 100_000;

/// Return event and index of an operation. Operations that return first are tried first.
type Key = (u64, usize);

/// Returns a linearization, or `None` if it finds none.
pub(crate) fn order(
    bank: &Bank,
    entries: &[Entry<Bank>],
    stop: &mut dyn FnMut() -> bool,
) -> Option<Vec<u32>> {
    let remaining: BTreeSet<Key> = entries.iter().map(|entry| entry.ret).zip(0..).collect();
    let is_read = |key: &Key| entries[key.1].op == BankOp::Read;
    let mut reads: BTreeSet<Key> = remaining.range(..(NEVER, 0)).copied().filter(is_read).collect();
    let mut by_invocation: Vec<Key> = remaining.iter().copied().collect();
    by_invocation.sort_by_key(|key| entries[key.1].invoke);
    let mut later = by_invocation.into_iter().filter(|key| key.0 != NEVER || !is_read(key)).peekable();
    let mut prefix = Prefix { bank, entries, remaining, state: bank.init(), order: Vec::new() };
    let mut invoked = BTreeSet::new();
    while let Some(&(deadline, _)) = reads.first() {
        invoked.extend(std::iter::from_fn(|| later.next_if(|key| entries[key.1].invoke < deadline)));
        let (next_reads, transfers): (Vec<Key>, Vec<Key>) = invoked.iter().copied().partition(is_read);
        // Among concurrent reads, the one that has seen the fewest transfers is the first.
        let (read, before) = next_reads
            .into_iter()
            .filter_map(|read| Some((read, prefix.transfers_before(read, &transfers, stop)?)))
            .min_by_key(|(_, before)| before.iter().filter_map(|key| Transfer::of(entries, *key)).count())?;
        reads.remove(&read);
        invoked.retain(|key| *key != read && !before.contains(key));
        prefix.append(before, stop)?;
        prefix.append([read].into(), stop)?;
    }
    prefix.append(prefix.remaining.range(..(NEVER, 0)).copied().collect(), stop)?;
    Some(prefix.order)
}

/// The beginning of a linearization.
struct Prefix<'a> {
    bank: &'a Bank,
    entries: &'a [Entry<Bank>],
    remaining: BTreeSet<Key>,
    state: Option<Balances>,
    order: Vec<u32>,
}

impl Prefix<'_> {
    /// Selects the transfers that lead to the balances of a read. `transfers` is sorted.
    fn transfers_before(
        &self,
        read: Key,
        transfers: &[Key],
        stop: &mut dyn FnMut() -> bool,
    ) -> Option<BTreeSet<Key>> {
        let Some(BankAnswer::Balances(seen)) = &self.entries[read.1].answer else { return None };
        let returned_before =
            |key: &Key| transfers.partition_point(|(ret, _)| *ret < self.entries[key.1].invoke);
        let (earlier, concurrent) = transfers.split_at(returned_before(&read));
        if concurrent.len() > CANDIDATES_MAX {
            return None;
        }
        let transfer = |key: &Key| Transfer::of(self.entries, *key);
        let mut difference = Difference::between(self.state.as_ref()?, seen);
        earlier.iter().filter_map(transfer).for_each(|one| difference.count(one, 1));
        let chosen = difference.explain(&concurrent.iter().filter_map(transfer).collect::<Vec<_>>(), stop)?;
        // Real time may require further transfers, which the balances do not show.
        let required = chosen.iter().map(returned_before).fold(earlier.len(), usize::max);
        Some(transfers[..required].iter().copied().chain(chosen).collect())
    }

    /// Appends all of these operations. Returns `None` if none of the rest can be next.
    fn append(&mut self, mut operations: BTreeSet<Key>, stop: &mut dyn FnMut() -> bool) -> Option<()> {
        while !operations.is_empty() {
            let (deadline, _) = *self.remaining.first().filter(|_| !stop())?;
            let (key, state) = operations.iter().find_map(|key| {
                let entry = Some(&self.entries[key.1]).filter(|entry| entry.invoke < deadline)?;
                // A transfer with unknown outcome was chosen for its effect, so it must be covered.
                let answer = entry.answer.as_ref().unwrap_or(&BankAnswer::Done);
                Some((*key, self.bank.step(&self.state, &entry.op, Some(answer))?))
            })?;
            operations.remove(&key);
            self.remaining.remove(&key);
            self.order.push(key.1 as u32);
            self.state = state;
        }
        Some(())
    }
}

/// A transfer that changes balances.
#[derive(Clone, Copy)]
struct Transfer<'a> {
    key: Key,
    from: &'a str,
    to: &'a str,
    amount: i64,
}

impl Transfer<'_> {
    fn of(entries: &[Entry<Bank>], key: Key) -> Option<Transfer<'_>> {
        let Entry { op: BankOp::Transfer(from, to, amount), answer, .. } = &entries[key.1] else {
            return None;
        };
        let has_effect = *answer != Some(BankAnswer::Refused) && from != to && *amount != 0;
        has_effect.then_some(Transfer { key, from, to, amount: *amount })
    }

    fn touches(&self, account: &str) -> bool {
        self.from == account || self.to == account
    }
}

/// Changes of balances that no transfer explains yet.
struct Difference<'a> {
    changes: BTreeMap<&'a str, i128>,
    attempts: u32,
}

impl<'a> Difference<'a> {
    fn between(old: &'a Balances, new: &'a Balances) -> Difference<'a> {
        let mut changes = BTreeMap::new();
        for (balances, sign) in [(old, -1), (new, 1)] {
            for (account, balance) in balances {
                *changes.entry(account.as_str()).or_default() += sign * i128::from(*balance);
            }
        }
        Difference { changes, attempts: 0 }
    }

    /// Removes the changes that a transfer explains. A `sign` of -1 restores them.
    fn count(&mut self, transfer: Transfer<'a>, sign: i128) {
        *self.changes.entry(transfer.from).or_default() += sign * i128::from(transfer.amount);
        *self.changes.entry(transfer.to).or_default() -= sign * i128::from(transfer.amount);
    }

    /// Returns candidates that explain all changes. Begins with the account that the fewest of them touch.
    fn explain(&mut self, candidates: &[Transfer<'a>], stop: &mut dyn FnMut() -> bool) -> Option<Vec<Key>> {
        self.attempts += 1;
        if self.attempts > ATTEMPTS_MAX || stop() {
            return None;
        }
        let changed = self.changes.iter().filter(|(_, change)| **change != 0).map(|(account, _)| *account);
        let choices = |account: &&str| candidates.iter().filter(|one| one.touches(account)).count();
        let Some(account) = changed.min_by_key(choices) else { return Some(Vec::new()) };
        // The last one is the least urgent, so the first attempt is without it.
        let last = candidates.iter().rposition(|one| one.touches(account))?;
        let mut others = candidates.to_vec();
        let transfer = others.remove(last);
        self.explain(&others, stop).or_else(|| {
            self.count(transfer, 1);
            let found = self.explain(&others, stop);
            self.count(transfer, -1);
            Some([found?, vec![transfer.key]].concat())
        })
    }
}

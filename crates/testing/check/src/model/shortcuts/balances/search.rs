//! Depth-first search for an order of a bank's operations, guided by the next read.
//!
//! Transfers commute, so the set of placed operations determines the balances. An operation without effect is
//! placed as soon as it fits. A position is a dead end if no subset of the remaining transfers leads to the
//! read that returns next. Otherwise the transfers of such a subset are tried first, and then all others.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use crate::model::{NEVER, sort_by_time};
use rustc_hash::{FxBuildHasher, FxHashSet};

/// Maximum number of operations that can be next. With more, the search gives up.
const OPEN_MAX: usize = 512;
/// Maximum number of optional transfers in the first attempt. Older ones are left out.
const RECENT_MAX: usize = 12;
/// Maximum number of further operations among which the next read is sought. A later one does not guide.
const LOOKAHEAD_MAX: usize = 512;
/// Maximum number of subsets that are tried for one read. After them, the read does not guide.
const SUBSETS_MAX: u64 = 100_000;
/// Maximum number of transfers that the search can take back. If it needs more, it gives up.
const DEPTH_MAX: usize = 1_024;
/// Maximum number of remembered dead ends. Then they are forgotten.
const DEAD_ENDS_MAX: usize = 50_000;
/// Maximum work without getting further. Then the search gives up.
const STALLED_WORK_MAX: u64 = 1_000_000;
/// Work of entering a position.
const POSITION_WORK: u64 = 25;

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
}

#[derive(Clone)]
pub(super) enum Action {
    /// Accounts with their balances, without those that have 0.
    Read(Vec<(usize, i64)>),
    /// A transfer without effect. It only shows if its amount was covered.
    Check {
        transfer: Transfer,
        is_refused: bool,
    },
    Move(Transfer),
}

/// An operation. It is optional if it returns [`NEVER`].
#[derive(Clone)]
pub(super) struct Step {
    pub(super) entry: u32,
    pub(super) invoke: u64,
    pub(super) ret: u64,
    pub(super) action: Action,
}

impl Step {
    pub(super) fn seen(&self) -> Option<&[(usize, i64)]> {
        if let Action::Read(seen) = &self.action { Some(seen) } else { None }
    }

    pub(super) fn transfer(&self) -> Option<Transfer> {
        if let Action::Move(transfer) = self.action { Some(transfer) } else { None }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Found {
    Order,
    NoOrder,
    Undecided,
}

/// A set of placed steps: all before `next`, except the open ones.
#[derive(Clone)]
struct Position {
    next: u32,
    /// Steps that real time allows to be next, in ascending order.
    open: Vec<u32>,
    balances: Vec<i64>,
}

impl Position {
    fn key(&self) -> Box<[u32]> {
        self.open.iter().copied().chain([self.next]).collect()
    }
}

pub(super) struct Search<'a> {
    steps: &'a [Step],
    /// True if transfers must be covered.
    is_covered: bool,
    /// Hashes of all balances from which the search went on.
    passed: Vec<u64>,
    /// Entries of the placed steps.
    pub(super) order: Vec<u32>,
    /// The latest return that the search has looked at.
    pub(super) horizon: u64,
    /// Cost so far. Trying one subset costs 1.
    pub(super) work: u64,
}

impl<'a> Search<'a> {
    /// Creates a search. The steps are ordered by invocation.
    pub(super) fn new(steps: &'a [Step], is_covered: bool) -> Search<'a> {
        Search { steps, is_covered, passed: Vec::new(), order: Vec::new(), horizon: 0, work: 0 }
    }

    /// Searches with the latest optional transfers first, and then with all. Old ones have hardly ever taken
    /// effect, but enough of them explain any read, and so hide dead ends.
    pub(super) fn run(&mut self, balances: &[i64], stop: &mut dyn FnMut() -> bool) -> Found {
        let has_many = self.steps.iter().filter(|step| step.ret == NEVER).count() > RECENT_MAX;
        if has_many && self.attempt(balances, RECENT_MAX, stop) == Found::Order {
            return Found::Order;
        }
        self.attempt(balances, usize::MAX, stop)
    }

    /// Searches with at most `optional_max` optional transfers at a time.
    pub(super) fn attempt(
        &mut self,
        balances: &[i64],
        optional_max: usize,
        stop: &mut dyn FnMut() -> bool,
    ) -> Found {
        self.order.clear();
        // Each position with the length of its order, and the transfers that are left to try.
        let mut path: VecDeque<(Position, usize, Vec<u32>)> = VecDeque::new();
        let mut dead_ends: FxHashSet<Box<[u32]>> = FxHashSet::default();
        let mut furthest = 0;
        let mut work_then = self.work;
        let mut exhausted = Found::NoOrder;
        let mut position = Position { next: 0, open: Vec::new(), balances: balances.to_vec() };
        loop {
            self.work += POSITION_WORK;
            let Some(deadline) = self.advance(&mut position) else { return Found::Undecided };
            if deadline == NEVER {
                return Found::Order;
            }
            if deadline > furthest {
                (furthest, work_then, self.horizon) = (deadline, self.work, self.horizon.max(deadline));
            }
            if self.work - work_then > STALLED_WORK_MAX || stop() {
                return Found::Undecided;
            }
            let is_optional = |step: &u32| self.step(*step).ret == NEVER;
            if let Some(old) = position.open.iter().copied().rev().filter(is_optional).nth(optional_max) {
                position.open.retain(|step| *step > old || !is_optional(step));
            }
            if !dead_ends.contains(&position.key()) {
                let transfers = self.transfers(&position);
                path.push_back((position, self.order.len(), transfers));
            }
            if path.len() > DEPTH_MAX {
                path.pop_front();
                exhausted = Found::Undecided;
            }
            if dead_ends.len() > DEAD_ENDS_MAX {
                dead_ends.clear();
            }
            position = loop {
                let Some((from, placed, transfers)) = path.back_mut() else { return exhausted };
                let Some(step) = transfers.pop() else {
                    dead_ends.insert(from.key());
                    path.pop_back();
                    continue;
                };
                self.order.truncate(*placed);
                if let Some(next) = self.place(from, step) {
                    break next;
                }
            };
        }
    }

    /// True if the search has probably had these balances. This only names an anomaly, and decides nothing.
    pub(super) fn has_passed(&self, balances: &[i128]) -> bool {
        let balances: Vec<i64> = balances.iter().map(|balance| *balance as i64).collect();
        self.passed.contains(&FxBuildHasher.hash_one(&balances))
    }

    fn step(&self, step: u32) -> &'a Step {
        &self.steps[step as usize]
    }

    /// Places all steps without effect that fit. Returns the earliest return of the rest, or `None` at
    /// [`OPEN_MAX`].
    fn advance(&mut self, Position { next, open, balances }: &mut Position) -> Option<u64> {
        loop {
            let mut deadline = open.iter().map(|step| self.step(*step).ret).min().unwrap_or(NEVER);
            while let Some(step) = self.steps.get(*next as usize).filter(|step| step.invoke < deadline) {
                deadline = deadline.min(step.ret);
                open.push(*next);
                *next += 1;
            }
            let before = Some(open.len()).filter(|open| *open <= OPEN_MAX)?;
            open.retain(|step| {
                let Step { entry, action, .. } = self.step(*step);
                let fits = match action {
                    // All reads have the same total, but the accounts that one omits may cancel out.
                    Action::Read(seen) => {
                        seen.iter().all(|(account, balance)| balances[*account] == *balance)
                            && balances.iter().filter(|balance| **balance != 0).count() == seen.len()
                    }
                    Action::Check { transfer, is_refused } => {
                        !self.is_covered || *is_refused == (balances[transfer.from] < transfer.amount)
                    }
                    Action::Move(_) => false,
                };
                self.order.extend(fits.then_some(*entry));
                !fits
            });
            if open.len() == before {
                return Some(deadline);
            }
        }
    }

    /// Returns the position after a transfer, or `None` if the transfer is impossible.
    fn place(&mut self, before: &Position, step: u32) -> Option<Position> {
        let Transfer { from, to, amount } = self.step(step).transfer()?;
        if self.is_covered && before.balances[from] < amount {
            return None;
        }
        let mut after = before.clone();
        after.balances[from] = after.balances[from].checked_sub(amount)?;
        after.balances[to] = after.balances[to].checked_add(amount)?;
        after.open.retain(|other| *other != step);
        self.order.push(self.step(step).entry);
        Some(after)
    }

    /// Returns the transfers that can be next, the most promising one last. None at a dead end.
    fn transfers(&mut self, position: &Position) -> Vec<u32> {
        if self.passed.len() < self.steps.len() * 2 + DEAD_ENDS_MAX {
            self.passed.push(FxBuildHasher.hash_one(&position.balances));
        }
        let Some(guide) = self.guide(position) else { return Vec::new() };
        let mut transfers = position.open.clone();
        transfers.retain(|step| self.step(*step).transfer().is_some());
        sort_by_time(&mut transfers, |step| {
            u64::from(!guide.contains(&step)) << 63 | self.step(step).ret.min(NEVER >> 1)
        });
        transfers.reverse();
        transfers
    }

    /// Returns transfers that lead to a read: none if a limit is reached, and `None` at a dead end.
    fn guide(&mut self, position: &Position) -> Option<Vec<u32>> {
        let mut reads = Vec::new();
        let mut transfers = Vec::new();
        let mut first = None::<&Step>;
        for index in position.open.iter().copied().chain(position.next..self.steps.len() as u32) {
            let step = self.step(index);
            if first.is_some_and(|first| first.ret < step.invoke) {
                break;
            }
            if index > position.next + LOOKAHEAD_MAX as u32 {
                return Some(Vec::new());
            }
            transfers.extend(step.transfer().map(|_| index));
            if step.seen().is_some() {
                reads.push(step);
                first = first.filter(|first| first.ret < step.ret).or(Some(step));
            }
        }
        let Some(first) = first else { return Some(Vec::new()) };
        self.horizon = self.horizon.max(first.ret);
        sort_by_time(&mut transfers, |step| self.step(step).ret);
        let required = &transfers[..transfers.partition_point(|step| self.step(*step).ret != NEVER)];
        let found =
            self.subset(position, first, required).or_else(|_| self.subset(position, first, &transfers));
        let mut guide = match found {
            Ok(subset) => subset,
            Err(found) => return (found == Found::Undecided).then(Vec::new),
        };
        // A concurrent read that has seen only some of these transfers comes earlier.
        for read in reads.into_iter().filter(|read| read.entry != first.entry) {
            guide =
                self.subset(position, read, &guide).ok().filter(|fewer| !fewer.is_empty()).unwrap_or(guide);
        }
        Some(guide)
    }

    /// Selects transfers that lead to the balances of a read, with all that returned before it began.
    fn subset(&mut self, position: &Position, read: &Step, transfers: &[u32]) -> Result<Vec<u32>, Found> {
        let changes = difference(&position.balances, read.seen().unwrap_or_default());
        let accounts = changes.into_iter().map(|change| Account { change, ..Account::default() }).collect();
        let mut subsets = Subsets { accounts, candidates: Vec::new(), chosen: Vec::new(), tried: 0 };
        for step in transfers {
            let Some(transfer) = self.step(*step).transfer() else { continue };
            if self.step(*step).ret < read.invoke {
                subsets.count(transfer, 1);
                subsets.chosen.push(*step);
            } else {
                subsets.offer(transfer, 1);
                subsets.candidates.push((*step, transfer));
            }
        }
        let is_explained = subsets.explain();
        self.work += subsets.tried;
        match is_explained {
            true => Ok(subsets.chosen),
            false => Err(if subsets.tried > SUBSETS_MAX { Found::Undecided } else { Found::NoOrder }),
        }
    }
}

/// Returns the change of each account from some balances to those of a read.
pub(super) fn difference(balances: &[i64], seen: &[(usize, i64)]) -> Vec<i128> {
    let mut changes: Vec<i128> = balances.iter().map(|balance| -i128::from(*balance)).collect();
    seen.iter().for_each(|(account, balance)| changes[*account] += i128::from(*balance));
    changes
}

#[derive(Default)]
struct Account {
    /// The change that no transfer explains yet.
    change: i128,
    /// Bounds of the change that the candidates can make.
    least: i128,
    most: i128,
    candidates: i128,
}

/// The search for transfers that explain the changes of all accounts.
struct Subsets {
    accounts: Vec<Account>,
    candidates: Vec<(u32, Transfer)>,
    chosen: Vec<u32>,
    tried: u64,
}

impl Subsets {
    /// True if it found candidates that explain all changes. Begins with the account that the fewest touch.
    fn explain(&mut self) -> bool {
        self.tried += 1;
        let is_reachable = |account: &Account| (account.least..=account.most).contains(&account.change);
        if self.tried > SUBSETS_MAX || !self.accounts.iter().all(is_reachable) {
            return false;
        }
        let changed = self.accounts.iter().enumerate().filter(|(_, account)| account.change != 0);
        let Some((account, _)) = changed.min_by_key(|(_, account)| account.candidates) else { return true };
        // The last one is the least urgent, so the first attempt is without it.
        let last = self.candidates.iter().rposition(|(_, one)| one.from == account || one.to == account);
        let last = last.expect("a change within the bounds has a candidate");
        let (step, transfer) = self.candidates.remove(last);
        self.offer(transfer, -1);
        if self.explain() {
            return true;
        }
        self.count(transfer, 1);
        if self.explain() {
            self.chosen.push(step);
            return true;
        }
        self.count(transfer, -1);
        self.offer(transfer, 1);
        self.candidates.insert(last, (step, transfer));
        false
    }

    /// Removes the changes that a transfer explains. A `sign` of -1 restores them.
    fn count(&mut self, transfer: Transfer, sign: i128) {
        self.accounts[transfer.from].change += sign * i128::from(transfer.amount);
        self.accounts[transfer.to].change -= sign * i128::from(transfer.amount);
    }

    /// Adds a candidate to the bounds of its accounts. A `sign` of -1 removes it.
    fn offer(&mut self, Transfer { from, to, amount }: Transfer, sign: i128) {
        for (account, change) in [(from, -i128::from(amount)), (to, i128::from(amount))] {
            let account = &mut self.accounts[account];
            account.least += sign * change.min(0);
            account.most += sign * change.max(0);
            account.candidates += sign;
        }
    }
}

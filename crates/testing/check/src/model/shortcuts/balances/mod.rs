//! Decides a bank's history from the differences between its reads.
//!
//! Each subset of the transfers with unknown outcome gives other balances, and the general search tries all
//! of them at every dead end. The [`search`] here only goes where the next read can still be explained.
//!
//! If it gets stuck, a short contradiction is sought. A read shows the whole state, so the history before it
//! does not matter. A *window* begins with the balances of a read and ends at some return. Transfers that
//! overlap one of its ends are optional. Every linearization of the history contains one of the window, so a
//! window without an order refutes the history.

mod search;

use crate::model::bank::{Balances, Bank, BankAnswer, BankOp};
use crate::model::{Entry, Model, NEVER, Shortcut, sort_by_time};
use rustc_hash::FxHashMap;
use search::{Action, Found, Search, Step, Transfer, difference};

/// Maximum number of accounts. With more, the general search decides.
const ACCOUNTS_MAX: usize = 4_096;
/// Number of consecutive reads that are tried as the beginning of a window. Then the distance doubles.
const NEAR_READS: usize = 32;
/// Maximum work for all windows, in the units of [`Search::work`]. The smallest contradiction so far stays.
const WINDOWS_WORK_MAX: u64 = 10_000_000;

/// Returns a linearization or a short contradiction, if it finds one.
pub(crate) fn decide(bank: &Bank, entries: &[Entry<Bank>], stop: &mut dyn FnMut() -> bool) -> Shortcut {
    let Some(ledger) = Ledger::of(bank, entries) else { return Shortcut::None };
    if let Some(found) = ledger.wrong_total() {
        return found;
    }
    let first = ledger.reads().next().filter(|_| ledger.initial.is_none());
    let Some(whole) = ledger.window(first, NEVER) else { return Shortcut::None };
    let mut search = Search::new(&whole.steps, bank.is_covered());
    if search.run(&whole.balances, stop) != Found::Order {
        let mut windows = Windows { ledger: &ledger, is_covered: bank.is_covered(), work: 0, stop };
        let found = windows.smallest(search.horizon);
        return found.map_or(Shortcut::None, |window| window.contradiction(entries, &search));
    }
    let order = match first {
        None => Some(search.order),
        Some(first) => ledger.order_with_beginning(first, &whole.balances, &search.order, stop),
    };
    let replay = |state, entry: &u32| {
        let Entry { op, answer, .. } = &entries[*entry as usize];
        bank.step(&state, op, answer.as_ref())
    };
    let is_proof = |order: &Vec<u32>| order.iter().try_fold(bank.init(), replay).is_some();
    order.filter(is_proof).map_or(Shortcut::None, Shortcut::Order)
}

/// A history with numbered accounts.
struct Ledger {
    accounts: usize,
    initial: Option<Vec<(usize, i64)>>,
    /// Ordered by invocation.
    steps: Vec<Step>,
}

impl Ledger {
    fn of(bank: &Bank, entries: &[Entry<Bank>]) -> Option<Ledger> {
        let mut accounts: FxHashMap<String, usize> = FxHashMap::default();
        let mut number = |name: &str| {
            let next = accounts.len();
            accounts.get(name).copied().unwrap_or_else(|| *accounts.entry(name.to_owned()).or_insert(next))
        };
        let numbered = |all: &Balances, number: &mut dyn FnMut(&str) -> usize| -> Vec<(usize, i64)> {
            all.iter().map(|(name, balance)| (number(name), *balance)).collect()
        };
        let initial = bank.init().map(|all| numbered(&all, &mut number));
        let mut order: Vec<u32> = (0..entries.len() as u32).collect();
        sort_by_time(&mut order, |entry| entries[entry as usize].invoke);
        let mut steps = Vec::new();
        for entry in order {
            let Entry { op, answer, invoke, ret } = &entries[entry as usize];
            let action = match (op, answer) {
                (BankOp::Read, Some(BankAnswer::Balances(seen))) => Action::Read(numbered(seen, &mut number)),
                (BankOp::Read, _) => continue,
                (BankOp::Transfer(from, to, amount), _) => {
                    let transfer = Transfer { from: number(from), to: number(to), amount: *amount };
                    let is_refused = *answer == Some(BankAnswer::Refused);
                    match is_refused || from == to || *amount == 0 {
                        true => Action::Check { transfer, is_refused },
                        false => Action::Move(transfer),
                    }
                }
            };
            steps.push(Step { entry, invoke: *invoke, ret: *ret, action });
        }
        (accounts.len() <= ACCOUNTS_MAX).then_some(Ledger { accounts: accounts.len(), initial, steps })
    }

    fn reads(&self) -> impl DoubleEndedIterator<Item = &Step> {
        self.steps.iter().filter(|step| step.seen().is_some())
    }

    fn wrong_total(&self) -> Option<Shortcut> {
        let total = |all: &[(usize, i64)]| all.iter().map(|(_, balance)| i128::from(*balance)).sum::<i128>();
        let first = self.reads().next().filter(|_| self.initial.is_none());
        let expected = total(first.map_or(self.initial.as_deref(), Step::seen)?);
        let read = self.reads().find(|read| read.seen().map(total) != Some(expected))?;
        let words = format!("the balances sum up to {expected} and then to {}.", total(read.seen()?));
        let entries = first.into_iter().chain([read]).map(|step| step.entry).collect();
        Some(Shortcut::Anomaly(entries, "wrong total", words))
    }

    /// Orders a whole history whose initial balances are unknown. `later` is an order of the window from the
    /// read `first`, which has `seen`. Taking back the transfers that it lacks gives initial balances.
    fn order_with_beginning(
        &self,
        first: &Step,
        seen: &[i64],
        later: &[u32],
        stop: &mut dyn FnMut() -> bool,
    ) -> Option<Vec<u32>> {
        let mut balances = seen.to_vec();
        let mut steps = self.steps.clone();
        steps.retain(|step| step.ret != NEVER || step.transfer().is_some());
        let is_earlier =
            |step: &&Step| step.ret < first.invoke || step.ret != NEVER && !later.contains(&step.entry);
        let earlier = steps.iter().take_while(|step| step.invoke < first.ret).filter(is_earlier);
        for Transfer { from, to, amount } in earlier.filter_map(Step::transfer) {
            balances[from] = balances[from].checked_add(amount)?;
            balances[to] = balances[to].checked_sub(amount)?;
        }
        let mut search = Search::new(&steps, false);
        (search.run(&balances, stop) == Found::Order).then_some(search.order)
    }

    /// Returns the window from a read, or from the initial balances, up to the event `end`.
    fn window(&self, first: Option<&Step>, end: u64) -> Option<Window> {
        let mut balances = vec![0; self.accounts];
        for (account, balance) in first.map_or(self.initial.as_deref(), Step::seen)? {
            balances[*account] = *balance;
        }
        let (invoke, ret) = first.map_or((0, 0), |first| (first.invoke, first.ret));
        let mut steps = Vec::new();
        for step in self.steps.iter().take_while(|step| step.invoke < end).filter(|step| step.ret > invoke) {
            if step.invoke >= ret && step.ret <= end && step.ret != NEVER {
                steps.push(step.clone());
            } else if step.transfer().is_some() {
                steps.push(Step { ret: NEVER, ..step.clone() });
            }
        }
        Some(Window { first: first.map(|first| first.entry), balances, steps })
    }
}

struct Window {
    /// Entry of the read that returned `balances`. `None` for the initial balances.
    first: Option<u32>,
    balances: Vec<i64>,
    steps: Vec<Step>,
}

impl Window {
    /// Describes a window without an order. `whole` is the search of the whole history.
    fn contradiction(&self, entries: &[Entry<Bank>], whole: &Search<'_>) -> Shortcut {
        let required = || self.steps.iter().filter(|step| step.ret != NEVER);
        let Some(last) = required().max_by_key(|step| step.ret) else { return Shortcut::None };
        let is_alone = required().filter(|step| step.transfer().is_none()).count() == 1;
        let start = if self.first.is_some() { "the first read" } else { "the initial balances" };
        let zeros = vec![0; self.balances.len()];
        let (name, mut words) = match last.seen().filter(|_| is_alone) {
            Some(seen) if whole.has_passed(&difference(&zeros, seen)) => (
                "stale read",
                format!("the last read has earlier balances. The transfers cannot lead there from {start}."),
            ),
            Some(_) => {
                ("wrong balances", format!("the transfers cannot lead from {start} to the last read."))
            }
            None => {
                ("wrong balances", format!("after {start}, no order of the transfers gives these answers."))
            }
        };
        let mut shown: Vec<u32> = self.steps.iter().map(|step| step.entry).collect();
        shown.retain(|entry| entries[*entry as usize].ret != NEVER);
        if shown.len() < self.steps.len() {
            let unknown = self.steps.len() - shown.len();
            words += &format!(" The transfers of unknown outcome ({unknown}) do not explain it either.");
        }
        shown.retain(|entry| *entry != last.entry);
        shown.extend(self.first.into_iter().chain([last.entry]));
        Shortcut::Anomaly(shown, name, words)
    }
}

/// The search for a small window without an order.
struct Windows<'a> {
    ledger: &'a Ledger,
    is_covered: bool,
    work: u64,
    stop: &'a mut dyn FnMut() -> bool,
}

impl<'a> Windows<'a> {
    fn smallest(&mut self, mut end: u64) -> Option<Window> {
        let mut first = self.latest_beginning(end)?;
        let mut early = first.map_or(0, |first| first.ret);
        while early + 1 < end {
            let middle = early.midpoint(end);
            *(if self.has_no_order(&self.ledger.window(first, middle)?) { &mut end } else { &mut early }) =
                middle;
        }
        first = self.latest_beginning(end).unwrap_or(first);
        let mut window = self.ledger.window(first, end)?;
        for at in (0..window.steps.len()).rev() {
            if window.steps[at].transfer().is_none() && self.work < WINDOWS_WORK_MAX {
                let step = window.steps.remove(at);
                if !self.has_no_order(&window) {
                    window.steps.insert(at, step);
                }
            }
        }
        Some(window)
    }

    /// Returns the read that begins a window without an order, or `Some(None)` if the initial balances do.
    fn latest_beginning(&mut self, end: u64) -> Option<Option<&'a Step>> {
        let ledger = self.ledger;
        let reads = ledger.reads().rev().filter(|read| read.ret < end).enumerate();
        let tried = reads.filter(|(distance, _)| *distance < NEAR_READS || distance.is_power_of_two());
        let mut beginnings = tried.map(|(_, read)| Some(read)).chain([None]);
        beginnings.find(|first| ledger.window(*first, end).is_some_and(|window| self.has_no_order(&window)))
    }

    fn has_no_order(&mut self, window: &Window) -> bool {
        if self.work >= WINDOWS_WORK_MAX {
            return false;
        }
        let mut search = Search::new(&window.steps, self.is_covered);
        let found = search.attempt(&window.balances, usize::MAX, self.stop);
        self.work += search.work;
        found == Found::NoOrder
    }
}

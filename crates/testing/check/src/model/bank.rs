//! Bank accounts: `transfer` from one account to another, `read` of all balances.

use serde_json::Value;

use super::{Entry, InvalidOperation, Model, Shortcut, boolean, integer, shortcuts, unknown};
use crate::history::{Call, History, Reply};

/// Value of a header's `initial` if the recorder did not know the balances, as in Jepsen's histories.
const UNKNOWN_BALANCES: &str = "unknown";

/// Accounts with their balances, sorted. An account that is missing has 0.
pub(super) type Balances = Vec<(String, i64)>;

/// Accounts with integer balances.
///
/// An account that the header's `initial` does not name starts at 0. With `"initial": "unknown"`, or with
/// only a `total`, the first read in the linearization defines the balances. Overdrafts are allowed unless
/// the header says `"overdraft": false`; then a transfer that exceeds the balance must be refused.
#[derive(Clone, Debug)]
pub struct Bank {
    /// `None` if unknown.
    initial: Option<Balances>,
    covered: bool,
}

/// An operation of a [`Bank`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BankOp {
    /// Moves an amount from the first account to the second.
    Transfer(String, String, i64),
    /// Reads all balances.
    Read,
}

/// An answer of a [`Bank`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BankAnswer {
    /// The transfer succeeded.
    Done,
    /// The transfer was refused.
    Refused,
    /// Accounts with their balances, sorted, without those that have 0.
    Balances(Vec<(String, i64)>),
}

/// Parses the name of an account: a string or a number.
fn account(value: Option<&Value>) -> Result<String, String> {
    match value {
        Some(Value::String(name)) => Ok(name.clone()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        _ => Err("`transfer` needs `from` and `to`, the names of accounts".into()),
    }
}

/// Parses an object of balances.
fn balances(value: &Value) -> Result<Balances, String> {
    let Value::Object(all) = value else {
        return Err(format!("balances are an object of whole numbers, found {value}"));
    };
    let mut read = Vec::new();
    for (name, balance) in all {
        // Some systems return null for a missing account.
        if !balance.is_null() {
            *balance_of(&mut read, name) = integer("a balance", balance)?;
        }
    }
    Ok(without_zeros(read))
}

/// Returns an account's balance, after adding the account if it is missing.
fn balance_of<'a>(balances: &'a mut Balances, account: &str) -> &'a mut i64 {
    let found = balances.binary_search_by(|(name, _)| name.as_str().cmp(account));
    let at = found.unwrap_or_else(|at| {
        balances.insert(at, (account.to_owned(), 0));
        at
    });
    &mut balances[at].1
}

impl Bank {
    /// Creates the model from a history's header.
    ///
    /// # Errors
    /// Fails if `initial` is not null, an object of integers or "unknown".
    pub fn of(history: &History) -> Result<Bank, crate::Error> {
        let malformed =
            |problem: String| crate::Error::Malformed { line: 1, problem: format!("`initial`: {problem}") };
        let initial = match &history.header.initial {
            Value::Null if history.header.is_of_jepsen() || history.header.more.contains_key("total") => None,
            Value::Null => Some(Vec::new()),
            Value::String(unknown) if unknown == UNKNOWN_BALANCES => None,
            other => Some(balances(other).map_err(malformed)?),
        };
        // Without the balances, it is not known which transfers must be refused.
        let covered = history.header.more.get("overdraft") == Some(&Value::Bool(false)) && initial.is_some();
        Ok(Bank { initial, covered })
    }

    /// True if a transfer that exceeds the balance must be refused.
    pub(super) fn is_covered(&self) -> bool {
        self.covered
    }
}

fn without_zeros(mut balances: Balances) -> Balances {
    balances.retain(|(_, balance)| *balance != 0);
    balances
}

impl Model for Bank {
    type Op = BankOp;
    type Answer = BankAnswer;
    /// The balances; `None` until the first read if the initial balances are unknown.
    type State = Option<Vec<(String, i64)>>;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(BankOp, Option<BankAnswer>), InvalidOperation> {
        if let Some(key) = &call.key {
            return Err(format!(
                "a bank has accounts instead of keys, found the key {key:?}; judge each bank separately"
            )
            .into());
        }
        let op = match &*call.op {
            "transfer" => {
                let amount =
                    call.more.get("amount").or(call.value.as_ref()).ok_or("`transfer` needs an `amount`")?;
                let amount = integer("an `amount`", amount)?;
                BankOp::Transfer(account(call.more.get("from"))?, account(call.more.get("to"))?, amount)
            }
            "read" => BankOp::Read,
            _ => return Err(unknown(call, "bank", "transfer and read").into()),
        };
        let Some(reply) = reply else { return Ok((op, None)) };
        let answer = match (&op, &reply.value) {
            (BankOp::Read, Some(value)) => BankAnswer::Balances(balances(value)?),
            (BankOp::Read, None) => return Err("a `read` that succeeded needs the balances".into()),
            _ if boolean(call, reply)? == Some(false) => BankAnswer::Refused,
            _ => BankAnswer::Done,
        };
        Ok((op, Some(answer)))
    }

    fn part<'a>(&self, _op: &'a BankOp) -> Option<&'a str> {
        None
    }

    fn init(&self) -> Self::State {
        self.initial.clone()
    }

    fn step(&self, state: &Self::State, op: &BankOp, answer: Option<&BankAnswer>) -> Option<Self::State> {
        let Some(balances) = state else {
            return Some(match answer {
                Some(BankAnswer::Balances(seen)) => Some(seen.clone()),
                _ => None,
            });
        };
        match (op, answer) {
            (BankOp::Read, Some(BankAnswer::Balances(seen))) => (seen == balances).then(|| state.clone()),
            (BankOp::Read, _) => Some(state.clone()),
            (BankOp::Transfer(..), Some(BankAnswer::Refused)) if !self.covered => Some(state.clone()),
            (BankOp::Transfer(from, to, amount), _) => {
                let mut after = balances.clone();
                let source = balance_of(&mut after, from);
                let covered = !self.covered || *source >= *amount;
                match answer {
                    Some(BankAnswer::Refused) => return (!covered).then(|| state.clone()),
                    None if !covered => return Some(state.clone()),
                    Some(_) if !covered => return None,
                    _ => {}
                }
                *source = source.checked_sub(*amount)?;
                let target = balance_of(&mut after, to);
                *target = target.checked_add(*amount)?;
                Some(Some(without_zeros(after)))
            }
        }
    }

    fn is_read_only(&self, op: &BankOp, answer: Option<&BankAnswer>) -> bool {
        // The first read defines balances that were unknown.
        matches!(op, BankOp::Read) && (self.initial.is_some() || answer.is_none())
            || answer == Some(&BankAnswer::Refused)
    }

    fn shortcut(&self, entries: &[Entry<Self>], stop: &mut dyn FnMut() -> bool) -> Shortcut {
        shortcuts::balances::decide(self, entries, stop)
    }

    fn state_bytes(&self, state: &Self::State) -> usize {
        state.as_ref().map_or(0, Vec::len) * 64
    }

    fn describe(&self, state: &Self::State) -> String {
        let Some(balances) = state else { return "balances that have not been read yet".to_owned() };
        let shown: Vec<String> =
            balances.iter().map(|(account, balance)| format!("{account:?}: {balance}")).collect();
        format!("{{{}}}", shown.join(", "))
    }
}

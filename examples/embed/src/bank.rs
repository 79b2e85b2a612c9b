//! A bank as a state machine: accounts with whole amounts of money, none below zero.
//!
//! The code does not deal with replication, but it must be deterministic. The accounts are in a `BTreeMap`,
//! there is no clock, and every replica refuses an invalid command in the same way.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::str::FromStr;
use synod_embed::{Index, StateMachine};

/// State of the bank.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Bank {
    accounts: BTreeMap<String, u64>,
    /// Number of deposits so far.
    deposits: u64,
}

/// Commands, which change the state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Deposit { to: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

/// Reason why a command has changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    /// The account has only this balance.
    Overdraft { balance: u64 },
    /// The sum of all balances would overflow.
    TooMuchMoney,
}

/// Queries, which do not change the state.
#[derive(Clone, Debug)]
pub enum Query {
    /// Balance of an account.
    Balance(String),
    /// Sum of all balances, and number of deposits.
    Total,
}

/// Answers to queries.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Balance(u64),
    Total { money: u64, deposits: u64 },
}

impl StateMachine for Bank {
    type Command = Command;
    /// New balance of the first account in the command.
    type Response = Result<u64, Refusal>;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, _index: Index, command: Command) -> Result<u64, Refusal> {
        match command {
            Command::Deposit { to, amount } => {
                self.total().checked_add(amount).ok_or(Refusal::TooMuchMoney)?;
                self.deposits += 1;
                *self.accounts.entry(to.clone()).or_default() += amount;
                Ok(self.balance(&to))
            }
            Command::Transfer { from, to, amount } => {
                let balance = self.balance(&from);
                let left = balance.checked_sub(amount).ok_or(Refusal::Overdraft { balance })?;
                self.accounts.insert(from.clone(), left);
                *self.accounts.entry(to).or_default() += amount;
                Ok(self.balance(&from))
            }
        }
    }

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Balance(account) => Answer::Balance(self.balance(account)),
            Query::Total => Answer::Total { money: self.total(), deposits: self.deposits },
        }
    }
}

impl Bank {
    fn balance(&self, account: &str) -> u64 {
        self.accounts.get(account).copied().unwrap_or(0)
    }

    fn total(&self) -> u64 {
        self.accounts.values().sum()
    }
}

impl FromStr for Command {
    type Err = &'static str;

    fn from_str(line: &str) -> Result<Command, &'static str> {
        const USAGE: &str = "commands are: deposit ACCOUNT AMOUNT, transfer FROM TO AMOUNT";
        let words: Vec<&str> = line.split_whitespace().collect();
        let amount = words.last().and_then(|word| word.parse().ok()).ok_or(USAGE)?;
        match words[..] {
            ["deposit", to, _] => Ok(Command::Deposit { to: to.to_owned(), amount }),
            ["transfer", from, to, _] => {
                Ok(Command::Transfer { from: from.to_owned(), to: to.to_owned(), amount })
            }
            _ => Err(USAGE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(bank: &mut Bank, line: &str) -> Result<u64, Refusal> {
        bank.apply(Index(1), line.parse().expect("a command"))
    }

    #[test]
    fn money_is_neither_made_nor_lost() {
        let mut bank = Bank::default();
        assert_eq!(apply(&mut bank, "deposit ann 100"), Ok(100));
        assert_eq!(apply(&mut bank, "transfer ann bob 30"), Ok(70));
        assert_eq!(apply(&mut bank, "transfer bob ann 31"), Err(Refusal::Overdraft { balance: 30 }));
        assert_eq!(apply(&mut bank, "deposit ann 18446744073709551615"), Err(Refusal::TooMuchMoney));
        assert_eq!(apply(&mut bank, "transfer ann ann 5"), Ok(70), "to oneself");
        assert_eq!(bank.query(&Query::Total), Answer::Total { money: 100, deposits: 1 });
    }
}

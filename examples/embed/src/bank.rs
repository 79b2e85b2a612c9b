//! A bank as a state machine: accounts with whole amounts of money, none below zero.
//!
//! The code does not deal with replication, but it must be deterministic. The accounts are in a `BTreeMap`,
//! there is no clock, and every replica refuses an invalid command in the same way.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::str::FromStr;
use synod_embed::{Index, StateMachine, wire_format};

/// State of the bank.
#[derive(Debug, Default, PartialEq)]
pub struct Bank {
    accounts: BTreeMap<String, u64>,
    /// Number of deposits so far.
    deposits: u64,
}

/// Commands, which change the state.
#[derive(Clone, Debug)]
pub enum Command {
    Deposit { to: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

/// Reason why a command has changed nothing.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    /// The account has only this balance.
    Overdraft { balance: u64 },
    /// The sum of all balances would overflow.
    TooMuchMoney,
}

// The encodings in the log and in snapshots. A number must never get another meaning.
wire_format!(enum Command { 1 => Deposit { to, amount }, 2 => Transfer { from, to, amount } });
wire_format!(enum Refusal { 1 => Overdraft { balance }, 2 => TooMuchMoney });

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

    /// One line with the number of deposits, then one line per account. Names contain no white space.
    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} deposits", self.deposits)?;
        self.accounts.iter().try_for_each(|(name, money)| writeln!(out, "{money} {name}"))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "these are not the lines of a bank");
        let mut lines = BufReader::new(input).lines().map(|line| -> io::Result<(String, u64)> {
            let line = line?;
            let (number, name) = line.split_once(' ').ok_or_else(invalid)?;
            Ok((name.to_owned(), number.parse().map_err(|_| invalid())?))
        });
        let (_, deposits) = lines.next().ok_or_else(invalid)??;
        *self = Bank { accounts: lines.collect::<io::Result<_>>()?, deposits };
        Ok(())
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

    #[test]
    fn a_snapshot_restores_the_same_bank_and_nothing_else_does() {
        let mut bank = Bank::default();
        let mut other = Bank::default();
        let mut snapshot = Vec::new();
        apply(&mut bank, "deposit ann 100").expect("accepted");
        bank.snapshot(&mut snapshot).expect("written");
        other.restore(&mut &snapshot[..]).expect("restored");
        assert_eq!(other, bank);
        assert!(other.restore(&mut &b"1 deposits\nann"[..]).is_err());
    }
}

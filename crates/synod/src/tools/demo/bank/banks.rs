//! Two banks, each a keyspace: requests to them, and the meaning of the answers.

use crate::common::api::{Client, Error, ErrorCode, Request, insist};
use http::Method;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use synod_api::sagas::{SagaRequest, Step};
use synod_api::to_json;
use synod_api::transactions::{Branch, Decision, Found, Operation, TransactionOutcome, TransactionRequest};
use synod_check::history::{Call, Header, Outcome, Reply};
use synod_protocols::rng::Rng;

/// Keyspaces of the banks.
pub const BANKS: [&str; 2] = ["bank1", "bank2"];
/// Initial balance of every account.
pub const BALANCE: i64 = 1_000;
/// Maximum amount of a transfer.
const AMOUNT_MAX: u64 = 200;
/// Timeout of a transaction within the cluster.
const TRY: Duration = Duration::from_secs(3);

/// Data that a transaction has read, by bank.
pub type Answers = BTreeMap<String, Vec<Option<Found>>>;

/// The accounts of both banks.
#[derive(Clone, Debug)]
pub struct Banks {
    accounts: u16,
}

/// A transfer from an account at one bank to an account at the other.
#[derive(Clone, Debug)]
pub struct Transfer {
    from: (usize, u16),
    to: (usize, u16),
    amount: i64,
}

/// Outcome of a request, as its client sees it.
#[derive(Clone, Debug, PartialEq)]
pub enum Ended {
    /// Carried out, with this answer.
    Done(Answers),
    /// Not carried out, because another transaction held a lock.
    InTheWay(String),
    /// Not carried out, for this reason.
    Refused(String),
    /// Not carried out: no member served it in time.
    Unserved(String),
    /// It is unknown whether the request was carried out.
    Unknown(String),
}

impl Banks {
    /// Creates banks with this number of accounts each.
    pub fn new(accounts: u16) -> Banks {
        Banks { accounts }
    }

    /// Sum of all balances. Transfers do not change it.
    pub fn total(&self) -> i64 {
        i64::from(self.accounts) * BALANCE * BANKS.len() as i64
    }

    fn names(&self) -> impl Iterator<Item = String> + use<> {
        (0..self.accounts).map(account)
    }

    /// Header of the history, with the initial balances.
    pub fn header(&self) -> Header {
        let mut header = Header::new("bank");
        let both = BANKS.iter().flat_map(|bank| self.names().map(move |name| format!("{bank}/{name}")));
        header.initial = both.map(|name| (name, Value::from(BALANCE))).collect::<Map<_, _>>().into();
        header.more.insert("overdraft".into(), false.into());
        header
    }

    /// Sets the initial balances. Fails if a request is refused, or not answered
    /// within `timeout`.
    pub async fn open(&self, client: &Client, timeout: Duration) -> Result<(), Error> {
        let until = Instant::now() + timeout;
        for bank in BANKS {
            let work = self.names().map(|key| Operation::Put {
                key,
                value: BALANCE.to_string().into(),
                ttl_ms: None,
            });
            let request =
                Request::new(Method::POST, "/v1/transactions").json(&transaction([(bank, work.collect())]));
            insist(until, async || client.call(&request).await.and_then(committed)).await?;
        }
        Ok(())
    }

    /// Draws a random transfer to the other bank.
    pub fn draw(&self, rng: &mut Rng) -> Transfer {
        let bank = rng.below(BANKS.len() as u64) as usize;
        let mut account = || rng.below(u64::from(self.accounts)) as u16;
        let from = (bank, account());
        let to = ((bank + 1) % BANKS.len(), account());
        Transfer { from, to, amount: rng.between(1, AMOUNT_MAX) as i64 }
    }

    /// Returns the transaction that reads every account.
    pub fn read(&self) -> TransactionRequest {
        let gets = |_| self.names().map(|key| Operation::Get { key }).collect();
        transaction(BANKS.map(|bank| (bank, gets(bank))))
    }

    /// Returns the balances in the answer to [`Banks::read`], in the format of a history, and their sum.
    /// Fails if a balance is missing.
    pub fn balances(&self, answers: &Answers) -> Result<(Value, i64), String> {
        let mut all = Map::new();
        let mut sum = 0;
        for bank in BANKS {
            let found = answers.get(bank).map(Vec::as_slice).unwrap_or_default();
            if found.len() != usize::from(self.accounts) {
                return Err(format!("{} of {} accounts of {bank} were read", found.len(), self.accounts));
            }
            for (name, value) in self.names().zip(found.iter().map(to_json)) {
                let balance: Option<i64> = value.as_str().and_then(|text| text.parse().ok());
                let balance = balance
                    .ok_or_else(|| format!("the balance of {bank}/{name} is not a number: {value}"))?;
                sum += balance;
                all.insert(format!("{bank}/{name}"), balance.into());
            }
        }
        Ok((all.into(), sum))
    }
}

impl Transfer {
    /// Returns the transfer as an operation of a history.
    pub fn call(&self) -> Call {
        let mut call = Call::new("transfer");
        let at = |(bank, number): (usize, u16)| Value::from(format!("{}/{}", BANKS[bank], account(number)));
        call.more.insert("from".into(), at(self.from));
        call.more.insert("to".into(), at(self.to));
        call.more.insert("amount".into(), self.amount.into());
        call
    }

    fn work(&self) -> (Operation, Operation) {
        let take = Operation::Add { key: account(self.from.1), by: -self.amount, at_least: Some(0) };
        (take, add(self.to.1, self.amount))
    }

    /// Returns the transfer as one transaction.
    pub fn transaction(&self) -> TransactionRequest {
        let (take, give) = self.work();
        transaction([(BANKS[self.from.0], vec![take]), (BANKS[self.to.0], vec![give])])
    }

    /// Returns the transfer as a saga of two steps.
    pub fn saga(&self) -> SagaRequest {
        let step = |name: &str, bank: usize, action: Operation, compensation: Operation| Step {
            name: name.to_owned(),
            service: BANKS[bank].to_owned(),
            action: serde_json::json!({"ops": [action]}),
            compensation: Some(serde_json::json!({"ops": [compensation]})),
            ..Step::default()
        };
        let (take, give) = self.work();
        let take = step("take", self.from.0, take, add(self.from.1, self.amount));
        let give = Step {
            after: vec![take.name.clone()],
            ..step("give", self.to.0, give, add(self.to.1, -self.amount))
        };
        SagaRequest { name: "transfer".to_owned(), steps: vec![take, give], order: None }
    }
}

impl Ended {
    /// Interprets the result of a transaction request.
    pub fn of(answer: Result<TransactionOutcome, Error>) -> Ended {
        match answer {
            Ok(answer) if answer.decision == Decision::Commit => Ended::Done(answer.answers),
            Ok(answer) => {
                let why = answer.why.unwrap_or_default();
                match answer.code.map(|code| code.name()) {
                    Some("locked" | "conflict") => Ended::InTheWay(why),
                    _ if answer.retry == Some(true) => Ended::Unserved(why),
                    _ => Ended::Refused(why),
                }
            }
            Err(error) => Ended::failed(error),
        }
    }

    /// Returns the outcome of a call that failed.
    pub fn failed(error: Error) -> Ended {
        match error {
            Error::Refused { code: ErrorCode::Locked, message, .. } => Ended::InTheWay(message),
            Error::Refused { status: 400..=499, message, .. } => Ended::Refused(message),
            Error::OutcomeUnknown(why) => Ended::Unknown(why),
            Error::Unavailable(mut tried) => {
                Ended::Unserved(tried.pop().map(|last| last.why).unwrap_or_default())
            }
            other => Ended::Unknown(other.to_string()),
        }
    }

    /// Returns the outcome in the format of a history. `reply` is the result of a read.
    pub fn outcome(&self, reply: Option<Value>) -> Outcome {
        match self {
            Ended::Done(_) => Outcome::Ok(Reply::value(reply.unwrap_or(true.into()))),
            Ended::InTheWay(why) | Ended::Refused(why) | Ended::Unserved(why) => Outcome::fail(why),
            Ended::Unknown(why) => Outcome::unknown(why),
        }
    }
}

/// Turns an abort into an error that may be retried.
fn committed(outcome: TransactionOutcome) -> Result<(), Error> {
    match outcome.decision {
        Decision::Commit => Ok(()),
        Decision::Abort => Err(Error::OutcomeUnknown(outcome.why.unwrap_or_default())),
    }
}

/// Returns the API request for a transaction.
fn transaction<const N: usize>(branches: [(&str, Vec<Operation>); N]) -> TransactionRequest {
    let branches = branches.map(|(participant, work)| Branch::new(participant, work)).into();
    TransactionRequest { branches, timeout_ms: Some(TRY.as_millis() as u64), ..Default::default() }
}

fn add(number: u16, by: i64) -> Operation {
    Operation::Add { key: account(number), by, at_least: None }
}

fn account(number: u16) -> String {
    format!("a{number}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::api::EndpointFailure;
    use serde_json::from_value;
    use serde_json::json;

    fn decided(mut outcome: Value) -> Result<TransactionOutcome, Error> {
        outcome["transaction"] = "n1.0.1".into();
        outcome["route"] = "one-entry".into();
        Ok(from_value(outcome).expect("an outcome"))
    }

    #[test]
    fn money_always_goes_to_the_other_bank() {
        let banks = Banks::new(3);
        let mut rng = Rng::new(7);
        for _ in 0..200 {
            let transfer = banks.draw(&mut rng);
            assert_ne!(transfer.from.0, transfer.to.0);
            let request = json!(transfer.transaction());
            assert_eq!(request["branches"][0]["work"][0]["add"]["by"], -transfer.amount);
            assert_eq!(request["branches"][1]["work"][0]["add"]["by"], transfer.amount);
            assert!((1..=AMOUNT_MAX as i64).contains(&transfer.amount));
        }
    }

    #[test]
    fn a_sagas_compensations_take_back_what_its_actions_did() {
        let transfer = Banks::new(3).draw(&mut Rng::new(7));
        for step in json!(transfer.saga())["steps"].as_array().expect("steps") {
            let action = &step["action"]["ops"][0]["add"];
            let undo = &step["compensation"]["ops"][0]["add"];
            assert_eq!(action["key"], undo["key"]);
            assert_eq!(action["by"].as_i64().map(|by| -by), undo["by"].as_i64());
        }
    }

    #[test]
    fn balances_are_those_of_every_account_or_none() {
        let banks = Banks::new(2);
        let answer = json!({"bank1": ["900", "1000"], "bank2": ["1100", "1000"]});
        let (all, sum) = banks.balances(&from_value(answer).expect("answers")).expect("all");
        assert_eq!((sum, &all["bank2/a0"]), (4_000, &json!(1_100)));
        assert_eq!(banks.total(), 4_000);
        assert_eq!(banks.header().initial["bank1/a1"], 1_000);
        for wrong in [json!({}), json!({"bank1": ["1", "1"], "bank2": ["1", null]})] {
            assert!(banks.balances(&from_value(wrong.clone()).expect("answers")).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_transfers_without_effect_count_as_failed() {
        let gone = EndpointFailure { endpoint: "h".into(), why: "gone".into() };
        let refused = |status| Error::Refused { status, code: ErrorCode::Other, message: "no".into() };
        for (answer, outcome) in [
            (decided(json!({"decision": "commit"})), Outcome::Ok(Reply::value(true))),
            (decided(json!({"decision": "abort", "why": "a1 is locked"})), Outcome::fail("a1 is locked")),
            (Err(refused(409)), Outcome::fail("no")),
            (Err(refused(500)), Outcome::unknown("no")),
            (Err(Error::OutcomeUnknown("silence".into())), Outcome::unknown("silence")),
            (Err(Error::Unavailable(vec![gone])), Outcome::fail("gone")),
        ] {
            assert_eq!(Ended::of(answer).outcome(None), outcome);
        }
        assert!(matches!(
            Ended::of(decided(json!({"decision": "abort", "code": "locked"}))),
            Ended::InTheWay(_)
        ));
    }
}

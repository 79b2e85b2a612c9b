//! A bank as an HTTP service that takes part in sagas. It stores all its answers, and can simulate every kind
//! of failure.

#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]

use super::web::{Answered, WebRequest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Failure of the next request.
#[derive(Clone, Copy, Debug)]
pub enum Mishap {
    /// The bank crashes after it has acted, but before it answers.
    DiesAfterActing,
    /// The bank is down and does not receive the request.
    Down,
    /// The bank answers after this delay.
    Late(Duration),
    /// The request is delayed until the test releases it.
    HeldBack,
    /// Something else, such as a proxy, answers with this status.
    Says(u16),
}

/// Contents of the bank's disk.
#[derive(Default, Serialize, Deserialize)]
struct Disk {
    accounts: BTreeMap<String, u64>,
    /// The answer to each idempotency key.
    answers: BTreeMap<String, (u16, String)>,
    /// Idempotency keys of all movements of money, in order.
    movements: Vec<String>,
}

pub struct Bank {
    path: PathBuf,
    disk: Mutex<Disk>,
    mishaps: Mutex<VecDeque<Mishap>>,
    held_back: Mutex<Vec<(String, String, bool, Value)>>,
    pub requests: Mutex<Vec<(String, Value)>>,
}

impl Bank {
    pub fn open(path: PathBuf, accounts: &[(&str, u64)]) -> Arc<Bank> {
        let accounts = accounts.iter().map(|(name, balance)| ((*name).to_owned(), *balance)).collect();
        let disk = Mutex::new(Disk { accounts, answers: BTreeMap::new(), movements: Vec::new() });
        let bank = Bank {
            path,
            disk,
            mishaps: Mutex::default(),
            held_back: Mutex::default(),
            requests: Mutex::default(),
        };
        bank.save();
        Arc::new(bank)
    }

    pub fn will(&self, mishaps: impl IntoIterator<Item = Mishap>) {
        self.mishaps.lock().expect("no panic").extend(mishaps);
    }

    /// Sets the failures of the next requests, and drops those that were planned.
    pub fn will_only(&self, mishaps: impl IntoIterator<Item = Mishap>) {
        *self.mishaps.lock().expect("no panic") = mishaps.into_iter().collect();
    }

    pub fn balance(&self, account: &str) -> u64 {
        self.disk.lock().expect("no panic").accounts[account]
    }

    pub fn movements(&self) -> Vec<String> {
        self.disk.lock().expect("no panic").movements.clone()
    }

    fn save(&self) {
        let disk = self.disk.lock().expect("no panic");
        let file = std::fs::File::create(&self.path).expect("a file");
        serde_json::to_writer(&file, &*disk).expect("written");
        file.sync_data().expect("durable");
    }

    /// Simulates a crash: everything that is not on disk is lost.
    fn die(&self) {
        let text = std::fs::read(&self.path).expect("a file");
        *self.disk.lock().expect("no panic") = serde_json::from_slice(&text).expect("as it was written");
    }

    pub async fn serve(self: Arc<Bank>, asked: WebRequest) -> Answered {
        let key = asked.headers["idempotency-key"].to_str().expect("text").to_owned();
        let is_final = asked.headers["synod-refusal"] == "final";
        let body: Value = serde_json::from_slice(&asked.body).expect("JSON");
        self.requests.lock().expect("no panic").push((key.clone(), body.clone()));
        let mishap = self.mishaps.lock().expect("no panic").pop_front();
        match mishap {
            Some(Mishap::Down) => return None,
            Some(Mishap::Says(status)) => return Some((status, None, "not the bank's own word".into())),
            Some(Mishap::HeldBack) => {
                self.held_back.lock().expect("no panic").push((asked.path, key, is_final, body));
                return None;
            }
            _ => {}
        }
        let (status, text) = self.act(&asked.path, &key, is_final, &body);
        match mishap {
            Some(Mishap::DiesAfterActing) => {
                self.die();
                return None;
            }
            Some(Mishap::Late(delay)) => tokio::time::sleep(delay).await,
            _ => {}
        }
        Some((status, None, text))
    }

    /// Delivers the delayed requests.
    pub fn release(&self) -> Vec<u16> {
        let held_back = std::mem::take(&mut *self.held_back.lock().expect("no panic"));
        let act = |(path, key, is_final, body): &(String, String, bool, Value)| {
            self.act(path, key, *is_final, body).0
        };
        held_back.iter().map(act).collect()
    }

    fn act(&self, path: &str, key: &str, is_final: bool, body: &Value) -> (u16, String) {
        let answer = {
            let mut disk = self.disk.lock().expect("no panic");
            if let Some(answer) = disk.answers.get(key) {
                return answer.clone();
            }
            let (step, kind) = key.rsplit_once('/').expect("a key has parts");
            let has_acted =
                disk.answers.get(&format!("{step}/act")).is_some_and(|(status, _)| *status == 200);
            let answer = match kind {
                "act" if disk.answers.contains_key(&format!("{step}/compensate")) => {
                    (409, "it was compensated before".to_owned())
                }
                "compensate" if !has_acted => (200, "{}".to_owned()),
                _ => {
                    let answer = transfer(&mut disk, path, body);
                    if answer.0 == 200 {
                        disk.movements.push(key.to_owned());
                    }
                    answer
                }
            };
            if answer.0 == 200 || is_final {
                disk.answers.insert(key.to_owned(), answer.clone());
            }
            answer
        };
        // The answer must be durable before it is sent.
        self.save();
        answer
    }
}

fn transfer(disk: &mut Disk, path: &str, body: &Value) -> (u16, String) {
    let account = body["account"].as_str().expect("an account");
    // Without an amount, the request moves as much as an earlier step.
    let amount = body["amount"].as_u64().or_else(|| body.pointer("/given/debit/moved")?.as_u64());
    let amount = amount.expect("an amount");
    let Some(balance) = disk.accounts.get_mut(account) else {
        return (422, json!({"error": {"message": format!("there is no account {account}")}}).to_string());
    };
    *balance = match path {
        "/credit" => *balance + amount,
        _ => match balance.checked_sub(amount) {
            Some(left) => left,
            None => return (409, format!("{account} has only {balance}")),
        },
    };
    (200, json!({"moved": amount, "balance": *balance}).to_string())
}

//! Workloads for Consul's HTTP API.
//!
//! Reads ask for `consistent`. An operation that depends on values reads them, and then writes in a
//! transaction on condition of their indexes.

mod lock;

use super::generated::{Driver, Mix, Transfer, accounts, apply, lists, transfer};
use super::{RequestError, Route, Shared, Workload, decoded};
use crate::common::api::client_of;
use crate::common::http::{HttpClient, NoAnswer, endpoint};
use crate::tools::test::wait::Boxed;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::rc::Rc;
use synod_check::history::{Call, Header, Reply};
use tokio::time::timeout;

pub fn workloads() -> Vec<Workload> {
    let mixes = [
        ("consul-append", Mix::Append),
        ("consul-register", Mix::Register),
        ("consul-kv", Mix::Kv),
        ("consul-bank", Mix::Bank),
    ];
    let generated = mixes.map(|(name, mix)| Workload {
        name,
        ..mix.workload(move |route, shared| Box::new(Connection::new(route, shared, mix == Mix::Bank)))
    });
    generated.into_iter().chain([lock::workload()]).collect()
}

struct Connection {
    route: Route,
    shared: Rc<Shared>,
    http: HttpClient,
    /// True if a `read` is that of all accounts.
    is_bank: bool,
}

/// A key as it was read. The index of a missing key is 0.
#[derive(Default)]
struct Entry {
    value: Option<Vec<u8>>,
    index: u64,
    session: Option<String>,
}

impl Entry {
    fn of(found: &Value) -> Entry {
        Entry {
            value: found["Value"].as_str().map(|text| STANDARD.decode(text).unwrap_or_else(|_| text.into())),
            index: found["ModifyIndex"].as_u64().unwrap_or(0),
            session: found["Session"].as_str().filter(|id| !id.is_empty()).map(str::to_owned),
        }
    }

    fn json(&self) -> Value {
        self.value.as_deref().map_or(Value::Null, decoded)
    }
}

impl Driver for Connection {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.read(&["ready"]).await?;
            for (name, value) in header.initial.as_object().into_iter().flatten() {
                self.txn(vec![self.op("cas", name, &value.to_string(), 0)]).await?;
            }
            Ok(())
        })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            match &*call.op {
                "txn" => self.on_lists(call).await,
                "transfer" => self.on_transfer(call).await,
                "read" if self.is_bank => self.balances().await,
                _ => self.on_key(call).await,
            }
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move { self.txn(vec![self.op("delete-tree", "", "", 0)]).await.map(drop) })
    }
}

/// Operations.
impl Connection {
    async fn on_key(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let name = call.key.as_deref().unwrap_or("register");
        let value = json!(call.value).to_string();
        let (op, reply) = match &*call.op {
            "read" | "get" => return Ok(Reply::value(self.read(&[name]).await?[0].json())),
            "cas" => match self.read(&[name]).await?.remove(0) {
                old if old.json() != json!(call.expect) => return Ok(Reply::value(false)),
                old => (self.op("cas", name, &value, old.index), Reply::value(true)),
            },
            "delete" => (self.op("delete", name, "", 0), Reply::none()),
            _ => (self.op("set", name, &value, 0), Reply::none()),
        };
        self.commit(vec![op]).await.map(|()| reply)
    }

    async fn on_lists(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let names = lists(call);
        let stored = self.read(&names).await?;
        let (reply, changed) = apply(call, &Vec::from_iter(stored.iter().map(|old| old.value.as_deref())));
        let op = |(name, old): (&&str, &Entry)| match (changed.get(name), old.index) {
            (Some(list), index) => self.op("cas", name, list, index),
            (None, 0) => self.op("check-not-exists", name, "", 0),
            (None, index) => self.op("check-index", name, "", index),
        };
        if !changed.is_empty() {
            self.commit(names.iter().zip(&stored).map(op).collect()).await?;
        }
        Ok(reply)
    }

    async fn on_transfer(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let Transfer { from, to, amount } = transfer(call);
        let mut ops = Vec::new();
        for (old, (name, by)) in self.read(&[from, to]).await?.iter().zip([(from, -amount), (to, amount)]) {
            let balance = old.json().as_i64().ok_or_else(|| RequestError::definite("no such account"))? + by;
            if balance < 0 {
                return Ok(Reply::value(false));
            }
            ops.push(self.op("cas", name, &balance.to_string(), old.index));
        }
        self.commit(ops).await.map(|()| Reply::value(true))
    }

    async fn balances(&mut self) -> Result<Reply, RequestError> {
        let names = accounts();
        let stored = self.read(&Vec::from_iter(names.iter().map(String::as_str))).await?;
        Ok(Reply::value(names.into_iter().zip(stored.iter().map(Entry::json)).collect::<Value>()))
    }
}

/// Requests.
impl Connection {
    fn new(route: Route, shared: Rc<Shared>, is_bank: bool) -> Connection {
        Connection { route, shared, is_bank, http: HttpClient::new("") }
    }

    fn op(&self, verb: &str, name: &str, value: &str, index: u64) -> Value {
        let key = format!("{}{name}", self.shared.prefix);
        json!({"KV": {"Verb": verb, "Key": key, "Value": STANDARD.encode(value), "Index": index}})
    }

    /// Reads keys at one moment. The verb `get` would fail for a missing key.
    async fn read(&mut self, names: &[&str]) -> Result<Vec<Entry>, RequestError> {
        let ops = names.iter().map(|name| self.op("get-tree", name, "", 0)).collect();
        let answer = self.txn(ops).await.map_err(RequestError::into_definite)?;
        let answer = answer.ok_or_else(|| RequestError::definite("the read was refused"))?;
        let found = answer["Results"].as_array().into_iter().flatten().map(|result| &result["KV"]);
        let entry = |name| found.clone().find(|kv| kv["Key"] == format!("{}{name}", self.shared.prefix));
        Ok(names.iter().map(|name| entry(name).map(Entry::of).unwrap_or_default()).collect())
    }

    async fn commit(&mut self, ops: Vec<Value>) -> Result<(), RequestError> {
        self.txn(ops).await?.map(drop).ok_or_else(|| RequestError::definite("a key has changed meanwhile"))
    }

    /// Returns `None` if the transaction was rolled back.
    async fn txn(&mut self, ops: Vec<Value>) -> Result<Option<Value>, RequestError> {
        self.put("/v1/txn?consistent", &ops.into()).await
    }

    async fn put(&mut self, path: &str, body: &Value) -> Result<Option<Value>, RequestError> {
        let address = endpoint(&self.route.node().address);
        if self.http.address() != address {
            self.http = client_of(&address);
        }
        let basic = self.route.login.basic().expect("the plan has validated the login");
        let header = basic.as_deref().map(|value| ("authorization", value));
        let request = self.http.ask(&Method::PUT, path, header.as_slice(), body.to_string());
        let answer = match timeout(self.route.timeout, request).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(NoAnswer::NotSent(why))) => return Err(self.route.fail_over(why).into_definite()),
            Ok(Err(NoAnswer::Lost(why))) => return Err(self.route.fail_over(why)),
            Err(_) => return Err(self.route.fail_over("timeout")),
        };
        match (answer.status, serde_json::from_slice(&answer.body)) {
            (StatusCode::OK, Ok(answer)) => Ok(Some(answer)),
            (StatusCode::CONFLICT, Ok(_)) => Ok(None),
            _ => Err(self.route.fail_over(String::from_utf8_lossy(&answer.body))),
        }
    }
}

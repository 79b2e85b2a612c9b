//! Synod's keyspaces and transactions, over HTTP.

use super::generated::{self, Driver, Mix};
use super::{Endpoint, RequestError, Route, Workload, decoded};
use crate::common::api::{self, Client, Error};
use crate::tools::test::wait::Boxed;
use http::Method;
use litemap::LiteMap;
use serde_json::{Value, json};
use std::time::Duration;
use synod_api::header;
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;

/// Number of operations after which a client takes its session to the next member.
const MOVE_EVERY: u64 = 25;

/// Number of timeouts for which a transaction is repeated. They outlast a fault.
const REPEAT_TIMEOUTS: u32 = 10;

pub fn workloads() -> Vec<Workload> {
    workloads_with(false)
}

/// If `repeats`, a transaction is repeated with an idempotency key until its outcome is known. The checker
/// cannot order many transfers of unknown outcome.
pub fn workloads_with(repeats: bool) -> Vec<Workload> {
    let all = [
        ("keyspace-linearizable", Mix::GetPut, "linearizable", Consistency::Linearizable),
        ("keyspace-sequential", Mix::GetPut, "sequential", Consistency::Sequential),
        ("keyspace-causal", Mix::GetPut, "causal", Consistency::CausalConvergence),
        ("keyspace-eventual", Mix::GetPut, "eventual", Consistency::Eventual),
        ("txn-append", Mix::Append, "linearizable", Consistency::StrictSerializable),
        ("txn-bank", Mix::Bank, "linearizable", Consistency::Linearizable),
    ];
    let workload = |(name, mix, level, model): (_, Mix, _, _)| {
        let workload = mix.workload(move |route, shared| {
            let count = if mix == Mix::GetPut { 1 } else { 2 };
            let names = (0..count).map(|number| format!("{}_{number}", shared.identifier())).collect();
            Box::new(Keyspaces { route, level, repeats, names, client: None, token: None, operations: 0 })
        });
        Workload { name, model, ..workload }
    };
    all.map(workload).into()
}

struct Keyspaces {
    route: Route,
    level: &'static str,
    repeats: bool,
    /// The run's keyspaces. Transactions span two.
    names: Vec<String>,
    client: Option<Client>,
    token: Option<String>,
    operations: u64,
}

impl Driver for Keyspaces {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn disconnect(&mut self) {
        self.client = None;
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        Box::pin(async move {
            for name in self.names.clone() {
                let model = json!({"model": self.level});
                self.call(Method::PUT, &format!("/v1/keyspaces/{name}"), Some(model)).await?;
            }
            let Some(initial) = header.initial.as_object() else { return Ok(()) };
            let work = initial.iter().flat_map(|(key, value)| {
                [("expect", json!({"key": key, "value": null})), put(key, value.to_string())]
            });
            self.transact(work.collect(), Some("unexpected")).await.map(drop)
        })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            self.operations += 1;
            let reply = match &*call.op {
                "txn" => self.append(call).await,
                "read" => self.balances().await,
                "transfer" => self.transfer(call).await,
                _ => self.get_or_put(call).await,
            };
            if self.operations.is_multiple_of(MOVE_EVERY) {
                self.route.advance();
                self.client = None;
            }
            reply
        })
    }

    fn has_converged(&mut self) -> Boxed<'_, bool> {
        Box::pin(async move {
            if self.level == "linearizable" {
                return true;
            }
            let request = api::request(Method::GET, &format!("/v1/keyspaces/{}/keys", self.names[0]), &());
            let mut states = Vec::new();
            for endpoint in &self.route.endpoints {
                let Ok(client) = client(&self.route, [endpoint], self.route.timeout) else { return false };
                let Ok(answer) = client.call::<Value>(&request).await else { return false };
                states.push(answer["keys"].clone());
            }
            states.iter().all(|state| *state == states[0])
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move {
            while let Some(name) = self.names.last() {
                self.call(Method::DELETE, &format!("/v1/keyspaces/{name}?force=true"), None).await?;
                self.names.pop();
            }
            Ok(())
        })
    }
}

impl Keyspaces {
    async fn call(&mut self, method: Method, path: &str, body: Option<Value>) -> Result<Value, RequestError> {
        let (is_definite, why) = match self.send(&method, path, body).await {
            Ok(answer) => return Ok(answer),
            // An earlier attempt has deleted it.
            Err(Error::Refused { status: 404, .. }) if method == Method::DELETE => return Ok(Value::Null),
            Err(Error::Refused { status, message, .. }) => (status < 500, message),
            Err(Error::Unavailable(mut tried)) => {
                (true, tried.pop().map(|last| last.why).unwrap_or_default())
            }
            Err(Error::OutcomeUnknown(why)) => (false, why),
            Err(other) => (other.is_not_applied(), other.to_string()),
        };
        self.client = None;
        Err(RequestError { is_definite, ..self.route.fail_over(why) })
    }

    async fn send(&mut self, method: &Method, path: &str, body: Option<Value>) -> Result<Value, Error> {
        let route = &self.route;
        // A client that repeats its requests fails over, because the group of its node may be removed.
        let (timeouts, nodes) = if self.repeats { (REPEAT_TIMEOUTS, route.endpoints.len()) } else { (1, 1) };
        let nodes =
            route.endpoints.iter().cycle().skip(route.at).take(if route.is_exclusive { 1 } else { nodes });
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(client(route, nodes, route.timeout * timeouts)?),
        };
        let request =
            api::request(method.clone(), path, &body).header(header::SESSION, self.token.as_deref());
        match self.repeats && method == Method::POST {
            true => api::call_once(client, request).await,
            false => client.call(&request).await,
        }
    }

    async fn get_or_put(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let path =
            format!("/v1/keyspaces/{}/keys/{}", self.names[0], call.key.as_deref().unwrap_or_default());
        let body = call.value.as_ref().map(|value| json!({"value": value.to_string()}));
        let answer = self.call(if body.is_some() { Method::PUT } else { Method::GET }, &path, body).await?;
        // A linearizable keyspace must not need the help of a session.
        self.token = answer["session"].as_str().filter(|_| self.level != "linearizable").map(str::to_owned);
        Ok(if call.value.is_some() { Reply::none() } else { Reply::value(value(&answer["value"])) })
    }

    async fn append(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let lists = generated::lists(call);
        let read = self.read_all(&lists).await?;
        let stored: Vec<_> = read.iter().map(|value| value.as_str().map(str::as_bytes)).collect();
        let (reply, changed) = generated::apply(call, &stored);
        if !changed.is_empty() {
            let expect = |(key, value)| ("expect", json!({"key": key, "value": value}));
            let puts = changed.into_tuple_vec().into_iter().map(|(key, value)| put(key, value));
            self.transact(lists.iter().zip(&read).map(expect).chain(puts).collect(), None).await?;
        }
        Ok(reply)
    }

    async fn balances(&mut self) -> Result<Reply, RequestError> {
        let accounts = generated::accounts();
        let read = self.read_all(&accounts.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        Ok(Reply::value(accounts.into_iter().zip(read.iter().map(value)).collect::<Value>()))
    }

    async fn transfer(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let generated::Transfer { from, to, amount } = generated::transfer(call);
        let add = |key: &str, by: i64| ("add", json!({"key": key, "by": by, "at-least": 0}));
        let answer = self.transact(vec![add(from, -amount), add(to, amount)], Some("overdraft")).await?;
        Ok(Reply::value(answer["decision"] == "commit"))
    }

    async fn read_all(&mut self, keys: &[&str]) -> Result<Vec<Value>, RequestError> {
        let gets = keys.iter().map(|key| ("get", json!({"key": key})));
        let answer = self.transact(gets.collect(), None).await.map_err(RequestError::into_definite)?;
        let found = keys.iter().enumerate().map(|(at, key)| {
            let keyspace = self.keyspace_of(key);
            let place = keys[..at].iter().filter(|other| self.keyspace_of(other) == keyspace).count();
            answer["answers"][keyspace][place].clone()
        });
        Ok(found.collect())
    }

    /// Runs a transaction. An abort is an error, unless it has the `expected` code.
    async fn transact(
        &mut self,
        work: Vec<(&str, Value)>,
        expected: Option<&str>,
    ) -> Result<Value, RequestError> {
        let mut branches: LiteMap<&str, Vec<Value>> = LiteMap::new();
        for (name, fields) in work {
            let keyspace = self.keyspace_of(fields["key"].as_str().unwrap_or_default());
            branches.entry(keyspace).or_default().push(json!({name: fields}));
        }
        let branches = branches.iter().map(|(name, work)| json!({"participant": name, "work": work}));
        let route = if self.operations % 3 == 2 { "two-phase" } else { "auto" };
        let body = json!({"branches": branches.collect::<Value>(), "route": route});
        let answer = self.call(Method::POST, "/v1/transactions", Some(body)).await?;
        match answer["decision"] == "commit" || expected.is_some_and(|code| answer["code"] == code) {
            true => Ok(answer),
            false => Err(RequestError::definite(format!("aborted with the code {}", answer["code"]))),
        }
    }

    fn keyspace_of(&self, key: &str) -> &str {
        &self.names[usize::from(key.as_bytes().last().copied().unwrap_or(0)) % self.names.len()]
    }
}

fn client<'a>(
    route: &Route,
    nodes: impl IntoIterator<Item = &'a Endpoint>,
    timeout: Duration,
) -> Result<Client, Error> {
    let addresses: Vec<_> = nodes.into_iter().map(|node| node.address.clone()).collect();
    api::client_at(&addresses, &route.login, timeout)
}

fn put(key: &str, value: String) -> (&'static str, Value) {
    ("put", json!({"key": key, "value": value}))
}

/// Decodes a value of an answer, which is JSON inside a string.
fn value(answered: &Value) -> Value {
    answered.as_str().map_or_else(|| answered.clone(), |text| decoded(text.as_bytes()))
}

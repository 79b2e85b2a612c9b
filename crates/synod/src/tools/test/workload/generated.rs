//! Random operations on registers, keys, lists, sets, queues and accounts, for any system.
//!
//! The operations are those of `docs/reference/history-format.md`.

use super::{Actor, Client, KEYS, RequestError, Route, Shared, Workload, decoded};
use crate::tools::test::wait::{Boxed, eventually, retry_for};
use litemap::LiteMap;
use serde_json::{Map, Value, json};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;

/// Number of lists or sets in use at the same time.
const LISTS: u64 = 3;
/// Appends after which a new list replaces the oldest, which keeps reads short. Failed appends count, too.
const APPENDS_MAX: u64 = 40;
const ACCOUNTS: u64 = 6;
const BALANCE: i64 = 100;
const AMOUNT_MAX: u64 = 40;

/// A client's connection to one kind of system.
pub trait Driver {
    fn route(&mut self) -> &mut Route;

    /// Closes the connection, if the next request would use it whatever the route says.
    fn disconnect(&mut self) {}

    /// Waits until a request can be sent. That time is not part of the operation.
    fn warm_up(&mut self) -> Boxed<'_, ()> {
        Box::pin(async {})
    }

    /// Creates the run's data, with the header's `initial`. A late repetition must change nothing.
    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>>;

    /// Carries out an operation at most once, within the route's timeout for each request.
    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>>;

    /// True if the final reads may begin. A system with asynchronous replication must converge first.
    fn has_converged(&mut self) -> Boxed<'_, bool> {
        Box::pin(async { true })
    }

    /// Deletes the run's data.
    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>>;
}

/// A mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mix {
    /// One key: read, write, compare-and-set.
    Register,
    /// Get and put, which all causal models cover.
    GetPut,
    /// Get, put, delete, compare-and-set.
    Kv,
    /// The same, with etcd's ranges and transactions. Only revisions can order these.
    #[serde(skip)]
    Revisions,
    /// Transactions that append to lists and read them.
    Append,
    /// Transfers between accounts, and reads of all balances.
    Bank,
    /// Additions to sets, and reads of whole sets.
    Set,
    /// Enqueues and dequeues of one queue, which is drained at the end.
    Queue,
}

impl Mix {
    /// Returns the workload of this mix, which requires the model that is usual for its object.
    pub fn workload(self, driver: impl Fn(Route, Rc<Shared>) -> Box<dyn Driver> + 'static) -> Workload {
        let (name, object, changes): (_, _, &[&str]) = match self {
            Mix::Register => ("register", "register", &["write", "cas"]),
            Mix::GetPut => ("get-put", "kv", &["put"]),
            Mix::Kv => ("kv", "kv", &["put", "cas"]),
            Mix::Revisions => ("revisions", "etcd", &["put", "cas"]),
            Mix::Append => ("append", "list-append", &["txn"]),
            Mix::Bank => ("bank", "bank", &["transfer"]),
            Mix::Set => ("set", "set", &["add"]),
            Mix::Queue => ("queue", "queue", &["enqueue"]),
        };
        let changes = changes.iter().map(ToString::to_string).collect();
        let model = match self {
            Mix::Append => Consistency::StrictSerializable,
            Mix::Queue => Consistency::Ordered,
            _ => Consistency::Linearizable,
        };
        let client = move |actor: Actor, route| -> Box<dyn Client> {
            let driver = driver(route, actor.shared.clone());
            Box::new(Generator {
                mix: self,
                actor,
                driver,
                seen: Map::new(),
                has_succeeded: false,
                interrupted: 0..0,
            })
        };
        Workload { name, object, model, changes, client: Box::new(client) }
    }
}

/// True if an operation changes nothing.
pub fn is_read(call: &Call) -> bool {
    match &*call.op {
        "txn" => call.more.contains_key("ops") && steps(call).all(|(_, appended)| appended.is_none()),
        op => ["read", "get", "range"].contains(&op),
    }
}

/// Returns a transaction of [`Mix::Append`].
pub fn txn(steps: Vec<Value>) -> Call {
    with(Call::new("txn"), [("ops", steps.into())])
}

/// Returns the steps of a transaction of [`Mix::Append`]: a list, and the value if the step appends one.
pub fn steps(call: &Call) -> impl Iterator<Item = (&str, Option<&Value>)> {
    let steps = call.more.get("ops").and_then(Value::as_array).into_iter().flatten();
    steps.map(|step| (step[1].as_str().unwrap_or_default(), (step[0] == "append").then_some(&step[2])))
}

/// Returns the lists of a transaction, each once.
pub fn lists(call: &Call) -> Vec<&str> {
    let mut lists: Vec<&str> = steps(call).map(|(list, _)| list).collect();
    lists.sort_unstable();
    lists.dedup();
    lists
}

/// Applies a transaction to its [`lists`], which are `stored` as JSON. Returns the reply, and the new
/// contents of the lists that have changed.
pub fn apply<'a>(call: &'a Call, stored: &[Option<&[u8]>]) -> (Reply, LiteMap<&'a str, String>) {
    let contents = stored.iter().map(|bytes| bytes.map(elements).unwrap_or_default());
    let mut lists: LiteMap<&str, Vec<Value>> = lists(call).into_iter().zip(contents).collect();
    let mut changed = LiteMap::new();
    let answers = steps(call).map(|(list, appended)| {
        let values = lists.entry(list).or_default();
        let Some(value) = appended else { return json!(["r", list, values]) };
        values.push(value.clone());
        changed.insert(list, json!(values).to_string());
        json!(["append", list, value])
    });
    (Reply::value(answers.collect::<Value>()), changed)
}

/// Returns the names of all accounts.
pub fn accounts() -> Vec<String> {
    (0..ACCOUNTS).map(|number| format!("a{number}")).collect()
}

/// The arguments of a transfer of [`Mix::Bank`].
pub struct Transfer<'a> {
    pub from: &'a str,
    pub to: &'a str,
    pub amount: i64,
}

pub fn transfer(call: &Call) -> Transfer<'_> {
    let account = |field: &str| call.more[field].as_str().expect("an account has a name");
    let amount = call.more["amount"].as_i64().expect("an amount is a number");
    Transfer { from: account("from"), to: account("to"), amount }
}

struct Generator {
    mix: Mix,
    actor: Actor,
    driver: Box<dyn Driver>,
    /// Last value seen of each key; a compare-and-set expects it.
    seen: Map<String, Value>,
    /// True if the last operation of the load has succeeded.
    has_succeeded: bool,
    /// The lists or sets that were in use when the client's errors began. It reads them once the errors are
    /// over, even if they have been replaced: a restarted node may show writes there that it can still lose.
    interrupted: Range<u64>,
}

impl Client for Generator {
    fn route(&mut self) -> &mut Route {
        self.driver.route()
    }

    fn disconnect(&mut self) {
        self.driver.disconnect();
    }

    fn warm_up(&mut self) -> Boxed<'_, ()> {
        self.driver.warm_up()
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        if self.mix == Mix::Bank {
            header.initial = accounts().into_iter().map(|name| (name, BALANCE)).collect();
            header.more.insert("overdraft".into(), false.into());
        }
        self.driver.prepare(header)
    }

    fn step(&mut self) -> Boxed<'_, bool> {
        let oldest = self.oldest_list();
        let replaced = if self.has_succeeded { self.interrupted.find(|at| *at < oldest) } else { None };
        let call = match self.mix {
            Mix::Register | Mix::GetPut | Mix::Kv | Mix::Revisions => self.on_keys(),
            Mix::Append => replaced.map_or_else(|| self.on_lists(), read_list),
            Mix::Bank => self.on_accounts(),
            Mix::Set => replaced.map_or_else(|| self.on_sets(), |at| on_set("read", at)),
            Mix::Queue => self.on_queue(),
        };
        Box::pin(async move {
            self.has_succeeded = self.run(call, false).await.is_some();
            if !self.has_succeeded && self.interrupted.is_empty() {
                self.interrupted = oldest..oldest + LISTS;
            }
            self.has_succeeded
        })
    }

    fn finish(&mut self, timeout: Duration) -> Boxed<'_, bool> {
        let reads: Vec<Call> = match self.mix {
            Mix::Register | Mix::Bank => vec![Call::new("read")],
            Mix::GetPut | Mix::Kv | Mix::Revisions => (0..KEYS).map(|at| Call::get(&key(at))).collect(),
            Mix::Append => (0..self.oldest_list() + LISTS).map(read_list).collect(),
            Mix::Set => (0..self.oldest_list() + LISTS).map(|at| on_set("read", at)).collect(),
            Mix::Queue => return Box::pin(self.drain(timeout)),
        };
        // The reads are repeated until the nodes have caught up. Of a set, all marked ones would count.
        let is_marked = self.mix != Mix::Set;
        Box::pin(async move {
            let has_converged = eventually(timeout, async || self.driver.has_converged().await).await;
            for read in reads {
                if !eventually(timeout, async || self.run(read.clone(), is_marked).await.is_some()).await {
                    return false;
                }
            }
            has_converged
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        self.driver.clean_up()
    }
}

impl Generator {
    /// Runs and records an operation. Returns its reply if it succeeded.
    async fn run(&mut self, call: Call, is_final: bool) -> Option<Reply> {
        self.driver.warm_up().await;
        let node = self.driver.route().node().name.clone();
        let work = async {
            let result = self.driver.execute(&call).await;
            if is_read(&call) { result.map_err(RequestError::into_definite) } else { result }
        };
        let recorded = if is_final { call.clone().into_final() } else { call.clone() };
        let reply = self.actor.shared.record(&self.actor.name, &node, recorded, work).await?;
        let seen = match &*call.op {
            "read" | "get" if self.mix != Mix::Set => reply.value.clone(),
            "cas" if reply.value == Some(Value::Bool(true)) => call.value,
            _ => None,
        };
        self.seen.extend(seen.map(|value| (call.key.as_deref().unwrap_or_default().to_owned(), value)));
        Some(reply)
    }

    /// Dequeues until the queue is empty. Returns false if a dequeue fails for all of `timeout`, or if the
    /// queue has delivered twice as many messages as were sent.
    async fn drain(&mut self, timeout: Duration) -> bool {
        for _ in 0..=2 * self.actor.shared.latest.get() {
            // The client program sees the mark too, so that it can wait for redeliveries.
            let dequeue = async || self.run(Call::new("dequeue").into_final(), true).await.ok_or(());
            match retry_for(timeout, dequeue).await {
                Ok(Reply { value: Some(Value::Null), .. }) => return true,
                Ok(_) => {}
                Err(()) => break,
            }
        }
        false
    }

    fn on_keys(&mut self) -> Call {
        let Actor { rng, shared, .. } = &mut self.actor;
        let number = rng.below(KEYS);
        let name = if self.mix == Mix::Register { String::new() } else { key(number) };
        let seen = self.seen.get(&name).cloned().unwrap_or_default();
        match (self.mix, rng.below(100)) {
            (Mix::Register, 0..45) => Call::new("read"),
            (Mix::Register, 45..75) => Call { value: Some(shared.fresh().into()), ..Call::new("write") },
            (Mix::Register, _) => Call { key: None, ..Call::cas("", seen, shared.fresh()) },
            (Mix::Revisions, 0..10) => {
                with(Call { key: Some(key(0).into()), ..Call::new("range") }, [("end", key(KEYS - 1).into())])
            }
            (Mix::Revisions, 10..20) => {
                let compared = match seen {
                    Value::Null => json!([[name, "create", "=", 0]]),
                    seen => json!([[name, "value", "=", seen]]),
                };
                let names = [name, key((number + rng.between(1, KEYS - 1)) % KEYS)];
                let puts = names.iter().map(|name| json!(["put", name, shared.fresh()])).collect();
                let gets = names.iter().map(|name| json!(["get", name])).collect();
                with(Call::new("txn"), [("compare", compared), ("then", puts), ("else", gets)])
            }
            (_, 0..45) => Call::get(&name),
            (Mix::GetPut, _) | (_, 45..75) => Call::put(&name, shared.fresh()),
            (_, 75..80) => Call::delete(&name),
            _ => Call::cas(&name, seen, shared.fresh()),
        }
    }

    fn oldest_list(&self) -> u64 {
        self.actor.shared.latest.get() / APPENDS_MAX
    }

    fn on_lists(&mut self) -> Call {
        let oldest = self.oldest_list();
        let Actor { rng, shared, .. } = &mut self.actor;
        let steps = (0..rng.between(1, 4)).map(|_| {
            let list = list(oldest + rng.below(LISTS));
            if rng.chance(1, 2) { json!(["r", list, null]) } else { json!(["append", list, shared.fresh()]) }
        });
        txn(steps.collect())
    }

    fn on_sets(&mut self) -> Call {
        let number = self.oldest_list() + self.actor.rng.below(LISTS);
        if self.actor.rng.chance(1, 3) {
            return on_set("read", number);
        }
        Call { value: Some(self.actor.shared.fresh().into()), ..on_set("add", number) }
    }

    /// Enqueues are a little more frequent, so that messages are waiting when a fault begins. After
    /// an error the client does not dequeue, because each dequeue of unknown outcome can hide a lost message.
    fn on_queue(&mut self) -> Call {
        if self.actor.rng.chance(45, 100) && self.has_succeeded {
            return Call::new("dequeue");
        }
        Call { value: Some(self.actor.shared.fresh().into()), ..Call::new("enqueue") }
    }

    fn on_accounts(&mut self) -> Call {
        let rng = &mut self.actor.rng;
        if rng.chance(1, 3) {
            return Call::new("read");
        }
        let from = rng.below(ACCOUNTS);
        let to = (from + rng.between(1, ACCOUNTS - 1)) % ACCOUNTS;
        let [from, to] = [from, to].map(|number| accounts()[number as usize].as_str().into());
        let amount = rng.between(1, AMOUNT_MAX).into();
        with(Call::new("transfer"), [("from", from), ("to", to), ("amount", amount)])
    }
}

pub fn key(number: u64) -> String {
    format!("k{number}")
}

fn list(number: u64) -> String {
    format!("l{number}")
}

fn read_list(number: u64) -> Call {
    txn(vec![json!(["r", list(number), null])])
}

fn on_set(op: &str, number: u64) -> Call {
    Call { key: Some(format!("s{number}").into()), ..Call::new(op) }
}

fn with<const N: usize>(mut call: Call, fields: [(&str, Value); N]) -> Call {
    call.more.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    call
}

/// Decodes a stored list. A damaged one becomes an element that nobody appended, which the checker reports.
fn elements(stored: &[u8]) -> Vec<Value> {
    match decoded(stored) {
        Value::Array(elements) => elements,
        _ => vec![String::from_utf8_lossy(stored).into()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_list_is_not_read_as_an_empty_one() {
        assert_eq!(elements(b"[1,2]"), [1, 2]);
        for damaged in ["[1,", "", "7", "null"] {
            assert_eq!(elements(damaged.as_bytes()), [damaged]);
        }
    }
}

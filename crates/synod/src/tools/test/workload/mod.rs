//! Workloads: the operations of the clients, and the requests that carry them out.
//!
//! [`generated`] makes the operations of common objects, which the [`Driver`](generated::Driver) of any API
//! executes. A workload with a logic of its own, such as that of a lock, implements [`Client`].
//!
//! No value is written twice, so that each read identifies the write that it saw. The recording keeps the
//! real-time order: an invocation is recorded before its request is sent, and an outcome after its answer has
//! arrived. A request without an answer has an *unknown* outcome. Only a certain refusal has *failed*.

pub mod consul;
pub mod custom;
pub mod etcd;
pub mod generated;
pub mod keyspaces;
pub mod postgres;
pub mod program;
pub mod zookeeper;

use super::wait::Boxed;
use crate::common::arguments::Login;
use crate::tools::log::Log;
use serde_json::Value;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::{Call, Header, History, Operation, Outcome, Reply};
use synod_check::judge::{Consistency, Object};
use synod_protocols::rng::Rng;

/// Number of keys of the workloads with several keys, without locks.
const KEYS: u64 = 8;
/// Minimum number of successful operations before the final reads. With fewer, a run is inconclusive.
pub const SUCCESSES_MIN: usize = 20;
/// Minimum share of successful operations, in percent. With less, a run is inconclusive.
const SUCCESSES_PERCENT_MIN: usize = 5;

/// A workload that a target offers.
pub struct Workload {
    /// Name on the command line.
    pub name: &'static str,
    /// Object of the history.
    pub object: &'static str,
    /// Model that the target promises.
    pub model: Consistency,
    /// Operations that change data. One of them must succeed: reads of an empty store satisfy every model.
    pub changes: Vec<String>,
    pub client: Box<dyn Fn(Actor, Route) -> Box<dyn Client>>,
}

impl Workload {
    /// True if an operation has succeeded in changing data.
    pub fn is_change(&self, Operation { call, outcome, .. }: &Operation) -> bool {
        self.changes.iter().any(|change| **change == *call.op)
            && (self.name == Object::Custom.name() || !generated::is_read(call))
            && matches!(outcome, Outcome::Ok(reply) if reply.value != Some(Value::Bool(false)))
    }

    /// Returns the reason if the load has had too little success to test anything.
    pub fn untested(&self, history: &History) -> Option<String> {
        let all = &history.operations;
        let succeeded = all.iter().filter(|operation| matches!(operation.outcome, Outcome::Ok(_))).count();
        let lack = if succeeded < SUCCESSES_MIN || succeeded * 100 < all.len() * SUCCESSES_PERCENT_MIN {
            format!("too few operations succeeded: {succeeded} of {}", all.len())
        } else if !all.iter().any(|operation| self.is_change(operation)) {
            format!("no {} changed anything", self.changes.join(" or "))
        } else {
            return None;
        };
        Some(format!("{lack}. Read the errors in the report, or use a longer --for"))
    }
}

/// A client with at most one request in progress.
pub trait Client {
    fn route(&mut self) -> &mut Route;

    /// Closes the connections, so that the next request follows the route.
    fn disconnect(&mut self);

    /// Sends the next request to the node with this index.
    fn move_to(&mut self, node: usize) {
        if std::mem::replace(&mut self.route().at, node) != node {
            self.disconnect();
        }
    }

    /// Waits until a request can be sent.
    fn warm_up(&mut self) -> Boxed<'_, ()> {
        Box::pin(async {})
    }

    /// Writes the initial data, and describes it in the header. It is repeated until it succeeds.
    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>>;

    /// Runs one operation. Returns true if it succeeded.
    fn step(&mut self) -> Boxed<'_, bool>;

    /// Makes the final reads, which reveal lost writes. Returns false if one fails for all of `timeout`.
    fn finish(&mut self, timeout: Duration) -> Boxed<'_, bool>;

    /// Deletes the data of the run from a system that keeps running.
    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>>;
}

/// State that all clients of a run share.
pub struct Shared {
    /// Beginning of all keys, such as `synod-test/0123abcd/`.
    pub prefix: String,
    pub log: RefCell<Log>,
    /// Error that makes the rest of the run useless, such as a faulty client program.
    pub fatal: OnceCell<String>,
    /// Latest value written. Values are counted up.
    latest: Cell<u64>,
}

impl Shared {
    pub fn new(prefix: &str, log: Log) -> Rc<Shared> {
        let prefix = prefix.to_owned();
        let log = RefCell::new(log);
        Rc::new(Shared { prefix, log, fatal: OnceCell::new(), latest: Cell::new(0) })
    }

    /// Returns the number of operations that have begun.
    pub fn operations(&self) -> usize {
        self.log.borrow().so_far().operations.len()
    }

    fn fresh(&self) -> u64 {
        self.latest.set(self.latest.get() + 1);
        self.latest.get()
    }

    /// Returns the prefix as the name of a table or a keyspace.
    fn identifier(&self) -> String {
        self.prefix.trim_end_matches('/').replace(['-', '/'], "_")
    }

    /// Runs and records an operation. Returns the reply if it succeeded.
    async fn record(
        &self,
        client: &str,
        node: &str,
        call: Call,
        work: impl Future<Output = Result<Reply, RequestError>>,
    ) -> Option<Reply> {
        let ticket = self.log.borrow_mut().invoke(client, node, call);
        let result = work.await;
        let outcome = match &result {
            Ok(reply) => Outcome::Ok(reply.clone()),
            Err(RequestError { is_definite: true, message }) => Outcome::fail(message),
            Err(RequestError { is_definite: false, message }) => Outcome::unknown(message),
        };
        self.log.borrow_mut().complete(ticket, outcome);
        result.ok()
    }
}

/// A client's identity in a run, and the source of its choices.
pub struct Actor {
    pub name: String,
    pub rng: Rng,
    pub shared: Rc<Shared>,
}

/// A node, as clients see it.
#[derive(Clone)]
pub struct Endpoint {
    /// Name in histories and messages. It has no password.
    pub name: String,
    pub address: String,
}

/// A client's choice of a node.
#[derive(Clone)]
pub struct Route {
    endpoints: Vec<Endpoint>,
    at: usize,
    /// True if the client stays with a failing node. Stale reads happen there.
    is_pinned: bool,
    /// True if no other node may answer in place of the current one, even if that is unavailable.
    is_exclusive: bool,
    /// Timeout of a request.
    timeout: Duration,
    login: Login,
}

impl Route {
    /// Creates the route of the client with this number. Every second client of a node is pinned.
    pub fn new(endpoints: &[Endpoint], number: usize, timeout: Duration) -> Route {
        let at = number % endpoints.len();
        let is_pinned = number / endpoints.len() % 2 == 1;
        Route {
            endpoints: endpoints.to_vec(),
            at,
            is_pinned,
            is_exclusive: false,
            timeout,
            login: Login::default(),
        }
    }

    pub fn with_login(self, login: Login) -> Route {
        Route { login, ..self }
    }

    /// Returns the index of the current node.
    pub fn at(&self) -> usize {
        self.at
    }

    /// Sends all requests only to the current node, or lets them fail over again.
    pub fn set_exclusive(&mut self, is_exclusive: bool) {
        self.is_exclusive = is_exclusive;
        self.is_pinned = is_exclusive;
    }

    fn node(&self) -> &Endpoint {
        &self.endpoints[self.at]
    }

    /// Switches to the next node, unless the client is pinned.
    fn advance(&mut self) {
        if !self.is_pinned {
            self.at = (self.at + 1) % self.endpoints.len();
        }
    }

    /// Advances after a failure. Returns the error of a request whose outcome is unknown.
    fn fail_over(&mut self, why: impl std::fmt::Display) -> RequestError {
        let message = format!("{}: {why}", self.node().name);
        self.advance();
        RequestError { is_definite: false, message }
    }
}

/// Error of a request.
#[derive(Debug)]
pub struct RequestError {
    /// True if the request certainly had no effect and never will.
    pub is_definite: bool,
    /// Reason, for people.
    pub message: String,
}

impl RequestError {
    fn definite(message: impl Into<String>) -> RequestError {
        RequestError { is_definite: true, message: message.into() }
    }

    /// Marks the error as is_definite, because the request was a read or was never sent.
    fn into_definite(self) -> RequestError {
        RequestError { is_definite: true, ..self }
    }
}

/// Decodes a stored value. Bytes that are not JSON were not written by a client, and become text.
fn decoded(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use synod_check::history::{Nanos, Recorder};

    fn is_tested(workload: &str, operations: &[(usize, Call, Outcome)]) -> bool {
        let mut recorder = Recorder::new(Header::new(""));
        for (count, call, outcome) in operations {
            for _ in 0..*count {
                let handle = recorder.invoke(Nanos(0), "c0", call.clone());
                recorder.complete(Nanos(0), handle, outcome.clone());
            }
        }
        let workload = etcd::workloads().into_iter().find(|found| found.name == workload);
        workload.expect("a workload").untested(&recorder.finish()).is_none()
    }

    #[test]
    fn a_run_without_a_successful_change_tests_nothing() {
        let txn = |step: Value| generated::txn(vec![step]);
        let done = || Outcome::Ok(Reply::none());
        for (workload, call, outcome, expected) in [
            ("kv", Call::put("k", 1), done(), true),
            ("kv", Call::put("k", 1), Outcome::unknown("timeout"), false),
            ("append", txn(json!(["append", "l", 1])), done(), true),
            ("append", txn(json!(["r", "l", null])), done(), false),
            ("lease", Call::new("write"), done(), false),
            ("lock", Call::new("acquire"), Outcome::Ok(Reply::value(false)), false),
        ] {
            let operations = [(1, call, outcome), (SUCCESSES_MIN, Call::get("k"), done())];
            assert_eq!(is_tested(workload, &operations), expected, "{operations:?}");
        }
    }

    #[test]
    fn a_run_with_few_successes_tests_nothing() {
        let done = |count| (count, Call::put("k", 1), Outcome::Ok(Reply::none()));
        let failed = |count| (count, Call::get("k"), Outcome::fail("timeout"));
        assert!(is_tested("kv", &[done(20), failed(380)]));
        assert!(!is_tested("kv", &[done(20), failed(381)]));
        assert!(!is_tested("kv", &[done(19)]));
    }

    #[test]
    fn every_second_client_of_a_node_stays_after_a_failure() {
        let endpoints = ["a", "b"].map(|name| Endpoint { name: name.into(), address: String::new() });
        let after = [0, 1, 2, 3].map(|number| {
            let mut route = Route::new(&endpoints, number, Duration::ZERO);
            route.fail_over("timeout");
            route.at
        });
        assert_eq!(after, [1, 0, 0, 1]);
    }
}

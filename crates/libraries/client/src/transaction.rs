//! Optimistic transactions, as in FoundationDB.
//!
//! The first read chooses a snapshot, and all others read the same one. Writes are buffered. The commit has a
//! condition `unchanged` for every key and prefix that was read, so the transaction is serialized at its
//! commit. One that only reads is serialized at its snapshot.

use crate::client::{after, back_off};
use crate::request::Effect;
use crate::{Client, Error, Request, Result, new_key};
use http::Method;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use synod_api::Text;
use synod_api::keyspaces::{Consistency, CreateKeyspace};
use synod_api::transactions::{Branch, Decision, Found, Operation, TransactionOutcome, TransactionRequest};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

/// Keyspace with the outcome of each order id.
pub const ORDER_MARKERS: &str = "order-markers";
/// Number of keys that a scan asks for at once. It is reduced if their values exceed a response.
const PAGE_KEYS: u64 = 1_000;

/// Transactions.
impl Client {
    /// Runs a function as a strictly serializable transaction, and returns its result. After a conflict the
    /// function runs again, so it must have no other effects.
    ///
    /// # Errors
    /// Any error of the function, which then writes nothing. Also [`Error::Aborted`], [`Error::Conflict`],
    /// and those of [`Client::call`].
    // With `AsyncFnMut(&mut Transaction)`, the compiler cannot prove that a closure which borrows is `Send`.
    pub async fn transact<T, F>(&self, mut function: impl FnMut(Transaction) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let attempts = Attempts::new(self);
        loop {
            match attempts.run(&mut function).await {
                Ok(result) => return Ok(result),
                Err(error) => attempts.open()?.restart(error).await?,
            }
        }
    }

    /// Like [`Client::transact`], but at most one transaction with this order id commits, even across
    /// crashes. Later calls get its result, which is stored as JSON in [`ORDER_MARKERS`], or its
    /// [`Error::Aborted`].
    ///
    /// # Errors
    /// As [`Client::transact`]. After any of them, it is safe to call again with the same id.
    pub async fn transact_once<T, F>(
        &self,
        order_id: &str,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T>>,
    {
        let attempts = Attempts::new(self);
        loop {
            match attempts.run_order(order_id, &mut function).await {
                Ok(result) => return Ok(result),
                Err(error) => attempts.open()?.restart(error).await?,
            }
        }
    }
}

/// One attempt of [`Client::transact`]. Reads see one snapshot, and the attempt's own writes.
#[derive(Debug)]
pub struct Transaction(OwnedMutexGuard<State>);

/// Owner of the state, which lends it to the function of each attempt.
struct Attempts(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    client: Client,
    deadline: Instant,
    conflicts: u32,
    version: Option<String>,
    participants: BTreeMap<String, Accesses>,
}

/// Reads and buffered work at one participant.
#[derive(Debug, Default)]
struct Accesses {
    keys: BTreeSet<String>,
    prefixes: BTreeSet<String>,
    writes: BTreeMap<String, Option<Text>>,
    enlisted: Vec<Value>,
}

/// Stored outcome of an order. The Python client uses the same JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Marker<T> {
    Result(T),
    Aborted { code: String, message: String },
}

impl Transaction {
    /// Returns the value of a key, if it exists.
    ///
    /// # Errors
    /// Return all errors from the transaction's function, so that it is retried after [`Error::Conflict`].
    pub async fn get(&mut self, keyspace: &str, key: &str) -> Result<Option<Text>> {
        if let Some(written) = self.at(keyspace).writes.get(key) {
            return Ok(written.clone());
        }
        let found = self.read(keyspace, Operation::Get { key: key.to_owned() }).await?;
        self.at(keyspace).keys.insert(key.to_owned());
        match found {
            None => Ok(None),
            Some(Found::Value(value)) => Ok(Some(value)),
            Some(Found::Scan(_)) => Err(Error::missing("answers")),
        }
    }

    /// Returns the parsed value of a key, such as a number.
    ///
    /// # Errors
    /// As [`Transaction::get`], and [`Error::Invalid`] if the value cannot be parsed.
    pub async fn get_as<T: FromStr<Err: Display>>(&mut self, keyspace: &str, key: &str) -> Result<Option<T>> {
        let Some(value) = self.get(keyspace, key).await? else { return Ok(None) };
        let invalid = |why: &dyn Display| Error::Invalid(format!("cannot parse the value of `{key}`: {why}"));
        let text = std::str::from_utf8(&value.0).map_err(|why| invalid(&why))?;
        text.parse().map(Some).map_err(|why| invalid(&why))
    }

    /// Returns all keys with a prefix. Any change among them is a conflict, even a new key.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub async fn scan(&mut self, keyspace: &str, prefix: &str) -> Result<BTreeMap<String, Text>> {
        let mut found = BTreeMap::new();
        let mut after = None;
        let mut limit = PAGE_KEYS;
        loop {
            let scan =
                Operation::Scan { prefix: prefix.to_owned(), after: after.clone(), limit: Some(limit) };
            let page = match self.read(keyspace, scan).await {
                Ok(Some(Found::Scan(page))) => page,
                Ok(_) => return Err(Error::missing("answers")),
                Err(error) if error.code() == Some("too-much") && limit > 1 => {
                    limit = (limit / 4).max(1);
                    continue;
                }
                Err(error) => return Err(error),
            };
            found.extend(page.keys.into_iter().map(|pair| (pair.key, pair.value)));
            if !page.more {
                break;
            }
            after = page.next;
        }

        let accesses = self.at(keyspace);
        accesses.prefixes.insert(prefix.to_owned());
        for (key, written) in accesses.writes.iter().filter(|(key, _)| key.starts_with(prefix)) {
            match written {
                Some(value) => found.insert(key.clone(), value.clone()),
                None => found.remove(key),
            };
        }
        Ok(found)
    }

    /// Sets the value of a key at the commit.
    pub fn put(&mut self, keyspace: &str, key: &str, value: impl Into<Text>) {
        self.at(keyspace).writes.insert(key.to_owned(), Some(value.into()));
    }

    /// Deletes a key at the commit.
    pub fn delete(&mut self, keyspace: &str, key: &str) {
        self.at(keyspace).writes.insert(key.to_owned(), None);
    }

    /// Adds work to the commit: JSON for a service, a [`Statement`](synod_api::transactions::Statement) for a
    /// database, or an [`Operation`]. It runs after the puts and deletes, and this transaction's reads do not
    /// see it.
    pub fn enlist(&mut self, participant: &str, work: impl Into<Value>) {
        self.at(participant).enlisted.push(work.into());
    }

    /// Prepares the next attempt, or returns the error if there is none.
    async fn restart(&mut self, error: Error) -> Result<()> {
        if !matches!(error, Error::Conflict(_)) {
            return Err(error);
        }
        self.0.version = None;
        self.0.participants.clear();
        self.0.conflicts += 1;
        back_off(self.0.conflicts, self.0.deadline).await;
        if Instant::now() < self.0.deadline { Ok(()) } else { Err(error) }
    }

    async fn read_marker(&mut self, id: &str) -> Result<Option<Text>> {
        match self.get(ORDER_MARKERS, id).await {
            Err(error) if matches!(error.code(), Some("participant-unknown" | "keyspace-unknown")) => {}
            marker => return marker,
        }
        let create = Request::new(Method::PUT, format!("/v1/keyspaces/{ORDER_MARKERS}"))
            .json(&CreateKeyspace::from(Consistency::Linearizable))
            .effect(Effect::None);
        let mut created = self.0.client.call_until::<IgnoredAny>(&create, self.0.deadline).await;
        if let Err(Error::Refused { message, .. }) = &mut created {
            *message = format!(
                "order ids need the linearizable keyspace `{ORDER_MARKERS}`. Ask an administrator to create \
                 it: {message}"
            );
        }
        created?;
        self.get(ORDER_MARKERS, id).await
    }

    fn put_marker<T: Serialize + DeserializeOwned>(&mut self, id: &str, marker: &Marker<&T>) -> Result<()> {
        let invalid = |why| Error::Invalid(format!("the order's result cannot be stored as JSON: {why}"));
        let json = serde_json::to_vec(marker).map_err(invalid)?;
        serde_json::from_slice::<Marker<T>>(&json).map_err(invalid)?;
        self.put(ORDER_MARKERS, id, json);
        Ok(())
    }

    fn at(&mut self, participant: &str) -> &mut Accesses {
        self.0.participants.entry(participant.to_owned()).or_default()
    }

    async fn read(&mut self, keyspace: &str, operation: Operation) -> Result<Option<Found>> {
        let request = request(vec![Branch::new(keyspace, [operation])], self.0.version.clone());
        let mut outcome = self.send(&request.effect(Effect::None)).await?;
        self.0.version.get_or_insert(outcome.version.ok_or_else(|| Error::missing("version"))?);
        outcome.answers.get_mut(keyspace).and_then(Vec::pop).ok_or_else(|| Error::missing("answers"))
    }

    /// Takes the buffered work, and commits it unless something that was read has changed.
    async fn commit(&mut self) -> Result<()> {
        if self
            .0
            .participants
            .values()
            .all(|accesses| accesses.writes.is_empty() && accesses.enlisted.is_empty())
        {
            return Ok(());
        }
        let since = self.0.version.clone().unwrap_or_default();
        let mut branches: Vec<Branch> = self
            .0
            .participants
            .iter_mut()
            .map(|(name, accesses)| Branch::new(name, accesses.take_work(&since)))
            .collect();
        branches.retain(|branch| !branch.work.is_empty());
        self.send(&request(branches, None).idempotency_key(&new_key())).await.map(drop)
    }

    async fn send(&self, request: &Request) -> Result<TransactionOutcome> {
        let outcome: TransactionOutcome = match self.0.client.call_until(request, self.0.deadline).await {
            Err(Error::Refused { code, message, .. }) if code == "too-old" => {
                return Err(Error::Conflict(message));
            }
            outcome => outcome?,
        };
        match outcome.decision {
            Decision::Commit => Ok(outcome),
            Decision::Abort if outcome.retry == Some(true) => {
                Err(Error::Conflict(outcome.why.unwrap_or_default()))
            }
            Decision::Abort => Err(Error::Aborted {
                code: outcome.code.map(|code| code.to_string()).unwrap_or_default(),
                message: outcome.why.unwrap_or_default(),
            }),
        }
    }
}

impl Attempts {
    fn new(client: &Client) -> Attempts {
        let state = State {
            client: client.clone(),
            deadline: after(client.timeout),
            conflicts: 0,
            version: None,
            participants: BTreeMap::new(),
        };
        Attempts(Arc::new(Mutex::new(state)))
    }

    fn open(&self) -> Result<Transaction> {
        let kept = |_| Error::Invalid("the transaction has outlived its function: use it only there".into());
        Arc::clone(&self.0).try_lock_owned().map(Transaction).map_err(kept)
    }

    async fn run<T, F>(&self, function: &mut impl FnMut(Transaction) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let result = function(self.open()?).await?;
        self.open()?.commit().await.map(|()| result)
    }

    async fn run_order<T, F>(&self, id: &str, function: &mut impl FnMut(Transaction) -> F) -> Result<T>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T>>,
    {
        let marker = self.open()?.read_marker(id).await?;
        if let Some(marker) = marker {
            return match serde_json::from_slice(&marker.0) {
                Ok(Marker::Result(result)) => Ok(result),
                Ok(Marker::Aborted { code, message }) => Err(Error::Aborted { code, message }),
                Err(why) => Err(Error::OutcomeUnknown(format!(
                    "the order `{id}` has ended with a result of another type: {why}"
                ))),
            };
        }

        let result = function(self.open()?).await?;
        let mut tx = self.open()?;
        tx.put_marker(id, &Marker::Result(&result))?;
        match tx.commit().await {
            // The commit of a crashed client may have caused this abort, or may still be on its way. So the
            // abort is the order's outcome only once it is in the marker, and only if the reads still hold.
            Err(Error::Aborted { code, message }) => {
                tx.put_marker::<T>(id, &Marker::Aborted { code: code.clone(), message: message.clone() })?;
                tx.commit().await?;
                Err(Error::Aborted { code, message })
            }
            committed => committed.map(|()| result),
        }
    }
}

impl Accesses {
    fn take_work(&mut self, since: &str) -> Vec<Value> {
        let unchanged = |key, prefix| Operation::Unchanged {
            key,
            prefix,
            after: None,
            last: None,
            since: since.to_owned(),
        };
        let keys = self.keys.iter().map(|key| unchanged(Some(key.clone()), None));
        let prefixes = self.prefixes.iter().map(|prefix| unchanged(None, Some(prefix.clone())));
        let writes = std::mem::take(&mut self.writes).into_iter().map(|(key, written)| match written {
            Some(value) => Operation::Put { key, value, ttl_ms: None },
            None => Operation::Delete { key },
        });
        keys.chain(prefixes).chain(writes).map(Value::from).chain(self.enlisted.drain(..)).collect()
    }
}

fn request(branches: Vec<Branch>, at: Option<String>) -> Request {
    Request::new(Method::POST, "/v1/transactions").json(&TransactionRequest {
        branches,
        at,
        ..TransactionRequest::default()
    })
}

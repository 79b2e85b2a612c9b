//! Reads and writes of optimistic transactions, as in FoundationDB.
//!
//! The first read that completes chooses a snapshot, and all others read the same one. Writes are buffered.
//! The commit has a condition `unchanged` for every key and range that was read, so the transaction is
//! serialized at its commit. One that only reads is serialized at its snapshot.

use crate::request::{Effect, millis};
use crate::{Client, Error, ErrorCode, Request, Result};
use futures_util::{Stream, stream};
use http::Method;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_api::Text;
use synod_api::keyspaces::DEFAULT;
use synod_api::transactions::{
    Branch, Decision, Found, Operation, Pair, TransactionOutcome, TransactionRequest,
};
use tokio::time::Instant;

/// Number of keys in the first page of a scan. It is small, because the caller may not want all.
const FIRST_PAGE_KEYS: u64 = 16;
/// Maximum number of keys in a page. A page is shorter if its values exceed a response.
const PAGE_KEYS_MAX: u64 = 1_000;
/// Factor by which pages grow and shrink.
const PAGE_GROWTH: u64 = 4;

/// One run of the function of [`Client::transact`], in the keyspace `default` unless it comes from
/// [`Transaction::keyspace`].
///
/// Reads see one snapshot and the run's own writes, and may be concurrent. After a read has failed, the run
/// does not commit, even if the function ignores the error.
#[derive(Debug)]
pub struct Transaction {
    run: Arc<Run>,
    keyspace: String,
}

#[derive(Debug)]
struct Run {
    client: Client,
    deadline: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    version: Option<String>,
    participants: BTreeMap<String, Accesses>,
    /// Error of the first read that has failed.
    failure: Option<Error>,
}

/// Reads and buffered work at one participant.
#[derive(Debug, Default)]
struct Accesses {
    keys: BTreeSet<String>,
    prefixes: BTreeMap<String, Extent>,
    /// `None` deletes a key.
    writes: BTreeMap<String, Option<Put>>,
    enlisted: Vec<Value>,
}

/// The part of a prefix that the function has seen. A greater one includes a lesser one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    UpTo(String),
    All,
}

#[derive(Debug)]
struct Put {
    value: Text,
    ttl: Option<Duration>,
}

impl Transaction {
    /// Returns the same transaction in another linearizable or sequential keyspace.
    #[must_use]
    pub fn keyspace(&self, name: &str) -> Transaction {
        Transaction { run: Arc::clone(&self.run), keyspace: name.to_owned() }
    }

    /// Returns the value of a key, if it exists.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the snapshot is too old, and those of [`Client::call`].
    pub async fn get(&self, key: &str) -> Result<Option<Text>> {
        if let Some(written) = self.access(|accesses| accesses.writes.get(key).map(value_of)) {
            return Ok(written);
        }
        let value = match self.read(Operation::Get { key: key.to_owned() }).await {
            Ok(None) => None,
            Ok(Some(Found::Value(value))) => Some(value),
            Ok(Some(Found::Scan(_))) => return Err(self.fail(Error::missing("answers"))),
            Err(error) => return Err(self.fail(error)),
        };
        self.access(|accesses| accesses.keys.insert(key.to_owned()));
        Ok(value)
    }

    /// Returns the parsed value of a key, such as a number.
    ///
    /// # Errors
    /// As [`Transaction::get`], and [`Error::Invalid`] if the value cannot be parsed.
    pub async fn get_as<T: FromStr<Err: Display>>(&self, key: &str) -> Result<Option<T>> {
        let Some(value) = self.get(key).await? else { return Ok(None) };
        let invalid = |why: &dyn Display| Error::Invalid(format!("cannot parse the value of `{key}`: {why}"));
        let text = std::str::from_utf8(&value.0).map_err(|why| invalid(&why))?;
        text.parse().map(Some).map_err(|why| invalid(&why))
    }

    /// Returns the keys with a prefix and their values in order, with the writes before this call.
    ///
    /// The transaction conflicts only with changes up to the last key that the stream has returned, including
    /// new keys. So `scan("jobs/").take(1)` is not disturbed by jobs that are added behind the first one.
    pub fn scan<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Stream<Item = Result<(String, Text)>> + Send + Unpin + use<'a> {
        let written = self.access(|accesses| {
            let writes = accesses.writes.iter().filter(|(key, _)| key.starts_with(prefix));
            writes.map(|(key, put)| (key.clone(), value_of(put))).collect()
        });
        let scan = Scan {
            transaction: self,
            prefix: prefix.to_owned(),
            written,
            page: VecDeque::new(),
            after: None,
            has_more: true,
            limit: FIRST_PAGE_KEYS,
        };
        Box::pin(stream::try_unfold(scan, |mut scan| async move {
            Ok(scan.next().await?.map(|pair| (pair, scan)))
        }))
    }

    /// Sets the value of a key at the commit, and removes its TTL.
    pub fn put(&self, key: &str, value: impl Into<Text>) {
        self.write(key, Some(Put { value: value.into(), ttl: None }));
    }

    /// Sets the value of a key at the commit. The key is deleted after `ttl` or a little later.
    pub fn put_with_ttl(&self, key: &str, value: impl Into<Text>, ttl: Duration) {
        self.write(key, Some(Put { value: value.into(), ttl: Some(ttl) }));
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: &str) {
        self.write(key, None);
    }

    /// Adds work to the commit: JSON for a service, a [`Statement`](crate::Statement) for a database, or an
    /// [`Operation`] for a keyspace. It runs after the puts and deletes, and this transaction's reads do not
    /// see it.
    pub fn enlist(&self, participant: &str, work: impl Into<Value>) {
        let work = work.into();
        self.keyspace(participant).access(|accesses| accesses.enlisted.push(work));
    }

    pub(crate) fn new(client: Client, deadline: Instant) -> Transaction {
        Transaction {
            run: Arc::new(Run { client, deadline, state: Mutex::default() }),
            keyspace: DEFAULT.to_owned(),
        }
    }

    pub(crate) fn share(&self) -> Transaction {
        self.keyspace(&self.keyspace)
    }

    /// Returns the work to commit with its conditions, which is empty if nothing was written.
    pub(crate) fn finish(self) -> Result<Vec<Branch>> {
        let kept = || Error::Invalid("the transaction has outlived its function: use it only there".into());
        let failure = self.state().failure.take();
        if let Some(error) = failure {
            return Err(error);
        }
        let run = Arc::into_inner(self.run).ok_or_else(kept)?;
        let State { version, participants, .. } =
            run.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        if participants.values().all(|accesses| accesses.writes.is_empty() && accesses.enlisted.is_empty()) {
            return Ok(Vec::new());
        }

        let since = version.unwrap_or_default();
        let branches =
            participants.into_iter().map(|(name, accesses)| Branch::new(name, accesses.into_work(&since)));
        Ok(branches.filter(|branch| !branch.work.is_empty()).collect())
    }

    fn write(&self, key: &str, put: Option<Put>) {
        self.access(|accesses| accesses.writes.insert(key.to_owned(), put));
    }

    /// Reads the snapshot. First reads may race, and those that have seen another version read again.
    async fn read(&self, operation: Operation) -> Result<Option<Found>> {
        let Run { client, deadline, .. } = &*self.run;
        let mut plan = TransactionRequest {
            branches: vec![Branch::new(&self.keyspace, [operation])],
            ..Default::default()
        };
        loop {
            plan.at = self.state().version.clone();
            let request = Request::new(Method::POST, "/v1/transactions").json(&plan).effect(Effect::None);
            let mut outcome: TransactionOutcome =
                client.call_until(&request, *deadline).await.map_err(conflict_if_too_old)?;
            if outcome.decision == Decision::Abort {
                return Err(aborted(outcome));
            }

            let version = outcome.version.ok_or_else(|| Error::missing("version"))?;
            if plan.at.is_some() || *self.state().version.get_or_insert_with(|| version.clone()) == version {
                let answer = outcome.answers.get_mut(&self.keyspace).and_then(Vec::pop);
                return answer.ok_or_else(|| Error::missing("answers"));
            }
        }
    }

    /// Records the error of a read, and returns it.
    fn fail(&self, error: Error) -> Error {
        self.state().failure.get_or_insert_with(|| error.clone());
        error
    }

    fn access<T>(&self, change: impl FnOnce(&mut Accesses) -> T) -> T {
        change(self.state().participants.entry(self.keyspace.clone()).or_default())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.run.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Merges the pages of the snapshot with the run's own writes.
struct Scan<'a> {
    transaction: &'a Transaction,
    prefix: String,
    written: VecDeque<(String, Option<Text>)>,
    page: VecDeque<Pair>,
    /// Position of the next page.
    after: Option<String>,
    has_more: bool,
    limit: u64,
}

impl Scan<'_> {
    async fn next(&mut self) -> Result<Option<(String, Text)>> {
        loop {
            while self.page.is_empty() && self.has_more {
                self.fetch().await.map_err(|error| self.transaction.fail(error))?;
            }
            match self.take_first() {
                Some((key, Some(value))) => {
                    self.record(Extent::UpTo(key.clone()));
                    return Ok(Some((key, value)));
                }
                Some((_, None)) => {}
                None => {
                    self.record(Extent::All);
                    return Ok(None);
                }
            }
        }
    }

    async fn fetch(&mut self) -> Result<()> {
        let scan = Operation::Scan {
            prefix: self.prefix.clone(),
            after: self.after.clone(),
            limit: Some(self.limit),
        };
        match self.transaction.read(scan).await {
            Ok(Some(Found::Scan(page))) => {
                self.page = page.keys.into();
                self.after = page.next;
                self.has_more = page.more;
                self.limit = (self.limit * PAGE_GROWTH).min(PAGE_KEYS_MAX);
            }
            Ok(_) => return Err(Error::missing("answers")),
            Err(error) if error.code() == Some(ErrorCode::TooMuch) && self.limit > 1 => {
                self.limit = (self.limit / PAGE_GROWTH).max(1);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Removes the least key. An own write hides the stored value.
    fn take_first(&mut self) -> Option<(String, Option<Text>)> {
        let stored = self.page.front().map(|pair| &pair.key);
        match self.written.front() {
            Some((key, _)) if stored.is_none_or(|stored| key <= stored) => {
                if stored == Some(key) {
                    self.page.pop_front();
                }
                self.written.pop_front()
            }
            _ => self.page.pop_front().map(|pair| (pair.key, Some(pair.value))),
        }
    }

    fn record(&self, extent: Extent) {
        self.transaction.access(|accesses| {
            if accesses.prefixes.get(&self.prefix).is_none_or(|known| *known < extent) {
                accesses.prefixes.insert(self.prefix.clone(), extent);
            }
        });
    }
}

impl Accesses {
    fn into_work(self, since: &str) -> Vec<Value> {
        let unchanged = |key, prefix, last| Operation::Unchanged {
            key,
            prefix,
            after: None,
            last,
            since: since.to_owned(),
        };
        let keys = self.keys.into_iter().map(|key| unchanged(Some(key), None, None));
        let prefixes = self.prefixes.into_iter().map(|(prefix, extent)| match extent {
            Extent::UpTo(last) => unchanged(None, Some(prefix), Some(last)),
            Extent::All => unchanged(None, Some(prefix), None),
        });
        let writes = self.writes.into_iter().map(|(key, put)| match put {
            Some(Put { value, ttl }) => Operation::Put { key, value, ttl_ms: ttl.map(millis) },
            None => Operation::Delete { key },
        });
        keys.chain(prefixes).chain(writes).map(Value::from).chain(self.enlisted).collect()
    }
}

/// Returns the error of a transaction that has aborted.
pub(crate) fn aborted(outcome: TransactionOutcome) -> Error {
    let message = outcome.why.unwrap_or_default();
    match outcome.retry {
        Some(true) => Error::Conflict(message),
        _ => Error::Aborted { code: outcome.code.unwrap_or(ErrorCode::Other), message },
    }
}

pub(crate) fn conflict_if_too_old(error: Error) -> Error {
    match error {
        Error::Refused { code: ErrorCode::TooOld, message, .. } => Error::Conflict(message),
        other => other,
    }
}

fn value_of(put: &Option<Put>) -> Option<Text> {
    put.as_ref().map(|put| put.value.clone())
}

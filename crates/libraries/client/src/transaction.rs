//! Reads and writes of optimistic transactions, as in FoundationDB.
//!
//! The first read that completes chooses a snapshot, and all others read the same one. Writes are buffered.
//! The commit has a condition `unchanged` for every key and range that was read, so the transaction is
//! serialized at its commit. One that only reads is serialized at its snapshot.

use crate::pending::Commit;
use crate::request::{Effect, millis};
use crate::{Client, Error, ErrorCode, Pending, Request, Result, Saga};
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
use synod_api::sagas::SagaRequest;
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
/// Maximum number of keys that one request reads. It has fewer if they exceed a limit of the cluster.
const BATCH_KEYS_MAX: usize = 10_000;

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
    commit: Commit,
}

#[derive(Debug, Default)]
struct State {
    version: Option<String>,
    participants: BTreeMap<String, Accesses>,
    saga: Option<SagaRequest>,
    /// Error of the first read that has failed, or of a second saga.
    failure: Option<Error>,
}

/// Reads and buffered work at one participant.
#[derive(Debug, Default)]
struct Accesses {
    keys: BTreeSet<String>,
    prefixes: BTreeMap<String, Extent>,
    /// The writes of each key, in order.
    writes: BTreeMap<String, Vec<Write>>,
    enlisted: Vec<Value>,
}

/// The part of a prefix that the function has seen. A greater one includes a lesser one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    UpTo(String),
    All,
}

#[derive(Clone, Debug)]
enum Write {
    Put { value: Text, ttl: Option<Duration> },
    Delete,
    Add { by: i64, at_least: Option<u64> },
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
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// Returns the values of keys in their order. It takes one request, unless they exceed a response.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub async fn get_many(&self, keys: &[impl AsRef<str> + Sync]) -> Result<Vec<Option<Text>>> {
        let writes: Vec<Vec<Write>> = self.access(|accesses| {
            keys.iter().map(|key| accesses.writes.get(key.as_ref()).cloned().unwrap_or_default()).collect()
        });
        let needed = keys.iter().zip(&writes).filter(|(_, writes)| writes.iter().all(Write::is_addition));
        let needed: Vec<&str> = needed.map(|(key, _)| key.as_ref()).collect();
        let stored = self.read_keys(&needed).await.map_err(|error| self.fail(error))?;
        self.access(|accesses| accesses.keys.extend(stored.keys().map(|key| (*key).to_owned())));

        let stored = keys.iter().map(|key| stored.get(key.as_ref()).cloned().flatten());
        Ok(stored.zip(&writes).map(|(stored, writes)| after_writes(stored, writes)).collect())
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
            writes.map(|(key, writes)| (key.clone(), writes.clone())).collect()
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
        self.write(key, Write::Put { value: value.into(), ttl: None });
    }

    /// Sets the value of a key at the commit. The key is deleted after `ttl` or a little later.
    pub fn put_with_ttl(&self, key: &str, value: impl Into<Text>, ttl: Duration) {
        self.write(key, Write::Put { value: value.into(), ttl: Some(ttl) });
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: &str) {
        self.write(key, Write::Delete);
    }

    /// Adds to a decimal number at the commit, without reading it, so concurrent additions do not conflict.
    /// The transaction aborts if the key does not exist.
    pub fn add(&self, key: &str, by: i64) {
        self.write(key, Write::Add { by, at_least: None });
    }

    /// Like [`Transaction::add`], but the transaction also aborts if the sum is below `minimum`.
    pub fn add_at_least(&self, key: &str, by: i64, minimum: u64) {
        self.write(key, Write::Add { by, at_least: Some(minimum) });
    }

    /// Adds work to the commit: JSON for a service, a [`Statement`](crate::Statement) for a database, or an
    /// [`Operation`] for a keyspace. It runs after the other writes, and this transaction's reads do not see
    /// it.
    ///
    /// The result is that of all work at the participant: a service's response to the prepare, or a list with
    /// an element for each statement of a database, or for each read of a keyspace.
    pub fn enlist(&self, participant: &str, work: impl Into<Value>) -> Pending {
        let work = work.into();
        self.keyspace(participant).access(|accesses| accesses.enlisted.push(work));
        Pending::new(Some(participant.to_owned()), self.commit())
    }

    /// Starts a saga if and only if the transaction commits. The result is its id. A second saga fails the
    /// transaction with [`Error::Invalid`].
    pub fn start_saga(&self, saga: &Saga) -> Pending<String> {
        let earlier = self.state().saga.replace(saga.0.clone());
        if earlier.is_some() {
            self.fail(Error::Invalid("a transaction starts at most one saga: put all steps into it".into()));
        }
        Pending::new(None, self.commit())
    }

    pub(crate) fn commit(&self) -> Commit {
        Arc::clone(&self.run.commit)
    }

    pub(crate) fn new(client: Client, deadline: Instant) -> Transaction {
        Transaction {
            run: Arc::new(Run { client, deadline, state: Mutex::default(), commit: Commit::default() }),
            keyspace: DEFAULT.to_owned(),
        }
    }

    pub(crate) fn share(&self) -> Transaction {
        self.keyspace(&self.keyspace)
    }

    /// Returns the work to commit with its conditions, which is empty if nothing was written.
    pub(crate) fn finish(self) -> Result<TransactionRequest> {
        let kept = || Error::Invalid("the transaction has outlived its function: use it only there".into());
        let failure = self.state().failure.take();
        if let Some(error) = failure {
            return Err(error);
        }
        let run = Arc::into_inner(self.run).ok_or_else(kept)?;
        let State { version, participants, saga, .. } =
            run.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        let only_reads = |accesses: &Accesses| accesses.writes.is_empty() && accesses.enlisted.is_empty();
        if saga.is_none() && participants.values().all(only_reads) {
            return Ok(TransactionRequest::default());
        }

        let since = version.unwrap_or_default();
        let branches =
            participants.into_iter().map(|(name, accesses)| Branch::new(name, accesses.into_work(&since)));
        let branches = branches.filter(|branch| !branch.work.is_empty()).collect();
        Ok(TransactionRequest { branches, saga, ..TransactionRequest::default() })
    }

    fn write(&self, key: &str, write: Write) {
        self.access(|accesses| {
            let writes = accesses.writes.entry(key.to_owned()).or_default();
            // An addition can abort the transaction, so a later write does not replace it.
            writes.pop_if(|last| !last.is_addition() && !write.is_addition());
            writes.push(write);
        });
    }

    async fn read_keys<'k>(&self, mut keys: &[&'k str]) -> Result<BTreeMap<&'k str, Option<Text>>> {
        let mut values = BTreeMap::new();
        let mut count = BATCH_KEYS_MAX;
        while !keys.is_empty() {
            count = count.min(keys.len());
            let gets = keys[..count].iter().map(|key| Operation::Get { key: (*key).to_owned() }).collect();
            let answers = match self.read(gets).await {
                Err(error)
                    if count > 1
                        && matches!(error.code(), Some(ErrorCode::TooMuch | ErrorCode::TooLarge)) =>
                {
                    count /= 2;
                    continue;
                }
                answers => answers?,
            };
            for (key, answer) in keys.iter().zip(answers) {
                match answer {
                    None => values.insert(*key, None),
                    Some(Found::Value(value)) => values.insert(*key, Some(value)),
                    Some(Found::Scan(_)) => return Err(Error::missing("answers")),
                };
            }
            keys = &keys[count..];
        }
        Ok(values)
    }

    /// Reads the snapshot. First reads may race, and those that have seen another version read again.
    async fn read(&self, operations: Vec<Operation>) -> Result<Vec<Option<Found>>> {
        let count = operations.len();
        let Run { client, deadline, .. } = &*self.run;
        let mut plan = TransactionRequest {
            branches: vec![Branch::new(&self.keyspace, operations)],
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
                let answers = outcome.answers.remove(&self.keyspace).filter(|answers| answers.len() == count);
                return answers.ok_or_else(|| Error::missing("answers"));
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
    written: VecDeque<(String, Vec<Write>)>,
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
        match self.transaction.read(vec![scan]).await.map(|mut answers| answers.pop().flatten()) {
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

    /// Removes the least key, and returns it with its value after the own writes.
    fn take_first(&mut self) -> Option<(String, Option<Text>)> {
        let stored = self.page.front().map(|pair| &pair.key);
        match self.written.front() {
            Some((key, _)) if stored.is_none_or(|stored| key <= stored) => {
                let (key, writes) = self.written.pop_front()?;
                let stored = self.page.pop_front_if(|pair| pair.key == key).map(|pair| pair.value);
                Some((key, after_writes(stored, &writes)))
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
        let writes = self
            .writes
            .into_iter()
            .flat_map(|(key, writes)| writes.into_iter().map(move |write| write.into_operation(key.clone())));
        keys.chain(prefixes).chain(writes).map(Value::from).chain(self.enlisted).collect()
    }
}

impl Write {
    fn is_addition(&self) -> bool {
        matches!(self, Write::Add { .. })
    }

    fn into_operation(self, key: String) -> Operation {
        match self {
            Write::Put { value, ttl } => Operation::Put { key, value, ttl_ms: ttl.map(millis) },
            Write::Delete => Operation::Delete { key },
            Write::Add { by, at_least } => Operation::Add { key, by, at_least },
        }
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

/// Returns the value that a run sees. An impossible addition changes nothing, because the commit will abort.
fn after_writes(stored: Option<Text>, writes: &[Write]) -> Option<Text> {
    let sum = |value: &Text, by| str::from_utf8(&value.0).ok()?.parse::<i64>().ok()?.checked_add(by);
    writes.iter().fold(stored, |old, write| match write {
        Write::Put { value, .. } => Some(value.clone()),
        Write::Delete => None,
        Write::Add { by, .. } => old.map(|old| sum(&old, *by).map_or(old, |sum| sum.to_string().into())),
    })
}

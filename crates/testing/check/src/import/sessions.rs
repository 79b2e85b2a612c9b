//! Builds a history from sessions of transactions without times, the log format of isolation testers.

use serde_json::{Value, json};

use crate::history::{Call, Header, History, Outcome, Recorder, Reply};
use crate::model::sort_by_time;
use rustc_hash::{FxHashMap, FxHashSet};

/// Returns the operations of a transaction without the values that its reads returned.
pub(super) fn requested(operations: &Value) -> Value {
    let request = |operation: &Value| match operation[0].as_str() {
        Some("r") => json!(["r", operation[1], null]),
        _ => operation.clone(),
    };
    operations.as_array().into_iter().flatten().map(request).collect()
}

/// Estimated memory of a transaction in bytes, without its reads and writes.
const TRANSACTION_BYTES: usize = 1_200;
/// Estimated memory of a read or write in bytes.
const MICRO_BYTES: usize = 200;

#[derive(Default)]
struct Transaction {
    session: String,
    operations: Vec<Value>,
    is_aborted: bool,
    first_line: u64,
    last_line: u64,
}

/// Collects reads and writes by session and transaction.
#[derive(Default)]
pub(super) struct Sessions {
    /// Transactions in the order of their first line.
    transactions: Vec<Transaction>,
    /// Index of each transaction by session and name.
    known: FxHashMap<(String, String), usize>,
    /// The transaction of the last line. The lines of a transaction are usually next to each other.
    latest: Option<((String, String), usize)>,
    /// Keys to which a transaction writes zero.
    zeroed: FxHashSet<String>,
    reads_null: bool,
    reads_and_writes: usize,
    /// Line of the input that is being read; 0 if the format has no lines.
    pub(super) line: u64,
}

impl Sessions {
    /// Number of transactions.
    pub(super) fn len(&self) -> usize {
        self.transactions.len()
    }

    /// Estimated memory of the history in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.transactions.len() * TRANSACTION_BYTES + self.reads_and_writes * MICRO_BYTES
    }

    /// Adds a read or a write to a transaction.
    pub(super) fn add(&mut self, session: &str, transaction: &str, writes: bool, key: &str, value: Value) {
        if writes && value == 0 {
            self.zeroed.insert(key.to_owned());
        }
        self.reads_null |= value.is_null();
        self.reads_and_writes += 1;
        let at = self.transaction(session, transaction);
        let function = if writes { "w" } else { "r" };
        self.transactions[at].operations.push(json!([function, key, value]));
        self.transactions[at].last_line = self.line;
    }

    /// Returns the index of a transaction, adding it if it is new.
    pub(super) fn transaction(&mut self, session: &str, transaction: &str) -> usize {
        if let Some((latest, at)) = &self.latest
            && latest.0 == session
            && latest.1 == transaction
        {
            return *at;
        }
        let name = (session.to_owned(), transaction.to_owned());
        let next = self.transactions.len();
        let at = *self.known.entry(name.clone()).or_insert(next);
        if at == next {
            self.transactions.push(Transaction {
                session: session.to_owned(),
                first_line: self.line,
                last_line: self.line,
                ..Transaction::default()
            });
        }
        self.latest = Some((name, at));
        at
    }

    /// Marks a transaction as aborted.
    pub(super) fn abort(&mut self, at: usize) {
        self.transactions[at].is_aborted = true;
    }

    /// Treats a read of zero as a read of the initial value if nobody writes zero to that key. Does nothing
    /// if the input has null for the initial value.
    pub(super) fn start_other_keys_at_zero(&mut self) {
        if self.zeroed.is_empty() || self.reads_null {
            return;
        }
        for operation in self.transactions.iter_mut().flat_map(|transaction| &mut transaction.operations) {
            if operation[2] == 0 && !operation[1].as_str().is_some_and(|key| self.zeroed.contains(key)) {
                operation[2] = Value::Null;
            }
        }
    }

    /// Returns the history. If the input lists one session after another, the sessions are interleaved: the
    /// database probably executed them at the same time, and the checks are fast if the order of the history
    /// is close to that of the execution.
    ///
    /// The header says that only the order within each session is known. Null always stands for the initial
    /// value. So does zero, unless it is written: in these formats a value identifies its write. A zero with
    /// both meanings would give a key the same version twice, and hide a lost update.
    pub(super) fn finish(self, source: &str) -> History {
        let mut header = Header::new("rw-register");
        header.source = Some(source.to_owned());
        header.more.insert("real-time".to_owned(), Value::Bool(false));
        if self.zeroed.is_empty() {
            header.initial = 0.into();
        }
        let initial = header.initial.clone();
        let mut recorder = Recorder::new(header);
        drop(self.known);
        let transactions = match progress(&self.transactions) {
            Some(progress) => interleaved(self.transactions, progress),
            None => self.transactions,
        };
        for Transaction { session, mut operations, is_aborted, first_line, last_line } in transactions {
            let nothing =
                operations.iter_mut().map(|operation| &mut operation[2]).filter(|value| value.is_null());
            nothing.for_each(|value| value.clone_from(&initial));
            // An answer is only needed if the values that were read are not in the call. It would double the
            // memory of the history.
            let is_complete = operations.iter().all(|operation| !operation[2].is_null());
            let operations = Value::Array(operations);
            let (asked, reply) = match is_complete {
                true => (operations, Reply::none()),
                false => (requested(&operations), Reply::value(operations)),
            };
            let mut call = Call::new("txn");
            call.more.insert("ops".to_owned(), asked);
            recorder.line = first_line;
            let handle = recorder.invoke_at(None, &session, None, call);
            let outcome = if is_aborted { Outcome::fail("aborted") } else { Outcome::Ok(reply) };
            recorder.line = last_line;
            recorder.complete_at(None, handle, outcome);
        }
        recorder.finish()
    }
}

/// Returns the part of its session that is over when each transaction begins, in units of 2^-32. `None` if
/// the transactions of a session are not next to each other.
fn progress(transactions: &[Transaction]) -> Option<Vec<u64>> {
    let mut found = Vec::with_capacity(transactions.len());
    let mut sessions: FxHashSet<&str> = FxHashSet::default();
    for session in transactions.chunk_by(|one, next| one.session == next.session) {
        if !sessions.insert(&session[0].session) {
            return None;
        }
        let length = session.len() as u64;
        found.extend((0..length).map(|place| (place << 32) / length));
    }
    Some(found)
}

/// Sorts transactions by the progress of their sessions.
fn interleaved(mut transactions: Vec<Transaction>, progress: Vec<u64>) -> Vec<Transaction> {
    let mut order: Vec<u32> = (0..transactions.len() as u32).collect();
    sort_by_time(&mut order, |at| progress[at as usize]);
    order.into_iter().map(|at| std::mem::take(&mut transactions[at as usize])).collect()
}

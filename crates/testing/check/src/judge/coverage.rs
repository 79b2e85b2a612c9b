//! The part of a system's behaviour that a history has exercised.
//!
//! Writes alone satisfy every model, even if the system keeps none of them. So a verdict lists the reads, and
//! the keys whose writes no read could have seen.

use std::fmt;

use rustc_hash::FxHashMap;
use serde_json::Value;

use super::Object;
use crate::answer::explain::counted;
use crate::history::{History, Operation, Outcome};

/// Counts of the successful operations. One operation can both read and write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Number of operations whose answer depends on the object's state.
    pub reads: usize,
    /// Number of operations that may have changed the state.
    pub writes: usize,
    /// Number of keys with a write. An object without keys counts as one.
    pub keys_written: usize,
    /// Number of those keys that were not read after any write had begun.
    pub keys_unread: usize,
}

/// Use of a key by an operation.
struct Access<'a> {
    /// `None` if the operation may concern any key.
    key: Option<&'a str>,
    reads: bool,
    writes: bool,
}

impl Coverage {
    pub(super) fn of(history: &History, object: Object, has_real_time: bool) -> Coverage {
        let mut coverage = Coverage::default();
        let mut first_write = FxHashMap::default();
        let mut last_read = FxHashMap::default();
        for operation in history.operations.iter().filter(|found| matches!(found.outcome, Outcome::Ok(_))) {
            let returned = operation.returned.filter(|_| has_real_time).map_or(u64::MAX, |at| at.order);
            let mut has_read = false;
            let mut has_written = false;
            for Access { key, reads, writes } in accesses(operation, object) {
                if reads {
                    let last = last_read.entry(key).or_insert(returned);
                    *last = returned.max(*last);
                }
                if writes {
                    first_write.entry(key).or_insert(operation.invoked.order);
                }
                has_read |= reads;
                has_written |= writes;
            }
            coverage.reads += usize::from(has_read);
            coverage.writes += usize::from(has_written);
        }

        let last_of_any = last_read.values().max();
        let is_unread = |(key, written): &(&Option<&str>, &u64)| {
            let last =
                if key.is_none() { last_of_any } else { last_read.get(*key).max(last_read.get(&None)) };
            last.is_none_or(|read| read < written)
        };
        Coverage {
            keys_written: first_write.len(),
            keys_unread: first_write.iter().filter(is_unread).count(),
            ..coverage
        }
    }

    /// Returns the reason if a system that keeps nothing would have the same history.
    pub(super) fn lack(self) -> Option<&'static str> {
        if self.reads == 0 {
            Some("no read succeeded, so nothing was tested")
        } else if self.keys_unread > 0 && self.keys_unread == self.keys_written {
            Some("no read succeeded after a write of its key, so no write was tested")
        } else {
            None
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reads = counted(self.reads as u64, "read");
        let writes = counted(self.writes as u64, "write");
        write!(f, "Exercised: {reads} and {writes} that succeeded.")?;
        if self.keys_unread > 0 && self.keys_written > 1 {
            write!(f, " Never read after a write: {} of {} keys.", self.keys_unread, self.keys_written)?;
        }
        Ok(())
    }
}

fn accesses(operation: &Operation, object: Object) -> impl Iterator<Item = Access<'_>> {
    let is_transaction = matches!(object, Object::ListAppend | Object::RwRegister);
    let steps = operation.call.more.get("ops").and_then(Value::as_array).filter(|_| is_transaction);
    let whole = steps.is_none().then(|| access(operation, object));
    let steps = steps.into_iter().flatten();
    steps
        .map(|step| Access { key: step[1].as_str(), reads: step[0] == "r", writes: step[0] != "r" })
        .chain(whole)
}

fn access(operation: &Operation, object: Object) -> Access<'_> {
    let answer = operation.answer().unwrap_or(&Value::Null);
    let has_revision =
        matches!(&operation.outcome, Outcome::Ok(reply) if reply.more.contains_key("revision"));
    let (reads, writes) = match (object, &*operation.call.op) {
        // Only a user's model knows the meaning of its operations.
        (Object::Custom, _) => (true, true),
        (_, "read" | "get" | "range" | "contains" | "dequeue" | "pop" | "drain" | "poll") => (true, false),
        (_, "watch" | "leader" | "echo") => (true, false),
        (_, "assign" | "subscribe") => (false, false),
        (Object::Counter, _) => (answer.is_number(), true),
        (Object::Etcd, "put" | "delete") if has_revision => (true, true),
        (_, "delete" | "add" | "remove") => (answer.is_boolean(), true),
        (_, "put" | "write" | "append" | "enqueue" | "push" | "send" | "transfer") => (false, true),
        _ => (true, *answer != false),
    };
    let spans_keys = matches!(&*operation.call.op, "range" | "watch");
    Access { key: operation.call.key.as_deref().filter(|_| !spans_keys), reads, writes }
}

//! The operations of a history, sorted by their kind.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::Error;
use crate::history::{Call, History, Operation, Outcome, Reply};

/// Nanoseconds in a second.
const SECOND: u64 = 1_000_000_000;
/// Default of the header's `grace`, in seconds.
const GRACE_S: u64 = 5;

/// An acknowledged change of keys.
pub(super) struct Write<'a> {
    pub(super) operation: usize,
    pub(super) revision: u64,
    /// New value of each key, null for a deletion. A deletion of a missing key changes nothing.
    pub(super) changes: HashMap<&'a str, &'a Value>,
}

/// An operation that puts a value, whatever its outcome.
pub(super) struct Source<'a> {
    pub(super) operation: usize,
    /// Its changes, if its outcome is unknown. Otherwise it has a revision, or it has had no effect.
    pub(super) unknown: Option<HashMap<&'a str, &'a Value>>,
}

/// A change, as a watching client received it.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Event<'a> {
    pub(super) revision: u64,
    pub(super) key: &'a str,
    /// Null for a deletion.
    pub(super) value: &'a Value,
}

/// Responses that a client received from its watch.
pub(super) struct Watch<'a> {
    pub(super) operation: usize,
    /// First revision that the client had not received yet.
    pub(super) from: u64,
    /// `None` if the next revisions were compacted. The client then continues at a later one.
    pub(super) responses: Option<Vec<Vec<Event<'a>>>>,
}

/// Attempt to acquire a lock.
pub(super) struct Acquire<'a> {
    pub(super) operation: usize,
    pub(super) key: &'a str,
    pub(super) lease: &'a str,
}

/// Times of a lease, in nanoseconds.
#[derive(Clone, Copy, Default)]
pub(super) struct Lease {
    /// Granted time to live.
    pub(super) ttl: u64,
    /// Time up to which its client may rely on it, and the operation that proves it.
    pub(super) relied: Option<(u64, usize)>,
    /// Last time at which a request may have renewed it.
    pub(super) renewed: u64,
}

/// All operations of a history.
pub(super) struct Log<'a> {
    pub(super) history: &'a History,
    pub(super) writes: Vec<Write<'a>>,
    /// All attempts to put each key and value.
    pub(super) sources: HashMap<(&'a str, &'a Value), Vec<Source<'a>>>,
    /// Keys that a `write` of unknown outcome deletes.
    pub(super) maybe_deleted: HashSet<&'a str>,
    pub(super) watches: Vec<Watch<'a>>,
    /// Attempts to acquire a lock, by the value that they write.
    pub(super) acquires: HashMap<&'a str, Acquire<'a>>,
    /// Values of locks whose release has an unknown outcome.
    pub(super) maybe_released: HashSet<&'a str>,
    pub(super) leases: HashMap<&'a str, Lease>,
    /// Renewals that were refused because the lease had ended, with the lease.
    pub(super) refused: Vec<(&'a str, usize)>,
    /// Times at which each new term of a leader was first observed, in order.
    pub(super) terms: Vec<u64>,
    latest_term: u64,
    /// Maximum difference between the rates of two clocks, in parts per million.
    drift_ppm: u64,
    /// Time that a request or an expiry may take, in nanoseconds.
    pub(super) grace: u64,
}

impl<'a> Log<'a> {
    pub(super) fn of(history: &'a History) -> Result<Log<'a>, Error> {
        let header = |field: &str| history.header.more.get(field).and_then(Value::as_u64);
        let mut log = Log {
            history,
            writes: Vec::new(),
            sources: HashMap::new(),
            maybe_deleted: HashSet::new(),
            watches: Vec::new(),
            acquires: HashMap::new(),
            maybe_released: HashSet::new(),
            leases: HashMap::new(),
            refused: Vec::new(),
            terms: Vec::new(),
            latest_term: 0,
            drift_ppm: header("drift-ppm").unwrap_or(0).min(1_000_000),
            grace: header("grace").unwrap_or(GRACE_S).saturating_mul(SECOND),
        };
        for (index, operation) in history.operations.iter().enumerate() {
            log.take(index, operation).map_err(|problem| Error::NotOfThisObject {
                operation: index,
                call: operation.call.to_string(),
                problem,
            })?;
        }
        Ok(log)
    }

    /// Time at which an operation was invoked, in nanoseconds. `None` if the history has no times.
    pub(super) fn invoked(&self, operation: usize) -> Option<u64> {
        self.history.operations[operation].invoked.time.map(|time| time.0)
    }

    /// Time at which an operation returned, in nanoseconds.
    pub(super) fn returned(&self, operation: usize) -> Option<u64> {
        self.history.operations[operation].returned.and_then(|moment| moment.time).map(|time| time.0)
    }

    pub(super) fn client(&self, operation: usize) -> &'a str {
        &self.history.operations[operation].client
    }

    fn take(&mut self, index: usize, operation: &'a Operation) -> Result<(), String> {
        let call = &operation.call;
        let reply = match &operation.outcome {
            Outcome::Ok(reply) => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        let is_unknown = matches!(operation.outcome, Outcome::Unknown { .. });
        match &*call.op {
            "write" => {
                let changes = changes(call)?;
                self.take_source(index, &changes, is_unknown);
                if let Some(reply) = reply {
                    let revision = number("the `revision` of a write", reply.more.get("revision"))?;
                    self.writes.push(Write { operation: index, revision, changes });
                }
            }
            "acquire" => {
                let key = key(call)?;
                let value = text("the `value`", call.value.as_ref())?;
                let lease = text("the `lease`", call.more.get("lease"))?;
                if self.acquires.insert(value, Acquire { operation: index, key, lease }).is_some() {
                    return Err(format!("each `acquire` writes another value, but {value:?} occurs again"));
                }
                self.take_source(index, &call.value.iter().map(|value| (key, value)).collect(), is_unknown);
                self.take_write(index, key, call.value.as_ref(), reply)?;
            }
            "release" => {
                let key = key(call)?;
                let value = text("`expect`", call.expect.as_ref())?;
                if is_unknown {
                    self.maybe_released.insert(value);
                }
                self.take_write(index, key, None, reply)?;
            }
            "grant" | "renew" => {
                let name = key(call)?;
                let is_granted = &*call.op == "grant" && reply.map(accepted).transpose()?.flatten().is_some();
                if is_granted && self.leases.get(name).is_some_and(|lease| lease.relied.is_some()) {
                    return Err(format!("each `grant` names another lease, but {name:?} occurs again"));
                }
                self.take_renewal(index, name, reply, is_unknown)?;
            }
            "watch" => {
                let from = number("the `value` of a watch, the next revision,", call.value.as_ref())?;
                if let Some(reply) = reply {
                    let is_compacted = reply.value == Some(Value::Bool(false));
                    let responses = if is_compacted { None } else { Some(responses(reply)?) };
                    self.watches.push(Watch { operation: index, from, responses });
                }
            }
            "leader" => {
                let term = reply.map(|reply| number("the term of a leader", reply.value.as_ref()));
                let (Some(term), Some(time)) = (term.transpose()?, self.returned(index)) else {
                    return Ok(());
                };
                if term > self.latest_term {
                    self.latest_term = term;
                    self.terms.push(time);
                }
            }
            other => {
                return Err(format!(
                    "`{other}` is not an operation of a watch; use write, watch, grant, renew, acquire, release \
                     and leader"
                ));
            }
        }
        Ok(())
    }

    fn take_source(&mut self, operation: usize, changes: &HashMap<&'a str, &'a Value>, is_unknown: bool) {
        for (key, value) in changes {
            if !value.is_null() {
                let source = Source { operation, unknown: is_unknown.then(|| changes.clone()) };
                self.sources.entry((key, value)).or_default().push(source);
            } else if is_unknown {
                self.maybe_deleted.insert(key);
            }
        }
    }

    /// Adds the change of a lock, unless it was refused.
    fn take_write(
        &mut self,
        index: usize,
        key: &'a str,
        value: Option<&'a Value>,
        reply: Option<&'a Reply>,
    ) -> Result<(), String> {
        if let Some(revision) = reply.map(accepted).transpose()?.flatten() {
            let changes = HashMap::from([(key, value.unwrap_or(&Value::Null))]);
            self.writes.push(Write { operation: index, revision, changes });
        }
        Ok(())
    }

    fn take_renewal(
        &mut self,
        index: usize,
        name: &'a str,
        reply: Option<&'a Reply>,
        is_unknown: bool,
    ) -> Result<(), String> {
        let Some(invoked) = self.invoked(index) else { return Ok(()) };
        let returned = self.returned(index).unwrap_or(invoked);
        let lease = self.leases.entry(name).or_default();
        match reply.map(accepted).transpose()? {
            Some(Some(seconds)) => {
                let ttl = seconds.saturating_mul(SECOND);
                let least = ttl / 1_000_000 * (1_000_000 - self.drift_ppm);
                let until = (invoked.saturating_add(least), index);
                lease.relied = lease.relied.max(Some(until));
                lease.ttl = lease.ttl.max(ttl);
                lease.renewed = lease.renewed.max(returned);
            }
            Some(None) => self.refused.push((name, index)),
            None if is_unknown => lease.renewed = lease.renewed.max(invoked.saturating_add(self.grace)),
            None => {}
        }
        Ok(())
    }

    /// Returns the longest time that a member may count for a lease of this time to live, in nanoseconds.
    pub(super) fn longest(&self, ttl: u64) -> u64 {
        ttl.saturating_add(ttl / 1_000_000 * self.drift_ppm).saturating_add(ttl / 1_000)
    }
}

/// Returns the number of an answer, or `None` for the answer false.
fn accepted(reply: &Reply) -> Result<Option<u64>, String> {
    match &reply.value {
        Some(Value::Bool(false)) => Ok(None),
        other => number("the answer", other.as_ref()).map(Some),
    }
}

fn key(call: &Call) -> Result<&str, String> {
    call.key.as_deref().ok_or_else(|| format!("`{}` needs a `key`", call.op))
}

fn number(what: &str, value: Option<&Value>) -> Result<u64, String> {
    value.and_then(Value::as_u64).ok_or_else(|| format!("{what} is a number, found {}", found(value)))
}

fn text<'a>(what: &str, value: Option<&'a Value>) -> Result<&'a str, String> {
    value.and_then(Value::as_str).ok_or_else(|| format!("{what} is a string, found {}", found(value)))
}

fn found(value: Option<&Value>) -> String {
    value.map_or("nothing".to_owned(), Value::to_string)
}

/// Decodes the `ops` of a write: `[["x", 1], ["y", null]]`.
fn changes(call: &Call) -> Result<HashMap<&str, &Value>, String> {
    let pair = |change: &Value| match change.as_array().map(Vec::as_slice) {
        Some([key, _]) => key.is_string(),
        _ => false,
    };
    let ops = call.more.get("ops").and_then(Value::as_array).filter(|ops| ops.iter().all(pair));
    let ops = ops.ok_or("a write needs `ops`, an array of [key, value]")?;
    Ok(ops.iter().map(|change| (change[0].as_str().unwrap_or_default(), &change[1])).collect())
}

/// Decodes the answer of a watch: `[[[2, "x", 1], [2, "y", null]], [[3, "x", 2]]]`.
fn responses(reply: &Reply) -> Result<Vec<Vec<Event<'_>>>, String> {
    let responses = reply.value.as_ref().and_then(Value::as_array).and_then(|responses| {
        responses.iter().map(|response| response.as_array()?.iter().map(event).collect()).collect()
    });
    let expected = "a watch answers with an array of responses, each an array of [revision, key, value]";
    responses.ok_or_else(|| expected.to_owned())
}

fn event(event: &Value) -> Option<Event<'_>> {
    match event.as_array()?.as_slice() {
        [revision, key, value] => Some(Event { revision: revision.as_u64()?, key: key.as_str()?, value }),
        _ => None,
    }
}

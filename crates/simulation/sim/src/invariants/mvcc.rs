//! Checks the responses of the multi-version store against a [model].
//!
//! The checker keeps the keys of every revision, as read from the first member that reaches it. It does not
//! trust this history: every change in it must be the model's result of a request.
//!
//! | property | check |
//! |---|---|
//! | reads | a response equals the model's at the revision that was read |
//! | writes | the response and the new keys equal the model's, from the keys of the revision before |
//! | real time | a request sees every revision and compaction that was acknowledged before it began |
//! | refusals | a revision is really compacted or in the future; a lease was really revoked |
//! | exactly once | each revision belongs to one request, and none to a request that failed |
//!
//! Together they show strict serializability: the revisions are the serial order.

mod model;

pub(crate) use model::Keys;
use std::collections::{BTreeMap, BTreeSet};
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Command, Refusal, Response};

/// Request of a client.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// A linearizable read.
    Read(RangeRequest),
    /// A read of one member's state, which may be stale.
    LocalRead(RangeRequest),
    Write(Command),
}

/// The store's answer to a [`Call`].
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Read(RangeResponse),
    Written(Response),
    Refused(Refusal),
}

/// A revision of the store, and that of its last compaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revisions {
    pub(crate) current: i64,
    pub(crate) compacted: i64,
}

/// Progress of a lease's revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lease {
    Granted,
    Revoking,
    Revoked,
}

#[derive(Debug)]
struct Operation {
    call: Call,
    /// Revisions that were acknowledged before it began.
    floor: Revisions,
    /// Highest revision of any member when it began.
    began_at: i64,
    /// True if it puts a key with a lease whose revocation was acknowledged before it began.
    has_revoked_lease: bool,
    /// True if it may have created a revision that no response names.
    is_in_doubt: bool,
}

/// History of some keys, and of all requests for them.
#[derive(Debug)]
pub(crate) struct MvccChecker {
    /// The keys after each revision that changed them.
    history: BTreeMap<i64, Keys>,
    /// Highest revisions of any member.
    pub(crate) observed: Revisions,
    /// Highest revisions in any response.
    pub(crate) acknowledged: Revisions,
    /// Revisions that a response names as its own.
    claimed: BTreeSet<i64>,
    /// Leases whose grants were acknowledged. They never expire.
    pub(crate) leases: BTreeMap<i64, Lease>,
    operations: Vec<Operation>,
}

impl MvccChecker {
    pub(crate) fn new() -> MvccChecker {
        let empty = Revisions { current: 1, compacted: -1 };
        MvccChecker {
            history: BTreeMap::from([(i64::MIN, Keys::new())]),
            observed: empty,
            acknowledged: empty,
            claimed: BTreeSet::new(),
            leases: BTreeMap::new(),
            operations: Vec::new(),
        }
    }

    /// Returns the keys at a revision.
    pub(crate) fn keys_at(&self, revision: i64) -> &Keys {
        self.history.range(..=revision).next_back().expect("the history begins before all revisions").1
    }

    /// True if these were the keys at this revision or a later one, apart from raised versions.
    pub(crate) fn had_since(&self, revision: i64, keys: &Keys) -> bool {
        let is_equal = |had: &Keys| {
            had.len() == keys.len()
                && had.values().zip(keys.values()).all(|(had, kv)| {
                    kv.version >= had.version && KeyValue { version: had.version, ..kv.clone() } == *had
                })
        };
        is_equal(self.keys_at(revision)) || self.history.range(revision..).any(|(_, later)| is_equal(later))
    }

    /// Adds the next revision to the history.
    pub(crate) fn observe(&mut self, keys: Keys) {
        self.observed.current += 1;
        if *self.keys_at(self.observed.current) != keys {
            self.history.insert(self.observed.current, keys);
        }
    }

    /// Returns the number that the next request gets.
    pub(crate) fn next_number(&self) -> usize {
        self.operations.len()
    }

    /// Records that a request is sent.
    pub(crate) fn begin(&mut self, call: Call) {
        let has_revoked_lease = match &call {
            Call::Write(Command::Put(put)) => self.leases.get(&put.lease) == Some(&Lease::Revoked),
            _ => false,
        };
        if let Call::Write(Command::LeaseRevoke(revoke)) = &call {
            self.leases.insert(revoke.id, Lease::Revoking);
        }
        let floor = self.acknowledged;
        let began_at = self.observed.current;
        self.operations.push(Operation { call, floor, began_at, has_revoked_lease, is_in_doubt: true });
    }

    pub(crate) fn call(&self, number: usize) -> &Call {
        &self.operations[number].call
    }

    /// Records that a request certainly had no effect.
    pub(crate) fn on_failed(&mut self, number: usize) {
        self.operations[number].is_in_doubt = false;
    }

    /// Checks the answer to a request. Returns the violation.
    pub(crate) fn on_answer(&mut self, number: usize, answer: Answer) -> Option<String> {
        let call = self.operations[number].call.clone();
        // The response to a revocation does not say if it deleted keys.
        self.operations[number].is_in_doubt = matches!(call, Call::Write(Command::LeaseRevoke(_)));
        let Operation { floor, has_revoked_lease, .. } = self.operations[number];
        let no_floor = Revisions { current: 1, compacted: -1 };
        let checked = match (&call, answer.clone()) {
            (_, Answer::Refused(refusal)) => self.check_refusal(&call, floor, &refusal),
            (Call::Read(request), Answer::Read(response)) => self.check_read(request, floor, response),
            (Call::LocalRead(request), Answer::Read(response)) => {
                self.check_read(request, no_floor, response)
            }
            (Call::Write(_), _) if has_revoked_lease => Err("a put used a revoked lease".to_owned()),
            (Call::Write(command), Answer::Written(response)) => self.check_write(command, floor, response),
            _ => Err("an answer is of the wrong kind".to_owned()),
        };
        checked.err().map(|why| format!("{why}\nrequest: {call:?}\nanswer: {answer:?}"))
    }

    /// Looks for a change that no request explains, at the end of a run.
    pub(crate) fn unexplained(&mut self) -> Option<String> {
        let revisions = self.history.iter().zip(self.history.iter().skip(1));
        for ((_, before), (revision, after)) in revisions.filter(|(_, (at, _))| !self.claimed.contains(at)) {
            let explains = |operation: &&mut Operation| match &operation.call {
                Call::Write(command) if operation.is_in_doubt && operation.began_at < *revision => {
                    let mut keys = before.clone();
                    model::execute(&mut keys, command, *revision);
                    keys == *after
                }
                _ => false,
            };
            let Some(operation) = self.operations.iter_mut().find(explains) else {
                return Some(format!(
                    "no request explains revision {revision}\nkeys: {before:?}\nthen: {after:?}"
                ));
            };
            // Values are unique, so a put is identified. Another request may have made the same deletion.
            operation.is_in_doubt = after.values().all(|pair| pair.mod_revision < *revision);
        }
        None
    }

    fn check_read(
        &mut self,
        request: &RangeRequest,
        floor: Revisions,
        mut response: RangeResponse,
    ) -> Result<(), String> {
        let current = response.header.take().unwrap_or_default().revision;
        self.acknowledge(current, floor.current)?;
        let at = if request.revision > 0 { request.revision } else { current };
        if !(floor.compacted..=current).contains(&at) {
            return Err(format!("revision {at} was read, although it is compacted or in the future"));
        }
        match model::range(self.keys_at(at), request) {
            expected if expected == response => Ok(()),
            expected => Err(format!("a read of revision {at} differs from the model\nmodel: {expected:?}")),
        }
    }

    fn check_write(
        &mut self,
        command: &Command,
        floor: Revisions,
        mut response: Response,
    ) -> Result<(), String> {
        let revision = response.header_mut().revision;
        self.acknowledge(revision, floor.current)?;
        match command {
            Command::Compact(compact) if compact.revision <= floor.compacted => {
                return Err(format!("revision {} was compacted twice", compact.revision));
            }
            Command::Compact(compact) => {
                self.acknowledged.compacted = self.acknowledged.compacted.max(compact.revision);
            }
            Command::LeaseGrant(grant) => drop(self.leases.insert(grant.id, Lease::Granted)),
            Command::LeaseRevoke(revoke) => drop(self.leases.insert(revoke.id, Lease::Revoked)),
            _ => {}
        }
        let found = (model::without_headers(response), self.keys_at(revision).clone());
        let executed_after = |before: i64| {
            let mut keys = self.keys_at(before).clone();
            (model::execute(&mut keys, command, before + 1), keys)
        };
        // A command that changes nothing names the current revision.
        if executed_after(revision) == found {
            return Ok(());
        }
        let expected = executed_after(revision - 1);
        if expected != found || expected.1 == *self.keys_at(revision - 1) {
            return Err(format!("revision {revision} differs from the model\nmodel: {expected:?}"));
        }
        match revision > floor.current && self.claimed.insert(revision) {
            true => Ok(()),
            false => Err(format!("a write got revision {revision}, which was already used")),
        }
    }

    fn check_refusal(&self, call: &Call, floor: Revisions, refusal: &Refusal) -> Result<(), String> {
        let is_right = match call {
            Call::Read(read) | Call::LocalRead(read) if *refusal == Refusal::COMPACTED => {
                (1..self.observed.compacted).contains(&read.revision)
            }
            Call::Read(read) if *refusal == Refusal::FUTURE_REVISION => read.revision > floor.current,
            Call::LocalRead(read) if *refusal == Refusal::FUTURE_REVISION => read.revision > 1,
            Call::Write(Command::Compact(compact)) if *refusal == Refusal::COMPACTED => {
                compact.revision <= self.observed.compacted
            }
            Call::Write(Command::Put(put)) if *refusal == Refusal::LEASE_NOT_FOUND => {
                self.leases.get(&put.lease).is_some_and(|lease| *lease != Lease::Granted)
            }
            _ => false,
        };
        if is_right { Ok(()) } else { Err(format!("a request was refused without a reason: {refusal}")) }
    }

    /// Checks the revision in a response against the one that was acknowledged before the request.
    fn acknowledge(&mut self, revision: i64, floor: i64) -> Result<(), String> {
        if revision > self.observed.current {
            return Err(format!("a response has revision {revision}, which no member has"));
        }
        if revision < floor {
            return Err(format!("a response has revision {revision}, but {floor} was acknowledged before"));
        }
        self.acknowledged.current = self.acknowledged.current.max(revision);
        Ok(())
    }
}

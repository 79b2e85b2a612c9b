//! Simulated clients: their operations, the responses, and the recorded history.

use crate::script::dice::{Purpose, dice};
use crate::script::{HandOperation, Script, Workload};
use bytes::Bytes;
use std::sync::Arc;
use synod_check::history::{Call, Handle, Header, History, Nanos, Outcome as Answered, Recorder, Reply};
use synod_etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op,
};
use synod_etcd::{Command, LARGE_VALUE_BYTES_MIN, Refusal, Response, service};
use synod_replica::ClientError;

/// State machine of a simulated member: the one of the server.
pub(crate) type Machine = synod_service::Machine;

/// Request of an operation.
pub(crate) enum Ask {
    Read(RangeRequest),
    Write(Command),
}

/// Origin of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Who {
    /// A client of the workload.
    Client(u16),
    /// An action of the script.
    Hand,
    /// The liveness probe.
    Probe,
}

/// Kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Put,
    Get,
    Cas,
    Delete,
}

impl What {
    pub(crate) fn name(self) -> &'static str {
        match self {
            What::Put => "put",
            What::Get => "get",
            What::Cas => "cas",
            What::Delete => "delete",
        }
    }
}

/// An operation and its state.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) who: Who,
    pub(crate) what: What,
    pub(crate) key: Arc<str>,
    /// Value to write.
    pub(crate) value: Option<Arc<str>>,
    /// Value that a compare-and-set expects.
    expect: Option<Arc<str>>,
    /// Index of the member that receives the request.
    pub(crate) member: u8,
    /// Virtual time of the start, in nanoseconds.
    began: u64,
    /// `None` once the operation has ended.
    handle: Option<Handle>,
}

/// Result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Ok(Option<String>),
    Fail(&'static str),
    Unknown(&'static str),
}

#[derive(Debug)]
pub(crate) struct Clients {
    seed: u64,
    workload: Option<Workload>,
    /// True if some values are large. Only a history that is compacted has room for them.
    has_large_values: bool,
    keys: Vec<Arc<str>>,
    names: Vec<String>,
    /// Number of operations that each client has started.
    begun: Vec<u64>,
    /// Value of each key at its last read or write; used by compare-and-set.
    seen: Vec<Option<Arc<str>>>,
    pub(crate) operations: Vec<Operation>,
    /// All operations before this one have ended.
    first_open: u32,
    recorder: Recorder,
}

impl Clients {
    pub(crate) fn new(script: &Script) -> Clients {
        let workload = script.clients;
        let (count, keys) = workload.map_or((0, 0), |workload| (workload.clients, workload.keys));
        let mut header = Header::new("kv");
        header.source = Some("synod sim".into());
        Clients {
            seed: script.seed,
            workload,
            has_large_values: script.mvcc > 0,
            keys: (0..keys).map(key_name).collect(),
            names: (1..=count).map(|i| format!("c{i}")).collect(),
            begun: vec![0; count.into()],
            seen: vec![None; keys as usize],
            operations: Vec::new(),
            first_open: 0,
            recorder: Recorder::new(header),
        }
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    pub(crate) fn name(&self, who: Who) -> &str {
        match who {
            Who::Client(client) => &self.names[usize::from(client)],
            Who::Hand => "you",
            Who::Probe => "probe",
        }
    }

    /// Chooses a client's next operation: its kind, the key's index, and the preferred member.
    pub(crate) fn next(&mut self, client: u16, nodes: u8) -> Option<(What, usize, u8)> {
        let mix = self.workload?.mix;
        let begun = &mut self.begun[usize::from(client)];
        *begun += 1;
        let mut rng = dice(self.seed, Purpose::Client, client.into(), 0, *begun);
        let mut at = rng.below(mix.total());
        let kinds =
            [(What::Put, mix.put), (What::Get, mix.get), (What::Cas, mix.cas), (What::Delete, mix.delete)];
        let what = kinds.into_iter().find_map(|(what, frequency)| {
            let found = at < u64::from(frequency);
            at = at.saturating_sub(frequency.into());
            found.then_some(what)
        });
        let key = rng.below(self.keys.len() as u64) as usize;
        Some((what.expect("the draw is below the total"), key, rng.below(nodes.into()) as u8))
    }

    /// Returns the start time of the client's next operation. The previous one began at `began`, and the
    /// client is free at `now`.
    pub(crate) fn next_at(&self, client: u16, began: u64, now: u64) -> u64 {
        let every = self.workload.map_or(0, |workload| workload.every.0);
        let mut rng = dice(self.seed, Purpose::Client, client.into(), 1, self.begun[usize::from(client)]);
        // At least one microsecond passes, so that a client cannot loop without advancing virtual time.
        began.saturating_add(rng.between(every / 2, every + every / 2)).max(now + 1000)
    }

    /// Starts an operation of the workload.
    pub(crate) fn begin(&mut self, now: u64, client: u16, what: What, key: usize, member: u8) -> u32 {
        let number = self.operations.len();
        let width = if self.has_large_values && number.is_multiple_of(8) { LARGE_VALUE_BYTES_MIN } else { 0 };
        let value = matches!(what, What::Put | What::Cas).then(|| Arc::from(format!("{number:.<width$}")));
        let expect = if what == What::Cas { self.seen[key].clone() } else { None };
        let key = self.keys[key].clone();
        self.push(
            now,
            Operation {
                who: Who::Client(client),
                what,
                key,
                value,
                expect,
                member,
                began: now,
                handle: None,
            },
        )
    }

    /// Starts an operation from the script.
    pub(crate) fn begin_manual(&mut self, now: u64, operation: &HandOperation, member: u8) -> u32 {
        let (what, key, value) = match operation {
            HandOperation::Put(key, value) => (What::Put, key, Some(Arc::from(value.as_str()))),
            HandOperation::Get(key) => (What::Get, key, None),
            HandOperation::Delete(key) => (What::Delete, key, None),
        };
        let key = Arc::from(key.as_str());
        self.push(
            now,
            Operation { who: Who::Hand, what, key, value, expect: None, member, began: now, handle: None },
        )
    }

    /// Starts a write of the liveness probe.
    pub(crate) fn begin_probe(&mut self, now: u64, member: u8) -> u32 {
        let value = Some(Arc::from(self.operations.len().to_string()));
        let key = Arc::from("probe");
        self.push(
            now,
            Operation {
                who: Who::Probe,
                what: What::Put,
                key,
                value,
                expect: None,
                member,
                began: now,
                handle: None,
            },
        )
    }

    fn push(&mut self, now: u64, mut operation: Operation) -> u32 {
        let value = || operation.value.as_deref().unwrap_or_default();
        let call = match operation.what {
            What::Put => Call::put(&operation.key, value()),
            What::Get => Call::get(&operation.key),
            What::Cas => Call::cas(&operation.key, operation.expect.as_deref(), value()),
            What::Delete => Call::delete(&operation.key),
        };
        let name = match operation.who {
            Who::Client(client) => &self.names[usize::from(client)],
            Who::Hand => "you",
            Who::Probe => "probe",
        };
        operation.handle =
            Some(self.recorder.invoke_on(Nanos(now), name, MEMBERS[usize::from(operation.member)], call));
        self.operations.push(operation);
        (self.operations.len() - 1) as u32
    }

    /// Returns the request of an operation.
    pub(crate) fn request(&self, number: u32) -> Ask {
        let operation = &self.operations[number as usize];
        let key = Bytes::copy_from_slice(operation.key.as_bytes());
        let put = |key| {
            let value = operation.value.as_deref().unwrap_or_default();
            PutRequest { key, value: Bytes::copy_from_slice(value.as_bytes()), ..PutRequest::default() }
        };
        let command = match operation.what {
            What::Get => {
                return Ask::Read(RangeRequest { key, ..RangeRequest::default() });
            }
            What::Put => Command::Put(put(key)),
            What::Delete => Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            What::Cas => Command::Txn(cas(put(key), operation.expect.as_deref())),
        };
        Ask::Write(command)
    }

    /// Returns the start time of an operation.
    pub(crate) fn began(&self, number: u32) -> u64 {
        self.operations[number as usize].began
    }

    /// True if the client is still waiting for a response.
    pub(crate) fn is_open(&self, number: u32) -> bool {
        self.operations[number as usize].handle.is_some()
    }

    /// Returns the numbers of the open operations at a member.
    pub(crate) fn open_at(&mut self, member: u8) -> Vec<u32> {
        let count = self.operations.len() as u32;
        self.first_open = (self.first_open..count).find(|number| self.is_open(*number)).unwrap_or(count);
        let is_open_there =
            |number: &u32| self.is_open(*number) && self.operations[*number as usize].member == member;
        (self.first_open..count).filter(is_open_there).collect()
    }

    /// Converts a member's reply to the result of an operation.
    pub(crate) fn judge(&self, number: u32, result: Result<service::Response, Refusal>) -> Ending {
        Ending::Ok(match result {
            Err(refusal) => return failed(self.operations[number as usize].what, &refusal),
            Ok(service::Response::Range(range)) => {
                range.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
            }
            Ok(service::Response::Command(Response::Txn(txn))) => Some(txn.succeeded.to_string()),
            Ok(service::Response::Command(Response::DeleteRange(deletion))) => {
                Some((deletion.deleted > 0).to_string())
            }
            Ok(_) => None,
        })
    }

    /// Ends an operation and records the result. The operation must be open.
    pub(crate) fn end(&mut self, now: u64, number: u32, ending: &Ending) {
        let operation = &mut self.operations[number as usize];
        let handle = operation.handle.take().expect("an operation ends once");
        let is = |text: &Option<String>| text.as_deref() == Some("true");
        let (reply, seen) = match (operation.what, ending) {
            (_, Ending::Fail(why)) => (Answered::fail(why), None),
            (_, Ending::Unknown(why)) => (Answered::unknown(why), None),
            (What::Put, Ending::Ok(_)) => (Answered::Ok(Reply::none()), Some(operation.value.clone())),
            (What::Get, Ending::Ok(value)) => {
                (Answered::Ok(Reply::value(value.clone())), Some(value.as_deref().map(Arc::from)))
            }
            (What::Cas, Ending::Ok(value)) => {
                let seen = is(value).then(|| operation.value.clone());
                (Answered::Ok(Reply::value(is(value))), seen)
            }
            (What::Delete, Ending::Ok(value)) => (Answered::Ok(Reply::value(is(value))), Some(None)),
        };
        if let (Some(seen), Some(at)) = (seen, self.keys.iter().position(|key| *key == operation.key)) {
            self.seen[at] = seen;
        }
        self.recorder.complete(Nanos(now), handle, reply);
    }

    pub(crate) fn note(&mut self, now: u64, text: &str) {
        self.recorder.note(Nanos(now), text);
    }

    pub(crate) fn finish(self) -> History {
        self.recorder.finish()
    }
}

/// Names of the members by index.
pub(crate) const MEMBERS: [&str; crate::script::NODES_MAX as usize] =
    ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10", "n11", "n12", "n13", "n14", "n15"];

fn key_name(i: u32) -> Arc<str> {
    match ["x", "y", "z", "w"].get(i as usize) {
        Some(name) => Arc::from(*name),
        None => Arc::from(format!("k{i}")),
    }
}

fn failed(what: What, refusal: &Refusal) -> Ending {
    if *refusal == Refusal::TIMEOUT && what != What::Get {
        return Ending::Unknown("timeout");
    }
    let reasons = [
        (ClientError::NoLeader, "no leader"),
        (ClientError::Busy, "busy"),
        (ClientError::DiskFull, "disk full"),
        (ClientError::Damaged, "damaged"),
        (ClientError::TooLarge, "too large"),
        (ClientError::Unsupported, "not offered"),
        (ClientError::Timeout, "timeout"),
    ];
    let known = reasons.into_iter().find(|(error, _)| Refusal::from(*error) == *refusal);
    Ending::Fail(known.map_or("refused by the store", |(_, reason)| reason))
}

/// Builds a compare-and-set: writes if the key has the expected value. `None` expects that the key does not
/// exist.
fn cas(put: PutRequest, expect: Option<&str>) -> TxnRequest {
    let (target, union) = match expect {
        Some(value) => {
            let value = Bytes::copy_from_slice(value.as_bytes());
            (compare::CompareTarget::Value, compare::TargetUnion::Value(value))
        }
        None => (compare::CompareTarget::Version, compare::TargetUnion::Version(0)),
    };
    let compare = Compare {
        result: compare::CompareResult::Equal.into(),
        target: target.into(),
        key: put.key.clone(),
        target_union: Some(union),
        ..Compare::default()
    };
    let put = RequestOp { request: Some(request_op::Request::RequestPut(put)) };
    TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() }
}

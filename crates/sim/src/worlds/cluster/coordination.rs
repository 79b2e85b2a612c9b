//! History of the clients that hold locks with leases, and of those that watch. The checker judges it as it
//! judges the history of real processes.

use super::clients::{Ask, MEMBERS, Machine};
use super::leases;
use crate::script::units::SECOND;
use crate::script::{Action, Script};
use bytes::Bytes;
use serde_json::{Value, json};
use synod_check::answer::Answer;
use synod_check::history::{Call, Header, History, Nanos, Outcome as Answered, Recorder, Reply};
use synod_check::judge::{Consistency, Object, judge};
use synod_check::linearizable::Limits;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request as Operation;
use synod_etcd::proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::{Command, Response};
use synod_replica::{ClientError, Outcome, Request};

/// Creates the recorder. The header tells the checker how wrong the clocks of this script may be.
pub(super) fn recorder(script: &Script) -> Recorder {
    let mut header = Header::new("watch");
    let ttl = leases::TTL.unsigned_abs() * SECOND;
    let drift = 1_000_000 - leases::lasts(script) / (ttl / 1_000_000);
    // A lease may take any time to end if the leader's clock is too slow.
    let has_wrong_clocks = script.actions.iter().any(|timed| matches!(timed.action, Action::Clock(..)));
    let grace = if has_wrong_clocks { script.until.0 } else { leases::SETTLE_ELECTIONS * script.election.0 };
    header.more.insert("drift-ppm".into(), drift.into());
    header.more.insert("grace".into(), (grace / SECOND + 1).into());
    Recorder::new(header)
}

/// Returns the reason if the history violates a guarantee.
pub(super) fn violation(history: &History) -> Option<String> {
    let (object, model) = (Some(Object::Watch), Some(Consistency::Coordination));
    let judgement = judge(history, object, model, &Limits::default(), &mut || false);
    let judgement = judgement.expect("the simulator's clients only use what the checker knows");
    judgement.findings.into_iter().find_map(|finding| match finding.answer {
        Answer::No(_) => Some(finding.explanation),
        Answer::Yes(_) | Answer::Unknown(_) => None,
    })
}

/// Returns the request that creates a lock's key if it does not exist. `value` is unique.
pub(super) fn acquire(lock: &str, value: &str, lease: i64) -> (Call, Ask) {
    let mut call = Call { key: Some(lock.into()), value: Some(value.into()), ..Call::new("acquire") };
    call.more.insert("lease".into(), lease.to_string().into());
    let put = PutRequest { key: bytes(lock), value: bytes(value), lease, ..PutRequest::default() };
    (call, txn(lock, CompareTarget::Create, TargetUnion::CreateRevision(0), Operation::RequestPut(put)))
}

/// Returns the request that deletes a lock's key if it still has this value.
pub(super) fn release(lock: &str, value: &str) -> (Call, Ask) {
    let call = Call { key: Some(lock.into()), expect: Some(value.into()), ..Call::new("release") };
    let delete = DeleteRangeRequest { key: bytes(lock), ..DeleteRangeRequest::default() };
    let expected = TargetUnion::Value(bytes(value));
    (call, txn(lock, CompareTarget::Value, expected, Operation::RequestDeleteRange(delete)))
}

fn txn(lock: &str, target: CompareTarget, union: TargetUnion, operation: Operation) -> Ask {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: bytes(lock),
        target_union: Some(union),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(operation) }];
    let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    Request::Command(Command::Txn(txn).encode())
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Converts the reply to a request about a lease or a lock.
pub(super) fn answered(outcome: &Outcome<Machine>) -> Answered {
    match outcome {
        Outcome::Applied {
            response: synod_service::Response::Store(Ok(Response::LeaseGrant(granted))),
            ..
        } => Answered::Ok(Reply::value(granted.ttl)),
        Outcome::Applied { response: synod_service::Response::Store(Ok(Response::Txn(txn))), .. }
            if txn.succeeded =>
        {
            Answered::Ok(Reply::value(txn.header.as_ref().map_or(0, |header| header.revision)))
        }
        Outcome::Applied { response: synod_service::Response::Store(Ok(Response::Txn(_))), .. }
        | Outcome::Lease(None) => Answered::Ok(Reply::value(false)),
        Outcome::Lease(Some(time)) => Answered::Ok(Reply::value(time.granted.as_secs())),
        Outcome::Failed(ClientError::Timeout) => Answered::unknown("timeout"),
        _ => Answered::fail("refused"),
    }
}

/// Records a response that a watching client has received from a member. `None`: the next revision was
/// compacted.
pub(super) fn record_watch(
    recorder: &mut Recorder,
    now: u64,
    (client, member): (u64, u8),
    next: i64,
    events: Option<&[Event]>,
) {
    let call = Call { value: Some(next.into()), ..Call::new("watch") };
    let name = format!("watcher{client}");
    let handle = recorder.invoke_on(Nanos(now), &name, MEMBERS[usize::from(member)], call);
    let reply = match events {
        Some(events) => Reply::value(vec![events.iter().map(shown).collect::<Value>()]),
        None => Reply::value(false),
    };
    recorder.complete(Nanos(now), handle, Answered::Ok(reply));
}

fn shown(event: &Event) -> Value {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let Some(kv) = &event.kv else { return Value::Null };
    let value = match event.r#type() {
        EventType::Put => Value::from(text(&kv.value)),
        EventType::Delete => Value::Null,
    };
    json!([kv.mod_revision, text(&kv.key), value])
}

/// Records that a new leader was elected, as the `number`-th one.
pub(super) fn record_leader(recorder: &mut Recorder, now: u64, number: u64) {
    let handle = recorder.invoke(Nanos(now), "operator", Call::new("leader"));
    recorder.complete(Nanos(now), handle, Answered::Ok(Reply::value(number)));
}

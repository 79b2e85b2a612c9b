//! History of the clients with leases, of their campaigns in elections, and of those that watch. The checker
//! judges it as it judges the history of real processes.

use super::leases;
use crate::cluster::clients::MEMBERS;
use crate::engine::lease_time::LeaseTime;
use crate::script::units::SECOND;
use crate::script::{Action, Script};
use serde_json::{Value, json};
use synod_check::answer::Answer;
use synod_check::history::{
    Call, Handle, Header, History, Nanos, Operation, Outcome as Answered, Recorder, Reply,
};
use synod_check::judge::{Consistency, Object, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_etcd::Refusal;
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::service::Response;

/// Time after which a lease must have ended if clocks may be slow, in seconds. No run lasts that long.
const GRACE_UNLIMITED: u64 = 86_400;

/// Creates the recorder. The header tells the checker how late a lease may end.
pub(super) fn recorder(script: &Script) -> Recorder {
    let mut header = Header::new("watch");
    let has_wrong_clocks = script.actions.iter().any(|timed| matches!(timed.action, Action::Clock(..)));
    let grace = leases::SETTLE_ELECTIONS * script.election.0 / SECOND + 1;
    header.more.insert("grace".into(), if has_wrong_clocks { GRACE_UNLIMITED } else { grace }.into());
    Recorder::new(header)
}

/// Returns the recorded history, with lease time instead of virtual time.
pub(super) fn finish(recorder: Recorder, lease_time: &LeaseTime) -> History {
    let mut history = recorder.finish();
    for Operation { invoked, returned, .. } in &mut history.operations {
        for moment in std::iter::once(invoked).chain(returned) {
            moment.time = moment.time.map(|time| Nanos(lease_time.at(time.0)));
        }
    }
    history
}

/// Returns the reason if the history violates a guarantee, or is undecided.
pub(super) fn violation(history: &History) -> Option<String> {
    // The checker calls a history undecided if it shows no watch, but a script need not have watchers.
    let has_watches = history.operations.iter().any(|operation| &*operation.call.op == "watch");
    let object = Some(Object::Watch);
    let model = Some(Consistency::Coordination);
    let judgement = judge_excerpt(history, object, model, &Limits::default(), &mut || false);
    let judgement = judgement.expect("the simulator's clients only use what the checker knows");
    judgement.findings.into_iter().find_map(|finding| match finding.answer {
        Answer::No(_) => Some(finding.explanation),
        Answer::Unknown(why) => has_watches.then(|| format!("the history is undecided: {why}")),
        Answer::Yes(_) => None,
    })
}

/// Records the beginning of the first campaign with a lease. It writes a key of its own, with a unique value.
pub(super) fn record_acquire(
    recorder: &mut Recorder,
    now: u64,
    (client, member): (u16, u8),
    key: &str,
    lease: i64,
) -> Handle {
    let mut call = Call { key: Some(key.into()), value: Some(holder(lease).into()), ..Call::new("acquire") };
    call.more.insert("lease".into(), lease.to_string().into());
    recorder.invoke_on(Nanos(now), &format!("candidate{client}"), MEMBERS[usize::from(member)], call)
}

/// Records the end of that campaign, with its fencing token. Without one, it may still have written its key.
pub(super) fn record_acquired(recorder: &mut Recorder, now: u64, handle: Handle, token: Option<i64>) {
    let outcome = token.map_or(Answered::unknown("not elected"), |token| Answered::Ok(Reply::value(token)));
    recorder.complete(Nanos(now), handle, outcome);
}

/// Records that the key of that campaign may be deleted. No response tells if it was.
pub(super) fn record_release(recorder: &mut Recorder, now: u64, client: u16, key: &str, lease: i64) {
    let call = Call { key: Some(key.into()), expect: Some(holder(lease).into()), ..Call::new("release") };
    let handle = recorder.invoke(Nanos(now), &format!("candidate{client}"), call);
    recorder.complete(Nanos(now), handle, Answered::unknown("resigned"));
}

/// Returns the value that the first campaign with a lease writes.
pub(super) fn holder(lease: i64) -> String {
    format!("holder{lease}")
}

/// Converts the result of a grant or a renewal.
pub(super) fn answered(result: &Result<Response, Refusal>) -> Answered {
    match result {
        Ok(Response::Command(synod_etcd::Response::LeaseGrant(granted))) => {
            Answered::Ok(Reply::value(granted.ttl))
        }
        Ok(Response::KeepAlive(renewed)) if renewed.ttl > 0 => Answered::Ok(Reply::value(renewed.ttl)),
        Ok(_) => Answered::Ok(Reply::value(false)),
        Err(refusal) if *refusal == Refusal::TIMEOUT => Answered::unknown("timeout"),
        Err(_) => Answered::fail("refused"),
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

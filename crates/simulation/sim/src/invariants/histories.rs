//! Checks the history of a cluster's clients at the end of a run.

use crate::engine::Run;
use crate::report::outcome::{Linearizable, Outcome, Verdict, Violation};
use std::hash::Hasher;
use synod_check::history::{Header, History, Operation, Outcome as Answered, Recorder};
use synod_check::linearizable::{self, Limits};
use synod_check::model::KeyValue;
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;

/// Limits of the linearizability check.
const JUDGE: Limits = Limits {
    configurations_max: 2_000_000,
    bytes_max: 256 << 20,
    minimise_configurations_max: 100_000,
    threads_max: 1,
};

/// Checks that the store has applied each put at most once, and none that was reported as not done.
/// Linearizability misses these faults if nobody reads the value. `changes` are the store's revisions. If it
/// has applied all committed entries, it must also have every acknowledged put.
pub(crate) fn miscounted_put(history: &History, changes: &[Event], is_complete: bool) -> Option<String> {
    /// A key and a value, with the least and the greatest number of times that it may be applied.
    type Allowed<'a> = ((&'a [u8], &'a [u8]), [usize; 2]);
    fn allowed(operation: &Operation) -> Option<Allowed<'_>> {
        let key = operation.call.key.as_deref()?;
        let value = operation.call.value.as_ref()?.as_str()?;
        let times = match &operation.outcome {
            Answered::Fail { .. } => [0, 0],
            // A compare-and-set has found another value.
            Answered::Ok(reply) if reply.value.as_ref().is_some_and(|value| *value == false) => [0, 0],
            Answered::Ok(_) => [1, 1],
            _ => [0, 1],
        };
        Some(((key.as_bytes(), value.as_bytes()), times))
    }
    let mut allowed: Vec<Allowed<'_>> = history.operations.iter().filter_map(allowed).collect();
    let puts = changes.iter().filter(|change| change.r#type() == EventType::Put);
    let mut applied: Vec<_> =
        puts.filter_map(|put| put.kv.as_ref()).map(|kv| (&*kv.key, &*kv.value)).collect();
    allowed.sort_unstable();
    applied.sort_unstable();
    let mut applied = applied.into_iter().peekable();
    // A script may put the same value several times.
    allowed.chunk_by(|one, other| one.0 == other.0).find_map(|puts| {
        let pair = puts[0].0;
        let [least, most] = [0, 1].map(|at| puts.iter().map(|(_, times)| times[at]).sum::<usize>());
        // Clients with leases have a history of their own, so their pairs are skipped.
        let times = std::iter::from_fn(|| applied.next_if(|other| *other <= pair));
        let times = times.filter(|other| *other == pair).count();
        let wrong =
            if times > most { most } else { Some(least).filter(|least| is_complete && times < *least)? };
        let key = String::from_utf8_lossy(pair.0);
        let value = String::from_utf8_lossy(pair.1);
        Some(format!(
            "the number of revisions that set {key} to {value} is {times}, but its clients expect {wrong}"
        ))
    })
}

/// Checks the clients' history, and combines all results. It does not depend on the protocol, so it is
/// compiled once and not for each.
pub(crate) fn outcome(
    mut run: Run<'_>,
    clients: Vec<String>,
    (history, coordination): (History, History),
    violations: Vec<Violation>,
    live: Option<bool>,
) -> Outcome {
    for word in [run.counts.steps, run.counts.commits, run.counts.messages, run.counts.events] {
        run.digest.word(word);
    }
    let mut is_closed = || run.shows && run.sink.is_closed();
    let report = linearizable::check(&KeyValue::of(&history), &history, &JUDGE, &mut is_closed);
    let report = report.expect("the simulator's clients only use what the model knows");
    let (linearizable, mut detail) = match &report.verdict {
        linearizable::Verdict::Yes(_) => (Linearizable::Yes, report.verdict.to_string()),
        linearizable::Verdict::No(no) => {
            (Linearizable::No, format!("{}\n{}", report.verdict, no.explanation))
        }
        linearizable::Verdict::Unknown(_) => (Linearizable::Unknown, report.verdict.to_string()),
    };
    let broken = violations.iter().filter(|violation| violation.promise != "progress").count();
    let safe = broken == 0 && linearizable != Linearizable::No;
    let kept = match (broken, live) {
        (0, None) => "all safety guarantees held",
        (0, Some(true)) => "all guarantees of safety and progress held",
        (0, Some(false)) => "all safety guarantees held, but the required progress was not made",
        _ => "a safety guarantee was violated",
    };
    detail = format!("{kept}; the clients' history is {detail}");
    Outcome {
        script: run.script.clone(),
        hash: run.digest.finish(),
        clients,
        counts: run.counts,
        situations: run.situations,
        verdict: Verdict { safe, live, violations, linearizable, detail },
        marks: run.marks,
        history,
        coordination,
    }
}

/// Returns the outcome of a run that could not be finished, and whose histories are lost.
pub(crate) fn aborted(run: Run<'_>, promise: &'static str, detail: String) -> Outcome {
    let violation = Violation { t: run.script.until.0, promise, detail };
    let empty = |object| Recorder::new(Header::new(object)).finish();
    outcome(run, Vec::new(), (empty("kv"), empty("watch")), vec![violation], None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_check::history::{Call, Nanos, Reply};
    use synod_etcd::proto::mvccpb;

    #[test]
    fn an_acknowledged_put_is_applied_once_and_a_failed_one_never() {
        let mut recorder = Recorder::new(Header::new("kv"));
        let ok = Answered::Ok(Reply::none());
        let unknown = Answered::unknown("timeout");
        let writes = [("1", &ok), ("2", &unknown), ("3", &Answered::fail("busy")), ("4", &ok), ("4", &ok)];
        for (client, (value, outcome)) in writes.into_iter().enumerate() {
            let handle = recorder.invoke(Nanos(0), &client.to_string(), Call::put("x", value));
            recorder.complete(Nanos(0), handle, outcome.clone());
        }
        let history = recorder.finish();
        let is_refused = |values: &[&'static str], is_complete| {
            let pair = |value: &&'static str| mvccpb::KeyValue {
                key: "x".into(),
                value: (*value).into(),
                ..Default::default()
            };
            let put = |value| Event { kv: Some(pair(value)), ..Event::default() };
            miscounted_put(&history, &values.iter().map(put).collect::<Vec<_>>(), is_complete).is_some()
        };
        assert!(!is_refused(&["1", "4", "2", "4", "other", "other"], true));
        assert!(is_refused(&["1", "4"], true) && !is_refused(&["1", "4"], false));
        for wrong in [&["1", "2", "1"][..], &["2", "2"], &["3"], &["4", "4", "4"]] {
            assert!(is_refused(wrong, false), "{wrong:?}");
        }
    }
}
